/* SPDX-License-Identifier: Apache-2.0 */
/* Decides the next step of each group that needs one.
 *
 * Invariants:
 * - A group gets a step only while a majority of its voters is complete, and keeps that majority.
 * - A copy leaves only for a complete copy, or because fewer copies are wanted.
 * - A voter of a coded group leaves only for a learner at its position (E13), unless it is lost
 *   and healing needs the space of the temporary fragments (E15).
 * - A group with a class gets a copy on another class only for a lost one, if it allows that.
 * - All learners of a group are promoted in one step.
 * - A group is left with two voters only if the third one is lost, and no disk can replace it. */
#include <stdlib.h>

#include "base/util/must.h"
#include "manager/plan/index.h"

#define CATALOG_VOTERS_MAX 5u

/* How strongly a voter should leave. From LEAVE_STRAY on, it needs a successor. DEAD includes a
 * silent voter that blocks writes (T7), and DRAINING a disk that is failing. */
enum leave {
    LEAVE_NO,
    LEAVE_FOR_ROOM,
    LEAVE_INCOMPLETE,
    LEAVE_STRAY,
    LEAVE_DRAINING,
    LEAVE_MOVED,
    LEAVE_DEAD
};

/* Returns true if healing should replace the member. A maintenance, or a pause after a mass
 * failure, delays that for a disk that is only silent. */
static bool is_dead(const struct planner *p, const struct plan_member *m)
{
    if (m->disk == PLAN_NONE || m->state == PLAN_MEMBER_FAILED)
        return true;

    const struct plan_disk *d = &p->in->disks[m->disk];
    return d->state == PLAN_DISK_LOST ||
           (d->state == PLAN_DISK_GONE && !d->maintenance && p->out.heal_pause == PLAN_PAUSE_NONE);
}

/* Returns true if the member should leave a disk that still answers. */
static bool is_losing_disk(const struct planner *p, const struct plan_member *m)
{
    const struct plan_disk *d = &p->in->disks[m->disk];
    bool is_unusable = m->state == PLAN_MEMBER_CUT_OFF || d->condition == PLAN_DISK_FAILING;
    return d->draining || (is_unusable && !d->maintenance && p->out.heal_pause == PLAN_PAUSE_NONE);
}

static bool must_leave_disk(const struct planner *p, const struct plan_group *g,
                            const struct plan_member *m)
{
    return is_losing_disk(p, m) || place_is_stray(p, g, m);
}

/* T7: with a full witness, the volume takes no writes until it has its second copy again. The copy
 * is then replaced without waiting for heal-after, or for the end of a pause or a maintenance. In a
 * coded group, each voter is a witness. */
static bool blocks_writes(const struct planner *p, const struct plan_group *g,
                          const struct plan_member *m)
{
    if (planner_is_up(p, m->disk))
        return false;

    for (const struct plan_member *w = g->voter; w < g->voter + g->n_voters; w++)
        if ((w->is_witness || g->is_coded) && planner_is_up(p, w->disk) &&
            !space_admits(planner_shard(p, g, w->disk), SPACE_FOR_WRITES))
            return true;
    return false;
}

static enum leave leave_of(const struct planner *p, const struct plan_group *g, unsigned voter)
{
    const struct plan_member *m = &g->voter[voter];
    if (is_dead(p, m) || blocks_writes(p, g, m))
        return LEAVE_DEAD;
    if (g->has_move && g->move_from == m->disk)
        return LEAVE_MOVED;
    if (is_losing_disk(p, m))
        return LEAVE_DRAINING;
    if (place_is_stray(p, g, m))
        return LEAVE_STRAY;

    if (m->state != PLAN_MEMBER_COMPLETE)
        return LEAVE_INCOMPLETE;

    bool makes_room = g->n_learners && g->memory.frees_disk && g->memory.freed_disk == m->disk;
    return makes_room ? LEAVE_FOR_ROOM : LEAVE_NO;
}

static unsigned count_complete(const struct plan_member *members, unsigned n, unsigned without)
{
    unsigned count = 0;
    for (unsigned i = 0; i < n; i++)
        count += !(without >> i & 1) && members[i].state == PLAN_MEMBER_COMPLETE;
    return count;
}

static unsigned count_complete_copies(const struct plan_group *g, unsigned without)
{
    return count_complete(g->voter, g->n_voters, without | planner_witness_mask(g));
}

static bool is_degraded(const struct plan_group *g)
{
    return count_complete(g->voter, g->n_voters, 0) < plan_count_voters(planner_wanted(g));
}

static bool is_dependable(const struct planner *p, const struct plan_member *m)
{
    return m->state == PLAN_MEMBER_COMPLETE &&
           (m->disk == PLAN_NONE || p->in->disks[m->disk].condition != PLAN_DISK_FAILING);
}

/* Returns the purpose, and thus the limit of the fill, for a new member that replaces no dependable
 * voter. The catalog may always fill a shard, because it is small and all volumes need it. */
