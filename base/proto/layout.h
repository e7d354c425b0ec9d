/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Maps the blocks of a volume or snapshot to the blocks of its groups (docs/internals/wide.md). No
 * other code converts between the two.
 *
 * The groups of a volume have indexes from 0 on, and the lead group has index 0. A *stripe set* is
 * a range of the volume that is striped over `width` consecutive groups, one chunk at a time. The
 * addresses of a group are dense, so a range within a stripe set is one range in each of its
 * groups.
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

struct stripe_set {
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

/* Checks the spans of an untrusted membership, and that a lead group's size fits into them. */
MUST_USE bool layout_is_valid(const struct membership *m);
/* Returns the layout in the valid label of this group. A further group knows it up to its own
 * span. */
struct layout layout_of(uint64_t group, const struct label *label);
/* Returns the number of groups that a valid label lists. */
uint32_t layout_count_groups(const struct label *label);
/* Returns the id of the group with this index, which must be below n_groups. */
uint64_t layout_group(const struct layout *l, uint32_t index);
/* Returns LAYOUT_NO_INDEX if the layout does not list the group. */
uint32_t layout_index(const struct layout *l, uint64_t group);

/* The block must be below n_blocks, and the index below n_groups. */
struct stripe_set layout_stripe_set_at(const struct layout *l, uint64_t block);
struct stripe_set layout_stripe_set_of(const struct layout *l, uint32_t index);
static inline uint64_t stripe_set_end(const struct stripe_set *r)
{
    return r->block + r->width * r->group_blocks;
}
/* Returns how many blocks of the stripe set's group `index` lie before this block of the volume. */
uint64_t stripe_set_blocks_before(const struct stripe_set *r, uint32_t index,
                                  uint64_t volume_block);
/* Returns the volume's address of a block of the stripe set's group `index`. */
uint64_t stripe_set_volume_block(const struct stripe_set *r, uint32_t index, uint64_t group_block);

/* Takes the next piece, which ends at a multiple of unit_blocks or with the cursor. */
struct block_range layout_cut(struct block_cursor *c, uint32_t unit_blocks);
/* Maps a range that lies within one chunk. */
struct group_range layout_map(const struct layout *l, struct block_range range);
/* Maps the part of a range that lies in the stripe set. Returns the number of groups that it
 * touches. */
uint32_t stripe_set_split(const struct stripe_set *r, struct block_range range,
                          struct group_range ret[LAYOUT_WIDTH_MAX]);

/* Returns the membership with which a further group is founded, without its voters. `lead`
 * is the label of the lead group, and its spans must already include the further group. */
struct membership layout_found_further(const struct label *lead, uint32_t index);

/* "NAME" for a lead group, and "NAME (part 3)" for a further group. */
struct part_name {
    char s[NAME_MAX_BYTES + 20];
};
struct part_name layout_part_name(const char *volume, uint32_t index);

#endif
