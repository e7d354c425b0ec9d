/* SPDX-License-Identifier: Apache-2.0 */
/* Slows the writes down while a member that is behind cannot gain on them (F24 and F25 in
 * docs/internals/load.md).
 *
 * The proposer compares the member's progress with the writes in *rounds* of about a second. It
 * need not know whether a link, a disk or a processor holds the member back.
 *
 * Invariants:
 * - Only a member that is returning and makes progress sets a pace.
 * - The pace is never below an eighth of the rate that the writes had before.
 * - A member that has set the pace rests for REST_FACTOR times as long, unless it restarts. */
#include "consensus/proposer_internal.h"

#include "base/util/mark.h"

#define ROUND_NS NS_PER_S
/* A catch-up advances in pieces of several MiB, which take seconds on a slow link. */
#define STALL_NS (10 * NS_PER_S)
#define SILENCE_NS (3 * NS_PER_S)
#define ASK_NS (50 * NS_PER_MS)
#define PACED_MAX_NS (300 * NS_PER_S)
#define FUTILE_NS (3 * NS_PER_S)
#define REST_FACTOR 9u
#define SLOWDOWN_MAX 8u
#define LEAST_BYTES_PER_S (UINT64_C(256) << 10)
/* A timer that fires late must not lower the rate. */
#define BURST_NS (10 * NS_PER_MS)

/* Returns the slot through which the member's log is durable. Its commit and the start of its
 * stream may be far ahead of that, because a catch-up fills the memory before a slow disk. */
static uint64_t position_of(const struct proposer *p, const struct proposer_replica *r)
{
    uint64_t acknowledged = r->received > r->opened.slot ? r->received : 0;
    return min_u64(max_u64(acknowledged, r->applied), p->next - 1);
}

/* Returns the bytes of the slots after `after`, through `through`. The ring keeps the totals of
 * forgotten entries until their cells are used again. Older slots count with the mean size. */
static uint64_t estimate_bytes(const struct proposer *p, uint64_t after, uint64_t through)
{
    uint64_t oldest = max_u64(p->session_slot, minus_u64(p->next, p->params.ring_slots));
    uint64_t known_bytes = p->bytes_total - proposer_slot_of(p, oldest)->bytes_end;
    uint64_t mean_bytes = known_bytes / max_u64(p->next - 1 - oldest, 1);
    uint64_t n_older = min_u64(through, oldest) - min_u64(after, oldest);

    return n_older * mean_bytes + proposer_slot_of(p, max_u64(through, oldest))->bytes_end -
           proposer_slot_of(p, max_u64(after, oldest))->bytes_end;
}

static uint64_t per_second(uint64_t bytes, uint64_t ns)
{
    return bytes * 1000 / (ns / NS_PER_MS);
}

static bool has_caught_up(const struct proposer *p, const struct proposer_replica *r)
{
    uint64_t slot = position_of(p, r);
    if (r->stream != STREAM_OPEN || slot < p->floor)
        return false;

    uint64_t lag_bytes =
        minus_u64(proposer_bytes_from(p, slot + 1), proposer_bytes_from(p, p->chosen + 1));
    return lag_bytes <= p->params.retain_bytes / 8;
}

static void stop_pacing(struct member_pace *m, uint64_t now_ns)
{
    if (m->bytes_per_s != 0)
        m->rests_until_ns = now_ns + REST_FACTOR * (now_ns - m->paced_since_ns);
    m->bytes_per_s = 0;
    m->round.began_ns = 0;
}

/* Sets the member's pace from the rates of a round that has ended. */
static void judge_round(struct step *x, struct member_pace *m, uint64_t progress, uint64_t writes)
{
    struct write_pace *all = &x->p->pace;

    if (m->bytes_per_s == 0) {
        bool gains_by_itself = 4 * writes <= 3 * progress;
        if (gains_by_itself || writes <= LEAST_BYTES_PER_S || x->now_ns < m->rests_until_ns)
            return;

        MARK("proposer: writes yield to a member that is behind");
        m->paced_since_ns = x->now_ns;
        if (all->bytes_per_s == 0)
            all->least_bytes_per_s = max_u64(writes / SLOWDOWN_MAX, LEAST_BYTES_PER_S);
    }

    bool is_futile = m->bytes_per_s == all->least_bytes_per_s && 8 * progress < 9 * writes;
    if (!is_futile)
        m->hopeful_ns = x->now_ns;
    m->bytes_per_s = max_u64(progress / 3, all->least_bytes_per_s);

    if (x->now_ns >= m->hopeful_ns + FUTILE_NS || x->now_ns >= m->paced_since_ns + PACED_MAX_NS) {
        MARK("proposer: a member is too slow to wait for");
        stop_pacing(m, x->now_ns);
    }
}

