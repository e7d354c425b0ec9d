/* SPDX-License-Identifier: Apache-2.0 */
/* Serves the contents of the local store to peers, for resync, repair and scrub. */
#ifndef QBD_REPLICA_SERVER_SOURCE_H
#define QBD_REPLICA_SERVER_SOURCE_H

#include "base/rpc/server.h"

/* Each function handles the request of its name. If the member cannot help, the reply has an enum
 * source_status that says why. An unknown member answers NACK. */
void source_serve_regions(struct caller *c, const struct msg *m);
void source_serve_chunks(struct caller *c, const struct msg *m);
void source_serve_blocks(struct caller *c, const struct msg *m);
void source_serve_digests(struct caller *c, const struct msg *m);
void source_serve_crcs(struct caller *c, const struct msg *m);
/* Drops the requests of a caller that leaves. */
void source_leave(struct caller *c);

#endif
