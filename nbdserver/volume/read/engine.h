/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The read engine gets blocks, their status or a table from any replica of one group. It chooses
 * the replica, asks a second one if the first is late, verifies the answer and tries again.
 *
 * A *transport* carries the requests, and knows which replicas may be asked. group/read.c uses the
 * links of a session, and snapshot/reader.c uses RPC. The transport numbers the replicas, and sets
 * of them are bit masks. All block numbers are the group's own.
 */
#ifndef QBD_NBDSERVER_VOLUME_READ_ENGINE_H
#define QBD_NBDSERVER_VOLUME_READ_ENGINE_H

#include "base/io/io.h"
#include "base/proto/layout.h"
#include "consensus/proposer.h"
#include "nbdserver/volume/read/spread.h"

#define READ_REPLICAS_MAX PROPOSER_REPLICAS_MAX
#define READ_HEDGE_MIN_NS (2 * NS_PER_MS)
/*
 * On average, at most one in this many reads is hedged. When all replicas are slow, asking twice
 * makes them slower.
 */
#define READ_HEDGE_EVERY 16u
/* This many reads in a row may be hedged, for a replica that has just stopped answering. */
#define READ_HEDGE_BURST 64u
/* A read of this age is hedged beyond that budget, unless it only waits in a queue. */
#define READ_HEDGE_ALWAYS_NS (25 * NS_PER_MS)
/* A read that only later reads have passed for this long does not count as waiting in a queue. */
#define READ_OVERTAKEN_NS (250 * NS_PER_MS)
/* The hedge delay for a replica whose latency is not measured yet. */
#define READ_HEDGE_UNKNOWN_NS (10 * NS_PER_MS)
#define READ_RETRY_MIN_NS (2 * NS_PER_MS)
#define READ_RETRY_MAX_NS (100 * NS_PER_MS)
#define READ_TIMER_GRAIN_NS (500u * 1000u)

static_assert(READ_REPLICAS_MAX >= MEMBERS_MAX && READ_REPLICAS_MAX <= 32, "replicas fit a mask");

/*
 * Latency is measured separately for each class of request. Reading 1 MiB takes longer than reading
 * 4 KiB, and so does a request that must go to the disk first. Neither says anything about the
 * replica's health.
 */
enum read_class { READ_SMALL, READ_LARGE, READ_ASIDE, READ_CLASSES };

/* One READ sent to one replica. It outlives its read when another replica was faster. */
struct read_attempt {
    struct list link;        /* In the replica's `outstanding` list, oldest first. */
    struct group_read *read; /* NULL if no read waits for this attempt any more. */
    uint64_t sent_ns;
    uint64_t hung_after_ns; /* That of its read, when it was sent. */
    uint32_t replica;
    uint32_t depth; /* The replica's outstanding attempts when it was sent, including itself. */
    uint8_t class;  /* enum read_class */
};

/* The latency of one replica for one class of request. */
struct read_latency {
    uint64_t mean_ns, deviation_ns, sampled_ns; /* mean_ns is 0 before the first sample. */
    /*
     * The mean over many more answers. The last few answers show which replica to ask now, but not
     * which replica's cache is worth filling.
     */
    uint64_t steady_ns;
    uint64_t turn_ns; /* The mean of the latency divided by the attempt's depth. */
};

struct read_replica {
    const struct uuid *member; /* The transport sets it. */
    struct list outstanding;   /* struct read_attempt */
    uint32_t n_outstanding;
    /* When it last answered an attempt of at least half the age of its oldest one. Other answers
     * show no progress of its queue, because a replica with a hung disk still answers from memory.
     */
    uint64_t advanced_ns;
    struct read_latency latency[READ_CLASSES];
    uint64_t answers, bad, hedged;
};

/* A request for blocks or their status, which any replica may answer. */
struct read_query {
    uint16_t ask; /* MSG_READ, MSG_CACHE, MSG_BLOCK_STATUS or MSG_TABLE */
    uint64_t block;
    uint32_t nblocks;
    uint32_t most; /* For BLOCK_STATUS: the most extents to return. */
    /* For BLOCK_STATUS: asks which blocks were born in the range of the label's rollback. */
    bool for_rollback;
    /* For READ: NULL, or a bitmap of the blocks that the owner needs, which has the first and the
     * last block. Damage to other blocks fails no read, and their contents are undefined. */
    const uint64_t *needed;
};

