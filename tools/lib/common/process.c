/* SPDX-License-Identifier: Apache-2.0 */
/* Manages the daemon processes of a local cluster: see process.h. */
#include "tools/lib/common/process.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/pidfd.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/log/log_file.h"
#include "base/util/file.h"

/*
 * Reads the state letter and the start time from /proc/PID/stat. The command name in that file may
 * contain any character, so fields are counted from the last parenthesis.
 */
static bool read_stat(pid_t pid, char *ret_state, uint64_t *ret_start_ticks)
{
    char text[1024];
    if (!file_read_text(text, sizeof text, "/proc/%d/stat", (int)pid))
        return false;

    char *p = strrchr(text, ')');
    if (!p || p[1] != ' ')
        return false;

    /* The state is field 3, and the start time is field 22. */
    p += 2;
    *ret_state = *p;
    for (int field = 3; field < 22; field++) {
        p = strchr(p, ' ');
        if (!p)
            return false;
        p++;
    }

    *ret_start_ticks = strtoull(p, NULL, 10);
    return true;
}

/*
 * Call this after a failed read. Returns 0 if errno shows that the process does not exist,
 * otherwise errno.
 */
static int error_unless_gone(void)
{
    return errno == ENOENT || errno == ESRCH || errno == ENODATA ? 0 : errno;
}

struct process process_find(const char *pid_file)
{
    struct process gone = {.state = PROCESS_GONE};
    char text[256], boot[64], boot_now[64], state;
    int pid;
    unsigned long long start;
    uint64_t start_now;

    if (!file_read_text(text, sizeof text, "%s", pid_file))
        return (struct process){.state = PROCESS_GONE, .error = error_unless_gone()};
    if (sscanf(text, "%d %llu %63s", &pid, &start, boot) != 3 || pid <= 0)
        return gone;

    /* After a reboot, or with another start time, the pid belongs to another process. */
    if (!file_read_text(boot_now, sizeof boot_now, BOOT_ID_PATH))
        return (struct process){.state = PROCESS_GONE, .error = errno};
    if (strcmp(boot, boot_now) != 0)
        return gone;
    if (!read_stat(pid, &state, &start_now))
        return (struct process){.state = PROCESS_GONE, .error = error_unless_gone()};
    if (start_now != start || state == 'Z' || state == 'X')
        return gone;

    return (struct process){.state =
                                state == 'T' || state == 't' ? PROCESS_PAUSED : PROCESS_RUNNING,
                            .pid = pid,
                            .start_ticks = start};
}

/*
 * Runs in the child before exec. The child writes its own pid file, because the parent may die at
 * any moment. It still shares the parent's lock, so the next command cannot miss this daemon.
 * It overwrites the file of the previous run in place, which also works on a full disk.
 */
static void write_pid_file(const char *path)
{
    char state, boot_id[64];
    uint64_t start_ticks;
    if (!read_stat(getpid(), &state, &start_ticks) ||
        !file_read_text(boot_id, sizeof boot_id, BOOT_ID_PATH))
        child_fail("read", "/proc");

    int fd = open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0644);
    int n = fd < 0 ? 0
                   : dprintf(fd, "%d %llu %s\n", (int)getpid(), (unsigned long long)start_ticks,
                             boot_id);
    if (n <= 0 || ftruncate(fd, n) < 0)
        child_fail("write", path);
}

static _Noreturn void exec_daemon(const struct process_start *s)
{
    signal(SIGPIPE, SIG_DFL);
    /* The daemon logs to a file, even if this command logs to the journal. */
    unsetenv("JOURNAL_STREAM");
    if (s->hides_s3) {
        unsetenv("AWS_ACCESS_KEY_ID");
        unsetenv("AWS_SECRET_ACCESS_KEY");
        unsetenv("AWS_SESSION_TOKEN");
    }

    if (setsid() < 0 || chdir("/") < 0)
        child_fail("create", "a session");
    if (s->pid_file)
        write_pid_file(s->pid_file);

    execv(s->argv[0], (char *const *)s->argv);
    child_fail("execute", "the program");
}

pid_t process_start(const struct process_start *s, struct why *why)
{
    int report = -1, log = open(s->log, LOG_FILE_FLAGS | O_CREAT | O_CLOEXEC, 0644);
    struct child_setup setup = {{CHILD_DEV_NULL, s->discard_stdout ? CHILD_DEV_NULL : log, log},
                                .n_fds = 3,
                                .keeps_others_until_exec = true,
                                .death_signal = s->dies_with_us ? SIGTERM : 0,
                                .ret_report = &report};

    if (log < 0)
        return why_set(why, "cannot start %s: cannot open %s: %s", s->argv[0], s->log,
                       strerror(errno));

    pid_t pid = child_fork(setup);
    if (pid == 0)
        exec_daemon(s);

    struct child_failure failure = {"create", "a process", errno};
    close(log);
    if (pid > 0 && !child_has_failed(report, &failure))
        return pid;

    if (pid > 0)
        child_wait(pid, CHILD_NO_TIMEOUT, NULL);
    return why_set(why, "cannot start %s: cannot %s %s: %s", s->argv[0], failure.action,
                   failure.object, strerror(failure.error));
}

