/* SPDX-License-Identifier: Apache-2.0 */
/* The acceptor's replies: promises and leases (A1, A2, A8), streams (A3, A5) and watermarks
 * (A6).
 *
 * Invariants:
 * - The state that a reply depends on is durable before the reply is sent (effect.after).
 *   PROMISE depends on `promised`, the log that it lists and the longest lease. OPENED, ACCEPTED
 *   and BEAT_ACK depend on `promised` and the longest lease.
 * - `promised` rises in memory at once. Lower ballots are refused even before it is durable.
 * - There is one stream at a time. ACCEPTs count only on the link whose OPEN was answered under
 *   the promised ballot, so late bytes from an older connection change nothing. */
#include "base/util/mark.h"
#include "consensus/acceptor_internal.h"

/* ---- effects ---- */

struct acceptor_effect *acceptor_effect(struct acceptor_effects *fx, enum acceptor_effect_type type)
{
    assert(fx->n < fx->cap);
    struct acceptor_effect *e = &fx->effect[fx->n++];
    memset(e, 0, sizeof *e);
    e->type = type;
    return e;
}

struct acceptor_effect *acceptor_persist(struct acceptor *a, struct acceptor_effects *fx,
                                         enum acceptor_effect_type type)
{
    struct acceptor_effect *e = acceptor_effect(fx, type);
    e->seq = ++a->seq;
    return e;
}

/* Appends a reply to the event's message, and returns it so that the caller can fill in the body.
 * The reply is sent once all records through the seq `after` are durable. */
static struct msg *answer(struct acceptor *a, struct acceptor_effects *fx,
                          const struct acceptor_event *ev, enum msg_type type, uint64_t after)
{
    struct acceptor_effect *e = acceptor_effect(fx, ACCEPTOR_SEND);
    e->link = ev->link;
    e->after = after;
    e->msg.type = (uint16_t)type;
    e->msg.cookie = ev->msg->cookie;
    e->msg.group = a->group;
    e->msg.target = ev->msg->ballot.proposer;
    e->msg.ballot = ev->msg->ballot;
    return &e->msg;
}

/* ---- leases (A8) ---- */

struct lease {
    const struct uuid *holder; /* NULL if there is no lease */
    uint64_t until_ns;
    const char *name;
};

/* Returns the proposer that currently excludes others from promises. It has sent a FORCE, has a
 * lease, or may still have a lease from before a restart. */
static struct lease current_lease(const struct acceptor *a, uint64_t now_ns)
{
    if (now_ns < a->force_until_ns)
        return (struct lease){
            .holder = &a->force_proposer, .until_ns = a->force_until_ns, .name = ""};
    if (now_ns < a->lease_until_ns)
        return (struct lease){
            .holder = &a->holder, .until_ns = a->lease_until_ns, .name = a->holder_name};
    if (now_ns < a->restart_until_ns)
        return (struct lease){
            .holder = &a->promised.proposer, .until_ns = a->restart_until_ns, .name = ""};

    return (struct lease){0};
}

static bool leased_to_another(const struct acceptor *a, uint64_t now_ns,
                              const struct uuid *proposer)
{
    struct lease h = current_lease(a, now_ns);
    MARK_IF(h.holder == &a->force_proposer, "acceptor: a FORCE has the lease");
    MARK_IF(h.holder == &a->promised.proposer, "acceptor: a lease is assumed after a restart");
    return h.holder && !uuid_equal(h.holder, proposer);
}

/* Fills in the body of a QUERY_ACK or a NACK, which tells a proposer the ballot to exceed and the
 * lease to wait for. */
static void describe_lease(const struct acceptor *a, uint64_t now_ns, struct msg *m)
{
    struct lease h = current_lease(a, now_ns);
    m->u.holder.promised = a->promised;
    m->u.holder.retired = a->retired;

    if (!h.holder)
        return;

    m->u.holder.holder = *h.holder;
    m->u.holder.remaining_ns = h.until_ns - now_ns;
    memcpy(m->u.holder.holder_name, h.name, h.name[0] ? NAME_MAX_BYTES : 1);
    m->u.holder.holder_name[NAME_MAX_BYTES - 1] = 0;
}