/* Its owner embeds it. */
struct group_read {
    struct list link; /* In one of the engine's lists of reads. */
    struct read_engine *engine;
    struct read_query query;
    /*
     * `error` is 0 or EIO. After a successful READ, buf holds the blocks and the owner owns the
     * reference. buf is NULL if all blocks are zero.
     */
    void (*done)(struct group_read *read, int error);
    struct buf *buf;
    uint64_t never[ENTRY_MAX_BLOCKS / 64]; /* The blocks that a clone has not written. */
    /* For BLOCK_STATUS: n_status_extents extents, valid only during done(). */
    const struct status_extent *extent;
    uint32_t n_status_extents;
    /* The remaining fields are private to the engine and its transport. */
    /*
     * Bit masks of replicas for the current range and pass over the replicas. `bad` has the
     * replicas that answered BAD or sent damaged data.
     */
    uint32_t tried, bad;
    uint32_t n_attempts;
    struct read_attempt *attempt[READ_REPLICAS_MAX];
    uint64_t began_ns;
    uint64_t asked_ns; /* The time when the last attempt was sent. */
    uint64_t hedge_at_ns, retry_at_ns, retry_delay_ns;
    /* If the only attempt is local, and its replica does not advance for this long, the read is
     * hedged regardless of the budget. Otherwise it is 0. */
    uint64_t hung_after_ns;
    bool active;
    /*
     * Every replica has a damaged block in the range. The range is read block by block, because
     * each block may be intact on a different replica.
     */
    bool by_block;
    uint32_t at; /* With by_block: the index of the block that is being read. */
    struct read_fragments *fragments; /* In a coded group: the first of two answers, or NULL. */
    uint32_t n_mismatches;            /* So many pairs of answers in a row had different births. */
};

struct read_targets {
    /* The result of coded_positions(). Unless it is 0, the usable replicas must be voters. */
    unsigned positions;
    uint32_t usable;
    uint32_t preferred; /* These usable replicas are asked before the others. */
    uint32_t local;     /* These usable replicas are on this host. */
    uint64_t watermark; /* The slot that a replica must have applied before it answers. */
};

enum read_event {
    READ_HEDGED,     /* The replica is late, so another one was asked too. */
    READ_DAMAGED,    /* The replica reports damage in the blocks. */
    READ_MISMATCHED, /* The block from the replica does not match its checksum. */
    READ_UNREADABLE, /* The blocks are damaged on every replica, so the read is about to fail. */
};

/* None of these functions may call the engine. */
struct read_transport {
    /* Fills the zeroed *ret. After false, the read waits for read_engine_pump(). */
    bool (*targets)(const struct group_read *r, uint64_t now, struct read_targets *ret);
    /* Completes the message and sends it. Returns memory for the attempt, which the engine uses
     * until the transport passes it to read_engine_answer() or read_engine_drop(). */
    struct read_attempt *(*send)(const struct group_read *r, uint32_t replica, struct msg *m);
    /* Returns true if no replica outside the set can have the group's blocks. */
    bool (*has_all_copies)(const struct group_read *r, uint32_t replicas);
    /* No further replica can be asked now. Returns the time to wait, which is about delay_ns. */
    uint64_t (*pause)(struct group_read *r, uint64_t delay_ns);
    /* For the log and the counters. */
    void (*note)(struct group_read *r, enum read_event event, uint32_t replica,
                 struct block_range blocks);
    /* These two are optional. A read is then late if this function, which is asked at this
     * interval, returns false. Otherwise the latency of the replica decides. */
    bool (*expects_answer)(const struct group_read *r, uint64_t now);
    uint64_t hedge_after_ns;
};

