/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The operators' socket: see nbdserver/admin.h.
 *
 * Invariants:
 * - The first message on a connection is HELLO.
 * - A client occupies no more than its connection, the reply that is being prepared and a few
 *   unsent replies.
 */
#include "nbdserver/admin.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/log.h"

/* The interval for checking connections that do not read their replies. */
#define LOOK_NS (20 * NS_PER_MS)

struct operator_connection {
    struct list link;
    struct wire_peer peer;
    struct operator_server *server;
    struct pending_conn pending_conn;
    bool greeted;
    bool foreign;   /* The client belongs to another cluster and may only ask for the status. */
    bool gathering; /* A STATUS or ADDRESS waits for other threads. */
    uint64_t id;
    uint64_t request; /* The ID of the unanswered MEMBERS request, or 0. */
    uint64_t cookie;
};

/*
 * Stops reading from a connection while its reply is being gathered or too many reply bytes are
 * unsent. MEMBERS does not pause it, because MEMBERS may take long and the client may send other
 * requests meanwhile.
 */
static void update_pause(struct operator_connection *c)
{
    struct operator_server *s = c->server;
    bool slow = c->peer.conn && conn_unsent(c->peer.conn) > WIRE_BODY_MAX;
    wire_peer_pause(&c->peer, c->gathering || slow);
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
    if (m->type != MSG_HELLO) {
        wire_peer_refuse(&c->peer, "%s: the first message must be HELLO", s->name);
        return;
    }
    if (m->u.hello.version != WIRE_VERSION) {
        wire_peer_refuse(&c->peer,
                         "%s: this front end uses protocol version %u, not %u; use the same "
                         "version of qbd on all hosts",
                         s->name, WIRE_VERSION, m->u.hello.version);
        return;
    }
    const char *wrong = wire_check_identity(c->peer.conn->identity, m);
    if (s->tls && !wrong && m->u.hello.role != ROLE_TOOL)
        wrong = "this address accepts only operators' commands";
    if (wrong) {
        log_warning("refused an operator's connection (%s): %s", c->peer.conn->peer, wrong);
        wire_peer_refuse(&c->peer, "%s: %s", s->name, wrong);
        return;
    }
    c->greeted = true;
    c->foreign = !uuid_equal(&m->u.hello.cluster, &s->cluster);
    pending_conn_left(&s->pending_conns, &c->pending_conn);
    struct msg answer = {.type = MSG_HELLO, .cookie = m->cookie};
    answer.u.hello.version = WIRE_VERSION;
    answer.u.hello.role = ROLE_FRONTEND;
    answer.u.hello.cluster = s->cluster;
    answer.u.hello.identity = s->identity;
    memcpy(answer.u.hello.name, s->name, sizeof answer.u.hello.name);
    wire_peer_send(&c->peer, &answer);
}

static void on_status(struct operator_connection *c, const struct msg *m)
{
    struct operator_server *s = c->server;
    c->gathering = s->status && s->status(s->user, (struct operator_caller){c->id, m->cookie});
    if (c->gathering)
        return;
    struct buf *text = buf_alloc_must(s->reactor->arena, WIRE_BODY_MAX);
    struct msg answer = {.type = MSG_STATUS_REPLY, .cookie = m->cookie};
    answer.u.status_reply.json = (const char *)text->data;
    answer.u.status_reply.len = (uint32_t)s->render(s->user, (char *)text->data);
    wire_peer_send(&c->peer, &answer);
    buf_unref(text);
}

static void answer_done(struct operator_connection *c, uint64_t cookie, int error, const char *text)
{
    struct msg m = {.type = MSG_DONE, .cookie = cookie, .u.done.error = error};
    snprintf(m.u.done.text, sizeof m.u.done.text, "%s", text);
    wire_peer_send(&c->peer, &m);
}

static void answer_address(struct operator_connection *c, uint64_t cookie, int err)
{
    answer_done(c, cookie, err,
                err == 0        ? ""
                : err == ENOSPC ? "the front end has reached its limit of replica addresses"
                                : strerror(err));
}

static void on_address(struct operator_connection *c, const struct msg *m)
{
    struct operator_server *s = c->server;
    struct operator_caller who = {c->id, m->cookie};
    int err =
        s->address(s->user, who, &m->u.address.identity, m->u.address.name, m->u.address.address);
    c->gathering = err == -EINPROGRESS;
    if (!c->gathering)
        answer_address(c, m->cookie, err);
}

static void on_members(struct operator_connection *c, const struct msg *m)
{
    struct operator_server *s = c->server;
    if (c->request) {
        answer_done(c, m->cookie, EBUSY,
                    "the previous request on this connection is still in progress");
        return;
    }
    c->request = ++s->n_requests;
    c->cookie = m->cookie;
    s->members(s->user, c->request, m->group, m->u.members.verb, &m->u.members.membership);
}

static struct operator_connection *find_caller(struct operator_server *s,
                                               struct operator_caller who)
{
    list_for_each(p, &s->connections) {
        struct operator_connection *c = container_of(p, struct operator_connection, link);
        if (c->id == who.connection)
            return c;
    }
    return NULL;
}

void operator_server_status(struct operator_server *s, struct operator_caller who, const char *text,
                            size_t len)
{
    struct operator_connection *c = find_caller(s, who);
    struct msg answer = {.type = MSG_STATUS_REPLY,
                         .cookie = who.cookie,
                         .u.status_reply = {.json = text, .len = (uint32_t)len}};
    if (!c)
        return;
    wire_peer_send(&c->peer, &answer);
    c->gathering = false;
    update_pause(c);
}

void operator_server_address(struct operator_server *s, struct operator_caller who, int error)
{
    struct operator_connection *c = find_caller(s, who);
    if (!c)
        return;
    answer_address(c, who.cookie, error);
    c->gathering = false;
    update_pause(c);
}

void operator_server_done(struct operator_server *s, uint64_t request, int error, const char *text)
{
    list_for_each(p, &s->connections) {
        struct operator_connection *c = container_of(p, struct operator_connection, link);
        if (c->request != request)
            continue;
        c->request = 0;
        answer_done(c, c->cookie, error, text);
        return;
    }
}

static void on_msg(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    struct operator_connection *c = p->user;
    if (!c->greeted)
        on_hello(c, m);
    else if (m->type == MSG_STATUS)
        on_status(c, m);
    else if (c->foreign)
        wire_peer_refuse(p,
                         "%s: this front end belongs to another cluster; check the address and the "
                         "configuration",
                         c->server->name);
    else if (m->type == MSG_ADDRESS)
        on_address(c, m);
    else if (m->type == MSG_MEMBERS)
        on_members(c, m);
    else
        wire_peer_refuse(p, "%s: this address accepts only STATUS, ADDRESS and MEMBERS requests",
                         c->server->name);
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
    io_random(r, s->identity.b, sizeof s->identity.b);
    return io_listen(r, address, on_accept, s, &s->listener);
}

void operator_server_close(struct operator_server *s)
{
    listener_close(s->listener);
    list_for_each_safe(p, &s->connections)
        wire_peer_close(&container_of(p, struct operator_connection, link)->peer);
}
