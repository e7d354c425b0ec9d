/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the contract of io.h for connections over unix sockets, TCP and TLS. test_uring_connect.c
 * tests how they are established. */

#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>
#include <sys/un.h>

#include "base/uring/conn_internal.h"
#include "tests/lib/base/conn_fixture.h"
#include "tests/lib/base/offload_fixture.h"
#include "tests/lib/base/tls_fixture.h"
#include "tests/lib/test.h"

#define PLAIN WITH(setup_conns, teardown_reactor)
#define TLS WITH(setup_tls, teardown_tls)
#define OFFLOADED WITH(setup_offloaded, teardown_reactor)
#define OFFLOADED_TLS WITH(setup_offloaded_tls, teardown_tls)

/* ---- streams ---- */

static int setup_offloaded(void **state)
{
    int err = setup_conns(state);
    if (err == 0)
        offload_always(reactor);
    return err;
}

static int setup_offloaded_tls(void **state)
{
    secret = tls_of("replica-1");
    return setup_offloaded(state);
}

static int setup_tls(void **state)
{
    secret = tls_of("replica-1");
    return setup_conns(state);
}

static int teardown_tls(void **state)
{
    tls_free(secret);
    secret = NULL;
    return teardown_reactor(state);
}

static void finish_when_both_are_done(struct peer *p)
{
    if (client.received == client.to_receive && server.received == server.to_receive)
        conn_finish(client.conn);
}

TEST(large_streams_flow_both_ways, PLAIN, TLS, OFFLOADED, OFFLOADED_TLS)
{
    for (unsigned where = 0; where < 3; where++) {
        for (unsigned kind = 0; kind < 4; kind++) {
            uint64_t bytes = 3 << 20;
            client.to_send = server.to_receive = bytes;
            server.to_send = client.to_receive = bytes / 2 + 12345;
            client.use_fill = server.use_fill = kind & 1;
            client.use_pause = server.use_pause = kind & 2;
            client.when_received = server.when_received = finish_when_both_are_done;
            client.paused = server.paused = false; /* the end may come in a pause */
            begin(where);
            run();
            assert_int_equal(client.n_open, 1);
            assert_int_equal(client.n_closed, 1);
            assert_int_equal(client.err, -ECANCELED);
            assert_int_equal(server.n_closed, 1);
            assert_int_equal(server.err, 0);
            assert_true(server.received == bytes && client.received == bytes / 2 + 12345);
            assert_true(client.n_drained > 0 && server.n_drained > 0);
            end();
        }
    }
}

/* The data exceeds the socket buffers, so sends are partial while more is queued. */
TEST(partial_sends_are_continued, PLAIN, TLS, OFFLOADED, OFFLOADED_TLS)
{
    for (unsigned where = 0; where < 3; where++) {
        for (unsigned kind = 0; kind < 2; kind++) {
            client.queue_max = server.queue_max = 12 << 20;
            client.to_send = server.to_receive = 24 << 20;
            server.to_send = client.to_receive = 13 << 20;
            client.use_pause = server.use_pause = kind;
            client.use_fill = server.use_fill = true;
            client.when_received = server.when_received = finish_when_both_are_done;
            begin(where);
            run();
            assert_int_equal(client.err, -ECANCELED);
            assert_int_equal(server.err, 0);
            assert_true(server.received == 24 << 20 && client.received == 13 << 20);
            end();
        }
    }
}

/* ---- finish and close ---- */

TEST(finish_sends_everything_first)
{
    for (unsigned where = 0; where < 3; where++) {
        client.to_send = server.to_receive = 900 << 10; /* It is all queued at once. */
        /* The client never reads the server's bytes. That must not lose any of its own. */
        server.to_send = 4096;
        client.to_receive = 4096;
        begin(where);
        assert_true(client.queued == client.to_send);
        conn_finish(client.conn);
        run();
        assert_true(server.received == 900 << 10);
        assert_int_equal(server.err, 0);
        assert_int_equal(client.err, -ECANCELED);
        assert_true(client.received == 0);
        end();
    }
}

