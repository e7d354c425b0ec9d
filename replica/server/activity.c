/* SPDX-License-Identifier: Apache-2.0 */
/* See activity.h. */
#include "replica/server/activity.h"

#include "replica/server/connection.h"
#include "replica/server/read.h"

/* Less than this in a socket's queue may be small messages, which do not show a full link. */
#define BLOCKS_UNSENT_BYTES (16u << 10)

/* A peer also gets the blocks of chained writes. Background work must not pay for those. */
static uint64_t count_background_unsent(const struct connection *s)
{
    const struct conn *conn = s->caller.peer.conn;
    return minus_u64(conn_unsent(conn), conn->queued_bytes - s->background_end);
}

/* Returns whether blocks for peers, or for front ends, wait for the network. */
static unsigned link_activity(const struct replica *r)
{
    unsigned flags = 0;
    list_for_each(l, &r->server.callers) {
        const struct connection *s = container_of(l, struct connection, caller.link);
        const struct conn *conn = s->caller.peer.conn;
        if (!conn || conn->is_local || conn_unsent(conn) < BLOCKS_UNSENT_BYTES)
            continue;

        if (s->caller.role != ROLE_REPLICA)
            flags |= CLIENTS_SEND;
        else if (count_background_unsent(s) >= BLOCKS_UNSENT_BYTES)
            flags |= BACKGROUND_SENDS;
    }
    return flags;
}

/* Returns the flags of enum background_activity for this shard. */
static unsigned activity(void *user, bool with_link)
{
    const struct replica *r = user;
    unsigned flags = with_link ? link_activity(r) : 0;
    if (!store_has_clients(r->store))
        return flags;

    flags |= CLIENTS_RECENT | reads_activity(r);
    if (store_is_appending(r->store) || !fair_is_empty(&r->backlogs->queue))
        flags |= CLIENTS_WAIT;
    return flags | (store_charged_bytes(r->store) > 0 ? CLIENTS_CHARGED : 0);
}

static void on_released(void *user)
{
    backlog_continue(user);
    reads_continue(user);
}

void activity_start(struct replica *r)
{
    struct background_clients c = {.activity = activity, .on_released = on_released, .user = r};
    if (r->shards) {
        c.shared = r->shards->activity;
        c.shard = r->shard;
        c.n_shards = r->shards->n;
    }

    background_set_clients(store_background(r->store), &c);
}

void activity_stop(struct replica *r)
{
    background_set_clients(store_background(r->store), &(struct background_clients){0});
}