off_t process_log_size(const char *log)
{
    struct stat st;
    return stat(log, &st) == 0 ? st.st_size : 0;
}

off_t process_prepare_log(const char *log)
{
    /* The new process would trim a large log with its first line, which moves all positions. */
    FILE_FD fd = open(log, LOG_FILE_FLAGS | O_NOFOLLOW | O_CLOEXEC);
    if (fd >= 0)
        log_file_trim(fd);
    return process_log_size(log);
}

/* Opens the log at log_start. Returns NULL, with errno set, if the log cannot be read. */
static FILE *open_log(const char *log, off_t log_start)
{
    FILE *f = fopen(log, "re");
    if (f && log_start <= process_log_size(log)) /* Otherwise the log was truncated meanwhile. */
        fseeko(f, log_start, SEEK_SET);
    return f;
}

/* Matches "TIME NAME LEVEL: TEXT" (base/log/log.c) and "PROGRAM: LEVEL: TEXT". Returns the line
 * from the level on, or NULL. */
static const char *at_level(const char *line, const char *level)
{
    for (unsigned words = 0; words < 2 && (line = strchr(line, ' ')); words++)
        if (strncmp(++line, level, strlen(level)) == 0)
            return line;
    return NULL;
}

/* Text without a level comes from the argument parser, a failed assertion or the dynamic linker. It
 * counts as an error, and its first line has the cause. */
int process_quote_error(const char *log, off_t log_start, struct why *why)
{
    char last[WHY_MAX / 2] = "", *line = NULL;
    size_t cap = 0;
    bool in_plain_text = false;
    FILE *f = open_log(log, log_start);
    if (!f)
        return why_append(why, "its log %s cannot be read: %s", log, strerror(errno));

    while (getline(&line, &cap, f) > 0) {
        line[strcspn(line, "\n")] = '\0';
        if (!line[0])
            continue;

        const char *error = at_level(line, "error: ");
        bool plain = !error && !at_level(line, "warning: ") && !at_level(line, "info: ") &&
                     !at_level(line, "debug: ");
        if (error || (plain && !in_plain_text))
            snprintf(last, sizeof last, "%s", error ? error : line);
        in_plain_text = plain;
    }

    free(line);
    fclose(f);
    return last[0] ? why_append(why, "its log %s says \"%s\"", log, last)
                   : why_append(why, "its log %s has no error from this start", log);
}

int process_explain_exit(const char *name, int status, const char *log, off_t log_start,
                         struct why *why)
{
    if (WIFSIGNALED(status))
        why_set(why, "%s was killed by signal %d, %s", name, WTERMSIG(status),
                strsignal(WTERMSIG(status)));
    else
        why_set(why, "%s exited with status %d", name, WEXITSTATUS(status));
    return process_quote_error(log, log_start, why);
}

void process_print_warnings(const char *log, off_t log_start)
{
    char *line = NULL;
    size_t cap = 0;
    FILE *f = open_log(log, log_start);
    if (!f) {
        fprintf(stderr, "qbd: warning: cannot read %s to look for warnings: %s\n", log,
                strerror(errno));
        return;
    }

    while (getline(&line, &cap, f) > 0) {
        const char *warning = at_level(line, "warning: ");
        if (warning)
            fprintf(stderr, "qbd: %.*s\n", (int)strcspn(warning, "\n"), warning);
    }
    free(line);
    fclose(f);
}

/*
 * Returns a pidfd for `p`, or -errno (-ESRCH if it is gone). The start time is checked after the
 * pidfd is opened, so the pidfd cannot refer to another process.
 */
static int open_checked(const struct process *p)
{
    if (p->state == PROCESS_GONE)
        return -ESRCH;
    int fd = pidfd_open(p->pid, 0);
    if (fd < 0)
        return -errno;

    char state;
    uint64_t start;
    bool readable = read_stat(p->pid, &state, &start);
    if (readable && start == p->start_ticks && state != 'Z')
        return fd;

    int err = readable ? 0 : error_unless_gone();
    close(fd);
    return err ? -err : -ESRCH;
}

int process_signal(const struct process *p, int signal)
{
    int fd = open_checked(p);
    if (fd < 0)
        return fd;
    int err = pidfd_send_signal(fd, signal, NULL, 0) < 0 ? -errno : 0;
    close(fd);
    return err;
}

bool process_wait_gone(const struct process *p, unsigned timeout_ms)
{
    int fd = open_checked(p);
    if (fd == -ESRCH)
        return true;
    if (fd < 0)
        return false;

    struct pollfd pfd = {.fd = fd, .events = POLLIN};
    int n;
    while ((n = poll(&pfd, 1, (int)timeout_ms)) < 0 && errno == EINTR)
        ;
    close(fd);
    return n == 1;
}
