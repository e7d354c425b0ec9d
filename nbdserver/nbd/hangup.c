/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Clients that have hung up, and the writes that they leave behind (docs/internals/failover.md).
 *
 * Such a connection is read to its end like any other, because its requests may be followed by
 * DISC, and then "the server MUST handle all outstanding requests".
 *
 * Invariant: a new writer is admitted only after these connections and their writes have ended.
 */
#include "base/util/mark.h"
#include "nbdserver/nbd/conn_internal.h"

/*
 * A request can wait forever, for example for a block that no replica has. After this time, the
 * requests of a client that has hung up no longer block other clients. Any value is safe.
 */
#define HANGUP_TIMEOUT_NS (5 * NS_PER_S)
#define CHECK_INTERVAL_NS NS_PER_S

bool nbd_client_has_hung_up(const struct export_client *client)
{
    const struct nbd_conn *c = container_of(client, struct nbd_conn, client);
    return c->state >= NBD_FINISHING || conn_has_ended(c->conn);
}

uint64_t nbd_client_heard_ns(const struct export_client *client)
{
    return container_of(client, struct nbd_conn, client)->conn->received_ns;
}

const char *nbd_client_peer(const struct export_client *client)
{
    return container_of(client, struct nbd_conn, client)->conn->peer;
}

struct signs_of_life nbd_client_probe(const struct export_client *client)
{
    const struct nbd_conn *c = container_of(client, struct nbd_conn, client);
    if (!client->asked.relay) {
        uint64_t answered_ns = conn_probe(c->conn);
        return (struct signs_of_life){answered_ns, answered_ns};
    }

    /* A proxy or a dead client's standby would answer TCP's probes. But a front end sends a ping
     * only after the reply to the last one, so each ping proves life after the one before it. */
    uint64_t heard_ns = c->paused ? io_now(c->server->reactor) : c->conn->received_ns;

    /* A standby may open its connection long after its remote client has died. */
    bool is_proven = client->is_local || c->pinged_ns != c->alive_ns;
    return (struct signs_of_life){heard_ns, is_proven ? c->alive_ns : 0};
}

/* A paused connection is not read, so only this timer notices that its client has hung up. */
static void check_paused(struct timer *t)
{
    struct nbd_server *s = container_of(t, struct nbd_server, hangup_timer);
    uint64_t now = io_now(s->reactor);
    list_for_each(n, &s->connections) {
        struct nbd_conn *c = container_of(n, struct nbd_conn, link);
        if (!c->paused || c->said_disc || !nbd_client_is_active(&c->client))
            continue;

        if (now - c->header_ns > HANGUP_TIMEOUT_NS && conn_has_ended(c->conn))
            nbd_fail(c, "it has hung up while its requests wait");
        else
            nbd_watch_paused(s);
    }
}

void nbd_watch_paused(struct nbd_server *s)
{
    s->hangup_timer.fn = check_paused;
    if (!s->hangup_timer.heap_index)
        timer_set(s->reactor, &s->hangup_timer, io_now(s->reactor) + CHECK_INTERVAL_NS);
}

static void wake_new_writers(struct nbd_server *s, struct export *volume)
{
    if (!volume->has_new_writer || volume->n_disowned > 0)
        return;

    volume->has_new_writer = false;
    list_for_each(n, &s->connections)
        nbd_client_wake(&container_of(n, struct nbd_conn, link)->client);
}

/*
 * Without DISC, a request that has no slot yet is dropped, because the client may repeat it on
 * another connection (P11: requests end with their client). DISC does not change
 * that for a remote client with +single. Its next connection may be admitted already, and the first
 * write there could not retire older requests that have no connection (C7).
 */
void nbd_disown_requests(struct nbd_conn *c)
{
    bool keeps_writes = c->said_disc && (c->client.is_local || !c->client.asked.single);

    for (struct list *n; (n = list_pop_front(&c->requests));) {
        struct nbd_request *r = container_of(n, struct nbd_request, link);
        bool writes = export_op_writes(r->x.op);

        r->conn = NULL;
        r->x.abandoned = !keeps_writes || !writes;

        nbd_share_give(c, &r->header);
        nbd_space_forget(c, r);

        /* The export does not have a held request. It completes the others, and new writers wait
         * for the writes among them. */
        if (r->is_held) {
            nbd_request_put(r);
        } else if (writes) {
            list_push_back(&c->server->disowned, &r->link);
            r->volume->n_disowned++;
        }
    }

    assert(c->in_flight == 0);
    if (c->export)
        wake_new_writers(c->server, nbd_volume_of(c->export));
}

void nbd_disowned_done(struct nbd_request *r)
{
    if (!export_op_writes(r->x.op))
        return;

    assert(r->volume->n_disowned > 0);
    list_remove(&r->link);
    r->volume->n_disowned--;
    wake_new_writers(r->server, r->volume);
}

void nbd_server_abandon_disowned(struct nbd_server *s, struct export *x)
{
    list_for_each(n, &s->disowned) {
        struct nbd_request *r = container_of(n, struct nbd_request, link);
        r->x.abandoned |= r->volume == nbd_volume_of(x);
    }
}

bool nbd_earlier_writers_have_ended(struct export_client *client, struct export *x)
{
    const struct nbd_conn *waiting = container_of(client, struct nbd_conn, client);
    struct nbd_server *s = waiting->server;
    struct export *volume = nbd_volume_of(x);
    bool is_overdue = io_now(s->reactor) - waiting->go.since_ns > HANGUP_TIMEOUT_NS;
    bool have_ended = true;

    list_for_each(n, &s->connections) {
        struct nbd_conn *c = container_of(n, struct nbd_conn, link);
        if (!nbd_client_is_active(&c->client))
            continue;

        bool is_writer = nbd_volume_of(c->export) == volume && nbd_client_writes(&c->client);
        if (!is_writer || !conn_has_ended(c->conn))
            continue;

        MARK("nbd: a new writer waits for a client that has hung up");
        if (is_overdue)
            nbd_client_drop(&c->client, "it has hung up, and a new client waits for the volume");
        else
            have_ended = false;
    }

    if (is_overdue)
        nbd_server_abandon_disowned(s, volume);

    /* Even an abandoned write may have a slot already, so the new writer waits for its end. */
    have_ended &= volume->n_disowned == 0;
    volume->has_new_writer |= !have_ended;
    return have_ended;
}
