/* Sends without a copy (docs/zero-copy.md), towards plain sockets that read when a test lets them. Whatever the arena would give out next is overwritten
 * meanwhile. Streams with loans: test_uring_conn.c, test_uring_team.c. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <dirent.h>
#include <sys/resource.h>

#include "base/uring_conn_internal.h"
#include "tests/unit/uring_fixture.h"

#define PAYLOAD (64u << 10)
#define HEADER 100u
#define FRAME (HEADER + PAYLOAD)

enum kind { UNIX, TCP };

struct link {
    struct conn *conn; /* NULL: closed */
    int fd;            /* the peer */
    uint64_t queued, read;
};

static struct listener *listener;
static struct conn *accepted;

static size_t on_data(struct conn *c, const uint8_t *data, size_t len)
{
    return len;
}

static void on_closed(struct conn *c, int err)
{
    struct link *l = c->user;
    assert_ptr_equal(l->conn, c);
    l->conn = NULL;
}

static const struct conn_handler handler = {.on_data = on_data, .on_closed = on_closed};

static void on_accept(struct listener *l, struct conn *c)
{
    c->handler = &handler;
    c->peer_reads = true;
    conn_recv_pause(c, true);
    accepted = c;
}

static void overwrite_what_is_free(void)
{
    struct buf *b[64];
    for (unsigned i = 0; i < ARRAY_LEN(b); i++) {
        b[i] = buf_alloc_must(reactor->arena, i % 2 ? PAYLOAD : 16 << 10);
        memset(b[i]->data, 0xee, b[i]->cap);
    }
    for (unsigned i = ARRAY_LEN(b); i-- > 0;)
        buf_unref(b[i]);
}

static void go_on(void)
{
    timer_set(reactor, &uring_of(reactor)->lender.timer, io_now(reactor)); /* what can be given back is, at once */
    run_for(NS_PER_MS);
    overwrite_what_is_free();
}

#define UNTIL(condition)                            \
    for (unsigned tries = 0; !(condition); go_on()) \
    assert_true(tries++ < 20000)

static uint64_t used(void)
{
    return arena_used_bytes(reactor->arena);
}

static void open_link(struct link *l, enum kind kind)
{
    struct addresses to;
    if (!uring_of(reactor)->lender.most_bytes || (kind == TCP && !uring_of(reactor)->lender.to_tcp))
        skip();
    if (!listener)
        assert_int_equal(io_listen(reactor, address_of(kind), on_accept, NULL, &listener), 0);
    assert_int_equal(address_parse(listener->address, ADDRESS_CONNECT, &to), 0);
    *l = (struct link){.fd = address_socket(&to.a[0].sa)};
    assert_int_equal(setsockopt(l->fd, SOL_SOCKET, SO_RCVBUF, &(int){PAYLOAD}, sizeof(int)), 0);
    assert_int_equal(connect(l->fd, &to.a[0].sa, to.len[0]), 0);
    UNTIL(accepted);
    l->conn = accepted;
    l->conn->user = l;
    accepted = NULL;
}

static void send_frames(struct link *l, unsigned n)
{
    for (uint8_t header[HEADER]; n--; l->queued += FRAME) {
        struct buf *b = buf_alloc_must(reactor->arena, PAYLOAD);
        pattern_at(header, HEADER, l->queued, 1);
        pattern_at(b->data, PAYLOAD, l->queued + HEADER, 1);
        conn_send(l->conn, (struct segment[]){{NULL, header, HEADER}, {b, b->data, PAYLOAD}}, 2);
        buf_unref(b);
    }
}

/* In pieces that end anywhere in a frame. */
static void read_up_to(struct link *l, uint64_t end)
{
    static uint8_t got[20000];
    for (unsigned tries = 0; l->read < end; go_on()) {
        ssize_t n = recv(l->fd, got, end - l->read < sizeof got ? end - l->read : sizeof got, MSG_DONTWAIT);
        assert_true(n > 0 || (n < 0 && errno == EAGAIN && tries++ < 20000));
        if (n < 0)
            continue;
        assert_true(pattern_is_at(got, (size_t)n, l->read, 1));
        l->read += (size_t)n;
    }
}