static void nack(struct acceptor *a, struct acceptor_effects *fx, const struct acceptor_event *ev)
{
    describe_lease(a, ev->now_ns, answer(a, fx, ev, MSG_NACK, 0));
}

/* A stream may have many queued ACCEPTs. One NACK refuses them all. */
static void refuse_accept(struct acceptor *a, struct acceptor_effects *fx,
                          const struct acceptor_event *ev)
{
    if (a->stream == ev->link && ballot_equal(&ev->msg->ballot, &a->promised))
        acceptor_drop_stream(a);

    if (a->refused_link == ev->link)
        return;

    MARK("acceptor: accept refused");
    a->refused_link = ev->link;
    nack(a, fx, ev);
}

static void persist_promise(struct acceptor *a, struct acceptor_effects *fx)
{
    a->promise_seq = acceptor_persist(a, fx, ACCEPTOR_PROMISE)->seq;
}

/* Records the proposer of the promised ballot as the holder, with its name if the message has
 * one. */
static void note_holder(struct acceptor *a, const char *name)
{
    if (!uuid_equal(&a->holder, &a->promised.proposer)) {
        a->holder = a->promised.proposer;
        a->lease_until_ns = a->in_use_until_ns = 0;
        a->holder_name[0] = 0;
    }
    if (name && name[0]) {
        memcpy(a->holder_name, name, NAME_MAX_BYTES);
        a->holder_name[NAME_MAX_BYTES - 1] = 0;
    }
}

/* Grants the proposer of the promised ballot a lease from now on, and returns its length.
 * `recorded` means that the caller writes a PROMISE record with max_lease_ns anyway. */
static uint64_t grant_lease(struct acceptor *a, struct acceptor_effects *fx, uint64_t now_ns,
                            uint64_t lease_ns, const char *name, bool recorded)
{
    if (lease_ns == 0 || a->released)
        return 0;
    if (lease_ns > PAXOS_LEASE_MAX_NS)
        lease_ns = PAXOS_LEASE_MAX_NS;

    note_holder(a, name);
    if (now_ns + lease_ns > a->lease_until_ns)
        a->lease_until_ns = now_ns + lease_ns;
    a->in_use_until_ns = a->lease_until_ns;

    if (lease_ns > a->max_lease_ns) {
        /* A restart must wait this long, so the value must be durable before the lease is
         * reported. */
        a->max_lease_ns = lease_ns;
        if (!recorded)
            persist_promise(a, fx);
    }

    return lease_ns;
}

/* ---- the promised ballot ---- */

void acceptor_drop_stream(struct acceptor *a)
{
    a->match_valid = false;
    a->match = 0;
    a->acked = 0;
    a->stream = ACCEPTOR_NO_LINK;
}

/* Promises the higher ballot b in memory. The caller must also persist the promise. The stream
 * ends, because its entries were matched under the old ballot. */
static void raise_promised(struct acceptor *a, const struct ballot *b)
{
    assert(ballot_compare(b, &a->promised) > 0);
    /* A proposer that got a majority's promises for b proves that an older lease is void. A
     * PREPARE was already checked against the lease. */
    if (!uuid_equal(&a->holder, &b->proposer)) {
        memset(&a->holder, 0, sizeof a->holder);
        a->holder_name[0] = 0;
        a->lease_until_ns = a->in_use_until_ns = 0;
    }

    /* The wait after a restart protects only the proposer of the ballot that was promised then
     * (A8). */
    if (!uuid_equal(&a->promised.proposer, &b->proposer))
        a->restart_until_ns = 0;

    a->promised = *b;
    a->released = false;
    a->refused_link = ACCEPTOR_NO_LINK;
    acceptor_drop_stream(a);
}

/* ---- messages ---- */

