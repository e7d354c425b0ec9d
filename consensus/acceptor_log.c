/* SPDX-License-Identifier: Apache-2.0 */
/* Changes to the acceptor's log: ACCEPT (A4), catch-up (A7), commits (A6) and durability (A5).
 *
 * Invariants:
 * - No entry at or below `commit` is ever truncated or replaced.
 * - A slot is durable when its record is durable and its value is not LOST. `durable` is the end
 *   of the gapless durable prefix.
 * - The log always equals some proposer's log through the same slot (log matching). Equal (slot,
 *   e) therefore means equal prefixes. */
#include "base/util/mark.h"
#include "consensus/acceptor_internal.h"

/* Returns the next capacity of a full table. */
static uint32_t doubled(uint32_t cap, uint32_t most)
{
    return (uint32_t)min_u64(cap ? 2 * cap : 2, most);
}

void acceptor_resize_log(struct acceptor *a, uint32_t cap)
{
    a->log.run = a->resize(a->log.run, cap * sizeof a->log.run[0]);
    a->log.cap = cap;
}

bool acceptor_is_lost(const struct acceptor *a, uint64_t slot)
{
    uint32_t i = paxos_lower_bound(a->lost, a->n_lost, slot);
    return i < a->n_lost && a->lost[i] == slot;
}

void acceptor_find_durable(struct acceptor *a)
{
    uint64_t durable = paxos_log_last(&a->log).slot;
    for (uint32_t i = 0; i < a->n_pending; i++)
        if (a->pending[i].first_slot - 1 < durable)
            durable = a->pending[i].first_slot - 1;
    if (a->n_lost > 0 && a->lost[0] - 1 < durable)
        durable = a->lost[0] - 1;
    a->durable = durable;
}

/* ---- records that are not durable yet ---- */

/* Returns true if the pending table can take a record for `slot` that follows `skip` other
 * records. A full table can still extend its last run. */
static bool pending_fits(const struct acceptor *a, uint64_t slot, unsigned skip)
{
    if (a->n_pending < ACCEPTOR_PENDING_MAX)
        return true;

    const struct acceptor_pending *last = &a->pending[a->n_pending - 1];
    return last->first_slot + last->n == slot && last->first_seq + last->n == a->seq + 1 + skip;
}

static void pending_add(struct acceptor *a, uint64_t slot, uint64_t seq)
{
    if (a->n_pending > 0) {
        struct acceptor_pending *last = &a->pending[a->n_pending - 1];
        if (last->first_slot + last->n == slot && last->first_seq + last->n == seq) {
            last->n++;
            return;
        }
    }

    assert(a->n_pending < ACCEPTOR_PENDING_MAX);
    if (a->n_pending == a->cap_pending) {
        a->cap_pending = doubled(a->cap_pending, ACCEPTOR_PENDING_MAX);
        a->pending = a->resize(a->pending, a->cap_pending * sizeof a->pending[0]);
    }

    a->pending[a->n_pending].first_slot = slot;
    a->pending[a->n_pending].first_seq = seq;
    a->pending[a->n_pending].n = 1;
    a->n_pending++;
}

/* Stops waiting for the records of slots >= `slot`, which were cut off. */
static void pending_cut(struct acceptor *a, uint64_t slot)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < a->n_pending; i++) {
        struct acceptor_pending run = a->pending[i];
        if (run.first_slot >= slot)
            continue;
        if (run.first_slot + run.n > slot)
            run.n = slot - run.first_slot;
        a->pending[n++] = run;
    }
    a->n_pending = n;
}

/* Stops waiting for the records of slots <= `slot`. */
static void pending_forget(struct acceptor *a, uint64_t slot)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < a->n_pending; i++) {
        struct acceptor_pending run = a->pending[i];
        if (run.first_slot + run.n - 1 <= slot)
            continue;
        if (run.first_slot <= slot) {
            uint64_t gone = slot + 1 - run.first_slot;
            run.first_slot += gone;
            run.first_seq += gone;
            run.n -= gone;
        }
        a->pending[n++] = run;
    }
    a->n_pending = n;
}

