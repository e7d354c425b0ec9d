/* SPDX-License-Identifier: Apache-2.0 */
/* Runs functions and programs side by side in child processes, and collects their output.
 *
 * A system call on a hung disk cannot be interrupted, and a process cannot exit while one of its
 * threads is in such a call. A child process can be left behind, so the caller ends in time. */
#ifndef QBD_TOOLS_HOST_SUPPORT_SUBTASK_H
#define QBD_TOOLS_HOST_SUPPORT_SUBTASK_H

#include <sys/types.h>

#include "tools/lib/common/command.h"

struct subtask {
    /* The results, after subtask_finish(). The caller frees `output`. */
    char *output; /* What the child has written to stdout, followed by a NUL. Never NULL. */
    size_t output_bytes;
    bool timed_out;
    struct why why; /* The reason for a failure, or "". */

    /* Private: */
    pid_t pid;
    int stdout_fd, stderr_fd;
};

/* Returns 0, or -1 with the reason in `why`. */
typedef int subtask_fn(const void *argument, struct why *why);

/* Calls fn in a child, which has a copy of the caller's memory. The caller must have one thread.
 * A failure to start is reported by subtask_finish(). */
void subtask_start(struct subtask *t, subtask_fn *fn, const void *argument);
/* A subtask_fn that runs a program from PATH. Its argument is an argv that ends with NULL. */
int subtask_execute(const void *argv, struct why *why);
/* Waits for the child, and kills it at until_ms, on the clock of clock_now_ms(). Returns 0 or -1.
 * The output up to a failure is kept. */
int subtask_finish(struct subtask *t, uint64_t until_ms);

#endif
