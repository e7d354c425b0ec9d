/* SPDX-License-Identifier: Apache-2.0 */
/* The place of a witness, and the steps with which a witness and a copy exchange their places.
 *
 * No step here takes a voter away before its successor is complete. A copy and the witness exchange
 * their places by way of three copies. */
#include "manager/plan/planner.h"

/* Returns how fast the shard would fill if its witnesses had to keep blocks. */
static double exposure(const struct planner *p, const struct plan_group *g, uint32_t disk)
{
    const struct plan_shard *s = planner_shard(p, g, disk);
    return (double)(planner_load(p, g, disk)->witnessed_bytes + planner_weight(g) + 1) /
           (double)(s->capacity_bytes - min_u64(s->capacity_bytes, s->used_bytes) + 1);
}

/* Rates a disk for a witness. A higher value is better. A usable disk of the class witness beats
 * all others, so a move waits for such a disk if it is busy. */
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
    struct plan_obstacle best = NO_OBSTACLE;
    for (uint32_t disk = 0; disk < p->in->n_disks; disk++) {
        struct plan_obstacle o = {place_fit(p, s, disk), .disk = disk};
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
    unsigned witness = planner_witness_mask(g);
    if (!witness || has_usable_leftover(p, g))
        return FIT_LEAVING;

    /* Moving the witness helps only if a third copy would then fit on its disk. */
    unsigned voter = (unsigned)__builtin_ctz(witness);
    struct search later = place_search(g, witness, 3);
    later.vacated = witness;

    if (g->voter[voter].disk == PLAN_NONE || place_fit(p, &later, g->voter[voter].disk) < FIT_BUSY)
        return FIT_LEAVING;

    return try_search(p, place_successor(g, voter, SPACE_FOR_HEALING), step);
}

enum fit witness_make_way(struct planner *p, const struct plan_group *g, unsigned voter,
                          enum plan_reason reason, enum space_purpose purpose,
                          struct plan_step *step)
{
    unsigned witness = planner_witness_mask(g), leaving = 1u << voter;
    if (!witness || witness == leaving || has_usable_leftover(p, g))
        return FIT_LEAVING;

    /* Find the disk that the new copy could take if the witness were gone. */
    struct search copy = place_search(g, witness | leaving, 2);
    copy.purpose = purpose;
    struct search later = copy;
    struct plan_step target = {0};
    later.vacated = witness;
    later.resyncs = false;
    if (try_search(p, later, &target) != FIT_OK) {
        copy.crosses_classes = later.crosses_classes = reason == PLAN_HEAL && g->heals_on_any_class;
        if (!later.crosses_classes || try_search(p, later, &target) != FIT_OK)
            return FIT_LEAVING;
    }

    /* If the witness can move to a further host, no third copy is needed. It may share the
     * host of a copy that will never return. */
    bool is_lost = planner_is_given_up(p, g->voter[voter].disk);
    struct search aside = place_witness_search(g, place_copies(g, is_lost ? leaving : 0));
    aside.purpose = purpose;
    aside.kept.disk[aside.kept.n++] = target.add[0];
    enum fit fit = try_search(p, aside, step);
    if (fit >= FIT_BUSY || reason == PLAN_MOVE)
        return fit;

    /* The new copy replaces the witness. For a copy that still works, that helps only if a witness
     * can then take its place. */
    bool is_dead = reason == PLAN_HEAL;
    aside.kept = copy.kept;
    aside.kept.disk[aside.kept.n++] = target.add[0];
    aside.vacated = leaving;
    if (!is_dead && try_search(p, aside, &(struct plan_step){0}) < FIT_BUSY)
        return FIT_LEAVING;
    return place_choose(p, &copy, step);
}
