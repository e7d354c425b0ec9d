/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The state of a resync, which makes a group complete again when no peer's log reaches back to this
 * replica's log (docs/internals/resync.md). The work is divided as follows:
 * - resync.c goes from "needs resync" to the start of the resync, and from the last block to
 *   "complete".
 * - list.c fetches the source's list of regions.
 * - fill.c fetches the deltas and chooses the next chunk.
 * - fetch.c fetches the blocks of one chunk: it chooses the source and processes the replies.
 * - throttle.c limits the rate.
 */
#ifndef QBD_REPLICA_RESYNC_RESYNC_H
#define QBD_REPLICA_RESYNC_RESYNC_H

#include "replica/store/store.h"

#define RESYNC_ANSWER_NS (5 * NS_PER_S) /* The timeout for a source's reply. */
/* The delay before a refused start of a resync is tried again. */
#define RESYNC_REFUSED_NS (30 * NS_PER_S)

struct peer;
struct replica_group;
struct resync_fill;

enum resync_phase {
    RESYNC_NONE,     /* The group is complete, as far as this replica knows. */
    RESYNC_MARKING,  /* The "needs resync" mark is being made durable. */
    RESYNC_WAITING,  /* Catch-up decides whether to begin a resync or whether the logs suffice. */
    RESYNC_DRAINING, /* The overlay is drained before the listing. */
    RESYNC_LISTING,
    RESYNC_REDRAINING, /* The overlay must be empty when the log position moves. */
    RESYNC_BEGINNING,  /* Later entries wait until the new log position is durable. */
    RESYNC_FILLING,    /* Deltas are fetched, then blocks. */
    RESYNC_COMPLETING,
    RESYNC_UNMARKING, /* The logs suffice, and the removal of the mark is being made durable. */
};

/* A source's table and list of regions, as of position `at`. */
struct resync_listing {
    struct peer *source;
    uint64_t cookie;
    unsigned sources_tried;
    struct listed_region *region;
    uint32_t n, cap;
    struct log_pos at;
    struct membership membership;
    struct group_table *table;
};

/* Every group has this struct, so the larger parts exist only in the phases that need them. */
struct resync {
    enum resync_phase phase;
    /*
     * While a state change was being made durable, catch-up found that the logs do not reach back.
     */
    bool wanted_again;
    bool retired;         /* A source's membership no longer includes this replica. */
    bool waits_for_space; /* The disk had no space for the blocks that were last requested. */
    const char *refused;  /* Why the resync cannot begin, or NULL. */
    uint64_t since_ns;    /* When the need for a resync was detected. */
    struct timer timer;
    /* The OPENs that arrived in RESYNC_BEGINNING. They are answered once the start is durable. */
    struct list deferred_opens;     /* struct deferred_open */
    struct resync_listing *listing; /* In RESYNC_LISTING and RESYNC_REDRAINING, or else NULL. */
    struct resync_fill *fill;       /* In RESYNC_FILLING, or else NULL. */
    /*
     * For the status, in bytes per second: the data that is installed, and the stale blocks that
     * are finished, with or without data.
     */
    uint64_t rate, progress_rate;
    uint64_t source_ns; /* The WAL latency that a source last reported. */
};

/* The rate limit that all resyncs of this replica share (throttle.c). */
struct pace {
    uint64_t floor, ceiling; /* In bytes per second. */
    uint64_t rate;
    /* The bytes that may be requested now. It is negative if bytes were requested in advance. */
    int64_t allowance;
    uint64_t at_ns, adjusted_ns;
    /* Until this time, clients count as active here or at a source, or a catch-up waits. */
    uint64_t gentle_until_ns;
    bool gentle; /* The mode at the last adjustment. */
    bool busy;   /* A WAL was found to be slow since the last adjustment. */
};

void pace_init(struct pace *p, uint64_t floor, uint64_t ceiling, uint64_t now_ns);
/* Divides the floor and the ceiling among n shards that resync to the same disk. */
void pace_share(struct pace *p, unsigned n);
/*
 * Records the current and the quiet latency of the local WAL or a source's WAL. An `ns` of 0 means
 * that no client is active there.
 */
void pace_observe(struct pace *p, uint64_t ns, uint64_t quiet_ns, uint64_t now_ns);
/* Throttles until until_ns as if clients were active, because other traffic needs the network. */
void pace_give_way(struct pace *p, uint64_t until_ns);
/* Returns true while clients are active. Requests must then be few and small. */
bool pace_is_gentle(const struct pace *p, uint64_t now_ns);
/* Returns the current rate in bytes per second. */
uint64_t pace_rate(struct pace *p, uint64_t now_ns);
bool pace_allows(struct pace *p, uint64_t now_ns);
void pace_take(struct pace *p, uint64_t bytes);
/* Returns bytes that were taken for a request, but that its reply did not need. */
void pace_refund(struct pace *p, uint64_t bytes);
/* Returns the time at which pace_allows() becomes true. */
uint64_t pace_next(const struct pace *p, uint64_t now_ns);

#endif
