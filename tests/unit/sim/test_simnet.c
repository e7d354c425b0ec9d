/* SPDX-License-Identifier: Apache-2.0 */
/* Tests that the simulated connections keep the contract of io.h, and tests the faults of links. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "tests/lib/test.h"
#include "tests/sim/world/simio.h"

#define MIB (1u << 20)
#define ADDRESS "127.0.0.1:7000"

/* One end of a connection. Its received byte i must be stream_byte(i). */
struct end {
    struct conn *conn;
    struct sim_world *w;
    bool opened, closed, drained;
    int err;
    uint64_t received; /* The bytes that were consumed and verified. */
    uint64_t sent;
    size_t take_max; /* consume at most so many per presentation; 0: all */
    /* conn_recv_into() fills it whenever `received` reaches a multiple of into_every. */
    uint8_t *into;
    size_t into_len, into_every;
    bool in_callback;
    bool echo_close; /* close when something arrives */
};

static uint8_t stream_byte(uint64_t i)
{
    return (uint8_t)(i * 131 + (i >> 8) * 7 + (i >> 16));
}

static void check_bytes(struct end *e, const uint8_t *data, size_t len)
{
    for (size_t i = 0; i < len; i++)
        if (data[i] != stream_byte(e->received + i))
            fail_msg("byte %llu is wrong", (unsigned long long)(e->received + i));
    e->received += len;
}

static void end_open(struct conn *c)
{
    struct end *e = c->user;
    assert_false(e->opened || e->closed || e->in_callback);
    e->opened = true;
}

static size_t end_data(struct conn *c, const uint8_t *data, size_t len)
{
    struct end *e = c->user;
    assert_true(len > 0 && len <= CONN_WINDOW);
    assert_false(e->closed || e->in_callback);
    if (e->echo_close) {
        conn_close(c);
        assert_false(e->closed);
        return data[len - 1] == data[0] ? 0 : len; /* the window is still readable */
    }
    size_t take = e->take_max && e->take_max < len ? e->take_max : len;
    if (e->into_every) {
        size_t to_mark = e->into_every - e->received % e->into_every;
        if (take >= to_mark) {
            check_bytes(e, data, to_mark);
            e->in_callback = true;
            conn_recv_into(c, e->into, e->into_len);
            e->in_callback = false;
            return to_mark;
        }
    }
    check_bytes(e, data, take);
    return take;
}

static void end_filled(struct conn *c)
{
    struct end *e = c->user;
    assert_false(e->in_callback || e->closed);
    check_bytes(e, e->into, e->into_len);
}

static void end_drained(struct conn *c)
{
    ((struct end *)c->user)->drained = true;
}

static void end_closed(struct conn *c, int err)
{
    struct end *e = c->user;
    assert_false(e->closed || e->in_callback);
    e->closed = true;
    e->err = err;
    e->conn = NULL;
}

static const struct conn_handler end_handler = {end_open, end_data, end_filled, end_drained,
                                                end_closed};

struct net {
    struct sim_world *w;
    struct sim_reactor *a, *b; /* a connects, b listens */
    struct listener *listener;
    struct end client, server;
};

static void net_accept(struct listener *l, struct conn *c)
{
    struct net *n = l->user;
    c->handler = &end_handler;
    c->user = &n->server;
    n->server.conn = c;
    n->server.opened = true;
}

static bool both_open(void *user)
{
    struct net *n = user;
    return n->client.opened && n->server.opened;
}

static bool client_closed(void *user)
{
    return ((struct net *)user)->client.closed;
}

static bool server_closed(void *user)
{
    return ((struct net *)user)->server.closed;
}

static bool server_has_all(void *user)
{
    struct net *n = user;
    return n->server.received == n->client.sent;
}

/* The bytes of an unfinished conn_recv_into() are not counted yet. */
static bool server_has_all_but_a_fill(void *user)
{
    struct net *n = user;
    return n->server.received + (n->server.into_every ? n->server.into_len : 0) >= n->client.sent;
}

static void net_connect(struct net *n)
{
    memset(&n->client, 0, sizeof n->client);
    memset(&n->server, 0, sizeof n->server);
    n->client.w = n->server.w = n->w;
    assert_int_equal(
        io_connect(sim_reactor_io(n->a), ADDRESS, &end_handler, &n->client, &n->client.conn), 0);
    assert_false(n->client.opened);
}

