/* SPDX-License-Identifier: Apache-2.0 */
/* The overlay holds the changes that were applied but not yet written back
 * (docs/internals/store.md#apply). It does no I/O and does not look at the map.
 *
 * There are two generations. Changes go to the active generation. A checkpoint freezes it, and
 * write-back removes its chunks one by one. Readers look at the active generation, then at the
 * frozen generation, and then at the map.
 *
 * A chunk has two kinds of changes:
 *  - The changes of entries are in layers. No snapshot lies between two births of one layer.
 *  - A "fact" comes from a peer. It says what a block was from its birth through a later slot.
 *    View s takes it if birth <= s and min(own birth, s) <= through. Facts are applied after the
 *    layers, in the order of their arrival.
 *
 * Invariants:
 *  - `bytes` covers all memory that a generation keeps alive.
 *  - `need` is at least the number of free blocks that the generation's write-back takes (N6). */
#ifndef QBD_REPLICA_STORE_MAP_OVERLAY_H
#define QBD_REPLICA_STORE_MAP_OVERLAY_H

#include "base/util/hash.h"
#include "replica/store/common/util.h"
#include "replica/store/disk/format.h"
#include "replica/store/map/views.h"

/* A state that only the overlay has. */
#define OVERLAY_ZEROED 15u

/* A block's new state.
 *  - DATA with `buf`: the data is page number pointer.place of that buffer.
 *  - DATA without `buf`: a large write has put the data at pointer.place.
 *  - ZERO: the block keeps its place, if it has one that no snapshot sees.
 *  - OVERLAY_ZEROED: a ZERO has followed DATA in this generation. The block gets its place as that
 *    DATA would have, and keeps `buf` for that purpose.
 *  - LOST with birth 0, only in a fact: the block keeps the birth that it has at `through`. */
struct overlay_block {
    struct pointer pointer;
    struct buf *buf;
};

#define OVERLAY_SEGMENT_BLOCKS 16u
struct overlay_segment {
    struct overlay_block block[OVERLAY_SEGMENT_BLOCKS];
};

struct overlay_fact {
    struct overlay_block block;
    uint64_t through;
    uint32_t next; /* The index + 1 of the next fact in the same list, or 0. */
};

/* The facts of a chunk are in one list for each block. The facts of the list FACTS_OF_CHUNK are
 * about all blocks, and are applied first. */
#define FACTS_OF_CHUNK CHUNK_BLOCKS
struct overlay_facts {
    uint32_t first[CHUNK_BLOCKS + 1], last[CHUNK_BLOCKS + 1]; /* Index + 1, or 0. */
    struct overlay_fact *fact;
    uint32_t n, cap, n_buffered;
    uint64_t changed_at; /* The highest birth. */
};

/* The changes to one chunk in one generation. The struct is also the newest layer. An earlier layer
 * uses only the fields up to `earlier`, and `filled`. */
struct overlay_chunk {
    uint64_t set[CHUNK_BLOCKS / 64]; /* The blocks that have an element in `segment`. */
    struct overlay_segment *segment[CHUNK_BLOCKS / OVERLAY_SEGMENT_BLOCKS];
    struct overlay_block fill; /* With `filled`, the state of all other blocks. */
    uint64_t changed_at;       /* The layer's highest birth. */
    uint32_t n_buffered;       /* The number of the layer's blocks with a buffer. */
    uint32_t layer_need;
    struct overlay_chunk *earlier;
    struct overlay_facts *facts;
    uint32_t need;          /* For the whole chunk. */
    uint16_t history_pages; /* The part of `need` for the history and the frozen leaves. */
    uint16_t n_earlier;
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
    bool histories; /* `need` includes the page of histories. */
    /* The owner sets these fields for write-back, after the freeze. */
    const struct views *views;
    bool anew;              /* The births in the map may belong to another history. */
    uint64_t omits_through; /* If not 0, a chunk without a later birth is erased. */
};

struct overlay_generation {
    struct hash regions; /* Of struct overlay_region. */
    uint64_t bytes, need;
    uint64_t n_chunks;
    uint32_t most_layers; /* The largest n_earlier. */
    /* The owner counts here: the data that resyncs have installed, and whether write-back may free
     * blocks. Both are reset by overlay_end_frozen(). */
    uint64_t resynced_bytes;
    bool frees_space;
    bool reclaims; /* A reclaim pass has added chunks. */
};

