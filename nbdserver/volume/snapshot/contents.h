/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The result of a READ, CACHE or BLOCK_STATUS while it is collected from a clone and its bases.
 *
 * A block is *missing* while every group that was asked has answered NEVER for it. An answer fills
 * only missing blocks. A block that stays missing reads as zeroes.
 */
#ifndef QBD_NBDSERVER_VOLUME_SNAPSHOT_CONTENTS_H
#define QBD_NBDSERVER_VOLUME_SNAPSHOT_CONTENTS_H

#include "nbdserver/volume/read/engine.h"

struct contents {
    uint16_t ask; /* MSG_READ, MSG_CACHE or MSG_BLOCK_STATUS */
    uint64_t block;
    uint32_t nblocks; /* At most ENTRY_MAX_BLOCKS, except for BLOCK_STATUS. */
    /* READ: the blocks, or NULL if all are zero. The struct has the only reference. The owner may
     * supply a zeroed buffer at the start. */
    struct buf *buf;
    uint64_t missing[ENTRY_MAX_BLOCKS / 64]; /* READ and CACHE. Bit 0 is `block`. */
    /*
     * BLOCK_STATUS: 1 to `most` extents from `block` on, which may end before the range does. The
     * missing ones have STATUS_EXTENT_NEVER. The struct owns the array.
     */
    struct status_extent *extent;
    uint32_t n_extents, most;
};

/* Returns contents in which every block is missing. `most` is 0 unless it is a BLOCK_STATUS. */
struct contents contents_new(uint16_t ask, uint64_t block, uint32_t nblocks, uint32_t most);
void contents_free(struct contents *c); /* It may be repeated. */

/* Returns the shortest range that has all missing blocks of [from, end). It may be empty. */
struct block_range contents_missing(const struct contents *c, uint64_t from, uint64_t end);
/* Takes the result of a READ, with its buffer, for the part of the range that begins at `block`. */
void contents_fill_data(struct contents *c, struct arena *arena, uint64_t block,
                        struct group_read *part);
/*
 * Takes the status of `asked`, which begins at the first missing block. If
 * that status ends early, the extents end at the first missing block that it does not describe.
 */
void contents_fill_status(struct contents *c, struct block_range asked,
                          const struct status_extent *extent, uint32_t n_extents);

#endif
