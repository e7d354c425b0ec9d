/* SPDX-License-Identifier: Apache-2.0 */
/* Operations on logs that are described as runs, and on their histories.
 *
 * Invariants of a struct paxos_log:
 * - The runs follow each other without gaps, from base.slot + 1 on.
 * - Their ballots strictly increase. An entry keeps the ballot of its first proposal, and a
 *   proposer only appends to a log, so e never decreases along a log. */
#include "consensus/paxos.h"

#include "consensus/recovery_ballot.h"

void paxos_log_copy(struct paxos_log *to, const struct paxos_log *from)
{
    assert(from->n <= to->cap);
    to->base = from->base;
    to->n = from->n;
    if (from->n > 0)
        memmove(to->run, from->run, from->n * sizeof to->run[0]);
}

struct log_pos paxos_log_last(const struct paxos_log *l)
{
    if (l->n == 0)
        return l->base;
    return (struct log_pos){.slot = l->run[l->n - 1].last, .e = l->run[l->n - 1].e};
}

/* Returns the index of the run that contains `slot`, or l->n. */
static uint32_t run_of(const struct paxos_log *l, uint64_t slot)
{
    if (l->n == 0 || slot <= l->base.slot || slot > l->run[l->n - 1].last)
        return l->n;
    if (slot >= l->run[l->n - 1].first)
        return l->n - 1; /* nearly always the newest */

    uint32_t lo = 0, hi = l->n - 1;
    while (lo < hi) {
        uint32_t mid = (lo + hi) / 2;
        if (l->run[mid].last < slot)
            lo = mid + 1;
        else
            hi = mid;
    }
    return lo;
}

bool paxos_log_at(const struct paxos_log *l, uint64_t slot, struct ballot *ret)
{
    if (slot == l->base.slot) {
        *ret = l->base.e;
        return true;
    }

    uint32_t i = run_of(l, slot);
    if (i == l->n)
        return false;
    *ret = l->run[i].e;
    return true;
}

bool paxos_log_holds(const struct paxos_log *l, const struct log_pos *pos)
{
    struct ballot e;
    return paxos_log_at(l, pos->slot, &e) && ballot_equal(&e, &pos->e);
}

int log_pos_compare(const struct log_pos *a, const struct log_pos *b)
{
    int c = ballot_compare(&a->e, &b->e);
    if (c != 0)
        return c;
    return a->slot < b->slot ? -1 : a->slot > b->slot;
}

bool paxos_log_match(const struct paxos_log *a, const struct paxos_log *b, struct log_pos *ret)
{
    uint64_t last_a = paxos_log_last(a).slot, last_b = paxos_log_last(b).slot;
    uint64_t slot = last_a < last_b ? last_a : last_b;
    uint64_t lowest = a->base.slot > b->base.slot ? a->base.slot : b->base.slot;
    /* Search downward from the last slot that both logs have. */
    while (slot >= lowest) {
        struct ballot ballot_a, ballot_b;
        if (!paxos_log_at(a, slot, &ballot_a) || !paxos_log_at(b, slot, &ballot_b))
            return false;
        if (ballot_equal(&ballot_a, &ballot_b)) {
            *ret = (struct log_pos){.slot = slot, .e = ballot_a};
            return true;
        }

        /* These two runs cannot agree at any slot. Continue below the later of their first
         * slots. */
        uint32_t run_a = run_of(a, slot), run_b = run_of(b, slot);
        uint64_t first_a = run_a == a->n ? slot : a->run[run_a].first,
                 first_b = run_b == b->n ? slot : b->run[run_b].first;
        uint64_t first = first_a > first_b ? first_a : first_b;
        if (first == 0)
            return false;
        slot = first - 1;
    }
    return false;
}

bool paxos_runs_valid(const struct log_pos *base, uint32_t n, const struct run *runs)
{
    if (n > RUNS_MAX)
        return false;

    uint64_t next = base->slot + 1;
    const struct ballot *e = &base->e;
    for (uint32_t i = 0; i < n; i++) {
        /* The limit on the last slot keeps later additions to it from overflowing. */
        if (runs[i].first != next || runs[i].last < runs[i].first || runs[i].last > UINT64_MAX - 2)
            return false;

        /* Ballots rise from run to run. Only the first run may continue the ballot of the base. */
        int c = ballot_compare(e, &runs[i].e);
        if (c > 0 || (c == 0 && i > 0) || runs[i].e.counter > BALLOT_COUNTER_MAX)
            return false;

        next = runs[i].last + 1;
        e = &runs[i].e;
    }
    return true;
}

bool paxos_lost_valid(uint32_t n, const uint64_t *lost, uint64_t base, uint64_t last)
{
    if (n > LOST_MAX)
        return false;

    for (uint32_t i = 0; i < n; i++) {
        if (lost[i] <= base || lost[i] > last)
            return false;
        base = lost[i];
    }
    return true;
}

