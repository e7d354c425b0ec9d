/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The internals of a volume session, for the files in nbdserver/volume only.
 *
 * A volume consists of groups, currently exactly one. Each group has a proposer, the writes on
 * their way into its log and the reads on their way to its replicas. All groups share the links,
 * one per replica. A message names its group by ID.
 *
 * A write request is cut into ops, one per entry. An op first locks its blocks (OP_LOCK). A
 * sub-block op then reads its block (OP_READ) and merges the new bytes. The op waits in order for a
 * slot (OP_QUEUED), and then for the slot to be chosen (OP_INFLIGHT). The request is answered when
 * its last op is done.
 *
 * Invariants:
 * - `inflight` is sorted by ascending slot. The entry of each op in it is in the proposer's ring.
 * - `inflight` and `queue` together hold the entries of any block in the order in which they will
 *   take effect. An op is queued only while it holds its lock, and slots are assigned in queue
 *   order. No op is queued ahead of an op that it overlaps.
 * - An op whose request was answered early (request == NULL) is OP_INFLIGHT. An entry that has a
 *   slot is never withdrawn (P10), and the op keeps its lock until the entry is chosen.
 * - Event handlers only record what happened, and volume_pump() acts on it. So no proposer step
 *   runs inside another step, and no request callback runs inside a loop over requests.
 */
#ifndef QBD_NBDSERVER_VOLUME_VOLUME_INTERNAL_H
#define QBD_NBDSERVER_VOLUME_VOLUME_INTERNAL_H

#include <errno.h>

#include "base/util/crc32c.h"
#include "base/util/log.h"
#include "consensus/proposer.h"
#include "nbdserver/volume/snapshot/reader.h"
#include "nbdserver/volume/block_lock.h"
#include "nbdserver/volume/group/observer.h"
#include "nbdserver/volume/group/replica_link.h"
#include "nbdserver/volume/volume.h"

/*
 * Striping will need more groups. A volume serves only when the session starts of all its groups
 * are chosen (P6).
 */
#define VOLUME_GROUPS_MAX 1u
#define VOLUME_LINKS_MAX PROPOSER_REPLICAS_MAX
#define VOLUME_RING_SLOTS_MIN 1024u
#define VOLUME_RING_SLOTS_MAX 65536u
/* The tick interval while the volume does not serve. */
#define VOLUME_TICK_BUSY_NS (20 * NS_PER_MS)

/* The most READs in flight to all replicas together, including attempts whose read has ended. */
#define READ_ATTEMPTS_MAX 4096u
#define READ_PER_LINK_MAX 1024u /* The most READs in flight to one replica. */
#define READ_HEDGE_MIN_NS (2 * NS_PER_MS)
/*
 * On average, at most one in this many reads is hedged. When all replicas are slow, asking twice
 * makes them slower.
 */
#define READ_HEDGE_EVERY 16u
/* This many reads in a row may be hedged, for a replica that has just stopped answering. */
#define READ_HEDGE_BURST 64u
#define READ_HEDGE_ALWAYS_NS (25 * NS_PER_MS) /* A read of this age is always hedged. */
/* The hedge delay for a replica whose latency is not measured yet. */
#define READ_HEDGE_UNKNOWN_NS (10 * NS_PER_MS)
#define READ_RETRY_MIN_NS (2 * NS_PER_MS)
#define READ_RETRY_MAX_NS (100 * NS_PER_MS)
#define READ_TIMER_GRAIN_NS (500u * 1000u)

static_assert(READ_PER_LINK_MAX < READ_ATTEMPTS_MAX,
              "one replica that hangs does not use up all attempts");
static_assert(VOLUME_LINKS_MAX <= 32, "replicas of a volume fit a bit mask");

/* SplitMix64's finaliser: each bit of the result depends on all of z. */
static inline uint64_t mix_u64(uint64_t z)
{
    z = (z ^ z >> 30) * UINT64_C(0xBF58476D1CE4E5B9);
    z = (z ^ z >> 27) * UINT64_C(0x94D049BB133111EB);
    return z ^ z >> 31;
}

struct volume_read;

/*
 * Latency is measured separately for each class of request. Reading 1 MiB takes longer than reading
 * 4 KiB, and so does a request that must go to the disk first. Neither says anything about the
 * replica's health.
 */
