/* SPDX-License-Identifier: Apache-2.0 */
/* Builds the JSON reply to STATUS. */
#ifndef QBD_REPLICA_ADMIN_STATUS_H
#define QBD_REPLICA_ADMIN_STATUS_H

#include "replica/group/group.h"

/* The number of groups that the status lists. The shards share it. */
#define STATUS_GROUPS_MAX 64u

/*
 * Merges the statuses of n shards into the replica's status. part[i] is NULL if shard i did not
 * reply; part[0] must not be NULL. The caller owns the returned reference.
 */
struct json_t *status_join(struct json_t *const *part, unsigned n);
/* Sends the status, and shortens it in place if it must. The caller keeps its reference. */
void status_send(struct replica *r, struct reply_to to, struct json_t *status);
/* These return true if the status has a fault of this one group, or of the shard. */
bool status_group_has_problem(const struct replica_group *g);
bool status_shard_has_problem(const struct replica *r);
/*
 * Returns the shard's status, in which `groups` has only the group `only`, or a selection
 * if that is 0. The caller owns the reference.
 */
struct json_t *replica_status_of(struct replica *r, uint64_t only);

#endif
