/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A volume session: its life cycle, its proposers' steps and its links. volume_internal.h explains
 * how the parts fit together.
 *
 * Guarantees:
 * - Requests wait while no majority is reachable, or fail after the operator's time limit.
 * - They continue by themselves when the same session gets its ballot back.
 * - They all fail if another front end has held the volume meanwhile (P7). The volume then begins a
 *   new session under a new proposer ID, which inherits nothing from the old session.
 */
#include "nbdserver/volume/volume_internal.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/util/mark.h"

#define RETAIN_DEFAULT_BYTES (UINT64_C(64) << 20)

#define LINK_SILENT_LEASES 5u
/* The limit while the volume is not served, when replicas are asked only every second or two. */
#define LINK_SILENT_STANDBY_NS (10 * NS_PER_S)
#define ATTACH_TIMEOUT_NS (2000 * NS_PER_MS)

static void session_begin(struct volume *v);

/* SplitMix64 is good enough for jitter and avoids a system call per message. */
uint64_t volume_random(struct volume *v)
{
    return mix_u64(v->random_state += UINT64_C(0x9E3779B97F4A7C15));
}

/* ---- the proposer ---- */

static void on_effect(struct proposer_sink *sink, const struct proposer_effect *e)
{
    struct volume_group *g = container_of(sink, struct volume_group, sink);
    struct volume *v = g->volume;
    switch (e->type) {
    case PROPOSER_SEND:
        observer_before_send(g, e->link, &e->msg);
        replica_link_send(&v->link[e->link], &e->msg);
        break;
    case PROPOSER_DISCONNECT:
        g->disconnect |= 1u << e->link;
        g->disconnect_why[e->link] = e->why;
        break;
    case PROPOSER_CHOSEN:
        if (e->slot > g->chosen) {
            g->chosen = e->slot;
            g->chosen_ns = io_now(g->volume->reactor);
        }
        break;
    case PROPOSER_STATE:
        g->state_changed = true;
        break;
    case PROPOSER_RETAIN:
        entry_ref(e->entry);
        break;
    case PROPOSER_FORGET:
        entry_unref(e->entry);
        break;
    case PROPOSER_UNPLACED:
        if (e->entry->kind == ENTRY_MEMBER) {
            entry_unref(e->entry);
            orders_unplaced(v);
        } else {
            write_unplaced(g, e->entry);
        }
        break;
    case PROPOSER_WANT_SESSION_ENTRY:
        g->want_session = true;
        break;
    case PROPOSER_WANT_LINK:
        members_wanted(v, &e->identity);
        break;
    }
}

void volume_group_step(struct volume_group *g, struct proposer_event ev)
{
    struct volume *v = g->volume;
    ev.now_ns = io_now(v->reactor);
    ev.random = volume_random(v);
    proposer_step(g->proposer, &ev, &g->sink);
}

int group_propose(struct volume_group *g, struct entry *e)
{
    return proposer_submit(g->proposer, io_iteration_now(g->volume->reactor), e, &g->sink);
}

static void group_give_session_entry(struct volume_group *g)
{
    struct entry *e = entry_new(g->volume->reactor->arena, ENTRY_SESSION, 0, 0, NULL, 0);
    e->group = g->id;
    g->want_session = false;
    volume_group_step(g, (struct proposer_event){.type = PROPOSER_SESSION_ENTRY, .entry = e});
}

/* ---- requests ---- */

void request_begin(struct volume *v, struct export_request *r)
{
    struct request_state *s = request_state(r);
    r->error = 0;
    r->pending = 1; /* Keeps the request from completing before all its ops exist. */
    *s = (struct request_state){.submitted_ns = io_iteration_now(v->reactor)};
    list_init(&s->ops);
    list_push_back(&v->requests, &r->link);
    v->n_requests++;
    v->reactor->queue_depth++;
}

void request_put(struct volume *v, struct export_request *r)
{
    assert(r->pending > 0);
    if (--r->pending > 0)
        return;
    assert(list_empty(&request_state(r)->ops));
    list_remove(&r->link);
    v->n_requests--;
    v->reactor->queue_depth--;
    r->done(r);
}

