/* SPDX-License-Identifier: Apache-2.0 */
/* The stable slot, and the time at which a witness gets an entry (T1, T2 and T8 in
 * docs/internals/witness.md).
 *
 * A stable entry goes to the witness without its contents, so the proposer holds entries back until
 * they are stable. That affects only speed and space. The contents are left out by the stable slot
 * alone.
 *
 * In a coded group, each member is a data voter and also the witness of the other two (E4, E6 and
 * E7 in docs/internals/erasure.md). */
#include "consensus/proposer_internal.h"

#include "base/util/mark.h"

/* A data voter is late if it lacks an entry for this long after another one has acknowledged it.
 * Under large writes, two healthy disks are often 25 ms apart. */
#define LATE_NS (40 * NS_PER_MS)
#define BATCH_NS (20 * NS_PER_MS) /* Stable entries are collected for this long. */
/* After a pause in the writes, a beat makes the data voters record the last commit. */
#define ANNOUNCE_NS (100 * NS_PER_MS)
#define HOLD_MAX_NS (2 * NS_PER_S)
/* A slow voter of a coded group sets the pace while it acknowledges at least this often. */
#define PACE_NS (100 * NS_PER_MS)
/* A write that exceeds the credit of one copy waits this long for its acknowledgements, and this
 * long for space that it expects. The second time includes a purge of the trash. */
#define CREDIT_LAG_NS (250 * NS_PER_MS)
#define CREDIT_GROWTH_NS (15 * NS_PER_S)

/* The data voters of the committed and of any uncommitted membership. */
struct data_voters {
    bool all_stream;       /* They are complete and have open streams. */
    bool all_can_catch_up; /* Those without a stream have room for an entry. */
    bool awaits_growth;    /* One of them lacks credit, and expects space. */
    bool has_full_copy;    /* One of them lacks credit, and expects no space. */
    uint64_t least_acked, most_acked, least_recorded;
    uint64_t oldest_answer_ns;
};

static struct data_voters summarize_data_voters(const struct proposer *p)
{
    struct data_voters d = {.all_stream = true,
                            .all_can_catch_up = true,
                            .least_acked = UINT64_MAX,
                            .least_recorded = UINT64_MAX,
                            .oldest_answer_ns = UINT64_MAX};

    for (unsigned which = 0; which < 1u + p->has_uncommitted; which++) {
        const struct membership *m = which ? &p->uncommitted : &p->committed;
        for (unsigned v = 0; v < m->n_voters; v++) {
            if (member_is_witness(&m->voter[v]))
                continue;

            /* Nothing is known of a voter without a link, so assume the worst. */
            if (p->voter_link[which][v] == PROPOSER_NO_LINK)
                return (struct data_voters){.has_full_copy = true};

            const struct proposer_replica *r = &p->replica[p->voter_link[which][v]];
            bool streams = r->stream == STREAM_OPEN && !r->needs_resync;
            d.all_stream &= streams;
            d.all_can_catch_up &= streams || r->credits.blocks >= CHARGE_MAX_BLOCKS;
            d.awaits_growth |= r->credits.growing && r->credits.blocks < CHARGE_MAX_BLOCKS;

            d.least_acked = min_u64(d.least_acked, r->acked);
            d.most_acked = max_u64(d.most_acked, r->acked);
            d.least_recorded = min_u64(d.least_recorded, r->recorded);
            d.has_full_copy |= !r->credits.growing && r->credits.blocks < CHARGE_MAX_BLOCKS;
            d.oldest_answer_ns = min_u64(d.oldest_answer_ns, r->answered_beat_ns);
        }
    }

    return d;
}

static bool serves_with_witness(const struct proposer *p)
{
    return p->state == PROPOSER_SERVING && membership_has_stable_slot(&p->committed);
}

static bool has_voting_witness(const struct membership *m)
{
    return membership_count_witnesses(m) > 0 || label_is_coded(&m->label);
}

