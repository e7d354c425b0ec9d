/* SPDX-License-Identifier: Apache-2.0 */
/* The distinguished proposer of one group. It implements rules P1-P11 of
 * docs/internals/protocol.md#proposer.
 *
 * The states are IDLE -> QUERYING -> PREPARING -> RECOVERING (fetches the values of the
 * uncommitted tail) -> STARTING (has proposed its session start) -> SERVING. The proposer is
 * WAITING between attempts, when another proposer has the lease or has won a contest. FENCED is
 * final: another session has started, and a repeated write could overwrite its data (P7).
 *
 * Invariants (see proposer_check()):
 * - The proposer selects one log for each ballot. It sends nothing that depends on the selection
 *   before STARTING, and the selection is fixed from then on. It never uses a counter twice.
 * - chosen < next. From STARTING on, the ring has the entry and the ballot e of every slot in
 *   (floor, next). In SERVING, floor <= chosen.
 * - A replica that needs a resync counts towards no quorum, lease, credit or majority.
 * - In SERVING, chosen >= the session start. No slot is announced as committed unless it is chosen.
 * - At most ring_slots / 2 slots are not chosen yet. Chosen entries are kept for replicas that
 *   have not acknowledged them, up to retain_bytes in total.
 *
 * The order of the effects in a step is part of the contract. UNPLACED entries come before the
 * CHOSEN that covers their old slots, and CHOSEN comes before STATE. UNPLACED is reported only
 * in SERVING. The entry can then never be chosen at its old slot, so the driver may submit it
 * again. A FORGET for every remaining entry precedes FENCED. */
#ifndef QBD_CONSENSUS_PROPOSER_H
#define QBD_CONSENSUS_PROPOSER_H

#include "consensus/paxos.h"

/* The default limit on the bytes of entries that have a slot and are not chosen yet. */
#define PROPOSER_INFLIGHT_BYTES (16u << 20)
/* The limit on the charge of the unacknowledged entries when a write with ENTRY_FROM_RESERVE gets a
 * slot. A replica whose reserve is in use holds such writes back until its next checkpoint, and all
 * later entries wait behind them. */
#define PROPOSER_RESERVE_BLOCKS (4 * CHARGE_MAX_BLOCKS)
#define PROPOSER_REPLICAS_MAX (2 * MEMBERS_MAX)

enum proposer_state {
    PROPOSER_IDLE,
    PROPOSER_QUERYING,
    PROPOSER_PREPARING,
    PROPOSER_RECOVERING,
    PROPOSER_STARTING,
    PROPOSER_SERVING,
    PROPOSER_WAITING,
    PROPOSER_FENCED,
};

enum proposer_stream {
    STREAM_DOWN, /* The link is down. */
    /* The link is up without a stream: no log is selected yet, or the replica was told to catch
     * up. */
    STREAM_IDLE,
    STREAM_OPENING, /* OPEN was sent. */
    STREAM_OPEN,    /* OPENED was received, and entries are being sent. */
    /* The replica's log does not reach the ring, so it catches up from its peers. The stream is
     * reopened when it makes progress. */
    STREAM_BEHIND,
};

/* How a member that is behind gains on the writes (proposer_pace.c). */
struct member_pace {
    bool is_returning; /* It was without a stream, and has not caught up since. */
    uint64_t slot;     /* The highest position that it has reported meanwhile. */
    struct {
        uint64_t began_ns; /* 0 if no round is running. */
        uint64_t slot, bytes_total;
    } round;
    uint64_t bytes_per_s; /* The rate of writes that lets it gain, or 0 if it sets no pace. */
    uint64_t paced_since_ns, rests_until_ns;
    uint64_t hopeful_ns; /* Since then, it has gained nothing at the slowest pace. */
};

/* The limit that such members put on the group's writes. */
struct write_pace {
    uint64_t bytes_per_s; /* 0 means no limit. */
    uint64_t least_bytes_per_s;
    uint64_t next_write_ns;
    bool is_awaited; /* A write waits for next_write_ns. */
};

