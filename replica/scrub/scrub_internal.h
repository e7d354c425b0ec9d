/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The declarations that the scrub's files share (docs/internals/resync.md#9-scrub). scrub.c runs
 * the passes and reports their results, and compare.c compares with the peers.
 */
#ifndef QBD_REPLICA_SCRUB_SCRUB_INTERNAL_H
#define QBD_REPLICA_SCRUB_SCRUB_INTERNAL_H

#include "base/util/bits.h"
#include "replica/scrub/scrub.h"

/* Bytes per second, when an operator requests the full rate. */
#define SCRUB_RATE_NOW (UINT64_C(1) << 30)
/* The lowest rate, so that a pass ends whatever the options say. */
#define SCRUB_RATE_LEAST (UINT64_C(1) << 20)
#define SCRUB_WEEK_S UINT64_C(604800)
#define SCRUB_START_NS (60 * NS_PER_S) /* The delay of the first pass after the daemon starts. */
#define SCRUB_SAVE_BYTES (UINT64_C(1) << 30)
/* The comparison of a region is paced like a read of this size, even if the region is empty. */
#define SCRUB_COMPARE_BYTES (UINT64_C(128) << 10)
#define SCRUB_STEP_BYTES (UINT64_C(128) << 10) /* The most data that store_scrub_next() reads. */
/* A step waits at most this long for its turn, which keeps the lowest rate. */
#define SCRUB_TURN_NS (SCRUB_STEP_BYTES * NS_PER_S / SCRUB_RATE_LEAST)
#define SCRUB_ANSWER_NS (2 * NS_PER_S)
#define SCRUB_AGAIN_NS (200 * NS_PER_MS)
/* The interval between attempts to reach an absent peer. */
#define SCRUB_CONNECT_NS (30 * NS_PER_S)
/* How long repairs may take before the remaining bad blocks count as unrepaired. */
#define SCRUB_SETTLE_NS (20 * NS_PER_S)
#define SCRUB_ASKS 3u /* The number of attempts to compare a chunk at a common slot. */
/* The number of ranges that are kept. A pass rechecks its findings before they exceed it. */
#define SCRUB_FINDINGS_MAX 1024u
#define SCRUB_NAMED_MAX 64u /* The number of ranges that the status lists. */

struct scrub_range {
    uint64_t group, view, block; /* `view` is the slot of a snapshot, or 0 for the volume itself. */
    uint32_t nblocks;
    bool lost;
};

struct scrub_list {
    struct scrub_range range[SCRUB_FINDINGS_MAX];
    uint32_t n;
    uint64_t blocks; /* Includes the blocks that did not fit into `range`. */
};

struct scrub_report {
    uint64_t id;
    bool asked, full_rate; /* An operator has requested the pass, and also the full rate. */
    uint64_t only;         /* The volume to scrub, or 0 for all volumes. */
    uint64_t total_bytes, done_bytes, verified_bytes;
    uint64_t bad_blocks, lost_blocks, rewritten_pages;
    uint64_t divergent_blocks, divergent_peer_blocks;
    uint64_t compared_chunks, skipped_chunks;
    uint64_t finished_at; /* In seconds since 1970. */
    /* The bad, lost or divergent blocks. After the pass, only those that remain unrepaired. */
    struct scrub_list found;
    struct scrub_list undecided; /* The blocks that differ between replicas without a majority. */
};

struct scrub_answer {
    struct scrub *scrub;
    struct peer_request request; /* It is active while the reply is awaited. */
    bool may_reconnect;          /* The request went to a connection that was already open. */
    bool has_arrived;            /* A usable reply has filled in the fields below. */
    uint64_t applied, comparable[REGION_CHUNKS / 64];
    struct chunk_digest chunk[REGION_CHUNKS];
    uint64_t changed_at; /* This field and those below describe a single chunk. */
    uint32_t nblocks;
    uint32_t crc[CHUNK_BLOCKS];
};

struct scrub {
    struct replica *replica;
    struct timer timer;
    enum scrub_state {
        SCRUB_IDLE,
        SCRUB_META,
        SCRUB_VERIFY,
        SCRUB_DIGESTS,
        SCRUB_CRCS,
        SCRUB_SETTLE,
        SCRUB_RECHECK
    } state;
    bool busy; /* The store is working on a step. */
    uint64_t last_id;
    struct scrub_report now, last; /* last.id is 0 until the first pass ends. */
    struct {
        uint64_t id, group;
        bool full_rate;
    } asked; /* The requested pass. Its id is 0 if there is none. */
    uint64_t background_rate, interval_ns, next_pass_ns;
    /* Throttling. */
    uint64_t rate, next_step_ns;
    struct background_piece piece; /* The step that reads data. */
    uint64_t unsaved_bytes;
    bool stalled;        /* So many repairs are open that the scrub pauses. */
    uint64_t stalled_ns; /* When that pause ends at the latest. */
    /* The current position. */
    struct list *cursor; /* The element of groups.live after which the pass continues. */
    uint64_t group;      /* 0 if there is none yet, or it was dropped. */
    uint32_t region, next_region;
    struct store_scrub step;
    struct store_scrub_meta meta;
    struct store_digest digest;
    struct store_crcs crcs;
    struct store_read read;
    struct scrub_range recheck; /* The rest of the range that is being read again. */
    uint32_t next_recheck;
    struct scrub_list still; /* The findings that a recheck has found still damaged. */
    bool resumes;            /* The pass continues after the recheck. */
    /* The comparison with the peers. */
    struct scrub_answer answer[MEMBERS_MAX];
    unsigned n_answers, asks; /* `asks` counts the attempts to compare, up to SCRUB_ASKS. */
    uint64_t view; /* The slot of the snapshot that is compared, or 0 for the volume itself. */
    bool waiting;
    uint64_t deadline_ns;
    /* The region's chunks that are still to be compared, and those whose digests differ. */
    uint64_t todo[REGION_CHUNKS / 64], differ[REGION_CHUNKS / 64];
    unsigned chunk;
};

/* scrub.c */
void scrub_schedule(struct scrub *sc, uint64_t at_ns);
/* Call it before each request to the store. */
void scrub_step_begins(struct scrub *sc);
/*
 * Ends the current step. Call it first in each store callback. Returns false if the replica is
 * closing.
 */
MUST_USE bool scrub_step_ended(struct scrub *sc);
void scrub_list_add(struct scrub_list *l, uint64_t group, uint64_t view, uint64_t block, bool lost);
/* Continues with the region's next snapshot, or with the next region. */
void scrub_view_over(struct scrub *sc);
struct replica_group *scrub_group(struct scrub *sc);

/* replica/scrub/compare.c */
void scrub_compare_begin(struct scrub *sc);
void scrub_compare_run(struct scrub *sc);
/* Ends the requests to the peers. Later replies are dropped. */
void scrub_stop_waiting(struct scrub *sc);

static inline uint64_t scrub_now_ns(const struct scrub *sc)
{
    return io_now(sc->replica->reactor);
}

#endif
