/* SPDX-License-Identifier: Apache-2.0 */
/* Sends a peer the entries that its log lacks. */
#ifndef QBD_REPLICA_SERVER_CATCHUP_SOURCE_H
#define QBD_REPLICA_SERVER_CATCHUP_SOURCE_H

#include "replica/group/group.h"

struct connection;

/* The transfers of one connection. */
struct transfer_queue {
    struct list waiting; /* In order of arrival. */
    struct hash by_group;
    struct list link; /* In transfers.connections while a transfer waits. */
    bool sending;     /* A piece of the log is being sent. */
};

void catchup_source_stop(struct replica *r);
void catchup_source_init(struct replica *r);
/* Forgets the transfers that wait on a connection. */
void catchup_source_leave(struct connection *s);
/* Handles a CATCHUP request. */
void catchup_source_serve(struct caller *c, const struct msg *m);

#endif