static enum space_purpose purpose_of_missing(const struct planner *p, const struct plan_group *g)
{
    unsigned n = 0;
    for (unsigned i = 0; i < g->n_voters; i++)
        n += is_dependable(p, &g->voter[i]);
    return g->is_catalog || membership_failures_tolerated(g->n_voters, n) <= 0
               ? SPACE_FOR_REDUNDANCY
               : SPACE_FOR_HEALING;
}

static enum space_purpose purpose_of_successor(const struct planner *p, const struct plan_group *g,
                                               unsigned voter)
{
    return is_dependable(p, &g->voter[voter]) && !g->is_catalog ? SPACE_FOR_HEALING
                                                                : purpose_of_missing(p, g);
}

static bool needs_successor(const struct planner *p, const struct plan_group *g)
{
    for (unsigned i = 0; i < g->n_voters; i++)
        if (leave_of(p, g, i) >= LEAVE_STRAY)
            return true;
    return false;
}

/* Returns the copies whose successors may be on another class, if the group allows that. A copy
 * that has healed onto another class must also be able to leave a disk there. */
unsigned planner_copies_to_heal(const struct planner *p, const struct plan_group *g)
{
    unsigned mask = 0;
    for (unsigned i = 0; i < g->n_voters; i++) {
        enum leave leave = leave_of(p, g, i);
        bool loses_refuge = leave == LEAVE_DRAINING && place_is_stray(p, g, &g->voter[i]);
        mask |= (unsigned)(leave == LEAVE_DEAD || loses_refuge) << i;
    }
    return mask & ~planner_witness_mask(g);
}

/* Only the loss of a voter leaves a group with two. */
static bool needs_healing(const struct planner *p, const struct plan_group *g)
{
    return g->n_voters == 2 || planner_copies_to_heal(p, g) != 0;
}

static bool successor_may_cross(const struct planner *p, const struct plan_group *g, unsigned voter)
{
    return g->class_id == 0 ||
           (g->heals_on_any_class && (planner_copies_to_heal(p, g) >> voter & 1));
}

/* Counts the broken placement rules among the voters that are not in `without`. */
static unsigned conflicts(const struct planner *p, const struct plan_group *g, unsigned without)
{
    struct disk_set set = place_members(g, without);

    set.n -= g->n_learners;
    return place_host_conflicts(p, &set) + place_rack_conflicts(p, g, &set, planner_copies(g));
}

/* ---- ending a move ---- */

/* A volume with one copy prefers a disk that it keeps anyway, and then the disk with most of its
 * groups. */
static uint64_t cost_of_scattering(const struct planner *p, const struct plan_group *g,
                                   uint32_t disk)
{
    unsigned n_absent = 0;
    bool is_new = true;
    for (const struct placement *o = NULL; (o = index_next(p, g, SAME_VOLUME, o));) {
        n_absent += !disk_set_has(&o->disks, disk);
        is_new &= o->disks.n > 1 || !disk_set_has(&o->disks, disk);
    }

    return is_new * LAYOUT_GROUPS_MAX + n_absent;
}

/* Rates the membership without the voters in `retire`. The lowest value is the best. Each criterion
 * only breaks the ties of those before it. */
static uint64_t cost_of_retiring(const struct planner *p, const struct plan_group *g,
                                 unsigned retire)
{
    struct disk_set set = place_members(g, retire);
    uint64_t racks = place_rack_conflicts(p, g, &set, place_copies(g, retire).n);
    uint64_t should_leave = 0, fill = 0;

    for (unsigned i = 0; i < g->n_voters; i++) {
        if (retire >> i & 1)
            continue;
        should_leave += leave_of(p, g, i);
        if (planner_is_up(p, g->voter[i].disk))
            fill += (uint64_t)(1000 * plan_fill_percent(planner_shard(p, g, g->voter[i].disk)));
    }

    /* The criteria are packed into one number, with the most important one in the highest bits.
     * The placement rules come first, and the fill of the remaining voters comes last. */
    uint64_t cost = place_host_conflicts(p, &set);
    cost = cost << 1 | (racks > conflicts(p, g, 0));
    cost = cost << 8 | should_leave;
    cost = cost << 8 | racks;
    cost = cost << 1 |
           (g->n_learners > 0 && g->memory.rebalances && disk_set_has(&set, g->memory.freed_disk));
    cost = cost << 12 | (set.n == 1 ? cost_of_scattering(p, g, set.disk[0]) : 0);
    cost = cost << 1 | ((retire & plan_local_voters(p->in, g)) != 0);
    return cost << 24 | fill;
}

/* The voters of a group after all its learners are promoted. */
struct shape {
    unsigned n_copies;
    bool has_witness;
    bool is_strict; /* The learners must break no placement rule. */
};

