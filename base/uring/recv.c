/* SPDX-License-Identifier: Apache-2.0 */
/* Receiving on a connection. At most one receive is in flight. It goes into the window or, after
 * conn_recv_into(), directly into the caller's buffer (a "fill").
 *
 * With TLS (base/tls/stream.h), the socket's bytes go into the TLS input buffer and are
 * decrypted into the same destinations. */
#include "base/uring/conn_internal.h"

#include <sys/mman.h>
#include <unistd.h>

#define FILL_LARGE (64u << 10) /* after such a fill, more large fills are expected */
/* After a large fill, receive only this much into the window, because the window's bytes
 * must be copied to the next fill. */
#define WINDOW_AFTER_FILL BLOCK_SIZE

/* A connection that has received only small messages for WINDOW_QUIET_NS keeps this much. */
#define WINDOW_QUIET_BYTES (16u << 10)
#define WINDOW_QUIET_NS (5 * NS_PER_S)

/* Call it when the window is empty. A page of the window takes memory only once it is used. */
static void shrink_window_if_quiet(struct uconn *c)
{
    if (c->in.window_busy_ns == 0 ||
        io_iteration_now(c->conn.reactor) < c->in.window_busy_ns + WINDOW_QUIET_NS)
        return;

    c->in.window_busy_ns = 0;

    /* The kernel would round the end up, and a large page there also holds other allocations. */
    uintptr_t page = (uintptr_t)sysconf(_SC_PAGESIZE), window = (uintptr_t)c->in.window;
    uintptr_t from = (window + WINDOW_QUIET_BYTES + page - 1) / page * page;
    uintptr_t to = (window + CONN_WINDOW) / page * page;
    if (from < to) /* This fails if memory is locked. The window then keeps its memory. */
        (void)madvise(c->in.window + (from - window), to - from, MADV_DONTNEED);
}

/* Returns the destination of the next bytes: the fill buffer or the window. */
static uint8_t *destination(struct uconn *c, size_t *ret_len)
{
    c->in.recv_is_fill = c->in.into && !c->lingering;
    if (c->in.recv_is_fill) {
        assert(c->in.w_off == c->in.w_len);
        *ret_len = c->in.into_left;
        return c->in.into;
    }

    if (!c->in.window)
        c->in.window = uconn_must(aligned_alloc(BLOCK_SIZE, CONN_WINDOW));

    /* Reuse an empty window from its start. Move the unconsumed bytes there when room gets
     * short. */
    if (c->in.w_off == c->in.w_len || c->lingering) {
        c->in.w_off = c->in.w_len = 0;
        shrink_window_if_quiet(c);
    } else if (c->in.w_off && CONN_WINDOW - c->in.w_len < CONN_WINDOW / 2) {
        memmove(c->in.window, c->in.window + c->in.w_off, c->in.w_len - c->in.w_off);
        c->in.w_len -= c->in.w_off;
        c->in.w_off = 0;
    }

    size_t len = CONN_WINDOW - c->in.w_len;
    assert(len > 0);
    *ret_len = c->in.short_window && len > WINDOW_AFTER_FILL ? WINDOW_AFTER_FILL : len;
    return c->in.window + c->in.w_len;
}

