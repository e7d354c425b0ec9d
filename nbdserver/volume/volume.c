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

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/mark.h"

#define RETAIN_DEFAULT_BYTES (UINT64_C(64) << 20)
#define LEASE_DEFAULT_MS 2000u
/*
 * The replicas are asked about the holder again at about the end of its lease. Their answer may
 * take this long.
 */
#define LEASED_GRACE_NS (200 * NS_PER_MS)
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
            members_unplaced(v);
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

void request_done(struct export_request *r, struct volume *v)
{
    assert(r->pending == 0 && list_empty(&request_state(r)->ops));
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

static void volume_submit(struct export *x, struct export_request *r)
{
    struct volume *v = container_of(x, struct volume, export);
    struct request_state *s = request_state(r);
    r->error = 0;
    r->pending = 1; /* Keeps the request from completing before all its ops exist. */
    *s = (struct request_state){.submitted_ns = io_iteration_now(v->reactor)};
    list_init(&s->ops);
    list_push_back(&v->requests, &r->link);
    v->n_requests++;
    v->reactor->queue_depth++;
    if (v->fencing || v->closing)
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
    if (--r->pending == 0)
        request_done(r, v);
    volume_pump(v);
}

static void fail_all(struct volume *v, int error)
{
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
               list_empty(&g->reads_waiting));
    }
}

/*
 * Returns true if requests can be answered now. Leases from a quorum show that a quorum has
 * answered within the last seconds.
 */
static bool volume_has_majority(const struct volume *v)
{
    uint64_t watermark, now = io_now(v->reactor);
    for (uint32_t i = 0; i < v->n_groups; i++) {
        const struct proposer *p = v->group[i].proposer;
        if (p->state != PROPOSER_SERVING || !proposer_can_read(p, now, &watermark))
            return false;
    }
    return true;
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
    }
}

bool request_reads_in_vain(struct export_request *r)
{
    list_for_each(p, &request_state(r)->ops) {
        const struct volume_read *read = &container_of(p, struct volume_op, of_request)->read;
        if (read->active && read->retry_delay_ns != 0)
            return true;
    }
    return false;
}

/* Replicas may still answer while their disks hang. Then no new write is chosen. */
static bool writes_in_vain(const struct volume *v, const struct export_request *r, uint64_t now)
{
    if (r->op != EXPORT_WRITE && r->op != EXPORT_ZERO && r->op != EXPORT_TRIM)
        return false;
    for (uint32_t i = 0; i < v->n_groups; i++)
        if (!list_empty(&v->group[i].inflight) &&
            now - v->group[i].chosen_ns >= v->options.fail_after_ns)
            return true;
    return false;
}

static struct export_request *find_overdue(struct volume *v, uint64_t now)
{
    bool has_majority = volume_has_majority(v);
    list_for_each(p, &v->requests) {
        struct export_request *r = container_of(p, struct export_request, link);
        if (now - request_state(r)->submitted_ns < v->options.fail_after_ns)
            break;
        if (!has_majority || request_reads_in_vain(r) || writes_in_vain(v, r, now))
            return r;
    }
    return NULL;
}

static void fail_overdue(struct volume *v)
{
    uint64_t now = io_now(v->reactor);
    if (v->options.fail_after_ns == 0 || now - v->awake_ns < v->options.fail_after_ns)
        return;
    for (struct export_request *r; (r = find_overdue(v, now));) {
        MARK("volume: request overdue");
        request_fail(v, r, EIO);
    }
}

/* ---- state and log messages ---- */

static unsigned links_up(const struct volume *v)
{
    unsigned n = 0;
    for (uint32_t i = 0; i < v->n_configured; i++)
        n += replica_link_is_up(&v->link[i]);
    return n;
}

static const char *first_problem(const struct volume *v, const char **ret_name)
{
    for (uint32_t i = 0; i < v->n_configured; i++) {
        if (!replica_link_is_up(&v->link[i]) && v->link[i].problem[0]) {
            *ret_name = v->link[i].replica->name;
            return v->link[i].problem;
        }
    }
    return NULL;
}

/*
 * Returns the proposer of the first group that does not serve, or NULL. All groups must serve
 * before any client is served (P6).
 */
