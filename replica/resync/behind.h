/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The state machine of a member that is behind its group (docs/internals/resync.md). The member
 * first tries a catch-up, which copies entries from a peer's log. If no log reaches back, it needs
 * a resync, which copies the changed blocks.
 *
 * behind_step() makes all decisions. It starts and stops three workers, which report to it with
 * events and do not know each other:
 * - catchup.c fetches entries.
 * - list.c fetches a source's list of regions.
 * - fill.c and fetch.c fetch the stale blocks.
 *
 *     NONE -> MARKING -> DRAINING -> LISTING -> REDRAINING -> BEGINNING -> FILLING -> COMPLETING
 *      ^                    ^                                                 |           |
 *      |                    +--------------- no log reaches back -------------+           v
 *      |                    |                                                            NONE
 *     UNMARKING <------- WAITING
 *
 * An attempt that fails before BEGINNING returns to FILLING if an earlier resync has begun, and
 * otherwise to WAITING. A restarted member and a new learner also enter at one of these two.
 */
#ifndef QBD_REPLICA_RESYNC_BEHIND_H
#define QBD_REPLICA_RESYNC_BEHIND_H

#include "replica/group/group.h"

/*
 * How long to wait for an unreachable voter, whose log may still have the entries that the other
 * logs no longer have.
 */
#define CATCHUP_DECIDE_NS (10 * NS_PER_S)
/* How long a chosen entry waits for space on a full disk before a resync skips it. */
#define FULL_WAIT_NS (3 * NS_PER_S)

enum resync_phase {
    RESYNC_NONE,     /* The group is complete, as far as this replica knows. */
    RESYNC_MARKING,  /* The "needs resync" mark is being made durable. */
    RESYNC_WAITING,  /* A catch-up shows whether to begin a resync or whether the logs suffice. */
    RESYNC_DRAINING, /* The overlay is drained before the listing. */
    RESYNC_LISTING,
    RESYNC_REDRAINING, /* The overlay must be empty when the log position moves. */
    RESYNC_BEGINNING,  /* Later entries wait until the new log position is durable. */
    RESYNC_FILLING,    /* Deltas are fetched, then blocks. */
    RESYNC_COMPLETING,
    RESYNC_UNMARKING,  /* The logs suffice, and the removal of the mark is being made durable. */
    RESYNC_RECOVERING, /* An operator's recovery is being made durable, and ends the resync. */
};

/* A catch-up also runs during a resync, because blocks may be as of a later slot. */
enum catchup_state {
    CATCHUP_IDLE,
    CATCHUP_RUNNING,
    CATCHUP_PAUSING,   /* No peer could help, or the disk is full. The timer tries again. */
    CATCHUP_SUSPENDED, /* A resync is beginning. */
};

enum behind_event_type {
    /* From the rest of the replica. */
    BEHIND_RESTARTED,
    BEHIND_LACKS,       /* `at` is chosen. With slot 0, the peers are asked if they have more. */
    BEHIND_STREAM_FULL, /* The same, and the entry has not fitted on the disk since since_ns. */
    BEHIND_HAS_ROOM,    /* A write-back has made room for more blocks. */
    BEHIND_OUTVOTED,    /* The log contradicts the other voters, and must not change any more. */
    BEHIND_STOP,
    /* After BEHIND_STOP, the records of a recovery were appended. The member becomes complete with
     * the data that it has, so stale blocks stay outdated. */
    BEHIND_RECOVERED,
    BEHIND_JOINED, /* After BEHIND_STOP, the member has become the partner of a recovery. */
    /* From catchup.c. `at` is the commit of `peer`. After the first two, it continues by itself. */
    BEHIND_ADVANCED, /* The commit has risen, and n_entries were appended. */
    BEHIND_LOG_TOO_SHORT,
    BEHIND_LOG_ENDED, /* The peer has no entry to send now. */
    BEHIND_NO_SPACE,  /* The next entry does not fit. With is_full, the disk is the reason. */
    BEHIND_NO_PEER_HELPED,
    /* From list.c and fill.c. */
    BEHIND_LISTED,
    BEHIND_NOT_LISTED,
    BEHIND_RETIRED, /* A source's membership no longer includes this member. */
    BEHIND_FILLED,
    /* From the store and the timer. */
    BEHIND_MARK_SAVED,
    BEHIND_DRAINED,
    BEHIND_BEGUN,
    BEHIND_COMPLETED,
    BEHIND_NOT_COMPLETED,
    BEHIND_RECOVERY_SAVED,
    BEHIND_TIMER,
};

struct behind_event {
    enum behind_event_type type;
    struct log_pos at;
    const struct peer *peer;
    uint64_t since_ns;
    uint32_t n_entries;
    bool is_full;
};

/* The workers write their figures here, because the figures outlast them. */
struct resync_progress {
    bool waits_for_space; /* The disk had no space for the blocks that were last requested. */
    /* In bytes per second: the data that is installed, and the stale blocks that are finished, with
     * or without data. */
    uint64_t data_rate, finish_rate;
    uint64_t source_ns;     /* The WAL latency that a source last reported. */
    uint64_t learned_bytes; /* The data that a new learner has taken from logs. */
};

/* The part of the state that other modules may read. */
struct behind_state {
    enum resync_phase phase;
    enum catchup_state catchup;
    struct log_pos target; /* The highest position that the group is known to have reached. */
    uint64_t since_ns;     /* When the need for a resync was detected. */
    const char *refused;   /* A static text that says why the resync cannot begin, or NULL. */
    struct resync_progress progress;
};

void behind_init(struct replica_group *g);
/* It needs no BEHIND_STOP, and calls neither the store nor the reactor. */
void behind_free(struct replica_group *g);
/* It may stop and free the worker that calls it. */
void behind_step(struct replica_group *g, const struct behind_event *ev);
/* A step for an event without arguments. */
void behind_tell(struct replica_group *g, enum behind_event_type type);
/* A step for BEHIND_LACKS. It neither steps the acceptor nor stops a worker. */
void behind_lacks(struct replica_group *g, const struct log_pos *at);

const struct behind_state *behind_state(const struct replica_group *g);
/* Returns true for a learner that may still get all its data from the logs, without a resync. */
bool behind_is_new_learner(const struct replica_group *g);
/* Returns false while entries are more urgent than blocks. */
bool behind_may_fetch_blocks(const struct replica_group *g);
/* Returns true if the group is stuck because its next chosen entry does not fit on the disk. */
bool behind_waits_for_space(const struct replica_group *g);
/* Returns NULL if a recovery may end the resync now, or else a static text with the reason. */
const char *behind_refuses_recovery(const struct replica_group *g);
/* Returns true if the message was queued until the start of a resync is durable. */
bool behind_defers_open(const struct caller *c, struct replica_group *g, const struct msg *m);
/* Updates g->state, and records the time if the state has changed. */
void behind_note_state(struct replica_group *g);

#endif
