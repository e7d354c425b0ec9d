/* SPDX-License-Identifier: Apache-2.0 */
/* Tells the operator the outcome of a command that is ended by a signal, or whose output cannot be
 * written. */
#include "tools/lib/common/outcome.h"

#include <errno.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <unistd.h>

static char interrupt_line[WHY_MAX + 32];
static pid_t command_pid; /* A forked child inherits the handler, but must not print the line. */
static int stdout_errno;  /* The errno of the first failed flush. stdio keeps only a flag. */

static void on_interrupt(int signo)
{
    if (getpid() == command_pid)
        (void)!write(STDERR_FILENO, interrupt_line, strlen(interrupt_line));
    signal(signo, SIG_DFL);
    raise(signo); /* a shell stops its script only if the command died of the signal */
}

void outcome_if_interrupted(const char *fmt, ...)
{
    static const int signals[] = {SIGINT, SIGTERM};
    char text[WHY_MAX];
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(text, sizeof text, fmt, ap);
    va_end(ap);

    struct sigaction action = {.sa_handler = on_interrupt}, previous;
    sigset_t mask;
    sigemptyset(&action.sa_mask);
    for (size_t i = 0; i < ARRAY_LEN(signals); i++)
        sigaddset(&action.sa_mask, signals[i]);

    sigprocmask(SIG_BLOCK, &action.sa_mask, &mask); /* the handler must not see half a line */
    snprintf(interrupt_line, sizeof interrupt_line, "qbd: interrupted; %s\n", text);
    command_pid = getpid();

    for (size_t i = 0; i < ARRAY_LEN(signals); i++)
        if (sigaction(signals[i], NULL, &previous) == 0 && previous.sa_handler != SIG_IGN)
            sigaction(signals[i], &action, NULL);
    sigprocmask(SIG_SETMASK, &mask, NULL);
}

bool outcome_flush_stdout(void)
{
    if (fflush(stdout) != 0 && !stdout_errno)
        stdout_errno = errno;
    return !ferror(stdout);
}

void outcome_check_stdout(int exit_status, void *unused)
{
    if (outcome_flush_stdout())
        return;
    fprintf(stderr, "qbd: cannot write to standard output: %s%s\n",
            stdout_errno ? strerror(stdout_errno) : "an earlier write failed",
            exit_status == 0
                ? "; only the output is lost, and any change that the command made is in effect"
                : "");
    _exit(exit_status ? exit_status : 1);
}
