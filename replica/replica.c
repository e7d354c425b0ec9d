/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The lifecycle of a replica and its groups. The acceptor's effects become records and replies, and
 * the store's callbacks become acceptor events.
 *
 * The acceptor determines the order. Effects that persist state go to the store as they occur. A
 * reply waits in `deferred` until the record that it depends on is durable.
 */
#include "replica/replica_internal.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/stamp.h"
#include "base/util/mark.h"
#include "replica/shards.h"

struct replica_group *replica_find_group(struct replica *r, uint64_t group)
{
    return hash_get(&r->groups_by_id, group);
}

struct replica_group *replica_find_member(struct replica *r, uint64_t group)
{
    struct replica_group *g = replica_find_group(r, group);
    return g ? g : hash_get(&r->quarantined_by_id, group);
}

struct connection *replica_find_connection(struct replica *r, uint32_t id)
{
    return (struct connection *)server_find(&r->server, id);
}

static void name_group(struct replica_group *g)
{
    const char *name = g->acceptor.committed.label.name;
    if (name[0])
        snprintf(g->label, sizeof g->label, "volume %s", name);
    else
        snprintf(g->label, sizeof g->label, "group %llu", (unsigned long long)g->id);
}

/* ---- the address book ---- */

static void take_settings(struct replica *r, struct cluster_settings s)
{
    r->settings = s;
    pace_init(&r->pace, s.resync_floor_bytes_per_s, s.resync_ceiling_bytes_per_s,
              io_now(r->reactor));
    pace_share(&r->pace, r->superblock.shard_count);
}

void replica_follow_book(struct replica *r)
{
    uint64_t digest = book_digest(r->book);
    if (digest == r->book_digest)
        return;
    r->book_digest = digest;
    peers_follow_book(r);
    struct cluster_settings s = book_settings(r->book);
    if (s.resync_floor_bytes_per_s != r->settings.resync_floor_bytes_per_s ||
        s.resync_ceiling_bytes_per_s != r->settings.resync_ceiling_bytes_per_s)
        take_settings(r, s);
}

/* ---- answers ---- */

/*
 * A front end considers a change of voters finished once enough voters report it as committed, and
 * another disk may be lost after that. So do not report the commit until it would survive a power
 * cut.
 */
static void tell_durable_membership(const struct replica_group *g, struct msg *m)
{
    uint64_t slot = g->acceptor.committed.slot;
    if (slot > 0 && m->u.beat_ack.commit >= slot &&
        store_durable_membership(g->replica->store, g->id) < slot) {
        MARK("replica: new voters are known, not durably yet");
        m->u.beat_ack.commit = slot - 1;
    }
}

void replica_defer(struct replica_group *g, uint32_t connection, const struct msg *m,
                   uint64_t after)
{
    struct replica *r = g->replica;
    size_t n = wire_encode(m, 0, r->scratch);
    struct deferred *d = calloc(1, sizeof *d);
    if (!d) {
        log_error("out of memory for a reply; exiting");
        abort();
    }
    d->after = after;
    d->connection = connection;
    d->frame = buf_alloc_must(r->reactor->arena, n);
    memcpy(d->frame->data, r->scratch, n);
    d->frame_len = (uint32_t)n;
    list_push_back(&g->deferred, &d->link);
}

static void send_or_defer(struct replica_group *g, const struct acceptor_effect *e)
{
    struct replica *r = g->replica;
    if (e->after <= g->acceptor.durable_seq && list_empty(&g->deferred)) {
        struct connection *s = replica_find_connection(r, e->link);
        if (s)
            wire_peer_send(&s->caller.peer, &e->msg);
        return;
    }
    /*
     * Encode the reply now, so that it describes the log as of the record (A1). It is sent once the
     * record is durable.
     */
    replica_defer(g, e->link, &e->msg, e->after);
}

void replica_reply_when_durable(struct replica_group *g, struct connection *s, const struct msg *m)
{
    send_or_defer(
        g, &(struct acceptor_effect){.after = g->acceptor.seq, .link = s->caller.id, .msg = *m});
}

static void deferred_free(struct deferred *d)
{
    buf_unref(d->frame);
    free(d);
}

void replica_discard_deferred(struct replica_group *g)
{
    for (struct list *l; (l = list_pop_front(&g->deferred));)
        deferred_free(container_of(l, struct deferred, link));
}

