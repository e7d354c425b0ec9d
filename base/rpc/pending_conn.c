/* SPDX-License-Identifier: Apache-2.0 */
#include "base/rpc/pending_conn.h"

static void drop(struct pending_conns *s, struct pending_conn *x)
{
    x->dropped = true;
    wire_peer_close(x->peer);
    pending_conn_left(s, x);
}

static struct pending_conn *oldest(struct pending_conns *s)
{
    return list_empty(&s->all) ? NULL : container_of(s->all.next, struct pending_conn, link);
}

static void on_timer(struct timer *t)
{
    struct pending_conns *s = container_of(t, struct pending_conns, timer);
    uint64_t now = io_now(s->reactor);
    for (struct pending_conn *x; (x = oldest(s)) && x->until_ns <= now;)
        drop(s, x);
    if (oldest(s))
        timer_set(s->reactor, t, oldest(s)->until_ns);
}

void pending_conns_init(struct pending_conns *s, struct reactor *r)
{
    *s = (struct pending_conns){.reactor = r, .timer.fn = on_timer};
    list_init(&s->all);
}

bool pending_conns_make_room(struct pending_conns *s)
{
    if (!oldest(s))
        return false;
    drop(s, oldest(s));
    return true;
}

void pending_conn_came(struct pending_conns *s, struct pending_conn *x, struct wire_peer *p)
{
    if (s->n == PENDING_CONNS_MAX)
        pending_conns_make_room(s);
    *x = (struct pending_conn){.peer = p, .until_ns = io_now(s->reactor) + HELLO_TIMEOUT_NS};
    p->pending_conn = true;
    if (s->n++ == 0)
        timer_set(s->reactor, &s->timer, x->until_ns);
    list_push_back(&s->all, &x->link);
}

void pending_conn_left(struct pending_conns *s, struct pending_conn *x)
{
    if (!x->peer)
        return;
    x->peer->pending_conn = false;
    x->peer = NULL;
    list_remove(&x->link);
    if (--s->n == 0)
        timer_cancel(s->reactor, &s->timer);
}

/* ---- refusing a connection ---- */

static size_t on_data(struct conn *c, const uint8_t *data, size_t len)
{
    return len;
}

static void on_closed(struct conn *c, int err)
{
}

void pending_conn_refuse(struct conn *c)
{
    static const struct conn_handler handler = {.on_data = on_data, .on_closed = on_closed};
    c->handler = &handler;
    conn_close(c);
}