/*
 * A request can lie beyond the end if its client was told a larger size, or if it was in transit
 * when the volume shrank.
 */
static bool is_beyond_end(const struct volume *v, const struct export_request *r)
{
    return r != &v->change.trim &&
           (r->length > v->export.size_bytes || r->offset > v->export.size_bytes - r->length);
}

/* During a rollback the volume is half restored, whichever holder has begun it. */
static bool refuses_clients(const struct volume *v)
{
    const struct label *label = &v->membership.label;
    return v->change.evicted || label->state == LABEL_DELETED || label->job == LABEL_JOB_ROLLBACK;
}

static void volume_submit(struct export *x, struct export_request *r)
{
    struct volume *v = container_of(x, struct volume, export);
    request_begin(v, r);
    v->client_request_ns = request_state(r)->submitted_ns;
    if (v->fencing || v->closing || (r != &v->change.trim && refuses_clients(v)))
        r->error = ESHUTDOWN;
    else if (is_beyond_end(v, r))
        r->error = r->op == EXPORT_WRITE || r->op == EXPORT_ZERO ? ENOSPC : EINVAL;
    else if (r->op == EXPORT_READ)
        read_submit(v, r);
    else if (r->op == EXPORT_BLOCK_STATUS)
        block_status_submit(v, r);
    else if (r->op == EXPORT_CACHE)
        cache_submit(v, r);
    else if (r->op != EXPORT_FLUSH)
        write_submit(v, r);
    /*
     * A FLUSH covers the writes that were answered before it. Those were chosen before they were
     * answered, so they are durable on a majority. A FLUSH therefore has nothing to do or wait for,
     * and neither has FUA.
     */
    request_put(v, r);
    volume_pump(v);
}

static void fail_all(struct volume *v, int error)
{
    job_stop(v);
    while (!list_empty(&v->requests))
        request_fail(v, container_of(v->requests.next, struct export_request, link), error);
    for (uint32_t i = 0; i < v->n_groups; i++) {
        struct volume_group *g = &v->group[i];
        struct list *const rest[] = {&g->inflight, &g->unplaced, &g->queue};
        for (unsigned k = 0; k < ARRAY_LEN(rest); k++)
            while (!list_empty(rest[k]))
                op_finish(v, container_of(rest[k]->next, struct volume_op, link), error);
        assert(list_empty(&g->queue) && list_empty(&g->granted) && block_locks_empty(&g->locks));
        assert(list_empty(&g->reads_active) && list_empty(&g->reads_retry) &&
               list_empty(&g->reads_waiting) && list_empty(&g->reads_at_base));
    }
}

/*
 * Drops abandoned requests (P11). This includes requests that wait for a block that no replica
 * delivers, or for the lock of such a block, because they could wait forever.
 */
static void drop_abandoned(struct volume *v)
{
    list_for_each_safe(p, &v->requests) {
        struct export_request *r = container_of(p, struct export_request, link);
        if (!r->abandoned)
            continue;
        MARK("volume: request of a client that is gone, some time ago");
        request_refuse(v, r, ESHUTDOWN);
        if (v->closing)
            return;
    }
}

bool request_reads_in_vain(struct export_request *r)
{
    list_for_each(p, &request_state(r)->ops) {
        const struct volume_read *read = &container_of(p, struct volume_op, of_request)->read;
        if (read->base ? snapshot_read_is_stuck(read->base)
                       : read->active && read->retry_delay_ns != 0)
            return true;
    }
    return false;
}

static uint64_t time_limit_ns(const struct volume *v, const struct export_request *r)
{
    return r->fail_after_ns ? r->fail_after_ns : v->options.fail_after_ns;
}

