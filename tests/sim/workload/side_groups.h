/* SPDX-License-Identifier: Apache-2.0 */
/* Side groups share a replica's store with the volume. In some runs, each replica has a client that
 * creates a group with that replica as its only voter, writes to it, reads it, drops it, and begins
 * again with the same id. The client speaks the wire protocol itself.
 *
 * Unless the replica's disk was damaged, these rules must hold across all crashes:
 *  - A group whose DROP was answered does not come back.
 *  - A new group has nothing of its predecessor: no promise, no entry and no data.
 *  - A group keeps its acknowledged entries, and its blocks read as they were written.
 * At the end of a run, all pages, rows and blocks of the dropped groups must be free. */
#ifndef QBD_TESTS_SIM_WORKLOAD_SIDE_GROUPS_H
#define QBD_TESTS_SIM_WORKLOAD_SIDE_GROUPS_H

#include "tests/sim/trial.h"

#define SIDE_GROUP (SIM_GROUP + 14) /* With two shards, it is in the volume's shard. */

void side_groups_start(struct trial *r);
/* Drops the groups a last time, and fails the run if their space does not return. */
void side_groups_finish(struct trial *r);
void side_groups_free(struct trial *r);

#endif