static const struct proposer *volume_laggard(const struct volume *v)
{
    for (uint32_t i = 0; i < v->n_groups; i++)
        if (v->group[i].proposer->state != PROPOSER_SERVING)
            return v->group[i].proposer;
    return NULL;
}

PRINTF_LIKE(2, 3) static void say(struct volume *v, const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(v->export.state, sizeof v->export.state, fmt, ap);
    va_end(ap);
}

/* Remembers which other front end holds the volume. The proposer forgets it between attempts. */
static void volume_note_holder(struct volume *v, const struct proposer *p, uint64_t now)
{
    bool asking = p && (p->state == PROPOSER_WAITING || p->state == PROPOSER_QUERYING);
    if (!asking || now > v->leased_until_ns + LEASED_GRACE_NS)
        v->leased_since_ns = 0;
    if (!asking || uuid_is_zero(&p->holder) || p->holder_until_ns <= now)
        return;
    if (v->leased_since_ns == 0)
        v->leased_since_ns = now;
    v->leased_until_ns = p->holder_until_ns;
    snprintf(v->holder_name, sizeof v->holder_name, "%.*s", (int)sizeof p->holder_name - 1,
             p->holder_name[0] ? p->holder_name : "another front end");
}

/*
 * Sets export.state. Returns true if waiting is useless because another live front end holds the
 * volume. Names are unique, so a holder with this front end's name is an earlier run of it, which
 * will not renew its lease.
 */
static bool volume_say(struct volume *v, const struct proposer *p)
{
    uint64_t now = io_now(v->reactor);
    const char *name = "", *problem;
    volume_note_holder(v, p, now);
    v->absent = false;
    if (v->closing) {
        say(v, "volume %s is being released", v->name);
    } else if (!p && v->majority_lost_ns != 0) {
        say(v, "volume %s: no majority of the replicas answers; requests wait", v->name);
    } else if (!p) {
        say(v, "volume %s is being served", v->name);
    } else if (v->leased_since_ns != 0) {
        uint64_t tenths =
            v->leased_until_ns > now ? (v->leased_until_ns - now) / (NS_PER_S / 10) : 0;
        say(v, "volume %s is held by %s; its lease ends in %llu.%llu s", v->name, v->holder_name,
            (unsigned long long)tenths / 10, (unsigned long long)tenths % 10);
        /*
         * Restarted replicas do not know the holder's name. Until the lease is seen to be renewed,
         * it may belong to an earlier run of this front end.
         */
        return p->holder_name[0] ? strcmp(v->holder_name, v->frontend_name) != 0
                                 : v->leased_until_ns - v->leased_since_ns > 2 * v->lease_ns;
    } else if ((unsigned)__builtin_popcount(v->unknown_at & ((1u << v->n_configured) - 1)) >=
               v->n_configured / 2 + 1) {
        v->absent = true;
        say(v,
            "volume %s does not exist on a majority of its replicas: see qbd status. If it is new, "
            "run qbd volume create --cluster FILE %s",
            v->name, v->name);
    } else if (links_up(v) < v->n_configured / 2 + 1) {
        problem = first_problem(v, &name);
        say(v, "volume %s waits for a majority of its replicas: %u of %u are connected%s%s%s%s",
            v->name, links_up(v), v->n_configured, problem ? "; " : "", name, problem ? ": " : "",
            problem ? problem : "");
    } else {
        say(v, "volume %s is being attached", v->name);
    }
    return false;
}

static void volume_serves(struct volume *v)
{
    v->export.size_bytes = members_size_bytes(v);
    if (v->export.size_bytes != v->config->size_bytes)
        log_warning("volume %s: its size is %llu bytes, but the configuration says %llu; update "
                    "the configuration",
                    v->name, (unsigned long long)v->export.size_bytes,
                    (unsigned long long)v->config->size_bytes);
    log_info("volume %s: %s (the session starts at slot %llu)", v->name,
             v->served ? "attached again" : "attached",
             (unsigned long long)v->group[0].proposer->session_slot);
    v->served = true;
    v->warned_of[0] = 0;
}

/*
 * Logs one line when the majority is lost and one when it is back. Before the first majority,
 * export.state says what the volume waits for.
 */
