/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Backpressure for connections that do not read their replies. A client that requests much and
 * reads nothing, or that died silently, must not use up the memory of other clients.
 *
 * Invariants:
 * - A connection's reply backlog is its unsent replies plus the blocks that are being read for it.
 * - Reading stops while a connection's backlog exceeds its share.
 * - A monitored connection that reads nothing for REPLY_TIMEOUT_NS is closed.
 * - Small backlogs are ignored while there is enough memory. When memory is short, they are
 *   monitored too, because many small backlogs add up. So is a connection that stalls in the middle
 *   of sending an entry.
 */
#include "replica/replica_internal.h"

#include "base/util/mark.h"

/* A smaller backlog is monitored only when memory is short. */
#define REPLY_BACKLOG_HIGH_WATERMARK (UINT64_C(8) << 20)
/* A smaller backlog is ignored even when memory is short. */
#define REPLY_BACKLOG_LOW_WATERMARK (UINT64_C(64) << 10)
#define REPLY_TIMEOUT_NS (30 * NS_PER_S)
#define REPLY_CHECK_NS (100 * NS_PER_MS)

static uint64_t reply_backlog_bytes(const struct connection *s)
{
    return s->reading_bytes + (s->peer.conn ? conn_unsent(s->peer.conn) : 0);
}

/* Returns the bytes sent so far. The result can decrease, because TLS adds to the unsent bytes. */
static int64_t taken(const struct connection *s)
{
    return (int64_t)(s->peer.conn->queued_bytes - conn_unsent(s->peer.conn));
}

/*
 * This becomes true before the store delays writes for lack of memory (store_has_room), and long
 * before reads fail to get a buffer.
 */
static bool memory_is_short(const struct replica *r)
{
    const struct arena *a = r->reactor->arena;
    return arena_used_bytes(a) > arena_limit_bytes(a) / 4 * 3;
}

/*
 * Returns the backlog limit of one connection. It is a quarter of all buffer memory, but only the
 * high watermark while all backlogs together use more than half.
 */
static uint64_t share(const struct replica *r)
{
    uint64_t all = 0, limit = arena_limit_bytes(r->reactor->arena);
    list_for_each(l, &r->reply_backlog)
        all += reply_backlog_bytes(container_of(l, struct connection, reply_backlog));
    return all > limit / 2 ? REPLY_BACKLOG_HIGH_WATERMARK : limit / 4;
}

static void pause_when_slow(struct connection *s, uint64_t most)
{
    s->slow = reply_backlog_bytes(s) > (s->leaving ? REPLY_BACKLOG_LOW_WATERMARK : most);
    MARK_IF(s->slow, "answers: a connection is not read from, its reply backlog is too large");
    connection_pause(s);
}

static void look_soon(struct replica *r)
{
    if (!r->reply_budget_timer.heap_index)
        timer_set(r->reactor, &r->reply_budget_timer, io_now(r->reactor) + REPLY_CHECK_NS);
}

static void watch(struct connection *s)
{
    if (!list_empty(&s->reply_backlog))
        return;
    list_push_back(&s->replica->reply_backlog, &s->reply_backlog);
    s->taken_bytes = taken(s);
    s->took_ns = s->brought_ns = io_now(s->replica->reactor);
    look_soon(s->replica);
}

void reply_budget_check(struct connection *s)
{
    struct replica *r = s->replica;
    s->brought_ns = io_iteration_now(r->reactor);
    if (memory_is_short(r))
        look_soon(r);
    if (reply_backlog_bytes(s) <= REPLY_BACKLOG_HIGH_WATERMARK || !s->peer.conn)
        return;
    watch(s);
    pause_when_slow(s, share(r));
}

bool reply_budget_delays_move(struct connection *s)
{
    s->leaving = reply_backlog_bytes(s) > REPLY_BACKLOG_LOW_WATERMARK;
    if (!s->leaving)
        return false;
    MARK("answers: a connection takes them before it goes to another shard");
    watch(s);
    pause_when_slow(s, REPLY_BACKLOG_LOW_WATERMARK);
    return true;
}

/*
 * Returns false if the connection has read no reply for too long. Waiting for a local disk read
 * does not count against it.
 */
static bool moves(struct connection *s, uint64_t now)
{
    int64_t bytes = taken(s);
    if (bytes > s->taken_bytes || conn_unsent(s->peer.conn) == 0) {
        s->taken_bytes = bytes;
        s->took_ns = now;
    }
    return now - s->took_ns < REPLY_TIMEOUT_NS;
}

/* Like moves(), but for receiving an entry's payload, whose buffer is allocated in advance. */
static bool brings(struct connection *s, uint64_t now)
{
    if (!wire_peer_awaits_payload(&s->peer))
        s->brought_ns = now;
    return now - s->brought_ns < REPLY_TIMEOUT_NS;
}

static void watch_many(struct replica *r)
{
    list_for_each(l, &r->connections) {
        struct connection *s = container_of(l, struct connection, link);
        if (reply_backlog_bytes(s) > REPLY_BACKLOG_LOW_WATERMARK ||
            wire_peer_awaits_payload(&s->peer))
            watch(s);
    }
}

/* Returns the reason to close the connection, or NULL. */
static const char *had_its_time(struct connection *s, uint64_t now, bool is_short)
{
    bool goes_on = brings(s, now);
    if (!moves(s, now))
        return "has not read any reply";
    return is_short && !goes_on ? "has not continued a partly sent entry" : NULL;
}

static void on_timer(struct timer *t)
{
    struct replica *r = container_of(t, struct replica, reply_budget_timer);
    uint64_t now = io_now(r->reactor);
    bool is_short = memory_is_short(r);
    if (is_short)
        watch_many(r);
    uint64_t most = share(r);
    list_for_each_safe(l, &r->reply_backlog) {
        struct connection *s = container_of(l, struct connection, reply_backlog);
        const char *why = had_its_time(s, now, is_short);
        if (why) {
            log_warning("closed the connection from %s: it %s for %llu s (%llu KiB of replies are "
                        "waiting); check that daemon and the network",
                        s->name, why, (unsigned long long)(REPLY_TIMEOUT_NS / NS_PER_S),
                        (unsigned long long)reply_backlog_bytes(s) >> 10);
            list_remove(l);
            wire_peer_close(&s->peer);
            continue;
        }
        pause_when_slow(s, most);
        if (!is_short && !s->slow && reply_backlog_bytes(s) <= REPLY_BACKLOG_HIGH_WATERMARK / 2)
            list_remove(l);
    }
    if (is_short || !list_empty(&r->reply_backlog))
        look_soon(r);
}

void reply_budget_init(struct replica *r)
{
    list_init(&r->reply_backlog);
    r->reply_budget_timer.fn = on_timer;
}

void reply_budget_add(struct connection *s, uint32_t nblocks)
{
    s->reading_bytes += (uint64_t)nblocks * BLOCK_SIZE;
}

void reply_budget_remove(struct connection *s, uint32_t nblocks)
{
    assert(s->reading_bytes >= (uint64_t)nblocks * BLOCK_SIZE);
    s->reading_bytes -= (uint64_t)nblocks * BLOCK_SIZE;
}
