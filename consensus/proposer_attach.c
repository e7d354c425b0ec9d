/* SPDX-License-Identifier: Apache-2.0 */
/* The first half of phase 1: querying, preparing, backing off and abandoning a ballot (P1). This
 * file also settles the proposer's own writes after a lost ballot (P7).
 *
 * Invariants:
 * - A new counter is above every counter seen, and is never used twice.
 * - The writes of a lost ballot stay in proposer_slot.own until the next session start of this
 *   proposer is chosen. Only then can a write that is missing from the log never be chosen at
 *   its old slot. */
#include "base/util/mark.h"
#include "consensus/proposer_internal.h"

#define BACKOFF_MIN_NS (10 * NS_PER_MS)
#define BACKOFF_DOUBLINGS 7u
#define ATTEMPT_TIMEOUTS_MAX 8u
#define LEASED_POLL_NS (1000 * NS_PER_MS) /* a holder may release early */
#define LEASED_JITTER_NS (20 * NS_PER_MS)

/* ---- P1: query, back off ---- */

void proposer_query_replica(struct step *x, uint32_t i)
{
    struct proposer_effect e = proposer_message(x->p, i, MSG_QUERY);
    e.msg.ballot = (struct ballot){.proposer = x->p->params.id};
    e.is_periodic = x->is_tick;
    proposer_send(x, &e);
}

void proposer_query(struct step *x)
{
    struct proposer *p = x->p;
    p->attempt_deadline_ns = x->now_ns + p->params.timeout_ns;
    p->has_uncommitted = false; /* the promises will report it again */
    proposer_links_changed(p);  /* requests the missing links again */

    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        p->replica[i].answered_query = p->replica[i].said_free = p->replica[i].said_unknown = false;

    proposer_set_state(x, PROPOSER_QUERYING);
    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        if (proposer_linked(p, i))
            proposer_query_replica(x, i);
}

void proposer_note_holder(struct step *x, const struct msg *m)
{
    struct proposer *p = x->p;
    const struct uuid *holder = &m->u.holder.holder;
    if (uuid_is_zero(holder) || uuid_equal(holder, &p->params.id))
        return;

    uint64_t remaining_ns = min_u64(m->u.holder.remaining_ns, PAXOS_FORCE_MAX_NS);
    bool is_same = uuid_equal(holder, &p->holder), has_name = m->u.holder.holder_name[0] != 0;

    /* If the replicas name different holders, remember the one whose lease lasts longest. */
    if (!is_same && p->holder_until_ns > x->now_ns + remaining_ns)
        return;

    /* A replica that has restarted no longer knows the name, and must not erase it here. */
    if (!is_same || has_name) {
        memcpy(p->holder_name, m->u.holder.holder_name, NAME_MAX_BYTES);
        p->holder_name[NAME_MAX_BYTES - 1] = 0;
    }

    p->holder = *holder;
    p->holder_until_ns = x->now_ns + remaining_ns;
}

uint64_t proposer_backoff(struct step *x)
{
    struct proposer *p = x->p;
    uint32_t doublings = p->attempts < BACKOFF_DOUBLINGS ? p->attempts : BACKOFF_DOUBLINGS;
    uint64_t ns = BACKOFF_MIN_NS << doublings;
    p->attempts++;
    return ns / 2 + x->random % (ns / 2 + 1);
}

/* Returns the time to wait while another proposer has the lease. */
static uint64_t lease_wait(struct step *x)
{
    uint64_t ns = x->p->holder_until_ns > x->now_ns ? x->p->holder_until_ns - x->now_ns : 0;
    if (ns > LEASED_POLL_NS)
        ns = LEASED_POLL_NS;
    return ns + x->random % LEASED_JITTER_NS;
}

void proposer_renew_deadline(struct step *x)
{
    struct proposer *p = x->p;
    uint64_t timeout_ns = p->params.timeout_ns;
    uint64_t needed_ns = min_u64(2 * p->slowest_promise_ns, ATTEMPT_TIMEOUTS_MAX * timeout_ns);
    p->attempt_deadline_ns = x->now_ns + max_u64(timeout_ns, needed_ns);
}

/* Begins phase 1 under a new ballot. */
static void prepare(struct step *x)
{
    struct proposer *p = x->p;
    p->max_counter++; /* above every counter seen, so this id has never used it */
    p->ballot = (struct ballot){.counter = p->max_counter, .proposer = p->params.id};

    proposer_renew_deadline(x);
    p->next_beat_ns = x->now_ns + p->params.beat_ns;

    /* Promises, acknowledgements and leases of an earlier ballot never count (P5). */
    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        struct proposer_replica *r = &p->replica[i];
        r->has_promised = r->refused = r->has_log = false;
        r->acked = r->received = r->lease_until_ns = r->commit = r->behind_commit =
            r->reopen_at_ns = 0;
        r->n_memberships = 0;
    }

    proposer_set_state(x, PROPOSER_PREPARING);
    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        if (proposer_linked(p, i))
            proposer_prepare_replica(x, i);
}

