/* SPDX-License-Identifier: Apache-2.0 */
/* Tells managers, front ends and tools which members a shard has (INVENTORY and FIND). */
#ifndef QBD_REPLICA_ADMIN_INVENTORY_H
#define QBD_REPLICA_ADMIN_INVENTORY_H

#include "replica/shard/shard.h"

/* Returns the shard's summary and one group's row, as INVENTORY would report them now. */
struct shard_summary inventory_peek(struct replica *r, uint64_t group, struct member_row *ret);
/* Handles INVENTORY. The reply has the rows that have changed since the request's cursor. */
void inventory_serve(struct caller *c, const struct msg *m);

/* The size of a find_reply with all its rows. */
#define FIND_REPLY_BYTES (sizeof(struct find_reply) + ROWS_PER_MESSAGE * sizeof(struct found_group))
/* Appends the shard's matching groups to the reply, as far as they fit. */
void inventory_find(struct replica *r, const struct find_request *request,
                    struct find_reply *reply);

#endif
