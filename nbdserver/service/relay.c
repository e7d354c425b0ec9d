/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Passes requests to the volume's holder: see relay.h. The rules C1 to C10 are in
 * docs/internals/failover.md.
 *
 * Invariants:
 * - Each request is in exactly one place: in the local session, on its client's relay connection,
 *   or in that client's queue.
 * - A client has one relay connection at a time, which presents its token and its latest ticket.
 * - Requests go to a session or a relay connection only if the client had not hung up after the
 *   admission there (C5). The barrier of any later writer therefore finds that connection.
 */
#include "nbdserver/service/relay.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/nbd.h"
#include "base/log/log.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "nbdserver/service/access.h"

/* The holder's barrier may wait for many writes. The holder itself gives up earlier than this. */
#define ADMISSION_NS (40 * NS_PER_S)
/* A relay connection that brings no reply for this long is replaced. The time doubles each time. */
#define STALL_NS (10 * NS_PER_S)
/* A storage host that reaches no majority for this long lets another front end try. */
#define CUT_OFF_NS (5 * NS_PER_S)
#define HANDOVER_LEASES UINT64_C(3) /* The time that a successor gets to take the volume. */

struct relay_client {
    struct list link; /* relay->clients */
    struct relay *relay;
    struct export_client *client; /* NULL if the client is gone. */
    struct list queue;            /* The requests that wait for a holder. */
    bool pumping, pump_again;
    /* The way to the local session. */
    uint64_t session; /* The session that has admitted the client, or 0. */
    uint32_t n_in_session;
    void (*done)(struct export_request *q); /* The callback of the requests in the session. */
    /* The way to another front end. */
    struct nbd_link to_holder;
    struct export_name name; /* What it asks the holder for. It is bound once it is admitted. */
    char name_text[EXPORT_NAME_MAX_BYTES];
    uint32_t refusal; /* The holder's final refusal, or 0. to_holder.problem has the reason. */
    uint64_t next_open_ns;
    uint64_t delivery_mark, progress_ns, stall_ns;
};

static void client_pump(struct relay_client *k);

static struct relay_client *client_of(struct list *link)
{
    return container_of(link, struct relay_client, link);
}

static struct export_request *request_of(struct list *link)
{
    return container_of(link, struct export_request, link);
}

/*
 * A remote client may have abandoned its connection without this host knowing it. Its writes are
 * therefore never repeated.
 */
static bool may_repeat(const struct relay_client *k)
{
    return k->client && (k->client->is_local || k->client->read_only);
}

/* C5: a client that has hung up may have written newer data elsewhere. It is dropped. */
static bool confirm_client(struct relay_client *k)
{
    if (k->client && !nbd_client_has_hung_up(k->client))
        return true;
    MARK_IF(!list_empty(&k->queue), "relay: the requests of a client that has hung up are dropped");
    if (k->client)
        nbd_client_drop(k->client, NULL);
    return false;
}

/* ---- the queue ---- */

static void enqueue(struct relay_client *k, struct export_request *q)
{
    q->scratch[0] = io_now(k->relay->reactor);
    list_push_back(&k->queue, &q->link);
}

static bool is_overdue(const struct relay *r, const struct export_request *q)
{
    uint64_t limit_ns = q->fail_after_ns ? q->fail_after_ns : r->fail_after_ns;
    return limit_ns != 0 &&
           io_now(r->reactor) - max_u64(q->scratch[0], r->watcher.awake_ns) >= limit_ns;
}

static void drop_unwanted(struct relay_client *k)
{
    list_for_each_safe(n, &k->queue) {
        struct export_request *q = request_of(n);
        if (q->abandoned || !k->client || k->relay->closing) {
            list_remove(n);
            export_complete(q, ESHUTDOWN);
        } else if (is_overdue(k->relay, q)) {
            MARK("relay: request overdue");
            list_remove(n);
            export_complete(q, EIO);
        }
    }
}

/* ---- the local session ---- */

static bool uses_session(const struct relay_client *k)
{
    return k->relay->own && k->session == k->relay->session;
}

static void on_session_done(struct export_request *q)
{
    struct relay_client *k = q->user;
    q->done = k->done;
    if (q->error == ESHUTDOWN && volume_is_fencing(k->relay->volume) && may_repeat(k)) {
        MARK("relay: a request of a lost session is repeated");
        k->session = 0;
        export_drop_read_data(q);
        enqueue(k, q);
    } else {
        q->done(q);
    }
    if (--k->n_in_session == 0 && !k->client)
        client_pump(k);
}