static struct net *net_new(uint64_t seed)
{
    struct net *n = calloc(1, sizeof *n);
    n->w = sim_world_new(seed);
    n->a = sim_reactor_new(n->w, "a", 64 * MIB);
    n->b = sim_reactor_new(n->w, "b", 64 * MIB);
    assert_int_equal(io_listen(sim_reactor_io(n->b), ADDRESS, net_accept, n, &n->listener), 0);
    net_connect(n);
    assert_true(sim_run_until(n->w, both_open, n, NS_PER_S));
    return n;
}

static void net_free(struct net *n)
{
    sim_world_free(n->w);
    free(n);
}

/* Sends half of the bytes by reference, and half as a copy. */
static void send_stream(struct end *e, size_t len)
{
    while (len > 0) {
        uint32_t part = (uint32_t)(1 + sim_rand(e->w) % 200000);
        if (part > len)
            part = (uint32_t)len;
        struct buf *b = buf_alloc(e->conn->reactor->arena, part);
        assert_non_null(b);
        for (uint32_t i = 0; i < part; i++)
            b->data[i] = stream_byte(e->sent + i);
        struct segment seg[2] = {{b, b->data, part / 2},
                                 {NULL, b->data + part / 2, part - part / 2}};
        conn_send(e->conn, seg, 2);
        memset(b->data + part / 2, 0, part - part / 2);
        buf_unref(b);
        e->sent += part;
        len -= part;
    }
}

TEST(stream_arrives)
{
    for (uint64_t seed = 0; seed < 20; seed++) {
        struct net *n = net_new(seed);
        uint8_t into[5000];
        n->server.into = into;
        n->server.into_len = 1 + seed * 200;
        n->server.into_every = seed % 4 ? 777 : 0;
        n->server.take_max = seed % 3 ? 3000 : 0;
        send_stream(&n->client, 3 * MIB);
        if (n->server.take_max && !n->server.into_every) {
            /* Unconsumed bytes are presented again only when more arrive, so the last ones may
             * stay. */
            sim_run_for(n->w, NS_PER_S);
            assert_true(n->server.received > 0);
        } else {
            n->server.take_max = 0;
            assert_true(sim_run_until(n->w, server_has_all_but_a_fill, n, 10 * NS_PER_S));
        }
        assert_int_equal(n->client.sent, 3 * MIB);
        assert_int_equal(arena_used_bytes(sim_reactor_io(n->a)->arena) != 0,
                         conn_unsent(n->client.conn) != 0);
        net_free(n);
    }
}

TEST(pause_holds_everything)
{
    struct net *n = net_new(1);
    conn_recv_pause(n->server.conn, true);
    conn_set_low_water(n->client.conn, 100000);
    send_stream(&n->client, 2 * MIB);
    sim_run_for(n->w, NS_PER_S);
    assert_int_equal(n->server.received, 0);
    assert_int_equal(conn_unsent(n->client.conn), 2 * MIB - sim_config(n->w)->pipe_bytes);
    assert_false(n->client.drained);
    conn_recv_pause(n->server.conn, false);
    assert_int_equal(n->server.received, 0); /* never from inside the call */
    assert_true(sim_run_until(n->w, server_has_all, n, 10 * NS_PER_S));
    sim_run_for(n->w, NS_PER_S);
    assert_true(n->client.drained);
    assert_int_equal(conn_unsent(n->client.conn), 0);
    net_free(n);
}

TEST(finish_sends_all)
{
    for (uint64_t seed = 0; seed < 10; seed++) {
        struct net *n = net_new(seed);
        send_stream(&n->client, MIB);
        conn_finish(n->client.conn);
        assert_true(sim_run_until(n->w, server_closed, n, 10 * NS_PER_S));
        assert_int_equal(n->server.received, MIB);
        assert_int_equal(n->server.err, 0);
        assert_true(n->client.closed);
        assert_int_equal(n->client.err, -ECANCELED);
        sim_reactor_free(n->a);
        sim_reactor_free(n->b);
        net_free(n);
    }
}

