/* SPDX-License-Identifier: Apache-2.0 */
/* The second half of phase 1: selecting a log from the promises, fetching the values that are not
 * known to be chosen, and appending the session start (P2, P3, P4). In this file, W is the highest
 * slot that is known to be committed.
 *
 * Invariants:
 * - The selection depends only on the promises received. It is repeated with each further
 *   promise until STARTING, and nothing that depends on it is sent before then.
 * - While a log is selected, the ring slots in (floor, next) describe it. proposer_slot.e is the
 *   slot's ballot, and proposer_slot.entry is its value, if present. */
#include "base/util/mark.h"
#include "consensus/proposer_internal.h"

/* ---- P2: the choice of a log ---- */

/* Returns W, the highest commit that a promise reported or that this process saw chosen. */
static struct log_pos highest_commit(const struct proposer *p)
{
    struct log_pos w = p->recovered_commit;
    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        const struct proposer_replica *r = &p->replica[i];
        if (r->has_promised && r->promise_commit.slot > w.slot)
            w = r->promise_commit;
    }
    return w;
}

/* A learner may have been created with any membership. Only voters and former voters are trusted
 * to report the membership. */
static bool tells_membership(const struct proposer *p, uint32_t i)
{
    const struct proposer_replica *r = &p->replica[i];
    return r->has_promised &&
           (r->retired || membership_has_voter(&r->memberships[0], &p->params.identity[i]));
}

/* Adopts the newest committed membership in the promises. Only a committed membership replaces
 * the old membership. A membership above W in the selected log requires a quorum of both (P2). */
static void adopt_committed(struct proposer *p)
{
    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        const struct proposer_replica *r = &p->replica[i];
        if (tells_membership(p, i) &&
            (!p->has_membership || r->memberships[0].slot > p->committed.slot))
            proposer_set_membership(p, false, &r->memberships[0]);
    }
}

/* Detects two replies that name different voters for the same slot. This happens when a disk was
 * added by creating the group on it instead of by a membership change. Neither reply can be
 * trusted, because a quorum of the wrong voters would not intersect the quorums that chose
 * entries. */
static bool memberships_conflict(const struct proposer *p)
{
    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        const struct proposer_replica *r = &p->replica[i];
        const struct membership *m = &r->memberships[0];
        if (tells_membership(p, i) && m->slot == p->committed.slot &&
            !membership_same_voters(m, &p->committed))
            return true;
    }
    return false;
}

/* Records a membership of the selected log. It is committed if its slot is at most W. If the log
 * contains two memberships above W, the first is committed too, because the second could only be
 * proposed after that (P9). */
static void note_membership(struct proposer *p, const struct membership *m, uint64_t w)
{
    if (m->slot <= p->committed.slot || (p->has_uncommitted && m->slot == p->uncommitted.slot))
        return;

    if (m->slot <= w) {
        proposer_set_membership(p, false, m);
    } else if (!p->has_uncommitted) {
        proposer_set_membership(p, true, m);
    } else {
        struct membership low = *m, high = p->uncommitted;
        if (low.slot > high.slot) {
            low = p->uncommitted;
            high = *m;
        }
        proposer_set_membership(p, false, &low);
        proposer_set_membership(p, true, &high);
    }
}

/* Finds the uncommitted membership of the selected log `best`, if it has one. */
static void adopt_uncommitted(struct proposer *p, const struct paxos_log *best, uint64_t w)
{
    p->has_uncommitted = false;

    /* A reported membership counts only if the selected log has the same entry at its slot. */
    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        const struct proposer_replica *r = &p->replica[i];
        if (!r->has_promised || r->n_memberships < 2)
            continue;
        struct log_pos at = {.slot = r->memberships[1].slot};
        if (paxos_log_at(&r->log, at.slot, &at.e) && paxos_log_holds(best, &at))
            note_membership(p, &r->memberships[1], w);
    }

    /* A membership entry that was LOST in the promises may have been fetched since. */
    for (uint64_t slot = p->floor + 1; slot < p->next; slot++) {
        const struct proposer_slot *s = proposer_slot_of(p, slot);
        if (!s->entry || s->entry->kind != ENTRY_MEMBER)
            continue;
        struct membership m = s->entry->u[0].membership;
        m.slot = slot;
        note_membership(p, &m, w);
    }
}

