/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps an upgrade host by host from beginning in a cluster that this build cannot work with. */
#ifndef QBD_TOOLS_HOST_OLD_HOSTS_H
#define QBD_TOOLS_HOST_OLD_HOSTS_H

#include "tools/host/setup/host.h"

/* Returns -1 if a running host is older than the last release, and otherwise 0, also if no manager
 * answers. */
MUST_USE int old_hosts_check(const struct host *h, struct why *why);

#endif
