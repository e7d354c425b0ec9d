/* SPDX-License-Identifier: Apache-2.0 */
/* The budget decides who may use the free blocks (docs/internals/store.md#space). It does no I/O.
 *
 * Every accepted entry, every block in the overlay and every resync request has reserved the blocks
 * that it takes in the worst case, without a look at the map. The remaining free blocks are
 * "unreserved". The last of them form the reserve, and each kind of request stops at its own level:
 *
 *     8/8 of the reserve   Credits end here, and so do resyncs and large writes.
 *     6/8                  Other writes wait. Front ends with old credits can get here.
 *     5/8                  Emergency credits end here.
 *     3/8                  Writes that a new ballot has recovered wait. So do TRIM and ZERO of a
 *                          part of a stale chunk, in a clone or beside snapshots, because they may
 *                          take pages of the map for good.
 *     2/8                  Writes with ENTRY_FROM_RESERVE, repairs and resyncs in place wait.
 *     1/8                  TRIM, ZERO, the writes of the catalog, and new snapshots and pins wait.
 *     0                    Reclaiming, other changes of a table and a resync that only frees
 *                          blocks wait.
 *
 * Overwrites and trims return their reservations with the next checkpoint header. A full disk
 * therefore always has room for them again.
 *
 * Invariant: the reservations never exceed the free blocks, so write-back can always finish
 * (N6). */
#ifndef QBD_REPLICA_STORE_WRITE_BUDGET_H
#define QBD_REPLICA_STORE_WRITE_BUDGET_H

#include "replica/store/read/blocks.h"

enum budget_level {
    RESERVE_FREEING = 0,
    RESERVE_TRIM = 1,
    RESERVE_OVERWRITE = 2,
    RESERVE_LASTING = 3, /* Only the catalog takes blocks below this level for good. */
    RESERVE_EMERGENCY = 5,
    RESERVE_WRITE = 6,
    RESERVE_CREDIT = 8,
};

struct budget {
    /* Set by the owner. The other fields start at zero. */
    struct store_env *env;
    const struct extents *extents;
    const struct overlay *overlay;
    const struct groups *groups;
    const struct map *map;
    const struct large *large;

    uint32_t n_streams;       /* The groups whose front ends may be spending credits. */
    uint64_t resync_reserved; /* In blocks. The resync module maintains it. */
    /* The groups that were written to in the current second, and only in the second before it. */
    uint64_t second;
    uint32_t n_writers, n_earlier_writers;
    uint64_t slabs_wanted_until_ns; /* Large writes have arrived recently. */
    uint64_t trims_futile_until_ns; /* Trims have recently failed to make room. */
};

/* Returns the sum of all reservations, in blocks. */
uint64_t budget_reserved(const struct budget *b);
/* Returns the size of the reserve, in blocks. */
uint64_t budget_reserve(const struct budget *b);
/* Returns the unreserved blocks above the level. */
uint64_t budget_spare(const struct budget *b, enum budget_level level);
/* Returns the argument for extents_adjust(). */
int64_t budget_surplus(const struct budget *b);
/* Returns true if large writes have arrived recently. */
bool budget_wants_slabs(const struct budget *b);

/* Returns the blocks that an entry reserves until it is applied. `g` may be NULL. */
uint32_t budget_charge(const struct group *g, const struct entry *e);
/* Returns for how many of the n entries, counted from the first, there is space. */
uint32_t budget_admits(const struct budget *b, struct entry *const *e, uint32_t n);
/* Returns true if there is space for a write that a new ballot has recovered. */
bool budget_admits_recovered(const struct budget *b, const struct entry *e);
/* Records that the group has appended a WRITE. */
void budget_note_write(struct budget *b, struct group *g);
/* Records that a large write wants slabs. Returns true if there is space for them. */
bool budget_ask_for_slabs(struct budget *b, const struct entry *e);

/* Fills in the group's credits, except slot_limit. */
void budget_credits(struct budget *b, const struct group *g, struct credits *ret);
/* Returns true if waiting will bring space: the store can grow, or a checkpoint may free enough. */
bool budget_expects_space(const struct budget *b);
/* Returns true if the store cannot grow, and some group's credit is below the largest write. */
bool budget_is_low(const struct budget *b);
/* Returns true if the region table has too few free rows for further credits. */
bool budget_is_out_of_rows(const struct budget *b);
/* Returns true if n more regions leave enough rows for the entries that were given credit. */
bool budget_has_rows(const struct budget *b, uint64_t n);

/* Returns true if a checkpoint should start, to return reserved or trimmed blocks. */
bool budget_wants_checkpoint(const struct budget *b);
/* Call it when a checkpoint header is durable, before overlay_end_frozen(). */
void budget_on_checkpoint(struct budget *b);

#endif
