/* SPDX-License-Identifier: Apache-2.0 */
/* A verification reads all data of one copy from its disk, with the snapshots, and repairs it from
 * voters and former members. Its result is the evidence that a manager needs before it drops a
 * former member (docs/internals/verification.md). */
#ifndef QBD_REPLICA_SCRUB_VERIFY_H
#define QBD_REPLICA_SCRUB_VERIFY_H

#include "replica/group/group.h"

/* The shard frees r->verifier, and each group frees its `verification`. */
void verify_init(struct replica *r);
/* Call it for each group when the shard closes, and when the group is dropped or quarantined. */
void verify_stop(struct replica_group *g);
void verify_close(struct replica *r);
void verify_free(struct replica *r);

/* Starts the verification unless it has this id already, and returns its state in *ret. Returns
 * false if the member is no complete copy, or has not reached the position of the request. */
MUST_USE bool verify_order(struct replica_group *g, const struct verify_request *order,
                           struct verify_reply *ret);
/* Call it when any read finds a damaged block. A verification then reads its region again. */
void verify_note_damage(struct replica_group *g, uint64_t block);
/* If the member lacks blocks, it verifies its data now, and repeats that until it has them. */
void verify_if_lacking(struct replica_group *g);

#endif