static void close_link(struct link *l)
{
    close(l->fd);
    if (l->conn)
        conn_close(l->conn);
    UNTIL(!l->conn);
}

static unsigned descriptors(void)
{
    unsigned n = 0;
    DIR *d = opendir("/proc/self/fd");
    while (readdir(d))
        n++;
    closedir(d);
    return n;
}

/* As many frames as the socket takes and does not pass on: for TCP, more than its peer's window. */
static void lend_some(struct link *l, enum kind kind)
{
    open_link(l, kind);
    send_frames(l, kind == UNIX ? 2 : 12);
    UNTIL(conn_unsent(l->conn) == 0);
    run_for(50 * NS_PER_MS); /* the socket is asked in between */
    if (kind == TCP && uconn_of(l->conn)->copies_until_ns)
        skip(); /* this kernel refuses */
    assert_true(used() >= 2 * PAYLOAD);
}

static void buffers_are_held_until_they_were_read(void **state)
{
    struct link l;
    lend_some(&l, *(enum kind *)*state);
    send_frames(&l, 3); /* their headers must not take the place of the first ones */
    read_up_to(&l, l.queued);
    UNTIL(used() < PAYLOAD);
    close_link(&l);
}

static void loans_outlast_their_connection(void **state)
{
    struct link l;
    uint8_t byte;
    lend_some(&l, *(enum kind *)*state);
    unsigned with_it = descriptors();
    conn_close(l.conn);
    UNTIL(!l.conn);
    assert_true(used() >= 2 * PAYLOAD);
    read_up_to(&l, l.queued);
    assert_int_equal(recv(l.fd, &byte, 1, 0), 0);
    UNTIL(used() == 0 && descriptors() == with_it - 1);
    close_link(&l);
}

static void a_peer_that_goes_gives_all_back(void **state)
{
    struct link l;
    lend_some(&l, *(enum kind *)*state);
    send_frames(&l, 400);
    go_on();
    assert_true(conn_unsent(l.conn) > 0);
    close_link(&l);
    UNTIL(used() == 0);
}

static void a_reactor_does_not_wait_for_its_loans(void **state)
{
    static struct link l;
    lend_some(&l, *(enum kind *)*state);
    send_frames(&l, 400);
    go_on();
    uring_reactor_free(reactor);
    reactor = NULL;
    listener = NULL;
    close(l.fd);
}

static void what_a_full_socket_left_is_lent_again(void **state)
{
    struct link a, b;
    open_link(&a, UNIX);
    open_link(&b, UNIX);
    send_frames(&a, 200);
    go_on();
    assert_true(conn_unsent(a.conn) > 0);
    send_frames(&b, 3); /* through the same pipe */
    read_up_to(&b, b.queued);
    read_up_to(&a, a.queued);
    assert_int_equal(uconn_of(a.conn)->copies_until_ns, 0);
    close_link(&a);
    close_link(&b);
}

static void two_that_have_closed_do_not_wait_for_each_other(void **state)
{
    struct link a, b = {0};
    open_link(&a, UNIX);
    close_link(&a);
    assert_int_equal(io_connect(reactor, listener->address, &handler, &b, &b.conn), 0);
    b.conn->peer_reads = true;
    conn_recv_pause(b.conn, true);
    UNTIL(accepted);
    a = (struct link){.conn = accepted};
    accepted->user = &a;
    send_frames(&a, 2);
    send_frames(&b, 2);
    UNTIL(conn_unsent(a.conn) + conn_unsent(b.conn) == 0);
    assert_true(used() >= 4 * PAYLOAD);
    conn_close(a.conn);
    conn_close(b.conn);
    UNTIL(used() == 0 && !a.conn && !b.conn);
}

