/* SPDX-License-Identifier: Apache-2.0 */
/* Phase 2: streams, and choosing, forgetting and submitting entries (P4, P5, P9, P10).
 *
 * Invariants:
 * - An OPEN stream has been sent all entries below its `next`. The others wait in the ring
 *   (proposer_defer.c). No slot waits for a window or a socket.
 * - Under one ballot, a replica's `acked` only grows, and only by that replica's ACCEPTED. The
 *   exception is a replica that reports that it needs a resync: its `acked` returns to 0.
 * - Slot n is chosen when a quorum has acked >= n, and n >= the session start.
 * - A slot leaves the ring only when it is chosen. */
#include "consensus/proposer_internal.h"

#include <errno.h>

#include "base/util/mark.h"

/* However far a learner lags, a volume may keep this much in flight. */
#define INFLIGHT_LEAST_BYTES (UINT64_C(1) << 20)

static uint64_t entry_bytes(const struct entry *e)
{
    return PROPOSER_ENTRY_BYTES + entry_payload_bytes(e);
}

void proposer_account(struct proposer *p, uint64_t slot)
{
    struct proposer_slot *s = proposer_slot_of(p, slot);
    p->bytes_total += entry_bytes(s->entry);
    p->charge_total += entry_charge(s->entry);
    s->bytes_end = p->bytes_total;
    s->charge_end = p->charge_total;
    p->retained_bytes = p->bytes_total - p->floor_bytes;
}

static uint64_t bytes_through(const struct proposer *p, uint64_t slot)
{
    return slot <= p->floor ? p->floor_bytes : proposer_slot_of(p, slot)->bytes_end;
}

uint64_t proposer_bytes_from(const struct proposer *p, uint64_t slot)
{
    return p->bytes_total - bytes_through(p, slot - 1);
}

static uint64_t charge_through(const struct proposer *p, uint64_t slot)
{
    return slot <= p->floor ? p->floor_charge : proposer_slot_of(p, slot)->charge_end;
}

/* ---- streams (P4) ---- */

void proposer_send_accept(struct step *x, uint32_t i, struct entry *entry)
{
    struct proposer_effect e = proposer_message(x->p, i, MSG_ACCEPT);
    e.slot = entry->slot;
    e.msg.u.accept.commit = x->p->chosen; /* P5: fixed until the session start is chosen */
    e.msg.u.accept.entry = entry;
    proposer_send(x, &e);
}

static void open_at(struct step *x, uint32_t i, uint64_t slot)
{
    struct proposer *p = x->p;
    struct proposer_replica *r = &p->replica[i];
    assert(slot >= p->floor && slot < p->next);

    r->opened.slot = slot;
    bool known = paxos_log_at(&p->log, slot, &r->opened.e);
    assert(known);
    (void)known;

    r->stream = STREAM_OPENING;
    struct proposer_effect e = proposer_message(p, i, MSG_OPEN);
    e.msg.u.open.at = r->opened;
    memcpy(e.msg.u.open.name, p->params.name, NAME_MAX_BYTES);
    proposer_send(x, &e);
}

/* Returns the slot at which the replica's log probably matches, limited to the slots of the ring.
 */
static uint64_t likely_match_slot(const struct proposer *p, uint32_t i)
{
    const struct proposer_replica *r = &p->replica[i];
    uint64_t slot = r->received > r->commit ? r->received : r->commit;
    if (slot < p->floor)
        slot = p->floor;
    return slot < p->next ? slot : p->next - 1;
}

/* Opens the stream at the replica's last reported position, without knowing its log. A MISMATCH
 * reply describes the log. */
void proposer_open(struct step *x, uint32_t i)
{
    open_at(x, i, likely_match_slot(x->p, i));
}

void proposer_reopen(struct step *x, uint32_t i)
{
    struct proposer_replica *r = &x->p->replica[i];
    if (likely_match_slot(x->p, i) == r->opened.slot) {
        MARK("proposer: refused stream waits before it reopens");
        r->stream = STREAM_IDLE;
        r->reopen_at_ns = x->now_ns + PROPOSER_REFUSED_NS;
    } else {
        proposer_open(x, i);
    }
}

