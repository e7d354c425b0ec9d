/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Connects the parts of the front end: see service.h.
 *
 * Invariant: a stop closes the volumes once, when no request is in flight or the drain has timed
 * out.
 */
#include "nbdserver/service/service.h"

#include <errno.h>
#include <stdio.h>

#include "base/discovery/discovery.h"
#include "base/io/error.h"
#include "base/log/log.h"
#include "base/util/text.h"
#include "nbdserver/service/served.h"
#include "nbdserver/service/sockets.h"
#include "nbdserver/service/threads.h"

/* Returns the errno that keeps new clients out of this service, or 0. */
static int own_accept_error(const struct service *s)
{
    for (unsigned i = 0; i < s->n_listeners; i++)
        if (s->listener[i]->error)
            return -s->listener[i]->error;

    /* A client that was refused for lack of room counts for a limited time. */
    bool has_refused =
        s->nbd.refused_error && io_now(s->reactor) - s->nbd.refused_ns < REPORT_FAILURE_NS;
    return has_refused ? s->nbd.refused_error : 0;
}

int service_accept_error(const struct service *s)
{
    int own = own_accept_error(s);
    if (!s->pool)
        return own;

    if (s == s->pool->service[0])
        s->pool->accept_error = own;
    return own ? own : s->pool->accept_error;
}

/* The service's periodic work, about once a second. */
static void on_report_timer(struct timer *t)
{
    struct service *s = container_of(t, struct service, report_timer);
    service_accept_error(s); /* The first service tells the others, even if it has no volume. */

    served_close_unused(s);
    forward_prune(s);

    list_for_each_safe(n, &s->volumes)
        served_review(container_of(n, struct served_volume, link));
    snapshots_review(s);
    nbd_server_mark_stalls(&s->nbd, REPORT_STALL_NS);

    timer_set(s->reactor, t, io_now(s->reactor) + REPORT_INTERVAL_NS);
}

static void on_close_timer(struct timer *t)
{
    served_close_unused(container_of(t, struct service, close_timer));
}

static bool requires_tls(const struct service *s)
{
    return s->options.tls_required || book_requires_tls(s->options.book);
}

static void on_accept(struct listener *l, struct conn *c)
{
    struct service *s = l->user;
    s->nbd.tls_required = requires_tls(s);
    if (strncmp(l->address, "unix:", 5) == 0)
        nbd_server_accept_local(&s->nbd, c, NULL);
    else
        nbd_server_accept(&s->nbd, c);
}

struct relay service_relay(const struct service *s, void (*on_state)(void *, struct relay *),
                           void *user)
{
    return (struct relay){
        .reactor = s->reactor,
        .book = s->options.book,
        .frontend_name = s->options.name,
        .boot = s->options.boot,
        .tls = s->options.cluster_tls,
        .fail_after_ns = s->options.fail_after_ns,
        .on_state = on_state,
        .user = user,
    };
}

struct volume *service_find_group(const struct service *s, uint64_t group)
{
    const struct served_volume *sv = hash_get(&s->by_group, group);
    return sv ? sv->volume : NULL;
}

struct volume *service_keep_open(struct service *s, uint64_t group, const struct membership *hint)
{
    struct served_volume *sv;
    if (served_open(s, group, hint, &sv) < 0)
        return NULL;

    sv->is_kept = true;
    relay_set_wanted(&sv->relay, true);
    return sv->volume;
}

/* ---- stopping ---- */

void service_check_stopped(struct service *s)
{
    if (!s->closing_volumes || s->stopped)
        return;

    list_for_each(n, &s->closing)
        if (!container_of(n, struct served_volume, link)->is_closed)
            return;

    s->stopped = true;
    connection_pool_free(s->connections);
    if (s->pool)
        thread_pool_service_stopped(s);
    else if (s->cb.on_stopped)
        s->cb.on_stopped(s->cb.user);
}

static void close_volumes(struct service *s)
{
    if (s->closing_volumes)
        return;
    s->closing_volumes = true;

    timer_cancel(s->reactor, &s->drain_timer);
    timer_cancel(s->reactor, &s->report_timer);
    timer_cancel(s->reactor, &s->close_timer);

    while (!list_empty(&s->volumes))
        served_close(container_of(s->volumes.next, struct served_volume, link));
    snapshots_close(s);
    forward_prune(s);

    /* Lookups and resolvers use the RPC client, so they end before it is freed. */
    list_for_each(n, &s->pending_lookups) {
        lookup_end(&container_of(n, struct admission, link)->lookup);
        snapshots_forget_tables(container_of(n, struct admission, link));
    }

    rpc_free(s->rpc);
    s->rpc = NULL;
    service_check_stopped(s);
}

static void on_drained(struct nbd_server *nbd)
{
    close_volumes(container_of(nbd, struct service, nbd));
}

static void on_drain_timeout(struct timer *t)
{
    struct service *s = container_of(t, struct service, drain_timer);
    log_warning("requests are still in flight after %u s, so their clients' connections are "
                "closed; check that a majority of the replicas is running",
                (unsigned)(SERVICE_DRAIN_TIMEOUT_NS / NS_PER_S));

    /*
     * Close the connections instead of failing the requests. An error would reach the file system,
     * while after a lost connection the client connects again and repeats them.
     */
    nbd_server_drop(&s->nbd, NULL, "the front end is stopping, and requests have not completed");
    close_volumes(s);
}

