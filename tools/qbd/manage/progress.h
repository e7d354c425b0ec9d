/* SPDX-License-Identifier: Apache-2.0 */
/* Watches a move, a flatten or a rollback. `progress` is a PROGRESS or a JOB of openapi.json. */
#ifndef QBD_TOOLS_QBD_MANAGE_PROGRESS_H
#define QBD_TOOLS_QBD_MANAGE_PROGRESS_H

#include "tools/qbd/manage/verb.h"

/* Prints the work that is left, with a row for each volume. */
void progress_print_plan(json_t *progress);
/* Polls /v1/KIND/ID/ACTION until the work is done, and survives a change of the leader. It draws a
 * bar on a terminal, and prints lines elsewhere. Returns 0, or -1 if the work stays blocked. */
MUST_USE int progress_watch(struct invocation *in, json_t *progress, const char *kind,
                            const char *id, const char *action);
/* Likewise for a JobRecord, until it has ended or is in `until_step`, which may be NULL. `outcome`
 * says what remains if the command ends earlier. Returns the last state, which the invocation owns,
 * or NULL. */
json_t *progress_watch_job(struct invocation *in, json_t *job, const char *until_step,
                           const char *outcome);

#endif
