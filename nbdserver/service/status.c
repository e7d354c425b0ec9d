/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The front end's answer to STATUS. Each service describes its part, and the first merges them.
 *
 * Invariant: the answer fits into one message, however many volumes and clients there are.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/rpc/findings.h"
#include "base/rpc/principal.h"
#include "base/status/status.h"
#include "base/log/log.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "base/util/parse.h"
#include "nbdserver/service/served.h"
#include "nbdserver/service/threads.h"

/* A status without a group lists this many volumes, lookups, outages and clients. */
#define LISTED_MAX 16u
#define LISTED_VOLUME_BYTES 4096u
#define VOLUMES_BYTES (LISTED_MAX * LISTED_VOLUME_BYTES)
#define USAGE_BYTES (WIRE_BODY_MAX / 4)
static_assert(VOLUMES_BYTES <= WIRE_BODY_MAX / 2, "the other half is plenty for the rest");

static const struct merge_rule no_rules[] = {{0}};

/* One service's part of the status. */
struct part {
    struct reactor_call call;
    struct gathering *gathering;
    uint64_t group;
    json_t *json;
    bool has_arrived;
};

/* One STATUS request, while the first service collects the parts of all services. */
struct gathering {
    struct service *service;
    struct reply_to who;
    struct timer timeout;
    json_t *status; /* NULL once it is sent. */
    unsigned n, n_pending;
    struct part part[];
};

static json_t *describe_volume(const struct served_volume *sv, size_t cap)
{
    json_t *o = volume_status(sv->volume, cap);
    json_put_count(o, "read_bytes", sv->read_bytes);
    json_put_count(o, "written_bytes", sv->written_bytes);
    if (limiter_has_limit(&sv->limiter))
        json_put_count(o, "throttled_us", limiter_waited_ns(&sv->limiter) / 1000);
    return o;
}

/* Lists the volume of the group, or else the most recently used, those with a limit first. */
static json_t *list_volumes(const struct service *s, uint64_t group)
{
    size_t cap = group != 0 ? VOLUMES_BYTES : LISTED_VOLUME_BYTES;
    json_t *list = json_array();

    for (int limited = 1; limited >= 0; limited--) {
        for (struct list *n = s->volumes.prev; n != &s->volumes; n = n->prev) {
            const struct served_volume *sv = container_of(n, struct served_volume, link);
            bool is_wanted = group != 0 ? sv->group == group : json_array_size(list) < LISTED_MAX;
            if (is_wanted && limiter_has_limit(&sv->limiter) == limited)
                json_array_append_new(list, describe_volume(sv, cap));
        }
    }
    return list;
}

/* Adds the number of clients that wait for a lookup, and lists the first of them. */
static void add_lookups(const struct service *s, json_t *o)
{
    json_t *list = json_array();
    uint64_t count = 0;

    list_for_each(n, &s->pending_lookups) {
        const struct admission *a = container_of(n, struct admission, link);
        if (count++ >= LISTED_MAX)
            continue;

        struct reported_outage lookup = {
            .volume = a->client->asked.volume,
            .client = a->client->who.address,
            .cause = a->cause,
            .waiting_ms = (int64_t)((io_now(s->reactor) - a->since_ns) / NS_PER_MS)};
        json_array_append_new(list, fields_encode(status_lookup_fields, &lookup));
    }

    json_put_count(o, "n_lookups", count);
    json_object_set_new(o, "lookups", list);
}

/* Returns NULL unless the volume's requests wait or fail, or it has been without service. */
static json_t *describe_outage(const struct served_volume *sv, uint64_t now)
{
    const struct report *r = volume_last_report(sv->volume);
    uint64_t unserved_ns = r->role == REPORT_SERVING ? 0 : now - sv->served_ns;
    if (r->waiting_ns < REPORT_STALL_NS && !r->error && unserved_ns < REPORT_STALL_NS)
        return NULL;

    MARK("front end: its status lists an outage");
    struct reported_outage outage = {.volume = sv->relay.export.name,
                                     .cause = r->cause,
                                     .waiting_ms = (int64_t)(r->waiting_ns / NS_PER_MS),
                                     .unserved_ms = (int64_t)(unserved_ns / NS_PER_MS),
                                     .group = sv->group,
                                     .error = (int)r->error,
                                     .standby = r->role == REPORT_STANDBY};
    return fields_encode(status_outage_fields, &outage);
}

