/* SPDX-License-Identifier: Apache-2.0 */
/* See limiter.h. Each bucket is kept as the time at which it will be full again. */
#include "nbdserver/volume/common/limiter.h"

/*
 * A turn begins when the allowance of this time has accumulated, and it lasts as long. So a high
 * limit does not pause and resume a connection for every request.
 */
#define TURN_NS (2 * NS_PER_MS)

static uint64_t paid_ns(const struct limiter *t)
{
    return max_u64(t->requests_paid_ns, t->bytes_paid_ns);
}

/* Returns the time at which both buckets hold the allowance of a turn. */
static uint64_t next_turn_ns(const struct limiter *t)
{
    return max_u64(paid_ns(t) + TURN_NS, t->burst_ns) - t->burst_ns;
}

static void set_timer(struct limiter *t)
{
    if (!list_empty(&t->waiters))
        timer_set(t->reactor, &t->timer, max_u64(next_turn_ns(t), io_now(t->reactor)));
}

static void on_timer(struct timer *timer)
{
    struct limiter *t = container_of(timer, struct limiter, timer);
    uint64_t now = io_now(t->reactor);
    while (!list_empty(&t->waiters) && next_turn_ns(t) <= now) {
        struct limiter_waiter *w = container_of(t->waiters.next, struct limiter_waiter, link);
        limiter_cancel(w);
        w->turn_until_ns = now + TURN_NS;
        w->on_turn(w);
    }

    set_timer(t);
}

void limiter_init(struct limiter *t, struct reactor *r)
{
    *t = (struct limiter){.reactor = r, .timer.fn = on_timer};
    list_init(&t->waiters);
}

void limiter_set(struct limiter *t, struct rate_limit limit, uint64_t burst_ns)
{
    assert(burst_ns >= TURN_NS);

    if (limit.iops != t->limit.iops)
        t->requests_paid_ns = 0;
    if (limit.kib_per_s != t->limit.kib_per_s)
        t->bytes_paid_ns = 0;

    t->limit = limit;
    t->burst_ns = burst_ns;
    set_timer(t);
}

bool limiter_has_debt(const struct limiter *t)
{
    return paid_ns(t) > io_iteration_now(t->reactor) + t->burst_ns;
}

bool limiter_allows(const struct limiter *t, const struct limiter_waiter *w)
{
    bool has_turn = list_empty(&t->waiters) || io_iteration_now(t->reactor) < w->turn_until_ns;
    return has_turn && !limiter_has_debt(t);
}

/* Takes an amount from a bucket whose rate is per_s. A rate of 0 means that there is no limit. */
static void charge(uint64_t *paid, uint64_t now, uint32_t amount, uint64_t per_s)
{
    if (per_s > 0)
        *paid = max_u64(*paid, now) + (amount * NS_PER_S + per_s - 1) / per_s;
}

void limiter_charge(struct limiter *t, struct limiter_cost cost)
{
    uint64_t now = io_iteration_now(t->reactor);
    charge(&t->requests_paid_ns, now, cost.requests, t->limit.iops);
    charge(&t->bytes_paid_ns, now, cost.bytes, (uint64_t)t->limit.kib_per_s << 10);
}

void limiter_wait(struct limiter *t, struct limiter_waiter *w,
                  void (*on_turn)(struct limiter_waiter *w))
{
    assert(!w->limiter);
    if (list_empty(&t->waiters))
        t->waiting_since_ns = io_now(t->reactor);

    *w = (struct limiter_waiter){.limiter = t, .on_turn = on_turn};
    list_push_back(&t->waiters, &w->link);
    set_timer(t);
}

void limiter_cancel(struct limiter_waiter *w)
{
    struct limiter *t = w->limiter;
    if (!t)
        return;

    w->limiter = NULL;
    list_remove(&w->link);
    if (!list_empty(&t->waiters))
        return;

    t->waited_ns += io_now(t->reactor) - t->waiting_since_ns;
    timer_cancel(t->reactor, &t->timer);
}

uint64_t limiter_waited_ns(const struct limiter *t)
{
    return t->waited_ns + (list_empty(&t->waiters) ? 0 : io_now(t->reactor) - t->waiting_since_ns);
}
