/* SPDX-License-Identifier: Apache-2.0 */
/* Moves members to free space: from a disk that is too full, and from a disk that is needed for the
 * new member of another group. As a last resort, it has temporary fragments released or the trash
 * purged. */
#include <stdlib.h>

#include "base/util/must.h"
#include "manager/plan/planner.h"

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
    uint32_t from, to;
};

/* The moves that free all disks which a search still needs. A group has at most one of them. Its
 * bytes count as arriving at the target while the list has it. */
struct evictions {
    struct search search; /* Its kept disks include those that the moves free. */
    struct eviction *at;
    uint32_t n;
    bool *has_group; /* One for each group. */
};

static void push_eviction(struct planner *p, struct evictions *list, struct eviction e)
{
    list->at[list->n++] = e;
    list->has_group[e.group - p->in->groups] = true;
    planner_load(p, e.group, e.to)->arriving_bytes += e.group->used_bytes;
}

static void pop_evictions(struct planner *p, struct evictions *list, uint32_t n_left)
{
    while (list->n > n_left) {
        const struct eviction *e = &list->at[--list->n];
        list->has_group[e->group - p->in->groups] = false;
        planner_load(p, e->group, e->to)->arriving_bytes -= e->group->used_bytes;
    }
}

/* Returns the searched shard after the moves into the disk, and without its former members. */
static struct plan_shard foresee_shard(const struct planner *p, const struct search *s,
                                       uint32_t disk)
{
    const struct plan_disk *d = &p->in->disks[disk];
    const struct plan_shard *own = planner_shard(p, s->group, disk);
    struct plan_shard shard = *own;
    for (uint32_t i = 0; i < d->n_shards; i++) {
        uint64_t *used = &d->shard[i] == own ? &shard.used_bytes : &shard.others_used_bytes;
        *used = minus_u64(*used + p->load[disk].shard[i].arriving_bytes, d->shard[i].freeing_bytes);
    }
    return shard;
}

/* Returns true if the group would take room that the search needs. The next plan would then move a
 * member back, and the moves would never end. */
static bool takes_needed_room(const struct planner *p, const struct search *s,
                              const struct plan_group *g, uint32_t to)
{
    /* The disk matters if the search has chosen it for a new member, or could use it now. */
    bool is_chosen = disk_set_has(&s->kept, to);
    for (unsigned i = 0; i < s->group->n_voters; i++)
        is_chosen &= s->group->voter[i].disk != to;

    if (!is_chosen && place_fit(p, s, to) < FIT_NO_ROOM)
        return false;

    struct plan_shard shard = foresee_shard(p, s, to);
    if (!is_chosen && !place_has_room(p, s, shard))
        return false;

    bool same_shard = planner_shard(p, g, to) == planner_shard(p, s->group, to);
    *(same_shard ? &shard.used_bytes : &shard.others_used_bytes) += g->used_bytes;
    return !place_has_room(p, s, shard);
}

/* Returns the first disk that could take the group's copy from `from`, or PLAN_NONE. */
static uint32_t find_target(const struct planner *p, const struct search *needy,
                            const struct plan_group *g, uint32_t from)
{
    for (unsigned i = 0; i < g->n_voters; i++) {
        if (g->voter[i].disk != from || g->voter[i].is_witness ||
            g->voter[i].state != PLAN_MEMBER_COMPLETE)
            continue;

        struct search s = place_successor(g, i, SPACE_FOR_HEALING);
        s.resyncs = false;
        s.crosses_classes = g->class_id == 0;
        for (uint32_t to = 0; to < p->in->n_disks; to++)
            if (place_fit(p, &s, to) == FIT_OK && !takes_needed_room(p, needy, g, to))
                return to;
    }
    return PLAN_NONE;
}

/* Appends moves after which the disk has room, or returns false. The order is fixed, so the next
 * plan finds the rest of the same list. */
