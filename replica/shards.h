/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Presents the shards of a replica as a single replica
 * (docs/internals/threads.md#3-the-replicas-shards). This module starts and stops the shards.
 *
 * Invariants:
 * - A shard is accessed only in the loop of its own reactor. A call to another shard travels as a
 *   message and returns as a message. Several shards may share a reactor.
 * - Only the first shard listens, writes the superblock, and answers requests that concern all
 *   shards.
 * - A group exists only in the shard that shard_of_group() names.
 */
#ifndef QBD_REPLICA_SHARDS_H
#define QBD_REPLICA_SHARDS_H

#include "replica/replica.h"

/*
 * Initializes `sh` for n shards. Call it before any shard is opened. With n == 1, the replica
 * behaves exactly as it does without this module. cb->on_ready is called once for all shards, in
 * the first shard's loop. cb->on_fatal is called in the loop of the shard that failed.
 */
void shards_init(struct shards *sh, unsigned n, const struct replica_callbacks *cb);
/*
 * Opens the shard o->devices.shard with replica_open(). Call it in the thread of reactor r while no
 * loop runs. Open shard 0 first, on the first reactor of the process. Returns 0 or -errno.
 */
MUST_USE int shards_open_one(struct shards *sh, struct reactor *r, const struct replica_options *o);
/* Calls replica_close() on all shards, and then `done`. Call it in the first shard's loop. */
void shards_close(struct shards *sh, void (*done)(void *user), void *user);
/*
 * Calls replica_free() on all shards, after shards_close() and the reactors' last iterations.
 * Returns false and frees nothing if a call or a connection is still in transit between shards.
 */
bool shards_free(struct shards *sh);

/* Reports that the shard's recovery has ended (err 0) or failed (-errno). `why` is copied. */
void shards_recovered(struct replica *r, int err, const char *why);

#endif