/* Returns the mask of the replicas whose promises count towards a quorum. */
static uint32_t voting_mask(const struct proposer *p)
{
    uint32_t mask = 0;
    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        mask |= (uint32_t)(p->replica[i].has_promised && !p->replica[i].needs_resync) << i;
    return mask & ~p->unchecked;
}

/* Returns the highest log among the replicas in `mask`, by the order of logs. With a quorum, it
 * contains every chosen entry (P2). Also takes the group's size at creation from that replica. */
static const struct paxos_log *best_log(struct proposer *p, uint32_t mask)
{
    const struct paxos_log *best = NULL;
    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        if (!(mask >> i & 1))
            continue;
        const struct paxos_log *l = &p->replica[i].log;
        struct log_pos a = paxos_log_last(l), b = best ? paxos_log_last(best) : a;
        if (!best || log_pos_compare(&a, &b) > 0) {
            best = l;
            p->size_blocks = p->replica[i].size_blocks;
        }
    }
    return best;
}

/* P7: returns true if a foreign session start follows the last session in which this process
 * served. Every session begins with its start entry, so a run of another proposer proves it. */
static bool has_foreign_session(const struct proposer *p, const struct paxos_log *l)
{
    if (p->last_session_slot == 0)
        return false;

    if (l->base.slot > p->last_session_slot && !uuid_equal(&l->base.e.proposer, &p->params.id))
        return true;
    for (uint32_t i = 0; i < l->n; i++)
        if (l->run[i].last > p->last_session_slot &&
            !uuid_equal(&l->run[i].e.proposer, &p->params.id))
            return true;
    return false;
}

/* Returns the highest slot through which a quorum's logs equal `best`, including the values. */
static uint64_t quorum_match(const struct proposer *p, const struct paxos_log *best, uint32_t mask)
{
    uint64_t match[PROPOSER_REPLICAS_MAX] = {0};
    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        const struct proposer_replica *r = &p->replica[i];
        struct log_pos m;
        if (!(mask >> i & 1) || !paxos_log_match(best, &r->log, &m))
            continue;
        match[i] = r->n_lost > 0 && r->lost[0] <= m.slot ? r->lost[0] - 1 : m.slot;
    }
    return proposer_quorum_value(p, match);
}

/* Catch-up normally supplies the entries at or below W. That fails if no quorum has them all and
 * no possible source knows that they are committed, because only this process or an incomplete
 * replica knows. Those entries then pass through the ring like the entries above W. */
static uint64_t lowest_floor(const struct proposer *p, const struct paxos_log *best, uint64_t w,
                             uint32_t mask)
{
    uint64_t source_commit = 0;
    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        if ((mask >> i & 1) && p->replica[i].promise_commit.slot > source_commit)
            source_commit = p->replica[i].promise_commit.slot;

    if (source_commit >= w || source_commit < best->base.slot || quorum_match(p, best, mask) >= w)
        return w;
    MARK("proposer: ring begins below W, no replica can be the source");
    return source_commit;
}

/* Chooses where the ring starts, normally at W. If the tail above W does not fit, the ring
 * starts higher, at the slot through which a quorum has all entries. The other replicas catch up
 * from that quorum once the session start is chosen. Returns false if the tail still does not
 * fit. */