static void volume_note_majority(struct volume *v, const struct proposer *laggard)
{
    bool has = volume_has_majority(v), lost = v->has_majority && !has;
    uint64_t now = io_now(v->reactor);
    v->has_majority = has;
    if (lost) {
        v->majority_lost_ns = now;
        MARK("volume: majority lost");
        if (laggard)
            log_warning("%s; requests wait", v->export.state);
        else
            log_warning("volume %s: no majority of the replicas answers; requests wait", v->name);
    } else if (has && v->majority_lost_ns != 0) {
        uint64_t tenths = (now - v->majority_lost_ns) / (NS_PER_S / 10);
        v->majority_lost_ns = 0;
        log_info("volume %s is available again after %llu.%llu s", v->name,
                 (unsigned long long)tenths / 10, (unsigned long long)tenths % 10);
    }
}

/*
 * The export is attached only while the volume serves. At other times, new clients wait in their
 * handshake, and the requests of connected clients wait.
 */
static void volume_update_state(struct volume *v)
{
    const struct proposer *laggard = volume_laggard(v);
    bool was_attached = v->export.attached, was_refused = v->export.refused, was_absent = v->absent;
    bool refused = volume_say(v, laggard);
    v->export.attached = !laggard && !v->closing;
    v->export.refused = refused;
    if (v->export.attached && !was_attached)
        volume_serves(v);
    if (!v->closing)
        volume_note_majority(v, laggard);
    bool news = refused && strcmp(v->warned_of, v->holder_name) != 0;
    if (news)
        memcpy(v->warned_of, v->holder_name, sizeof v->warned_of);
    if (news || (v->absent && !was_absent))
        log_warning("%s", v->export.state);
    if ((v->export.attached != was_attached || refused != was_refused) && v->cb.on_state)
        v->cb.on_state(v->cb.user, v);
}

/* Updates the export's size. A standby learns of a new size from the replicas. */
static void volume_update_size(struct volume *v)
{
    uint64_t size = v->export.size_bytes,
             told = v->group[0].proposer->committed.size_blocks * BLOCK_SIZE;
    if (v->export.attached)
        size = members_size_bytes(v);
    else if (!v->served && told != 0)
        size = told;
    if (size == v->export.size_bytes)
        return;
    v->export.size_bytes = size;
    log_info("volume %s: its size is now %llu bytes", v->name,
             (unsigned long long)v->export.size_bytes);
    v->pump_again = true; /* Work that waits for the new size can continue. */
    if (v->cb.on_state)
        v->cb.on_state(v->cb.user, v);
}

/* ---- fenced (P7) ---- */

static void volume_fence(struct volume *v)
{
    MARK("volume: fenced");
    log_error(
        "volume %s: another front end%s%s has taken it over; this front end fails its requests in "
        "flight, closes its clients' connections and waits to attach the volume again",
        v->name, v->leased_since_ns ? ", " : "", v->leased_since_ns ? v->holder_name : "");
    v->fencing = true;
    v->export.attached = false;
    members_fail(v,
                 "another front end has taken over the volume; send the request to that front end");
    say(v, "volume %s was taken over by another front end", v->name);
    fail_all(v, ESHUTDOWN);
    if (v->cb.on_fenced)
        v->cb.on_fenced(v->cb.user, v);
    fail_all(v, ESHUTDOWN); /* Keep requests that arrived meanwhile out of the next session. */
    for (uint32_t i = 0; i < v->n_groups; i++)
        /* The proposer releases its entries. */
        volume_group_step(&v->group[i], (struct proposer_event){.type = PROPOSER_DETACH});
    session_begin(v);
    v->fencing = false;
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
    return false;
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
    write_chosen(g);
    members_pump(v);
    if (!members_block_writes(v))
        write_pump(g);
    read_pump(g);
}

void volume_pump(struct volume *v)
{
    v->pump_again = true;
    if (v->pumping)
        return;
    v->pumping = true;
    while (v->pump_again && !v->closing) {
        v->pump_again = false;
        bool changed = false;
        if (v->n_wanted > 0)
            members_link_wanted(v);
        for (uint32_t i = 0; i < v->n_groups; i++) {
            group_pump(&v->group[i]);
            changed |= v->group[i].state_changed;
            v->group[i].state_changed = false;
        }
        if (volume_is_fenced(v)) {
            volume_fence(v);
            changed = v->pump_again = true;
        }
        if (changed)
            volume_update_state(v);
        volume_update_size(v);
    }
    for (uint32_t i = 0; i < v->n_groups && !v->closing; i++)
        set_due_timer(&v->group[i]);
    v->pumping = false;
}

