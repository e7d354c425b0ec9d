/* SPDX-License-Identifier: Apache-2.0 */
/* Tests messages between reactors, and connections that move while bytes flow. cmocka's assertions
 * do not work in other threads, so callbacks use CHECK, which ends the program. */

#include <errno.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "tests/lib/base/offload_fixture.h"
#include "tests/lib/base/tls_fixture.h"
#include "tests/lib/test.h"

#define CHECK(x)                                                    \
    do {                                                            \
        if (!(x)) {                                                 \
            fprintf(stderr, "%s:%d: %s\n", __FILE__, __LINE__, #x); \
            abort();                                                \
        }                                                           \
    } while (0)

#define WORKERS 3u

static struct uring_pool *pool;

static struct reactor *worker(unsigned i)
{
    return uring_pool_reactor(pool, i);
}

static int setup_pool(void **state)
{
    struct uring_options opt = {.arena_limit_bytes = 256 << 20, .polling = polling};
    const char *why = "";
    int err = uring_pool_new(WORKERS, &opt, &pool, &why);
    if (err < 0)
        fprintf(stderr, "%s\n", why);
    return err;
}

static int teardown_pool(void **state)
{
    uring_pool_free(pool);
    pool = NULL;
    return 0;
}

static void run_pool(void);

/* ---- messages ---- */

#define MESSAGES 5000u

static struct numbered {
    struct reactor_msg msg;
    unsigned number, from, to;
} numbered[WORKERS][WORKERS][MESSAGES];

static unsigned next_number[WORKERS][WORKERS]; /* Only the receiver uses it. */
static unsigned done_pairs;                    /* Only the first reactor uses it. */
static struct reactor_msg pair_done[WORKERS][WORKERS];

static void on_pair_done(struct reactor_msg *m)
{
    if (++done_pairs == WORKERS * (WORKERS - 1))
        worker(0)->stopping = true;
}

static void on_numbered(struct reactor_msg *m)
{
    struct numbered *n = container_of(m, struct numbered, msg);
    CHECK(n->number == next_number[n->from][n->to]);
    m->link = (struct list){0}; /* The receiver owns the message now, and could free it. */
    if (++next_number[n->from][n->to] < MESSAGES)
        return;
    struct reactor_msg *done = &pair_done[n->from][n->to];
    done->fn = on_pair_done;
    if (n->to == 0)
        on_pair_done(done);
    else
        reactor_post(worker(n->to), worker(0), done);
}

static int setup_polling(void **state)
{
    polling = true;
    return setup_pool(state);
}

static int offload_on_worker(void *user, unsigned i)
{
    offload_always(worker(i));
    return 0;
}

static int setup_offloaded(void **state)
{
    return setup_pool(state) || uring_pool_each(pool, offload_on_worker, NULL);
}

static int teardown_variant(void **state)
{
    polling = false;
    return teardown_pool(state);
}

/* Posts many more messages than a queue holds. */
static int post_all(void *user, unsigned from)
{
    for (unsigned k = 0; k < MESSAGES; k++)
        for (unsigned to = 0; to < WORKERS; to++) {
            struct numbered *n = &numbered[from][to][k];
            *n = (struct numbered){.msg.fn = on_numbered, .number = k, .from = from, .to = to};
            if (to != from)
                reactor_post(worker(from), worker(to), &n->msg);
        }
    return 0;
}

TEST(messages_arrive_once_and_in_order, WITH(setup_pool, teardown_pool),
     WITH(setup_polling, teardown_variant))
{
    memset(next_number, 0, sizeof next_number);
    done_pairs = 0;
    assert_int_equal(uring_pool_each(pool, post_all, NULL), 0);
    run_pool();
    for (unsigned from = 0; from < WORKERS; from++)
        for (unsigned to = 0; to < WORKERS; to++)
            assert_int_equal(next_number[from][to], from == to ? 0 : MESSAGES);
}

/* A ball that wakes each of them from its sleep. */
static struct {
    struct reactor_msg msg;
    unsigned at, throws;
} ball;

static void on_ping(struct reactor_msg *m)
{
    if (++ball.throws == 3001) {
        CHECK(ball.at == 0);
        worker(0)->stopping = true;
        return;
    }
    unsigned from = ball.at;
    ball.at = (from + 1) % WORKERS;
    reactor_post(worker(from), worker(ball.at), &ball.msg);
}

TEST(a_message_wakes_a_sleeping_reactor)
{
    ball.msg.fn = on_ping;
    ball.at = ball.throws = 0;
    on_ping(&ball.msg);
    run_pool();
    assert_int_equal(ball.throws, 3001);
}

/*
 * Its last iteration sends a sleeping thread more than the queue can take, and no later iteration
 * rings the doorbell.
 */
static struct reactor_msg last_words[200];
static unsigned heard; /* Only the second reactor uses it. */

static void on_final_message(struct reactor_msg *m)
{
    heard++;
}

static void on_last_iteration(struct timer *t)
{
    for (unsigned i = 0; i < ARRAY_LEN(last_words); i++) {
        last_words[i].fn = on_final_message;
        reactor_post(worker(0), worker(1), &last_words[i]);
    }
    worker(0)->stopping = true;
}

TEST(the_first_reactor_may_stop_with_a_full_queue)
{
    struct timer last = {.fn = on_last_iteration};
    heard = 0;
    timer_set(worker(0), &last, io_now(worker(0)) + 50 * NS_PER_MS);
    alarm(30); /* No reactor is left to run a watchdog. */
    run_pool();
    alarm(0);
    assert_int_equal(heard, ARRAY_LEN(last_words));
}

static int refuse_second(void *user, unsigned i)
{
    *(unsigned *)user += 1;
    return i == 1 ? -EPERM : 0;
}

TEST(the_failure_of_one_reactor_is_reported)
{
    unsigned calls = 0;
    assert_int_equal(uring_pool_each(pool, refuse_second, &calls), -EPERM);
    assert_int_equal(calls, 2);
}

/* ---- moving ---- */

struct end {
    struct conn *conn;
    uint64_t received, to_receive, queued, to_send, stream_in, stream_out;
    uint64_t seed;
    unsigned moves, moves_max; /* it moves now and then */
    bool closed;
    int err;
    struct reactor_msg told;
    uint8_t fill[3000];
    size_t fill_len;
};

static struct end client_end, server_end;
static unsigned open_ends;
static struct listener *the_listener;
static unsigned break_after; /* the client closes after that many bytes; 0: it waits for all */

static uint64_t draw(struct end *e)
{
    e->seed ^= e->seed << 13;
    e->seed ^= e->seed >> 7;
    e->seed ^= e->seed << 17;
    return e->seed;
}

static void pump(struct end *e)
{
    struct reactor *r = e->conn->reactor;
    while (e->queued < e->to_send && conn_unsent(e->conn) < (1 << 20)) {
        uint64_t left = e->to_send - e->queued;
        size_t n = 1 + draw(e) % (draw(e) % 2 ? 100 : 70000);
        n = n > left ? left : n;
        struct buf *b = buf_alloc_must(r->arena, n);
        pattern_at(b->data, n, e->queued, e->stream_out);
        struct segment seg = {draw(e) % 2 ? b : NULL, b->data, (uint32_t)n};
        conn_send(e->conn, &seg, 1);
        buf_unref(b);
        e->queued += n;
    }
}

/* The client finishes when it has received and queued everything. Queued data is still sent. */
static void maybe_finish(struct end *e)
{
    if (e == &client_end && e->received == e->to_receive && e->queued == e->to_send)
        conn_finish(e->conn);
}

static void on_end_reported(struct reactor_msg *m)
{
    if (--open_ends == 0)
        worker(0)->stopping = true;
}

static void end_closed(struct conn *c, int err)
{
    struct end *e = c->user;
    CHECK(!e->closed);
    e->closed = true;
    e->err = err;
    e->conn = NULL;
    e->told.fn = on_end_reported;
    if (c->reactor->index == 0)
        on_end_reported(&e->told);
    else
        reactor_post(c->reactor, worker(0), &e->told);
}

static size_t end_data(struct conn *c, const uint8_t *data, size_t len);
static const struct conn_handler end_handler;

static void end_moved(struct conn *c)
{
    struct end *e = c->user;
    CHECK(e->conn == c && !e->closed);
    c->handler = &end_handler;
    conn_set_low_water(c, 256 << 10);
    pump(e);
    maybe_finish(e);
}

static void end_filled(struct conn *c)
{
    struct end *e = c->user;
    CHECK(pattern_is_at(e->fill, e->fill_len, e->received, e->stream_in));
    e->received += e->fill_len;
    maybe_finish(e);
}

static void end_drained(struct conn *c)
{
    pump(c->user);
    maybe_finish(c->user);
}

/* Consumes a random part of the data, and sometimes moves to another reactor. */
static size_t end_data(struct conn *c, const uint8_t *data, size_t len)
{
    struct end *e = c->user;
    CHECK(!e->closed && e->conn == c && len > 0);
    size_t take = draw(e) % 3 ? len : draw(e) % (len + 1);
    uint64_t left = e->to_receive - e->received;
    if (left == len || take > left)
        take = len;
    CHECK(pattern_is_at(data, take, e->received, e->stream_in));
    e->received += take;
    left -= take;
    if (e->moves < e->moves_max && draw(e) % 2) {
        e->moves++;
        unsigned to = (c->reactor->index + 1 + (unsigned)(draw(e) % (WORKERS - 1))) % WORKERS;
        conn_move(c, worker(to), end_moved);
        return take;
    }
    if (left && draw(e) % 4 == 0) {
        e->fill_len = left < sizeof e->fill ? left : sizeof e->fill;
        conn_recv_into(c, e->fill, e->fill_len);
        return take;
    }
    if (e == &client_end && break_after && e->received > break_after)
        conn_close(c);
    else
        maybe_finish(e);
    return take;
}

static void end_open(struct conn *c)
{
}

static const struct conn_handler end_handler = {end_open, end_data, end_filled, end_drained,
                                                end_closed};

static struct tls *secret; /* NULL: plain text */

static void on_accept(struct listener *l, struct conn *c)
{
    c->handler = &end_handler;
    c->user = &server_end;
    server_end.conn = c;
    if (secret)
        conn_start_tls(c, secret);
    conn_set_low_water(c, 256 << 10);
    pump(&server_end);
}

static void on_long(struct timer *t)
{
    CHECK(!"nothing happened for 60 s");
}

static void run_pool(void)
{
    struct timer watchdog = {.fn = on_long};
    timer_set(worker(0), &watchdog, io_now(worker(0)) + 60 * NS_PER_S);
    worker(0)->stopping = false;
    assert_int_equal(uring_pool_run(pool), 0);
    timer_cancel(worker(0), &watchdog);
}

static void begin_stream(uint64_t bytes, unsigned moves, unsigned close_after)
{
    static uint64_t seed = 0x2545F4914F6CDD1D;
    char address[300];
    snprintf(address, sizeof address, "unix:%s", in_dir("socket"));
    client_end = (struct end){.to_receive = bytes,
                              .to_send = bytes,
                              .stream_in = 1,
                              .stream_out = 2,
                              .seed = seed += 77777,
                              .moves_max = moves};
    server_end = (struct end){.to_receive = bytes,
                              .to_send = bytes,
                              .stream_in = 2,
                              .stream_out = 1,
                              .seed = seed += 99999,
                              .moves_max = moves};
    break_after = close_after;
    open_ends = 2;
    assert_int_equal(io_listen(worker(0), address, on_accept, NULL, &the_listener), 0);
    assert_int_equal(io_connect(worker(0), address, &end_handler, &client_end, &client_end.conn),
                     0);
    if (secret)
        conn_start_tls(client_end.conn, secret);
    conn_set_low_water(client_end.conn, 256 << 10);
    pump(&client_end);
}

/* Checks that every buffer was released. */
static void end_stream(void)
{
    listener_close(the_listener);
    worker(0)->stopping = true;
    assert_int_equal(uring_pool_run(pool), 0);
    uint64_t used = 0;
    for (unsigned i = 0; i < WORKERS; i++)
        used += arena_used_bytes(worker(i)->arena);
    assert_int_equal(used, 0);
}

TEST(streams_survive_moves, WITH(setup_pool, teardown_pool), WITH(setup_polling, teardown_variant))
{
    unsigned moves = 0;
    for (unsigned round = 0; round < 12; round++) {
        begin_stream(round % 3 ? 200000 : 6 << 20, 1 + 30 * (round % 4), 0);
        run_pool();
        assert_true(client_end.closed && server_end.closed);
        assert_int_equal(client_end.received, client_end.to_receive);
        assert_int_equal(server_end.received, server_end.to_receive);
        assert_int_equal(server_end.err, 0);
        moves += server_end.moves + client_end.moves;
        end_stream();
    }
    assert_true(moves > 100);
}

/* Records that are half read or half sent go along. */
TEST(tls_streams_survive_moves, WITH(setup_pool, teardown_pool),
     WITH(setup_offloaded, teardown_pool))
{
    secret = tls_of("replica-1");
    streams_survive_moves(state);
    tls_free(secret);
    secret = NULL;
}

static int make_files(void **state)
{
    return make_dir(state) || make_authority("storage", "replica-1");
}

/* The peer closes at a random moment, even during a move. on_closed() must be called exactly
 * once. */
TEST(connections_may_break_during_a_move, WITH(setup_pool, teardown_pool),
     WITH(setup_offloaded, teardown_pool))
{
    for (unsigned round = 0; round < 60; round++) {
        begin_stream(4 << 20, 1000, 1 + round * 5000);
        client_end.moves_max = round % 2 ? 0 : 1000;
        run_pool();
        assert_true(client_end.closed && server_end.closed);
        assert_true(server_end.received <= client_end.queued);
        end_stream();
    }
}

/* Stops the pool with messages and connections in transit. The sanitizers detect leaks. */
static void on_deadline(struct timer *t)
{
    worker(0)->stopping = true;
}

TEST(a_pool_may_stop_during_moves, WITH(setup_pool, teardown_pool),
     WITH(setup_offloaded, teardown_pool))
{
    struct timer enough = {.fn = on_deadline};
    begin_stream(UINT64_C(1) << 40, 1000000, 0);
    timer_set(worker(0), &enough, io_now(worker(0)) + 20 * NS_PER_MS);
    run_pool();
    timer_cancel(worker(0), &enough);
    assert_int_equal(open_ends, 2);
}

EACH_TEST(WITH(setup_pool, teardown_pool));
ALL_TESTS(WITH(make_files, remove_dir));