/* The health reports contain the same facts, but they may reach no replica, and a replica that
 * restarts forgets them. */
static json_t *list_outages(const struct service *s)
{
    json_t *list = json_array(), *outage;
    uint64_t now = io_now(s->reactor);
    list_for_each(n, &s->volumes)
        if (json_array_size(list) < LISTED_MAX &&
            (outage = describe_outage(container_of(n, struct served_volume, link), now)))
            json_array_append_new(list, outage);
    return list;
}

void status_measure(struct served_volume *sv)
{
    struct traffic *relayed = &sv->relay.export.traffic, *own = &volume_export(sv->volume)->traffic;
    uint64_t now = io_now(sv->service->reactor);
    if (sv->measured_ns && now - sv->measured_ns < REPORT_INTERVAL_NS / 2)
        return;

    /* Clients use either the relay's export or the session's, so the traffic is the sum of both. */
    for (unsigned i = 0; i < TRAFFIC_COUNTERS; i++)
        sv->traffic.count[i] = relayed->count[i] + own->count[i];
    sv->read_bytes += sv->traffic.count[TRAFFIC_READ_BYTES];
    sv->written_bytes += sv->traffic.count[TRAFFIC_WRITTEN_BYTES];
    *relayed = *own = (struct traffic){0};

    sv->interval_ns = sv->measured_ns ? now - sv->measured_ns : REPORT_INTERVAL_NS;
    sv->measured_ns = now;
}

/* Returns NAME@ADDRESS, or the part of it that the client has. */
static struct why name_client(const struct client_identity *who)
{
    const char *name = who->host[0] ? who->host : who->psk;
    struct host_port from;
    struct why text;

    if (parse_host_port(who->address, &from) == 0)
        why_set(&text, "%.63s%s%.63s", name, *name ? "@" : "", from.host);
    else
        why_set(&text, "%.63s", *name ? name : "local");
    return text;
}

/* A backup, a restore or a mirror connects again by itself, to any front end. It has the
 * certificate of a host, and the export names of tools/lib/transfer/export.c. */
static bool is_own_transfer(const struct export_client *c)
{
    const struct export_name *asked = &c->asked;
    bool is_host = c->peer && principal_role_of(c->peer->unit) >= PRINCIPAL_CLIENT;
    bool has_transfer_option =
        asked->read_only || asked->has_token || !uuid_is_zero(&asked->snapshot_id);
    return is_host && asked->group != 0 && has_transfer_option;
}

/* Returns true unless the client is an attachment, another front end or a transfer. */
static bool is_direct(const struct export_client *c)
{
    return !c->binding && !c->asked.relay && !is_own_transfer(c);
}

/* The writers have their own list, so that many readers cannot hide them. */
struct client_lists {
    json_t *seen; /* A set, because a client may have several connections. */
    json_t *writers, *readers;
};

/* Takes the reference to `client`. `key` is the same for all connections of a client. */
static void list_client(struct client_lists *all, const char *key, bool writes, json_t *client)
{
    json_t *list = writes ? all->writers : all->readers;
    if (!json_object_get(all->seen, key) && json_array_size(list) < LISTED_MAX)
        json_array_append(list, client);

    json_object_set_new_nocheck(all->seen, key, json_true());
    json_decref(client);
}

static void note_remote_client(void *user, const struct export_client *c, const struct export *x)
{
    bool writes = nbd_client_writes(c) && !x->read_only;

    /* C6: a remote writer ends with the holder's session, even if a standby relays it. */
    bool is_relayed_writer = c->asked.relay && !c->asked.watcher && writes && !is_own_transfer(c);
    if (c->is_local || !(is_direct(c) || is_relayed_writer))
        return;

    struct host_port from;
    const char *name = c->who.host[0] ? c->who.host : c->who.psk;
    struct remote_client client = {
        .volume = x->name,
        .address = parse_host_port(c->who.address, &from) == 0 ? from.host : c->who.address,
        .name = *name ? name : NULL,
        .writes = writes};

    struct why key;
    why_set(&key, "%d %s %s", writes, client.volume, name_client(&c->who).text);
    list_client(user, key.text, writes, fields_encode(status_remote_client_fields, &client));
}

