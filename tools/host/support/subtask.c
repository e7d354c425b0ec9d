/* SPDX-License-Identifier: Apache-2.0 */
/* See subtask.h. A child writes to files in memory, so it never waits for its parent. */
#include "tools/host/support/subtask.h"

#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/process/child.h"
#include "base/util/file.h"
#include "base/io/error.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/lib/common/program.h"

static _Noreturn void run_child(subtask_fn *fn, const void *argument)
{
    struct why why;
    int err = fn(argument, &why);
    if (fflush(stdout) != 0)
        err = why_set(&why, "cannot write the result: %s", error_text(-errno));
    if (err)
        fputs(why.text, stderr);
    _exit(err ? EXIT_FAILURE : EXIT_SUCCESS);
}

void subtask_start(struct subtask *t, subtask_fn *fn, const void *argument)
{
    file_raise_limit();
    fflush(stdout); /* The child would otherwise write the buffered output again. */

    *t = (struct subtask){.stdout_fd = memfd_create("stdout", MFD_CLOEXEC)};
    t->stderr_fd = t->stdout_fd < 0 ? -1 : memfd_create("stderr", MFD_CLOEXEC);
    struct child_setup setup = {
        {CHILD_DEV_NULL, t->stdout_fd, t->stderr_fd}, 3, .death_signal = SIGKILL};

    t->pid = t->stderr_fd < 0 ? -1 : child_fork(setup);
    if (t->pid == 0)
        run_child(fn, argument);
    if (t->pid < 0)
        why_set(&t->why, "cannot start a process: %s", error_text(-errno));
}

int subtask_execute(const void *argv, struct why *why)
{
    char *const *words = argv;
    char path[PATH_MAX];
    if (program_search(words[0], path, why) < 0)
        return -1;

    execvp(path, words);
    return why_set(why, "cannot run %s: %s", words[0], strerror(errno));
}

/* Returns the contents of the file as a string, and closes it. */
static char *take_file(int fd, size_t *ret_bytes)
{
    struct stat st;
    size_t size = fd >= 0 && fstat(fd, &st) == 0 ? (size_t)st.st_size : 0;
    char *text = must_calloc(size + 1, 1);
    ssize_t n = size ? pread(fd, text, size, 0) : 0;
    *ret_bytes = n > 0 ? (size_t)n : 0;
    if (fd >= 0)
        close(fd);
    return text;
}

/* Warnings may come before the error, which is the last line. */
static const char *last_line(char *text, size_t n)
{
    while (n > 0 && text[n - 1] == '\n')
        text[--n] = '\0';
    const char *newline = strrchr(text, '\n');
    return newline ? newline + 1 : text;
}

int subtask_finish(struct subtask *t, uint64_t until_ms)
{
    int status = 0;
    size_t n;

    uint32_t left_ms = (uint32_t)min_u64(minus_u64(until_ms, clock_now_ms()), CHILD_NO_TIMEOUT);
    t->timed_out = t->pid > 0 && !child_wait(t->pid, left_ms, &status);
    if (t->timed_out)
        kill(t->pid, SIGKILL);

    t->output = take_file(t->stdout_fd, &t->output_bytes);
    char *errors = take_file(t->stderr_fd, &n);

    if (t->timed_out)
        why_set(&t->why, "it did not finish in time");
    else if (WIFSIGNALED(status))
        why_set(&t->why, "a signal ended it (%s)", strsignal(WTERMSIG(status)));
    else if (status != 0)
        TEXT_SET(t->why.text, last_line(errors, n));
    if (status != 0 && !t->why.text[0])
        why_set(&t->why, "it ended with status %d", WEXITSTATUS(status));

    free(errors);
    return t->why.text[0] ? -1 : 0;
}