/* Replicas may still answer while their disks hang. Then no new write is chosen. */
static bool writes_in_vain(const struct volume *v, const struct export_request *r, uint64_t now)
{
    for (uint32_t i = 0; export_op_writes(r->op) && i < v->n_groups; i++)
        if (!list_empty(&v->group[i].inflight) &&
            now - v->group[i].chosen_ns >= time_limit_ns(v, r))
            return true;
    return false;
}

static struct export_request *find_overdue(struct volume *v, uint64_t now)
{
    list_for_each(p, &v->requests) {
        struct export_request *r = container_of(p, struct export_request, link);
        uint64_t limit_ns = time_limit_ns(v, r);
        if (limit_ns == 0 || now - max_u64(request_state(r)->submitted_ns, v->awake_ns) < limit_ns)
            continue;
        if (!volume_has_majority(v) || request_reads_in_vain(r) || writes_in_vain(v, r, now))
            return r;
    }
    return NULL;
}

static void fail_overdue(struct volume *v)
{
    uint64_t now = io_now(v->reactor);
    for (struct export_request *r; (r = find_overdue(v, now));) {
        MARK("volume: request overdue");
        request_fail(v, r, EIO);
    }
}

/* ---- fenced (P7) ---- */

static void session_restart(struct volume *v)
{
    v->fencing = true;
    for (uint32_t i = 0; i < v->n_groups; i++)
        /* The proposer releases its entries. */
        volume_group_step(&v->group[i], (struct proposer_event){.type = PROPOSER_DETACH});
    session_begin(v);
    v->fencing = false;
    v->pump_again = true;
}

static void volume_fence(struct volume *v)
{
    MARK("volume: fenced");
    log_error("volume %s: another front end%s%s has taken it over; this front end disconnects its "
              "remote writers, and forwards the requests of its other clients",
              v->name, v->leased_since_ns ? ", " : "", v->leased_since_ns ? v->holder_name : "");
    v->fencing = true;
    v->export.attached = false;
    orders_fail(v,
                "another front end has taken over the volume; send the request to that front end");
    snprintf(v->export.state, sizeof v->export.state,
             "volume %s was taken over by another front end", v->name);
    fail_all(v, ESHUTDOWN);
    if (v->cb.on_fenced && !v->closing)
        v->cb.on_fenced(v->cb.user, v);
    fail_all(v, ESHUTDOWN); /* Keep requests that arrived meanwhile out of the next session. */
    if (!v->closing)
        session_restart(v);
}

/*
 * The proposer knows that it is fenced only when it has seen its successor's session start. That
 * needs a Prepare, which the successor's lease forbids while the successor lives. However, a front
 * end that renews its lease for longer than one lease period is serving. Waiting for it to end
 * would only keep the clients of the lost session hanging.
 */
static bool volume_is_taken_over(const struct volume *v)
{
    return v->served && v->leased_since_ns != 0 &&
           io_now(v->reactor) - v->leased_since_ns > v->lease_ns + v->beat_ns;
}

static bool volume_is_fenced(const struct volume *v)
{
    if (volume_is_taken_over(v)) {
        MARK("volume: taken over, another renews its lease");
        return true;
    }
    for (uint32_t i = 0; i < v->n_groups; i++)
        if (v->group[i].proposer->state == PROPOSER_FENCED)
            return true; /* P6: a volume that is fenced in one group is fenced in all. */
    return v->has_successor;
}

/* ---- the pump ---- */

static void on_due(struct timer *t)
{
    struct volume_group *g = container_of(t, struct volume_group, due_timer);
    volume_group_step(g, (struct proposer_event){.type = PROPOSER_TICK});
    volume_pump(g->volume);
}

static void set_due_timer(struct volume_group *g)
{
    uint64_t due = proposer_due_ns(g->proposer);
    if (due != 0 && !g->due_timer.heap_index)
        timer_set(g->volume->reactor, &g->due_timer, due);
}