static void on_query(struct acceptor *a, struct acceptor_effects *fx,
                     const struct acceptor_event *ev)
{
    struct msg *m = answer(a, fx, ev, MSG_QUERY_ACK, 0);
    describe_lease(a, ev->now_ns, m);
    m->u.holder.membership = &a->committed; /* tells the proposer which replicas to ask */
}

static void on_prepare(struct acceptor *a, struct acceptor_effects *fx,
                       const struct acceptor_event *ev)
{
    const struct msg *m = ev->msg;
    int c = ballot_compare(&m->ballot, &a->promised);
    if (c < 0 || leased_to_another(a, ev->now_ns, &m->ballot.proposer)) {
        MARK_IF(c < 0, "acceptor: prepare below promised");
        MARK_IF(c >= 0, "acceptor: prepare refused, lease of another");
        nack(a, fx, ev); /* A1: the ballot is too low, or another proposer has the lease. */
        return;
    }

    /* A1: the promise binds at once, so that no entry of a lower ballot is accepted while its
     * record is being written. A repeated PREPARE only renews the lease. */
    uint64_t lease_ns;
    if (c > 0) {
        raise_promised(a, &m->ballot);
        lease_ns = grant_lease(a, fx, ev->now_ns, m->u.prepare.lease_ns, m->u.prepare.name, true);
        persist_promise(a, fx);
    } else {
        lease_ns = grant_lease(a, fx, ev->now_ns, m->u.prepare.lease_ns, m->u.prepare.name, false);
        MARK("acceptor: prepare repeated under the promised ballot");
    }

    /* A1: the reply lists the log as of this record's position in the WAL. It is sent when all
     * records so far are durable. */
    struct msg *p = answer(a, fx, ev, MSG_PROMISE, a->seq);

    p->u.promise.t_ns = m->u.prepare.t_ns;
    p->u.promise.lease_ns = lease_ns;
    p->u.promise.base = a->log.base;
    p->u.promise.commit = acceptor_commit_pos(a);
    p->u.promise.last = paxos_log_last(&a->log);
    p->u.promise.size_blocks = a->size_blocks;
    p->u.promise.credits = a->credits;
    p->u.promise.n_runs = a->log.n;
    p->u.promise.runs = a->log.run;
    p->u.promise.n_lost = a->n_lost;
    p->u.promise.lost = a->lost;
    p->u.promise.n_memberships = 1 + a->has_uncommitted;
    p->u.promise.memberships = a->memberships;
    p->u.promise.needs_resync = a->needs_resync;
    p->u.promise.retired = a->retired;
}

/* Sends ACCEPTED when the matched and durable prefix has grown (A5). `again` repeats the reply,
 * for example for a duplicate. */
static void acknowledge(struct acceptor *a, struct acceptor_effects *fx, bool again)
{
    if (a->stream == ACCEPTOR_NO_LINK)
        return;

    uint64_t through = a->match < a->durable ? a->match : a->durable;
    bool has_news = through > a->acked || a->recorded != a->reported;
    if (through == 0 || (!has_news && !again))
        return;

    a->acked = through;

    struct acceptor_effect *e = acceptor_effect(fx, ACCEPTOR_SEND);
    e->link = a->stream;
    e->after = a->promise_seq;
    e->msg.type = MSG_ACCEPTED;
    e->msg.group = a->group;
    e->msg.target = a->promised.proposer;
    e->msg.ballot = a->promised;
    e->msg.u.accepted.through = through;
    e->msg.u.accepted.recorded = a->reported = a->recorded;
    e->msg.u.accepted.credits = a->credits;
    e->msg.u.accepted.needs_resync = a->needs_resync;
}