static void set_behind(struct step *x, uint32_t i)
{
    struct proposer_replica *r = &x->p->replica[i];
    MARK("proposer: replica behind the ring");
    r->stream = STREAM_BEHIND;
    r->behind_commit = r->commit;
    r->reopen_at_ns = x->now_ns + PROPOSER_REOPEN_NS;
}

/* P4: opens the stream when the replica's log is known. It begins at m, the highest slot below any
 * LOST slot at which both logs have the same ballot. `again` means that the last OPEN failed, so
 * the same OPEN would fail too. */
static void open_at_match(struct step *x, uint32_t i, bool again)
{
    struct proposer *p = x->p;
    struct proposer_replica *r = &p->replica[i];
    struct log_pos m;
    bool found = paxos_log_match(&p->log, &r->log, &m);
    r->has_log = false;

    if (found && r->n_lost > 0 && r->lost[0] <= m.slot) {
        MARK("proposer: stream opened below a LOST slot");
        m.slot = r->lost[0] - 1;
    }

    /* The stream needs a match within the ring and not below the replica's commit (A3). Otherwise
     * the replica must first catch up from its peers. */
    bool can_open = found && m.slot >= p->floor && m.slot >= r->promise_commit.slot;
    if (!can_open || (again && m.slot == r->opened.slot))
        set_behind(x, i);
    else
        open_at(x, i, m.slot);
}

void proposer_start_streams(struct step *x)
{
    struct proposer *p = x->p;
    p->waiting_slot = p->blocked_slot = 0;
    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        if (!proposer_linked(p, i) || !proposer_wants_stream(p, i))
            continue;
        if (p->replica[i].has_log)
            open_at_match(x, i, false);
        else
            proposer_open(x, i);
    }

    proposer_beat(x);
}

void proposer_retry_streams(struct step *x)
{
    struct proposer *p = x->p;
    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        struct proposer_replica *r = &p->replica[i];
        if (x->now_ns < r->reopen_at_ns || !proposer_wants_stream(p, i))
            continue;
        if (r->stream == STREAM_IDLE || (r->stream == STREAM_BEHIND && r->commit >= p->floor)) {
            r->reopen_at_ns = x->now_ns + PROPOSER_REOPEN_NS;
            proposer_open(x, i);
        }
    }
}

/* Reopens the stream of a replica that was behind, if its progress has reached the ring. */
void proposer_on_progress(struct step *x, uint32_t i)
{
    struct proposer *p = x->p;
    struct proposer_replica *r = &p->replica[i];
    bool has_advanced = r->stream == STREAM_BEHIND && r->commit > r->behind_commit;
    if (p->state < PROPOSER_STARTING || !has_advanced || r->commit < p->floor)
        return;

    /* At the end of the ring, the next writes would cut it off again. It continues with its peers
     * for as long as that brings progress. */
    bool is_near_end =
        p->state == PROPOSER_SERVING && r->commit < p->chosen &&
        bytes_through(p, p->chosen) - bytes_through(p, r->commit) > p->params.retain_bytes / 2;
    if (is_near_end) {
        r->behind_commit = r->commit;
        r->reopen_at_ns = x->now_ns + PROPOSER_REOPEN_NS;
        return;
    }

    MARK("proposer: replica that was behind is back in the ring");
    proposer_open(x, i);
}

void proposer_on_opened(struct step *x, uint32_t i, const struct msg *m)
{
    struct proposer *p = x->p;
    struct proposer_replica *r = &p->replica[i];

    /* The MISMATCH of an earlier OPEN may have been taken for the answer, so BEHIND counts too. The
     * replica has a stream all the same, so it would never catch up from its peers. */
    bool awaits_stream = r->stream == STREAM_OPENING || r->stream == STREAM_BEHIND;
    if (!awaits_stream || m->u.opened.m != r->opened.slot)
        return;

    MARK_IF(r->stream == STREAM_BEHIND, "proposer: a stream opens after an outdated mismatch");
    r->credits = m->u.opened.credits;
    r->has_credits = true;
    proposer_note_incomplete(r, m->u.opened.needs_resync);
    r->has_log = false;

    if (r->opened.slot < p->floor) {
        MARK("proposer: opened at what was forgotten meanwhile");
        /* The entries that the replica needs were forgotten meanwhile, so it waits on a stream
         * that will deliver nothing. A new OPEN causes a MISMATCH, which ends the stream. The
         * replica then catches up from its peers. */
        proposer_open(x, i);
        return;
    }

    r->stream = STREAM_OPEN;
    r->received = r->opened.slot;
    r->last_full = r->empty_through = 0;
    r->next = r->opened.slot + 1;
    proposer_send_rest(x, i);
}