void replica_send_deferred(struct replica_group *g, uint64_t through)
{
    while (!list_empty(&g->deferred)) {
        struct deferred *d = container_of(g->deferred.next, struct deferred, link);
        if (d->after > through)
            break;
        list_remove(&d->link);
        struct connection *s = replica_find_connection(g->replica, d->connection);
        if (s && s->caller.peer.conn) {
            /* The stamp must cover the record that the reply has waited for. */
            stamp_frame(d->frame->data, store_stamp(g->replica->store));
            struct segment seg = {.buf = d->frame, .ptr = d->frame->data, .len = d->frame_len};
            conn_send(s->caller.peer.conn, &seg, 1);
        }
        deferred_free(d);
    }
}

/* ---- effects and events ---- */

static void run_effect(struct replica_group *g, struct acceptor_effect *e)
{
    struct replica *r = g->replica;
    switch (e->type) {
    case ACCEPTOR_PROMISE:
        store_promise(r->store, g->id, &g->acceptor.promised, g->acceptor.max_lease_ns, e->seq);
        break;
    case ACCEPTOR_CUT:
        store_cut(r->store, g->id, e->slot, e->seq);
        break;
    case ACCEPTOR_APPEND:
        store_append(r->store, e->entry, e->seq);
        break;
    case ACCEPTOR_REFILL:
        store_refill(r->store, e->entry, e->seq);
        break;
    case ACCEPTOR_SEND:
        stamp_message(&e->msg, store_stamp(r->store));
        if (e->msg.type == MSG_BEAT_ACK)
            tell_durable_membership(g, &e->msg);
        send_or_defer(g, e);
        break;
    case ACCEPTOR_COMMIT:
        store_commit(r->store, g->id, e->slot);
        break;
    case ACCEPTOR_BEHIND:
        r->n_behind++;
        catchup_wanted(g, &e->target);
        break;
    case ACCEPTOR_MEMBERSHIP:
        name_group(g);
        log_info("%s: membership changed to %u voters and %u learners%s", g->label,
                 g->acceptor.committed.n_voters, g->acceptor.committed.n_learners,
                 g->acceptor.has_uncommitted ? "; another change is in progress" : "");
        break;
    }
}

/*
 * The acceptor is never stepped from here, because no effect calls back before it returns. The
 * store reports only from its iteration hook or from completions.
 */
void replica_run_effects(struct replica_group *g)
{
    struct acceptor_effects *fx = &g->replica->effects;
    for (uint32_t i = 0; i < fx->n; i++)
        run_effect(g, &fx->effect[i]);
    fx->n = 0;
    roster_watch(g);
    divergence_note_commit(g);
}

void replica_step(struct replica_group *g, struct acceptor_event *ev)
{
    assert(g->replica->effects.n == 0); /* An effect must never step the acceptor. */
    /*
     * Leases need the exact time. Most events are entries and their durability, which use the time
     * only in a refusal.
     */
    bool exact =
        ev->type == ACCEPTOR_MSG ? ev->msg->type != MSG_ACCEPT : ev->type != ACCEPTOR_DURABLE;
    ev->now_ns = exact ? io_now(g->replica->reactor) : io_iteration_now(g->replica->reactor);
    credits_before_step(g, ev);
    acceptor_step(&g->acceptor, ev, &g->replica->effects);
    replica_run_effects(g);
    credits_after_step(g);
}

/* ---- store callbacks ---- */

static void on_store_group(void *user, const struct store_group_state *st)
{
    struct replica *r = user;
    struct acceptor_state s = {
        .group = st->group,
        .identity = st->identity,
        .size_blocks = st->size_blocks,
        .promised = st->promised,
        .max_lease_ns = st->max_lease_ns,
        .log = st->log,
        .n_lost = st->n_lost,
        .lost = st->lost,
        .committed = st->committed,
        .uncommitted = st->uncommitted.n_voters ? &st->uncommitted : NULL,
        .commit = st->commit,
        .restarted = true,
        .needs_resync = st->needs_resync,
        .retired = st->retired,
    };
    struct replica_group *g = replica_add_group(r, &s);
    /* A disk that takes a new identity thereby quarantines the members of all its shards. */
    if (st->quarantined || !uuid_same_disk(&st->identity, &r->superblock.identity))
        quarantine_set(g, true);
    /* Thousands of lines about idle groups would bury all others. */
    if (r->groups_by_id.n + r->quarantined_by_id.n > STATUS_GROUPS_MAX && !st->n_lost &&
        !st->needs_resync)
        return;
    struct log_pos last = paxos_log_last(st->log);
    log_info("%s: loaded from disk: committed and applied through slot %llu, log %llu..%llu%s%s",
             g->label, (unsigned long long)st->commit, (unsigned long long)st->log->base.slot + 1,
             (unsigned long long)last.slot,
             st->n_lost ? "; some entries are lost and will be fetched from peers" : "",
             g->life == GROUP_QUARANTINED ? "; quarantined"
             : st->needs_resync           ? "; needs resync"
                                          : "");
}

