/* SPDX-License-Identifier: Apache-2.0 */
/* Handles a proposer's requests. */
#ifndef QBD_REPLICA_SERVER_VOTE_H
#define QBD_REPLICA_SERVER_VOTE_H

#include "base/rpc/server.h"

/* Handles QUERY, PREPARE, OPEN, ACCEPT, BEAT, RELEASE and FORCE. */
void vote_serve(struct caller *c, const struct msg *m);
/* Handles FETCH, with which a new proposer reads one entry of this member's log. */
void vote_serve_fetch(struct caller *c, const struct msg *m);
/* Serves a CHAINED as an ACCEPT that waits in the backlog until its blocks have arrived. */
void vote_serve_chained(struct caller *c, const struct msg *m);

#endif