static void on_open(struct acceptor *a, struct acceptor_effects *fx,
                    const struct acceptor_event *ev)
{
    const struct msg *m = ev->msg;
    int c = ballot_compare(&m->ballot, &a->promised);
    if (c < 0) {
        nack(a, fx, ev); /* A2: a replaced proposer must not overwrite newer entries. */
        MARK("acceptor: open below promised");
        return;
    }

    if (c > 0) {
        MARK("acceptor: open above promised");
        raise_promised(a, &m->ballot);
        persist_promise(a, fx);
    }

    /* An acceptor that restarted after the PREPARE has forgotten the name. */
    note_holder(a, m->u.open.name);

    /* A3: OPEN succeeds if and only if the local entry at its slot m has the same ballot, no slot
     * <= m is LOST, and m >= commit. It truncates nothing. */
    const struct log_pos *at = &m->u.open.at;
    bool is_above_lost = a->n_lost > 0 && a->lost[0] <= at->slot;
    bool matches = paxos_log_holds(&a->log, at) && at->slot >= a->commit && !is_above_lost;
    if (!matches) {
        MARK("acceptor: mismatch");
        MARK_IF(at->slot < a->commit, "acceptor: open below commit");
        MARK_IF(is_above_lost, "acceptor: open at or above a LOST slot");
        MARK_IF(a->stream != ACCEPTOR_NO_LINK && a->stream != ev->link,
                "acceptor: mismatch ends the stream of another link");

        /* Drop the stream even if it is on another link. The proposer has abandoned that link,
         * and this process may not notice for a long time. */
        acceptor_drop_stream(a);

        /* The reply describes the log, so that the proposer can find a slot that matches. */
        struct msg *r = answer(a, fx, ev, MSG_MISMATCH, a->promise_seq);
        r->u.mismatch.base = a->log.base;
        r->u.mismatch.commit = acceptor_commit_pos(a);
        r->u.mismatch.n_runs = a->log.n;
        r->u.mismatch.runs = a->log.run;
        r->u.mismatch.n_lost = a->n_lost;
        r->u.mismatch.lost = a->lost;
        return;
    }

    a->match_valid = true;
    a->match = at->slot;
    a->acked = 0;
    a->stream = ev->link;
    a->refused_link = ACCEPTOR_NO_LINK;

    struct msg *r = answer(a, fx, ev, MSG_OPENED, a->promise_seq);
    r->u.opened.m = at->slot;
    r->u.opened.credits = a->credits;
    r->u.opened.needs_resync = a->needs_resync;

    /* The matched entries count as votes under this ballot too, as far as they are durable. */
    acknowledge(a, fx, false);
}

/* A6: an announced commit never covers an entry that was not matched under its ballot. */
static void commit_matched(struct acceptor *a, uint64_t slot)
{
    if (a->match_valid)
        acceptor_commit_to(a, slot < a->match ? slot : a->match);
}

static void on_accept(struct acceptor *a, struct acceptor_effects *fx,
                      const struct acceptor_event *ev)
{
    const struct msg *m = ev->msg;
    struct entry *e = m->u.accept.entry;
    int c = ballot_compare(&m->ballot, &a->promised);
    if (c > 0) {
        MARK("acceptor: accept above promised");
        raise_promised(a, &m->ballot); /* A2: a higher ballot binds, even without a stream. */
        persist_promise(a, fx);
    }

    /* Only the open stream of the promised ballot may add an entry (A2), and only directly after
     * the matched entries (A4). */
    bool is_on_stream = c == 0 && a->stream == ev->link;
    if (!is_on_stream || !e || e->slot > a->match + 1) {
        MARK_IF(c < 0, "acceptor: accept below promised");
        MARK_IF(c == 0 && a->stream != ev->link, "acceptor: accept on a link without the stream");
        refuse_accept(a, fx, ev);
        return;
    }

    /* Commit first, so that a committed membership makes room for the next membership. */
    commit_matched(a, m->u.accept.commit);

    /* A4: a duplicate is only acknowledged again. */
    if (e->slot <= a->match) {
        MARK("acceptor: accept of what is matched");
        acknowledge(a, fx, true);
        return;
    }

    if (!acceptor_take(a, fx, e)) {
        MARK("acceptor: accept of what can't be taken");
        refuse_accept(a, fx, ev);
        return;
    }

    /* `match` has grown, so the same commit number may now cover the new entry too. */
    acceptor_find_durable(a);
    commit_matched(a, m->u.accept.commit);
    acknowledge(a, fx, false);
}

/* The commit number counts at once, because the entry may have to wait until committed entries
 * have left the log. */
