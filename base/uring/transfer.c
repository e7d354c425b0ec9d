/* SPDX-License-Identifier: Apache-2.0 */
/* A transfer is one task of an I/O thread (docs/internals/threads.md#5-io-threads). It sends the
 * head of a connection's queue and continues its fill, as far as that is possible without waiting.
 * The ring does all waiting.
 *
 * Invariants:
 * - The I/O thread uses only the struct transfer, the socket, the TLS stream and the bytes that the
 *   transfer names. It never counts a reference to a buffer.
 * - Meanwhile, the reactor does not use the TLS stream, starts no operation on the socket, presents
 *   no data, and postpones the completions of the connection's earlier operations.
 * - A transfer counts as an operation in flight, so a close or a move waits for it. */
#include "base/uring/conn_internal.h"

#define SEND_BYTES_MAX ((size_t)1 << 20)
#define RECEIVES_MAX 16u

/* ---- in the I/O thread ---- */

/* Returns the number of bytes that the socket has taken. */
static size_t send_some(struct transfer *t, struct iovec *iov, unsigned n_iov, size_t bytes)
{
    struct msghdr m = {.msg_iov = iov, .msg_iovlen = n_iov};
    ssize_t n = sendmsg(t->fd, &m, MSG_DONTWAIT | MSG_NOSIGNAL);
    if (n < (ssize_t)bytes)
        t->send_err = n < 0 ? -errno : -EAGAIN;
    return n < 0 ? 0 : (size_t)n;
}

/* Removes n bytes from the front of the vector, and returns its new beginning. */
static struct iovec *advance(struct iovec *iov, size_t n)
{
    for (; n > iov->iov_len; iov++)
        n -= iov->iov_len;
    *iov = (struct iovec){(uint8_t *)iov->iov_base + n, iov->iov_len - n};
    return iov;
}

/* Alternately sends the TLS output and encrypts more, until the socket is full or all is sent. */
static void send_records(struct transfer *t)
{
    struct tls_stream *tls = t->tls;
    for (struct iovec *next = t->iov;;) {
        struct iovec records = {tls->out + tls->out_at, tls_stream_unsent(tls)};
        if (records.iov_len > 0)
            tls_stream_sent(tls, send_some(t, &records, 1, records.iov_len));
        if (t->send_err || tls->failed || t->taken == t->send_bytes)
            return;

        size_t n = tls_stream_write(tls, next, (unsigned)(t->iov + t->n_iov - next));
        t->taken += n;
        next = advance(next, n);
    }
}

/* The end of the stream is left for the ring's next receive to find. */
static size_t receive_some(struct transfer *t, uint8_t *to, size_t len)
{
    ssize_t n = recv(t->fd, to, len, MSG_DONTWAIT);
    if (n <= 0)
        t->recv_err = n < 0 ? -errno : -EAGAIN;
    return n < 0 ? 0 : (size_t)n;
}

/* Continues the fill with the bytes that have arrived so far. */
static void receive_fill(struct transfer *t)
{
    struct tls_stream *tls = t->tls;
    unsigned n_receives = 0;
    while (t->filled < t->fill_bytes && !t->recv_err) {
        uint8_t *to = t->fill + t->filled;
        size_t len = t->fill_bytes - t->filled;
        size_t n = tls ? tls_stream_read(tls, to, len) : receive_some(t, to, len);
        t->filled += n;
        if (n > 0 || !tls)
            continue;

        /* TLS needs more encrypted input. */
        if (tls->failed || tls->ended)
            return;
        to = tls_stream_space(tls, &len);
        tls_stream_came(tls, receive_some(t, to, len));

        /* A peer that sends only records without data must not keep the thread. */
        if (++n_receives == RECEIVES_MAX)
            return;
    }
}

static void run_transfer(struct offload_task *task)
{
    struct transfer *t = container_of(task, struct transfer, task);
    if (t->sends && t->tls)
        send_records(t);
    else if (t->sends)
        t->taken = send_some(t, t->iov, t->n_iov, t->send_bytes);
    receive_fill(t);
}

/* ---- in the reactor ---- */

/* A socket reports an error only once, so it is handled like the failure of a ring operation. */
static void pass_error(struct uconn *c, struct postponed *p, int err)
{
    if (err == 0 || err == -EAGAIN || err == -EINTR)
        return;
    assert(!p->is_pending);
    *p = (struct postponed){.is_pending = true, .res = err};
    c->ops++;
}

