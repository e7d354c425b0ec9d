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
#include "nbdserver/nbd/conn.h"
#include "nbdserver/service/access.h"

/* The holder's barrier may wait for many writes. The holder itself gives up earlier than this. */
#define ADMISSION_NS (40 * NS_PER_S)
/* A relay connection that brings no reply for this long is replaced. The time doubles each time. */
#define STALL_NS (10 * NS_PER_S)
/* A storage host that reaches no majority for this long lets another front end try. */
#define CUT_OFF_NS (5 * NS_PER_S)
#define HANDOVER_LEASES UINT64_C(3) /* The time that a successor gets to take the volume. */
#define PING_NS NS_PER_S
/* A second refusal within this time comes from the same cause as the first (B5). */
#define DOUBT_NS (60 * NS_PER_S)

struct relay_client {
    struct list link; /* relay->clients */
    struct relay *relay;
    struct export_client *client; /* NULL if the client is gone. */
    struct list queue;            /* The requests that wait for a holder. */
    bool pumping, pump_again;     /* See client_pump(). */
    /* For requests to the local session. */
    uint64_t session; /* The session that has admitted the client, or 0. */
    uint32_t n_in_session;
    void (*done)(struct export_request *request); /* The callback of the requests in the session. */
    /* For requests to another front end. */
    struct nbd_link to_holder;
    struct export_name name; /* The name that it sends to the holder. Admission sets is_bound. */
    char name_text[EXPORT_NAME_MAX_BYTES];
    uint32_t refusal;    /* The holder's final refusal, or 0. to_holder.problem has the reason. */
    bool withholds_disc; /* The client is gone, but may return and needs its lock then. */
    uint64_t opened_ns, next_open_ns;
    uint64_t delivery_mark, progress_ns, stall_ns;
    /* It tells the holder that a remote writer still answers. */
    struct export_request ping;
    bool is_pinging;
    uint64_t pinged_ns; /* When the link came up, or the last ping was answered. */
};

static void client_pump(struct relay_client *rc);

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
static bool may_repeat(const struct relay_client *rc)
{
    return rc->client && (rc->client->is_local || rc->client->read_only);
}

/* Returns false and drops the client if it has hung up, because it may have written newer data
 * elsewhere (C5). */
static bool confirm_client(struct relay_client *rc)
{
    if (rc->client && !nbd_client_has_hung_up(rc->client))
        return true;

    MARK_IF(!list_empty(&rc->queue),
            "relay: the requests of a client that has hung up are dropped");
    if (rc->client)
        nbd_client_drop(rc->client, NULL);
    return false;
}

/* ---- the queue ---- */

static void enqueue(struct relay_client *rc, struct export_request *request)
{
    request->scratch[0] = io_now(rc->relay->reactor); /* For is_overdue(). */
    list_push_back(&rc->queue, &request->link);
}

/* Time in which this process was suspended does not count as waiting. */
static bool is_overdue(const struct relay *r, const struct export_request *request)
{
    uint64_t limit_ns = request->fail_after_ns ? request->fail_after_ns : r->fail_after_ns;
    return limit_ns != 0 &&
           io_now(r->reactor) - max_u64(request->scratch[0], r->watcher.awake_ns) >= limit_ns;
}

/* Fails the queued requests that need no answer any more, and those that have waited too long. */
static void drop_unwanted(struct relay_client *rc)
{
    list_for_each_safe(n, &rc->queue) {
        struct export_request *request = request_of(n);
        if (request->abandoned || !rc->client || rc->relay->closing) {
            list_remove(n);
            export_complete(request, ESHUTDOWN);
        } else if (is_overdue(rc->relay, request)) {
            MARK("relay: request overdue");
            list_remove(n);
            export_complete(request, EIO);
        }
    }
}

/* ---- the local session ---- */

static bool uses_session(const struct relay_client *rc)
{
    return rc->relay->own && rc->session == rc->relay->session;
}

static void on_session_done(struct export_request *request)
{
    struct relay_client *rc = request->user;
    request->done = rc->done;

    /* If the session was lost, the request waits for the next holder. */
    if (request->error == ESHUTDOWN && volume_is_fencing(rc->relay->volume) && may_repeat(rc)) {
        MARK("relay: a request of a lost session is repeated");
        rc->session = 0;
        export_drop_read_data(request);
        enqueue(rc, request);
    } else {
        request->done(request);
    }

    /* The last request of a client that is gone frees its struct. */
    if (--rc->n_in_session == 0 && !rc->client)
        client_pump(rc);
}

