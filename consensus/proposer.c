/* SPDX-License-Identifier: Apache-2.0 */
/* The proposer's events: links, ticks, beats, leases (P8) and refusals. Phase 1 is in
 * proposer_attach.c and proposer_choose.c, and phase 2 is in proposer_stream.c.
 *
 * Invariants:
 * - A reply counts only under the current ballot, and only from a link that is up.
 * - A lease is counted from the send time of its request. It is limited to the requested length
 *   and shortened by the drift allowance. */
#include "base/util/mark.h"
#include "consensus/proposer_internal.h"

/* ---- effects ---- */

void proposer_set_state(struct step *x, enum proposer_state state)
{
    if (x->p->state == state)
        return;
    x->p->state = state;
    struct proposer_effect e = {.type = PROPOSER_STATE};
    x->sink->fn(x->sink, &e);
}

void proposer_emit_entry(struct step *x, enum proposer_effect_type type, uint64_t slot,
                         struct entry *entry)
{
    struct proposer_effect e = {.type = type, .slot = slot, .entry = entry};
    x->sink->fn(x->sink, &e);
}

struct proposer_effect proposer_message(const struct proposer *p, uint32_t i, enum msg_type type)
{
    struct proposer_effect e = {.type = PROPOSER_SEND, .link = i};
    e.msg.type = (uint16_t)type;
    e.msg.group = p->params.group;
    e.msg.target = p->params.identity[i];
    e.msg.ballot = p->ballot;
    return e;
}

void proposer_disconnect(struct step *x, uint32_t i, const char *why)
{
    assert(proposer_linked(x->p, i));
    x->p->replica[i].stream = STREAM_DOWN;
    struct proposer_effect e = {.type = PROPOSER_DISCONNECT, .link = i, .why = why};
    x->sink->fn(x->sink, &e);
    proposer_forget_asked(x, i, false);
}

/* ---- beats and leases ---- */

static bool reaches_quorum(const struct proposer *p)
{
    uint32_t linked = 0;
    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        linked |= (uint32_t)proposer_linked(p, i) << i;
    return proposer_is_quorum(p, linked);
}

void proposer_beat(struct step *x)
{
    struct proposer *p = x->p;
    proposer_send_deferred(x); /* a beat announces the chosen slots, so send them first */
    p->next_beat_ns = x->now_ns + p->params.beat_ns;

    /* P5: until the session start is chosen, another log could still replace the recovered tail.
     * Only the commit that phase 1 has found is announced until then. */
    struct log_pos commit = p->recovered_commit;
    if (p->state == PROPOSER_SERVING) {
        commit.slot = p->witness.announced = p->chosen;
        bool known = paxos_log_at(&p->log, commit.slot, &commit.e);
        assert(known);
        (void)known;
    }

    /* P8: the leases of a minority are useless, and may keep another proposer from its quorum. */
    uint64_t lease_ns = reaches_quorum(p) ? p->params.lease_ns : 0;

    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        struct proposer_replica *r = &p->replica[i];

        /* In phase 1, only a replica that has promised this ballot can grant a lease. */
        if (!proposer_linked(p, i) || (p->state == PROPOSER_RECOVERING && !r->has_promised))
            continue;

        struct proposer_effect e = proposer_message(p, i, MSG_BEAT);
        e.msg.u.beat.t_ns = x->now_ns;
        e.msg.u.beat.lease_ns = lease_ns;
        e.msg.u.beat.commit = commit;
        e.msg.u.beat.stable = proposer_stable_of(p, i);
        e.is_periodic = x->is_tick;
        proposer_send(x, &e);
    }
}

void proposer_count_lease(struct step *x, struct proposer_replica *r, uint64_t t_ns,
                          uint64_t lease_ns)
{
    if (lease_ns > x->p->params.lease_ns)
        lease_ns = x->p->params.lease_ns;
    if (lease_ns == 0 || t_ns > x->now_ns)
        return;

    /* P8: the replica counts by its own clock, which may run faster than this one by less than
     * 1/64. */
    uint64_t until = t_ns + lease_ns - lease_ns / 64;
    if (until > r->lease_until_ns)
        r->lease_until_ns = until;
}

