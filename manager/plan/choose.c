/* SPDX-License-Identifier: Apache-2.0 */
/* The choice among the legal disks for a member (W19). No preference keeps a member from a place.
 *
 * Among equally good disks, a new group takes the emptiest one, so that rebalancing need not move
 * it again. That rule would send every resync to one disk, so a move takes the emptier of two
 * random ones (Mitzenmacher, "The power of two choices in randomized load balancing"). For
 * copysets, see Cidon et al., "Copysets: reducing the frequency of data loss in cloud storage". */
#include <math.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "manager/plan/index.h"

#define CANDIDATES 64u /* More disks are examined only if each of these has a flaw. */
#define ROUNDING_ERROR 1e-9
#define SHARE_TOLERANCE 1.1
/* A shard is crowded if its expected fill exceeds the mean by this factor and this fraction. */
#define CROWDED_FACTOR 1.1
#define CROWDED_MARGIN 0.1

/* What the other groups of the volume have on one disk. */
struct presence {
    uint32_t in_volume, in_stripe_set;
    uint64_t size_bytes[PLAN_SHARDS_MAX], used_bytes[PLAN_SHARDS_MAX];
};

struct choice {
    struct planner *planner;
    struct presence *on_disk;
    uint32_t *stripe_set_in_domain;
    uint32_t stripe_set_members;
    bool packs;
    double share;           /* The part of each shard's room that an even spread would take. */
    uint64_t pending_bytes; /* The size of this group, and of those that may follow it. */
};

/* Lower values are better, and each criterion only breaks the ties of those before it. A copyset
 * is reused only if that adds to none of the first FLAWS criteria. */
enum {
    ABOVE_SHARE,
    CROWDED,
    STRIPE_SET_ON_DISK,
    FLAWS,
    STRIPE_SET_IN_DOMAIN = FLAWS,
    VOLUME_ON_SHARD,
    CRITERIA
};
/* The criteria for a volume with one copy. */
enum { OVERFLOWS, ADDS_DISK, LEFT_OVER };

struct rank {
    double of[CRITERIA];
};

static int compare_ranks(const struct rank *a, const struct rank *b)
{
    for (unsigned i = 0; i < CRITERIA; i++)
        if (fabs(a->of[i] - b->of[i]) > ROUNDING_ERROR)
            return a->of[i] < b->of[i] ? -1 : 1;
    return 0;
}

static bool adds_flaw(const struct rank *rank, const struct rank *other)
{
    for (unsigned i = 0; i < FLAWS; i++)
        if (rank->of[i] > other->of[i] + ROUNDING_ERROR)
            return true;
    return false;
}

/* ---- the cluster and the volume ---- */

static double expected_bytes(const struct plan_shard *shard, const struct shard_load *load)
{
    return (double)max_u64(shard->used_bytes + load->arriving_bytes, load->weight_bytes);
}

static double expected_fill(const struct planner *p, const struct plan_group *g, uint32_t disk)
{
    const struct plan_shard *shard = planner_shard(p, g, disk);
    return expected_bytes(shard, planner_load(p, g, disk)) / (double)(shard->capacity_bytes + 1);
}

static double free_bytes(const struct plan_shard *s)
{
    return (double)(s->capacity_bytes - min_u64(s->capacity_bytes, s->used_bytes) + 1);
}

void choose_sum_up_class(struct planner *p, uint32_t class_id)
{
    struct class_totals *t = &p->totals;
    if (t->n_disks > 0 && t->class_id == class_id)
        return;

    *t = (struct class_totals){.class_id = class_id};
    for (uint32_t d = 0; d < p->in->n_disks; d++) {
        if (!planner_is_target(p, d) || !place_suits_class(p, class_id, d))
            continue;
        t->n_disks++;
        for (uint32_t i = 0; i < p->in->disks[d].n_shards; i++) {
            const struct plan_shard *shard = &p->in->disks[d].shard[i];
            t->capacity_bytes += (double)shard->capacity_bytes;
            t->free_bytes += free_bytes(shard);
            t->expected_bytes += expected_bytes(shard, &p->load[d].shard[i]);
        }
    }
}

