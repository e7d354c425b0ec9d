/* SPDX-License-Identifier: Apache-2.0 */
/*
 * See behind.h. Read it from behind_step() upward.
 *
 * Invariants:
 * - The acceptor reports "needs resync" from the time that this mark is durable until the
 *   checkpoint that clears it is durable.
 * - No entry is applied between the listing's last page and the move of the log position.
 * - From that move until it is durable, only promises are persisted for the group. OPENs are
 *   queued, and catch-up does not run.
 * - A running resync never waits for a stream.
 */
#include "replica/resync/behind.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/resync/catchup.h"
#include "replica/resync/fill.h"
#include "replica/resync/list.h"

#define CATCHUP_RETRY_NS (200 * NS_PER_MS)
/* For this long, only the group's own voters are asked. */
#define CATCHUP_VOTERS_NS (2 * NS_PER_S)
/* Replaces FULL_WAIT_NS during a resync, which needs time to free the blocks that were trimmed. */
#define FULL_RESYNC_WAIT_NS (10 * NS_PER_S)
/* The delay before a refused start of a resync is tried again. */
#define RESYNC_REFUSED_NS (30 * NS_PER_S)
#define DRAIN_CHECK_NS (100 * NS_PER_MS)

struct behind {
    struct replica_group *group;
    struct behind_state state;
    struct timer timer; /* For a pause of the catch-up, or for a drain. They never overlap. */
    struct catchup *catchup;
    struct resync_listing *listing; /* In RESYNC_LISTING and RESYNC_REDRAINING, or else NULL. */
    struct resync_fill *fill;       /* In RESYNC_FILLING, or else NULL. */

    /* Each of these times is 0 unless its condition holds. */
    uint64_t full_since_ns; /* The next entry, which is chosen, does not fit on the full disk. */
    uint64_t stalled_ns;    /* No voter helps. */
    uint64_t too_old_ns;    /* A peer's log does not reach back. */
    /* The source with the highest commit, as an index for contacts_peer(). */
    unsigned best_peer;
    uint64_t best_commit;
    uint64_t fetched_entries;

    bool wanted_again; /* A resync became necessary while the end of the last one was saved. */
    bool retired;
    /* The store takes no entry while it saves the start of a resync, even after BEHIND_STOP. */
    bool is_saving_start;
    struct list deferred_opens; /* struct deferred_open */
};

/* An OPEN that arrived while the start of a resync was being made durable. */
struct deferred_open {
    struct list link;
    uint32_t connection;
    struct msg msg;
};

static void set_timer(struct replica_group *g, uint64_t in_ns)
{
    timer_set(g->replica->reactor, &g->behind->timer, io_now(g->replica->reactor) + in_ns);
}

/* Returns true if the group must not be stepped any more. The store still finishes the operations
 * that it has begun for such a group, and calls back. */
static bool is_stopped(const struct replica_group *g)
{
    return g->replica->closing || g->life != GROUP_LIVE;
}

/* Returns true if the store has moved the log position, so that only a resync can end the gap. */
static bool has_begun(const struct replica_group *g)
{
    struct store_resync_state st;
    store_resync_state(g->replica->store, g->id, &st);
    return st.resyncing;
}

static bool is_preparing(enum resync_phase phase)
{
    return phase == RESYNC_DRAINING || phase == RESYNC_LISTING || phase == RESYNC_REDRAINING;
}

static bool suspends_catchup(enum resync_phase phase)
{
    return phase == RESYNC_MARKING || is_preparing(phase) || phase == RESYNC_BEGINNING;
}

/* ---- queued OPENs ---- */

bool behind_defers_open(const struct caller *c, struct replica_group *g, const struct msg *m)
{
    if (g->behind->state.phase != RESYNC_BEGINNING || m->type != MSG_OPEN)
        return false;

    MARK("resync: an OPEN is deferred during the resync start");

    /* A newer OPEN replaces an earlier OPEN of the same connection. */
    list_for_each(l, &g->behind->deferred_opens) {
        struct deferred_open *open = container_of(l, struct deferred_open, link);
        if (open->connection == c->id) {
            open->msg = *m;
            return true;
        }
    }

    struct deferred_open *open = must_calloc(1, sizeof *open);
    open->connection = c->id;
    open->msg = *m;
    list_push_back(&g->behind->deferred_opens, &open->link);
    return true;
}

static void drop_deferred_opens(struct replica_group *g)
{
    for (struct list *l; (l = list_pop_front(&g->behind->deferred_opens));)
        free(container_of(l, struct deferred_open, link));
}

