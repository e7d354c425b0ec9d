/* SPDX-License-Identifier: Apache-2.0 */
/* Peers that are gone without a word: their connections are asked whether anybody is there. */

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>

#include "tests/lib/base/uring_fixture.h"
#include "tests/lib/test.h"

static size_t on_data(struct conn *c, const uint8_t *data, size_t len)
{
    return len;
}

static void on_closed(struct conn *c, int err)
{
}

static void on_open(struct conn *c)
{
}

static const struct conn_handler handler = {
    .on_open = on_open, .on_data = on_data, .on_closed = on_closed};

static void on_accept(struct listener *l, struct conn *c)
{
    c->handler = &handler;
    reactor->stopping = true;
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

TEST(silent_peers_are_asked_at_both_ends)
{
    struct listener *listener;
    struct conn *conn;
    assert_int_equal(io_listen(reactor, "127.0.0.1:0", on_accept, NULL, &listener), 0);
    assert_int_equal(io_connect(reactor, listener->address, &handler, NULL, &conn), 0);
    run();
    unsigned ends = 0;
    for (int fd = 3; fd < 100; fd++) {
        int s = timed_out_after_s(fd);
        assert_true(s == 0 ||
                    (s >= 120 && s <= 600)); /* a network that is away for a minute loses nobody */
        ends += s > 0;
    }
    assert_int_equal(ends, 2);
    listener_close(listener);
}

EACH_TEST(WITH(setup_reactor, teardown_reactor));
ALL_TESTS(WITH(make_dir, remove_dir));
