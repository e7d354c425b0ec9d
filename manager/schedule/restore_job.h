/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps unfinished restore jobs in the catalog, so that each leader runs them
 * (docs/internals/backup-format.md#restore-jobs). */
#ifndef QBD_MANAGER_SCHEDULE_RESTORE_JOB_H
#define QBD_MANAGER_SCHEDULE_RESTORE_JOB_H

#include "manager/schedule/scheduler.h"

/* Queues a job for each record without one, and deletes the records of the jobs that have ended. */
void restore_jobs_reconcile(struct scheduler *s, struct catalog *c);
/* Leaves the recorded jobs to the next term. */
void restore_jobs_release(struct scheduler *s);
/* Returns the id of the unfinished job that restores to this name, or NULL. */
const char *restore_jobs_find(const struct catalog *c, const char *name);
/* Checks the query of a request. Returns false if it names a run that is not current. Otherwise,
 * it stores the run's checkpoint, which becomes durable before the request's own records. */
bool restore_jobs_admit(struct scheduler *s, const json_t *query);

#endif
