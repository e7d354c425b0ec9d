/* SPDX-License-Identifier: Apache-2.0 */
/* The operator's bounds for the rate of a shard's resyncs. */
#ifndef QBD_REPLICA_SHARD_PACE_H
#define QBD_REPLICA_SHARD_PACE_H

#include "replica/store/store.h"

struct pace {
    uint64_t floor, ceiling; /* In bytes per second. */
    /* The bytes that may be requested now. It is negative if bytes were requested in advance. */
    int64_t allowance;
    uint64_t at_ns;
    uint64_t gentle_until_ns;
};

/* Divides the disk's bounds among its shards. A bound of 0 selects the default. */
void pace_init(struct pace *p, uint64_t floor, uint64_t ceiling, unsigned n_shards,
               uint64_t now_ns);
/* Makes requests few and small until until_ns. That helps client traffic which no share of a fair
 * queue protects. */
void pace_give_way(struct pace *p, uint64_t until_ns);
bool pace_is_gentle(const struct pace *p, uint64_t now_ns);
/* Returns true if the ceiling allows a request now. pace_take() then charges its bytes. */
bool pace_allows(struct pace *p, uint64_t now_ns);
void pace_take(struct pace *p, uint64_t bytes);
/* Returns bytes that were taken for a request, but that its reply did not need. */
void pace_refund(struct pace *p, uint64_t bytes);
/* Returns the time at which pace_allows() becomes true. */
uint64_t pace_next(const struct pace *p, uint64_t now_ns);

#endif
