/* SPDX-License-Identifier: Apache-2.0 */
/* See connection_pool.h. */
#include "nbdserver/volume/group/connection_pool.h"

#include <stdlib.h>

#include "base/log/log.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "nbdserver/volume/group/replica_link.h"

#define TICK_NS (200 * NS_PER_MS)
#define IDLE_NS (5 * NS_PER_S)
/* A connection is saturated if its bytes move and a probe still takes this long. */
#define LATE_PROBE_NS NS_PER_S
/* For a peer that has accepted a connection and not finished the handshake. It is overloaded. */
#define BACKOFF_OVERLOADED_NS (8 * NS_PER_S)
/* The network becomes the limit when entries wait for it for this share of the time. Chained writes
 * then halve the load, so the share at which it ends is much lower. */
#define LIMIT_BEGINS_PERCENT 20u
#define LIMIT_ENDS_PERCENT 5u
/* The kernel may overstate a connection's rate by this factor, because of bursts. */
#define RATE_ERROR_MAX 4u
/* This is more than 1 Gbit/s can carry. The next faster Ethernet needs about 3 ms for 1 MiB. */
#define FAST_BYTES_PER_S UINT64_C(150000000)
#define FAST_FOR_NS (10 * NS_PER_S)
/* A wide volume divides its stream among at most this many connections to one host. */
#define FAST_CONNECTIONS_MAX 16u

static struct shard_connection *shard_connection_of(struct dialer *d)
{
    return container_of(d, struct shard_connection, dialer);
}

static struct shard_connection *connection_at(struct list *l)
{
    return container_of(l, struct shard_connection, link);
}

static uint64_t now_of(const struct shard_connection *c)
{
    return io_now(c->pool->self.reactor);
}

void connection_back_off(struct reactor *r, struct timer *t, uint64_t *backoff_ns, uint64_t max_ns)
{
    uint64_t random, half = min_u64(*backoff_ns, max_ns) / 2;
    io_random(r, &random, sizeof random);
    timer_set(r, t, io_now(r) + half + random % (half + 1));
    *backoff_ns = min_u64(4 * half, max_ns);
}

/* ---- failures ---- */

static void close_beats(struct shard_connection *c)
{
    beat_connection_free(c->beats);
    c->beats = NULL;
}

/* Logs a problem, and takes the links down. The links of the daemon's other shards may wait for the
 * same handshake, so they get the reason too. */
static void note_problem(struct shard_connection *c, const char *why)
{
    if (!list_empty(&c->links) && error_filter_admits(&c->log_filter, now_of(c), why))
        log_warning("%s (%s): %s", c->disk.name, c->disk.address, why);

    if (c->probes.unanswered_since_ns == 0)
        c->probes.unanswered_since_ns = now_of(c);
    close_beats(c);
    c->saturated_ns = 0;
    links_on_down(c, why);

    list_for_each(l, &c->pool->connections) {
        struct shard_connection *other = connection_at(l);
        if (other->waits_for_handshake && uuid_same_disk(&other->disk.identity, &c->disk.identity))
            links_on_down(other, why);
    }
}

static void reconnect(struct shard_connection *c, const char *why)
{
    c->backoff_ns = BACKOFF_MIN_NS;
    if (c->dialer.state == DIALER_CLOSED) {
        shard_connection_wake(c);
    } else {
        dialer_close(&c->dialer);
        note_problem(c, why);
    }
}

static void retry_later(struct shard_connection *c, uint64_t max_ns)
{
    c->failed_ns = now_of(c);
    connection_back_off(c->pool->self.reactor, &c->retry, &c->backoff_ns, max_ns);
}

/* ---- probes ---- */

void shard_connection_ask(struct shard_connection *c)
{
    if (c->asked_ns != 0)
        return;
    c->asked_ns = io_iteration_now(c->pool->self.reactor);
    c->asked_end = c->dialer.wire.conn->queued_bytes;
}

static uint64_t probe_delay_ns(const struct shard_connection *c)
{
    const struct probes *p = &c->probes;
    bool waits = p->n_unanswered > 0 && p->sent_ns != 0;
    return max_u64(p->round_trip_ns, waits ? now_of(c) - p->sent_ns : 0);
}