/* Both ends stop reading, and neither may wait for the other. */
TEST(both_may_finish, PLAIN)
{
    client.to_send = server.to_send = 900 << 10;
    client.to_receive = server.to_receive = 900 << 10;
    begin(0);
    while (!server.conn)
        run_for(NS_PER_MS / 10);
    conn_finish(client.conn);
    conn_finish(server.conn);
    uint64_t begun = io_now(reactor);
    run();
    assert_true(io_now(reactor) - begun < 10 * NS_PER_S);
    assert_int_equal(client.n_closed + server.n_closed, 2);
    end();
}

TEST(a_paused_sender_notices_a_close, PLAIN, OFFLOADED)
{
    client.to_send = server.to_receive = 64 << 20;
    begin(0);
    while (!server.conn)
        run_for(NS_PER_MS / 10);
    conn_recv_pause(client.conn, true);
    conn_recv_pause(server.conn, true);
    client.paused = server.paused = true;
    do /* until the socket is full */
        run_for(NS_PER_MS);
    while (conn_unsent(client.conn) == 0);
    conn_close(server.conn);
    run();
    assert_true(client.err != 0 && client.err != -ECANCELED);
    end();
}

TEST(close_discards_unsent_data)
{
    for (unsigned where = 0; where < 3; where++) {
        client.paused = false;
        client.to_send = server.to_receive = 64 << 20;
        server.to_send = client.to_receive = 64 << 20;
        server.use_fill = client.use_fill = true;
        begin(where);
        /* Close with both queues full, and with a receive and a send in flight. */
        while (server.received == 0)
            run_for(NS_PER_MS / 10);
        client.in_call = true;
        conn_close(client.conn);
        client.in_call = false;
        client.paused = true; /* nothing but on_closed from here on: peer_on_data would fail */
        assert_int_equal(client.n_closed, 0);
        assert_int_equal(conn_unsent(client.conn), 0);
        conn_close(client.conn); /* A second close has no effect. */
        run();
        assert_int_equal(client.n_closed, 1);
        assert_int_equal(client.err, -ECANCELED);
        assert_int_equal(server.n_closed, 1);
        assert_true(server.err != -ECANCELED);
        end();
    }
}

static size_t swallow(struct conn *c, const uint8_t *data, size_t len)
{
    server.received += len;
    return len;
}

/* A send of 64 MiB must show progress when the receiver has taken only a part. */
TEST(a_slow_receiver_shows_progress, PLAIN)
{
    static const struct conn_handler swallows = {.on_data = swallow, .on_closed = peer_on_closed};
    client.to_send = client.to_receive = server.to_send = server.received = 0;
    server_handler = &swallows;
    begin(0);
    struct buf *b = buf_alloc_must(reactor->arena, 1 << 20);
    for (unsigned i = 0; i < 64; i++)
        conn_send(client.conn, &(struct segment){b, b->data, 1 << 20}, 1);
    buf_unref(b);
    while (!server.conn)
        run_for(NS_PER_MS / 10);
    conn_recv_pause(server.conn, true);
    run_for(20 * NS_PER_MS);
    size_t before = conn_unsent(client.conn);
    assert_true(before > 32 << 20);
    conn_recv_pause(server.conn, false);
    while (server.received < 16 << 20)
        run_for(NS_PER_MS / 10);
    conn_recv_pause(server.conn, true);
    run_for(20 * NS_PER_MS);
    assert_true(server.received < 60 << 20);
    assert_true(conn_unsent(client.conn) < before);
    conn_close(client.conn);
    conn_close(server.conn);
    run();
    server_handler = &peer_handler;
    end();
}

/* The server reads nothing: the client's send and its fill stay with the kernel, until it closes.
 */
