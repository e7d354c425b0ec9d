/* SPDX-License-Identifier: Apache-2.0 */
/* The checks that find problems, and the helpers that they share. */
#ifndef QBD_MANAGER_HEALTH_HEALTH_INTERNAL_H
#define QBD_MANAGER_HEALTH_HEALTH_INTERNAL_H

#include <inttypes.h>

#include "base/io/error.h"
#include "base/log/log.h"
#include "base/util/units.h"
#include "manager/health/group_verdict.h"
#include "manager/inventory/reach.h"

static inline uint32_t health_count_up(const struct inventory_nodes *nodes)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < nodes->n; i++)
        n += nodes->at[i]->up;
    return n;
}

static inline struct health_facts health_facts(const struct health_input *in, uint64_t volume)
{
    return in->facts_of ? in->facts_of(in->user, volume) : (struct health_facts){0};
}

/* ---- volumes.c ---- */

/* Adds the problem that no disk reports the selected volume or part. */
void health_add_missing(const struct health_input *in, struct problems *p);

/* ---- witness.c ---- */

/* Adds the warnings of a part whose witness is missing, or stands in for a copy. */
void health_check_witness(const struct health_input *in, const struct verdict *v,
                          struct problems *p);
/* These return true if they have added the error of a part without space, or without a majority. */
bool health_check_witness_full(const struct verdict *v, struct problems *p);
bool health_check_witness_alone(const struct verdict *v, struct problems *p);

/* ---- attachments.c ---- */

struct attachment_states {
    struct attachment_state {
        char host[NAME_MAX_BYTES];
        const char *state; /* It lives as long as the input (docs/reference/health.md). */
        bool can_be_fenced;
    } * at; /* The caller frees it. */
    size_t n;
};
struct attachment_states health_attachments(const struct health_input *in,
                                            const struct inventory_group *g);
/* Returns the member `attachments` of a VOLUME (openapi.json). */
json_t *health_describe_attachments(const struct health_input *in, const struct inventory_group *g);
/* Two machines that have recently presented one credential. The texts belong to the inventory. */
struct credential_conflict {
    const char *credential, *refused;
    const char *owner; /* "" if that machine is not connected. */
    int is_host;       /* The credential is the token of this host. */
};
bool health_find_conflict(const struct inventory *inv, uint64_t id,
                          struct credential_conflict *ret);
/* Adds the hosts that write to the volume with a token for which no boot is recorded. */
void health_add_hosts_without_boot(const struct inventory *inv, uint64_t id, json_t *set);
void health_check_attachments(const struct health_input *in, const struct inventory_group *g,
                              struct problems *p);
/* Returns true if the volume is exclusive, and one of its hosts is down. */
bool health_owner_is_down(const struct health_input *in, const struct label *label);

/* ---- clones.c ---- */

json_t *health_describe_base(const struct health_input *in, const struct clone_base *base);
/* Returns how many of the volume's snapshots have no name, and exist only for its clones. */
uint32_t health_count_hidden_snapshots(const struct health_input *in,
                                       const struct inventory_group *lead);
/* Adds the problems of a clone's bases, and lowers may_fail to what they allow. */
void health_check_bases(const struct health_input *in, struct verdict *v, struct problems *p);

/* ---- frontends.c ---- */

void verdict_take_reports(struct verdict *v);
/* Returns true if the front end that serves the volume gets answers from this voter. */
bool verdict_holder_hears(const struct verdict *v, const struct copy *c, uint64_t now_ns);
/* Returns the front end with this name, or NULL. */
const struct inventory_node *health_find_frontend(const struct health_input *in, const char *name);
/* Returns true for the last report of a front end that no longer affects any client. */
bool health_report_is_obsolete(const struct health_input *in, const struct relayed_report *report);
/* Returns the part of a report that says that this copy makes no progress, or NULL. */
const struct reported_stall *health_report_stall(const struct relayed_report *report,
                                                 const struct copy *c);
void health_check_reports(const struct health_input *in, const struct verdict *v,
                          struct problems *p);
