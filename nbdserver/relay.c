/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Passes requests to the volume's holder: see relay.h. The rules R1 to R6 are in
 * docs/internals/failover.md.
 *
 * Invariants:
 * - Each request is in exactly one place: in the local session, on its client's link to the holder,
 *   or in that client's queue.
 * - A request returns from a link to the queue only if repeating it changes nothing (R2).
 * - A request never moves from the local session to another place (R3).
 * - A client has a link whenever the holder is reachable, and each link presents its token (R6).
 */
#include "nbdserver/relay.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/nbd.h"
#include "base/util/log.h"
#include "base/util/mark.h"

#define LOOK_NS (100 * NS_PER_MS) /* How often a standby looks for the holder. */
#define PING_NS NS_PER_S
/* How often to ask a holder again that reports a smaller size than the replicas do. */
#define ASK_AGAIN_NS (10 * NS_PER_S)
/* The ping timeout. A holder answers pings at once, whatever its replicas do. */
#define SILENT_NS (5 * NS_PER_S)

/* A client that arrived while the volume was not held here. */
struct relay_client {
    struct list link; /* relay->clients */
    struct relay *relay;
    struct export_client *client; /* NULL if the client is gone. */
    struct nbd_link to_holder;
    struct export_name name; /* What it asks the holder for. It is bound once it is admitted. */
    char name_text[EXPORT_NAME_MAX_BYTES];
    bool is_refused; /* The holder does not admit it. to_holder has the reason. */
    uint64_t next_open_ns;
    struct list queue; /* The requests that have not been sent. */
    bool pumping, pump_again;
};

/* ---- clients ---- */

static void answer(struct export_request *q, int error)
{
    q->error = error;
    q->done(q);
}

/*
 * Returns true if a queued request has waited too long for a holder. Its scratch[0] is the time
 * when it was queued.
 */
static bool is_overdue(const struct relay *r, const struct export_request *q)
{
    uint64_t since = q->scratch[0] > r->awake_ns ? q->scratch[0] : r->awake_ns;
    return r->fail_after_ns != 0 && io_now(r->reactor) >= since + r->fail_after_ns;
}

static void drop_unwanted(struct relay_client *k)
{
    list_for_each_safe(n, &k->queue) {
        struct export_request *q = container_of(n, struct export_request, link);
        if (q->abandoned || k->is_refused || k->relay->closing) { /* R4 */
            list_remove(n);
            answer(q, ESHUTDOWN);
        } else if (is_overdue(k->relay, q)) {
            MARK("relay: request overdue");
            list_remove(n);
            answer(q, EIO);
        }
    }
}

static void client_connect(struct relay_client *k)
{
    struct relay *r = k->relay;
    uint64_t now = io_now(r->reactor);
    if (k->is_refused || (!k->client && list_empty(&k->queue)) || r->scout.state != NBD_LINK_UP ||
        now < k->next_open_ns)
        return;
    k->next_open_ns = now + LOOK_NS; /* the holder may have no room for more clients */
    export_name_format(&k->name, k->name_text);
    if (!nbd_link_open(&k->to_holder, r->holder.client_address, k->name_text) &&
        error_filter_admits(&r->log_filter, now, k->to_holder.problem))
        log_warning("volume %s: cannot connect to the holder %s: %s", r->export.name,
                    r->holder.name, k->to_holder.problem);
}

static void client_step(struct relay_client *k)
{
    struct relay *r = k->relay;
    struct nbd_link *l = &k->to_holder;
    struct export *session = volume_export(r->volume);
    struct list *n;
    /* The owner judges connected clients. This covers the requests that outlive a DISC. */
    if (r->own && !k->client && k->name.is_bound)
        k->is_refused |= k->name.bound_token != volume_membership(r->volume)->label.token;
    drop_unwanted(k);
    if (r->closing || r->own)
        nbd_link_close(l);
    if (l->state == NBD_LINK_UP)
        while ((n = list_pop_front(&k->queue)))
            nbd_link_send(l, container_of(n, struct export_request, link));
    else if (l->state == NBD_LINK_CLOSED && r->own)
        while ((n = list_pop_front(&k->queue)))
            session->submit(session, container_of(n, struct export_request, link));
    else if (l->state == NBD_LINK_CLOSED)
        client_connect(k);
    if (!k->client && list_empty(&k->queue))
        nbd_link_finish(l);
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
    if (k->to_holder.state != NBD_LINK_CLOSED || !list_empty(&k->queue) ||
        (k->client && !k->relay->own))
        return;
    if (k->client)
        k->client->data = NULL; /* from now on its requests go to the own session directly */
    list_remove(&k->link);
    free(k);
}