struct overlay {
    struct overlay_generation active, frozen;
    uint64_t peak_bytes; /* Of both generations together. */
    struct store_pool chunks, segments;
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

/* Returns the new state of block i in one layer, or NULL if it is unchanged. `c` may be NULL. */
static inline const struct overlay_block *overlay_get(const struct overlay_chunk *c, unsigned i)
{
    if (c && bit_get(c->set, i))
        return &c->segment[i / OVERLAY_SEGMENT_BLOCKS]->block[i % OVERLAY_SEGMENT_BLOCKS];
    return c && c->filled ? &c->fill : NULL;
}

static inline const uint8_t *overlay_data(const struct overlay_block *b)
{
    return b->buf->data + (size_t)b->pointer.place * BLOCK_SIZE;
}

/* Returns false if write-back only has to visit the chunk. */
static inline bool overlay_has_changes(const struct overlay_chunk *c)
{
    return c->filled || c->rewrite || c->facts || c->earlier || bits_any(c->set, CHUNK_BLOCKS);
}

static inline uint32_t overlay_count_buffered(const struct overlay_chunk *c)
{
    uint32_t n = c->facts ? c->facts->n_buffered : 0;
    for (; c; c = c->earlier)
        n += c->n_buffered;
    return n;
}

/* Returns the highest birth in the chunk's changes. `c` may be NULL. */
static inline uint64_t overlay_changed_at(const struct overlay_chunk *c)
{
    return c ? max_u64(c->changed_at, c->facts ? c->facts->changed_at : 0) : 0;
}

/* Returns the newest layer that a view sees, or NULL. `c` may be NULL. */
static inline const struct overlay_chunk *overlay_layer_of(const struct overlay_chunk *c,
                                                           uint64_t view)
{
    while (c && c->changed_at > view)
        c = c->earlier;
    return c;
}

/* Returns the last change that an entry up to the view made to block i, or NULL. `c` may be
 * NULL. */
static inline const struct overlay_block *overlay_find(const struct overlay_chunk *c, unsigned i,
                                                       uint64_t view)
{
    const struct overlay_block *change = NULL;
    for (c = overlay_layer_of(c, view); c && !(change = overlay_get(c, i));)
        c = c->earlier;
    return change;
}

/* Returns the fact about block i that follows `f`, or the first one if `f` is NULL. Returns NULL at
 * the end. `c` may be NULL. */
const struct overlay_fact *overlay_next_fact(const struct overlay_chunk *c, unsigned i,
                                             const struct overlay_fact *f);

/* A block as one view sees it. */
struct overlay_state {
    struct pointer pointer; /* The place is not meaningful if `source` has a buffer. */
    /* The change that has the block's data or place, or NULL if the map has it or there is none. */
    const struct overlay_block *source;
    /* The slot through which the state is known to be right: VIEW_HEAD after an entry, the fact's
     * `through` after a fact, and 0 if nothing has changed the block. */
    uint64_t through;
};

/* Applies the chunk's changes of block i that the view sees. Applying them again has no further
 * effect, so the map may have them already. `c` may be NULL. */
void overlay_resolve(const struct overlay_chunk *c, unsigned i, uint64_t view,
                     const struct views *views, struct overlay_state *s);

/* ---- Changing the active generation ---- */

/* Returns the chunk, which it creates if necessary. */
struct overlay_chunk *overlay_change(struct overlay *o, uint32_t group_page, uint64_t number);
/* Begins a new layer if a snapshot at this slot sees changes of the newest layer. Call it before an
 * entry after that snapshot changes the chunk. */
void overlay_seal_layer(struct overlay *o, struct overlay_chunk *c, uint64_t snapshot);
/* Reserves at least `pages` for the history and the frozen leaves of a chunk that exists, and the
 * region's page of histories. */
void overlay_reserve_history(struct overlay *o, uint32_t group_page, uint64_t number,
                             uint32_t pages);
/* Sets block i. The overlay takes its own reference to the buffer. It counts one page for the
 * block, so the caller must not pass a larger buffer that is mostly unused. */
void overlay_set(struct overlay *o, struct overlay_chunk *c, unsigned i,
                 const struct overlay_block *b);
/* Sets n blocks from `first` on to a state without data. A whole chunk needs little memory. */
void overlay_set_range(struct overlay *o, struct overlay_chunk *c, unsigned first, unsigned n,
                       const struct pointer *to);
/* Adds a fact about block i, or without data about FACTS_OF_CHUNK. Buffers are treated as in
 * overlay_set(). */
void overlay_add_fact(struct overlay *o, struct overlay_chunk *c, unsigned i,
                      const struct overlay_block *b, uint64_t through);
void overlay_drop_facts(struct overlay *o, struct overlay_chunk *c);
void overlay_set_rewrite(struct overlay *o, struct overlay_chunk *c);

/* ---- Write-back ---- */

/* Freezes the active generation. The frozen generation must be empty. Returns its regions in the
 * order of their groups and numbers, as an array of *ret_n elements that the caller frees. */
struct overlay_region **overlay_freeze(struct overlay *o, uint32_t *ret_n);
/* Gives the LOST facts of block i that lack a birth the birth that birth_at() returns. */
void overlay_date_losses(struct overlay_chunk *c, unsigned i,
                         uint64_t (*birth_at)(void *user, unsigned i, uint64_t slot), void *user);
/* Removes a chunk of the frozen generation. The region is freed with its last chunk. */
void overlay_remove_frozen(struct overlay *o, struct overlay_region *r, unsigned chunk);
/* Call it when the checkpoint header that contains the frozen generation is durable. */
void overlay_end_frozen(struct overlay *o);

#endif
