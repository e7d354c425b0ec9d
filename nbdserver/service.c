/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Connects the parts of the front end: see service.h.
 *
 * Invariants:
 * - A volume's clients are notified of its state before the service's owner is.
 * - The volumes are closed once, when no request is in flight or the drain has timed out.
 */
#include "nbdserver/service.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/io/error.h"
#include "base/util/log.h"
#include "nbdserver/threads.h"

/* Returns the errno that keeps new clients out of this service, or 0. */
static int own_accept_error(const struct service *s)
{
    for (unsigned i = 0; i < s->n_listeners; i++)
        if (s->listener[i]->error)
            return -s->listener[i]->error;
    return s->nbd.refused_error && io_now(s->reactor) - s->nbd.refused_ns < REPORT_FAILURE_NS
               ? s->nbd.refused_error
               : 0;
}

static int accept_error(const struct service *s)
{
    int own = own_accept_error(s);
    if (!s->pool)
        return own;
    if (s == s->pool->service[0])
        s->pool->accept_error = own;
    return own ? own : s->pool->accept_error;
}

static void report(struct served_volume *sv)
{
    struct service *s = sv->service;
    const struct export *session = volume_export(sv->volume);
    if (s->closing_volumes)
        return;
    struct nbd_waiters w = nbd_server_waiters(&s->nbd, session);
    struct volume_clients clients = {
        .export = sv->has_relay ? &sv->relay.export : session,
        /* Stopping disconnects the clients. They then wait for another front end, which the last
           report has to say. */
        .n_connected = s->stopping ? sv->clients_at_stop : w.n_connected,
        .oldest_ns = w.oldest_ns,
        .waits_for_memory = w.waits_for_memory,
        .failed_ns = session->failed_ns,
        .error = session->failed_error,
        .accept_error = accept_error(s),
    };
    volume_report(sv->volume, &clients);
}

static void on_report_timer(struct timer *t)
{
    struct service *s = container_of(t, struct service, report_timer);
    for (uint32_t i = 0; i < s->n_volumes; i++)
        report(&s->volume[i]);
    timer_set(s->reactor, t, io_now(s->reactor) + REPORT_INTERVAL_NS);
}

static void on_relay_state(void *user, struct relay *r)
{
    struct service *s = user;
    nbd_server_export_changed(&s->nbd, &r->export);
}

static void on_state(void *user, struct volume *v)
{
    struct served_volume *sv = user;
    struct service *s = sv->service;
    /* Report first, so that the status shows this front end when a client's handshake ends. */
    report(sv);
    nbd_server_export_changed(&s->nbd, volume_export(v));
    if (sv->has_relay)
        relay_update(&sv->relay);
    if (s->cb.on_state)
        s->cb.on_state(s->cb.user, v);
}

static void on_fenced(void *user, struct volume *v)
{
    struct served_volume *sv = user;
    struct service *s = sv->service;
    const char *why = "another front end has taken over the volume";
    nbd_server_drop(&s->nbd, volume_export(v), why);
    if (sv->has_relay) {
        nbd_server_drop(&s->nbd, &sv->relay.export, why);
        relay_fenced(&sv->relay);
    }
    if (s->cb.on_fenced)
        s->cb.on_fenced(s->cb.user, v);
}

static void on_accept(struct listener *l, struct conn *c)
{
    struct service *s = l->user;
    nbd_server_accept(&s->nbd, c);
}

/* ---- status ---- */

void service_add_sums(const struct service *s, struct service_sums *to)
{
    to->clients += s->nbd.n_connections;
    to->requests += s->nbd.requests;
    to->errors += s->nbd.errors;
    to->payload_bytes += s->nbd.payload_bytes;
    to->memory_bytes += arena_used_bytes(s->reactor->arena);
    to->memory_reserved_bytes += arena_reserved_bytes(s->reactor->arena);
}

#define STATUS_HEAD_BYTES 1024u

size_t service_status_head(const struct service *s, const struct service_sums *sums,
                           unsigned threads, const char *missing, char *buf)
{
    char members[64 + 8 * REACTORS_MAX] = "";
    if (threads > 1)
        snprintf(members, sizeof members, "\"threads\":%u,\"missing_threads\":[%s],", threads,
                 missing);
    int rc = snprintf(
        buf, STATUS_HEAD_BYTES,
        "{\"name\":\"%s\",\"role\":\"nbdserver\",\"version\":\"%s\",\"pid\":%d,\"state\":\"%s\","
        "\"uptime_ms\":%llu,"
        "%s\"clients\":%llu,\"requests\":%llu,\"errors\":%llu,\"payload_bytes\":%llu,\"memory_"
        "bytes\":%llu,\"memory_reserved_bytes\":%llu,"
        "\"log_lines_dropped\":%llu,\"volumes\":[",
        s->options.name, QBD_VERSION, s->options.pid, s->stopping ? "stopping" : "up",
        (unsigned long long)((io_now(s->reactor) - s->started_ns) / NS_PER_MS), members,
        (unsigned long long)sums->clients, (unsigned long long)sums->requests,
        (unsigned long long)sums->errors, (unsigned long long)sums->payload_bytes,
        (unsigned long long)sums->memory_bytes, (unsigned long long)sums->memory_reserved_bytes,
        (unsigned long long)log_dropped_lines());
    assert(rc > 0 && (size_t)rc + 2 < STATUS_HEAD_BYTES); /* with room for the closing "]}" */
    return (size_t)rc;
}