static void client_link_up(struct nbd_link *l)
{
    struct relay_client *k = l->user;
    struct relay *r = k->relay;
    r->export.size_bytes = r->scout.size_bytes = l->size_bytes; /* This is the newest report. */
    if (k->client)
        nbd_client_wake(k->client);
    client_pump(k);
}

/* The holder refuses with ERR_SHUTDOWN if it cannot decide. Every other refusal is its verdict. */
static bool is_verdict(const struct nbd_link *l)
{
    return l->refusal != 0 && l->refusal != NBD_REP_ERR_SHUTDOWN;
}

static void client_refused(struct relay_client *k)
{
    k->is_refused = true;
    if (k->client && k->name.is_bound)
        nbd_client_drop(k->client, k->to_holder.problem);
    else if (k->client)
        nbd_client_wake(k->client);
}

/*
 * R2: an unanswered request is sent again if repeating it changes nothing. For any other request,
 * it is unknown whether it was executed.
 */
static void client_link_closed(struct nbd_link *l)
{
    struct relay_client *k = l->user;
    struct list again;
    list_init(&again);
    k->pumping = true;
    if (is_verdict(l))
        client_refused(k);
    for (struct list *n; (n = list_pop_front(&l->sent));) {
        struct export_request *q = container_of(n, struct export_request, link);
        if ((q->op == EXPORT_READ || q->op == EXPORT_BLOCK_STATUS || q->op == EXPORT_CACHE) &&
            !q->abandoned) {
            MARK("relay: a read is asked again");
            q->scratch[0] = io_now(k->relay->reactor);
            list_push_back(&again, n);
        } else {
            MARK("relay: a write in doubt");
            answer(q, EXPORT_IN_DOUBT);
        }
    }
    while (!list_empty(&again)) {
        struct list *last = again.prev;
        list_remove(last);
        list_push_front(&k->queue, last);
    }
    k->pumping = false;
    client_pump(k);
}

static const struct nbd_link_handler client_link = {.up = client_link_up,
                                                    .closed = client_link_closed};

static void pump_all(struct relay *r)
{
    list_for_each_safe(n, &r->clients)
        client_pump(container_of(n, struct relay_client, link));
}

/* ---- the export ---- */

static struct relay_client *client_new(struct relay *r, struct export_client *client)
{
    struct relay_client *k = calloc_must(1, sizeof *k);
    k->name = client->asked;
    if (k->name.group != 0)
        k->name.volume[0] = '\0';
    k->name.standby = true;
    k->name.group = r->group;
    k->name.client = client->who;
    k->relay = r;
    k->client = client;
    nbd_link_init(&k->to_holder, r->reactor, &client_link, k);
    k->to_holder.tls = r->tls;
    list_init(&k->queue);
    list_push_back(&r->clients, &k->link);
    client->data = k;
    return k;
}

void relay_admit(struct relay *r, struct export_client *client, struct export_answer *ret)
{
    if (r->own)
        return;
    struct relay_client *k = client->data ? client->data : client_new(r, client);
    const struct nbd_link *l = &k->to_holder;
    if (k->is_refused) {
        export_answer_set(ret,
                          l->refusal == NBD_REP_ERR_UNKNOWN    ? EXPORT_UNKNOWN
                          : l->refusal == NBD_REP_ERR_TLS_REQD ? EXPORT_DENIED
                                                               : EXPORT_FORBIDDEN,
                          "%s", l->problem);
    } else if (l->state == NBD_LINK_UP && l->has_token) {
        k->name.is_bound = true;
        k->name.bound_token = client->token = l->token;
        client->read_only = l->read_only;
        ret->verdict = EXPORT_ADMIT;
    } else {
        client_pump(k);
    }
}

static void relay_submit(struct export *x, struct export_request *q)
{
    struct relay *r = container_of(x, struct relay, export);
    struct relay_client *k = q->client->data;
    assert(k || r->own);
    if (!k) {
        struct export *session = volume_export(r->volume);
        session->submit(session, q);
    } else if (q->op == EXPORT_FLUSH) {
        /* A flush covers the answered writes, which are chosen and therefore durable. */
        answer(q, 0);
    } else {
        q->scratch[0] = io_now(r->reactor);
        list_push_back(&k->queue, &q->link);
        client_pump(k);
    }
}