/* ---- links ---- */

static void link_up(struct replica_link *l)
{
    struct volume *v = l->user;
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

static void link_msg(struct replica_link *l, const struct msg *m, struct buf *payload)
{
    struct volume *v = l->user;
    struct volume_group *g = group_find(v, m->group);
    const char *wrong = NULL;
    if (!g) {
        replica_link_drop(l, "it sent a message for a group that does not belong to this volume");
        return;
    }
    report_heard(v, l->index, m);
    if (m->type == MSG_PROBE_ACK)
        return;
    if (m->type == MSG_NACK && m->u.holder.unknown)
        v->unknown_at |= 1u << l->index;
    else
        v->unknown_at &= ~(1u << l->index);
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
    if (--v->links_open == 0 && v->close_done)
        v->close_done(v->close_user);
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
        if (v->link[i].replica && replica_link_is_up(&v->link[i]) &&
            now - v->link[i].heard_ns > most) {
            MARK("volume: silent link dropped");
            replica_link_drop(
                &v->link[i],
                "it stopped answering (its host or daemon hangs, or the network drops packets)");
        }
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
    volume_update_state(v); /* This refreshes the holder's remaining lease time. */
    volume_pump(v);
    uint64_t interval = v->beat_ns / 2;
    if (!serving && interval > VOLUME_TICK_BUSY_NS)
        interval = VOLUME_TICK_BUSY_NS;
    timer_set(v->reactor, t, io_now(v->reactor) + interval);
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
        .n_replicas = v->n_configured,
        .ring = g->ring,
        .ring_slots = g->ring_slots,
    };
    snprintf(p.name, sizeof p.name, "%s", v->frontend_name);
    for (uint32_t i = 0; i < v->n_configured; i++)
        p.identity[i] = v->link[i].replica->identity;
    g->chosen = 0;
    g->disconnect = 0;
    g->want_session = false;
    g->space = (struct volume_space){0};
    g->state_changed = true;
    trace_forget(&g->trace);
    proposer_init(g->proposer, &p);
    members_begin(v, g);
    volume_group_step(g, (struct proposer_event){.type = PROPOSER_ATTACH});
}

/*
 * Uses a new proposer ID, so that nothing from an earlier session is mistaken for this session's
 * (docs/internals/protocol.md#state). The links send the ID in their HELLO, so they reconnect.
 */
static void session_begin(struct volume *v)
{
    bool first = v->sessions++ == 0;
    do
        io_random(v->reactor, v->proposer_id.b, sizeof v->proposer_id.b);
    while (uuid_is_zero(&v->proposer_id));
    v->served = v->has_majority = false;
    v->majority_lost_ns = 0;
    v->leased_since_ns = v->leased_until_ns = 0;
    for (uint32_t i = 0; i < v->n_links && !first; i++)
        if (v->link[i].replica && !(v->removing >> i & 1))
            replica_link_rename(&v->link[i], &v->proposer_id);
    /* P6: with several groups the first is acquired before the others are asked for. */
    for (uint32_t i = 0; i < v->n_groups; i++)
        group_begin(&v->group[i]);
    if (first)
        for (uint32_t i = 0; i < v->n_links; i++)
            replica_link_start(&v->link[i], &v->proposer_id, v->frontend_name);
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
    /* proposer_init() clears the ring and the proposer at the start of each session. */
    g->ring = malloc(g->ring_slots * sizeof *g->ring);
    g->proposer = malloc(sizeof *g->proposer);
    g->attempts = calloc(READ_ATTEMPTS_MAX, sizeof *g->attempts);
    if (!g->ring || !g->proposer || !g->attempts)
        return -ENOMEM;
    block_locks_init(&g->locks);
    struct list *const lists[] = {&g->granted,       &g->queue,       &g->unplaced,    &g->inflight,
                                  &g->reads_waiting, &g->reads_retry, &g->reads_active};
    for (unsigned i = 0; i < ARRAY_LEN(lists); i++)
        list_init(lists[i]);
    g->read_timer.fn = read_timer_fn;
    g->due_timer.fn = on_due;
    read_init(g);
    return 0;
}

