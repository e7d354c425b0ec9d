/* SPDX-License-Identifier: Apache-2.0 */
/* Moves members from full shards to empty shards.
 *
 * A move must leave its target no fuller than its source. Every move therefore lowers the
 * imbalance, and rebalancing comes to rest even if the failure domains prevent an even fill. */
#include <stdlib.h>

#include "base/util/must.h"
#include "manager/plan/index.h"

/* The distances from the mean fill, in percentage points, at which rebalancing starts and ends. */
#define START_POINTS_WHEN_FULL 5
#define END_POINTS 2
#define TARGETS_PER_MEMBER 8u
/* The search among the copysets is slow, so a plan tries only this many groups for each disk. */
#define COPYSET_SEARCHES_PER_DISK 8u

struct balance {
    struct planner *planner;
    uint32_t class_id; /* Copies move only among the disks of this class. */
    double mean, lowest, highest;
    uint32_t *targets; /* The disks that have a shard below the mean and may start a resync. */
    uint32_t n_targets;
    bool has_empty_target; /* A target has a shard that is END_POINTS below the mean. */
};

static double percent_of(const struct plan_shard *s, uint64_t bytes)
{
    return s->capacity_bytes ? 100.0 * (double)bytes / (double)s->capacity_bytes : 100;
}

/* Returns the fill after all moves that are under way. */
static double future_fill(const struct plan_shard *s, const struct shard_load *load)
{
    uint64_t bytes = s->used_bytes + load->arriving_bytes;
    return percent_of(s, bytes - min_u64(bytes, load->leaving_bytes));
}

static bool takes_part(const struct balance *b, uint32_t disk)
{
    return planner_is_target(b->planner, disk) && place_suits_class(b->planner, b->class_id, disk);
}

static double mean_fill(const struct balance *b)
{
    const struct planner *p = b->planner;
    struct plan_shard sum = {0};
    for (uint32_t d = 0; d < p->in->n_disks; d++) {
        for (uint32_t i = 0; takes_part(b, d) && i < p->in->disks[d].n_shards; i++) {
            sum.capacity_bytes += p->in->disks[d].shard[i].capacity_bytes;
            sum.used_bytes += p->in->disks[d].shard[i].used_bytes;
        }
    }
    return percent_of(&sum, sum.used_bytes);
}

/* Computes the mean, lowest and highest fill, and lists the possible targets. */
static void measure_fills(struct balance *b)
{
    const struct planner *p = b->planner;
    b->mean = b->lowest = b->highest = mean_fill(b);

    for (uint32_t d = 0; d < p->in->n_disks; d++) {
        bool below_mean = false;
        for (uint32_t i = 0; takes_part(b, d) && i < p->in->disks[d].n_shards; i++) {
            double fill = future_fill(&p->in->disks[d].shard[i], &p->load[d].shard[i]);
            b->lowest = fill < b->lowest ? fill : b->lowest;
            b->highest = fill > b->highest ? fill : b->highest;
            below_mean |= fill < b->mean;
        }

        if (below_mean)
            b->targets[b->n_targets++] = d;
    }
}

static void update_targets(struct balance *b)
{
    const struct planner *p = b->planner;
    b->n_targets = planner_drop_busy(p, b->targets, b->n_targets);

    b->has_empty_target = false;
    for (const uint32_t *d = b->targets; d < b->targets + b->n_targets && !b->has_empty_target; d++)
        for (uint32_t i = 0; i < p->in->disks[*d].n_shards; i++)
            b->has_empty_target |= future_fill(&p->in->disks[*d].shard[i], &p->load[*d].shard[i]) <
                                   b->mean - END_POINTS;
}

/* Returns the fill above which a move from a shard can be worth its cost. */
static double source_fill_min(const struct balance *b)
{
    return b->n_targets == 0 ? b->highest : b->mean + (b->has_empty_target ? 0 : END_POINTS);
}

/* Returns true if rebalancing should start or continue. A new disk hardly lowers the mean of a
 * large cluster, so an empty shard also counts. */
