/* SPDX-License-Identifier: Apache-2.0 */
/* What shards.c and replica/shards_admin.c share. */
#ifndef QBD_REPLICA_SHARDS_INTERNAL_H
#define QBD_REPLICA_SHARDS_INTERNAL_H

#include <jansson.h>

#include "replica/shards.h"

/* In the first's loop. Where the shard is on the first's reactor, there() is called at once, and so
 * is back(). */
void shard_call(struct shards *sh, struct shard_call *c, unsigned shard,
                void (*there)(struct shard_call *), void (*back)(struct shard_call *));
/* In c->to's loop. */
void shard_return(struct shard_call *c);

bool shards_have(struct shards *sh, uint64_t group);

/* replica/status_merge.c: the status of the replica from those of its shards; NULL: that one did
 * not come. The first's is there. The caller's reference. */
json_t *status_join(json_t *const *part, unsigned n);

#endif
