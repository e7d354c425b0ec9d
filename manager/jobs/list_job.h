/* SPDX-License-Identifier: Apache-2.0 */
/* Runs the jobs that work on a list of volumes: rollbacks and clones (docs/internals/jobs.md).
 *
 * Such a job is a chain of steps. A step repeats *passes* until it enters another step. A pass
 * sends at most one request for each volume, and then reviews the answers.
 *
 * Invariants:
 * - J1: a step sends nothing before the record that names it is durable.
 * - A pass can be repeated, because it derives its requests from the volumes' present state. */
#ifndef QBD_MANAGER_JOBS_LIST_JOB_H
#define QBD_MANAGER_JOBS_LIST_JOB_H

#include "manager/jobs/calls.h"
#include "manager/jobs/job.h"

struct list_job;

struct list_step {
    const char *name; /* It is stored in the record. */
    void (*send)(struct list_job *job, unsigned i);
    void (*review)(struct list_job *job); /* It runs if no request has failed. */
    /* The steps that follow. Without them, this step waits for ever, and ignores a cancel. */
    const struct list_step *after_failure, *after_cancel;
    const char *cancel_text; /* What a cancel in this step leaves behind. */
};

struct list_job {
    struct manager *manager;
    struct job_id id;
    const struct list_step *step;
    json_t *request, *progress, *result;
    unsigned n;
    uint64_t volume[SNAPSHOT_VOLUMES_MAX];
    struct calls *calls; /* Of the present pass. */

    /* Private: */
    struct list link;
    struct timer timer;
    uint64_t entered_ns, blocked_ns; /* The latter is 0 unless the last pass has met an obstacle. */
    struct why obstacle;
    bool has_obstacle, has_ended; /* In this pass. */
};

/* The steps of each type. Both arrays end with NULL. */
extern const struct list_step *const rollback_steps[], *const clone_steps[];

/* ---- for the manager, while it leads ---- */

/* Continues the jobs that the catalog has. Call it in each tick, and after job_begin(). */
void list_jobs_tick(struct manager *m);
/* Call it when a term ends, after operations_abort(). The next leader continues the jobs. */
void list_jobs_abort(struct manager *m);
/* Returns the running job of this type whose request has `text` in its array `key`. If there is
 * none, the record does not exist. */
struct job_record list_jobs_find(const struct manager *m, enum job_type type, const char *key,
                                 const char *text);
/* Returns a JobRecord (openapi.json) for a job of any type. */
json_t *list_jobs_describe(const struct manager *m, const struct job_record *record);
/* Returns why the job has made no progress for some seconds, or NULL. */
const char *list_jobs_obstacle(const struct manager *m, const char *id);

/* ---- for the steps ---- */

/* Returns the volume number i, or NULL if it was deleted. */
struct managed_volume *list_job_volume(const struct list_job *job, unsigned i);
/* Stores job->progress, and continues with the step. */
void list_job_enter(struct list_job *job, const struct list_step *step);
/* Notes why the job waits. If that lasts, a step with after_failure fails. */
void list_job_wait(struct list_job *job, const char *format, ...) PRINTF_LIKE(2, 3);
/* Notes the reason with which the job will fail, and continues with the step. */
void list_job_fail(struct list_job *job, const struct list_step *step, const char *code,
                   const char *format, ...) PRINTF_LIKE(4, 5);
/* Ends the job as done, unless it has failed or was canceled. */
void list_job_end(struct list_job *job);

#endif