TEST(close_cancels_operations_in_flight)
{
    for (unsigned where = 0; where < 3; where++) {
        client.to_send = 64 << 20;
        server.to_receive = 64 << 20;
        begin(where);
        while (!server.conn)
            run_for(NS_PER_MS);
        conn_recv_pause(server.conn, true);
        server.paused = true;
        for (uint64_t queued = 0; queued != client.queued ||
                                  !conn_unsent(client.conn);) { /* until the sockets are full */
            queued = client.queued;
            run_for(20 * NS_PER_MS);
        }
        assert_true(conn_unsent(client.conn) > 0);
        /* A fill that will not be served. */
        conn_recv_into(client.conn, client.fill, FILL_MAX);
        run_for(5 * NS_PER_MS);
        conn_close(client.conn);
        while (client.conn)
            run_for(NS_PER_MS);
        /* References on unsent buffers were dropped by then; the server's side holds none. */
        assert_int_equal(arena_used_bytes(reactor->arena), 0);
        free(client.fill);
        client.fill = aligned_alloc(4096, FILL_MAX);
        conn_close(server.conn);
        run();
        server.paused = false;
        end();
    }
}

TEST(a_paused_connection_gets_no_callbacks)
{
    client.to_send = server.to_receive = 100000;
    begin(0);
    run_for(NS_PER_MS / 10);
    while (!server.conn)
        run_for(NS_PER_MS);
    conn_recv_pause(server.conn, true);
    server.paused = true;
    conn_finish(client.conn);
    run_for(10 * NS_PER_MS);
    uint64_t before = server.received;
    run_for(10 * NS_PER_MS);
    assert_true(server.received == before);
    assert_int_equal(server.n_closed, 0); /* The close is reported after the data. */
    server.paused = false;
    conn_recv_pause(server.conn, false);
    assert_true(server.received == before); /* not from inside the call */
    run();
    assert_true(server.received == 100000);
    assert_int_equal(server.err, 0);
    end();
}

static size_t takes_nothing(struct conn *c, const uint8_t *data, size_t len)
{
    return 0;
}

TEST(a_full_unconsumed_window_closes_the_connection, PLAIN, TLS, OFFLOADED, OFFLOADED_TLS)
{
    static const struct conn_handler stubborn = {.on_data = takes_nothing,
                                                 .on_closed = peer_on_closed};
    client.to_send = 4 << 20;
    server_handler = &stubborn;
    begin(0);
    run();
    server_handler = &peer_handler;
    assert_int_equal(server.err, -EMSGSIZE);
    assert_true(client.err != 0);
    end();
}

static void close_in_on_data(struct peer *p)
{
    conn_close(p->conn);
    conn_send(p->conn, &(struct segment){.ptr = "x", .len = 1}, 1); /* It is discarded. */
    conn_finish(p->conn);
    p->paused = true;
}

TEST(a_handler_may_close_in_a_callback, PLAIN, TLS, OFFLOADED, OFFLOADED_TLS)
{
    client.to_send = server.to_receive = 5000;
    server.when_received = close_in_on_data;
    begin(1);
    run();
    assert_int_equal(server.err, -ECANCELED);
    assert_int_equal(server.n_closed, 1);
    assert_int_equal(client.n_closed, 1);
    server.paused = false;
    end();
}

static void close_on_accept(struct listener *l, struct conn *c)
{
    c->handler = &peer_handler;
    c->user = &server;
    server.conn = c;
    conn_close(c);
}

TEST(an_acceptor_may_refuse, PLAIN)
{
    assert_int_equal(io_listen(reactor, address_of(0), close_on_accept, &server, &listener), 0);
    assert_int_equal(io_connect(reactor, listener->address, &peer_handler, &client, &client.conn),
                     0);
    open_ends = 2;
    run();
    assert_int_equal(server.err, -ECANCELED);
    assert_int_equal(client.n_closed, 1);
    end();
}