static void submit_to_session(struct relay_client *k, struct export_request *q)
{
    struct export *session = volume_export(k->relay->volume);
    k->n_in_session++;
    k->done = q->done;
    q->done = on_session_done;
    q->user = k;
    export_submit(session, q);
}

/* ---- the relay connection ---- */

static void client_connect(struct relay_client *k)
{
    struct relay *r = k->relay;
    const struct node *holder = &r->watcher.holder;
    uint64_t now = io_now(r->reactor);
    if (k->refusal || !watcher_is_up(&r->watcher) || now < k->next_open_ns)
        return;
    k->next_open_ns = now + watcher_retry_ns(&k->to_holder);
    export_name_format(&k->name, k->name_text);
    if (!nbd_link_open(&k->to_holder, holder->client_address, k->name_text) &&
        error_filter_admits(&r->log_filter, now, k->to_holder.problem))
        log_warning("volume %s: cannot connect to the holder %s: %s", r->export.name, holder->name,
                    k->to_holder.problem);
}

static void take_properties(struct relay *r, const struct nbd_link *l)
{
    r->export.size_bytes = l->size_bytes;
    r->export.sector_bytes = l->sector_bytes;
}

/* A client host reads no label, so only the holder can tell it about a rename. */
static void take_name(struct relay *r, const struct nbd_link *l)
{
    if (r->volume || !l->canonical_name[0])
        return;
    memcpy(r->canonical_name, l->canonical_name, sizeof r->canonical_name);
    r->export.canonical_name = r->canonical_name;
}

static void on_link_up(struct nbd_link *l)
{
    struct relay_client *k = l->user;
    take_properties(k->relay, l);
    take_name(k->relay, l);
    k->name.ticket = l->ticket;
    k->progress_ns = io_now(l->reactor);
    k->pumping = true;
    if (confirm_client(k))
        nbd_client_wake(k->client);
    k->pumping = false;
    client_pump(k);
}

/* The holder refuses with ERR_SHUTDOWN if it cannot decide. Every other refusal is its verdict. */
static bool is_verdict(const struct nbd_link *l)
{
    return l->refusal != 0 && l->refusal != NBD_REP_ERR_SHUTDOWN;
}

static void client_refused(struct relay_client *k, const struct nbd_link *l)
{
    k->refusal = l->refusal;
    k->to_holder.refusal_code = l->refusal_code;
    memmove(k->to_holder.problem, l->problem, sizeof l->problem);
    /* The refusal may be that of the watcher, which has no token. */
    if (l->refusal_code == NBD_REFUSAL_NOT_LISTED && k->name.has_token)
        TEXT_SET(k->to_holder.problem, ACCESS_ENDED);
    if (k->client && k->name.is_bound)
        nbd_client_drop(k->client, k->to_holder.problem);
    else if (k->client)
        nbd_client_wake(k->client);
}

static void on_link_closed(struct nbd_link *l)
{
    struct relay_client *k = l->user;
    k->pumping = true;
    if (is_verdict(l))
        client_refused(k, l);
    /* Only the newest connection of a +single client may write (C7). A new relay connection would
     * make this one newer than its own successor. */
    if (k->client && k->name.is_bound && k->name.single && !may_repeat(k))
        nbd_client_drop(k->client, "the connection to the volume's holder was lost");
    for (struct list *n; (n = list_pop_front(&l->sent));) {
        struct export_request *q = request_of(n);
        if (!export_op_writes(q->op)) {
            MARK("relay: a read is asked again");
            enqueue(k, q);
        } else if (may_repeat(k)) {
            MARK("relay: a write is repeated");
            enqueue(k, q);
        } else {
            MARK("relay: a write in doubt");
            export_complete(q, EXPORT_IN_DOUBT);
        }
    }
    k->pumping = false;
    client_pump(k);
}

static const struct nbd_link_handler link_handler = {.up = on_link_up, .closed = on_link_closed};

