/* SPDX-License-Identifier: Apache-2.0 */
/* Opens and closes connections and delivers their events. A connection is a socket used as an
 * ordered byte stream (see "connections" in base/io/io.h).
 *
 * base/uring/conn_internal.h lists the invariants. base/uring/recv.c and base/uring/send.c
 * transfer the bytes. */
#include "base/uring/conn_internal.h"

#include <fcntl.h>
#include <netinet/tcp.h>
#include <unistd.h>

#include "base/io/error.h"

/* Try a host's next address after this time without a reply. Callers wait 2 s for all
 * addresses together. */
#define NEXT_ADDRESS_NS (NS_PER_S / 2)
#define KERNEL_UNSENT_BYTES (128 << 10)

/* ---- closing ---- */

/* Releases the buffers and the socket of a dead connection once the kernel no longer uses them. */
void uconn_gone_if_idle(struct uconn *c)
{
    if (c->state != CONN_DEAD || c->ops)
        return;

    uconn_drop_queue(c);
    buf_unref(c->out.tx);
    c->out.tx = NULL;
    if (c->fd >= 0) {
        close(c->fd);
        c->fd = -1;
    }

    uconn_schedule(c);
}

void uconn_cancel(struct uconn *c, struct ureq *q)
{
    struct io_uring_sqe *sqe = uring_sqe(uconn_ring(c), NULL);
    io_uring_prep_cancel64(sqe, (uintptr_t)q, 0);
    uring_sqe_set(sqe, NULL);
}

void uconn_die(struct uconn *c, int err)
{
    if (c->state == CONN_DEAD)
        return;

    bool connecting = c->state == CONN_CONNECTING;
    c->state = CONN_DEAD;
    c->err = err;
    c->out.unsent = 0;

    uring_timer_cancel(c->conn.reactor, &c->linger);
    list_remove(&c->dirty);
    list_remove(&c->ready); /* on_closed must not run in this iteration */

    if (c->ops) {
        /* Wake the operations that wait in the kernel, then cancel them. */
        if (c->fd >= 0 && !c->is_shared)
            shutdown(c->fd, SHUT_RDWR);
        if (connecting)
            uconn_cancel(c, &c->connect);
        if (c->in.recv_armed)
            uconn_cancel(c, &c->in.recv);
        if (c->out.send_armed)
            uconn_cancel(c, &c->out.send);
    }

    uconn_gone_if_idle(c);
}

void uconn_free(struct uconn *c)
{
    assert(c->ops == 0);
    if (c->fd >= 0)
        close(c->fd);

    list_remove(&c->link);
    list_remove(&c->ready);
    list_remove(&c->dirty);

    if (c->conn.shared)
        c->conn.shared->ops->close(c->conn.shared);
    tls_stream_free(c->tls);
    free(c->identity);
    free(c->in.first);
    free(c->addresses);
    lookup_unref(c->lookup);
    free(c->carried);
    free(c->transfer);
    free(c->out.armed);
    free(c->out.queue);
    free(c->in.window);
    free(c);
}

void uring_conn_close(struct conn *conn)
{
    struct uconn *c = uconn_of(conn);
    assert(c->state != CONN_MOVING);

    struct linger reset = {.l_onoff = 1};

    /* A linger time of 0 makes close() reset the connection and drop the undelivered bytes. */
    if (conn->abrupt && c->fd >= 0)
        (void)setsockopt(c->fd, SOL_SOCKET, SO_LINGER, &reset, sizeof reset);

    uconn_say_end(c);
    uconn_die(c, -ECANCELED);
    c->err = -ECANCELED; /* This also applies if it has already died with another error. */
}

static void on_linger(struct timer *t)
{
    struct uconn *c = container_of(t, struct uconn, linger);
    if (c->state == CONN_CONNECTING)
        uconn_cancel(c, &c->connect); /* on_connected() continues with the next address. */
    else
        uconn_die(c, c->err);
}

/* ---- opening ---- */

static struct uconn *conn_new(struct uring *u, int fd)
{
    struct uconn *c = calloc(1, sizeof *c);
    if (!c)
        return NULL;

    c->conn.reactor = &u->reactor;
    c->fd = fd;
    c->in.recv.fn = uconn_on_recv;
    c->out.send.fn = uconn_on_sent;
    c->linger.fn = on_linger;
    list_init(&c->ready);
    list_init(&c->dirty);
    list_push_back(&u->conns, &c->link);
    return c;
}

#define KEEPALIVE_TIMEOUT_S 240

/* A peer whose host lost power never closes the connection. Probe a silent peer, and time out
 * after four minutes. */
static void keep_alive(int fd, int idle_s, int interval_s)
{
    int one = 1, tries = (KEEPALIVE_TIMEOUT_S - idle_s) / interval_s;
    (void)setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &idle_s, sizeof idle_s);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &interval_s, sizeof interval_s);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_KEEPCNT, &tries, sizeof tries);
    (void)setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &one, sizeof one);
}