TEST(finish_fails_if_the_peer_closes)
{
    struct net *n = net_new(5);
    conn_recv_pause(n->server.conn, true);
    send_stream(&n->client, 2 * MIB);
    conn_finish(n->client.conn);
    sim_run_for(n->w, NS_PER_S);
    assert_false(n->client.closed);
    conn_close(n->server.conn);
    assert_true(sim_run_until(n->w, client_closed, n, 10 * NS_PER_S));
    assert_int_equal(n->client.err, -ECONNRESET);
    net_free(n);
}

TEST(a_close_arrives_as_a_fin_or_a_reset)
{
    unsigned orderly = 0, reset = 0;
    for (uint64_t seed = 0; seed < 40; seed++) {
        struct net *n = net_new(seed);
        n->server.echo_close = seed & 1;
        send_stream(&n->client, 1000);
        if (!n->server.echo_close)
            conn_close(n->server.conn);
        assert_false(n->server.closed);
        assert_true(sim_run_until(n->w, client_closed, n, NS_PER_S));
        assert_true(n->server.closed);
        assert_int_equal(n->server.err, -ECANCELED);
        orderly += n->client.err == 0;
        reset += n->client.err == -ECONNRESET;
        sim_reactor_free(n->a);
        sim_reactor_free(n->b);
        net_free(n);
    }
    assert_int_equal(orderly + reset, 40);
    assert_true(orderly > 0 && reset > 0);
}

TEST(refused_and_timed_out)
{
    struct net *n = net_new(3);
    listener_close(n->listener);
    sim_run_for(n->w, NS_PER_MS);
    assert_false(n->client.closed); /* connections that were accepted stay */
    net_connect(n);
    assert_true(sim_run_until(n->w, client_closed, n, NS_PER_S));
    assert_int_equal(n->client.err, -ECONNREFUSED);
    assert_false(n->client.opened);
    assert_int_equal(io_listen(sim_reactor_io(n->b), ADDRESS, net_accept, n, &n->listener), 0);
    sim_cut(n->w, "a", "b");
    net_connect(n);
    assert_false(sim_run_until(n->w, client_closed, n, sim_config(n->w)->connect_timeout_ns - 1));
    assert_true(sim_run_until(n->w, client_closed, n, 10 * NS_PER_S));
    assert_int_equal(n->client.err, -ETIMEDOUT);
    /* Closing while it is being made. */
    sim_heal(n->w, "a", "b");
    net_connect(n);
    conn_close(n->client.conn);
    assert_true(sim_run_until(n->w, client_closed, n, NS_PER_S));
    assert_int_equal(n->client.err, -ECANCELED);
    assert_false(n->client.opened);
    net_free(n);
}

TEST(addresses_are_validated)
{
    struct net *n = net_new(4);
    struct reactor *r = sim_reactor_io(n->b);
    struct listener *l;
    struct conn *c;
    static const char *const bad[] = {"",        "unix:", "host", "host:", ":1",     "host:65536",
                                      "host:1x", "a:b:1", "[::1", "[::1]", "host]:1"};
    for (unsigned i = 0; i < ARRAY_LEN(bad); i++) {
        assert_int_equal(io_listen(r, bad[i], net_accept, n, &l), -EINVAL);
        assert_int_equal(io_connect(r, bad[i], &end_handler, &n->client, &c), -EINVAL);
    }
    assert_int_equal(io_listen(r, ADDRESS, net_accept, n, &l), -EADDRINUSE);
    assert_int_equal(io_listen(r, "unix:/run/x", net_accept, n, &l), 0);
    assert_int_equal(io_listen(r, "[::1]:0", net_accept, n, &l), 0);
    assert_string_not_equal(l->address, "[::1]:0");
    assert_memory_equal(l->address, "[::1]:", 6);
    net_free(n);
}

TEST(cut_delays_and_loses_nothing)
{
    struct net *n = net_new(6);
    sim_cut_one_way(n->w, "a", "b");
    send_stream(&n->client, 100000);
    send_stream(&n->server, 100000);
    sim_run_for(n->w, 30 * NS_PER_S);
    assert_int_equal(n->server.received, 0);
    assert_int_equal(n->client.received, 100000);
    sim_heal(n->w, "a", "b");
    sim_run_for(n->w, 10 * NS_PER_MS);
    assert_int_equal(n->server.received, 100000);
    net_free(n);
}