static bool is_uneven(const struct balance *b)
{
    double points = space_admits_fill(b->highest, SPACE_FOR_VOLUME) ? REBALANCE_START_POINTS
                                                                    : START_POINTS_WHEN_FULL;
    if (b->planner->in->rebalancing)
        points = END_POINTS;
    return b->highest > b->mean + points || b->lowest < b->mean - points;
}

/* The fill includes the space that a shard has set aside for the writes of its busy volumes. That
 * space would follow the member to its target, so the data alone must justify a move too. */
static bool evens_out_data(const struct planner *p, const struct plan_group *g, uint32_t from,
                           uint32_t to)
{
    const struct plan_shard *source = planner_shard(p, g, from), *target = planner_shard(p, g, to);
    return percent_of(target, planner_load(p, g, to)->stored_bytes + g->used_bytes) <=
           percent_of(source, minus_u64(planner_load(p, g, from)->stored_bytes, g->used_bytes));
}

static bool move_is_worthwhile(const struct balance *b, const struct plan_group *g, uint32_t from,
                               uint32_t to)
{
    const struct planner *p = b->planner;
    const struct plan_shard *source = planner_shard(p, g, from), *target = planner_shard(p, g, to);
    double source_fill = future_fill(source, planner_load(p, g, from));
    double target_fill = future_fill(target, planner_load(p, g, to));

    bool is_off_mean = source_fill > b->mean + END_POINTS || target_fill < b->mean - END_POINTS;
    bool target_stays_emptier = target_fill + percent_of(target, g->used_bytes) <=
                                source_fill - percent_of(source, g->used_bytes);
    return is_off_mean && target_stays_emptier && evens_out_data(p, g, from, to);
}

static bool try_move(struct balance *b, const struct search *s, uint32_t from, uint32_t to)
{
    struct planner *p = b->planner;
    if (!move_is_worthwhile(b, s->group, from, to) || place_fit(p, s, to) != FIT_OK ||
        !choose_keeps_stripe_set_spread(p, s->group, from, to))
        return false;

    planner_add_move(p, s->group, PLAN_REBALANCE, from, to);
    update_targets(b);
    return true;
}

typedef bool move_fn(struct balance *b, const struct search *s, uint32_t from);

/* Tries the targets with which the group would join an existing copyset. */
static bool move_to_copyset(struct balance *b, const struct search *s, uint32_t from)
{
    const struct planner *p = b->planner;
    const struct copysets *sets = index_copysets(p, s->kept.n ? s->kept.disk[0] : PLAN_NONE);
    for (uint32_t i = 0; i < sets->n; i++) {
        const struct disk_set *disks = &sets->at[i]->disks;
        if (!index_copyset_suits(sets->at[i], s))
            continue;

        for (const uint32_t *to = disks->disk; to < disks->disk + disks->n; to++) {
            if (*to == from || disk_set_has(&s->kept, *to) || !planner_is_up(p, *to))
                continue;
            double fill =
                future_fill(planner_shard(p, s->group, *to), planner_load(p, s->group, *to));
            if (fill < b->mean && try_move(b, s, from, *to))
                return true;
        }
    }
    return false;
}

/* Tries a few targets, from a random start. A move may exceed the bound on copysets only if its
 * target would otherwise get no move. */
static bool move_to_any_target(struct balance *b, const struct search *s, uint32_t from)
{
    struct planner *p = b->planner;
    struct disk_set disks = s->kept;
    uint32_t first = planner_random(p, b->n_targets), *to = &disks.disk[disks.n++];

    for (uint32_t i = 0; i < min_u64(b->n_targets, TARGETS_PER_MEMBER); i++) {
        *to = b->targets[(first + i) % b->n_targets];
        if ((p->load[*to].moves_into == 0 || !choose_has_enough_copysets(p, &disks)) &&
            try_move(b, s, from, *to))
            return true;
    }
    return false;
}

