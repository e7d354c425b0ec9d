/* SPDX-License-Identifier: Apache-2.0 */
/* The faults that a replica reports in its status. `qbd status` and the metrics pass them on to the
 * operator. */
#ifndef QBD_REPLICA_SHARD_PROBLEM_H
#define QBD_REPLICA_SHARD_PROBLEM_H

#include "base/api/remedy.h"
#include "base/log/log.h"

#include <jansson.h>

/* Appends {"code", "message", "advice"} to the JSON array `problems`.
 *
 * `code` is a stable name in snake_case for scripts and alerts. The formatted message says what is
 * wrong and why; it does not name this replica, because the reader adds that. `advice` says what
 * the operator should do. */
PRINTF_LIKE(4, 5)
void problem_add(json_t *problems, const char *code, const char *advice, const char *fmt, ...);

#endif
