/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The state of a resync, which makes a group complete again when no peer's log reaches back to this
 * replica's log (docs/internals/resync.md). The work is divided as follows:
 * - resync.c goes from "needs resync" to the start of the resync, and from the last block to
 *   "complete".
 * - list.c fetches the source's list of regions.
 * - fill.c fetches the deltas and chooses the next chunk.
 * - fetch.c handles one request for blocks: it chooses the source and processes the reply.
 * - throttle.c limits the rate.
 */
#ifndef QBD_REPLICA_RESYNC_H
#define QBD_REPLICA_RESYNC_H

#include "base/daemon/config.h"
#include "replica/store/store.h"

#define RESYNC_REQUESTS_MAX 64u
/* The limit on the bytes requested from one source and not yet received. */
#define RESYNC_PER_SOURCE_BYTES (4u << 20)
/* The limits on outstanding requests, and on blocks per request, while clients are active. */
#define RESYNC_GENTLE_REQUESTS 2u
#define RESYNC_GENTLE_BLOCKS 16u
#define RESYNC_TICK_NS (50 * NS_PER_MS)
#define RESYNC_ANSWER_NS (5 * NS_PER_S) /* The timeout for a source's reply. */
/* How long to keep blocks that were read as of a slot beyond the local log. */
#define RESYNC_AHEAD_NS (10 * NS_PER_S)
/* How long to avoid a source that cannot help at the moment. */
#define RESYNC_BEHIND_NS (200 * NS_PER_MS)
#define RESYNC_INCOMPLETE_NS (2 * NS_PER_S)
/* How long not to count on a source that hangs or needs a resync itself. */
#define RESYNC_HOPELESS_NS (10 * NS_PER_S)
/* The delay before a refused start of a resync is tried again. */
#define RESYNC_REFUSED_NS (30 * NS_PER_S)

struct peer;
struct replica_group;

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

/* A request for one range of stale blocks within a chunk. */
struct resync_request {
    struct list link; /* In resync.requests. */
    struct replica_group *group;
    enum { RESYNC_TO_ASK, RESYNC_ASKED, RESYNC_INSTALLING } state;
    bool begun; /* The store has reserved space. */
    struct store_resync c;
    uint64_t chunk; /* The chunk's first block. The bitmaps below start at this block. */
    uint64_t want[CHUNK_BLOCKS / 64];
    /* By peer index: the blocks that were damaged there at or after the start slot. */
    uint64_t said_bad[CONFIG_REPLICAS_MAX][CHUNK_BLOCKS / 64];
    uint64_t said_at; /* The lowest slot of the replies that reported such damage, or 0. */
    /*
     * A reply was older than damage that has since been found here. The next reply must be as of
     * this replica's applied position or later.
     */
    bool newer;
    struct peer *peer;
    uint64_t cookie, asked_ns;
    uint64_t exhausted_ns; /* Since when no peer is left to ask, or 0 if a peer is left. */
};

struct resync {
    enum resync_phase phase;
    /*
     * While a state change was being made durable, catch-up found that the logs do not reach back.
     */
    bool wanted_again;
    bool retired; /* A source's membership no longer includes this replica. */
    /* CREATE named this replica as a learner, so it is resynced even though it was voted out. */
    bool invited;
    const char *refused; /* Why the resync cannot begin, or NULL. */
    uint64_t since_ns;   /* When the need for a resync was detected. */
    struct timer timer;
    /* The source's list of regions. */
    struct peer *source;
    uint64_t cookie;
    unsigned sources_tried;
    struct store_region *listing;
    uint32_t n_listing, cap_listing;
    struct log_pos at;
    struct membership membership;
    /* The OPENs that arrived in RESYNC_BEGINNING. They are answered once the start is durable. */
    struct list deferred_opens; /* struct deferred_open */
    /* The deltas, and the walk over the stale chunks. */
    enum { RESYNC_DELTAS, RESYNC_BLOCKS } pass;
    uint64_t cursor, next_cursor;
    struct store_stale stale;
    /*
     * walking: the store searches for the next stale chunk. in_walk: the call to the store has not
     * returned. walked: the result has arrived.
     */
    bool walking, in_walk, walked;
    bool walk_abandoned;  /* The pending result belongs to an abandoned walk. */
    bool round_over;      /* The walk has reached the end. */
    uint64_t checkpoints; /* The store's checkpoint count when the last round ended. */
    struct {
        enum { DELTA_NONE, DELTA_TO_ASK, DELTA_ASKED, DELTA_TAKEN } state;
        uint32_t region;
        struct peer *peer;
        uint64_t cookie, asked_ns;
    } delta;
    /* The requests for blocks. */
    struct list requests;
    unsigned n_requests;
    uint64_t asked_bytes[CONFIG_REPLICAS_MAX]; /* Indexed like replica.peers. */
    uint64_t avoid_until_ns[CONFIG_REPLICAS_MAX];
    /*
     * The peer hangs or needs a resync itself. Until this time, no request waits for blocks that
     * the peer may have later.
     */
    uint64_t hopeless_until_ns[CONFIG_REPLICAS_MAX];
    /* Since when received blocks have waited for slots that are missing here, or 0. */
    uint64_t ahead_ns;
    struct log_pos ahead;
    /* For the status. */
    uint64_t counted_ns, counted_bytes, rate, source_ns;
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
/* Returns the time at which pace_allows() becomes true. */
uint64_t pace_next(const struct pace *p, uint64_t now_ns);

#endif