void uconn_arm_recv(struct uconn *c)
{
    if (c->in.recv_armed || c->in.eof || c->state != CONN_OPEN)
        return;

    /* A handshake needs input even if the handler wants none, and lingering waits for the end. */
    bool handler_wants_none = c->in.paused || c->finishing;
    if (handler_wants_none && !c->lingering && !uconn_shakes_hands(c))
        return;

    size_t len;
    c->in.recv_is_encrypted = c->tls && !c->lingering;
    uint8_t *to = c->in.recv_is_encrypted ? tls_stream_space(c->tls, &len) : destination(c, &len);
    c->in.recv_is_fill = c->in.recv_is_fill && !c->in.recv_is_encrypted;

    /* The ring receives in this thread, so it leaves most of a large fill to a transfer. */
    bool is_offloading = uconn_ring(c)->offload.min_bytes != SIZE_MAX;
    if (c->in.awaits_socket || (c->in.short_window && is_offloading))
        len = min_u64(len, TRANSFER_WAIT_BYTES);

    c->in.asked = len;
    c->in.recv_armed = true;
    c->ops++;

    struct io_uring_sqe *sqe = uring_sqe(uconn_ring(c), &c->in.recv);
    if (c->in.first)
        uconn_prep_first_recv(c, sqe, to, len);
    else
        io_uring_prep_recv(sqe, c->fd, to, len, c->in.recv_is_fill ? MSG_WAITALL : 0);
    uring_sqe_set(sqe, &c->in.recv);
    if (c->in.socket_empty)
        sqe->ioprio |= IORING_RECVSEND_POLL_FIRST;
}

/* Accounts for n bytes that have arrived at their destination. */
static void advance_destination(struct uconn *c, size_t n, size_t asked)
{
    if (c->in.recv_is_fill) {
        assert(n <= c->in.into_left);
        c->in.into += n;
        c->in.into_left -= n;
        return;
    }

    c->in.w_len += (uint32_t)n;
    assert(c->in.w_len <= CONN_WINDOW);
    if (c->in.w_len > WINDOW_QUIET_BYTES)
        c->in.window_busy_ns = io_iteration_now(c->conn.reactor);

    if (c->in.short_window && n == asked)
        c->in.short_window = false; /* no fill followed, so the messages are small */
}

/* ---- TLS input ---- */

void uconn_tls_failed(struct uconn *c)
{
    c->err = -EPROTO;
    c->conn.why = c->tls->why;
    c->finishing = true;
    uconn_send_soon(c);
    /* The peer may not even read the alert, so set a time limit. A migrating connection ends on
     * its new reactor. */
    if (c->state == CONN_OPEN)
        uring_timer_set(c->conn.reactor, &c->linger, uring_now(c->conn.reactor) + LINGER_NS);
}

/* Describes a stream that has ended during the handshake, and returns the error for it. */
static int fail_handshake(struct uconn *c)
{
    c->conn.why = "it closed the connection during the TLS handshake";
    return -EPROTO;
}

/* Bytes that are left in the window when TLS begins belong to the TLS stream. */
static void window_to_tls(struct uconn *c)
{
    if (!tls_stream_feed(c->tls, c->in.window + c->in.w_off, c->in.w_len - c->in.w_off)) {
        snprintf(c->tls->why, sizeof c->tls->why, "it sent too much data before the TLS handshake");
        uconn_tls_failed(c);
    }
    c->in.w_off = c->in.w_len;
}

void uconn_begin_tls(struct uconn *c)
{
    if (tls_stream_open(c->tls) < 0)
        uconn_must(NULL);

    if (c->in.w_off != c->in.w_len)
        window_to_tls(c);

    if (c->tls->server)
        return;
    (void)tls_stream_read(c->tls, NULL, 0); /* the client speaks first */
    uconn_send_soon(c);
}

/* Decrypts records into the destination. Returns false if no bytes could be delivered. */
static bool decrypt_records(struct uconn *c)
{
    struct tls_stream *tls_state = c->tls;
    if (c->state != CONN_OPEN || (c->in.recv_armed && !c->in.recv_is_encrypted))
        return false;
    if ((c->in.paused || c->finishing) && !uconn_shakes_hands(c))
        return false;

    size_t asked;
    uint8_t *to = destination(c, &asked);
    size_t n = tls_stream_read(tls_state, to, asked);

    if (tls_state->ready && !c->conn.identity) {
        c->conn.identity = &tls_state->identity;
        uconn_send_soon(c); /* send the bytes that waited for the handshake */
    }
    if (tls_stream_unsent(tls_state))
        uconn_send_soon(c);

    if (n > 0)
        advance_destination(c, n, asked);
    else if (tls_state->failed)
        uconn_tls_failed(c);
    else if (tls_state->ended)
        c->in.eof = true;
    return n > 0;
}

