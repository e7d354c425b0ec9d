/* SPDX-License-Identifier: Apache-2.0 */
/* Declarations that the proposer's files share: proposer.c (events, beats, leases),
 * proposer_attach.c and proposer_choose.c (phase 1), proposer_stream.c, proposer_defer.c,
 * proposer_pace.c and proposer_witness.c (phase 2), and proposer_quorum.c. In a mask of replicas,
 * bit i stands for link i. */
#ifndef QBD_CONSENSUS_PROPOSER_INTERNAL_H
#define QBD_CONSENSUS_PROPOSER_INTERNAL_H

#include "consensus/proposer.h"

/* The context of one step. */
struct step {
    struct proposer *p;
    struct proposer_sink *sink;
    uint64_t now_ns, random;
    bool is_tick, start_must_wait;
};

#define PROPOSER_FETCH_MAX 32u /* the most values that are requested at a time */
/* The retry interval for a replica that is behind and shows no progress. */
#define PROPOSER_REOPEN_NS (1000 * NS_PER_MS)
/* The delay before reopening a stream whose first entry the replica refused. */
#define PROPOSER_REFUSED_NS (50 * NS_PER_MS)
#define PROPOSER_ENTRY_BYTES 512u /* the accounted size of an entry beyond its payload */

static inline struct proposer_slot *proposer_slot_of(const struct proposer *p, uint64_t slot)
{
    return &p->params.ring[slot & (p->params.ring_slots - 1)];
}

static inline bool proposer_linked(const struct proposer *p, uint32_t i)
{
    return p->replica[i].stream != STREAM_DOWN;
}

static inline bool proposer_is_witness(const struct proposer *p, uint32_t i)
{
    return member_is_witness(&p->params.identity[i]);
}

/* ---- proposer.c ---- */
/* Records the needs_resync flag of a reply. When a replica reports that it needs a resync, its
 * earlier acknowledgements stop counting. It counts again only with an ACCEPTED that clears the
 * flag, for the slots which that reply acknowledges. */
void proposer_note_incomplete(struct proposer_replica *r, uint32_t needs_resync);
void proposer_set_state(struct step *x, enum proposer_state state);
void proposer_emit_entry(struct step *x, enum proposer_effect_type type, uint64_t slot,
                         struct entry *entry);
/* Returns a message for replica i. Fill it in and pass it to proposer_send(). */
struct proposer_effect proposer_message(const struct proposer *p, uint32_t i, enum msg_type type);
static inline void proposer_send(struct step *x, const struct proposer_effect *e)
{
    x->sink->fn(x->sink, e);
}
/* Drops the link. Its messages are ignored until LINK_UP. */
void proposer_disconnect(struct step *x, uint32_t i, const char *why);
void proposer_beat(struct step *x);
/* Emits WANT_LINK for each voter of `m` that has no link. */
void proposer_want_links(struct step *x, const struct membership *m);
/* Records a lease that was granted for a request sent at t_ns (P8). */
void proposer_count_lease(struct step *x, struct proposer_replica *r, uint64_t t_ns,
                          uint64_t lease_ns);

/* ---- proposer_quorum.c ---- */
void proposer_set_membership(struct proposer *p, bool uncommitted, const struct membership *m);
/* Recomputes voter_link after a link's identity was changed or removed. */
void proposer_links_changed(struct proposer *p);
bool proposer_is_voter(const struct proposer *p, uint32_t i);
/* Returns NULL if the member has no link. */
const struct proposer_replica *proposer_find_replica(const struct proposer *p,
                                                     const struct uuid *identity);
/* Returns true if replica i should receive entries. A retired replica should not, unless it is
 * wanted as a learner. */
bool proposer_wants_stream(const struct proposer *p, uint32_t i);
/* Returns true if `mask` contains a majority of the initial replicas. */
bool proposer_is_initial_majority(const struct proposer *p, uint32_t mask);
/* Returns true if `mask` contains a majority of the membership, or of both memberships while one
 * is uncommitted. While no membership is known, the initial replicas are used. */
bool proposer_is_quorum(const struct proposer *p, uint32_t mask);
/* Returns the highest v such that a quorum has value[i] >= v. */
uint64_t proposer_quorum_value(const struct proposer *p, const uint64_t *value);
/* Returns true if an entry may be chosen, and so must not be given up (P3). That is the case if the
 * replicas in `holds`, together with the voters that are not in `heard`, are a majority of a known
 * membership. */
bool proposer_may_be_chosen(const struct proposer *p, uint32_t holds, uint32_t heard);

/* ---- proposer_attach.c ---- */
void proposer_query(struct step *x);
void proposer_query_replica(struct step *x, uint32_t i);
void proposer_on_query_ack(struct step *x, uint32_t i, const struct msg *m);
/* Prepares if a majority has reported that the group is free. With `late`, it no longer waits for
 * the missing answers. */
void proposer_check_query(struct step *x, bool late);
/* Remembers the other proposer whose lease a QUERY_ACK or a NACK reports. */
void proposer_note_holder(struct step *x, const struct msg *m);
void proposer_prepare_replica(struct step *x, uint32_t i);
void proposer_on_refused(struct step *x, uint32_t i, const struct msg *m);
/* Abandons the ballot, releases its leases and retries at retry_at_ns. The proposer's own
 * pending writes are kept (P7). */
