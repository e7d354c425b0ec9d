/* SPDX-License-Identifier: Apache-2.0 */
/* See reclaim.h. */
#include "replica/store/write/reclaim.h"

#include "base/util/mark.h"

/* One checkpoint visits at most this many chunks. */
#define STEP_CHUNKS_MAX 4096u
/* A visit reserves the chunk's history page, and at most the region's two pages. */
#define VISIT_PAGES 3u

/* A pass may use the last part of the reserve, but leaves half of the space to other work. */
static uint64_t count_visits(const struct blocks *b, const struct budget *budget)
{
    uint64_t by_memory = b->env->options.overlay_bytes / 16 / sizeof(struct overlay_chunk);
    uint64_t by_space = budget_spare(budget, RESERVE_FREEING) / 2 / VISIT_PAGES;
    return min_u64(min_u64(STEP_CHUNKS_MAX, max_u64(by_memory, 1)), by_space);
}

bool reclaim_is_wanted(const struct blocks *b, const struct budget *budget)
{
    return !list_empty(&b->groups->reclaiming) && count_visits(b, budget) > 0;
}

/* Adds the next chunks of the group's pass to the overlay, and subtracts them from *visits. Returns
 * true at the end of the pass. */
static bool advance_pass(struct blocks *b, struct group *g, uint64_t *visits)
{
    struct reclaim_record *pass = &g->snapshots.reclaim;
    const struct map_group *regions = &b->map->group[g->page];
    for (uint32_t k = map_lower_bound(regions, pass->chunk / REGION_CHUNKS); k < regions->n; k++) {
        const struct region_row *row = &regions->ref[k].region->row;
        uint64_t first = (uint64_t)row->region * REGION_CHUNKS;

        /* Skip a region whose frozen versions all end before the deleted snapshot. */
        if (row->histories.birth < pass->slot && !group_is_temporary(g, row->region))
            continue;

        bits_for_each(i, row->present, REGION_CHUNKS) {
            if (first + i < pass->chunk)
                continue;
            if (*visits == 0)
                return false;

            overlay_change(b->overlay, g->page, first + i);
            overlay_reserve_history(b->overlay, g->page, first + i, 1);
            b->overlay->active.frees_space = b->overlay->active.reclaims = true;
            pass->chunk = first + i + 1;
            --*visits;
        }
    }
    return true;
}

/* The groups take turns, so that a large volume does not delay the others. */
void reclaim_step(struct blocks *b, const struct budget *budget)
{
    struct list *all = &b->groups->reclaiming, later;
    uint64_t visits = list_empty(all) ? 0 : count_visits(b, budget);
    list_init(&later);
    for (struct list *n; visits > 0 && (n = list_pop_front(all));) {
        struct group *g = container_of(n, struct group, reclaim_link);
        struct reclaim_record *pass = &g->snapshots.reclaim;

        /* A pass for later deletions begins when the running pass has ended. */
        if (pass->slot == 0)
            *pass = (struct reclaim_record){.slot = pass->next_slot};
        if (advance_pass(b, g, &visits))
            pass->slot = pass->chunk = 0;

        MARK_IF(pass->slot > 0, "reclaim: a pass continues with the next checkpoint");
        groups_touch(b->groups, g);
        if (snapshots_are_reclaiming(&g->snapshots))
            list_push_back(&later, n);
    }

    for (struct list *n; (n = list_pop_front(&later));)
        list_push_back(all, n);
}
