/* SPDX-License-Identifier: Apache-2.0 */
/* See child.h. The report is a pipe, which a successful exec closes without writing to it. */
#include "base/process/child.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/close_range.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define POLL_US 5000

static int report_fd = -1; /* Only a child sets it. */

void child_fail(const char *action, const char *object)
{
    struct child_failure failure = {action, object, errno};
    (void)!write(report_fd, &failure, sizeof failure);
    _exit(CHILD_NOT_STARTED);
}

/* Returns a descriptor for the same file that is above `last`, so that no dup2() replaces it. */
static int move_above(int last, int fd)
{
    int moved = fd > last ? fd : fcntl(fd, F_DUPFD_CLOEXEC, last + 1);
    if (moved < 0)
        child_fail("copy", "a descriptor");
    return moved;
}

/* In the child: gives it the descriptors of the setup under their new numbers, and closes the
 * rest. */
static void take_descriptors(struct child_setup *s)
{
    int end = s->n_fds > STDERR_FILENO ? s->n_fds : STDERR_FILENO + 1;

    /* First move all sources above the targets, because a source may have the number of a
     * target. */
    if (report_fd >= 0)
        report_fd = move_above(end, report_fd);
    for (int i = 0; i < s->n_fds; i++) {
        if (s->fd[i] == CHILD_DEV_NULL && (s->fd[i] = open("/dev/null", O_RDWR)) < 0)
            child_fail("open", "/dev/null");
        s->fd[i] = move_above(end, s->fd[i]);
    }

    for (int i = 0; i < s->n_fds; i++)
        if (dup2(s->fd[i], i) < 0)
            child_fail("copy", "a descriptor");

    if (s->keeps_others_until_exec) {
        if (close_range((unsigned)end, ~0u, CLOSE_RANGE_CLOEXEC) < 0)
            child_fail("close", "inherited descriptors");
        return;
    }

    /* Keep the report's descriptor directly above the targets, so that one call closes all
     * others. */
    if (report_fd >= 0)
        report_fd = dup3(report_fd, end++, O_CLOEXEC);
    closefrom(end);
}

static void take_signals(int death_signal, pid_t parent)
{
    sigset_t none;
    if (death_signal) {
        signal(death_signal, SIG_DFL);
        /* The parent may have ended before this request. */
        if (prctl(PR_SET_PDEATHSIG, death_signal) < 0 || getppid() != parent)
            child_fail("set", "the parent-death signal");
    }

    sigemptyset(&none);
    sigprocmask(SIG_SETMASK, &none, NULL);
}

pid_t child_fork(struct child_setup setup)
{
    int report[2] = {-1, -1};
    assert((size_t)setup.n_fds <= ARRAY_LEN(setup.fd));

    signal(SIGCHLD, SIG_DFL); /* If it were ignored, the exit status would be lost. */
    if (setup.ret_report && pipe2(report, O_CLOEXEC) < 0)
        return -1;

    pid_t parent = getpid(), pid = fork();
    if (pid == 0) {
        report_fd = report[1];
        take_signals(setup.death_signal, parent);
        take_descriptors(&setup);
    } else if (setup.ret_report) {
        close(report[1]);
        if (pid > 0)
            *setup.ret_report = report[0];
        else
            close(report[0]);
    }
    return pid;
}

bool child_has_failed(int report, struct child_failure *ret)
{
    bool has_failed = TEMP_FAILURE_RETRY(read(report, ret, sizeof *ret)) == sizeof *ret;
    close(report);
    return has_failed;
}

static uint64_t monotonic_ms(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (uint64_t)t.tv_sec * 1000 + (uint64_t)t.tv_nsec / NS_PER_MS;
}

bool child_wait(pid_t child, uint32_t timeout_ms, int *ret_status)
{
    int status = W_EXITCODE(CHILD_NOT_STARTED, 0),
        flags = timeout_ms == CHILD_NO_TIMEOUT ? 0 : WNOHANG;
    uint64_t until_ms = monotonic_ms() + timeout_ms;

    assert(child > 0); /* waitpid() would take any other value for a group of processes. */
    for (; TEMP_FAILURE_RETRY(waitpid(child, &status, flags)) == 0; usleep(POLL_US))
        if (monotonic_ms() >= until_ms)
            return false;

    if (ret_status)
        *ret_status = status;
    return true;
}
