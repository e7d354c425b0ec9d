/* SPDX-License-Identifier: Apache-2.0 */
/* Decides the next step of each group that needs one.
 *
 * Invariants:
 * - A group gets a step only while a majority of its voters is complete, and keeps that majority.
 * - A voter leaves only for a complete successor, or because fewer voters are wanted.
 * - All learners of a group are promoted in one step, so it never has an even number of voters. */
#include <stdlib.h>

#include "base/io/error.h"
#include "manager/view/plan/planner.h"

#define CATALOG_VOTERS_MAX 5u
#define LEARNER_FILL_MAX_PERCENT 97u /* A resync must leave space for the clients of its shard. */

/* How strongly a voter should leave. From LEAVE_DRAINING on, it needs a successor. */
enum leave { LEAVE_NO, LEAVE_FOR_ROOM, LEAVE_INCOMPLETE, LEAVE_DRAINING, LEAVE_MOVED, LEAVE_DEAD };

static bool is_dead(const struct planner *p, const struct plan_member *m)
{
    if (m->disk == PLAN_NONE || m->state == PLAN_MEMBER_FAILED)
        return true;
    const struct plan_disk *d = &p->in->disks[m->disk];
    return d->state == PLAN_DISK_LOST ||
           (d->state == PLAN_DISK_GONE && !d->maintenance && p->out.guard == PLAN_GUARD_NONE);
}

static bool must_leave_disk(const struct planner *p, const struct plan_group *g,
                            const struct plan_member *m)
{
    const struct plan_disk *d = &p->in->disks[m->disk];
    bool is_unusable = m->state == PLAN_MEMBER_CUT_OFF || d->condition == PLAN_DISK_FAILING;
    return d->draining || !place_suits_class(p, g->class_id, m->disk) ||
           (is_unusable && !d->maintenance && p->out.guard == PLAN_GUARD_NONE);
}

static enum leave leave_of(const struct planner *p, const struct plan_group *g, unsigned voter)
{
    const struct plan_member *m = &g->voter[voter];
    if (is_dead(p, m))
        return LEAVE_DEAD;
    if (g->has_move && g->move_from == m->disk)
        return LEAVE_MOVED;
    if (must_leave_disk(p, g, m))
        return LEAVE_DRAINING;
    if (m->state != PLAN_MEMBER_COMPLETE)
        return LEAVE_INCOMPLETE;
    return g->n_learners && g->memory.frees_disk && g->memory.freed_disk == m->disk ? LEAVE_FOR_ROOM
                                                                                    : LEAVE_NO;
}

static unsigned count_complete(const struct plan_member *members, unsigned n, unsigned without)
{
    unsigned count = 0;
    for (unsigned i = 0; i < n; i++)
        count += !(without >> i & 1) && members[i].state == PLAN_MEMBER_COMPLETE;
    return count;
}

/* Counts the broken placement rules among the voters that are not in `without`. */
static unsigned conflicts(const struct planner *p, const struct plan_group *g, unsigned without)
{
    struct disk_set set = place_members(g, without);
    set.n -= g->n_learners;
    return place_host_conflicts(p, &set) + place_rack_conflicts(p, &set, g->n_voters);
}

/* ---- ending a move ---- */

/* Rates the membership without the voters in `retire`. The lowest value is the best. Each criterion
 * only breaks the ties of those before it. */
static uint64_t cost_of_retiring(const struct planner *p, const struct plan_group *g,
                                 unsigned retire)
{
    struct disk_set set = place_members(g, retire);
    uint64_t racks = place_rack_conflicts(p, &set, set.n), should_leave = 0, fill = 0;
    for (unsigned i = 0; i < g->n_voters; i++) {
        if (retire >> i & 1)
            continue;
        should_leave += leave_of(p, g, i);
        if (planner_is_up(p, g->voter[i].disk))
            fill += (uint64_t)(1000 * plan_fill_percent(planner_shard(p, g, g->voter[i].disk)));
    }
    uint64_t cost = place_host_conflicts(p, &set);
    cost = cost << 1 | (racks > conflicts(p, g, 0));
    cost = cost << 8 | should_leave;
    cost = cost << 8 | racks;
    cost = cost << 1 |
           (g->n_learners > 0 && g->memory.rebalances && disk_set_has(&set, g->memory.freed_disk));
    return cost << 32 | fill;
}