enum read_class { READ_SMALL, READ_LARGE, READ_ASIDE, READ_CLASSES };

/* One READ sent to one replica. It outlives its read when another replica was faster. */
struct read_attempt {
    struct list link; /* In the replica's `outstanding` list, oldest first, or in the free list. */
    struct volume_read *read; /* NULL if no read waits for this attempt any more. */
    uint64_t sent_ns;
    uint32_t replica;
    /* Forms the cookie together with the index, so that an outdated answer matches no attempt. */
    uint32_t generation;
    bool in_use;
    uint8_t class; /* enum read_class */
};

/* The latency of one replica for one class of request. */
struct read_latency {
    uint64_t mean_ns, deviation_ns, sampled_ns; /* mean_ns is 0 before the first sample. */
    /*
     * The mean over many more answers. The last few answers show which replica to ask now, but not
     * which replica's cache is worth filling.
     */
    uint64_t steady_ns;
};

struct read_replica {
    struct list outstanding; /* struct read_attempt */
    uint32_t n_outstanding;
    struct read_latency latency[READ_CLASSES];
    uint64_t answers, bad, hedged;
};

/* A request for blocks or their status, which any replica may answer. Its owner embeds it. */
struct volume_read {
    struct list link; /* In one of the group's lists of reads. */
    struct volume_group *group;
    uint16_t ask; /* MSG_READ, MSG_CACHE or MSG_BLOCK_STATUS */
    uint64_t block;
    uint32_t nblocks;
    uint32_t most; /* For BLOCK_STATUS: the most extents to return. */
    bool own_only; /* A clone's base is not asked, so the extents may have STATUS_EXTENT_NEVER. */
    uint64_t born_after, born_through; /* See the request for changes in struct msg. */
    /*
     * `error` is 0 or EIO. After a successful READ, buf holds the blocks and the owner owns the
     * reference. buf is NULL if all blocks are zero.
     */
    void (*done)(struct volume_read *read, int error);
    struct buf *buf;
    /* For BLOCK_STATUS: n_status_extents extents, valid only during done(). */
    const struct status_extent *extent;
    uint32_t n_status_extents;
    /* The remaining fields are private to read.c and clone.c. */
    /*
     * Bit masks of replicas for the current range and round of attempts. `bad` has the replicas
     * that answered BAD or sent damaged data.
     */
    uint32_t tried, bad;
    uint32_t n_attempts;
    struct read_attempt *attempt[VOLUME_LINKS_MAX];
    uint64_t asked_ns; /* The time when the last attempt was sent. */
    uint64_t hedge_at_ns, retry_at_ns, retry_delay_ns;
    bool active;
    /*
     * Every replica has a damaged block in the range. The range is read block by block, because
     * each block may be intact on a different replica.
     */
    bool by_block;
    uint32_t at; /* With by_block: the index of the block that is being read. */
    uint64_t never[ENTRY_MAX_BLOCKS / 64]; /* The blocks that a clone has not written. */
    struct snapshot_read *base;            /* Set while the clone's base is being asked. */
    bool base_was_gone;
};

enum op_state { OP_LOCK, OP_READ, OP_QUEUED, OP_INFLIGHT };

/* One entry on its way into the log, or one piece of a READ. */
struct volume_op {
    struct list link;               /* granted, queue, unplaced or inflight */
    struct list of_request;         /* in its request's ops */
    struct export_request *request; /* NULL if the request was already answered. */
    struct volume_group *group;
    enum op_state state;
    enum entry_kind kind; /* 0 for a piece of a READ. */
    uint32_t piece;
    uint64_t block;
    uint32_t nblocks;
    struct buf *payload; /* For WRITE: the op owns this reference until the entry takes it. */
    uint32_t payload_off;
    bool only_if_never; /* It fails with EAGAIN if one of its blocks was ever written. */
    bool sub_block;
    uint32_t sub_off, sub_len; /* For a sub-block op: the bytes of the block that change. */
    const uint8_t *sub_data; /* Their new value, within the request's payload. NULL means zeroes. */
    /*
     * In OP_QUEUED the op owns this reference, which is NULL before the first attempt to get a
     * slot. In OP_INFLIGHT the proposer owns it, and the pointer is only for comparison.
     */
    struct entry *entry;
    uint64_t slot;
    uint64_t checksum_ns; /* The time spent on checksums, if the op is traced. */
    /* For a queued WRITE on a full volume (space.c). */
    uint64_t queued_ns;
    uint64_t trim_slot; /* The slot of the newest TRIM when the op was queued. */
    uint64_t held_at;   /* The slot of the membership under which the next fields were found. */
    uint32_t n_held;    /* This many blocks at the start of the range are known to hold data. */
    bool needs_space;   /* The next block holds no data, or its status is not available. */
    struct block_lock lock;
    struct volume_read read;
};

