/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The admin listener: see nbdserver/service/admin.h.
 *
 * Invariants:
 * - The first message on a connection is HELLO.
 * - A client occupies no more than its connection, the replies that are being prepared and a few
 *   unsent replies.
 */
#include "nbdserver/service/admin.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/rpc/hello.h"
#include "base/rpc/discovery.h"
#include "base/tls/tls.h"
#include "base/util/log.h"

/* The interval for checking connections that do not read their replies. */
#define LOOK_NS (20 * NS_PER_MS)

struct operator_connection {
    struct list link;
    struct wire_peer peer;
    struct operator_server *server;
    struct pending_conn pending_conn;
    bool greeted;
    bool foreign; /* The client belongs to another cluster and may only ask for the status. */
    bool is_manager;
    bool gathering;    /* A STATUS waits for other threads. */
    uint32_t n_orders; /* The unanswered orders. */
    uint64_t id;
};

/*
 * Stops reading from a connection while its reply is being gathered or too many reply bytes are
 * unsent. One order does not pause it, because an order may take long and the client may send other
 * requests meanwhile.
 */
static void update_pause(struct operator_connection *c)
{
    struct operator_server *s = c->server;
    bool slow = c->peer.conn && conn_unsent(c->peer.conn) > WIRE_BODY_MAX;
    wire_peer_pause(&c->peer, c->gathering || slow || c->n_orders >= OPERATOR_ORDERS_MAX);
    if (slow)
        timer_set(s->reactor, &s->timer, io_now(s->reactor) + LOOK_NS);
}

static void on_timer(struct timer *t)
{
    list_for_each(p, &container_of(t, struct operator_server, timer)->connections)
        update_pause(container_of(p, struct operator_connection, link));
}

static void on_hello(struct operator_connection *c, const struct msg *m)
{
    struct operator_server *s = c->server;
    const char *wrong = hello_check(s->book, c->peer.conn->identity, m);
    if (wrong) {
        log_warning("refused an operator's connection (%s): %s", c->peer.conn->peer, wrong);
        wire_peer_refuse(&c->peer, "%s: %s", s->name, wrong);
        return;
    }
    c->greeted = true;
    c->foreign = !uuid_equal(&m->u.hello.cluster, book_cluster(s->book));
    c->is_manager = m->u.hello.role == ROLE_MANAGER;
    pending_conn_left(&s->pending_conns, &c->pending_conn);
    struct msg answer = hello_make(s->book, ROLE_FRONTEND, &s->identity, s->name);
    answer.cookie = m->cookie;
    wire_peer_send(&c->peer, &answer);
}

void operator_server_reply(struct operator_server *s, struct operator_caller who, struct msg *m)
{
    list_for_each(p, &s->connections) {
        struct operator_connection *c = container_of(p, struct operator_connection, link);
        if (c->id != who.connection)
            continue;
        m->cookie = who.cookie;
        m->group = who.group;
        wire_peer_send(&c->peer, m);
        if (m->type == MSG_ORDER_REPLY)
            c->n_orders--;
        else
            c->gathering = false;
        update_pause(c);
        return;
    }
}

static void on_msg(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    struct operator_connection *c = p->user;
    struct operator_server *s = c->server;
    struct operator_caller who = {c->id, m->cookie, m->group};
    if (!c->greeted) {
        on_hello(c, m);
    } else if (m->type == MSG_STATUS) {
        c->gathering = true;
        s->status(s->user, who);
    } else if (c->foreign) {
        wire_peer_refuse(p, "%s: this front end belongs to another cluster; check the address",
                         s->name);
    } else if (m->type == MSG_BOOK) {
        discovery_answer(s->book, p, m);
    } else if (m->type != MSG_ORDER) {
        wire_peer_refuse(p, "%s: this address accepts only STATUS, BOOK and ORDER requests",
                         s->name);
    } else if (!c->is_manager) {
        wire_peer_refuse(p, "%s: only a manager may send ORDER", s->name);
    } else if (p->conn->identity && book_host_is_removed(s->book, p->conn->identity->name)) {
        wire_peer_refuse(p, "%s: the sender's host was removed from the cluster", s->name);
    } else {
        c->n_orders++;
        s->order(s->user, who, m->u.order);
    }
    update_pause(c);
}

static void on_closed(struct wire_peer *p, int err, const char *reason)
{
    struct operator_connection *c = p->user;
    pending_conn_left(&c->server->pending_conns, &c->pending_conn);
    if (reason)
        log_warning("an operator's connection ended: %s", reason);
    list_remove(&c->link);
    if (--c->server->n_connections == 0)
        timer_cancel(c->server->reactor, &c->server->timer);
    free(c);
}

static const struct wire_handler operator_wire = {.on_msg = on_msg, .on_closed = on_closed};

static void on_accept(struct listener *l, struct conn *conn)
{
    struct operator_server *s = l->user;
    bool room =
        s->n_connections < OPERATOR_CONNECTIONS_MAX || pending_conns_make_room(&s->pending_conns);
    struct operator_connection *c = room ? calloc(1, sizeof *c) : NULL;
    if (!c) {
        pending_conn_refuse(conn);
        return;
    }
    c->server = s;
    c->id = ++s->n_callers;
    list_push_back(&s->connections, &c->link);
    s->n_connections++;
    wire_peer_accept(&c->peer, conn, &operator_wire, c);
    pending_conn_came(&s->pending_conns, &c->pending_conn, &c->peer);
    if (s->tls)
        conn_start_tls(conn, s->tls);
}

int operator_server_open(struct operator_server *s, struct reactor *r, const char *address)
{
    s->reactor = r;
    list_init(&s->connections);
    pending_conns_init(&s->pending_conns, r);
    s->timer = (struct timer){.fn = on_timer};
    s->n_connections = 0;
    while (uuid_is_zero(&s->identity))
        io_random(r, s->identity.b, sizeof s->identity.b);
    return io_listen(r, address, on_accept, s, &s->listener);
}

void operator_server_close(struct operator_server *s)
{
    listener_close(s->listener);
    list_for_each_safe(p, &s->connections)
        wire_peer_close(&container_of(p, struct operator_connection, link)->peer);
}
