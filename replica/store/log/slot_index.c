/* SPDX-License-Identifier: Apache-2.0 */
/* See slot_index.h. */
#include "replica/store/log/slot_index.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "replica/store/common/util.h"

void slot_index_extend(struct slot_index *x, uint64_t last)
{
    if (last - x->base.slot > x->cap) {
        uint64_t cap = x->cap ? x->cap : 4;
        while (cap < last - x->base.slot)
            cap *= 2;

        /* A slot's index depends on the capacity, so each element is copied by itself. */
        struct slot_info *ring = must_calloc(cap, sizeof *ring);
        for (uint64_t slot = x->base.slot + 1; slot <= x->last; slot++)
            ring[slot & (cap - 1)] = *slot_at(x, slot);
        free(x->slot);
        x->slot = ring;
        x->cap = cap;
    }

    while (x->last < last)
        *slot_at(x, ++x->last) = (struct slot_info){.state = SLOT_NONE};
}

void slot_index_add_ballot(struct slot_index *x, uint64_t slot, const struct ballot *e)
{
    struct run *newest = x->n_runs ? &x->run[x->n_runs - 1] : NULL;
    assert(slot == (newest ? newest->last : x->base.slot) + 1 && slot <= x->last);

    if (newest && ballot_equal(&newest->e, e)) {
        newest->last = slot;
        return;
    }

    /* The acceptor limits the runs, and a checkpoint raises the floor long before that. */
    assert(x->n_runs < RUNS_MAX);
    x->run = store_reserve(x->run, &x->cap_runs, x->n_runs + 1, sizeof *x->run);
    x->run[x->n_runs++] = (struct run){.e = *e, .first = slot, .last = slot};
}

bool slot_index_ballot(const struct slot_index *x, uint64_t slot, struct ballot *ret)
{
    if (slot == x->base.slot) {
        *ret = x->base.e;
        return true;
    }

    for (uint32_t i = x->n_runs; i-- > 0 && slot <= x->run[i].last;) {
        if (slot >= x->run[i].first) {
            *ret = x->run[i].e;
            return true;
        }
    }
    return false;
}

struct log_pos slot_index_pos(const struct slot_index *x, uint64_t slot)
{
    struct log_pos pos = {.slot = slot};
    bool known = slot_index_ballot(x, slot, &pos.e);
    assert(known);
    return pos;
}

void slot_index_free(struct slot_index *x)
{
    free(x->slot);
    free(x->run);
    *x = (struct slot_index){.base = x->base, .last = x->base.slot};
}

void slot_index_cut(struct slot_index *x, uint64_t slot)
{
    assert(slot > x->base.slot);
    x->last = min_u64(x->last, slot - 1);
    if (x->last == x->base.slot)
        slot_index_free(x);

    while (x->n_runs > 0 && x->run[x->n_runs - 1].first >= slot)
        x->n_runs--;
    if (x->n_runs > 0)
        x->run[x->n_runs - 1].last = min_u64(x->run[x->n_runs - 1].last, x->last);
}

void slot_index_set_base(struct slot_index *x, const struct log_pos *base)
{
    assert(base->slot >= x->base.slot);
    x->base = *base;
    if (base->slot >= x->last) {
        slot_index_free(x);
        return;
    }

    uint32_t gone = 0;
    while (gone < x->n_runs && x->run[gone].last <= base->slot)
        gone++;
    x->n_runs -= gone;
    if (x->n_runs == 0)
        return;

    memmove(x->run, x->run + gone, x->n_runs * sizeof *x->run);
    x->run[0].first = base->slot + 1;
}
