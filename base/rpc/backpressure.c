/* SPDX-License-Identifier: Apache-2.0 */
/* Backpressure for callers that do not read their replies. A caller that requests much and reads
 * nothing, or that died silently, must not use up the memory of other callers.
 *
 * Invariants:
 * - A caller's backlog is its unsent replies plus the replies that are being prepared for it.
 * - Reading stops while a caller's backlog exceeds its share.
 * - A monitored caller that reads nothing for STALL_TIMEOUT_NS is closed.
 * - Small backlogs are ignored while there is enough memory. When memory is short, they are
 *   monitored too, because many small backlogs add up. So is a caller that stalls in the middle of
 *   sending an entry. */
#include "base/rpc/server_internal.h"

#include "base/log/log.h"
#include "base/util/mark.h"

/* A smaller backlog is ignored even when memory is short. */
#define LOW_WATERMARK_BYTES (UINT64_C(64) << 10)
#define STALL_TIMEOUT_NS (30 * NS_PER_S)
#define CHECK_INTERVAL_NS (100 * NS_PER_MS)

/* A smaller backlog is monitored only when memory is short. */
static uint64_t high_watermark_bytes(const struct server *s)
{
    return s->handler->serves_blocks ? UINT64_C(8) << 20 : 2 * WIRE_BODY_MAX;
}

static uint64_t backlog_bytes(const struct caller *c)
{
    return c->reserved_bytes + c->replies.all_bytes + conn_unsent(c->peer.conn);
}

/* The result can decrease, because TLS adds to the unsent bytes. */
static int64_t sent_bytes(const struct caller *c)
{
    return (int64_t)(c->peer.conn->queued_bytes - conn_unsent(c->peer.conn));
}

/* This becomes true before a store delays writes for lack of memory, and long before reads fail to
 * get a buffer. */
static bool memory_is_short(const struct server *s)
{
    const struct arena *a = s->self.reactor->arena;
    return arena_used_bytes(a) > arena_limit_bytes(a) / 4 * 3;
}

/* Returns the backlog limit of one caller. For blocks it is a quarter of all buffer memory, unless
 * all backlogs together use more than half. */
static uint64_t share_bytes(const struct server *s)
{
    uint64_t all = 0, limit = arena_limit_bytes(s->self.reactor->arena);
    list_for_each(l, &s->monitored)
        all += backlog_bytes(container_of(l, struct caller, progress.link));
    return s->handler->serves_blocks && all <= limit / 2 ? limit / 4 : high_watermark_bytes(s);
}

static void update_pause(struct caller *c)
{
    wire_peer_pause(&c->peer, c->n_pauses > 0 || c->progress.is_slow);
}

static void pause_if_slow(struct caller *c, uint64_t share)
{
    c->progress.is_slow = backlog_bytes(c) > (c->progress.is_moving ? LOW_WATERMARK_BYTES : share);
    MARK_IF(c->progress.is_slow, "backpressure: a caller with unread replies is paused");
    update_pause(c);
}

static void check_soon(struct server *s)
{
    if (!s->monitor_timer.heap_index)
        timer_set(s->self.reactor, &s->monitor_timer, io_now(s->self.reactor) + CHECK_INTERVAL_NS);
}

void backpressure_monitor(struct caller *c)
{
    if (!list_empty(&c->progress.link))
        return;

    list_push_back(&c->server->monitored, &c->progress.link);
    c->progress.sent_bytes = sent_bytes(c);
    c->progress.sent_ns = c->progress.received_ns = io_now(c->server->self.reactor);
    check_soon(c->server);
}

void backpressure_check(struct caller *c)
{
    struct server *s = c->server;
    c->progress.received_ns = io_iteration_now(s->self.reactor);
    if (memory_is_short(s))
        check_soon(s);
    if (backlog_bytes(c) <= high_watermark_bytes(s))
        return;

    backpressure_monitor(c);
    pause_if_slow(c, share_bytes(s));
}

