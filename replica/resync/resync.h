/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The state of a resync, which makes a group complete again when no peer's log reaches back to this
 * replica's log (docs/internals/resync.md). The work is divided as follows:
 * - resync.c goes from "needs resync" to the start of the resync, and from the last block to
 *   "complete".
 * - list.c fetches the source's list of regions.
 * - fill.c fetches the deltas and chooses the next chunk.
 * - fetch.c fetches the blocks of one chunk: it chooses the source and processes the replies.
 * - replica/shard/throttle.c limits the rate.
 */
#ifndef QBD_REPLICA_RESYNC_RESYNC_H
#define QBD_REPLICA_RESYNC_RESYNC_H

#include "replica/group/group.h"

/* The delay before a refused start of a resync is tried again. */
#define RESYNC_REFUSED_NS (30 * NS_PER_S)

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

/* Every group has this struct, so the larger parts exist only in the phases that need them. */
struct resync {
    struct replica_group *group;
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

void resync_init(struct replica_group *g);
/* Continues an interrupted resync after recovery. */
void resync_resume(struct replica_group *g);
/* Call it when a write-back has freed space in the store. */
void resync_has_room(struct replica_group *g);
/* Catch-up calls this when no peer's log reaches back far enough. */
void resync_wanted(struct replica_group *g);
/* Catch-up calls this when the local log connects to the peers' logs. */
void resync_log_suffices(struct replica_group *g);
/* Returns true if the message was queued until the start of a resync is durable. */
bool resync_defers_open(const struct caller *c, struct replica_group *g, const struct msg *m);
void resync_stop(struct replica_group *g);
/* Returns NULL if a recovery may end the resync now, or else a static text with the reason. */
const char *resync_may_give_up(const struct replica_group *g);
/* Makes the member complete with the data that it has, so that stale blocks stay outdated. Call it
 * after resync_stop(), when the records of a recovery were appended. */
void resync_give_up(struct replica_group *g);
/* Frees the memory of a resync that was not stopped. It calls neither the store nor the reactor. */
void resync_free(struct replica_group *g);
/* These functions are for the other files of the resync. */
void resync_set_timer(struct replica_group *g, uint64_t in_ns);
void resync_give_way(struct replica_group *g, uint64_t in_ns);
void resync_listed(struct replica_group *g);
void resync_filled(struct replica_group *g);
/* Updates g->state, and records the time if the state has changed. */
void group_note_state(struct replica_group *g);

#endif