static bool move_voter(struct balance *b, const struct plan_group *g, unsigned voter, move_fn *move)
{
    struct planner *p = b->planner;
    uint32_t from = g->voter[voter].disk;
    const struct plan_shard *source = planner_shard(p, g, from);
    if (p->in->disks[from].class_id != b->class_id || place_is_stray(p, g, &g->voter[voter]))
        return false;

    /* Moving a group that is far smaller than its neighbors changes too little. */
    if (future_fill(source, planner_load(p, g, from)) <= source_fill_min(b) ||
        g->used_bytes <= source->used_bytes / 4 / (source->groups + 1) ||
        locality_keeps(p, g, voter))
        return false;

    /* Above the limit of this purpose, room_relieve() would move the member back. */
    struct search s = place_successor(g, voter, room_last_purpose(source));
    s.n_avoided = g->memory.n_avoided;
    return move(b, &s, from);
}

bool rebalance_may_move(const struct planner *p, const struct plan_group *g)
{
    if (g->busy || g->is_catalog || g->has_move || g->n_learners > 0 ||
        p->has_step[g - p->in->groups])
        return false;

    for (unsigned i = 0; i < g->n_voters; i++)
        if (g->voter[i].state != PLAN_MEMBER_COMPLETE || !planner_is_target(p, g->voter[i].disk))
            return false;

    return planner_source(p, g) != PLAN_NONE;
}

/* Tries to move one copy of each of at most n_max groups, from a random start. */
static void move_groups(struct balance *b, move_fn *move, uint32_t n_max)
{
    struct planner *p = b->planner;
    uint32_t first = planner_random(p, p->in->n_groups);
    for (uint32_t i = 0; i < min_u64(p->in->n_groups, n_max) && b->highest > source_fill_min(b);
         i++) {
        const struct plan_group *g = &p->in->groups[(first + i) % p->in->n_groups];
        bool done = !rebalance_may_move(p, g) || choose_packs(p, g);
        for (unsigned voter = 0; voter < g->n_voters && !done; voter++)
            done = !g->voter[voter].is_witness && move_voter(b, g, voter, move);
    }
}

static void rebalance_class(struct planner *p, uint32_t class_id)
{
    const struct plan_input *in = p->in;
    struct balance b = {
        .planner = p, .class_id = class_id, .targets = must_calloc(in->n_disks, sizeof *b.targets)};

    measure_fills(&b);
    update_targets(&b);

    if (is_uneven(&b) && b.highest > source_fill_min(&b)) {
        index_build(p);
        /* Moves that form no new copyset come first. */
        move_groups(&b, move_to_copyset, COPYSET_SEARCHES_PER_DISK * in->n_disks);
        move_groups(&b, move_to_any_target, in->n_groups);
    }

    free(b.targets);
}

/* ---- the shape of wide volumes ---- */

static bool all_may_move(const struct planner *p, const struct plan_group *g,
                         enum relation relation)
{
    for (const struct placement *o = NULL; (o = index_next(p, g, relation, o));)
        if (!rebalance_may_move(p, o->group) || o->disks.n != planner_copies(g))
            return false;
    return rebalance_may_move(p, g);
}

/* Counts the copies of the group's stripe set on one disk. For PLAN_NONE it counts the wanted
 * copies, so that the learners of moves do not raise the share of each disk for a while. */
static unsigned count_stripe_set(const struct planner *p, const struct plan_group *g, uint32_t disk)
{
    struct disk_set own = place_copies(g, 0);
    unsigned n = disk == PLAN_NONE ? planner_wanted(g) : disk_set_has(&own, disk);
    for (const struct placement *o = NULL; (o = index_next(p, g, SAME_STRIPE_SET, o));)
        n += disk == PLAN_NONE ? planner_wanted(o->group) : disk_set_has(&o->disks, disk);
    return n;
}

double rebalance_stripe_set_share(struct planner *p, const struct plan_group *g, uint32_t disk)
{
    double capacity_bytes = 0;
    for (uint32_t i = 0; i < p->in->disks[disk].n_shards; i++)
        capacity_bytes += (double)p->in->disks[disk].shard[i].capacity_bytes;
    choose_sum_up_class(p, g->class_id);
    return count_stripe_set(p, g, PLAN_NONE) * capacity_bytes / p->totals.capacity_bytes;
}