struct proposer_replica {
    struct uuid identity;
    enum proposer_stream stream;
    bool has_promised; /* under the current ballot */
    bool answered_query, said_free;
    bool said_unknown; /* It answered the query by saying that it has no such member. */
    bool refused;      /* It sent a NACK because another proposer has its lease. */
    uint64_t next;     /* the next slot to send */
    /* The highest `through` of an ACCEPTED under the current ballot, since the replica last
     * reported that it needs a resync. */
    uint64_t acked;
    /* The replica is known to have the slots through this slot and no longer needs them from the
     * ring. */
    uint64_t received;
    uint64_t recorded; /* see struct acceptor */
    /* The last slot that was sent with its contents, and a slot through which the unacknowledged
     * entries are all empty. */
    uint64_t last_full, empty_through;
    /* Counted from the send time of the request that obtained the lease, minus the drift
     * allowance. */
    uint64_t lease_until_ns;
    uint64_t answered_beat_ns; /* The send time of the last beat that it has answered. */
    bool waits_for_window;     /* An entry is due, and credits_window_bytes() keeps it back. */
    bool has_credits;
    struct credits credits;
    struct log_pos opened; /* the position m of the last OPEN */
    uint64_t commit;       /* its commit slot, as last reported */
    /* Its commit slot, as last reported in a BEAT_ACK. That reply covers a change of voters only
     * when the change would survive a power cut at the replica. */
    uint64_t beat_commit;
    uint64_t behind_commit; /* its commit slot when the stream became BEHIND */
    uint64_t reopen_at_ns;  /* the earliest time to reopen the stream */
    struct member_pace pace;
    uint64_t applied;
    /* `credits` reflect the entries through this slot. A replica computes the credits of a BEAT_ACK
     * before it applies what the BEAT announces, so this is `applied` of the previous BEAT_ACK. */
    uint64_t credits_applied;
    uint64_t size_blocks;
    /* It was in the initial params.identity. These replicas form the majority while no
     * membership is known. */
    bool initial;
    bool learner; /* It receives all entries even if it is not a voter (PROPOSER_ADD_LINK). */
    bool retired; /* It reports that it is no longer a voter. */
    /* It is incomplete. It receives all entries, but its replies do not count
     * (docs/internals/resync.md#5-counting). */
    bool needs_resync;
    /* The replica's log, as its PROMISE or MISMATCH described it. */
    bool has_log;
    struct log_pos promise_commit;
    uint32_t n_memberships;
    struct membership memberships[2];
    uint32_t n_lost;
    struct paxos_log log;
    /* `runs` and `lost` must come last. They take 72 KiB, and only the first log.n runs and n_lost
     * slots are valid. */
    struct run runs[RUNS_MAX];
    uint64_t lost[LOST_MAX];
};

struct proposer_slot {
    /* The slot's value in the log of the current ballot. NULL until it is fetched (RECOVERING). */
    struct entry *entry;
    struct ballot e;
    /* P7: this proposer's own write that was at this slot when the ballot was lost. It stays
     * here while a new log is selected. If that log contains it, `entry` points to it too. */
    struct entry *own;
    bool own_found;
    uint64_t bytes_end, charge_end; /* running totals through this slot */
    uint32_t tried;                 /* a mask of the replicas that could not supply the value */
    uint8_t asked; /* the replica that is asked for the value, or PROPOSER_NO_LINK */
};
#define PROPOSER_NO_LINK 0xffu

struct proposer_params {
    uint64_t group;
    struct uuid id; /* 128 random bits, drawn when the process starts */
    char name[NAME_MAX_BYTES];
    uint64_t lease_ns;   /* 0 turns leases off */
    uint64_t beat_ns;    /* must be below lease_ns / 3 */
    uint64_t timeout_ns; /* the shortest time limit of an attach attempt */
    uint64_t retain_bytes;
    /* 0 means PROPOSER_INFLIGHT_BYTES. Use less if the replicas have smaller WALs than a daemon
     * has. */
    uint64_t inflight_bytes;
    uint32_t n_replicas; /* the initial number of links; link i leads to identity[i] */
    struct uuid identity[PROPOSER_REPLICAS_MAX]; /* zero marks an unused link number */
    /* An array of ring_slots elements that the caller owns. ring_slots is a power of two, at
     * least 16. */
    struct proposer_slot *ring;
    uint32_t ring_slots;
    /* The ring and the proposer need no clearing, so their unused pages take no memory. */
    bool memory_is_zero;
};

/* The entries that are held back from a witness (proposer_witness.c). */
struct witness_stream {
    uint64_t released; /* The entries through this slot may be sent. */
    bool is_holding;   /* There are later entries, since held_since_ns. */
    uint64_t held_since_ns;
    uint64_t announced; /* The commit of the last beat. */
    /* A slot that only some data voters have acknowledged since lag_since_ns, or 0. */
    uint64_t lag_slot, lag_since_ns;
    bool is_late;                 /* The witness stands in for a data voter that lags. */
    uint64_t catches_up_until_ns; /* Until then, a copy that is behind may have enough space. */
    uint64_t least_acked, advanced_ns; /* The slowest data voter's last acknowledgement. */
    bool paces;                        /* In a coded group: writes wait for that voter. */
    uint64_t growing_since_ns; /* Since when a copy without credit has expected space, or 0. */
};

