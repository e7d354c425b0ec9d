/* SPDX-License-Identifier: Apache-2.0 */
/* See program.h. */
#include "tools/lib/common/program.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/process/child.h"
#include "base/util/list.h"
#include "tools/lib/common/distro.h"

/* After `su` and in cron, the PATH lacks the directories with the programs for root. */
#define ROOT_DIRS "/usr/local/sbin:/usr/sbin:/sbin"
#define DEFAULT_PATH "/usr/bin:/bin"

struct child {
    struct list link;
    pid_t pid;
};

/* The lock protects the list. It is held from the start of a child until the child's exec. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct list children = LIST_INIT(children);

static int join_path(const char *dir, const char *name, char path[PATH_MAX], struct why *why)
{
    char self[PATH_MAX];
    if (dir) {
        snprintf(self, sizeof self, "%s", dir);
    } else {
        ssize_t n = readlink("/proc/self/exe", self, sizeof self - 1);
        if (n < 0)
            return why_set(why, "cannot determine the path of qbd: %s", strerror(errno));
        self[n] = '\0';
        *strrchr(self, '/') = '\0';
    }

    if (snprintf(path, PATH_MAX, "%s/%s", self, name) >= PATH_MAX)
        return why_set(why, "the path of %s in %.100s... is too long", name, self);
    return 0;
}

int program_find(const char *dir, const char *name, char path[PATH_MAX], struct why *why)
{
    if (join_path(dir, name, path, why) < 0)
        return -1;
    if (access(path, X_OK) < 0)
        return why_set(why, "cannot run the program %s: %s", path, strerror(errno));
    return 0;
}

int program_find_file(const char *name, char path[PATH_MAX], struct why *why)
{
    if (join_path(NULL, name, path, why) < 0)
        return -1;
    if (access(path, R_OK) < 0)
        return why_set(why, "cannot read %s: %s", path, strerror(errno));
    return 0;
}

static bool search_dirs(const char *dirs, const char *name, char path[PATH_MAX])
{
    for (; *dirs; dirs += *dirs == ':') {
        struct stat st;
        size_t len = strcspn(dirs, ":");
        snprintf(path, PATH_MAX, "%.*s/%s", (int)len, dirs, name);
        if (len > 0 && access(path, X_OK) == 0 && stat(path, &st) == 0 && S_ISREG(st.st_mode))
            return true;
        dirs += len;
    }
    return false;
}

int program_search(const char *name, char path[PATH_MAX], struct why *why)
{
    if (strchr(name, '/')) {
        snprintf(path, PATH_MAX, "%s", name);
        return 0;
    }

    const char *dirs = getenv("PATH");
    if (search_dirs(dirs ? dirs : DEFAULT_PATH, name, path) || search_dirs(ROOT_DIRS, name, path))
        return 0;

    return why_set(why, "the program %s is missing; %s", name,
                   distro_program_advice(distro_current(), name).text);
}

/* Returns 0 or an errno. */
static int spawn(const char *path, const char *const argv[], int input, int output,
                 struct child *child)
{
    struct child_failure failure = {0};
    int report = -1;

    pthread_mutex_lock(&lock);
    child->pid =
        child_fork((struct child_setup){{input, output, output}, 3, .ret_report = &report});
    if (child->pid == 0) {
        for (int signo = 1; signo < NSIG; signo++)
            signal(signo, SIG_DFL);
        execvp(path, (char *const *)argv);
        child_fail("run", argv[0]);
    }

    if (child->pid < 0)
        failure.error = errno;
    else if (child_has_failed(report, &failure))
        child_wait(child->pid, CHILD_NO_TIMEOUT, NULL);
    else
        list_push_back(&children, &child->link);
    pthread_mutex_unlock(&lock);
    return failure.error;
}

/* Reads until the end, and keeps as much as fits. */
static void read_output(int fd, char *text, size_t cap)
{
    char chunk[512];
    size_t len = 0;
    for (ssize_t n; (n = TEMP_FAILURE_RETRY(read(fd, chunk, sizeof chunk))) > 0;) {
        size_t kept = min_u64((size_t)n, cap - 1 - len);
        memcpy(text + len, chunk, kept);
        len += kept;
    }

    while (len > 0 && text[len - 1] == '\n')
        len--;
    text[len] = '\0';
}

/* `output` gets the start of the standard output and the standard error. */
static int run(const char *const argv[], int input, char *output, size_t cap, struct why *why)
{
    char path[PATH_MAX];
    struct child child;
    int ends[2], status;

    if (program_search(argv[0], path, why) < 0)
        return -1;
    if (pipe2(ends, O_CLOEXEC) < 0)
        return why_set(why, "cannot run %s: %s", argv[0], strerror(errno));

    int err = spawn(path, argv, input, ends[1], &child);
    close(ends[1]);
    read_output(ends[0], output, cap);
    close(ends[0]);
    if (err)
        return why_set(why, "cannot run %s: %s", argv[0], strerror(err));

    child_wait(child.pid, CHILD_NO_TIMEOUT, &status);
    pthread_mutex_lock(&lock);
    list_remove(&child.link);
    pthread_mutex_unlock(&lock);

    if (WIFSIGNALED(status))
        return why_set(why, "%s was killed by signal %d", argv[0], WTERMSIG(status));
    why_set(why, "%s exited with status %d: %s", argv[0], WEXITSTATUS(status), output);
    return WEXITSTATUS(status);
}

/* The input is in the pipe before the program starts. Unlike a file, a pipe is never swapped. */
int program_feed(const char *const argv[], const void *input, size_t len, struct why *why)
{
    char output[WHY_MAX - 200];
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) < 0)
        return why_set(why, "cannot run %s: %s", argv[0], strerror(errno));

    bool fits =
        fcntl(ends[1], F_SETFL, O_NONBLOCK) == 0 && write(ends[1], input, len) == (ssize_t)len;
    close(ends[1]);

    int status = fits ? run(argv, ends[0], output, sizeof output, why)
                      : why_set(why, "the input for %s is too long", argv[0]);
    close(ends[0]);
    return status;
}

int program_run(const char *const argv[], struct why *why)
{
    return program_feed(argv, "", 0, why);
}

bool program_read(const char *const argv[], char *output, size_t cap)
{
    struct why ignored;
    return run(argv, CHILD_DEV_NULL, output, cap, &ignored) == 0;
}

void program_close(int fd)
{
    close(fd);

    /* spawn() holds the lock until its child has called exec, which closes the child's copy. */
    pthread_mutex_lock(&lock);
    pthread_mutex_unlock(&lock);
}

static bool is_awaited(pid_t pid)
{
    list_for_each(n, &children)
        if (container_of(n, struct child, link)->pid == pid)
            return true;
    return false;
}

void program_reap_inherited(void)
{
    siginfo_t info = {0};

    /* It stops at a child of run(), whose own thread needs the exit status. */
    pthread_mutex_lock(&lock);
    while (waitid(P_ALL, 0, &info, WEXITED | WNOHANG | WNOWAIT) == 0 && info.si_pid != 0 &&
           !is_awaited(info.si_pid))
        waitpid(info.si_pid, NULL, 0);
    pthread_mutex_unlock(&lock);
}
