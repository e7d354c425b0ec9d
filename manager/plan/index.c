/* SPDX-License-Identifier: Apache-2.0 */
/* See index.h. */
#include "manager/plan/index.h"

#include <stdlib.h>

#include "base/util/must.h"

struct bucket {
    struct placement *placements[RELATIONS];
    struct copyset *copysets;
};

struct plan_index {
    struct placement *placements; /* Those of the input's groups are first, in their order. */
    struct bucket *buckets;
    uint32_t n_placements, cap;
    struct copysets of_disk[];
};

static uint64_t mix(uint64_t x)
{
    x = (x + 1) * UINT64_C(0x9e3779b97f4a7c15);
    return (x ^ x >> 32) * UINT64_C(0x9e3779b97f4a7c15);
}

static struct bucket *bucket_of(const struct plan_index *x, uint64_t hash)
{
    return &x->buckets[(hash >> 32) * x->cap >> 32];
}

/* ---- volumes and stripe sets ---- */

static struct placement **chain_of(const struct plan_index *x, const struct plan_group *g,
                                   enum relation relation)
{
    uint64_t key = g->volume + (relation == SAME_STRIPE_SET ? g->stripe_set : 0);
    return &bucket_of(x, mix(key))->placements[relation];
}

struct placement *index_add(struct planner *p, const struct plan_group *g)
{
    assert(p->index->n_placements < p->index->cap);
    struct placement *placement = &p->index->placements[p->index->n_placements++];
    placement->group = g;

    for (enum relation r = 0; r < RELATIONS && g->volume != 0; r++) {
        struct placement **chain = chain_of(p->index, g, r);
        placement->next[r] = *chain;
        *chain = placement;
    }
    return placement;
}

static bool is_related(const struct plan_group *other, const struct plan_group *g,
                       enum relation relation)
{
    if (other->volume != g->volume || other->id == g->id)
        return false;
    return relation != SAME_STRIPE_SET || other->stripe_set == g->stripe_set;
}

const struct placement *index_next(const struct planner *p, const struct plan_group *g,
                                   enum relation relation, const struct placement *previous)
{
    const struct placement *o =
        previous ? previous->next[relation] : *chain_of(p->index, g, relation);

    /* A hash chain also has unrelated groups. */
    while (o && !is_related(o->group, g, relation))
        o = o->next[relation];
    return o;
}

/* ---- copysets ---- */

static bool includes(const struct disk_set *set, const struct disk_set *subset)
{
    for (unsigned i = subset->n; i-- > 0;)
        if (!disk_set_has(set, subset->disk[i]))
            return false;
    return true;
}

bool index_copyset_suits(const struct copyset *c, const struct search *s)
{
    return c->n_copies == s->n_copies && includes(&c->disks, &s->kept);
}

const struct copysets *index_copysets(const struct planner *p, uint32_t disk)
{
    static const struct copysets none;
    return disk == PLAN_NONE ? &none : &p->index->of_disk[disk];
}

static void append(struct copysets *list, struct copyset *c)
{
    if (list->n == list->cap) {
        list->cap = 2 * list->cap + PLAN_COPYSETS_PER_DISK;
        list->at = must_realloc(list->at, list->cap * sizeof(struct copyset *));
    }
    list->at[list->n++] = c;
}

static struct copyset *find_or_add_copyset(struct plan_index *x, const struct disk_set *disks,
                                           unsigned n_copies)
{
    /* A sum does not depend on the order of the disks. */
    uint64_t hash = 0;
    for (unsigned i = 0; i < disks->n; i++)
        hash += mix(disks->disk[i]);

    struct bucket *bucket = bucket_of(x, hash);
    for (struct copyset *c = bucket->copysets; c; c = c->next)
        if (c->n_copies == n_copies && c->disks.n == disks->n && includes(&c->disks, disks))
            return c;

    struct copyset *c = must_calloc(1, sizeof *c);
    *c = (struct copyset){*disks, .n_copies = n_copies, .next = bucket->copysets};
    bucket->copysets = c;

    for (unsigned i = 0; i < disks->n; i++)
        if (disks->disk[i] != PLAN_NONE)
            append(&x->of_disk[disks->disk[i]], c);
    return c;
}

void index_set_disks(struct planner *p, struct placement *placement, struct disk_set disks)
{
    placement->disks = disks;
    /* Any other number of copies is odd, so an even set includes a disk that the group leaves. */
    unsigned n_copies = placement->group->n_wanted == 2 ? 2 : (disks.n - 1) | 1;
    if (n_copies >= 2 && disks.n >= n_copies)
        find_or_add_copyset(p->index, &disks, n_copies)->weight_bytes +=
            planner_weight(placement->group);
}

/* ---- the whole index ---- */

/* Sets the disks of a group that moves. Its copyset is the one after the move. The source still
 * counts for the volume and the stripe set, because it stays if another voter fails. */
static void set_moving(struct planner *p, struct placement *placement, struct disk_set disks,
                       struct plan_memory memory)
{
    struct disk_set after = {0};
    for (unsigned i = 0; i < disks.n; i++)
        if (disks.disk[i] != memory.freed_disk || !(memory.frees_disk || memory.rebalances))
            after.disk[after.n++] = disks.disk[i];
    index_set_disks(p, placement, after);
    placement->disks = disks;
}

void index_note_step(struct planner *p, const struct plan_step *step)
{
    const struct plan_group *g = &p->in->groups[step->group];
    struct disk_set disks = place_copies(g, step->retire);
    for (unsigned i = 0; i + step->adds_witness < step->n_add; i++)
        disks.disk[disks.n++] = step->add[i];
    set_moving(p, &p->index->placements[step->group], disks, plan_remember(g, step));
}

void index_build(struct planner *p)
{
    const struct plan_input *in = p->in;
    if (p->index)
        return;

    struct plan_index *x = must_calloc(1, sizeof *x + in->n_disks * sizeof x->of_disk[0]);
    p->index = x;
    x->cap = in->n_groups + p->n_new_groups + 1;
    x->placements = must_calloc(x->cap, sizeof *x->placements);
    x->buckets = must_calloc(x->cap, sizeof *x->buckets);

    for (uint32_t i = 0; i < in->n_groups; i++) {
        const struct plan_group *g = &in->groups[i];
        if (g->n_learners > 0)
            set_moving(p, index_add(p, g), place_copies(g, 0), g->memory);
        else
            index_set_disks(p, index_add(p, g), place_copies(g, 0));
    }
}

void index_free(struct planner *p)
{
    struct plan_index *x = p->index;
    if (!x)
        return;

    for (uint32_t i = 0; i < x->cap; i++) {
        for (struct copyset *c = x->buckets[i].copysets, *next; c; c = next) {
            next = c->next;
            free(c);
        }
    }

    for (uint32_t d = 0; d < p->in->n_disks; d++)
        free(x->of_disk[d].at);
    free(x->placements);
    free(x->buckets);
    free(x);
}
