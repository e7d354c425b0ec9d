/* SPDX-License-Identifier: Apache-2.0 */
/* Connects the modules that work for a member, and starts and stops them together. */
#ifndef QBD_REPLICA_ADMIN_MEMBER_H
#define QBD_REPLICA_ADMIN_MEMBER_H

#include "replica/group/group.h"

/* Prepares the groups and the peers of a shard. */
void members_init(struct replica *r);
/* Adds a live member with the state of all modules. The shard owns it. */
struct replica_group *replica_add_group(struct replica *r, const struct acceptor_state *s);
/* Ends the group's timers and its requests to peers. */
void replica_stop_group(struct replica_group *g);

#endif