static void submit_to_session(struct relay_client *rc, struct export_request *request)
{
    struct export *session = volume_export(rc->relay->volume);
    rc->n_in_session++;
    rc->done = request->done;
    request->done = on_session_done;
    request->user = rc;
    export_submit(session, request);
}

/* ---- the relay connection ---- */

/* Opens the client's relay connection, if the holder is known and the next attempt is due. */
static void client_connect(struct relay_client *rc)
{
    struct relay *r = rc->relay;
    const struct node *holder = &r->watcher.holder;
    uint64_t now = io_now(r->reactor);
    if (rc->refusal || !watcher_is_up(&r->watcher) || now < rc->next_open_ns)
        return;

    rc->opened_ns = now;
    rc->next_open_ns = now + watcher_retry_ns(&rc->to_holder);

    /* A holder of version 0.4 refuses this option. */
    bool has_level = book_settings(r->book).level >= WRITER_LOCK_LEVEL;
    rc->name.has_written = has_level && rc->client->has_sent_write && !rc->name.has_token;
    export_name_format(&rc->name, rc->name_text);
    if (!nbd_link_open(&rc->to_holder, holder->client_address, rc->name_text) &&
        error_filter_admits(&r->log_filter, now, rc->to_holder.problem))
        log_warning("volume %s: cannot connect to the holder %s: %s", r->export.name, holder->name,
                    rc->to_holder.problem);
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
    struct relay_client *rc = l->user;
    take_properties(rc->relay, l);
    take_name(rc->relay, l);
    rc->name.ticket = l->ticket;
    rc->progress_ns = rc->pinged_ns = io_now(l->reactor);

    /* C5: check the client only now, after its admission. Dropping it calls client_pump(), which
     * must not free `rc` yet. */
    rc->pumping = true;
    if (confirm_client(rc))
        nbd_client_wake(rc->client);
    rc->pumping = false;

    client_pump(rc);
}

/* The holder refuses with ERR_SHUTDOWN if it cannot decide. Every other refusal is its verdict. */
static bool is_verdict(const struct nbd_link *l)
{
    return l->refusal != 0 && l->refusal != NBD_REP_ERR_SHUTDOWN;
}

/* Records the holder's refusal. An admitted client is dropped, and a waiting client is woken. */
static void client_refused(struct relay_client *rc, const struct nbd_link *l)
{
    rc->refusal = l->refusal;
    rc->to_holder.refusal_code = l->refusal_code;
    memmove(rc->to_holder.problem, l->problem, sizeof l->problem);

    /* The refusal may be that of the watcher, which has no token. */
    if (l->refusal_code == NBD_REFUSAL_NOT_LISTED && rc->name.has_token)
        TEXT_SET(rc->to_holder.problem, ACCESS_ENDED);

    if (rc->client && l->refusal_code == NBD_REFUSAL_OTHER_MACHINE)
        nbd_client_raise_standing(rc->client, BOOT_IS_COPY);

    if (rc->client && rc->name.is_bound)
        nbd_client_drop(rc->client, rc->to_holder.problem);
    else if (rc->client)
        nbd_client_wake(rc->client);
}

/*
 * B5: this boot writes from another address. That may be this machine, whose older connections have
 * kept their address. It closes them, and takes only the next such refusal for proof of a copy.
 */
static void doubt_refusal(struct relay_client *rc)
{
    struct relay *r = rc->relay;
    uint64_t now = io_now(r->reactor);
    bool has_reopened = r->reopened_ns != 0 && now - r->reopened_ns < DOUBT_NS;
    if (has_reopened && rc->opened_ns > r->reopened_ns) {
        rc->to_holder.refusal_code = NBD_REFUSAL_OTHER_MACHINE;
        return;
    }

    MARK("relay: a machine closes its connections from another address");
    rc->to_holder.refusal = 0;
    r->reopened_ns = now;
    nbd_link_close(&r->watcher.link);
    list_for_each(n, &r->clients)
        if (client_of(n)->name.local)
            nbd_link_close(&client_of(n)->to_holder);
}

