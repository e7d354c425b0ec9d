/* SPDX-License-Identifier: Apache-2.0 */
/* Frees the data of deleted snapshots (docs/internals/snapshots.md#reclaiming). Write-back drops
 * the versions that no view sees from every chunk that it visits. So a reclaim pass only adds
 * chunks without changes to the overlay, some for each checkpoint.
 *
 * Invariant: the checkpoint that visits a chunk also saves the pass's progress. */
#ifndef QBD_REPLICA_STORE_WRITE_RECLAIM_H
#define QBD_REPLICA_STORE_WRITE_RECLAIM_H

#include "replica/store/write/budget.h"

/* Returns true if a checkpoint would advance a pass. */
bool reclaim_is_wanted(const struct blocks *b, const struct budget *budget);
/* Advances the passes. Call it just before the groups' pages and the overlay are frozen. */
void reclaim_step(struct blocks *b, const struct budget *budget);

#endif