bool proposer_copy_log(struct proposer_replica *r, const struct log_pos *base, uint32_t n_runs,
                       const struct run *runs, uint32_t n_lost, const uint64_t *lost,
                       const struct log_pos *commit)
{
    if (base->slot > UINT64_MAX - 2 || !paxos_runs_valid(base, n_runs, runs))
        return false;

    r->log.base = *base;
    r->log.n = n_runs;
    if (n_runs > 0)
        memcpy(r->log.run, runs, n_runs * sizeof runs[0]);
    if (!paxos_lost_valid(n_lost, lost, base->slot, paxos_log_last(&r->log).slot) ||
        !paxos_log_holds(&r->log, commit))
        return false;

    r->n_lost = n_lost;
    if (n_lost > 0)
        memcpy(r->lost, lost, n_lost * sizeof lost[0]);
    r->promise_commit = *commit;
    r->has_log = true;
    return true;
}

void proposer_on_mismatch(struct step *x, uint32_t i, const struct msg *m)
{
    struct proposer_replica *r = &x->p->replica[i];
    if (r->stream != STREAM_OPENING)
        return;

    if (!proposer_copy_log(r, &m->u.mismatch.base, m->u.mismatch.n_runs, m->u.mismatch.runs,
                           m->u.mismatch.n_lost, m->u.mismatch.lost, &m->u.mismatch.commit)) {
        r->has_log = false;
        proposer_disconnect(x, i, "protocol violation: it described an invalid log");
        return;
    }

    if (m->u.mismatch.commit.slot > r->commit)
        r->commit = m->u.mismatch.commit.slot;
    MARK("proposer: mismatch, places the stream anew");
    open_at_match(x, i, true);
}

/* ---- choosing (P5) and forgetting ---- */

static void forget_through(struct step *x, uint64_t slot)
{
    struct proposer *p = x->p;
    assert(slot <= p->chosen);
    if (slot <= p->floor)
        return;

    p->floor_bytes = bytes_through(p, slot);
    p->floor_charge = charge_through(p, slot);

    for (uint64_t s = p->floor + 1; s <= slot; s++) {
        struct proposer_slot *cell = proposer_slot_of(p, s);
        proposer_emit_entry(x, PROPOSER_FORGET, s, cell->entry);
        cell->entry = NULL;
    }

    p->floor = slot;
    proposer_forget_deferred(p);
    paxos_log_trim(&p->log, slot);
    p->retained_bytes = p->bytes_total - p->floor_bytes;
}

static bool exceeds_retention(const struct proposer *p, uint64_t bytes, uint64_t slots)
{
    return bytes > p->params.retain_bytes || slots > p->params.ring_slots / 2;
}

/* Drops the chosen entries that no replica needs. Entries that a replica may still need are kept
 * within limits. A replica whose unacknowledged entries exceed the limits loses its link.
 * It then catches up from its peers. */
static void trim_ring(struct step *x)
{
    struct proposer *p = x->p;

    /* A replica without a stream may return and need any entry. So the entries that the open
     * streams have received are dropped at once only if all wanted streams are open. */
    uint64_t acked = p->chosen;
    bool all_open = true;
    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        const struct proposer_replica *r = &p->replica[i];
        if (r->stream != STREAM_OPEN)
            all_open &= !proposer_wants_stream(p, i);
        else if (r->received < acked)
            /* Even an unwanted stream may have deferred entries (proposer_defer.c). */
            acked = r->received;
    }
    if (all_open)
        forget_through(x, acked);

    if (!exceeds_retention(p, p->retained_bytes, p->next - p->floor))
        return;

    /* The ring is over its limits. Disconnect each replica whose own lag exceeds them, unless it is
     * a slow voter for which the writes wait (E6). */
    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        const struct proposer_replica *r = &p->replica[i];
        uint64_t from = r->received > p->floor ? r->received : p->floor;
        bool lags = r->stream == STREAM_OPEN && r->received < p->chosen;
        if (!lags || (p->witness.paces && proposer_is_voter(p, i)))
            continue;

        if (exceeds_retention(p, p->bytes_total - bytes_through(p, from), p->next - from)) {
            MARK("proposer: replica cut off, too far behind");
            proposer_disconnect(x, i,
                                "disconnected because it fell too far behind (its disk or the "
                                "network is too slow, or it hangs)");
        }
    }

    /* Drop the oldest chosen entries until the ring is within its limits. While writes wait for a
     * slow voter, the entries that it lacks stay even beyond the limits (E6). */
    uint64_t slot = p->floor;
    uint64_t last = p->witness.paces ? min_u64(p->witness.least_acked, p->chosen) : p->chosen;
    while (slot < last &&
           exceeds_retention(p, p->bytes_total - bytes_through(p, slot), p->next - slot))
        slot++;
    MARK_IF(slot > p->floor, "proposer: entries forgotten that a replica may need");
    forget_through(x, slot);
}