static void note_local_client(void *user, const struct export_client *c, const struct export *x)
{
    /* The local client of another front end continues there, with the next holder. */
    bool uses_own_socket = c->is_local && (c->binding || is_direct(c));
    bool only_pauses = c->is_kept_device && status_outlasts_restart(c->asked.fail_after_s);
    if (!uses_own_socket || only_pauses)
        return;

    struct local_client client = {.volume = x->name,
                                  .kind = c->is_kept_device ? LOCAL_DEVICE
                                          : c->binding      ? LOCAL_ATTACHMENT
                                                            : LOCAL_DIRECT,
                                  .writes = nbd_client_writes(c) && !x->read_only};

    struct why key;
    why_set(&key, "%d %s %u", client.writes, client.volume, client.kind);
    list_client(user, key.text, client.writes, fields_encode(status_local_client_fields, &client));
}

/* Adds the clients that may get I/O errors when this front end stops. */
static void add_dependent_clients(const struct service *s, json_t *o)
{
    struct client_lists remote = {json_object(), json_array(), json_array()};
    nbd_server_visit_clients(&s->nbd, note_remote_client, &remote);
    json_put_count(o, "n_remote_clients", json_object_size(remote.seen));
    json_object_set_new(o, "remote_writers", remote.writers);
    json_object_set_new(o, "remote_readers", remote.readers);
    json_decref(remote.seen);

    struct client_lists local = {json_object(), json_array(), json_array()};
    nbd_server_visit_clients(&s->nbd, note_local_client, &local);
    json_put_count(o, "n_local_clients", json_object_size(local.seen));
    json_object_set_new(o, "local_writers", local.writers);
    json_object_set_new(o, "local_readers", local.readers);
    json_decref(local.seen);
}

/* The connection of a dead host lingers for minutes, but the pings of its watcher stop at once. */
static bool host_is_heard(const struct served_volume *sv, const struct export_client *c)
{
    if (!c->asked.relay)
        return true;

    list_for_each(n, &sv->admissions) {
        const struct export_client *other = admission_client(n);
        bool is_relay_of_host = other->asked.relay && nbd_client_is_active(other) &&
                                strcmp(export_client_sender(other), export_client_sender(c)) == 0;
        if (is_relay_of_host &&
            io_now(sv->service->reactor) < nbd_client_heard_ns(other) + REPORT_FRESH_NS)
            return true;
    }
    return false;
}

/* Returns true if the volume has writers, and all of them use a unix socket of this front end. */
static bool writers_are_local(const struct served_volume *sv)
{
    bool has_writer = false;

    list_for_each(n, &sv->admissions) {
        const struct export_client *c = admission_client(n);
        if (!nbd_client_is_active(c) || c->asked.watcher || !nbd_client_writes(c))
            continue;
        if (!c->is_local || c->asked.relay)
            return false;
        has_writer = true;
    }
    return has_writer;
}

/* Returns the credential of a recent conflict, the address that has it and the refused address. */
static json_t *describe_conflict(const struct served_volume *sv)
{
    const struct machine_conflict *c = &sv->machines.conflict;
    if (c->at_ns == 0)
        return json_null();
    return json_pack("[o o o b]", json_lossy_string(c->credential), json_lossy_string(c->owner.s),
                     json_lossy_string(c->refused.s), c->token != 0);
}

/*
 * Returns an array with the interval in milliseconds, the counters of struct traffic, the names of
 * the clients, the token and the kind of each attachment that writes, the names of the clients
 * that use no attachment, the results of writers_are_local(), locking_has_connection(),
 * locking_is_off() and describe_conflict(), and the hosts that write without a recorded boot.
 */