uint64_t proposer_stable_of(const struct proposer *p, uint32_t i)
{
    unsigned position = member_position(&p->params.identity[i]);
    if (!label_is_coded(&p->committed.label))
        return p->stable;
    return position < ARRAY_LEN(p->stable_at) ? p->stable_at[position] : 0;
}

/* Returns true if every voter of a coded group is complete, answers and has a stream. */
static bool all_are_current(const struct proposer *p, uint64_t now_ns)
{
    unsigned n_current = 0;
    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        n_current += proposer_is_current_copy(p, i, now_ns);
    return n_current >= p->committed.n_voters;
}

bool proposer_keeps_fragments(const struct proposer *p, uint64_t now_ns)
{
    const struct witness_stream *w = &p->witness;
    if (!label_is_coded(&p->committed.label))
        return false;

    bool lags_for_long = w->lag_slot != 0 && now_ns >= w->lag_since_ns + CREDIT_GROWTH_NS;
    return !all_are_current(p, now_ns) || lags_for_long;
}

bool proposer_witness_is_idle(const struct proposer *p)
{
    return serves_with_witness(p) && summarize_data_voters(p).all_stream && !p->witness.is_late;
}

bool proposer_awaits_copy(const struct proposer *p, uint64_t now_ns, uint64_t queued_ns,
                          bool needs_space)
{
    struct data_voters d = summarize_data_voters(p);

    /* A voter of a coded group that has just returned counts only after its next beat. */
    bool lacks_copy =
        !d.all_stream || (label_is_coded(&p->committed.label) && !all_are_current(p, now_ns));
    if (!serves_with_witness(p) || !lacks_copy)
        return false;

    /* A copy that no longer answers beats is not catching up. */
    if (now_ns >= d.oldest_answer_ns + p->params.lease_ns + CREDIT_LAG_NS)
        return false;

    /* Waiting helps a write that needs space only if each copy has space or will get it soon. */
    if (needs_space)
        return !d.has_full_copy && !(d.awaits_growth && proposer_growth_is_overdue(p, now_ns));

    /* A resync may still finish shortly after its last blocks have filled the disk. */
    uint64_t until_ns = min_u64(p->witness.catches_up_until_ns, queued_ns + CREDIT_GROWTH_NS);
    return d.all_can_catch_up || now_ns < until_ns;
}

bool proposer_is_current_copy(const struct proposer *p, uint32_t i, uint64_t now_ns)
{
    const struct proposer_replica *r = &p->replica[i];
    bool is_copy_beside_witness =
        has_voting_witness(&p->committed) && proposer_is_voter(p, i) && !proposer_is_witness(p, i);
    bool streams = r->stream == STREAM_OPEN && !r->needs_resync;
    return is_copy_beside_witness && streams && now_ns < r->lease_until_ns;
}

bool proposer_copies_have_answered(const struct proposer *p, uint64_t now_ns, uint64_t after_ns)
{
    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        if (proposer_is_current_copy(p, i, now_ns) && p->replica[i].answered_beat_ns <= after_ns)
            return false;
    return true;
}

bool proposer_copy_lags(const struct proposer *p, uint32_t i, uint64_t now_ns)
{
    const struct witness_stream *w = &p->witness;
    return p->replica[i].acked < w->lag_slot && now_ns >= w->lag_since_ns + CREDIT_LAG_NS;
}

bool proposer_growth_is_overdue(const struct proposer *p, uint64_t now_ns)
{
    uint64_t since_ns = p->witness.growing_since_ns;
    return since_ns != 0 && now_ns >= since_ns + CREDIT_GROWTH_NS;
}

/* Decides whether a data voter is late, by timing one slot that only some of them have. A voter
 * that is merely slower than the other sets the pace. A late voter must close the gap before writes
 * wait for it again. */
