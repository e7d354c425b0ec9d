/* SPDX-License-Identifier: Apache-2.0 */
/* The overlay holds the changes that were applied but not yet written back
 * (docs/internals/store.md#apply). It does no I/O and does not look at the map.
 *
 * There are two generations. Changes go to the active generation. A checkpoint freezes it, and
 * write-back removes its chunks one by one. Readers look at the active generation, then at the
 * frozen generation, and then at the map.
 *
 * Invariants:
 *  - `bytes` covers all memory that a generation keeps alive.
 *  - `need` is at least the number of free blocks that the generation's write-back takes (N6). */
#ifndef QBD_REPLICA_STORE_MAP_OVERLAY_H
#define QBD_REPLICA_STORE_MAP_OVERLAY_H

#include "base/util/hash.h"
#include "replica/store/common/util.h"
#include "replica/store/disk/format.h"

/* A state that only the overlay has. */
#define OVERLAY_ZEROED 15u

/* A block's new state.
 *  - DATA with `buf`: the data is page number pointer.place of that buffer.
 *  - DATA without `buf`: a large write has put the data at pointer.place.
 *  - ZERO: the block keeps the place that it has in the map, if it has one.
 *  - OVERLAY_ZEROED: a ZERO has followed DATA in this generation. The block gets its place as that
 *    DATA would have, and keeps `buf` for that purpose.
 *  - LOST with birth 0: the block keeps its birth. */
struct overlay_block {
    struct pointer pointer;
    struct buf *buf;
};

#define OVERLAY_ROW_BLOCKS 16u
struct overlay_row {
    struct overlay_block block[OVERLAY_ROW_BLOCKS];
};

/* The changes to one chunk in one generation. */
struct overlay_chunk {
    uint64_t set[CHUNK_BLOCKS / 64]; /* The blocks that have an element in `row`. */
    struct overlay_row *row[CHUNK_BLOCKS / OVERLAY_ROW_BLOCKS];
    struct overlay_block fill; /* With `filled`, the state of all other blocks. */
    uint64_t changed_at;       /* The highest birth. */
    uint32_t n_buffered;       /* The number of blocks with a buffer. */
    uint32_t need;
    bool filled;
    /* The chunk has changes other than TRIM and ZERO entries, so they must be recorded even if the
     * map has only holes there. */
    bool essential;
    bool settled; /* The resync has finished with the chunk, so it is no longer stale. */
    bool rewrite; /* The chunk's pages in the map must be written, even if they do not change. */
};

struct overlay_region {
    uint32_t group_page, number;
    uint64_t changed[REGION_CHUNKS / 64];
    struct overlay_chunk *chunk[REGION_CHUNKS];
};

struct overlay_generation {
    struct hash regions; /* Of struct overlay_region. */
    uint64_t bytes, need;
    uint64_t n_chunks;
    /* The owner counts here: the data that resyncs have installed, and whether write-back may free
     * blocks. Both are reset by overlay_end_frozen(). */
    uint64_t resynced_bytes;
    bool frees_space;
};

struct overlay {
    struct overlay_generation active, frozen;
    uint64_t peak_bytes; /* Of both generations together. */
    struct pool chunks, rows;
};

void overlay_init(struct overlay *o);
void overlay_free(struct overlay *o);

static inline uint64_t overlay_bytes(const struct overlay *o)
{
    return o->active.bytes + o->frozen.bytes;
}

/* `number` is the region's or the chunk's number in the group. Both return NULL if it is
 * unchanged. */
struct overlay_region *overlay_find_region(const struct overlay_generation *g, uint32_t group_page,
                                           uint64_t number);
struct overlay_chunk *overlay_find_chunk(const struct overlay_generation *g, uint32_t group_page,
                                         uint64_t number);
/* Returns true if either generation has changes of the group. It looks at every region. */
bool overlay_has_group(const struct overlay *o, uint32_t group_page);

/* Returns the new state of block i of the chunk, or NULL if it is unchanged. `c` may be NULL. */
static inline const struct overlay_block *overlay_get(const struct overlay_chunk *c, unsigned i)
{
    if (c && bit_get(c->set, i))
        return &c->row[i / OVERLAY_ROW_BLOCKS]->block[i % OVERLAY_ROW_BLOCKS];
    return c && c->filled ? &c->fill : NULL;
}

static inline const uint8_t *overlay_data(const struct overlay_block *b)
{
    return b->buf->data + (size_t)b->pointer.place * BLOCK_SIZE;
}

/* Returns the pointer that results from applying `change` to the pointer `old`. For a buffered
 * block, the result's place is not meaningful. */
struct pointer overlay_merge(const struct pointer *old, const struct overlay_block *change);

/* ---- Changing the active generation ---- */

/* Returns the chunk, which it creates if necessary. */
struct overlay_chunk *overlay_change(struct overlay *o, uint32_t group_page, uint64_t number);
/* Sets block i. The overlay takes its own reference to the buffer. It counts one page for the
 * block, so the caller must not pass a larger buffer that is mostly unused. */
void overlay_set(struct overlay *o, struct overlay_chunk *c, unsigned i,
                 const struct overlay_block *b);
/* Sets n blocks from `first` on to a state without data. A whole chunk needs little memory. */
void overlay_set_range(struct overlay *o, struct overlay_chunk *c, unsigned first, unsigned n,
                       const struct pointer *to);
void overlay_set_rewrite(struct overlay *o, struct overlay_chunk *c);

/* ---- Write-back ---- */

/* Freezes the active generation. The frozen generation must be empty. Returns its regions in the
 * order of their groups and numbers, as an array of *ret_n elements that the caller frees. */
struct overlay_region **overlay_freeze(struct overlay *o, uint32_t *ret_n);
/* Removes a chunk of the frozen generation. The region is freed with its last chunk. */
void overlay_remove_frozen(struct overlay *o, struct overlay_region *r, unsigned chunk);
/* Call it when the root that contains the frozen generation is durable. */
void overlay_end_frozen(struct overlay *o);

#endif
