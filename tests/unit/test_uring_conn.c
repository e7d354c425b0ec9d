/* Connections of the io_uring reactor over real unix and TCP sockets: io.h's promises, one by one. They hold over TLS, too. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <cmocka.h>

#include <arpa/inet.h>
#include <dlfcn.h>
#include <errno.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <time.h>

#include "base/uring_conn_internal.h"
#include "tests/unit/tls_fixture.h"
#include "tests/unit/uring_fixture.h"

/* ---- a peer of these tests ---- */

#define FILL_MAX (512u << 10)

struct peer {
    struct conn *conn;
    uint64_t stream_in, stream_out; /* which pattern comes, and goes */
    uint64_t received, to_receive;
    uint64_t queued, to_send;
    size_t queue_max; /* how much is queued at once; default 1 MiB */
    uint64_t seed;
    uint8_t *fill; /* where conn_recv_into() puts bytes */
    size_t fill_len;
    bool use_fill, use_pause, paused;
    unsigned n_open, n_drained, n_closed;
    int err;
    struct timer unpause;
    void (*when_closed)(struct peer *p);
    void (*when_received)(struct peer *p); /* all of to_receive */
    bool in_call;                          /* inside one of io.h's calls: no callback may come */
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
        fail_msg("bytes %llu to %llu of the stream are wrong", (unsigned long long)p->received, (unsigned long long)(p->received + n));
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
    if (p->received + take >= p->to_receive || p->to_receive - p->received == len)
        take = len; /* no more will come that could present the rest again */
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
            struct segment segs[3] = {{b, b->data, (uint32_t)half}, {.len = 0}, {b, b->data + half, (uint32_t)(n - half)}};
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
    assert_true(conn_unsent(c) < (256 << 10) + (secret ? 1 << 10 : 0)); /* sealing what is queued makes it a little longer */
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

/* Both ends of a new connection; what the client queues before it is open counts too. */
static void begin(unsigned where)
{
    assert_int_equal(io_listen(reactor, address_of(where), on_accept, &server, &listener), 0);
    client.in_call = true;
    assert_int_equal(io_connect(reactor, listener->address, &peer_handler, &client, &client.conn), 0);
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

/* ---- streams ---- */

static void finish_when_both_are_done(struct peer *p)
{
    if (client.received == client.to_receive && server.received == server.to_receive)
        conn_finish(client.conn);
}

static void large_streams_flow_both_ways(void **state)
{
    for (unsigned where = 0; where < 3; where++) {
        for (unsigned kind = 0; kind < 4; kind++) {
            uint64_t bytes = 3 << 20;
            client.received = client.queued = server.received = server.queued = 0;
            client.to_send = server.to_receive = bytes;
            server.to_send = client.to_receive = bytes / 2 + 12345;
            client.use_fill = server.use_fill = kind & 1;
            client.use_pause = server.use_pause = kind & 2;
            client.when_received = server.when_received = finish_when_both_are_done;
            client.n_open = client.n_closed = server.n_closed = 0;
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

/* More than the sockets hold: the kernel has a send of ours while more is queued, and takes parts of it. */
static void what_the_socket_does_not_take_is_sent_later(void **state)
{
    for (unsigned where = 0; where < 3; where++) {
        for (unsigned kind = 0; kind < 2; kind++) {
            client.received = client.queued = server.received = server.queued = 0;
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

static void stop_soon(struct timer *t)
{
    reactor->stopping = true;
}

static void run_for(uint64_t ns)
{
    struct timer t = {.fn = stop_soon};
    timer_set(reactor, &t, io_now(reactor) + ns);
    run();
}

/* ---- finish and close ---- */

static void finish_sends_everything_first(void **state)
{
    for (unsigned where = 0; where < 3; where++) {
        client.received = client.queued = server.received = server.queued = 0;
        client.to_send = server.to_receive = 900 << 10; /* under a megabyte: all is queued at once */
        /* The server sends what nobody will take: the client wants nothing more, and loses nothing of its own by that. */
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

/* Neither hears the other any more, and neither waits for the other to. */
static void both_may_finish(void **state)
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

/* It has something to say, and does not listen: that nobody hears it is told all the same. */
static void a_pause_does_not_hide_the_end_from_who_sends(void **state)
{
    client.to_send = server.to_receive = 64 << 20;
    begin(0);
    while (!server.conn)
        run_for(NS_PER_MS / 10);
    conn_recv_pause(client.conn, true);
    conn_recv_pause(server.conn, true);
    client.paused = server.paused = true;
    run_for(20 * NS_PER_MS);
    assert_true(conn_unsent(client.conn) > 0);
    conn_close(server.conn);
    run();
    assert_true(client.err != 0 && client.err != -ECANCELED);
    end();
}

static void close_drops_what_is_unsent(void **state)
{
    for (unsigned where = 0; where < 3; where++) {
        client.received = client.queued = server.received = server.queued = 0;
        client.n_closed = server.n_closed = 0;
        client.paused = false;
        client.to_send = server.to_receive = 64 << 20;
        server.to_send = client.to_receive = 64 << 20;
        server.use_fill = client.use_fill = true;
        begin(where);
        /* Closes in the middle of everything: both queues full, a receive and a send in the kernel's hands. */
        for (unsigned i = 0; i < 8; i++) {
            reactor->stopping = true; /* one turn */
            assert_int_equal(uring_reactor_run(reactor), 0);
        }
        client.in_call = true;
        conn_close(client.conn);
        client.in_call = false;
        client.paused = true; /* nothing but on_closed from here on: peer_on_data would fail */
        assert_int_equal(client.n_closed, 0);
        assert_int_equal(conn_unsent(client.conn), 0);
        conn_close(client.conn); /* twice is once */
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

/* The kernel is to send 64 MiB, and the other side takes a part of it: it is seen to take something. */
static void who_takes_slowly_is_seen_to_take(void **state)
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

/* The server reads nothing: the client's send and its fill stay with the kernel, until it closes. */
static void close_takes_back_what_the_kernel_has(void **state)
{
    for (unsigned where = 0; where < 3; where++) {
        client.received = client.queued = server.received = server.queued = 0;
        client.to_send = 64 << 20;
        server.to_receive = 64 << 20;
        begin(where);
        while (!server.conn)
            run_for(NS_PER_MS);
        conn_recv_pause(server.conn, true);
        server.paused = true;
        for (uint64_t queued = 0; queued != client.queued || !conn_unsent(client.conn);) { /* until the sockets are full */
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

static void paused_peers_hear_nothing(void **state)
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
    assert_int_equal(server.n_closed, 0); /* the end comes after what came before it */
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

static void what_never_fits_the_window_ends_the_connection(void **state)
{
    static const struct conn_handler stubborn = {.on_data = takes_nothing, .on_closed = peer_on_closed};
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
    conn_send(p->conn, &(struct segment){.ptr = "x", .len = 1}, 1); /* goes nowhere */
    conn_finish(p->conn);
    p->paused = true;
}

static void a_handler_may_close_in_a_callback(void **state)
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

static void an_acceptor_may_refuse(void **state)
{
    assert_int_equal(io_listen(reactor, address_of(0), close_on_accept, &server, &listener), 0);
    assert_int_equal(io_connect(reactor, listener->address, &peer_handler, &client, &client.conn), 0);
    open_ends = 2;
    run();
    assert_int_equal(server.err, -ECANCELED);
    assert_int_equal(client.n_closed, 1);
    end();
}

/* What a peer said before it went away is heard, though our own sends to it fail. */
static void last_words_are_heard(void **state)
{
    for (unsigned where = 0; where < 2; where++) {
        client.received = client.queued = server.received = server.queued = 0;
        client.to_send = 0;
        server.to_send = client.to_receive = 60000;
        begin(where);
        conn_recv_pause(client.conn, true);
        client.paused = true;
        while (!server.conn || conn_unsent(server.conn))
            run_for(NS_PER_MS);
        conn_finish(server.conn);
        run_for(10 * NS_PER_MS);
        if (where == 0) { /* over TCP, the reset that follows takes unread bytes with it: that is TCP's */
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

static void peers_that_never_end_are_not_waited_for(void **state)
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

    /* One is finished, and its peer neither closes nor reads at first. */
    server.to_send = 100;
    pump(&server);
    conn_finish(server.conn);
    /* The other takes nothing any more, and says something still. */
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

/* ---- connecting and listening ---- */

static int connect_result(const char *address)
{
    peer_init(&client, 1);
    open_ends = 1;
    int r = io_connect(reactor, address, &peer_handler, &client, &client.conn);
    if (r < 0)
        return r;
    run();
    assert_int_equal(client.n_open, 0);
    return client.err;
}

/* The connected TCP sockets of this process, and how many of them wait for acknowledgements before they send more. */
static unsigned tcp_sockets(unsigned *ret_waiting)
{
    unsigned n = 0;
    *ret_waiting = 0;
    for (int fd = 0; fd < 256; fd++) {
        struct sockaddr_storage peer;
        int at_once;
        socklen_t peer_len = sizeof peer, len = sizeof at_once;
        if (getpeername(fd, (struct sockaddr *)&peer, &peer_len) < 0 || getsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &at_once, &len) < 0)
            continue;
        n++;
        *ret_waiting += !at_once;
    }
    return n;
}

/* "Both the client and server SHOULD disable Nagle's algorithm", says NBD, and all that is spoken here is of its kind. */
static void small_messages_are_not_held_back(void **state)
{
    unsigned waiting;
    for (unsigned where = 1; where < 3; where++) {
        client.n_open = 0;
        server.conn = NULL;
        begin(where);
        while (!client.n_open || !server.conn)
            run_for(NS_PER_MS);
        assert_int_equal(tcp_sockets(&waiting), 2);
        assert_int_equal(waiting, 0);
        conn_close(client.conn);
        run();
        end();
    }
}

static void connecting_to_nobody_is_told(void **state)
{
    char address[300], taken[112];
    snprintf(address, sizeof address, "unix:%s", in_dir("nobody"));
    assert_int_equal(connect_result(address), -ENOENT);
    assert_int_equal(io_listen(reactor, "127.0.0.1:0", on_accept, &server, &listener), 0);
    snprintf(taken, sizeof taken, "%s", listener->address);
    listener_close(listener);
    assert_int_equal(connect_result(taken), -ECONNREFUSED);
    static const char *const bad[] = {"",           "unix:",      "x",     "host",  ":1",     "1.2.3.4", "1.2.3.4:", "1.2.3.4:0",     "1.2.3.4:65536",
                                      "1.2.3.4:1x", "1.2.3.4:-1", "::1:5", "[::1]", "[::1:5", "[]:5",    "[x]:5",    "1.2.3.4:123456"};
    for (unsigned i = 0; i < ARRAY_LEN(bad); i++) {
        int r = connect_result(bad[i]);
        if (r != -EINVAL)
            fail_msg("\"%s\": %d", bad[i], r);
    }
    char longer[200];
    memset(longer, 'x', sizeof longer);
    memcpy(longer, "unix:", 5);
    longer[199] = 0;
    assert_int_equal(connect_result(longer), -ENAMETOOLONG);
}

static void a_connection_that_is_not_there_yet_may_be_closed(void **state)
{
    /* A listener with a full queue, which nobody accepts from: connecting waits. */
    struct sockaddr_un un = {.sun_family = AF_UNIX};
    snprintf(un.sun_path, sizeof un.sun_path, "%s", in_dir("full"));
    int fd = socket(AF_UNIX, SOCK_STREAM, 0);
    assert_int_equal(bind(fd, (struct sockaddr *)&un, sizeof un), 0);
    assert_int_equal(listen(fd, 0), 0);
    char address[300];
    snprintf(address, sizeof address, "unix:%s", un.sun_path);
    struct peer p[4] = {0};
    for (unsigned i = 0; i < 4; i++) {
        p[i].unpause.fn = on_unpause;
        assert_int_equal(io_connect(reactor, address, &peer_handler, &p[i], &p[i].conn), 0);
    }
    open_ends = 4;
    run_for(10 * NS_PER_MS);
    assert_int_equal(p[3].n_open, 0);
    for (unsigned i = 0; i < 4; i++)
        conn_close(p[i].conn);
    run();
    for (unsigned i = 0; i < 4; i++)
        assert_int_equal(p[i].err, -ECANCELED);
    close(fd);
}

/* In place of the C library's: whoever looks up NOBODY waits until the test lets go, and TWO has two addresses. */
#define NOBODY "nobody.invalid"
#define TWO "two.invalid"
static atomic_bool stuck;
static atomic_uint n_lookups;

int getaddrinfo(const char *restrict name, const char *restrict service, const struct addrinfo *restrict hints, struct addrinfo **restrict ret)
{
    int (*real)(const char *, const char *, const struct addrinfo *, struct addrinfo **) = dlsym(RTLD_NEXT, "getaddrinfo");
    if (strcmp(name, TWO) == 0 && !(hints->ai_flags & AI_NUMERICHOST)) {
        int err = real("127.0.0.2", service, hints, ret);
        return err ? err : real("127.0.0.1", service, hints, &(*ret)->ai_next);
    }
    if (strcmp(name, NOBODY) != 0 || hints->ai_flags & AI_NUMERICHOST)
        return real(name, service, hints, ret);
    atomic_fetch_add(&n_lookups, 1);
    while (atomic_load(&stuck))
        nanosleep(&(struct timespec){.tv_nsec = NS_PER_MS}, NULL);
    return EAI_NONAME;
}

static void a_name_server_that_is_silent_holds_nobody_up(void **state)
{
    struct peer left = {0}, stayed = {0}, next = {0};
    atomic_store(&stuck, true);
    assert_int_equal(io_connect(reactor, NOBODY ":1", &peer_handler, &left, &left.conn), 0);
    assert_int_equal(io_connect(reactor, NOBODY ":1", &peer_handler, &stayed, &stayed.conn), 0);
    open_ends = 2;
    run_for(10 * NS_PER_MS); /* the reactor turns */
    assert_int_equal(left.n_closed + stayed.n_closed, 0);
    conn_close(left.conn);
    run_for(10 * NS_PER_MS);
    assert_int_equal(left.err, -ECANCELED);
    assert_int_equal(left.n_closed, 1);
    assert_int_equal(stayed.n_closed, 0);
    atomic_store(&stuck, false);
    run();
    assert_int_equal(stayed.err, -EHOSTUNREACH);
    assert_int_equal(stayed.n_open, 0);
    assert_int_equal(atomic_load(&n_lookups), 1);
    /* Who gives up sooner than the name server answers finds the answer when it comes again. */
    for (unsigned i = 0; i < 2; i++) {
        atomic_store(&stuck, i == 0);
        next = (struct peer){0};
        assert_int_equal(io_connect(reactor, NOBODY ":1", &peer_handler, &next, &next.conn), 0);
        open_ends = 1;
        if (i == 0)
            conn_close(next.conn);
        run();
        assert_int_equal(next.err, i == 0 ? -ECANCELED : -EHOSTUNREACH);
    }
    assert_int_equal(atomic_load(&n_lookups), 2);
}

static void names_are_looked_up(void **state)
{
    assert_int_equal(io_listen(reactor, "127.0.0.1:0", on_accept, &server, &listener), 0);
    char address[128];
    snprintf(address, sizeof address, "localhost:%s", strrchr(listener->address, ':') + 1);
    client.to_send = server.to_receive = 1000;
    assert_int_equal(io_connect(reactor, address, &peer_handler, &client, &client.conn), 0);
    open_ends = 2;
    pump(&client);
    conn_finish(client.conn);
    run(); /* where localhost is ::1 too, the second address is tried */
    assert_true(server.received == 1000);
    end();
}

/* Whose queue is full does not answer, like a host that is down. */
static void a_silent_address_makes_way_for_the_next(void **state)
{
    char address[128];
    int queued[3];
    assert_int_equal(io_listen(reactor, "127.0.0.1:0", on_accept, &server, &listener), 0);
    const char *port = strrchr(listener->address, ':') + 1;
    struct sockaddr_in silent = {.sin_family = AF_INET, .sin_port = htons((uint16_t)atoi(port)), .sin_addr.s_addr = htonl(0x7f000002)};
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    assert_int_equal(bind(fd, (struct sockaddr *)&silent, sizeof silent), 0);
    assert_int_equal(listen(fd, 0), 0);
    for (unsigned i = 0; i < ARRAY_LEN(queued); i++) {
        queued[i] = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
        assert_int_equal(connect(queued[i], (struct sockaddr *)&silent, sizeof silent), -1);
    }
    snprintf(address, sizeof address, TWO ":%s", port);
    uint64_t begun = io_now(reactor);
    assert_int_equal(io_connect(reactor, address, &peer_handler, &client, &client.conn), 0);
    open_ends = 2;
    while (!client.n_open && io_now(reactor) - begun < 10 * NS_PER_S)
        run_for(NS_PER_MS);
    assert_int_equal(client.n_open, 1);
    assert_true(io_now(reactor) - begun > NS_PER_S / 4); /* the silent one was asked */
    assert_string_equal(client.conn->peer, listener->address);
    conn_finish(client.conn);
    run();
    for (unsigned i = 0; i < ARRAY_LEN(queued); i++)
        close(queued[i]);
    close(fd);
    end();
}

static void listeners_replace_stale_sockets_and_no_others(void **state)
{
    struct listener *second;
    const char *address = address_of(0);
    assert_int_equal(io_listen(reactor, address, on_accept, &server, &listener), 0);
    assert_string_equal(listener->address, address);
    assert_int_equal(io_listen(reactor, address, on_accept, &server, &second), -EADDRINUSE);
    listener_close(listener);
    struct stat st;
    assert_int_equal(lstat(in_dir("socket"), &st), -1); /* gone with its listener */

    struct sockaddr_un un = {.sun_family = AF_UNIX};
    snprintf(un.sun_path, sizeof un.sun_path, "%s", in_dir("socket"));
    int fd = socket(AF_UNIX, SOCK_STREAM, 0);
    assert_int_equal(bind(fd, (struct sockaddr *)&un, sizeof un), 0);
    close(fd); /* as a killed daemon leaves it */
    assert_int_equal(io_listen(reactor, address, on_accept, &server, &listener), 0);
    /* Somebody else's file under that name stays. */
    unlink(un.sun_path);
    FILE *f = fopen(un.sun_path, "w");
    fclose(f);
    assert_int_equal(io_listen(reactor, address, on_accept, &server, &second), -EADDRINUSE);
    listener_close(listener);
    assert_int_equal(lstat(un.sun_path, &st), 0);
    unlink(un.sun_path);

    assert_int_equal(io_listen(reactor, "127.0.0.1:0", on_accept, &server, &listener), 0);
    assert_null(strstr(listener->address, ":0"));
    assert_int_equal(io_listen(reactor, listener->address, on_accept, &server, &second), -EADDRINUSE);
    listener_close(listener);
    assert_int_equal(io_listen(reactor, "nonsense", on_accept, &server, &second), -EINVAL);
    run_for(NS_PER_MS);
}

/* A killed daemon's ring, and the listener in it, goes a moment after its process. */
static void listeners_wait_for_one_that_is_dying(void **state)
{
    struct sockaddr_un un = {.sun_family = AF_UNIX};
    snprintf(un.sun_path, sizeof un.sun_path, "%s", in_dir("dying"));
    int fd = socket(AF_UNIX, SOCK_STREAM, 0);
    assert_int_equal(bind(fd, (struct sockaddr *)&un, sizeof un), 0);
    assert_int_equal(listen(fd, 8), 0);
    pid_t pid = fork();
    if (pid == 0) {
        nanosleep(&(struct timespec){.tv_nsec = 100 * NS_PER_MS}, NULL);
        _exit(0);
    }
    close(fd);
    char address[sizeof un.sun_path + 8];
    snprintf(address, sizeof address, "unix:%s", un.sun_path);
    assert_int_equal(io_listen(reactor, address, on_accept, &server, &listener), 0);
    listener_close(listener);
    assert_int_equal(waitpid(pid, NULL, 0), pid);
    run_for(NS_PER_MS);
}

/* ---- the end of a reactor ---- */

static void a_reactor_may_be_freed_with_open_connections(void **state)
{
    client.to_send = server.to_receive = 64 << 20;
    begin(1);
    run_for(NS_PER_MS);
    client.in_call = server.in_call = true; /* nobody is called any more */
    teardown_reactor(state);
    assert_int_equal(client.n_closed + server.n_closed, 0);
}

/* ---- keys, which the kernel may have (tests/kernel/test_tls_offload.py) ---- */

/* QBD_ONE_KEY: a kernel that takes no second key is used all the same. */
int setsockopt(int fd, int level, int name, const void *value, socklen_t len)
{
    int r = (int)syscall(SYS_setsockopt, fd, level, name, value, len);
    return r < 0 && errno == EBUSY && level == SOL_TLS && getenv("QBD_ONE_KEY") ? 0 : r;
}

static unsigned keys_used;
static bool offloaded;

static void wear_out(struct turn_hook *h)
{
    struct tls_stream *t = open_ends == 2 ? uconn_of(client.conn)->tls : NULL;
    if (t && t->records_left > 3 && !getenv("QBD_ONE_KEY")) {
        t->records_left = 3;
        keys_used++;
    }
    offloaded |= t && tls_stream_is_offloaded(t);
}

static void keys_are_changed_on_the_way(void **state)
{
    static struct turn_hook hook = {.fn = wear_out};
    reactor_add_hook(reactor, &hook);
    client.to_send = server.to_receive = server.to_send = client.to_receive = 16 << 20;
    client.when_received = server.when_received = finish_when_both_are_done;
    begin(1);
    run();
    assert_int_equal(server.received, server.to_receive);
    assert_int_equal(client.received, client.to_receive);
    assert_true(keys_used > 2 || getenv("QBD_ONE_KEY"));
    assert_int_equal(offloaded, tls_kernel_updates_keys());
    print_message("sealed by the %s\n", offloaded ? "kernel" : "process");
    end();
}

static int setup_secret(void **state)
{
    secret = tls_of("replica-1");
    return setup_conns(state);
}

static int teardown_secret(void **state)
{
    tls_free(secret);
    secret = NULL;
    return teardown_reactor(state);
}

/* Both ends in one reactor, without a socket. */
static int setup_own(void **state)
{
    pairs = true;
    return setup_conns(state);
}

static int setup_own_secret(void **state)
{
    pairs = true;
    return setup_secret(state);
}

static int teardown_own(void **state)
{
    pairs = false;
    return secret ? teardown_secret(state) : teardown_reactor(state);
}

static int make_files(void **state)
{
    return make_dir(state) || make_authority("replica", "replica-1");
}

static int free_peers(void **state)
{
    free(client.fill);
    free(server.fill);
    return remove_dir(state);
}

#define TEST(f) cmocka_unit_test_setup_teardown(f, setup_conns, teardown_reactor)
#define SECRET(f)                                          \
    {                                                      \
        "tls: " #f, f, setup_secret, teardown_secret, NULL \
    }

#define OWN(f)                                       \
    {                                                \
        "own: " #f, f, setup_own, teardown_own, NULL \
    }
#define OWN_SECRET(f)                                            \
    {                                                            \
        "own, tls: " #f, f, setup_own_secret, teardown_own, NULL \
    }

/* test_uring_conn ["tls: *"]: all, or those of a pattern */
int main(int argc, char **argv)
{
    if (argc > 1)
        cmocka_set_test_filter(argv[1]);
    const struct CMUnitTest tests[] = {
        TEST(large_streams_flow_both_ways),
        TEST(what_the_socket_does_not_take_is_sent_later),
        TEST(finish_sends_everything_first),
        TEST(both_may_finish),
        TEST(a_pause_does_not_hide_the_end_from_who_sends),
        TEST(close_drops_what_is_unsent),
        TEST(who_takes_slowly_is_seen_to_take),
        TEST(close_takes_back_what_the_kernel_has),
        TEST(paused_peers_hear_nothing),
        TEST(what_never_fits_the_window_ends_the_connection),
        TEST(a_handler_may_close_in_a_callback),
        TEST(an_acceptor_may_refuse),
        TEST(last_words_are_heard),
        TEST(peers_that_never_end_are_not_waited_for),
        TEST(small_messages_are_not_held_back),
        TEST(connecting_to_nobody_is_told),
        TEST(a_connection_that_is_not_there_yet_may_be_closed),
        TEST(names_are_looked_up),
        TEST(a_silent_address_makes_way_for_the_next),
        TEST(a_name_server_that_is_silent_holds_nobody_up),
        TEST(listeners_replace_stale_sockets_and_no_others),
        TEST(listeners_wait_for_one_that_is_dying),
        TEST(a_reactor_may_be_freed_with_open_connections),
        SECRET(large_streams_flow_both_ways),
        SECRET(what_the_socket_does_not_take_is_sent_later),
        SECRET(finish_sends_everything_first),
        SECRET(close_drops_what_is_unsent),
        SECRET(close_takes_back_what_the_kernel_has),
        SECRET(paused_peers_hear_nothing),
        SECRET(what_never_fits_the_window_ends_the_connection),
        SECRET(a_handler_may_close_in_a_callback),
        SECRET(last_words_are_heard),
        SECRET(keys_are_changed_on_the_way),
        OWN(large_streams_flow_both_ways),
        OWN(what_the_socket_does_not_take_is_sent_later),
        OWN(finish_sends_everything_first),
        OWN(both_may_finish),
        OWN(a_pause_does_not_hide_the_end_from_who_sends),
        OWN(close_drops_what_is_unsent),
        OWN(who_takes_slowly_is_seen_to_take),
        OWN(close_takes_back_what_the_kernel_has),
        OWN(paused_peers_hear_nothing),
        OWN(what_never_fits_the_window_ends_the_connection),
        OWN(a_handler_may_close_in_a_callback),
        OWN(an_acceptor_may_refuse),
        OWN(a_reactor_may_be_freed_with_open_connections),
        OWN_SECRET(large_streams_flow_both_ways),
        OWN_SECRET(finish_sends_everything_first),
        OWN_SECRET(both_may_finish),
        OWN_SECRET(close_drops_what_is_unsent),
        OWN_SECRET(a_handler_may_close_in_a_callback),
    };
    return cmocka_run_group_tests(tests, make_files, free_peers);
}
