#include "base/proto/pending_conn.h"

static void drop(struct newcomers *s, struct newcomer *x)
{
    x->dropped = true;
    wire_peer_close(x->peer);
    newcomer_left(s, x);
}

static struct newcomer *oldest(struct newcomers *s)
{
    return list_empty(&s->all) ? NULL : container_of(s->all.next, struct newcomer, link);
}

static void on_timer(struct timer *t)
{
    struct newcomers *s = container_of(t, struct newcomers, timer);
    uint64_t now = io_now(s->reactor);
    for (struct newcomer *x; (x = oldest(s)) && x->until_ns <= now;)
        drop(s, x);
    if (oldest(s))
        timer_set(s->reactor, t, oldest(s)->until_ns);
}

void newcomers_init(struct newcomers *s, struct reactor *r)
{
    *s = (struct newcomers){.reactor = r, .timer.fn = on_timer};
    list_init(&s->all);
}

bool newcomers_make_room(struct newcomers *s)
{
    if (!oldest(s))
        return false;
    drop(s, oldest(s));
    return true;
}

void newcomer_came(struct newcomers *s, struct newcomer *x, struct wire_peer *p)
{
    if (s->n == NEWCOMERS_MAX)
        newcomers_make_room(s);
    *x = (struct newcomer){.peer = p, .until_ns = io_now(s->reactor) + HELLO_TIMEOUT_NS};
    p->newcomer = true;
    if (s->n++ == 0)
        timer_set(s->reactor, &s->timer, x->until_ns);
    list_push_back(&s->all, &x->link);
}

void newcomer_left(struct newcomers *s, struct newcomer *x)
{
    if (!x->peer)
        return;
    x->peer->newcomer = false;
    x->peer = NULL;
    list_remove(&x->link);
    if (--s->n == 0)
        timer_cancel(s->reactor, &s->timer);
}

/* ---- one too many ---- */

static size_t on_data(struct conn *c, const uint8_t *data, size_t len)
{
    return len;
}

static void on_closed(struct conn *c, int err)
{
}

void newcomer_refuse(struct conn *c)
{
    static const struct conn_handler handler = {.on_data = on_data, .on_closed = on_closed};
    c->handler = &handler;
    conn_close(c);
}
