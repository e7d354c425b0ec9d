/* SPDX-License-Identifier: Apache-2.0 */
/* The launcher of qbd-manager. It runs the program `qbd` from the manager's own directory, without
 * a shell. The children inherit the environment, which has the credentials for S3. They get SIGTERM
 * when the calling thread ends, so only the main thread may use the launcher. */
#ifndef QBD_MANAGER_JOBS_PROCESS_H
#define QBD_MANAGER_JOBS_PROCESS_H

#include <limits.h>

#include "manager/jobs/launcher.h"

struct process_launcher {
    struct launcher launcher;
    char program[PATH_MAX + 8], host_dir[PATH_MAX];
    char cluster_option[PATH_MAX + 8]; /* "--root=DIR" or "--dir=DIR" */
};

/* tools/lib/admin/cluster.h describes the host directory. If it or the program is missing,
 * each child fails with that reason. */
void process_launcher_init(struct process_launcher *p, const char *host_dir);

#endif