static void on_backlogged(struct acceptor *a, const struct acceptor_event *ev)
{
    if (a->stream == ev->link && ballot_equal(&ev->msg->ballot, &a->promised))
        commit_matched(a, ev->msg->u.accept.commit);
}

static void on_beat(struct acceptor *a, struct acceptor_effects *fx,
                    const struct acceptor_event *ev)
{
    const struct msg *m = ev->msg;

    /* A BEAT gets no lease if its ballot is above `promised` (A2) or was released (A8). */
    if (!ballot_equal(&m->ballot, &a->promised) || a->released) {
        MARK_IF(a->released, "acceptor: beat of a released ballot");
        MARK_IF(!a->released, "acceptor: beat of another ballot");
        nack(a, fx, ev);
        return;
    }

    /* A holder without a quorum asks for no lease (P8). Its beats must still prevent a recovery. */
    uint64_t lease_ns = grant_lease(a, fx, ev->now_ns, m->u.beat.lease_ns, NULL, false);
    if (lease_ns == 0)
        a->in_use_until_ns = ev->now_ns + a->max_lease_ns;

    const struct log_pos *target = &m->u.beat.commit;
    commit_matched(a, target->slot);

    /* An open stream will deliver the missing entries. Without a stream, the peers must supply
     * them. */
    if (a->commit < target->slot && a->stream == ACCEPTOR_NO_LINK) {
        MARK("acceptor: behind, asks its peers");
        acceptor_effect(fx, ACCEPTOR_BEHIND)->target = *target;
    }

    struct msg *r = answer(a, fx, ev, MSG_BEAT_ACK, a->promise_seq);
    r->u.beat_ack.t_ns = m->u.beat.t_ns;
    r->u.beat_ack.lease_ns = lease_ns;
    r->u.beat_ack.commit = a->commit;
    r->u.beat_ack.applied = a->commit < a->durable ? a->commit : a->durable;
    r->u.beat_ack.last = paxos_log_last(&a->log).slot;
    r->u.beat_ack.credits = a->credits;
    r->u.beat_ack.needs_resync = a->needs_resync;
    r->u.beat_ack.retired = a->retired;

    /* A late OPEN on an older connection may have taken the stream, which then ended with that
     * connection. Without this NACK, an idle proposer would never notice. A beat with a cookie is
     * a copy, which never arrives on the link of the stream. */
    if (a->stream != ev->link && m->cookie == 0)
        nack(a, fx, ev);
}

static void on_release(struct acceptor *a, const struct msg *m)
{
    if (!ballot_equal(&m->ballot, &a->promised))
        return;

    /* A8: only the proposer of the promised ballot could have a lease from before a restart, so
     * the restart wait ends too. */
    MARK("acceptor: released");
    a->released = true;
    a->restart_until_ns = 0;

    if (uuid_equal(&a->holder, &m->ballot.proposer)) {
        memset(&a->holder, 0, sizeof a->holder);
        a->lease_until_ns = a->in_use_until_ns = 0;
        a->holder_name[0] = 0;
    }
}

/* A8: FORCE overrides any lease. Until it expires, only its proposer gets a promise. */
static void on_force(struct acceptor *a, struct acceptor_effects *fx,
                     const struct acceptor_event *ev)
{
    if (ballot_compare(&ev->msg->ballot, &a->promised) < 0) {
        nack(a, fx, ev);
        return;
    }

    MARK("acceptor: force");
    uint64_t ns = ev->msg->u.force.expiry_ns;
    a->force_proposer = ev->msg->ballot.proposer;
    a->force_until_ns = ev->now_ns + (ns < PAXOS_FORCE_MAX_NS ? ns : PAXOS_FORCE_MAX_NS);
}

