/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the storage hosts that may still admit a removed key (docs/internals/trust.md, R6).
 *
 * The catalog records which removals each daemon has saved, so that a new leader does not take
 * every host that is down for a late one. */
#ifndef QBD_MANAGER_CONTROL_LATE_H
#define QBD_MANAGER_CONTROL_LATE_H

#include <jansson.h>

#include "base/rpc/book.h"

struct manager;

/* Notes that the daemon has saved all removals of the book. It does nothing unless `m` leads. */
void late_note_informed(struct manager *m, const struct uuid *daemon);

/* The remaining functions are only for the leader. */

void late_tick(struct manager *m);
/* Returns true if a late daemon answers, and will therefore probably report soon. */
bool late_awaits_report(struct manager *m);
/* Returns a new array with the names of the late hosts. With `is_patient`, a daemon that answers
 * gets a few seconds for its report. */
json_t *late_hosts(struct manager *m, bool is_patient);

#endif