static json_t *describe_usage(const struct served_volume *sv)
{
    json_t *counts = json_array(), *names = json_array(), *writers = json_object(),
           *direct = json_array(), *without_boot = json_array();

    for (unsigned i = 0; i < TRAFFIC_COUNTERS; i++)
        json_array_append_new(counts, json_integer((json_int_t)sv->traffic.count[i]));

    list_for_each(n, &sv->admissions) {
        const struct export_client *c = admission_client(n);
        if (!nbd_client_is_active(c) || c->asked.watcher)
            continue;

        /* Without TLS, only the export name tells the host of a relayed client. */
        const char *host =
            c->asked.relay && !sv->service->policy.has_tls ? c->asked.client.host : c->who.host;
        bool is_attached_writer =
            c->is_local && c->asked.has_token && *host && nbd_client_writes(c);
        if (is_attached_writer && json_object_size(writers) < LISTED_MAX && host_is_heard(sv, c))
            json_object_set_new(writers, host, json_sprintf("%" PRIx64, c->asked.token));

        struct host_token token;
        bool lacks_boot = sv->relay.own && machines_lacks_boot(sv, c, &token);
        if (lacks_boot && json_array_size(without_boot) < LISTED_MAX)
            json_add_unique(without_boot, json_lossy_string(token.host));

        if (is_direct(c) && json_array_size(direct) < LISTED_MAX)
            json_add_unique(direct, json_lossy_string(name_client(&c->who).text));
        if (!c->asked.standby && json_array_size(names) < LISTED_MAX)
            json_add_unique(names, json_lossy_string(name_client(&c->who).text));
    }

    return json_pack("[I o o o o b b b o o]", (json_int_t)(sv->interval_ns / NS_PER_MS), counts,
                     names, writers, direct, writers_are_local(sv), locking_has_connection(sv),
                     locking_is_off(sv), describe_conflict(sv), without_boot);
}

struct ranked_volume {
    uint64_t rank;
    const struct served_volume *volume;
};

static int compare_ranks(const void *a, const void *b)
{
    const struct ranked_volume *x = a, *y = b;
    return (x->rank < y->rank) - (x->rank > y->rank);
}

/* Describes as many volumes with clients or traffic as fit: that of `group` first, and then the
 * busiest. */
static json_t *list_usage(const struct service *s, uint64_t group)
{
    struct ranked_volume *all = must_calloc(s->by_group.n + 1, sizeof *all);
    /* The threads share USAGE_BYTES, because their parts are merged into one message. */
    size_t n = 0, room = USAGE_BYTES / max_u64(s->pool ? s->pool->n : 1, 2);
    json_t *by_group = json_object();

    list_for_each(l, &s->volumes) {
        const struct served_volume *sv = container_of(l, struct served_volume, link);
        uint64_t bytes =
            sv->traffic.count[TRAFFIC_READ_BYTES] + sv->traffic.count[TRAFFIC_WRITTEN_BYTES];
        if ((sv->n_clients > 0 || bytes > 0) && n < s->by_group.n)
            all[n++] = (struct ranked_volume){sv->group == group ? UINT64_MAX : bytes, sv};
    }

    qsort(all, n, sizeof *all, compare_ranks);
    for (size_t i = 0; i < n && room > 0; i++) {
        char key[24];
        json_t *usage = describe_usage(all[i].volume);
        snprintf(key, sizeof key, "%" PRIu64, all[i].volume->group);

        room -= min_u64(room, sizeof key + json_dumpb(usage, NULL, 0, JSON_COMPACT));
        if (room > 0)
            json_object_set(by_group, key, usage);
        json_decref(usage);
    }

    free(all);
    return by_group;
}

static json_t *describe_service(const struct service *s, uint64_t group)
{
    json_t *o = json_object(), *counters = json_object();

    json_put_count(o, "clients", s->nbd.n_connections);
    json_put_count(o, "requests", s->nbd.requests);
    json_put_count(o, "errors", s->nbd.errors);
    json_put_count(o, "payload_bytes", s->nbd.payload_bytes);
    json_put_count(o, "memory_bytes", arena_used_bytes(s->reactor->arena));
    json_put_count(o, "memory_reserved_bytes", arena_reserved_bytes(s->reactor->arena));

    json_put_count(counters, "reads", s->nbd.traffic.count[TRAFFIC_READS]);
    json_put_count(counters, "writes", s->nbd.traffic.count[TRAFFIC_WRITES]);
    json_put_count(counters, "read_bytes", s->nbd.traffic.count[TRAFFIC_READ_BYTES]);
    json_put_count(counters, "written_bytes", s->nbd.traffic.count[TRAFFIC_WRITTEN_BYTES]);
    json_put_count(counters, "read_us", s->nbd.traffic.count[TRAFFIC_READ_US]);
    json_put_count(counters, "write_us", s->nbd.traffic.count[TRAFFIC_WRITE_US]);
    json_object_set_new(o, "counters", counters);

    add_lookups(s, o);
    add_dependent_clients(s, o);

    json_put_count(o, "volumes_open", s->by_group.n);
    json_object_set_new(o, "volumes", list_volumes(s, group));
    json_object_set_new(o, "outages", list_outages(s));
    json_object_set_new(o, "usage", list_usage(s, group));
    return o;
}