static bool choose_floor(const struct proposer *p, const struct paxos_log *best, uint64_t w,
                         uint32_t mask, uint64_t *ret)
{
    uint64_t last = paxos_log_last(best).slot, floor = lowest_floor(p, best, w, mask);

    /* Try the lowest floor first, then W, and then the slot that a quorum has. */
    for (int try = 0; try < 3; try++) {
        /* The ring needs room for the tail, the session start and the writes that were set aside.
         */
        uint64_t low = floor, high = last + 2;
        if (p->own_first < p->own_end) {
            low = p->own_first - 1 < low ? p->own_first - 1 : low;
            high = p->own_end > high ? p->own_end : high;
        }

        if (high - low <= p->params.ring_slots) {
            *ret = floor;
            return true;
        }
        uint64_t match = quorum_match(p, best, mask);
        floor = floor < w ? w : max_u64(match, w);
    }
    return false;
}

static void count_missing(struct proposer *p)
{
    p->n_missing = 0;
    p->n_fetching = 0;
    for (uint64_t slot = p->floor + 1; slot < p->next; slot++) {
        const struct proposer_slot *s = proposer_slot_of(p, slot);
        p->n_missing += s->entry == NULL;
        p->n_fetching += s->asked != PROPOSER_NO_LINK;
    }
    p->fetch_scan = p->floor + 1;
}

/* Makes the ring describe the selected log. Matching values that are already present stay. */
static void rebase(struct step *x, const struct paxos_log *best, uint64_t floor)
{
    struct proposer *p = x->p;
    uint64_t last = paxos_log_last(best).slot;

    /* Drop the values of an earlier selection that the new one does not contain. */
    for (uint64_t slot = p->floor + 1; slot < p->next; slot++) {
        struct proposer_slot *s = proposer_slot_of(p, slot);
        struct log_pos at = {.slot = slot, .e = s->e};
        if (slot <= floor || slot > last || !paxos_log_holds(best, &at))
            proposer_forget_entry(x, slot);
    }

    /* P7: an own write that the selected log contains is not proposed again, and needs no fetch. */
    for (uint64_t slot = p->own_first; slot < p->own_end; slot++) {
        struct proposer_slot *s = proposer_slot_of(p, slot);
        assert(s->own);
        struct log_pos at = {.slot = slot, .e = s->own->e};
        s->own_found = paxos_log_holds(best, &at);
        if (s->own_found && slot > floor && !s->entry) {
            MARK("proposer: own write in the chosen log");
            s->entry = s->own;
        }
    }

    paxos_log_copy(&p->log, best);
    paxos_log_trim(&p->log, floor);
    p->floor = floor;
    p->next = last + 1;
    for (uint32_t i = 0; i < p->log.n; i++)
        for (uint64_t slot = p->log.run[i].first; slot <= p->log.run[i].last; slot++) {
            struct proposer_slot *s = proposer_slot_of(p, slot);
            s->e = p->log.run[i].e;
            s->asked = PROPOSER_NO_LINK;
            s->tried = 0;
        }

    count_missing(p);
}

static void fence(struct step *x)
{
    proposer_release(x);
    proposer_drop_all(x);
    proposer_set_state(x, PROPOSER_FENCED);
}

/* P2: selects the best log among the promises so far. Goes on to RECOVERING if they are a quorum,
 * and otherwise waits in PREPARING for more of them. */