static void group_pump(struct volume_group *g)
{
    struct volume *v = g->volume;
    for (uint32_t i = 0; g->disconnect != 0; i++, g->disconnect &= ~(1u << (i - 1)))
        if (g->disconnect >> i & 1)
            replica_link_drop(&v->link[i], g->disconnect_why[i]);
    if (g->want_session)
        group_give_session_entry(g);
    if (g->proposer->state == PROPOSER_FENCED)
        /*
         * Return before any op counts as chosen. A slot that was chosen after the fence may hold
         * another proposer's entry.
         */
        return;
    members_follow_log(v);
    clone_follow_label(v);
    if (g->state_changed || v->membership_is_new) {
        g->state_changed = false;
        volume_update_state(v);
    }
    write_chosen(g);
    orders_pump(v);
    job_pump(v);
    if (!orders_block_writes(v))
        write_pump(g);
    read_pump(g);
}

/* Books the retained entries in the common budget, and applies this volume's share. */
static void share_budget(struct volume *v)
{
    struct volume_budget *b = v->options.budget;
    struct volume_group *g = &v->group[0];
    if (!b)
        return;
    uint64_t bytes = g->proposer->retained_bytes, share = v->options.retain_bytes;
    b->used_bytes = b->used_bytes - v->budget_bytes + bytes;
    b->n_users = b->n_users - (v->budget_bytes > 0) + (bytes > 0);
    v->budget_bytes = bytes;
    if (b->used_bytes > b->limit_bytes)
        share = min_u64(share, b->limit_bytes / b->n_users);
    if (share == g->proposer->params.retain_bytes)
        return;
    proposer_set_retention(g->proposer, io_now(v->reactor), share, &g->sink);
    v->pump_again = true;
}

static void pump_once(struct volume *v)
{
    bool recovered = v->hint.label.recoveries > v->recoveries;
    if (v->links_are_stale && !recovered)
        members_update_links(v);
    for (uint32_t i = 0; i < v->n_groups && !recovered; i++)
        group_pump(&v->group[i]);
    if (v->closing)
        return;
    MARK_IF(recovered, "volume: a recovery ends the session");
    if (volume_is_fenced(v) || (recovered && v->served))
        volume_fence(v);
    else if (recovered)
        session_restart(v);
    volume_update_access(v);
    share_budget(v);
    v->pump_again |= v->links_are_stale;
}

void volume_pump_soon(struct volume *v)
{
    timer_set(v->reactor, &v->orders.timer, io_now(v->reactor));
}

void volume_pump(struct volume *v)
{
    v->pump_again = true;
    if (v->pumping)
        return;
    v->pumping = true;
    while (v->pump_again && !v->closing) {
        v->pump_again = false;
        pump_once(v);
    }
    for (uint32_t i = 0; i < v->n_groups && !v->closing; i++)
        set_due_timer(&v->group[i]);
    v->pumping = false;
}

/* ---- links ---- */

static void link_up(struct replica_link *l)
{
    struct volume *v = l->user;
    for (uint32_t i = 0; i < v->n_groups; i++)
        observer_link_up(&v->group[i], l->index);
    report_link_up(v, l->index);
    for (uint32_t i = 0; i < v->n_groups; i++)
        volume_group_step(&v->group[i],
                          (struct proposer_event){.type = PROPOSER_LINK_UP, .link = l->index});
    volume_pump(v);
}

static void link_down(struct replica_link *l)
{
    struct volume *v = l->user;
    v->unknown_at &= ~(1u << l->index);
    for (uint32_t i = 0; i < v->n_groups; i++) {
        if (!v->fencing)
            volume_group_step(&v->group[i], (struct proposer_event){.type = PROPOSER_LINK_DOWN,
                                                                    .link = l->index});
        read_link_down(&v->group[i], l->index);
    }
    volume_pump(v);
}

static struct volume_group *group_find(struct volume *v, uint64_t id)
{
    for (uint32_t i = 0; i < v->n_groups; i++)
        if (v->group[i].id == id)
            return &v->group[i];
    return NULL;
}