static void process_deferred_opens(struct replica_group *g)
{
    for (struct list *l; (l = list_pop_front(&g->behind->deferred_opens));) {
        struct deferred_open *open = container_of(l, struct deferred_open, link);
        if (server_find(&g->replica->server, open->connection)) {
            struct acceptor_event ev = {
                .type = ACCEPTOR_MSG, .link = open->connection, .msg = &open->msg};
            replica_step(g, &ev);
        }
        free(open);
    }
}

/* ---- the store's callbacks: after an error of the store, the daemon exits soon ---- */

static void on_mark_saved(void *g, int err)
{
    if (!err && !is_stopped(g))
        behind_tell(g, BEHIND_MARK_SAVED);
}

static void on_drained(void *g)
{
    if (!is_stopped(g))
        behind_tell(g, BEHIND_DRAINED);
}

static void on_begun(void *user)
{
    struct replica_group *g = user;
    g->behind->is_saving_start = false;
    if (!is_stopped(g))
        behind_tell(g, BEHIND_BEGUN);
}

static void on_completed(void *g, int err)
{
    if (!is_stopped(g) && behind_state(g)->phase == RESYNC_COMPLETING)
        behind_tell(g, err ? BEHIND_NOT_COMPLETED : BEHIND_COMPLETED);
}

static void on_recovery_saved(void *g, int err)
{
    if (!err && !is_stopped(g))
        behind_tell(g, BEHIND_RECOVERY_SAVED);
}

/* ---- changes of state ---- */

static void forget_answers(struct behind *b)
{
    catchup_forget_answers(b->catchup);
    b->too_old_ns = b->stalled_ns = b->best_commit = 0;
}

static void run_catchup(struct behind *b)
{
    assert(!suspends_catchup(b->state.phase));
    b->state.catchup = CATCHUP_RUNNING;
    catchup_run(b->catchup);
}

static void pause_catchup(struct replica_group *g, uint64_t ns)
{
    catchup_stop(g->behind->catchup);
    g->behind->state.catchup = CATCHUP_PAUSING;
    set_timer(g, ns);
}

static void end_catchup(struct replica_group *g)
{
    struct behind *b = g->behind;
    if (b->state.catchup == CATCHUP_SUSPENDED)
        return;

    catchup_stop(b->catchup);
    timer_cancel(g->replica->reactor, &b->timer);
    b->full_since_ns = 0;
    b->state.catchup = CATCHUP_IDLE;
    behind_note_state(g);
}

/* After in_ns, the catch-up finds out whether entries are missing and which peer has them. */
static void resume_catchup(struct replica_group *g, uint64_t in_ns)
{
    assert(g->behind->state.catchup == CATCHUP_SUSPENDED);
    forget_answers(g->behind);
    if (divergence_is_outvoted(g))
        g->behind->state.catchup = CATCHUP_IDLE;
    else
        pause_catchup(g, in_ns);
}

/* Changes the phase, and ends the workers that the new phase does not have. */
static void set_phase(struct replica_group *g, enum resync_phase phase)
{
    struct behind *b = g->behind;
    if (suspends_catchup(phase)) {
        end_catchup(g);
        b->state.catchup = CATCHUP_SUSPENDED;
    }

    resync_fill_stop(b->fill);
    b->fill = NULL;
    if (phase != RESYNC_REDRAINING) {
        resync_list_free(b->listing);
        b->listing = NULL;
    }

    b->state.phase = phase;
}

/* Changes the phase and starts its work. The end of that work is the next event. */
static void enter_phase(struct replica_group *g, enum resync_phase phase)
{
    struct behind *b = g->behind;
    struct store *store = g->replica->store;
    set_phase(g, phase);

    switch (phase) {
    case RESYNC_MARKING:
    case RESYNC_RECOVERING:
        store_needs_resync(store, g->id, true, on_mark_saved, g);
        break;
    case RESYNC_UNMARKING:
        MARK("resync: the logs suffice after all");
        assert(!has_begun(g));
        store_needs_resync(store, g->id, false, on_mark_saved, g);
        break;
    case RESYNC_DRAINING:
    case RESYNC_REDRAINING:
        set_timer(g, DRAIN_CHECK_NS);
        store_drain(store, g->id, on_drained, g);
        break;
    case RESYNC_LISTING:
        timer_cancel(g->replica->reactor, &b->timer);
        b->listing = resync_list_new(g, b->best_peer);
        resync_list_run(b->listing);
        break;
    case RESYNC_FILLING:
        b->fill = resync_fill_begin(g, &b->state.progress);
        behind_note_state(g);
        break;
    case RESYNC_COMPLETING:
        b->state.progress.waits_for_space = false;
        store_resync_complete(store, g->id, on_completed, g);
        break;
    default:
        assert(phase == RESYNC_WAITING);
    }
}