/* Queues the unanswered requests again, except for the writes that must not be repeated. */
static void on_link_closed(struct nbd_link *l)
{
    struct relay_client *rc = l->user;

    /* The calls below may end the client, and client_pump() must not free `rc` meanwhile. */
    rc->pumping = true;

    if (rc->is_pinging)
        list_remove(&rc->ping.link);
    rc->is_pinging = false;

    if (is_verdict(l) && l->refusal_code == NBD_REFUSAL_OTHER_ADDRESS)
        doubt_refusal(rc);
    if (is_verdict(l))
        client_refused(rc, l);

    /* Only the newest connection of a +single client may write (C7). A new relay connection would
     * make this one newer than its own successor. */
    bool is_admitted_single = rc->client && rc->name.is_bound && rc->name.single;
    if (is_admitted_single && !may_repeat(rc))
        nbd_client_drop(rc->client, "the connection to the volume's holder was lost");

    for (struct list *n; (n = list_pop_front(&l->sent));) {
        struct export_request *request = request_of(n);
        if (!export_op_writes(request->op)) {
            MARK("relay: a read is asked again");
            enqueue(rc, request);
        } else if (may_repeat(rc)) {
            MARK("relay: a write is repeated");
            enqueue(rc, request);
        } else {
            MARK("relay: a write in doubt");
            export_complete(request, EXPORT_IN_DOUBT);
        }
    }

    rc->pumping = false;
    client_pump(rc);
}

static const struct nbd_link_handler link_handler = {.up = on_link_up, .closed = on_link_closed};

/* The network can drop one flow while the watcher's flow works. TCP would try for many minutes. */
static void replace_stalled_link(struct relay_client *rc, uint64_t now)
{
    struct nbd_link *l = &rc->to_holder;
    if (l->state != NBD_LINK_UP || !may_repeat(rc))
        return;

    if (list_empty(&l->sent))
        rc->stall_ns = STALL_NS;

    rc->progress_ns = max_u64(rc->progress_ns, l->conn->received_ns);
    if (list_empty(&l->sent) ||
        conn_is_delivering(l->conn, l->conn->queued_bytes, &rc->delivery_mark)) {
        rc->progress_ns = now;
    } else if (now - max_u64(rc->progress_ns, rc->relay->watcher.awake_ns) > rc->stall_ns) {
        MARK("relay: a stalled connection is replaced");
        rc->stall_ns *= 2;
        nbd_link_close(l);
    }
}

static void on_ping(struct export_request *ping)
{
    struct relay_client *rc = container_of(ping, struct relay_client, ping);
    rc->is_pinging = false;
    rc->pinged_ns = io_now(rc->relay->reactor);
}

/* B2: the holder cannot probe the client of a standby, so each ping stands for a new answer. */
static void ping_for_remote_writer(struct relay_client *rc, uint64_t now)
{
    const struct export_client *c = rc->client;
    bool is_remote_writer = c && !c->is_local && c->claim.writer.id != 0 && nbd_client_writes(c);
    bool is_due = !rc->is_pinging && now >= rc->pinged_ns + PING_NS;
    if (!is_remote_writer || !is_due || rc->to_holder.state != NBD_LINK_UP)
        return;
    if (nbd_client_probe(c).alive_ns <= rc->pinged_ns)
        return;

    rc->ping = (struct export_request){.op = EXPORT_FLUSH, .done = on_ping};
    rc->is_pinging = true;
    nbd_link_send(&rc->to_holder, &rc->ping);
}

/*
 * A front end that serves a snapshot has no lease to lose, and answers pings even if it reaches no
 * replica. It then admits no client, so a new handshake of the watcher makes the search continue.
 */
static void recheck_snapshot_server(struct relay_client *rc, uint64_t now)
{
    struct watcher *watcher = &rc->relay->watcher;
    bool is_watching_snapshot = export_name_has_snapshot(&watcher->name) && watcher_is_up(watcher);
    bool is_admission_late =
        rc->to_holder.state == NBD_LINK_GO && now > rc->next_open_ns + CUT_OFF_NS;

    if (is_watching_snapshot && is_admission_late) {
        rc->next_open_ns = now;
        nbd_link_close(&watcher->link);
    }
}

/* Ends the relay connection of a client that is gone, unless it has writes from before a DISC. */
static void end_link(struct relay_client *rc)
{
    struct nbd_link *l = &rc->to_holder;
    bool has_requests = false;
    list_for_each(n, &l->sent) {
        if (request_of(n) == &rc->ping)
            continue;
        if (!request_of(n)->abandoned)
            return;
        has_requests = true;
    }

    if (!has_requests && !rc->withholds_disc)
        nbd_link_finish(l);
    else
        nbd_link_close(l); /* The holder then drops the requests that have no slot. */
}

