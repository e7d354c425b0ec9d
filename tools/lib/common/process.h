/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Starts, finds and signals the daemon processes of a local cluster.
 *
 * A process is identified by its pid, its start time and the boot ID together, so a reused pid is
 * never mistaken for a daemon. Signals go through a pidfd that is checked after it is opened.
 */
#ifndef QBD_TOOLS_LIB_COMMON_PROCESS_H
#define QBD_TOOLS_LIB_COMMON_PROCESS_H

#include "base/process/child.h"
#include "tools/lib/common/command.h"

#include <limits.h>
#include <sys/types.h>

enum process_state { PROCESS_GONE, PROCESS_RUNNING, PROCESS_PAUSED };

struct process {
    enum process_state state;
    pid_t pid; /* 0 when gone */
    uint64_t start_ticks;
    /*
     * The errno with which reading the pid file or /proc failed, or 0. If it is set, a process that
     * seems gone may be running.
     */
    int error;
};

/*
 * Returns the process that pid_file names. Its state is PROCESS_GONE if it has exited or is a
 * zombie.
 */
struct process process_find(const char *pid_file);

struct process_start {
    const char *log;         /* stderr and stdout are appended to this file */
    bool discard_stdout;     /* send stdout to /dev/null instead */
    const char *pid_file;    /* NULL for no pid file */
    const char *const *argv; /* argv[0] is a path */
    bool hides_s3;           /* the child does not inherit the credentials for S3 */
    bool dies_with_us;       /* the child gets SIGTERM when the caller exits for any reason */
};

/* Starts a child process in a new session (setsid). Returns its pid, or -1. */
pid_t process_start(const struct process_start *s, struct why *why);
/* Returns the size of a log in bytes, or 0 if it does not exist. */
off_t process_log_size(const char *log);
/*
 * Trims a log that is too large, and returns its size. Call it before starting a process and pass
 * the result as `log_start` to the functions below, so that they skip earlier runs.
 */
off_t process_prepare_log(const char *log);
/* Appends the log's path and its last error after log_start to `why`. Returns -1. */
int process_quote_error(const char *log, off_t log_start, struct why *why);
/*
 * Sets `why` to a text such as "NAME ended with exit status 1", followed by the log's last error.
 * `status` comes from waitpid. Returns -1.
 */
int process_explain_exit(const char *name, int status, const char *log, off_t log_start,
                         struct why *why);
/* Copies the log's warnings after log_start to stderr. */
void process_print_warnings(const char *log, off_t log_start);
/* Sends a signal. Returns 0, -ESRCH if the process is gone, or another -errno. */
MUST_USE int process_signal(const struct process *p, int signal);
/* Returns true if the process is gone within timeout_ms. */
MUST_USE bool process_wait_gone(const struct process *p, unsigned timeout_ms);

#endif