/* Adds one group of the volume to the counts of its disks. Returns the bytes that the group stores
 * on disks that may receive members. */
static uint64_t add_presence(struct choice *c, const struct placement *o, bool in_stripe_set)
{
    const struct planner *p = c->planner;
    uint64_t used_bytes = 0;
    for (const uint32_t *d = o->disks.disk; d < o->disks.disk + o->disks.n; d++) {
        if (!planner_is_target(p, *d))
            continue;

        unsigned shard = shard_of_group(o->group->id, p->in->disks[*d].n_shards);
        c->on_disk[*d].in_volume++;
        c->on_disk[*d].in_stripe_set += in_stripe_set;
        c->on_disk[*d].size_bytes[shard] += max_u64(o->group->size_bytes, o->group->used_bytes);
        c->on_disk[*d].used_bytes[shard] += o->group->used_bytes;
        c->stripe_set_in_domain[place_domain(p, *d)] += in_stripe_set;
        used_bytes += o->group->used_bytes;
    }
    return used_bytes;
}

/* Counts where the volume's other groups are, and computes the volume's even share of each shard.
 * The later stripe sets of a new span do not count for the share, because a volume may never use
 * them. */
static void count_volume_presence(struct choice *c, const struct search *s)
{
    struct planner *p = c->planner;
    const struct plan_group *g = s->group;
    uint64_t size_bytes = g->size_bytes, used_bytes = 0;
    c->stripe_set_members = s->n_copies;
    c->pending_bytes = g->size_bytes;

    for (const struct placement *o = NULL; (o = index_next(p, g, SAME_VOLUME, o));) {
        bool in_stripe_set = o->group->stripe_set == g->stripe_set;
        used_bytes += add_presence(c, o, in_stripe_set);
        c->stripe_set_members += in_stripe_set ? s->n_copies : 0;
        c->packs = s->n_copies == 1;
        if (o->disks.n > 0 || in_stripe_set)
            size_bytes += max_u64(o->group->size_bytes, o->group->used_bytes);

        /* These groups have no disk yet, or are on the disk that this group leaves. */
        if (o->disks.n == 0 || (g->n_voters > 0 && o->disks.disk[0] == g->voter[0].disk))
            c->pending_bytes += o->group->size_bytes;
    }

    c->share = (double)size_bytes * s->n_copies / (p->totals.free_bytes + (double)used_bytes);
}

/* ---- the rank of a disk ---- */

/* Returns the part of the shard's room that the filled volume would take, with `more_bytes`. */
static double share_on(const struct choice *c, const struct plan_group *g, uint32_t disk,
                       uint64_t more_bytes)
{
    const struct plan_disk *d = &c->planner->in->disks[disk];
    unsigned i = shard_of_group(g->id, d->n_shards);
    return (double)(c->on_disk[disk].size_bytes[i] + more_bytes) /
           (free_bytes(&d->shard[i]) + (double)c->on_disk[disk].used_bytes[i]);
}

static struct rank rank_to_spread(const struct choice *c, const struct plan_group *g, uint32_t disk)
{
    const struct planner *p = c->planner;
    double share = share_on(c, g, disk, 0);
    double mean_fill = p->totals.expected_bytes / (p->totals.capacity_bytes + 1);
    uint32_t domain = place_domain(p, disk);
    return (struct rank){{
        [ABOVE_SHARE] =
            share > SHARE_TOLERANCE * c->share ? share_on(c, g, disk, g->size_bytes) : 0,
        [CROWDED] = expected_fill(p, g, disk) > CROWDED_FACTOR * mean_fill + CROWDED_MARGIN,
        [STRIPE_SET_ON_DISK] = c->on_disk[disk].in_stripe_set,
        /* Otherwise the unused disks for the stripe set's last group may all be in one domain. */
        [STRIPE_SET_IN_DOMAIN] =
            (double)c->stripe_set_in_domain[domain] / fmax(p->targets_in_domain[domain], 1),
        [VOLUME_ON_SHARD] = share,
    }};
}

