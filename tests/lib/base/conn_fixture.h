/* SPDX-License-Identifier: Apache-2.0 */
/* Two ends of a connection on the io_uring reactor. They send each other patterns in pieces of
 * various sizes, and verify the received bytes. */
#ifndef QBD_TESTS_LIB_BASE_CONN_FIXTURE_H
#define QBD_TESTS_LIB_BASE_CONN_FIXTURE_H

#include "tests/lib/base/uring_fixture.h"

#define FILL_MAX (512u << 10)

struct peer {
    struct conn *conn;
    uint64_t stream_in, stream_out; /* The numbers of the patterns. */
    uint64_t received, to_receive;
    uint64_t queued, to_send;
    size_t queue_max; /* The limit of unsent bytes. */
    uint64_t seed;
    uint8_t *fill; /* where conn_recv_into() puts bytes */
    size_t fill_len;
    bool use_fill, use_pause, paused;
    unsigned n_open, n_drained, n_closed;
    int err;
    struct timer unpause;
    void (*when_closed)(struct peer *p);
    void (*when_received)(struct peer *p); /* Called when `to_receive` bytes have arrived. */
    bool in_call; /* A function of io.h is running, so no callback may occur. */
};

static struct peer client, server;
static unsigned open_ends;
static struct tls *secret; /* NULL: plain text */

static uint64_t next_random(struct peer *p)
{
    p->seed ^= p->seed << 13;
    p->seed ^= p->seed >> 7;
    p->seed ^= p->seed << 17;
    return p->seed;
}

static void check(struct peer *p, const uint8_t *data, size_t n)
{
    if (!pattern_is_at(data, n, p->received, p->stream_in))
        fail_msg("bytes %llu to %llu of the stream are wrong", (unsigned long long)p->received,
                 (unsigned long long)(p->received + n));
    p->received += n;
    if (p->received > p->to_receive)
        fail_msg("more came than was sent");
    if (p->received == p->to_receive && p->when_received)
        p->when_received(p);
}

static void on_unpause(struct timer *t)
{
    struct peer *p = container_of(t, struct peer, unpause);
    p->paused = false;
    p->in_call = true;
    conn_recv_pause(p->conn, false);
    p->in_call = false;
}

static void maybe_pause(struct peer *p)
{
    if (!p->use_pause || next_random(p) % 8)
        return;
    p->paused = true;
    conn_recv_pause(p->conn, true);
    timer_set(reactor, &p->unpause, io_now(reactor) + next_random(p) % (200 * 1000));
}

static size_t peer_on_data(struct conn *c, const uint8_t *data, size_t len)
{
    struct peer *p = c->user;
    assert_false(p->in_call || p->paused);
    assert_ptr_equal(p->conn, c);
    assert_true(len > 0 && len <= CONN_WINDOW);
    /* Sometimes a part only, sometimes nothing until there is more. */
    size_t take = len;
    switch (next_random(p) % 8) {
    case 0:
    case 1:
        take = next_random(p) % (len + 1);
        break;
    case 2:
    case 3:
        take = len == CONN_WINDOW ? 1 : 0;
        break;
    }
    /* No further bytes will arrive to present the rest again. */
    if (p->received + take >= p->to_receive || p->to_receive - p->received == len)
        take = len;
    uint64_t before = p->received;
    check(p, data, take);
    uint64_t left = p->to_receive - p->received;
    if (p->use_fill && left && before != p->to_receive && next_random(p) % 2) {
        p->fill_len = 1 + next_random(p) % (next_random(p) % 2 ? 5000 : FILL_MAX);
        if (p->fill_len > left)
            p->fill_len = left;
        p->in_call = true;
        conn_recv_into(c, p->fill, p->fill_len);
        p->in_call = false;
    }
    maybe_pause(p);
    return take;
}

static void peer_on_filled(struct conn *c)
{
    struct peer *p = c->user;
    assert_false(p->in_call || p->paused);
    size_t n = p->fill_len;
    p->fill_len = 0;
    check(p, p->fill, n);
    uint64_t left = p->to_receive - p->received;
    if (left && next_random(p) % 3 == 0) { /* one fill after the other */
        p->fill_len = left < 3000 ? left : 3000;
        conn_recv_into(c, p->fill, p->fill_len);
    }
    maybe_pause(p);
}

