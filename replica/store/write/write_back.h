/* SPDX-License-Identifier: Apache-2.0 */
/* Write-back stores the overlay's frozen generation in the extents
 * (docs/internals/store.md#write-back). It works in batches, in the order of addresses. For each
 * batch it loads the pages of the map, merges the changes (batch.h), writes blocks and pages in the
 * order of their places, and removes the chunks from the overlay. At the end it stores the tables
 * of snapshots that have changed.
 *
 * Invariants:
 *  - A chunk leaves the overlay only when its blocks and pages have been written.
 *  - No write overlaps a pinned slab. */
#ifndef QBD_REPLICA_STORE_WRITE_WRITE_BACK_H
#define QBD_REPLICA_STORE_WRITE_WRITE_BACK_H

#include "replica/store/write/batch.h"
#include "replica/store/write/throttle.h"

#define WRITE_BACK_DEPTH_MAX 64u
#define WRITE_BACK_MERGE_BLOCKS 128u /* 512 KiB */

struct write_back_op {
    struct io_op op;
    struct write_back *write_back;
    uint32_t first, n; /* A range of the batch's writes. n is 0 while the operation is unused. */
    struct buf *gathered;
    struct iovec iov[WRITE_BACK_MERGE_BLOCKS];
};

struct write_back {
    struct store_env *env;
    struct overlay *overlay;
    struct extents *extents;
    struct throttle throttle;
    struct batch batch;
    /* Adjacent blocks are merged up to this number even beside clients. The owner may set it. */
    uint32_t least_merged_blocks;
    enum { WRITE_BACK_COLLECT, WRITE_BACK_LOAD, WRITE_BACK_WRITE } state;
    struct overlay_region **region; /* The frozen generation. */
    uint32_t n_regions, next_region;
    struct list tables; /* Of struct table_pages. The owner adds them after write_back_begin(). */
    uint32_t next_load, n_loading;
    uint32_t n_past;         /* The pages of histories that the batch holds. */
    struct timer pause;      /* Runs until the batch's pages are loaded again after a read error. */
    uint64_t first_pause_ns; /* When this write-back paused first, or 0. */
    bool has_warned;         /* The log already has the error about the unreadable page. */
    uint32_t next_write, in_flight;
    unsigned failed_attempts;
    int write_error; /* Of the current attempt to write the batch. */
    struct write_back_op op[WRITE_BACK_DEPTH_MAX];
    uint64_t written_bytes, map_bytes; /* Totals of data and of map pages since the start. */
};

void write_back_init(struct write_back *w, struct store_env *env, struct overlay *overlay,
                     struct map *map, struct extents *extents);
void write_back_free(struct write_back *w);
/* Freezes the overlay. */
void write_back_begin(struct write_back *w);
/* Continues the write-back. Returns true when all its writes have completed. They are not flushed
 * yet. Otherwise the module calls env_kick() when it can continue, or env_fail(). */
bool write_back_advance(struct write_back *w, const struct throttle_input *input);

/* A paused write-back has no I/O in flight, so the store may close. The WAL has the changes. */
static inline bool write_back_is_paused(const struct write_back *w)
{
    return w->pause.heap_index != 0;
}

#endif