void proposer_note_incomplete(struct proposer_replica *r, uint32_t needs_resync)
{
    if (!needs_resync)
        return;

    MARK_IF(!r->needs_resync && r->acked > 0,
            "proposer: replica that had acknowledged needs a resync");
    r->needs_resync = true;
    r->acked = 0;
}

/* A retired replica gets no more entries. It still gets beats, which tell it that the group
 * continues. Its earlier replies under this ballot stay valid. */
static void note_retired(struct step *x, uint32_t i, uint32_t retired)
{
    struct proposer_replica *r = &x->p->replica[i];
    r->retired = retired != 0;

    if (proposer_wants_stream(x->p, i) || r->stream == STREAM_DOWN)
        return;
    MARK_IF(r->stream != STREAM_IDLE, "proposer: stream to a retired replica ended");
    r->stream = STREAM_IDLE;
}

static void on_beat_ack(struct step *x, uint32_t i, const struct msg *m)
{
    struct proposer_replica *r = &x->p->replica[i];
    proposer_note_incomplete(r, m->u.beat_ack.needs_resync);
    note_retired(x, i, m->u.beat_ack.retired);

    proposer_count_lease(x, r, m->u.beat_ack.t_ns, m->u.beat_ack.lease_ns);
    r->answered_beat_ns = m->u.beat_ack.t_ns;
    r->credits = m->u.beat_ack.credits;
    r->has_credits = true;

    /* The replica computed these credits before it applied the commit that the beat announced. */
    r->credits_applied = r->applied;
    r->applied = m->u.beat_ack.applied;

    if (m->u.beat_ack.commit > r->commit)
        r->commit = m->u.beat_ack.commit;
    if (m->u.beat_ack.commit > r->beat_commit)
        r->beat_commit = m->u.beat_ack.commit;

    proposer_on_progress(x, i);
}

/* Counts only the lease of a BEAT_ACK that came over another connection. The reply may have passed
 * other replies, so its other fields are not used (F16). */
static void on_lease(struct step *x, uint32_t i, const struct msg *ack)
{
    struct proposer *p = x->p;
    bool has_ballot = p->state >= PROPOSER_PREPARING && p->state <= PROPOSER_SERVING;
    bool is_current =
        has_ballot && ack->group == p->params.group && ballot_equal(&ack->ballot, &p->ballot);
    if (!is_current || i >= p->params.n_replicas || !proposer_linked(p, i))
        return;

    if (!ack->u.beat_ack.needs_resync)
        proposer_count_lease(x, &p->replica[i], ack->u.beat_ack.t_ns, ack->u.beat_ack.lease_ns);
}

/* ---- refusals ---- */

static void on_nack(struct step *x, uint32_t i, const struct msg *m)
{
    struct proposer *p = x->p;
    struct proposer_replica *r = &p->replica[i];
    int c = ballot_compare(&m->u.holder.promised, &p->ballot);

    if (!m->u.holder.unknown)
        note_retired(x, i, m->u.holder.retired);

    if (m->u.holder.unknown || m->u.holder.full) {
        /* The replica lacks the member or has no space. Both may change, so try again later. */
        if (r->stream == STREAM_OPENING) {
            r->stream = STREAM_IDLE;
            r->reopen_at_ns = x->now_ns + PROPOSER_REOPEN_NS;
        }
    } else if (c > 0) {
        MARK("proposer: outbid");
        /* A higher ballot exists. The next attempt finds out whether its proposer started a
         * session (P7). */
        proposer_note_holder(x, m);
        proposer_abandon(x, x->now_ns + proposer_backoff(x));
    } else if (p->state == PROPOSER_PREPARING || p->state == PROPOSER_RECOVERING) {
        /* The ballot is high enough, so the replica has granted its lease to another proposer. */
        proposer_on_refused(x, i, m);
    } else if (r->stream == STREAM_OPEN) {
        MARK("proposer: open stream refused");
        /* The replica has no stream from this proposer, or refused an entry that it could not
         * take. */
        proposer_reopen(x, i);
    }
}

/* ---- events ---- */

/* Records the highest counter seen. A counter that no ballot could exceed indicates corruption. */
static bool note_counter(struct step *x, uint32_t i, const struct ballot *b)
{
    if (b->counter > BALLOT_COUNTER_MAX) {
        proposer_disconnect(x, i, "protocol violation: it reported an impossible ballot");
        return false;
    }

    if (b->counter > x->p->max_counter)
        x->p->max_counter = b->counter;
    return true;
}