void service_stop(struct service *s)
{
    assert(!s->stopping);
    s->stopping = true;

    /* Count the clients before they are disconnected, because the last report must include them. */
    list_for_each(n, &s->volumes) {
        struct served_volume *sv = container_of(n, struct served_volume, link);
        sv->clients_at_stop = served_waiters(sv).n_connected;
        served_report(sv);
    }

    for (unsigned i = 0; i < s->n_listeners; i++)
        listener_close(s->listener[i]);
    s->n_listeners = 0;
    attachment_sockets_stop(s);

    s->drain_timer.fn = on_drain_timeout;
    timer_set(s->reactor, &s->drain_timer, io_now(s->reactor) + SERVICE_DRAIN_TIMEOUT_NS);
    nbd_server_shutdown(&s->nbd, on_drained);
}

bool service_is_idle(const struct service *s)
{
    list_for_each(n, &s->closing)
        if (!relay_is_idle(&container_of(n, struct served_volume, link)->relay))
            return false;

    bool has_nbd_work =
        s->nbd.n_connections != 0 || s->nbd.n_arriving != 0 || s->nbd.requests_out != 0;
    return s->stopped && forward_is_idle(s) && !has_nbd_work &&
           server_count_callers(&s->server) == 0;
}

bool service_free(struct service *s)
{
    assert(s->stopped);
    if (!service_is_idle(s))
        return false;

    list_for_each_safe(n, &s->closing)
        served_free(container_of(n, struct served_volume, link));
    snapshots_close_unused(s);
    forward_prune(s);
    attachment_sockets_free(s);
    hash_free(&s->by_group);
    nbd_server_free(&s->nbd);
    return true;
}

/* ---- starting ---- */

static void on_book(struct caller *c, const struct msg *m)
{
    exchange_answer(container_of(c->server, struct service, server)->options.book, &c->peer, m);
}

static const struct server_route routes[] = {
    [MSG_STATUS] = {FROM_MANAGER | FROM_TOOL, status_request},
    [MSG_BOOK] = {FROM_ANY, on_book},
    [MSG_COMMAND] = {FROM_MANAGER, commands_request},
};

static const struct server_handler server_handler = {
    .routes = routes, .n_routes = ARRAY_LEN(routes), .callers_max = SERVICE_CALLERS_MAX};

void service_init(struct service *s, struct reactor *r, const struct service_options *o,
                  const struct service_callbacks *cb)
{
    memset(s, 0, sizeof *s);
    s->reactor = r;
    s->options = *o;
    s->policy = (struct access_policy){
        .book = o->book, .has_tls = o->cluster_tls, .admits_local = o->admits_local};
    if (cb)
        s->cb = *cb;
    s->started_ns = io_now(r);

    struct node self = {.identity = o->identity, .role = ROLE_FRONTEND};
    TEXT_SET(self.name, o->name);
    s->rpc = rpc_new(r, o->book, &self, o->cluster_tls);
    s->connections = connection_pool_new(r, o->book, o->name, o->cluster_tls);
    struct endpoint endpoint = endpoint_of(r, o->book, &self, o->cluster_tls);
    server_init(&s->server, &endpoint, &server_handler);

    s->budget.limit_bytes = o->retain_total_bytes;
    list_init(&s->volumes);
    list_init(&s->closing);
    list_init(&s->pending_lookups);
    list_init(&s->snapshots);
    list_init(&s->forwarded);
    list_init(&s->sockets);

    s->close_timer.fn = on_close_timer;
    s->report_timer.fn = on_report_timer;
    timer_set(r, &s->report_timer, s->started_ns + REPORT_INTERVAL_NS);

    nbd_server_init(&s->nbd, r);
    s->nbd.cluster = *book_cluster(o->book);
    s->nbd.tls = o->client_tls;
    s->nbd.tls_required = o->tls_required;
    s->nbd.tls_is_cluster = o->client_tls_is_cluster;
    s->directory = o->only_forwards ? forward_directory : admission_directory;
    s->nbd.directory = &s->directory;

    if (o->connections_max)
        s->nbd.connections_max = o->connections_max;
    s->nbd.fail_after_ns = o->fail_after_ns;
    if (o->payload_limit_bytes)
        s->nbd.payload_limit_bytes = o->payload_limit_bytes;
}

int service_listen(struct service *s, const char *address)
{
    assert(!s->options.only_forwards && s->n_listeners < SERVICE_LISTENERS_MAX);

    int rc = io_listen(s->reactor, address, on_accept, s, &s->listener[s->n_listeners]);
    if (rc < 0) {
        log_error("cannot listen on %s: %s", address, error_text_listen(rc));
        return rc;
    }

    const char *tls = !s->nbd.tls ? "off" : requires_tls(s) ? "required" : "optional";
    log_info("listening on %s for NBD clients, TLS %s", s->listener[s->n_listeners++]->address,
             tls);
    return 0;
}

int service_listen_status(struct service *s, const char *address)
{
    int rc = server_listen(&s->server, address);
    if (rc < 0)
        log_error("cannot listen on %s: %s", address, error_text_listen(rc));
    else
        log_info("listening on %s for status requests and commands", s->server.listener->address);
    return rc;
}
