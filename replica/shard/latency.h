/* SPDX-License-Identifier: Apache-2.0 */
/* The latency of the local WAL. */
#ifndef QBD_REPLICA_SHARD_LATENCY_H
#define QBD_REPLICA_SHARD_LATENCY_H

#include "base/util/types.h"

struct replica;

struct latency {
    uint64_t ns, quiet_ns; /* The write time of a batch: now, and while the WAL is nearly idle. */
    uint64_t queue_ns;     /* How long the newest entry has waited before the store. */
    uint64_t batches, risen_ns;
};

/*
 * Returns the current write time of a WAL batch in nanoseconds, plus the wait before it, and
 * updates r->latency.quiet_ns. While there are no clients, it returns quiet_ns.
 */
uint64_t latency_now(struct replica *r);
/* Like latency_now(), but returns 0 while there are no clients. */
uint64_t latency_of_clients(struct replica *r);

#endif