/* The network can drop one flow while the watcher's flow works. TCP would try for many minutes. */
static void replace_stalled_link(struct relay_client *k, uint64_t now)
{
    struct nbd_link *l = &k->to_holder;
    if (l->state != NBD_LINK_UP || !may_repeat(k))
        return;
    if (list_empty(&l->sent))
        k->stall_ns = STALL_NS;
    k->progress_ns = max_u64(k->progress_ns, l->conn->received_ns);
    if (list_empty(&l->sent) ||
        conn_is_delivering(l->conn, l->conn->queued_bytes, &k->delivery_mark)) {
        k->progress_ns = now;
    } else if (now - max_u64(k->progress_ns, k->relay->watcher.awake_ns) > k->stall_ns) {
        MARK("relay: a stalled connection is replaced");
        k->stall_ns *= 2;
        nbd_link_close(l);
    }
}

/*
 * A front end that serves a snapshot has no lease to lose, and answers pings even if it reaches no
 * replica. It then admits no client, so a new handshake of the watcher makes the search continue.
 */
static void recheck_snapshot_server(struct relay_client *k, uint64_t now)
{
    struct watcher *s = &k->relay->watcher;
    if (export_name_has_snapshot(&s->name) && watcher_is_up(s) &&
        k->to_holder.state == NBD_LINK_GO && now > k->next_open_ns + CUT_OFF_NS) {
        k->next_open_ns = now;
        nbd_link_close(&s->link);
    }
}

/* Ends the relay connection of a client that is gone, unless it has writes from before a DISC. */
static void end_link(struct nbd_link *l)
{
    list_for_each(n, &l->sent)
        if (!request_of(n)->abandoned)
            return;
    if (list_empty(&l->sent))
        nbd_link_finish(l);
    else
        nbd_link_close(l); /* The holder then drops the requests that have no slot. */
}

/* ---- clients ---- */

static void client_step(struct relay_client *k)
{
    struct relay *r = k->relay;
    struct nbd_link *l = &k->to_holder;
    drop_unwanted(k);
    if (r->closing || r->own)
        nbd_link_close(l);
    if (!k->client || r->closing) {
        end_link(l);
    } else if (l->state == NBD_LINK_UP) {
        while (!list_empty(&k->queue))
            nbd_link_send(l, request_of(list_pop_front(&k->queue)));
    } else if (l->state == NBD_LINK_CLOSED && !r->own) {
        client_connect(k);
    } else if (l->state == NBD_LINK_CLOSED && k->name.is_bound) {
        /* The owner has checked the connected clients by the label whenever the volume admits. */
        if (!uses_session(k) && volume_admits(r->volume) && confirm_client(k))
            k->session = r->session;
        while (uses_session(k) && !list_empty(&k->queue))
            submit_to_session(k, request_of(list_pop_front(&k->queue)));
    }
}

/* Answering a request may close the client's connection, which calls this function again. */
static void client_pump(struct relay_client *k)
{
    k->pump_again = true;
    if (k->pumping)
        return;
    k->pumping = true;
    while (k->pump_again) {
        k->pump_again = false;
        client_step(k);
    }
    k->pumping = false;
    if (k->client || k->n_in_session > 0 || k->to_holder.state != NBD_LINK_CLOSED)
        return;
    assert(list_empty(&k->queue));
    list_remove(&k->link);
    free(k);
}

/* A request that enters the session may finish the requests of other clients, which frees them. */
static void pump_all(struct relay *r)
{
    struct list rest;
    list_init(&rest);
    while (!list_empty(&r->clients))
        list_push_back(&rest, list_pop_front(&r->clients));
    for (struct list *n; (n = list_pop_front(&rest));) {
        list_push_back(&r->clients, n);
        client_pump(client_of(n));
    }
}

static struct relay_client *client_new(struct relay *r, struct export_client *client)
{
    struct relay_client *k = must_calloc(1, sizeof *k);
    k->name = client->asked;
    if (k->name.group != 0)
        k->name.volume[0] = '\0';
    k->name.relay = true;
    k->name.standby = r->volume;
    k->name.local = client->is_local;
    k->name.group = r->watcher.name.group;
    k->name.client = client->who;
    TEXT_SET(k->name.via, r->frontend_name);
    k->relay = r;
    k->client = client;
    k->stall_ns = STALL_NS;
    nbd_link_init(&k->to_holder, r->reactor, &link_handler, k);
    k->to_holder.tls = r->tls;
    k->to_holder.book = r->watcher.book;
    k->to_holder.only_asks = client->only_asks;
    k->to_holder.admission_ns = ADMISSION_NS;
    list_init(&k->queue);
    list_push_back(&r->clients, &k->link);
    client->data = k;
    return k;
}