void proposer_set_retention(struct proposer *p, uint64_t now_ns, uint64_t bytes,
                            struct proposer_sink *sink)
{
    struct step x = {.p = p, .sink = sink, .now_ns = now_ns};
    p->params.retain_bytes = bytes;
    proposer_serve_witness(&x);
    if (p->state == PROPOSER_SERVING && p->retained_bytes > bytes)
        trim_ring(&x);
}

static uint64_t quorum_acked(const struct proposer *p)
{
    uint64_t acked[PROPOSER_REPLICAS_MAX];
    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        acked[i] = p->replica[i].acked;
    return proposer_quorum_value(p, acked);
}

/* Raises `chosen` to the slot that a quorum has acknowledged. The proposer begins to serve when
 * that includes its session start. */
static void advance_chosen(struct step *x)
{
    struct proposer *p = x->p;
    uint64_t n = quorum_acked(p);

    /* P5: n is chosen if and only if n >= the session start and a quorum has acknowledged n or
     * more under this ballot. All lower slots are then chosen too. */
    if (n < p->session_slot || n <= p->chosen)
        return;

    p->chosen = n;
    if (p->has_uncommitted && p->uncommitted.slot <= n) {
        struct membership m = p->uncommitted;
        p->has_uncommitted = false;
        proposer_set_membership(p, false, &m);
        /* From now on only the new voters count. They may have acknowledged more already. */
        n = quorum_acked(p);
        MARK_IF(n > p->chosen, "proposer: chosen by the new voters alone");
        p->chosen = n > p->chosen ? n : p->chosen;
    }

    /* The state is set without its effect, because the driver must get UNPLACED, CHOSEN and STATE
     * in this order. Otherwise the driver would acknowledge a write whose slot has another
     * entry. */
    bool starting = p->state == PROPOSER_STARTING;
    MARK_IF(starting && p->own_first < p->own_end,
            "proposer: serves again with own writes to settle");
    if (starting) {
        p->state = PROPOSER_SERVING;
        p->last_session_slot = p->session_slot;
        p->attempts = 0;
        p->slowest_promise_ns = 0;
        proposer_settle_own(x);
    }

    struct proposer_effect e = {.type = PROPOSER_CHOSEN, .slot = p->chosen};
    x->sink->fn(x->sink, &e);
    if (starting) {
        struct proposer_effect s = {.type = PROPOSER_STATE};
        x->sink->fn(x->sink, &s);
        proposer_beat(x); /* announce the commit at once, so that the replicas know it too */
    }
}

/* P4: sends the delayed session start as soon as a quorum has all entries below it. */
static void send_start(struct step *x)
{
    struct proposer *p = x->p;
    if (!p->start_waits || quorum_acked(p) < p->session_slot - 1)
        return;

    MARK("proposer: a quorum has the tail, the session start follows");
    p->start_waits = false;
    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        if (p->replica[i].stream == STREAM_OPEN)
            proposer_send_rest(x, i);
}

