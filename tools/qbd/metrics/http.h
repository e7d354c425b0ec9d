/* SPDX-License-Identifier: Apache-2.0 */
/* Serves the page of metrics over HTTP. */
#ifndef QBD_TOOLS_QBD_METRICS_HTTP_H
#define QBD_TOOLS_QBD_METRICS_HTTP_H

#include "tools/qbd/common/cli.h"

/* Returns a page from malloc(), or NULL. Calls come from any thread, but never overlap. */
typedef char *metrics_collect_fn(void *user);

/*
 * Serves /metrics until SIGTERM or SIGINT arrives. `address` is HOST:PORT, [V6]:PORT, or :PORT for
 * all local addresses. Returns 0 or -1.
 */
MUST_USE int metrics_serve(metrics_collect_fn *collect, void *user, const char *address,
                           struct why *why);
/* Checks only the syntax of an address for metrics_serve. Returns 0 or -1. */
MUST_USE int metrics_check_address(const char *address, struct why *why);

#endif
