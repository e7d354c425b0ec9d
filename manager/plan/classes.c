/* SPDX-License-Identifier: Apache-2.0 */
/* The searches that concern more than one class of disks (docs/internals/placement.md#classes). */
#include "manager/plan/planner.h"

bool classes_other_would_fit(const struct planner *p, const struct plan_group *g, unsigned without)
{
    /* A witness makes way for a copy (witness_make_way()). */
    struct search s = place_search(g, without | planner_witness_mask(g), planner_wanted(g));
    s.crosses_classes = true;
    s.purpose = SPACE_FOR_REDUNDANCY;

    for (uint32_t disk = 0; disk < p->in->n_disks; disk++)
        if (!place_suits_class(p, g->class_id, disk) && place_fit(p, &s, disk) >= FIT_BUSY)
            return true;
    return false;
}

bool classes_own_is_gone(const struct planner *p, const struct plan_group *g)
{
    for (uint32_t disk = 0; disk < p->in->n_disks; disk++)
        if (planner_is_up(p, disk) && place_suits_class(p, g->class_id, disk))
            return false;

    for (unsigned i = 0; i < g->n_voters; i++)
        if (place_is_stray(p, g, &g->voter[i]))
            return true;
    return false;
}

enum fit classes_choose_own(struct planner *p, struct search *s, struct plan_step *step)
{
    if (!p->has_classes || !s->crosses_classes || s->for_witness)
        return FIT_OTHER_CLASS;

    struct plan_obstacle obstacle = p->obstacle;
    struct plan_step attempt = *step;
    struct search own = *s;
    own.crosses_classes = false;
    own.n_avoided = s->group->memory.n_avoided;

    enum fit fit = place_choose(p, &own, &attempt);
    p->obstacle = obstacle;
    if (fit >= FIT_BUSY) {
        *s = own;
        *step = attempt;
    }
    return fit;
}

/* Returns the group as it is without the learners that will be given up for their class. */
static struct plan_group without_stray_learners(const struct planner *p, const struct plan_group *g)
{
    struct plan_group settled = *g;
    for (unsigned i = 0; i < g->n_learners; i++)
        if (place_is_stray(p, g, &g->learner[i]))
            settled.n_learners = 0;
    return settled;
}

/* Counts the successors of the group's stray copies as arriving. Returns a disk that lacks the room
 * for one of them, or PLAN_NONE. */
static uint32_t foresee_group(struct planner *p, const struct plan_group *group,
                              struct plan_arrivals *arrivals)
{
    const struct plan_group g = without_stray_learners(p, group);
    unsigned strays = 0;
    for (unsigned i = 0; i < g.n_voters; i++)
        strays |= (unsigned)place_is_stray(p, &g, &g.voter[i]) << i;
    if (strays == 0)
        return PLAN_NONE;

    struct search s = place_search(&g, strays | planner_witness_mask(&g), planner_wanted(&g));
    struct plan_step step = {0};
    s.purpose = SPACE_FOR_BALANCE;
    s.resyncs = false;

    p->obstacle = NO_OBSTACLE;
    enum fit fit = place_choose(p, &s, &step);
    for (const uint32_t *disk = step.add; disk < step.add + step.n_add; disk++) {
        struct shard_load *load = planner_load(p, &g, *disk);
        load->arriving_bytes += g.used_bytes;
        load->arriving_groups++;
        arrivals[*disk].bytes[load - p->load[*disk].shard] += g.used_bytes;
    }

    /* The search ignores the limit of moves, so a disk is busy only if the arrivals fill it. */
    return fit == FIT_NO_ROOM || fit == FIT_BUSY ? p->obstacle.disk : PLAN_NONE;
}

uint32_t plan_foresee_class_changes(const struct plan_input *in, uint64_t last_volume,
                                    struct plan_arrivals *ret)
{
    const struct plan_group *end = in->groups + in->n_groups;
    uint32_t full_disk = PLAN_NONE;
    struct planner p;
    planner_init(&p, in);

    for (const struct plan_group *g = in->groups; g < end; g++)
        if (g->volume != last_volume)
            foresee_group(&p, g, ret);

    for (const struct plan_group *g = in->groups; g < end && full_disk == PLAN_NONE; g++)
        if (g->volume == last_volume)
            full_disk = foresee_group(&p, g, ret);

    planner_free(&p);
    return full_disk;
}