void proposer_on_accepted(struct step *x, uint32_t i, const struct msg *m)
{
    struct proposer *p = x->p;
    struct proposer_replica *r = &p->replica[i];
    uint64_t through = m->u.accepted.through;
    if (through >= (r->stream == STREAM_OPEN ? r->next : p->next)) {
        proposer_disconnect(
            x, i, "protocol violation: it acknowledged an entry that was never sent to it");
        return;
    }

    r->credits = m->u.accepted.credits;
    r->has_credits = true;
    proposer_note_incomplete(r, m->u.accepted.needs_resync);
    r->needs_resync = m->u.accepted.needs_resync != 0;
    r->recorded = m->u.accepted.recorded;
    r->received = through > r->received ? through : r->received;

    /* The acknowledgements of an incomplete replica free the ring, but are not votes. */
    if (!r->needs_resync && through > r->acked) {
        r->acked = through;

        /* A long tail may take more than one timeout, so progress renews the time limit. */
        if (p->state == PROPOSER_STARTING)
            proposer_renew_deadline(x);
        send_start(x);
        advance_chosen(x);
    }

    if (p->state == PROPOSER_SERVING)
        trim_ring(x);
}

/* ---- submitting (P9, P10) ---- */

/* Returns the mask of the complete replicas that have an open stream. */
static uint32_t open_streams(const struct proposer *p)
{
    uint32_t set = 0;
    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        set |= (uint32_t)(p->replica[i].stream == STREAM_OPEN && !p->replica[i].needs_resync) << i;
    return set;
}

/* Returns the charge of the entries that the replica has not acknowledged. Its credits may not
 * reflect them yet. */
static uint64_t unacked_charge(const struct proposer *p, const struct proposer_replica *r)
{
    return p->charge_total - charge_through(p, r->acked);
}

static uint64_t offered_blocks(const struct proposer_replica *r, enum proposer_credit kind)
{
    switch (kind) {
    case CREDIT_ORDINARY:
        return r->credits.blocks;
    case CREDIT_RESERVE:
        return PROPOSER_RESERVE_BLOCKS;
    case CREDIT_EMERGENCY:
    case CREDIT_ZEROING:
        return max_u64(r->credits.blocks, r->credits.emergency_blocks);
    default:
        return UINT64_MAX;
    }
}

static bool has_room(const struct proposer *p, const struct proposer_replica *r,
                     enum proposer_credit kind, uint32_t charge)
{
    uint64_t blocks = offered_blocks(r, kind);
    return r->credits.slot_limit >= p->next &&
           (charge == 0 || blocks >= unacked_charge(p, r) + charge);
}

/* Returns true if the replica may have room after it has acknowledged all entries, or after its
 * next checkpoint. */
static bool expects_room(const struct proposer *p, const struct proposer_replica *r,
                         enum proposer_credit kind, uint32_t charge)
{
    if (kind == CREDIT_RESERVE || kind == CREDIT_WITNESS_ONLY || r->credits.growing)
        return true;
    if (kind == CREDIT_ORDINARY || r->credits.blocks >= charge)
        return r->credits.blocks >= charge;
    /* A replica that lacks chosen entries may have no space for them. It then offers emergency
     * credit, but acknowledges nothing more. */
    return r->credits.emergency_blocks >= charge && r->acked >= p->chosen;
}

/* P10: slots are assigned only within the space credits of a quorum, because an entry with a slot
 * can no longer be refused. Returns 0, -EAGAIN or -ENOSPC, like proposer_check_credit(). */
static int check_quorum_credit(const struct proposer *p, uint64_t now_ns, enum proposer_credit kind,
                               uint32_t charge)
{
    uint32_t room = 0, may_get_room = 0; /* masks of replicas */
    if (p->committed.label.flags & LABEL_CATALOG)
        charge = 0; /* The replicas have reserved the catalog's space. */

    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        const struct proposer_replica *r = &p->replica[i];
        if (r->needs_resync)
            continue;
        if (r->stream != STREAM_OPEN || !r->has_credits) {
            /* Its earlier credits are out of date. But a replica that was reachable a moment ago
             * may soon be back. */
            may_get_room |= (uint32_t)(r->lease_until_ns > now_ns) << i;
            continue;
        }
        MARK_IF(!has_room(p, r, kind, charge) && kind == CREDIT_ORDINARY &&
                    r->credits.blocks >= charge && !r->credits.growing,
                "proposer: space depends on outstanding acknowledgements");

        /* T9: an overwrite at a data member is a new block at a witness. Its emergency credit is
         * only for trims. */
        enum proposer_credit at_witness = kind >= CREDIT_ZEROING ? CREDIT_ZEROING : CREDIT_ORDINARY;
        enum proposer_credit own = proposer_is_witness(p, i) ? at_witness : kind;
        room |= (uint32_t)has_room(p, r, own, charge) << i;
        may_get_room |= (uint32_t)expects_room(p, r, own, charge) << i;
    }

    if (proposer_is_quorum(p, room))
        return 0;
    /* Log room returns with the next checkpoint, and the missing replicas of a quorum may return
     * too. */
    if (proposer_is_quorum(p, may_get_room | room) || !proposer_is_quorum(p, open_streams(p)))
        return -EAGAIN;

    MARK("proposer: no space at a quorum");
    return -ENOSPC;
}