/* qbd attach asks for the size several times a second, which must not cost a TLS handshake. */
static bool holder_has_admitted(const struct relay *r, const struct export_client *client)
{
    list_for_each(n, &r->clients) {
        const struct relay_client *k = client_of(n);
        if (k->client && k->client->binding == client->binding &&
            k->to_holder.state == NBD_LINK_UP && k->client->read_only == client->read_only)
            return client->binding && watcher_is_up(&r->watcher);
    }
    return false;
}

void relay_admit(struct relay *r, struct export_client *client, struct export_answer *ret)
{
    struct relay_client *k = client->data;
    if (r->own ||
        (!k && nbd_client_writes(client) && !nbd_earlier_writers_have_ended(client, &r->export)))
        return;
    bool needs_name = client->wants_name && !r->volume; /* No link reports a later rename. */
    if (!k && client->only_asks && !needs_name && holder_has_admitted(r, client)) {
        ret->verdict = EXPORT_ADMIT;
        return;
    }
    k = k ? k : client_new(r, client);
    const struct nbd_link *l = &k->to_holder;
    if (k->refusal) {
        export_answer_code(ret,
                           k->refusal == NBD_REP_ERR_UNKNOWN    ? EXPORT_UNKNOWN
                           : k->refusal == NBD_REP_ERR_TLS_REQD ? EXPORT_DENIED
                                                                : EXPORT_FORBIDDEN,
                           l->refusal_code, "%s", l->problem);
    } else if (l->state == NBD_LINK_UP && l->has_token) {
        k->name.is_bound = true;
        k->name.bound_token = client->token = l->token;
        client->read_only = l->read_only;
        ret->verdict = EXPORT_ADMIT;
    } else {
        client_pump(k);
    }
}

void relay_add_own(struct relay *r, struct export_client *client)
{
    assert(r->own && !client->data);
    struct relay_client *k = client_new(r, client);
    k->name.is_bound = true;
    k->name.bound_token = client->token;
    k->session = r->session;
}

void relay_leave(struct export_client *client)
{
    struct relay_client *k = client->data;
    if (!k)
        return;
    k->client = NULL;
    client->data = NULL;
    client_pump(k);
}

bool relay_keeps(const struct export_client *client)
{
    return client->data && may_repeat(client->data);
}

/* ---- the export ---- */

static void relay_submit(struct export *x, struct export_request *q)
{
    struct relay_client *k = q->client->data;
    if (uses_session(k)) {
        submit_to_session(k, q);
    } else if (q->op == EXPORT_FLUSH) {
        /* A flush covers the answered writes, which are chosen and therefore durable. */
        export_complete(q, 0);
    } else {
        enqueue(k, q);
        client_pump(k);
    }
}

static void relay_client_gone(struct export *x, struct export_client *client)
{
    relay_leave(client);
}

/* ---- the holder ---- */

static void on_holder_lost(struct watcher *s)
{
    list_for_each(n, &container_of(s, struct relay, watcher)->clients)
        nbd_link_close(&client_of(n)->to_holder);
}

static void on_watcher_change(struct watcher *s)
{
    struct relay *r = container_of(s, struct relay, watcher);
    if (r->closing)
        return;
    if (watcher_is_up(s))
        take_properties(r, &s->link);
    /* The watcher of a client host has the same identity as all its clients. */
    if (!r->volume && is_verdict(&s->link))
        list_for_each_safe(n, &r->clients)
            if (client_of(n)->to_holder.state == NBD_LINK_CLOSED)
                client_refused(client_of(n), &s->link);
    relay_update(r);
    r->on_state(r->user, r);
}

/*
 * W23: the lease of the lead group would keep all other front ends from a part that only they can
 * reach. After the handover, the watcher goes on searching. That keeps the volume open at the
 * successor, and keeps this front end from asking for it again (C8).
 */