void health_check_frontend(const struct inventory_node *n, struct problems *p);
/* Adds the outages that the front ends list in their own status. Call it after
 * health_check_volume(), whose description of the same problem names all its volumes. */
void health_check_outages(const struct health_input *in, struct problems *p);

/* ---- disks.c ---- */

struct health_disk disk_marks(const struct health_input *in, const struct inventory_node *disk);
struct judgment health_judge(const struct health_input *in, const struct inventory_node *disk);
/* Adds the problems that affect all volumes of the disk. */
void health_check_disk(const struct health_input *in, const struct inventory_node *disk,
                       struct problems *p);
struct advice health_advice_for_witness_disk(const struct inventory_node *disk);
/* Adds the problem of a full shard, if it is full.
 * `users` begins the advice. It says what takes the space, or is "". */
void health_check_full(const struct health_input *in, const struct inventory_node *disk,
                       const struct inventory_shard *s, const char *users, struct problems *p);
/* Adds the findings of the disk's last scrub in this group, or in all groups if it is 0. */
void health_check_scrub(const struct inventory_node *disk, uint64_t group, struct problems *p);

/* ---- silence.c ---- */

/* Adds the problem of a daemon that does not answer this inventory or a manager. */
void health_check_silence(const struct health_input *in, const struct inventory_node *n,
                          struct problems *p);
/* Calls problems_blame_silence() for a problem without a subject, if a voter of `m` is on a silent
 * disk that may return. If `m` is NULL, any disk counts. */
void health_blame_silence(const struct health_input *in, const struct membership *m,
                          const char *code, const char *way_out, struct problems *p);
/* Call it for each further group with that problem. A cause must explain all of them. */
void health_narrow_blame(const struct health_input *in, const struct membership *m,
                         const char *code, struct problems *p);
/* Adds the broken paths to a daemon, and returns true if there are any. `from_host` may be NULL. */
bool health_check_paths(const struct health_input *in, const struct inventory_node *n,
                        const char *from_host, struct problems *p);
/* Returns the subject of the problem of a broken path. */
struct advice health_path_name(const char *host, const char *other_host);
/* Returns `native`, or in a cluster of pods a sentence that leads to the pods of the host. */
struct advice health_advice_for_daemons(const struct health_input *in, const char *host,
                                        const char *native);
/* Returns a phrase that says why a daemon does not answer. It lives as long as the input. */
const char *health_silence_cause(const struct health_input *in, const struct inventory_node *n);
/* Returns the steps that replace a disk that does not return, in their order. */
struct advice health_advice_for_lost_disk(const struct health_input *in,
                                          const struct inventory_node *disk);
/* Returns true if the problem of a host that is down already says why healing is paused. */
bool health_host_explains_pause(const struct health_input *in);
/* Returns true if the problem of a disk or a host already says why the group does not heal. */
bool health_explains_obstacle(const struct health_input *in, const struct inventory_group *g,
                              enum fit fit, const struct problems *p);
struct obstacle_text {
    const char *cause, *remedy;
};
struct obstacle_text health_obstacle_text(enum fit fit);
const char *health_obstacle_cause(struct plan_obstacle o);
/* Returns the obstacle's remedy, and the ways around the volume's class that would help. */
struct advice health_obstacle_remedy(struct plan_obstacle o);
const char *health_pause_text(enum plan_pause heal_pause);

/* ---- layout.c ---- */

void health_check_layout(const struct health_input *in, struct problems *p);
/* Returns sentences to append to the advice while no manager leads, or "". */
struct advice health_advice_for_silent_managers(const struct inventory *inv);

/* ---- leftovers.c ---- */

void health_check_leftovers(const struct health_input *in, struct problems *p);

/* ---- protection.c ---- */

struct schedule_counts {
    uint64_t n, n_failed, n_overdue;
};
struct schedule_counts health_check_schedules(const struct health_input *in, struct problems *p);

/* Adds the problems that the managers' tests of the targets and the keys have found. */
void health_check_targets(const struct health_input *in, struct problems *p);