uint64_t uring_conn_probe(struct conn *conn)
{
    struct uconn *c = uconn_of(conn);
    struct tcp_info info = {0};
    uint64_t now = io_now(conn->reactor);
    if (c->is_unix)
        return now;
    if (c->state != CONN_OPEN)
        return conn->received_ns;

    /* Linux allows at most 127 tries, so unanswered probes cannot be more frequent. */
    if (!c->is_probed)
        keep_alive(c->fd, 1, 2);
    c->is_probed = true;

    if (getsockopt(c->fd, IPPROTO_TCP, TCP_INFO, &info, &(socklen_t){sizeof info}) < 0)
        return conn->received_ns;
    return minus_u64(now, min_u64(info.tcpi_last_ack_recv, info.tcpi_last_data_recv) * NS_PER_MS);
}

static void set_socket_options(struct uconn *c, int family)
{
    int fd = c->fd, one = 1, bytes = URING_UNIX_BUFFER_BYTES;
    c->is_unix = family == AF_UNIX;

    if (!c->is_unix) {
        (void)setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
        /* Bytes in the kernel cannot be overtaken. This does not limit the bytes in flight. */
        (void)setsockopt(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &(int){KERNEL_UNSENT_BYTES},
                         sizeof(int));
        keep_alive(fd, 60, 20);
        return;
    }

    /* Use the largest buffer allowed. A smaller buffer only costs more iterations for large
     * payloads. */
    if (setsockopt(fd, SOL_SOCKET, SO_SNDBUFFORCE, &bytes, sizeof bytes) < 0)
        (void)setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &bytes, sizeof bytes);
}

struct conn *uring_conn_accepted(struct uring *u, int fd, const char *local_address)
{
    struct uconn *c = conn_new(u, fd);
    if (!c) {
        close(fd);
        return NULL;
    }

    struct addresses peer;
    socklen_t len = sizeof peer.a[0];
    struct ucred cred;
    socklen_t cred_len = sizeof cred;
    if (getpeername(fd, &peer.a[0].sa, &len) < 0)
        peer.a[0].sa.sa_family = AF_UNSPEC; /* the peer has already disconnected */
    set_socket_options(c, peer.a[0].sa.sa_family);

    if (!c->is_unix)
        address_format(&peer.a[0].sa, c->conn.peer);
    else if (getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &cred, &cred_len) == 0)
        snprintf(c->conn.peer, sizeof c->conn.peer, "%.80s (pid %d)", local_address, (int)cred.pid);
    else
        snprintf(c->conn.peer, sizeof c->conn.peer, "%.80s", local_address);

    c->state = CONN_OPEN;
    return &c->conn;
}

int uring_conn_fd(const struct conn *conn)
{
    return container_of(conn, struct uconn, conn)->fd;
}

int uring_conn_share(struct conn *conn)
{
    struct uconn *c = uconn_of(conn);
    int fd = fcntl(c->fd, F_DUPFD_CLOEXEC, 0);
    c->is_shared = fd >= 0;
    return fd < 0 ? -errno : fd;
}

void uring_conn_start(struct conn *conn)
{
    uconn_arm_recv(uconn_of(conn));
}

static void note_connect_error(struct uconn *c, int err)
{
    if (!c->connect_err || address_is_unusable(c->connect_err))
        c->connect_err = err;
}

/* Starts connecting to the next address. If none is left, returns the -errno of the attempts. */
static int connect_next(struct uconn *c)
{
    while (c->next_address < c->addresses->n) {
        unsigned i = c->next_address++;
        const struct sockaddr *sa = &c->addresses->a[i].sa;
        address_format(sa, c->conn.peer);

        int fd = address_socket(sa);
        if (fd < 0) {
            note_connect_error(c, fd);
            continue;
        }

        if (c->fd >= 0)
            close(c->fd);
        c->fd = fd;
        set_socket_options(c, sa->sa_family);

        struct io_uring_sqe *sqe = uring_sqe(uconn_ring(c), &c->connect);
        io_uring_prep_connect(sqe, fd, sa, c->addresses->len[i]);
        /* Resolving the path may sleep on its file system, so a kernel worker does it. */
        if (c->is_unix)
            sqe->flags |= IOSQE_ASYNC;
        uring_sqe_set(sqe, &c->connect);
        c->ops++;

        /* Only an attempt that has a successor gets a time limit here. */
        if (c->next_address < c->addresses->n)
            uring_timer_set(c->conn.reactor, &c->linger,
                            uring_now(c->conn.reactor) + NEXT_ADDRESS_NS);
        return 0;
    }
    return c->connect_err;
}

static int connect_local(struct uconn *c)
{
    int fd = local_socket_connect(c->conn.reactor, c->addresses, &c->conn.local_id);
    if (fd < 0)
        return fd;

    c->fd = fd;
    c->next_address = 1;
    c->conn.is_local = true;
    strcpy(c->conn.peer, LOCAL_SOCKET_TEXT);
    set_socket_options(c, AF_UNIX);
    uconn_expect_memory(c);

    /* on_open must come from the loop. */
    struct io_uring_sqe *sqe = uring_sqe(uconn_ring(c), &c->connect);
    io_uring_prep_nop(sqe);
    uring_sqe_set(sqe, &c->connect);
    c->ops++;
    return 0;
}