struct op_chunk {
    struct op_chunk *next;
    struct volume_op op[];
};

/* The volume's state for a request, stored in export_request.scratch. */
struct request_state {
    struct list ops;
    uint64_t submitted_ns;
    /* The blocks that have no op yet. A long range has only a limited number of ops at a time. */
    uint64_t next, end;
    enum entry_kind kind;
    bool is_job; /* It belongs to a flatten or a rollback, and has no client. */
};
static_assert(sizeof(struct request_state) <= sizeof(((struct export_request *)0)->scratch),
              "request_state fits the request's scratch");

static inline struct request_state *request_state(struct export_request *r)
{
    return (struct request_state *)r->scratch;
}

/* A sampled write (trace.c). Each time is 0 until its event happens. */
struct write_sample {
    uint64_t slot;
    uint32_t nblocks;
    uint64_t arrived_ns; /* The write reached the volume. The precision is one iteration. */
    uint64_t placed_ns;  /* The write got its slot and was queued to the replicas. */
    uint64_t chosen_ns, replied_ns;
    uint64_t acked_ns[VOLUME_LINKS_MAX];
};

struct trace_part {
    uint64_t n, ns; /* The count and the total time of all samples since the start. */
};

struct write_trace {
    struct write_sample sample[TRACE_KEPT]; /* A ring buffer. */
    uint64_t n;                             /* The number of samples ever taken. */
    /* The samples before these indexes are chosen, or acknowledged by that link. */
    uint64_t chosen, acked[VOLUME_LINKS_MAX];
    uint32_t by; /* The link whose acknowledgement is being processed. */
    struct trace_part prepare, checksum /* a part of prepare */, quorum, reply,
        ack[VOLUME_LINKS_MAX];
    /* How often each link's acknowledgement completed the majority. */
    uint64_t decided[VOLUME_LINKS_MAX];
};

/* The state of a group for the rules of a full volume (space.c). */
struct volume_space {
    /* The slots of the newest TRIM and of the newest WRITE. */
    uint64_t trim_slot, write_slot;
    uint32_t emergency_used;      /* In blocks, since the last pause. */
    uint64_t emergency_wanted_ns; /* The time when a small write last needed emergency space. */
    bool is_full;                 /* A write was refused, and the credits have not returned. */
};

struct volume_group {
    struct volume *volume;
    uint64_t id;
    struct proposer *proposer;
    struct proposer_slot *ring;
    uint32_t ring_slots;
    struct proposer_sink sink;
    struct observer observer;
    /* The sink records these fields, and the pump acts on them. */
    uint64_t chosen;     /* The highest chosen slot that the sink reported. */
    uint64_t chosen_ns;  /* The time of that report. */
    uint32_t disconnect; /* A bit mask of the links to disconnect. */
    const char *disconnect_why[VOLUME_LINKS_MAX];
    bool want_session, state_changed;
    struct timer due_timer; /* Runs while the proposer has entries that wait to be sent. */
    /* writes */
    struct block_locks locks;
    struct list granted;  /* Ops whose lock was granted. */
    struct list queue;    /* Ops that wait for a slot, in order. */
    struct list unplaced; /* Ops whose entry is not in the new log (P7). They go before `queue`. */
    struct list inflight;
    struct volume_space space;
    /* reads */
    struct list reads_waiting; /* Reads that wait for the lease. */
    struct list reads_retry;   /* Reads that wait for a replica, until retry_at_ns. */
    struct list reads_active;
    struct list reads_at_base; /* Reads that wait for a clone's base. */
    struct read_replica replica[VOLUME_LINKS_MAX];
    struct read_attempt *attempts;
    uint32_t n_attempts; /* The number of initialized elements. */
    struct list attempts_free;
    struct timer read_timer;
    uint64_t read_timer_ns; /* 0 if the timer is not set. */
    uint32_t hedge_credit;  /* One hedge costs READ_HEDGE_EVERY units. */
    uint64_t reads, hedges, read_retries, writes;
    struct write_trace trace;
};

