/* SPDX-License-Identifier: Apache-2.0 */
/* Types and functions that the acceptor and the proposer share, mainly for logs described as
 * runs.
 *
 * The consensus core is pure: a step takes one event and returns ordered effects as data. It
 * reads no clock (the event carries the time), does no I/O and allocates nothing. The caller
 * provides all memory. The code cites the rule numbers of
 * docs/internals/protocol.md. */
#ifndef QBD_CONSENSUS_PAXOS_H
#define QBD_CONSENSUS_PAXOS_H

#include "base/proto/msg.h"

/* Limits on the durations that a proposer may request. A mistake in a setting must not
 * lock a group for a year. */
#define PAXOS_LEASE_MAX_NS (600 * NS_PER_S)
#define PAXOS_FORCE_MAX_NS (3600 * NS_PER_S)

/* A log described by its runs of equal ballot. It covers the slots from base.slot + 1 to the
 * last slot, without gaps. A zeroed struct is an empty log that cannot grow. */
struct paxos_log {
    struct log_pos base;
    uint32_t n, cap; /* n <= cap <= RUNS_MAX */
    struct run *run; /* The log's owner provides this array of `cap` elements. */
};

/* Makes `to` equal to `from`. It keeps its own array, which must be large enough. */
void paxos_log_copy(struct paxos_log *to, const struct paxos_log *from);
/* Returns the position of the last entry, or the base of an empty log. */
struct log_pos paxos_log_last(const struct paxos_log *l);
/* Stores the ballot of the entry (or base) at `slot` in *ret. Returns false if the slot is below
 * the base or above the last slot. */
bool paxos_log_at(const struct paxos_log *l, uint64_t slot, struct ballot *ret);
/* Returns true if the entry (or base) at pos->slot has the ballot pos->e. */
bool paxos_log_holds(const struct paxos_log *l, const struct log_pos *pos);
/* Compares by ballot, then by slot, and returns a negative, zero or positive value. See "Order
 * of logs" in docs/internals/protocol.md#state. */
int log_pos_compare(const struct log_pos *a, const struct log_pos *b);
/* Finds the highest slot at which both logs have an entry (or base) with the same ballot.
 * Returns false if there is no such slot at or above both bases. */
bool paxos_log_match(const struct paxos_log *a, const struct paxos_log *b, struct log_pos *ret);

/* Validates a peer's description of its log. The runs must number at most RUNS_MAX, start
 * directly after the base and have no gaps. Their ballots must never decrease. */
bool paxos_runs_valid(const struct log_pos *base, uint32_t n, const struct run *runs);
/* Returns true if the slots ascend, lie in (base, last] and number at most LOST_MAX. */
bool paxos_lost_valid(uint32_t n, const uint64_t *lost, uint64_t base, uint64_t last);

/* Appends `slot`, which must be the last slot + 1. Returns false if it needs a new run and the
 * run table is full. */
bool paxos_log_append(struct paxos_log *l, uint64_t slot, const struct ballot *e);
/* Discards the slots >= `slot`, which must be above the base. */
void paxos_log_cut(struct paxos_log *l, uint64_t slot);
/* Raises the base to `slot` (base <= slot <= last). */
void paxos_log_trim(struct paxos_log *l, uint64_t slot);
/* Checks the gaps, order and bounds of a log, for the invariant checks. */
bool paxos_log_valid(const struct paxos_log *l);

/* Notes that `pos` is committed. Positions are added in the order of the log; a position at or
 * below the newest one is ignored. When the history is full, its oldest run is dropped, but
 * the run of a recovery and the one before it stay. */
void log_history_add(struct log_history *h, const struct log_pos *pos);
/* Compares committed positions with a committed history (protocol.md D1). Returns a slot at which
 * the two logs are proven to hold different entries, or 0 if there is no proof. The logs may also
 * differ below that slot. */
uint64_t log_history_conflict_at(const struct log_history *h, const struct log_pos *pos);
uint64_t log_history_conflict(const struct log_history *a, const struct log_history *b);
/* True if one log is proven to be a prefix of the other. Histories that do not overlap may neither
 * agree nor conflict. */
bool log_history_agree(const struct log_history *a, const struct log_history *b);

/* Returns the index of the first element >= `slot` in an ascending list, or n if there is none. */
uint32_t paxos_lower_bound(const uint64_t *list, uint32_t n, uint64_t slot);

#endif
