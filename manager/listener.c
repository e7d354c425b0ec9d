/* SPDX-License-Identifier: Apache-2.0 */
/* Every request is answered at once from memory. A peer that does not read its replies is
 * disconnected. */
#include "manager/listener.h"

#include <stdlib.h>

#include "base/rpc/discovery.h"
#include "base/rpc/hello.h"
#include "base/rpc/pending_conn.h"
#include "manager/control/control.h"

#define CALLERS_MAX 8192u
#define UNSENT_MAX_BYTES (32 * WIRE_BODY_MAX)

struct wire_listener {
    struct manager *manager;
    struct listener *listener;
    struct pending_conns pending;
    struct list callers;
    uint32_t n_callers;
};

struct caller {
    struct list link;
    struct wire_listener *listener;
    struct wire_peer peer;
    struct pending_conn pending;
    bool greeted, announced;
};

static void on_hello(struct caller *c, const struct msg *hello)
{
    struct manager *m = c->listener->manager;
    const char *wrong = hello_check(m->book, c->peer.conn->identity, hello);
    if (!wrong && !uuid_equal(&hello->u.hello.cluster, book_cluster(m->book)))
        wrong = "this manager belongs to another cluster";
    if (wrong) {
        if (error_filter_admits(&m->errors, manager_now(m), wrong))
            log_warning("refused a connection from %s: %s", c->peer.conn->peer, wrong);
        wire_peer_refuse(&c->peer, "%s: %s", m->self.name, wrong);
        return;
    }
    struct msg reply = hello_make(m->book, ROLE_MANAGER, &m->self.identity, m->self.name);
    reply.cookie = hello->cookie;
    c->greeted = true;
    pending_conn_left(&c->listener->pending, &c->pending);
    wire_peer_send(&c->peer, &reply);
}

/* A disk that has just started waits for a poll, which checks its stamps. It may have restarted
 * between two polls, so the first request of each connection causes one. */
static void on_book(struct manager *m, struct wire_peer *peer, const struct msg *request)
{
    struct caller *c = peer->user;
    const struct uuid *sender = &request->u.book->sender.identity;
    const struct inventory_node *known = inventory_find_node(m->inventory, sender);
    discovery_answer(m->book, peer, request);
    if (!uuid_is_zero(sender) && !(known && known->up && c->announced))
        collector_poll(m->collector, sender);
    c->announced = true;
}

static void add_found(struct find_reply *reply, const struct managed_volume *v, const char *name)
{
    const struct label *label = v ? managed_label(v) : NULL;
    if (!v || (label->flags & LABEL_CATALOG) || v->record_state == RECORD_DELETED)
        return;
    if (!managed_has_label(v))
        reply->unsure = *name != '\0';
    else if (label->state == LABEL_LIVE && (!*name || strcmp(label->name, name) == 0))
        reply->found[reply->n++] = (struct found_group){v->id, v->first.membership};
}

static void on_find(struct manager *m, struct wire_peer *peer, const struct msg *request)
{
    const struct find_request *find = request->u.find;
    uint32_t most = find->group || find->name[0] ? 1 : ROWS_PER_MESSAGE;
    struct find_reply *reply = calloc_must(1, sizeof *reply + most * sizeof reply->found[0]);
    const struct managed_volume *v;
    if (!manager_leads(m))
        reply->unsure = 1;
    else if (find->group)
        add_found(reply, managed_peek(m, find->group), "");
    else if (find->name[0])
        add_found(reply, name_user(m, find->name), find->name);
    else
        for (uint32_t i = 0; reply->n < most && (v = managed_next(m, &i));)
            add_found(reply, v, "");
    reply->unsure |= find->group && reply->n == 0;
    wire_peer_send(peer,
                   &(struct msg){.type = MSG_FOUND, .cookie = request->cookie, .u.found = reply});
    free(reply);
}

static void on_status(struct manager *m, struct wire_peer *peer, const struct msg *request)
{
    char text[1024];
    json_t *status =
        json_pack("{ss ss ss sb ss?}", "role", "manager", "name", m->self.name, "version",
                  QBD_VERSION, "leads", manager_leads(m), "leader", leader_name(m));
    size_t len = min_u64(json_dumpb(status, text, sizeof text, JSON_COMPACT), sizeof text);
    json_decref(status);
    wire_peer_send(peer, &(struct msg){.type = MSG_STATUS_REPLY,
                                       .cookie = request->cookie,
                                       .u.status_reply = {text, (uint32_t)len}});
}

static void on_msg(struct wire_peer *peer, const struct msg *msg, struct buf *payload)
{
    struct caller *c = peer->user;
    struct manager *m = c->listener->manager;
    if (conn_unsent(peer->conn) > UNSENT_MAX_BYTES)
        wire_peer_close(peer);
    else if (!c->greeted)
        on_hello(c, msg);
    else if (msg->type == MSG_BOOK)
        on_book(m, peer, msg);
    else if (msg->type == MSG_FIND)
        on_find(m, peer, msg);
    else if (msg->type == MSG_STATUS)
        on_status(m, peer, msg);
    else
        wire_peer_refuse(peer, "%s: a manager accepts only BOOK, FIND and STATUS", m->self.name);
}

static void on_closed(struct wire_peer *peer, int err, const char *reason)
{
    struct caller *c = peer->user;
    pending_conn_left(&c->listener->pending, &c->pending);
    list_remove(&c->link);
    c->listener->n_callers--;
    free(c);
}

static void on_accept(struct listener *listener, struct conn *conn)
{
    static const struct wire_handler handler = {.on_msg = on_msg, .on_closed = on_closed};
    struct wire_listener *l = listener->user;
    if (l->n_callers >= CALLERS_MAX && !pending_conns_make_room(&l->pending)) {
        pending_conn_refuse(conn);
        return;
    }
    struct caller *c = calloc_must(1, sizeof *c);
    c->listener = l;
    list_push_back(&l->callers, &c->link);
    l->n_callers++;
    wire_peer_accept(&c->peer, conn, &handler, c);
    pending_conn_came(&l->pending, &c->pending, &c->peer);
    if (l->manager->tls)
        conn_start_tls(conn, l->manager->tls);
}

int wire_listener_open(struct manager *m, const char *address, struct wire_listener **ret)
{
    struct wire_listener *l = calloc_must(1, sizeof *l);
    l->manager = m;
    list_init(&l->callers);
    pending_conns_init(&l->pending, m->reactor);
    int err = io_listen(m->reactor, address, on_accept, l, &l->listener);
    if (err < 0)
        free(l);
    else
        *ret = l;
    return err;
}

void wire_listener_close(struct wire_listener *l)
{
    listener_close(l->listener);
    list_for_each(p, &l->callers)
        wire_peer_close(&container_of(p, struct caller, link)->peer);
}

bool wire_listener_is_idle(const struct wire_listener *l)
{
    return l->n_callers == 0;
}

void wire_listener_free(struct wire_listener *l)
{
    assert(wire_listener_is_idle(l));
    free(l);
}