void proposer_abandon(struct step *x, uint64_t retry_at_ns);
/* Counts a failed attempt, and returns a random delay in nanoseconds that grows with the count. */
uint64_t proposer_backoff(struct step *x);
/* Gives the current attempt its full time limit again. P1: the limit grows with the slowest
 * promise, so that a quorum with a slow disk can finish. */
void proposer_renew_deadline(struct step *x);
/* Decides about the pending writes of an earlier ballot, once the new session start is chosen.
 * Those that the new log lacks return to the driver as UNPLACED (P7). */
void proposer_settle_own(struct step *x);
/* Gives up the leases of the current ballot. */
void proposer_release(struct step *x);
/* Empties the ring, and emits FORGET for each entry, including the proposer's own writes. */
void proposer_drop_all(struct step *x);
/* Drops the slot's value. The reference stays if the value is also the slot's `own` entry. */
void proposer_forget_entry(struct step *x, uint64_t slot);

/* ---- proposer_choose.c ---- */
void proposer_on_promise(struct step *x, uint32_t i, const struct msg *m);
void proposer_set_unchecked(struct step *x, uint32_t links);
void proposer_on_value(struct step *x, uint32_t i, const struct msg *m);
/* Requests missing values, and starts the session when none is missing. It truncates the log at a
 * value that no replica can supply, if that entry cannot have been chosen (P3). */
void proposer_recover(struct step *x);
/* Requests the values that replica i was asked for from other replicas. With link_up, replica i
 * may be asked again. */
void proposer_forget_asked(struct step *x, uint32_t i, bool link_up);

/* ---- proposer_stream.c ---- */
void proposer_start_streams(struct step *x);
void proposer_open(struct step *x, uint32_t i);
/* Reopens a refused stream. It does so at once, unless the last OPEN was at the same slot and
 * brought no progress. */
void proposer_reopen(struct step *x, uint32_t i);
void proposer_retry_streams(struct step *x);
/* Returns true if the first entry that is not chosen has found no space for timeout_ns. */
bool proposer_is_blocked(struct step *x);
void proposer_on_opened(struct step *x, uint32_t i, const struct msg *m);
void proposer_on_mismatch(struct step *x, uint32_t i, const struct msg *m);
void proposer_on_accepted(struct step *x, uint32_t i, const struct msg *m);
void proposer_on_progress(struct step *x, uint32_t i);
void proposer_send_accept(struct step *x, uint32_t i, struct entry *entry);
/* Adds the slot's entry to the running totals. */
void proposer_account(struct proposer *p, uint64_t slot);
/* Copies the log description of a PROMISE or MISMATCH. Returns false if it is not a valid log. */
bool proposer_copy_log(struct proposer_replica *r, const struct log_pos *base, uint32_t n_runs,
                       const struct run *runs, uint32_t n_lost, const uint64_t *lost,
                       const struct log_pos *commit);

/* ---- proposer_defer.c ---- */
/* Sends the newest entry to the replicas that count, and defers it for the others. */
void proposer_send_newest(struct step *x);
/* Sends replica i the entries that are due and that it has not been sent, as far as its
 * window and the driver allow. */
void proposer_send_rest(struct step *x, uint32_t i);
/* Adjusts the oldest deferred slot after `floor` has risen. */
void proposer_forget_deferred(struct proposer *p);
/* Sends all deferred entries now. */
void proposer_send_deferred(struct step *x);

/* ---- proposer_pace.c ---- */
/* Follows the progress of the members that are behind. Call it after each step. */
void proposer_update_pace(struct step *x);
/* Returns true if a write must wait. proposer_due_ns() then covers the end of the wait. */
bool proposer_pace_delays(struct proposer *p, uint64_t now_ns);
/* Counts a write that has got a slot. */
void proposer_pace_charge(struct proposer *p, uint64_t now_ns, uint64_t bytes);

/* ---- proposer_witness.c ---- */

/* Raises the stable slot, and sends the witnesses the entries that are due. Call it after each
 * change. */
void proposer_serve_witness(struct step *x);
/* Returns true for a complete data voter beside a witness, if it answers and has a stream. */
bool proposer_is_current_copy(const struct proposer *p, uint32_t i, uint64_t now_ns);
/* These functions return true if writes have waited long enough for the credit of such a copy. */
bool proposer_copy_lags(const struct proposer *p, uint32_t i, uint64_t now_ns);
bool proposer_growth_is_overdue(const struct proposer *p, uint64_t now_ns);
/* Returns when proposer_serve_witness() must run again, or UINT64_MAX. */
uint64_t proposer_witness_due_ns(const struct proposer *p);
/* Returns the stable slot that a beat announces to this replica. */
uint64_t proposer_stable_of(const struct proposer *p, uint32_t i);
/* Returns true if the group is coded, and a voter will not record new writes soon. */
bool proposer_keeps_fragments(const struct proposer *p, uint64_t now_ns);
/* T8: returns false if a witness of `m` may have freed blocks that a data voter of `m` needs. */
bool proposer_witness_covers(const struct proposer *p, const struct membership *m);

#endif
