/* SPDX-License-Identifier: Apache-2.0 */
/* The parts of the daemons' JSON status on which the health depends. Daemons encode them, and
 * managers decode them, with the same tables. The other parts are figures that are only passed on.
 *
 * A zeroed struct means that there is no status. Texts belong to `json`. `bad_key` names a key that
 * is missing or has a wrong value, and the health reports that as a problem. */
#ifndef QBD_BASE_STATUS_STATUS_H
#define QBD_BASE_STATUS_STATUS_H

#include "base/proto/msg.h"
#include "base/proto/report.h"
#include "base/status/fields.h"

struct reported_problem {
    const char *code, *message, *advice; /* The message may be NULL. */
    const char *actions; /* The advice from remedy_for_json(), or NULL if it names no action. */
};

struct reported_stall {
    struct uuid replica;
    int64_t for_ms;
    const char *reason;
};

/* A struct report, as a member passes it on. */
struct relayed_report {
    const char *name, *cause;
    enum report_role role;
    bool connected;
    bool role_is_new; /* The member has seen this role for less than REPORT_STALL_NS. */
    int error, accept_error;
    int64_t process, counter, age_ms, waiting_ms, n_clients;
    struct reported_stall *stalls;
    size_t n_stalls;
};

struct unreadable_block {
    int64_t offset;
    const char *snapshot; /* "" for the volume itself. */
};

struct member_detail {
    json_t *json;
    const char *bad_key;
    struct reported_problem *problems;
    struct relayed_report *reports;
    struct unreadable_block *failed_reads;
    struct uuid *uncommitted_voters;
    size_t n_problems, n_reports, n_failed_reads, n_uncommitted_voters;
};

/* A volume that a front end cannot serve. A lookup has only the texts and waiting_ms. */
struct reported_outage {
    const char *volume, *cause;
    const char *client; /* Only for a lookup: the address of the client that waits. */
    int64_t waiting_ms, unserved_ms;
    uint64_t group;
    int error;
    bool standby;
};

/* An NBD client that uses TCP, and whose connection ends when a front end stops. It is connected to
 * that front end, or it writes to a volume that this front end holds. */
struct remote_client {
    const char *volume;  /* VOLUME or VOLUME@SNAPSHOT. */
    const char *address; /* Without the port. */
    const char *name;    /* Of its certificate or pre-shared key, or NULL. */
    bool writes;
};

/* A front end on a busy host stops and serves again within this time. */
#define STATUS_RESTART_S 30u

/* A client of a unix socket that may get I/O errors when its front end restarts. */
struct local_client {
    const char *volume; /* VOLUME or VOLUME@SNAPSHOT. */
    enum local_client_kind {
        LOCAL_DIRECT = 1, /* It uses a socket on which the front end serves all volumes. */
        LOCAL_ATTACHMENT, /* It uses the socket of an attachment, and is no kept device. */
        LOCAL_DEVICE,     /* A kept device, for which status_outlasts_restart() is false. */
    } kind;
    bool writes;
};

struct scrub_findings {
    int64_t n_blocks;
    uint64_t *groups; /* Some of the groups that have these blocks. */
    size_t n_groups;
};

/* A target with its key file, which the leader asks all managers to test
 * (manager/schedule/target_test.h). */
struct backup_place {
    const char *target, *key_file; /* The latter may be "". */
    bool is_used;                  /* A schedule has made a backup there. */
    /* The target has a backup that matches the pattern, of this snapshot or a later one. Both are
     * "" if none is known. */
    const char *pattern, *snapshot;
};

/* The result of a manager's last test of such a place. */
struct tested_place {
    const char *target, *key_file;
    const char *error;  /* Or "". */
    const char *key_id; /* It differs between two keys. It is "" without a key or after an error. */
    bool has_backup, lacks_backup; /* Neither is true if the leader has named none. */
};

struct daemon_status {
    json_t *json;
    const char *bad_key;
    const struct field *fields; /* The table that has decoded it. */

    /* Only for a disk: */
    const char *state;
    const char *failure; /* Why the daemon runs only to report its failure, or NULL. */
    bool has_lost_state; /* That failure is the loss of its data. */
    struct reported_problem *problems;
    size_t n_problems;
    struct scrub_findings unrepaired, undecided; /* Of its last scrub. */

    /* Only for a front end: */
    int accept_error;
    int64_t uptime_ms, n_clients, n_volumes_open;
    struct reported_outage *lookups, *outages;
    int *missing_threads;
    size_t n_lookups, n_outages, n_missing_threads;
    int64_t n_remote_clients; /* The two lists may be too short for all of them. */
    struct remote_client *remote_writers, *remote_readers;
    size_t n_remote_writers, n_remote_readers;
    bool reports_local_clients; /* Version 0.4 does not. */
    int64_t n_local_clients;    /* The two lists may be too short for all of them. */
    struct local_client *local_writers, *local_readers;
    size_t n_local_writers, n_local_readers;

    /* Only for a manager (manager/inventory/reach.h): */
    bool leads, can_lead;
    const char *leader;    /* The manager that it takes for the leader, or NULL. */
    int64_t book_digest;   /* JSON has only signed numbers. */
    uint64_t wall_clock_s; /* At inventory_node.status_ns, or 0. */
    struct uuid *unreached, *unsteady;
    size_t n_unreached, n_unsteady;
    struct backup_place *places; /* Only the leader has them. */
    struct tested_place *tested;
    size_t n_places, n_tested;
};

/* The tables of the structs above, for fields_encode(). */
extern const struct field status_problem_fields[], status_report_fields[],
    status_unreadable_fields[], status_lookup_fields[], status_outage_fields[],
    status_identity_fields[], status_remote_client_fields[], status_local_client_fields[],
    status_place_fields[], status_tested_fields[];

/* Returns true if a device with this --fail-after still waits when its front end is back. */
static inline bool status_outlasts_restart(uint32_t fail_after_s)
{
    return fail_after_s == 0 || fail_after_s >= STATUS_RESTART_S;
}

static inline size_t status_count_listed_clients(const struct daemon_status *s)
{
    return s->n_remote_writers + s->n_remote_readers;
}

/* Returns one of the listed remote clients of a front end. The writers come first. */
static inline const struct remote_client *status_listed_client(const struct daemon_status *s,
                                                               size_t i)
{
    return i < s->n_remote_writers ? &s->remote_writers[i]
                                   : &s->remote_readers[i - s->n_remote_writers];
}

/* These functions take the reference to `json`. */
struct daemon_status status_decode(enum node_role role, json_t *json);
struct member_detail *status_decode_member(json_t *json);

void status_clear(struct daemon_status *s);
void status_free_member(struct member_detail *d); /* Accepts NULL. */

#endif
