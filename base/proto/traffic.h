/* SPDX-License-Identifier: Apache-2.0 */
/* Counts the successful requests of a volume, a front end or a disk. */
#ifndef QBD_BASE_PROTO_TRAFFIC_H
#define QBD_BASE_PROTO_TRAFFIC_H

#include "base/util/types.h"

enum traffic_counter {
    TRAFFIC_READS,
    TRAFFIC_WRITES,
    TRAFFIC_READ_BYTES,
    TRAFFIC_WRITTEN_BYTES,
    TRAFFIC_READ_US, /* The sum of the latencies. */
    TRAFFIC_WRITE_US,
    TRAFFIC_COUNTERS
};

struct traffic {
    uint64_t count[TRAFFIC_COUNTERS];
};

static inline void traffic_add(struct traffic *t, bool writes, uint64_t bytes, uint64_t took_ns)
{
    t->count[writes ? TRAFFIC_WRITES : TRAFFIC_READS]++;
    t->count[writes ? TRAFFIC_WRITTEN_BYTES : TRAFFIC_READ_BYTES] += bytes;
    t->count[writes ? TRAFFIC_WRITE_US : TRAFFIC_READ_US] += (took_ns + 500) / 1000;
}

#endif
