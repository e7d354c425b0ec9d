/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Maps the blocks of a volume or snapshot to the blocks of its groups. No other code converts
 * between the two. So far a volume has one group, which holds each block under the same number.
 */
#ifndef QBD_NBDSERVER_VOLUME_COMMON_LAYOUT_H
#define QBD_NBDSERVER_VOLUME_COMMON_LAYOUT_H

#include "base/util/types.h"

struct layout {
    uint64_t root; /* The group that decides about the volume. Its id is the volume's id. */
};

struct block_range {
    uint64_t block;
    uint32_t nblocks;
};

struct group_range {
    uint64_t group, block;
    uint32_t nblocks;
};

/* The blocks [next, end) that are not cut into pieces yet. */
struct block_cursor {
    uint64_t next, end;
};

/* Takes the next piece, which ends at a multiple of unit_blocks or with the cursor. */
struct block_range layout_cut(struct block_cursor *c, uint32_t unit_blocks);
/* Maps the longest start of the range that is contiguous in one group. No aligned MiB is split. */
struct group_range layout_map(const struct layout *l, struct block_range range);

#endif
