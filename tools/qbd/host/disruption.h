/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the clients that may not survive a restart of this host's front end. */
#ifndef QBD_TOOLS_QBD_HOST_DISRUPTION_H
#define QBD_TOOLS_QBD_HOST_DISRUPTION_H

#include "tools/qbd/setup/host.h"

/* Prints a warning for each such client. If there is one, it asks on a terminal whether to
 * continue. It skips the warnings that are keys of the object `shown`, and adds the others to it.
 * The result is 1 if the operator has agreed, 0 if there was no question, and otherwise -1. */
MUST_USE int disruption_confirm(const struct host *h, json_t *shown, struct why *why);

#endif