struct proposer {
    struct proposer_params params;
    enum proposer_state state;
    struct ballot ballot;
    uint64_t max_counter; /* the highest counter seen in any ballot */
    uint32_t n_initial;   /* the number of initial links, including those removed since */
    struct membership committed, uncommitted;
    bool has_membership, has_uncommitted;
    /* The link number of each voter of `committed` and `uncommitted`, or PROPOSER_NO_LINK. */
    uint8_t voter_link[2][MEMBERS_MAX];
    /* The runs of the selected log above `floor`, including this proposer's own entries. Its
     * base is the position of `floor`. */
    struct paxos_log log;
    struct run runs[RUNS_MAX];       /* the array of `log` */
    struct log_pos recovered_commit; /* the highest commit known in phase 1 (W in P2) */
    /* The slot of the session start under the current ballot, or 0 if there is none yet. */
    uint64_t session_slot;
    /* In STARTING: the session start is not sent until a quorum has all entries below it. */
    bool start_waits;
    /* The start slot of this process's last session that served (P7), or 0. */
    uint64_t last_session_slot;
    uint64_t floor, chosen, next; /* slots (floor, next) are in the ring */
    uint64_t refreshed;           /* `chosen` when proposer_refresh_credits() last sent beats */
    uint64_t blocked_slot;        /* It finds no space since attempt_deadline_ns was set, or 0. */
    uint64_t retained_bytes;
    uint64_t bytes_total, charge_total; /* running totals through next - 1 */
    uint64_t floor_bytes, floor_charge; /* running totals through floor */
    /* The slots in [own_first, own_end) may have an `own` entry. The range may be empty. */
    uint64_t own_first, own_end;
    /* The number of values that are still missing, and the slot below which no value remains to
     * be requested. */
    uint64_t n_missing, fetch_scan;
    uint32_t n_fetching;
    /* The oldest deferred slot that an open stream still needs (proposer_defer.c), or 0, and the
     * time since which it waits. */
    uint64_t waiting_slot, waiting_ns;
    uint64_t stable; /* T1: all data voters have durably recorded this commit. */
    /* In a coded group, by position: the voters at the other positions have recorded this commit.
     */
    uint64_t stable_at[POSITION_PARITY + 1];
    struct witness_stream witness;
    struct write_pace pace;
    uint64_t size_blocks; /* the group's size at creation */
    uint64_t attempt_deadline_ns, retry_at_ns, next_beat_ns;
    uint64_t slowest_promise_ns; /* the longest wait for a promise since it last served */
    uint32_t unchecked;          /* see PROPOSER_UNCHECKED */
    uint32_t attempts;
    bool want_attach, want_session_entry;
    bool waits_to_prepare;       /* In QUERYING: the group is free, and start_must_wait was set. */
    bool want_links;             /* A membership names a voter that has no link. */
    struct entry *session_entry; /* supplied by the driver and not used yet */
    /* The proposer that has the lease, if that is the reason for WAITING. */
    struct uuid holder;
    char holder_name[NAME_MAX_BYTES];
    uint64_t holder_until_ns;
    /* Must come last. It takes about a megabyte, and little of it is used. */
    struct proposer_replica replica[PROPOSER_REPLICAS_MAX];
};

/* Sets the proposer up as IDLE, and copies `params`. It allocates nothing, and params->ring must
 * outlive it. */
void proposer_init(struct proposer *p, const struct proposer_params *params);