/* Each further disk adds to the risk of losing a volume with one copy. */
static struct rank rank_to_pack(const struct choice *c, const struct plan_group *g, uint32_t disk)
{
    const struct plan_disk *d = &c->planner->in->disks[disk];
    const struct presence *own = &c->on_disk[disk];
    const struct plan_shard *shard = planner_shard(c->planner, g, disk);
    struct plan_shard filled = *shard;
    double left_over = (double)c->pending_bytes;

    /* Assume that this group, and the volume's groups on the disk, are written in full. */
    filled.used_bytes += g->size_bytes;
    for (uint32_t i = 0; i < d->n_shards; i++) {
        *(&d->shard[i] == shard ? &filled.used_bytes : &filled.others_used_bytes) +=
            own->size_bytes[i] - own->used_bytes[i];
        left_over -= (double)space_share(d->shard[i].capacity_bytes, SPACE_FOR_VOLUME) -
                     (double)d->shard[i].used_bytes;
    }

    if (!space_admits(&filled, SPACE_FOR_VOLUME))
        return (struct rank){{[OVERFLOWS] = share_on(c, g, disk, g->size_bytes)}};
    if (own->in_volume > 0)
        return (struct rank){0};
    return (struct rank){{[ADDS_DISK] = 1, [LEFT_OVER] = fmax(left_over, 0)}};
}

static struct rank rank_of(const struct choice *c, const struct plan_group *g, uint32_t disk)
{
    return c->packs ? rank_to_pack(c, g, disk) : rank_to_spread(c, g, disk);
}

/* ---- the best disk ---- */

/* Returns the element i of a random order of all disks. The calls must count up from 0. */
static uint32_t draw_disk(struct planner *p, uint32_t i)
{
    uint32_t k = i + planner_random(p, p->in->n_disks - i), disk = p->shuffled[k];
    p->shuffled[k] = p->shuffled[i];
    p->shuffled[i] = disk;
    return disk;
}

/* Returns the disk with the lowest rank, or PLAN_NONE if no disk fits at least as well as `needed`.
 * It examines the disks in a random order. */
static uint32_t best_disk(const struct choice *c, const struct search *s, enum fit needed)
{
    struct planner *p = c->planner;
    struct rank lowest = {{INFINITY}};
    uint32_t best = PLAN_NONE, n_ties = 0;
    for (uint32_t i = 0; i < p->in->n_disks; i++) {
        /* A sample is enough, once it has a disk without a flaw. */
        if (i >= CANDIDATES && !adds_flaw(&lowest, &(struct rank){0}))
            break;

        uint32_t disk = draw_disk(p, i);
        if (place_fit(p, s, disk) < needed)
            continue;

        struct rank rank = rank_of(c, s->group, disk);
        int order = compare_ranks(&rank, &lowest);
        if (order < 0) {
            lowest = rank;
            best = disk;
            n_ties = 0;
        } else if (order == 0 && (n_ties++ == 0 || !s->resyncs) &&
                   expected_fill(p, s->group, disk) < expected_fill(p, s->group, best)) {
            /* A move compares the fill of only two equal disks, so that resyncs are spread. */
            best = disk;
        }
    }
    return best;
}

/* Returns true if a move should wait for a busy disk rather than use this disk. A stripe set may
 * exceed the mean by one member, because all moves would otherwise wait for the single disk that
 * replaces a lost disk. */
static bool is_bad(const struct choice *c, uint32_t disk)
{
    if (c->packs)
        return c->on_disk[disk].in_volume == 0;
    return c->on_disk[disk].in_stripe_set * c->planner->totals.n_disks > c->stripe_set_members;
}

/* A way to complete a search. */
struct option {
    struct search search;
    struct rank rank; /* The sum over the added disks. */
    bool waits;
};

static void add_disk(const struct choice *c, struct option *o, uint32_t disk)
{
    struct rank rank = rank_of(c, o->search.group, disk);
    for (unsigned i = 0; i < CRITERIA; i++)
        o->rank.of[i] += rank.of[i];
    o->waits |= place_fit(c->planner, &o->search, disk) == FIT_BUSY;
    o->search.kept.disk[o->search.kept.n++] = disk;
}