void uring_conn_start_tls(struct conn *conn, struct tls *tls)
{
    struct uconn *c = uconn_of(conn);
    assert(!c->tls && !c->in.into && c->state != CONN_MOVING);
    if (c->state == CONN_DEAD || c->finishing)
        return;

    c->tls = uconn_must(tls_stream_new(tls, !c->addresses));
    c->plain_left = c->out.unsent;
    if (c->state == CONN_OPEN && !c->presenting)
        uconn_begin_tls(c);
}

/* Replaces the queued bytes with their records. Returns false if that is not possible. */
static bool queue_last_records(struct uconn *c)
{
    struct tls_stream *tls_state = c->tls;
    struct iovec iov[IOVS_MAX];
    size_t bytes;
    if (tls_stream_write(tls_state, iov, uconn_gather(c, iov, SIZE_MAX, &bytes)) < c->out.unsent ||
        tls_state->failed)
        return false;

    uconn_drop_queue(c);
    c->out.unsent = tls_stream_unsent(tls_state);
    uconn_queue_copy(c, tls_state->out + tls_state->out_at, c->out.unsent);
    return true;
}

void uring_conn_end_tls(struct conn *conn)
{
    struct uconn *c = uconn_of(conn);
    struct tls_stream *tls_state = c->tls;
    assert(c->presenting && !c->is_transferring);

    if (!tls_state || c->state != CONN_OPEN || c->finishing)
        return;

    /* If the peer has waited for each message, the kernel uses neither buffer of the stream. */
    bool has_waited = !c->in.recv_armed && tls_state->in_at == tls_state->in_end &&
                      tls_stream_unsent(tls_state) == 0;
    if (!has_waited || !queue_last_records(c)) {
        conn->why = "it did not wait for the end of TLS";
        uconn_die(c, -EPROTO);
        return;
    }

    conn->identity = c->identity = uconn_must(malloc(sizeof *c->identity));
    *c->identity = tls_state->identity;
    tls_stream_free(tls_state);
    c->tls = NULL;
    c->sends_records = false;
}

/* Accounts for a receive that completed with `res` bytes. */
static void account_receive(struct uconn *c, int res)
{
    c->conn.received_ns = io_iteration_now(c->conn.reactor);
    if (c->in.recv_is_encrypted) {
        tls_stream_came(c->tls, (size_t)res);
        return;
    }

    advance_destination(c, (size_t)res, c->in.asked);

    /* This receive began before TLS did, but its bytes already belong to the handshake. */
    if (c->tls)
        window_to_tls(c);
}

/* Copies the window's bytes into the fill buffer. Returns true if the fill is complete. */
static bool fill_from_window(struct uconn *c)
{
    size_t n = c->in.w_len - c->in.w_off;
    if (n > c->in.into_left)
        n = c->in.into_left;
    memcpy(c->in.into, c->in.window + c->in.w_off, n);
    c->in.w_off += (uint32_t)n;
    c->in.into += n;
    c->in.into_left -= n;
    return c->in.into_left == 0;
}

/* Passes received bytes to the handler until it consumes no more. */
static void deliver_to_handler(struct uconn *c)
{
    while (c->state == CONN_OPEN && !c->in.paused && !c->finishing) {
        /* A fill takes the window's bytes first. The rest arrives directly in its buffer. */
        if (c->in.into) {
            if (c->in.w_off != c->in.w_len)
                fill_from_window(c);
            if (c->in.into_left)
                break;
            c->in.short_window = c->in.into_len >= FILL_LARGE;
            c->in.into = NULL;
            c->conn.handler->on_filled(&c->conn);
            continue;
        }

        size_t len = c->in.w_len - c->in.w_off;
        if (len == 0)
            break;

        size_t used = c->conn.handler->on_data(&c->conn, c->in.window + c->in.w_off, len);
        assert(used <= len);
        c->in.w_off += (uint32_t)used;

        /* The handler may have started TLS. That begins after the bytes that it has consumed. */
        if (c->tls && !c->tls->open && c->state == CONN_OPEN)
            uconn_begin_tls(c);

        if (used == 0 && !c->in.into) {
            if (len == CONN_WINDOW && c->state == CONN_OPEN && !c->in.paused)
                uconn_die(c, -EMSGSIZE); /* the handler needs more than the window holds */
            break;
        }
    }
}