static void watch_lag(struct witness_stream *w, const struct data_voters *d, uint64_t now_ns)
{
    bool is_overdue = w->lag_slot != 0 && now_ns >= w->lag_since_ns + LATE_NS;

    /* A late voter that reaches the timed slot stays late if it took too long and still lags. */
    if (d->least_acked >= w->lag_slot) {
        w->is_late &= is_overdue && d->least_acked < d->most_acked;
        w->lag_slot = 0;
    } else if (is_overdue) {
        MARK_IF(!w->is_late && d->all_stream, "witness: it stands in for a late voter");
        w->is_late = true;
    }

    /* Time the next slot. A late voter must reach the newest one, and any other only its next one.
     */
    if (w->lag_slot == 0 && d->least_acked < d->most_acked) {
        w->lag_slot = w->is_late ? d->most_acked : d->least_acked + 1;
        w->lag_since_ns = now_ns;
    }
}

/* Returns true if the entries from slot `first` on exceed this part of the retention limits. */
static bool exceeds_retention(const struct proposer *p, uint64_t first, unsigned divisor)
{
    return proposer_bytes_from(p, first) > p->params.retain_bytes / divisor ||
           p->next - first > p->params.ring_slots / 2 / divisor;
}

/* Lets the entries through this slot go to the witness. */
static void release_through(struct step *x, uint64_t through)
{
    struct witness_stream *w = &x->p->witness;
    if (through <= w->released)
        return;
    w->released = through;
    w->held_since_ns = x->now_ns;
}

/* Decides which of the entries that are held back from the witness must go now. */
static void release_due_entries(struct step *x, const struct data_voters *d)
{
    struct proposer *p = x->p;
    struct witness_stream *w = &p->witness;
    if (!w->is_holding)
        w->held_since_ns = x->now_ns;

    /* Stable entries go without their contents. They are collected into a batch, unless no more can
     * follow or they take too much of the ring. */
    bool is_batch_due = x->now_ns >= w->held_since_ns + BATCH_NS || p->stable == p->next - 1;
    if (is_batch_due || exceeds_retention(p, w->released + 1, 8))
        release_through(x, p->stable);

    /* All other entries go with their contents if the witness must stand in for a data voter. A
     * data voter that lacks space acknowledges nothing more, so it becomes late too. */
    bool must_stand_in = !d->all_stream || w->is_late;
    bool is_held_too_long = x->now_ns >= w->held_since_ns + HOLD_MAX_NS;
    if (must_stand_in || is_held_too_long || exceeds_retention(p, w->released + 1, 2))
        release_through(x, p->next - 1);

    w->is_holding = w->released < p->next - 1;
}

/* E4: a member needs its temporary fragments until both other positions have their own ones. */
static uint64_t recorded_elsewhere(const struct proposer *p, unsigned position)
{
    uint64_t slot = p->chosen;
    for (unsigned which = 0; which < 1u + p->has_uncommitted; which++) {
        const struct membership *m = which ? &p->uncommitted : &p->committed;
        for (unsigned v = 0; v < m->n_voters; v++) {
            uint32_t link = p->voter_link[which][v];
            if (member_position(&m->voter[v]) != position)
                slot = min_u64(slot, link == PROPOSER_NO_LINK ? 0 : p->replica[link].recorded);
        }
    }

    return slot;
}

/* E6: a voter that is merely slow must not be cut off, because the other two would then keep
 * temporary fragments of all further writes. The entries in flight count too, because a share of
 * the retention may be smaller than they are. */
static void serve_coded_group(struct proposer *p, const struct data_voters *d, uint64_t now_ns)
{
    struct witness_stream *w = &p->witness;
    for (unsigned position = POSITION_FIRST_BLOCK; position <= POSITION_PARITY; position++)
        p->stable_at[position] = max_u64(p->stable_at[position], recorded_elsewhere(p, position));

    if (d->least_acked != w->least_acked || w->lag_since_ns == now_ns)
        w->advanced_ns = now_ns;
    w->least_acked = d->least_acked;

    /* Writes wait for the slowest voter only while it still makes progress. */
    bool makes_progress = w->lag_slot == 0 || now_ns < w->advanced_ns + PACE_NS;
    w->paces = d->all_stream && makes_progress && exceeds_retention(p, d->least_acked + 1, 2);
    MARK_IF(w->paces, "erasure: writes wait for a slow voter");
}

