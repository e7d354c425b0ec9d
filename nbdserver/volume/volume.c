/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A volume: its life cycle, its pump, its fencing and its share of the memory. volume_internal.h
 * explains how the parts fit together.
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
#include "base/util/text.h"

#define RETAIN_DEFAULT_BYTES (UINT64_C(64) << 20)
#define BEATS_PER_LEASE 5u
#define TICK_BUSY_NS (20 * NS_PER_MS) /* The tick interval while the volume does not serve. */

/* ---- sessions and fencing (P7) ---- */

static void fail_all(struct volume *v, int error)
{
    rewrite_stop(v);
    requests_fail_all(v, error);
    list_for_each(l, &v->env.sessions)
        write_fail_all(session_at(l), error);
    assert(list_empty(&v->ops_granted) && block_locks_empty(&v->locks));
    assert(list_empty(&v->reads));
}

static void volume_restart(struct volume *v)
{
    secondaries_close(v);
    v->has_successor = false;
    v->shrink.state = SHRINK_IDLE;
    v->layout = layout_of(v->lead->id, &v->lead->hint.label);
    v->env.space.emergency_used = 0;
    session_restart(v->lead);
    timer_set(v->reactor, &v->tick, io_now(v->reactor) + TICK_BUSY_NS);
}

static void volume_fence(struct volume *v)
{
    MARK("volume: fenced");
    v->env.fencing = true;
    session_fence(v->lead);
    volume_copy_state(v);
    fail_all(v, ESHUTDOWN);
    if (v->cb.on_fenced && !v->closing)
        v->cb.on_fenced(v->cb.user, v);
    fail_all(v, ESHUTDOWN); /* Keep requests that arrived meanwhile out of the next session. */
    if (!v->closing)
        volume_restart(v);
}

/* ---- the pump ---- */

static void pump_lead(struct volume *v)
{
    struct group_session *g = v->lead;
    if (!session_pump(g))
        return;
    clone_follow_label(v);
    if (g->state_changed || g->membership_is_new) {
        g->state_changed = false;
        volume_update_state(v);
    }
    write_chosen(g);
    commands_answer_opens(g);
    change_pump(v);
    commands_answer_snapshots(g);
    shrink_pump(v);
    rewrite_pump(v);
    if (!v->client_list_is_new && !commands_block_writes(g)) {
        volume_write_granted(v);
        write_pump(g);
    }
    read_pump(g);
    secondaries_pump(v);
}

/* Books a user's new amount, and returns the most that the user may have. */
static uint64_t take_share(struct volume_budget *b, uint64_t old_bytes, uint64_t bytes)
{
    b->used_bytes = b->used_bytes - old_bytes + bytes;
    b->n_users = b->n_users - (old_bytes > 0) + (bytes > 0);
    return b->used_bytes > b->limit_bytes ? b->limit_bytes / b->n_users : UINT64_MAX;
}

void volume_share_budget(struct volume *v, struct group_session *g)
{
    struct volume_budget *own = &v->budget;
    uint64_t bytes = g->closing ? 0 : g->proposer->retained_bytes;
    own->limit_bytes = v->env.retain_bytes;
    if (v->options.budget)
        own->limit_bytes =
            min_u64(own->limit_bytes, take_share(v->options.budget, own->used_bytes,
                                                 own->used_bytes - g->budget_bytes + bytes));
    uint64_t share = min_u64(own->limit_bytes, take_share(own, g->budget_bytes, bytes));
    g->budget_bytes = bytes;
    if (share == g->proposer->params.retain_bytes)
        return;
    proposer_set_retention(g->proposer, io_now(v->reactor), share, &g->sink);
    v->env.pump_again = true;
}

static void pump_once(struct volume *v)
{
    bool recovered = v->lead->hint.label.recoveries > v->lead->recoveries;
    if (v->lead->links_are_stale && !recovered)
        members_update_links(v->lead);
    if (!recovered)
        pump_lead(v);
    if (v->closing)
        return;
    MARK_IF(recovered, "volume: a recovery ends the session");
    if (session_is_fenced(v->lead) || v->has_successor ||
        (recovered && (v->lead->state.served || v->secondaries.n_open > 0)))
        volume_fence(v);
    else if (recovered)
        volume_restart(v);
    volume_update_access(v);
    volume_share_budget(v, v->lead);
    v->env.pump_again |= v->lead->links_are_stale;
}

void volume_pump(struct volume *v)
{
    v->env.pump_again = true;
    if (v->pumping)
        return;
    v->pumping = true;
    while (v->env.pump_again && !v->closing) {
        v->env.pump_again = false;
        pump_once(v);
    }
    if (!v->closing)
        session_set_due_timer(v->lead);
    v->pumping = false;
}

/* ---- time ---- */

/* A new length of the lease is safe at any time, because each grant states its own length. */
static void follow_book(struct volume *v)
{
    v->book_digest = book_digest(v->options.book);
    v->env.lease_ns = book_settings(v->options.book).lease_ms * NS_PER_MS;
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
    bool secondary_starts = secondaries_tick(v);
    requests_expire(v);
    if (book_digest(v->options.book) != v->book_digest ||
        v->env.beat_ns < v->env.lease_ns / BEATS_PER_LEASE)
        follow_book(v);
    v->lead->state_changed = true;   /* This refreshes the holder's remaining lease time. */
    v->lead->links_are_stale = true; /* A former member may no longer need its link. */
    volume_pump(v);
    if (v->closing)
        return;
    timer_set(
        v->reactor, t,
        min_u64(next_tick_ns(v, serving), secondary_starts ? now + TICK_BUSY_NS : UINT64_MAX));
}

/* ---- calls from a group ---- */

static struct volume *volume_of(const struct group_session *g)
{
    return container_of(g->env, struct volume, env);
}

static void on_pump(struct group_session *g)
{
    secondary_wake(g);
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

static void on_session_closed(struct group_session *g)
{
    list_for_each(l, &g->env->sessions)
        if (!session_at(l)->is_closed)
            return;
    timer_set(g->reactor, &volume_of(g)->tick, io_now(g->reactor));
}

static const struct session_callbacks session_callbacks = {
    .pump = on_pump,
    .may = secondary_may,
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
    secondaries_init(v);
    TEXT_SET(v->env.name, o->hint->label.name);
    TEXT_SET(v->env.frontend_name, o->frontend_name);
    io_random(r, &v->env.random_state, sizeof v->env.random_state);
    v->tick.fn = on_tick;
    list_init(&v->requests);
    list_init(&v->ops_free);
    list_init(&v->ops_granted);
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
    fail_all(v, ESHUTDOWN);
    clone_close(v);
    timer_cancel(v->reactor, &v->tick);
    v->tick.fn = on_closed;
    secondaries_close(v);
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
    list_for_each_safe(l, &v->env.sessions)
        session_free(session_at(l));
    secondaries_free(v);
    while (v->op_chunks) {
        struct op_chunk *chunk = v->op_chunks;
        v->op_chunks = chunk->next;
        free(chunk);
    }
    free(v);
}