void relay_leave(struct export_client *client)
{
    struct relay_client *k = client->data;
    bool abandoned = false;
    if (!k)
        return;
    k->client = NULL;
    client->data = NULL;
    list_for_each(n, &k->to_holder.sent)
        abandoned |= container_of(n, struct export_request, link)->abandoned;
    if (abandoned)
        nbd_link_close(&k->to_holder); /* R4: the holder drops requests without a slot. */
    client_pump(k);
}

static void relay_client_gone(struct export *x, struct export_client *client)
{
    relay_leave(client);
}

void relay_abandon(struct relay *r)
{
    list_for_each(n, &r->clients)
        list_for_each(q, &container_of(n, struct relay_client, link)->queue)
            container_of(q, struct export_request, link)->abandoned = true;
}

/* ---- the holder ---- */

static void on_ping(struct export_request *q)
{
    struct relay *r = container_of(q, struct relay, ping);
    r->holder_heard_ns = r->pinged_ns;
    r->pinged_ns = 0;
}

static void scout_up(struct nbd_link *l)
{
    struct relay *r = l->user;
    r->asked_ns = io_now(r->reactor);
    log_info("volume %s: this front end is a standby and forwards requests to the holder %s (%s)",
             r->export.name, r->holder.name, r->holder.client_address);
    relay_update(r);
}

static void scout_closed(struct nbd_link *l)
{
    struct relay *r = l->user;
    while (list_pop_front(&l->sent)) /* the ping */
        r->pinged_ns = 0;
    r->is_unreachable = !l->told && l->refusal != NBD_REP_ERR_SHUTDOWN;
    if (r->closing)
        return;
    if (l->refusal == NBD_REP_ERR_SHUTDOWN)
        volume_retry(r->volume); /* The holder may have released its lease. */
    relay_update(r);
    r->on_state(r->user, r);
}

static const struct nbd_link_handler scout_handler = {.up = scout_up, .closed = scout_closed};

/* Closes all links to the holder, which ends their unanswered requests (R2). */
static void leave_holder(struct relay *r)
{
    nbd_link_close(&r->scout);
    list_for_each(n, &r->clients)
        nbd_link_close(&container_of(n, struct relay_client, link)->to_holder);
}

/*
 * Pings the holder and leaves it if it is silent. Its connections may stay open long after its host
 * is gone.
 */
static void ping(struct relay *r, uint64_t now)
{
    if (r->pinged_ns && now - r->pinged_ns > SILENT_NS) {
        MARK("relay: the holder is silent");
        log_warning("volume %s: the holder %s (%s) has stopped answering", r->export.name,
                    r->holder.name, r->holder.client_address);
        leave_holder(r);
    } else if (!r->pinged_ns && now >= r->next_ping_ns) {
        r->ping = (struct export_request){.op = EXPORT_FLUSH, .done = on_ping};
        r->pinged_ns = now;
        r->next_ping_ns = now + PING_NS;
        nbd_link_send(&r->scout, &r->ping);
    }
}

/*
 * Returns true if the holder must be asked for the size again. That is so when the replicas report
 * a resize. The holder may also have answered during a shrink, and if that shrink is abandoned, no
 * message says so.
 */
static bool size_is_doubtful(const struct relay *r, uint64_t session_bytes)
{
    bool smaller = r->scout.state == NBD_LINK_UP && r->scout.size_bytes < session_bytes;
    return r->session_bytes != session_bytes ||
           (smaller && io_now(r->reactor) - r->asked_ns > ASK_AGAIN_NS);
}

/*
 * Limits the rate of attempts, because the server at the holder's address may refuse each of them
 * at once. The timer calls this function again.
 */
static void open_scout(struct relay *r, uint64_t now)
{
    if (now < r->next_scout_ns)
        return;
    r->next_scout_ns = now + LOOK_NS;
    if (nbd_link_open(&r->scout, r->holder.client_address, r->scout_export))
        r->pinged_ns = r->next_ping_ns = 0;
    else
        r->is_unreachable = true;
}

/* Copies the holder's entry from the book. Returns true if its name or its address has changed. */
static bool follow_holder(struct relay *r)
{
    const char *name = volume_holder(r->volume);
    uint64_t digest = book_digest(r->book);
    struct node holder;
    if (!name || (strcmp(name, r->holder.name) == 0 && digest == r->book_digest))
        return false;
    if (!book_find_name(r->book, name, &holder) || holder.role != ROLE_FRONTEND ||
        !holder.client_address[0])
        holder = (struct node){0};
    bool changed = strcmp(holder.name, r->holder.name) != 0 ||
                   strcmp(holder.client_address, r->holder.client_address) != 0;
    r->holder = holder;
    r->book_digest = digest;
    return changed;
}