void acceptor_on_durable(struct acceptor *a, uint64_t seq)
{
    if (seq <= a->durable_seq)
        return;

    assert(seq <= a->seq);
    a->durable_seq = seq;

    /* Keep only the parts of the runs whose records are still being written. */
    uint32_t n = 0;
    for (uint32_t i = 0; i < a->n_pending; i++) {
        struct acceptor_pending run = a->pending[i];
        if (run.first_seq + run.n - 1 <= seq)
            continue;
        if (run.first_seq <= seq) {
            uint64_t done = seq - run.first_seq + 1;
            run.first_seq += done;
            run.first_slot += done;
            run.n -= done;
        }
        a->pending[n++] = run;
    }

    a->n_pending = n;
    acceptor_find_durable(a);
}

/* ---- memberships ---- */

void acceptor_set_committed(struct acceptor *a, const struct membership *m)
{
    bool was_voter = acceptor_is_voter(a);
    struct membership copy = *m; /* `m` may point to a->uncommitted */
    a->committed = copy;

    if (acceptor_is_voter(a))
        a->retired = false;
    else if (was_voter)
        a->retired = true;
    MARK_IF(a->retired && was_voter, "acceptor: retired");
    a->membership_changed = true;
}

/* If the entry that was just stored is a membership, updates the two known memberships. */
static void note_membership(struct acceptor *a, const struct entry *e)
{
    if (e->kind != ENTRY_MEMBER || (a->committed.slot != 0 && e->slot <= a->committed.slot))
        return;

    a->membership_changed = true;
    struct membership m = e->u[0].membership;
    m.slot = e->slot;

    /* P9: a membership is proposed only when the previous membership is committed. This acceptor
     * may not know of that commit, because a restart forgets watermarks. Of two memberships in the
     * log, the one with the lower slot is therefore committed. */
    if (a->has_uncommitted && a->uncommitted.slot > m.slot) {
        acceptor_set_committed(a, &m);
        return;
    }

    if (a->has_uncommitted && a->uncommitted.slot < m.slot)
        acceptor_set_committed(a, &a->uncommitted);

    a->uncommitted = m;
    a->has_uncommitted = true;
}

void acceptor_commit_to(struct acceptor *a, uint64_t slot)
{
    if (slot <= a->commit)
        return;

    assert(slot <= paxos_log_last(&a->log).slot);
    a->commit = slot;

    if (a->has_uncommitted && a->uncommitted.slot <= slot) {
        acceptor_set_committed(a, &a->uncommitted);
        a->has_uncommitted = false;
    }
}

void acceptor_tell_commit(struct acceptor *a, struct acceptor_effects *fx)
{
    uint64_t slot = a->commit < a->durable ? a->commit : a->durable;

    if (slot <= a->told)
        return;

    a->told = slot;
    acceptor_effect(fx, ACCEPTOR_COMMIT)->slot = slot;
}

/* ---- cut, append, refill ---- */

/* Discards the entries from `slot` on, and all state that refers to them. */
static void cut(struct acceptor *a, struct acceptor_effects *fx, uint64_t slot)
{
    assert(slot > a->commit);
    MARK("acceptor: log cut");
    MARK_IF(a->match_valid && a->match >= slot, "acceptor: catch-up cut what was matched");

    acceptor_persist(a, fx, ACCEPTOR_CUT)->slot = slot;
    paxos_log_cut(&a->log, slot);
    a->n_lost = paxos_lower_bound(a->lost, a->n_lost, slot);
    pending_cut(a, slot);

    if (a->has_uncommitted && a->uncommitted.slot >= slot) {
        a->has_uncommitted = false;
        a->membership_changed = true;
    }

    /* Only catch-up truncates matched entries. They were not the chosen entries. */
    if (a->match_valid && a->match >= slot)
        acceptor_drop_stream(a);
}

/* A new run needs room in this table and in the persisted table. A checkpoint frees room in the
 * persisted table first (ACCEPTOR_TRIM), normally long before it is full. */
static bool has_run_room(const struct acceptor *a, const struct ballot *e)
{
    bool full = a->log.n == RUNS_MAX && !ballot_equal(&a->log.run[a->log.n - 1].e, e);
    MARK_IF(full, "acceptor: run table full");
    return !full;
}

