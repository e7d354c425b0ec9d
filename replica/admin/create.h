/* SPDX-License-Identifier: Apache-2.0 */
/* The requests that make a member without a vote of its group. */
#ifndef QBD_REPLICA_ADMIN_CREATE_H
#define QBD_REPLICA_ADMIN_CREATE_H

#include "base/rpc/server.h"

/*
 * Handles CREATE, which is idempotent for the same content. Replies once the group's record is
 * durable.
 */
void replica_create_group(struct caller *c, const struct msg *m);
/* Handles RECOVER. Replies once the recovery is durable. */
void replica_recover_group(struct caller *c, const struct msg *m);

#endif
