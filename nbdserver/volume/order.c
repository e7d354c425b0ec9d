/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Orders: changes of the voters, the learners, the size, the label and the table (P12 to P16 in
 * docs/internals/protocol.md#orders, and docs/internals/resize.md).
 *
 * Invariants:
 * - At most one change is under way. It is judged against the committed membership, under a lease.
 *   Only this change or a fence can alter that membership afterwards.
 * - While a change waits for the entries in flight to be chosen, no write gets a slot.
 *   CHANGE_BLOCKS_WRITES_NS limits this wait, unless the clients were evicted or the table changes.
 * - A change that has a slot fails only with ETIMEDOUT, unless it can never be chosen (P7).
 * - Replies are delivered from the timer, or when the volume closes.
 */
#include "nbdserver/volume/volume_internal.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/text.h"
#include "base/util/version.h"
#include "nbdserver/volume/rules.h"

#define CHANGE_BLOCKS_WRITES_NS (1000 * NS_PER_MS)
#define CHANGE_TIMEOUT_NS (30 * NS_PER_S)
/* An order waits this long for a session, in addition to two lease periods. */
#define SESSION_WAIT_NS (4 * NS_PER_S)
/* An order waits this long for connections to a majority. */
#define MAJORITY_WAIT_NS DIALER_CONNECT_TIMEOUT_NS
#define TABLE_WAIT_NS (10 * NS_PER_S)
#define ASK_INTERVAL_MIN_NS NS_PER_MS
#define LEARNER_INTERVAL_MIN_NS (5 * NS_PER_MS)
#define LEARNER_INTERVAL_MAX_NS (500 * NS_PER_MS)

struct pending_order {
    struct list link; /* In `opening` or `answered`, unless it is the change under way. */
    uint64_t since_ns;
    volume_order_fn *done; /* NULL after volume_order_cancel(). */
    void *user;
    struct order_reply reply;
};

static struct pending_order *order_of(struct list *link)
{
    return container_of(link, struct pending_order, link);
}

/* ---- replies ---- */

static void answer(struct volume *v, struct pending_order *o, int error, const char *text)
{
    const char *holder = v->export.attached ? v->frontend_name : volume_holder(v);
    o->reply.error = error;
    TEXT_SET(o->reply.text, text);
    TEXT_SET(o->reply.holder, holder ? holder : "");
    if (v->export.attached) {
        o->reply.membership = v->membership;
        job_progress(v, &o->reply);
    }
    list_remove(&o->link);
    list_push_back(&v->orders.answered, &o->link);
    timer_set(v->reactor, &v->orders.timer, io_now(v->reactor));
}

void orders_deliver(struct volume *v)
{
    while (!list_empty(&v->orders.answered)) {
        struct pending_order *o = order_of(list_pop_front(&v->orders.answered));
        if (o->done)
            o->done(o->user, &o->reply);
        free(o);
    }
}

static void change_end(struct volume *v, int error, const char *text)
{
    struct member_change *c = &v->change;
    assert(c->state != CHANGE_NONE);
    if (error && c->state != CHANGE_RECEIVED) /* A refused order has had no effect. */
        log_info("volume %s: an order has failed: %s", v->name, text);
    c->state = CHANGE_NONE;
    c->evicted = false;
    answer(v, c->pending, error, text);
    c->pending = NULL;
    if (!error && v->membership.n_learners > 0) {
        v->orders.learner_interval_ns = LEARNER_INTERVAL_MIN_NS;
        timer_set(v->reactor, &v->orders.learner_timer, io_now(v->reactor));
    }
    v->pump_again = true;
}

/* ---- waiting for a session and for durable knowledge ---- */

/* Returns an errno if the order should no longer wait for the volume to serve, and otherwise 0. */
static int session_error(const struct volume *v, const struct pending_order *o)
{
    uint64_t waited_ns = io_now(v->reactor) - o->since_ns;
    if (v->export.refused && v->group[0].proposer->state == PROPOSER_WAITING)
        return EREMOTE;
    if (v->absent || (v->needs_hint && waited_ns > MAJORITY_WAIT_NS))
        return ENOTCONN;
    if (v->export.refused && waited_ns > v->beat_ns)
        return EREMOTE;
    return waited_ns > SESSION_WAIT_NS + 2 * v->lease_ns ? ENOTCONN : 0;
}

/* Sends additional beats at growing intervals, so that no order waits for a regular beat. */
static void ask_voters(struct volume *v)
{
    struct volume_orders *os = &v->orders;
    uint64_t now = io_now(v->reactor);
    if (os->asked_slot != v->membership.slot) {
        os->asked_slot = v->membership.slot;
        os->ask_interval_ns = ASK_INTERVAL_MIN_NS;
        os->ask_at_ns = now;
    }
    if (now >= os->ask_at_ns) {
        volume_group_step(&v->group[0], (struct proposer_event){.type = PROPOSER_BEAT});
        os->ask_at_ns = now + os->ask_interval_ns;
        os->ask_interval_ns = min_u64(os->ask_interval_ns * 3 / 2, v->beat_ns);
    }
    if (!os->timer.heap_index)
        timer_set(v->reactor, &os->timer, os->ask_at_ns);
}

/* A learner may have been created, or have caught up, since it last answered. */
static void ask_learners(struct volume *v)
{
    if (!v->export.attached)
        return;
    volume_group_step(&v->group[0], (struct proposer_event){.type = PROPOSER_RETRY});
    volume_group_step(&v->group[0], (struct proposer_event){.type = PROPOSER_BEAT});
}

/* A learner is created just after it is listed. The regular retries would delay every move. */
static void on_learner_timer(struct timer *t)
{
    struct volume *v = container_of(t, struct volume, orders.learner_timer);
    if (v->membership.n_learners == 0 || v->orders.learner_interval_ns > LEARNER_INTERVAL_MAX_NS)
        return;
    ask_learners(v);
    timer_set(v->reactor, t, io_now(v->reactor) + v->orders.learner_interval_ns);
    v->orders.learner_interval_ns += v->orders.learner_interval_ns / 2;
}

/*
 * P14: returns true if a majority of the voters durably knows that the membership is committed.
 * Until then, the old voters may be needed to find that out. Without a lease, this front end may
 * have been replaced, and the membership may have changed again.
 */
static bool confirm_membership(struct volume *v)
{
    const struct proposer *p = v->group[0].proposer;
    if (!volume_has_lease(v) || p->has_uncommitted)
        return false;
    unsigned n = 0;
    for (unsigned i = 0; i < p->committed.n_voters; i++) {
        uint32_t link = volume_find_link(v, &p->committed.voter[i]);
        n += link < VOLUME_LINKS_MAX && p->replica[link].beat_commit >= p->committed.slot;
    }
    if (membership_has_quorum(&p->committed, n))
        return true;
    ask_voters(v);
    return false;
}

static void answer_opens(struct volume *v)
{
    bool confirmed = confirm_membership(v);
    list_for_each_safe(l, &v->orders.opening) {
        int error = confirmed ? 0 : session_error(v, order_of(l));
        if (error && volume_has_lease(v))
            answer(v, order_of(l), EAGAIN, "the voters have not recorded the last change yet");
        else if (error || confirmed)
            answer(v, order_of(l), error, v->export.state);
    }
}

/* ---- judging (P12) ---- */

/* Returns the reason why `to` may not follow `from`, or NULL. */
static const char *illegal_step(const struct membership *from, const struct membership *to)
{
    const struct label *a = &from->label, *b = &to->label;
    if (!membership_is_valid(to))
        return "the requested membership is invalid";
    for (unsigned i = 0; i < to->n_voters; i++)
        if (!membership_lists(from, &to->voter[i]))
            return "only a listed learner can become a voter";
    for (unsigned i = 0; i < to->n_learners; i++)
        if (membership_has_voter(from, &to->learner[i]))
            return "a voter cannot become a learner";
    if (to->size_blocks < from->size_blocks && !membership_same_voters(from, to))
        return "one order cannot both shrink the volume and change its voters";
    if (a->state != LABEL_CREATING && b->state == LABEL_CREATING)
        return "the creation of the volume has already finished";
    if (a->generation != b->generation || ((a->flags ^ b->flags) & LABEL_CATALOG))
        return "the kind and the generation of a volume never change";
    if (b->level < a->level || b->level > LEVEL_MAX)
        return "the format level cannot fall, or exceed the level that this front end supports";
    if (strcmp(a->attached_to, b->attached_to) != 0 && a->token == b->token)
        return "a change of the attachment needs a new token";
    return NULL;
}

/* Returns 0, or an errno and its explanation. */
static int judge(const struct volume *v, const struct membership *to, const char **why)
{
    const struct membership *from = &v->membership;
    const struct proposer *p = v->group[0].proposer;
    *why = "another change is proposed and not yet committed";
    if (p->has_uncommitted)
        return EBUSY;
    *why = "the volume has changed since the order was made; try again";
    if (to->slot != from->slot || to->label.recoveries != from->label.recoveries) {
        MARK("volume: an order names an outdated membership");
        return ESTALE;
    }
    *why = "the volume is deleted";
    if (from->label.state == LABEL_DELETED)
        return EIDRM;
    *why = illegal_step(from, to);
    if (*why)
        return EINVAL;
    *why = "the volume is attached to a host; detach it first";
    if (rules_ends_service(&from->label, &to->label) && from->label.attached_to[0])
        return EUSERS;
    int rc = proposer_may_change(p, to, why);
    return rc == 0 || rc == -EAGAIN ? 0 : EAGAIN;
}

/* Returns 0 or an errno like judge(), or -EAGAIN while the table is being fetched. */
static int judge_with_table(struct volume *v, const char **why)
{
    struct member_change *c = &v->change;
    if (rules_need_table(&v->membership, &c->order) && !volume_table_fetch(v)) {
        *why = "no replica has sent the volume's table of snapshots; see qbd status";
        return io_now(v->reactor) - c->pending->since_ns > TABLE_WAIT_NS ? EAGAIN : -EAGAIN;
    }
    int error = rules_judge(&v->membership, v->table.copy, &c->order, why);
    if (!error)
        rules_complete(&v->membership, &c->order);
    return error;
}

/* P13: no request that was admitted under the old token gets a slot after the new label. */
static void evict(struct volume *v)
{
    struct member_change *c = &v->change;
    char why[DONE_TEXT_BYTES] = "clients are connected";
    c->evicted = true;
    v->admitted = false; /* The owner is told when this ends, even if it ends at once. */
    bool agreed = !v->cb.evict_clients || v->cb.evict_clients(v->cb.user, v, &c->order, why);
    if (v->closing)
        return;
    if (!agreed) {
        change_end(v, EUSERS, why);
        return;
    }
    while (!list_empty(&v->requests))
        request_fail(v, container_of(v->requests.next, struct export_request, link), ESHUTDOWN);
}

/* Returns true if the order changes the name of a volume that stays in service. */
static bool renames(const struct label *from, const struct label *to)
{
    return strcmp(from->name, to->name) != 0 && !rules_ends_service(from, to);
}

static void change_begin(struct volume *v)
{
    struct member_change *c = &v->change;
    struct membership *to = &c->order.membership;
    const char *why = v->export.state;
    bool serves = volume_has_lease(v);
    if (serves)
        to->size_blocks = membership_size(to, v->membership.size_blocks);
    int error = serves ? judge(v, to, &why) : session_error(v, c->pending);
    if (error == EAGAIN)
        ask_learners(v);
    if (serves && !error && !c->from_job)
        error = judge_with_table(v, &why);
    char users[DONE_TEXT_BYTES];
    if (serves && !error && renames(&v->membership.label, &to->label) && v->cb.allows_rename &&
        !v->cb.allows_rename(v->cb.user, users)) {
        error = EUSERS;
        why = users;
    }
    if (error > 0)
        change_end(v, error, why);
    if (error || !serves)
        return;
    c->state = to->size_blocks < v->membership.size_blocks ? CHANGE_EMPTYING : CHANGE_WAITING;
    c->since_ns = io_now(v->reactor);
    c->relabels = memcmp(&to->label, &v->membership.label, sizeof to->label) != 0;
    if (to->label.token != v->membership.label.token ||
        rules_ends_service(&v->membership.label, &to->label))
        evict(v);
}

/* ---- shrinking ---- */

uint64_t orders_size_bytes(const struct volume *v)
{
    const struct member_change *c = &v->change;
    uint64_t size = proposer_size_blocks(v->group[0].proposer);
    if (c->state > CHANGE_RECEIVED)
        size = min_u64(size, c->order.membership.size_blocks);
    return size * BLOCK_SIZE;
}

static void on_trimmed(struct export_request *r)
{
    struct volume *v = r->user;
    if (v->change.state != CHANGE_EMPTYING)
        return; /* orders_fail() has already ended the change. */
    if (r->error) {
        change_end(v, r->error,
                   "trimming the data beyond the new end failed; part of that data may already be "
                   "discarded");
        return;
    }
    v->change.state = CHANGE_WAITING;
    v->change.since_ns = io_now(v->reactor);
    v->pump_again = true;
}

/*
 * S4: trims the range beyond the new end, so that it reads as zeroes if the volume grows again. New
 * requests beyond that end are already refused. Earlier requests must finish first, because a write
 * that got its slot after the trim would remain.
 */
static void empty_the_rest(struct volume *v)
{
    struct member_change *c = &v->change;
    uint64_t from = (uint64_t)c->order.membership.size_blocks * BLOCK_SIZE,
             to = proposer_size_blocks(v->group[0].proposer) * BLOCK_SIZE;
    if (c->trim.done || !v->export.attached || v->export.size_bytes > from)
        return;
    list_for_each(l, &v->requests) {
        const struct export_request *r = container_of(l, struct export_request, link);
        if (r->offset + r->length <= from ||
            (r->op != EXPORT_WRITE && r->op != EXPORT_TRIM && r->op != EXPORT_ZERO))
            continue;
        MARK("volume: shrinking waits for requests beyond its new end");
        if (io_now(v->reactor) - c->since_ns > CHANGE_TIMEOUT_NS)
            change_end(v, EAGAIN, "writes beyond the new end are still waiting for replicas");
        return;
    }
    c->trim = (struct export_request){
        .op = EXPORT_TRIM, .offset = from, .length = to - from, .done = on_trimmed, .user = v};
    v->export.submit(&v->export, &c->trim);
}

/* ---- proposing ---- */

static const char *subject_of(const struct membership *from, const struct membership *to)
{
    if (!membership_same_voters(from, to))
        return "voters";
    if (memcmp(from->learner, to->learner, sizeof to->learner) != 0)
        return "learners";
    if (from->label.table_version != to->label.table_version)
        return "snapshots";
    return from->size_blocks != to->size_blocks ? "size" : "label";
}

static int propose(struct volume *v)
{
    struct member_change *c = &v->change;
    int rc = proposer_may_change(v->group[0].proposer, &c->order.membership, &c->why);
    if (rc != 0)
        return rc;
    struct entry *e = entry_new(v->reactor->arena, ENTRY_MEMBER, 0, 0, NULL, 0);
    if (rules_starts_rollback(&v->membership.label, &c->order.membership.label))
        c->order.membership.label.rollback_from = v->group[0].proposer->next - 1;
    e->u[0].membership = c->order.membership;
    e->u[0].table_change = c->order.table_change;
    if (group_propose(&v->group[0], e) != 0) {
        entry_unref(e);
        c->why = "no majority of the replicas has room in its log";
        return -EAGAIN;
    }
    c->state = CHANGE_PROPOSED;
    /* C10: no write of a client that the new list removes may get a slot after this entry. */
    v->client_list_is_new |=
        strcmp(c->order.membership.label.clients, v->membership.label.clients) != 0;
    c->at = (struct log_pos){e->slot, e->e};
    /* From now on, reads also need the leases of the new voters. */
    if (!membership_same_voters(&v->membership, &c->order.membership))
        volume_group_step(&v->group[0], (struct proposer_event){.type = PROPOSER_BEAT});
    log_info("volume %s: a change of its %s is proposed (slot %llu)", v->name,
             subject_of(&v->membership, &c->order.membership), (unsigned long long)e->slot);
    return 0;
}

static void change_wait(struct volume *v)
{
    struct member_change *c = &v->change;
    uint64_t now = io_now(v->reactor);
    int rc = propose(v);
    if (rc == 0)
        return;
    if (c->blocking_since_ns == 0)
        c->blocking_since_ns = now;
    MARK_IF(rc == -EAGAIN, "volume: writes wait for a change of the voters");
    /*
     * The short limit protects clients. It does not apply while they could not write anyway. A
     * change of the table or the end of a job waits only for the entries in flight, and so does
     * every later write.
     */
    bool delays_clients = rc == -EAGAIN && !c->evicted && v->group[0].proposer->blocked_slot == 0 &&
                          c->order.table_change.verb == TABLE_KEEP && !c->from_job;
    if ((rc != -EAGAIN && rc != -ENOTCONN) ||
        now - c->blocking_since_ns > (delays_clients ? CHANGE_BLOCKS_WRITES_NS : CHANGE_TIMEOUT_NS))
        change_end(v, EAGAIN, c->why);
}

static void change_confirm(struct volume *v)
{
    volume_table_apply(v, &v->change.order.table_change, &v->change.at);
    if (confirm_membership(v))
        change_end(v, 0, "the change is committed");
    else if (io_now(v->reactor) - v->change.since_ns > CHANGE_TIMEOUT_NS)
        change_end(v, ETIMEDOUT,
                   "the change is not yet committed, because no majority of the old or of the new "
                   "voters answers; it may still take effect");
}

/* ---- the volume's side ---- */

void orders_pump(struct volume *v)
{
    if (!list_empty(&v->orders.opening))
        answer_opens(v);
    if (v->change.state == CHANGE_RECEIVED)
        change_begin(v);
    if (v->change.state == CHANGE_EMPTYING)
        empty_the_rest(v);
    if (v->change.state == CHANGE_WAITING)
        change_wait(v);
    if (v->change.state == CHANGE_PROPOSED)
        change_confirm(v);
}

bool orders_block_writes(const struct volume *v)
{
    return v->client_list_is_new ||
           (v->change.state == CHANGE_WAITING && v->change.blocking_since_ns != 0);
}

void orders_advance_job(struct volume *v, const struct membership *next)
{
    struct order order = {.verb = ORDER_CHANGE, .membership = *next};
    assert(v->change.state == CHANGE_NONE);
    volume_order(v, &order, NULL, NULL);
    v->change.from_job = true;
}

void orders_unplaced(struct volume *v)
{
    if (v->change.state == CHANGE_PROPOSED)
        change_end(v, EAGAIN,
                   "the front end had to start a new session, which cancelled the change; nothing "
                   "was changed");
}

void orders_fail(struct volume *v, const char *text)
{
    if (v->change.state != CHANGE_NONE)
        change_end(v, v->change.state == CHANGE_PROPOSED ? ETIMEDOUT : ENOTCONN, text);
    while (v->closing && !list_empty(&v->orders.opening))
        answer(v, order_of(v->orders.opening.next), ENOTCONN, text);
}

static void on_timer(struct timer *t)
{
    struct volume *v = container_of(t, struct volume, orders.timer);
    volume_pump(v);
    orders_deliver(v);
}

void orders_init(struct volume *v)
{
    list_init(&v->orders.opening);
    list_init(&v->orders.answered);
    v->orders.timer.fn = on_timer;
    v->orders.learner_timer.fn = on_learner_timer;
}

void orders_free(struct volume *v)
{
    timer_cancel(v->reactor, &v->orders.timer);
    timer_cancel(v->reactor, &v->orders.learner_timer);
    free(v->change.pending);
    while (!list_empty(&v->orders.opening))
        free(order_of(list_pop_front(&v->orders.opening)));
    while (!list_empty(&v->orders.answered))
        free(order_of(list_pop_front(&v->orders.answered)));
}

/* ---- the owner's side ---- */

bool volume_admits(const struct volume *v)
{
    const struct proposer *p = v->group[0].proposer;
    if (!v->export.attached || (v->change.state != CHANGE_NONE && v->change.relabels))
        return false;
    /* A label whose order has timed out may still be committed. */
    return !p->has_uncommitted ||
           memcmp(&p->uncommitted.label, &v->membership.label, sizeof(struct label)) == 0;
}

void volume_order(struct volume *v, const struct order *order, volume_order_fn *done, void *user)
{
    struct pending_order *o = calloc_must(1, sizeof *o);
    *o = (struct pending_order){.since_ns = io_now(v->reactor), .done = done, .user = user};
    list_init(&o->link);
    if (v->closing) {
        answer(v, o, ENOTCONN, v->export.state);
    } else if (order->verb == ORDER_OPEN) {
        list_push_back(&v->orders.opening, &o->link);
        members_take_hint(v, &order->membership);
        volume_retry(v);
    } else if (order->verb != ORDER_CHANGE) {
        answer(v, o, EINVAL, "this front end does not know the order");
    } else if (v->change.state != CHANGE_NONE || v->fencing) {
        answer(v, o, EBUSY,
               v->change.state == CHANGE_EMPTYING
                   ? "the volume is shrinking, and the data beyond its new end is being trimmed"
                   : "another change is in progress");
    } else {
        v->change = (struct member_change){
            .state = CHANGE_RECEIVED, .order = *order, .pending = o, .why = ""};
    }
    volume_pump_soon(v);
}

void volume_order_cancel(struct volume *v, void *user)
{
    struct list *const lists[] = {&v->orders.opening, &v->orders.answered};
    for (unsigned i = 0; i < ARRAY_LEN(lists); i++)
        list_for_each(l, lists[i])
            if (order_of(l)->user == user)
                order_of(l)->done = NULL;
    if (v->change.pending && v->change.pending->user == user)
        v->change.pending->done = NULL;
}