static bool find_evictions(struct planner *p, struct evictions *list, uint32_t disk)
{
    const struct search *s = &list->search;
    const struct plan_shard *present = planner_shard(p, s->group, disk);
    struct plan_shard shard = foresee_shard(p, s, disk), empty = shard;
    uint32_t n_before = list->n;

    /* Give up if the plan has searched enough, or if even an empty disk would be too small. */
    empty.used_bytes = empty.others_used_bytes = empty.groups = 0;
    if (p->n_visits >= max_u64(VISITS_MAX, 2 * (uint64_t)p->in->n_groups) ||
        !place_has_room(p, s, empty))
        return false;

    p->n_visits += p->in->n_groups;
    for (uint32_t i = 0; i < p->in->n_groups && !place_has_room(p, s, shard); i++) {
        const struct plan_group *g = &p->in->groups[i];
        bool same_shard = planner_shard(p, g, disk) == present;

        /* A group on another shard helps only if the shards share their free space. */
        bool helps = g->id != s->group->id && !list->has_group[i] &&
                     (same_shard || shard.limit_bytes > shard.capacity_bytes);
        uint32_t to = helps && may_move(p, g) ? find_target(p, s, g, disk) : PLAN_NONE;
        if (to == PLAN_NONE)
            continue;

        push_eviction(p, list, (struct eviction){g, disk, to});
        uint64_t *used = same_shard ? &shard.used_bytes : &shard.others_used_bytes;
        *used -= min_u64(*used, g->used_bytes);
        shard.groups -= same_shard && shard.groups > 0;
    }

    if (place_has_room(p, s, shard))
        return true;
    pop_evictions(p, list, n_before);
    return false;
}

/* Adds one disk to the kept ones, or returns false. It prefers a disk that needs no move. */
static bool free_a_disk(struct planner *p, struct evictions *list)
{
    struct search *s = &list->search;
    for (int may_evict = 0; may_evict <= 1; may_evict++) {
        for (uint32_t disk = 0; disk < p->in->n_disks; disk++) {
            if (place_fit(p, s, disk) < FIT_NO_ROOM)
                continue;

            bool gets_room = may_evict ? find_evictions(p, list, disk)
                                       : place_has_room(p, s, foresee_shard(p, s, disk));
            if (gets_room) {
                s->kept.disk[s->kept.n++] = disk;
                return true;
            }
        }
    }
    return false;
}

/* No move starts unless all missing members get a disk, because they are added in one step. */
bool room_make(struct planner *p, const struct search *s)
{
    if (p->makes_room)
        return true;

    struct evictions list = {*s, must_calloc(p->in->n_groups, sizeof *list.at),
                             .has_group = must_calloc(p->in->n_groups, sizeof *list.has_group)};

    do
        p->makes_room = free_a_disk(p, &list);
    while (p->makes_room && !s->for_witness && list.search.kept.n < s->n_copies);

    /* Take back the tentative counts. The moves that can start now are counted again. */
    uint32_t n = p->makes_room ? list.n : 0;
    pop_evictions(p, &list, 0);
    for (const struct eviction *e = list.at; e < list.at + n; e++)
        if (p->load[e->to].moves_into < PLAN_MOVES_INTO_DISK &&
            planner_source(p, e->group) != PLAN_NONE)
            planner_add_move(p, e->group, PLAN_ROOM, e->from, e->to);

    free(list.at);
    free(list.has_group);
    return p->makes_room;
}

/* ---- temporary fragments and the trash ---- */

/* Marks a disk that would have room without its temporary fragments, for room_release(). Returns
 * false if there is none. */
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
        bool is_idle = !g->busy && g->n_learners == 0 && !p->has_step[g - p->in->groups];
        if (g->witness_bytes == 0 || !is_idle || !planner_can_release(p, g))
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

/* Returns true if a disk would have room after a purge of the trash. A plan asks for at most one
 * purge. */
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

#define RELIEF_MARGIN_POINTS 1

static const enum space_purpose purposes[] = {SPACE_FOR_HEALING, SPACE_FOR_VOLUME,
                                              SPACE_FOR_BALANCE};

enum space_purpose room_last_purpose(const struct plan_shard *s)
{
    size_t i = ARRAY_LEN(purposes) - 1;
    while (i > 0 && !space_admits(s, purposes[i]))
        i--;
    return purposes[i];
}

struct relief {
    enum space_purpose purpose;
    uint32_t
        *targets; /* The disks with a shard that admits the purpose, which may start a resync. */
    uint32_t n_targets;
};

/* Returns the shard's fill in percent after its leaving members have gone. */
static double remaining_fill(const struct planner *p, const struct plan_group *g, uint32_t disk)
{
    struct plan_shard shard = *planner_shard(p, g, disk);
    const struct shard_load *own = planner_load(p, g, disk), *all = p->load[disk].shard;
    for (const struct shard_load *l = all; l < all + p->in->disks[disk].n_shards; l++) {
        uint64_t *used = l == own ? &shard.used_bytes : &shard.others_used_bytes;
        *used -= min_u64(*used, l->leaving_bytes);
    }
    shard.groups -= (uint32_t)min_u64(shard.groups, own->leaving_groups);

    return plan_fill_percent(&shard);
}

