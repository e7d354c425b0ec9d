/* SPDX-License-Identifier: Apache-2.0 */
/* See process.h.
 *
 * A target may be on a network file system that hangs. The child therefore checks the paths itself
 * before it executes the program, and the manager never touches them. */
#include "manager/schedule/process.h"

#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/util/text.h"

/* A third pipe tells why the child could not execute the program. */
enum { CHILD_REPORT = CHILD_STDERR + 1, N_PIPES };
#define REPORT_FILENO 3

struct obstacle {
    enum { AT_DIRECTORY, AT_CONFIG, AT_KEY_FILE, AT_RESERVED, AT_PROGRAM } at;
    int error;
};

struct child {
    const struct process_launcher *launcher;
    pid_t pid; /* 0 after it was reaped. */
    int fd[N_PIPES];
    char directory[PATH_MAX], parent[PATH_MAX], key_file[PATH_MAX]; /* "" if there is none. */
    char config[PATH_MAX + 16], manifests[PATH_MAX + 16];
};

/* ---- in the child: the manager has threads, so only async-signal-safe calls are allowed ---- */

static _Noreturn void give_up(struct obstacle o)
{
    (void)!write(REPORT_FILENO, &o, sizeof o);
    _exit(EXIT_FAILURE);
}

static bool is_missing(const char *path)
{
    return access(path, F_OK) < 0 && errno == ENOENT;
}

/* Returns the rest of the path if it is in the directory, or NULL. */
static const char *below(const char *path, const char *dir)
{
    size_t n = strlen(dir);
    return path && strncmp(path, dir, n) == 0 && (!path[n] || path[n] == '/') ? path + n : NULL;
}

/* Returns true if the existing part of the path leads to the host's keys or state, or to /proc,
 * which has the manager's environment. The closed standard input is the lowest free descriptor. */
static bool is_reserved(const struct child *c, const char path[PATH_MAX])
{
    char part[PATH_MAX], real[PATH_MAX] = "";
    memcpy(part, path, sizeof part);
    for (char *slash; (slash = strrchr(part, '/')) && open(part, O_PATH) < 0;)
        *slash = '\0';
    (void)!readlink("/proc/self/fd/0", real, sizeof real - 1);
    close(STDIN_FILENO);
    const char *own = below(real, c->launcher->root);
    return below(real, "/proc") || below(own, "/ca") || below(own, "/tls") ||
           below(own, "/operator") || below(own, "/nodes");
}

static void check_paths(const struct child *c, const struct launch *l)
{
    if (is_reserved(c, c->directory) || is_reserved(c, c->key_file))
        give_up((struct obstacle){AT_RESERVED, 0});
    int mode = R_OK | X_OK | (l->writes ? W_OK : 0);
    if (c->directory[0] && access(c->directory, mode) < 0 &&
        (errno != ENOENT || !l->may_create || access(c->parent, W_OK | X_OK) < 0))
        give_up((struct obstacle){AT_DIRECTORY, errno});
    /* A mount point exists even while nothing is mounted on it. */
    if (c->directory[0] && !l->may_create && is_missing(c->config) && is_missing(c->manifests))
        give_up((struct obstacle){AT_CONFIG, errno});
    if (c->key_file[0] && access(c->key_file, R_OK) < 0)
        give_up((struct obstacle){AT_KEY_FILE, errno});
}

static _Noreturn void become_command(const struct child *c, const struct launch *l,
                                     char **environment, const int output[N_PIPES], pid_t manager)
{
    const char *argv[LAUNCH_ARGUMENTS_MAX + 4] = {c->launcher->program, "backup", l->arguments[0],
                                                  c->launcher->cluster_option};
    memcpy(argv + 4, l->arguments + 1, sizeof l->arguments - sizeof *argv);
    sigset_t none;
    sigemptyset(&none);
    /* The manager may have ended before the first call. */
    if (prctl(PR_SET_PDEATHSIG, SIGTERM) < 0 || getppid() != manager ||
        dup2(output[CHILD_STDOUT], STDOUT_FILENO) < 0 ||
        dup2(output[CHILD_STDERR], STDERR_FILENO) < 0 ||
        dup2(output[CHILD_REPORT], REPORT_FILENO) < 0 ||
        fcntl(REPORT_FILENO, F_SETFD, FD_CLOEXEC) < 0)
        _exit(EXIT_FAILURE);
    /* A child that hangs must not keep the manager's sockets and locks. */
    close_range(REPORT_FILENO + 1, ~0u, 0);
    close(STDIN_FILENO);
    signal(SIGTERM, SIG_DFL);
    sigprocmask(SIG_SETMASK, &none, NULL);
    check_paths(c, l);
    execve(argv[0], (char **)argv, environment);
    give_up((struct obstacle){AT_PROGRAM, errno});
}

/* ---- in the manager ---- */

static void free_child(struct child *c)
{
    for (unsigned i = 0; i < ARRAY_LEN(c->fd); i++)
        if (c->fd[i] >= 0)
            close(c->fd[i]);
    free(c);
}

/* The caller frees only the array. */
static char **environment_with(const char *variable)
{
    size_t n = 0;
    while (environ[n])
        n++;
    char **all = calloc_must(n + 2, sizeof *all);
    memcpy(all, environ, n * sizeof *all);
    all[n] = (char *)variable;
    return all;
}