/* The ORDER_CHANGE that is under way. */
struct member_change {
    enum {
        CHANGE_NONE,
        CHANGE_RECEIVED, /* It is judged when the volume serves. */
        CHANGE_EMPTYING, /* The data beyond the new end of a shrinking volume is trimmed. */
        CHANGE_WAITING,  /* It waits for the conditions of P9. */
        CHANGE_PROPOSED,
    } state;
    struct order order;
    struct pending_order *pending;
    bool from_job;     /* It is the holder's own order. */
    bool relabels;     /* It changes the label. */
    bool evicted;      /* The clients were disconnected for it. */
    struct log_pos at; /* In CHANGE_PROPOSED: the position of its entry. */
    /* In CHANGE_EMPTYING, trim.done is set once the TRIM was submitted. */
    struct export_request trim;
    /* blocking_since_ns is the time since which writes wait for the change, or 0. */
    uint64_t since_ns, blocking_since_ns;
    const char *why; /* In CHANGE_WAITING: the reason for waiting. */
};

struct volume_orders {
    struct list opening, answered; /* struct pending_order */
    struct timer timer;            /* Runs the pump and delivers the replies. */
    /* The schedule of the additional beats that ask about the membership at asked_slot. */
    uint64_t asked_slot, ask_at_ns, ask_interval_ns;
    struct timer learner_timer; /* Runs for a short time after an order has listed a learner. */
    uint64_t learner_interval_ns;
};

struct volume_table {
    struct group_table *copy; /* It is outdated unless it has the label's table_version. */
    uint64_t ask_at_ns, interval_ns;
};

struct member_set {
    uint32_t n;
    struct uuid member[VOLUME_LINKS_MAX];
};

/* nbdserver/volume/group/report.c: the progress of one replica. Times are 0 while the condition does not
 * hold. */
struct link_progress {
    uint64_t answered_ns; /* The time when a probe was last answered, or 0. */
    uint64_t probed_ns;
    bool connection_is_new; /* No probe was sent on this connection yet. */
    /* A probe is unanswered, or there is no connection to send a probe on. */
    uint64_t unanswered_since_ns;
    uint32_t probes_unanswered; /* Each connection adds at most one. */
    uint64_t lagging_since_ns;  /* The replica has not acknowledged an entry in time. */
};

struct volume_health {
    struct report report; /* The newest report. Its role is 0 before the first report. */
    struct ballot ballot; /* The ballot that the marks belong to. */
    struct slot_mark {
        uint64_t at_ns, slot;
    } mark[REPORT_STALL_NS / REPORT_INTERVAL_NS +
           1]; /* the end of the log at each interval, newest first */
    unsigned n_marks;
    struct link_progress link[VOLUME_LINKS_MAX];
};