uint64_t shard_connection_delay_ns(const struct shard_connection *c)
{
    bool is_saturated = c->saturated_ns != 0 && now_of(c) < c->saturated_ns + REPORT_STALL_NS;
    return is_saturated ? probe_delay_ns(c) : 0;
}

static void probe(struct shard_connection *c)
{
    struct probes *p = &c->probes;
    assert(shard_of_group(c->shard, c->n_shards) == c->shard);
    dialer_send(&c->dialer,
                &(struct msg){.type = MSG_PROBE, .group = c->shard, .target = c->disk.identity});

    p->sent_ns = now_of(c);
    p->n_unanswered++;
    if (p->unanswered_since_ns == 0)
        p->unanswered_since_ns = p->sent_ns;
    shard_connection_ask(c);
}

/* A probe has been answered, so the path can carry large messages. */
static void on_probe_ack(struct shard_connection *c)
{
    uint64_t sent_ns = c->probes.sent_ns, now = now_of(c);
    c->probes = (struct probes){.sent_ns = sent_ns,
                                .answered_ns = now,
                                .handled_ns = sent_ns,
                                .round_trip_ns = now - sent_ns};

    /* The beat connection opens before it is needed, because a handshake on a busy link can outlast
     * a lease. A local connection needs none. */
    if (!c->beats && !c->dialer.wire.conn->is_local &&
        strncmp(c->disk.address, "unix:", strlen("unix:")) != 0) {
        c->beats = beat_connection_new(links_on_beat_reply, c);
        beat_connection_poll(c->beats, &c->pool->self, &c->disk, 0);
    }
}

/* ---- the network's load ---- */

/*
 * A socket is also full while this thread or the peer is busy, so the kernel is asked for the
 * cause. A busy peer may delay its acknowledgements, which looks like a slow network. A wait
 * therefore counts only as far as the network's rate explains it.
 */
static void count_network_wait(struct shard_connection *c)
{
    struct connection_pool *pool = c->pool;
    if (fair_is_empty(&c->queue))
        return;

    struct conn_delivery d = conn_delivery(c->dialer.wire.conn);
    uint64_t now = now_of(c), bytes = minus_u64(d.acknowledged_bytes, c->acknowledged_bytes);
    if (d.limited_bytes_per_s > 0) {
        /* A time in which several connections wait counts once. */
        uint64_t waited_ns = now - max_u64(c->full_since_ns, pool->network_waited_until_ns);
        uint64_t transfer_ns = min_u64(bytes, ENTRY_MAX_BYTES) * NS_PER_S / d.limited_bytes_per_s;
        pool->network_wait_ns += min_u64(waited_ns, RATE_ERROR_MAX * transfer_ns);
        pool->network_waited_until_ns = now;
    }
    c->full_since_ns = now;
    c->acknowledged_bytes = d.acknowledged_bytes;
}

/* Decides once for each tick whether the network is the limit, which enables chained writes. */
static void judge_network(struct connection_pool *pool, uint64_t elapsed_ns)
{
    uint64_t percent = min_u64(100 * pool->network_wait_ns / max_u64(elapsed_ns, 1), 100);
    pool->network_wait_ns = 0;
    pool->network_wait_percent = (pool->network_wait_percent + percent) / 2;

    uint64_t least = pool->network_is_limit ? LIMIT_ENDS_PERCENT : LIMIT_BEGINS_PERCENT;
    pool->network_is_limit = pool->network_wait_percent >= least;
}

static uint64_t rate_to_host(const struct connection_pool *pool, const char *host)
{
    uint64_t bytes_per_s = 0;
    list_for_each(l, &pool->connections)
        if (strcmp(connection_at(l)->disk.host, host) == 0)
            bytes_per_s += connection_at(l)->bytes_per_s;
    return bytes_per_s;
}

/* F8: a path counts as fast only after it has proven that. Little data waits in a socket (F7), so
 * the bytes that it has taken are also those that it has carried. */