static void on_msg(struct step *x, uint32_t i, const struct msg *m)
{
    struct proposer *p = x->p;
    if (i >= p->params.n_replicas || !proposer_linked(p, i) || m->group != p->params.group)
        return;
    if ((m->type == MSG_QUERY_ACK || m->type == MSG_NACK) &&
        !note_counter(x, i, &m->u.holder.promised))
        return;

    /* A QUERY has the counter 0. A replica without this member answers it with a NACK. */
    bool refuses_query = m->type == MSG_NACK && m->u.holder.unknown && m->ballot.counter == 0;
    if (m->type == MSG_QUERY_ACK || refuses_query) {
        if (p->state == PROPOSER_QUERYING && uuid_equal(&m->ballot.proposer, &p->params.id))
            proposer_on_query_ack(x, i, m);
        return;
    }

    /* Even the promise for an abandoned ballot shows how much time the next attempt needs. */
    if (m->type == MSG_PROMISE && p->state != PROPOSER_SERVING && m->u.promise.t_ns <= x->now_ns)
        p->slowest_promise_ns = max_u64(p->slowest_promise_ns, x->now_ns - m->u.promise.t_ns);

    /* P5: answers to another ballot never count. */
    if (p->state < PROPOSER_PREPARING || p->state > PROPOSER_SERVING ||
        !ballot_equal(&m->ballot, &p->ballot))
        return;

    /* Once the streams have started, the selection of the log is fixed, and late replies of phase 1
     * are ignored. */
    bool streaming = p->state >= PROPOSER_STARTING;
    switch (m->type) {
    case MSG_NACK:
        on_nack(x, i, m);
        break;
    case MSG_PROMISE:
        if (!streaming)
            proposer_on_promise(x, i, m);
        break;
    case MSG_VALUE:
        if (!streaming)
            proposer_on_value(x, i, m);
        break;
    case MSG_OPENED:
        if (streaming)
            proposer_on_opened(x, i, m);
        break;
    case MSG_MISMATCH:
        if (streaming)
            proposer_on_mismatch(x, i, m);
        break;
    case MSG_ACCEPTED:
        if (streaming)
            proposer_on_accepted(x, i, m);
        break;
    case MSG_BEAT_ACK:
        on_beat_ack(x, i, m);
        break;
    default:
        break;
    }

    /* The reply may have acknowledged entries or brought a larger window. */
    if (p->replica[i].waits_for_window)
        proposer_resume(p, i, x->sink);
}

static void on_link_up(struct step *x, uint32_t i)
{
    struct proposer *p = x->p;
    if (i >= p->params.n_replicas || proposer_linked(p, i))
        return;

    struct proposer_replica *r = &p->replica[i];
    r->stream = STREAM_IDLE;
    r->answered_query = r->said_free = r->said_unknown = r->refused = false;
    r->reopen_at_ns = 0;

    /* The replica has missed the messages of the current phase, so send them now. */
    switch (p->state) {
    case PROPOSER_QUERYING:
        proposer_query_replica(x, i);
        break;
    case PROPOSER_PREPARING:
    case PROPOSER_RECOVERING:
        if (!r->has_promised)
            proposer_prepare_replica(x, i);
        proposer_forget_asked(x, i, true);
        break;
    case PROPOSER_STARTING:
    case PROPOSER_SERVING:
        MARK("proposer: link back while serving");
        if (proposer_wants_stream(p, i))
            proposer_open(x, i);
        break;
    default:
        break;
    }
}

static void on_link_down(struct step *x, uint32_t i)
{
    struct proposer *p = x->p;
    if (i >= p->params.n_replicas || !proposer_linked(p, i))
        return;

    /* F25: a member that had its stream until now is not too slow, so it needs no rest. */
    if (p->replica[i].stream == STREAM_OPEN)
        p->replica[i].pace = (struct member_pace){0};

    p->replica[i].stream = STREAM_DOWN;
    proposer_forget_asked(x, i, false);
}