struct volume {
    struct reactor *reactor;
    struct volume_options options;
    struct volume_callbacks cb;
    char name[NAME_MAX_BYTES];
    char frontend_name[NAME_MAX_BYTES];
    char description[4 + 37 + NAME_MAX_BYTES]; /* "qbd CLUSTER NAME" */
    struct export export;
    struct uuid proposer_id;
    uint64_t lease_ns, beat_ns;
    uint64_t random_state;
    struct membership membership; /* See volume_membership(). */
    /* The latest membership from any source. It is later than `membership` if the session has
     * been replaced without noticing it. */
    struct membership hint;
    uint32_t recoveries;    /* The count of recoveries that the session belongs to. */
    bool membership_is_new; /* The owner was not told yet. */
    /* A new list of clients is proposed, and the owner has not judged its clients by it yet. */
    bool client_list_is_new;
    bool has_successor;        /* See volume_end_session(). */
    bool admitted, needs_hint; /* As the owner was last told. */
    uint64_t book_digest;
    char own_address[ADDRESS_MAX_BYTES];
    uint32_t n_links; /* Some of them may be unused. */
    struct replica_link link[VOLUME_LINKS_MAX];
    uint32_t removing; /* A bit mask of links. */
    bool links_are_stale;
    struct member_set wanted; /* The voters for which the proposer has asked for a link. */
    uint64_t budget_bytes;    /* This volume's part of options.budget->used_bytes. */
    struct volume_orders orders;
    struct member_change change;
    struct volume_table table;
    struct clone_base base;              /* The base that the reads under way were started with. */
    struct snapshot_reader *base_reader; /* NULL if there is no base. */
    struct job *job;                     /* NULL unless this session works on the label's job. */
    uint64_t client_request_ns;          /* The time of the last request of a client. */
    uint32_t n_groups;
    struct volume_group group[VOLUME_GROUPS_MAX];
    struct list requests; /* The unanswered requests, in the order of arrival. */
    uint64_t n_requests;
    struct list ops_free;
    struct op_chunk *op_chunks; /* The memory of all ops. */
    struct timer tick;
    /* The time of the last tick, and of the last tick that came late. */
    uint64_t ticked_ns, awake_ns;
    bool pumping, pump_again;
    /* All requests are being failed. Requests that arrive meanwhile belong to the old session. */
    bool fencing;
    bool closing;
    uint32_t links_open; /* While closing: the number of links that have not stopped. */
    void (*close_done)(void *user);
    void *close_user;
    /* The other front end that holds the volume, while leased_since_ns != 0. */
    char holder_name[NAME_MAX_BYTES];
    uint64_t leased_since_ns, leased_until_ns;
    char warned_of[NAME_MAX_BYTES]; /* The holder that was already logged. */
    /* A bit mask of the links whose replica says that it does not have the volume. */
    uint32_t unknown_at;
    bool absent; /* A majority of the replicas does not have the volume. */
    bool has_majority;
    uint64_t majority_lost_ns; /* The time when the majority was lost, or 0 while it is not lost. */
    bool served;               /* The volume has served since the session began. */
    uint64_t sessions, requests_failed;
    struct volume_health health;
};

static inline bool volume_has_link(const struct volume *v, uint32_t i)
{
    return v->link[i].in_use && !(v->removing >> i & 1);
}

/* ---- volume.c ---- */
uint64_t volume_random(struct volume *v);
/*
 * Acts on all recorded events until none is left. A recursive call only records that there is more
 * work.
 */
void volume_pump(struct volume *v);
/* Runs the pump from a timer, so that the caller sees no callback. */
void volume_pump_soon(struct volume *v);
/* Steps the group's proposer and records its effects for the pump. */
void volume_group_step(struct volume_group *g, struct proposer_event ev);
extern const struct replica_link_handler volume_link_handler;
/* Submits an entry for a slot and handles the effects. Returns the result of proposer_submit(). */
MUST_USE int group_propose(struct volume_group *g, struct entry *e);
/* Lists a request. It stays pending until its ops are done and request_put() was called once. */
void request_begin(struct volume *v, struct export_request *r);
void request_put(struct volume *v, struct export_request *r);
/* True if the request reads a block that none of the connected replicas could deliver. */
bool request_reads_in_vain(struct export_request *r);

/* ---- nbdserver/volume/group/report.c ---- */
void report_link_up(struct volume *v, uint32_t link);
/* A message has arrived on the link. */
void report_heard(struct volume *v, uint32_t link, const struct msg *m);
/* Sends the last report, if any was sent before. */
void report_stopped(struct volume *v);

/* ---- nbdserver/volume/group/state.c ---- */
/* Returns true if all groups serve and have leases from a quorum. */
bool volume_has_majority(const struct volume *v);
/* Updates the export's state, and tells the owner of changes. */
void volume_update_state(struct volume *v);
/* Does the same for the size and for volume_admits(). It is cheap enough for every pump. */
void volume_update_access(struct volume *v);

