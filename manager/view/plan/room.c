/* SPDX-License-Identifier: Apache-2.0 */
/* Moves members to free space: from a disk that is too full, and from a disk that is needed for the
 * new member of another group. As a last resort, it has temporary fragments released or the trash
 * purged. */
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
        struct search s = place_successor(g, i, SPACE_FOR_HEALING);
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
    for (uint32_t i = 0; i < p->in->n_groups && !place_has_room(p, s, shard); i++) {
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
    return place_has_room(p, s, shard) ? n : 0;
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
        if (!place_has_room(p, s, empty))
            continue;
        p->n_visits += in->n_groups;
        p->makes_room = evict_from(p, s, disk);
    }
    return p->makes_room;
}

/* ---- temporary fragments and the trash ---- */

static bool ask_for_release(struct planner *p, const struct search *s)
{
    struct search after = *s;
    after.accepts_release = true;
    after.accepts_purge = !s->group->is_deleted;
    for (uint32_t disk = 0; disk < p->in->n_disks; disk++)
        if (planner_is_up(p, disk) && planner_load(p, s->group, disk)->releasable_bytes > 0 &&
            place_fit(p, &after, disk) >= FIT_BUSY)
            return p->load[disk].needs_release = true;
    return false;
}

/* E15: the other two voters free their temporary fragments once the lost one has left. */
void room_release(struct planner *p)
{
    for (const struct plan_group *g = p->in->groups; g < p->in->groups + p->in->n_groups; g++) {
        if (g->witness_bytes == 0 || g->busy || g->n_learners > 0 ||
            p->has_step[g - p->in->groups] || !planner_can_release(p, g))
            continue;
        struct plan_step step = {.reason = PLAN_SHRINK,
                                 .retire = (uint8_t)planner_lost_voters(p, g)};
        bool helps = false;
        for (const struct plan_member *m = g->voter; m < g->voter + g->n_voters; m++)
            helps |= m->disk != PLAN_NONE && p->load[m->disk].needs_release;
        if (helps && step.retire)
            planner_add_step(p, g, step);
    }
}

static bool ask_for_purge(struct planner *p, const struct search *s)
{
    struct search after = *s;
    bool waits = false;
    after.accepts_purge = true;
    for (uint32_t disk = 0; disk < p->in->n_disks; disk++) {
        enum fit fit = place_fit(p, &after, disk);
        waits |= fit >= FIT_BUSY;
        /* Moves into the disk could take the freed space. */
        if (fit == FIT_OK && p->load[disk].moves_into == 0 && !p->out.purge.is_needed)
            p->out.purge = place_purge(p, s, disk);
    }
    return waits;
}

bool room_reclaim(struct planner *p, const struct search *s)
{
    return s->counts_freed &&
           (ask_for_release(p, s) || (!s->group->is_deleted && ask_for_purge(p, s)));
}

/* ---- relieving full disks ---- */

static const enum space_claim claims[] = {SPACE_FOR_HEALING, SPACE_FOR_VOLUME, SPACE_FOR_BALANCE};

enum space_claim room_last_claim(const struct plan_shard *s)
{
    size_t i = ARRAY_LEN(claims) - 1;
    while (i > 0 && !space_admits(s, claims[i]))
        i--;
    return claims[i];
}

struct relief {
    enum space_claim claim;
    uint32_t *targets; /* The disks with a shard that admits the claim, which may start a resync. */
    uint32_t n_targets;
};

static bool stays_above(const struct planner *p, const struct plan_group *g, uint32_t disk,
                        enum space_claim claim)
{
    struct plan_shard shard = *planner_shard(p, g, disk);
    const struct shard_load *own = planner_load(p, g, disk), *all = p->load[disk].shard;
    for (const struct shard_load *l = all; l < all + p->in->disks[disk].n_shards; l++) {
        uint64_t *used = l == own ? &shard.used_bytes : &shard.others_used_bytes;
        *used -= min_u64(*used, l->leaving_bytes);
    }
    shard.groups -= (uint32_t)min_u64(shard.groups, own->leaving_groups);
    return !space_admits(&shard, claim);
}

/* A mere warning is no reason to put more of a stripe set on one disk. */
static bool suits_stripe_set(struct planner *p, const struct search *s, uint32_t from, uint32_t to)
{
    return s->for_witness || s->claim != SPACE_FOR_BALANCE ||
           choose_keeps_stripe_set_spread(p, s->group, from, to);
}

static void relieve_voter(struct planner *p, struct relief *r, const struct plan_group *g,
                          unsigned voter)
{
    uint32_t from = g->voter[voter].disk;
    if (!planner_is_up(p, from) || p->in->disks[from].maintenance ||
        g->voter[voter].state == PLAN_MEMBER_PROTECTED || !stays_above(p, g, from, r->claim) ||
        !may_move(p, g) || planner_source(p, g) == PLAN_NONE)
        return;
    /* An empty group frees no space, but it cannot grow on a full disk. */
    const struct plan_shard *shard = planner_shard(p, g, from);
    bool helps = planner_bytes(g, g->voter[voter].is_witness) > 0 ||
                 !space_admits_members(shard->groups, shard->groups_max, r->claim);
    if (r->claim != SPACE_FOR_HEALING && (!helps || choose_packs(p, g)))
        return;
    /* For a mere warning, a local copy leaves only when no other member does. */
    if (r->claim == SPACE_FOR_BALANCE && locality_keeps(p, g, voter) &&
        planner_load(p, g, from)->leaving_groups > 0)
        return;
    struct search s = place_successor(g, voter, r->claim);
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

/* Returns true if any shard refuses the claim. */
static bool find_targets(const struct planner *p, struct relief *r)
{
    bool any_above = false;
    r->n_targets = 0;
    for (uint32_t d = 0; d < p->in->n_disks; d++) {
        const struct plan_disk *disk = &p->in->disks[d];
        uint32_t n_below = 0;
        for (uint32_t i = 0; i < disk->n_shards; i++)
            n_below += space_admits(&disk->shard[i], r->claim);
        any_above |= n_below < disk->n_shards;
        if (n_below > 0 && planner_is_target(p, d) && p->load[d].moves_into < PLAN_MOVES_INTO_DISK)
            r->targets[r->n_targets++] = d;
    }
    return any_above;
}

void room_relieve(struct planner *p, enum space_claim last)
{
    const struct plan_input *in = p->in;
    struct relief r = {.targets = must_calloc(in->n_disks, sizeof *r.targets)};
    for (size_t t = 0; t < ARRAY_LEN(claims) && claims[t] <= last; t++) {
        r.claim = claims[t];
        if (!find_targets(p, &r))
            continue;
        relieve_voters(p, &r, false);
        relieve_voters(p, &r, true);
    }
    free(r.targets);
}
