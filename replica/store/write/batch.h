/* SPDX-License-Identifier: Apache-2.0 */
/* A batch of write-back: some chunks of the frozen overlay, and the writes that store them. This
 * module changes the map and the allocator in memory. It is the only one that changes pointers.
 * write_back.c does the I/O.
 *
 * Invariants:
 *  - A buffered block is written to its old place if no snapshot holds that. Other blocks and all
 *    changed pages of the map get places that are free in the current checkpoint header.
 *  - Each place is written at most once in each attempt to write the batch.
 *  - A changed page stays pinned until it is written, so readers never look for it on disk. Until
 *    then they find the changed blocks in the frozen overlay.
 *  - A place that could not be written is never used again. */
#ifndef QBD_REPLICA_STORE_WRITE_BATCH_H
#define QBD_REPLICA_STORE_WRITE_BATCH_H

#include "replica/store/map/map.h"
#include "replica/store/map/overlay.h"
#include "replica/store/map/table_pages.h"

#define BATCH_CHUNKS_MAX 512u

/* A version of a chunk after the merge. */
struct batch_version {
    struct version v;
    struct cached_page *leaf; /* The changed leaf, pinned, or NULL. */
};

struct batch_chunk {
    struct map_hold hold; /* The caller takes it, as batch_plan_hold() says. */
    struct overlay_region *changes;
    unsigned index;                     /* In the region. */
    uint32_t first_version, n_versions; /* A range of the batch's versions. The head is last. */
    bool head_changed, history_changed;
    /* The changed pages, pinned, or NULL. Only the batch's last chunk of a region has `heads` and
     * `histories`. */
    struct cached_page *history, *heads, *histories;
    void *user;
    uint32_t region_index; /* For the caller. */
};

struct batch_write {
    uint64_t place;
    const uint8_t *data;
    struct cached_page *page;  /* The page of the map that is written, or NULL. */
    struct batch_chunk *chunk; /* The chunk of a block, or NULL. */
    int16_t block;             /* The block's index in its chunk, or -1 for any other page. */
    bool failed;               /* Set by the caller. */
};

struct merge_version;

struct batch {
    struct map *map;
    struct allocator *allocator;
    struct batch_chunk chunk[BATCH_CHUNKS_MAX]; /* In the order of their addresses. */
    uint32_t n_chunks;
    struct batch_write *write; /* In the order of their places. */
    uint32_t n_writes, cap_writes;
    struct batch_version *version;
    uint32_t n_versions, cap_versions;
    struct merge_version *scratch;
    uint32_t cap_scratch;
    /* A batch may store one table of snapshots instead of chunks. */
    struct table_pages *table;
    struct table_page *table_pages;
    /* The last pages of heads and of histories that this checkpoint has placed, or UINT64_MAX. If
     * the next batch continues that region, it writes the pages to the same places again. */
    uint64_t last_heads_place, last_histories_place;
    /* Totals for the checkpoint header, which the caller resets. */
    uint64_t retired_blocks;
    uint32_t replaced_pages;
    /* The blocks that batches have taken beyond batch_need(). It stays 0, because the reservations
     * cover every write-back (N6). */
    uint64_t overdrawn_blocks, taken_blocks;
    int err;
};

/* Fills in c->hold, except for its callback. */
void batch_plan_hold(struct batch_chunk *c);
/* Returns true if the chunk's hold is ready, but the merge needs one with VERSIONS_ALL. */
bool batch_needs_all_versions(const struct batch *b, const struct batch_chunk *c);
/* Returns an upper bound for the free blocks that batch_prepare() takes. */
uint64_t batch_need(const struct batch *b);
/* Merges the chunks into the map, or places the table, and lists the writes. Returns 0, -ENOSPC, or
 * -EBADMSG if the map and the bitmap contradict each other. After an error, nothing may be written
 * any more. */
MUST_USE int batch_prepare(struct batch *b);
/* Gives the failed writes other places, and lists the writes of the next attempt. It has the same
 * results as batch_prepare(). */
MUST_USE int batch_relocate(struct batch *b);
/* Releases the pages and the holds, and empties the batch. */
void batch_clear(struct batch *b);
void batch_free(struct batch *b);

#endif
