/* SPDX-License-Identifier: Apache-2.0 */
/* The requests that an adoption sends directly to a replica, because it may have no manager.
 * A result is 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_HOST_SETUP_REPLICA_CALLS_H
#define QBD_TOOLS_HOST_SETUP_REPLICA_CALLS_H

#include "tools/host/setup/host.h"

/* Fails if the disk's address accepts a connection, unless another disk is known to run there. */
MUST_USE int replica_calls_check_stopped(const struct host *h, const struct book *book,
                                         const struct node *disk, struct why *why);
/* Tells all shards of a running disk that their files are current, even if they are copies. */
MUST_USE int replica_calls_trust(const struct host *h, const struct node *disk, struct why *why);

#endif
