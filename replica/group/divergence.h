/* SPDX-License-Identifier: Apache-2.0 */
/* Detects committed logs that contradict each other (protocol.md D1 to D3). */
#ifndef QBD_REPLICA_GROUP_DIVERGENCE_H
#define QBD_REPLICA_GROUP_DIVERGENCE_H

#include "replica/shard/shard.h"

struct json_t;
struct replica_group;

/* The volatile state of divergence.c. The findings are durable: see store_divergence(). */
struct divergence {
    uint64_t compared; /* The commit slot at the time when all voters were last asked. */
    /* The slot at which the last BEAT contradicted the local committed log, or 0. */
    uint64_t frontend_slot;
    struct timer timer;
};

/* These begin and end the comparisons of a live group's history with those of the other voters. */
void divergence_start(struct replica_group *g);
void divergence_stop(struct replica_group *g);
/* Schedules a comparison with the other voters if the committed log has grown since the last. */
void divergence_note_commit(struct replica_group *g);
/*
 * Returns true if too many voters contradict this replica. It then takes no part in the group until
 * an operator decides.
 */
bool divergence_is_outvoted(const struct replica_group *g);
/* Returns true if this replica is outvoted, or contradicts a voter that is not outvoted. */
bool divergence_is_unresolved(const struct replica_group *g);
/* Returns true if no data may be exchanged with the replica `identity`. */
bool divergence_excludes(const struct replica_group *g, const struct uuid *identity);
/*
 * Both functions check a message before it is handled. They return false if the request must be
 * refused, or if the reply must not be used.
 */
bool divergence_admits_request(struct caller *from, struct replica_group *g, const struct msg *m);
bool divergence_admits_answer(struct peer *p, struct replica_group *g, const struct msg *m);
/* Sends HISTORY to a peer that is up. Its answer arrives before the answer to any later request. */
void divergence_ask(struct replica_group *g, struct peer *p);
/* Handles a peer's HISTORY, and answers with the local one. */
void divergence_on_history(struct caller *from, struct replica_group *g, const struct msg *m);
/* Call it for each group when a connection to a peer has opened. */
void divergence_peer_is_up(struct replica_group *g, struct peer *p);
/* Appends `log_diverged` to the JSON array if there is a contradiction. */
void divergence_report(const struct replica_group *g, struct json_t *problems);

#endif
