/* SPDX-License-Identifier: Apache-2.0 */
/* Moves members to free space: from a disk that is too full, and from a disk that is needed for the
 * new member of another group. */
#include <stdlib.h>

#include "base/util/must.h"
#include "manager/view/plan/planner.h"

/* The search for room visits at most this many groups in one plan, or all groups twice. */
#define VISITS_MAX 200000u

static bool may_move(const struct planner *p, const struct plan_group *g)
{
    return !g->busy && !g->is_catalog && !g->has_move && g->n_learners == 0 &&
           !p->has_step[g - p->in->groups] && planner_has_majority(g);
}

/* ---- making room for a member ---- */

struct eviction {
    const struct plan_group *group;
    uint32_t to;
};

/* Returns the first disk that could take the group's copy from `from`, or PLAN_NONE. */
static uint32_t find_target(const struct planner *p, const struct plan_group *g, uint32_t from)
{
    for (unsigned i = 0; i < g->n_voters; i++) {
        if (g->voter[i].disk != from || g->voter[i].is_witness ||
            g->voter[i].state != PLAN_MEMBER_COMPLETE)
            continue;
        struct search s = place_successor(g, i, FILL_NO_HEALING_PERCENT);
        s.resyncs = false;
        for (uint32_t to = 0; to < p->in->n_disks; to++)
            if (place_fit(p, &s, to) == FIT_OK)
                return to;
    }
    return PLAN_NONE;
}

/* Lists moves after which the disk has room. Returns their number, or 0 if it finds none. The order
 * is fixed, so the next plan finds the rest of the same list. */
static uint32_t find_evictions(struct planner *p, const struct search *s, uint32_t disk,
                               struct eviction *list)
{
    const struct plan_shard *present = planner_shard(p, s->group, disk);
    struct plan_shard shard = *present;
    uint32_t n = 0;
    for (uint32_t i = 0; i < p->in->n_groups && !place_has_room(s, shard); i++) {
        const struct plan_group *g = &p->in->groups[i];
        bool same_shard = planner_shard(p, g, disk) == present;
        bool helps =
            g->id != s->group->id && (same_shard || shard.limit_bytes > shard.capacity_bytes);
        uint32_t to = helps && may_move(p, g) ? find_target(p, g, disk) : PLAN_NONE;
        if (to == PLAN_NONE)
            continue;
        list[n++] = (struct eviction){g, to};
        planner_load(p, g, to)->arriving_bytes += g->used_bytes;
        uint64_t *used = same_shard ? &shard.used_bytes : &shard.others_used_bytes;
        *used -= min_u64(*used, g->used_bytes);
        shard.groups -= same_shard && shard.groups > 0;
    }
    for (const struct eviction *e = list; e < list + n; e++)
        planner_load(p, e->group, e->to)->arriving_bytes -= e->group->used_bytes;
    return place_has_room(s, shard) ? n : 0;
}

static bool evict_from(struct planner *p, const struct search *s, uint32_t disk)
{
    struct eviction *list = must_calloc(p->in->n_groups, sizeof *list);
    uint32_t n = find_evictions(p, s, disk, list);
    for (const struct eviction *e = list; e < list + n; e++)
        if (p->load[e->to].moves_into < PLAN_MOVES_INTO_DISK &&
            planner_source(p, e->group) != PLAN_NONE)
            planner_add_move(p, e->group, PLAN_ROOM, disk, e->to);
    free(list);
    return n > 0;
}

bool room_make(struct planner *p, const struct search *s)
{
    const struct plan_input *in = p->in;
    for (uint32_t disk = 0; disk < in->n_disks && !p->makes_room; disk++) {
        if (p->n_visits >= max_u64(VISITS_MAX, 2 * (uint64_t)in->n_groups))
            return false;
        if (place_fit(p, s, disk) != FIT_NO_ROOM)
            continue;
        struct plan_shard empty = *planner_shard(p, s->group, disk);
        empty.used_bytes = empty.others_used_bytes = empty.groups = 0;
        if (!place_has_room(s, empty))
            continue;
        p->n_visits += in->n_groups;
        p->makes_room = evict_from(p, s, disk);
    }
    return p->makes_room;
}

/* ---- relieving full disks ---- */

static const unsigned thresholds[] = {FILL_NO_HEALING_PERCENT, FILL_NO_VOLUMES_PERCENT,
                                      FILL_WARNING_PERCENT};

unsigned room_next_threshold(double fill_percent)
{
    size_t i = ARRAY_LEN(thresholds) - 1;
    while (i > 0 && fill_percent >= thresholds[i])
        i--;
    return thresholds[i];
}

