/* SPDX-License-Identifier: Apache-2.0 */
/* The job that clones a list of volumes, or the present contents of one
 * (docs/internals/jobs.md#clones). */
#ifndef QBD_MANAGER_JOBS_CLONE_H
#define QBD_MANAGER_JOBS_CLONE_H

#include "manager/jobs/list_job.h"

#define CLONE_STEP_SNAPSHOTTING "snapshotting"
#define CLONE_STEP_CREATING "creating"

/* J5: returns true if a running job will give this name to one of its clones. */
bool clone_reserves_name(const struct manager *m, const char *name);

#endif
