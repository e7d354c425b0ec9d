/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The checkers are independent of the code under test. They watch what processes send and write,
 * read the disks with their own reader, and keep a model of the chosen entries. They check the
 * invariants in docs/internals/consistency.md, for every group and every shard:
 *
 * - A name (slot, e) has one value, which e's proposer proposed first. A slot has one chosen value,
 *   and every replica commits, applies or resyncs only that value.
 * - The state behind an answer is durable. This applies to Promise, Opened, Accepted, BeatAck,
 *   Created, and a client's success.
 * - A replica stops voting within STORAGE_NOTICED_NS after its storage has gone.
 * - Promises never regress, even in a crash. A replica whose files show a loss of durable state
 *   never votes again.
 * - Quorums follow the memberships in the chosen log. A session begins with a quorum's promises,
 *   and a chosen entry has a quorum's acknowledgements. New voters are proposed only when they have
 *   all data.
 * - A disk answers under its own identity, and counts only while its durable state says that it is
 *   complete. A source serves data only as of a position that it has applied.
 * - No front end can read under its lease once another session has begun.
 * - Every block that a replica serves or stores has the checksum that a front end gave it, as of
 *   the replica's applied slot.
 * - WAL space is reused only after a durable checkpoint header has released it. Only the blocks of
 *   committed entries reach the extents.
 * - Every durable checkpoint header has the births of the chosen log, and its bitmap has exactly
 *   the blocks that its map uses. No space that a checkpoint header or the log refers to is reused
 *   or returned to the host.
 * - A slot is assigned only within a quorum's credits. No replica refuses an entry that has a slot
 *   for lack of space.
 * - A replica with undamaged disks reports no damaged block, and its scrub finds nothing.
 * - No scrub finds that replicas differ at equal slots, because nothing makes them differ under
 *   good checksums.
 * - No replica reports that committed logs contradict each other.
 * - The further groups of a volume have its holders in the lead group's order, and repeat only
 * what the lead group has chosen. Each snapshot is one cut through all groups.
 * - A group with a witness may lose any one disk.
 * - No disk gives up the last readable copy of a block that a volume or a snapshot needs.
 * - Memory stays within its stated bounds.
 * - The structs of the store and of the front end keep their invariants (tests/sim/invariants/).
 *
 * The checkers do not change a run, except that they add the moments at which memory is sampled.
 * The first violation goes to cluster_fail().
 */
#ifndef QBD_TESTS_SIM_CHECKS_CHECKS_H
#define QBD_TESTS_SIM_CHECKS_CHECKS_H

#include "tests/sim/cluster.h"

struct checks;

/* Call it before the first proposal. The memory is dropped with the run. */
struct checks *checks_new(struct cluster *c);
/* Nothing is watched or sampled any more. */
void checks_end(struct checks *ck);

/* Checks that the writes of a successful request, which arrived at began_ns, are chosen. */
void checks_answered(struct checks *ck, const struct export_request *q, uint64_t began_ns);
/* Call this before damaging a replica's disk. The replica may then lose durable state, but its
 * messages must still be true. */
void checks_damage(struct checks *ck, unsigned node);
/* This replica has lost durable state, and its files show it. From now on it may send nothing but a
 * refusal. `how` is kept by reference. */
void checks_state_lost(struct checks *ck, unsigned node, const char *how);
/* Returns true if checks_damage() was called for the replica's current disk. */
bool checks_is_damaged(struct checks *ck, unsigned node);
/* Returns the commit slot that the replica's disk has durably recorded. */
uint64_t checks_durable_commit(struct checks *ck, unsigned node);
/* Returns true if an undamaged disk has no durable record of a member of the group. */
bool checks_lacks_group(struct checks *ck, const struct machine *n, uint64_t group);
/* Returns true if the disk has durably dropped its member and freed all of its space. */
bool checks_member_is_gone(struct checks *ck, unsigned node);
/* The machine's new disk is an older image of some disk. It counts as damaged. */
void checks_restored(struct checks *ck, unsigned node);
/* A holder reports that these voters are in force. A majority of them must know that durably.
 */
void checks_voters_know(struct checks *ck, uint64_t group, const struct membership *m);
/* Verifies the maps, bitmaps and checksums on all disks. Call it at the end of a run. */
void checks_audit(struct checks *ck);

/* Returns the model of all volumes (model.h). */
struct models *checks_models(struct checks *ck);

#endif
