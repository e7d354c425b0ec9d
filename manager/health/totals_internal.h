/* SPDX-License-Identifier: Apache-2.0 */
/* The sums over all volumes and daemons that the status shows, and that its notes follow from. */
#ifndef QBD_MANAGER_HEALTH_TOTALS_INTERNAL_H
#define QBD_MANAGER_HEALTH_TOTALS_INTERNAL_H

#include "manager/health/health_internal.h"

#define UNFENCED_NAMED 10u
#define OPEN_SHARES_NAMED 10u

/* A rate needs two samples, so it is unknown at first. */
struct total_rate {
    bool is_known;
    uint64_t per_s;
};

struct daemon_totals {
    uint64_t n, n_up;
};

/* The volumes that a note is about. */
struct noted_volumes {
    uint64_t n;
    const struct label *example;
    uint64_t id; /* Of the example. */
};

struct totals {
    struct daemon_totals managers, frontends, disks;
    uint64_t n_draining, n_under_maintenance;
    json_t *hosts_with_disks; /* A set. No other host can have a local copy. */

    /* The space of the disks that answer. Those for witnesses count separately. */
    uint64_t capacity_bytes, used_bytes, witness_capacity_bytes, witness_used_bytes;
    uint64_t snapshot_bytes, hidden_bytes, trash_bytes;
    bool has_witness_disk;

    uint64_t n_connections;
    struct total_rate reads, writes, read_bytes, written_bytes;

    uint64_t n_volumes, by_level[HEALTH_ERROR + 1], n_in_use, n_with_clients, n_plain;
    uint64_t size_bytes, provisioned_bytes;
    struct layout_counts layouts;
    uint64_t n_snapshots, n_hidden_snapshots, n_clones, n_hidden, n_rollbacks, n_trashed;
    int may_fail;
    uint64_t n_with_user;
    double local_shares; /* The sum over those volumes. */

    uint64_t n_resyncs, resync_done_bytes, resync_left_bytes;
    uint64_t queued_bytes; /* Of the lost copies whose replacement has not begun. */
    struct total_rate resync;

    struct noted_volumes drafts, unconnected, migrating, deleted_claims, absent_writers;
    struct noted_volumes pending; /* It counts their pending snapshots. */
    json_t *attachments;          /* A state -> the number of attachments in it. */
    json_t *hosts_without_boot;   /* A set of the hosts whose token names no boot. */
    uint64_t n_unfenced;
    char unfenced[UNFENCED_NAMED * (2 * NAME_MAX_BYTES + 8)];
    uint64_t n_open_shares;
    char open_shares[OPEN_SHARES_NAMED * (NAME_MAX_BYTES + 2)];

    struct schedule_counts schedules;
    struct backup_counts backups;
};

/* ---- totals.c ---- */

/* Returns the totals of the daemons, without any volume. */
struct totals totals_begin(const struct health_input *in);
void totals_free(struct totals *t);
/* It replaces *v with the verdicts of the further parts. */
void totals_add_volume(const struct health_input *in, struct totals *t, struct verdict *v);
/* A volume in the trash is only counted, and not checked, because no client waits for it. Its
 * clones report the problems that affect them. */
void totals_add_trash(const struct inventory *inv, struct totals *t,
                      const struct inventory_group *lead);
/* Counts a volume that no disk reports. */
void totals_add_missing(struct totals *t);
/* Sets the members of the status that are sums. */
void totals_encode(const struct health_input *in, const struct totals *t, json_t *status);

/* ---- notes.c ---- */

/* Returns the member `notes` of the status. */
json_t *notes_describe(const struct health_input *in, const struct totals *t);

#endif