TEST(reset_at_a_byte)
{
    bool exact = false;
    for (uint64_t seed = 0; seed < 10; seed++) {
        struct net *n = net_new(seed);
        sim_link(n->w, "a", "b")->reset_after_bytes = 12345;
        send_stream(&n->client, 200000);
        sim_run_for(n->w, NS_PER_S);
        assert_true(n->client.closed && n->server.closed);
        assert_int_equal(n->client.err, -ECONNRESET);
        assert_int_equal(n->server.err, -ECONNRESET);
        assert_true(n->server.received <= 12345);
        exact |= n->server.received == 12345;
        assert_int_equal(sim_link(n->w, "a", "b")->carried_bytes, 12345);
        assert_int_equal(sim_link(n->w, "a", "b")->reset_after_bytes, 0);
        net_free(n);
    }
    assert_true(exact);
}

TEST(killed_process_ends_its_connections)
{
    for (uint64_t seed = 0; seed < 10; seed++) {
        struct net *n = net_new(seed);
        send_stream(&n->client, 10000);
        sim_run_for(n->w, 10000); /* The queued bytes are now in flight. */
        assert_int_equal(conn_unsent(n->client.conn), 0);
        assert_int_equal(n->server.received, 0);
        sim_reactor_crash(n->a, SIM_KILL);
        assert_true(sim_run_until(n->w, server_closed, n, NS_PER_S));
        assert_false(n->client.closed); /* A crashed process gets no callbacks. */
        if (n->server.err == 0)
            assert_int_equal(n->server.received, 10000);
        else
            assert_int_equal(n->server.err, -ECONNRESET);
        net_free(n);
    }
}

TEST(power_cut_leaves_connections_half_open)
{
    struct net *n = net_new(7);
    sim_reactor_crash(n->a, SIM_POWER);
    send_stream(&n->server, 1000);
    sim_run_for(n->w, 100 * NS_PER_S);
    assert_false(n->server.closed);
    n->a = sim_reactor_new(n->w, "a", MIB);
    assert_true(sim_run_until(n->w, server_closed, n, 10 * NS_PER_S));
    assert_int_equal(n->server.err, -ECONNRESET);
    net_free(n);
}

/* The kernel accepts and receives for a paused process, whose callbacks run when it resumes. */
TEST(paused_process)
{
    struct net *n = net_new(8);
    conn_close(n->client.conn);
    sim_run_for(n->w, NS_PER_S);
    sim_pause(n->b);
    net_connect(n);
    sim_run_for(n->w, NS_PER_S);
    assert_true(n->client.opened);
    assert_false(n->server.opened);
    send_stream(&n->client, 1000);
    sim_run_for(n->w, NS_PER_S);
    sim_resume(n->b);
    assert_true(sim_run_until(n->w, server_has_all, n, NS_PER_S));
    net_free(n);
}

/* Old connections' bytes may arrive after the new connection's. */
TEST(old_bytes_after_new)
{
    struct net *n = net_new(9);
    struct end old = n->client;
    sim_cut_one_way(n->w, "a", "b");
    n->client.conn->user = &old;
    send_stream(&old, 100);
    sim_run_for(n->w, NS_PER_MS);
    conn_close(old.conn);
    struct end *server_old = malloc(sizeof *server_old);
    *server_old = n->server;
    n->server.conn->user = server_old;
    sim_run_for(n->w, NS_PER_MS);
    sim_heal(n->w, "a", "b");
    sim_link(n->w, "a", "b")->down = true;
    net_connect(n);
    sim_link(n->w, "a", "b")->down = false;
    sim_run_for(n->w, 60 * NS_PER_S);
    assert_true(n->client.opened && server_old->closed);
    assert_true(server_old->received == 100 || server_old->err == -ECONNRESET);
    net_free(n);
    free(server_old);
}

/*
 * The sent bytes are delayed. Their sender loses the connection and makes a new one, which is not
 * delayed. Then all old bytes arrive in order, and only afterwards does the receiver learn that its
 * peer is gone.
 */