static void on_msg(struct acceptor *a, struct acceptor_effects *fx, const struct acceptor_event *ev)
{
    const struct msg *m = ev->msg;
    if (m->group != a->group || !uuid_equal(&m->target, &a->identity) ||
        m->ballot.counter > BALLOT_COUNTER_MAX) {
        MARK("acceptor: message for another group or disk");
        /* An ordinary reply would look like the vote of a member with an empty log. */
        answer(a, fx, ev, MSG_NACK, 0)->u.holder.unknown = 1;
        return;
    }

    switch (m->type) {
    case MSG_QUERY:
        on_query(a, fx, ev);
        break;
    case MSG_PREPARE:
        on_prepare(a, fx, ev);
        break;
    case MSG_OPEN:
        on_open(a, fx, ev);
        break;
    case MSG_ACCEPT:
        on_accept(a, fx, ev);
        break;
    case MSG_BEAT:
        on_beat(a, fx, ev);
        break;
    case MSG_RELEASE:
        on_release(a, m);
        break;
    case MSG_FORCE:
        on_force(a, fx, ev);
        break;
    default:
        break; /* not a message for the acceptor */
    }
}

/* ---- recovery by an operator ---- */

/* Catch-up stores entries without a promise, so the log may have a higher ballot than `promised`.
 */
static uint64_t highest_counter(const struct acceptor *a)
{
    return max_u64(a->promised.counter, paxos_log_last(&a->log).e.counter);
}

/* A restart forgets the commit slot, but the entry of a recovery is committed as soon as it exists.
 * A proposer must never see it as a change that the old voters have to accept. */
static void resume_recovery(struct acceptor *a)
{
    if (!a->has_uncommitted || a->uncommitted.label.recoveries == a->committed.label.recoveries ||
        !membership_has_voter(&a->uncommitted, &a->identity))
        return;

    MARK("acceptor: a restart finishes a recovery");
    a->commit = max_u64(a->commit, min_u64(a->uncommitted.slot, a->durable));
    acceptor_set_committed(a, &a->uncommitted);
    a->has_uncommitted = false;
}

/* ---- public functions ---- */

void acceptor_step(struct acceptor *a, const struct acceptor_event *ev,
                   struct acceptor_effects *effects)
{
    effects->n = 0;

    switch (ev->type) {
    case ACCEPTOR_MSG:
        on_msg(a, effects, ev);
        break;
    case ACCEPTOR_BACKLOGGED:
        on_backlogged(a, ev);
        break;
    case ACCEPTOR_DURABLE:
        acceptor_on_durable(a, ev->durable_seq);
        break;
    case ACCEPTOR_LINK_DOWN:
        /* Only the stream ends. The match stays valid under the ballot. */
        if (a->stream == ev->link)
            a->stream = ACCEPTOR_NO_LINK;
        if (a->refused_link == ev->link)
            a->refused_link = ACCEPTOR_NO_LINK;
        break;
    case ACCEPTOR_CAUGHT_UP:
        acceptor_on_caught_up(a, effects, ev);
        break;
    case ACCEPTOR_TRIM:
        acceptor_on_trim(a, ev->trim);
        break;
    case ACCEPTOR_RESYNC_START:
        acceptor_on_resync_start(a, effects, ev);
        break;
    case ACCEPTOR_RECOVER:
        raise_promised(
            a, &(struct ballot){.counter = highest_counter(a) + 1, .proposer = ev->proposer});
        persist_promise(a, effects);
        acceptor_on_recover(a, effects, ev);
        break;
    case ACCEPTOR_JOIN:
        acceptor_on_join(a, effects, ev->membership);
        break;
    case ACCEPTOR_COMPLETE:
        acceptor_set_needs_resync(a, false);
        break;
    case ACCEPTOR_CREDITS:
        acknowledge(a, effects, true);
        break;
    }

    /* These events may add durable entries, or make this replica's votes count again. */
    if (ev->type == ACCEPTOR_DURABLE || ev->type == ACCEPTOR_CAUGHT_UP || a->tell_complete)
        acknowledge(a, effects, a->tell_complete);

    a->tell_complete = false;
    acceptor_tell_commit(a, effects);
    if (a->membership_changed) {
        a->membership_changed = false;
        acceptor_effect(effects, ACCEPTOR_MEMBERSHIP);
    }
    if (QBD_CHECKS)
        acceptor_check(a);
}

