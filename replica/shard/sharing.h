/* SPDX-License-Identifier: Apache-2.0 */
/* Decides how much work the front ends may have in the store (F11 in docs/internals/load.md).
 *
 * The store and the disk serve their requests in order of arrival. While volumes share the shard,
 * most of their work must therefore wait in a fair queue before the store. */
#ifndef QBD_REPLICA_SHARD_SHARING_H
#define QBD_REPLICA_SHARD_SHARING_H

#include "base/io/fair_queue.h"

struct replica;

struct sharing {
    uint64_t last_flow, last_ns; /* The newest request. */
    uint64_t shared_until_ns;
};

/* Call it for each request of a front end, with the request's flow in the fair queues. */
void sharing_note(struct replica *r, uint64_t flow);
/* Returns true unless one flow has had the shard to itself for a second. */
bool sharing_is_shared(const struct replica *r, const struct fair_queue *q);
/* Returns true if another flow than this one has made a request in the last five seconds. */
bool sharing_has_neighbor(const struct replica *r, uint64_t flow);
/* Returns the most bytes that the work from `q` may have in the store of a shared shard. */
uint64_t sharing_limit_bytes(const struct replica *r, const struct fair_queue *q);

#endif
