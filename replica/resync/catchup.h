/* SPDX-License-Identifier: Apache-2.0 */
/* Fetches missing entries from the peers' logs. It is a worker of behind.h. */
#ifndef QBD_REPLICA_RESYNC_CATCHUP_H
#define QBD_REPLICA_RESYNC_CATCHUP_H

#include "replica/resync/behind.h"

/* The answers of the peers since the last progress, as numbers of contacts. */
struct catchup_tally {
    unsigned asked;                  /* They have answered. */
    unsigned behind;                 /* Voters that are not ahead of this member. */
    unsigned too_old;                /* Their logs do not reach back. */
    unsigned sources;                /* Those of too_old that have all blocks for a resync. */
    unsigned voters, too_old_voters; /* Without the voters that are known to be gone. */
};

void catchups_init(struct replica *r);
/* Resumes the catch-ups that wait for room in the store, if there is room again. */
void catchups_continue(struct replica *r);

/* The caller frees the result with free(). `progress` must outlive it. */
struct catchup *catchup_new(struct replica_group *g, struct resync_progress *progress);
/* Asks the next peer. Events may follow at once. */
void catchup_run(struct catchup *c);
/* Like catchup_run(), but it counts the current peer as not helpful. */
void catchup_skip_peer(struct catchup *c);
/* No event follows. The answers so far still count. */
void catchup_stop(struct catchup *c);
void catchup_forget_answers(struct catchup *c);
struct catchup_tally catchup_tally(struct replica_group *g);

#endif
