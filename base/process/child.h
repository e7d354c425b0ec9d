/* SPDX-License-Identifier: Apache-2.0 */
/* Starts child processes, and waits for them.
 *
 * A child gets only the descriptors that its parent names. It may hang or outlive its parent, and
 * must then not keep a lock, a socket, or a pipe that a script reads. If the parent has threads,
 * the child may make only async-signal-safe calls. */
#ifndef QBD_BASE_PROCESS_CHILD_H
#define QBD_BASE_PROCESS_CHILD_H

#include <sys/types.h>

#include "base/util/types.h"

#define CHILD_DEV_NULL (-2)   /* Stands for /dev/null in child_setup.fd. */
#define CHILD_NOT_STARTED 126 /* The exit status after child_fail(). */
#define CHILD_NO_TIMEOUT UINT32_MAX

/* With a zeroed struct, the child keeps the three standard streams. */
struct child_setup {
    int fd[5]; /* fd[i] becomes the child's descriptor i. The parent keeps its own. */
    int n_fds;
    /* The other descriptors, and thus the parent's locks, stay open until the child's exec. */
    bool keeps_others_until_exec;
    /* The child gets this signal when the calling thread ends for any reason. 0 selects none. */
    int death_signal;
    int *ret_report; /* If it is not NULL, it receives a descriptor for child_has_failed(). */
};

/* The step at which a child has failed, as in "cannot ACTION OBJECT". The strings must exist before
 * the fork, so that the pointers are valid in the parent too. */
struct child_failure {
    const char *action, *object;
    int error; /* An errno. */
};

/* Like fork(2): returns the child's pid, 0 in the child, or -1 with errno. No signal is blocked in
 * the child. The signals that the parent ignores stay ignored, as nohup expects. */
MUST_USE pid_t child_fork(struct child_setup setup);
/* Ends the calling child, and reports the step and errno to its parent. */
_Noreturn void child_fail(const char *action, const char *object);
/* Waits until the child has executed a program or has ended, and closes `report`. Returns true if
 * the child has called child_fail(). The caller must still wait for it. */
MUST_USE bool child_has_failed(int report, struct child_failure *ret);
/* Waits at most timeout_ms; 0 checks once. Returns true if the child has ended, with the status
 * from waitpid(2) in *ret_status, which may be NULL. A status that is lost counts as a failure. */
bool child_wait(pid_t child, uint32_t timeout_ms, int *ret_status);

#endif
