/* SPDX-License-Identifier: Apache-2.0 */
/* Tests how a paused connection notices that its peer has hung up or vanished. */

#include <arpa/inet.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>

#include "tests/lib/base/uring_fixture.h"
#include "tests/lib/test.h"

static struct conn *held, *sender; /* `held` is accepted, but never read. */

static size_t on_data(struct conn *c, const uint8_t *data, size_t len)
{
    return len;
}

static void on_closed(struct conn *c, int err)
{
}

static const struct conn_handler handler = {.on_data = on_data, .on_closed = on_closed};

static void on_accept(struct listener *l, struct conn *c)
{
    c->handler = &handler;
    conn_recv_pause(c, true);
    held = c;
}

static struct listener *listen_tcp(void)
{
    struct listener *l;
    held = NULL;
    assert_int_equal(io_listen(reactor, "127.0.0.1:0", on_accept, NULL, &l), 0);
    return l;
}

static void expect_end(void)
{
    for (unsigned i = 0; i < 10000 && !conn_has_ended(held); i++)
        run_for(NS_PER_MS);
    assert_true(conn_has_ended(held));
}

/* A socket as the kernel's nbd client has it. */
static int connect_plain(const struct listener *l)
{
    struct sockaddr_in to = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    to.sin_port = htons((uint16_t)atoi(strchr(l->address, ':') + 1));
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    assert_int_equal(connect(fd, (struct sockaddr *)&to, sizeof to), 0);
    return fd;
}

/* Fills the socket buffers of both sides. */
static void fill(int fd)
{
    static const char bytes[1 << 16];
    for (unsigned full = 0; full < 5; run_for(10 * NS_PER_MS), full++)
        while (send(fd, bytes, sizeof bytes, MSG_DONTWAIT) > 0)
            full = 0;
}

TEST(a_send_detects_a_peer_that_has_shut_down)
{
    struct listener *l = listen_tcp();
    int fd = connect_plain(l);
    fill(fd);
    assert_int_equal(shutdown(fd, SHUT_RDWR), 0);
    run_for(50 * NS_PER_MS);
    assert_false(conn_has_ended(held)); /* The FIN waits behind the unsent bytes. */
    conn_send(held, &(struct segment){NULL, "reply", 5}, 1);
    expect_end();
    close(fd);
    listener_close(l);
}

TEST(an_abrupt_close_overtakes_unsent_data)
{
    static uint8_t bytes[1 << 20];
    struct listener *l = listen_tcp();
    assert_int_equal(io_connect(reactor, l->address, &handler, NULL, &sender), 0);
    sender->abrupt = true;
    for (unsigned i = 0; i < 32; i++)
        conn_send(sender, &(struct segment){NULL, bytes, sizeof bytes}, 1);
    run_for(100 * NS_PER_MS);
    assert_true(conn_unsent(sender) > 0);
    conn_close(sender);
    expect_end();
    listener_close(l);
}

/*
 * Returns the seconds after which this socket's peer times out, or 0 for never or if it is not a
 * TCP connection.
 */
static int timed_out_after_s(int fd)
{
    int kept = 0, listening = 0, idle = 0, interval = 0, tries = 0;
    socklen_t len = sizeof kept;
    if (getsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &kept, &len) < 0 || !kept)
        return 0;
    assert_int_equal(getsockopt(fd, SOL_SOCKET, SO_ACCEPTCONN, &listening, &len), 0);
    assert_int_equal(getsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &idle, &len), 0);
    assert_int_equal(getsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &interval, &len), 0);
    assert_int_equal(getsockopt(fd, IPPROTO_TCP, TCP_KEEPCNT, &tries, &len), 0);
    return listening ? 0 : idle + interval * tries;
}

TEST(both_ends_use_tcp_keepalive)
{
    struct listener *listener = listen_tcp();
    assert_int_equal(io_connect(reactor, listener->address, &handler, NULL, &sender), 0);
    for (unsigned i = 0; i < 10000 && !held; i++)
        run_for(NS_PER_MS);
    unsigned ends = 0;
    for (int fd = 3; fd < 100; fd++) {
        int s = timed_out_after_s(fd);
        /* A network outage of one minute must end no connection. */
        assert_true(s == 0 || (s >= 120 && s <= 600));
        ends += s > 0;
    }
    assert_int_equal(ends, 2);
    listener_close(listener);
}

EACH_TEST(WITH(setup_reactor, teardown_reactor));
ALL_TESTS(WITH(make_dir, remove_dir));
