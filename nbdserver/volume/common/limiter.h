/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The token buckets that enforce a volume's limits on IOPS and bandwidth, and the queue of the
 * connections that wait for them (docs/internals/throttling.md).
 *
 * Invariants:
 * - A request passes when the earlier requests are paid for, apart from the burst. Its own cost
 *   does not matter, so a request that is larger than the bucket passes too.
 * - In any interval, the requests that pass cost at most the interval, the burst and one request.
 * - Waiters get their turns in order, and only a waiter whose turn it is may pass the others.
 */
#ifndef QBD_NBDSERVER_VOLUME_COMMON_LIMITER_H
#define QBD_NBDSERVER_VOLUME_COMMON_LIMITER_H

#include "base/proto/membership.h"
#include "base/io/io.h"

/* An idle volume may use the allowance of this time at once. */
#define LIMITER_BURST_NS (100 * NS_PER_MS)

struct limiter_cost {
    uint32_t requests;
    uint32_t bytes;
};

struct limiter {
    struct rate_limit limit;
    /* The remaining fields are private. */
    struct reactor *reactor;
    uint64_t burst_ns;
    /* The times at which the limits will have paid for all requests that have passed. */
    uint64_t requests_paid_ns, bytes_paid_ns;
    struct list waiters;
    struct timer timer;
    uint64_t waiting_since_ns, waited_ns;
};

/* A connection's place in the queue. It begins as all zeroes. */
struct limiter_waiter {
    struct limiter *limiter; /* NULL unless it waits. */
    /* The remaining fields are private. */
    struct list link;
    void (*on_turn)(struct limiter_waiter *w);
    uint64_t turn_until_ns;
};

/* The limiter begins without a limit. It may be freed whenever it has no waiters. */
void limiter_init(struct limiter *t, struct reactor *r);
/* A new limit applies at once, and forgets the debt of earlier requests. */
void limiter_set(struct limiter *t, struct rate_limit limit, uint64_t burst_ns);

/* Accepts NULL, which has no limit. */
static inline bool limiter_has_limit(const struct limiter *t)
{
    return t && (t->limit.iops || t->limit.kib_per_s);
}

/* Returns true if a request of this waiter may pass now. The caller must then charge it. */
bool limiter_allows(const struct limiter *t, const struct limiter_waiter *w);
void limiter_charge(struct limiter *t, struct limiter_cost cost);
/* Queues the waiter. A timer later removes it and calls on_turn, which may charge one request. */
void limiter_wait(struct limiter *t, struct limiter_waiter *w,
                  void (*on_turn)(struct limiter_waiter *w));
/* Removes the waiter from the queue, if it waits. */
void limiter_cancel(struct limiter_waiter *w);

/* Returns true if a request would have to wait. Freeing the limiter would then forgive a debt. */
bool limiter_has_debt(const struct limiter *t);
/* Returns the total time during which the queue was not empty. */
uint64_t limiter_waited_ns(const struct limiter *t);

#endif