/* Returns true if the learners, which are the last disks of `all`, break a placement rule. */
static bool learners_conflict(const struct planner *p, const struct plan_group *g,
                              struct disk_set all, unsigned n_copies)
{
    struct disk_set kept = all;
    kept.n -= g->n_learners;
    return place_host_conflicts(p, &all) > place_host_conflicts(p, &kept) ||
           place_rack_conflicts(p, g, &all, n_copies) > place_rack_conflicts(p, g, &kept, n_copies);
}

/* Returns true if it is safe to promote all learners and remove the voters in the mask `retire`,
 * and the group then has this shape. */
static bool may_retire(const struct planner *p, const struct plan_group *g, unsigned retire,
                       struct shape shape)
{
    struct disk_set all = place_members(g, retire);
    unsigned n_complete = count_complete_copies(g, retire) + place_copies(g, ~0u).n;

    /* Only an operator may give up the data of a protected voter. */
    for (unsigned i = 0; i < g->n_voters; i++)
        if ((retire >> i & 1) && g->voter[i].state == PLAN_MEMBER_PROTECTED)
            return false;

    if (all.n > MEMBERS_MAX || all.n != shape.n_copies + shape.has_witness ||
        place_copies(g, retire).n != shape.n_copies)
        return false;

    /* T7: a witness completes the majority, but does not replace a copy. */
    if (shape.n_copies == 2 && n_complete < min_u64(count_complete_copies(g, 0), 2))
        return false;

    /* A majority of the new voters must be complete. The learners are complete when they are
     * promoted. */
    return membership_is_majority(all.n,
                                  count_complete(g->voter, g->n_voters, retire) + g->n_learners) &&
           !(shape.is_strict && learners_conflict(p, g, all, shape.n_copies));
}

/* Returns the voters that must leave for the group to get this shape, or -1 if no choice is
 * safe. */
static int choose_retirees(struct planner *p, const struct plan_group *g, struct shape shape)
{
    uint64_t lowest = UINT64_MAX;
    int best = -1;
    if (shape.n_copies == 1)
        index_build(p);

    for (unsigned retire = 0; retire < 1u << g->n_voters; retire++) {
        uint64_t cost =
            may_retire(p, g, retire, shape) ? cost_of_retiring(p, g, retire) : UINT64_MAX;
        if (cost < lowest) {
            lowest = cost;
            best = (int)retire;
        }
    }

    return best;
}

static bool needs_witness(const struct plan_group *g)
{
    return planner_copies(g) == 2 && !g->is_catalog && !g->is_coded && g->n_wanted > 0;
}

/* A new copy beside two others replaces the witness, a copy, or both (witness_make_way()). */
static int choose_beside_two_copies(struct planner *p, const struct plan_group *g)
{
    int retire = -1;
    if (planner_wanted(g) > 2)
        retire = choose_retirees(p, g, (struct shape){2u + g->n_learners, .is_strict = true});
    if (retire >= 0 || g->n_learners > 1)
        return retire;

    retire =
        choose_retirees(p, g, (struct shape){2, planner_witness_mask(g) != 0, .is_strict = true});

    /* The new local copy replaces the witness. A new witness replaces an old copy later. */
    if (retire < 0 && g->memory.localizes)
        retire = choose_retirees(p, g, (struct shape){3, .is_strict = true});

    /* The copy that should leave keeps its vote for now, because even a dead one may return. */
    for (unsigned n = 3; n >= 2 && retire < 0 && needs_successor(p, g); n--)
        retire = choose_retirees(p, g, (struct shape){n, .is_strict = true});
    return retire;
}

/* Returns the bit of a coded group's voter at this position, or 0. */
static unsigned voter_at(const struct plan_group *g, unsigned position)
{
    for (unsigned i = 0; i < g->n_voters; i++)
        if (g->voter[i].position == position)
            return 1u << i;
    return 0;
}

/* Returns the position that a recovery has left without a voter, or 0. */
static uint8_t vacant_position(const struct plan_group *g)
{
    for (unsigned at = POSITION_FIRST_BLOCK; g->is_coded && at <= POSITION_PARITY; at++)
        if (!voter_at(g, at))
            return (uint8_t)at;
    return 0;
}

/* Returns true if a disk could take the voter's successor now, were the present move given up. */
static bool has_place_without_move(const struct planner *p, const struct plan_group *g,
                                   unsigned voter)
{
    struct plan_group settled = *g;
    settled.n_learners = 0;
    struct search s = place_successor(&settled, voter, purpose_of_successor(p, g, voter));
    s.is_required = s.counts_freed = true;
    s.crosses_classes = successor_may_cross(p, g, voter);
    for (uint32_t disk = 0; disk < p->in->n_disks; disk++)
        if (place_fit(p, &s, disk) == FIT_OK)
            return true;
    return false;
}

/* E13: a learner replaces only the voter at its position. It cannot heal another position, so an
 * unfinished move makes way for that repair. */