/* A peer's last bytes arrive, although sends to it fail. */
TEST(data_sent_before_a_close_arrives)
{
    for (unsigned where = 0; where < 2; where++) {
        client.to_send = 0;
        server.to_send = client.to_receive = 60000;
        begin(where);
        conn_recv_pause(client.conn, true);
        client.paused = true;
        while (!server.conn || conn_unsent(server.conn))
            run_for(NS_PER_MS);
        conn_finish(server.conn);
        run_for(10 * NS_PER_MS);
        if (where == 0) { /* With TCP, the following reset discards unread bytes. */
            conn_close(server.conn);
            run_for(10 * NS_PER_MS);
            uint8_t word[1000] = {0};
            conn_send(client.conn, &(struct segment){.ptr = word, .len = sizeof word}, 1);
            run_for(10 * NS_PER_MS);
        }
        client.paused = false;
        conn_recv_pause(client.conn, false);
        run();
        assert_true(client.received == 60000);
        end();
    }
}

/* A plain socket, connected to the listener. */
static int raw_client(void)
{
    struct sockaddr_un un = {.sun_family = AF_UNIX};
    snprintf(un.sun_path, sizeof un.sun_path, "%s", in_dir("socket"));
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0);
    assert_int_equal(connect(fd, (struct sockaddr *)&un, sizeof un), 0);
    return fd;
}

static void accept_client(struct listener *l, struct conn *c)
{
    c->handler = &peer_handler;
    c->user = &client;
    client.conn = c;
}

TEST(peers_that_never_end_are_not_waited_for, PLAIN)
{
    struct listener *second;
    char second_address[300];
    uint8_t text[100];
    assert_int_equal(io_listen(reactor, address_of(0), on_accept, &server, &listener), 0);
    int quiet = raw_client();
    while (!server.conn)
        run_for(NS_PER_MS);
    rename(in_dir("socket"), in_dir("socket1"));
    snprintf(second_address, sizeof second_address, "unix:%s", in_dir("socket"));
    assert_int_equal(io_listen(reactor, second_address, accept_client, NULL, &second), 0);
    int deaf = raw_client();
    while (!client.conn)
        run_for(NS_PER_MS);
    open_ends = 2;

    /* The first connection finishes, while its peer neither closes nor reads. */
    server.to_send = 100;
    pump(&server);
    conn_finish(server.conn);
    /* The peer of the second stops receiving, but still sends. */
    assert_int_equal(shutdown(deaf, SHUT_RD), 0);
    conn_send(client.conn, &(struct segment){.ptr = "x", .len = 1}, 1);
    run_for(5 * NS_PER_MS);
    assert_int_equal(client.n_closed, 0);
    assert_int_equal(conn_unsent(client.conn), 0);
    client.to_receive = 100;
    pattern(text, sizeof text, client.stream_in);
    assert_int_equal(send(deaf, text, sizeof text, 0), sizeof text);
    run();
    assert_true(client.received == 100);
    assert_int_equal(client.err, -EPIPE);
    assert_int_equal(server.err, -ECANCELED);
    assert_int_equal(recv(quiet, text, sizeof text, 0), 100);
    assert_int_equal(recv(quiet, text, sizeof text, 0), 0);
    close(quiet);
    close(deaf);
    listener_close(second);
    unlink(in_dir("socket1"));
    end();
}

/* ---- the end of a reactor ---- */

TEST(a_reactor_may_be_freed_with_open_connections, PLAIN)
{
    client.to_send = server.to_receive = 64 << 20;
    begin(1);
    run_for(NS_PER_MS);
    client.in_call = server.in_call = true; /* No further callback may occur. */
    teardown_reactor(state);
    assert_int_equal(client.n_closed + server.n_closed, 0);
}

/* ---- TLS key updates ---- */

static unsigned keys_used;

static void wear_out(struct iteration_hook *h)
{
    struct tls_stream *t = open_ends == 2 ? uconn_of(client.conn)->tls : NULL;
    if (t && !uconn_of(client.conn)->is_transferring && t->records_left > 3) {
        t->records_left = 3;
        keys_used++;
    }
}

