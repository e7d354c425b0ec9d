/* SPDX-License-Identifier: Apache-2.0 */
/* Formats the disks of a local cluster, starts its daemons and waits for them.
 *
 * If a daemon dies while a function waits for it, the wait ends with the last error that the daemon
 * logged. All functions return 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_QBD_LOCAL_LAUNCH_H
#define QBD_TOOLS_QBD_LOCAL_LAUNCH_H

#include "tools/qbd/local/local.h"

#define LAUNCH_POLL_MS 10
#define LAUNCH_KILL_TIMEOUT_MS 10000

struct launch_child {
    pid_t pid;       /* 0 if there is none, or if its exit was reported. */
    off_t log_start; /* The size of its log before it started. */
};

struct launch {
    struct local_dir *d;
    const struct local_args *a;
    uint64_t until_ms;
    struct launch_child daemon[LOCAL_COMPONENTS_MAX]; /* In the order of d->component. */
};

/* Formats, in parallel, the replicas without data among the n components from `first` on. */
MUST_USE int launch_format(struct launch *l, struct local_component *first, uint32_t n,
                           struct why *why);
MUST_USE int launch_start(struct launch *l, struct local_component *c, struct why *why);
/* Waits until a daemon answers. Does nothing unless launch_start() has started it. */
MUST_USE int launch_wait(struct launch *l, const struct local_component *c, struct why *why);
/* Fails if a daemon that was started has exited. Each exit is reported once. */
MUST_USE int launch_check_alive(struct launch *l, struct why *why);

#endif