/* Enforces the time limit of the current state. From STARTING on, it also does the periodic work of
 * a session. `delay_ns` extends the time limit of the current attempt. */
static void on_tick(struct step *x, uint64_t delay_ns)
{
    struct proposer *p = x->p;
    bool late = x->now_ns >= p->attempt_deadline_ns + delay_ns;

    switch (p->state) {
    case PROPOSER_QUERYING:
        if (late || p->waits_to_prepare)
            proposer_check_query(x, late);
        return;
    case PROPOSER_WAITING:
        if (x->now_ns >= p->retry_at_ns)
            proposer_query(x);
        return;
    case PROPOSER_PREPARING:
    case PROPOSER_RECOVERING:
        if (late) {
            MARK("proposer: no quorum in time");
            proposer_abandon(x, x->now_ns + proposer_backoff(x));
            return;
        }
        if (p->state == PROPOSER_RECOVERING) {
            /* Fetching the values may take longer than the leases of the promises last. */
            if (x->now_ns >= p->next_beat_ns)
                proposer_beat(x);
            proposer_recover(x);
        }
        return;
    case PROPOSER_STARTING:
        /* A quorum is connected but makes no progress. The ring may no longer have the entries
         * that the replicas need. A new ballot examines their logs again. */
        if (late && reaches_quorum(p)) {
            MARK("proposer: start stuck with a quorum connected");
            proposer_abandon(x, x->now_ns + proposer_backoff(x));
            return;
        }
        break;
    case PROPOSER_SERVING:
        /* P10: only a new ballot can take a slot back. The query follows at once, so that a
         * waiting proposer does not take the released lease. */
        if (proposer_is_blocked(x)) {
            MARK("proposer: a write with a slot finds no space");
            proposer_abandon(x, x->now_ns);
            proposer_query(x);
            return;
        }
        break;
    default:
        return;
    }

    if (p->waiting_slot != 0 && x->now_ns >= proposer_due_ns(p))
        proposer_send_deferred(x);

    /* A driver with evenly spaced ticks would otherwise miss the time by its jitter. */
    if (x->now_ns + p->params.beat_ns / 8 >= p->next_beat_ns)
        proposer_beat(x);

    proposer_retry_streams(x);
}

static void on_retry(struct step *x)
{
    struct proposer *p = x->p;
    if (p->state == PROPOSER_QUERYING || p->state == PROPOSER_WAITING)
        proposer_query(x);
    for (uint32_t i = 0; p->state == PROPOSER_SERVING && i < p->params.n_replicas; i++)
        if (p->replica[i].learner && p->replica[i].stream == STREAM_IDLE)
            proposer_open(x, i);
}

static void on_session_entry(struct step *x, struct entry *e)
{
    struct proposer *p = x->p;
    if (!e)
        return;

    bool is_attaching = p->want_attach && p->state != PROPOSER_FENCED;
    if (p->session_entry || e->kind != ENTRY_SESSION || !is_attaching) {
        proposer_emit_entry(x, PROPOSER_FORGET, 0, e);
        return;
    }

    p->session_entry = e;
    p->want_session_entry = false;

    /* The session start may have waited only for this entry. */
    if (p->state == PROPOSER_RECOVERING)
        proposer_recover(x);
}

/* Resets the replica's state. The large arrays of runs and LOST slots stay untouched, because a
 * group typically uses only three of its twenty replica structs. */
static void replica_clear(struct proposer_replica *r)
{
    memset(r, 0, offsetof(struct proposer_replica, runs));
    r->log = (struct paxos_log){.cap = RUNS_MAX, .run = r->runs};
}

static void forget_link(struct step *x, uint32_t i)
{
    struct proposer *p = x->p;
    on_link_down(x, i);
    replica_clear(&p->replica[i]);
    memset(&p->params.identity[i], 0, sizeof p->params.identity[i]);
}

