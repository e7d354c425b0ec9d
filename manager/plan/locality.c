/* SPDX-License-Identifier: Apache-2.0 */
/* Gives each group a copy on the host that uses its volume (docs/internals/placement.md#locality).
 *
 * Each limit for the arrival of a local copy is stricter than the limit at which another kind of
 * move may take a local copy away. The moves for locality and for balance therefore cannot undo
 * each other. */
#include <stdlib.h>

#include "base/util/must.h"
#include "manager/plan/index.h"

/* The local copies alone may fill a shard to so many percentage points above the mean fill. */
#define ARRIVAL_POINTS 8
_Static_assert(ARRIVAL_POINTS < REBALANCE_START_POINTS, "rebalancing would undo the move");

/* A disk must lack this part of its share of a stripe set. The share follows the capacities of the
 * disks, which vary a little with each move, and on equal disks it is often a whole number. */
#define SHARE_MARGIN 0.05

/* Returns by how many percentage points these bytes would fill the shard above the mean. */
static double points_above_mean(struct planner *p, const struct plan_group *g, uint32_t disk,
                                uint64_t bytes)
{
    choose_sum_up_class(p, g->class_id);
    double mean = 1 - p->totals.free_bytes / (p->totals.capacity_bytes + 1);
    return 100 * ((double)bytes / (double)(planner_shard(p, g, disk)->capacity_bytes + 1) - mean);
}

/* A shard's only local copy may have any size, because it would unbalance any other shard too. */
static bool local_copies_fit(struct planner *p, const struct plan_group *g, uint32_t disk,
                             uint64_t local_bytes, double points)
{
    return local_bytes <= g->used_bytes || points_above_mean(p, g, disk, local_bytes) <= points;
}

bool locality_keeps(struct planner *p, const struct plan_group *g, unsigned voter)
{
    uint32_t disk = g->voter[voter].disk;
    return plan_is_local(p->in, g, &g->voter[voter]) &&
           local_copies_fit(p, g, disk, planner_load(p, g, disk)->local_bytes,
                            REBALANCE_START_POINTS);
}

/* ---- the choice of a move ---- */

/* Returns true if the disk may get a local copy of the group. */
static bool may_arrive(struct planner *p, const struct plan_group *g, uint32_t disk)
{
    /* A disk takes one such move at a time, so that a repair always finds it ready. */
    if (!planner_is_target(p, disk) || p->load[disk].moves_into != 0)
        return false;

    /* Otherwise rebalancing, or the spreading of the stripe set, would undo the move. */
    double margin = SHARE_MARGIN * rebalance_stripe_set_share(p, g, disk);
    return points_above_mean(p, g, disk, planner_shard(p, g, disk)->used_bytes) <=
               REBALANCE_START_POINTS &&
           local_copies_fit(p, g, disk, planner_load(p, g, disk)->local_bytes + g->used_bytes,
                            ARRIVAL_POINTS) &&
           rebalance_stripe_set_excess(p, g, disk) < -margin;
}

/* The margin keeps small changes of the fill from making room_relieve() undo the move. */
static bool fits_with_margin(const struct planner *p, struct search s, uint32_t to)
{
    s.purpose = SPACE_FOR_BALANCE;
    s.extra_bytes += planner_shard(p, s.group, to)->capacity_bytes / 100 *
                     (REBALANCE_START_POINTS - ARRIVAL_POINTS);
    return place_fit(p, &s, to) == FIT_OK;
}

/* The group then has three copies, until a new witness replaces one of the two old copies. */
static bool can_replace_witness(struct planner *p, const struct plan_group *g, uint32_t to)
{
    struct search s = place_search(g, planner_witness_mask(g), 3);
    s.predecessor = &g->voter[g->voter[0].is_witness]; /* A copy, whose class the new one keeps. */
    bool can = fits_with_margin(p, s, to);

    for (unsigned i = 0; can && i < s.kept.n; i++) {
        struct search later = place_witness_search(g, (struct disk_set){2, {s.kept.disk[i], to}});
        can = witness_choose(p, &later, &(struct plan_step){0}) >= FIT_BUSY;
    }
    return can;
}

