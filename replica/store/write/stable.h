/* SPDX-License-Identifier: Apache-2.0 */
/* Frees the stable blocks of a witness (T4 in docs/internals/witness.md), and the stable temporary
 * fragments of a coded group. Write-back erases each chunk that it visits if all its births are
 * stable. A reclaim pass makes it visit all chunks.
 *
 * Invariant: a checkpoint header that lacks a chunk or a stale mark has the stable slot that
 * allowed this. */
#ifndef QBD_REPLICA_STORE_WRITE_STABLE_H
#define QBD_REPLICA_STORE_WRITE_STABLE_H

#include "replica/store/write/budget.h"

/* Returns true if the member has regions whose blocks it keeps only until they are stable. */
bool stable_has_regions(const struct map *map, const struct group *g);
/* Raises the group's stable slot, but not above its applied slot. */
void stable_raise(struct blocks *b, const struct budget *budget, struct group *g, uint64_t slot);
/* Call it just before the reclaim step of a checkpoint, which then freezes the group's page. */
void stable_begin_checkpoint(struct blocks *b, struct group *g);
/* Frees the rows of such regions that are empty. Call it when the frozen overlay is empty. */
void stable_end_checkpoint(struct blocks *b, const struct group *g);

#endif
