/* SPDX-License-Identifier: Apache-2.0 */
/* The contents of the groups' blocks as of their applied slots. This module combines the overlay,
 * the map and the known damage, so that its users need not know where a block's state is kept.
 *
 * Invariants:
 *  - A block's birth is the slot of the entry that last set it. The only exception is a TRIM or
 *    ZERO of blocks in a chunk that has only holes, which may leave them as they are (N2).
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
    void *user;
    struct list ops; /* The owner initializes it with list_init(). */
};

/* Frees the operations that have not ended. Call it before map_free(). */
void blocks_free(struct blocks *b);

/* ---- Looking at a chunk ---- */

/* A chunk at one instant. It is valid until the caller returns to the reactor or changes the
 * chunk. */
struct chunk_view {
    const struct overlay_chunk *newer, *older;
    const struct chunk_damage *damage;
    bool stale; /* The chunk is marked, and not yet settled. */
    uint64_t resync_start;
    /* Set by blocks_view_map(). */
    struct pointer head;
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

/* Fills in the parts of the view that need no hold. `chunk` is a number in the group. */
void blocks_view(const struct blocks *b, const struct group *g, uint64_t chunk,
                 struct chunk_view *ret);
/* Fills in the whole view. A hold must cover the chunk. With `heads_only`, the caller may only use
 * `head` and the functions that say so. */
void blocks_view_map(const struct blocks *b, const struct group *g, uint64_t chunk, bool heads_only,
                     struct chunk_view *ret);

/* Returns the newest change to block i, or NULL if only the map knows the block. */
static inline const struct overlay_block *view_change(const struct chunk_view *v, unsigned i)
{
    const struct overlay_block *change = overlay_get(v->newer, i);
    return change ? change : overlay_get(v->older, i);
}

/* Returns the state of block i. Without blocks_view_map(), the block must have a change, and the
 * result may have HOLE in place of ZERO. */
struct block_state view_block(const struct chunk_view *v, unsigned i);
/* Returns the highest birth in the chunk. It needs only the heads. */
uint64_t view_changed_at(const struct chunk_view *v);
/* Returns true, with their common pointer, if all blocks are known to be the same hole. It needs
 * only the heads. */
bool view_is_one_hole(const struct chunk_view *v, struct pointer *ret);

/* ---- Changes ---- */

/* Applies a WRITE, TRIM or ZERO. `large` is NULL unless the data is in slabs. The store fails if
 * the region table is full. */
void blocks_apply(struct blocks *b, struct group *g, const struct entry *e,
                  const struct large_value *large);
/* Returns the overlay's chunk for a change that does not come from an entry. The region must
 * exist. */
struct overlay_chunk *blocks_change(struct blocks *b, const struct group *g, uint64_t chunk);
/* Sets one block in this way, and clears its damage. */
void blocks_put(struct blocks *b, const struct group *g, uint64_t block,
                const struct overlay_block *to);
/* Marks the chunk's blocks in `bits` as damaged, and reports them to on_bad. */
void blocks_report(struct blocks *b, const struct group *g, uint64_t chunk, const uint64_t *bits);
/* The callback for map_callbacks.on_rotten. */
void blocks_on_rotten(struct blocks *b, uint32_t group_page, uint64_t chunk);

/* ---- Operations that may wait for the disk ---- */

/* The first field of an operation's struct. It keeps the group and the store from being freed. */
struct blocks_op {
    struct list link;
    struct blocks *blocks;
    struct group *group;
    struct map_hold hold;
};

enum hold_flags { HOLD_HEADS_ONLY = 1, HOLD_ONCE = 2 };

/* Allocates an operation of `size` bytes. Only the struct blocks_op is initialized. */
void *blocks_op_new(struct blocks *b, struct group *g, size_t size);
void blocks_op_free(struct blocks_op *op);
/* Replaces the operation's hold, like map_hold(). `flags` is a set of enum hold_flags. */
bool blocks_op_hold(struct blocks_op *op, uint64_t chunk, uint32_t n_chunks, unsigned flags,
                    void (*fn)(struct map_hold *h));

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

/* These functions implement store_read() and store_block_status(). */
void blocks_read(struct blocks *b, struct store_read *r);
void blocks_status(struct blocks *b, struct store_block_status *x);

#endif
