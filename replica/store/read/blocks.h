/* SPDX-License-Identifier: Apache-2.0 */
/* The contents of the groups' blocks as of their applied slots. This module combines the overlay,
 * the map and the known damage, so that its users need not know where a block's state is kept.
 *
 * Invariants:
 *  - A block's birth is the slot of the entry that last set it. The only exception is a TRIM or
 *    ZERO of blocks in a chunk that has only holes, which may leave them as they are (N2). A
 *    clone has no such exception, because NEVER is not zero there.
 *  - In a chunk that is marked stale, every entry is recorded. A block there is up to date if it
 *    was born after the resync began, or if it is in the overlay. */
#ifndef QBD_REPLICA_STORE_READ_BLOCKS_H
#define QBD_REPLICA_STORE_READ_BLOCKS_H

#include "replica/store/log/groups.h"
#include "replica/store/map/damage.h"
#include "replica/store/map/map.h"
#include "replica/store/map/overlay.h"

struct blocks {
    struct store_env *env;
    struct groups *groups;
    struct map *map;
    struct overlay *overlay;
    struct damage *damage;
    const struct extents *extents;
    void (*on_bad)(void *user, uint64_t group, uint64_t block, uint32_t nblocks); /* May be NULL. */
    /* May be NULL. */
    void (*on_bad_history)(void *user, uint64_t group, uint64_t view, uint64_t block,
                           uint32_t nblocks);
    void *user;
    struct list ops, paused, scattered; /* The owner initializes them with list_init(). */
    uint64_t last_read_place;           /* Where the newest read of the extents began. */
    unsigned n_scattered_requests;      /* The requests of scattered reads that the drive has. */
    unsigned extra_depth;               /* Their limit is SCATTERED_DEPTH_MIN plus this. */
};

/* Frees the operations that have not ended. Call it before map_free(). */
void blocks_free(struct blocks *b);

/* ---- Looking at a chunk ---- */

/* A chunk as one view sees it at one instant. It is valid until the caller returns to the reactor
 * or changes the chunk. */
struct chunk_view {
    uint64_t slot; /* The view. */
    const struct views *views;
    const struct overlay_chunk *newer, *older;
    const struct chunk_damage *damage;
    bool stale; /* The chunk is marked, and not yet settled. */
    uint64_t resync_start;
    uint64_t omits_through; /* Blocks that were born at or before it appear as never written. */
    /* Set by blocks_view_map() and blocks_view_at(). */
    struct pointer head; /* The version that the view sees. */
    const struct map_page *leaf;
};

enum block_condition {
    BLOCK_GOOD,
    BLOCK_STALE, /* The resync will fetch or confirm it. */
    BLOCK_BAD,   /* It is UNKNOWN or divergent. A DATA block that failed a read is still GOOD. */
    BLOCK_LOST,
};

struct block_state {
    struct pointer pointer;
    const uint8_t *data; /* For DATA: the bytes if they are in memory, or NULL. */
    enum block_condition condition;
};

/* Fills in the parts of the head's view that need no hold. `chunk` is a number in the group. */
void blocks_view(const struct blocks *b, const struct group *g, uint64_t chunk,
                 struct chunk_view *ret);
/* Fills in the whole view. A hold must cover the chunk. With `heads_only`, the caller may only use
 * `head` and the functions that say so. */
void blocks_view_map(const struct blocks *b, const struct group *g, uint64_t chunk, bool heads_only,
                     struct chunk_view *ret);
/* Like blocks_view_map(), for any view. */
void blocks_view_at(const struct blocks *b, const struct group *g, uint64_t chunk, uint64_t view,
                    bool heads_only, struct chunk_view *ret);

/* Returns the last change to block i by an entry that the view sees, or NULL. */
static inline const struct overlay_block *blocks_view_entry_change(const struct chunk_view *v,
                                                                   unsigned i)
{
    const struct overlay_block *change = overlay_find(v->newer, i, v->slot);
    return change ? change : overlay_find(v->older, i, v->slot);
}

/* Returns the newest change to block i, or NULL if only the map knows the block. It may be a fact
 * that is older than the block, but not one that ends before the slot `since`. */
const struct overlay_block *blocks_view_change(const struct chunk_view *v, unsigned i,
                                               uint64_t since);
/* Returns the state of block i. Without blocks_view_map(), an entry must have changed the block,
 * and the result may have HOLE in place of ZERO. */
struct block_state blocks_view_block(const struct chunk_view *v, unsigned i);
/* Returns a slot after which block i has not changed in this view, or 0 if none is known. */
static inline uint64_t blocks_view_birth_bound(const struct chunk_view *v, unsigned i,
                                               const struct block_state *s)
{
    bool is_unknown = s->condition == BLOCK_STALE || damage_is_divergent(v->damage, i);
    return is_unknown ? 0 : min_u64(s->pointer.birth, v->slot);
}

/* Returns the highest birth in the chunk, or for a snapshot an upper bound. It needs only the
 * heads. */