/* Runs on the thread of the service that it describes. */
static void describe(struct reactor_call *c)
{
    struct part *p = container_of(c, struct part, call);
    p->json = describe_service(c->callee, p->group);
    reactor_return(c);
}

/* Merges the parts that have arrived, names the threads of the others, and sends the status. */
static void answer(struct gathering *g)
{
    struct service *s = g->service;
    char *text = must_realloc(NULL, WIRE_BODY_MAX);

    timer_cancel(s->reactor, &g->timeout);
    for (unsigned i = 0; i < g->n; i++) {
        if (g->part[i].has_arrived)
            fields_merge(g->status, g->part[i].json, no_rules, LISTED_MAX);
        else
            json_array_append_new(json_object_get(g->status, "missing_threads"), json_integer(i));
    }

    size_t len = json_dumpb(g->status, text, WIRE_BODY_MAX, JSON_COMPACT);
    assert(len <= WIRE_BODY_MAX);
    struct msg m = {.type = MSG_STATUS_REPLY, .u.status_reply = {text, (uint32_t)len}};
    struct caller *caller = server_reply(&s->server, g->who, m);
    if (caller)
        caller_resume(caller);

    free(text);
    json_decref(g->status);
    g->status = NULL;
}

/* After the last part, answers unless the timeout has done so, and frees the gathering. */
static void release_gathering(struct gathering *g)
{
    if (--g->n_pending > 0)
        return;

    if (g->status)
        answer(g);

    for (unsigned i = 0; i < g->n; i++)
        json_decref(g->part[i].json);
    free(g);
}

static void on_part(struct reactor_call *c)
{
    struct part *p = container_of(c, struct part, call);
    p->has_arrived = true;
    release_gathering(p->gathering);
}

static void on_timeout(struct timer *t)
{
    answer(container_of(t, struct gathering, timeout));
}

static json_t *describe_process(const struct service *s)
{
    json_t *o = json_pack("{ss ss ss si ss si}", "name", s->options.name, "role", "nbdserver",
                          "version", QBD_VERSION, "pid", s->options.pid, "state",
                          s->stopping ? "stopping" : "up", "accept_error", service_accept_error(s));

    json_put_count(o, "uptime_ms", (io_now(s->reactor) - s->started_ns) / NS_PER_MS);
    json_put_count(o, "log_lines_dropped", log_dropped_lines());
    json_object_set_new(o, "findings", findings_copy(book_findings(s->options.book)));

    if (s->pool) {
        json_put_count(o, "threads", s->pool->n);
        json_object_set_new(o, "missing_threads", json_array());
    }
    return o;
}

json_t *status_peek(const struct service *s)
{
    json_t *status = describe_process(s), *part = describe_service(s, 0);
    fields_merge(status, part, no_rules, LISTED_MAX);
    json_decref(part);
    return status;
}

void status_request(struct caller *c, const struct msg *m)
{
    struct service *s = container_of(c->server, struct service, server);
    unsigned n = s->pool ? s->pool->n : 1;
    struct gathering *g = must_calloc(1, sizeof *g + n * sizeof g->part[0]);

    g->service = s;
    g->who = caller_defer(c, m);
    caller_pause(c); /* Each request uses room in the queues of the other threads. */
    g->n = n;
    g->n_pending = n + 1; /* The extra count keeps g alive while the calls are made. */

    g->status = describe_process(s);
    g->timeout.fn = on_timeout;
    timer_set(s->reactor, &g->timeout, io_now(s->reactor) + POOL_STATUS_WAIT_NS);

    for (unsigned i = 0; i < n; i++) {
        g->part[i] = (struct part){.gathering = g, .group = m->group};
        thread_pool_call(&g->part[i].call, s, s->pool ? s->pool->service[i] : s, describe, on_part);
    }
    release_gathering(g);
}
