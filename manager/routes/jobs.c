/* SPDX-License-Identifier: Apache-2.0 */
/* The routes that show and cancel jobs of every type. */
#include "manager/jobs/job.h"
#include "manager/routes/routes.h"
#include "manager/schedule/scheduler.h"

/* Returns a record that does not exist after it has ended the request. */
static struct job_record request_job(struct api_request *rq)
{
    struct job_record record = job_record_get(rq->catalog, rq->argument);
    if (!record.exists)
        api_fail(rq, 404, "not_found",
                 "there is no job %s; only the last %u ended jobs of each type are kept, and the "
                 "events say how the others have ended",
                 rq->argument, JOBS_ENDED_MAX);
    return record;
}

void route_list_jobs(struct api_request *rq)
{
    json_t *all = json_array();
    struct job_record record;
    for (struct catalog_cursor at = {0}; job_record_next(rq->catalog, &at, &record);)
        json_array_append_new(all, job_describe(&record));

    api_reply_when_durable(rq, 200, all);
}

/* A caller acts on the end of a job, so the end must be durable before the caller sees it. */
void route_get_job(struct api_request *rq)
{
    struct job_record record = request_job(rq);
    if (record.exists)
        api_reply_when_durable(rq, 200, job_describe(&record));
}

bool jobs_ask_to_stop(struct api_request *rq, const char *id)
{
    struct job_record record = job_record_get(rq->catalog, id);
    rq->without_event = record.state != JOB_RUNNING || record.must_stop;
    if (rq->without_event)
        return true;

    record.must_stop = true;
    scheduler_wake(rq->manager->scheduler);
    return request_check_stored(rq, job_record_save(rq->catalog, id, &record));
}

void route_cancel_job(struct api_request *rq)
{
    if (request_job(rq).exists && jobs_ask_to_stop(rq, rq->argument))
        route_get_job(rq);
}