uint64_t blocks_view_changed_at(const struct chunk_view *v);
/* Returns true, with their common pointer, if all blocks are known to be the same hole. It needs
 * only the heads. */
bool blocks_view_is_one_hole(const struct chunk_view *v, struct pointer *ret);

/* ---- Changes ---- */

/* Applies a WRITE, TRIM or ZERO. `large` is NULL unless the data is in slabs. The store fails if
 * the region table is full. */
void blocks_apply(struct blocks *b, struct group *g, const struct entry *e,
                  const struct large_value *large);
/* Returns the overlay's chunk for a change that does not come from an entry. The region must
 * exist. */
struct overlay_chunk *blocks_change(struct blocks *b, const struct group *g, uint64_t chunk);
/* Adds the fact that a block was `to` from its birth through the slot `through`, which must be
 * applied (map/overlay.h). It clears the block's damage if the head takes the fact. */
void blocks_put(struct blocks *b, const struct group *g, uint64_t block,
                const struct overlay_block *to, uint64_t through);
/* Adds a fact without data about all blocks of a chunk. NEVER empties all versions up to
 * `through`. */
void blocks_put_chunk(struct blocks *b, const struct group *g, uint64_t chunk,
                      const struct pointer *to, uint64_t through);
/* Makes write-back write the chunk's head again, and all its pages that are bad on disk. */
void blocks_rewrite(struct blocks *b, const struct group *g, uint64_t chunk);
/* Returns the most pages of the map that the three functions above reserve for one chunk. */
uint32_t blocks_put_pages(const struct group *g);
/* Marks the chunk's blocks in `bits` as damaged, and reports them to on_bad. */
void blocks_report(struct blocks *b, const struct group *g, uint64_t chunk, const uint64_t *bits);
/* Like blocks_report(), for any view. The blocks of a snapshot get no marks, and go to
 * on_bad_history. */
void blocks_report_view(struct blocks *b, const struct group *g, uint64_t chunk, uint64_t view,
                        const uint64_t *bits);
/* The callback for map_callbacks.on_rotten. */
void blocks_on_rotten(struct blocks *b, uint32_t group_page, uint64_t chunk);

/* ---- Operations that may wait for the disk ---- */

/* The first field of an operation's struct. It keeps the group and the store from being freed. */
struct blocks_op {
    struct list link;
    struct blocks *blocks;
    struct group *group;
    struct map_hold hold;
    uint64_t born_after; /* For its holds. The operation may set it. */
    struct buf *scratch; /* The operation may set it. It is released with the operation. */
};

enum hold_flags { HOLD_HEADS_ONLY = 1, HOLD_ONCE = 2, HOLD_ALL_VERSIONS = 4 };

/* Allocates an operation of `size` bytes. Only the struct blocks_op is initialized. */
void *blocks_op_new(struct blocks *b, struct group *g, size_t size);
void blocks_op_free(struct blocks_op *op);
/* Replaces the operation's hold, like map_hold(). `flags` is a set of enum hold_flags. */
bool blocks_op_hold(struct blocks_op *op, uint64_t chunk, uint32_t n_chunks, unsigned flags,
                    void (*fn)(struct map_hold *h));
/* Like blocks_op_hold(), for the versions that a view sees. */
bool blocks_op_hold_view(struct blocks_op *op, uint64_t chunk, uint32_t n_chunks, uint64_t view,
                         unsigned flags, void (*fn)(struct map_hold *h));
/* Releases the operation's hold, and calls fn in a later iteration, so that clients are served. */
void blocks_op_pause(struct blocks_op *op, void (*fn)(struct map_hold *h));
/* Continues the paused operations. Call it whenever the store was kicked. */
void blocks_resume(struct blocks *b);

/* Returns -ENOENT if the group is NULL or dropped, -EIO if the store is dead, and 0 otherwise. */
static inline int blocks_refusal(const struct blocks *b, const struct group *g)
{
    return !g || g->dropped ? -ENOENT : b->env->dead ? -EIO : 0;
}

/* Like blocks_refusal(), but also returns -EAGAIN if the group needs a resync. */
static inline int blocks_refusal_if_incomplete(const struct blocks *b, const struct group *g)
{
    int err = blocks_refusal(b, g);
    return err ? err : g->resync.needed ? -EAGAIN : 0;
}

/* Like blocks_refusal(), but also returns -ESTALE if the group has no such view. */
static inline int blocks_refusal_of_view(const struct blocks *b, const struct group *g,
                                         uint64_t view)
{
    int err = blocks_refusal(b, g);
    return err ? err : views_next(g->snapshots.views, view) != view ? -ESTALE : 0;
}

/* These functions implement store_read(), store_block_status() and store_snapshot_space(). */
void blocks_read(struct blocks *b, struct store_read *r);
void blocks_status(struct blocks *b, struct store_block_status *query);
void blocks_snapshot_space(struct blocks *b, struct store_snapshot_space *q);

#endif