enum acceptor_read_decision acceptor_read(struct acceptor *a, uint64_t now_ns, uint32_t link,
                                          const struct msg *read, struct acceptor_effects *effects)
{
    effects->n = 0;
    struct acceptor_event ev = {.type = ACCEPTOR_MSG, .now_ns = now_ns, .link = link, .msg = read};

    if (read->group != a->group || !uuid_equal(&read->target, &a->identity)) {
        answer(a, effects, &ev, MSG_NACK, 0)->u.holder.unknown = 1;
        return ACCEPTOR_READ_NACK;
    }

    int c = ballot_compare(&read->ballot, &a->promised);
    if (c < 0 || a->needs_resync) {
        MARK_IF(c < 0, "acceptor: read below promised");
        nack(a, effects, &ev); /* A8: reads with a ballot < promised are refused */
        return ACCEPTOR_READ_NACK;
    }

    /* A6: the watermark commits entries only under the promised ballot, under which they were
     * matched. With a higher ballot, the read needs a commit that is known already. */
    uint64_t watermark = read->u.read.watermark;
    if (c > 0)
        return watermark <= a->commit ? ACCEPTOR_READ_OK : ACCEPTOR_READ_BEHIND;

    commit_matched(a, watermark);

    acceptor_tell_commit(a, effects);
    if (a->membership_changed) {
        a->membership_changed = false;
        acceptor_effect(effects, ACCEPTOR_MEMBERSHIP);
    }

    if (QBD_CHECKS)
        acceptor_check(a);

    return watermark <= a->commit ? ACCEPTOR_READ_OK : ACCEPTOR_READ_BEHIND;
}

struct log_pos acceptor_commit_pos(const struct acceptor *a)
{
    struct log_pos pos = {.slot = a->commit};
    bool known = paxos_log_at(&a->log, pos.slot, &pos.e);
    assert(known);
    (void)known;
    return pos;
}

void acceptor_set_needs_resync(struct acceptor *a, bool on)
{
    a->tell_complete = a->needs_resync && !on;
    a->needs_resync = on;
    if (on)
        acceptor_drop_stream(a);
}

bool acceptor_is_voter(const struct acceptor *a)
{
    return membership_has_voter(&a->committed, &a->identity);
}

const char *acceptor_describe_use(const struct acceptor *a, uint64_t now_ns)
{
    if (current_lease(a, now_ns).holder || now_ns < a->in_use_until_ns)
        return "a front end or a manager holds a lease of it: stop that daemon, and try again when "
               "the lease has run out";
    return NULL;
}

const char *acceptor_may_recover(const struct acceptor *a, uint64_t now_ns)
{
    if (member_is_witness(&a->identity))
        return "it is a witness, which has no copy of the data";
    if (a->needs_resync && a->commit == 0)
        return "it needs a resync, and has no data yet";
    if (a->retired)
        return "it was voted out of the group";
    bool is_only_voter = acceptor_is_voter(a) && a->committed.n_voters == 1 && !a->has_uncommitted;
    if (is_only_voter && !a->needs_resync && a->n_lost == 0)
        return "it is the group's only voter already";

    if (acceptor_describe_use(a, now_ns))
        return acceptor_describe_use(a, now_ns);

    /* The entry of the recovery needs a new run, a pending record and a higher ballot. */
    if (a->log.n == RUNS_MAX || !acceptor_has_room(a))
        return "its log is busy: try again";
    return highest_counter(a) < BALLOT_COUNTER_MAX ? NULL : "it has used up all ballots";
}

bool acceptor_has_room(const struct acceptor *a)
{
    return a->n_pending + 8 < ACCEPTOR_PENDING_MAX;
}

