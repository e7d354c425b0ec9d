/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The phases of a resync, from "needs resync" to "complete"
 * (docs/internals/resync.md#3-beginning-a-resync and the section after it).
 *
 * Invariants:
 * - The acceptor reports "needs resync" from the time that this mark is durable until the
 *   checkpoint that clears it is durable.
 * - No entry is applied between the listing's last page and the move of the log position.
 * - From that move until it is durable, only promises are persisted for the group. OPENs are
 *   queued, and catch-up does not run.
 * - Catch-up decides whether a resync must begin (resync_wanted) or the logs suffice
 *   (resync_log_suffices).
 * - A running resync never waits for a stream.
 */
#include "replica/resync/resync.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"
#include "replica/resync/catchup.h"
#include "replica/resync/fill.h"
#include "replica/resync/list.h"

#define DRAIN_LOOK_NS (100 * NS_PER_MS)

/* An OPEN that arrived while the start of a resync was being made durable. */
struct deferred_open {
    struct list link;
    uint32_t connection;
    struct msg msg;
};

static void begin_drain(struct replica_group *g, enum resync_phase phase);

void resync_set_timer(struct replica_group *g, uint64_t in_ns)
{
    timer_set(g->replica->reactor, &g->resync->timer, io_now(g->replica->reactor) + in_ns);
}

/* The store still finishes the steps that it has begun for such a group. */
static bool is_stopped(const struct replica_group *g)
{
    return g->replica->closing || g->life != GROUP_LIVE;
}

/* ---- queued OPENs ---- */

bool resync_defers_open(const struct caller *c, struct replica_group *g, const struct msg *m)
{
    if (g->resync->phase != RESYNC_BEGINNING || m->type != MSG_OPEN)
        return false;
    MARK("resync: an OPEN is deferred during the resync start");
    list_for_each(l, &g->resync->deferred_opens) {
        struct deferred_open *h = container_of(l, struct deferred_open, link);
        if (h->connection == c->id) {
            h->msg = *m;
            return true;
        }
    }
    struct deferred_open *h = calloc_must(1, sizeof *h);
    h->connection = c->id;
    h->msg = *m;
    list_push_back(&g->resync->deferred_opens, &h->link);
    return true;
}

static void drop_deferred_opens(struct replica_group *g)
{
    for (struct list *l; (l = list_pop_front(&g->resync->deferred_opens));)
        free(container_of(l, struct deferred_open, link));
}

static void process_deferred_opens(struct replica_group *g)
{
    for (struct list *l; (l = list_pop_front(&g->resync->deferred_opens));) {
        struct deferred_open *h = container_of(l, struct deferred_open, link);
        if (server_find(&g->replica->server, h->connection)) {
            struct acceptor_event ev = {
                .type = ACCEPTOR_MSG, .link = h->connection, .msg = &h->msg};
            replica_step(g, &ev);
        }
        free(h);
    }
}

/* ---- deciding whether a resync is needed ---- */

static void on_marked(void *user, int err)
{
    struct replica_group *g = user;
    if (err || is_stopped(g))
        return; /* The store has failed, and the daemon exits soon. */
    acceptor_set_needs_resync(&g->acceptor, true);
    group_note_state(g);
    begin_drain(g, RESYNC_DRAINING);
}

void resync_wanted(struct replica_group *g)
{
    struct resync *c = g->resync;
    struct replica *r = g->replica;
    if (c->phase == RESYNC_COMPLETING || c->phase == RESYNC_UNMARKING) {
        c->wanted_again = true;
        return;
    }
    if (c->phase != RESYNC_NONE && c->phase != RESYNC_WAITING && c->phase != RESYNC_FILLING)
        return; /* A resync is already beginning. */
    if (resync_fill_is_freeing(g))
        return;
    catchup_suspend(g);
    if (c->phase == RESYNC_NONE) {
        MARK("resync: needs resync");
        c->since_ns = io_now(r->reactor);
        c->phase = RESYNC_MARKING;
        store_needs_resync(r->store, g->id, true, on_marked, g);
        return;
    }
    MARK_IF(c->phase == RESYNC_FILLING, "resync: starts again, the logs were trimmed meanwhile");
    begin_drain(g, RESYNC_DRAINING);
}

static void be_complete(struct replica_group *g)
{
    struct resync *c = g->resync;
    c->phase = RESYNC_NONE;
    c->since_ns = c->rate = c->progress_rate = 0;
    g->catchup->learned_bytes = 0;
    timer_cancel(g->replica->reactor, &c->timer);
    struct acceptor_event ev = {.type = ACCEPTOR_COMPLETE};
    replica_step(g, &ev);
    group_note_state(g);
    g->replica->groups->handler->on_complete(g);
    if (c->wanted_again) {
        c->wanted_again = false;
        resync_wanted(g);
    }
}

static void on_unmarked(void *user, int err)
{
    struct replica_group *g = user;
    if (err || is_stopped(g))
        return;
    log_info("%s: resync canceled, because the peers' logs are sufficient for catch-up; no action "
             "needed",
             g->label);
    be_complete(g);
}

void resync_log_suffices(struct replica_group *g)
{
    struct resync *c = g->resync;
    struct store_resync_state st;
    if (c->phase != RESYNC_WAITING)
        return;
    store_resync_state(g->replica->store, g->id, &st);
    if (st.resyncing)
        return; /* This cannot happen: a running resync is in RESYNC_FILLING. */
    MARK("resync: the logs suffice after all");
    c->phase = RESYNC_UNMARKING;
    store_needs_resync(g->replica->store, g->id, false, on_unmarked, g);
}

/* ---- beginning the resync ---- */

/* Cancels this attempt to begin. After in_ns, catch-up checks again whether a resync is needed. */
void resync_give_way(struct replica_group *g, uint64_t in_ns)
{
    struct resync *c = g->resync;
    struct store_resync_state st;
    store_resync_start_cancel(g->replica->store, g->id);
    store_resync_state(g->replica->store, g->id, &st);
    resync_list_drop(g);
    if (st.resyncing)
        resync_fill_begin(g);
    else
        c->phase = RESYNC_WAITING;
    catchup_release(g, in_ns);
}

static void on_resync_started(void *user)
{
    struct replica_group *g = user;
    if (is_stopped(g))
        return;
    assert(g->resync->phase == RESYNC_BEGINNING);
    MARK("resync: started");
    if (!g->resync->waits_for_space) /* Otherwise it begins again every few seconds. */
        log_info("%s: resync started at slot %llu; fetching the changed blocks from peers, no "
                 "action needed",
                 g->label, (unsigned long long)g->acceptor.commit);
    resync_fill_begin(g);
    process_deferred_opens(g);
    catchup_release(g, 0);
}

/*
 * A replica that missed an operator's recovery (docs/internals/resync.md#10-recovery) may have
 * applied entries that were discarded with the lost disks, in slots that were then reused. A
 * recovery unlists all learners. As a second defense, a learner keeps no data if the voters differ
 * from those that it knows.
 */
static bool is_history_doubtful(const struct replica_group *g)
{
    const struct membership *own = &g->acceptor.committed, *now = &g->resync->listing->membership;
    /* The others rely on the data of a voter, even if that voter has missed its promotion. */
    bool is_relied_on =
        membership_has_voter(now, &g->acceptor.identity) &&
        (membership_count_witnesses(now) > 0 || own->label.recoveries == now->label.recoveries);
    if (replica_is_witness(g) || g->resync->listing->is_partial || is_relied_on)
        return false;
    return !acceptor_is_voter(&g->acceptor) && !membership_same_voters(own, now);
}

static void resync_start(struct replica_group *g)
{
    struct resync *c = g->resync;
    struct replica *r = g->replica;
    const struct resync_listing *l = c->listing;
    if (l->at.slot <= g->acceptor.commit) { /* A stream has reached the position first. */
        MARK("resync: no resync start, the position was reached meanwhile");
        resync_give_way(g, 0);
        return;
    }
    /* D2: the source may be on the other side, even if it has no proof of that itself. */
    if (divergence_is_unresolved(g)) {
        resync_give_way(g, RESYNC_REFUSED_NS);
        return;
    }
    struct store_resync_start j = {.to = l->at,
                                   .membership = l->membership,
                                   .table = l->table,
                                   .keep_log = paxos_log_holds(&g->acceptor.log, &l->at),
                                   .listing = l->region,
                                   .n = l->n,
                                   .stable = l->stable,
                                   .is_partial = l->is_partial};
    j.anew = !j.keep_log && is_history_doubtful(g);
    MARK_IF(j.anew, "resync: of what may be another history nothing is kept");
    int err = store_resync_start_check(r->store, g->id, &j);
    if (err == -EAGAIN) {
        begin_drain(g, RESYNC_REDRAINING);
        return;
    }
    if (err) {
        c->refused = err == -ENOSPC ? "this disk's region table is too small for the volume"
                                    : "the source sent an unusable list of regions";
        log_error("%s: cannot resync: %s; replace this replica with qbd volume move", g->label,
                  c->refused);
        resync_give_way(g, RESYNC_REFUSED_NS);
        return;
    }
    MARK_IF(j.keep_log, "resync: begins at a position within the local log");
    MARK_IF(!j.keep_log, "resync: starts, the log is emptied");
    c->refused = NULL;
    c->phase = RESYNC_BEGINNING;
    struct acceptor_event ev = {
        .type = ACCEPTOR_RESYNC_START, .to = l->at, .membership = &l->membership};
    replica_step(g, &ev);
    store_resync_start(r->store, g->id, &j, on_resync_started, g);
    resync_list_drop(g);
}

static void on_drained(void *user)
{
    struct replica_group *g = user;
    if (is_stopped(g))
        return;
    if (g->resync->phase == RESYNC_REDRAINING)
        resync_start(g);
    else if (g->resync->phase == RESYNC_DRAINING)
        resync_list_begin(g);
}

static void begin_drain(struct replica_group *g, enum resync_phase phase)
{
    resync_fill_stop(g);
    g->resync->phase = phase;
    resync_set_timer(g, DRAIN_LOOK_NS);
    store_drain(g->replica->store, g->id, on_drained, g);
}

void resync_listed(struct replica_group *g)
{
    assert(g->resync->phase == RESYNC_LISTING);
    begin_drain(g, RESYNC_REDRAINING);
}

/* ---- completion ---- */

static void on_complete(void *user, int err)
{
    struct replica_group *g = user;
    if (is_stopped(g) || g->resync->phase != RESYNC_COMPLETING)
        return;
    if (err) {
        resync_fill_begin(g);
        return;
    }
    MARK("resync: complete");
    log_info("%s: resync complete; this replica has all data again", g->label);
    be_complete(g);
}

void resync_filled(struct replica_group *g)
{
    assert(g->resync->phase == RESYNC_FILLING && g->resync->fill->n_requests == 0);
    resync_fill_stop(g);
    g->resync->phase = RESYNC_COMPLETING;
    g->resync->waits_for_space = false;
    store_resync_complete(g->replica->store, g->id, on_complete, g);
}

/*
 * A stream may be open, and the drain does not finish while it delivers entries. But the stream may
 * deliver all missing entries, which makes the resync unnecessary.
 */
static void look_at_drain(struct replica_group *g)
{
    uint64_t to =
        g->resync->phase == RESYNC_DRAINING ? g->catchup->target.slot : g->resync->listing->at.slot;
    if (to > 0 && to <= g->acceptor.commit) {
        MARK("resync: nothing is missing any more, before all was drained");
        resync_give_way(g, 0);
        return;
    }
    resync_set_timer(g, DRAIN_LOOK_NS);
}

/* ---- recovery by an operator (docs/internals/resync.md#an-incomplete-survivor) ---- */

const char *resync_may_give_up(const struct replica_group *g)
{
    enum resync_phase phase = g->resync->phase;
    struct store_resync_state st;
    store_resync_state(g->replica->store, g->id, &st);
    if (st.stale_chunks > 0 && (g->acceptor.committed.label.flags & LABEL_CATALOG))
        return "it has only a part of the catalog; run qbd cluster rebuild-catalog";
    bool is_saving = phase == RESYNC_MARKING || phase == RESYNC_BEGINNING ||
                     phase == RESYNC_COMPLETING || phase == RESYNC_UNMARKING;
    return is_saving ? "it is saving the state of its resync; try again" : NULL;
}

static void on_given_up(void *user, int err)
{
    if (!err && !is_stopped(user))
        be_complete(user);
}

static void on_recovery_durable(void *user, int err)
{
    struct replica_group *g = user;
    struct store *store = g->replica->store;
    struct store_resync_state st;
    if (err || is_stopped(g))
        return;
    store_resync_state(store, g->id, &st);
    log_warning(
        "%s: qbd recover has ended the resync; up to %llu MiB stay outdated; check the data",
        g->label, (unsigned long long)st.stale_chunks);
    g->resync->phase = st.resyncing ? RESYNC_COMPLETING : RESYNC_UNMARKING;
    if (st.resyncing)
        store_resync_give_up(store, g->id, on_given_up, g);
    else
        store_needs_resync(store, g->id, false, on_given_up, g);
}

/* The mark is written again to wait for the recovery's records. If a checkpoint saved the end of
 * the resync first, a crash would leave a voter of the old membership with outdated blocks. */
void resync_give_up(struct replica_group *g)
{
    struct resync *c = g->resync;
    c->retired = c->waits_for_space = c->wanted_again = false;
    c->refused = NULL;
    c->phase = RESYNC_MARKING;
    store_needs_resync(g->replica->store, g->id, true, on_recovery_durable, g);
}

/* ---- lifecycle ---- */

static void on_timer(struct timer *t)
{
    struct replica_group *g = container_of(t, struct resync, timer)->group;
    if (g->resync->phase == RESYNC_DRAINING || g->resync->phase == RESYNC_REDRAINING)
        look_at_drain(g);
    else if (g->resync->phase == RESYNC_LISTING)
        resync_list_timeout(g);
    else if (g->resync->phase == RESYNC_FILLING)
        resync_fill_tick(g);
}

void resync_init(struct replica_group *g)
{
    struct resync *c = g->resync = calloc_must(1, sizeof *c);
    c->group = g;
    c->timer.fn = on_timer;
    list_init(&c->deferred_opens);
    if (g->acceptor.needs_resync) {
        c->phase = RESYNC_WAITING;
        c->since_ns = io_now(g->replica->reactor);
    }
}

void resync_resume(struct replica_group *g)
{
    struct store_resync_state st;
    if (g->resync->phase != RESYNC_WAITING)
        return;
    store_resync_state(g->replica->store, g->id, &st);
    if (!st.resyncing)
        return;
    MARK("resync: goes on after a restart");
    resync_fill_begin(g);
}

void resync_has_room(struct replica_group *g)
{
    if (g->resync->phase == RESYNC_FILLING)
        resync_fill_soon(g);
}

void resync_stop(struct replica_group *g)
{
    struct resync *c = g->resync;
    resync_fill_stop(g);
    resync_list_drop(g);
    drop_deferred_opens(g);
    if (c->phase == RESYNC_DRAINING || c->phase == RESYNC_LISTING || c->phase == RESYNC_REDRAINING)
        store_resync_start_cancel(g->replica->store, g->id);
    timer_cancel(g->replica->reactor, &c->timer);
    c->phase = RESYNC_NONE; /* A completion that the store cancels must not restart the fill. */
}

void resync_free(struct replica_group *g)
{
    resync_fill_free(g);
    resync_list_drop(g);
    drop_deferred_opens(g);
    free(g->resync);
}

/* ---- the member's state ---- */

static enum group_state state_of(const struct replica_group *g)
{
    bool voter = membership_has_voter(&g->acceptor.committed, &g->acceptor.identity);
    if (g->replica->storage_lost)
        return GROUP_STORAGE_LOST;
    if (g->life == GROUP_QUARANTINED)
        return GROUP_IN_QUARANTINE;
    if (g->resync->retired || !membership_lists(&g->acceptor.committed, &g->acceptor.identity))
        return GROUP_RETIRED;
    /* A replica in a front end's stream is on the side that is being served. */
    if (g->acceptor.stream == ACCEPTOR_NO_LINK &&
        (divergence_is_unresolved(g) || g->divergence.frontend_slot != 0))
        return GROUP_DIVERGED;
    if (g->resync->phase == RESYNC_FILLING || g->resync->phase == RESYNC_COMPLETING)
        return GROUP_RESYNCING;
    if (g->acceptor.needs_resync || g->resync->phase != RESYNC_NONE)
        return GROUP_NEEDS_RESYNC;
    if (g->catchup->state != CATCHUP_IDLE && g->catchup->target.slot > g->acceptor.commit)
        return GROUP_BEHIND;
    return voter ? GROUP_UP_TO_DATE : GROUP_LEARNER_COMPLETE;
}

void group_note_state(struct replica_group *g)
{
    enum group_state state = state_of(g);
    if (g->state != state) {
        g->state = state;
        inventory_watch(g);
        g->state_since_ns = io_now(g->replica->reactor);
    }
}