/* ---- the decisions of a resync ---- */

/* Begins a resync, or begins the running resync again. While the end of a resync is being saved,
 * it only notes the wish. A pass that frees a full disk is not interrupted. */
static void want_resync(struct replica_group *g)
{
    struct behind *b = g->behind;
    enum resync_phase phase = b->state.phase;
    assert(!suspends_catchup(phase));

    if (phase == RESYNC_COMPLETING || phase == RESYNC_UNMARKING) {
        b->wanted_again = true;
    } else if (phase == RESYNC_NONE) {
        MARK("resync: needs resync");
        b->state.since_ns = io_now(g->replica->reactor);
        enter_phase(g, RESYNC_MARKING);
    } else if (phase != RESYNC_RECOVERING && !resync_fill_is_freeing(b->fill)) {
        MARK_IF(phase == RESYNC_FILLING, "resync: starts again, the logs were trimmed meanwhile");
        enter_phase(g, RESYNC_DRAINING);
    }
}

/* Cancels this attempt to begin. After in_ns, a catch-up shows whether a resync is still needed. */
static void cancel_attempt(struct replica_group *g, uint64_t in_ns)
{
    assert(is_preparing(g->behind->state.phase));
    store_resync_start_cancel(g->replica->store, g->id);
    enter_phase(g, has_begun(g) ? RESYNC_FILLING : RESYNC_WAITING);
    resume_catchup(g, in_ns);
}

static void retire(struct replica_group *g)
{
    MARK_IF(!g->behind->retired, "resync: retired, the membership names it no more");
    if (!g->behind->retired)
        log_error("%s: resync stopped, because this replica is no longer a member; the manager "
                  "will remove it, no action needed",
                  g->label);
    g->behind->retired = true;
    cancel_attempt(g, RESYNC_REFUSED_NS);
}

/* Runs periodically while the overlay is drained. A stream may be open, and the drain does not
 * finish while it delivers entries. But the stream may deliver all missing entries, which makes the
 * resync unnecessary. */
static void check_drain(struct replica_group *g)
{
    const struct behind *b = g->behind;
    uint64_t to = b->listing ? resync_list_result(b->listing)->to.slot : b->state.target.slot;
    if (to > 0 && to <= g->acceptor.commit) {
        MARK("resync: nothing is missing any more, before all was drained");
        cancel_attempt(g, 0);
        return;
    }

    set_timer(g, DRAIN_CHECK_NS);
}

/*
 * A replica that missed an operator's recovery (docs/internals/resync.md#10-recovery) may have
 * applied entries that were discarded with the lost disks, in slots that were then reused. A
 * recovery unlists all learners. As a second defense, a learner keeps no data if the voters differ
 * from those that it knows.
 */
static bool is_history_doubtful(const struct replica_group *g,
                                const struct store_resync_start *start)
{
    const struct membership *own = &g->acceptor.committed, *current = &start->membership;

    /* The others rely on the data of a voter, even if that voter has missed its promotion. */
    bool has_partial_voters = membership_count_witnesses(current) > 0 || replica_is_coded(g);
    bool missed_no_recovery = own->label.recoveries == current->label.recoveries;
    bool is_relied_on = membership_has_voter(current, &g->acceptor.identity) &&
                        (has_partial_voters || missed_no_recovery);
    if (replica_is_witness(g) || start->is_partial || is_relied_on)
        return false;

    return !acceptor_is_voter(&g->acceptor) && !membership_same_voters(own, current);
}

/* Moves the log position to that of the source's listing, if that is still necessary and
 * possible. */
