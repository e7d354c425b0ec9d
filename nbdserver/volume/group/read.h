/* SPDX-License-Identifier: Apache-2.0 */
/* The reads of a group session. All block numbers are the group's own. */
#ifndef QBD_NBDSERVER_VOLUME_GROUP_READ_H
#define QBD_NBDSERVER_VOLUME_GROUP_READ_H

#include "base/io/io.h"
#include "consensus/proposer.h"

#define SESSION_LINKS_MAX PROPOSER_REPLICAS_MAX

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
/* A read of this age is hedged beyond that budget, unless it only waits in a queue. */
#define READ_HEDGE_ALWAYS_NS (25 * NS_PER_MS)
/* The hedge delay for a replica whose latency is not measured yet. */
#define READ_HEDGE_UNKNOWN_NS (10 * NS_PER_MS)
#define READ_RETRY_MIN_NS (2 * NS_PER_MS)
#define READ_RETRY_MAX_NS (100 * NS_PER_MS)
#define READ_TIMER_GRAIN_NS (500u * 1000u)

static_assert(READ_PER_LINK_MAX < READ_ATTEMPTS_MAX,
              "one replica that hangs does not use up all attempts");
static_assert(SESSION_LINKS_MAX <= 32, "the links of a group fit a bit mask");

/*
 * Latency is measured separately for each class of request. Reading 1 MiB takes longer than reading
 * 4 KiB, and so does a request that must go to the disk first. Neither says anything about the
 * replica's health.
 */
enum read_class { READ_SMALL, READ_LARGE, READ_ASIDE, READ_CLASSES };

/* One READ sent to one replica. It outlives its read when another replica was faster. */
struct read_attempt {
    struct list link; /* In the replica's `outstanding` list, oldest first, or in the free list. */
    struct session_read *read; /* NULL if no read waits for this attempt any more. */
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

/* A request for blocks or their status, which any replica may answer. */
struct read_query {
    uint16_t ask; /* MSG_READ, MSG_CACHE or MSG_BLOCK_STATUS */
    uint64_t block;
    uint32_t nblocks;
    uint32_t most; /* For BLOCK_STATUS: the most extents to return. */
    /* For BLOCK_STATUS: asks which blocks were born in the range of the label's rollback. */
    bool for_rollback;
};

/* Its owner embeds it. */
struct session_read {
    struct list link; /* In one of the group's lists of reads. */
    struct group_session *group;
    struct read_query query;
    /*
     * `error` is 0 or EIO. After a successful READ, buf holds the blocks and the owner owns the
     * reference. buf is NULL if all blocks are zero.
     */
    void (*done)(struct session_read *read, int error);
    struct buf *buf;
    uint64_t never[ENTRY_MAX_BLOCKS / 64]; /* The blocks that a clone has not written. */
    /* For BLOCK_STATUS: n_status_extents extents, valid only during done(). */
    const struct status_extent *extent;
    uint32_t n_status_extents;
    /* The remaining fields are private to read.c and route.c. */
    /*
     * Bit masks of replicas for the current range and round of attempts. `bad` has the replicas
     * that answered BAD or sent damaged data.
     */
    uint32_t tried, bad;
    uint32_t n_attempts;
    struct read_attempt *attempt[SESSION_LINKS_MAX];
    uint64_t asked_ns; /* The time when the last attempt was sent. */
    uint64_t hedge_at_ns, retry_at_ns, retry_delay_ns;
    bool active;
    /*
     * Every replica has a damaged block in the range. The range is read block by block, because
     * each block may be intact on a different replica.
     */
    bool by_block;
    uint32_t at; /* With by_block: the index of the block that is being read. */
};

struct session_reads {
    struct list waiting; /* Reads that wait for the lease. */
    struct list retry;   /* Reads that wait for a replica, until retry_at_ns. */
    struct list active;
    struct read_replica replica[SESSION_LINKS_MAX];
    struct read_attempt *attempts;
    uint32_t n_attempts; /* The number of initialized elements. */
    struct list attempts_free;
    struct timer timer;
    uint64_t timer_ns;     /* 0 if the timer is not set. */
    uint32_t hedge_credit; /* One hedge costs READ_HEDGE_EVERY units. */
    uint64_t answered_ns;  /* The time of the last good answer. */
    uint64_t count;
};

/* ---- read.c ---- */
void read_init(struct group_session *g);
/* Clears the latencies and counters of a link that gets another member. */
void read_forget_replica(struct group_session *g, uint32_t replica);
/* `done` is never called from inside this call. A BLOCK_STATUS may end before its range does. */
void session_read_begin(struct group_session *g, struct session_read *read, struct read_query query,
                        void (*done)(struct session_read *, int));
/* Returns true if the read goes on after it has tried all connected replicas. */
bool session_read_is_stalled(const struct session_read *read);
/* Cancels a read. Its `done` is not called, and late answers are dropped. */
void session_read_cancel(struct session_read *read);
void read_pump(struct group_session *g);
void read_link_down(struct group_session *g, uint32_t replica);
/*
 * Handles a DATA, a BLOCK_STATUS_REPLY or a NACK that answers a read. Returns NULL, or a
 * description of the fault if the message violates the protocol.
 */
const char *read_answer(struct group_session *g, uint32_t replica, const struct msg *m,
                        struct buf *payload);
struct buf *read_payload_buf(struct group_session *g, uint32_t replica, const struct msg *m,
                             uint32_t len);

/* ---- route.c ---- */
enum read_class route_class(const struct session_read *r);
/* Returns the untried replica to ask next, or SESSION_LINKS_MAX if there is none. */
uint32_t route_choose(const struct group_session *g, const struct session_read *r,
                      uint64_t watermark, uint64_t now);
void route_sample(struct read_latency *l, uint64_t now, uint64_t took_ns);

#endif