size_t service_status_share(uint32_t n_volumes)
{
    return (WIRE_BODY_MAX - STATUS_HEAD_BYTES) / n_volumes - 1; /* one byte for a comma */
}

static size_t render_status(void *user, char *buf)
{
    struct service *s = user;
    struct service_sums sums = {0};
    service_add_sums(s, &sums);
    size_t n = service_status_head(s, &sums, 1, "", buf);
    for (uint32_t i = 0; i < s->n_volumes; i++) {
        if (i > 0)
            buf[n++] = ',';
        n += volume_status(s->volume[i].volume, buf + n, service_status_share(s->n_volumes));
    }
    memcpy(buf + n, "]}", 2);
    return n + 2;
}

static bool on_status(void *user, struct operator_caller who)
{
    struct service *s = user;
    return s->pool && pool_status(s->pool, who);
}

/* ---- operators' commands ---- */

struct members_request {
    struct service *service;
    uint64_t id;
};

int service_learn_address(struct service *s, const struct uuid *identity, const char *name,
                          const char *address)
{
    int err = 0;
    for (uint32_t i = 0; i < s->n_volumes; i++) {
        int rc = volume_learn_address(s->volume[i].volume, identity, name, address);
        if (rc < 0)
            err = -rc;
    }
    return err;
}

static int on_address(void *user, struct operator_caller who, const struct uuid *identity,
                      const char *name, const char *address)
{
    struct service *s = user;
    return s->pool ? pool_learn_address(s->pool, who, identity, name, address)
                   : service_learn_address(s, identity, name, address);
}

static void on_members_done(void *user, int err, const char *text)
{
    struct members_request *q = user;
    operator_server_done(&q->service->operators, q->id, -err, text);
    free(q);
}

struct volume *service_find_group(const struct service *s, uint64_t group)
{
    for (uint32_t i = 0; i < s->n_volumes; i++) {
        const struct volume_config *c =
            config_find_volume(s->options.config, volume_export(s->volume[i].volume)->name);
        if (c && c->group == group)
            return s->volume[i].volume;
    }
    return NULL;
}

static void on_members(void *user, uint64_t request, uint64_t group, enum members_verb verb,
                       const struct membership *m)
{
    struct service *s = user;
    struct volume *v = service_find_group(s, group);
    if (!v && s->pool && pool_members(s->pool, request, group, verb, m))
        return;
    struct members_request *q = v ? malloc(sizeof *q) : NULL;
    const char *text = "";
    if (!q) {
        operator_server_done(&s->operators, request, v ? ENOMEM : ENOENT,
                             v ? "out of memory" : "this front end does not serve that volume");
        return;
    }
    *q = (struct members_request){.service = s, .id = request};
    int rc = volume_members(v, verb, m, on_members_done, q, &text);
    if (rc != -EINPROGRESS)
        on_members_done(q, rc, text);
}

/* ---- stopping ---- */

static void on_volume_closed(void *user)
{
    struct service *s = ((struct served_volume *)user)->service;
    if (++s->n_closed < s->n_volumes)
        return;
    s->stopped = true;
    if (s->pool)
        pool_service_stopped(s);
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
    for (uint32_t i = 0; i < s->n_volumes; i++) {
        if (s->volume[i].has_relay)
            relay_close(&s->volume[i].relay);
        volume_close(s->volume[i].volume, on_volume_closed, &s->volume[i]);
    }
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
     * while after a lost connection the kernel continues at another front end.
     */
    nbd_server_drop(&s->nbd, NULL, "the front end is stopping, and requests have not completed");
    close_volumes(s);
}

void service_stop(struct service *s)
{
    assert(!s->stopping);
    s->stopping = true;
    for (uint32_t i = 0; i < s->n_volumes; i++) {
        struct served_volume *sv = &s->volume[i];
        sv->clients_at_stop = nbd_server_waiters(&s->nbd, volume_export(sv->volume)).n_connected;
        report(sv);
    }
    for (unsigned i = 0; i < s->n_listeners; i++)
        listener_close(s->listener[i]);
    s->n_listeners = 0;
    s->drain_timer.fn = on_drain_timeout;
    timer_set(s->reactor, &s->drain_timer, io_now(s->reactor) + SERVICE_DRAIN_TIMEOUT_NS);
    nbd_server_shutdown(&s->nbd, on_drained);
}