static void judge_speeds(struct connection_pool *pool, uint64_t now)
{
    uint64_t elapsed_ms = max_u64(now - pool->ticked_ns, TICK_NS) / NS_PER_MS;
    list_for_each(l, &pool->connections) {
        struct shard_connection *c = connection_at(l);
        uint64_t bytes = dialer_is_up(&c->dialer) ? c->dialer.wire.conn->queued_bytes : 0;
        c->bytes_per_s = minus_u64(bytes, c->ticked_bytes) * 1000 / elapsed_ms;
        c->ticked_bytes = bytes;
    }

    list_for_each(l, &pool->connections) {
        struct shard_connection *c = connection_at(l);
        bool is_busy = c->bytes_per_s > pool->fast_bytes_per_s / FAST_CONNECTIONS_MAX;
        if (is_busy && rate_to_host(pool, c->disk.host) >= pool->fast_bytes_per_s)
            c->fast_until_ns = now + FAST_FOR_NS;
    }
}

/* ---- the dialer's events ---- */

/* F5: a thread has one handshake at a time with each daemon. This lets the next connection to the
 * daemon begin, and tells all of them the number of shards, if the HELLO has arrived. */
static void end_handshake(struct connection_pool *pool, const struct shard_connection *c)
{
    list_for_each(l, &pool->connections) {
        struct shard_connection *other = connection_at(l);
        if (!uuid_same_disk(&other->disk.identity, &c->disk.identity))
            continue;
        other->n_shards = (uint32_t)max_u64(other->n_shards, c->dialer.n_shards);
        if (other->waits_for_handshake)
            timer_set(pool->self.reactor, &other->retry, now_of(other));
    }
}

static void on_up(struct dialer *d)
{
    struct shard_connection *c = shard_connection_of(d);
    c->backoff_ns = BACKOFF_MIN_NS;
    c->asked_ns = c->probes.sent_ns = c->probes.round_trip_ns = 0;
    c->log_filter = (struct error_filter){0};

    log_info("connected to %s (%s)", c->disk.name, d->wire.conn->peer);
    end_handshake(c->pool, c);
    links_on_up(c);
}

static void on_msg(struct dialer *d, const struct msg *m, struct buf *payload)
{
    struct shard_connection *c = shard_connection_of(d);
    uint64_t sent_ns = c->probes.sent_ns;

    /* A message restarts the limit for silence. While a probe is unanswered, the limit must keep
     * running, because no further question may come that would start it again. */
    c->asked_ns = m->type != MSG_PROBE_ACK && c->probes.n_unanswered > 0 ? now_of(c) : 0;
    c->asked_end = d->wire.conn->queued_bytes;

    /* The first probe follows the replica's first answer. Sent earlier, it would share a large
     * packet with the first reports, and a path with a wrong MTU would drop them too. */
    if (sent_ns == 0)
        probe(c);

    if (m->type == MSG_PROBE_ACK)
        on_probe_ack(c);
    else
        links_on_msg(c, m, payload);
}

static struct buf *payload_buf(struct dialer *d, const struct msg *m, uint32_t len)
{
    return links_payload_buf(shard_connection_of(d), m, len);
}

static void on_room(struct dialer *d)
{
    count_network_wait(shard_connection_of(d));
    links_on_room(shard_connection_of(d));
}

static void on_problem(struct dialer *d, const struct dialer_problem *problem)
{
    /* A closed disk accepts the handshake before it refuses, and that has reset the backoff. */
    if (problem->error == -EBUSY)
        container_of(d, struct shard_connection, dialer)->backoff_ns = BACKOFF_MAX_NS;
    note_problem(shard_connection_of(d), problem->text);
}

static void on_closed(struct dialer *d)
{
    struct shard_connection *c = shard_connection_of(d);
    /* The connection was retired while it was open. */
    if (!c->pool) {
        free(c);
        return;
    }

    /* F5: quickly repeated handshakes would keep an overloaded peer from finishing any. */
    bool is_overloaded = d->n_shards == 0 && now_of(c) - d->opened_ns >= HELLO_TIMEOUT_NS;
    retry_later(c, is_overloaded ? BACKOFF_OVERLOADED_NS : BACKOFF_MAX_NS);
    end_handshake(c->pool, c);
}

/* ---- connecting ---- */

/* Copies the disk's entry from the address book. Returns true if its address has changed. */
static bool look_up(struct shard_connection *c)
{
    struct node disk;
    if (!book_find(c->pool->self.book, &c->disk.identity, &disk))
        return false;
    if (disk.flags & NODE_REMOVED || disk.role != ROLE_REPLICA)
        disk.address[0] = 0;

    bool has_changed = strcmp(c->disk.address, disk.address) != 0;
    c->disk = disk;
    links_copy_name(c);
    return has_changed;
}

