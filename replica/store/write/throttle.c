/* SPDX-License-Identifier: Apache-2.0 */
/* See throttle.h. */
#include "replica/store/write/throttle.h"

/* Without appends, a write-back takes at most this long, and runs at least at this rate. */
#define SPREAD_NS (10 * NS_PER_S)
#define LEAST_BYTES_PER_S (UINT64_C(8) << 20)
#define TICK_NS (2 * NS_PER_MS)
/* The depth doubles when write-back lags by this much, and again whenever the lag doubles. */
#define LAG_BYTES (UINT64_C(256) << 10)
/* Each write may cost a seek, so it counts as at least this much of a piece. */
#define WRITE_MIN_BYTES (256u << 10)
/* The size of a piece adapts until it takes about this time, so that a fast drive stays busy. */
#define PIECE_NS (4 * NS_PER_MS)
#define PIECE_MAX_BYTES (8 * BACKGROUND_PIECE_BYTES)

static void on_tick(struct timer *timer)
{
    env_kick(container_of(timer, struct throttle, timer)->env);
}

static void on_turn(struct background_piece *p)
{
    struct throttle *t = container_of(p, struct throttle, piece);
    t->piece_bytes = t->piece_writes = 0;
    env_kick(t->env);
}

void throttle_begin(struct throttle *t, struct store_env *env, uint64_t total_bytes)
{
    assert(t->timer.heap_index == 0 && t->piece.state == PIECE_IDLE);
    uint32_t piece_bytes = (uint32_t)max_u64(t->piece.bytes, BACKGROUND_PIECE_BYTES);
    *t = (struct throttle){
        .env = env,
        .total_bytes = total_bytes,
        .began_ns = io_now(env->reactor),
        .timer.fn = on_tick,
        .piece = {.start = on_turn, .flow = FLOW_WRITE_BACK, .bytes = piece_bytes}};
}

void throttle_end(struct throttle *t)
{
    if (!t->env)
        return;
    timer_cancel(t->env->reactor, &t->timer);
    background_end(&t->env->background, &t->piece);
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

/* Returns the bytes that should be written by now. The rate exceeds the floor of a resync, because
 * the other steps of a checkpoint take time too. */
static uint64_t bytes_due(const struct throttle *t)
{
    uint64_t ns = minus_u64(io_iteration_now(t->env->reactor), t->began_ns);
    uint64_t rate = max_u64(LEAST_BYTES_PER_S, 2 * t->input.resync_floor_bytes_per_s);
    uint64_t by_time = max_u64(t->total_bytes * throttle_fraction(ns, SPREAD_NS) / THROTTLE_ALL,
                               ns / NS_PER_MS * (rate / 1000));
    return max_u64(due_by_room(t), by_time);
}

static bool is_due(struct throttle *t)
{
    if (!t->input.gentle || t->done_bytes < bytes_due(t))
        return true;

    if (t->timer.heap_index == 0)
        timer_set(t->env->reactor, &t->timer, io_now(t->env->reactor) + TICK_NS);
    return false;
}

/* A disk that is merely slower than the clock gets no queue, because every append would wait behind
 * it. The depth grows only if a client or a resync needs the room. */
static unsigned depth(const struct throttle *t)
{
    unsigned most = t->env->options.write_back_depth, n = 1;
    if (!t->input.gentle)
        return most;

    uint64_t lag = minus_u64(t->input.resync_waits ? bytes_due(t) : due_by_room(t), t->done_bytes);
    for (; lag >= LAG_BYTES && n < most; lag /= 2)
        n *= 2;
    return n < most ? n : most;
}

bool throttle_allows(struct throttle *t)
{
    return throttle_takes_turns(t) || is_due(t);
}

static bool is_piece_full(const struct throttle *t)
{
    return max_u64(t->piece_bytes, (uint64_t)t->piece_writes * WRITE_MIN_BYTES) >= t->piece.bytes;
}

bool throttle_allows_write(struct throttle *t, unsigned n_in_flight)
{
    /* A turn of background work allows a whole piece at full depth. */
    if (t->piece.state == PIECE_RUNNING && !is_piece_full(t) &&
        n_in_flight < t->env->options.write_back_depth)
        return true;

    if (t->piece.state == PIECE_IDLE && throttle_takes_turns(t)) {
        t->piece.is_urgent = t->input.resync_is_urgent;
        background_submit(&t->env->background, &t->piece);
    }

    /* Outside its turns, write-back keeps the ordinary pace. */
    return n_in_flight < depth(t) && is_due(t);
}

void throttle_note_write(struct throttle *t, uint32_t bytes, uint32_t data_bytes)
{
    throttle_took(t, data_bytes);
    t->piece_bytes += bytes;
    t->piece_writes++;
}

void throttle_note_idle(struct throttle *t)
{
    if (t->piece.state != PIECE_RUNNING)
        return;

    background_end(&t->env->background, &t->piece);
    uint64_t ns = io_iteration_now(t->env->reactor) - t->piece.started_ns;

    /* The next piece is adjusted so that it takes about PIECE_NS. */
    if (ns > PIECE_NS && t->piece.bytes > BACKGROUND_PIECE_BYTES)
        t->piece.bytes /= 2;
    else if (ns < PIECE_NS / 2 && is_piece_full(t) && t->piece.bytes < PIECE_MAX_BYTES)
        t->piece.bytes *= 2;
}
