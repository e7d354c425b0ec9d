/* SPDX-License-Identifier: Apache-2.0 */
/* Installs peers' versions of damaged blocks (docs/internals/store.md#errors). A repair never
 * changes the contents of a volume (ST3).
 *
 * Invariants:
 *  - A peer's block as of slot D is installed once the local applied slot has reached D, and only
 *    if D is not older than the discovery of the damage. The block is then exact, because an entry
 *    between D and `applied` that touched it would have cleared the mark.
 *  - A snapshot never changes, so a peer's version of its block needs no mark of damage.
 *  - A repaired block keeps the birth that it has at the peer. It goes through the overlay and the
 *    next checkpoint like any other block. */
#ifndef QBD_REPLICA_STORE_REPAIR_REPAIR_H
#define QBD_REPLICA_STORE_REPAIR_REPAIR_H

#include "replica/store/write/budget.h"

struct repairs {
    struct blocks *blocks;
    const struct budget *budget;
    struct list waiting;
    uint64_t repaired_blocks;
};

void repairs_init(struct repairs *r, struct blocks *blocks, const struct budget *budget);
void repairs_free(struct repairs *r);
/* Installs the waiting blocks whose slot the group has reached. */
void repairs_resume(struct repairs *r, struct group *g);
/* Ends the group's waiting repairs with -ECANCELED. */
void repairs_cancel(struct repairs *r, struct group *g);

/* These functions implement store_repair(), store_mark_divergent() and store_lose(). */
void repairs_submit(struct repairs *r, const struct store_repair *request);
bool repairs_mark_divergent(struct repairs *r, uint64_t group, uint64_t block, uint32_t crc);
bool repairs_lose(struct repairs *r, uint64_t group, uint64_t block, uint64_t blocks_slot);

#endif