static void begin_resync(struct replica_group *g)
{
    struct behind *b = g->behind;
    struct replica *r = g->replica;
    struct store_resync_start start = *resync_list_result(b->listing);

    if (start.to.slot <= g->acceptor.commit) { /* A stream has reached the position first. */
        MARK("resync: no resync start, the position was reached meanwhile");
        cancel_attempt(g, 0);
        return;
    }

    /* No data is copied between diverged logs (D2). The source may be on the other side, even if
     * it has no proof of that itself. */
    if (divergence_is_unresolved(g)) {
        cancel_attempt(g, RESYNC_REFUSED_NS);
        return;
    }

    if (replica_is_coded(g)) /* E4: the source's stable slot is that of another position. */
        start.stable = min_u64(max_u64(g->stable, store_stable(r->store, g->id)), start.to.slot);

    /* A log that contains the new position stays, because its later entries may have been chosen
     * with this replica's vote. */
    start.keep_log = paxos_log_holds(&g->acceptor.log, &start.to);
    start.anew = !start.keep_log && is_history_doubtful(g, &start);
    MARK_IF(start.anew, "resync: of what may be another history nothing is kept");

    /* -EAGAIN means that the store is not ready yet, for example because the overlay is not
     * empty. */
    int err = store_resync_start_check(r->store, g->id, &start);
    if (err == -EAGAIN) {
        enter_phase(g, RESYNC_REDRAINING);
        return;
    }
    if (err) {
        b->state.refused = err == -ENOSPC ? "this disk's region table is too small for the volume"
                                          : "the source sent an unusable list of regions";
        log_error("%s: cannot resync: %s; replace this replica with qbd volume move", g->label,
                  b->state.refused);
        cancel_attempt(g, RESYNC_REFUSED_NS);
        return;
    }

    MARK_IF(start.keep_log, "resync: begins at a position within the local log");
    MARK_IF(!start.keep_log, "resync: starts, the log is emptied");

    b->state.refused = NULL;
    struct acceptor_event ev = {
        .type = ACCEPTOR_RESYNC_START, .to = start.to, .membership = &start.membership};
    replica_step(g, &ev);
    b->is_saving_start = true;
    store_resync_start(r->store, g->id, &start, on_begun, g);
    set_phase(g, RESYNC_BEGINNING);
}

static void after_begin(struct replica_group *g)
{
    MARK("resync: started");
    /* A resync that waits for space begins again every few seconds, which would flood the log. */
    if (!g->behind->state.progress.waits_for_space)
        log_info("%s: resync started at slot %llu; fetching the changed blocks from peers, no "
                 "action needed",
                 g->label, (unsigned long long)g->acceptor.commit);

    enter_phase(g, RESYNC_FILLING);
    resume_catchup(g, 0);
    process_deferred_opens(g);
}

static void become_complete(struct replica_group *g)
{
    struct behind *b = g->behind;
    struct resync_progress *p = &b->state.progress;
    assert(b->state.phase == RESYNC_COMPLETING || b->state.phase == RESYNC_UNMARKING);

    set_phase(g, RESYNC_NONE);
    b->state.since_ns = p->data_rate = p->finish_rate = p->learned_bytes = 0;
    replica_step(g, &(struct acceptor_event){.type = ACCEPTOR_COMPLETE});
    behind_note_state(g);
    g->replica->groups->handler->on_complete(g);

    if (b->wanted_again) {
        b->wanted_again = false;
        want_resync(g);
    }
}

/* The mark is written again to wait for the recovery's records. If a checkpoint saved the end of
 * the resync first, a crash would leave a voter of the old membership with outdated blocks
 * (docs/internals/resync.md#an-incomplete-survivor). */
static void after_recovery(struct replica_group *g)
{
    struct behind *b = g->behind;
    /* The entries that the member was missing no longer belong to the group's log. */
    b->state.target = (struct log_pos){0};
    end_catchup(g);

    if (!g->acceptor.needs_resync)
        return;

    b->retired = b->state.progress.waits_for_space = b->wanted_again = false;
    b->state.refused = NULL;
    enter_phase(g, RESYNC_RECOVERING);
}

static void after_join(struct replica_group *g)
{
    struct behind *b = g->behind;
    b->state = (struct behind_state){.since_ns = io_now(g->replica->reactor)};
    b->retired = b->wanted_again = false;
    enter_phase(g, has_begun(g) ? RESYNC_FILLING : RESYNC_WAITING);
}

/* Ends the resync after an operator's recovery, although some blocks may still be outdated. */
static void keep_stale_blocks(struct replica_group *g)
{
    struct store *store = g->replica->store;
    struct store_resync_state st;
    store_resync_state(store, g->id, &st);

    log_warning(
        "%s: qbd recover has ended the resync; up to %llu MiB stay outdated; check the data",
        g->label, (unsigned long long)st.stale_chunks);

    set_phase(g, st.resyncing ? RESYNC_COMPLETING : RESYNC_UNMARKING);
    if (st.resyncing)
        store_resync_give_up(store, g->id, on_recovery_saved, g);
    else
        store_needs_resync(store, g->id, false, on_recovery_saved, g);
}