void proposer_serve_witness(struct step *x)
{
    struct proposer *p = x->p;
    struct witness_stream *w = &p->witness;
    if (p->state != PROPOSER_SERVING) {
        *w = (struct witness_stream){0};
        return;
    }

    uint64_t released = w->released;
    if (serves_with_witness(p)) {
        struct data_voters d = summarize_data_voters(p);

        /* T1: only a commit that all data voters have durably recorded is stable. */
        p->stable = max_u64(p->stable, min_u64(d.least_recorded, p->chosen));
        watch_lag(w, &d, x->now_ns);

        if (d.all_can_catch_up) /* A resync may finish although its last blocks fill the disk. */
            w->catches_up_until_ns = x->now_ns + CREDIT_GROWTH_NS;
        if (!d.awaits_growth || w->growing_since_ns == 0)
            w->growing_since_ns = d.awaits_growth ? x->now_ns : 0;

        if (label_is_coded(&p->committed.label))
            serve_coded_group(p, &d, x->now_ns);
        else
            release_due_entries(x, &d);
    } else {
        /* Nothing is held back, because a former witness must learn that it has left. */
        *w = (struct witness_stream){.released = p->next - 1};
    }

    for (uint32_t i = 0; i < p->params.n_replicas && w->released > released; i++)
        if (proposer_is_witness(p, i) && p->replica[i].stream == STREAM_OPEN)
            proposer_send_rest(x, i);

    /* After a pause in the writes, only a beat makes the data voters record the last commit. The
     * held entries cannot become stable without that. */
    if (w->is_holding && w->announced < p->chosen && x->now_ns >= w->held_since_ns + ANNOUNCE_NS)
        proposer_beat(x);
}

uint64_t proposer_witness_due_ns(const struct proposer *p)
{
    const struct witness_stream *w = &p->witness;
    if (!w->is_holding)
        return w->paces && w->lag_slot != 0 ? w->advanced_ns + PACE_NS : UINT64_MAX;

    uint64_t delay_ns = HOLD_MAX_NS;
    if (p->stable > w->released)
        delay_ns = BATCH_NS;
    else if (w->announced < p->chosen)
        delay_ns = ANNOUNCE_NS;

    uint64_t due_ns = w->held_since_ns + delay_ns;
    return w->lag_slot != 0 ? min_u64(due_ns, w->lag_since_ns + LATE_NS) : due_ns;
}

bool proposer_expects_stable(const struct proposer *p)
{
    return serves_with_witness(p) && p->stable < p->chosen && summarize_data_voters(p).all_stream;
}

/* No earlier proposer has announced a stable slot above this proposer's session start. The voters
 * of a group without a witness have joined without this check, so all of them take it when a
 * witness joins. */
bool proposer_witness_covers(const struct proposer *p, const struct membership *m)
{
    if (!has_voting_witness(m))
        return true;

    bool had_witness = has_voting_witness(&p->committed);
    uint64_t stable = p->stable;
    for (size_t i = 0; i < ARRAY_LEN(p->stable_at); i++)
        stable = max_u64(stable, p->stable_at[i]);

    for (const struct uuid *v = m->voter; v < m->voter + m->n_voters; v++) {
        if (member_is_witness(v) || (had_witness && membership_has_voter(&p->committed, v)))
            continue;
        const struct proposer_replica *r = proposer_find_replica(p, v);
        if (!r || r->recorded < max_u64(stable, p->session_slot))
            return false;
    }
    return true;
}