static void select_log(struct step *x)
{
    struct proposer *p = x->p;
    adopt_committed(p);
    p->has_uncommitted = false;
    if (!p->has_membership) {
        proposer_set_state(x, PROPOSER_PREPARING);
        return; /* only learners have answered */
    }

    if (memberships_conflict(p)) {
        MARK("proposer: two disks name different voters");
        /* Before the first session, the first membership that was reported may be the wrong one. */
        if (p->last_session_slot == 0)
            p->has_membership = false;
        proposer_abandon(x, x->now_ns + proposer_backoff(x));
        return;
    }

    uint32_t mask = voting_mask(p);
    if (!proposer_is_quorum(p, mask)) {
        /* There may have been a quorum before a replica reported that it needs a resync. The log
         * that was selected then must not proceed without the voters that it proposed. */
        proposer_set_state(x, PROPOSER_PREPARING);
        return;
    }

    const struct paxos_log *best = best_log(p, mask);
    struct log_pos w = highest_commit(p);
    uint64_t floor;
    if (!paxos_log_holds(best, &w)) {
        MARK("proposer: somebody committed what no log holds");
        /* A committed entry is missing from the selected log. This ballot is therefore no longer
         * the highest, whichever replica reported the commit. */
        proposer_abandon(x, x->now_ns + proposer_backoff(x));
        return;
    }

    /* P7: a repeated write could overwrite the newer data of the other session. */
    if (has_foreign_session(p, best)) {
        MARK("proposer: fenced, a foreign session in the log");
        fence(x);
        return;
    }

    if (!choose_floor(p, best, w.slot, mask, &floor)) {
        MARK("proposer: the tail does not fit the ring");
        proposer_abandon(x, x->now_ns + proposer_backoff(x));
        return;
    }

    p->recovered_commit = w;
    MARK_IF(floor > w.slot, "proposer: ring begins above W");
    MARK_IF(paxos_log_last(best).slot > w.slot, "proposer: a tail above W to recover");
    p->chosen = w.slot;

    rebase(x, best, floor);
    adopt_uncommitted(p, best, w.slot);

    /* P2: an uncommitted membership needs promises from a majority of the old and of the new
     * voters. Without them, wait for more promises and select again. */
    if (!proposer_is_quorum(p, mask)) {
        proposer_set_state(x, PROPOSER_PREPARING);
        return;
    }

    proposer_set_state(x, PROPOSER_RECOVERING);
    proposer_recover(x);
}

void proposer_on_promise(struct step *x, uint32_t i, const struct msg *m)
{
    struct proposer *p = x->p;
    struct proposer_replica *r = &p->replica[i];
    if (r->has_promised)
        return;

    /* Later steps rely on the memberships and the log, so check them first. */
    uint32_t n = m->u.promise.n_memberships;
    bool ok = n >= 1 && n <= 2;
    for (uint32_t k = 0; ok && k < n; k++)
        ok = m->u.promise.memberships[k].n_voters >= 1 &&
             m->u.promise.memberships[k].n_voters <= MEMBERS_MAX;
    ok = ok && proposer_copy_log(r, &m->u.promise.base, m->u.promise.n_runs, m->u.promise.runs,
                                 m->u.promise.n_lost, m->u.promise.lost, &m->u.promise.commit);
    if (!ok) {
        r->has_log = false;
        proposer_disconnect(x, i, "protocol violation: its promise describes an invalid log");
        return;
    }

    r->has_promised = true;
    r->refused = false;
    r->promise_commit = m->u.promise.commit;
    r->commit = m->u.promise.commit.slot;
    r->needs_resync = m->u.promise.needs_resync != 0;
    r->size_blocks = m->u.promise.size_blocks;
    r->credits = m->u.promise.credits;
    r->has_credits = true;
    r->retired = m->u.promise.retired != 0;
    r->n_memberships = n;
    memcpy(r->memberships, m->u.promise.memberships, n * sizeof r->memberships[0]);

    proposer_count_lease(x, r, m->u.promise.t_ns, m->u.promise.lease_ns);
    select_log(x);
}

void proposer_set_unchecked(struct step *x, uint32_t links)
{
    struct proposer *p = x->p;
    uint32_t before = voting_mask(p);
    p->unchecked = links;
    if ((p->state == PROPOSER_PREPARING || p->state == PROPOSER_RECOVERING) &&
        voting_mask(p) != before)
        select_log(x);
}

/* ---- fetching the values of the tail (P3), and the session start ---- */

