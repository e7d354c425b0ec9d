/* SPDX-License-Identifier: Apache-2.0 */
/* One group's log in memory: the slots from its floor to its last slot, where their values are, and
 * their ballots as runs. An empty log needs no memory.
 *
 * Invariant: every slot in (base.slot, last] has an element. Except during replay, the runs cover
 * exactly these slots. */
#ifndef QBD_REPLICA_STORE_LOG_SLOT_INDEX_H
#define QBD_REPLICA_STORE_LOG_SLOT_INDEX_H

#include "replica/store/wal/wal.h"

enum slot_state { SLOT_NONE = 0, SLOT_LOST = 1, SLOT_VALUE = 2 };

struct large_value;

struct slot_info {
    /* A reference until the entry is applied. After that, the value is read from the WAL. */
    struct entry *entry;
    struct large_value *large; /* NULL if the WAL has the whole value. */
    struct wal_place place;
    uint32_t ballot;   /* During replay: an index into the group's ballots. */
    uint16_t reserved; /* The blocks that are reserved for the entry until it is applied. */
    uint8_t state;     /* enum slot_state */
    bool copied;       /* It was copied forward, and stays in memory until the copy is durable. */
};

struct slot_index {
    struct log_pos base; /* The floor. */
    uint64_t last;
    struct slot_info *slot; /* A ring. Its capacity is a power of two. */
    uint64_t cap;
    struct run *run;
    uint32_t n_runs, cap_runs;
};

static inline struct slot_info *slot_at(const struct slot_index *x, uint64_t slot)
{
    assert(slot > x->base.slot && slot <= x->last);
    return &x->slot[slot & (x->cap - 1)];
}

static inline uint64_t slot_index_length(const struct slot_index *x)
{
    return x->last - x->base.slot;
}

/* Adds empty elements up to slot `last`. */
void slot_index_extend(struct slot_index *x, uint64_t last);
/* Adds the slot after the last run's end to the runs. */
void slot_index_add_ballot(struct slot_index *x, uint64_t slot, const struct ballot *e);
/* Stores the ballot of a slot or of the base. Returns false if the runs do not cover the slot. */
bool slot_index_ballot(const struct slot_index *x, uint64_t slot, struct ballot *ret);
/* Returns the position of a slot that the runs cover, or of the base. */
struct log_pos slot_index_pos(const struct slot_index *x, uint64_t slot);

/* The caller of these functions has released the elements that they remove. */

/* Removes the slots from `slot` on, which must be above the base. */
void slot_index_cut(struct slot_index *x, uint64_t slot);
/* Removes the slots up to base->slot. If that is beyond the last slot, the log becomes empty. */
void slot_index_set_base(struct slot_index *x, const struct log_pos *base);
void slot_index_free(struct slot_index *x);

#endif