struct backup_counts {
    uint64_t n, by_state[N_COVERAGE_STATES]; /* `n` lacks the volumes that are left out. */
    uint64_t oldest_s;                       /* The greatest age of a recent backup. */
    const char *example;                     /* A volume whose backup is missing, or NULL. */
};
struct backup_counts health_check_backups(const struct health_input *in, struct problems *p);
/* Returns the member `backups` of the status. */
json_t *health_describe_backups(const struct backup_counts *counts);
/* Adds the members about backups to the description of a volume. */
void health_add_backup(const struct health_input *in, uint64_t id, json_t *volume);
void health_check_mirrors(const struct health_input *in, struct problems *p);

/* ---- remote_clients.c ---- */

/* Sets `remote_clients`, `remote_client_count`, `local_clients` and `warnings` in the result of
 * ok-to-stop. */
void health_add_clients(const struct health_input *in, const char *host, json_t *verdict);
/* Returns the condition that follows "HOST may stop", or "". A caller may print only the message of
 * the verdict, so that names a client too. */
struct advice health_client_proviso(const struct health_input *in, const char *host);
/* Returns the message of the note `remote_writers`, or "". */
struct advice health_describe_remote_writers(const struct health_input *in);

/* ---- space.c ---- */

void health_check_space(const struct health_input *in, struct problems *p);

/* The number of volumes with each layout. The index is their number of replicas, or LAYOUT_CODED.
 */
struct layout_counts {
    uint64_t n_volumes[MEMBERS_MAX + 1];
};
#define LAYOUT_CODED 0u
unsigned health_layout_index(const struct label *label);
/* Sets `available_bytes`, `replicas`, `classes` and `layouts` in the capacity of the status. */
void health_add_available(const struct health_input *in, struct layout_counts layouts,
                          json_t *capacity);
/* Returns the message of the note `too_few_hosts`, or "". */
struct advice health_describe_missing_hosts(const struct health_input *in);

/* ---- usage.c ---- */

struct traffic_rates {
    double per_s[TRAFFIC_COUNTERS];
};
/* Also adds the names of the clients to an array, unless that is NULL. */
struct traffic_rates health_volume_usage(const struct health_input *in, uint64_t id,
                                         json_t *clients);
/* Returns an object that maps each host with a connected, writing attachment to its token. */
json_t *health_volume_writers(const struct health_input *in, uint64_t id);
/* Returns true if a client has the writer's lock, and is connected. */
bool health_writer_is_connected(const struct inventory *inv, const struct inventory_group *lead);
/* Returns the share of the volume's parts, from 0 to 1, with a complete copy on this host. */
double health_local_share(const struct inventory *inv, const struct inventory_group *lead,
                          const char *host);
struct traffic_rates health_disk_usage(const struct inventory_node *disk);
json_t *health_load(struct traffic_rates r); /* Returns a LOAD (openapi.json). */
/* Computes a member of a LOAD, "iops" or "throughput". Returns false for any other name. */
bool health_load_figure(struct traffic_rates r, const char *name, double *ret);

/* ---- describe.c ---- */

/* Adds a number to the integer at this key. A missing key counts as 0. */
void health_count(json_t *o, const char *key, uint64_t n);

/* ---- hosts.c ---- */

void health_check_certificates(const struct health_input *in, struct problems *p);
/* If the certificate of either host has expired, this adds that problem and returns true. The
 * network is then not the reason why they cannot connect. */
bool health_blame_certificate(const struct health_input *in, const char *host,
                              const char *other_host, struct problems *p);

/* ---- versions.c ---- */

/* Returns an object that maps each host whose version is known to the oldest one that it runs. */
json_t *health_host_versions(const struct health_input *in);
/* Sets `versions` and `format_level` in the status. */
void health_add_versions(const struct health_input *in, json_t *status);
/* Returns the message of the note `upgrade_unfinished`, or "". */
struct advice health_describe_upgrade(const struct health_input *in);

static inline struct host_record health_host_record(const struct health_input *in, const char *host)
{
    return host_record_decode(json_object_get(in->host_records, host));
}

/* ---- rollback.c ---- */

void health_check_half_rollback(const struct inventory_group *g, struct problems *p);

#endif