static void on_add_link(struct step *x, const struct proposer_event *ev)
{
    struct proposer *p = x->p;
    uint32_t i = ev->link;
    assert(i < PROPOSER_REPLICAS_MAX && !uuid_is_zero(&ev->identity));

    /* No replica may have two links, which would give it two votes. */
    for (uint32_t k = 0; k < p->params.n_replicas; k++)
        assert(k == i || !uuid_equal(&p->params.identity[k], &ev->identity));

    if (i < p->params.n_replicas && uuid_equal(&p->params.identity[i], &ev->identity)) {
        p->replica[i].learner = ev->learner;
        return;
    }

    if (i >= p->params.n_replicas)
        p->params.n_replicas = i + 1; /* the numbers in between stay unused */

    assert(uuid_is_zero(&p->params.identity[i]));
    replica_clear(&p->replica[i]);
    p->params.identity[i] = ev->identity;
    p->replica[i].learner = ev->learner;
    proposer_links_changed(p);
}

static void on_remove_link(struct step *x, uint32_t i)
{
    struct proposer *p = x->p;
    if (i >= p->params.n_replicas || uuid_is_zero(&p->params.identity[i]))
        return;
    forget_link(x, i);
    proposer_links_changed(p);
}

void proposer_want_links(struct step *x, const struct membership *m)
{
    for (uint32_t v = 0; v < m->n_voters; v++)
        if (!proposer_find_replica(x->p, &m->voter[v])) {
            MARK("proposer: a voter has no link");
            struct proposer_effect e = {.type = PROPOSER_WANT_LINK, .identity = m->voter[v]};
            x->sink->fn(x->sink, &e);
        }
}

void proposer_step(struct proposer *p, const struct proposer_event *ev, struct proposer_sink *sink)
{
    struct step x = {.p = p,
                     .sink = sink,
                     .now_ns = ev->now_ns,
                     .random = ev->random,
                     .is_tick = ev->type == PROPOSER_TICK,
                     .start_must_wait = ev->start_must_wait};

    switch (ev->type) {
    case PROPOSER_ATTACH:
        p->want_attach = true;
        if (p->state == PROPOSER_IDLE)
            proposer_query(&x);
        break;
    case PROPOSER_DETACH:
        p->want_attach = false;
        proposer_send_deferred(&x);
        proposer_release(&x);
        proposer_drop_all(&x);
        p->last_session_slot = 0; /* nothing is pending, so a later attach starts afresh */
        if (p->state != PROPOSER_FENCED)
            proposer_set_state(&x, PROPOSER_IDLE);
        break;
    case PROPOSER_UNCHECKED:
        proposer_set_unchecked(&x, ev->links);
        break;
    case PROPOSER_TICK:
        on_tick(&x, ev->delay_ns);
        break;
    case PROPOSER_BEAT:
        if (p->state == PROPOSER_SERVING)
            proposer_beat(&x);
        break;
    case PROPOSER_RETRY:
        on_retry(&x);
        break;
    case PROPOSER_LINK_UP:
        on_link_up(&x, ev->link);
        break;
    case PROPOSER_LINK_DOWN:
        on_link_down(&x, ev->link);
        break;
    case PROPOSER_MSG:
        on_msg(&x, ev->link, ev->msg);
        break;
    case PROPOSER_LEASE:
        on_lease(&x, ev->link, ev->msg);
        break;
    case PROPOSER_SESSION_ENTRY:
        on_session_entry(&x, ev->entry);
        break;
    case PROPOSER_ADD_LINK:
        on_add_link(&x, ev);
        break;
    case PROPOSER_REMOVE_LINK:
        on_remove_link(&x, ev->link);
        break;
    }

    proposer_serve_witness(&x);
    proposer_update_pace(&x);

    /* The step has found a voter without a link, so ask the driver for one. */
    if (p->want_links) {
        p->want_links = false;
        if (p->has_membership)
            proposer_want_links(&x, &p->committed);
        if (p->has_uncommitted)
            proposer_want_links(&x, &p->uncommitted);
    }

    if (QBD_CHECKS)
        proposer_check(p);
}

/* ---- other public functions ---- */