/* Returns the mask of the replicas whose promise lists (slot, e), even if its value is LOST. */
static uint32_t replicas_with_entry(const struct proposer *p, uint64_t slot, const struct ballot *e)
{
    struct log_pos at = {.slot = slot, .e = *e};
    uint32_t mask = 0;
    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        mask |= (uint32_t)(p->replica[i].has_promised && paxos_log_holds(&p->replica[i].log, &at))
                << i;
    return mask;
}

/* Returns a connected replica in `mask` that has the slot's value intact and is not in `tried`, or
 * PROPOSER_NO_LINK. */
static uint32_t pick_source(const struct proposer *p, uint64_t slot, uint32_t mask, uint32_t tried)
{
    for (uint32_t k = 0; k < p->params.n_replicas; k++) {
        uint32_t i = (uint32_t)((slot + k) % p->params.n_replicas); /* spread the load */
        const struct proposer_replica *r = &p->replica[i];
        if (!(mask >> i & 1) || (tried >> i & 1) || !proposer_linked(p, i))
            continue;

        uint32_t n = paxos_lower_bound(r->lost, r->n_lost, slot);
        if (n < r->n_lost && r->lost[n] == slot) {
            MARK("proposer: a holder has the entry as LOST");
            continue;
        }
        return i;
    }
    return PROPOSER_NO_LINK;
}

/* P3: the entry at `slot` was never chosen, so no entry above it was chosen either. */
static void cut_log(struct step *x, uint64_t slot)
{
    struct proposer *p = x->p;
    MARK("proposer: LOST entry, never chosen: cut");

    for (uint64_t s = slot; s < p->next; s++)
        proposer_forget_entry(x, s);
    for (uint64_t s = p->own_first > slot ? p->own_first : slot; s < p->own_end; s++)
        proposer_slot_of(p, s)->own_found = false;

    paxos_log_cut(&p->log, slot);
    p->next = slot;
    if (p->has_uncommitted && p->uncommitted.slot >= slot)
        p->has_uncommitted = false;
    count_missing(p);
}

/* P4: appends the session start to the selected log, and opens the streams. Once that entry is
 * chosen, no abandoned tail of a predecessor can win a later selection. */
static void start(struct step *x)
{
    struct proposer *p = x->p;
    struct entry *e = p->session_entry;
    if (!paxos_log_append(&p->log, p->next, &p->ballot)) {
        /* The log's run table is full of sessions, and none of them is known to be chosen. */
        proposer_abandon(x, x->now_ns + proposer_backoff(x));
        return;
    }

    e->group = p->params.group;
    e->slot = p->next;
    e->e = p->ballot;
    struct proposer_slot *s = proposer_slot_of(p, p->next);
    s->entry = e;
    s->e = p->ballot;
    p->session_entry = NULL;
    p->session_slot = p->next++;

    /* Delay the session start until a quorum has the tail. Otherwise each failed attempt would
     * add a run to some logs, until no log could list them all. */
    p->start_waits = p->session_slot - 1 > p->chosen;

    /* Rebuild the running totals, now that every slot has its value. */
    p->bytes_total = p->charge_total = p->floor_bytes = p->floor_charge = 0;
    for (uint64_t slot = p->floor + 1; slot < p->next; slot++)
        proposer_account(p, slot);

    proposer_renew_deadline(x);
    proposer_set_state(x, PROPOSER_STARTING);
    proposer_start_streams(x);
}

