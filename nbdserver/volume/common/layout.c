/* SPDX-License-Identifier: Apache-2.0 */
/* See layout.h. */
#include "nbdserver/volume/common/layout.h"

struct block_range layout_cut(struct block_cursor *c, uint32_t unit_blocks)
{
    assert(c->next < c->end);
    uint64_t n = min_u64(unit_blocks - c->next % unit_blocks, c->end - c->next);
    c->next += n;
    return (struct block_range){c->next - n, (uint32_t)n};
}

struct group_range layout_map(const struct layout *l, struct block_range range)
{
    return (struct group_range){l->root, range.block, range.nblocks};
}
