/* SPDX-License-Identifier: Apache-2.0 */
/* Copies the new lines of a host's log files to the standard output, where a container's logs are
 * collected. The daemons still write to files, so a slow collector cannot delay them. */
#ifndef QBD_TOOLS_HOST_LOG_RELAY_H
#define QBD_TOOLS_HOST_LOG_RELAY_H

#include "tools/host/setup/host.h"

/* Returns the present end of each log file, as a state that the caller owns. */
json_t *log_relay_open(const struct host *h);
/* Copies the complete lines after those positions, and advances them. It empties a large file. */
void log_relay_copy(const struct host *h, json_t *positions);

#endif
