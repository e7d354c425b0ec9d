/* SPDX-License-Identifier: Apache-2.0 */
/* Carries qbd cluster start --minority from root to the daemons (docs/internals/trust.md, R7).
 *
 * The command writes a new id to minority.json in the host directory. A daemon cannot delete
 * that file. It therefore copies the id into its own directory when half of the hosts answer again,
 * which ends the order for all later starts on the host. These functions block. */
#ifndef QBD_BASE_DAEMON_MINORITY_H
#define QBD_BASE_DAEMON_MINORITY_H

#include "base/util/why.h"

/* Writes the id, which is not 0, to the host directory or to that of a daemon. Returns 0 or
 * -errno. */
MUST_USE int minority_save(const char *dir, int64_t id, struct why *why);
/* Returns the id of the order that is in force on the host, or 0. */
int64_t minority_in_force(const char *host_dir);

#endif
