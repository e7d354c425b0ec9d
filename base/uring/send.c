/* SPDX-License-Identifier: Apache-2.0 */
/* Sending on a connection. Segments are queued during an iteration. At its end, one sendmsg()
 * takes as many as it can without blocking, and the ring sends the rest.
 *
 * With TLS, queued bytes are encrypted just before they are sent. */
#include "base/uring/conn_internal.h"

#include <linux/sockios.h>
#include <linux/tcp.h>
#include <poll.h>
#include <sys/ioctl.h>

#define TCP_STATE_CLOSED 7   /* TCP_CLOSE of <netinet/tcp.h>, which conflicts with <linux/tcp.h> */
#define TX_BYTES (16u << 10) /* a transmit buffer for copied bytes */
/* The most bytes in one ring send. Progress is visible only when a send completes, and a peer
 * that shows no progress is disconnected. */
#define ARMED_BYTES ((size_t)1 << 20)

static void queue_pop(struct uconn *c)
{
    buf_unref(c->out.queue[c->out.q_head++ & (c->out.queue_cap - 1)].buf);
}

void uconn_drop_queue(struct uconn *c)
{
    while (c->out.q_head != c->out.q_tail)
        queue_pop(c);
    c->out.unsent = 0;
}

void uconn_send_soon(struct uconn *c)
{
    if (c->state == CONN_OPEN && !c->out.send_armed && list_empty(&c->dirty))
        list_push_back(&uconn_ring(c)->dirty, &c->dirty);
}

static void queue_push(struct uconn *c, struct buf *buf, const uint8_t *ptr, uint32_t len)
{
    /* Extend the last segment if the new bytes follow it directly. */
    if (c->out.q_head != c->out.q_tail) {
        struct queued *last = &c->out.queue[(c->out.q_tail - 1) & (c->out.queue_cap - 1)];
        if (last->buf == buf && last->ptr + last->len == ptr) {
            last->len += len;
            return;
        }
    }

    /* The queue is full, so double it. */
    if (c->out.q_tail - c->out.q_head == c->out.queue_cap) {
        uint32_t cap = c->out.queue_cap ? 2 * c->out.queue_cap : 32;
        struct queued *queue = uconn_must(malloc(cap * sizeof *queue));
        uint32_t n = 0;
        for (; c->out.q_head != c->out.q_tail; c->out.q_head++)
            queue[n++] = c->out.queue[c->out.q_head & (c->out.queue_cap - 1)];
        free(c->out.queue);
        c->out.queue = queue;
        c->out.queue_cap = cap;
        c->out.q_head = 0;
        c->out.q_tail = n;
    }

    c->out.queue[c->out.q_tail++ & (c->out.queue_cap - 1)] =
        (struct queued){buf_ref(buf), ptr, len};
}

void uconn_queue_copy(struct uconn *c, const uint8_t *from, size_t len)
{
    while (len) {
        if (!c->out.tx || c->out.tx_off == c->out.tx->cap) {
            buf_unref(c->out.tx);
            size_t want = len < TX_BYTES ? TX_BYTES : len > BUF_MAX_BYTES ? BUF_MAX_BYTES : len;
            c->out.tx = buf_alloc_must(c->conn.reactor->arena, want);
            c->out.tx_off = 0;
        }

        size_t n = c->out.tx->cap - c->out.tx_off;
        if (n > len)
            n = len;
        memcpy(c->out.tx->data + c->out.tx_off, from, n);
        queue_push(c, c->out.tx, c->out.tx->data + c->out.tx_off, (uint32_t)n);
        c->out.tx_off += (uint32_t)n;
        from += n;
        len -= n;
    }
}

void uring_conn_send(struct conn *conn, const struct segment *segs, unsigned n)
{
    struct uconn *c = uconn_of(conn);
    if (c->state == CONN_DEAD || c->finishing || c->out.send_failed)
        return;

    for (unsigned i = 0; i < n; i++) {
        if (segs[i].len == 0)
            continue;
        if (segs[i].buf)
            queue_push(c, segs[i].buf, segs[i].ptr, segs[i].len);
        else
            uconn_queue_copy(c, segs[i].ptr, segs[i].len);
        c->out.unsent += segs[i].len;
    }

    if (c->out.low_water && uring_conn_unsent(conn) >= c->out.low_water)
        c->out.above_mark = true;
    if (c->out.unsent)
        uconn_send_soon(c);
}