static bool add_best_disks(const struct choice *c, struct option *o, unsigned n_disks)
{
    while (o->search.kept.n < n_disks) {
        uint32_t disk = best_disk(c, &o->search, FIT_OK);
        if (disk == PLAN_NONE)
            return false;

        /* A better disk that is busy with other moves is worth waiting for. */
        if (o->search.resyncs && is_bad(c, disk)) {
            uint32_t later = best_disk(c, &o->search, FIT_BUSY);
            disk = is_bad(c, later) ? disk : later;
        }
        add_disk(c, o, disk);
    }
    return true;
}

/* ---- copysets ---- */

bool choose_has_enough_copysets(const struct planner *p, const struct disk_set *disks)
{
    uint32_t sum = 0;
    for (unsigned i = 0; i < disks->n; i++)
        sum += index_copysets(p, disks->disk[i])->n;
    return sum >= disks->n * PLAN_COPYSETS_PER_DISK;
}

/* Completes the option from the copyset, and returns the cost, which is infinite if that fails.
 * The cost includes the copyset's data, because the largest copyset determines the time to heal. */
static double add_copyset(const struct choice *c, struct option *o, const struct copyset *set)
{
    const struct search *s = &o->search;
    double fill = CROWDED_MARGIN;
    for (unsigned i = 0; i < set->disks.n && s->kept.n < s->n_copies; i++) {
        uint32_t disk = set->disks.disk[i];
        if (disk == PLAN_NONE || place_fit(c->planner, s, disk) < (s->resyncs ? FIT_BUSY : FIT_OK))
            continue;
        add_disk(c, o, disk);
        fill += expected_fill(c->planner, s->group, disk);
    }
    return s->kept.n < s->n_copies ? HUGE_VAL : fill * fill * (double)(set->weight_bytes + 1);
}

/* Returns the best completion of `start` by an existing copyset, or else `fresh`. */
static struct option reuse_copyset(const struct choice *c, const struct option *start,
                                   const struct option *fresh)
{
    const struct copysets *sets = index_copysets(c->planner, start->search.kept.disk[0]);
    struct option best = *fresh;
    double lowest = HUGE_VAL;
    for (uint32_t i = 0; i < sets->n; i++) {
        if (!index_copyset_suits(sets->at[i], &start->search))
            continue;
        struct option o = *start;

        double cost = add_copyset(c, &o, sets->at[i]);
        if (isinf(cost) || adds_flaw(&o.rank, &fresh->rank))
            continue;

        /* An option that need not wait beats any option that must. The cost decides otherwise. */
        if (isinf(lowest) || (o.waits == best.waits ? cost < lowest : best.waits)) {
            lowest = cost;
            best = o;
        }
    }
    return best;
}

static struct choice choice_new(struct planner *p)
{
    return (struct choice){.planner = p,
                           .on_disk = must_calloc(p->in->n_disks, sizeof(struct presence)),
                           .stripe_set_in_domain =
                               must_calloc(p->in->n_disks, 2 * sizeof(uint32_t))};
}

static void choice_free(struct choice *c)
{
    free(c->on_disk);
    free(c->stripe_set_in_domain);
}

bool choose_best(struct planner *p, const struct search *s, struct disk_set *disks)
{
    struct choice c = choice_new(p);
    struct option start = {.search = *s};
    index_build(p);
    choose_sum_up_class(p, s->group->class_id);
    count_volume_presence(&c, s);

    /* The first disk is chosen alone, because its copysets are the candidates for reuse. */
    bool found = add_best_disks(&c, &start, 1);
    struct option best = start;
    found = found && add_best_disks(&c, &best, disks->n);

    /* Fewer copysets mean fewer combinations of failed disks that lose data. */
    if (found && disks->n == s->n_copies && choose_has_enough_copysets(p, &best.search.kept))
        best = reuse_copyset(&c, &start, &best);

    if (found)
        *disks = best.search.kept;

    choice_free(&c);
    return !best.waits;
}