TEST(delayed_bytes_arrive_behind_a_new_connection)
{
    struct net *n = net_new(12);
    struct end old = n->client, *server_old = malloc(sizeof *server_old);
    assert_non_null(server_old);
    n->client.conn->user = &old;
    *server_old = n->server;
    n->server.conn->user = server_old;
    assert_int_equal(sim_break(n->w, "b", "nobody"), 0);
    sim_hold(n->w, "a", "b", 100 * NS_PER_MS);
    send_stream(&old, 5000);
    sim_run_for(n->w, 5 * NS_PER_MS);
    assert_int_equal(server_old->received, 0);
    assert_int_equal(sim_break(n->w, "a", "b"), 1);
    sim_run_for(n->w, 5 * NS_PER_MS);
    assert_true(old.closed && old.err == -ECONNRESET && !server_old->closed);
    net_connect(n);
    assert_true(sim_run_until(n->w, both_open, n, 20 * NS_PER_MS));
    send_stream(&n->client, 3000);
    assert_true(sim_run_until(n->w, server_has_all, n, 20 * NS_PER_MS));
    assert_int_equal(server_old->received, 0);
    sim_run_for(n->w, 200 * NS_PER_MS);
    assert_int_equal(server_old->received, 5000);
    conn_send(server_old->conn, &(struct segment){NULL, "x", 1}, 1); /* The peer is gone. */
    sim_run_for(n->w, 200 * NS_PER_MS);
    assert_true(server_old->closed && !n->client.closed && !n->server.closed);
    net_free(n);
    free(server_old);
}

TEST(delayed_flow_outlives_its_sender)
{
    struct net *n = net_new(1);
    uint32_t flow = sim_flow_of(n->client.conn);
    assert_int_equal(sim_flow_next(n->w, "a", ADDRESS, 0), flow);
    assert_int_equal(sim_flow_next(n->w, "a", ADDRESS, flow), 0);
    sim_flow_delay(n->w, flow);
    send_stream(&n->client, 5000);
    sim_run_for(n->w, NS_PER_MS);
    conn_close(n->client.conn);
    sim_run_for(n->w, 1000 * NS_PER_S);
    assert_int_equal(n->server.received, 0);

    sim_flow_release(n->w, flow, NS_PER_S);
    sim_run_for(n->w, NS_PER_S / 2);
    assert_int_equal(n->server.received, 5000);
    assert_false(conn_has_ended(n->server.conn));
    assert_true(sim_run_until(n->w, server_closed, n, NS_PER_S));
    net_free(n);
}

TEST(second_reset_leaves_no_gap)
{
    struct net *n = net_new(1);
    uint32_t flow = sim_flow_of(n->client.conn);
    sim_flow_delay(n->w, flow);
    send_stream(&n->client, 200000);
    conn_recv_pause(n->client.conn, true);
    send_stream(&n->server, 10);
    sim_run_for(n->w, NS_PER_MS);
    conn_close(n->client.conn); /* The unread bytes make this a reset. */
    sim_link(n->w, "a", "b")->reset_after_bytes = 100;
    sim_flow_release(n->w, flow, NS_PER_MS);
    assert_true(sim_run_until(n->w, server_closed, n, NS_PER_S));
    assert_int_equal(n->server.err, -ECONNRESET);
    assert_int_equal(n->server.received, 200000);
    net_free(n);
}

TEST(unix_socket_shows_its_close_at_once)
{
    struct net *n = net_new(1);
    n->client = n->server = (struct end){.w = n->w};
    sim_cut(n->w, "a", "b");
    assert_int_equal(io_listen(sim_reactor_io(n->b), "unix:/s", net_accept, n, &n->listener), 0);
    assert_int_equal(
        io_connect(sim_reactor_io(n->a), "unix:/s", &end_handler, &n->client, &n->client.conn), 0);
    assert_true(sim_run_until(n->w, both_open, n, NS_PER_S));
    conn_recv_pause(n->server.conn, true);
    send_stream(&n->client, 2 * MIB);
    sim_reset(n->w, "a", "b");
    sim_run_for(n->w, NS_PER_S);
    assert_false(conn_has_ended(n->server.conn));
    conn_close(n->client.conn);
    assert_true(conn_has_ended(n->server.conn));
    net_free(n);
}