static int choose_by_position(const struct planner *p, const struct plan_group *g)
{
    unsigned retire = voter_at(g, g->learner[0].position);
    bool may_yield = g->learner[0].state != PLAN_MEMBER_COMPLETE;

    for (unsigned i = 0; may_yield && i < g->n_voters; i++)
        if (!(retire >> i & 1) && g->voter[i].state != PLAN_MEMBER_COMPLETE &&
            leave_of(p, g, i) == LEAVE_DEAD && has_place_without_move(p, g, i))
            return -1;

    struct shape shape = {.n_copies = g->n_voters + (retire ? 0u : 1u)};
    return may_retire(p, g, retire, shape) ? (int)retire : -1;
}

/* Returns the voters that the learners replace, or -1 if the move should be given up. */
static int choose_predecessors(struct planner *p, const struct plan_group *g)
{
    unsigned n = planner_copies(g), wanted = planner_wanted(g);
    bool adds_witness = place_copies(g, ~0u).n < g->n_learners;
    if (g->is_coded)
        return choose_by_position(p, g);

    /* A full volume must not wait for a copy that the operator no longer wants. */
    bool is_unwanted = n == 2 ? wanted == 1 : adds_witness && wanted != 2;
    if (is_unwanted)
        return -1;

    if (adds_witness)
        return choose_retirees(p, g, (struct shape){2, .has_witness = true, .is_strict = n > 2});
    if (needs_witness(g) || planner_witness_mask(g))
        return choose_beside_two_copies(p, g);

    /* One learner replaces a voter, and several learners enlarge the group. */
    bool grows = g->n_learners > 1 || n % 2 == 0;
    return choose_retirees(p, g, (struct shape){.n_copies = n + (grows ? g->n_learners : 0u)});
}

static enum plan_reason reason_for_leaving(const struct planner *p, const struct plan_group *g,
                                           unsigned voter)
{
    switch (leave_of(p, g, voter)) {
    case LEAVE_DEAD:
        return PLAN_HEAL;
    case LEAVE_MOVED:
        return PLAN_MOVE;
    case LEAVE_DRAINING:
    case LEAVE_STRAY:
        return PLAN_DRAIN;
    case LEAVE_FOR_ROOM:
        return PLAN_ROOM;
    default:
        return conflicts(p, g, 1u << voter) < conflicts(p, g, 0) ? PLAN_SPREAD : PLAN_REBALANCE;
    }
}

/* A full shard refuses the clients' writes before it refuses a resync. Only a group without
 * redundancy may use that last space, and only if no other disk has room. */
static bool yields_to_writes(const struct planner *p, const struct plan_group *g,
                             const struct plan_member *learner)
{
    if (space_admits(planner_shard(p, g, learner->disk), SPACE_FOR_WRITES))
        return false;

    for (unsigned i = 0; i < g->n_voters; i++)
        if (g->voter[i].position == learner->position && !is_dependable(p, &g->voter[i]) &&
            purpose_of_missing(p, g) == SPACE_FOR_REDUNDANCY)
            return has_place_without_move(p, g, i);
    return g->n_voters != 2;
}

static bool learner_cannot_finish(const struct planner *p, const struct plan_group *g,
                                  const struct plan_member *m)
{
    if (is_dead(p, m) || p->in->disks[m->disk].state == PLAN_DISK_GONE || is_losing_disk(p, m))
        return true;

    bool may_stray = g->heals_on_any_class && needs_healing(p, g);
    if (place_is_stray(p, g, m) && !(may_stray && place_suits_class(p, 0, m->disk)))
        return true;

    return m->state != PLAN_MEMBER_COMPLETE && planner_is_up(p, m->disk) &&
           (g->memory.is_stalled || yields_to_writes(p, g, m));
}

/* A move for locality is given up if it could delay a repair, or if the learner's host no longer
 * uses the volume. If a voter of its own group has to leave meanwhile, the learner may be the
 * fastest repair, and stays. */
static void continue_for_locality(const struct planner *p, const struct plan_group *g, int retire,
                                  struct plan_step *step)
{
    const struct plan_member *learner = &g->learner[0];
    bool gives_up = !planner_is_target(p, learner->disk);

    if (retire <= 0 || leave_of(p, g, (unsigned)__builtin_ctz((unsigned)retire)) == LEAVE_NO) {
        step->reason = PLAN_LOCALITY;
        gives_up |=
            p->repairs || is_degraded(g) || !p->in->rebalance || !plan_is_local(p->in, g, learner);
    }

    step->unlist |= gives_up && learner->state != PLAN_MEMBER_COMPLETE;
}

/* Promotes the learners of a move if all are complete, or gives the move up if it cannot finish.
 * Otherwise the move continues without a step. Returns the move's reason. */
static enum plan_reason continue_move(struct planner *p, const struct plan_group *g)
{
    uint8_t all = (uint8_t)((1u << g->n_learners) - 1);
    int retire = choose_predecessors(p, g);
    struct plan_step step = {.reason = PLAN_GROW, .unlist = retire < 0 ? all : 0};

