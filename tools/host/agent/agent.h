/* SPDX-License-Identifier: Apache-2.0 */
/* The host agent, which is the service qbd-renew on every host. It keeps the host's certificate
 * valid, and reports the state of the host to the leader (reporter.h). */
#ifndef QBD_TOOLS_HOST_AGENT_AGENT_H
#define QBD_TOOLS_HOST_AGENT_AGENT_H

#include "tools/host/setup/host.h"

/* Runs until the process ends. It logs each failure, and tries again. */
__attribute__((noreturn)) void agent_run(struct host *h);

#endif