TEST(a_link_limits_the_bandwidth)
{
    struct net *n = net_new(10);
    sim_link(n->w, "a", "b")->ns_per_kib = 1000000; /* about 1 MB/s */
    uint64_t start = sim_now(n->w);
    send_stream(&n->client, MIB);
    assert_true(sim_run_until(n->w, server_has_all, n, 10 * NS_PER_S));
    uint64_t took = sim_now(n->w) - start;
    assert_true(took > 1000 * NS_PER_MS && took < 1100 * NS_PER_MS);
    net_free(n);
}

TEST(a_port_limits_the_bandwidth)
{
    for (enum sim_direction d = SIM_OUT; d <= SIM_IN; d++) {
        struct net *n = net_new(11);
        const struct sim_config *c = sim_config(n->w);
        *sim_port(n->w, d == SIM_OUT ? "a" : "b", d) = (struct sim_port){MIB, NS_PER_MS};
        uint64_t start = sim_now(n->w);
        conn_set_low_water(n->client.conn, 1);
        send_stream(&n->client, MIB);
        sim_run_for(n->w, NS_PER_MS);
        assert_in_range(MIB - conn_unsent(n->client.conn), c->notsent_lowat_bytes,
                        c->notsent_lowat_bytes + 3 * c->chunk_max);
        assert_false(n->client.drained);
        assert_true(sim_run_until(n->w, server_has_all, n, 10 * NS_PER_S));
        assert_in_range(sim_now(n->w) - start, 999 * NS_PER_MS, 1010 * NS_PER_MS);
        assert_true(n->client.drained);
        net_free(n);
    }
}

TEST(cpu_quota)
{
    struct net *n = net_new(12);
    *sim_cpu(n->a) = SIM_CPU_TYPICAL;
    sim_cpu(n->a)->quota_permille = 10;
    uint64_t start = sim_now(n->w);
    send_stream(&n->client, MIB);
    assert_true(sim_run_until(n->w, server_has_all, n, 10 * NS_PER_S));
    assert_in_range(sim_now(n->w) - start, 100 * NS_PER_MS, 120 * NS_PER_MS);
    net_free(n);
}

/* ---- chaos: processes that talk, die inside their own callbacks, and return ---- */

#define PARTIES 3

struct party {
    struct chaos *chaos;
    struct sim_reactor *r;
    char host[2], address[16];
    struct timer tick;
    bool dead;
    unsigned lives;
};

struct chaos {
    struct sim_world *w;
    struct party party[PARTIES];
    uint64_t received, opened, closed, crashed;
};

/* Once in a while the process ends right here, with its logic on the stack. */
static bool maybe_die(struct party *p)
{
    if (!sim_chance(p->chaos->w, 150))
        return false;
    p->chaos->crashed++;
    sim_reactor_crash(p->r, sim_chance(p->chaos->w, 2) ? SIM_POWER : SIM_KILL);
    return true;
}

static void chaos_send(struct party *p, struct conn *c)
{
    struct buf *b = buf_alloc(sim_reactor_io(p->r)->arena, 5000);
    if (!b)
        return;
    memset(b->data, (int)p->lives, 5000);
    conn_send(c, &(struct segment){b, b->data, 1 + (uint32_t)(sim_rand(p->chaos->w) % 5000)}, 1);
    buf_unref(b);
}

static void chaos_open(struct conn *c)
{
    struct party *p = c->user;
    p->chaos->opened++;
    if (!maybe_die(p))
        chaos_send(p, c);
}

static size_t chaos_data(struct conn *c, const uint8_t *data, size_t len)
{
    struct party *p = c->user;
    if (maybe_die(p))
        return len;
    p->chaos->received += len;
    sim_fold(p->chaos->w, data[0] + data[len - 1]);
    switch (sim_rand(p->chaos->w) % 8) {
    case 0:
        conn_close(c);
        break;
    case 1:
        chaos_send(p, c);
        conn_finish(c);
        break;
    case 2:
        conn_recv_pause(c, true);
        conn_recv_pause(c, false);
        return len / 2;
    default:
        chaos_send(p, c);
    }
    return len;
}

static void chaos_closed(struct conn *c, int err)
{
    struct party *p = c->user;
    p->chaos->closed++;
    sim_fold(p->chaos->w, (uint64_t)(int64_t)err);
    maybe_die(p);
}

static const struct conn_handler chaos_handler = {chaos_open, chaos_data, NULL, NULL, chaos_closed};