static void after_mark_saved(struct replica_group *g)
{
    if (g->behind->state.phase == RESYNC_MARKING) {
        acceptor_set_needs_resync(&g->acceptor, true);
        behind_note_state(g);
        enter_phase(g, RESYNC_DRAINING);
    } else if (g->behind->state.phase == RESYNC_RECOVERING) {
        keep_stale_blocks(g);
    } else {
        log_info("%s: resync canceled, because the peers' logs are sufficient for catch-up; no "
                 "action needed",
                 g->label);
        become_complete(g);
    }
}

/* ---- the decisions of a catch-up ---- */

static void want_catchup(struct replica_group *g)
{
    changes_watch(g);
    if (g->behind->state.catchup != CATCHUP_IDLE || is_stopped(g) || divergence_is_outvoted(g))
        return;

    forget_answers(g->behind);
    run_catchup(g->behind);
}

/* Returns true if catch-up has failed, so that the member needs a resync. */
static bool must_resync(struct replica_group *g)
{
    const struct behind *b = g->behind;
    struct catchup_tally t = catchup_tally(g);

    if (t.sources == 0 || divergence_is_unresolved(g))
        return false;

    /* No other voter's log reaches back. */
    if (t.too_old_voters == t.voters && t.voters + 1 >= g->acceptor.committed.n_voters)
        return true;

    /* Otherwise the answers of a majority suffice, after a wait for the unreachable voters. A
     * replica that already needs a resync does not wait. If it restarted repeatedly, it would
     * never begin its next resync. */
    bool decided = b->state.phase == RESYNC_WAITING || b->state.phase == RESYNC_FILLING ||
                   io_now(g->replica->reactor) - b->too_old_ns >= CATCHUP_DECIDE_NS;
    return decided && contacts_are_quorum(g, t.asked + 1);
}

/*
 * Returns true if most of the voters that this replica knows have been replaced. It must then find
 * the current voters, or they lack its vote.
 */
static bool is_cut_off(struct replica_group *g)
{
    unsigned known = acceptor_is_voter(&g->acceptor) + catchup_tally(g).voters;
    return !membership_has_quorum(&g->acceptor.committed, known);
}

/* Returns true if the member is cut off from the current voters, and no peer has answered yet. */
static bool must_find_voters(struct replica_group *g)
{
    return catchup_tally(g).asked == 0 && is_cut_off(g);
}

/* Extends the catch-up to all members that a search of the cluster can find. It waits first,
 * because a voter that restarts must not make all its groups ask the whole cluster. */
static void widen_search(struct replica_group *g)
{
    struct behind *b = g->behind;
    uint64_t now = io_now(g->replica->reactor);
    if (b->stalled_ns == 0)
        b->stalled_ns = now;

    if (now - b->stalled_ns < CATCHUP_VOTERS_NS && !is_cut_off(g))
        return;

    MARK_IF(!g->contacts.asks_all, "catchup: no voter that it knows of could help");
    g->contacts.asks_all = true;
    contacts_search(g);
}

/* Runs when no peer has helped. It ends the catch-up if nothing is missing, starts a resync if no
 * log reaches back, and otherwise tries again later. */
static void pause_or_finish(struct replica_group *g)
{
    struct behind *b = g->behind;
    struct catchup_tally t = catchup_tally(g);

    /*
     * A peer that is not ahead of this replica has a log that reaches back far enough. It just
     * cannot confirm that for a slot that it does not know to be committed.
     */
    bool is_ahead =
        b->state.phase == RESYNC_WAITING && t.behind != 0 && t.too_old == 0 && !is_cut_off(g);
    MARK_IF(is_ahead, "catchup: needs a resync, and is ahead of who answers");

    bool has_target = b->state.target.slot > 0;
    bool has_reached_target =
        (has_target || is_ahead) && b->state.target.slot <= g->acceptor.commit;
    if (has_reached_target || is_ahead) {
        /*
         * Any further entries arrive through the stream, or the other peers report them when they
         * return.
         */
        if (b->state.phase == RESYNC_WAITING)
            enter_phase(g, RESYNC_UNMARKING);
        b->too_old_ns = 0;
    }

    /* The stream has delivered the entries in the meantime, or none were missing. */
    if (has_reached_target ||
        (b->state.target.slot == 0 && b->state.phase != RESYNC_WAITING && !must_find_voters(g))) {
        MARK("catchup: the stream brought it meanwhile");
        g->contacts.asks_all = false;
        end_catchup(g);
        return;
    }

    if (must_resync(g)) {
        /* A learner is expected to be behind, and a lack of space is logged once. */
        if (!behind_is_new_learner(g) && !b->state.progress.waits_for_space &&
            !resync_fill_is_freeing(b->fill))
            log_error("%s: too far behind for log catch-up (slot %llu); starting resync, no action "
                      "needed",
                      g->label, (unsigned long long)g->acceptor.commit);

        want_resync(g);
        if (b->state.catchup == CATCHUP_SUSPENDED)
            return;
    }

    widen_search(g);
    pause_catchup(g, b->state.phase == RESYNC_WAITING ? 10 * CATCHUP_RETRY_NS : CATCHUP_RETRY_NS);
    behind_note_state(g);
}

