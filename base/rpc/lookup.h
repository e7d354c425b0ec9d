/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Finds out where volumes are (docs/internals/cluster.md). A lookup asks the managers first. It
 * asks all disks if no manager knows the volume or answers soon. Its result is only a hint.
 */
#ifndef QBD_BASE_RPC_LOOKUP_H
#define QBD_BASE_RPC_LOOKUP_H

#include "base/rpc/rpc.h"

#define LOOKUP_TIMEOUT_NS (2 * NS_PER_S)
/* How long to wait for the managers, and for further disks after a disk has found the volume. */
#define LOOKUP_STAGE_TIMEOUT_NS (200 * NS_PER_MS)
#define LOOKUP_CANDIDATES_MAX 1024u

/* Returns true if clients may use the volume and its snapshots. */
static inline bool label_is_exported(const struct label *label)
{
    return label->state == LABEL_LIVE && !label_is_further(label) &&
           !(label->flags & (LABEL_CATALOG | LABEL_HIDDEN));
}

/* A group that some answer has named. */
struct lookup_candidate {
    struct found_group found; /* The latest membership that any answer had. */
    uint32_t n_disks;         /* The number of disks that have named this group. */
};

struct lookup {
    /* The owner sets these fields before lookup_start(), and zeroes the others. */
    struct reactor *reactor;
    struct rpc *rpc;
    const struct book *book;
    struct find_request request;
    bool skips_managers;
    /* Optional. The lookup treats a volume that this function rejects as if it did not exist. */
    bool (*accepts)(const struct lookup *l, const struct label *label);
    void (*done)(struct lookup *l); /* Never called from inside lookup_start(). */
    /* The result. A lookup without a group finds only live volumes that may be exported. */
    bool is_done;
    struct lookup_candidate *candidate;
    uint32_t n_candidates;
    uint32_t n_disks, n_disks_answered;
    bool manager_answered;
    char failure[384]; /* The first disk that has not answered, and the reason. */
    /* The remaining fields are private. */
    struct list questions;
    uint32_t n_managers_pending, n_disks_pending;
    bool asks_disks;
    struct timer timer;
};

/* Begins to ask. `l` must stay valid until lookup_end(), which is also needed after `done`. */
void lookup_start(struct lookup *l);
/* Cancels the lookup, frees its result and zeroes it. Accepts a zeroed lookup. */
void lookup_end(struct lookup *l);

/* Returns true if enough daemons have answered to make a list of volumes. Without a manager,
 * a further volume may still exist on the silent disks. */
static inline bool lookup_is_conclusive(const struct lookup *l)
{
    return l->manager_answered || 2 * l->n_disks_answered > l->n_disks;
}

#endif
