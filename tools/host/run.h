/* SPDX-License-Identifier: Apache-2.0 */
/* Runs the daemons of this host in the foreground, as process 1 of a container
 * (docs/internals/pods.md#the-supervisor). */
#ifndef QBD_TOOLS_HOST_RUN_H
#define QBD_TOOLS_HOST_RUN_H

#include "tools/host/pod/pod.h"

struct run_options {
    const char *ready_file;  /* It exists while the host is ready. NULL selects none. */
    struct pod *pod;         /* NULL outside the Helm chart. The host must have joined then. */
    struct new_disks *disks; /* The disk that a pod gives to a new host. */
};

/* Returns after SIGTERM or SIGINT, when the daemons have stopped. The result is 0, or -1 with the
 * reason in `why`. */
MUST_USE int run_host(struct host *h, const struct run_options *o, struct why *why);
/* Returns true if run_host() runs for this host, in any container. */
bool run_is_active(const struct host *h);

#endif
