/* SPDX-License-Identifier: Apache-2.0 */
/* A shard's extent files, and the space that they take from the host's file system
 * (docs/internals/store.md#provisioning).
 *
 * An extent file is created sparse. This module allocates its units shortly before they are needed,
 * and punches out units that have been free for a while. It writes no zeroes.
 *
 * Invariants:
 *  - An extent is used only after the superblock durably counts it.
 *  - One allocation or discard is in flight at a time, and its units are not provisioned.
 *  - No timer runs while the amount of free space is right and no kept slab is spared. */
#ifndef QBD_REPLICA_STORE_SPACE_EXTENTS_H
#define QBD_REPLICA_STORE_SPACE_EXTENTS_H

#include "replica/store/common/env.h"
#include "replica/store/disk/superblock_writer.h"
#include "replica/store/space/allocator.h"

/* How long to wait after the host's file system has refused space. */
#define EXTENTS_RETRY_NS (5 * NS_PER_S)
/* Space is returned only if it has been surplus for this long. */
#define EXTENTS_IDLE_NS (10 * NS_PER_S)
#define EXTENTS_DISCARD_BYTES_PER_S (UINT64_C(256) << 20)

struct extents_setup {
    struct dir *dir;    /* NULL if no extent may be added. */
    const char *folder; /* The extents' folder within dir. */
    unsigned shard;
    const struct superblock *sb; /* From superblock_of_shard(). */
    struct superblock_writer *superblock_writer;
    struct dev *const *devs; /* sb->n_extents open devices. The array is copied. */
};

struct extent {
    struct extents *extents;
    struct dev *dev;
    bool dirty;          /* It was written after its last flush. */
    bool has_read_error; /* A read of several fragments has failed, so reads avoid its gaps. */
    struct io_op flush;
};

struct extents {
    struct store_env *env;
    struct allocator *allocator;
    struct dir *dir;
    char folder[16];
    struct superblock_writer *superblock_writer;
    uint64_t extent_blocks;
    struct extent **extent;
    uint32_t n, cap, n_max;
    uint32_t n_flushing;

    /* Adding an extent. */
    bool creating;
    struct dev_create_op create;
    struct superblock_writer_request count;

    /* Allocating or discarding units. */
    struct io_op op;
    struct unit_range range; /* Empty unless `op` is in flight. */
    bool range_is_uncertain; /* Before `op` began. */
    uint32_t step_units;     /* The size of the next allocation. */
    bool create_failed, allocate_failed;
    struct timer retry_timer;
    char error[256]; /* Why space cannot be had, or "". */

    /* Returning space. */
    int64_t lowest_surplus; /* Within the current observation. */
    int64_t returnable;     /* The blocks that the last observation found to be surplus. */
    uint64_t observed_ns;   /* When the current observation began, or 0 if none is running. */
    uint64_t next_discard_ns;
    bool discard_failed;
    struct timer timer;
    uint64_t discarded_bytes;
};

/* Also adds the extents to the allocator, which must be empty. */
void extents_init(struct extents *x, struct store_env *env, struct allocator *allocator,
                  const struct extents_setup *setup);
/* Cancels the timers and frees the memory. The devices stay open. */
void extents_free(struct extents *x);

static inline struct dev *extents_dev(const struct extents *x, uint64_t place)
{
    assert(place / x->extent_blocks < x->n);
    return x->extent[place / x->extent_blocks]->dev;
}

static inline uint64_t extents_offset(const struct extents *x, uint64_t place)
{
    return place % x->extent_blocks * BLOCK_SIZE;
}

/* Returns true if block `next` directly follows block `place` in the same file. */
static inline bool extents_adjacent(const struct extents *x, uint64_t place, uint64_t next)
{
    return next == place + 1 && next % x->extent_blocks != 0;
}

/* Writes to adjacent places. The write is durable after extents_flush(). */
void extents_write(struct extents *x, uint64_t place, const struct iovec *iov, unsigned n,
                   struct io_op *op);
/* Flushes the extents that extents_write() has changed. Returns true when all are flushed.
 * Otherwise the module calls env_kick() when the caller should try again, or env_fail(). */
bool extents_flush(struct extents *x);

/* Takes space from the host if `surplus` is negative, and returns space if it stays positive.
 * `surplus` is the number of free blocks beyond those that the store wants to have ready. With
 * `spare_kept`, kept slabs are not returned. Call it whenever the store was kicked. */
void extents_adjust(struct extents *x, int64_t surplus, bool spare_kept);
/* Returns true unless the capacity is reached or the host has refused space. */
bool extents_can_grow(const struct extents *x);
/* Returns true while an extent is being created, or units are being allocated or discarded. */
bool extents_are_busy(const struct extents *x);

#endif