/* The transport embeds it. Before it is freed, its reads must end and `timer` must be canceled. */
struct read_engine {
    const struct read_transport *transport;
    struct reactor *reactor;
    struct spread *spread;
    uint64_t group;
    struct list waiting; /* Reads that wait for read_engine_pump(). */
    struct list retry;   /* Reads that wait for a replica, until retry_at_ns. */
    struct list active;
    struct read_replica replica[READ_REPLICAS_MAX];
    struct timer timer;
    uint64_t timer_ns;     /* 0 if the timer is not set. */
    uint32_t hedge_credit; /* One hedge costs READ_HEDGE_EVERY units. */
    uint64_t answered_ns;  /* The time of the last good answer. */
    uint64_t count;        /* The number of reads that have begun. */
    bool is_coded;
    unsigned positions;   /* Of the latest read_targets. */
    uint32_t n_contended; /* The reads that delay the writes of their stripes. */
};

/* SplitMix64's finaliser: each bit of the result depends on all of z. */
static inline uint64_t read_mix_u64(uint64_t z)
{
    z = (z ^ z >> 30) * UINT64_C(0xBF58476D1CE4E5B9);
    z = (z ^ z >> 27) * UINT64_C(0x94D049BB133111EB);
    return z ^ z >> 31;
}

/* ---- for the owner of a read ---- */
/* `done` is never called from inside this call. A BLOCK_STATUS may end before its range does. */
void group_read_begin(struct read_engine *e, struct group_read *r, struct read_query query,
                      void (*done)(struct group_read *, int));
/* Returns true if the read continues after it has tried all usable replicas. */
bool group_read_is_stalled(const struct group_read *r);
/* Returns how long the read has been in flight while none of its replicas has advanced. */
uint64_t group_read_silence_ns(const struct group_read *r, uint64_t now);
/* `done` is not called, and late answers are dropped. Accepts a read that is zeroed or done. */
void group_read_cancel(struct group_read *r);

/* ---- for the transport ---- */
/* Returns the blocks that the read's present attempts ask for. */
static inline struct block_range group_read_range(const struct group_read *r)
{
    return (struct block_range){r->query.block + r->at, r->by_block ? 1 : r->query.nblocks};
}

/* Returns the same blocks in the addresses of a member, which has one block for each stripe if the
 * group is coded. */
static inline struct block_range group_read_member_range(const struct group_read *r)
{
    struct block_range b = group_read_range(r);
    uint64_t first = b.block / STRIPE_BLOCKS, last = (b.block + b.nblocks - 1) / STRIPE_BLOCKS;
    return r->engine->is_coded ? (struct block_range){first, (uint32_t)(last - first + 1)} : b;
}

/* Returns true if a write of these blocks must not get a slot now. Writes have repeatedly come
 * between the two answers of a read, which might otherwise never end. */
bool read_engine_delays_write(const struct read_engine *e, struct block_range blocks);

/* `spread` must outlive the engine. */
void read_engine_init(struct read_engine *e, struct reactor *r, uint64_t group,
                      const struct read_transport *transport, struct spread *spread);
/* Clears the latencies and counters of a number that gets another member. It has no attempts. */
void read_engine_forget(struct read_engine *e, uint32_t replica);
/* Sends the waiting reads, if the transport now allows that. */
void read_engine_pump(struct read_engine *e);
/* Ends an attempt. The transport may then free it. Returns its read, or NULL if that has ended. */
struct group_read *read_engine_drop(struct read_engine *e, struct read_attempt *a);
/*
 * Ends an attempt with this enum data_status, and continues its read. A successful answer must have
 * passed answer_check(). Otherwise m may be NULL. The engine is done with the attempt before it
 * calls any function, and `done` may free the engine.
 */
void read_engine_answer(struct read_engine *e, struct read_attempt *a, uint32_t status,
                        const struct msg *m, struct buf *payload);

/* ---- route.c ---- */
/* Returns the age of the replica's oldest unanswered read, or 0. */
uint64_t route_oldest_age_ns(const struct read_replica *rr, uint64_t now);
enum read_class route_class(const struct group_read *r);
/* Returns the untried replica to ask next, or READ_REPLICAS_MAX if there is none. */
uint32_t route_choose(const struct group_read *r, const struct read_targets *targets, uint64_t now);
/* Returns true if the replica has reads, and has not advanced for a while. */
bool route_is_hung(const struct read_replica *rr, uint64_t now);
void route_sample(struct read_latency *l, const struct read_attempt *a, uint64_t now);

#endif