/* Returns the highest format level in the labels that a reply reports. */
static uint64_t level_of(const struct msg *m)
{
    uint64_t level = 0;
    if (m->type == MSG_QUERY_ACK && m->u.holder.membership)
        level = m->u.holder.membership->label.level;
    for (uint32_t i = 0; m->type == MSG_PROMISE && i < m->u.promise.n_memberships; i++)
        level = max_u64(level, m->u.promise.memberships[i].label.level);
    return level;
}

static void link_msg(struct replica_link *l, const struct msg *m, struct buf *payload)
{
    struct volume *v = l->user;
    struct volume_group *g = group_find(v, m->group);
    const char *wrong = NULL;
    if (!g) {
        replica_link_drop(l, "it sent a message for a group that does not belong to this volume");
        return;
    }
    if (level_of(m) > LEVEL_MAX) {
        replica_link_drop(l, "the volume needs a higher format level; upgrade qbd on this host");
        return;
    }
    if (observer_on_msg(g, l->index, m) || volume_table_on_msg(v, m)) {
        volume_pump(v);
        return;
    }
    report_heard(v, l->index, m);
    if (m->type == MSG_PROBE_ACK)
        return;
    if (m->type == MSG_NACK && m->u.holder.unknown)
        v->unknown_at |= 1u << l->index;
    else
        v->unknown_at &= ~(1u << l->index);
    if (!members_screen(v, l->index, m)) {
        volume_pump(v);
        return;
    }
    switch (m->type) {
    case MSG_DATA:
    case MSG_BLOCK_STATUS_REPLY:
        wrong = read_answer(g, l->index, m, payload);
        break;
    case MSG_NACK:
        /*
         * If this refuses a READ, the read goes to another replica. The proposer learns of the
         * higher ballot in either case.
         */
        volume_group_step(
            g, (struct proposer_event){.type = PROPOSER_MSG, .link = l->index, .msg = m});
        wrong = read_answer(g, l->index, m, NULL);
        break;
    case MSG_ACCEPTED:
        trace_acked(g, l->index, m->u.accepted.through);
        volume_group_step(
            g, (struct proposer_event){.type = PROPOSER_MSG, .link = l->index, .msg = m});
        break;
    case MSG_QUERY_ACK:
    case MSG_PROMISE:
    case MSG_VALUE:
    case MSG_OPENED:
    case MSG_MISMATCH:
    case MSG_BEAT_ACK:
        volume_group_step(
            g, (struct proposer_event){.type = PROPOSER_MSG, .link = l->index, .msg = m});
        break;
    default:
        wrong = "it sent a message type that a front end does not accept";
    }
    if (wrong)
        replica_link_drop(l, wrong);
    volume_pump(v);
}

static struct buf *link_payload_buf(struct replica_link *l, const struct msg *m, uint32_t len)
{
    struct volume_group *g = group_find(l->user, m->group);
    return g ? read_payload_buf(g, l->index, m, len) : NULL;
}

static void link_stopped(struct replica_link *l)
{
    struct volume *v = l->user;
    if (!v->closing) {
        volume_link_removed(v, l->index);
        return;
    }
    assert(v->links_open > 0);
    if (--v->links_open == 0)
        timer_set(v->reactor, &v->tick, io_now(v->reactor));
}

const struct replica_link_handler volume_link_handler = {
    .up = link_up,
    .down = link_down,
    .msg = link_msg,
    .payload_buf = link_payload_buf,
    .stopped = link_stopped,
};

/* ---- time ---- */

/*
 * Every replica answers heartbeats, or queries about the holder. A replica that is silent for this
 * long may be gone: a power cut leaves a half-open connection. Reconnecting detects that, and
 * releases the old connection's unsent bytes and unanswered reads.
 */
static void drop_silent_links(struct volume *v, bool serving)
{
    uint64_t now = io_now(v->reactor), most = LINK_SILENT_LEASES * v->lease_ns;
    if (!serving && most < LINK_SILENT_STANDBY_NS)
        most = LINK_SILENT_STANDBY_NS;
    for (uint32_t i = 0; i < v->n_links && now - v->awake_ns > most; i++)
        if (!v->closing && volume_has_link(v, i) && replica_link_is_up(&v->link[i]) &&
            now - v->link[i].dialer.heard_ns > most) {
            MARK("volume: silent link dropped");
            replica_link_drop(
                &v->link[i],
                "it stopped answering (its host or daemon hangs, or the network drops packets)");
        }
}

