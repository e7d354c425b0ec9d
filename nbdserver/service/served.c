/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The life cycle of the volumes that a service has open.
 *
 * Invariants:
 * - A volume is released only without commands and clients of its own, unless the service stops. A
 *   rewrite keeps it open too, unless another front end has a client for it.
 * - It is freed when no connection, request or link to a holder points to it.
 * - Its clients are checked by a new label before the relay passes their requests to the session.
 */
#include "nbdserver/service/served.h"

#include <stdlib.h>

#include "base/proto/client_list.h"
#include "base/log/log.h"
#include "base/util/must.h"

/*
 * A standby cannot tell a request that waits for the limit at the holder from one that is stalled.
 * The holder can, and reports the stalls. The standby reports only the waiting beyond this time.
 */
#define LIMIT_WAIT_NS (60 * NS_PER_S)
/* An outage makes all volumes search for their members, and each lookup may ask every disk. */
#define LOOKUPS_PER_S 64u

struct nbd_waiters served_waiters(const struct served_volume *sv)
{
    struct nbd_waiters waiters = {0};
    struct nbd_waiters newcomers = {0};
    bool has_seats = sv->relay.export.attached && machines_have_level(sv);

    list_for_each(n, &sv->admissions) {
        const struct export_client *c = admission_client(n);
        bool may_await_seat = has_seats && !nbd_client_is_active(c) && !c->read_only;
        nbd_client_count(c, may_await_seat ? &newcomers : &waiters);
    }

    /* B4: after a reboot, a handshake waits for the silence of the last boot. That is no stall. */
    uint64_t overdue_ns = newcomers.oldest_ns + MACHINE_SILENCE_NS;
    if (newcomers.oldest_ns != 0 && (waiters.oldest_ns == 0 || overdue_ns < waiters.oldest_ns))
        waiters.oldest_ns = overdue_ns;
    waiters.n_connected += newcomers.n_connected;
    return waiters;
}

void served_report(struct served_volume *sv)
{
    struct service *s = sv->service;
    const struct export *session = volume_export(sv->volume);
    struct nbd_waiters waiters = served_waiters(sv);

    bool may_wait_at_holder =
        limiter_has_limit(&sv->limiter) && !sv->relay.own && sv->relay.export.attached;
    if (waiters.oldest_ns && may_wait_at_holder)
        waiters.oldest_ns += LIMIT_WAIT_NS;

    struct volume_clients clients = {
        .export = &sv->relay.export,
        /* Stopping disconnects the clients. They then wait for another front end, which the last
           report has to say. */
        .n_connected = s->stopping ? sv->clients_at_stop : waiters.n_connected,
        .oldest_ns = waiters.oldest_ns,
        .waits_for_memory = waiters.waits_for_memory,
        .waits_for_space = waiters.waits_for_space,
        .failed_ns = session->failed_ns,
        .error = session->failed_error,
        .accept_error = service_accept_error(s),
    };
    volume_report(sv->volume, &clients);

    /* A standby needs the holder's answer: a front end may have a lease and yet not serve. */
    enum report_role role = volume_last_report(sv->volume)->role;
    if (role == REPORT_SERVING || !served_is_wanted(sv))
        sv->served_ns = io_now(s->reactor);
    else if (role == REPORT_STANDBY || watcher_searches(&sv->relay.watcher))
        sv->served_ns = max_u64(sv->served_ns, sv->relay.watcher.heard_ns);
}

/* ---- opening ---- */

static void follow_limit(struct served_volume *sv)
{
    limiter_set(&sv->limiter, volume_membership(sv->volume)->label.limit,
                sv->relay.own ? LIMITER_BURST_NS : RELAY_BURST_NS);
}

static void on_relay_state(void *user, struct relay *r)
{
    follow_limit(user);
    admission_review(user);
}

/* Disconnects the watchers of searching front ends, and optionally those of standbys too. */
static void drop_watchers(struct served_volume *sv, bool standbys_too)
{
    list_for_each(n, &sv->admissions) {
        struct export_client *c = admission_client(n);
        bool is_selected = c->asked.watcher && (standbys_too || !c->asked.standby);
        if (is_selected && nbd_client_is_active(c))
            nbd_client_drop(c, NULL);
    }
}

/* Acts on the changes of the volume's size and label since the last call. */
static void follow_label(struct served_volume *sv)
{
    const struct label *label = &volume_membership(sv->volume)->label;
    struct export *session = volume_export(sv->volume);

    /* NBD cannot announce a change. A watcher learns it from its next handshake. */
    if (session->size_bytes != sv->size_bytes ||
        memcmp(&label->limit, &sv->label.limit, sizeof label->limit) != 0)
        drop_watchers(sv, true);
    sv->size_bytes = session->size_bytes;

    if (!volume_admits(sv->volume))
        return;

    /* C10: a removed client must not write later, even if it has sent DISC and hung up. */
    if (label_may_exclude(&sv->label, label))
        nbd_server_abandon_disowned(&sv->service->nbd, session);
    machines_follow_label(sv, &sv->label);
    lock_changes_follow(sv, &sv->label);
    sv->label = *label;
}