void proposer_recover(struct step *x)
{
    struct proposer *p = x->p;
    assert(p->state == PROPOSER_RECOVERING);
    uint32_t heard = voting_mask(p);

    while (p->fetch_scan < p->next && p->n_fetching < PROPOSER_FETCH_MAX) {
        uint64_t slot = p->fetch_scan;
        struct proposer_slot *s = proposer_slot_of(p, slot);
        if (s->entry || s->asked != PROPOSER_NO_LINK) {
            p->fetch_scan++;
            continue;
        }

        uint32_t mask = replicas_with_entry(p, slot, &s->e);
        uint32_t i = pick_source(p, slot, mask, s->tried);
        if (i == PROPOSER_NO_LINK) {
            /* P3: no replica with (slot, e) can supply the value. The entry was never chosen if
             * the voters that have it, have it as LOST or have not answered are no majority.
             * Otherwise wait for more replies. */
            if (slot > p->recovered_commit.slot && !proposer_may_be_chosen(p, mask, heard)) {
                cut_log(x, slot);
                break;
            }
            MARK("proposer: LOST entry, waits for more answers");
            p->fetch_scan++;
            continue;
        }

        s->asked = (uint8_t)i;
        p->n_fetching++;
        p->fetch_scan++;
        struct proposer_effect e = proposer_message(p, i, MSG_FETCH);
        e.msg.cookie = slot;
        e.msg.u.fetch.at = (struct log_pos){.slot = slot, .e = s->e};
        proposer_send(x, &e);
    }

    /* The session starts when the ring has all values, and the driver has supplied its entry. */
    if (p->n_missing > 0)
        return;
    if (p->session_entry) {
        start(x);
        return;
    }

    p->want_session_entry = true;
    struct proposer_effect e = {.type = PROPOSER_WANT_SESSION_ENTRY};
    x->sink->fn(x->sink, &e);
}

void proposer_on_value(struct step *x, uint32_t i, const struct msg *m)
{
    struct proposer *p = x->p;
    const struct log_pos *at = &m->u.value.at;
    if (p->state != PROPOSER_RECOVERING || at->slot <= p->floor || at->slot >= p->next)
        return;

    /* The request may have been for a log that is no longer the selected one. */
    struct proposer_slot *s = proposer_slot_of(p, at->slot);
    if (!ballot_equal(&s->e, &at->e))
        return;

    if (s->asked == i) {
        s->asked = PROPOSER_NO_LINK;
        p->n_fetching--;
    }
    if (s->entry)
        return;

    /* If this replica cannot supply the entry, scan the slot again to ask another one. */
    struct entry *e = m->u.value.found ? m->u.value.entry : NULL;
    bool is_requested_entry =
        e && e->slot == at->slot && ballot_equal(&e->e, &at->e) && e->group == p->params.group;
    if (!is_requested_entry) {
        MARK("proposer: value not found, asks another");
        s->tried |= 1u << i;
        if (at->slot < p->fetch_scan)
            p->fetch_scan = at->slot;
        proposer_recover(x);
        return;
    }

    MARK_IF(s->asked != PROPOSER_NO_LINK, "proposer: late value taken");
    /* Another replica was asked meanwhile, but this late reply is as good. */
    if (s->asked != PROPOSER_NO_LINK) {
        s->asked = PROPOSER_NO_LINK;
        p->n_fetching--;
    }

    proposer_emit_entry(x, PROPOSER_RETAIN, at->slot, e);
    s->entry = e;
    p->n_missing--;
    proposer_renew_deadline(x);

    /* P2: select again if the value is a membership that no promise could list. */
    bool is_known = p->has_uncommitted && p->uncommitted.slot == e->slot;
    if (e->kind == ENTRY_MEMBER && e->slot > p->committed.slot && !is_known)
        select_log(x);
    else
        proposer_recover(x);
}

void proposer_forget_asked(struct step *x, uint32_t i, bool link_up)
{
    struct proposer *p = x->p;
    if (p->state != PROPOSER_RECOVERING)
        return;

    for (uint64_t slot = p->floor + 1; slot < p->next; slot++) {
        struct proposer_slot *s = proposer_slot_of(p, slot);
        if (s->asked == i) {
            s->asked = PROPOSER_NO_LINK;
            p->n_fetching--;
        }
        if (link_up)
            s->tried &= ~(1u << i);
    }

    p->fetch_scan = p->floor + 1;
    proposer_recover(x);
}
