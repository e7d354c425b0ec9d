/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Remembers the blocks that this replica could not deliver to a front end, until they are readable
 * again. The status is an error if all voters list the same block (docs/reference/health.md).
 */
#ifndef QBD_REPLICA_SCRUB_FAILED_READS_H
#define QBD_REPLICA_SCRUB_FAILED_READS_H

#include <jansson.h>
#include <stdint.h>

struct replica_group;

/* `view` is the slot of a snapshot, or 0 for the volume itself. */
void failed_reads_add(struct replica_group *g, uint64_t view, uint64_t block);
/* Schedules another read of all listed blocks, because they may have been repaired. */
void failed_reads_retry(struct replica_group *g);
/* Returns an array of {offset, [snapshot]}. The caller owns the reference. */
json_t *failed_reads_json(const struct replica_group *g);
/* Call it when the group is no longer live, or the replica closes. */
void failed_reads_stop(struct replica_group *g);

#endif
