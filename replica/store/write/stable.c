/* SPDX-License-Identifier: Apache-2.0 */
/* See stable.h. */
#include "replica/store/write/stable.h"

#include "base/util/mark.h"

/* Returns true if all stale blocks are stable, so that a witness need not fetch them. A stale block
 * was born at or before the start of the resync. */
static bool resync_is_needless(const struct blocks *b, const struct group *g)
{
    return b->map->group[g->page].stale_chunks > 0 && group_omits_through(g, 0) >= g->resync.start;
}

static uint32_t first_temporary_index(const struct map *map, const struct group *g)
{
    return map_lower_bound(&map->group[g->page], group_first_temporary_region(g));
}

bool stable_has_regions(const struct map *map, const struct group *g)
{
    return first_temporary_index(map, g) < map->group[g->page].n;
}

void stable_raise(struct blocks *b, const struct budget *budget, struct group *g, uint64_t slot)
{
    slot = min_u64(slot, g->applied);
    if (slot <= g->stable)
        return;

    g->stable = slot;
    groups_touch(b->groups, g);
    env_note_change(b->env);

    /* The checkpoint comes early if it can end a resync, or free blocks on a full disk. */
    if (stable_has_regions(b->map, g) && (resync_is_needless(b, g) || budget_is_low(budget)))
        env_request_checkpoint(b->env);
}

void stable_begin_checkpoint(struct blocks *b, struct group *g)
{
    struct map_group *regions = &b->map->group[g->page];
    if (g->dropped || g->checkpoint.stable == g->stable)
        return;

    g->checkpoint.stable = g->stable;
    bool ends_resync = resync_is_needless(b, g), has_chunks = false;
    MARK_IF(ends_resync, "witness: the stable slot overtakes its resync");

    /* The stale marks go in the same checkpoint that saves the stable slot which allows this. */
    for (uint32_t k = first_temporary_index(b->map, g); k < regions->n; k++) {
        struct region *r = regions->ref[k].region;
        has_chunks |= bits_any(r->row.present, REGION_CHUNKS);
        for (unsigned i = 0; ends_resync && i < REGION_CHUNKS; i++)
            map_set_stale(b->map, r, i, false);
    }

    if (ends_resync)
        regions->settled_chunks = 0;
    if (has_chunks) /* With this slot, the pass skips the histories of the own fragments. */
        groups_reclaim(b->groups, g, g->applied);
}

/* Returns true if an entry that is accepted but not applied touches the region. */
static bool is_awaited(const struct group *g, uint64_t region)
{
    for (uint64_t slot = g->applied + 1; slot <= g->log.last; slot++) {
        const struct entry *e = slot_at(&g->log, slot)->entry;
        struct entry_ranges to = e ? entry_ranges_of(e) : (struct entry_ranges){0};
        for (unsigned k = 0; k < to.n; k++)
            if (to.block[k] / REGION_BLOCKS <= region &&
                region <= (to.block[k] + to.nblocks - 1) / REGION_BLOCKS)
                return true;
    }
    return false;
}

void stable_end_checkpoint(struct blocks *b, const struct group *g)
{
    const struct map_group *regions = &b->map->group[g->page];
    for (uint32_t k = regions->n, first = first_temporary_index(b->map, g); k-- > first;) {
        struct region *r = regions->ref[k].region;

        /* Pending changes still need the region's row. */
        if (map_region_is_empty(r) &&
            !overlay_find_region(&b->overlay->active, g->page, r->row.region) &&
            !is_awaited(g, r->row.region))
            map_remove_region(b->map, r);
    }
}