/* Accounts for the bytes that the transfer has sent, and continues to send. */
static void resume_sending(struct uconn *c, const struct transfer *t)
{
    if (c->state != CONN_DEAD && t->sends)
        uconn_dequeue(c, t->taken);
    if (t->send.is_pending)
        uconn_on_sent(&c->out.send, t->send.res, t->send.flags);

    if (c->state != CONN_OPEN)
        return;

    if (c->tls && c->tls->failed && !c->finishing)
        uconn_tls_failed(c);

    if (t->send_err == -EAGAIN)
        uconn_arm_send(c, TRANSFER_WAIT_BYTES);
    else if (uring_conn_unsent(&c->conn) || c->finishing)
        uconn_send_soon(c);
}

/* This may start the next transfer, which overwrites *t. */
static void resume_receiving(struct uconn *c, const struct transfer *t)
{
    if (t->filled > 0)
        c->conn.received_ns = io_iteration_now(c->conn.reactor);

    if (t->fill) {
        c->in.into += t->filled;
        c->in.into_left -= t->filled;
        c->in.awaits_socket = c->in.socket_empty = t->recv_err != 0;
        c->in.present_pending = true;
    }

    if (t->recv.is_pending)
        uconn_on_recv(&c->in.recv, t->recv.res, t->recv.flags);
    if (c->state == CONN_OPEN && c->in.present_pending)
        uconn_present(c);
}

static void on_transferred(struct offload_task *task)
{
    struct transfer *t = container_of(task, struct transfer, task);
    struct uconn *c = t->conn;

    c->is_transferring = false;
    c->ops--;

    pass_error(c, &t->send, t->send_err);
    pass_error(c, &t->recv, t->recv_err);

    resume_sending(c, t);
    resume_receiving(c, t);

    if (c->state == CONN_MOVING)
        uconn_schedule(c);
    uconn_gone_if_idle(c);
}

/* The reactor itself handles the beginning and the end of a connection. */
static bool is_established(const struct uconn *c)
{
    if (c->state != CONN_OPEN || c->finishing || c->out.send_failed || c->in.eof)
        return false;
    if (!c->tls)
        return true;

    return c->tls->ready && !c->tls->failed && !c->tls->ended && !c->plain_left;
}

/* A fill takes the queued bytes along, because a series of fills would otherwise starve them. */
static void start_transfer(struct uconn *c, bool fills)
{
    if (!c->transfer)
        c->transfer = uconn_must(malloc(sizeof *c->transfer + IOVS_MAX * sizeof(struct iovec)));

    struct transfer *t = c->transfer;
    *t = (struct transfer){.task = {.run = run_transfer, .done = on_transferred},
                           .conn = c,
                           .record_bytes = c->tls ? tls_stream_unsent(c->tls) : 0,
                           .fd = c->fd,
                           .tls = c->tls,
                           .sends = !c->out.send_armed && uring_conn_unsent(&c->conn) > 0,
                           .fill = fills ? c->in.into : NULL,
                           .fill_bytes = fills ? c->in.into_left : 0};

    if (t->sends)
        t->n_iov = uconn_gather(c, t->iov, uconn_send_room(c, SEND_BYTES_MAX), &t->send_bytes);

    c->is_transferring = true;
    c->ops++;
    offload_submit(&uconn_ring(c)->offload, &t->task);
}

bool uconn_offload_send(struct uconn *c)
{
    bool is_large = uring_conn_unsent(&c->conn) >= uconn_ring(c)->offload.min_bytes;
    if (!is_large || c->out.send_armed || !is_established(c))
        return false;

    /* If the send window is full, the ring waits until it opens. */
    if (c->out.unsent > 0 && uconn_send_room(c, 1) == 0)
        return false;

    start_transfer(c, false);
    return true;
}

bool uconn_offload_fill(struct uconn *c)
{
    bool is_large = c->in.into_left >= uconn_ring(c)->offload.min_bytes;
    bool ring_receives = c->in.recv_armed || c->in.awaits_socket;
    if (!is_large || ring_receives || c->in.paused || !is_established(c))
        return false;

    assert(c->in.w_off == c->in.w_len);
    start_transfer(c, true);
    return true;
}