double rebalance_stripe_set_excess(struct planner *p, const struct plan_group *g, uint32_t disk)
{
    return count_stripe_set(p, g, disk) - rebalance_stripe_set_share(p, g, disk);
}

/* Returns the fill when half of the group has arrived (sign 1) or left (sign -1). */
static double halfway_fill(const struct planner *p, const struct plan_group *g, uint32_t disk,
                           int sign)
{
    const struct plan_shard *s = planner_shard(p, g, disk);
    return future_fill(s, planner_load(p, g, disk)) + sign * percent_of(s, g->used_bytes) / 2;
}

/* Moves the voter to a disk with less of its stripe set, if there is one. The move does not raise
 * the variance of the fill. The moves for the fill lower that variance, so the two kinds cannot
 * form a cycle. */
static void spread_voter(struct planner *p, const struct plan_group *g, unsigned voter)
{
    uint32_t from = g->voter[voter].disk, best = PLAN_NONE;
    unsigned on_source = count_stripe_set(p, g, from), fewest = on_source - 1;
    if (on_source < 2 || on_source <= rebalance_stripe_set_share(p, g, from) ||
        !all_may_move(p, g, SAME_STRIPE_SET))
        return;

    if (plan_is_local(p->in, g, &g->voter[voter]) && rebalance_stripe_set_excess(p, g, from) < 1)
        return; /* A move for locality would bring the copy back. */

    struct search s = place_successor(g, voter, SPACE_FOR_BALANCE);
    s.n_avoided = g->memory.n_avoided;
    for (uint32_t to = 0; to < p->in->n_disks; to++) {
        if (place_fit(p, &s, to) != FIT_OK)
            continue;

        unsigned n = count_stripe_set(p, g, to);
        double fill = halfway_fill(p, g, to, 1);
        bool is_better =
            n < fewest || (n == fewest && best != PLAN_NONE && fill < halfway_fill(p, g, best, 1));
        if (is_better && n < rebalance_stripe_set_share(p, g, to) &&
            (g->used_bytes == 0 || fill <= halfway_fill(p, g, from, -1))) {
            best = to;
            fewest = n;
        }
    }

    if (best != PLAN_NONE)
        planner_add_move(p, g, PLAN_REBALANCE, from, best);
}

static bool is_scattered(const struct planner *p, const struct plan_group *lead)
{
    for (const struct placement *o = NULL; (o = index_next(p, lead, SAME_VOLUME, o));)
        if (o->disks.disk[0] != lead->voter[0].disk)
            return true;
    return false;
}

/* Gathers the volumes with one copy on fewer disks, and spreads the stripe sets of the others. */
static void reshape_volumes(struct planner *p)
{
    index_build(p);
    for (const struct plan_group *g = p->in->groups; g < p->in->groups + p->in->n_groups; g++) {
        if (g->was_moved || planner_copies(g) != planner_wanted(g) || !rebalance_may_move(p, g))
            continue;

        if (g->n_voters == 1 && g->id == g->volume && is_scattered(p, g) &&
            all_may_move(p, g, SAME_VOLUME))
            choose_gather(p, g);

        for (unsigned i = 0; g->n_voters > 1 && i < g->n_voters; i++)
            if (!g->voter[i].is_witness)
                spread_voter(p, g, i);
    }
}

bool rebalance(struct planner *p, bool moves_under_way)
{
    const struct plan_input *in = p->in;
    uint32_t n_steps = p->out.n_steps;

    /* Each class is rebalanced once, at its first disk. */
    for (uint32_t d = 0; d < in->n_disks; d++) {
        uint32_t first = 0;
        while (in->disks[first].class_id != in->disks[d].class_id)
            first++;
        if (first == d)
            rebalance_class(p, in->disks[d].class_id);
    }

    bool is_evening_out = p->out.n_steps > n_steps || (in->rebalancing && moves_under_way);
    if (!is_evening_out)
        reshape_volumes(p);
    return is_evening_out;
}