/* ---- nbdserver/volume/group/members.c ---- */
/* Sets v->membership, and the export's fields that follow the label. */
void members_adopt(struct volume *v, const struct membership *m);
/* Adopts the proposer's committed membership, if the proposer serves. */
void members_follow_log(struct volume *v);
/* Returns true if the hint is later than all that is known. */
bool members_take_hint(struct volume *v, const struct membership *m);
/* Takes the hint in a message. Returns false if the proposer must not see the message. */
bool members_screen(struct volume *v, uint32_t link, const struct msg *m);
/* Returns a bit mask of the links to the voters of v->membership. */
uint32_t members_voter_links(const struct volume *v);
/* Returns the index of the link to this replica, or VOLUME_LINKS_MAX. */
uint32_t volume_find_link(const struct volume *v, const struct uuid *identity);
/* Frees the place of a removed link after the link has stopped. */
void volume_link_removed(struct volume *v, uint32_t i);
void members_wanted(struct volume *v, const struct uuid *identity);
/* Adds and removes links, and tells the proposer. */
void members_update_links(struct volume *v);
/* Prepares the membership and the first links for a new session. */
void members_begin(struct volume *v);
/* Reconnects the links that have a new address at either end. */
void members_follow_book(struct volume *v);

/* ---- nbdserver/volume/group/order.c ---- */
void orders_init(struct volume *v);
void orders_free(struct volume *v);
/* Calls the callbacks of the answered orders. */
void orders_deliver(struct volume *v);
/* Advances the orders. It runs before any write gets a slot. */
void orders_pump(struct volume *v);
/* Returns true while a change keeps writes from getting slots. */
bool orders_block_writes(const struct volume *v);
/* P7: the change that this session proposed is not in the log of its new ballot. */
void orders_unplaced(struct volume *v);
/*
 * Returns the size that is enforced for clients (S3 and S4 in docs/internals/resize.md).
 * The volume must be serving.
 */
uint64_t orders_size_bytes(const struct volume *v);
/* Orders the next phase of the job, or its end. No other change may be under way. */
void orders_advance_job(struct volume *v, const struct membership *next);
/* Fails the change under way. If the volume is closing, it fails all orders. */
void orders_fail(struct volume *v, const char *text);

/* ---- nbdserver/volume/group/snapshot_table.c ---- */
/*
 * Returns true if v->table.copy belongs to v->membership. Otherwise it asks the members, and the
 * pump runs again when it is worth another call. The volume must be serving.
 */
bool volume_table_fetch(struct volume *v);
/* Returns true if the message answers a request for the table. */
bool volume_table_on_msg(struct volume *v, const struct msg *m);
/* Follows a change that this session has committed at `at`, which saves the next fetch. */
void volume_table_apply(struct volume *v, const struct table_change *change,
                        const struct log_pos *at);
void volume_table_forget(struct volume *v);

/* ---- nbdserver/volume/clone.c ---- */
struct snapshot_reader *clone_open_reader(struct volume *v, const struct clone_base *snapshot);
/* Makes v->base follow the label. Call it before any read is sent under a new membership. */
void clone_follow_label(struct volume *v);
/* Closes the base. No read may be under way. */
void clone_close(struct volume *v);
/* Returns true if the replica's answer needs the base. The read then ends later. */
bool clone_read_base(struct volume_read *r);
void clone_cancel_read(struct volume_read *r);

/* ---- nbdserver/volume/job.c ---- */
/* Begins, continues or stops the label's job. It runs after the orders and before the writes. */
void job_pump(struct volume *v);
/* Drops the job's reads, and its writes that have no slot. */
void job_stop(struct volume *v);
/* Sets the reply's fields that describe the job. */
void job_progress(const struct volume *v, struct order_reply *reply);

/* ---- nbdserver/volume/write.c ---- */
struct volume_op *op_new(struct volume *v, struct volume_group *g, struct export_request *r);
/*
 * Ends an op: removes it from its lists and releases its lock and references. The request is
 * answered when its last op ends.
 */
void op_finish(struct volume *v, struct volume_op *op, int error);
void write_submit(struct volume *v, struct export_request *r);
/* Adds an op to a job's request. It writes the blocks at buf->data + off, or trims if buf is NULL.
 */
void write_copy(struct volume *v, struct export_request *r, struct block_range range,
                struct buf *buf, uint32_t off, bool only_if_never);
/* Continues the ops whose lock was granted, and assigns slots to queued ops. */
void write_pump(struct volume_group *g);
/* Finishes the ops whose slots are at most g->chosen. */
void write_chosen(struct volume_group *g);
/*
 * Handles an op in flight whose entry is not in the new log (P7). The op owns the entry's reference
 * again.
 */