bool paxos_log_append(struct paxos_log *l, uint64_t slot, const struct ballot *e)
{
    assert(slot == paxos_log_last(l).slot + 1);
    if (l->n > 0 && ballot_equal(&l->run[l->n - 1].e, e)) {
        l->run[l->n - 1].last = slot;
        return true;
    }

    if (l->n == l->cap)
        return false;
    l->run[l->n++] = (struct run){.e = *e, .first = slot, .last = slot};
    return true;
}

void paxos_log_cut(struct paxos_log *l, uint64_t slot)
{
    assert(slot > l->base.slot);
    while (l->n > 0 && l->run[l->n - 1].first >= slot)
        l->n--;
    if (l->n > 0 && l->run[l->n - 1].last >= slot)
        l->run[l->n - 1].last = slot - 1;
}

void paxos_log_trim(struct paxos_log *l, uint64_t slot)
{
    struct ballot e;
    if (!paxos_log_at(l, slot, &e)) {
        assert(!"a log is trimmed to one of its slots");
        return;
    }

    uint32_t drop = 0;
    while (drop < l->n && l->run[drop].last <= slot)
        drop++;
    if (drop > 0) {
        memmove(l->run, l->run + drop, (l->n - drop) * sizeof l->run[0]);
        l->n -= drop;
    }

    if (l->n > 0 && l->run[0].first <= slot)
        l->run[0].first = slot + 1;
    l->base = (struct log_pos){.slot = slot, .e = e};
}

bool paxos_log_valid(const struct paxos_log *l)
{
    return paxos_runs_valid(&l->base, l->n, l->run);
}

/* Drops the oldest run that is not needed. The run of a recovery and the run before it stay,
 * because a given-up member may return at any time (M26). */
static void drop_oldest_run(struct log_history *h)
{
    uint64_t i = 0;
    while (i + 1 < h->n && (recovery_ballot_former_count(&h->run[i].e) >= 0 ||
                            recovery_ballot_former_count(&h->run[i + 1].e) >= 0))
        i++;

    /* Those runs may take only half of the history, so that the recent runs keep their room. */
    if (i >= HISTORY_RUNS / 2)
        i = 0;
    memmove(h->run + i, h->run + i + 1, (--h->n - i) * sizeof h->run[0]);
}

void log_history_add(struct log_history *h, const struct log_pos *pos)
{
    struct run *newest = h->n > 0 ? &h->run[h->n - 1] : NULL;
    if (pos->slot <= (newest ? newest->last : 0))
        return;

    int c = newest ? ballot_compare(&pos->e, &newest->e) : 1;
    if (c == 0) {
        newest->last = pos->slot;
        return;
    }

    /* Ballots never decrease along a log, so the older runs belong to a discarded log. */
    if (c < 0)
        memset(h, 0, sizeof *h);

    if (h->n == HISTORY_RUNS)
        drop_oldest_run(h);
    h->run[h->n++] = (struct run){.e = pos->e, .first = pos->slot, .last = pos->slot};
}

/* Ballots never fall along a log. Two runs therefore conflict when the one with the lower ballot
 * reaches the first slot of the other. */
static uint64_t conflict_with_run(const struct log_history *h, const struct run *other)
{
    for (uint64_t i = 0; i < h->n; i++) {
        int c = ballot_compare(&h->run[i].e, &other->e);
        const struct run *low = c < 0 ? &h->run[i] : other, *high = c < 0 ? other : &h->run[i];
        if (c != 0 && low->last >= high->first)
            return high->first;
    }
    return 0;
}

uint64_t log_history_conflict_at(const struct log_history *h, const struct log_pos *pos)
{
    if (pos->slot == 0)
        return 0;
    return conflict_with_run(h, &(struct run){.e = pos->e, .first = pos->slot, .last = pos->slot});
}

uint64_t log_history_conflict(const struct log_history *a, const struct log_history *b)
{
    uint64_t lowest = 0;
    for (uint64_t i = 0; i < b->n; i++) {
        uint64_t slot = conflict_with_run(a, &b->run[i]);
        if (slot != 0 && (lowest == 0 || slot < lowest))
            lowest = slot;
    }
    return lowest;
}

/* A ballot proposes only one log, so an entry of the same ballot at the same or a later slot
 * proves that the log contains all of `prefix`. */
static bool is_prefix(const struct log_history *prefix, const struct log_history *h)
{
    if (prefix->n == 0)
        return true;

    const struct run *newest = &prefix->run[prefix->n - 1];
    for (uint64_t i = 0; i < h->n; i++)
        if (ballot_equal(&h->run[i].e, &newest->e) && h->run[i].last >= newest->last)
            return true;
    return false;
}

bool log_history_agree(const struct log_history *a, const struct log_history *b)
{
    return is_prefix(a, b) || is_prefix(b, a);
}

uint32_t paxos_lower_bound(const uint64_t *list, uint32_t n, uint64_t slot)
{
    uint32_t lo = 0, hi = n;
    while (lo < hi) {
        uint32_t mid = (lo + hi) / 2;
        if (list[mid] < slot)
            lo = mid + 1;
        else
            hi = mid;
    }
    return lo;
}
