/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A volume: its life cycle, its tick and the entry of its requests. volume_internal.h
 * explains how the parts fit together.
 *
 * Guarantees:
 * - Requests wait while no majority is reachable, or fail after the operator's time limit.
 * - They continue by themselves when the same session gets its ballot back.
 * - They all fail if another front end has held the volume meanwhile (P7). The volume then begins a
 *   new session under a new proposer ID, which inherits nothing from the old session.
 */
#include "nbdserver/volume/control_internal.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/text.h"
#include "base/util/uuid.h"

#define RETAIN_DEFAULT_BYTES (UINT64_C(64) << 20)
#define BEATS_PER_LEASE 5u

/* ---- requests ---- */

/*
 * A request can lie beyond the end if its client was told a larger size, or if it was in transit
 * when the volume shrank.
 */
static bool is_beyond_end(const struct volume *v, const struct export_request *r)
{
    uint64_t size = min_u64(v->export.size_bytes, v->layout.n_blocks * BLOCK_SIZE);
    return r != &v->shrink.trim && (r->length > size || r->offset > size - r->length);
}

/* During a rollback the volume is half restored, whichever holder has begun it. */
static bool refuses_clients(const struct volume *v)
{
    const struct label *label = &v->lead->membership.label;
    return change_has_evicted(v) || label->state == LABEL_DELETED || label_is_rolling_back(label);
}

static void start_ops(struct volume *v, struct export_request *r)
{
    switch (r->op) {
    case EXPORT_READ:
        request_read(v, r);
        break;
    case EXPORT_BLOCK_STATUS:
        request_block_status(v, r);
        break;
    case EXPORT_CACHE:
        request_cache(v, r);
        break;
    case EXPORT_WRITE:
    case EXPORT_TRIM:
    case EXPORT_ZERO:
        write_gate_submit(v, r);
        break;
    case EXPORT_FLUSH:
        /*
         * A FLUSH covers the writes that were answered before it. Those were chosen before they
         * were answered, so they are durable on a majority. A FLUSH therefore has nothing to do or
         * wait for, and neither has FUA.
         */
        break;
    }
}

static void volume_submit(struct export *x, struct export_request *r)
{
    struct volume *v = container_of(x, struct volume, export);
    request_begin(v, r);
    v->client_request_ns = request_state(r)->submitted_ns;

    /* The trim after a shrink is the holder's own request, so it passes while clients do not. */
    bool is_from_client = r != &v->shrink.trim;
    if (v->env.fencing || v->closing || (is_from_client && refuses_clients(v)))
        r->error = ESHUTDOWN;
    else if (is_beyond_end(v, r))
        r->error = r->op == EXPORT_WRITE || r->op == EXPORT_ZERO ? ENOSPC : EINVAL;
    else
        start_ops(v, r);

    /* This answers the request at once if it has no ops. */
    request_put(v, r);
    volume_pump(v);
}

/* ---- time ---- */

/* A new length of the lease is safe at any time, because each grant states its own length. */
static void follow_book(struct volume *v)
{
    v->book_digest = book_digest(v->options.book);
    v->env.lease_ns = book_settings(v->options.book).lease_ms * NS_PER_MS;
    v->write_gate.cluster_has_level = book_settings(v->options.book).level >= WRITER_LOCK_LEVEL;

    /* The present grants still have the old length, so the beats may slow down only gradually. */
    uint64_t slowest_ns = v->env.beat_ns ? v->env.beat_ns + v->env.beat_ns / 8 : UINT64_MAX;
    v->env.beat_ns = min_u64(v->env.lease_ns / BEATS_PER_LEASE, slowest_ns);
}

/* All volumes tick at the same moments, so that their beats share a send. A standby spends most of
 * its time waiting for the end of a lease, and can sleep until then. */
static uint64_t next_tick_ns(const struct volume *v, bool serving)
{
    const struct proposer *p = v->lead->proposer;
    uint64_t now = io_now(v->reactor), interval = v->env.beat_ns / 2;
    uint64_t latest = now - now % interval + interval;
    if (serving || (p->state == PROPOSER_QUERYING && !p->waits_to_prepare))
        return latest;

    uint64_t needed = p->state == PROPOSER_WAITING ? p->retry_at_ns : 0;
    return min_u64(latest, max_u64(needed, now + TICK_BUSY_NS));
}