    /* Derive the reason from the voter that will leave. */
    if (retire > 0) {
        unsigned copies = (unsigned)retire & ~planner_witness_mask(g);
        unsigned voter = (unsigned)__builtin_ctz(copies ? copies : planner_witness_mask(g));
        if (g->voter[voter].is_witness == g->learner[0].is_witness)
            step.reason = reason_for_leaving(p, g, voter);
        planner_count_leaving(p, g, g->voter[voter].disk);
    }

    if (g->memory.localizes && g->n_learners == 1)
        continue_for_locality(p, g, retire, &step);

    for (unsigned i = 0; i < g->n_learners; i++)
        if (learner_cannot_finish(p, g, &g->learner[i]))
            step.unlist = all;

    if (!step.unlist && count_complete(g->learner, g->n_learners, 0) == g->n_learners) {
        step.promote = all;
        step.retire = (uint8_t)retire;
    }

    if (!g->busy && (step.unlist || step.promote))
        planner_add_step(p, g, step);
    return step.reason;
}

/* ---- starting a move ---- */

/* The targets of failed moves come last, the oldest failure first. */
static enum fit choose_avoiding(struct planner *p, struct search *s, struct plan_step *step)
{
    enum fit fit;
    s->n_avoided = s->group->memory.n_avoided;
    while ((fit = place_choose(p, s, step)) < FIT_BUSY && s->n_avoided > 0)
        s->n_avoided--;
    return fit;
}

/* The limit of `purpose` is only used if no disk stays below the limit for healing as it is now. An
 * optional move (SPACE_FOR_BALANCE) gets no such second attempt. */
static enum fit choose_learners(struct planner *p, struct search *s, enum space_purpose purpose,
                                struct plan_step *step)
{
    s->is_required = true;
    enum fit fit = classes_choose_own(p, s, step);
    if (fit >= FIT_BUSY)
        return fit;

    fit = choose_avoiding(p, s, step);
    if (fit == FIT_NO_ROOM && purpose != SPACE_FOR_BALANCE) {
        s->purpose = purpose;
        s->counts_freed = true;
        fit = choose_avoiding(p, s, step);
    }

    if (fit < FIT_BUSY && s->group->awaits_drop && planner_copies(s->group) == 2)
        return FIT_BUSY; /* A disk may be changing its role. */

    /* A change of class must not push other volumes onto fuller disks. */
    bool may_evict = !s->predecessor || !place_only_changes_class(p, s->group, s->predecessor);
    return fit == FIT_NO_ROOM && may_evict && room_make(p, s) ? FIT_BUSY : fit;
}

/* Finds a disk for the learner that will replace this voter, and adds it to the step. A copy is
 * replaced by a copy, and a witness by a witness. */
enum fit planner_find_successor(struct planner *p, const struct plan_group *g, unsigned voter,
                                struct plan_step *step)
{
    const struct plan_member *m = &g->voter[voter];
    bool has_failed = leave_of(p, g, voter) == LEAVE_DEAD;
    /* A move to another class puts no data at risk while it waits, so it purges no trash. */
    bool is_optional = !has_failed && step->reason != PLAN_HEAL && !is_losing_disk(p, m);
    enum space_purpose purpose = purpose_of_successor(p, g, voter);
    struct search s = place_successor(g, voter, SPACE_FOR_HEALING);
    step->position = m->position;

    /* The outlook of a silent disk is that of the time when its healing begins. */
    bool will_fail = p->only_checks && step->reason == PLAN_HEAL && !planner_is_up(p, m->disk);
    s.crosses_classes = successor_may_cross(p, g, voter) || (will_fail && g->heals_on_any_class);

    /* The operator has named the target, so no other disk is considered. */
    if (step->reason == PLAN_MOVE && g->move_to != PLAN_NONE) {
        step->add[step->n_add++] = g->move_to;
        step->adds_witness = s.for_witness;
        p->obstacle = (struct plan_obstacle){place_fit(p, &s, g->move_to), .disk = g->move_to};
        return p->obstacle.fit;
    }

    enum fit fit = choose_learners(p, &s, is_optional ? SPACE_FOR_BALANCE : purpose, step);
    if (fit >= FIT_BUSY || step->reason == PLAN_SPREAD)
        return fit;

    /* A copy's successor may fit only on the witness's host or rack. */
    enum plan_reason reason = has_failed || will_fail    ? PLAN_HEAL
                              : must_leave_disk(p, g, m) ? PLAN_DRAIN
                                                         : PLAN_MOVE;
    /* An accepted move must remain possible when its source returns, or its drain is canceled. */
    if (p->only_checks && step->reason == PLAN_MOVE)
        reason = PLAN_MOVE;
    enum fit other =
        witness_make_way(p, g, voter, reason, is_optional ? SPACE_FOR_HEALING : purpose, step);
    if (other >= FIT_BUSY)
        return other;

    /* The last resort is the space of temporary fragments and of the trash. */
    return fit == FIT_NO_ROOM && room_reclaim(p, &s) ? FIT_BUSY : fit;
}