/* The session's state or label has changed. The clients are checked before the relay continues. */
static void on_state(void *user, struct volume *v)
{
    struct served_volume *sv = user;
    struct service *s = sv->service;

    follow_limit(sv);
    follow_label(sv);

    /* Report first, so that the status shows this front end when a client's handshake ends. */
    served_report(sv);
    admission_review(sv);
    relay_update(&sv->relay);
    locking_review(sv);

    served_close_unused_soon(s);
    if (s->cb.on_state)
        s->cb.on_state(s->cb.user, v);
}

/* The session has ended. Only the clients whose requests the relay may repeat stay connected. */
static void on_fenced(void *user, struct volume *v)
{
    struct served_volume *sv = user;
    struct service *s = sv->service;

    /* C6: relay connections and remote writers end with the session that has admitted them. */
    list_for_each(n, &sv->admissions) {
        struct export_client *c = admission_client(n);
        if (nbd_client_is_active(c) && volume_has_damaged_write(v))
            nbd_client_drop(c, "a write has changed in the memory of this front end");
        else if (nbd_client_is_active(c) && !relay_keeps(c))
            nbd_client_drop(c, "another front end has taken over the volume");
    }

    relay_fenced(&sv->relay);
    sv->command_until_ns = 0;
    sv->departure = (struct departure){0}; /* The writer may return at another holder. */
    sv->farewell = (struct farewell){0};
    sv->machines.checked_ns = 0;
    served_close_unused_soon(s);

    if (s->cb.on_fenced)
        s->cb.on_fenced(s->cb.user, v);
}

/* Starts to attach the volume, and puts the relay and the limiter in front of it. */
static int open_session(struct served_volume *sv, const struct membership *hint)
{
    struct service *s = sv->service;
    struct volume_options o = {
        .book = s->options.book,
        .rpc = s->rpc,
        .group = sv->group,
        .hint = hint,
        .frontend_name = s->options.name,
        .retain_bytes = s->options.retain_bytes,
        .budget = s->budget.limit_bytes ? &s->budget : NULL,
        .inflight_bytes = s->options.inflight_bytes,
        .fail_after_ns = s->options.fail_after_ns,
        .further_idle_ns = s->options.further_idle_ns,
        .pool = s->connections,
    };
    struct volume_callbacks cb = {.on_state = on_state,
                                  .on_fenced = on_fenced,
                                  .evict_clients = commands_evict_clients,
                                  .allows_change = commands_allow_change,
                                  .edit_lock = locking_edit,
                                  .user = sv};
    int rc = volume_open(s->reactor, &o, &cb, &sv->volume);
    if (rc < 0)
        return rc;

    sv->relay = service_relay(s, on_relay_state, sv);
    sv->relay.volume = sv->volume;

    limiter_init(&sv->limiter, s->reactor);
    volume_export(sv->volume)->limiter = &sv->limiter;
    follow_limit(sv);

    relay_open(&sv->relay, &(struct export_name){.group = sv->group},
               volume_export(sv->volume)->name);
    served_report(sv); /* Each link sends the report as soon as it is up. */
    return 0;
}

int served_open(struct service *s, uint64_t group, const struct membership *hint,
                struct served_volume **ret)
{
    struct served_volume *sv = hash_get(&s->by_group, group);
    if (sv) {
        list_remove(&sv->link);
        volume_hint(sv->volume, hint);
    } else {
        sv = must_calloc(1, sizeof *sv);
        sv->service = s;
        sv->group = group;
        list_init(&sv->admissions);

        int rc = open_session(sv, hint);
        if (rc < 0) {
            log_error("volume %s cannot be opened: %s", hint->label.name, error_text(rc));
            free(sv);
            return rc;
        }

        hash_put(&s->by_group, group, sv);
    }

    /* The list is in order of use, so an open volume moves to its end too. */
    list_push_back(&s->volumes, &sv->link);
    *ret = sv;
    return 0;
}

/* ---- members that have moved ---- */

static void on_found(struct lookup *l)
{
    struct served_volume *sv = container_of(l, struct served_volume, lookup);

    bool is_missing;
    if (l->n_candidates > 0) {
        const struct membership *found = &l->candidate[0].found.membership;
        volume_hint(sv->volume, found);
        is_missing = found->label.state == LABEL_DELETED;
    } else {
        is_missing = lookup_is_conclusive(l);
    }
    sv->missed_ns = is_missing ? io_now(l->reactor) : 0;

    lookup_end(l);
}

bool served_is_missing(const struct served_volume *sv)
{
    return sv->missed_ns != 0 && volume_needs_hint(sv->volume) && !volume_has_lease(sv->volume);
}

/* Asks where the volume is now, if too few of its known members answer and no lookup is running. */
static void look_for_members(struct served_volume *sv)
{
    struct service *s = sv->service;
    if (sv->lookup.reactor || !volume_needs_hint(sv->volume) ||
        io_now(s->reactor) < sv->next_lookup_ns)
        return;

    sv->next_lookup_ns = io_now(s->reactor) + s->by_group.n * NS_PER_S / LOOKUPS_PER_S;
    sv->lookup = (struct lookup){.reactor = s->reactor,
                                 .rpc = s->rpc,
                                 .book = s->options.book,
                                 .request.group = sv->group,
                                 .done = on_found};
    lookup_start(&sv->lookup);
}