static bool daemon_is_in_handshake(const struct shard_connection *c)
{
    list_for_each(l, &c->pool->connections) {
        const struct shard_connection *other = connection_at(l);
        if (uuid_same_disk(&other->disk.identity, &c->disk.identity) &&
            (other->dialer.state == DIALER_CONNECTING || other->dialer.state == DIALER_GREETING))
            return true;
    }
    return false;
}

/* Connects, unless no link needs the connection or another handshake is under way (F5). */
static void on_retry(struct timer *t)
{
    static const struct dialer_handler handler = {.on_up = on_up,
                                                  .on_msg = on_msg,
                                                  .payload_buf = payload_buf,
                                                  .on_room = on_room,
                                                  .on_problem = on_problem,
                                                  .on_closed = on_closed};

    struct shard_connection *c = container_of(t, struct shard_connection, retry);
    c->waits_for_handshake = daemon_is_in_handshake(c);
    if (list_empty(&c->links) || c->waits_for_handshake)
        return;

    look_up(c);
    if (!c->disk.address[0])
        note_problem(c, "its disk was removed, or is not in the address book yet");
    else if (dialer_open(&c->dialer, &c->pool->self, &c->disk, c->pool->use, &handler))
        return;
    retry_later(c, BACKOFF_MAX_NS);
}

void shard_connection_wake(struct shard_connection *c)
{
    /* A new link does not shorten the long backoff for an overloaded peer. */
    bool spares_peer = c->retry.heap_index && c->backoff_ns > BACKOFF_MAX_NS;
    if (c->dialer.state == DIALER_CLOSED && !spares_peer)
        timer_set(c->pool->self.reactor, &c->retry,
                  c->failed_ns ? c->failed_ns + BACKOFF_MIN_NS : now_of(c));
}

/* ---- time ---- */

/* Removes a connection without links from the pool. If it is open, on_closed() frees it later. */
static void retire(struct shard_connection *c)
{
    assert(list_empty(&c->links));
    timer_cancel(c->pool->self.reactor, &c->retry);
    list_remove(&c->link);

    end_handshake(c->pool, c);
    close_beats(c);
    hash_free(&c->links_by_number);

    c->pool = NULL;
    if (c->dialer.state == DIALER_CLOSED)
        free(c);
    else
        dialer_close(&c->dialer);
}

/* Reconnects where the address of a disk, or that of this front end, has changed. */
static void follow_book(struct connection_pool *pool)
{
    struct node self;
    bool self_has_moved = false;
    pool->book_digest = book_digest(pool->self.book);
    if (book_find_name(pool->self.book, pool->self.name, &self)) {
        self_has_moved = pool->own_address[0] && strcmp(pool->own_address, self.address) != 0;
        TEXT_SET(pool->own_address, self.address);
    }

    list_for_each(l, &pool->connections) {
        if (look_up(connection_at(l))) {
            MARK("link: the disk has a new address");
            reconnect(connection_at(l), "its address has changed");
        } else if (self_has_moved) {
            /* A connection from the old address would only stay silent until its time limit. */
            reconnect(connection_at(l), "the address of this front end has changed");
        }
    }
}

/* One frame can take longer than the limit for silence, so each of its bytes counts. */
static void note_movement(struct shard_connection *c, uint64_t now)
{
    const struct wire_peer *wire = &c->dialer.wire;
    bool sends = conn_is_delivering(wire->conn, c->asked_end, &c->delivery_mark);
    bool receives = wire_peer_partial_frame(wire) && now <= wire->conn->received_ns + TICK_NS;
    c->asked_ns = max_u64(c->asked_ns, sends ? now : wire->conn->received_ns);
    if ((sends || receives) && probe_delay_ns(c) >= LATE_PROBE_NS)
        c->saturated_ns = now;
}

/* A power cut leaves a half-open connection. Reconnecting detects that, and releases the unsent
 * bytes and the unanswered reads. */
