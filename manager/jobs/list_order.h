/* SPDX-License-Identifier: Apache-2.0 */
/* Turns the request for a rollback or a clone of a list into a job. It first makes the checks that
 * change nothing, so that most mistakes are refused at once and leave no job. */
#ifndef QBD_MANAGER_JOBS_LIST_ORDER_H
#define QBD_MANAGER_JOBS_LIST_ORDER_H

#include "manager/jobs/job.h"

/* Ends the request with a new job, with the job of an earlier equal request, or with a refusal. The
 * caller has checked the form of the body, and the rights. */
void list_order_start(struct api_request *rq, enum job_type type);

#endif