bool backpressure_delays_move(struct caller *c)
{
    c->progress.is_moving = backlog_bytes(c) > LOW_WATERMARK_BYTES;
    if (!c->progress.is_moving)
        return false;

    MARK("backpressure: a caller reads its replies before it moves");
    backpressure_monitor(c);
    pause_if_slow(c, LOW_WATERMARK_BYTES);
    return true;
}

/* Returns the reason to close the connection of a caller that has stalled, or NULL. */
static const char *check_progress(struct caller *c, bool is_memory_short)
{
    struct caller_progress *p = &c->progress;
    uint64_t now = io_now(c->server->self.reactor);

    /* The time for preparing a reply does not count against the caller. */
    if (sent_bytes(c) > p->sent_bytes || conn_unsent(c->peer.conn) == 0) {
        p->sent_bytes = sent_bytes(c);
        p->sent_ns = now;
    }

    /* The kernel takes bytes in large steps, which are far apart on a slow link. */
    if (conn_is_delivering(c->peer.conn, c->peer.conn->queued_bytes, &p->delivery_mark))
        p->sent_ns = now;

    /* A partly sent payload counts too, because its buffer is allocated in advance. */
    p->received_ns = max_u64(p->received_ns, c->peer.conn->received_ns);
    if (!wire_peer_awaits_payload(&c->peer))
        p->received_ns = now;

    if (now - p->sent_ns >= STALL_TIMEOUT_NS)
        return "has not read any reply";
    if (is_memory_short && now - p->received_ns >= STALL_TIMEOUT_NS)
        return "has not continued a partly sent entry";
    return NULL;
}

static void monitor_small_backlogs(struct server *s)
{
    list_for_each(l, &s->callers) {
        struct caller *c = container_of(l, struct caller, link);
        if (backlog_bytes(c) > LOW_WATERMARK_BYTES || wire_peer_awaits_payload(&c->peer))
            backpressure_monitor(c);
    }
}

/* Closes the monitored callers that have stalled, and pauses or resumes the others. */
static void on_timer(struct timer *t)
{
    struct server *s = container_of(t, struct server, monitor_timer);
    bool is_memory_short = memory_is_short(s);
    if (is_memory_short)
        monitor_small_backlogs(s);

    uint64_t share = share_bytes(s);
    list_for_each_safe(l, &s->monitored) {
        struct caller *c = container_of(l, struct caller, progress.link);
        const char *why = check_progress(c, is_memory_short);
        if (why) {
            log_warning("closed the connection from %s: it %s for %llu s (%llu KiB of replies are "
                        "waiting); check that daemon and the network",
                        c->name, why, (unsigned long long)(STALL_TIMEOUT_NS / NS_PER_S),
                        (unsigned long long)backlog_bytes(c) >> 10);
            list_remove(l);
            wire_peer_close(&c->peer);
            continue;
        }

        pause_if_slow(c, share);

        /* Stop monitoring a caller whose backlog has become small. */
        bool keeps_up = !c->progress.is_slow && c->replies.all_bytes == 0;
        if (!is_memory_short && keeps_up && backlog_bytes(c) <= high_watermark_bytes(s) / 2)
            list_remove(l);
    }

    if (is_memory_short || !list_empty(&s->monitored))
        check_soon(s);
}

void backpressure_init(struct server *s)
{
    list_init(&s->monitored);
    s->monitor_timer.fn = on_timer;
}

void caller_pause(struct caller *c)
{
    assert(c == c->connection);
    c->n_pauses++;
    update_pause(c);
}

void caller_resume(struct caller *c)
{
    assert(c->n_pauses > 0);
    c->n_pauses--;
    update_pause(c);
}

void caller_reserve(struct caller *c, uint64_t bytes)
{
    c->reserved_bytes += bytes;
    if (c != c->connection)
        caller_reserve(c->connection, bytes);
}

void caller_release(struct caller *c, uint64_t bytes)
{
    assert(c->reserved_bytes >= bytes);
    c->reserved_bytes -= bytes;
    if (c != c->connection)
        caller_release(c->connection, bytes);
}
