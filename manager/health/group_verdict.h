/* SPDX-License-Identifier: Apache-2.0 */
/* The verdicts from which the status, the lists and the metrics are made. */
#ifndef QBD_MANAGER_HEALTH_GROUP_VERDICT_H
#define QBD_MANAGER_HEALTH_GROUP_VERDICT_H

#include "manager/health/health.h"
#include "manager/health/common/problems.h"

#define VERDICT_REPORTS_MAX 16u

/* The states of a member (docs/reference/health.md). */
enum copy_state {
    COPY_UP_TO_DATE,
    COPY_BEHIND,
    COPY_NEEDS_RESYNC,
    COPY_RESYNCING,
    COPY_STALLED,
    COPY_DISK_HANGS,
    COPY_UNREACHABLE,
    COPY_DIVERGED,
    COPY_STORAGE_LOST,
    COPY_FAILED,
    COPY_QUARANTINED,
    COPY_MISSING,
    COPY_LOST,
    COPY_STATES
};

/* A voter or a learner that the membership lists. */
struct copy {
    const struct uuid *identity;
    const struct inventory_node *disk;     /* NULL if the book lacks it. */
    const struct inventory_member *member; /* NULL without a fresh row. */
    const struct member_detail *detail;    /* Empty unless its row says that the detail matters. */
    const char *name;                      /* That of the disk. */
    struct judgment judgment;              /* Of the disk, if there is one. */
    enum copy_state state;
    bool stores_data; /* It is a voter with a full copy, or with fragments. */
    bool is_witness;
};

/* The voters of a volume's weakest part. */
struct weakest_part {
    unsigned n_voters, n_answering, n_up_to_date, n_lost, n_full;
    unsigned n_witnesses, n_current_copies;
    uint32_t n_alike; /* The parts with as many voters, and as many of them up to date. */
};

/* What is known about one group. It borrows from the inventory. After health_check_volume(), it is
 * that of the lead group, but `weakest`, `level` and `may_fail` are those of the whole volume. */
struct verdict {
    const struct inventory_group *group, *lead;
    uint32_t index;
    struct weakest_part weakest;
    enum health_level level;
    /* How many disks may fail without stopping writes. -N means that N voters are missing. */
    int may_fail;
    unsigned n_voters, n_copies; /* The voters come first. */
    struct copy copy[2 * MEMBERS_MAX];
    unsigned n_answering, n_up_to_date, n_lost, n_full, n_leases;
    unsigned n_witnesses, n_current_copies; /* Of the voters. A witness is no copy. */
    uint32_t flags;                         /* The combined flags of the working voters. */
    uint32_t n_clients;
    uint64_t commit;
    const char *holder;
    bool leased;
    /* The newest report of each front end (base/proto/report.h), if a member has a problem. */
    const struct relayed_report *report[VERDICT_REPORTS_MAX];
    unsigned n_reports;
    const struct relayed_report *serving; /* That of the live front end that serves, or NULL. */
};

/* The copies, or the witnesses, that a volume has on one disk. */
struct disk_share {
    struct copy copy; /* The one in the worst state. */
    bool votes;
    uint32_t n_parts;
    uint64_t position, behind, used_bytes, snapshot_bytes, resync_done_bytes, resync_left_bytes;
    uint64_t raw_bytes, temporary_bytes;
};

static inline bool verdict_is_coded(const struct verdict *v)
{
    return label_is_coded(&v->group->membership.label);
}

/* Returns true for the lead group of a live volume. */
bool health_is_volume(const struct health_input *in, const struct inventory_group *g);
const char *copy_state_name(enum copy_state state);
bool copy_is_full(const struct copy *c);
/* Returns true for the states that end by themselves. */
bool copy_catches_up(const struct copy *c);
/* Returns true if the replica itself reports a problem with this code. */
bool copy_reports(const struct copy *c, const char *code);
/* Returns the witness among the voters, or NULL. */
const struct copy *verdict_witness(const struct verdict *v);
/* Takes the verdict of a group as if it were a lead group, without `level` and `weakest`. */
void verdict_take(const struct health_input *in, const struct inventory_group *g,
                  struct verdict *v);
/* Replaces v with the verdict of the volume's next reported part. Returns false at the end. */
bool verdict_next_part(const struct health_input *in, struct verdict *v);
/* Returns the bytes that a reported member of this part still has to copy. */
uint64_t verdict_resync_left_bytes(const struct verdict *v, const struct copy *c);
/* Returns the shares of the volume with this lead group's verdict. The caller frees the array. */
struct disk_share *verdict_shares(const struct health_input *in, const struct verdict *lead,
                                  uint32_t *ret_n);
/* Adds the problems of one part's members. */
void health_check_part(const struct health_input *in, struct verdict *v, struct problems *p);
/* Returns true if some voter still reaches a majority without this host and the impaired disks.
 * Hosts under maintenance count as stopped. */
bool verdict_works_without(const struct health_input *in, const struct verdict *v,
                           const char *host);
/* Takes the verdict of a volume or of the catalog, and adds its problems. */
void health_check_volume(const struct health_input *in, const struct inventory_group *g,
                         struct problems *p, struct verdict *v);

#endif
