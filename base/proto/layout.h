/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Maps the blocks of a volume or snapshot to the blocks of its groups (docs/internals/wide.md). No
 * other code converts between the two.
 *
 * The groups of a volume have indexes from 0 on, and the root has index 0. A *row* is a range of
 * the volume that is striped over `width` consecutive groups, one chunk at a time. The addresses of
 * a group are dense, so a range within a row is one range in each of its groups.
 */
#ifndef QBD_BASE_PROTO_LAYOUT_H
#define QBD_BASE_PROTO_LAYOUT_H

#include "base/proto/membership.h"

#define LAYOUT_NO_INDEX UINT32_MAX

struct layout {
    uint32_t n_spans, n_groups;
    uint64_t n_blocks; /* The largest size that the groups can hold. */
    struct layout_span {
        uint64_t first_group, first_block, group_blocks;
        uint32_t first_index, n_groups, width;
    } span[SPANS_MAX];
};

struct layout_row {
    uint64_t block, group_blocks; /* Its first block in the volume, and the size of each group. */
    uint32_t first_index, width;
};

struct block_range {
    uint64_t block;
    uint32_t nblocks;
};

/* A range in the addresses of one group. */
struct group_range {
    uint32_t index;
    uint32_t nblocks;
    uint64_t block;
};

/* The blocks [next, end) that are not cut into pieces yet. */
struct block_cursor {
    uint64_t next, end;
};

/* Checks the spans of an untrusted membership, and that a root's size fits into them. */
MUST_USE bool layout_is_valid(const struct membership *m);
/* Returns the layout in the valid label of this group. A follower knows it up to its own span. */
struct layout layout_of(uint64_t group, const struct label *label);
/* Returns the number of groups that a valid label lists. */
uint32_t layout_count_groups(const struct label *label);
/* Returns the id of the group with this index, which must be below n_groups. */
uint64_t layout_group(const struct layout *l, uint32_t index);
/* Returns LAYOUT_NO_INDEX if the layout does not list the group. */
uint32_t layout_index(const struct layout *l, uint64_t group);

/* The block must be below n_blocks, and the index below n_groups. */
struct layout_row layout_row_at(const struct layout *l, uint64_t block);
struct layout_row layout_row_of(const struct layout *l, uint32_t index);
static inline uint64_t row_end(const struct layout_row *r)
{
    return r->block + r->width * r->group_blocks;
}
/* Returns how many blocks of the row's group `index` lie before this block of the volume. */
uint64_t row_blocks_before(const struct layout_row *r, uint32_t index, uint64_t volume_block);
/* Returns the volume's address of a block of the row's group `index`. */
uint64_t row_volume_block(const struct layout_row *r, uint32_t index, uint64_t group_block);

/* Takes the next piece, which ends at a multiple of unit_blocks or with the cursor. */
struct block_range layout_cut(struct block_cursor *c, uint32_t unit_blocks);
/* Maps a range that lies within one chunk. */
struct group_range layout_map(const struct layout *l, struct block_range range);
/* Maps the part of a range that lies in the row. Returns the number of groups that it touches. */
uint32_t row_split(const struct layout_row *r, struct block_range range,
                   struct group_range ret[LAYOUT_WIDTH_MAX]);

/* Returns the membership with which a follower is founded, without its voters. `root` is the label
 * of the root, and its spans must already include the follower. */
struct membership layout_found_follower(const struct label *root, uint32_t index);

/* "NAME" for a root, and "NAME (part 3)" for a follower. */
struct part_name {
    char s[NAME_MAX_BYTES + 20];
};
struct part_name layout_part_name(const char *volume, uint32_t index);

#endif
