/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the clients that may not survive a restart of this host's front end. */
#ifndef QBD_TOOLS_QBD_SETUP_DISRUPTION_H
#define QBD_TOOLS_QBD_SETUP_DISRUPTION_H

#include "tools/qbd/setup/host.h"

/* Prints a warning for each such client. If there is one, it asks on a terminal whether to
 * continue, and returns -1 unless the user agrees. Otherwise it returns 0. */
MUST_USE int disruption_confirm(const struct host *h, struct why *why);

#endif