/* A new length of the lease is safe at any time, because each grant states its own length. */
static void follow_book(struct volume *v)
{
    v->book_digest = book_digest(v->options.book);
    v->lease_ns = book_settings(v->options.book).lease_ms * NS_PER_MS;
    v->beat_ns = v->lease_ns / 5;
    for (uint32_t i = 0; i < v->n_groups; i++) {
        v->group[i].proposer->params.lease_ns = v->lease_ns;
        v->group[i].proposer->params.beat_ns = v->beat_ns;
    }
    members_follow_book(v);
}

/* A standby spends most of its time waiting for the end of a lease, and can sleep until then. */
static uint64_t next_tick_ns(const struct volume *v, bool serving)
{
    const struct proposer *p = v->group[0].proposer;
    uint64_t now = io_now(v->reactor), latest = now + v->beat_ns / 2;
    if (serving)
        return latest;
    uint64_t needed = p->state == PROPOSER_WAITING ? p->retry_at_ns : 0;
    return min_u64(latest, max_u64(needed, now + VOLUME_TICK_BUSY_NS));
}

static void on_tick(struct timer *t)
{
    struct volume *v = container_of(t, struct volume, tick);
    bool serving = true;
    uint64_t now = io_now(v->reactor);
    if (now - v->ticked_ns > v->lease_ns) {
        MARK("volume: it slept");
        /*
         * The messages that arrived meanwhile are still unread. So this time counts neither as a
         * replica's silence nor against a request's time limit.
         */
        v->awake_ns = now;
    }
    v->ticked_ns = now;
    for (uint32_t i = 0; i < v->n_groups; i++) {
        volume_group_step(&v->group[i], (struct proposer_event){.type = PROPOSER_TICK});
        serving &= v->group[i].proposer->state == PROPOSER_SERVING;
    }
    drop_silent_links(v, serving);
    drop_abandoned(v);
    fail_overdue(v);
    if (book_digest(v->options.book) != v->book_digest)
        follow_book(v);
    v->group[0].state_changed = true; /* This refreshes the holder's remaining lease time. */
    v->links_are_stale = true;        /* A former member may no longer need its link. */
    volume_pump(v);
    if (v->closing)
        return;
    timer_set(v->reactor, t, next_tick_ns(v, serving));
}

/* ---- sessions ---- */

static void group_begin(struct volume_group *g)
{
    struct volume *v = g->volume;
    struct proposer_params p = {
        .group = g->id,
        .id = v->proposer_id,
        .lease_ns = v->lease_ns,
        .beat_ns = v->beat_ns,
        .timeout_ns = ATTACH_TIMEOUT_NS,
        .retain_bytes = v->options.retain_bytes,
        .inflight_bytes = v->options.inflight_bytes,
        .n_replicas = v->n_links,
        .ring = g->ring,
        .ring_slots = g->ring_slots,
        .ring_is_zero = v->sessions == 1,
    };
    snprintf(p.name, sizeof p.name, "%s", v->frontend_name);
    uint32_t voters = members_voter_links(v);
    for (uint32_t i = 0; i < v->n_links; i++)
        if (voters >> i & 1)
            p.identity[i] = v->link[i].member;
    g->chosen = 0;
    g->disconnect = 0;
    g->want_session = false;
    g->space = (struct volume_space){0};
    g->state_changed = true;
    trace_forget(&g->trace);
    proposer_init(g->proposer, &p);
    members_update_links(v);
    volume_group_step(g, (struct proposer_event){.type = PROPOSER_ATTACH});
}

/*
 * Uses a new proposer ID, so that nothing from an earlier session is mistaken for this session's
 * (docs/internals/protocol.md#state). The links send the ID in their HELLO, so they reconnect.
 */