/* The limit for balance is only a warning, which is no reason to put more of a stripe set on one
 * disk. */
static bool suits_stripe_set(struct planner *p, const struct search *s, uint32_t from, uint32_t to)
{
    return s->for_witness || s->purpose != SPACE_FOR_BALANCE ||
           choose_keeps_stripe_set_spread(p, s->group, from, to);
}

/* The short list of targets is checked first, because the full choice examines all disks. */
static bool has_target(struct planner *p, const struct relief *r, const struct search *s,
                       uint32_t from)
{
    for (uint32_t i = 0; i < r->n_targets; i++)
        if (place_fit(p, s, r->targets[i]) == FIT_OK && suits_stripe_set(p, s, from, r->targets[i]))
            return true;
    return false;
}

/* Adds a move of the voter if its shard is above the limit, and another shard can take it. */
static void relieve_voter(struct planner *p, struct relief *r, const struct plan_group *g,
                          unsigned voter)
{
    uint32_t from = g->voter[voter].disk;
    if (!planner_is_up(p, from) || p->in->disks[from].maintenance)
        return;

    double fill = remaining_fill(p, g, from);
    if (g->voter[voter].state == PLAN_MEMBER_PROTECTED || space_admits_fill(fill, r->purpose))
        return;
    if (!may_move(p, g) || planner_source(p, g) == PLAN_NONE)
        return;

    /* An empty group frees no space, but it cannot grow on a full disk. */
    const struct plan_shard *shard = planner_shard(p, g, from);
    bool helps = planner_bytes(g, g->voter[voter].is_witness) > 0 ||
                 !space_admits_members(shard->groups, shard->groups_max, r->purpose);
    if (r->purpose != SPACE_FOR_HEALING && (!helps || choose_packs(p, g)))
        return;

    /* At the limit for balance, a local copy leaves only when no other member does. */
    if (r->purpose == SPACE_FOR_BALANCE && locality_keeps(p, g, voter) &&
        planner_load(p, g, from)->leaving_groups > 0)
        return;

    /* The fill of a shard varies a little by itself. If a member could go from just above the limit
     * to just below it, it would go back and forth for ever. */
    struct search s = place_successor(g, voter, r->purpose);
    if (space_admits_fill(fill - RELIEF_MARGIN_POINTS, r->purpose))
        s.extra_bytes += shard->capacity_bytes / 100 * RELIEF_MARGIN_POINTS;

    /* A volume that may use all classes changes the class of a copy only on a nearly full disk. */
    if (!has_target(p, r, &s, from)) {
        s.crosses_classes = p->has_classes && g->class_id == 0 && r->purpose != SPACE_FOR_BALANCE;
        if (!s.crosses_classes || !has_target(p, r, &s, from))
            return;
    }

    struct plan_step step = {0};
    if (place_choose(p, &s, &step) != FIT_OK || !suits_stripe_set(p, &s, from, step.add[0]))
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

/* Lists the disks that can take members. Returns true if any shard refuses the purpose. */
static bool find_targets(const struct planner *p, struct relief *r)
{
    bool any_above = false;
    r->n_targets = 0;
    for (uint32_t d = 0; d < p->in->n_disks; d++) {
        const struct plan_disk *disk = &p->in->disks[d];
        uint32_t n_below = 0;
        for (uint32_t i = 0; i < disk->n_shards; i++)
            n_below += space_admits(&disk->shard[i], r->purpose);
        any_above |= n_below < disk->n_shards;

        if (n_below > 0 && planner_is_target(p, d) && p->load[d].moves_into < PLAN_MOVES_INTO_DISK)
            r->targets[r->n_targets++] = d;
    }
    return any_above;
}

void room_relieve(struct planner *p, enum space_purpose last)
{
    const struct plan_input *in = p->in;
    struct relief r = {.targets = must_calloc(in->n_disks, sizeof *r.targets)};

    for (size_t t = 0; t < ARRAY_LEN(purposes) && purposes[t] <= last; t++) {
        r.purpose = purposes[t];
        if (!find_targets(p, &r))
            continue;

        /* Local copies leave last. */
        relieve_voters(p, &r, false);
        relieve_voters(p, &r, true);
    }
    free(r.targets);
}