static void append(struct acceptor *a, struct acceptor_effects *fx, struct entry *e)
{
    struct acceptor_effect *fe = acceptor_persist(a, fx, ACCEPTOR_APPEND);
    fe->entry = e;
    fe->slot = e->slot;
    pending_add(a, e->slot, fe->seq);

    if (a->log.n == a->log.cap)
        acceptor_resize_log(a, doubled(a->log.cap, RUNS_MAX));
    bool ok = paxos_log_append(&a->log, e->slot, &e->e);
    assert(ok);
    (void)ok;

    note_membership(a, e);
}

static void refill(struct acceptor *a, struct acceptor_effects *fx, struct entry *e)
{
    MARK("acceptor: LOST slot refilled");
    uint32_t i = paxos_lower_bound(a->lost, a->n_lost, e->slot);
    assert(i < a->n_lost && a->lost[i] == e->slot);
    memmove(&a->lost[i], &a->lost[i + 1], (a->n_lost - i - 1) * sizeof a->lost[0]);
    a->n_lost--;

    struct acceptor_effect *fe = acceptor_persist(a, fx, ACCEPTOR_REFILL);
    fe->entry = e;
    fe->slot = e->slot;
    pending_add(a, e->slot, fe->seq);
    note_membership(a, e);
}

/* How the log compares with an entry at that entry's slot, which is at most one above the last
 * slot. */
enum slot_content {
    CONTENT_SAME,  /* The log has this entry. */
    CONTENT_LOST,  /* The log has this entry, but its value is damaged. */
    CONTENT_OTHER, /* The log has an entry of another ballot. */
    CONTENT_NONE,  /* The log ends before the slot. */
};

static enum slot_content content_at(const struct acceptor *a, const struct entry *e)
{
    struct ballot own;
    if (!paxos_log_at(&a->log, e->slot, &own))
        return CONTENT_NONE;
    if (!ballot_equal(&own, &e->e))
        return CONTENT_OTHER;

    return acceptor_is_lost(a, e->slot) ? CONTENT_LOST : CONTENT_SAME;
}

bool acceptor_holds(const struct acceptor *a, const struct entry *e)
{
    return content_at(a, e) == CONTENT_SAME;
}

/* Puts `e` into the log after slot e->slot - 1. Returns false, and changes nothing, if the entry
 * is not allowed there or a table is full. */
static bool put_entry(struct acceptor *a, struct acceptor_effects *fx, struct entry *e)
{
    enum slot_content content = content_at(a, e);
    if (content == CONTENT_SAME)
        return true;

    /* A copy that took an empty entry would skip a write (T5). */
    if (e->kind == ENTRY_EMPTY && !member_is_witness(&a->identity))
        return false;

    /* A coded group takes only coded ranges, and any other group takes none. */
    bool is_coded = e->flags & ENTRY_CODED;
    if (e->nblocks > 0 && is_coded != label_is_coded(&a->committed.label))
        return false;

    /* Another entry at the slot needs a CUT record first. */
    if (!pending_fits(a, e->slot, content == CONTENT_OTHER)) {
        MARK("acceptor: table of pending records full");
        return false;
    }

    if (content == CONTENT_LOST) {
        refill(a, fx, e);
        return true;
    }

    /* A4: if the slot has another ballot e, refuse when it is committed. Otherwise truncate the
     * log from that slot. */
    MARK_IF(content == CONTENT_OTHER && e->slot <= a->commit,
            "acceptor: entry against a committed one");
    if (content == CONTENT_OTHER && e->slot <= a->commit)
        return false;

    struct ballot before;
    bool known = paxos_log_at(&a->log, e->slot - 1, &before);
    assert(known);
    (void)known;
    if (ballot_compare(&e->e, &before) < 0)
        return false; /* ballots never fall along a log */

    if (!has_run_room(a, &e->e))
        return false;

    if (content == CONTENT_OTHER)
        cut(a, fx, e->slot);
    append(a, fx, e);
    return true;
}

bool acceptor_take(struct acceptor *a, struct acceptor_effects *fx, struct entry *e)
{
    assert(a->match_valid && e->slot == a->match + 1);

    /* A proposer sends only entries of its own ballot or of earlier ones. */
    if (e->group != a->group || e->e.counter == 0 || ballot_compare(&e->e, &a->promised) > 0)
        return false;

    /* Catch-up and a checkpoint may have overtaken the stream. The entry can then no longer be
     * compared with the entry that was at its slot. */
    if (e->slot < a->log.base.slot || !put_entry(a, fx, e)) {
        MARK("acceptor: entry can't be put");
        return false;
    }

    a->match = e->slot;
    return true;
}