/* ---- clients ---- */

/* Moves the client's queued requests towards the holder, as far as that is possible now. */
static void client_step(struct relay_client *rc)
{
    struct relay *r = rc->relay;
    struct nbd_link *l = &rc->to_holder;

    drop_unwanted(rc);
    if (r->closing || r->own)
        nbd_link_close(l);

    if (!rc->client || r->closing) {
        end_link(rc);
    } else if (l->state == NBD_LINK_UP) {
        while (!list_empty(&rc->queue))
            nbd_link_send(l, request_of(list_pop_front(&rc->queue)));
    } else if (l->state == NBD_LINK_CLOSED && !r->own) {
        client_connect(rc);
    } else if (l->state == NBD_LINK_CLOSED && rc->name.is_bound) {
        /* This front end holds the volume. While the volume admits clients, the owner of the relay
         * has already checked this client by the label. */
        if (!uses_session(rc) && volume_admits(r->volume) && confirm_client(rc))
            rc->session = r->session;
        while (uses_session(rc) && !list_empty(&rc->queue))
            submit_to_session(rc, request_of(list_pop_front(&rc->queue)));
    }
}

/*
 * Runs client_step() until nothing changes, and frees a client that is gone and has no work left.
 * Answering a request may close the client's connection, which calls this function again. That
 * inner call only asks for another step.
 */
static void client_pump(struct relay_client *rc)
{
    rc->pump_again = true;
    if (rc->pumping)
        return;

    rc->pumping = true;
    while (rc->pump_again) {
        rc->pump_again = false;
        client_step(rc);
    }
    rc->pumping = false;

    if (rc->client || rc->n_in_session > 0 || rc->to_holder.state != NBD_LINK_CLOSED)
        return;

    assert(list_empty(&rc->queue));
    list_remove(&rc->link);
    free(rc);
}

/* A request that enters the session may finish the requests of other clients, which frees them. The
 * clients therefore pass through a second list, from which a freed client removes itself. */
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
    struct relay_client *rc = must_calloc(1, sizeof *rc);

    /* The export name tells the holder who the client is. It has the volume's name only if the
     * client has selected the volume by name. */
    rc->name = client->asked;
    if (rc->name.group != 0)
        rc->name.volume[0] = '\0';
    rc->name.relay = true;
    rc->name.standby = r->volume;
    rc->name.local = client->is_local;
    rc->name.group = r->watcher.name.group;
    rc->name.client = client->who;
    TEXT_SET(rc->name.via, r->frontend_name);

    rc->relay = r;
    rc->client = client;
    rc->stall_ns = STALL_NS;

    nbd_link_init(&rc->to_holder, r->reactor, &link_handler, rc);
    rc->to_holder.tls = r->tls;
    rc->to_holder.book = r->watcher.book;
    rc->to_holder.boot = r->boot;
    rc->to_holder.standing = client->binding ? &client->binding->standing : NULL;
    rc->to_holder.only_asks = client->only_asks;
    rc->to_holder.admission_ns = ADMISSION_NS;

    list_init(&rc->queue);
    list_push_back(&r->clients, &rc->link);
    client->data = rc;
    return rc;
}

/*
 * Returns true if the holder has admitted another client of the same socket with the same access.
 * qbd attach asks for the size several times a second, which must not cost a TLS handshake.
 */
static bool holder_has_admitted(const struct relay *r, const struct export_client *client)
{
    list_for_each(n, &r->clients) {
        const struct relay_client *rc = client_of(n);
        bool is_alike = rc->client && rc->client->binding == client->binding &&
                        rc->client->read_only == client->read_only;
        if (is_alike && rc->to_holder.state == NBD_LINK_UP)
            return client->binding && watcher_is_up(&r->watcher);
    }
    return false;
}

