/* SPDX-License-Identifier: Apache-2.0 */
/* The acceptor of one group. It implements rules A1-A8 of docs/internals/protocol.md#acceptor.
 *
 * Invariants (see acceptor_check()):
 * - `promised` never decreases. A reply that depends on a record is sent only after that record
 *   is durable (effect.after).
 * - log.base.slot <= commit <= the last slot of the log. No CUT is at or below `commit`.
 * - `match` is valid only under `promised`, and only for the link that opened the stream.
 * - durable <= the last slot. No slot at or below `durable` or `commit` is LOST. ACCEPTED
 *   reports through = min(match, durable).
 * - While `needs_resync` is set, every reply reports it. The log may then be empty, and
 *   `log.base` may be the position that was taken over when the last resync began.
 * - At most one uncommitted membership is known, and its slot is above `commit`. The membership
 *   before it is committed (P9), even if this acceptor has not heard that.
 *
 * The driver (replica/) owns the entries, and the acceptor uses an entry only during the step
 * that receives it. The driver turns the persist effects (PROMISE, CUT, APPEND, REFILL) into WAL
 * records, in the order of the effects. When a batch and all earlier batches are durable, the
 * driver reports the batch's largest seq with ACCEPTOR_DURABLE. */
#ifndef QBD_CONSENSUS_ACCEPTOR_H
#define QBD_CONSENSUS_ACCEPTOR_H

#include "consensus/paxos.h"

/* The maximum number of runs of consecutive appends that are not durable yet. */
#define ACCEPTOR_PENDING_MAX 128u
#define ACCEPTOR_NO_LINK UINT32_MAX

/* The driver's allocator for the acceptor's tables, which grow with their contents. It works like
 * realloc(), but never fails. With 0 bytes, it frees the table and returns NULL. */
typedef void *acceptor_resize_fn(void *table, size_t bytes);

/* The appends and refills that are not durable yet. Each run has n consecutive slots from
 * first_slot and n consecutive seqs from first_seq. */
struct acceptor_pending {
    uint64_t first_slot, first_seq, n;
};

struct acceptor {
    /* The following state is durable. */
    uint64_t group;
    struct uuid identity;
    /* The group's size at creation. A membership may change it; see acceptor_size_blocks(). */
    uint64_t size_blocks;
    struct ballot promised;
    uint64_t max_lease_ns; /* the longest lease ever granted */
    /* Covers the slots from the log's base (at or below the checkpoint) to its last entry,
     * including LOST entries. */
    struct paxos_log log;
    uint32_t n_lost;
    uint64_t *lost; /* the slots whose value is damaged, in ascending order */
    union {
        struct {
            struct membership committed, uncommitted;
        };
        struct membership memberships[2]; /* the same two, in the order of a PROMISE */
    };
    bool has_uncommitted;
    bool membership_changed; /* set during the current step */
    /* The replica is incomplete. It still replies and receives the stream, but its replies count
     * towards no quorum (docs/internals/resync.md#5-counting). Only acceptor_set_needs_resync()
     * and ACCEPTOR_COMPLETE change this field. */
    bool needs_resync;
    bool retired; /* The replica was a voter, and the committed membership no longer includes it. */
    /* The following state is kept in memory only. */
    uint64_t commit;
    uint64_t durable; /* all slots <= durable are durable here and not LOST */
    uint64_t told;    /* slot of the last COMMIT effect: min(commit, durable) */
    uint64_t seq, durable_seq;
    /* The seq of the newest PROMISE record. Replies that depend on `promised` or `max_lease_ns`
     * wait for this record. */
    uint64_t promise_seq;
    bool match_valid;
    uint64_t match;  /* The log equals the log of the proposer of `promised` through this slot. */
    uint64_t acked;  /* the last `through` that was sent */
    uint32_t stream; /* the link of the open stream, or ACCEPTOR_NO_LINK */
    /* The link that was told that its ACCEPTs are refused. One NACK covers all its queued
     * ACCEPTs. */
    uint32_t refused_link;
    bool tell_complete; /* The resync is complete, and the proposer has not been told yet. */
    struct uuid holder; /* the proposer that has the lease; zero if there is none */
    uint64_t lease_until_ns;
    /* Like lease_until_ns, but the holder's beats without a lease prolong it too. A holder without
     * a quorum sends such beats (P8), and they must still prevent a recovery. */
    uint64_t in_use_until_ns;
    bool released; /* The promised ballot was released and gets no more leases. */
    char holder_name[NAME_MAX_BYTES];
    /* A8: until this time, only the proposer of `promised` gets a promise. It may still rely on a
     * lease from before the restart. */
    uint64_t restart_until_ns;
    struct uuid force_proposer;
    uint64_t force_until_ns;
    /* The group's free space and log room in the store. The driver keeps the value current, and
     * the acceptor copies it into replies. */
    struct credits credits;
    /* T1: a commit that this member has durably recorded while it was complete, or 0. The driver
     * keeps it current too, and an ACCEPTED reports each new value. */
    uint64_t recorded, reported;
    struct acceptor_pending *pending;
    uint32_t n_pending, cap_pending;
    acceptor_resize_fn *resize;
};