/* Catches up without fetching values (A7). If the local log contains the entry that a peer has
 * committed at `at`, it also contains the peer's entries below it. They are committed here too, up
 * to the first LOST slot. A ballot proposes only one log, so the same holds for an earlier entry of
 * that ballot. */
static void commit_confirmed_entries(struct acceptor *a, const struct log_pos *at)
{
    uint64_t slot = 0;
    for (uint32_t i = 0; i < a->log.n; i++)
        if (ballot_equal(&a->log.run[i].e, &at->e) && a->log.run[i].first <= at->slot)
            slot = min_u64(a->log.run[i].last, at->slot);
    if (slot == 0)
        return;

    slot = a->n_lost > 0 && a->lost[0] <= slot ? a->lost[0] - 1 : slot;
    MARK_IF(slot > a->commit, "acceptor: the floor of a peer's log confirms the own one");
    acceptor_commit_to(a, slot);
    acceptor_find_durable(a);
}

/* Catches up by one batch of entries that are all committed at a peer (A7). A local entry with the
 * same ballot is kept, and refilled if it is LOST. From the first differing entry on, the peer's
 * log replaces the local log. If no entry differs, the local tail stays. */
void acceptor_on_caught_up(struct acceptor *a, struct acceptor_effects *fx,
                           const struct acceptor_event *ev)
{
    uint64_t slot = ev->from.slot;
    if (ev->n_entries == 0) {
        commit_confirmed_entries(a, &ev->through);
        return;
    }

    /* Ignore a batch that is malformed, or that does not continue the local committed log. */
    if (ev->through.slot - slot != ev->n_entries || ev->through.slot < slot || slot > a->commit)
        return;
    struct ballot own;
    if (slot >= a->log.base.slot &&
        (!paxos_log_at(&a->log, slot, &own) || !ballot_equal(&own, &ev->from.e)))
        return;

    MARK_IF(slot < a->commit, "acceptor: catch-up piece begins below commit");
    const struct entry *last = ev->entries[ev->n_entries - 1];
    if (!ballot_equal(&last->e, &ev->through.e))
        return;

    /* Each entry is committed as soon as it is in the log, so a refused one only ends the batch. */
    for (uint32_t i = 0; i < ev->n_entries; i++) {
        struct entry *e = ev->entries[i];
        slot++;
        if (e->slot != slot || e->group != a->group)
            break;
        if (slot <= a->log.base.slot)
            continue; /* already applied and trimmed */
        if (!put_entry(a, fx, e))
            break;
        acceptor_commit_to(a, slot);
    }

    MARK_IF(paxos_log_last(&a->log).slot > slot,
            "acceptor: own tail stays above what was caught up");
    acceptor_find_durable(a);
}

void acceptor_on_trim(struct acceptor *a, uint64_t slot)
{
    if (slot <= a->log.base.slot)
        return;

    assert(slot <= a->told); /* so no LOST slot is trimmed */
    paxos_log_trim(&a->log, slot);
    if (a->log.n == 0)
        acceptor_resize_log(a, 0);
}

/* ---- beginning a resync (docs/internals/resync.md#3-beginning-a-resync) ---- */

/* The local log does not contain `to`: it ends below `to`, or differs from the chosen log at or
 * below it. None of its entries above `to` was ever chosen, and the peers have the chosen
 * entries through `to`. */
static void empty_log(struct acceptor *a, struct acceptor_effects *fx, const struct log_pos *to)
{
    MARK("acceptor: a resync start empties the log");
    acceptor_persist(a, fx, ACCEPTOR_CUT)->slot = to->slot + 1;
    a->log.base = *to;
    a->log.n = 0;
    a->n_lost = 0;
    a->n_pending = 0;
    a->has_uncommitted = false;
}

/* The tail above `to` stays: its entries may have been chosen by this replica's acknowledgement. */
static void keep_tail(struct acceptor *a, const struct log_pos *to)
{
    MARK_IF(paxos_log_last(&a->log).slot > to->slot, "acceptor: a resync start keeps a tail");
    paxos_log_trim(&a->log, to->slot);
    uint32_t gone = paxos_lower_bound(a->lost, a->n_lost, to->slot + 1);
    MARK_IF(gone > 0, "acceptor: a resync start over LOST slots");
    a->n_lost -= gone;
    if (gone > 0)
        memmove(a->lost, a->lost + gone, a->n_lost * sizeof a->lost[0]);
    pending_forget(a, to->slot);
}

