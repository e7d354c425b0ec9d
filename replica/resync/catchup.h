/* SPDX-License-Identifier: Apache-2.0 */
/* Fetches missing entries from a peer's log (protocol.md A7). */
#ifndef QBD_REPLICA_RESYNC_CATCHUP_H
#define QBD_REPLICA_RESYNC_CATCHUP_H

#include "replica/group/group.h"

/*
 * How long to wait for an unreachable voter, whose log may still have the entries that the other
 * logs no longer have.
 */
#define CATCHUP_DECIDE_NS (10 * NS_PER_S)
#define CATCHUP_RETRY_NS (200 * NS_PER_MS)
/* How long a chosen entry waits for space on a full disk before a resync skips it. */
#define FULL_WAIT_NS (3 * NS_PER_S)

struct catchup {
    struct replica_group *group;
    enum {
        CATCHUP_IDLE,
        CATCHUP_CONNECTING,
        CATCHUP_RECEIVING,
        CATCHUP_BLOCKED,
        CATCHUP_THROTTLED,
        CATCHUP_PAUSING,
        CATCHUP_SUSPENDED
    } state;
    struct list blocked_link; /* In catchups.blocked while the state is BLOCKED. */
    /* Since when the next entry, which is chosen, has not fitted on the full disk, or 0. */
    uint64_t full_since_ns;
    struct peer_request request; /* It is active in the states CONNECTING and RECEIVING. */
    unsigned next_peer;          /* The index of the peer to try next. */
    unsigned failed_peers;       /* The number of consecutive peers that brought no progress. */
    uint64_t stalled_ns;         /* Since when no voter has helped, or 0. */
    uint64_t too_old_ns;         /* When a peer first reported that its log does not reach back. */
    /* Of the too_old peers, the peer with the highest commit, as an index for peer_of_group(). */
    unsigned best_peer;
    uint64_t best_commit;
    uint64_t heard_ns; /* When the request was sent or last made progress. */
    struct log_pos from;
    struct log_pos target; /* The highest position that the group is known to have reached. */
    uint64_t total_entries;
    uint64_t learned_bytes; /* The data that a new learner has taken from logs. */
    uint32_t n_entries;
    struct entry **entries; /* The piece that is arriving, or NULL while n_entries is 0. */
    struct timer timer;
};

void catchups_init(struct replica *r);
void catchup_init(struct replica_group *g);
/*
 * Starts a catch-up because the group has chosen `target`, which this replica lacks. If
 * target->slot is 0, it asks the peers whether they have more entries.
 */
void catchup_wanted(struct replica_group *g, const struct log_pos *target);
/* Resumes the blocked catch-ups if there is room again. */
void catchup_continue(struct replica *r);
/*
 * Takes over from a stream that was ended because the chosen entry at `target` has not fitted on
 * the full disk since since_ns.
 */
void catchup_disk_is_full(struct replica_group *g, const struct log_pos *target, uint64_t since_ns);
/* Returns true if the group cannot go on because its next chosen entry does not fit on the disk. */
bool catchup_waits_for_space(const struct replica_group *g);
void catchup_stop(struct replica_group *g);
/* Suspends catch-up while a resync begins. No request is sent until catchup_release(). */
void catchup_suspend(struct replica_group *g);
/*
 * Restarts a suspended catch-up after in_ns, to find out whether entries are missing and which peer
 * has them.
 */
void catchup_release(struct replica_group *g, uint64_t in_ns);

#endif
