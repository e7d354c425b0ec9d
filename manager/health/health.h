/* SPDX-License-Identifier: Apache-2.0 */
/* The health of a cluster, as pure functions of its inventory (docs/reference/health.md).
 *
 * The manager's API, `qbd status` and the metrics all show these results. Call
 * collector_refresh(COLLECT_HEALTH) first, so that they describe the present. The caller owns every
 * JSON value that is returned. The simulator checks two statements:
 * - If clients' requests have waited or failed for more than 10 s, a problem names the cause.
 * - If a volume's `may_fail` is N, it goes on serving when any N of its disks fail. */
#ifndef QBD_MANAGER_HEALTH_HEALTH_H
#define QBD_MANAGER_HEALTH_HEALTH_H

#include "base/proto/table.h"
#include "manager/health/common/disk_judgment.h"
#include "manager/health/common/host_record.h"
#include "manager/health/common/host_report.h"
#include "manager/health/common/mirror_status.h"
#include "manager/health/common/problems.h"

/* A live volume of the catalog that no disk reports. */
struct health_missing {
    uint64_t id;
    const char *name;
};

/* A group that has no legal place for a member. The groups of a volume are adjacent. */
struct health_unplaced {
    uint64_t id;
    struct plan_obstacle obstacle; /* Its disk is an index into inventory.disks. */
};

/* A former member that stays on its disk. The members of a volume are adjacent. */
struct health_former {
    uint64_t volume;
    const char *volume_name, *disk;
    const char *obstacle; /* A phrase that says why, or NULL for writes that a recovery has lost. */
};

enum leftover_kind {
    LEFTOVER_SNAPSHOT,
    LEFTOVER_JOIN,
    LEFTOVER_MAINTENANCE,
    LEFTOVER_RESTART,
    LEFTOVER_DRAFT
};

/* An operation that a command has begun and not ended. */
struct leftover {
    enum leftover_kind kind;
    char name[NAME_MAX_BYTES];     /* Of its host or its volume. */
    char snapshot[NAME_MAX_BYTES]; /* Or "". */
    uint64_t volume;               /* Or 0. */
    char owner[2 * NAME_MAX_BYTES];
    bool manages;               /* The host that joins was admitted as a manager. */
    uint64_t age_s, deadline_s; /* From the deadline on, it is a problem. */

    /* For manager/watch/leftovers.c: */
    uint64_t since_ns;
    bool is_inherited; /* It was overdue under the last leader. */
};

struct leftovers {
    struct leftover *at;
    size_t n;
    json_t *index; /* A key of manager/watch/leftovers.c -> the place in `at`. */
};

/* What only the leader knows about a volume. It is zeroed if no manager leads. */
struct health_facts {
    const struct group_table *snapshots; /* The last known table, or NULL. */
    bool has_current_snapshots;
    bool is_open_share;           /* Its NFS server admits clients without a secret. */
    const char *rewrite_obstacle; /* Why its rewrite has stalled, or NULL. */
    const char *locality_state;   /* As in a VOLUME (openapi.json) that lacks a local copy. */
};

/* A schedule that has failed or is overdue. */
struct health_schedule {
    uint64_t volume_id;
    const char *volume, *name;
    bool has_failed;
    struct why cause;
};

enum coverage_state {
    COVERAGE_LEFT_OUT, /* The volume is unfinished, deleted, temporary or a secondary. */
    COVERAGE_RECENT,   /* Its newest backup is at most a day or two intervals old. */
    COVERAGE_WAITING,  /* Its schedule is on time for the first backup. */
    COVERAGE_OPTED_OUT,
    COVERAGE_MISSING,
    N_COVERAGE_STATES
};

struct health_backup {
    enum coverage_state state;
    bool has_age;
    uint64_t age_s; /* Of the data in the volume's newest backup. */
};

struct health_input {
    const struct inventory *inventory;
    uint64_t now_ns;
    uint64_t wall_clock_s; /* Since 1970. */
    bool in_pods;          /* The Helm chart runs the daemons, so the advice names pods. */