bool service_is_idle(const struct service *s)
{
    for (uint32_t i = 0; i < s->n_volumes; i++)
        if (s->volume[i].has_relay && !relay_is_idle(&s->volume[i].relay))
            return false;
    return s->stopped && s->nbd.n_connections == 0 && s->nbd.requests_out == 0 &&
           !(s->has_status && s->operators.n_connections > 0);
}

bool service_free(struct service *s)
{
    assert(s->stopped);
    if (!service_is_idle(s))
        return false;
    for (uint32_t i = 0; i < s->n_volumes; i++)
        volume_free(s->volume[i].volume);
    nbd_server_free(&s->nbd);
    return true;
}

/* ---- starting ---- */

void service_init(struct service *s, struct reactor *r, const struct service_options *o,
                  const struct service_callbacks *cb)
{
    memset(s, 0, sizeof *s);
    s->reactor = r;
    s->options = *o;
    if (cb)
        s->cb = *cb;
    s->started_ns = io_now(r);
    s->report_timer.fn = on_report_timer;
    timer_set(r, &s->report_timer, s->started_ns + REPORT_INTERVAL_NS);
    nbd_server_init(&s->nbd, r);
    s->nbd.tls = o->client_tls;
    s->nbd.tls_required = o->tls_required;
    s->nbd.tls_is_cluster = o->client_tls_is_cluster;
    s->nbd.access = o->config;
    if (o->payload_limit_bytes)
        s->nbd.payload_limit_bytes = o->payload_limit_bytes;
}

/*
 * Opens a relay only if the configuration names another front end. Otherwise requests cannot be
 * forwarded. Returns true if the volume has a relay.
 */
static bool open_relay(struct served_volume *sv)
{
    struct service *s = sv->service;
    const struct cluster_config *c = s->options.config;
    for (uint32_t i = 0; i < c->n_frontends; i++)
        sv->has_relay |= strcmp(c->frontends[i].name, s->options.name) != 0;
    if (!sv->has_relay)
        return false;
    sv->relay = (struct relay){
        .reactor = s->reactor,
        .config = c,
        .volume = sv->volume,
        .tls = s->options.cluster_tls,
        .fail_after_ns = s->options.fail_after_ns,
        .on_state = on_relay_state,
        .user = s,
    };
    relay_open(&sv->relay);
    return true;
}

int service_add_volume(struct service *s, const char *name)
{
    struct served_volume *sv = &s->volume[s->n_volumes];
    for (uint32_t i = 0; i < s->n_volumes; i++)
        if (strcmp(volume_export(s->volume[i].volume)->name, name) == 0)
            return 0; /* named twice */
    assert(s->n_volumes < CONFIG_VOLUMES_MAX);
    struct volume_options o = {
        .config = s->options.config,
        .volume_name = name,
        .frontend_name = s->options.name,
        .retain_bytes = s->options.retain_bytes,
        .inflight_bytes = s->options.inflight_bytes,
        .fail_after_ns = s->options.fail_after_ns,
        .tls = s->options.cluster_tls,
    };
    struct volume_callbacks cb = {.on_state = on_state, .on_fenced = on_fenced, .user = sv};
    sv->service = s;
    int rc = volume_open(s->reactor, &o, &cb, &sv->volume);
    if (rc < 0) {
        log_error("volume %s: %s", name,
                  rc == -ENOENT ? "it is not in the configuration" : error_text(rc));
        return rc;
    }
    s->export[s->n_volumes++] = open_relay(sv) ? &sv->relay.export : volume_export(sv->volume);
    s->nbd.exports = (struct export_list){.export = s->export,
                                          .n = s->n_volumes,
                                          .default_export = s->n_volumes == 1 ? s->export[0] -> name
                                                                              : NULL};
    report(sv); /* Each link sends the report as soon as it is up. */
    return 0;
}

int service_listen(struct service *s, const char *address)
{
    assert(s->n_listeners < SERVICE_LISTENERS_MAX);
    int rc = io_listen(s->reactor, address, on_accept, s, &s->listener[s->n_listeners]);
    if (rc < 0) {
        log_error("cannot listen on %s: %s", address, error_text_listen(rc));
        return rc;
    }
    const char *tls = !s->nbd.tls ? "off" : s->nbd.tls_required ? "required" : "optional";
    log_info("listening on %s for NBD clients, TLS %s", s->listener[s->n_listeners++]->address,
             tls);
    return 0;
}

int service_listen_status(struct service *s, const char *address)
{
    s->operators.cluster = s->options.config->id;
    snprintf(s->operators.name, sizeof s->operators.name, "%s", s->options.name);
    s->operators.render = render_status;
    s->operators.status = on_status;
    s->operators.address = on_address;
    s->operators.members = on_members;
    s->operators.user = s;
    s->operators.tls = s->options.cluster_tls;
    int rc = operator_server_open(&s->operators, s->reactor, address);
    if (rc < 0)
        log_error("cannot listen on %s: %s", address, error_text_listen(rc));
    else
        log_info("listening on %s for status requests", s->operators.listener->address);
    s->has_status = rc == 0;
    return rc;
}