void relay_admit(struct relay *r, struct export_client *client, struct export_answer *ret)
{
    struct relay_client *rc = client->data;
    if (r->own)
        return;

    /* The holder cannot see which clients of this front end have hung up, so a new writer waits for
     * those here. */
    if (!rc && nbd_client_writes(client) && !nbd_earlier_writers_have_ended(client, &r->export))
        return;

    bool needs_name = client->wants_name && !r->volume; /* No link reports a later rename. */
    bool may_skip_holder = !rc && client->only_asks && !needs_name;
    if (may_skip_holder && holder_has_admitted(r, client)) {
        ret->verdict = EXPORT_ADMIT;
        return;
    }

    rc = rc ? rc : client_new(r, client);
    const struct nbd_link *l = &rc->to_holder;

    if (rc->refusal) {
        export_answer_code(ret,
                           rc->refusal == NBD_REP_ERR_UNKNOWN    ? EXPORT_UNKNOWN
                           : rc->refusal == NBD_REP_ERR_TLS_REQD ? EXPORT_DENIED
                                                                 : EXPORT_FORBIDDEN,
                           l->refusal_code, "%s", l->problem);
    } else if (l->state == NBD_LINK_UP && l->has_token) {
        rc->name.is_bound = true;
        rc->name.bound_token = client->token = l->token;
        rc->name.lock_serial = client->claim.serial = l->lock_serial;
        client->read_only = l->read_only;
        rc->name.read_only |= l->read_only && !rc->name.has_token;
        ret->verdict = EXPORT_ADMIT;
    } else {
        client_pump(rc);
    }
}

void relay_add_own(struct relay *r, struct export_client *client)
{
    assert(r->own && !client->data);
    struct relay_client *rc = client_new(r, client);
    rc->name.is_bound = true;
    rc->name.bound_token = client->token;
    rc->name.lock_serial = client->claim.serial;
    rc->session = r->session;
}

void relay_leave(struct export_client *client)
{
    struct relay_client *rc = client->data;
    if (!rc)
        return;

    /* L5: a DISC would make the holder release the writer's lock. */
    rc->withholds_disc =
        client->claim.writer.id != 0 && nbd_client_writes(client) && !client->has_left;
    rc->to_holder.standing = NULL;
    rc->client = NULL;
    client->data = NULL;
    client_pump(rc);
}

bool relay_keeps(const struct export_client *client)
{
    return client->data && may_repeat(client->data);
}

/* ---- the export ---- */

static void relay_submit(struct export *x, struct export_request *request)
{
    struct relay_client *rc = request->client->data;
    if (uses_session(rc)) {
        submit_to_session(rc, request);
    } else if (request->op == EXPORT_FLUSH) {
        /* A flush covers the answered writes, which are chosen and therefore durable. */
        export_complete(request, 0);
    } else {
        enqueue(rc, request);
        client_pump(rc);
    }
}

static void relay_client_gone(struct export *x, struct export_client *client)
{
    relay_leave(client);
}

/* ---- the holder ---- */

static void on_holder_lost(struct watcher *watcher)
{
    list_for_each(n, &container_of(watcher, struct relay, watcher)->clients)
        nbd_link_close(&client_of(n)->to_holder);
}

static void on_watcher_change(struct watcher *watcher)
{
    struct relay *r = container_of(watcher, struct relay, watcher);
    if (r->closing)
        return;

    if (watcher_is_up(watcher))
        take_properties(r, &watcher->link);

    /* The watcher of a client host has the same identity as all its clients, so its refusal applies
     * to them too. */
    if (!r->volume && is_verdict(&watcher->link))
        list_for_each_safe(n, &r->clients)
            if (client_of(n)->to_holder.state == NBD_LINK_CLOSED)
                client_refused(client_of(n), &watcher->link);

    relay_update(r);
    r->on_state(r->user, r);
}

/*
 * Offers the volume to other front ends while this holder cannot reach one of its parts (W23). The
 * lease of the lead group would otherwise keep them from a part that only they can reach. After the
 * handover, the watcher continues to search. That keeps the volume open at the successor, and keeps
 * this front end from asking for it again (C8).
 */