/* Returns the voters that must leave so that n_voters remain when all learners are promoted, or -1
 * if every choice would lose the majority. */
static int choose_retirees(const struct planner *p, const struct plan_group *g, unsigned n_voters)
{
    uint64_t lowest = UINT64_MAX;
    int best = -1;
    unsigned must_stay = 0;
    for (unsigned i = 0; i < g->n_voters; i++)
        must_stay |= (unsigned)(g->voter[i].state == PLAN_MEMBER_PROTECTED) << i;
    for (unsigned retire = 0; retire < 1u << g->n_voters; retire++) {
        if ((retire & must_stay) || place_members(g, retire).n != n_voters ||
            !has_quorum(n_voters, count_complete(g->voter, g->n_voters, retire) + g->n_learners))
            continue;
        uint64_t cost = cost_of_retiring(p, g, retire);
        if (cost < lowest) {
            lowest = cost;
            best = (int)retire;
        }
    }
    return best;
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
        return PLAN_DRAIN;
    case LEAVE_FOR_ROOM:
        return PLAN_ROOM;
    default:
        return conflicts(p, g, 1u << voter) < conflicts(p, g, 0) ? PLAN_SPREAD : PLAN_REBALANCE;
    }
}

static bool learner_cannot_finish(const struct planner *p, const struct plan_group *g,
                                  const struct plan_member *m)
{
    if (is_dead(p, m) || p->in->disks[m->disk].state == PLAN_DISK_GONE || must_leave_disk(p, g, m))
        return true;
    return m->state != PLAN_MEMBER_COMPLETE && planner_is_up(p, m->disk) &&
           (g->memory.is_stalled ||
            plan_fill_percent(planner_shard(p, g, m->disk)) >= LEARNER_FILL_MAX_PERCENT);
}

/* One learner replaces a voter, and several learners enlarge the group. Returns the move's reason.
 */
