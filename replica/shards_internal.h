/* SPDX-License-Identifier: Apache-2.0 */
/* The declarations that shards.c, shards_admin.c and status_merge.c share. */
#ifndef QBD_REPLICA_SHARDS_INTERNAL_H
#define QBD_REPLICA_SHARDS_INTERNAL_H

#include <jansson.h>

#include "replica/shards.h"

/*
 * Runs there() in the loop of `shard`, and later back() in the first shard's loop. Call it in the
 * first shard's loop. If both shards share a reactor, the callbacks are called directly.
 */
void shard_call(struct shards *sh, struct reactor_call *c, unsigned shard, reactor_call_fn *there,
                reactor_call_fn *back);

/*
 * Merges the statuses of n shards into the replica's status. part[i] is NULL if shard i did not
 * reply; part[0] must not be NULL. The caller owns the returned reference.
 */
json_t *status_join(json_t *const *part, unsigned n);

#endif