    /* The remaining fields are optional. They are zero if no manager leads. */
    const char *leader;              /* The name of the leading manager. */
    const struct health_disk *disks; /* One for each of inventory->disks. */
    char default_class[DISK_CLASS_BYTES];
    const char *restarting; /* The host that has the turn to restart its daemons. */
    uint64_t heal_after_ns, leading_since_ns;
    const struct plan_outlook *outlooks; /* One for each disk. NULL if no disk needs healing. */
    enum plan_pause heal_pause;
    const struct health_unplaced *unplaced;
    uint32_t n_unplaced;
    const struct health_missing *missing;
    uint32_t n_missing;
    const struct health_former *kept;
    uint32_t n_kept;
    uint32_t n_verifying; /* The former members that only wait for a verification. */
    uint32_t n_orphans, n_orphan_pins;
    struct mirror_statuses mirrors;
    const char **unreadable_sites; /* NULL, or as from site_token_list_unreadable(). */
    json_t *schedules; /* An array of SCHEDULE (openapi.json), whose figures the metrics pass on. */
    bool knows_schedules; /* The next four fields are set. */
    uint32_t n_schedules;
    const struct health_schedule *faults;
    uint32_t n_faults;
    const char *expiry_error; /* Why the backups of a destroyed volume stay, or NULL. */
    const char *config_error; /* A target that lacks the configuration and the cause, or NULL. */
    bool expects_backups;     /* The default schedule has a target. */
    struct host_reports host_reports;
    json_t *late_hosts;   /* The names of the storage hosts that may lack a removal. */
    json_t *host_records; /* A host -> its record, for host_record_decode(). */
    bool backups_are_paused, restore_is_unfinished;
    struct leftovers leftovers;
    /* Returns true for a group that is labeled live but is no volume: it has a tombstone, or it is
     * an orphan. */
    bool (*is_hidden)(void *user, const struct inventory_group *g);
    struct health_facts (*facts_of)(void *user, uint64_t volume);
    struct health_backup (*backup_of)(void *user, uint64_t volume);
    /* Returns the fraction of a volume's snapshot bytes that only clones in the trash keep. It is
     * too costly for facts_of(). */
    double (*trash_share)(void *user, uint64_t volume);
    /* Adds the members of a VOLUME (openapi.json) that only the leader knows and no check reads. */
    void (*describe)(void *user, const struct inventory_group *g, json_t *volume);
    void *user;
};

struct host_name {
    char s[NAME_MAX_BYTES];
};
/* Returns the host that uses a volume, or "" if there is none or several. `lead` may be NULL. */
struct host_name health_user_host(const struct inventory *inv, const struct inventory_group *lead);

/* Returns a ROLLBACK (openapi.json), or JSON null if the label records none. */
json_t *health_rollback(const struct label *label);
/* Returns true if the volume has the property multi-writer, or its holder is about to set it. */
bool health_needs_multi_writer(const struct inventory *inv, const struct inventory_group *lead);

/* Returns the status: `health`, `problems`, `notes`, counts, capacity, rates and progress. Its size
 * does not depend on the number of volumes. */
json_t *health_status(const struct health_input *in);

/* Describes a volume. With `detailed`, the result also has `members` and `problems`. */
json_t *health_volume(const struct health_input *in, const struct inventory_group *g,
                      bool detailed);
/* Returns an array with a PART (openapi.json) for each group that the lead group lists. */
json_t *health_parts(const struct health_input *in, const struct inventory_group *lead);
json_t *health_missing_volume(const struct health_missing *volume);
json_t *health_disk(const struct health_input *in, const struct inventory_node *disk);
/* Returns NULL if the book has no such host. */
json_t *health_host(const struct health_input *in, const char *host);

/* The volumes that meet all conditions. An empty text, 0 and false select all. */
struct volume_selection {
    const char *search; /* A part of the name, in any case. */
    const char *health; /* "healthy", "degraded" or "unavailable". */
    const char *disk;   /* The name of a disk with a voter or a learner. */
    uint64_t base;      /* The id of the volume from which it was cloned. */
    bool resyncing;
    bool hidden; /* Also selects the deleted volumes that still exist. */
    bool trash;  /* Selects only the volumes in the trash. */
    bool without_trash;
    bool detailed;
    const char *sort;       /* NULL, or see health_can_sort(). A leading "-" reverses the order. */
    uint64_t offset, limit; /* The part of the list to return. */
};

/* Accepts "", "name", "health", "size_bytes", "used_bytes", "snapshots", "iops", "throughput" and
 * the members of a LOAD (openapi.json). */
bool health_can_sort(const char *key);
enum health_level health_volume_level(const struct health_input *in,
                                      const struct inventory_group *g);
const char *health_volume_level_name(enum health_level level);

/* These functions return arrays that are sorted by name. They leave out removed nodes, the
 * catalog, and groups that are hidden or not live. */
json_t *health_volumes(const struct health_input *in, const struct volume_selection *s,
                       uint32_t *ret_total);
json_t *health_disks(const struct health_input *in);
json_t *health_hosts(const struct health_input *in);