/* Finds the members that the group lacks for n_copies, if these voters leave. */
static enum fit find_learners(struct planner *p, const struct plan_group *g, unsigned without,
                              unsigned n_copies, struct plan_step *step)
{
    struct search s = place_search(g, without, n_copies);
    bool lacks_voter = g->n_voters == 2;
    s.crosses_classes = g->heals_on_any_class && lacks_voter && plan_count_voters(n_copies) == 3;
    enum fit fit = choose_learners(
        p, &s, lacks_voter || g->is_catalog ? SPACE_FOR_REDUNDANCY : SPACE_FOR_HEALING, step);

    if (fit == FIT_OK && n_copies == 2) {
        /* A new witness is empty. It gives the group redundancy, or frees the space of a copy. */
        s = place_witness_search(g, s.kept);
        fit = choose_learners(p, &s, SPACE_FOR_REDUNDANCY, step);
    }

    /* Temporary fragments and the trash give up space only for the missing third voter. */
    bool is_last = lacks_voter && plan_count_voters(n_copies) == 3 && step->n_add == 0;
    return fit == FIT_NO_ROOM && is_last && room_reclaim(p, &s) ? FIT_BUSY : fit;
}

/* Returns true if the step starts, or only waits for other moves to end. */
static bool start_step(struct planner *p, const struct plan_group *g, enum fit fit,
                       const struct plan_step *step)
{
    if (fit == FIT_OK && planner_source(p, g) != PLAN_NONE)
        planner_add_step(p, g, *step);
    return fit >= FIT_BUSY;
}

static bool start_move(struct planner *p, const struct plan_group *g, unsigned without,
                       unsigned n_copies)
{
    struct plan_step step = {.reason = PLAN_GROW, .position = vacant_position(g)};
    return start_step(p, g, find_learners(p, g, without, n_copies, &step), &step);
}

static bool shrink(struct planner *p, const struct plan_group *g, unsigned n_copies)
{
    int retire = choose_retirees(p, g, (struct shape){.n_copies = n_copies});
    if (retire > 0)
        planner_add_step(p, g,
                         (struct plan_step){.reason = PLAN_SHRINK, .retire = (uint8_t)retire});
    return retire > 0;
}

/* Exchanges one of three copies for a witness, and tries the best copy first. A copy whose disk was
 * given up leaves even without a witness, so that the disk can be removed. */
static bool shrink_to_two(struct planner *p, const struct plan_group *g)
{
    const struct shape two = {.n_copies = 2};
    int best = choose_retirees(p, g, two);
    if (best <= 0)
        return false;

    unsigned first = (unsigned)__builtin_ctz((unsigned)best);
    for (unsigned i = 0; i < g->n_voters; i++) {
        unsigned voter = (first + i) % g->n_voters;
        if (may_retire(p, g, 1u << voter, two) && leave_of(p, g, voter) >= leave_of(p, g, first) &&
            start_move(p, g, 1u << voter, 2))
            return true;
    }

    return planner_is_given_up(p, g->voter[first].disk) && shrink(p, g, 2);
}

/* Starts the most urgent replacement that is possible. Returns the same as start_step(). */
static bool replace_a_voter(struct planner *p, const struct plan_group *g)
{
    static const enum plan_reason reasons[] = {PLAN_HEAL, PLAN_MOVE, PLAN_DRAIN, PLAN_SPREAD};
    for (unsigned r = 0; r < ARRAY_LEN(reasons); r++) {
        for (unsigned i = 0; i < g->n_voters; i++) {
            struct plan_step step = {.reason = reasons[r]};
            if (g->voter[i].state != PLAN_MEMBER_PROTECTED &&
                reason_for_leaving(p, g, i) == reasons[r] &&
                start_step(p, g, planner_find_successor(p, g, i, &step), &step))
                return true;
        }
    }
    return false;
}

static bool disk_stays(const struct plan_input *in, uint32_t disk)
{
    return disk != PLAN_NONE && !in->disks[disk].draining && !in->disks[disk].declared_lost;
}

static bool three_hosts_stay(const struct plan_input *in)
{
    uint32_t host[2] = {PLAN_NONE, PLAN_NONE}, n = 0;
    for (uint32_t i = 0; i < in->n_disks; i++) {
        if (!disk_stays(in, i) || in->disks[i].host == host[0] || in->disks[i].host == host[1])
            continue;
        if (n == ARRAY_LEN(host))
            return true;
        host[n++] = in->disks[i].host;
    }
    return false;
}

enum plan_catalog_fate plan_catalog_fate(const struct plan_input *in, const struct plan_group *g)
{
    bool has_survivor = false, is_needed = in->lacks_volumes;
    for (unsigned i = 0; i < g->n_voters; i++)
        has_survivor |= disk_stays(in, g->voter[i].disk);

    if (g->n_voters == 1 || !has_survivor || three_hosts_stay(in))
        return PLAN_CATALOG_HAS_HOSTS;