int replica_listen(struct replica *r, char why[256])
{
    int err = server_listen(&r->server, r->listen_address);
    if (err)
        snprintf(why, 256, "cannot listen on %.112s: %s", r->listen_address,
                 error_text_listen(err));
    return err;
}

const char *replica_bound_address(const struct replica *r)
{
    return r->server.listener->address;
}

static void on_store_ready(void *user, int err, const char *why)
{
    struct replica *r = user;
    char text[256]; /* Must stay valid while on_ready runs. */
    if (r->shards) {
        shards_recovered(r, err, why);
        return;
    }
    if (!err) {
        err = replica_listen(r, text);
        why = err ? text : NULL;
    }
    r->cb.on_ready(r->cb.user, err, why);
    if (!err)
        replica_begin(r);
}

void replica_begin(struct replica *r)
{
    if (r->closing)
        return;
    r->ready = true;
    stamps_start(r);
    scrub_start(r);
    storage_watch_start(r);
    struct log_pos unknown = {0};
    list_for_each(p, &r->groups) {
        struct replica_group *g = container_of(p, struct replica_group, link);
        divergence_start(g);
        resync_resume(g);
        catchup_wanted(g, &unknown);
    }
}

static void on_store_durable(void *user, uint64_t group, uint64_t seq)
{
    struct replica *r = user;
    struct replica_group *g = replica_find_member(r, group);
    if (!g)
        return;
    uint64_t heard_ns = trace_waits(g) ? io_now(r->reactor) : 0;
    bool had_room = acceptor_has_room(&g->acceptor);
    if (seq > g->acceptor.durable_seq) {
        struct acceptor_event ev = {.type = ACCEPTOR_DURABLE, .durable_seq = seq};
        replica_step(g, &ev);
    }
    replica_send_deferred(g, g->acceptor.durable_seq);
    if (heard_ns)
        trace_durable(g, heard_ns);
    if (!had_room)
        backlog_release(r);
}

static void on_store_applied(void *user, uint64_t group, uint64_t slot)
{
    (void)slot;
    struct replica_group *g = replica_find_group(user, group);
    if (g)
        serve_waiting_reads(g);
}

static void on_store_trimmed(void *user, uint64_t group, uint64_t floor)
{
    struct replica_group *g = replica_find_member(user, group);
    if (!g)
        return;
    struct acceptor_event ev = {.type = ACCEPTOR_TRIM, .trim = floor};
    replica_step(g, &ev);
}

static void on_store_resync_room(void *user, uint64_t group)
{
    struct replica_group *g = replica_find_group(user, group);
    if (g && !g->replica->closing)
        resync_has_room(g);
}

static void on_store_room(void *user)
{
    struct replica *r = user;
    if (r->closing)
        return;
    catchup_continue(r);
    backlog_release(r);
}

static void on_store_bad_view(void *user, uint64_t group, uint64_t view, uint64_t block,
                              uint32_t nblocks)
{
    struct replica_group *g = replica_find_group(user, group);
    if (!g)
        return;
    struct replica *r = g->replica;
    snprintf(r->last_error, sizeof r->last_error, "%s: blocks %llu..%llu are damaged", g->label,
             (unsigned long long)block, (unsigned long long)(block + nblocks - 1));
    r->last_error_ns = io_now(r->reactor);
    roster_watch(g);
    repair_wanted(g, view, block, nblocks);
}

static void on_store_bad(void *user, uint64_t group, uint64_t block, uint32_t nblocks)
{
    on_store_bad_view(user, group, 0, block, nblocks);
}

bool replica_applied_pos(const struct replica_group *g, struct log_pos *ret)
{
    ret->slot = store_applied(g->replica->store, g->id);
    return paxos_log_at(&g->acceptor.log, ret->slot, &ret->e);
}

static void on_store_fatal(void *user, int err, const char *what)
{
    struct replica *r = user;
    r->cb.on_fatal(r->cb.user, err, what);
}

/* ---- groups ---- */

struct replica_group *replica_add_group(struct replica *r, const struct acceptor_state *s)
{
    struct replica_group *g = calloc(1, sizeof *g);
    if (!g) {
        log_error("out of memory for a volume; exiting");
        abort();
    }
    g->replica = r;
    g->id = s->group;
    list_init(&g->starved_link);
    list_init(&g->peer_user_link);
    list_init(&g->deferred);
    list_init(&g->waiting_reads);
    acceptor_init(&g->acceptor, s, realloc_must, io_now(r->reactor));
    name_group(g);
    roster_add(g);
    catchup_init(g);
    resync_init(g);
    reports_init(&g->reports);
    g->state_since_ns = io_now(r->reactor);
    list_push_back(&r->groups, &g->link);
    hash_put(&r->groups_by_id, g->id, g);
    return g;
}