void acceptor_init(struct acceptor *a, const struct acceptor_state *s, acceptor_resize_fn *resize,
                   uint64_t now_ns)
{
    memset(a, 0, sizeof *a);
    a->group = s->group;
    a->identity = s->identity;
    a->size_blocks = s->size_blocks;
    a->promised = s->promised;
    a->max_lease_ns = s->max_lease_ns;

    a->resize = resize;
    acceptor_resize_log(a, s->log->n);
    paxos_log_copy(&a->log, s->log);

    assert(s->n_lost <= LOST_MAX);
    a->n_lost = s->n_lost;
    a->lost = resize(NULL, s->n_lost * sizeof a->lost[0]); /* No slot becomes LOST later. */
    if (s->n_lost > 0)
        memcpy(a->lost, s->lost, s->n_lost * sizeof a->lost[0]);

    a->committed = s->committed;
    a->retired = s->retired && !acceptor_is_voter(a);
    /* A learner's log has memberships that are older than the one that it was created with. */
    if (s->uncommitted && membership_is_later(s->uncommitted, &s->committed)) {
        a->uncommitted = *s->uncommitted;
        a->has_uncommitted = true;
    }

    a->needs_resync = s->needs_resync;
    acceptor_find_durable(a);

    /* The commit slot is volatile and may be lowered. Keep it below the first LOST slot, so that
     * catch-up starts there and refills that slot. */
    a->commit = s->commit < a->durable ? s->commit : a->durable;
    if (a->commit < a->log.base.slot)
        a->commit = a->log.base.slot;
    MARK_IF(s->commit > a->commit, "acceptor: commit forgotten, it was above a LOST slot");
    MARK_IF(s->n_lost > 0, "acceptor: restart with LOST slots");
    MARK_IF(paxos_log_last(&a->log).slot > a->commit, "acceptor: restart with a tail above commit");

    a->told = a->commit;
    if (a->has_uncommitted && a->uncommitted.slot <= a->commit) {
        acceptor_set_committed(a, &a->uncommitted);
        a->has_uncommitted = false;
    }
    resume_recovery(a);

    a->stream = a->refused_link = ACCEPTOR_NO_LINK;
    /* A8: a proposer that had a lease when this process died may still rely on it. */
    if (s->restarted && a->promised.counter > 0)
        a->restart_until_ns = now_ns + a->max_lease_ns;

    acceptor_check(a);
}

void acceptor_free(struct acceptor *a)
{
    if (!a->resize)
        return;

    acceptor_resize_log(a, 0);
    a->lost = a->resize(a->lost, 0);
    a->pending = a->resize(a->pending, 0);
}

void acceptor_check(const struct acceptor *a)
{
    struct log_pos last = paxos_log_last(&a->log);
    assert(paxos_log_valid(&a->log));
    assert(a->log.base.slot <= a->commit && a->commit <= last.slot);
    assert(a->durable <= last.slot);
    assert(a->told <= a->commit && a->told <= a->durable && a->log.base.slot <= a->told);
    assert(paxos_lost_valid(a->n_lost, a->lost, a->log.base.slot, last.slot));
    assert(a->n_lost == 0 || (a->lost[0] > a->commit && a->lost[0] > a->durable));

    assert(!a->has_uncommitted ||
           (a->uncommitted.slot > a->commit && a->uncommitted.slot <= last.slot));
    assert(a->stream == ACCEPTOR_NO_LINK || a->match_valid);
    assert(!a->retired || !acceptor_is_voter(a));
    assert(!a->match_valid || a->match <= last.slot);
    assert(a->stream == ACCEPTOR_NO_LINK || a->acked <= a->match);

    assert(a->durable_seq <= a->seq && a->promise_seq <= a->seq);
    assert(a->n_pending <= a->cap_pending && a->cap_pending <= ACCEPTOR_PENDING_MAX);
    for (uint32_t i = 0; i < a->n_pending; i++) {
        assert(a->pending[i].n > 0);
        assert(a->pending[i].first_seq > a->durable_seq &&
               a->pending[i].first_seq + a->pending[i].n - 1 <= a->seq);
        assert(a->pending[i].first_slot > a->durable &&
               a->pending[i].first_slot + a->pending[i].n - 1 <= last.slot);
    }
    assert(a->lease_until_ns == 0 || !uuid_is_zero(&a->holder));
}