static enum plan_reason continue_move(struct planner *p, const struct plan_group *g)
{
    uint8_t all = (uint8_t)((1u << g->n_learners) - 1);
    bool grows = g->n_learners > 1 || g->n_voters % 2 == 0;
    unsigned n_voters = g->n_voters + (grows ? g->n_learners : 0u);
    int retire = n_voters <= MEMBERS_MAX ? choose_retirees(p, g, n_voters) : -1;
    struct plan_step step = {.reason = PLAN_GROW, .unlist = retire < 0 ? all : 0};
    if (retire > 0) {
        unsigned voter = (unsigned)__builtin_ctz((unsigned)retire);
        step.reason = reason_for_leaving(p, g, voter);
        planner_count_leaving(p, g, g->voter[voter].disk);
    }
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
static enum fit choose_learners(struct planner *p, struct search *s, struct plan_step *step)
{
    enum fit fit;
    s->n_avoided = s->group->memory.n_avoided;
    while ((fit = place_choose(p, s, step)) < FIT_BUSY && s->n_avoided > 0)
        s->n_avoided--;
    return fit == FIT_NO_ROOM && room_make(p, s) ? FIT_BUSY : fit;
}

static enum fit find_learners(struct planner *p, const struct plan_group *g, unsigned without,
                              unsigned n_voters, struct plan_step *step)
{
    struct search s = {.group = g,
                       .kept = place_members(g, without),
                       .n_voters = n_voters,
                       .fill_max_percent = FILL_NO_HEALING_PERCENT,
                       .resyncs = true};
    if (step->reason != PLAN_MOVE || g->move_to == PLAN_NONE)
        return choose_learners(p, &s, step);
    step->add[step->n_add++] = g->move_to;
    p->obstacle = (struct plan_obstacle){place_fit(p, &s, g->move_to), g->move_to};
    return p->obstacle.fit;
}

/* Returns true if the move starts, or only waits for other moves to end. */
static bool start_move(struct planner *p, const struct plan_group *g, unsigned without,
                       unsigned n_voters, enum plan_reason reason)
{
    struct plan_step step = {.reason = reason};
    enum fit fit = find_learners(p, g, without, n_voters, &step);
    if (fit == FIT_OK && planner_source(p, g) != PLAN_NONE)
        planner_add_step(p, g, step);
    return fit >= FIT_BUSY;
}

static bool shrink(struct planner *p, const struct plan_group *g, unsigned n_voters)
{
    int retire = choose_retirees(p, g, n_voters);
    if (retire > 0)
        planner_add_step(p, g,
                         (struct plan_step){.reason = PLAN_SHRINK, .retire = (uint8_t)retire});
    return retire > 0;
}

static bool replace_a_voter(struct planner *p, const struct plan_group *g)
{
    static const enum plan_reason reasons[] = {PLAN_HEAL, PLAN_MOVE, PLAN_DRAIN, PLAN_SPREAD};
    for (unsigned r = 0; r < ARRAY_LEN(reasons); r++)
        for (unsigned i = 0; i < g->n_voters; i++)
            if (g->voter[i].state != PLAN_MEMBER_PROTECTED &&
                reason_for_leaving(p, g, i) == reasons[r] &&
                start_move(p, g, 1u << i, g->n_voters, reasons[r]))
                return true;
    return false;
}

static bool needs_successor(const struct planner *p, const struct plan_group *g)
{
    for (unsigned i = 0; i < g->n_voters; i++)
        if (leave_of(p, g, i) >= LEAVE_DRAINING)
            return true;
    return false;
}

/* The catalog has as many voters as the hosts allow, and never returns to a single voter. */
static bool resize_catalog(struct planner *p, const struct plan_group *g)
{
    if (needs_successor(p, g))
        return g->n_voters > 3 && shrink(p, g, 3);
    unsigned next = (g->n_voters + 1u) | 1;
    return next <= CATALOG_VOTERS_MAX && start_move(p, g, 0, next, PLAN_GROW);
}

static unsigned voters_wanted(const struct plan_group *g)
{
    return g->is_catalog || g->n_wanted == 0 ? g->n_voters : g->n_wanted;
}

/* Three voters are better than one, if there is no place for five. */
static bool grow(struct planner *p, const struct plan_group *g, unsigned wanted)
{
    for (int n = (int)wanted; n > g->n_voters; n -= 2)
        if (start_move(p, g, 0, (unsigned)n, PLAN_GROW))
            return true;
    return false;
}

/* Returns true if the group has work that rebalancing must wait for. */
static bool plan_group(struct planner *p, const struct plan_group *g)
{
    unsigned wanted = voters_wanted(g);
    if (g->n_learners > 0)
        return continue_move(p, g) < PLAN_ROOM;
    p->obstacle = (struct plan_obstacle){FIT_LEAVING, PLAN_NONE};
    if (g->busy || p->has_step[g - p->in->groups])
        return needs_successor(p, g);
    if (wanted < g->n_voters)
        return shrink(p, g, wanted);
    if (replace_a_voter(p, g) || (g->is_catalog && resize_catalog(p, g)) || grow(p, g, wanted))
        return true;
    if (wanted > g->n_voters || needs_successor(p, g))
        p->out.unplaced[p->out.n_unplaced++] =
            (struct plan_unplaced){(uint32_t)(g - p->in->groups), p->obstacle};
    return false;
}

/* ---- all groups ---- */

static bool needs_attention(const struct planner *p, const struct plan_group *g)
{
    return g->is_catalog || g->n_learners > 0 || voters_wanted(g) != g->n_voters ||
           needs_successor(p, g) || conflicts(p, g, 0) > 0;
}

/* The catalog comes first, then degraded groups by their copies, then the operator's moves. */
static uint64_t urgency_rank(const struct plan_group *g)
{
    unsigned copies = count_complete(g->voter, g->n_voters, 0);
    if (g->is_catalog)
        return 0;
    return copies < voters_wanted(g) ? copies : MEMBERS_MAX + (g->has_move ? 0u : 1u);
}

void plan(const struct plan_input *in, struct plan_output *ret)
{
    struct planner p;
    planner_init(&p, in);
    /* An element has the rank in its high half and the group's index in its low half. */
    uint64_t *queue = calloc_must(in->n_groups, sizeof *queue);
    uint32_t n = 0;
    for (uint32_t i = 0; i < in->n_groups; i++)
        if (planner_has_majority(&in->groups[i]) && needs_attention(&p, &in->groups[i]))
            queue[n++] = urgency_rank(&in->groups[i]) << 32 | i;
    qsort(queue, n, sizeof *queue, planner_compare_u64);

    bool healing = false, moving = false;
    p.out.unplaced = calloc_must(n, sizeof *p.out.unplaced);
    for (uint32_t i = 0; i < n; i++) {
        const struct plan_group *g = &in->groups[(uint32_t)queue[i]];
        healing |= plan_group(&p, g);
        moving |= g->n_learners > 0;
    }
    /* Optional moves could take the room that a degraded group needs. */
    bool waits = healing || p.out.guard;
    room_relieve(&p, in->rebalance && !waits ? FILL_WARNING_PERCENT : FILL_NO_HEALING_PERCENT);
    if (in->rebalance)
        p.out.rebalancing = waits ? in->rebalancing : rebalance(&p, moving);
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
        m.rebalances = step->reason == PLAN_REBALANCE;
        m.freed_disk = step->from;
    }
    if (step->promote)
        m.n_avoided = 0;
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

static void foresee_voter(struct planner *p, const struct plan_group *g, unsigned voter,
                          struct plan_outlook *o)
{
    struct plan_step step = {.reason = PLAN_HEAL};
    p->obstacle = (struct plan_obstacle){FIT_LEAVING, PLAN_NONE};
    if (!planner_has_majority(g)) {
        o->n_without_majority++;
    } else if (g->n_learners > 0 || (g->is_catalog && g->n_voters > 3) ||
               find_learners(p, g, 1u << voter, g->n_voters, &step) >= FIT_BUSY) {
        o->n_placeable += !g->is_catalog;
    } else {
        o->n_unplaced++;
        o->obstacle = p->obstacle;
    }
}

enum plan_guard plan_foresee(const struct plan_input *in, struct plan_outlook *ret)
{
    struct planner p;
    planner_init(&p, in);
    p.only_checks = true;
    enum plan_guard guard = p.out.guard;
    for (const struct plan_group *g = in->groups; g < in->groups + in->n_groups; g++) {
        for (unsigned i = 0; i < g->n_voters; i++) {
            uint32_t disk = g->voter[i].disk;
            if (disk != PLAN_NONE && !planner_is_target(&p, disk))
                foresee_voter(&p, g, i, &ret[disk]);
        }
    }
    plan_output_free(&p.out);
    planner_free(&p);
    return guard;
}

const char *plan_check_move(const struct plan_input *in, const struct plan_group *g)
{
    static const char no_host[] =
        "no other disk is on a suitable host or rack; add a disk or a host";
    static const struct {
        const char *of_target, *of_any;
    } reasons[FIT_OK + 1] = {
        [FIT_LEAVING] = {"the target disk is lost or draining", no_host},
        [FIT_HAS_MEMBER] = {"the target disk already has a replica of the volume", no_host},
        [FIT_SAME_HOST] = {"two replicas would be on the same host", no_host},
        [FIT_OTHER_CLASS] = {"the target disk is not of the volume's class",
                             "no other host has a disk of the volume's class"},
        [FIT_SAME_RACK] = {"a majority of the replicas would be in the same rack", no_host},
        [FIT_DRAINING] = {"the target disk is draining",
                          "the disks that could take it are drained; add a disk, or run `qbd disk "
                          "drain DISK --cancel`"},
        [FIT_DOWN] = {"the target disk is down", "the disks that could take it are down"},
        [FIT_SUSPECT] = {"the target disk is slow or unreliable",
                         "the disks that could take it are slow or unreliable"},
        [FIT_MAINTENANCE] = {"the target disk is under maintenance",
                             "the disks that could take it are under maintenance"},
        [FIT_NO_ROOM] = {"the target disk would be too full", "no other disk has enough room"},
    };
    struct plan_group settled = *g;
    struct planner p;
    unsigned voter = 0;
    while (voter < g->n_voters && g->voter[voter].disk != g->move_from)
        voter++;
    if (voter == g->n_voters)
        return "the volume has no replica on the source disk";
    settled.n_learners = 0;
    /* Healing may use the disk of a failed voter again, but a move has to leave that disk. */
    settled.voter[voter].state = PLAN_MEMBER_COMPLETE;
    planner_init(&p, in);
    p.only_checks = true;
    enum fit fit = find_learners(&p, &settled, 1u << voter, g->n_voters,
                                 &(struct plan_step){.reason = PLAN_MOVE});
    plan_output_free(&p.out);
    planner_free(&p);
    return g->move_to == PLAN_NONE ? reasons[fit].of_any : reasons[fit].of_target;
}