bool choose_packs(struct planner *p, const struct plan_group *g)
{
    index_build(p);
    return g->n_voters == 1 && index_next(p, g, SAME_VOLUME, NULL);
}

bool choose_keeps_stripe_set_spread(struct planner *p, const struct plan_group *g, uint32_t from,
                                    uint32_t to)
{
    const struct plan_shard *target = planner_shard(p, g, to);
    double capacity_bytes = (double)(target->capacity_bytes + target->others_capacity_bytes);
    uint32_t on_source = 1, on_target = 0, n_members = planner_copies(g);
    index_build(p);
    choose_sum_up_class(p, g->class_id);

    for (const struct placement *o = NULL; (o = index_next(p, g, SAME_STRIPE_SET, o));) {
        on_source += disk_set_has(&o->disks, from);
        on_target += disk_set_has(&o->disks, to);
        n_members += planner_copies(o->group);
    }

    return on_target < on_source ||
           on_target * p->totals.capacity_bytes < n_members * capacity_bytes;
}

/* ---- gathering a volume with one copy ---- */

/* Returns the disk with the most of the volume that could also hold the full group, or
 * PLAN_NONE. */
static uint32_t find_gathering_disk(const struct choice *c, const struct search *s)
{
    uint32_t best = PLAN_NONE, most = 0;
    for (uint32_t d = 0; d < c->planner->in->n_disks; d++) {
        if (c->on_disk[d].in_volume > most && place_fit(c->planner, s, d) >= FIT_BUSY &&
            !(rank_to_pack(c, s->group, d).of[OVERFLOWS] > 0)) {
            best = d;
            most = c->on_disk[d].in_volume;
        }
    }
    return best;
}

static uint32_t find_least_used_disk(const struct choice *c)
{
    uint32_t best = PLAN_NONE, fewest = UINT32_MAX;
    for (uint32_t d = 0; d < c->planner->in->n_disks; d++) {
        if (c->on_disk[d].in_volume > 0 && c->on_disk[d].in_volume < fewest) {
            best = d;
            fewest = c->on_disk[d].in_volume;
        }
    }
    return best;
}

/* A group moves only to a disk with at least as much of the volume, so the moves come to an end. */
void choose_gather(struct planner *p, const struct plan_group *lead)
{
    const struct plan_group all = {.volume = lead->volume};
    struct choice c = choice_new(p);
    struct {
        const struct plan_group *group;
        uint32_t to;
    } moves[PLAN_MOVES_INTO_DISK];
    unsigned n = 0;
    bool fits = true;

    for (const struct placement *o = NULL; (o = index_next(p, &all, SAME_VOLUME, o));)
        add_presence(&c, o, false);

    /* Find a target for every group on the least used disk. */
    uint32_t from = find_least_used_disk(&c);
    for (const struct placement *o = NULL; fits && (o = index_next(p, &all, SAME_VOLUME, o));) {
        if (o->disks.disk[0] != from)
            continue;

        struct search s = place_successor(o->group, 0, SPACE_FOR_VOLUME);
        s.n_avoided = o->group->memory.n_avoided;
        uint32_t to = find_gathering_disk(&c, &s);
        struct plan_group arriving = {
            .id = o->group->id, .size_bytes = max_u64(o->group->size_bytes, o->group->used_bytes)};
        add_presence(&c, &(struct placement){.group = &arriving, .disks = {1, {to}}}, false);
        fits = to != PLAN_NONE;

        if (n < ARRAY_LEN(moves)) {
            moves[n].group = o->group;
            moves[n++].to = to;
        }
    }

    /* Moves help only if the volume can leave that disk entirely. */
    for (unsigned i = 0; fits && i < n; i++)
        if (p->load[moves[i].to].moves_into < PLAN_MOVES_INTO_DISK &&
            planner_source(p, moves[i].group) != PLAN_NONE)
            planner_add_move(p, moves[i].group, PLAN_REBALANCE, from, moves[i].to);

    choice_free(&c);
}