    for (const struct plan_group *o = in->groups; o < in->groups + in->n_groups; o++)
        is_needed |= !o->is_catalog && (o->n_wanted > 1 || o->n_voters > 1);
    return is_needed ? PLAN_CATALOG_IS_NEEDED : PLAN_CATALOG_SHRINKS;
}

/* Keeps one voter of the catalog, if possible not on a disk of the class witness. A cluster of two
 * hosts is likelier to keep the host with data than the host with witnesses. */
static bool shrink_catalog_to_one(struct planner *p, const struct plan_group *g)
{
    unsigned retire = 0;
    for (unsigned i = 0; i < g->n_voters; i++) {
        unsigned others = ((1u << g->n_voters) - 1) & ~(1u << i);
        bool can_stay_alone = leave_of(p, g, i) == LEAVE_NO &&
                              planner_is_target(p, g->voter[i].disk) &&
                              may_retire(p, g, others, (struct shape){.n_copies = 1});
        if (can_stay_alone && (!retire || !p->in->disks[g->voter[i].disk].only_witnesses))
            retire = others;
    }

    if (retire)
        planner_add_step(p, g,
                         (struct plan_step){.reason = PLAN_SHRINK, .retire = (uint8_t)retire});
    return retire;
}

/* The catalog has as many voters as the hosts allow. No failure reduces it to a single voter. */
static bool resize_catalog(struct planner *p, const struct plan_group *g)
{
    if (needs_successor(p, g) && g->n_voters > 3)
        return shrink(p, g, 3);
    if (needs_successor(p, g))
        return plan_catalog_fate(p->in, g) == PLAN_CATALOG_SHRINKS && shrink_catalog_to_one(p, g);

    /* Grow to the next odd number of voters. */
    unsigned next = (g->n_voters + 1u) | 1;
    return next <= CATALOG_VOTERS_MAX && start_move(p, g, 0, next);
}

static bool lacks_witness(const struct plan_group *g)
{
    return needs_witness(g) && !planner_witness_mask(g);
}

static bool has_wanted_shape(const struct plan_group *g)
{
    return planner_wanted(g) == planner_copies(g) && !lacks_witness(g);
}

/* Three copies are better than one, if there is no place for five. Two copies get a witness if
 * there is no place for a third. */
static bool grow(struct planner *p, const struct plan_group *g, unsigned wanted)
{
    struct plan_step step = {.reason = PLAN_GROW};
    for (int n = (int)wanted; n > (int)planner_copies(g); n -= 2)
        if (start_move(p, g, planner_witness_mask(g), (unsigned)n))
            return true;

    if (lacks_witness(g))
        return start_move(p, g, 0, 2);
    return wanted > 2 && start_step(p, g, witness_give_disk(p, g, &step), &step);
}

/* Returns the present obstacle, and says what the group's class has to do with it. `lost` is a
 * mask of the copies that healing has to replace. */
struct plan_obstacle planner_explain_obstacle(const struct planner *p, const struct plan_group *g,
                                              unsigned lost)
{
    struct plan_obstacle o = p->obstacle;
    if (g->class_id == 0)
        return o;

    if (o.fit < FIT_SAME_RACK && classes_own_is_gone(p, g)) {
        o.class_part = PLAN_CLASS_IS_GONE;
        return o;
    }

    o.class_part = PLAN_CLASS_INNOCENT;
    if (lost != 0 || g->n_voters == 2) {
        if (!g->heals_on_any_class && classes_other_would_fit(p, g, lost))
            o.class_part = PLAN_CLASS_STOPS_HEALING;
        return o;
    }

    for (unsigned i = 0; i < g->n_voters; i++) {
        enum leave leave = g->voter[i].is_witness ? LEAVE_NO : leave_of(p, g, i);
        if (leave == LEAVE_STRAY)
            o.class_part = PLAN_CLASS_AWAITS_COPY;
        else if (leave == LEAVE_DRAINING && classes_other_would_fit(p, g, 1u << i))
            o.class_part = PLAN_CLASS_STOPS_DRAIN;
    }
    return o;
}

/* Plans the next step of one group. Returns true if the group has work that rebalancing must wait
 * for. */
static bool plan_group(struct planner *p, const struct plan_group *g)
{
    unsigned wanted = planner_wanted(g);
    if (g->n_learners > 0)
        return continue_move(p, g) < PLAN_ROOM;

    p->obstacle = NO_OBSTACLE;
    if (g->busy || p->has_step[g - p->in->groups])
        return needs_successor(p, g);

    /* Shrinking comes first, so that no voter is replaced that is no longer wanted. */
    if (plan_count_voters(wanted) < g->n_voters)
        return shrink(p, g, plan_count_voters(wanted));
    if (wanted < planner_copies(g) && shrink_to_two(p, g))
        return true;

    /* A coded group gets a member for its vacant position before any voter is replaced. */
    if (vacant_position(g) && grow(p, g, wanted))
        return true;

    if (replace_a_voter(p, g) || (g->is_catalog && resize_catalog(p, g)) || grow(p, g, wanted))
        return true;

    /* No step is possible. The status reports the obstacle. */
    if (!has_wanted_shape(g) || needs_successor(p, g))
        p->out.unplaced[p->out.n_unplaced++] =
            (struct plan_unplaced){(uint32_t)(g - p->in->groups),
                                   planner_explain_obstacle(p, g, planner_copies_to_heal(p, g))};
    return false;
}