/* Returns true if the move would form a new copyset on disks that already have enough. */
static bool adds_copyset(const struct planner *p, struct search s, uint32_t to)
{
    const struct copysets *sets = index_copysets(p, to);
    s.kept.disk[s.kept.n++] = to;

    for (uint32_t i = 0; i < sets->n; i++)
        if (index_copyset_suits(sets->at[i], &s))
            return false;
    return choose_has_enough_copysets(p, &s.kept);
}

struct candidate {
    uint32_t from, to; /* `from` is PLAN_NONE if the copy replaces the witness. */
    /* From worst to best. Replacing the witness needs a second move, and a new copyset adds a way
     * to lose data. */
    enum { NO_MOVE, REPLACES_WITNESS, ADDS_COPYSET, PLAIN, SPREADS_STRIPE_SET } merit;
    double fill_difference; /* It breaks the ties. */
};

/* Rates the move of this voter to the disk `to`. A higher merit is better. */
static struct candidate rate_move(struct planner *p, const struct plan_group *g, unsigned voter,
                                  uint32_t to)
{
    struct candidate c = {PLAN_NONE, to, NO_MOVE, -plan_fill_percent(planner_shard(p, g, to))};
    struct search s = place_successor(g, voter, SPACE_FOR_BALANCE);

    if (g->voter[voter].is_witness) {
        c.merit = can_replace_witness(p, g, to) ? REPLACES_WITNESS : NO_MOVE;
    } else if (fits_with_margin(p, s, to)) {
        c.from = g->voter[voter].disk;
        c.fill_difference += plan_fill_percent(planner_shard(p, g, c.from));
        c.merit = rebalance_stripe_set_excess(p, g, c.from) >= 1 ? SPREADS_STRIPE_SET
                  : adds_copyset(p, s, to)                       ? ADDS_COPYSET
                                                                 : PLAIN;
    }
    return c;
}

/* The disks of each host form a list that ends with PLAN_NONE. */
struct disk_lists {
    uint32_t first_of_host, next_of_disk;
};

/* Adds the best move of one of the group's voters to a disk of the host that uses the volume. */
static void move_group(struct planner *p, const struct plan_group *g,
                       const struct disk_lists *lists)
{
    struct candidate best = {.merit = NO_MOVE};
    for (uint32_t to = lists[g->user_host].first_of_host; to != PLAN_NONE;
         to = lists[to].next_of_disk) {
        if (!may_arrive(p, g, to))
            continue;

        for (unsigned voter = 0; voter < g->n_voters; voter++) {
            struct candidate c = rate_move(p, g, voter, to);
            if (c.merit == best.merit ? c.fill_difference > best.fill_difference
                                      : c.merit > best.merit)
                best = c;
        }
    }

    if (best.merit != NO_MOVE)
        planner_add_move(p, g, PLAN_LOCALITY, best.from, best.to);
}

static bool wants_move(struct planner *p, const struct plan_group *g)
{
    bool lacks_local_copy = g->locality == PLAN_LOCALITY_FOLLOW && !plan_local_voters(p->in, g);
    bool is_settled =
        !g->volume_has_move && g->n_leftovers == 0 && planner_copies(g) == planner_wanted(g);
    if (!lacks_local_copy || !is_settled || !rebalance_may_move(p, g))
        return false;

    /* A volume with one copy and several groups stays, because each further disk adds to its
     * risk. */
    if (choose_packs(p, g))
        return false;

    /* The source keeps half of its limit for the other kinds of move, such as repairs.
     * rebalance_may_move() has checked that there is a source. */
    return p->load[planner_source(p, g)].moves_from < PLAN_MOVES_FROM_DISK / 2;
}

void locality_add_moves(struct planner *p)
{
    const struct plan_input *in = p->in;
    struct disk_lists *lists = must_calloc(in->n_disks, sizeof *lists);

    for (uint32_t host = 0; host < in->n_disks; host++)
        lists[host].first_of_host = PLAN_NONE;
    for (uint32_t d = 0; d < in->n_disks; d++) {
        lists[d].next_of_disk = lists[in->disks[d].host].first_of_host;
        lists[in->disks[d].host].first_of_host = d;
    }

    index_build(p);
    for (const struct plan_group *g = in->groups; g < in->groups + in->n_groups; g++)
        if (wants_move(p, g))
            move_group(p, g, lists);
    free(lists);
}