static void offer_if_cut_off(struct relay *r)
{
    struct watcher *s = &r->watcher;
    uint64_t until_ns =
        io_now(r->reactor) + HANDOVER_LEASES * book_settings(r->book).lease_ms * NS_PER_MS;
    uint32_t offered = (uint32_t)s->name.offer;
    if (r->lacked_part != 0 && volume_reaches_part(r->volume, r->lacked_part))
        r->lacked_part = 0;
    if (watcher_is_up(s)) /* The successor may hand the volume over too. */
        volume_defer_start(r->volume, r->lacked_part != 0 ? until_ns : 0);
    bool may_offer = r->own && r->may_offer && r->lacked_part == 0 && volume_has_lease(r->volume);
    uint32_t part = may_offer ? volume_find_cut_off_part(r->volume, CUT_OFF_NS) : 0;
    if (part == 0 || !watcher_take_acceptance(s, until_ns)) {
        watcher_set_offer(s, part);
        return;
    }
    MARK("relay: a holder that is cut off from a part hands the volume over");
    log_warning("volume %s: this front end reaches no majority of part %u, and %s does; handing "
                "the volume over. Check the network of this host",
                r->export.name, offered, s->holder.name);
    r->lacked_part = offered;
    volume_defer_start(r->volume, until_ns);
    volume_end_session(r->volume);
}

/*
 * C11: returns true if the holder keeps its lease, but this standby cannot reach it. The standby
 * then searches. Another front end asks the holder in its place, and an idle holder yields.
 */
static bool is_shut_out(struct relay *r, uint64_t now)
{
    const struct watcher *s = &r->watcher;
    uint64_t lease_ns = NS_PER_MS * book_settings(r->book).lease_ms;
    /* A query without a majority outlasts a lease, so the holder is then unknown for a moment. */
    if (volume_holder(r->volume))
        r->held_at_ns = now;
    if (r->own || now - r->held_at_ns >= lease_ns || list_empty(&r->clients) || watcher_is_up(s) ||
        is_verdict(&s->link))
        r->shut_out_since_ns = 0;
    else if (r->shut_out_since_ns == 0 && s->is_unreachable)
        r->shut_out_since_ns = now;
    /* The lease of a dead holder ends earlier, so a failover involves no further front end. */
    return r->shut_out_since_ns != 0 && now - r->shut_out_since_ns >= 2 * lease_ns;
}

/*
 * An attachment cannot use another front end by itself. If this host is cut off from the replicas,
 * a front end that it still reaches may not be.
 */
static void search_if_cut_off(struct relay *r)
{
    uint64_t now = io_now(r->reactor);
    bool has_attachment = false;
    list_for_each(n, &r->clients)
        has_attachment |= client_of(n)->client && client_of(n)->client->binding;
    if (!has_attachment || volume_has_lease(r->volume) || volume_holder(r->volume) ||
        volume_reaches_majority(r->volume))
        r->cut_off_since_ns = 0;
    else if (r->cut_off_since_ns == 0)
        r->cut_off_since_ns = now;
    offer_if_cut_off(r);
    bool lacks_lead = r->cut_off_since_ns != 0 && now - r->cut_off_since_ns >= CUT_OFF_NS;
    watcher_set_searching(&r->watcher, is_shut_out(r, now) || lacks_lead || r->lacked_part != 0 ||
                                           r->watcher.name.offer != 0);
    if (r->own && !watcher_searches(&r->watcher)) {
        watcher_stop(&r->watcher);
    } else if (r->own && watcher_is_up(&r->watcher)) {
        MARK("relay: a holder that is cut off finds its successor");
        volume_end_session(r->volume);
    }
}

static void watch_holder(struct relay *r)
{
    bool has_local_writer = false;
    watcher_poll(&r->watcher, r->is_wanted);
    list_for_each(n, &r->clients) {
        struct relay_client *k = client_of(n);
        replace_stalled_link(k, io_now(r->reactor));
        recheck_snapshot_server(k, io_now(r->reactor));
        has_local_writer |= k->name.is_bound && may_repeat(k) && nbd_client_writes(k->client);
    }
    if (r->volume)
        watcher_set_candidate(&r->watcher, has_local_writer && volume_reaches_majority(r->volume));
}

