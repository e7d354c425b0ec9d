/* SPDX-License-Identifier: Apache-2.0 */
/* Checks a host and its paths to the other hosts (docs/guide/monitoring.md#check-a-host). */
#ifndef QBD_TOOLS_HOST_SUPPORT_DOCTOR_H
#define QBD_TOOLS_HOST_SUPPORT_DOCTOR_H

#include <stdio.h>

#include "tools/lib/admin/cluster.h"

struct doctor_request {
    struct cluster_option where; /* The host need not have joined a cluster. */
    char *const *dirs;           /* Directories to check in addition to the host's disks. */
    unsigned n_dirs;
    unsigned timeout_ms; /* For all checks together. */
};

/* Returns {health, checks: [{check, subject, level, message, advice}]}, which the caller owns. The
 * levels are "ok", "warning" and "error", and `health` is the worst of them. */
json_t *doctor_examine(const struct doctor_request *rq);
void doctor_print(FILE *f, json_t *report);

#endif