/* ---- all groups ---- */

static bool needs_attention(const struct planner *p, const struct plan_group *g)
{
    return g->is_catalog || g->n_learners > 0 || !has_wanted_shape(g) || needs_successor(p, g) ||
           conflicts(p, g, 0) > 0;
}

/* The catalog comes first, then degraded groups by their copies, then the operator's moves. A group
 * whose moves stall falls back, so that it cannot occupy a disk for ever. The trash comes last,
 * because it would take space that only a purge could give back to the other groups. */
static uint64_t urgency_rank(const struct plan_group *g)
{
    /* Two fragments of each stripe have as little redundancy as one copy. */
    unsigned copies = count_complete_copies(g, 0) - g->is_coded;
    if (g->is_catalog)
        return 0;
    if (g->is_deleted)
        return UINT32_MAX;

    return (is_degraded(g) ? copies : MEMBERS_MAX + (g->has_move ? 0u : 1u)) +
           2u * g->memory.n_stalls;
}

/* A group without a majority does not count, because no move can help it. */
static bool any_is_degraded(const struct plan_input *in)
{
    for (const struct plan_group *g = in->groups; g < in->groups + in->n_groups; g++)
        if (is_degraded(g) && planner_has_majority(g))
            return true;
    return false;
}

void plan(const struct plan_input *in, struct plan_output *ret)
{
    struct planner p;
    planner_init(&p, in);

    /* An element has the rank in its high half and the group's index in its low half. */
    uint64_t *queue = must_calloc(in->n_groups, sizeof *queue);
    uint32_t n = 0;
    for (uint32_t i = 0; i < in->n_groups; i++)
        if (planner_has_majority(&in->groups[i]) && needs_attention(&p, &in->groups[i]))
            queue[n++] = urgency_rank(&in->groups[i]) << 32 | i;
    qsort(queue, n, sizeof *queue, planner_compare_u64);

    bool healing = false, moving = false;
    p.out.unplaced = must_calloc(n, sizeof *p.out.unplaced);
    for (uint32_t i = 0; i < n; i++) {
        const struct plan_group *g = &in->groups[(uint32_t)queue[i]];
        bool has_work = plan_group(&p, g);
        healing |= has_work;
        p.repairs |= has_work && is_degraded(g);
        moving |= g->n_learners > 0;
    }

    room_release(&p);

    /* Optional moves could take the room that a degraded group needs. */
    bool waits = healing || p.out.heal_pause;
    room_relieve(&p, in->rebalance && !waits ? SPACE_FOR_BALANCE : SPACE_FOR_HEALING);
    if (in->rebalance)
        p.out.rebalancing = waits ? in->rebalancing : rebalance(&p, moving);

    p.out.localizing = in->rebalance && !waits && !p.out.rebalancing && !any_is_degraded(in);
    if (p.out.localizing)
        locality_add_moves(&p);

    *ret = p.out;
    free(queue);
    planner_free(&p);
}

void plan_output_free(struct plan_output *out)
{
    free(out->steps);
    free(out->unplaced);
    *out = (struct plan_output){0};
}

struct plan_memory plan_remember(const struct plan_group *g, const struct plan_step *step)
{
    struct plan_memory m = g->memory;
    if (step->n_add > 0) {
        m.is_stalled = false;
        m.frees_disk = step->reason == PLAN_ROOM;
        m.localizes = step->reason == PLAN_LOCALITY;
        m.rebalances = step->reason == PLAN_REBALANCE || m.localizes;
        m.freed_disk = step->from;
    }

    if (step->promote)
        m.n_stalls = m.n_avoided = 0;
    if (step->reason == PLAN_LOCALITY)
        return m; /* Its failure must not lower the group's rank for a later repair. */

    if (step->unlist && m.is_stalled && m.n_stalls < UINT16_MAX)
        m.n_stalls++;

    /* The next attempts avoid the disks of the learners that did not finish. */
    for (const struct plan_member *l = g->learner; step->unlist && l < g->learner + g->n_learners;
         l++) {
        if (l->state == PLAN_MEMBER_COMPLETE || (m.n_avoided > 0 && m.avoided[0] == l->disk))
            continue;
        memmove(m.avoided + 1, m.avoided, sizeof m.avoided - sizeof m.avoided[0]);
        m.avoided[0] = l->disk;
        m.n_avoided = (uint8_t)min_u64(m.n_avoided + 1u, PLAN_AVOIDED_MAX);
    }
    return m;
}