static void watch(struct shard_connection *c, uint64_t now, uint64_t lease_ns)
{
    const struct probes *p = &c->probes;
    if (c->asked_ns != 0)
        note_movement(c, now);

    if (c->beats)
        beat_connection_poll(c->beats, &c->pool->self, &c->disk, SILENT_LEASES * lease_ns);

    if (c->asked_ns != 0 && now > c->asked_ns + SILENT_LEASES * lease_ns) {
        MARK("volume: silent link dropped");
        reconnect(c,
                  "it stopped answering (its host or daemon hangs, or the network drops packets)");
        return;
    }

    /* The first probe normally follows the replica's first message, but that may never come. */
    bool probe_is_due = p->sent_ns == 0
                            ? now > c->dialer.heard_ns + REPORT_INTERVAL_NS
                            : p->n_unanswered == 0 && now >= p->sent_ns + PROBE_INTERVAL_NS;
    if (probe_is_due)
        probe(c);
}

static void on_tick(struct timer *t)
{
    struct connection_pool *pool = container_of(t, struct connection_pool, tick);
    uint64_t now = io_now(pool->self.reactor);
    uint64_t lease_ns = book_settings(pool->self.book).lease_ms * NS_PER_MS;
    bool has_slept = now - pool->ticked_ns > TICK_NS + lease_ns;
    judge_network(pool, now - pool->ticked_ns);
    judge_speeds(pool, now);
    pool->ticked_ns = now;

    if (book_digest(pool->self.book) != pool->book_digest)
        follow_book(pool);

    list_for_each_safe(l, &pool->connections) {
        struct shard_connection *c = connection_at(l);
        if (has_slept && c->asked_ns != 0)
            c->asked_ns = now; /* The answers that arrived meanwhile are still unread. */
        if (!list_empty(&c->links))
            c->used_ns = now;
        if (now >= c->used_ns + IDLE_NS)
            retire(c);
        else if (dialer_is_up(&c->dialer))
            watch(c, now, lease_ns);
    }

    if (!list_empty(&pool->connections))
        timer_set(pool->self.reactor, t, now + TICK_NS);
}

/* ---- the pool ---- */

struct shard_connection *connection_pool_get(struct connection_pool *pool,
                                             const struct uuid *member, uint64_t group)
{
    uint32_t n_shards = 1;
    list_for_each(l, &pool->connections) {
        struct shard_connection *c = connection_at(l);
        if (!uuid_same_disk(&c->disk.identity, member))
            continue;
        n_shards = c->n_shards;
        if (c->shard == shard_of_group(group, n_shards))
            return c;
    }

    /* The tick runs only while the pool has connections, so the first one starts it. */
    uint64_t now = io_now(pool->self.reactor);
    if (list_empty(&pool->connections)) {
        follow_book(pool);
        timer_set(pool->self.reactor, &pool->tick, now + TICK_NS);
    }

    struct shard_connection *c = must_realloc(NULL, sizeof *c);
    *c = (struct shard_connection){.pool = pool,
                                   .disk.identity = *member,
                                   .shard = shard_of_group(group, n_shards),
                                   .n_shards = n_shards,
                                   .retry.fn = on_retry,
                                   .backoff_ns = BACKOFF_MIN_NS,
                                   .used_ns = now,
                                   .probes.unanswered_since_ns = now,
                                   .links = LIST_INIT(c->links)};

    uuid_format(member, c->disk.name);
    fair_init(&c->queue);
    look_up(c);
    list_push_back(&pool->connections, &c->link);
    return c;
}

struct connection_pool *connection_pool_new(struct reactor *r, const struct book *book,
                                            const char *name, struct tls *tls)
{
    struct connection_pool *pool = must_calloc(1, sizeof *pool);
    pool->self = (struct endpoint){.reactor = r, .book = book, .tls = tls, .role = ROLE_FRONTEND};
    TEXT_SET(pool->self.name, name);
    pool->use = DIALER_DATA;
    pool->fast_bytes_per_s = FAST_BYTES_PER_S;
    pool->tick.fn = on_tick;
    list_init(&pool->connections);
    return pool;
}

void connection_pool_free(struct connection_pool *pool)
{
    list_for_each_safe(l, &pool->connections)
        retire(connection_at(l));
    timer_cancel(pool->self.reactor, &pool->tick);
    free(pool);
}