static void look_for_holder(struct relay *r)
{
    uint64_t now = io_now(r->reactor);
    uint64_t session_bytes = volume_export(r->volume)->size_bytes;
    if (follow_holder(r)) {
        r->is_unreachable = false;
        leave_holder(r);
        r->next_scout_ns = 0;
    } else if (size_is_doubtful(r, session_bytes)) {
        nbd_link_close(&r->scout); /* the holder is asked anew */
    }
    r->session_bytes = session_bytes;
    if (r->scout.state == NBD_LINK_UP)
        ping(r, now);
    else if (r->scout.state == NBD_LINK_CLOSED && r->holder.name[0] && r->is_wanted)
        open_scout(r, now);
}

/* ---- its state ---- */

static void say(struct relay *r, const struct export *session, bool served)
{
    if (r->own || !r->holder.name[0])
        memcpy(r->export.state, session->state, sizeof r->export.state);
    else if (served)
        snprintf(r->export.state, sizeof r->export.state, "volume %s is served through %s",
                 r->export.name, r->holder.name);
    else
        snprintf(r->export.state, sizeof r->export.state,
                 "volume %.30s is held by %.30s, which is unreachable: %.50s", r->export.name,
                 r->holder.name, r->scout.problem[0] ? r->scout.problem : "no answer yet");
}

void relay_update(struct relay *r)
{
    const struct export *session = volume_export(r->volume);
    struct export *x = &r->export;
    bool was_attached = x->attached, was_refused = x->refused, was_own = r->own;
    if (r->closing)
        return;
    uint64_t now = io_now(r->reactor);
    if (now > r->looked_ns + 10 * LOOK_NS)
        r->awake_ns = now;
    r->looked_ns = now;
    if (volume_admits(r->volume) && !r->own) {
        MARK("relay: this front end has become the holder");
        r->own = true;
        r->holder = (struct node){0};
        nbd_link_close(&r->scout);
    }
    if (!r->own)
        look_for_holder(r);
    if (!r->own || !session->attached)
        /* The state can change in more ways than `attached` shows, so keep polling. */
        timer_set(r->reactor, &r->timer, io_now(r->reactor) + LOOK_NS);
    bool served = !r->own && r->scout.state == NBD_LINK_UP;
    x->attached = r->own ? session->attached : served;
    x->refused = session->refused && (r->own || !r->holder.name[0] || is_verdict(&r->scout));
    if (served)
        x->size_bytes = r->scout.size_bytes;
    else if (r->own || x->size_bytes == 0)
        /*
         * Before it has served, the session knows only the size in its hint.
         */
        x->size_bytes = session->size_bytes;
    x->read_only = r->own && session->read_only; /* Otherwise the holder decides. */
    x->sector_bytes = session->sector_bytes;     /* It never changes, so the hint has it too. */
    x->stands_by = !r->own;
    say(r, session, served);
    if (x->attached != was_attached || x->refused != was_refused || r->own != was_own)
        r->on_state(r->user, r);
    if (!r->own || !was_own)
        pump_all(r);
}

static void on_timer(struct timer *t)
{
    relay_update(container_of(t, struct relay, timer));
}

void relay_open(struct relay *r)
{
    struct export *session = volume_export(r->volume);
    r->export = (struct export){
        .name = session->name,
        .description = session->description,
        .submit = relay_submit,
        .client_gone = relay_client_gone,
        .session = session,
    };
    export_name_format(&(struct export_name){.standby = true, .scout = true, .group = r->group},
                       r->scout_export);
    r->timer.fn = on_timer;
    list_init(&r->clients);
    nbd_link_init(&r->scout, r->reactor, &scout_handler, r);
    r->scout.tls = r->tls;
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
    return !r->holder.name[0] || r->scout.state == NBD_LINK_UP || r->is_unreachable;
}

void relay_fenced(struct relay *r)
{
    r->own = false; /* R3: all clients of the lost session have been disconnected. */
    relay_update(r);
}

void relay_close(struct relay *r)
{
    r->closing = true;
    r->export.attached = false;
    timer_cancel(r->reactor, &r->timer);
    nbd_link_close(&r->scout);
    pump_all(r);
}

bool relay_is_idle(const struct relay *r)
{
    return r->closing && r->scout.state == NBD_LINK_CLOSED && list_empty(&r->clients);
}
