/* SPDX-License-Identifier: Apache-2.0 */
/* Moves members from full shards to empty shards.
 *
 * A move must leave its target no fuller than its source. Every move therefore lowers the
 * imbalance, and rebalancing comes to rest even if the failure domains prevent an even fill. */
#include <stdlib.h>

#include "base/io/error.h"
#include "manager/view/plan/index.h"

/* The distances from the mean fill, in percentage points, at which rebalancing starts and ends. */
#define START_POINTS 10
#define START_POINTS_WHEN_FULL 5
#define FULL_PERCENT 80
#define END_POINTS 2
#define TARGETS_PER_MEMBER 8u

struct balance {
    struct planner *planner;
    uint32_t class_id; /* Only the groups with this class move, among the disks that suit them. */
    double mean, lowest, highest;
    uint32_t *targets; /* The disks that have a shard below the mean and may start a resync. */
    uint32_t n_targets;
    uint64_t capacity_bytes; /* Of all disks that take part. */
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

static struct plan_shard sum_of_shards(const struct balance *b)
{
    const struct planner *p = b->planner;
    struct plan_shard sum = {0};
    for (uint32_t d = 0; d < p->in->n_disks; d++) {
        for (uint32_t i = 0; takes_part(b, d) && i < p->in->disks[d].n_shards; i++) {
            sum.capacity_bytes += p->in->disks[d].shard[i].capacity_bytes;
            sum.used_bytes += p->in->disks[d].shard[i].used_bytes;
        }
    }
    return sum;
}

static void survey(struct balance *b)
{
    const struct planner *p = b->planner;
    struct plan_shard sum = sum_of_shards(b);
    b->capacity_bytes = sum.capacity_bytes;
    b->mean = b->lowest = b->highest = percent_of(&sum, sum.used_bytes);
    for (uint32_t d = 0; d < p->in->n_disks; d++) {
        bool below_mean = false;
        for (uint32_t i = 0; takes_part(b, d) && i < p->in->disks[d].n_shards; i++) {
            double fill = future_fill(&p->in->disks[d].shard[i], &p->load[d].shard[i]);
            b->lowest = fill < b->lowest ? fill : b->lowest;
            b->highest = fill > b->highest ? fill : b->highest;
            below_mean |= fill < b->mean;
        }
        if (below_mean && p->load[d].moves_into < PLAN_MOVES_INTO_DISK)
            b->targets[b->n_targets++] = d;
    }
}

/* A new disk hardly lowers the mean of a large cluster, so an empty shard also counts. */
static bool is_uneven(const struct balance *b)
{
    double points = b->highest > FULL_PERCENT ? START_POINTS_WHEN_FULL : START_POINTS;
    if (b->planner->in->rebalancing)
        points = END_POINTS;
    return b->highest > b->mean + points || b->lowest < b->mean - points;
}

static bool move_pays(const struct balance *b, const struct plan_group *g, uint32_t from,
                      uint32_t to)
{
    const struct planner *p = b->planner;
    const struct plan_shard *source = planner_shard(p, g, from), *target = planner_shard(p, g, to);
    double source_fill = future_fill(source, planner_load(p, g, from));
    double target_fill = future_fill(target, planner_load(p, g, to));
    return (source_fill > b->mean + END_POINTS || target_fill < b->mean - END_POINTS) &&
           target_fill + percent_of(target, g->used_bytes) <=
               source_fill - percent_of(source, g->used_bytes);
}

/* W19: the target must have less of the row than the source, or less than its capacity calls for.
 */
static bool keeps_row_spread(const struct balance *b, const struct plan_group *g, uint32_t from,
                             uint32_t to)
{
    const struct plan_shard *target = planner_shard(b->planner, g, to);
    uint64_t on_source = 1, on_target = 0, n_members = g->n_voters;
    for (const struct placement *o = NULL; (o = index_next(b->planner, g, SAME_ROW, o));) {
        on_source += disk_set_has(&o->disks, from);
        on_target += disk_set_has(&o->disks, to);
        n_members += o->group->n_voters;
    }
    return on_target < on_source ||
           on_target * b->capacity_bytes <
               n_members * (target->capacity_bytes + target->others_capacity_bytes);
}

static bool try_move(struct balance *b, const struct search *s, uint32_t from, uint32_t to)
{
    struct planner *p = b->planner;
    if (!move_pays(b, s->group, from, to) || place_fit(p, s, to) != FIT_OK ||
        !keeps_row_spread(b, s->group, from, to))
        return false;
    planner_add_move(p, s->group, PLAN_REBALANCE, from, to);
    b->n_targets = planner_drop_busy(p, b->targets, b->n_targets);
    return true;
}

typedef bool move_fn(struct balance *b, const struct search *s, uint32_t from);

static bool move_to_copyset(struct balance *b, const struct search *s, uint32_t from)
{
    const struct planner *p = b->planner;
    const struct copysets *sets = index_copysets(p, s->kept.n ? s->kept.disk[0] : PLAN_NONE);
    for (uint32_t i = 0; i < sets->n; i++) {
        const struct disk_set *disks = &sets->at[i]->disks;
        if (!copyset_suits(sets->at[i], s))
            continue;
        for (const uint32_t *to = disks->disk; to < disks->disk + disks->n; to++)
            if (*to != from && !disk_set_has(&s->kept, *to) && planner_is_up(p, *to) &&
                future_fill(planner_shard(p, s->group, *to), planner_load(p, s->group, *to)) <
                    b->mean &&
                try_move(b, s, from, *to))
                return true;
    }
    return false;
}

/* The bound on copysets yields only for a target that would otherwise get no move. */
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
    /* Moving a group that is far smaller than its neighbors changes too little. */
    if (future_fill(source, planner_load(p, g, from)) <= b->mean ||
        g->used_bytes <= source->used_bytes / 4 / (source->groups + 1))
        return false;
    /* Above this threshold, room_relieve() would move the member back. */
    struct search s = place_successor(g, voter, room_next_threshold(plan_fill_percent(source)));
    s.n_avoided = g->memory.n_avoided;
    return move(b, &s, from);
}

