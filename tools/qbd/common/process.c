/* SPDX-License-Identifier: Apache-2.0 */
/* Manages the daemon processes of a local cluster: see process.h. */
#include "tools/qbd/common/process.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/close_range.h>
#include <poll.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/pidfd.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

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
    char text[256], boot[64], now[64], state;
    int pid;
    unsigned long long start;
    uint64_t start_now;
    if (!file_read_text(text, sizeof text, "%s", pid_file))
        return (struct process){.state = PROCESS_GONE, .error = error_unless_gone()};
    if (sscanf(text, "%d %llu %63s", &pid, &start, boot) != 3 || pid <= 0)
        return gone;
    if (!file_read_text(now, sizeof now, BOOT_ID_PATH))
        return (struct process){.state = PROCESS_GONE, .error = errno};
    if (strcmp(boot, now) != 0)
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

/* The step at which a child failed before exec. The strings exist before the fork, so the pointers
 * are valid in the parent too. */
struct start_failure {
    const char *action, *object;
    int error;
};

static struct start_failure failed_to(const char *action, const char *object)
{
    return (struct start_failure){.action = action, .object = object, .error = errno};
}

/*
 * Runs in the child before exec. The child writes its own pid file, because the parent may die at
 * any moment. It overwrites the file of the previous run in place, which also works on a full disk.
 * Sets errno when it fails.
 */
static bool write_pid_file(const char *path, uint64_t start_ticks, const char *boot_id)
{
    int fd = open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0644); /* closed by exec or exit */
    if (fd < 0)
        return false;
    int n = dprintf(fd, "%d %llu %s\n", (int)getpid(), (unsigned long long)start_ticks, boot_id);
    return n > 0 && ftruncate(fd, n) == 0;
}

/* Returns only if the program could not be started. */
static struct start_failure become(const struct process_start *s, pid_t parent)
{
    sigset_t none;
    sigemptyset(&none);
    sigprocmask(SIG_SETMASK, &none, NULL);
    signal(SIGPIPE, SIG_DFL);
    /* The daemon logs to a file, even if this command logs to the journal. */
    unsetenv("JOURNAL_STREAM");
    if (s->hides_s3) {
        unsetenv("AWS_ACCESS_KEY_ID");
        unsetenv("AWS_SECRET_ACCESS_KEY");
        unsetenv("AWS_SESSION_TOKEN");
    }
    if (setsid() < 0)
        return failed_to("create", "a session");
    if (chdir(s->cwd) < 0)
        return failed_to("change to", s->cwd);
    int null = open("/dev/null", O_RDWR);
    if (null < 0)
        return failed_to("open", "/dev/null");
    int log = open(s->log, O_WRONLY | O_CREAT | O_APPEND, 0644);
    if (log < 0)
        return failed_to("open", s->log);
    if (dup2(null, STDIN_FILENO) < 0 || dup2(s->discard_stdout ? null : log, STDOUT_FILENO) < 0 ||
        dup2(log, STDERR_FILENO) < 0)
        return failed_to("redirect output to", s->log);
    char state, boot_id[64];
    uint64_t start_ticks;
    if (s->pid_file && (!read_stat(getpid(), &state, &start_ticks) ||
                        !file_read_text(boot_id, sizeof boot_id, BOOT_ID_PATH)))
        return failed_to("read", "/proc");
    if (s->pid_file && !write_pid_file(s->pid_file, start_ticks, boot_id))
        return failed_to("write", s->pid_file);
    if (s->dies_with_us && prctl(PR_SET_PDEATHSIG, SIGTERM) < 0)
        return failed_to("set", "the parent-death signal");
    if (s->dies_with_us && getppid() != parent)
        _exit(127);
    /*
     * The daemon must not inherit the caller's descriptors, such as a lock or a pipe that a script
     * reads.
     */
    if (close_range(3, ~0u, CLOSE_RANGE_CLOEXEC) < 0)
        return failed_to("close", "inherited descriptors");
    execv(s->argv[0], s->argv);
    return failed_to("execute", "the program");
}

pid_t process_start(const struct process_start *s, struct why *why)
{
    int report[2]; /* A successful exec closes this pipe without writing to it. */
    struct start_failure failure;
    if (pipe2(report, O_CLOEXEC) < 0)
        return because(why, "cannot start %s: cannot create a pipe: %s", s->argv[0],
                       strerror(errno));
    pid_t parent = getpid(), pid = fork();
    if (pid == 0) {
        failure = become(s, parent);
        _exit(write(report[1], &failure, sizeof failure) < 0 ? 126 : 127);
    }
    if (pid < 0)
        because(why, "cannot start %s: cannot fork: %s", s->argv[0], strerror(errno));
    close(report[1]);
    if (pid > 0 &&
        TEMP_FAILURE_RETRY(read(report[0], &failure, sizeof failure)) == sizeof failure) {
        waitpid(pid, NULL, 0);
        pid = because(why, "cannot start %s: cannot %s %s: %s", s->argv[0], failure.action,
                      failure.object, strerror(failure.error));
    }
    close(report[0]);
    return pid;
}

bool process_reap(pid_t child, unsigned timeout_ms, int *ret_status)
{
    uint64_t until = now_ms() + timeout_ms;
    for (;;) {
        pid_t got = waitpid(child, ret_status, WNOHANG);
        if (got == child)
            return true;
        if (got < 0 && errno != EINTR) {
            *ret_status = 0;
            return true;
        }
        if (now_ms() >= until)
            return false;
        sleep_ms(5);
    }
}

off_t process_log_size(const char *log)
{
    struct stat st;
    return stat(log, &st) == 0 ? st.st_size : 0;
}

/* Opens the log at log_start. Returns NULL, with errno set, if the log cannot be read. */
static FILE *open_log(const char *log, off_t log_start)
{
    FILE *f = fopen(log, "re");
    if (f && log_start <= process_log_size(log)) /* Otherwise the log was truncated meanwhile. */
        fseeko(f, log_start, SEEK_SET);
    return f;
}

/* Matches "TIME NAME LEVEL: TEXT" (base/util/log.c) and "PROGRAM: LEVEL: TEXT". Returns the line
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
        because(why, "%s was killed by signal %d, %s", name, WTERMSIG(status),
                strsignal(WTERMSIG(status)));
    else
        because(why, "%s exited with status %d", name, WEXITSTATUS(status));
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

int process_lock(const char *name_format, ...)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    va_list ap;
    va_start(ap, name_format);
    /* The leading NUL makes the address abstract. */
    vsnprintf(address.sun_path + 1, sizeof address.sun_path - 1, name_format, ap);
    va_end(ap);
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd >= 0 && bind(fd, (struct sockaddr *)&address, sizeof address) == 0)
        return fd;
    int err = -errno;
    if (fd >= 0)
        close(fd);
    return err;
}

int program_find(const char *dir, const char *name, char path[PATH_MAX], struct why *why)
{
    char self[PATH_MAX];
    if (dir) {
        snprintf(self, sizeof self, "%s", dir);
    } else {
        ssize_t n = readlink("/proc/self/exe", self, sizeof self - 1);
        if (n < 0)
            return because(why, "cannot determine the path of qbd: %s", strerror(errno));
        self[n] = '\0';
        *strrchr(self, '/') = '\0';
    }
    if (snprintf(path, PATH_MAX, "%s/%s", self, name) >= PATH_MAX)
        return because(why, "the path of %s in %.100s... is too long", name, self);
    if (access(path, X_OK) < 0)
        return because(why, "cannot run the program %s: %s", path, strerror(errno));
    return 0;
}
