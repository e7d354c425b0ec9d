/* SPDX-License-Identifier: Apache-2.0 */
/* The place of a witness, and the steps with which a witness and a copy exchange their places.
 *
 * A disk has one member of a group, and a member keeps its role. A disk can therefore change its
 * role only while the group has two voters. The group stops if one of them fails, so that happens
 * only to a few groups at a time, and only while both copies are on sound disks. */
#include "manager/view/plan/planner.h"

#define GROUPS_CHANGING_ROLES_MAX PLAN_MOVES_INTO_DISK

/* Returns how fast the shard would fill if its witnesses had to keep blocks. */
static double exposure(const struct planner *p, const struct plan_group *g, uint32_t disk)
{
    const struct plan_shard *s = planner_shard(p, g, disk);
    return (double)(planner_load(p, g, disk)->witnessed_bytes + planner_weight(g) + 1) /
           (double)(s->capacity_bytes - min_u64(s->capacity_bytes, s->used_bytes) + 1);
}

/* A move waits for a busy disk of the class witness rather than use another disk. */
static unsigned merit(const struct planner *p, const struct search *s, struct plan_obstacle o)
{
    bool is_usable = o.fit >= (s->resyncs ? FIT_BUSY : FIT_OK);
    return o.fit + (is_usable && p->in->disks[o.disk].only_witnesses ? FIT_OK : 0u);
}

static bool is_better(const struct planner *p, const struct search *s, struct plan_obstacle a,
                      struct plan_obstacle b)
{
    if (merit(p, s, a) != merit(p, s, b))
        return merit(p, s, a) > merit(p, s, b);
    return a.fit == FIT_OK && !s->tolerated &&
           exposure(p, s->group, a.disk) < exposure(p, s->group, b.disk);
}

enum fit witness_choose(struct planner *p, const struct search *s, struct plan_step *step)
{
    struct plan_obstacle best = {FIT_LEAVING, PLAN_NONE};
    for (uint32_t disk = 0; disk < p->in->n_disks; disk++) {
        struct plan_obstacle o = {place_fit(p, s, disk), disk};
        if (is_better(p, s, o, best))
            best = o;
    }
    if (best.fit == FIT_OK) {
        step->add[step->n_add++] = best.disk;
        step->adds_witness = true;
    } else if (s->n_avoided == 0 && best.fit > p->obstacle.fit) {
        p->obstacle = best;
    }
    return best.fit;
}

/* Retires a voter, if its disk then satisfies the search. */
static enum fit vacate(struct planner *p, struct search s, unsigned voter, struct plan_step *step)
{
    const struct plan_group *g = s.group;
    uint32_t disk = g->voter[voter].disk;
    s.vacated = 1u << voter;
    struct plan_obstacle o = {disk == PLAN_NONE ? FIT_LEAVING : place_fit(p, &s, disk), disk};
    for (unsigned i = 0; i < g->n_voters && o.fit >= FIT_BUSY; i++) {
        const struct plan_member *m = &g->voter[i];
        if (m->state == PLAN_MEMBER_PROTECTED || m->disk == PLAN_NONE)
            return FIT_LEAVING;
        if (!planner_is_up(p, m->disk))
            o = (struct plan_obstacle){FIT_DOWN, m->disk};
        else if (p->in->disks[m->disk].maintenance)
            o = (struct plan_obstacle){FIT_MAINTENANCE, m->disk};
        else if (p->in->disks[m->disk].condition != PLAN_DISK_SOUND)
            o = (struct plan_obstacle){FIT_SUSPECT, m->disk};
        else if (i != voter && m->state != PLAN_MEMBER_COMPLETE)
            return FIT_LEAVING;
    }
    if (o.fit < FIT_BUSY) {
        p->obstacle = o.fit > p->obstacle.fit ? o : p->obstacle;
        return o.fit;
    }
    step->retire = (uint8_t)s.vacated;
    return p->n_changing_roles >= GROUPS_CHANGING_ROLES_MAX ? FIT_BUSY : o.fit;
}

enum fit witness_take_disk(struct planner *p, const struct plan_group *g, unsigned voter,
                           struct plan_step *step)
{
    return vacate(p, place_witness_search(g, place_copies(g, 1u << voter)), voter, step);
}

/* Such a disk will soon be free, and may then take the member. */
static bool has_usable_leftover(const struct planner *p, const struct plan_group *g)
{
    for (unsigned i = 0; i < g->n_leftovers; i++)
        if (planner_is_target(p, g->leftover[i]))
            return true;
    return false;
}

/* Like place_choose(), but a failure is not reported as the group's obstacle. */
static enum fit try_search(struct planner *p, struct search s, struct plan_step *step)
{
    struct plan_obstacle obstacle = p->obstacle;
    enum fit fit = place_choose(p, &s, step);
    p->obstacle = obstacle;
    return fit;
}

enum fit witness_give_disk(struct planner *p, const struct plan_group *g, struct plan_step *step)
{
    unsigned witness = witness_mask(g);
    if (!witness || has_usable_leftover(p, g))
        return FIT_LEAVING;
    unsigned voter = (unsigned)__builtin_ctz(witness);
    enum fit fit = vacate(p, place_search(g, witness, 3), voter, step);
    if (fit < FIT_BUSY)
        return fit;
    /* The group keeps three voters if another disk can take the witness meanwhile. */
    struct plan_step aside = {.reason = step->reason};
    enum fit other = try_search(p, place_successor(g, voter, FILL_NO_HEALING_PERCENT), &aside);
    if (other < FIT_BUSY)
        return fit;
    *step = aside;
    return other;
}

enum fit witness_make_way(struct planner *p, const struct plan_group *g, unsigned voter,
                          enum plan_reason reason, struct plan_step *step)
{
    unsigned witness = witness_mask(g), leaving = 1u << voter;
    if (!witness || witness == leaving || has_usable_leftover(p, g))
        return FIT_LEAVING;
    struct search copy = place_search(g, witness | leaving, 2), later = copy;
    struct plan_step target = {0};
    later.vacated = witness;
    later.resyncs = false;
    if (try_search(p, later, &target) != FIT_OK)
        return FIT_LEAVING;

    /* If the witness can move to a further host, the group keeps three voters. It may share the
     * host of a copy that will never return. */
    uint32_t disk = g->voter[voter].disk;
    bool is_lost = disk == PLAN_NONE || p->in->disks[disk].state == PLAN_DISK_LOST;
    struct search aside = place_witness_search(g, place_copies(g, is_lost ? leaving : 0));
    aside.kept.disk[aside.kept.n++] = target.add[0];
    enum fit fit = try_search(p, aside, step);
    if (fit >= FIT_BUSY || reason == PLAN_MOVE)
        return fit;

    /* Two copies alone are better than one copy and a witness. A copy that still works leaves only
     * if the witness can take its place. */
    bool is_dead = reason == PLAN_HEAL;
    aside.kept = copy.kept;
    aside.kept.disk[aside.kept.n++] = target.add[0];
    aside.vacated = leaving;
    if (!is_dead && try_search(p, aside, &(struct plan_step){0}) < FIT_BUSY)
        return FIT_LEAVING;
    fit = try_search(p, copy, step);
    return fit >= FIT_BUSY || is_dead ? fit
                                      : vacate(p, copy, (unsigned)__builtin_ctz(witness), step);
}