/* T9: the witness stands in for a copy that is slow, but not for one that is full. That copy would
 * fall behind, and could then take no trims or overwrites either. */
static int check_copy_credit(const struct proposer *p, uint32_t i, uint64_t now_ns,
                             enum proposer_credit kind, uint32_t charge)
{
    const struct proposer_replica *r = &p->replica[i];
    uint64_t blocks = offered_blocks(r, kind);
    if (!proposer_is_current_copy(p, i, now_ns) || blocks >= unacked_charge(p, r) + charge)
        return 0;

    /* E7: borrowed blocks return only when all three members have the write. */
    if (kind == CREDIT_RESERVE && label_is_coded(&p->committed.label))
        return -EAGAIN;

    /* The copy has room once it acknowledges earlier entries. Wait for that, unless it is slow. */
    if (blocks >= charge)
        return proposer_copy_lags(p, i, now_ns) ? 0 : -EAGAIN;
    if (r->credits.blocks >= CHARGE_MAX_BLOCKS)
        return 0; /* It has room for any entry. The charge includes a margin for full disks. */

    /* The copy expects more space. Wait for it, but only for a limited time. */
    if (r->credits.growing)
        return proposer_growth_is_overdue(p, now_ns) ? 0 : -EAGAIN;
    MARK("witness: it does not stand in for a full copy");
    return -ENOSPC;
}

int proposer_check_credit(const struct proposer *p, uint64_t now_ns, enum proposer_credit kind,
                          uint32_t charge)
{
    /* E7: while a member is away, even an overwrite takes space for its temporary fragment. */
    if ((kind == CREDIT_RESERVE || kind == CREDIT_EMERGENCY) && proposer_keeps_fragments(p, now_ns))
        kind = CREDIT_ORDINARY;

    /* -ENOSPC from any check takes precedence over -EAGAIN. */
    int rc = check_quorum_credit(p, now_ns, kind, charge);
    for (uint32_t i = 0; i < p->params.n_replicas && rc != -ENOSPC && charge > 0; i++) {
        int own = check_copy_credit(p, i, now_ns, kind, charge);
        rc = own != 0 ? own : rc;
    }
    return rc;
}

/* Returns true if the first entry that is not chosen has no credit at a quorum. The caller then
 * starts a new ballot, which helps only if a connected quorum has all chosen entries. */
static bool next_write_lacks_space(const struct proposer *p, uint64_t now_ns)
{
    uint32_t current = 0;
    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        current |= (uint32_t)(p->replica[i].acked >= p->chosen) << i;

    if (p->chosen == p->next - 1 || !proposer_is_quorum(p, current & open_streams(p)))
        return false;

    uint32_t charge = entry_charge(proposer_slot_of(p, p->chosen + 1)->entry);
    return charge > 0 && check_quorum_credit(p, now_ns, CREDIT_ORDINARY, charge) == -ENOSPC;
}

bool proposer_is_blocked(struct step *x)
{
    struct proposer *p = x->p;
    uint64_t slot = next_write_lacks_space(p, x->now_ns) ? p->chosen + 1 : 0;

    /* The time limit starts again whenever another slot is the blocked one. */
    if (slot != p->blocked_slot)
        p->attempt_deadline_ns = x->now_ns + p->params.timeout_ns;
    p->blocked_slot = slot;
    return slot != 0 && x->now_ns >= p->attempt_deadline_ns;
}

