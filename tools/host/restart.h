/* SPDX-License-Identifier: Apache-2.0 */
/* Restarts the daemons of this host while the volumes stay in use (docs/guide/upgrade.md).
 * A result of type int is 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_HOST_RESTART_H
#define QBD_TOOLS_HOST_RESTART_H

#include "tools/host/disruption.h"
#include "tools/host/setup/host.h"

/* Waits for this host's turn, restarts one daemon after the other, and waits until the replicas
 * have caught up. The waits have no time limit, and print their reasons. With `force`, it also
 * restarts a host that a volume needs. It skips the disks that were already down, with a
 * warning. After a failure the host keeps its turn, unless disruption_confirm() has failed. */
MUST_USE int restart_host(const struct host *h, bool force, struct disruption *d, struct why *why);

#endif