/* A round begins and ends when the member reports progress, so that it covers whole pieces. */
static void measure(struct step *x, struct proposer_replica *r)
{
    const struct proposer *p = x->p;
    struct member_pace *m = &r->pace;
    uint64_t slot = position_of(p, r);
    if (slot <= m->slot)
        return;
    m->slot = slot;

    uint64_t ns = minus_u64(x->now_ns, m->round.began_ns);
    if (m->round.began_ns != 0) {
        if (ns < ROUND_NS)
            return;
        judge_round(x, m, per_second(estimate_bytes(p, m->round.slot, slot), ns),
                    per_second(p->bytes_total - m->round.bytes_total, ns));
    }

    m->round.began_ns = x->now_ns;
    m->round.slot = slot;
    m->round.bytes_total = p->bytes_total;
}

static void watch_member(struct step *x, uint32_t i)
{
    const struct proposer *p = x->p;
    struct proposer_replica *r = &x->p->replica[i];
    struct member_pace *m = &r->pace;

    /* A member that only lags in its stream is slower than the load, and sets no pace (F13). */
    if (r->stream == STREAM_OPEN && !m->is_returning)
        return;
    m->is_returning = !has_caught_up(p, r);

    bool answers = x->now_ns < r->answered_beat_ns + SILENCE_NS;
    bool stalls = m->bytes_per_s != 0 && x->now_ns >= m->round.began_ns + STALL_NS;
    bool needs_entries = proposer_wants_stream(p, i) && !proposer_is_witness(p, i);
    if (m->is_returning && needs_entries && answers && !stalls)
        measure(x, r);
    else
        stop_pacing(m, x->now_ns);
}

void proposer_update_pace(struct step *x)
{
    struct proposer *p = x->p;
    uint64_t slowest = UINT64_MAX;
    bool has_catchup = false;

    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        struct member_pace *m = &p->replica[i].pace;
        if (p->state == PROPOSER_SERVING)
            watch_member(x, i);
        else
            *m = (struct member_pace){.is_returning = true, .rests_until_ns = m->rests_until_ns};

        if (m->bytes_per_s != 0)
            slowest = min_u64(slowest, m->bytes_per_s);

        bool makes_progress = m->round.began_ns != 0 && x->now_ns < m->round.began_ns + STALL_NS;
        has_catchup |= makes_progress && p->replica[i].stream == STREAM_BEHIND;
    }

    /* Only a beat tells such a member of new entries, and the proposer of its progress. Between two
     * ordinary beats, a fast client writes more than the ring retains. */
    bool beat_is_old = x->now_ns + p->params.beat_ns >= p->next_beat_ns + ASK_NS;
    if (has_catchup && beat_is_old) {
        x->is_tick = true; /* The beat is periodic, so a busy link may skip it (F14). */
        proposer_beat(x);
    }

    p->pace.bytes_per_s = slowest == UINT64_MAX ? 0 : slowest;
    if (p->pace.bytes_per_s == 0 || x->now_ns >= p->pace.next_write_ns)
        p->pace.is_awaited = false;
}

bool proposer_pace_delays(struct proposer *p, uint64_t now_ns)
{
    p->pace.is_awaited = p->pace.bytes_per_s != 0 && now_ns < p->pace.next_write_ns;
    return p->pace.is_awaited;
}

void proposer_pace_charge(struct proposer *p, uint64_t now_ns, uint64_t bytes)
{
    struct write_pace *pace = &p->pace;
    if (pace->bytes_per_s == 0)
        return;

    uint64_t from_ns = max_u64(pace->next_write_ns, minus_u64(now_ns, BURST_NS));
    pace->next_write_ns = from_ns + bytes * NS_PER_S / pace->bytes_per_s;
}