static void session_begin(struct volume *v)
{
    v->sessions++;
    do
        io_random(v->reactor, v->proposer_id.b, sizeof v->proposer_id.b);
    while (uuid_is_zero(&v->proposer_id));
    v->served = v->has_majority = v->has_successor = false;
    v->majority_lost_ns = 0;
    v->leased_since_ns = v->leased_until_ns = 0;
    for (uint32_t i = 0; i < v->n_links; i++)
        if (volume_has_link(v, i))
            replica_link_rename(&v->link[i], &v->proposer_id);
    volume_table_forget(v);
    members_begin(v);
    /* P6: with several groups the first is acquired before the others are asked for. */
    for (uint32_t i = 0; i < v->n_groups; i++)
        group_begin(&v->group[i]);
    timer_set(v->reactor, &v->tick, io_now(v->reactor) + VOLUME_TICK_BUSY_NS);
}

static uint32_t ring_slots_for(uint64_t retain_bytes)
{
    uint32_t n = VOLUME_RING_SLOTS_MIN;
    while (n < VOLUME_RING_SLOTS_MAX && (uint64_t)n * BLOCK_SIZE < retain_bytes)
        n *= 2;
    return n;
}

static int group_init(struct volume_group *g, struct volume *v, uint64_t id)
{
    g->volume = v;
    g->id = id;
    g->sink.fn = on_effect;
    g->ring_slots = ring_slots_for(v->options.retain_bytes);
    /* Only the pages of these arrays that are used take memory. */
    g->ring = calloc(g->ring_slots, sizeof *g->ring);
    g->proposer = malloc(sizeof *g->proposer);
    g->attempts = malloc(READ_ATTEMPTS_MAX * sizeof *g->attempts);
    if (!g->ring || !g->proposer || !g->attempts)
        return -ENOMEM;
    block_locks_init(&g->locks);
    struct list *const lists[] = {&g->granted,      &g->queue,         &g->unplaced,
                                  &g->inflight,     &g->reads_waiting, &g->reads_retry,
                                  &g->reads_active, &g->reads_at_base};
    for (unsigned i = 0; i < ARRAY_LEN(lists); i++)
        list_init(lists[i]);
    g->read_timer.fn = read_timer_fn;
    g->due_timer.fn = on_due;
    read_init(g);
    return 0;
}

static void volume_init(struct volume *v, struct reactor *r, const struct volume_options *o,
                        const struct volume_callbacks *cb)
{
    v->reactor = r;
    v->options = *o;
    if (v->options.retain_bytes == 0)
        v->options.retain_bytes = RETAIN_DEFAULT_BYTES;
    if (cb)
        v->cb = *cb;
    v->options.hint = NULL;
    v->hint = *o->hint;
    members_adopt(v, o->hint);
    orders_init(v);
    snprintf(v->frontend_name, sizeof v->frontend_name, "%s", o->frontend_name);
    io_random(r, &v->random_state, sizeof v->random_state);
    v->tick.fn = on_tick;
    list_init(&v->requests);
    list_init(&v->ops_free);
    v->export.name = v->name;
    v->export.description = v->description;
    v->export.size_bytes = (uint64_t)o->hint->size_blocks * BLOCK_SIZE;
    v->export.submit = volume_submit;
    snprintf(v->export.state, sizeof v->export.state, "volume %s is being attached", v->name);
}

int volume_open(struct reactor *r, const struct volume_options *o,
                const struct volume_callbacks *cb, struct volume **ret)
{
    if (!membership_is_valid(o->hint) || o->hint->size_blocks == 0)
        return -EINVAL;
    struct volume *v = calloc(1, sizeof *v);
    if (!v)
        return -ENOMEM;
    volume_init(v, r, o, cb);
    v->n_groups = 1;
    int rc = group_init(&v->group[0], v, o->group);
    if (rc < 0) {
        v->n_groups = 0;
        free(v->group[0].ring);
        free(v->group[0].proposer);
        free(v->group[0].attempts);
        free(v);
        return rc;
    }
    follow_book(v);
    session_begin(v);
    *ret = v;
    return 0;
}

