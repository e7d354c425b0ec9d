/* SPDX-License-Identifier: Apache-2.0 */
/* Moves a connection to another reactor (conn_move() in base/io/io.h). Its operations are
 * canceled, and a message carries it to the new reactor with its received and unsent bytes. */
#include "base/uring/conn_internal.h"

/* Runs in the new reactor's thread, which adopts the connection. */
static void arrived(struct reactor_msg *m)
{
    struct uconn *c = container_of(m, struct uconn, move);
    struct uring *u = uring_of(c->move_to);

    c->conn.reactor = c->move_to;
    c->move_to = NULL;
    list_push_back(&u->conns, &c->link);
    c->state = CONN_OPEN;
    c->conn.handler = NULL;

    /* Queue the unsent bytes again, now in buffers of this reactor. */
    if (c->carried_len) {
        uconn_queue_copy(c, c->carried, c->carried_len);
        c->out.unsent = c->carried_len;
    }
    if (uring_conn_unsent(&c->conn))
        uconn_send_soon(c);
    free(c->carried);
    c->carried = NULL;
    c->carried_len = 0;

    c->moved(&c->conn);
    assert(c->conn.handler); /* io.h: `moved` sets it, even to close at once. */
    if (c->state != CONN_OPEN)
        return;

    /* The connection may have broken during the move. */
    if (c->err) {
        uconn_die(c, c->err);
        return;
    }

    /* Deliver the received bytes or the end of the stream, then start receiving. */
    c->in.present_pending = true;
    uconn_schedule(c);
}

void uconn_leave(struct uconn *c)
{
    assert(c->ops == 0);

    /* The queued buffers belong to this reactor's arena, so the unsent bytes travel as a copy. */
    if (c->out.unsent) {
        c->carried = uconn_must(malloc(c->out.unsent));
        for (uint32_t i = c->out.q_head; i != c->out.q_tail; i++) {
            const struct queued *s = &c->out.queue[i & (c->out.queue_cap - 1)];
            memcpy(c->carried + c->carried_len, s->ptr, s->len);
            c->carried_len += s->len;
        }
        assert(c->carried_len == c->out.unsent);
    }

    uconn_drop_queue(c);
    buf_unref(c->out.tx);
    c->out.tx = NULL;
    c->out.tx_off = 0;

    list_remove(&c->link);
    list_remove(&c->dirty);
    c->move.fn = arrived;
    uring_post(c->conn.reactor, c->move_to, &c->move);
}

void uring_conn_move(struct conn *conn, struct reactor *to, void (*fn)(struct conn *c))
{
    struct uconn *c = uconn_of(conn);
    assert(c->state == CONN_OPEN && !c->in.into && !c->finishing && to != conn->reactor);

    c->state = CONN_MOVING;
    c->move_to = to;
    c->moved = fn;

    /* The new owner begins without the old owner's pause, mark and pending events. */
    c->in.paused = c->in.short_window = c->in.socket_empty = c->in.present_pending =
        c->out.drained_pending = c->out.above_mark = false;
    c->out.low_water = 0;

    uring_timer_cancel(conn->reactor, &c->linger);
    list_remove(&c->dirty);
    list_remove(&c->ready);

    if (c->in.recv_armed)
        uconn_cancel(c, &c->in.recv);
    if (c->out.send_armed)
        uconn_cancel(c, &c->out.send);
    uconn_schedule(c); /* it must not leave from inside its own callback */
}

bool uring_conn_drop_moved(struct reactor_msg *m)
{
    struct uconn *c = container_of(m, struct uconn, move);
    if (m->fn != arrived)
        return false;
    uconn_free(c);
    return true;
}