enum proposer_event_type {
    PROPOSER_ATTACH, /* Starts attaching to the group, and retries after failures. */
    /* Releases the leases and stops. The driver must no longer need any entry that is in flight. */
    PROPOSER_DETACH,
    PROPOSER_TICK, /* The driver must send this at least every beat_ns / 2. */
    PROPOSER_LINK_UP,
    PROPOSER_LINK_DOWN,
    PROPOSER_MSG,
    /* Answers WANT_SESSION_ENTRY with an ENTRY_SESSION entry. The proposer takes over the
     * reference. */
    PROPOSER_SESSION_ENTRY,
    /* Assigns the unused number `link` (below PROPOSER_REPLICAS_MAX) to `identity`. The new link
     * is down. If the identity already has this link, only `learner` changes. */
    PROPOSER_ADD_LINK,
    /* Frees the link number. A voter whose link is removed counts as unreachable. */
    PROPOSER_REMOVE_LINK,
    PROPOSER_BEAT, /* In SERVING: sends an additional beat now. */
    /* In QUERYING or WAITING: queries the replicas again now. In SERVING: opens the streams that
       learners have refused. */
    PROPOSER_RETRY,
    /* The promises of `links` do not count until the next such event, because their disks may have
     * gone back in time (docs/internals/stamps.md). */
    PROPOSER_UNCHECKED,
    /* `msg` is a BEAT_ACK that may have passed other replies of `link`. Only its lease counts. */
    PROPOSER_LEASE,
};

struct proposer_event {
    enum proposer_event_type type;
    uint64_t now_ns;
    uint64_t random; /* for jitter */
    uint32_t link;
    const struct msg *msg;
    struct entry *entry;
    struct uuid identity; /* for ADD_LINK */
    bool learner;
    uint32_t links; /* for UNCHECKED: a mask */
    /* The driver has too many sessions that are starting, so this step sends no first PREPARE. */
    bool start_must_wait;
    /* For TICK: an attempt gets this much more time, because its messages wait behind blocks. */
    uint64_t delay_ns;
};

enum proposer_effect_type {
    PROPOSER_SEND, /* Send `msg` to `link`. Encode the message now. */
    /* Reset the link, because the replica is too far behind or has violated the protocol. The
       driver then reports LINK_DOWN. */
    PROPOSER_DISCONNECT,
    PROPOSER_CHOSEN, /* All slots <= `slot` are chosen. */
    PROPOSER_STATE,  /* proposer.state has changed. */
    PROPOSER_RETAIN, /* The proposer keeps the entry of a VALUE message. Take a reference. */
    PROPOSER_FORGET, /* The proposer no longer needs `entry`. Drop its reference. */
    /* P7: an entry of this proposer is not in the log of the new ballot. Its reference returns
     * to the driver, which may submit such entries again after this step, in the order of the
     * effects. */
    PROPOSER_UNPLACED,
    PROPOSER_WANT_SESSION_ENTRY,
    /* The voter `identity` has no link. Send ADD_LINK if its address is known. Each attempt
     * repeats this effect. */
    PROPOSER_WANT_LINK,
};

struct proposer_effect {
    enum proposer_effect_type type;
    uint32_t link;
    bool is_periodic; /* for SEND: the driver may skip the message, because another one follows */
    const char *why;  /* for DISCONNECT: a static sentence for the operator */
    uint64_t slot;
    struct entry *entry;
    struct uuid identity;
    struct msg msg;
};

/* Receives the effects. They are not stored in an array, because opening a stream may send
 * thousands of entries. */
struct proposer_sink {
    /* must not step the proposer */
    void (*fn)(struct proposer_sink *sink, const struct proposer_effect *e);
    /* Asked before each ACCEPT, unless it is NULL. After false, the entry stays in the ring, and
     * the driver calls proposer_resume() when the link has room. */
    bool (*may_send)(struct proposer_sink *sink, uint32_t link, const struct entry *entry);
};

void proposer_step(struct proposer *p, const struct proposer_event *ev, struct proposer_sink *sink);
/* Sends the link's waiting entries, as far as may_send and the replica's window allow. */
void proposer_resume(struct proposer *p, uint32_t link, struct proposer_sink *sink);

/* The ways to pay for a write (P10). A witness needs ordinary credit for every write (T9). */
enum proposer_credit {
    CREDIT_ORDINARY,     /* credits.blocks; for writes without flags */
    CREDIT_RESERVE,      /* PROPOSER_RESERVE_BLOCKS; for writes with ENTRY_FROM_RESERVE */
    CREDIT_EMERGENCY,    /* also emergency_blocks; the driver checks it before it sets that flag */
    CREDIT_ZEROING,      /* the same, also at a witness; for a TRIM or ZERO that takes map pages */
    CREDIT_WITNESS_ONLY, /* the same, if it takes space only at a witness */
};

/* P10: returns 0 if a quorum has room for an entry with this charge now. Returns -EAGAIN if room
 * is expected or no quorum is connected, and otherwise -ENOSPC. A charge of 0 never gives -ENOSPC.
 * Beside a witness, each copy that is up to date needs room too (T9). The state must be SERVING. */
