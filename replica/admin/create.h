/* SPDX-License-Identifier: Apache-2.0 */
/* The requests that make a member without a vote of its group. */
#ifndef QBD_REPLICA_ADMIN_CREATE_H
#define QBD_REPLICA_ADMIN_CREATE_H

#include "base/proto/pair_recovery.h"
#include "replica/group/group.h"

/*
 * Handles CREATE, which is idempotent for the same content. Replies once the group's record is
 * durable.
 */
void replica_create_group(struct caller *c, const struct msg *m);
/* Handles RECOVER. Replies once the recovery is durable. */
void replica_recover_group(struct caller *c, const struct msg *m);
/* Handles RECOVER_PAIR in the same way. */
void replica_recover_pair(struct caller *c, const struct msg *m);
/* Returns the member's ballot history, continued with its log up to this slot. */
struct log_history replica_history_through(const struct replica_group *g, uint64_t last);
/* Describes a member of a coded group as the partner of a recovery. */
struct recovery_partner replica_as_partner(const struct replica_group *g);
/* Returns NULL if it can become that partner now, or else a static text with the reason. */
const char *replica_refuses_join(const struct replica_group *g);

#endif