/* The peer has no further entry. The catch-up ends, unless more entries are known to be chosen or
 * the current voters are still to be found. */
static void after_end_of_log(struct replica_group *g)
{
    struct behind *b = g->behind;
    if (g->acceptor.commit < b->state.target.slot || is_cut_off(g)) {
        catchup_skip_peer(b->catchup);
        return;
    }

    MARK_IF(b->fetched_entries, "catchup: caught up from peers");
    if (b->fetched_entries)
        log_info("%s: caught up through slot %llu (%llu entries from peers)", g->label,
                 (unsigned long long)g->acceptor.commit, (unsigned long long)b->fetched_entries);

    b->fetched_entries = 0;
    g->contacts.asks_all = false;
    end_catchup(g);

    /* The logs have closed the gap, so the resync that was about to begin is not needed. */
    if (b->state.phase == RESYNC_WAITING)
        enter_phase(g, RESYNC_UNMARKING);
}

/* Makes the event's peer the first source of a resync, unless another peer is further ahead. */
static void note_source(struct replica_group *g, const struct behind_event *ev)
{
    struct behind *b = g->behind;
    if (ev->at.slot <= b->best_commit)
        return;

    b->best_commit = ev->at.slot;
    for (unsigned i = 0; i < contacts_count_peers(g); i++)
        if (contacts_peer(g, i) == ev->peer)
            b->best_peer = i;
}

/* Pauses the catch-up, because its next entry does not fit. It retries by timer, because the local
 * tail may be filling the log, and only catch-up truncates that tail. */
static void wait_for_space(struct replica_group *g, bool full)
{
    struct behind *b = g->behind;
    uint64_t now = io_now(g->replica->reactor);
    bool resyncing = b->state.phase != RESYNC_NONE;

    pause_catchup(g, full ? 5 * CATCHUP_RETRY_NS : CATCHUP_RETRY_NS);
    if (full && b->full_since_ns == 0)
        b->full_since_ns = now;

    uint64_t wait_ns = resyncing ? FULL_RESYNC_WAIT_NS : FULL_WAIT_NS;
    if (!full || now - b->full_since_ns < wait_ns || divergence_is_unresolved(g))
        return;

    /* On a full disk, later entries may trim the data that fills it. Only a resync gets past the
     * entry and frees that data. The entry is chosen, so a majority has it, and the volume can do
     * without this replica's vote during a resync. */
    MARK("catchup: a resync skips the entries that do not fit");
    if (!resyncing)
        log_error("%s: the disk is too full for log catch-up (slot %llu); starting a resync, which "
                  "completes once the volume's data fits; free space or trim the volume",
                  g->label, (unsigned long long)g->acceptor.commit);
    want_resync(g);
}

/* A front end may have announced a position of the other side of diverged logs. Ballots never fall
 * along a log, so this log cannot reach that position any more. */
static void forget_foreign_target(struct replica_group *g)
{
    struct log_pos own = acceptor_commit_pos(&g->acceptor), *target = &g->behind->state.target;

    /* The other side may have been dropped already. A stream shows that this log is in use. */
    bool is_explained = store_divergence(g->replica->store, g->id)->n_peers > 0 ||
                        g->acceptor.stream != ACCEPTOR_NO_LINK;
    if (target->slot <= own.slot || !is_explained || ballot_compare(&target->e, &own.e) >= 0)
        return;

    MARK("catchup: its target belongs to a diverged log");
    *target = own;
    g->chosen = own.slot;
}

static void after_pause(struct replica_group *g)
{
    struct behind *b = g->behind;
    forget_foreign_target(g);

    if (b->state.target.slot <= g->acceptor.commit && b->state.phase == RESYNC_NONE &&
        !must_find_voters(g))
        end_catchup(g); /* The replica has rejoined the stream by itself. */
    else
        run_catchup(b);
}

/* ---- the step ---- */

static void stop_all(struct replica_group *g)
{
    struct behind *b = g->behind;
    b->state.catchup = CATCHUP_IDLE; /* This also ends a suspension. */
    end_catchup(g);
    drop_deferred_opens(g);

    if (is_preparing(b->state.phase))
        store_resync_start_cancel(g->replica->store, g->id);
    set_phase(g, RESYNC_NONE); /* A completion that the store cancels must not restart the fill. */
}