void proposer_init(struct proposer *p, const struct proposer_params *params)
{
    memset(p, 0, offsetof(struct proposer, replica));

    /* Memory that is zero already stays untouched, so that its unused pages are never allocated. */
    uint32_t n_cleared = params->memory_is_zero ? params->n_replicas : PROPOSER_REPLICAS_MAX;
    for (uint32_t i = 0; i < n_cleared; i++)
        replica_clear(&p->replica[i]);

    p->log = (struct paxos_log){.cap = RUNS_MAX, .run = p->runs};
    p->params = *params;
    if (p->params.inflight_bytes == 0)
        p->params.inflight_bytes = PROPOSER_INFLIGHT_BYTES;

    assert(params->n_replicas > 0 && params->n_replicas <= PROPOSER_REPLICAS_MAX);
    assert(params->ring_slots >= 16 && (params->ring_slots & (params->ring_slots - 1)) == 0);
    assert(!uuid_is_zero(&params->id));

    if (!params->memory_is_zero)
        memset(params->ring, 0, params->ring_slots * sizeof params->ring[0]);

    p->next = 1;
    for (uint32_t i = 0; i < params->n_replicas; i++) {
        p->replica[i].initial = !uuid_is_zero(&params->identity[i]);
        p->n_initial += p->replica[i].initial;
    }
}

bool proposer_can_read(const struct proposer *p, uint64_t now_ns, uint64_t *ret_watermark)
{
    if (p->state != PROPOSER_SERVING || p->params.lease_ns == 0)
        return false;

    uint32_t mask = 0;
    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        mask |= (uint32_t)(now_ns < p->replica[i].lease_until_ns && !p->replica[i].needs_resync)
                << i;
    if (!proposer_is_quorum(p, mask))
        return false;

    *ret_watermark = p->chosen; /* P8: the highest chosen slot, >= the session start */
    return true;
}

bool proposer_is_confirmed(const struct proposer *p, uint64_t after_ns)
{
    uint32_t mask = 0;
    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        mask |= (uint32_t)(p->replica[i].answered_beat_ns > after_ns && !p->replica[i].needs_resync)
                << i;
    return p->state == PROPOSER_SERVING && proposer_is_quorum(p, mask);
}

static void check_ring(const struct proposer *p)
{
    /* Check all slots of a short ring, but only both ends of a long ring. */
    for (uint64_t slot = p->floor + 1; slot < p->next; slot++) {
        const struct proposer_slot *s = proposer_slot_of(p, slot);
        struct ballot e;
        bool known = paxos_log_at(&p->log, slot, &e);
        assert(known && ballot_equal(&e, &s->e));
        assert(s->entry && s->entry->slot == slot && ballot_equal(&s->entry->e, &e));
        if (slot == p->floor + 32 && p->next > slot + 32)
            slot = p->next - 32;
    }
}

void proposer_check(const struct proposer *p)
{
    assert(p->state <= PROPOSER_FENCED);
    assert(p->floor < p->next && p->chosen < p->next);
    assert(p->next - p->floor <= p->params.ring_slots);
    assert(p->own_first <= p->own_end);
    assert(p->ballot.counter <= p->max_counter);
    assert(!p->has_uncommitted || p->has_membership);

    for (unsigned which = 0; which < (unsigned)p->has_membership + p->has_uncommitted; which++)
        for (uint32_t v = 0; v < MEMBERS_MAX; v++) {
            uint8_t i = p->voter_link[which][v];
            const struct membership *m = which ? &p->uncommitted : &p->committed;
            assert(i == PROPOSER_NO_LINK ||
                   (v < m->n_voters && uuid_equal(&p->params.identity[i], &m->voter[v])));
        }

    if (p->state == PROPOSER_STARTING || p->state == PROPOSER_SERVING) {
        assert(p->log.base.slot == p->floor && paxos_log_last(&p->log).slot == p->next - 1);
        assert(p->session_slot > 0 && p->session_slot < p->next);
        assert(p->retained_bytes == p->bytes_total - p->floor_bytes);
        assert(p->has_membership);
        check_ring(p);
        for (uint32_t i = 0; i < p->params.n_replicas; i++) {
            const struct proposer_replica *r = &p->replica[i];
            assert(r->acked < p->next && (!r->needs_resync || r->acked == 0));
            assert(r->stream != STREAM_OPEN || r->next > p->floor);
        }
    }

    if (p->state == PROPOSER_SERVING) {
        assert(p->floor <= p->chosen && p->chosen >= p->session_slot);
        assert(p->own_first == p->own_end);
        assert(p->last_session_slot == p->session_slot);
    }
    if (p->state == PROPOSER_STARTING)
        assert(p->chosen < p->session_slot && p->chosen == p->recovered_commit.slot);
}