bool proposer_refresh_credits(struct proposer *p, uint64_t now_ns, uint64_t slot,
                              struct proposer_sink *sink)
{
    struct step x = {.p = p, .sink = sink, .now_ns = now_ns};
    uint32_t current = 0;
    bool awaits_copy = false;

    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        if (p->replica[i].credits_applied >= slot)
            current |= 1u << i;
        else if (proposer_is_current_copy(p, i, now_ns))
            awaits_copy |= !proposer_copy_lags(p, i, now_ns);
    }

    if (!awaits_copy && proposer_is_quorum(p, current & open_streams(p)))
        return true;

    /* Ask only once for each rise of `chosen`, because the caller retries after every message. */
    if (p->refreshed < slot && slot <= p->chosen) {
        p->refreshed = p->chosen;
        proposer_beat(&x); /* The replicas apply the chosen entries. */
        proposer_beat(&x); /* They answer with the resulting credits. */
    }
    return false;
}

/* A joining voter must be complete, have an open stream and have all entries. */
static int check_new_voter(const struct proposer *p, const struct uuid *identity, const char **why)
{
    const struct proposer_replica *r = proposer_find_replica(p, identity);
    if (!r || r->stream != STREAM_OPEN) {
        *why = "a new voter is not connected, or not in the stream yet";
        return -ENOLINK;
    }

    if (r->needs_resync) {
        *why = "a new voter is not complete: its resync is under way";
        return -ENODATA;
    }

    *why = "a new voter does not hold the newest entries yet";
    return r->acked == p->next - 1 ? 0 : -EAGAIN;
}

/* P9: the pipeline must be drained, no other membership may be uncommitted, and a majority of
 * the new voters must durably have all entries. Every joining voter must have them too, because
 * the other voters may be the ones that leave. */
int proposer_may_change(const struct proposer *p, const struct membership *m, const char **why)
{
    *why = "the volume is not being served";
    if (p->state != PROPOSER_SERVING)
        return p->state == PROPOSER_FENCED ? -ESTALE : -ENOTCONN;

    *why = "another change of the membership is not committed yet";
    if (p->has_uncommitted)
        return -EBUSY;

    *why = "no group can have these voters";
    if (m->n_voters == 0 || m->n_voters > MEMBERS_MAX || m->n_learners > MEMBERS_MAX)
        return -EINVAL;
    for (uint32_t v = 0; v < m->n_voters; v++)
        for (uint32_t k = 0; k <= v; k++)
            if (k == v ? uuid_is_zero(&m->voter[v]) : uuid_equal(&m->voter[v], &m->voter[k]))
                return -EINVAL; /* each voter has one vote */

    /* Check all joining voters first, so that a lasting error takes precedence over -EAGAIN. */
    int pending_rc = 0;
    const char *pending_why = "";
    for (uint32_t v = 0; v < m->n_voters; v++) {
        int rc = membership_has_voter(&p->committed, &m->voter[v])
                     ? 0
                     : check_new_voter(p, &m->voter[v], why);
        if (rc != 0 && rc != -EAGAIN)
            return rc;
        if (rc != 0) {
            pending_rc = rc;
            pending_why = *why;
        }
    }

    *why = "the entries under way are not chosen yet";
    if (p->chosen != p->next - 1)
        return -EAGAIN;
    *why = pending_why;
    if (pending_rc != 0)
        return pending_rc;

    unsigned n = 0;
    for (uint32_t v = 0; v < m->n_voters; v++)
        for (uint32_t i = 0; i < p->params.n_replicas; i++)
            n += uuid_equal(&m->voter[v], &p->params.identity[i]) &&
                 p->replica[i].acked == p->next - 1;
    *why = "no majority of the new voters holds the newest entries yet";
    if (n < membership_quorum_size(m->n_voters))
        return -EAGAIN;

    *why = "a data voter has not recorded the newest commit yet";
    if (!proposer_witness_covers(p, m))
        return -EAGAIN;

    *why = "";
    return 0;
}

uint64_t proposer_size_blocks(const struct proposer *p)
{
    uint64_t size = membership_size(&p->committed, p->size_blocks);
    uint64_t next = p->has_uncommitted ? membership_size(&p->uncommitted, p->size_blocks) : size;
    return next < size ? next : size;
}

/* Returns the most chosen bytes that a learner or an incomplete replica has not received. */
static uint64_t largest_lag(const struct proposer *p)
{
    uint64_t least = p->chosen;
    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        const struct proposer_replica *r = &p->replica[i];
        if (r->stream == STREAM_OPEN && (r->needs_resync || !proposer_is_voter(p, i)) &&
            !proposer_is_witness(p, i))
            least = min_u64(least, max_u64(r->received, p->floor));
    }
    return bytes_through(p, p->chosen) - bytes_through(p, least);
}

