/* SPDX-License-Identifier: Apache-2.0 */
/* Drops or quarantines a member. */
#ifndef QBD_REPLICA_ADMIN_DROP_H
#define QBD_REPLICA_ADMIN_DROP_H

#include "replica/group/group.h"

/* Handles MEMBER_COMMAND. */
void drop_on_request(struct caller *c, const struct msg *m);
/* Returns true if the drop of some member is not durable yet. */
bool drop_is_pending(const struct replica *r);
/* Returns true if the member has its initial membership and no data. */
bool drop_is_unused(const struct replica_group *g);
/* Makes a live member unknown at once, moves it to groups.quarantined, and records that. */
void drop_into_quarantine(struct replica_group *g);

#endif
