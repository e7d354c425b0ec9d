/* SPDX-License-Identifier: Apache-2.0 */
/* Says which role may send which message to a replica, and which function answers it. */
#ifndef QBD_REPLICA_ROUTES_H
#define QBD_REPLICA_ROUTES_H

#include "replica/shard/shard.h"

/* Prepares r->server, but does not listen yet. With a NULL `tls`, connections are plain text. */
void routes_init(struct replica *r, struct tls *tls);

#endif