size_t uring_conn_unsent(const struct conn *conn)
{
    const struct uconn *c = uconn_of(conn);
    if (c->state == CONN_DEAD)
        return 0;
    if (c->is_transferring)
        return c->out.unsent + c->transfer->record_bytes;
    return c->out.unsent + (c->tls ? tls_stream_unsent(c->tls) : 0);
}

/* Returns false unless c is a working TCP connection. */
static bool take_sample(const struct uconn *c, struct send_sample *ret)
{
    struct tcp_info info = {0};
    socklen_t len = sizeof info;
    int pending = 0;

    if (c->state != CONN_OPEN || c->is_unix)
        return false;
    if (getsockopt(c->fd, IPPROTO_TCP, TCP_INFO, &info, &len) < 0 ||
        info.tcpi_state == TCP_STATE_CLOSED || ioctl(c->fd, SIOCOUTQ, &pending) < 0)
        return false;

    /* The network limits the rate only if bytes wait although the peer has room for a segment. */
    bool bytes_wait = info.tcpi_notsent_bytes > 0 || c->out.window.room_bytes == 0;
    bool peer_has_room =
        minus_u64((uint64_t)pending, info.tcpi_notsent_bytes) + info.tcpi_snd_mss <=
        info.tcpi_snd_wnd;

    *ret = (struct send_sample){
        .delivery = {info.tcpi_bytes_acked, (uint64_t)pending,
                     bytes_wait && peer_has_room ? info.tcpi_delivery_rate : 0},
        .segment_bytes = info.tcpi_snd_mss,
        .round_trip_ns = info.tcpi_rtt * UINT64_C(1000),
        .shortest_round_trip_ns = info.tcpi_min_rtt * UINT64_C(1000)};
    return true;
}

struct conn_delivery uring_conn_delivery(const struct conn *conn)
{
    struct send_sample s;
    return take_sample(uconn_of(conn), &s) ? s.delivery : (struct conn_delivery){0};
}

size_t uconn_send_room(struct uconn *c, size_t most)
{
    struct send_sample s;
    uint64_t now = io_iteration_now(c->conn.reactor);
    most = min_u64(most, c->out.unsent);

    /* A sample costs system calls, so take one only if the known room is not enough. */
    if (most <= send_window_room(&c->out.window, now) || !take_sample(c, &s))
        return most;
    return min_u64(most, send_window_update(&c->out.window, now, &s));
}

bool uring_conn_has_ended(const struct conn *conn)
{
    const struct uconn *c = uconn_of(conn);
    struct pollfd p = {.fd = c->fd, .events = POLLRDHUP};
    /* poll() always reports POLLHUP and POLLERR */
    return c->state != CONN_OPEN || c->in.eof || poll(&p, 1, 0) > 0;
}

void uring_conn_set_low_water(struct conn *conn, size_t bytes)
{
    struct uconn *c = uconn_of(conn);
    c->out.low_water = bytes;
    c->out.above_mark = bytes && uring_conn_unsent(conn) >= bytes;
}

/* Schedules on_drained if the unsent bytes have fallen below the mark. */
static void check_low_water(struct uconn *c)
{
    if (c->out.above_mark && uring_conn_unsent(&c->conn) < c->out.low_water) {
        c->out.above_mark = false;
        c->out.drained_pending = true;
        uconn_schedule(c);
    }
}

void uconn_dequeue(struct uconn *c, size_t n)
{
    assert(n <= c->out.unsent);
    c->out.unsent -= n;
    send_window_use(&c->out.window, n);
    c->plain_left -= n < c->plain_left ? n : c->plain_left;

    while (n) {
        assert(c->out.q_head != c->out.q_tail);
        struct queued *s = uconn_queued(c, 0);
        if (n < s->len) {
            s->ptr += n;
            s->len -= (uint32_t)n;
            break;
        }
        n -= s->len;
        queue_pop(c);
    }

    /* An empty queue no longer refers to the copy buffer. Reuse that, unless it is oversized. */
    if (c->out.q_head == c->out.q_tail && c->out.tx) {
        if (c->out.tx->cap > TX_BYTES) {
            buf_unref(c->out.tx);
            c->out.tx = NULL;
        }
        c->out.tx_off = 0;
    }

    check_low_water(c);
}

/* Shuts down the sending side after all bytes are sent, and waits briefly for the peer to close.
 * Closing with unread bytes would make the kernel reset the connection. The peer could then lose
 * the last message, such as a REFUSED with its reason. */
static void linger(struct uconn *c)
{
    c->lingering = true;
    c->err = uconn_end_reason(c);

    if (c->in.eof || c->is_shared) {
        uconn_die(c, c->err);
        return;
    }

    shutdown(c->fd, SHUT_WR);
    uring_timer_set(c->conn.reactor, &c->linger, uring_now(c->conn.reactor) + LINGER_NS);
    uconn_arm_recv(c);
}

