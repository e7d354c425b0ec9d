/* SPDX-License-Identifier: Apache-2.0 */
/* See program.h. */
#include "tools/qbd/common/program.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <spawn.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/util/list.h"

struct child {
    struct list link;
    pid_t pid;
};

/* The lock protects the list. It is held from the start of a child until the child's exec. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct list children = LIST_INIT(children);

/* Returns 0 or an errno. */
static int spawn(const char *const argv[], int input, int output, int errors, struct child *child)
{
    posix_spawn_file_actions_t files;
    posix_spawnattr_t attributes;
    sigset_t none, all;
    sigemptyset(&none);
    sigfillset(&all);
    posix_spawnattr_init(&attributes);
    posix_spawnattr_setflags(&attributes, POSIX_SPAWN_SETSIGMASK | POSIX_SPAWN_SETSIGDEF);
    posix_spawnattr_setsigmask(&attributes, &none);
    posix_spawnattr_setsigdefault(&attributes, &all);
    posix_spawn_file_actions_init(&files);
    posix_spawn_file_actions_adddup2(&files, input, STDIN_FILENO);
    posix_spawn_file_actions_adddup2(&files, output, STDOUT_FILENO);
    posix_spawn_file_actions_adddup2(&files, errors, STDERR_FILENO);
    posix_spawn_file_actions_addclosefrom_np(&files, 3);
    pthread_mutex_lock(&lock);
    int err = posix_spawnp(&child->pid, argv[0], &files, &attributes, (char *const *)argv, environ);
    if (!err)
        list_push_back(&children, &child->link);
    pthread_mutex_unlock(&lock);
    posix_spawn_file_actions_destroy(&files);
    posix_spawnattr_destroy(&attributes);
    return err;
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

/* With a negative `out_fd`, the standard output goes to `why` too. */
static int run(const char *const argv[], int input, int out_fd, struct why *why)
{
    char output[WHY_MAX - 200];
    struct child child;
    int ends[2], status;
    if (pipe2(ends, O_CLOEXEC) < 0)
        return because(why, "cannot run %s: %s", argv[0], strerror(errno));
    int err = spawn(argv, input, out_fd < 0 ? ends[1] : out_fd, ends[1], &child);
    close(ends[1]);
    read_output(ends[0], output, sizeof output);
    close(ends[0]);
    if (err)
        return because(why, "cannot run %s: %s", argv[0], strerror(err));
    err = TEMP_FAILURE_RETRY(waitpid(child.pid, &status, 0)) < 0 ? errno : 0;
    pthread_mutex_lock(&lock);
    list_remove(&child.link);
    pthread_mutex_unlock(&lock);
    if (err)
        return because(why, "cannot wait for %s: %s", argv[0], strerror(err));
    if (WIFSIGNALED(status))
        return because(why, "%s was killed by signal %d", argv[0], WTERMSIG(status));
    because(why, "%s exited with status %d: %s", argv[0], WEXITSTATUS(status), output);
    return WEXITSTATUS(status);
}

/* The input is in the pipe before the program starts. Unlike a file, a pipe is never swapped. */
int program_feed(const char *const argv[], const void *input, size_t len, struct why *why)
{
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) < 0)
        return because(why, "cannot run %s: %s", argv[0], strerror(errno));
    bool fits =
        fcntl(ends[1], F_SETFL, O_NONBLOCK) == 0 && write(ends[1], input, len) == (ssize_t)len;
    close(ends[1]);
    int status =
        fits ? run(argv, ends[0], -1, why) : because(why, "the input for %s is too long", argv[0]);
    close(ends[0]);
    return status;
}

int program_run(const char *const argv[], struct why *why)
{
    return program_feed(argv, "", 0, why);
}

int program_capture(const char *const argv[], int output, struct why *why)
{
    return run(argv, STDIN_FILENO, output, why);
}

void program_close(int fd)
{
    close(fd);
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

void program_reap_orphans(void)
{
    siginfo_t info = {0};
    pthread_mutex_lock(&lock);
    while (waitid(P_ALL, 0, &info, WEXITED | WNOHANG | WNOWAIT) == 0 && info.si_pid != 0 &&
           !is_awaited(info.si_pid))
        waitpid(info.si_pid, NULL, 0);
    pthread_mutex_unlock(&lock);
}
