/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A replica that has lost durable state, or whose disk has failed repeatedly
 * (docs/internals/store.md#lost-state and docs/internals/store.md#errors). A restart would not
 * help, so it stays up to report the reason. It never votes.
 */
#include <jansson.h>
#include <stdlib.h>

#include "base/discovery/discovery.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "replica/replica.h"
#include "replica/server/connection.h"

struct failed {
    struct server server;
    struct book *book;
    uint64_t listing_id;
    bool has_lost_state;
    const char *why;
    int pid;
    struct drive drive;
};

static struct failed *failed_of(const struct caller *c)
{
    return container_of(c->server, struct failed, server);
}

static void on_status(struct caller *c, const struct msg *m)
{
    const struct failed *f = failed_of(c);
    char identity[37], cluster[37];
    json_t *status = json_pack(
        "{s:s, s:s, s:s, s:s, s:s, s:i, s:s, s:s, s:b, s:[]}", "name", f->server.self.name, "role",
        "replica", "identity", uuid_format(&f->server.self.identity, identity), "cluster",
        uuid_format(book_cluster(f->book), cluster), "version", QBD_VERSION, "pid", f->pid, "state",
        "failed", "reason", f->why, "state_lost", f->has_lost_state, "groups");

    char *text = json_dumps(status, JSON_COMPACT);
    if (text)
        caller_reply(c, m,
                     (struct msg){.type = MSG_STATUS_REPLY,
                                  .u.status_reply = {text, (uint32_t)strlen(text)}});
    json_decref(status);
    free(text);
}

static void on_inventory(struct caller *c, const struct msg *m)
{
    struct inventory_reply reply = {
        .epoch = failed_of(c)->listing_id,
        .drive = failed_of(c)->drive,
        .shard = {.flags = SHARD_HAS_PROBLEM | SHARD_STORAGE_LOST, .n_shards = 1}};
    caller_reply(c, m, (struct msg){.type = MSG_INVENTORY_REPLY, .u.inventory_reply = &reply});
}

static void on_book(struct caller *c, const struct msg *m)
{
    exchange_answer(failed_of(c)->book, &c->peer, m);
}

/* This is not logged, because the repeated attempts would bury the error that explains it. */
static void refuse(struct caller *c, const struct msg *m)
{
    wire_peer_refuse(&c->peer, "%s has failed: %s", c->server->self.name, failed_of(c)->why);
}

static bool admits(struct caller *c, const struct msg *m)
{
    if (c->role == ROLE_TOOL || c->role == ROLE_MANAGER)
        return true;
    refuse(c, m);
    return false;
}

static const struct server_route routes[] = {
    [MSG_STATUS] = {FROM_MANAGER | FROM_TOOL, on_status},
    [MSG_INVENTORY] = {FROM_MANAGER | FROM_TOOL, on_inventory},
    [MSG_BOOK] = {FROM_MANAGER | FROM_TOOL, on_book},
};

int replica_open_failed(struct reactor *r, const struct replica_options *o, bool has_lost_state,
                        const char *why)
{
    static const struct server_handler handler = {.routes = routes,
                                                  .n_routes = ARRAY_LEN(routes),
                                                  .callers_max = REPLICA_CONNECTIONS_MAX,
                                                  .admits = admits,
                                                  .refuse = refuse};

    /* The buffer lives as long as the reactor. */
    struct buf *b = buf_alloc_must(r->arena, sizeof(struct failed));
    struct failed *f = (void *)b->data;
    struct endpoint self = {r, o->book, o->tls, ROLE_REPLICA, o->superblock->identity, "", 1};
    TEXT_SET(self.name, o->superblock->name);
    *f = (struct failed){.book = o->book,
                         .has_lost_state = has_lost_state,
                         .why = why,
                         .pid = o->pid,
                         .drive = o->drive};
    io_random(r, &f->listing_id, sizeof f->listing_id);

    server_init(&f->server, &self, &handler);
    int err = server_listen(&f->server, o->listen_address);
    if (err)
        buf_unref(b);
    return err;
}