static bool may_move(const struct planner *p, const struct plan_group *g)
{
    if (g->busy || g->is_catalog || g->has_move || g->n_learners > 0 ||
        p->has_step[g - p->in->groups])
        return false;
    for (unsigned i = 0; i < g->n_voters; i++)
        if (g->voter[i].state != PLAN_MEMBER_COMPLETE || !planner_is_target(p, g->voter[i].disk))
            return false;
    return planner_source(p, g) != PLAN_NONE;
}

static void move_groups(struct balance *b, move_fn *move)
{
    struct planner *p = b->planner;
    uint32_t first = planner_random(p, p->in->n_groups);
    for (uint32_t i = 0; i < p->in->n_groups && b->n_targets > 0; i++) {
        const struct plan_group *g = &p->in->groups[(first + i) % p->in->n_groups];
        bool done = g->class_id != b->class_id || !may_move(p, g) || choose_packs(p, g);
        for (unsigned voter = 0; voter < g->n_voters && !done; voter++)
            done = move_voter(b, g, voter, move);
    }
}

static void rebalance_class(struct planner *p, uint32_t class_id)
{
    const struct plan_input *in = p->in;
    struct balance b = {
        .planner = p, .class_id = class_id, .targets = calloc_must(in->n_disks, sizeof *b.targets)};
    survey(&b);
    if (is_uneven(&b)) {
        index_build(p);
        move_groups(&b, move_to_copyset);
        move_groups(&b, move_to_any_target);
    }
    free(b.targets);
}

bool rebalance(struct planner *p, bool moves_under_way)
{
    const struct plan_input *in = p->in;
    uint32_t n_steps = p->out.n_steps;
    rebalance_class(p, 0);
    for (uint32_t d = 0; d < in->n_disks; d++) {
        uint32_t first = 0;
        while (in->disks[first].class_id != in->disks[d].class_id)
            first++;
        if (first == d && in->disks[d].class_id)
            rebalance_class(p, in->disks[d].class_id);
    }
    return p->out.n_steps > n_steps || (in->rebalancing && moves_under_way);
}