/* A link-local address is not valid without an interface. */
static bool address_is_routable(const struct sockaddr *sa)
{
    const struct sockaddr_in6 *v6 = (const void *)sa;
    return sa->sa_family == AF_INET ||
           (sa->sa_family == AF_INET6 &&
            (!IN6_IS_ADDR_LINKLOCAL(&v6->sin6_addr) || v6->sin6_scope_id));
}

static void on_connected(struct ureq *q, int res, unsigned flags)
{
    struct uconn *c = container_of(q, struct uconn, connect);
    c->ops--;
    if (c->state == CONN_DEAD) {
        uconn_gone_if_idle(c);
        return;
    }

    uring_timer_cancel(c->conn.reactor, &c->linger);
    if (res == -EINVAL && address_is_routable(&c->addresses->a[c->next_address - 1].sa))
        res = -EHOSTUNREACH; /* The route is a blackhole route. */
    /* An attempt is canceled only by its time limit. */
    if (res < 0) {
        note_connect_error(c, res == -ECANCELED ? -ETIMEDOUT : res);
        if (connect_next(c) < 0)
            uconn_die(c, c->connect_err);
        return;
    }

    c->state = CONN_OPEN;
    if (!c->finishing && c->conn.handler->on_open)
        c->conn.handler->on_open(&c->conn);
    if (c->state != CONN_OPEN)
        return;

    if (c->tls)
        uconn_begin_tls(c);
    uconn_arm_recv(c);
    if (c->out.unsent || c->finishing)
        uconn_send_soon(c);
}

static void on_looked_up(struct ureq *q, int res, unsigned flags)
{
    struct uconn *c = container_of(q, struct uconn, connect);
    c->ops--;
    if (c->state == CONN_DEAD) {
        uconn_gone_if_idle(c);
        return;
    }

    int err = res < 0 ? res : lookup_result(c->lookup, c->addresses);
    c->conn.why = NULL;
    c->connect.fn = on_connected;

    if (err == 0)
        err = connect_next(c);
    if (err < 0)
        uconn_die(c, err);
}

int uring_connect(struct reactor *r, const char *address, const struct conn_handler *h, void *user,
                  struct conn **ret)
{
    struct addresses as;
    int err = address_parse(address, ADDRESS_AT_ONCE, &as);
    bool is_name = err == -EAGAIN;
    if (err < 0 && !is_name)
        return err;

    struct uconn *c = conn_new(uring_of(r), -1);
    if (!c)
        return -ENOMEM;

    c->conn.handler = h;
    c->conn.user = user;
    c->connect.fn = is_name ? on_looked_up : on_connected;

    c->addresses = malloc(sizeof *c->addresses);
    err = -ENOMEM;
    if (c->addresses && is_name) {
        err = lookup_begin(uring_of(r), address, &c->connect, &c->lookup);
        c->ops += err == 0;
        c->conn.why = error_text_connect(-EREMOTEIO);
    } else if (c->addresses) {
        *c->addresses = as;
        err = io_is_local_address(address) ? connect_local(c) : connect_next(c);
    }

    if (err < 0) {
        uconn_free(c);
        return err;
    }

    *ret = &c->conn;
    return 0;
}

/* ---- events ---- */

/* Calls the handler for the events of one connection. A move or a close waits for its
 * operations. */
static void deliver_events(struct uconn *c)
{
    if (c->state == CONN_DEAD) {
        if (c->ops)
            return;
        c->conn.handler->on_closed(&c->conn, c->err);
        uconn_free(c);
        return;
    }

    if (c->state == CONN_MOVING) {
        if (c->ops == 0)
            uconn_leave(c);
        return;
    }

    if (c->out.drained_pending) {
        c->out.drained_pending = false;
        if (c->conn.handler->on_drained && !c->finishing)
            c->conn.handler->on_drained(&c->conn);
    }
    if (c->state == CONN_OPEN && c->in.present_pending)
        uconn_present(c);
}

void uring_conns_ready(struct uring *u)
{
    struct list *l;
    assert(list_empty(&u->ready_now));

    /* Events that become ready from now on are delivered in the next iteration, as io.h
     * requires. */
    while ((l = list_pop_front(&u->ready)))
        list_push_back(&u->ready_now, l);

    while ((l = list_pop_front(&u->ready_now)))
        deliver_events(container_of(l, struct uconn, ready));
}

void uring_conns_drain(struct uring *u)
{
    list_for_each_safe(l, &u->conns)
        uconn_die(container_of(l, struct uconn, link), -ECANCELED);
}

void uring_conns_free(struct uring *u)
{
    list_for_each_safe(l, &u->conns) {
        struct uconn *c = container_of(l, struct uconn, link);
        uconn_drop_queue(c);
        buf_unref(c->out.tx);
        c->out.tx = NULL;
        uconn_free(c);
    }
}