struct relief {
    unsigned threshold;
    uint32_t
        *targets; /* The disks that have a shard below the threshold, and may start a resync. */
    uint32_t n_targets;
};

static bool stays_above(const struct planner *p, const struct plan_group *g, uint32_t disk,
                        unsigned threshold)
{
    struct plan_shard shard = *planner_shard(p, g, disk);
    const struct shard_load *own = planner_load(p, g, disk), *all = p->load[disk].shard;
    for (const struct shard_load *l = all; l < all + p->in->disks[disk].n_shards; l++) {
        uint64_t *used = l == own ? &shard.used_bytes : &shard.others_used_bytes;
        *used -= min_u64(*used, l->leaving_bytes);
    }
    shard.groups -= (uint32_t)min_u64(shard.groups, own->leaving_groups);
    return plan_fill_percent(&shard) >= threshold;
}

/* A mere warning is no reason to put more of a stripe set on one disk. */
static bool suits_stripe_set(struct planner *p, const struct search *s, uint32_t from, uint32_t to)
{
    return s->for_witness || s->fill_max_percent > FILL_WARNING_PERCENT ||
           choose_keeps_stripe_set_spread(p, s->group, from, to);
}

static void relieve_voter(struct planner *p, struct relief *r, const struct plan_group *g,
                          unsigned voter)
{
    uint32_t from = g->voter[voter].disk;
    if (!planner_is_up(p, from) || p->in->disks[from].maintenance ||
        g->voter[voter].state == PLAN_MEMBER_PROTECTED || !stays_above(p, g, from, r->threshold) ||
        !may_move(p, g) || planner_source(p, g) == PLAN_NONE)
        return;
    /* An empty group frees no space, but it cannot grow on a full disk. */
    const struct plan_shard *shard = planner_shard(p, g, from);
    bool helps = planner_bytes(g, g->voter[voter].is_witness) > 0 ||
                 100 * shard->groups >= r->threshold * shard->groups_max;
    if (r->threshold < FILL_NO_HEALING_PERCENT && (!helps || choose_packs(p, g)))
        return;
    /* For a mere warning, a local copy leaves only when no other member does. */
    if (r->threshold == FILL_WARNING_PERCENT && locality_keeps(p, g, voter) &&
        planner_load(p, g, from)->leaving_groups > 0)
        return;
    struct search s = place_successor(g, voter, r->threshold);
    struct plan_step step = {0};
    bool has_target = false;
    for (uint32_t i = 0; i < r->n_targets && !has_target; i++)
        has_target = place_fit(p, &s, r->targets[i]) == FIT_OK &&
                     suits_stripe_set(p, &s, from, r->targets[i]);
    if (!has_target || place_choose(p, &s, &step) != FIT_OK ||
        !suits_stripe_set(p, &s, from, step.add[0]))
        return;
    planner_add_move(p, g, PLAN_ROOM, from, step.add[0]);
    r->n_targets = planner_drop_busy(p, r->targets, r->n_targets);
}

static void relieve_voters(struct planner *p, struct relief *r, bool local)
{
    const struct plan_group *g = p->in->groups, *end = g + p->in->n_groups;
    for (; g < end && r->n_targets > 0; g++)
        for (unsigned voter = 0; voter < g->n_voters; voter++)
            if (plan_is_local(p->in, g, &g->voter[voter]) == local)
                relieve_voter(p, r, g, voter);
}

/* Returns true if any shard is above the threshold. */
static bool find_targets(const struct planner *p, struct relief *r)
{
    bool any_above = false;
    r->n_targets = 0;
    for (uint32_t d = 0; d < p->in->n_disks; d++) {
        const struct plan_disk *disk = &p->in->disks[d];
        uint32_t n_below = 0;
        for (uint32_t i = 0; i < disk->n_shards; i++)
            n_below += plan_fill_percent(&disk->shard[i]) < r->threshold;
        any_above |= n_below < disk->n_shards;
        if (n_below > 0 && planner_is_target(p, d) && p->load[d].moves_into < PLAN_MOVES_INTO_DISK)
            r->targets[r->n_targets++] = d;
    }
    return any_above;
}

void room_relieve(struct planner *p, unsigned lowest_threshold)
{
    const struct plan_input *in = p->in;
    struct relief r = {.targets = must_calloc(in->n_disks, sizeof *r.targets)};
    for (size_t t = 0; t < ARRAY_LEN(thresholds) && thresholds[t] >= lowest_threshold; t++) {
        r.threshold = thresholds[t];
        if (!find_targets(p, &r))
            continue;
        relieve_voters(p, &r, false);
        relieve_voters(p, &r, true);
    }
    free(r.targets);
}