/* The peer accepts no more bytes, but its earlier bytes may still be unread. The receiving side
 * therefore ends the connection, with the timer as a limit. */
static void send_failed(struct uconn *c, int err)
{
    if (c->finishing) {
        uconn_die(c, c->err ? c->err : err);
        return;
    }

    c->out.send_failed = true;
    c->err = err;
    uconn_drop_queue(c);
    check_low_water(c);
    uring_timer_set(c->conn.reactor, &c->linger, uring_now(c->conn.reactor) + LINGER_NS);
}

unsigned uconn_gather(const struct uconn *c, struct iovec *iov, size_t max, size_t *ret_bytes)
{
    unsigned n = 0;
    size_t bytes = 0;

    for (uint32_t i = c->out.q_head; i != c->out.q_tail && n < IOVS_MAX && bytes < max; i++) {
        const struct queued *s = &c->out.queue[i & (c->out.queue_cap - 1)];
        size_t len = s->len < max - bytes ? s->len : max - bytes;
        iov[n++] = (struct iovec){(void *)(uintptr_t)s->ptr, len};
        bytes += len;
    }
    *ret_bytes = bytes;
    return n;
}

/* Encrypts the next queued bytes, once the previous records have been sent. */
static void encrypt_queued(struct uconn *c, struct iovec *iov)
{
    struct tls_stream *tls = c->tls;
    size_t bytes;

    if (tls_stream_unsent(tls) > 0 || c->out.unsent == 0)
        return;

    size_t room = uconn_send_room(c, TLS_BUFFER_BYTES);
    if (room > 0)
        uconn_dequeue(c, tls_stream_write(tls, iov, uconn_gather(c, iov, room, &bytes)));

    if (tls->failed && !c->finishing)
        uconn_tls_failed(c);
}

/* Fills `o` with up to `most` of the next bytes for the socket, and returns their number. */
static size_t next_bytes(struct uconn *c, struct outgoing *o, size_t most)
{
    struct tls_stream *tls = c->tls;
    size_t bytes;
    o->msg = (struct msghdr){.msg_iov = o->iov, .msg_iovlen = 1};

    /* Bytes that were queued before TLS began are sent as they are. */
    c->sends_records = tls && !c->plain_left;
    if (!c->sends_records) {
        most = uconn_send_room(c, most);
        o->msg.msg_iovlen = uconn_gather(
            c, o->iov, c->plain_left && c->plain_left < most ? c->plain_left : most, &bytes);
        return bytes;
    }

    encrypt_queued(c, o->iov);
    o->iov[0] = (struct iovec){tls->out + tls->out_at, min_u64(tls_stream_unsent(tls), most)};
    return o->iov[0].iov_len;
}

/* Accounts for n bytes that the kernel has taken. */
static void account_sent(struct uconn *c, size_t n)
{
    if (c->sends_records) {
        tls_stream_sent(c->tls, n);
        check_low_water(c);
        return;
    }
    uconn_dequeue(c, n);
}

void uconn_arm_send(struct uconn *c, size_t most)
{
    if (!c->out.armed)
        c->out.armed = uconn_must(malloc(sizeof *c->out.armed));

    next_bytes(c, c->out.armed, most);

    struct io_uring_sqe *sqe = uring_sqe(uconn_ring(c), &c->out.send);
    io_uring_prep_sendmsg(sqe, c->fd, &c->out.armed->msg, MSG_NOSIGNAL | MSG_WAITALL);
    sqe->ioprio |= IORING_RECVSEND_POLL_FIRST; /* a direct send has just found the socket full */
    uring_sqe_set(sqe, &c->out.send);
    c->out.send_armed = true;
    c->ops++;
}

/* The kernel has no event for an acknowledgement, so the connection looks again after a pause. */
static void await_window(struct uconn *c)
{
    struct io_uring_sqe *sqe = uring_sqe(uconn_ring(c), &c->out.send);
    c->out.pause = (struct __kernel_timespec){.tv_nsec = (long long)c->out.window.pause_ns};
    io_uring_prep_timeout(sqe, &c->out.pause, 0, 0);
    uring_sqe_set(sqe, &c->out.send);
    c->out.send_armed = true;
    c->ops++;
}

