/* SPDX-License-Identifier: Apache-2.0 */
/* Tells the shard's background work what its clients do (replica/store/common/background.h). */
#ifndef QBD_REPLICA_SERVER_ACTIVITY_H
#define QBD_REPLICA_SERVER_ACTIVITY_H

struct replica;

/* The store must be open for both calls. */
void activity_start(struct replica *r);
void activity_stop(struct replica *r);

#endif