void proposer_prepare_replica(struct step *x, uint32_t i)
{
    struct proposer *p = x->p;
    struct proposer_effect e = proposer_message(p, i, MSG_PREPARE);
    e.msg.u.prepare.lease_ns = p->params.lease_ns;
    e.msg.u.prepare.t_ns = x->now_ns;
    memcpy(e.msg.u.prepare.name, p->params.name, NAME_MAX_BYTES);
    proposer_send(x, &e);
}

/* Returns true if these replies suffice to decide about a PREPARE. The known membership may be
 * out of date, so a majority of the initial replicas suffices too. */
static bool is_enough(const struct proposer *p, uint32_t mask)
{
    return proposer_is_initial_majority(p, mask) || proposer_is_quorum(p, mask);
}

/* P1: send PREPARE only when a majority reports that the group is free. */
void proposer_check_query(struct step *x, bool late)
{
    struct proposer *p = x->p;
    uint32_t free_mask = 0, answered = 0, linked = 0;
    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        const struct proposer_replica *r = &p->replica[i];
        free_mask |= (uint32_t)r->said_free << i;
        answered |= (uint32_t)r->answered_query << i;
        linked |= (uint32_t)(proposer_linked(p, i) && !r->said_unknown) << i;
    }

    bool is_free = is_enough(p, free_mask);
    p->waits_to_prepare = is_free && x->start_must_wait;
    MARK_IF(p->waits_to_prepare, "proposer: a session start waits for its turn");
    if (is_free && !x->start_must_wait)
        prepare(x);
    if (is_free)
        return;

    /* Wait for the connected replicas that have not answered yet. */
    if (!late && (linked & ~answered))
        return;

    /* Wait for the end of another proposer's lease. Without one, repeat a query that timed out. */
    bool leased = (answered & ~free_mask) != 0;
    if (leased && (late || is_enough(p, answered))) {
        MARK("proposer: another proposer has the lease");
        p->retry_at_ns = x->now_ns + lease_wait(x);
        proposer_set_state(x, PROPOSER_WAITING);
    } else if (late) {
        MARK("proposer: too few answered the query");
        proposer_query(x);
    }
}

/* Learns the voters from a query reply. The promises are checked against them later. A learner
 * may have been created with any membership, so its reply is only a hint. While no membership is
 * known, the proposer asks for links to the voters that a learner names, and trusts their own
 * replies. */
static void note_voters(struct step *x, uint32_t i, const struct msg *m)
{
    struct proposer *p = x->p;
    const struct membership *reported = m->u.holder.membership;
    if (!reported || reported->n_voters > MEMBERS_MAX)
        return;

    if (m->u.holder.retired || membership_has_voter(reported, &p->params.identity[i])) {
        if (p->has_membership && reported->slot <= p->committed.slot)
            return;
        MARK_IF(p->has_membership, "proposer: a newer membership by a query");
        proposer_set_membership(p, false, reported);
    } else if (!p->has_membership) {
        MARK("proposer: a learner names the voters");
        proposer_want_links(x, reported);
    }
}

void proposer_on_query_ack(struct step *x, uint32_t i, const struct msg *m)
{
    struct proposer_replica *r = &x->p->replica[i];
    r->said_unknown = m->u.holder.unknown;
    if (r->said_unknown) {
        proposer_check_query(x, false);
        return;
    }

    note_voters(x, i, m);
    const struct uuid *holder = &m->u.holder.holder;
    r->answered_query = true;
    r->said_free = uuid_is_zero(holder) || uuid_equal(holder, &x->p->params.id);
    proposer_note_holder(x, m);
    proposer_check_query(x, false);
}

/* Replica i has granted its lease to another proposer. The other replicas may still form a
 * quorum. */
void proposer_on_refused(struct step *x, uint32_t i, const struct msg *m)
{
    struct proposer *p = x->p;
    if (p->replica[i].has_promised) /* Its promise for this ballot stays valid. */
        return;

    p->replica[i].refused = true;
    proposer_note_holder(x, m);

    /* Give up as soon as the replicas that have not refused are no quorum. */
    uint32_t possible = 0;
    for (uint32_t k = 0; k < p->params.n_replicas; k++)
        possible |= (uint32_t)!p->replica[k].refused << k;
    if (!proposer_is_quorum(p, possible)) {
        MARK("proposer: the replicas that have not refused are no quorum");
        proposer_abandon(x, x->now_ns + lease_wait(x) + proposer_backoff(x));
    }
}

/* ---- abandoning a ballot ---- */

/* A proposer that loses releases its leases (P1). RELEASE goes to every replica that was sent a
 * PREPARE, even without a promise. On each link it arrives after the PREPARE. */
