/* SPDX-License-Identifier: Apache-2.0 */
/* Decides whether a member may answer for a snapshot, and serves its snapshot table. */
#ifndef QBD_REPLICA_SERVER_SNAPSHOTS_H
#define QBD_REPLICA_SERVER_SNAPSHOTS_H

#include "replica/server/connection.h"

bool snapshots_are_served(const struct replica_group *g);
/*
 * Call it when a read of a snapshot arrives. It may raise the commit or start a catch-up. After
 * DATA_OK, call snapshot_check_data() when the snapshot's slot is applied.
 */
enum data_status snapshot_admit(struct replica_group *g, const struct snapshot_ref *ref);
enum data_status snapshot_check_data(const struct replica_group *g, const struct snapshot_ref *ref);
/* Returns true if the store's table belongs to the committed membership. */
bool snapshot_table_is_current(const struct replica_group *g);
/* Sends a TABLE_REPLY. SOURCE_OK needs a current table. `space` may be NULL. */
void snapshot_table_send(const struct replica_group *g, struct reply_to to,
                         enum source_status status, const uint64_t *space);
/* Handles TABLE. */
void snapshot_table_serve(struct caller *c, const struct msg *m);

#endif