/* Passes all received bytes to the handler, including those still to be decrypted, then
 * continues receiving. */
void uconn_present(struct uconn *c)
{
    /* While an I/O thread uses the connection, presenting waits for the end of the transfer. */
    c->in.present_pending = c->is_transferring;
    if (c->is_transferring)
        return;

    c->presenting = true;
    do
        deliver_to_handler(c);
    while (!uconn_offload_fill(c) && c->tls && decrypt_records(c));
    c->presenting = false;
    if (c->is_transferring)
        return;

    if (c->finishing && c->in.eof)
        uconn_send_soon(c); /* nothing more to wait for */

    /* The end of the stream counts only after the handler has had all earlier bytes. */
    bool has_ended = c->state == CONN_OPEN && c->in.eof && !c->in.paused && !c->finishing;
    if (!has_ended)
        uconn_arm_recv(c);
    else if (c->out.send_failed)
        uconn_die(c, c->err);
    else
        uconn_die(c, c->tls && !c->tls->ready ? fail_handshake(c) : 0);
}

/* Bytes that arrived before the receive was canceled move with the connection. */
static void on_recv_while_moving(struct uconn *c, int res)
{
    if (res > 0)
        account_receive(c, res);
    else if (res == 0)
        c->in.eof = true;
    else if (res != -EINTR && res != -EAGAIN && res != -ECANCELED)
        c->err = res;
    uconn_schedule(c);
}

void uconn_on_recv(struct ureq *q, int res, unsigned flags)
{
    struct uconn *c = container_of(q, struct uconn, in.recv);

    /* An I/O thread is using the connection, so this completion is handled after the transfer. */
    if (c->is_transferring) {
        c->transfer->recv = (struct postponed){true, res, flags};
        return;
    }

    c->in.recv_armed = c->in.awaits_socket = false;
    c->ops--;
    if (c->in.first && res > 0)
        uconn_end_first_recv(c);

    if (c->state != CONN_OPEN) {
        if (c->state == CONN_MOVING)
            on_recv_while_moving(c, res);
        else
            uconn_gone_if_idle(c);
        return;
    }

    c->in.socket_empty =
        !(flags & IORING_CQE_F_SOCK_NONEMPTY) && res >= 0 && (size_t)res < c->in.asked;

    if (res == -EINTR || res == -EAGAIN) {
        uconn_arm_recv(c);
    } else if (res < 0) {
        uconn_die(c, c->finishing ? uconn_end_reason(c) : res);
    } else if (c->lingering) {
        if (res == 0)
            uconn_die(c, c->err);
        else
            uconn_arm_recv(c); /* discarded: the handler wants nothing more */
    } else {
        if (res == 0)
            c->in.eof = true;
        else
            account_receive(c, res);
        uconn_present(c);
    }
}

void uring_conn_recv_into(struct conn *conn, void *ptr, size_t len)
{
    struct uconn *c = uconn_of(conn);
    assert(!c->in.into && len > 0);

    c->in.into = ptr;
    c->in.into_left = c->in.into_len = len;

    /* Inside uconn_present(), its loop continues by itself. */
    if (!c->presenting && c->state == CONN_OPEN) {
        c->in.present_pending = true;
        uconn_schedule(c);
    }
}

void uring_conn_recv_pause(struct conn *conn, bool on)
{
    struct uconn *c = uconn_of(conn);
    bool was = c->in.paused;
    c->in.paused = on;

    if (was && !on && !c->presenting && c->state == CONN_OPEN) {
        c->in.present_pending = true;
        uconn_schedule(c);
    }
}
