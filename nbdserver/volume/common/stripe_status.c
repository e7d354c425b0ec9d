/* SPDX-License-Identifier: Apache-2.0 */
/* See stripe_status.h. The time of a merge depends on the number of extents, and not on their
 * length.
 */
#include "nbdserver/volume/common/stripe_status.h"

#include <stdlib.h>

#include "base/util/must.h"

struct stripe_status stripe_status_new(const struct layout *l, struct block_range range)
{
    struct stripe_status s = {.set = layout_stripe_set_at(l, range.block), .range = range};
    s.range.nblocks = (uint32_t)min_u64(range.nblocks, stripe_set_end(&s.set) - range.block);
    s.n = stripe_set_split(&s.set, s.range, s.ask);
    return s;
}

void stripe_status_free(struct stripe_status *s)
{
    for (uint32_t i = 0; i < s->n; i++)
        free(s->extent[i]);
    *s = (struct stripe_status){0};
}

bool stripe_status_add(struct stripe_status *s, uint32_t i, const struct status_extent *extent,
                       uint32_t n)
{
    assert(i < s->n && !s->extent[i] && n > 0);
    s->extent[i] = memcpy(must_calloc(n, sizeof *extent), extent, n * sizeof *extent);
    s->n_extents[i] = n;
    return ++s->n_answered == s->n;
}

bool stripe_status_add_all(struct stripe_status *s, uint32_t i, uint32_t flags)
{
    return stripe_status_add(s, i, &(struct status_extent){s->ask[i].nblocks, flags}, 1);
}

/* The rest of one group's answer. */
struct cursor {
    const struct status_extent *extent, *end;
    uint64_t begin, block; /* The first block of *extent, and the first that is not merged yet. */
};

static void seek(struct cursor *c, uint64_t block)
{
    c->block = block;
    while (c->extent < c->end && c->begin + c->extent->nblocks <= block)
        c->begin += c->extent++->nblocks;
}

/* Returns the volume's first block at which some group may not have these flags. */
static uint64_t end_of_run(const struct stripe_status *s, const struct cursor *all, uint32_t flags)
{
    uint64_t end = s->range.block + s->range.nblocks;
    for (uint32_t i = 0; i < s->n; i++) {
        const struct cursor *c = &all[i];
        bool agrees = c->extent < c->end && c->extent->flags == flags;
        uint64_t block = agrees ? c->begin + c->extent->nblocks : c->block;
        end = min_u64(end, stripe_set_volume_block(&s->set, s->ask[i].index, block));
    }
    return end;
}

struct status_extent *stripe_status_merge(const struct stripe_status *s, uint32_t most,
                                          uint32_t *ret_n)
{
    struct status_extent *to = must_calloc(most, sizeof *to);
    struct cursor all[LAYOUT_WIDTH_MAX];
    uint32_t n = 0;
    for (uint32_t i = 0; i < s->n; i++)
        all[i] = (struct cursor){s->extent[i], s->extent[i] + s->n_extents[i], s->ask[i].block, 0};

    /* Each pass of the loop adds a run of blocks with equal flags, which may span many chunks. */
    for (uint64_t at = s->range.block, end; at < s->range.block + s->range.nblocks; at = end) {
        /* Move all cursors to `at`, and find the extent of the group that has this block. */
        const struct status_extent *here = NULL;
        for (uint32_t i = 0; i < s->n; i++) {
            seek(&all[i], stripe_set_blocks_before(&s->set, s->ask[i].index, at));
            if (stripe_set_volume_block(&s->set, s->ask[i].index, all[i].block) == at &&
                all[i].extent < all[i].end)
                here = all[i].extent;
        }

        /* Stop where an answer has ended, or where the result has no room for another extent. */
        if (!here || (n == most && to[n - 1].flags != here->flags))
            break;

        if (n == 0 || to[n - 1].flags != here->flags)
            to[n++].flags = here->flags;
        end = end_of_run(s, all, here->flags);
        to[n - 1].nblocks += (uint32_t)(end - at);
    }

    assert(n > 0);
    *ret_n = n;
    return to;
}