static void offer_if_cut_off(struct relay *r)
{
    struct watcher *watcher = &r->watcher;
    uint64_t until_ns =
        io_now(r->reactor) + HANDOVER_LEASES * book_settings(r->book).lease_ms * NS_PER_MS;
    uint32_t offered = (uint32_t)watcher->name.offer;

    if (r->lacked_part != 0 && volume_reaches_part(r->volume, r->lacked_part))
        r->lacked_part = 0;
    if (watcher_is_up(watcher)) /* The successor may hand the volume over too. */
        volume_defer_start(r->volume, r->lacked_part != 0 ? until_ns : 0);

    bool may_offer = r->own && r->may_offer && r->lacked_part == 0 && volume_has_lease(r->volume);
    uint32_t part = may_offer ? volume_find_cut_off_part(r->volume, CUT_OFF_NS) : 0;
    if (part == 0 || !watcher_take_acceptance(watcher, until_ns)) {
        watcher_set_offer(watcher, part);
        return;
    }

    /* A front end has accepted the offer. */
    MARK("relay: a holder that is cut off from a part hands the volume over");
    log_warning("volume %s: this front end reaches no majority of part %u, and %s does; handing "
                "the volume over. Check the network of this host",
                r->export.name, offered, watcher->holder.name);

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
    const struct watcher *watcher = &r->watcher;
    uint64_t lease_ns = NS_PER_MS * book_settings(r->book).lease_ms;

    /* A query without a majority outlasts a lease, so the holder is then unknown for a moment. */
    if (volume_holder(r->volume))
        r->held_at_ns = now;

    bool is_held_elsewhere = !r->own && now - r->held_at_ns < lease_ns;
    bool holder_answers = watcher_is_up(watcher) || is_verdict(&watcher->link);
    if (!is_held_elsewhere || list_empty(&r->clients) || holder_answers)
        r->shut_out_since_ns = 0;
    else if (r->shut_out_since_ns == 0 && watcher->is_unreachable)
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

    bool is_cut_off = has_attachment && !volume_has_lease(r->volume) && !volume_holder(r->volume) &&
                      !volume_reaches_majority(r->volume);
    if (!is_cut_off)
        r->cut_off_since_ns = 0;
    else if (r->cut_off_since_ns == 0)
        r->cut_off_since_ns = now;

    offer_if_cut_off(r);

    bool lacks_lead = r->cut_off_since_ns != 0 && now - r->cut_off_since_ns >= CUT_OFF_NS;
    bool lacks_part = r->lacked_part != 0 || r->watcher.name.offer != 0;
    watcher_set_searching(&r->watcher, is_shut_out(r, now) || lacks_lead || lacks_part);

    /* A holder needs its watcher only to search. If another front end admits that watcher, it
     * serves the volume, so this session has been replaced. */
    if (r->own && !watcher_searches(&r->watcher)) {
        watcher_stop(&r->watcher);
    } else if (r->own && watcher_is_up(&r->watcher)) {
        MARK("relay: a holder that is cut off finds its successor");
        volume_end_session(r->volume);
    }
}

/* The periodic checks of the holder and of the relay connections. */
static void watch_holder(struct relay *r)
{
    bool has_local_writer = false;
    watcher_poll(&r->watcher, r->is_wanted);

    list_for_each(n, &r->clients) {
        struct relay_client *rc = client_of(n);
        replace_stalled_link(rc, io_now(r->reactor));
        recheck_snapshot_server(rc, io_now(r->reactor));
        ping_for_remote_writer(rc, io_now(r->reactor));
        has_local_writer |= rc->name.is_bound && may_repeat(rc) && nbd_client_writes(rc->client);
    }

    /* C8: the holder follows the writer, if the writer's standby could serve the volume. */
    if (r->volume)
        watcher_set_candidate(&r->watcher, has_local_writer && volume_reaches_majority(r->volume));
}

/* Writes the sentence that tells waiting clients and operators how the volume is served. */
static void update_state_text(struct relay *r)
{
    struct export *x = &r->export;
    const char *holder = r->watcher.holder.name;
    const char *problem = r->watcher.link.problem[0] ? r->watcher.link.problem : "no answer yet";

    bool is_searching = watcher_searches(&r->watcher);
    bool has_no_holder = !holder[0] || (is_searching && !watcher_is_up(&r->watcher));

    if (r->shut_out_since_ns != 0 && is_searching && volume_holder(r->volume))
        snprintf(x->state, sizeof x->state,
                 "volume %s is held by %s, which is unreachable: check the network, or stop the "
                 "volume's clients there",
                 x->name, volume_holder(r->volume));
    else if (r->volume && has_no_holder)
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

/* Derives the properties of the clients' export from the local session. */
static void follow_session(struct relay *r)
{
    struct export *x = &r->export;
    const struct export *session = x->session;

    /* Clients are refused only if another front end holds the volume, and forwarding to it cannot
     * work. They wait while this standby searches for a way to the holder. */
    bool is_held_elsewhere = session->refused && !r->own;
    bool cannot_forward = !r->watcher.holder.name[0] || is_verdict(&r->watcher.link);
    x->refused = is_held_elsewhere && cannot_forward && r->shut_out_since_ns == 0;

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

        /* Each session has a new number for its tickets. 0 means no ticket. */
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
    update_state_text(r);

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
    r->watcher.link.boot = r->boot;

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