/* Keeps about a megabyte in the queue, in pieces of all kinds. */
static void pump(struct peer *p)
{
    uint8_t small[40000];
    while (p->queued < p->to_send && conn_unsent(p->conn) < p->queue_max) {
        uint64_t left = p->to_send - p->queued;
        size_t n;
        p->in_call = true;
        if (next_random(p) % 3) {
            n = 1 + next_random(p) % (next_random(p) % 4 ? 200 : sizeof small);
            n = n > left ? left : n;
            pattern_at(small, n, p->queued, p->stream_out);
            conn_send(p->conn, &(struct segment){.ptr = small, .len = (uint32_t)n}, 1);
            memset(small, 0xee, n); /* it was copied */
        } else {
            n = 1 + next_random(p) % (300 << 10);
            n = n > left ? left : n;
            struct buf *b = buf_alloc_must(reactor->arena, n);
            pattern_at(b->data, n, p->queued, p->stream_out);
            size_t half = n / 2;
            struct segment segs[3] = {{b, b->data, (uint32_t)half},
                                      {.len = 0},
                                      {b, b->data + half, (uint32_t)(n - half)}};
            conn_send(p->conn, segs, 3);
            buf_unref(b);
        }
        p->in_call = false;
        p->queued += n;
    }
}

static void peer_on_drained(struct conn *c)
{
    struct peer *p = c->user;
    assert_false(p->in_call);
    /* Encryption makes the queued data slightly longer. */
    assert_true(conn_unsent(c) < (256 << 10) + (secret ? 1 << 10 : 0));
    p->n_drained++;
    pump(p);
}

static void peer_on_open(struct conn *c)
{
    struct peer *p = c->user;
    assert_false(p->in_call);
    p->n_open++;
}

static void peer_on_closed(struct conn *c, int err)
{
    struct peer *p = c->user;
    assert_false(p->in_call);
    p->n_closed++;
    p->err = err;
    p->conn = NULL;
    timer_cancel(reactor, &p->unpause);
    if (p->when_closed)
        p->when_closed(p);
    if (--open_ends == 0)
        reactor->stopping = true;
}

static const struct conn_handler peer_handler = {
    .on_open = peer_on_open,
    .on_data = peer_on_data,
    .on_filled = peer_on_filled,
    .on_drained = peer_on_drained,
    .on_closed = peer_on_closed,
};

static void peer_init(struct peer *p, uint64_t seed)
{
    uint8_t *fill = p->fill ? p->fill : aligned_alloc(4096, FILL_MAX);
    *p = (struct peer){.seed = seed, .fill = fill, .queue_max = 1 << 20, .unpause.fn = on_unpause};
}

static struct listener *listener;
static const struct conn_handler *server_handler = &peer_handler;

static void on_accept(struct listener *l, struct conn *c)
{
    assert_ptr_equal(l, listener);
    assert_ptr_equal(l->user, &server);
    assert_true(c->peer[0]);
    c->handler = server_handler;
    c->user = &server;
    server.conn = c;
    conn_set_low_water(c, 256 << 10);
    if (secret)
        conn_start_tls(c, secret);
    pump(&server);
}

/* Connects the two ends. The client queues data before the connection is open. */
static void begin(unsigned where)
{
    client.received = client.queued = server.received = server.queued = 0;
    client.n_open = client.n_closed = server.n_closed = 0;
    assert_int_equal(io_listen(reactor, address_of(where), on_accept, &server, &listener), 0);
    client.in_call = true;
    assert_int_equal(io_connect(reactor, listener->address, &peer_handler, &client, &client.conn),
                     0);
    if (secret)
        conn_start_tls(client.conn, secret);
    client.in_call = false;
    assert_string_equal(client.conn->peer, listener->address);
    conn_set_low_water(client.conn, 256 << 10);
    open_ends = 2;
    pump(&client);
}

static void end(void)
{
    listener_close(listener);
    reactor->stopping = true;
    assert_int_equal(uring_reactor_run(reactor), 0);
    assert_int_equal(arena_used_bytes(reactor->arena), 0);
}

static int setup_conns(void **state)
{
    peer_init(&client, 0x1234567);
    peer_init(&server, 0x7654321);
    client.stream_out = server.stream_in = 1;
    client.stream_in = server.stream_out = 2;
    return setup_reactor(state);
}

static int free_peers(void **state)
{
    free(client.fill);
    free(server.fill);
    return remove_dir(state);
}

#endif
