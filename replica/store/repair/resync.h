/* SPDX-License-Identifier: Apache-2.0 */
/* The store's part of a resync (docs/internals/resync.md). store.h describes the functions that
 * have a counterpart there.
 *  - resync_begin.c drains the overlay, marks chunks as stale, moves the log, and completes.
 *  - resync_target.c settles stale chunks with deltas and blocks from a source.
 *  - resync_source.c answers a target.
 *
 * Invariants:
 *  - A chunk stops being stale only when all its blocks are exact at the applied slot (Invariant
 *    U), and the checkpoint header that records this also has those blocks.
 *  - From a drain until the new position is durable in both checkpoint headers, nothing is
 *    installed.
 *  - Data that is requested, waiting, or installed but not yet written back takes at most a quarter
 *    of the overlay. A single request is always allowed. */
#ifndef QBD_REPLICA_STORE_REPAIR_RESYNC_H
#define QBD_REPLICA_STORE_REPAIR_RESYNC_H

#include "replica/store/repair/repair.h"
#include "replica/store/write/checkpoint.h"

struct resyncs {
    struct blocks *blocks;
    struct budget *budget;
    struct checkpoint *checkpoint;
    struct repairs *repairs;
    struct list draining;  /* Of struct group. */
    struct list exchanges; /* The exchanges with sources that have begun, in that order. */
    uint64_t requested_bytes;
};

void resyncs_init(struct resyncs *r, struct checkpoint *checkpoint, struct repairs *repairs);
/* Releases the exchanges' buffers. Call it before blocks_free(). */
void resyncs_free(struct resyncs *r);

/* ---- resync_begin.c ---- */

void resyncs_drain(struct resyncs *r, struct group *g, void (*fn)(void *user), void *user);
void resyncs_start_cancel(struct resyncs *r, struct group *g);
int resyncs_start_check(const struct resyncs *r, const struct group *g,
                        const struct store_resync_start *start);
void resyncs_start(struct resyncs *r, struct group *g, const struct store_resync_start *start,
                   void (*fn)(void *user), void *user);
void resyncs_complete(struct resyncs *r, struct group *g, struct callback done);
/* Ends a requested completion with -ECANCELED. */
void resyncs_cancel_completion(struct group *g);
/* Ends all work for a group that is about to be dropped. */
void resyncs_forget_group(struct resyncs *r, struct group *g);
/* Ends the drains that are over. Call it when no checkpoint is running, before one starts. */
void resyncs_poll(struct resyncs *r);
/* Call it for each group that needs a resync when a checkpoint header is durable. */
void resyncs_on_checkpoint(struct resyncs *r, struct group *g);
void resyncs_get_state(const struct resyncs *r, const struct group *g,
                       struct store_resync_state *ret);

/* ---- resync_target.c ---- */

void resyncs_take_deltas(struct resyncs *r, struct store_chunks *c);
void resyncs_stale_next(struct resyncs *r, struct store_stale *query);
bool resyncs_exchange_begin(struct resyncs *r, struct store_resync *c);
void resyncs_exchange_install(struct store_resync *c);
void resyncs_exchange_abandon(struct store_resync *c);
/* Installs the group's waiting replies whose slot it has reached. */
void resyncs_resume_exchanges(struct resyncs *r, struct group *g);
/* Ends the group's exchanges with -ECANCELED. The group must be paused. */
void resyncs_cancel_exchanges(struct resyncs *r, struct group *g);

/* ---- resync_source.c ---- */

uint32_t resyncs_list_regions(const struct blocks *b, const struct group *g, uint32_t from,
                              struct listed_region *array, uint32_t cap);
void resyncs_get_deltas(struct blocks *b, struct store_chunks *c);
void resyncs_find_view(struct blocks *b, struct store_find_view *q);

#endif
