/* SPDX-License-Identifier: Apache-2.0 */
/* See throttle.h. */
#include "replica/store/write/throttle.h"

/* Without appends, a write-back takes at most this long, and runs at least at this rate. */
#define SPREAD_NS (10 * NS_PER_S)
#define LEAST_BYTES_PER_S (UINT64_C(8) << 20)
#define TICK_NS (2 * NS_PER_MS)
/* The depth doubles when write-back lags by this much, and again whenever the lag doubles. */
#define LAG_BYTES (UINT64_C(256) << 10)

static void on_tick(struct timer *timer)
{
    env_kick(container_of(timer, struct throttle, timer)->env);
}

void throttle_begin(struct throttle *t, struct store_env *env, uint64_t total_bytes)
{
    assert(t->timer.heap_index == 0);
    *t = (struct throttle){.env = env,
                           .total_bytes = total_bytes,
                           .began_ns = io_now(env->reactor),
                           .timer.fn = on_tick};
}

void throttle_end(struct throttle *t)
{
    if (t->env)
        timer_cancel(t->env->reactor, &t->timer);
}

/* Write-back aims to end when 15/16 of the room are used. */
uint32_t throttle_fraction(uint64_t used, uint64_t room)
{
    room -= room / 16;
    return used >= room ? THROTTLE_ALL : (uint32_t)(used * THROTTLE_ALL / room);
}

static uint64_t due_by_room(const struct throttle *t)
{
    return t->total_bytes * t->input.room_used / THROTTLE_ALL;
}

/* Blocks from a resync are written twice as fast as they arrive, so that it finds room. */
static uint64_t due(const struct throttle *t)
{
    uint64_t ns = minus_u64(io_iteration_now(t->env->reactor), t->began_ns);
    uint64_t rate = LEAST_BYTES_PER_S + 2 * t->input.resync_bytes_per_s;
    uint64_t by_time = max_u64(t->total_bytes * throttle_fraction(ns, SPREAD_NS) / THROTTLE_ALL,
                               ns / NS_PER_MS * (rate / 1000));
    return max_u64(due_by_room(t), by_time);
}

bool throttle_allows(struct throttle *t)
{
    if (!t->input.gentle || t->done_bytes < due(t))
        return true;
    if (t->timer.heap_index == 0)
        timer_set(t->env->reactor, &t->timer, io_now(t->env->reactor) + TICK_NS);
    return false;
}

/* A disk that is merely slower than the clock gets no queue, because every append would wait behind
 * it. The depth grows only if a client or a resync needs the room. */
unsigned throttle_depth(const struct throttle *t)
{
    unsigned most = t->env->options.write_back_depth, n = 1;
    if (!t->input.gentle)
        return most;
    uint64_t lag = minus_u64(t->input.resync_waits ? due(t) : due_by_room(t), t->done_bytes);
    for (; lag >= LAG_BYTES && n < most; lag /= 2)
        n *= 2;
    return n < most ? n : most;
}