/* A handover would only disconnect the holder's own remote writers, which may never return. */
static bool has_client_that_follows(const struct served_volume *sv)
{
    list_for_each(n, &sv->admissions) {
        const struct export_client *c = admission_client(n);
        bool can_reconnect = c->is_local || c->asked.single || c->read_only;
        if (c->asked.relay ? !c->asked.watcher : can_reconnect)
            return true;
    }
    return false;
}

void served_review(struct served_volume *sv)
{
    status_measure(sv);
    admission_drop_removed(sv);
    machines_review(sv);
    locking_review(sv);

    sv->relay.may_offer = has_client_that_follows(sv);
    relay_update(&sv->relay);
    served_report(sv);
    look_for_members(sv);

    /* This front end may be cut off from the replicas. A client host must then try the others. */
    if (!volume_has_lease(sv->volume))
        drop_watchers(sv, false);

    if (!sv->service->stopping && writers_want_handover(sv)) {
        admission_drop_all(sv, NULL);
        served_yield(sv);
    }
}

/* ---- releasing ---- */

static void on_closed(void *user)
{
    struct served_volume *sv = user;
    sv->is_closed = true;
    served_close_unused_soon(sv->service);
    service_check_stopped(sv->service);
}

void served_close(struct served_volume *sv)
{
    struct service *s = sv->service;

    sv->is_closing = true;
    hash_remove(&s->by_group, sv->group);
    list_remove(&sv->link);
    list_push_back(&s->closing, &sv->link);
    lookup_end(&sv->lookup);

    admission_drop_all(sv, "the volume was released");
    served_report(sv);
    relay_close(&sv->relay);
    volume_close(sv->volume, on_closed, sv);
}

void served_free(struct served_volume *sv)
{
    list_remove(&sv->link);
    volume_free(sv->volume);
    free(sv);
}

bool served_is_wanted(const struct served_volume *sv)
{
    if (sv->is_kept || sv->n_clients > 0)
        return true;

    /* The requests of a client that has left would wait forever for a volume that was deleted. */
    bool has_requests = volume_export(sv->volume)->n_requests > 0;
    return has_requests && (sv->is_closing || !served_is_missing(sv));
}

static void release(struct served_volume *sv, const char *why)
{
    const struct export *session = volume_export(sv->volume);
    if (session->attached)
        log_info("volume %s: released, because %s", session->name, why);
    served_close(sv);
}

void served_yield(struct served_volume *sv)
{
    struct service *s = sv->service;
    sv->yielded_until_ns = io_now(s->reactor) + book_settings(s->options.book).lease_ms * NS_PER_MS;
    release(sv, "another front end has a client for it");
}

bool served_was_yielded(const struct service *s, uint64_t group)
{
    list_for_each(n, &s->closing) {
        const struct served_volume *sv = container_of(n, struct served_volume, link);
        if (sv->group == group && io_now(s->reactor) < sv->yielded_until_ns)
            return true;
    }
    return false;
}

/*
 * Returns true if a volume without clients should stay open for now. A command does not keep a
 * standby open, which would fence the holder after a mere pause.
 */
static bool lingers(const struct served_volume *sv, uint64_t now)
{
    if (volume_membership(sv->volume)->label.state == LABEL_DELETED)
        return false;

    /* Closing the volume would forget the debt of its limiter. */
    return now < sv->client_until_ns || limiter_has_debt(&sv->limiter) ||
           (now < sv->command_until_ns && !volume_holder(sv->volume));
}

void served_close_unused(struct service *s)
{
    uint64_t now = io_now(s->reactor);
    uint32_t n_idle = 0;

    /* Begin with the most recently used volume, so that the limit releases the oldest idle ones. */
    for (struct list *n = s->volumes.prev; n != &s->volumes;) {
        struct served_volume *sv = container_of(n, struct served_volume, link);
        n = n->prev;

        if (s->stopping || served_is_wanted(sv) || sv->n_commands > 0)
            continue;
        bool has_work = volume_has_own_work(sv->volume) || locking_is_releasing(sv);
        if (has_work && !served_is_missing(sv))
            continue;

        if (!lingers(sv, now) || ++n_idle > SERVICE_IDLE_VOLUMES_MAX)
            release(sv, "it has no client");
    }

    /* A yielded volume stays in this list until its time ends, because served_was_yielded() looks
     * for it here. */
    list_for_each_safe(n, &s->closing) {
        struct served_volume *sv = container_of(n, struct served_volume, link);
        bool is_unused = sv->is_closed && list_empty(&sv->admissions) && !served_is_wanted(sv);
        if (is_unused && relay_is_idle(&sv->relay) && now >= sv->yielded_until_ns)
            served_free(sv);
    }

    snapshots_close_unused(s);
}

void served_close_unused_soon(struct service *s)
{
    if (!s->closing_volumes && !s->close_timer.heap_index)
        timer_set(s->reactor, &s->close_timer, io_now(s->reactor));
}