struct export *volume_export(struct volume *v)
{
    return &v->export;
}

const char *volume_holder(const struct volume *v)
{
    return v->export.refused ? v->holder_name : NULL;
}

const struct membership *volume_membership(const struct volume *v)
{
    return &v->membership;
}

bool volume_has_lease(const struct volume *v)
{
    return v->export.attached && volume_has_majority(v);
}

void volume_end_session(struct volume *v)
{
    v->has_successor = true;
    volume_pump_soon(v);
}

bool volume_is_fencing(const struct volume *v)
{
    return v->fencing;
}

bool volume_needs_hint(const struct volume *v)
{
    return v->needs_hint;
}

void volume_retry(struct volume *v)
{
    if (v->closing || v->export.attached)
        return;
    v->unknown_at = 0; /* The members may have been created since they last answered. */
    v->absent = false;
    volume_group_step(&v->group[0], (struct proposer_event){.type = PROPOSER_RETRY});
    volume_pump_soon(v);
}

void volume_hint(struct volume *v, const struct membership *hint)
{
    if (v->closing || !members_take_hint(v, hint))
        return;
    MARK("volume: a hint names a later membership");
    volume_retry(v);
    volume_pump_soon(v);
}

static void on_closed(struct timer *t)
{
    struct volume *v = container_of(t, struct volume, tick);
    orders_deliver(v);
    if (v->close_done)
        v->close_done(v->close_user);
}

void volume_close(struct volume *v, void (*done)(void *user), void *user)
{
    assert(!v->closing);
    v->closing = true;
    v->close_done = done;
    v->close_user = user;
    orders_fail(v, "the front end has released the volume");
    fail_all(v, ESHUTDOWN);
    clone_close(v);
    timer_cancel(v->reactor, &v->tick);
    v->tick.fn = on_closed;
    for (uint32_t i = 0; i < v->n_groups; i++) {
        timer_cancel(v->reactor, &v->group[i].read_timer);
        timer_cancel(v->reactor, &v->group[i].due_timer);
        /* Without this beat, the last entries would stay uncommitted in the members' logs. */
        volume_group_step(&v->group[i], (struct proposer_event){.type = PROPOSER_BEAT});
        volume_group_step(&v->group[i], (struct proposer_event){.type = PROPOSER_DETACH});
    }
    volume_update_state(v);
    share_budget(v);
    report_stopped(v);
    for (uint32_t i = 0; i < v->n_links; i++)
        v->links_open += v->link[i].in_use;
    if (v->links_open == 0)
        timer_set(v->reactor, &v->tick, io_now(v->reactor));
    for (uint32_t i = 0; i < v->n_links; i++)
        if (volume_has_link(v, i))
            replica_link_stop(&v->link[i]);
    orders_deliver(v);
}

/*
 * Call this after volume_close() is done, or when the reactor is dead and will never call back (a
 * simulated crash). In the second case, the requests in flight are forgotten, and their buffers are
 * freed with the reactor's arena.
 */
void volume_free(struct volume *v)
{
    if (!v)
        return;
    timer_cancel(v->reactor, &v->tick);
    for (uint32_t i = 0; i < v->n_links; i++)
        if (v->link[i].in_use)
            timer_cancel(v->reactor, &v->link[i].timer);
    for (uint32_t i = 0; i < v->n_groups; i++) {
        struct volume_group *g = &v->group[i];
        timer_cancel(v->reactor, &g->read_timer);
        timer_cancel(v->reactor, &g->due_timer);
        free(g->ring);
        free(g->proposer);
        free(g->attempts);
    }
    orders_free(v);
    volume_table_forget(v);
    while (v->op_chunks) {
        struct op_chunk *chunk = v->op_chunks;
        v->op_chunks = chunk->next;
        free(chunk);
    }
    free(v);
}