void replica_stop_group(struct replica_group *g)
{
    credits_stop(g);
    catchup_stop(g);
    resync_stop(g);
    divergence_stop(g);
    failed_reads_stop(g);
}

void replica_free_group(struct replica_group *g)
{
    replica_discard_deferred(g);
    serve_drop_reads(g);
    resync_free(g);
    acceptor_free(&g->acceptor);
    reports_free(&g->reports);
    free(g->contacts.contact);
    free(g->failed_reads);
    free(g->trace.sample);
    free(g);
}

/* ---- lifecycle ---- */

int replica_open(struct reactor *reactor, const struct replica_options *o,
                 const struct replica_callbacks *cb, struct replica **ret)
{
    struct replica *r = calloc(1, sizeof *r);
    if (!r)
        return -ENOMEM;
    r->reactor = reactor;
    r->book = o->book;
    r->superblock = *o->superblock;
    r->shards = o->shards;
    r->shard = o->devices.shard;
    r->storage.dir = o->devices.dir;
    r->storage.free_bytes = UINT64_MAX;
    r->cb = *cb;
    r->pid = o->pid;
    r->started_ns = io_now(reactor);
    r->next_cookie = 1;
    strncpy(r->listen_address, o->listen_address, sizeof r->listen_address - 1);
    connections_init(r, o->tls);
    serve_log_init(r);
    backlog_init(r);
    credits_init(r);
    list_init(&r->blocked_catchups);
    list_init(&r->groups);
    list_init(&r->dropped);
    list_init(&r->quarantined);
    roster_init(r);
    peers_init(r);
    list_init(&r->spare_reads);
    r->scratch = malloc(sizeof(struct wire_header) + WIRE_BODY_MAX);
    r->effects.cap = EFFECTS_MAX;
    r->effects.effect = malloc(sizeof *r->effects.effect * EFFECTS_MAX);
    if (!r->scratch || !r->effects.effect) {
        replica_free(r);
        return -ENOMEM;
    }
    repair_init(r);
    take_settings(r, book_settings(r->book));
    if (!scrub_init(r, o->scrub_bytes_per_s, o->scrub_interval_ns)) {
        replica_free(r);
        return -ENOMEM;
    }
    struct store_callbacks scb = {
        .on_group = on_store_group,
        .on_ready = on_store_ready,
        .on_durable = on_store_durable,
        .on_applied = on_store_applied,
        .on_trimmed = on_store_trimmed,
        .on_room = on_store_room,
        .on_resync_room = on_store_resync_room,
        .on_bad = on_store_bad,
        .on_bad_history = on_store_bad_view,
        .on_fatal = on_store_fatal,
        .user = r,
    };
    *ret = r; /* Callbacks may run before store_open() returns. */
    int err = store_open(reactor, &o->devices, o->superblock, &o->store, &scb, &r->store);
    if (err) {
        *ret = NULL;
        replica_free(r);
    }
    return err;
}

static void on_store_closed(void *user)
{
    struct replica *r = user;
    r->store_closed = true;
    replica_close_poll(r);
}

void replica_close_poll(struct replica *r)
{
    if (r->store_closed && !scrub_is_busy(r) && !r->storage.checking && !r->stamps.writing &&
        !r->level.writing)
        r->closed(r->closed_user);
}

void replica_close(struct replica *r, void (*done)(void *user), void *user)
{
    assert(!r->closing);
    r->closing = true;
    r->closed = done;
    r->closed_user = user;
    timer_cancel(r->reactor, &r->repair_timer);
    timer_cancel(r->reactor, &r->backlog_timer);
    timer_cancel(r->reactor, &r->transfers_timer);
    scrub_stop(r);
    storage_watch_stop(r);
    stamps_stop(r);
    list_for_each(p, &r->groups)
        replica_stop_group(container_of(p, struct replica_group, link));
    peers_close(r);
    server_close(&r->server);
    store_close(r->store, on_store_closed, r);
}

static void free_groups(struct list *groups)
{
    for (struct list *l; (l = list_pop_front(groups));)
        replica_free_group(container_of(l, struct replica_group, link));
}

void replica_free(struct replica *r)
{
    roster_free(r);
    free_groups(&r->groups);
    free_groups(&r->quarantined);
    free_groups(&r->dropped);
    hash_free(&r->quarantined_by_id);
    peers_free(r);
    hash_free(&r->groups_by_id);
    serve_free_spares(r);
    if (r->store)
        store_free(r->store);
    repair_forget_all(r);
    free(r->storage.check.devs);
    free(r->scrub);
    free(r->effects.effect);
    free(r->scratch);
    free(r);
}
