/* SPDX-License-Identifier: Apache-2.0 */
/* Measures where entries spend their time in a replica. */
#ifndef QBD_REPLICA_GROUP_TRACE_H
#define QBD_REPLICA_GROUP_TRACE_H

#include "base/util/types.h"

struct replica_group;

/* The timestamps of a sampled entry, from its arrival to its acknowledgement. */
struct accept_sample {
    uint64_t slot;
    uint64_t received_ns, appended_ns;
    uint64_t submitted_ns, durable_ns, answered_ns; /* They are 0 until the entry is durable. */
};

struct accept_trace {
    struct accept_sample *sample; /* A ring of TRACE_KEPT elements, or NULL while n is 0. */
    /* The number of samples ever taken, and the index of the first that is not durable yet. */
    uint64_t n, durable;
    /* The number of completed samples, and the total time of each of their stages. */
    uint64_t finished, receive_ns, wait_ns, disk_ns, answer_ns;
};

static inline bool trace_waits(const struct accept_trace *t)
{
    return t->durable < t->n;
}

/* Call it after the acceptor has appended or refused the entry for this slot. */
void trace_accept(struct replica_group *g, uint64_t slot);
/*
 * Call it after the acknowledgements are queued. durable_ns is the time at which the store reported
 * durability.
 */
void trace_durable(struct replica_group *g, uint64_t durable_ns);

#endif
