/* SPDX-License-Identifier: Apache-2.0 */
/* The life cycle that all jobs share (docs/internals/jobs.md). A *job* is a procedure of several
 * steps that the leader carries out.
 *
 * Invariants:
 * - The record has all that the next leader needs, so a job outlives its client and its leader.
 * - A job ends exactly once. Its start and its end are events. */
#ifndef QBD_MANAGER_JOBS_JOB_H
#define QBD_MANAGER_JOBS_JOB_H

#include "manager/api/request.h"
#include "manager/catalog/job_record.h"

#define JOBS_ENDED_MAX 64u /* This many ended jobs of each type keep their records. */
#define JOB_TITLE_BYTES 300u

struct job_id {
    char text[17];
};
struct job_id job_new_id(struct reactor *r);

/* Returns a record that does not exist yet, and that names the caller of `rq` unless that is NULL.
 * It borrows the id and the caller's name. Set its title and its request, and call job_begin(). */
struct job_record job_prepare(enum job_type type, const char *id, const struct api_request *rq);
/* Stores the record and the event of the start. It fails like catalog_update(). The route that
 * calls it needs no event of its own. Wait until the record is durable before changing anything
 * that only this job would clean up. */
MUST_USE int job_begin(struct reactor *r, struct catalog *c, struct job_record record);
/* Ends a running job, and does nothing with any other. `error` is NULL with JOB_DONE. `result` may
 * be NULL, and is left out if it does not fit. A schedule keeps the results of its jobs itself, so
 * their records are deleted. */
void job_end(struct reactor *r, struct catalog *c, const char *id, enum job_state state,
             const char *error, json_t *result);
/* Deletes the records of the oldest ended jobs beyond JOBS_ENDED_MAX. */
void jobs_forget_ended(struct catalog *c);

/* Returns true if the caller may read the job. Only an operator sees the jobs of others. */
bool job_is_visible(const struct job_record *record, const struct api_request *rq);
/* Returns a JobRecord (openapi.json). */
json_t *job_describe(const struct job_record *record);

#endif
