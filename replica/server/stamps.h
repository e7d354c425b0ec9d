/* SPDX-License-Identifier: Apache-2.0 */
/* A replica's part in detecting a disk that went back in time (docs/internals/stamps.md).
 *
 * Invariants:
 * - After a failed check, no shard handles another message under the disk's identity. A holder
 *   relies on this, because it sends its requests directly behind a CHECK.
 * - The new identity quarantines the members of all shards with one write of the superblock. */
#ifndef QBD_REPLICA_SERVER_STAMPS_H
#define QBD_REPLICA_SERVER_STAMPS_H

#include "replica/server/connection.h"

/* After a start, holders wait at most this long for a manager to check the shard. */
#define STAMPS_WAIT_NS (5 * NS_PER_S)
/* The time that the other managers get if the first one has no stamp. */
#define STAMPS_GRACE_NS (250 * NS_PER_MS)

void stamps_init(struct replica *r);

/* Call stamps_start() when recovery has ended, before the shard gets a connection. */
void stamps_start(struct replica *r);
void stamps_stop(struct replica *r);
/* Returns true if the disk has failed a check since the daemon started. */
bool stamps_have_failed(struct replica *r);

/* Checks a stamp that this shard has asked for. Returns false if the disk has failed a check. */
MUST_USE bool stamps_check(struct replica *r, const char *observer, const struct stamp *stamp);
/* Answers CHECK. `g` is NULL if the shard does not have the member. */
void stamps_on_check(struct connection *s, const struct replica_group *g, const struct msg *m);
/* Checks the stamp of an INVENTORY. Returns false if the request must not be answered. */
MUST_USE bool stamps_on_inventory(struct connection *s, const struct msg *m);
/* Returns true if the shard still has members from before the disk took a new identity. */
bool stamps_has_former_members(const struct replica *r);
/* Adds the stamp, the former identity and SHARD_WENT_BACK. */
void stamps_summarize(const struct replica *r, struct shard_summary *summary);

/* Saves the contents of a holder's STAMPS. */
void stamps_save(struct replica_group *g, const struct msg *m);
/* Sends the saved stamps of the other voters, if there are any. */
void stamps_send(struct connection *s, const struct replica_group *g);

#endif