void acceptor_on_resync_start(struct acceptor *a, struct acceptor_effects *fx,
                              const struct acceptor_event *ev)
{
    const struct log_pos *to = &ev->to;
    const struct membership *m = ev->membership;
    if (!a->needs_resync || to->slot <= a->told)
        return;

    if (paxos_log_holds(&a->log, to))
        keep_tail(a, to);
    else
        empty_log(a, fx, to);

    /* A higher commit slot is forgotten, as in a restart. Beginning a resync applies no entry. */
    a->commit = a->told = to->slot;
    acceptor_find_durable(a);

    /* Keep the newest membership that is known to be committed. */
    if (m->slot > a->committed.slot)
        acceptor_set_committed(a, m);
    if (a->has_uncommitted && a->uncommitted.slot <= to->slot) {
        if (a->uncommitted.slot > a->committed.slot)
            acceptor_set_committed(a, &a->uncommitted);
        a->has_uncommitted = false;
    }

    a->membership_changed = true;
    acceptor_drop_stream(a);
}

/* Declares entries chosen that possibly no other replica has. This is the only step outside
 * Paxos, and only an operator can request it. */
void acceptor_on_recover(struct acceptor *a, struct acceptor_effects *fx,
                         const struct acceptor_event *ev)
{
    struct entry *e = ev->entries[0];
    assert(e->kind == ENTRY_MEMBER && ev->n_entries == 1 &&
           acceptor_may_recover(a, ev->now_ns) == NULL);

    if (a->n_lost > 0)
        cut(a, fx, a->lost[0]); /* Discard the unrecoverable values and all entries after them. */

    /* The entry follows the local log, under the new ballot that the caller has promised. */
    e->slot = paxos_log_last(&a->log).slot + 1;
    e->e = a->promised;
    if (a->committed.slot >= e->slot)
        a->committed.slot = e->slot - 1; /* the membership's entry was truncated too */

    /* The size and the label come from the newest membership, except for the two fields that the
     * operator's command has set. */
    const struct membership *last = &a->memberships[a->has_uncommitted];
    struct membership *m = &e->u[0].membership;
    struct label label = last->label;
    label.recoveries = m->label.recoveries;
    label.token = m->label.token;

    /* A manager would delete a volume that seems unfinished, and the other members with it. */
    if (label.state == LABEL_CREATING)
        label.state = LABEL_LIVE;

    /* The label may be of a truncated entry. A rollback must not name slots that are used again. */
    if (label.rewrite == LABEL_REWRITE_ROLLBACK && label.rollback_to >= e->slot)
        label.rewrite = LABEL_REWRITE_NONE;

    /* The writes of a finished rollback may be lost, so its outcome is forgotten. */
    if (label.rewrite != LABEL_REWRITE_ROLLBACK) {
        label.rollback_state = ROLLBACK_NONE;
        label.rollback_to = label.rollback_from = 0;
    }
    if (label.rollback_from >= e->slot)
        label.rollback_from = e->slot - 1;

    m->slot = e->slot;
    m->size_blocks = last->size_blocks;
    m->label = label;

    append(a, fx, e);
    acceptor_commit_to(a, e->slot);
    acceptor_find_durable(a);
}

/* Makes this replica the partner in the recovery of a coded group (E14).
 *
 * The uncommitted tail may have fragments that the survivor has freed, so it stays until the
 * catch-up confirms or replaces it. The two cuts below are the exceptions. */
void acceptor_on_join(struct acceptor *a, struct acceptor_effects *fx, const struct membership *m)
{
    /* A running resync could make this replica complete with the unconfirmed tail. */
    if (a->needs_resync && paxos_log_last(&a->log).slot > a->commit)
        cut(a, fx, a->commit + 1);

    /* The disk may have recorded a commit beyond a LOST slot, which the survivor has not checked.
     */
    if (a->n_lost > 0)
        cut(a, fx, a->lost[0]);

    acceptor_find_durable(a);
    acceptor_set_needs_resync(a, true);
    acceptor_set_committed(a, m);
    a->has_uncommitted = false;
}
