/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the addresses, name lookups and listeners of the io_uring reactor. */

#include <arpa/inet.h>
#include <dlfcn.h>
#include <errno.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <time.h>

#include "tests/lib/base/conn_fixture.h"
#include "tests/lib/test.h"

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

/* The connected TCP sockets of this process, and how many of them wait for acknowledgements before
 * they send more. */
static unsigned tcp_sockets(unsigned *ret_waiting)
{
    unsigned n = 0;
    *ret_waiting = 0;
    for (int fd = 0; fd < 256; fd++) {
        struct sockaddr_storage peer;
        int at_once;
        socklen_t peer_len = sizeof peer, len = sizeof at_once;
        if (getpeername(fd, (struct sockaddr *)&peer, &peer_len) < 0 ||
            getsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &at_once, &len) < 0)
            continue;
        n++;
        *ret_waiting += !at_once;
    }
    return n;
}

/* NBD says: "Both the client and server SHOULD disable Nagle's algorithm". qbd's other protocols
 * need the same. */
TEST(small_messages_are_not_delayed)
{
    unsigned waiting;
    for (unsigned where = 1; where < 3; where++) {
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

TEST(a_failed_connect_is_reported)
{
    char address[300], taken[112];
    snprintf(address, sizeof address, "unix:%s", in_dir("nobody"));
    assert_int_equal(connect_result(address), -ENOENT);
    assert_int_equal(io_listen(reactor, "127.0.0.1:0", on_accept, &server, &listener), 0);
    snprintf(taken, sizeof taken, "%s", listener->address);
    listener_close(listener);
    assert_int_equal(connect_result(taken), -ECONNREFUSED);
    static const char *const bad[] = {
        "",           "unix:",         "x",         "host",          ":1",
        "1.2.3.4",    "1.2.3.4:",      "1.2.3.4:0", "1.2.3.4:65536", "1.2.3.4:1x",
        "1.2.3.4:-1", "::1:5",         "[::1]",     "[::1:5",        "[]:5",
        "[x]:5",      "1.2.3.4:123456"};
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

TEST(a_pending_connect_may_be_closed)
{
    /* The listener's queue is full and it never accepts, so the connect waits. */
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

/* Replaces the C library's resolver. A lookup of the host name NOBODY blocks until the test
 * releases it. The host name TWO has two addresses. */
#define NOBODY "nobody.invalid"
#define TWO "two.invalid"
static atomic_bool stuck;
static atomic_uint n_lookups;

int getaddrinfo(const char *restrict name, const char *restrict service,
                const struct addrinfo *restrict hints, struct addrinfo **restrict ret)
{
    int (*real)(const char *, const char *, const struct addrinfo *, struct addrinfo **) =
        dlsym(RTLD_NEXT, "getaddrinfo");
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

TEST(a_silent_name_server_delays_no_other_connection)
{
    struct peer left = {0}, stayed = {0}, next = {0};
    atomic_store(&stuck, true);
    assert_int_equal(io_connect(reactor, NOBODY ":1", &peer_handler, &left, &left.conn), 0);
    assert_int_equal(io_connect(reactor, NOBODY ":1", &peer_handler, &stayed, &stayed.conn), 0);
    open_ends = 2;
    run_for(10 * NS_PER_MS); /* the reactor keeps running */
    assert_int_equal(left.n_closed + stayed.n_closed, 0);
    conn_close(left.conn);
    run_for(10 * NS_PER_MS);
    assert_int_equal(left.err, -ECANCELED);
    assert_int_equal(left.n_closed, 1);
    assert_int_equal(stayed.n_closed, 0);
    atomic_store(&stuck, false);
    run();
    assert_int_equal(stayed.err, -ENXIO);
    assert_int_equal(stayed.n_open, 0);
    assert_int_equal(atomic_load(&n_lookups), 1);
    /*
     * A caller that times out before the name server answers finds the answer on its next attempt.
     */
    for (unsigned i = 0; i < 2; i++) {
        atomic_store(&stuck, i == 0);
        next = (struct peer){0};
        assert_int_equal(io_connect(reactor, NOBODY ":1", &peer_handler, &next, &next.conn), 0);
        open_ends = 1;
        if (i == 0)
            conn_close(next.conn);
        run();
        assert_int_equal(next.err, i == 0 ? -ECANCELED : -ENXIO);
    }
    assert_int_equal(atomic_load(&n_lookups), 2);
}

TEST(names_are_looked_up)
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

/* A listener with a full queue does not answer, like a host that is down. */
TEST(a_silent_address_makes_way_for_the_next)
{
    char address[128];
    int queued[3];
    assert_int_equal(io_listen(reactor, "127.0.0.1:0", on_accept, &server, &listener), 0);
    const char *port = strrchr(listener->address, ':') + 1;
    struct sockaddr_in silent = {.sin_family = AF_INET,
                                 .sin_port = htons((uint16_t)atoi(port)),
                                 .sin_addr.s_addr = htonl(0x7f000002)};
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
    assert_true(io_now(reactor) - begun > NS_PER_S / 4); /* The silent address was tried first. */
    assert_string_equal(client.conn->peer, listener->address);
    conn_finish(client.conn);
    run();
    for (unsigned i = 0; i < ARRAY_LEN(queued); i++)
        close(queued[i]);
    close(fd);
    end();
}

TEST(listeners_replace_stale_sockets_and_no_others)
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
    /* A foreign file with that name stays. */
    unlink(un.sun_path);
    FILE *f = fopen(un.sun_path, "w");
    fclose(f);
    assert_int_equal(io_listen(reactor, address, on_accept, &server, &second), -ENOTSOCK);
    listener_close(listener);
    assert_int_equal(lstat(un.sun_path, &st), 0);
    unlink(un.sun_path);

    assert_int_equal(io_listen(reactor, "127.0.0.1:0", on_accept, &server, &listener), 0);
    assert_null(strstr(listener->address, ":0"));
    assert_int_equal(io_listen(reactor, listener->address, on_accept, &server, &second),
                     -EADDRINUSE);
    listener_close(listener);
    assert_int_equal(io_listen(reactor, "nonsense", on_accept, &server, &second), -EINVAL);
    run_for(NS_PER_MS);
}

/* The ring of a killed daemon keeps its listener open for a moment. */
TEST(a_listener_waits_for_an_exiting_predecessor)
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

EACH_TEST(WITH(setup_conns, teardown_reactor));
ALL_TESTS(WITH(make_dir, free_peers));