static void assert_invariants(const struct behind *b)
{
    enum resync_phase phase = b->state.phase;
    assert((b->state.catchup == CATCHUP_SUSPENDED) == suspends_catchup(phase));
    assert((b->listing != NULL) == (phase == RESYNC_LISTING || phase == RESYNC_REDRAINING));
    assert((b->fill != NULL) == (phase == RESYNC_FILLING));
    /* A member whose blocks may be stale never counts as complete. */
    assert(b->group->acceptor.needs_resync || phase == RESYNC_NONE || phase == RESYNC_MARKING);
}

void behind_step(struct replica_group *g, const struct behind_event *ev)
{
    struct behind *b = g->behind;
    enum resync_phase phase = b->state.phase;
    if (ev->at.slot > b->state.target.slot)
        b->state.target = ev->at;

    switch (ev->type) {
    case BEHIND_RESTARTED:
        if (phase == RESYNC_WAITING && has_begun(g)) {
            MARK("resync: goes on after a restart");
            enter_phase(g, RESYNC_FILLING);
        }
        want_catchup(g);
        break;
    case BEHIND_LACKS:
        want_catchup(g);
        assert(phase != RESYNC_FILLING || b->fill); /* No peer has answered yet. */
        break;
    case BEHIND_STREAM_FULL:
        want_catchup(g);
        if (b->state.catchup == CATCHUP_RUNNING || b->state.catchup == CATCHUP_PAUSING)
            b->full_since_ns = ev->since_ns;
        break;
    case BEHIND_HAS_ROOM:
        if (b->fill)
            resync_fill_soon(b->fill);
        break;
    case BEHIND_OUTVOTED:
        end_catchup(g);
        break;
    case BEHIND_STOP:
        stop_all(g);
        break;
    case BEHIND_RECOVERED:
        assert(phase == RESYNC_NONE);
        after_recovery(g);
        break;
    case BEHIND_JOINED:
        after_join(g);
        want_catchup(g);
        break;

    case BEHIND_ADVANCED:
        assert(b->state.catchup == CATCHUP_RUNNING);
        b->fetched_entries += ev->n_entries;
        if (ev->n_entries > 0)
            b->full_since_ns = 0;
        forget_answers(b);
        break;
    case BEHIND_LOG_TOO_SHORT:
        if (b->too_old_ns == 0)
            b->too_old_ns = io_now(g->replica->reactor);
        note_source(g, ev);
        break;
    case BEHIND_LOG_ENDED:
        after_end_of_log(g);
        break;
    case BEHIND_NO_SPACE:
        note_source(g, ev);
        wait_for_space(g, ev->is_full);
        break;
    case BEHIND_NO_PEER_HELPED:
        pause_or_finish(g);
        break;

    case BEHIND_MARK_SAVED:
        after_mark_saved(g);
        break;
    case BEHIND_DRAINED:
        if (phase == RESYNC_DRAINING)
            enter_phase(g, RESYNC_LISTING);
        else if (phase == RESYNC_REDRAINING)
            begin_resync(g);
        break;
    case BEHIND_LISTED:
        assert(phase == RESYNC_LISTING);
        b->retired = false;
        enter_phase(g, RESYNC_REDRAINING);
        break;
    case BEHIND_NOT_LISTED:
        cancel_attempt(g, 10 * CATCHUP_RETRY_NS);
        break;
    case BEHIND_RETIRED:
        retire(g);
        break;
    case BEHIND_BEGUN:
        assert(phase == RESYNC_BEGINNING);
        after_begin(g);
        break;
    case BEHIND_FILLED:
        assert(phase == RESYNC_FILLING);
        enter_phase(g, RESYNC_COMPLETING);
        break;
    case BEHIND_NOT_COMPLETED:
        enter_phase(g, RESYNC_FILLING);
        break;
    case BEHIND_COMPLETED:
        MARK("resync: complete");
        log_info("%s: resync complete; this replica has all data again", g->label);
        become_complete(g);
        break;
    case BEHIND_RECOVERY_SAVED:
        become_complete(g);
        break;
    case BEHIND_TIMER:
        if (b->state.catchup == CATCHUP_PAUSING)
            after_pause(g);
        else if (phase == RESYNC_DRAINING || phase == RESYNC_REDRAINING)
            check_drain(g);
        break;
    }

    assert_invariants(b);
}

void behind_tell(struct replica_group *g, enum behind_event_type type)
{
    behind_step(g, &(struct behind_event){.type = type});
}