static void chaos_accept(struct listener *l, struct conn *c)
{
    c->handler = &chaos_handler;
    c->user = l->user;
    if (sim_chance(((struct party *)l->user)->chaos->w, 10))
        conn_close(c);
    else
        maybe_die(l->user);
}

static void chaos_tick(struct timer *t)
{
    struct party *p = container_of(t, struct party, tick);
    struct reactor *r = sim_reactor_io(p->r);
    struct conn *c;
    if (maybe_die(p))
        return;
    int err = io_connect(r, p->chaos->party[sim_rand(p->chaos->w) % PARTIES].address,
                         &chaos_handler, p, &c);
    assert_int_equal(err, 0);
    timer_set(r, t, io_now(r) + sim_rand(p->chaos->w) % NS_PER_MS);
}

static void chaos_dead(void *user)
{
    ((struct party *)user)->dead = true;
}

static void party_start(struct party *p)
{
    struct listener *l;
    p->r = sim_reactor_new(p->chaos->w, p->host, MIB);
    p->dead = false;
    p->lives++;
    sim_on_crash(p->r, chaos_dead, p);
    assert_int_equal(io_listen(sim_reactor_io(p->r), p->address, chaos_accept, p, &l), 0);
    p->tick = (struct timer){.fn = chaos_tick};
    timer_set(sim_reactor_io(p->r), &p->tick, 0);
}

static uint64_t chaos_run(uint64_t seed, struct chaos *c)
{
    memset(c, 0, sizeof *c);
    c->w = sim_world_new(seed);
    for (unsigned i = 0; i < PARTIES; i++) {
        struct party *p = &c->party[i];
        p->chaos = c;
        snprintf(p->host, sizeof p->host, "%c", 'a' + (char)i);
        snprintf(p->address, sizeof p->address, "%c:7000", 'a' + (char)i);
        party_start(p);
    }
    for (unsigned round = 0; round < 200; round++) {
        unsigned a = (unsigned)(sim_rand(c->w) % PARTIES), b = (unsigned)(sim_rand(c->w) % PARTIES);
        switch (sim_rand(c->w) % 4) {
        case 0:
            sim_cut_one_way(c->w, c->party[a].host, c->party[b].host);
            break;
        case 1:
            sim_reset(c->w, c->party[a].host, c->party[b].host);
            break;
        default:
            sim_heal(c->w, c->party[a].host, c->party[b].host);
        }
        sim_run_for(c->w, sim_rand(c->w) % (2 * NS_PER_MS));
        if (c->party[a].dead)
            party_start(&c->party[a]);
    }
    uint64_t h = sim_hash(c->w);
    sim_world_free(c->w);
    return h;
}

TEST(random_crashes_in_callbacks_are_deterministic)
{
    struct chaos c, again;
    for (uint64_t seed = 1; seed <= 5; seed++) {
        assert_int_equal(chaos_run(seed, &c), chaos_run(seed, &again));
        assert_int_equal(c.received, again.received);
        assert_true(c.crashed > 5 && c.opened > 50 && c.closed > 50 && c.received > 100000);
    }
}

static uint64_t hash_of_run(uint64_t seed)
{
    struct net *n = net_new(seed);
    for (unsigned i = 0; i < 5; i++) {
        send_stream(&n->client, 50000);
        send_stream(&n->server, 50000);
        sim_run_for(n->w, 300000);
    }
    sim_reset(n->w, "a", "b");
    sim_run_for(n->w, NS_PER_S);
    assert_true(n->client.closed && n->server.closed);
    sim_fold(n->w, n->client.received);
    sim_fold(n->w, n->server.received);
    uint64_t h = sim_hash(n->w);
    net_free(n);
    return h;
}

/* The hash must be the same on every machine and build type. It changes only with the simulated
 * world. */
#define HASH_OF_SEED_1 UINT64_C(0x11e6af8066a5cc49)

TEST(a_seed_determines_the_history)
{
    assert_int_equal(hash_of_run(1), hash_of_run(1));
    assert_int_not_equal(hash_of_run(1), hash_of_run(2));
    if (hash_of_run(1) != HASH_OF_SEED_1)
        fail_msg("seed 1 gives 0x%016llx", (unsigned long long)hash_of_run(1));
}