/* The state that was recovered from disk or made by CREATE. acceptor_init() copies the log, the
 * LOST slots and the memberships. */
struct acceptor_state {
    uint64_t group;
    struct uuid identity;
    uint64_t size_blocks;
    struct ballot promised;
    uint64_t max_lease_ns;
    const struct paxos_log *log;
    uint32_t n_lost;
    const uint64_t *lost;
    struct membership committed;
    const struct membership *uncommitted; /* or NULL */
    uint64_t commit;
    bool restarted; /* false for a group just created: no restart wait */
    bool needs_resync;
    /* Retirement that was recorded earlier. The acceptor itself detects a retirement that the
     * memberships show. */
    bool retired;
};

/* Sets the acceptor up, and allocates its tables with `resize`. It cannot fail. The caller keeps
 * `s`, and later calls acceptor_free(). */
void acceptor_init(struct acceptor *a, const struct acceptor_state *s, acceptor_resize_fn *resize,
                   uint64_t now_ns);
/* Frees the tables. It does nothing with a zeroed acceptor. */
void acceptor_free(struct acceptor *a);

enum acceptor_event_type {
    /* A consensus message arrived on `link`: QUERY, PREPARE, OPEN, ACCEPT, BEAT, RELEASE or
     * FORCE. */
    ACCEPTOR_MSG,
    /* An ACCEPT from `link` waits in the backlog and will be stepped later. Its commit number
     * counts now. */
    ACCEPTOR_BACKLOGGED,
    ACCEPTOR_DURABLE,   /* All persist effects with seq <= durable_seq are durable. */
    ACCEPTOR_LINK_DOWN, /* The link closed, which also ends its stream. */
    /* Catch-up (A7): `entries` are the slots from.slot + 1 to through.slot, all committed at a
     * peer. Without entries, the event only says that `through` is committed. The local entries of
     * its ballot are then committed too, up to that slot. */
    ACCEPTOR_CAUGHT_UP,
    /* Raises the log's base to `trim`, which is at most the slot of the last COMMIT effect. */
    ACCEPTOR_TRIM,
    /* A resync moves the log to a peer's committed position (A7). `to` is the source's applied
     * position, and `membership` was committed at that position. The store takes `to` as its own
     * position in the same iteration. The event is ignored unless needs_resync is set and `to` is
     * above the slot of the last COMMIT effect.
     *
     * If the log contains `to`, the entries above it stay, because this replica's vote may have
     * chosen them. Otherwise the log is emptied, with the effect CUT(to.slot + 1). Any stream is
     * dropped. The next COMMIT effect is for a slot above `to`. No later effect may become
     * durable before the new position is durable. */
    ACCEPTOR_RESYNC_START,
    /* An operator's last resort (docs/internals/resync.md#10-recovery). The local log, up to its
     * first LOST entry, becomes the group's log. entries[0] is an ENTRY_MEMBER with this voter,
     * in a coded group also with its partner, and with the new token and the new count of
     * recoveries. The acceptor sets its slot, e, size and the rest of its label. The new ballot
     * belongs to `proposer`. acceptor_may_recover() must have returned NULL. */
    ACCEPTOR_RECOVER,
    /* This replica becomes an incomplete voter of `membership`, which a recovery has committed at
     * another replica. That replica's log must contain the local commit position (E14). */
    ACCEPTOR_JOIN,
    /* The resync is durably complete. The replica counts from now on and tells the proposer. */
    ACCEPTOR_COMPLETE,
    ACCEPTOR_CREDITS, /* Repeats the last ACCEPTED, to tell the proposer the current credits. */
};

struct acceptor_event {
    enum acceptor_event_type type;
    uint64_t now_ns;
    uint32_t link;
    const struct msg *msg;
    uint64_t durable_seq;
    /* For CAUGHT_UP. `from` is the local commit position at the time of the request. */
    struct log_pos from, through;
    struct log_pos to;    /* for RESYNC_START */
    struct uuid proposer; /* for RECOVER */
    const struct membership *membership;
    struct entry *const *entries;
    uint32_t n_entries;
    uint64_t trim;
};

