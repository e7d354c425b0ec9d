/* SPDX-License-Identifier: Apache-2.0 */
/* A view is a snapshot with data, or the volume itself, which is called the head. A view is named
 * by a slot, and sees what the entries up to that slot made the blocks. */
#ifndef QBD_REPLICA_STORE_MAP_VIEWS_H
#define QBD_REPLICA_STORE_MAP_VIEWS_H

#include "replica/store/common/util.h"

#define VIEW_HEAD UINT64_MAX

/* The slots of a group's snapshots with data, in ascending order. NULL stands for none, and n is
 * never 0. */
struct views {
    uint32_t n;
    uint64_t slot[];
};

static inline uint32_t views_count(const struct views *v)
{
    return v ? v->n : 0;
}

/* Returns the number of snapshots below the slot. Most callers ask about a recent slot. */
static inline uint32_t views_count_below(const struct views *v, uint64_t slot)
{
    uint32_t low = 0, high = views_count(v);
    if (high == 0 || v->slot[high - 1] < slot)
        return high;
    while (low < high) {
        uint32_t middle = (low + high) / 2;
        if (v->slot[middle] < slot)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

/* Returns the first view at or above the slot. */
static inline uint64_t views_next(const struct views *v, uint64_t slot)
{
    uint32_t i = views_count_below(v, slot);
    return i < views_count(v) ? v->slot[i] : VIEW_HEAD;
}

/* Returns the last snapshot below the slot, or 0. */
static inline uint64_t views_before(const struct views *v, uint64_t slot)
{
    uint32_t i = views_count_below(v, slot);
    return i > 0 ? v->slot[i - 1] : 0;
}

/* Returns true if a snapshot sees a block that was born at `birth` and replaced at `death`. */
static inline bool views_see(const struct views *v, uint64_t birth, uint64_t death)
{
    return views_before(v, death) >= max_u64(birth, 1);
}

#endif