static void those_who_do_not_read_hold_little_and_stop_nobody(void **state)
{
    struct link l[12];
    uring_of(reactor)->lender.most_bytes /= 64; /* 512 KiB */
    for (unsigned i = 0; i < ARRAY_LEN(l); i++) {
        open_link(&l[i], UNIX);
        send_frames(&l[i], 2);
        UNTIL(conn_unsent(l[i].conn) == 0);
    }
    assert_int_equal(used(), (512 << 10) + ARRAY_LEN(l) * (16 << 10)); /* and a buffer for each one's headers */
    for (unsigned i = ARRAY_LEN(l); i-- > 0;) {
        read_up_to(&l[i], l[i].queued);
        close_link(&l[i]);
    }
}

static void expect_copies(struct link *l)
{
    send_frames(l, 1);
    UNTIL(conn_unsent(l->conn) == 0);
    assert_true(used() < PAYLOAD);
    read_up_to(l, l->queued);
}

static void nothing_is_lent_to_who_may_splice(void **state)
{
    struct link l;
    open_link(&l, UNIX);
    l.conn->peer_reads = false;
    expect_copies(&l);
    close_link(&l);
}

static void without_a_pipe_it_copies_for_a_while(void **state)
{
    struct link l;
    struct rlimit files;
    open_link(&l, UNIX);
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &files), 0);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &(struct rlimit){0, files.rlim_max}), 0);
    expect_copies(&l);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &files), 0);
    expect_copies(&l);
    uconn_of(l.conn)->copies_until_ns = io_now(reactor);
    send_frames(&l, 1);
    UNTIL(conn_unsent(l.conn) == 0);
    assert_true(used() >= PAYLOAD);
    close_link(&l);
}

static void on_loopback_the_kernel_says_that_it_copied(void **state)
{
    struct link l;
    lend_some(&l, TCP);
    read_up_to(&l, l.queued);
    UNTIL(uconn_of(l.conn)->copies_until_ns && used() < PAYLOAD);
    send_frames(&l, 12);
    go_on();
    assert_true(list_empty(&uconn_of(l.conn)->loans));
    read_up_to(&l, l.queued);
    close_link(&l);
}

static unsigned turns;

static void count_turn(struct turn_hook *h)
{
    turns++;
}

static void a_peer_that_has_ended_its_half_is_waited_for_asleep(void **state)
{
    static struct turn_hook hook = {.fn = count_turn};
    struct link l;
    open_link(&l, UNIX);
    send_frames(&l, 200);
    assert_int_equal(shutdown(l.fd, SHUT_WR), 0);
    reactor_add_hook(reactor, &hook);
    run_for(200 * NS_PER_MS);
    assert_true(conn_unsent(l.conn) > 0);
    assert_in_range(turns, 1, 40); /* ten are those that ask the socket */
    read_up_to(&l, l.queued);
    close_link(&l);
}

static int setup(void **state)
{
    listener = NULL;
    accepted = NULL;
    return setup_reactor(state);
}

#define TEST(f) cmocka_unit_test_setup_teardown(f, setup, teardown_reactor)
#define ON(where, f) ((struct CMUnitTest){#where ": " #f, f, setup, teardown_reactor, &(enum kind){where}})

int main(void)
{
    zero_copy = true;
    signal(SIGPIPE, SIG_IGN);
    const struct CMUnitTest tests[] = {
        ON(UNIX, buffers_are_held_until_they_were_read),
        ON(TCP, buffers_are_held_until_they_were_read),
        ON(UNIX, loans_outlast_their_connection),
        ON(TCP, loans_outlast_their_connection),
        ON(UNIX, a_peer_that_goes_gives_all_back),
        ON(TCP, a_peer_that_goes_gives_all_back),
        ON(UNIX, a_reactor_does_not_wait_for_its_loans),
        ON(TCP, a_reactor_does_not_wait_for_its_loans),
        TEST(what_a_full_socket_left_is_lent_again),
        TEST(two_that_have_closed_do_not_wait_for_each_other),
        TEST(those_who_do_not_read_hold_little_and_stop_nobody),
        TEST(nothing_is_lent_to_who_may_splice),
        TEST(without_a_pipe_it_copies_for_a_while),
        TEST(on_loopback_the_kernel_says_that_it_copied),
        TEST(a_peer_that_has_ended_its_half_is_waited_for_asleep),
    };
    return cmocka_run_group_tests(tests, make_dir, remove_dir);
}