/* Returns 0 or -errno. */
static int spawn(struct child *c, const struct launch *l)
{
    int output[N_PIPES] = {-1, -1, -1}, ends[2], err = 0;
    for (unsigned i = 0; !err && i < ARRAY_LEN(output); i++) {
        if (pipe2(ends, O_CLOEXEC) < 0) {
            err = -errno;
            break;
        }
        c->fd[i] = ends[0];
        output[i] = ends[1];
        err = fcntl(ends[0], F_SETFL, O_NONBLOCK) < 0 ? -errno : 0;
    }
    pid_t manager = getpid();
    char **environment = environment_with(l->variable);
    if (!err && (c->pid = fork()) < 0)
        err = -errno;
    if (!err && c->pid == 0)
        become_command(c, l, environment, output, manager);
    free(environment);
    for (unsigned i = 0; i < ARRAY_LEN(output); i++)
        if (output[i] >= 0)
            close(output[i]);
    return err;
}

static bool has_variable(const char *name)
{
    const char *value = getenv(name);
    return value && *value;
}

static struct child *start(struct launcher *self, const struct launch *l, struct why *why)
{
    if (launcher_target_is_s3(l->target) &&
        (!has_variable("AWS_ACCESS_KEY_ID") || !has_variable("AWS_SECRET_ACCESS_KEY"))) {
        because(why, "the manager has no credentials for S3; put AWS_ACCESS_KEY_ID and "
                     "AWS_SECRET_ACCESS_KEY into /etc/qbd/backup.env on the host of each manager, "
                     "and restart the managers");
        return NULL;
    }
    char copy[PATH_MAX];
    struct child *c = calloc_must(1, sizeof *c);
    c->launcher = container_of(self, struct process_launcher, launcher);
    c->fd[CHILD_STDOUT] = c->fd[CHILD_STDERR] = c->fd[CHILD_REPORT] = -1;
    TEXT_SET(c->directory, launcher_target_is_s3(l->target) ? "" : l->target);
    TEXT_SET(c->key_file, l->key_file ? l->key_file : "");
    snprintf(c->config, sizeof c->config, "%s/qbd-backup.json", c->directory);
    snprintf(c->manifests, sizeof c->manifests, "%s/backups", c->directory);
    TEXT_SET(copy, c->directory);
    TEXT_SET(c->parent, dirname(copy));
    int err = spawn(c, l);
    if (err == 0)
        return c;
    because(why, "cannot start a process: %s", error_text(err));
    free_child(c);
    return NULL;
}

static size_t read_output(struct child *c, enum child_stream stream, char *data, size_t size)
{
    ssize_t n = read(c->fd[stream], data, size);
    return n > 0 ? (size_t)n : 0;
}

static void explain(const struct child *c, const struct obstacle *o, struct why *why)
{
    const char *cause = strerror(o->error);
    if (o->at == AT_PROGRAM)
        because(why, "cannot run %s: %s; install qbd in the directory of qbd-manager",
                c->launcher->program, cause);
    else if (o->at == AT_RESERVED)
        because(why,
                "the target and the key file cannot be in /proc, or among the keys and the state "
                "in %s; use paths such as /var/backups/qbd and /etc/qbd/backup.key",
                c->launcher->root);
    else if (o->at == AT_CONFIG)
        because(why,
                "the directory %s has no backups; mount its file system on the host of each "
                "manager, or start the target anew with qbd backup create",
                c->directory);
    else if (o->at == AT_KEY_FILE)
        because(why,
                "cannot read the key file %s: %s; copy it to the host of each manager, and let the "
                "manager's user read it",
                c->key_file, cause);
    else
        because(why, "cannot use the directory %s: %s; %s", c->directory, cause,
                o->error == EROFS
                    ? "use a directory below /var/backups/qbd, or add this one to ReadWritePaths= "
                      "of qbd-manager@.service"
                    : "mount or create it on the host of each manager, and give the manager's user "
                      "access to it");
}

static enum child_state check(struct child *c, struct why *why)
{
    struct obstacle o;
    int status = 0;
    pid_t pid = waitpid(c->pid, &status, WNOHANG);
    if (pid == 0)
        return CHILD_RUNNING;
    c->pid = 0;
    if (pid < 0)
        because(why, "cannot wait for qbd backup: %s", strerror(errno));
    else if (WIFSIGNALED(status))
        because(why, "a signal has ended qbd backup (%s)", strsignal(WTERMSIG(status)));
    else if (read(c->fd[CHILD_REPORT], &o, sizeof o) == sizeof o)
        explain(c, &o, why);
    else
        return WEXITSTATUS(status) == 0 ? CHILD_SUCCEEDED : CHILD_FAILED;
    return CHILD_ABORTED;
}

static void stop(struct child *c, bool force)
{
    if (c->pid > 0)
        kill(c->pid, force ? SIGKILL : SIGTERM);
}

void process_launcher_init(struct process_launcher *p, const char *root)
{
    char path[PATH_MAX], marker[PATH_MAX + 16];
    p->launcher = (struct launcher){start, check, read_output, stop, free_child};
    snprintf(p->program, sizeof p->program, "%s/qbd",
             realpath("/proc/self/exe", path) ? dirname(path) : "/usr/bin");
    if (!realpath(root, path))
        TEXT_SET(path, root);
    TEXT_SET(p->root, path);
    snprintf(marker, sizeof marker, "%s/local.json", path);
    snprintf(p->cluster_option, sizeof p->cluster_option, "--%s=%s",
             access(marker, F_OK) == 0 ? "dir" : "root", path);
    signal(SIGCHLD, SIG_DFL); /* If it were ignored, the exit status would be lost. */
}