static void describe(struct relay *r)
{
    struct export *x = &r->export;
    const char *holder = r->watcher.holder.name;
    const char *problem = r->watcher.link.problem[0] ? r->watcher.link.problem : "no answer yet";
    if (r->shut_out_since_ns != 0 && watcher_searches(&r->watcher) && volume_holder(r->volume))
        snprintf(x->state, sizeof x->state,
                 "volume %s is held by %s, which is unreachable: check the network, or stop the "
                 "volume's clients there",
                 x->name, volume_holder(r->volume));
    else if (r->volume &&
             (!holder[0] || (watcher_searches(&r->watcher) && !watcher_is_up(&r->watcher))))
        memcpy(x->state, x->session->state, sizeof x->state);
    else if (x->attached)
        snprintf(x->state, sizeof x->state, "volume %s is served through %s", x->name, holder);
    else if (r->volume)
        snprintf(x->state, sizeof x->state, "volume %s is held by %s, which is unreachable: %s",
                 x->name, holder, problem);
    else
        snprintf(x->state, sizeof x->state, "no storage host serves it: %s; see qbd status",
                 problem);
}

static void follow_session(struct relay *r)
{
    struct export *x = &r->export;
    const struct export *session = x->session;
    x->refused = session->refused && !r->own && r->shut_out_since_ns == 0 &&
                 (!r->watcher.holder.name[0] || is_verdict(&r->watcher.link));
    x->read_only = r->own && session->read_only; /* Otherwise the holder decides. */
    if (r->own)
        x->attached = session->attached;
    /* Before it has served, the session knows only the size in its hint. */
    if (r->own || x->size_bytes == 0)
        x->size_bytes = session->size_bytes;
    if (r->own)
        x->sector_bytes = session->sector_bytes;
}

void relay_update(struct relay *r)
{
    struct export *x = &r->export;
    bool was_attached = x->attached, was_refused = x->refused, was_own = r->own;
    if (r->closing)
        return;
    if (r->volume && volume_admits(r->volume) && !r->own) {
        MARK("relay: this front end has become the holder");
        r->own = true;
        r->lacked_part = 0;
        for (r->session = 0; r->session == 0;)
            io_random(r->reactor, &r->session, sizeof r->session);
        watcher_stop(&r->watcher);
    }
    if (r->volume)
        search_if_cut_off(r);
    bool watches = !r->own || watcher_searches(&r->watcher);
    if (watches)
        watch_holder(r);
    x->attached = watcher_is_up(&r->watcher);
    x->stands_by = !r->own;
    if (r->volume)
        follow_session(r);
    describe(r);
    /* The state can change in more ways than `attached` shows, so keep polling. */
    if (watches || !x->attached)
        timer_set(r->reactor, &r->timer, io_now(r->reactor) + WATCHER_POLL_NS);
    if (x->attached != was_attached || x->refused != was_refused || r->own != was_own)
        r->on_state(r->user, r);
    pump_all(r);
}

static void on_timer(struct timer *t)
{
    relay_update(container_of(t, struct relay, timer));
}

void relay_open(struct relay *r, const struct export_name *what, const char *name)
{
    r->export =
        (struct export){.name = name, .submit = relay_submit, .client_gone = relay_client_gone};
    if (r->volume) {
        r->export.session = volume_export(r->volume);
        r->export.description = r->export.session->description;
        r->export.sector_bytes = r->export.session->sector_bytes;
    }
    r->watcher = (struct watcher){
        .book = r->book,
        .volume = r->volume,
        .name = {.relay = true,
                 .standby = r->volume,
                 .group = what->group,
                 .snapshot_id = what->snapshot_id},
        .volume_name = name,
        .on_change = on_watcher_change,
        .on_lost = on_holder_lost,
    };
    TEXT_SET(r->watcher.name.via, r->frontend_name);
    watcher_init(&r->watcher, r->reactor, r->tls);
    r->timer.fn = on_timer;
    list_init(&r->clients);
    relay_update(r);
}

void relay_set_wanted(struct relay *r, bool is_wanted)
{
    if (is_wanted && !r->is_wanted && !r->closing)
        timer_set(r->reactor, &r->timer, io_now(r->reactor));
    r->is_wanted = is_wanted;
}

bool relay_holder_stays(const struct relay *r)
{
    return !r->watcher.holder.name[0] || watcher_is_up(&r->watcher) || r->watcher.is_unreachable;
}

void relay_fenced(struct relay *r)
{
    r->own = false;
    relay_update(r);
}

void relay_close(struct relay *r)
{
    r->closing = true;
    r->export.attached = false;
    timer_cancel(r->reactor, &r->timer);
    watcher_stop(&r->watcher);
    pump_all(r);
}

bool relay_is_idle(const struct relay *r)
{
    return r->closing && r->watcher.link.state == NBD_LINK_CLOSED && list_empty(&r->clients);
}