/* A replica that is being filled has more work than the voters. If it loses its stream under a
 * saturating load, it cannot catch up, and its resync gets the missed blocks as further work. The
 * limit therefore falls while its lag grows from a quarter to half of the retention. */
static uint64_t inflight_limit(const struct proposer *p)
{
    uint64_t most = p->params.inflight_bytes, quarter = p->params.retain_bytes / 4;
    uint64_t lag = largest_lag(p);
    if (lag <= quarter || most <= INFLIGHT_LEAST_BYTES)
        return most;
    MARK("proposer: fewer bytes in flight for a learner");
    return max_u64(INFLIGHT_LEAST_BYTES, most * minus_u64(2 * quarter, lag) / max_u64(quarter, 1));
}

static int check_submit(struct proposer *p, uint64_t now_ns, const struct entry *e)
{
    if (p->state == PROPOSER_FENCED)
        return -ESTALE;
    if (p->state != PROPOSER_SERVING)
        return -ENOTCONN;

    /* After a shrink, only the trims that erase the old data may lie beyond the end. */
    uint64_t end = e->block + e->nblocks;
    bool ends_shrink = e->kind == ENTRY_TRIM && end <= label_untrimmed_end(&p->committed.label);
    if (e->kind == ENTRY_SESSION || (end > proposer_size_blocks(p) && !ends_shrink))
        return -EINVAL;

    if (p->next - p->chosen > p->params.ring_slots / 2 ||
        p->next + 1 - p->floor > p->params.ring_slots) {
        MARK("proposer: ring full");
        return -EAGAIN;
    }

    /* Entries that are not chosen cannot leave the replicas' WALs, so their size must stay well
     * below the smallest WAL. Otherwise a full WAL would block the messages that announce their
     * commit. */
    if (p->chosen < p->next - 1 &&
        p->bytes_total - bytes_through(p, p->chosen) + entry_bytes(e) > inflight_limit(p)) {
        MARK("proposer: too many bytes in flight");
        return -EAGAIN;
    }

    /* E6: writes wait for a slow voter of a coded group. */
    if (e->nblocks > 0 && p->witness.paces)
        return -EAGAIN;

    /* F24: writes yield to a member that is behind. */
    if (e->kind == ENTRY_WRITE && proposer_pace_delays(p, now_ns))
        return -EAGAIN;

    const char *why;
    int rc = e->kind == ENTRY_MEMBER ? proposer_may_change(p, &e->u[0].membership, &why) : 0;
    enum proposer_credit kind = e->flags & ENTRY_FROM_RESERVE ? CREDIT_RESERVE : CREDIT_ORDINARY;
    return rc != 0 ? rc : proposer_check_credit(p, now_ns, kind, entry_charge(e));
}

int proposer_submit(struct proposer *p, uint64_t now_ns, struct entry *entry,
                    struct proposer_sink *sink)
{
    struct step x = {.p = p, .sink = sink, .now_ns = now_ns};
    int rc = check_submit(p, now_ns, entry);
    if (rc != 0)
        return rc;

    uint64_t slot = p->next;
    bool ok = paxos_log_append(&p->log, slot, &p->ballot);
    assert(ok); /* the session start made the run */
    (void)ok;

    entry->group = p->params.group;
    entry->slot = slot;
    entry->e = p->ballot;

    struct proposer_slot *s = proposer_slot_of(p, slot);
    assert(!s->entry && !s->own);
    s->entry = entry;
    s->e = p->ballot;
    p->next++;
    proposer_account(p, slot);
    if (entry->kind == ENTRY_WRITE)
        proposer_pace_charge(p, now_ns, entry_bytes(entry));

    if (entry->kind == ENTRY_MEMBER) {
        entry->u[0].membership.slot = slot;
        /* From now on, a quorum needs a majority of both memberships. */
        proposer_set_membership(p, true, &entry->u[0].membership);
    }

    proposer_send_newest(&x);
    proposer_serve_witness(&x);
    if (exceeds_retention(p, p->retained_bytes, p->next - p->floor))
        trim_ring(&x);
    return 0;
}