TEST(keys_are_updated_during_a_transfer, TLS, OFFLOADED_TLS)
{
    static struct iteration_hook hook = {.fn = wear_out};
    reactor_add_hook(reactor, &hook);
    client.to_send = server.to_receive = server.to_send = client.to_receive = 16 << 20;
    client.when_received = server.when_received = finish_when_both_are_done;
    begin(1);
    run();
    assert_int_equal(server.received, server.to_receive);
    assert_int_equal(client.received, client.to_receive);
    assert_true(keys_used > 2);
    end();
}

/* ---- I/O threads ---- */

TEST(only_a_saturated_reactor_offloads, OFFLOADED, OFFLOADED_TLS)
{
    static const struct {
        unsigned load_percent;
        uint64_t bytes;
        bool offloads;
    } steps[] = {{10, 1 << 20, false}, {60, 1 << 20, false}, {90, 1 << 20, true},
                 {90, 8 << 10, false}, {60, 1 << 20, true},  {40, 1 << 20, false}};
    struct offload *o = &uring_of(reactor)->offload;
    for (size_t i = 0; i < ARRAY_LEN(steps); i++) {
        uint64_t n_tasks = o->n_tasks;
        offload_adapt(o, steps[i].load_percent);
        client.to_send = server.to_receive = steps[i].bytes;
        server.when_received = finish_when_both_are_done;
        begin(0);
        run();
        end();
        assert_int_equal(o->n_tasks > n_tasks, steps[i].offloads);
    }
}

static void stop_after_next_iteration(struct timer *t)
{
    t->fn = stop_soon;
    timer_set(reactor, t, io_iteration_now(reactor) + 1);
}

/* The reactor enters the kernel only between two iterations. */
static void run_two_iterations(void)
{
    struct timer t = {.fn = stop_after_next_iteration};
    timer_set(reactor, &t, 0);
    run();
    timer_cancel(reactor, &t);
}

/* Only an iteration completes a transfer, so the caller finds it unfinished. */
static void run_until_transfer(struct peer *p, bool fills)
{
    client.to_send = server.to_receive = UINT64_MAX;
    server.use_fill = true;
    begin(0);
    while (!p->conn || !uconn_of(p->conn)->is_transferring ||
           (uconn_of(p->conn)->transfer->fill != NULL) != fills)
        run_two_iterations();
}

TEST(a_sender_may_close_during_a_transfer, OFFLOADED, OFFLOADED_TLS)
{
    run_until_transfer(&client, false);
    assert_true(conn_unsent(client.conn) >= uconn_of(client.conn)->transfer->send_bytes);
    conn_close(client.conn);
    assert_true(arena_used_bytes(reactor->arena) > 0);
    run();
    assert_int_equal(client.err, -ECANCELED);
    end();
}

TEST(a_receiver_may_close_during_a_transfer, OFFLOADED, OFFLOADED_TLS)
{
    run_until_transfer(&server, true);
    uint64_t received = server.received;
    conn_close(server.conn);
    run();
    assert_true(server.err == -ECANCELED && server.received == received);
    end();
}

TEST(a_sender_may_finish_during_a_transfer, OFFLOADED, OFFLOADED_TLS)
{
    run_until_transfer(&client, false);
    server.to_receive = client.queued;
    conn_finish(client.conn);
    run();
    assert_true(server.err == 0 && server.received == client.queued);
    end();
}

TEST(a_reactor_may_be_freed_during_a_transfer, OFFLOADED, OFFLOADED_TLS)
{
    run_until_transfer(&server, true);
    listener_close(listener);
}

TEST(a_damaged_record_ends_a_transfer, OFFLOADED_TLS)
{
    static const uint8_t garbage[100];
    run_until_transfer(&server, true);
    while (send(uconn_of(client.conn)->fd, garbage, sizeof garbage, MSG_DONTWAIT) <= 0)
        run_two_iterations();
    run();
    assert_int_equal(server.err, -EPROTO);
    end();
}

static int make_files(void **state)
{
    return make_dir(state) || make_authority("storage", "replica-1");
}

EACH_TEST(PLAIN, TLS);
ALL_TESTS(WITH(make_files, free_peers));
