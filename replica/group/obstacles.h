/* SPDX-License-Identifier: Apache-2.0 */
/* Records and reports why other replicas do not help a group. */
#ifndef QBD_REPLICA_GROUP_OBSTACLES_H
#define QBD_REPLICA_GROUP_OBSTACLES_H

#include "replica/group/group.h"

/* Call it for each reply from a contact of the group. */
void obstacles_note_reply(struct replica_group *g, const struct peer *p, const struct msg *m);
/* Notes that the peer's last reply has yielded a fragment that this coded member needs. */
void obstacles_note_fragment(struct replica_group *g, const struct peer *p);
/* Notes that the peer cannot read any block that a resync still needs from one chunk. Without this
 * call, the peer would count as helpful if its last reply has supplied other blocks. */
void obstacles_note_damage(struct replica_group *g, const struct peer *p);
/*
 * Reports a catch-up, resync or repair that has made no progress for a while because no peer helps.
 * g->state must be current.
 */
void obstacles_report(const struct replica_group *g, uint64_t oldest_repair_ns,
                      struct json_t *problems);

#endif