static void on_tick(struct timer *t)
{
    struct volume *v = container_of(t, struct volume, tick);
    uint64_t now = io_now(v->reactor);
    if (now - v->ticked_ns > v->env.lease_ns) {
        MARK("volume: it slept");
        /*
         * The messages that arrived meanwhile are still unread. So this time does not count against
         * a request's time limit.
         */
        v->awake_ns = now;
    }
    v->ticked_ns = now;

    bool serving = session_tick(v->lead);
    bool further_starts = further_groups_tick(v);
    requests_expire(v);

    /* Follow a changed book, or continue to slow the beats down to a longer lease. */
    if (book_digest(v->options.book) != v->book_digest ||
        v->env.beat_ns < v->env.lease_ns / BEATS_PER_LEASE)
        follow_book(v);

    v->lead->state_changed = true;   /* This refreshes the holder's remaining lease time. */
    v->lead->links_are_stale = true; /* A former member may no longer need its link. */
    volume_pump(v);

    if (v->closing)
        return;
    timer_set(v->reactor, t,
              min_u64(next_tick_ns(v, serving), further_starts ? now + TICK_BUSY_NS : UINT64_MAX));
}

/* ---- calls from a group ---- */

static struct volume *volume_of(const struct group_session *g)
{
    return container_of(g->env, struct volume, env);
}

static void on_pump(struct group_session *g)
{
    further_wake(g);
    volume_pump(volume_of(g));
}

static void on_membership(struct group_session *g)
{
    struct volume *v = volume_of(g);
    char cluster[37];
    if (g == v->lead)
        TEXT_SET(v->env.name, g->membership.label.name);
    g->name = layout_part_name(v->env.name, g->index);
    if (g != v->lead)
        return;

    /* A recovery may lose spans. Its layout applies when the session has ended. */
    if (g->membership.label.recoveries == g->recoveries &&
        layout_count_groups(&g->membership.label) > v->layout.n_groups)
        v->layout = layout_of(g->id, &g->membership.label);

    v->export.read_only = g->membership.label.flags & LABEL_READ_ONLY;
    v->export.sector_bytes = label_sector_bytes(&g->membership.label);

    /* `qbd attach` recognizes the volume by this description. */
    snprintf(v->description, sizeof v->description, "qbd %s %s",
             uuid_format(book_cluster(v->options.book), cluster), v->env.name);
}

static void complete_reply(struct group_session *g, struct command_reply *reply)
{
    rewrite_progress(volume_of(g), reply);
}

/* When the last session has closed, the tick's timer runs on_closed() and tells the owner. */
static void on_session_closed(struct group_session *g)
{
    list_for_each(l, &g->env->sessions)
        if (!session_at(l)->is_closed)
            return;
    timer_set(g->reactor, &volume_of(g)->tick, io_now(g->reactor));
}

static const struct session_callbacks session_callbacks = {
    .pump = on_pump,
    .may = further_may,
    .on_membership = on_membership,
    .complete_reply = complete_reply,
    .keeps_write = volume_write_is_wanted,
    .on_written = volume_write_done,
    .on_closed = on_session_closed,
};

/* ---- calls from the owner ---- */

static void volume_init(struct volume *v, struct reactor *r, const struct volume_options *o,
                        const struct volume_callbacks *cb)
{
    v->reactor = r;
    v->options = *o;
    if (cb)
        v->cb = *cb;
    v->options.hint = NULL;

    v->layout = layout_of(o->group, &o->hint->label);
    v->env = (struct session_env){.cb = &session_callbacks,
                                  .pool = o->pool,
                                  .volume = o->group,
                                  .retain_bytes =
                                      o->retain_bytes ? o->retain_bytes : RETAIN_DEFAULT_BYTES,
                                  .inflight_bytes = o->inflight_bytes};
    list_init(&v->env.sessions);

    further_groups_init(v);
    TEXT_SET(v->env.name, o->hint->label.name);
    TEXT_SET(v->env.frontend_name, o->frontend_name);
    io_random(r, &v->env.random_state, sizeof v->env.random_state);

    v->tick.fn = on_tick;
    list_init(&v->requests);
    list_init(&v->ops_free);
    list_init(&v->ops_granted);
    list_init(&v->write_gate.waiting);
    list_init(&v->reads);
    block_locks_init(&v->locks);

    v->export.name = v->env.name;
    v->export.description = v->description;
    v->export.size_bytes = (uint64_t)o->hint->size_blocks * BLOCK_SIZE;
    v->export.submit = volume_submit;
}

