/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A replica that has lost durable state, or whose disk has failed repeatedly
 * (docs/internals/store.md#lost-state and docs/internals/store.md#errors). A restart would not
 * help, so it stays up to report the reason. It never votes.
 */
#include "replica/replica_internal.h"

#include <jansson.h>
#include <stdlib.h>

#include "base/rpc/hello.h"
#include "base/rpc/discovery.h"

struct failed {
    struct superblock superblock;
    struct book *book;
    uint64_t epoch;
    const char *why;
    int pid;
    struct listener *listener;
    struct pending_conns pending_conns;
    struct tls *tls;
};

struct failed_connection {
    struct wire_peer peer;
    /* A tool's connection stays pending, because its requests fit within that timeout. */
    struct pending_conn pending_conn;
    bool greeted;
    bool foreign; /* It belongs to another cluster, and may only request the status. */
    struct failed *failed;
};

static void send_status(struct failed_connection *s, const struct msg *m)
{
    char identity[37], cluster[37];
    json_t *o = json_pack(
        "{s:s, s:s, s:s, s:s, s:s, s:i, s:s, s:s, s:[]}", "name", s->failed->superblock.name,
        "role", "replica", "identity", uuid_format(&s->failed->superblock.identity, identity),
        "cluster", uuid_format(&s->failed->superblock.cluster, cluster), "version", QBD_VERSION,
        "pid", s->failed->pid, "state", "failed", "reason", s->failed->why, "groups");
    char *text = json_dumps(o, JSON_COMPACT);
    json_decref(o);
    if (!text)
        return;
    struct msg answer = {.type = MSG_STATUS_REPLY,
                         .cookie = m->cookie,
                         .u.status_reply = {.json = text, .len = (uint32_t)strlen(text)}};
    wire_peer_send(&s->peer, &answer);
    free(text);
}

static void send_inventory(struct failed_connection *s, const struct msg *m)
{
    struct inventory_reply reply = {
        .epoch = s->failed->epoch,
        .shard = {.flags = SHARD_HAS_PROBLEM | SHARD_STORAGE_LOST, .n_shards = 1}};
    wire_peer_send(&s->peer, &(struct msg){.type = MSG_INVENTORY_REPLY,
                                           .cookie = m->cookie,
                                           .group = m->group,
                                           .u.inventory_reply = &reply});
}

/* Returns false if a failed replica does not answer this request. */
static bool answer(struct failed_connection *s, const struct msg *m)
{
    if (m->type == MSG_STATUS)
        send_status(s, m);
    else if (m->type == MSG_INVENTORY && !s->foreign)
        send_inventory(s, m);
    else if (m->type == MSG_BOOK && !s->foreign)
        discovery_answer(s->failed->book, &s->peer, m);
    else
        return false;
    return true;
}

static void on_msg(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    struct failed_connection *s = p->user;
    (void)payload;
    if (conn_unsent(p->conn) > 4 * WIRE_BODY_MAX) { /* The client does not read its replies. */
        wire_peer_close(p);
        return;
    }
    if (s->greeted && answer(s, m))
        return;
    if (m->type != MSG_HELLO || (m->u.hello.role != ROLE_TOOL && m->u.hello.role != ROLE_MANAGER) ||
        hello_check(s->failed->book, p->conn->identity, m)) {
        wire_peer_refuse(p, "%s has failed: %s", s->failed->superblock.name, s->failed->why);
        return;
    }
    const struct superblock *sb = &s->failed->superblock;
    struct msg hello = hello_make(s->failed->book, ROLE_REPLICA, &sb->identity, sb->name);
    hello.u.hello.n_shards = 1;
    wire_peer_send(p, &hello);
    s->greeted = true;
    s->foreign = !uuid_equal(&m->u.hello.cluster, &s->failed->superblock.cluster);
    if (m->u.hello.role == ROLE_MANAGER && !s->foreign)
        pending_conn_left(&s->failed->pending_conns, &s->pending_conn);
}

static void on_closed(struct wire_peer *p, int err, const char *reason)
{
    struct failed_connection *s = p->user;
    pending_conn_left(&s->failed->pending_conns, &s->pending_conn);
    free(s);
}

static const struct wire_handler handler = {.on_msg = on_msg, .on_closed = on_closed};

static void on_accept(struct listener *l, struct conn *c)
{
    struct failed_connection *s = calloc(1, sizeof *s);
    if (!s)
        error_out_of_memory();
    s->failed = l->user;
    wire_peer_accept(&s->peer, c, &handler, s);
    pending_conn_came(&s->failed->pending_conns, &s->pending_conn, &s->peer);
    if (s->failed->tls)
        conn_start_tls(c, s->failed->tls);
}

int replica_open_failed(struct reactor *r, const struct replica_options *o, const char *why)
{
    /* The buffer lives as long as the reactor. */
    struct buf *b = buf_alloc_must(r->arena, sizeof(struct failed));
    struct failed *f = (void *)b->data;
    *f = (struct failed){
        .superblock = *o->superblock, .book = o->book, .why = why, .pid = o->pid, .tls = o->tls};
    io_random(r, &f->epoch, sizeof f->epoch);
    pending_conns_init(&f->pending_conns, r);
    int err = io_listen(r, o->listen_address, on_accept, f, &f->listener);
    if (err)
        buf_unref(b);
    return err;
}