void behind_lacks(struct replica_group *g, const struct log_pos *at)
{
    behind_step(g, &(struct behind_event){.type = BEHIND_LACKS, .at = *at});
}

static void on_timer(struct timer *t)
{
    behind_tell(container_of(t, struct behind, timer)->group, BEHIND_TIMER);
}

void behind_init(struct replica_group *g)
{
    struct behind *b = g->behind = must_calloc(1, sizeof *b);
    b->group = g;
    b->timer.fn = on_timer;
    b->catchup = catchup_new(g, &b->state.progress);
    list_init(&b->deferred_opens);

    if (g->acceptor.needs_resync) {
        b->state.phase = RESYNC_WAITING;
        b->state.since_ns = io_now(g->replica->reactor);
    }
}

void behind_free(struct replica_group *g)
{
    resync_fill_free(g->behind->fill);
    resync_list_free(g->behind->listing);
    drop_deferred_opens(g);
    free(g->behind->catchup);
    free(g->behind);
}

/* ---- questions ---- */

const struct behind_state *behind_state(const struct replica_group *g)
{
    return &g->behind->state;
}

bool behind_is_new_learner(const struct replica_group *g)
{
    return g->behind->state.phase == RESYNC_WAITING && !acceptor_is_voter(&g->acceptor);
}

/*
 * Do not request blocks while a catch-up is making progress. But do not wait for a catch-up that no
 * peer can serve: the chosen entries may be in logs that cannot learn that they are chosen until
 * this replica counts again. On a full disk, the catch-up waits for the resync.
 */
bool behind_may_fetch_blocks(const struct replica_group *g)
{
    const struct behind_state *s = &g->behind->state;
    if (s->target.slot <= g->acceptor.commit)
        return true;

    MARK_IF(s->catchup == CATCHUP_PAUSING, "resync: continues while catch-up is paused");
    return s->catchup != CATCHUP_RUNNING || store_is_full(g->replica->store);
}

bool behind_waits_for_space(const struct replica_group *g)
{
    return g->behind->full_since_ns != 0 && store_is_full(g->replica->store);
}

const char *behind_refuses_recovery(const struct replica_group *g)
{
    enum resync_phase phase = g->behind->state.phase;
    struct store_resync_state st;
    store_resync_state(g->replica->store, g->id, &st);

    if (st.stale_chunks > 0 && (g->acceptor.committed.label.flags & LABEL_CATALOG))
        return "it has only a part of the catalog; run qbd cluster rebuild-catalog";

    bool is_saving = phase == RESYNC_MARKING || g->behind->is_saving_start ||
                     phase == RESYNC_COMPLETING || phase == RESYNC_UNMARKING ||
                     phase == RESYNC_RECOVERING;
    return is_saving ? "it is saving the state of its resync; try again" : NULL;
}

static enum group_state state_of(const struct replica_group *g)
{
    const struct behind_state *s = &g->behind->state;
    bool voter = membership_has_voter(&g->acceptor.committed, &g->acceptor.identity);

    if (g->replica->storage_lost)
        return GROUP_STORAGE_LOST;
    if (g->life == GROUP_QUARANTINED)
        return GROUP_IN_QUARANTINE;
    if (g->behind->retired || !membership_lists(&g->acceptor.committed, &g->acceptor.identity))
        return GROUP_RETIRED;

    /* A replica in a front end's stream is on the side that is being served. */
    if (g->acceptor.stream == ACCEPTOR_NO_LINK &&
        (divergence_is_unresolved(g) || g->divergence.frontend_slot != 0))
        return GROUP_DIVERGED;

    if (s->phase == RESYNC_FILLING || s->phase == RESYNC_COMPLETING)
        return GROUP_RESYNCING;
    if (g->acceptor.needs_resync || s->phase != RESYNC_NONE)
        return GROUP_NEEDS_RESYNC;

    /* An entry with a LOST value may be chosen, and no catch-up fetches it before it is committed.
     * This state makes the manager open an idle group, whose holder then sends the entry again. */
    if (g->acceptor.n_lost > 0 ||
        (s->catchup != CATCHUP_IDLE && s->target.slot > g->acceptor.commit))
        return GROUP_BEHIND;

    return voter ? GROUP_UP_TO_DATE : GROUP_LEARNER_COMPLETE;
}

void behind_note_state(struct replica_group *g)
{
    enum group_state state = state_of(g);
    if (g->state != state) {
        g->state = state;
        changes_watch(g);
        g->state_since_ns = io_now(g->replica->reactor);
    }
}