MUST_USE int proposer_check_credit(const struct proposer *p, uint64_t now_ns,
                                   enum proposer_credit kind, uint32_t charge);

/* Returns true if both copies keep up, so that the witness gets only empty entries (T2). */
bool proposer_witness_is_idle(const struct proposer *p);
/* Returns true if both copies beside a witness answer and have room, but one of them still catches
 * up. A full witness then delays writes only until that ends. Unless the write `needs_space`,
 * the copy that is up to date may be full. So may the other one, for a short time after queued_ns.
 */
bool proposer_awaits_copy(const struct proposer *p, uint64_t now_ns, uint64_t queued_ns,
                          bool needs_space);
/* Returns true if each copy that is up to date beside a witness has answered a BEAT sent after
 * after_ns. A write needs the credit of all these copies (T9). */
bool proposer_copies_have_answered(const struct proposer *p, uint64_t now_ns, uint64_t after_ns);

/* Returns true if a quorum has reported its credits after it applied `slot`. Until then, the
 * credits lack the blocks that a TRIM frees, and count an overwrite as if it took new blocks.
 * Otherwise it asks for newer credits; call it again after the next message. The state must be
 * SERVING. */
bool proposer_refresh_credits(struct proposer *p, uint64_t now_ns, uint64_t slot,
                              struct proposer_sink *sink);

/* Assigns the next slot to `entry` and sends ACCEPTs. On success, returns 0, takes over the
 * reference and sets entry->slot and entry->e. On failure, the entry is unchanged and the caller
 * keeps the reference. The errors are:
 * - -EAGAIN: the ring or the credits are used up. Retry after CHOSEN or a tick.
 * - -ENOSPC: see proposer_check_credit().
 * - -ENOTCONN: the state is not SERVING.
 * - -ESTALE: the proposer is fenced.
 * - -EINVAL: the entry is a session start, an impossible membership, or a range beyond
 *   proposer_size_blocks().
 * - For a membership, any error of proposer_may_change(). */
MUST_USE int proposer_submit(struct proposer *p, uint64_t now_ns, struct entry *entry,
                             struct proposer_sink *sink);

/* Returns the accounted bytes of the ring's entries from `slot` on, for 0 < slot <= next. */
uint64_t proposer_bytes_from(const struct proposer *p, uint64_t slot);

/* Changes params.retain_bytes, and forgets the chosen entries that exceed it. */
void proposer_set_retention(struct proposer *p, uint64_t now_ns, uint64_t bytes,
                            struct proposer_sink *sink);

/* Returns the size in blocks that entries must stay within. It is the committed size, or the
 * size in an uncommitted membership if that is smaller (docs/internals/resize.md). It
 * is valid once the state is SERVING. */
uint64_t proposer_size_blocks(const struct proposer *p);

/* Returns the time of an additional PROPOSER_TICK that deferred entries or paced writes need,
 * or 0 if there are none. */
uint64_t proposer_due_ns(const struct proposer *p);

/* Returns true if the group has a stable slot, and a beat will probably raise it. */
bool proposer_expects_stable(const struct proposer *p);

/* P9: returns 0 if a membership with these voters can be proposed now. Otherwise sets *why to a
 * static sentence for the operator and returns an error.
 *
 * -EAGAIN means that a retry will probably succeed soon. Either the pipeline must drain, so
 * submit nothing meanwhile, or a voter is about to have all entries. The other errors last until
 * something changes:
 * - -ENOTCONN: the state is not SERVING (-ESTALE if it is FENCED).
 * - -EBUSY: another membership is not committed yet.
 * - -ENOLINK: the stream of a new voter is not open.
 * - -ENODATA: a new voter is not complete.
 * - -EINVAL: the membership is impossible. */
MUST_USE int proposer_may_change(const struct proposer *p, const struct membership *m,
                                 const char **why);

/* P8: returns true if a read that is issued now with *ret_watermark is linearizable. Returns
 * false if the proposer lacks leases from a quorum; wait for the next beats then. With leases
 * off (lease_ns == 0) it always returns false, and reads need another method. */
bool proposer_can_read(const struct proposer *p, uint64_t now_ns, uint64_t *ret_watermark);

/* Returns true if the proposer serves, and a quorum has answered beats that were sent later than
 * this time. No other proposer had then started a session at that time, whatever the clocks do. */
bool proposer_is_confirmed(const struct proposer *p, uint64_t after_ns);

/* Checks the invariants at the top of this file, and aborts on a violation. */
void proposer_check(const struct proposer *p);

#endif