enum acceptor_effect_type {
    /* The driver must persist these effects in the order in which they are returned. */
    ACCEPTOR_PROMISE, /* Record `promised` and `max_lease_ns`. */
    ACCEPTOR_CUT,     /* Discard the slots >= `slot`. */
    ACCEPTOR_APPEND,  /* Append `entry` at entry->slot, the new last slot. */
    ACCEPTOR_REFILL,  /* Store `entry` as the value of a LOST slot. */
    /* The remaining effects write no record. */
    /* Send `msg` to `link` once all effects with seq <= `after` are durable, which is at once if
     * after <= durable_seq. Encode the message now, because it points into the acceptor. */
    ACCEPTOR_SEND,
    /* The slots <= `slot` are committed and locally durable. Apply them in order. */
    ACCEPTOR_COMMIT,
    /* The group has chosen `target`, which is not matched here. Catch up from the peers. */
    ACCEPTOR_BEHIND,
    ACCEPTOR_MEMBERSHIP, /* The committed or the uncommitted membership changed. */
};

struct acceptor_effect {
    enum acceptor_effect_type type;
    uint64_t seq;   /* for persist effects */
    uint64_t after; /* for SEND */
    uint32_t link;
    uint64_t slot;
    struct log_pos target;
    struct entry *entry;
    struct msg msg;
};

struct acceptor_effects {
    uint32_t n, cap; /* cap >= 16, and >= n_entries + 16 for CAUGHT_UP */
    struct acceptor_effect *effect;
};

/* Processes one event and replaces the contents of `effects` with the resulting effects. A step
 * cannot fail: a refused message produces a NACK or no reply. */
void acceptor_step(struct acceptor *a, const struct acceptor_event *ev,
                   struct acceptor_effects *effects);
/* Sets needs_resync when the replica has lost data that its peers still have, and clears it when
 * the resync is durable. Setting it drops the stream. The proposer may open another stream,
 * which helps the resync. Clearing it equals ACCEPTOR_COMPLETE, except that the proposer is told
 * in the next step. */
void acceptor_set_needs_resync(struct acceptor *a, bool on);
/* Returns true if this replica is a voter in the committed membership. A replica that is neither
 * a voter nor retired is a learner. */
bool acceptor_is_voter(const struct acceptor *a);
/* Returns the group's size in blocks, as far as this acceptor knows it to be committed. Use it
 * for display only, never to validate entries (S1 in docs/internals/resize.md). */
static inline uint64_t acceptor_size_blocks(const struct acceptor *a)
{
    return membership_size(&a->committed, a->size_blocks);
}
/* Returns NULL if no proposer uses this replica, or else a static text for the operator. */
const char *acceptor_describe_use(const struct acceptor *a, uint64_t now_ns);
/* Returns NULL if ACCEPTOR_RECOVER is allowed now. Otherwise returns a static text with the
 * reason. */
const char *acceptor_may_recover(const struct acceptor *a, uint64_t now_ns);
/* Returns the position of the local commit slot. Catch-up starts there (`from` of CAUGHT_UP). */
struct log_pos acceptor_commit_pos(const struct acceptor *a);
/* Returns true if the log contains `e` and its value is not LOST. e->slot must be at most one
 * above the last slot. */
bool acceptor_holds(const struct acceptor *a, const struct entry *e);
/* Returns false while the `pending` table is nearly full. The driver must then delay ACCEPTs
 * until the next ACCEPTOR_DURABLE. */
bool acceptor_has_room(const struct acceptor *a);

enum acceptor_read_decision {
    ACCEPTOR_READ_OK, /* Serve the read when applied >= watermark. That needs no further message. */
    ACCEPTOR_READ_BEHIND, /* The watermark is neither committed nor matched under this ballot. */
    /* The ballot is below `promised`, or needs_resync is set. The effects contain the NACK. */
    ACCEPTOR_READ_NACK,
};
/* Decides whether a read may be served: its ballot must not be outdated, and this log must have the
 * chosen entries through its watermark (P8). The read's watermark also announces a commit (A6), so
 * `effects` may contain a COMMIT. */
enum acceptor_read_decision acceptor_read(struct acceptor *a, uint64_t now_ns, uint32_t link,
                                          const struct msg *read, struct acceptor_effects *effects);

/* Checks all invariants and aborts with a message on a violation. Debug builds call it after
 * every step. */
void acceptor_check(const struct acceptor *a);

#endif