void write_unplaced(struct volume_group *g, struct entry *e);
/*
 * Drops the request's ops that have no slot yet. The request is answered with this error when its
 * other ops are done, or at once if there are none.
 */
void request_refuse(struct volume *v, struct export_request *r, int error);
/* Answers the request now. Ops that have a slot continue without it. */
void request_fail(struct volume *v, struct export_request *r, int error);

/* ---- nbdserver/volume/group/space.c ---- */
/* Adds the op to the queue. A TRIM or ZERO goes ahead of the recent writes that it does not
 * overlap. */
void space_enqueue(struct volume_op *op);
/*
 * Submits the entry of the queue's first op, and uses the replicas' reserve if the rules allow it.
 * Returns the results of proposer_submit(). -ENOSPC is final.
 */
MUST_USE int space_propose(struct volume_op *op);
/* Notices when a full volume has space again. The proposer must be serving. */
void space_pump(struct volume_group *g);

/* ---- nbdserver/volume/group/trace.c ---- */
/* Returns the current time if the next slot is sampled, and otherwise 0. */
uint64_t trace_clock(const struct volume_group *g);
/* Records that the op got its slot. */
void trace_placed(struct volume_group *g, const struct volume_op *op);
/*
 * Records that the link's replica has acknowledged all slots up to `through`. Slots that become
 * chosen as a result count as decided by this link.
 */
void trace_acked(struct volume_group *g, uint32_t link, uint64_t through);
/*
 * Records that a slot is chosen, and returns its sample or NULL. Pass the sample to trace_replied()
 * after the request was answered.
 */
struct write_sample *trace_chosen(struct volume_group *g, uint64_t slot);
void trace_replied(struct volume_group *g, struct write_sample *s);
void trace_forget(struct write_trace *t);

/* ---- nbdserver/volume/group/route.c ---- */
enum read_class route_class(const struct volume_read *r);
/* Returns the untried replica to ask next, or VOLUME_LINKS_MAX if there is none. */
uint32_t route_choose(const struct volume_group *g, const struct volume_read *r, uint64_t watermark,
                      uint64_t now);
void route_sample(struct read_latency *l, uint64_t now, uint64_t took_ns);

/* ---- nbdserver/volume/group/read.c ---- */
void read_init(struct volume_group *g);
/* Clears the latencies and counters of a link that gets another member. */
void read_forget_replica(struct volume_group *g, uint32_t replica);
void read_submit(struct volume *v, struct export_request *r);
/*
 * Starts the read that the public fields of `what` describe. read->done is called later, from a
 * message or a timer, never from this call. A BLOCK_STATUS may end before its range does.
 */
void volume_read_begin(struct volume_group *g, struct volume_read *read,
                       const struct volume_read *what);
/* Starts a READ. */
void volume_read_start(struct volume_group *g, struct volume_read *read, uint64_t block,
                       uint32_t nblocks, void (*done)(struct volume_read *, int));
/* Asks for the first extent of the op's blocks from `block` on, without a clone's base. */
void op_ask_status(struct volume_op *op, uint64_t block, void (*done)(struct volume_read *, int));
/* Cancels a read. Its `done` is not called, and late answers are dropped. */
void volume_read_cancel(struct volume_read *read);
/* Ends a read that needs no further answer. */
void read_end(struct volume_read *r, int error);
/* These functions discard what a read has received, and ask again. */
void read_restart(struct volume_read *r);
void read_restart_all(struct volume_group *g);
void read_pump(struct volume_group *g);
void read_timer_fn(struct timer *t);
void read_link_down(struct volume_group *g, uint32_t replica);
/*
 * Handles a DATA, a BLOCK_STATUS_REPLY or a NACK that answers a read. Returns NULL, or a
 * description of the fault if the message violates the protocol.
 */
const char *read_answer(struct volume_group *g, uint32_t replica, const struct msg *m,
                        struct buf *payload);
struct buf *read_payload_buf(struct volume_group *g, uint32_t replica, const struct msg *m,
                             uint32_t len);

/* ---- nbdserver/volume/read.c ---- */
void block_status_submit(struct volume *v, struct export_request *r);
void cache_submit(struct volume *v, struct export_request *r);

#endif
