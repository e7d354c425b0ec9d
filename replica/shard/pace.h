/* SPDX-License-Identifier: Apache-2.0 */
/* The rate limit that all resyncs of a shard share. */
#ifndef QBD_REPLICA_SHARD_PACE_H
#define QBD_REPLICA_SHARD_PACE_H

#include "replica/store/store.h"

struct pace {
    uint64_t floor, ceiling, rate; /* In bytes per second. */
    /* The bytes that may be requested now. It is negative if bytes were requested in advance. */
    int64_t allowance;
    uint64_t at_ns, adjusted_ns;
    /* Until this time, clients count as active here or at a source, or a catch-up waits. */
    uint64_t gentle_until_ns;
    bool gentle; /* The mode at the last adjustment. */
    bool busy;   /* A WAL was found to be slow since the last adjustment. */
};

void pace_init(struct pace *p, uint64_t floor, uint64_t ceiling, uint64_t now_ns);
/* Divides the floor and the ceiling among n shards that resync to the same disk. */
void pace_share(struct pace *p, unsigned n);
/*
 * Records the current and the quiet latency of the local WAL or a source's WAL. An `ns` of 0 means
 * that no client is active there.
 */
void pace_observe(struct pace *p, uint64_t ns, uint64_t quiet_ns, uint64_t now_ns);
/* Throttles until until_ns as if clients were active, because other traffic needs the network. */
void pace_give_way(struct pace *p, uint64_t until_ns);
/* Returns true while clients are active. Requests must then be few and small. */
bool pace_is_gentle(const struct pace *p, uint64_t now_ns);
/* Returns the current rate in bytes per second. */
uint64_t pace_rate(struct pace *p, uint64_t now_ns);
/* Returns true if a request may be sent now. pace_take() then charges its bytes. */
bool pace_allows(struct pace *p, uint64_t now_ns);
void pace_take(struct pace *p, uint64_t bytes);
/* Returns bytes that were taken for a request, but that its reply did not need. */
void pace_refund(struct pace *p, uint64_t bytes);
/* Returns the time at which pace_allows() becomes true. */
uint64_t pace_next(const struct pace *p, uint64_t now_ns);

#endif
