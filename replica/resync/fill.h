/* SPDX-License-Identifier: Apache-2.0 */
/* Fetches the stale blocks of a resync. It is a worker of behind.h. The structs are private to
 * fill.c, which chooses the chunks, and fetch.c, which fetches the blocks of one chunk. */
#ifndef QBD_REPLICA_RESYNC_FILL_H
#define QBD_REPLICA_RESYNC_FILL_H

#include "replica/resync/behind.h"
#include "replica/group/pairing.h"

#define RESYNC_REQUESTS_MAX 64u /* The limit on the chunks that are fetched at the same time. */
/* The limit on the bytes requested from one source and not yet received. */
#define RESYNC_PER_SOURCE_BYTES (4u << 20)
/*
 * While the pace is gentle, a resync has only this many exchanges in flight, and so have all
 * resyncs together at one source. Each is for at most RESYNC_SMALL_BLOCKS blocks of data.
 */
#define RESYNC_GENTLE_EXCHANGES 2u
#define RESYNC_SMALL_BLOCKS 16u
/* An urgent resync counts as active for this long after it has got blocks. */
#define RESYNC_URGENT_NS (3 * NS_PER_S)
/* How long to avoid a source that cannot help at the moment. */
#define RESYNC_BEHIND_NS (200 * NS_PER_MS)
#define RESYNC_INCOMPLETE_NS (2 * NS_PER_S)
/* How long not to count on a source that hangs or needs a resync itself. */
#define RESYNC_UNAVAILABLE_NS (10 * NS_PER_S)

/* The blocks of a chunk that were damaged at a member, at or after the start slot. */
struct source_damage {
    struct uuid member;
    uint64_t bad[CHUNK_BLOCKS / 64];
    uint64_t bound[CHUNK_BLOCKS]; /* An upper bound of the birth of each such block, or 0. */
};

/* The fetching of one chunk's stale blocks. It takes one or more exchanges, each of which is a
 * request and its reply. All bitmaps start at chunk.block. */
struct resync_request {
    struct list link; /* In resync_fill.requests. */
    struct resync_fill *fill;
    /* In the last two states, an exchange has begun in the store. */
    enum { RESYNC_TO_ASK, RESYNC_ASKED, RESYNC_INSTALLING } state;
    struct store_resync chunk;
    uint64_t since; /* A view's first exchange asks for the data that was born after this slot. */
    struct source_damage *damage; /* One element for each source that has reported damage. */
    unsigned n_damage;
    uint64_t damage_slot; /* The lowest slot of the replies that reported such damage, or 0. */
    /*
     * A reply was older than damage that has since been found here, or the sources have different
     * tables. The next reply must be as of this replica's applied position or later.
     */
    bool needs_newer_reply;
    uint64_t exhausted_ns; /* Since when no peer is left to ask, or 0 if a peer is left. */
    /* The current exchange. Its peer is NULL if it records blocks that no source has. */
    struct peer_request request;
    struct pairing pairing; /* It runs in the state RESYNC_ASKED. */
    uint64_t asked_ns;
    bool has_space;          /* The store has reserved new space for it. */
    uint32_t first, nblocks; /* The part of the chunk that was requested. */
};

struct resync_fill {
    struct replica_group *group; /* NULL if the fill was stopped while `in_store` was set. */
    bool in_store;               /* The store is working on `stale` or `delta.chunks`. */
    struct resync_progress *progress;
    struct timer timer;
    /* The pass over the stale chunks. */
    enum { PASS_DELTAS, PASS_BLOCKS, PASS_OVER } pass;
    uint64_t cursor; /* A block number. */
    struct store_stale stale;
    bool in_walk;
    bool blocked;         /* A request has to wait, so the pass stops until the next tick. */
    bool is_urgent;       /* The group lacks redundancy until this member is complete. */
    uint64_t checkpoints; /* The store's checkpoint count when the last pass ended. */
    struct {
        enum { DELTA_NONE, DELTA_TO_ASK, DELTA_ASKED } state;
        struct peer_request request;
        struct store_chunks chunks;
    } delta;
    /* A full disk. */
    bool skipped;      /* This pass had no space for some chunk. */
    bool freed;        /* An earlier pass has freed the blocks that can be freed. */
    uint64_t retry_ns; /* When the next pass begins, or 0 if the wait has not begun. */
    /* The requests for blocks. */
    struct list requests;
    unsigned n_requests, n_exchanges;
    /*
     * How many blocks of data the next chunk probably needs. An exchange reserves space for all
     * data that it asks for, so small exchanges let many sparse chunks be in flight.
     */
    uint32_t expected_blocks;
    /* Since when received blocks have waited for slots that are missing here, or 0. */
    uint64_t ahead_ns;
    struct log_pos ahead;
    /* The store's counters at counted_ns, for the rates in the status. */
    uint64_t counted_ns;
    struct store_resync_state counted;
};

static inline struct resync_source *resync_source(const struct resync_fill *f, const struct peer *p)
{
    return &contact_of(f->group, p)->source;
}

/* Returns how long to avoid a source that has replied with this enum source_status. */
static inline uint64_t resync_avoid_ns(uint32_t status)
{
    return status == SOURCE_INCOMPLETE ? RESYNC_INCOMPLETE_NS : RESYNC_BEHIND_NS;
}

/* Returns true while any urgent resync of the shard makes progress. */
static inline bool resync_urgent_is_active(const struct replica *r, uint64_t now_ns)
{
    return r->urgent_resync_ns != 0 && now_ns < r->urgent_resync_ns + RESYNC_URGENT_NS;
}

/* fill.c */
/* Ends with BEHIND_FILLED, in a later iteration. `progress` must outlive the fill. */
struct resync_fill *resync_fill_begin(struct replica_group *g, struct resync_progress *progress);
/* Both free the fill, which may be NULL. The second calls neither the store nor the reactor. */
void resync_fill_stop(struct resync_fill *f);
void resync_fill_free(struct resync_fill *f);
/* Makes the fill look for work as soon as possible. */
void resync_fill_soon(struct resync_fill *f);
/*
 * Returns true during a pass that frees blocks on a full disk. That needs no log entries, so the
 * resync must not begin again until the pass has ended. f may be NULL.
 */
bool resync_fill_is_freeing(const struct resync_fill *f);
/* Keeps further requests from the source for this time. */
void resync_avoid(struct resync_fill *f, const struct peer *p, uint64_t ns);
void resync_required_position(const struct replica_group *g, struct log_pos *ret);
void resync_note_reply_ahead(struct resync_fill *f, const struct log_pos *at);

/* fetch.c */
/* Creates the request for the chunk that the store has found, and tries to send it. */
void resync_blocks_want(struct resync_fill *f, const struct store_stale *stale);
/* Begins the request's next exchange if possible. It sets fill->blocked if new requests should
 * wait.
 */
void resync_blocks_ask(struct resync_request *rq);
/* Abandons the current exchange, and avoids its source for avoid_ns. The request stays. */
void resync_blocks_failed(struct resync_request *rq, uint64_t avoid_ns);
/* Frees the request. A later pass finds the chunk again if it is still stale. */
void resync_blocks_abandon(struct resync_request *rq);

#endif