int volume_open(struct reactor *r, const struct volume_options *o,
                const struct volume_callbacks *cb, struct volume **ret)
{
    /* The hint must be that of a lead group, and must have the size. */
    if (!membership_is_valid(o->hint) || o->hint->size_blocks == 0 ||
        layout_of(o->group, &o->hint->label).span[0].first_group != o->group)
        return -EINVAL;

    struct volume *v = calloc(1, sizeof *v);
    if (!v)
        return -ENOMEM;

    volume_init(v, r, o, cb);
    v->lead = session_new(r, &v->env, &v->layout, 0);
    v->lead->hint = *o->hint;
    volume_copy_state(v);
    follow_book(v);

    session_begin(v->lead);
    timer_set(r, &v->tick, io_now(r) + TICK_BUSY_NS);

    *ret = v;
    return 0;
}

struct export *volume_export(struct volume *v)
{
    return &v->export;
}

const char *volume_holder(const struct volume *v)
{
    return v->export.refused ? v->lead->state.holder_name : NULL;
}

const struct membership *volume_membership(const struct volume *v)
{
    return &v->lead->membership;
}

bool volume_has_lease(const struct volume *v)
{
    return session_has_lease(v->lead);
}

void volume_defer_start(struct volume *v, uint64_t until_ns)
{
    v->env.next_start_ns = until_ns;
}

void volume_end_session(struct volume *v)
{
    v->has_successor = true;
    session_pump_soon(v->lead);
}

bool volume_has_damaged_write(const struct volume *v)
{
    return v->env.has_damaged_write;
}

bool volume_is_fencing(const struct volume *v)
{
    return v->env.fencing;
}

bool volume_needs_hint(const struct volume *v)
{
    return v->lead->state.needs_hint;
}

void volume_retry(struct volume *v)
{
    session_retry(v->lead);
}

void volume_hint(struct volume *v, const struct membership *hint)
{
    if (v->closing || !members_take_hint(v->lead, hint))
        return;
    MARK("volume: a hint names a later membership");
    volume_retry(v);
    session_pump_soon(v->lead);
}

static void deliver_replies(struct volume *v)
{
    list_for_each(l, &v->env.sessions)
        commands_deliver(session_at(l));
}

static void on_closed(struct timer *t)
{
    struct volume *v = container_of(t, struct volume, tick);
    deliver_replies(v);
    if (v->close_done)
        v->close_done(v->close_user);
}

void volume_close(struct volume *v, void (*done)(void *user), void *user)
{
    assert(!v->closing);
    v->closing = true;
    v->close_done = done;
    v->close_user = user;

    session_stop(v->lead);
    volume_fail_all(v, ESHUTDOWN);
    volume_close_base(v);

    /* From now on, the tick's timer only reports the end of the closing. */
    timer_cancel(v->reactor, &v->tick);
    v->tick.fn = on_closed;
    further_groups_close(v);
    snapshot_recovery_end(v);
    session_close(v->lead);
    volume_update_state(v);

    volume_share_budget(v, v->lead);
    deliver_replies(v);
}

void volume_free(struct volume *v)
{
    if (!v)
        return;

    timer_cancel(v->reactor, &v->tick);
    pause_end(v);
    list_for_each_safe(l, &v->env.sessions)
        session_free(session_at(l));
    further_groups_free(v);

    while (v->op_chunks) {
        struct op_chunk *chunk = v->op_chunks;
        v->op_chunks = chunk->next;
        free(chunk);
    }
    free(v);
}
