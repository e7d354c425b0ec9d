/* SPDX-License-Identifier: Apache-2.0 */
/* A shard whose files are copies waits for proof that they are current
 * (docs/internals/stamps.md#copied-files).
 *
 * Invariants:
 * - A member that the shard has loaded from copied files answers no holder until it is proven.
 * - The shard remembers that its files are copies until all these members are proven. */
#ifndef QBD_REPLICA_SERVER_PROOF_H
#define QBD_REPLICA_SERVER_PROOF_H

#include "replica/server/connection.h"

struct json_t;

void proof_init(struct replica *r);
/* Call proof_start() when recovery has ended, before the shard gets a connection. */
void proof_start(struct replica *r);
void proof_stop(struct replica *r);
/* Call it when a connection to a peer has opened. */
void proof_peer_is_up(struct replica *r);

/* Answers the PROOF of another disk. */
void proof_serve(struct caller *c, const struct msg *m);
/* Handles a peer's PROOF_REPLY. */
void proof_on_reply(struct replica *r, const struct peer *p, const struct msg *m);
/* Answers TRUST, with which an operator replaces the proof. */
void proof_serve_trust(struct caller *c, const struct msg *m);

/* Appends `disk_copied` to the JSON array if a member waits for proof. */
void proof_report(const struct replica *r, struct json_t *problems);

#endif
