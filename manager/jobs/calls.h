/* SPDX-License-Identifier: Apache-2.0 */
/* Requests that a job sends to its own manager at the same time, at most one for each volume of its
 * list. The job thus gets the checks and the deadlines of the existing routes. */
#ifndef QBD_MANAGER_JOBS_CALLS_H
#define QBD_MANAGER_JOBS_CALLS_H

#include "manager/api/operation.h"

struct calls;

struct calls *calls_new(struct manager *m);
/* Accepts NULL. Unanswered requests continue, but `done` is not called any more. */
void calls_free(struct calls *all);

/* Returns the empty request of an operator for the volume number i. `all` owns it, and takes
 * the references to its query and its body. Pass it to calls_submit() or to operation_start(). */
struct api_request *calls_add(struct calls *all, unsigned i, const char *method);
/* Likewise, but the request has the rights of the caller of another one, and gets an event. */
struct api_request *calls_add_for(struct calls *all, unsigned i, const char *method,
                                  const struct api_request *caller);
void calls_submit(struct api_request *rq, const char *path, ...) PRINTF_LIKE(2, 3);
/* Calls `done` once when all requests are answered, and never from inside this call. */
void calls_wait(struct calls *all, void (*done)(void *user), void *user);

/* Returns the response for the volume number i. Its status is 0 without one. */
const struct api_response *calls_response(const struct calls *all, unsigned i);
/* Returns a failed response, or NULL. A refusal comes before a failure that may pass. */
const struct api_response *calls_find_failure(const struct calls *all);
bool calls_may_pass(const struct api_response *failure);

#endif