/* Sends without blocking. Returns the number of bytes taken, or -errno. */
static ssize_t send_now(struct uconn *c, const struct msghdr *m)
{
    const int flags = MSG_DONTWAIT | MSG_NOSIGNAL;
    ssize_t n;
    do
        n = c->offers_memory && c->conn.shared ? uconn_send_with_memory(c, m, flags)
                                               : sendmsg(c->fd, m, flags);
    while (n < 0 && errno == EINTR);

    c->offers_memory = false;
    return n < 0 ? -errno : n;
}

/* For a connection that has found no bytes to send: returns true if its send window is the
 * cause. */
static bool waits_for_window(const struct uconn *c)
{
    if (c->out.unsent == 0 || c->out.window.room_bytes != 0 || c->is_unix)
        return false;

    /* Otherwise, the bytes wait for the TLS handshake, or TLS has failed. */
    return !c->sends_records || (c->tls->ready && !c->tls->failed);
}

/* Returns false if there is nothing to send at the moment. */
static bool try_send(struct uconn *c)
{
    struct outgoing o;
    while (c->state == CONN_OPEN && !c->out.send_armed) {
        size_t bytes = next_bytes(c, &o, SIZE_MAX);
        if (bytes == 0 && waits_for_window(c)) {
            await_window(c);
            return true;
        }
        if (bytes == 0)
            return false;

        ssize_t n = send_now(c, &o.msg);
        if (n < 0 && n != -EAGAIN) {
            send_failed(c, (int)n);
            return true;
        }

        if (n > 0)
            account_sent(c, (size_t)n);
        /* The socket is full, so the ring waits for it and sends the rest. */
        if (n < (ssize_t)bytes)
            uconn_arm_send(c, ARMED_BYTES);
    }
    return true;
}

/* Sends the queued bytes. After the last byte of a finishing connection, it begins the close. */
static void flush_connection(struct uconn *c)
{
    if (c->is_transferring || uconn_offload_send(c))
        return;
    if (try_send(c) || !c->finishing || c->lingering)
        return;
    if (c->out.unsent && uconn_shakes_hands(c))
        return; /* The queued bytes wait for the handshake. */

    /* Send TLS's close_notify, and then wait for the peer to close. */
    if (c->tls)
        tls_stream_end(c->tls);
    if (!try_send(c))
        linger(c);
}

/* Sends close_notify only at a record boundary, because the peer could not parse it after half a
 * record. It does not wait for a full socket. */
void uconn_say_end(struct uconn *c)
{
    struct tls_stream *tls = c->tls;
    if (!tls || c->state != CONN_OPEN || c->out.send_failed)
        return;
    if (c->out.send_armed || c->is_transferring || tls_stream_unsent(tls) > 0)
        return;

    tls_stream_end(tls);
    struct outgoing o;
    if (tls_stream_unsent(tls) > 0 && next_bytes(c, &o, SIZE_MAX) > 0)
        (void)send_now(c, &o.msg);
}

static void on_sent_while_moving(struct uconn *c, int res)
{
    if (res > 0)
        account_sent(c, (size_t)res);
    else if (res != -EINTR && res != -EAGAIN && res != -ECANCELED)
        c->err = res;
    uconn_schedule(c);
}

void uconn_on_sent(struct ureq *q, int res, unsigned flags)
{
    struct uconn *c = container_of(q, struct uconn, out.send);

    if (res == -ETIME)
        res = -EAGAIN; /* See await_window(). */

    /* An I/O thread is using the connection, so this completion is handled after the transfer. */
    if (c->is_transferring) {
        c->transfer->send = (struct postponed){true, res, flags};
        return;
    }

    c->out.send_armed = false;
    c->ops--;

    if (c->state != CONN_OPEN) {
        if (c->state == CONN_MOVING)
            on_sent_while_moving(c, res);
        else
            uconn_gone_if_idle(c);
        return;
    }

    if (res < 0 && res != -EINTR && res != -EAGAIN) {
        send_failed(c, res);
        return;
    }

    if (res > 0)
        account_sent(c, (size_t)res);
    if (uring_conn_unsent(&c->conn) || c->finishing)
        uconn_send_soon(c);
}

void uring_conn_finish(struct conn *conn)
{
    struct uconn *c = uconn_of(conn);
    if (c->state == CONN_DEAD || c->finishing)
        return;

    if (c->out.send_failed) {
        uring_conn_close(conn);
        return;
    }

    c->finishing = true;
    c->in.present_pending = false;
    uconn_send_soon(c);
}

void uring_conns_kick(struct uring *u)
{
    struct list *l;
    while ((l = list_pop_front(&u->dirty)))
        flush_connection(container_of(l, struct uconn, dirty));
}
