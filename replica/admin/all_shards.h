/* SPDX-License-Identifier: Apache-2.0 */
/* The requests that the first shard answers for all shards. */
#ifndef QBD_REPLICA_ADMIN_ALL_SHARDS_H
#define QBD_REPLICA_ADMIN_ALL_SHARDS_H

#include "base/rpc/server.h"

/* The status lists a thread as missing if it has not replied within this time. */
#define SHARDS_STATUS_WAIT_NS NS_PER_S

/* These handle STATUS, FIND and SCRUB. The reply follows when the shards have answered. */
void all_shards_serve_status(struct caller *c, const struct msg *m);
void all_shards_serve_find(struct caller *c, const struct msg *m);
void all_shards_serve_scrub(struct caller *c, const struct msg *m);

#endif