static void volume_init(struct volume *v, struct reactor *r, const struct volume_options *o,
                        const struct volume_callbacks *cb, const struct volume_config *vc)
{
    char id[37];
    v->reactor = r;
    v->options = *o;
    if (v->options.retain_bytes == 0)
        v->options.retain_bytes = RETAIN_DEFAULT_BYTES;
    if (cb)
        v->cb = *cb;
    v->config = vc;
    snprintf(v->name, sizeof v->name, "%s", vc->name);
    snprintf(v->frontend_name, sizeof v->frontend_name, "%s", o->frontend_name);
    v->lease_ns = (o->config->lease_ms ? o->config->lease_ms : LEASE_DEFAULT_MS) * NS_PER_MS;
    v->beat_ns = v->lease_ns / 5;
    io_random(r, &v->random_state, sizeof v->random_state);
    v->tick.fn = on_tick;
    list_init(&v->requests);
    list_init(&v->ops_free);
    v->export.name = v->name;
    snprintf(v->description, sizeof v->description, "qbd %s %s", uuid_format(&o->config->id, id),
             v->name);
    /* `qbd attach` recognizes the volume by this description. */
    v->export.description = v->description;
    v->export.size_bytes = vc->size_bytes;
    v->export.read_only = vc->read_only;
    v->export.submit = volume_submit;
    snprintf(v->export.state, sizeof v->export.state, "volume %s is being attached", v->name);
    v->n_links = v->n_configured = vc->n_replicas;
    for (uint32_t i = 0; i < v->n_links; i++)
        volume_link_init(v, i, &o->config->replicas[vc->replica[i]]);
}

int volume_open(struct reactor *r, const struct volume_options *o,
                const struct volume_callbacks *cb, struct volume **ret)
{
    const struct volume_config *vc = config_find_volume(o->config, o->volume_name);
    if (!vc)
        return -ENOENT;
    if (vc->n_replicas == 0 || vc->n_replicas > MEMBERS_MAX || vc->size_bytes == 0 ||
        vc->size_bytes % BLOCK_SIZE != 0)
        return -EINVAL;
    struct volume *v = calloc(1, sizeof *v);
    if (!v)
        return -ENOMEM;
    volume_init(v, r, o, cb, vc);
    v->n_groups = 1;
    int rc = group_init(&v->group[0], v, vc->group);
    if (rc < 0) {
        v->n_groups = 0;
        free(v->group[0].ring);
        free(v->group[0].proposer);
        free(v->group[0].attempts);
        free(v);
        return rc;
    }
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

void volume_close(struct volume *v, void (*done)(void *user), void *user)
{
    assert(!v->closing);
    v->closing = true;
    v->close_done = done;
    v->close_user = user;
    members_fail(v, "this front end is stopping; send the request to the volume's next holder");
    fail_all(v, ESHUTDOWN);
    timer_cancel(v->reactor, &v->tick);
    for (uint32_t i = 0; i < v->n_groups; i++) {
        timer_cancel(v->reactor, &v->group[i].read_timer);
        timer_cancel(v->reactor, &v->group[i].due_timer);
        volume_group_step(&v->group[i], (struct proposer_event){.type = PROPOSER_DETACH});
    }
    volume_update_state(v);
    report_stopped(v);
    for (uint32_t i = 0; i < v->n_links; i++)
        v->links_open += v->link[i].replica != NULL;
    for (uint32_t i = 0; i < v->n_links; i++)
        if (v->link[i].replica && !(v->removing >> i & 1))
            replica_link_stop(&v->link[i]);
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
        if (v->link[i].replica)
            timer_cancel(v->reactor, &v->link[i].timer);
    for (uint32_t i = 0; i < v->n_groups; i++) {
        struct volume_group *g = &v->group[i];
        timer_cancel(v->reactor, &g->read_timer);
        timer_cancel(v->reactor, &g->due_timer);
        free(g->ring);
        free(g->proposer);
        free(g->attempts);
    }
    while (v->op_chunks) {
        struct op_chunk *chunk = v->op_chunks;
        v->op_chunks = chunk->next;
        free(chunk);
    }
    free(v);
}