struct stop_verdict {
    const char *host;
    bool ok;
    struct advice message;
    /* The volumes that would have no majority. The names live as long as the input. */
    uint64_t n_volumes;
    const char *volume[PROBLEM_VOLUMES_NAMED];
    uint64_t n_single;     /* Those among them that are meant to have one replica. */
    bool is_ok_for_others; /* Nothing else forbids the stop. */
};
/* Says whether every volume and the catalog keep a majority without this host and those under
 * maintenance, and no other host is restarting. The host's clients do not affect `ok`, because they
 * may never disconnect. */
struct stop_verdict health_judge_stop(const struct health_input *in, const char *host);
/* Returns that verdict and the host's clients, as the route ok-to-stop does (openapi.json). */
json_t *health_ok_to_stop(const struct health_input *in, const char *host);

/* The clients that may get I/O errors when a front end stops, as two arrays of texts. */
struct health_clients {
    json_t *warnings; /* Sentences about all of them, with advice. */
    json_t *writers;  /* Phrases that name those that can write. */
};
/* Adds the remote and the local clients in a front end's status. */
void health_name_clients(const struct daemon_status *s, struct health_clients *all);
void health_name_local_client(const struct local_client *c, struct health_clients *all);
/* Adds a client. `who` names it, and `when` follows the words "gets I/O errors" in its warning. */
void health_name_client(const char *volume, bool writes, const char *who, const char *when,
                        struct health_clients *all);

/* Returns true if half of the managers that a client host has last reported still exist, not
 * counting that of the host `without`. It is also true if the host's record has no such report. */
bool health_knows_managers(const struct book *book, const struct host_record *host,
                           const char *without);
/* Returns true if no daemon of a storage host is known to run. */
bool health_host_is_down(const struct health_input *in, const char *host);
/* Returns what the host of a silent disk reports about its drive, or NULL. The text lives as long
 * as the input. */
const char *health_drive_fault(const struct health_input *in, const struct inventory_node *disk);
/* E15: a coded group drops a lost disk before it has a successor. Returns the lost disk that has
 * probably left such a vacancy in this group, or NULL. */
const struct inventory_node *health_vacated_disk(const struct health_input *in,
                                                 const struct membership *m);
/* Returns a text that names another host whose turn to stop excludes this host, or "". */
struct advice health_turn_obstacle(const struct health_input *in, const char *host);
/* Returns true if another host is restarting. */
bool health_awaits_turn(const struct health_input *in, const char *host);
/* Returns a text that names a daemon of the host that is not up, or counts its members that are
 * catching up. Returns "" if there is neither. Lost disks do not count, nor do those in `down`,
 * which is a list of names with commas. */
struct advice health_host_lag(const struct health_input *in, const char *host, const char *down);
/* Returns only the problems that warn of a cluster that fills up. It checks no volume's health. */
json_t *health_space_warnings(const struct health_input *in);

/* Returns how much data the volume with this label could hold if all disks were empty. */
uint64_t health_volume_capacity_bytes(const struct health_input *in, const struct label *label);
/* Returns how much further data fits on the disks with the layout and the class of this label. */
uint64_t health_volume_free_bytes(const struct health_input *in, const struct label *label);
/* Returns how much data fits if each replica needs its own failure domain. `rooms` maps the name of
 * each domain to its free bytes. */
uint64_t health_usable_bytes(json_t *rooms, uint64_t n_replicas);
struct plan_shard health_shard_space(const struct inventory_node *disk,
                                     const struct inventory_shard *shard);
/* Returns how full a shard is, in blocks or in regions. It is 0 for a failed disk. */
double health_shard_fill_percent(const struct inventory_node *disk,
                                 const struct inventory_shard *shard);
/* Returns true if the shard is full because of its region table. */
bool health_shard_lacks_rows(const struct shard_summary *s);
/* Returns the fill of the disk's fullest shard. */
double health_disk_fill_percent(const struct inventory_node *disk);
/* Returns true if the disk takes only witnesses and the catalog, so it has no room for data. */
bool health_is_witness_disk(const struct health_input *in, const struct inventory_node *disk);
/* Returns the time until a disk is full on which witnesses stand in for copies, but at most a year.
 * Returns -1 if none does, or if the growth is not measured yet. */
double health_witness_full_in_s(const struct inventory_node *disk);
/* Sorts an array of objects by their names, and returns it. */
json_t *health_sort(json_t *array);

/* Returns the metrics in the text format of Prometheus. The caller frees the text. Call
 * collector_refresh(COLLECT_METRICS) first. */
char *metrics_describe(const struct health_input *in);

/* Returns the first step for a daemon that does not answer. */
struct advice health_advice_to_check(const struct node *daemon);

#endif