void proposer_release(struct step *x)
{
    struct proposer *p = x->p;
    if (p->state < PROPOSER_PREPARING || p->state > PROPOSER_SERVING)
        return;

    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        struct proposer_replica *r = &p->replica[i];
        r->lease_until_ns = 0;
        if (!proposer_linked(p, i))
            continue;
        r->stream = STREAM_IDLE;
        struct proposer_effect e = proposer_message(p, i, MSG_RELEASE);
        proposer_send(x, &e);
    }
}

/* Chosen slots stay chosen, so the next attempt does not need to learn them again. */
static void remember_chosen(struct proposer *p)
{
    if (p->state != PROPOSER_SERVING)
        return;
    p->recovered_commit.slot = p->chosen;
    bool known = paxos_log_at(&p->log, p->chosen, &p->recovered_commit.e);
    assert(known);
    (void)known;
}

void proposer_forget_entry(struct step *x, uint64_t slot)
{
    struct proposer_slot *s = proposer_slot_of(x->p, slot);
    if (s->entry && s->entry != s->own)
        proposer_emit_entry(x, PROPOSER_FORGET, slot, s->entry);
    s->entry = NULL;
}

/* The ballot was lost while serving. Sets aside the writes that are not known to be chosen, so that
 * the next session can complete them or propose them again (P7). */
static void stash_own(struct step *x)
{
    struct proposer *p = x->p;

    /* The chosen entries need no decision, and leave the ring. */
    for (uint64_t slot = p->floor + 1; slot <= p->chosen; slot++)
        proposer_forget_entry(x, slot);
    p->floor = p->chosen;
    paxos_log_trim(&p->log, p->floor);

    assert(p->own_first == p->own_end);
    p->own_first = p->chosen + 1;
    p->own_end = p->next;
    MARK_IF(p->own_first < p->own_end, "proposer: own writes set aside");
    for (uint64_t slot = p->own_first; slot < p->own_end; slot++) {
        struct proposer_slot *s = proposer_slot_of(p, slot);
        /* The session start is chosen, and all entries above it are this proposer's own. */
        assert(s->entry && !s->own && uuid_equal(&s->entry->e.proposer, &p->params.id) &&
               s->entry->kind != ENTRY_SESSION);
        s->own = s->entry;
        s->own_found = false;
        s->entry = NULL;
    }
}

void proposer_abandon(struct step *x, uint64_t retry_at_ns)
{
    struct proposer *p = x->p;
    proposer_release(x);
    MARK_IF(p->state == PROPOSER_STARTING, "proposer: ballot abandoned while starting");

    if (p->state == PROPOSER_SERVING) {
        MARK("proposer: ballot lost while serving");
        remember_chosen(p);
        stash_own(x);
    } else {
        /* The own writes are set aside already. Take them out of the selected log again. */
        for (uint64_t slot = p->own_first; slot < p->own_end; slot++) {
            struct proposer_slot *s = proposer_slot_of(p, slot);
            if (s->entry == s->own)
                s->entry = NULL;
        }
    }

    p->session_slot = 0;
    p->want_session_entry = false;
    p->retry_at_ns = retry_at_ns;
    proposer_set_state(x, PROPOSER_WAITING);
}

void proposer_drop_all(struct step *x)
{
    struct proposer *p = x->p;
    remember_chosen(p);

    for (uint64_t slot = p->floor + 1; slot < p->next; slot++)
        proposer_forget_entry(x, slot);
    for (uint64_t slot = p->own_first; slot < p->own_end; slot++) {
        struct proposer_slot *s = proposer_slot_of(p, slot);
        assert(s->own);
        proposer_emit_entry(x, PROPOSER_FORGET, slot, s->own);
        s->own = NULL;
    }

    if (p->session_entry)
        proposer_emit_entry(x, PROPOSER_FORGET, 0, p->session_entry);
    p->session_entry = NULL;
    p->want_session_entry = false;

    p->own_first = p->own_end = 0;
    p->floor = p->chosen;
    p->next = p->chosen + 1;
    p->session_slot = 0;
    p->n_missing = p->n_fetching = 0;
    p->retained_bytes = p->bytes_total = p->charge_total = p->floor_bytes = p->floor_charge = 0;
}

/* ---- the proposer's own writes after a lost ballot (P7) ---- */

void proposer_settle_own(struct step *x)
{
    struct proposer *p = x->p;
    for (uint64_t slot = p->own_first; slot < p->own_end; slot++) {
        struct proposer_slot *s = proposer_slot_of(p, slot);
        struct entry *own = s->own;
        assert(own);
        s->own = NULL;

        /* A write that the new log lacks returns to the driver, which may submit it again. */
        MARK_IF(!s->own_found, "proposer: own write unplaced");
        if (!s->own_found)
            proposer_emit_entry(x, PROPOSER_UNPLACED, slot, own);
        else if (s->entry != own) /* chosen, and below the ring by now */
            proposer_emit_entry(x, PROPOSER_FORGET, slot, own);
    }
    p->own_first = p->own_end = 0;
}
