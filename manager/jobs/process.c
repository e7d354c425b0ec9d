/* SPDX-License-Identifier: Apache-2.0 */
/* See process.h.
 *
 * A target may be on a network file system that hangs. The child therefore checks the paths itself
 * before it executes the program, and the manager never touches them. */
#include "manager/jobs/process.h"

#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/daemon/node_dir.h"
#include "base/io/error.h"
#include "base/process/child.h"
#include "base/util/must.h"
#include "base/util/text.h"

enum { CHILD_REPORT = CHILD_STDERR + 1, N_PIPES };

/* The actions of child_fail() for which explain() gives advice. */
static const char at_directory[] = "use", at_config[] = "find backups in", at_key_file[] = "read",
                  at_reserved[] = "accept", at_program[] = "run";

struct child {
    const struct process_launcher *launcher;
    char noun[NAME_MAX];
    pid_t pid; /* 0 after it was reaped. */
    int fd[N_PIPES];
    char directory[PATH_MAX], parent[PATH_MAX], key_file[PATH_MAX]; /* "" if there is none. */
    char config[PATH_MAX + 16], manifests[PATH_MAX + 16];
};

/* ---- in the child: the manager has threads, so only async-signal-safe calls are allowed ---- */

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
 * which has the manager's environment. */
static bool is_reserved(const struct child *c, const char path[PATH_MAX])
{
    char part[PATH_MAX], real[PATH_MAX] = "";
    memcpy(part, path, sizeof part);

    /* realpath() is not async-signal-safe, so this opens the path and reads its link in /proc. The
     * standard input is closed, so the new descriptor is 0. */
    for (char *slash; (slash = strrchr(part, '/')) && open(part, O_PATH) < 0;)
        *slash = '\0';
    (void)!readlink("/proc/self/fd/0", real, sizeof real - 1);
    close(STDIN_FILENO);

    const char *own = below(real, c->launcher->host_dir);
    return below(real, "/proc") || below(own, "/ca") || below(own, "/tls") ||
           below(own, "/operator") || below(own, "/nodes");
}

static void check_paths(const struct child *c, const struct launch *l)
{
    if (is_reserved(c, c->directory) || is_reserved(c, c->key_file))
        child_fail(at_reserved, "a path");

    /* A directory that does not exist yet is accepted if the command may and can create it. */
    int mode = R_OK | X_OK | (l->writes ? W_OK : 0);
    if (c->directory[0] && access(c->directory, mode) < 0) {
        bool can_create = errno == ENOENT && l->may_create && access(c->parent, W_OK | X_OK) >= 0;
        if (!can_create)
            child_fail(at_directory, c->directory);
    }

    /* A mount point exists even while nothing is mounted on it. */
    if (c->directory[0] && !l->may_create && is_missing(c->config) && is_missing(c->manifests))
        child_fail(at_config, c->directory);

    if (c->key_file[0] && access(c->key_file, R_OK) < 0)
        child_fail(at_key_file, c->key_file);
}

static _Noreturn void become_command(const struct child *c, const struct launch *l,
                                     char **environment)
{
    const char *argv[LAUNCH_ARGUMENTS_MAX + 4] = {c->launcher->program, c->noun, l->arguments[0],
                                                  c->launcher->cluster_option};
    memcpy(argv + 4, l->arguments + 1, sizeof l->arguments - sizeof *argv);

    close(STDIN_FILENO);
    check_paths(c, l);
    execve(argv[0], (char **)argv, environment);
    child_fail(at_program, argv[0]);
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
static char **environment_with(const struct launch *l)
{
    size_t n = 0;
    while (environ[n])
        n++;

    char **all = must_calloc(n + 3, sizeof *all);
    memcpy(all, environ, n * sizeof *all);
    all[n] = (char *)l->variable;
    all[n + 1] = (char *)l->second_variable;
    return all;
}

/* Returns 0 or -errno. */
static int spawn(struct child *c, const struct launch *l)
{
    int output[] = {-1, -1}, ends[2], err = 0;
    for (unsigned i = 0; !err && i < ARRAY_LEN(output); i++) {
        if (pipe2(ends, O_CLOEXEC) < 0) {
            err = -errno;
            break;
        }
        c->fd[i] = ends[0];
        output[i] = ends[1];
        err = fcntl(ends[0], F_SETFL, O_NONBLOCK) < 0 ? -errno : 0;
    }

    struct child_setup setup = {{CHILD_DEV_NULL, output[CHILD_STDOUT], output[CHILD_STDERR]},
                                .n_fds = 3,
                                .death_signal = SIGTERM,
                                .ret_report = &c->fd[CHILD_REPORT]};
    char **environment = environment_with(l);

    if (!err && (c->pid = child_fork(setup)) < 0)
        err = -errno;
    if (!err && c->pid == 0)
        become_command(c, l, environment);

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
        const char *place =
            node_runs_in_pod()
                ? "the Secret of the chart's value backup.credentialsSecret, and restart the "
                  "storage pods"
                : "/etc/qbd/backup.env on the host of each manager, and restart the managers";
        why_set(why,
                "the manager has no credentials for S3; put AWS_ACCESS_KEY_ID and "
                "AWS_SECRET_ACCESS_KEY into %s",
                place);
        return NULL;
    }

    char copy[PATH_MAX];
    struct child *c = must_calloc(1, sizeof *c);
    c->launcher = container_of(self, struct process_launcher, launcher);
    c->fd[CHILD_STDOUT] = c->fd[CHILD_STDERR] = c->fd[CHILD_REPORT] = -1;

    TEXT_SET(c->directory, launcher_target_is_s3(l->target) ? "" : l->target);
    TEXT_SET(c->noun, l->noun ? l->noun : "backup");
    TEXT_SET(c->key_file, l->key_file ? l->key_file : "");
    snprintf(c->config, sizeof c->config, "%s/qbd-backup.json", c->directory);
    snprintf(c->manifests, sizeof c->manifests, "%s/backups", c->directory);
    TEXT_SET(copy, c->directory);
    TEXT_SET(c->parent, dirname(copy));

    int err = spawn(c, l);
    if (err == 0)
        return c;

    why_set(why, "cannot start a process: %s", error_text(err));
    free_child(c);
    return NULL;
}

static size_t read_output(struct child *c, enum child_stream stream, char *data, size_t size)
{
    ssize_t n = read(c->fd[stream], data, size);
    return n > 0 ? (size_t)n : 0;
}

static void explain(const struct child *c, const struct child_failure *failure, struct why *why)
{
    const char *cause = strerror(failure->error);
    if (failure->action == at_program)
        why_set(why, "cannot run %s: %s; install qbd in the directory of qbd-manager",
                c->launcher->program, cause);
    else if (failure->action == at_reserved)
        why_set(why,
                "the target and the key file cannot be in /proc, or among the keys and the state "
                "in %s; use paths such as /var/backups/qbd and /etc/qbd/backup.key",
                c->launcher->host_dir);
    else if (failure->action == at_config)
        why_set(why,
                "the directory %s has no backups; mount its file system on the host of each "
                "manager, or start the target anew with a forced `qbd backup create`",
                c->directory);
    else if (failure->action == at_key_file)
        why_set(why,
                "cannot read the key file %s: %s; copy it to the host of each manager, and let the "
                "manager's user read it",
                c->key_file, cause);
    else if (failure->action != at_directory)
        why_set(why, "cannot %s %s for qbd %s: %s", failure->action, failure->object, c->noun,
                cause);
    else
        why_set(why, "cannot use the directory %s: %s; %s", c->directory, cause,
                failure->error == EROFS
                    ? "use a directory below /var/backups/qbd, or add this one to ReadWritePaths= "
                      "of qbd-manager@.service"
                    : "mount or create it on the host of each manager, and give the manager's user "
                      "access to it");
}

static enum child_state check(struct child *c, struct why *why)
{
    struct child_failure failure;
    int status = 0;
    if (!child_wait(c->pid, 0, &status))
        return CHILD_RUNNING;

    bool has_failed = child_has_failed(c->fd[CHILD_REPORT], &failure);
    c->fd[CHILD_REPORT] = -1;
    c->pid = 0;

    if (WIFSIGNALED(status))
        why_set(why, "a signal has ended qbd %s (%s)", c->noun, strsignal(WTERMSIG(status)));
    else if (has_failed)
        explain(c, &failure, why);
    else
        return WEXITSTATUS(status) == 0 ? CHILD_SUCCEEDED : CHILD_FAILED;
    return CHILD_ABORTED;
}

static void stop(struct child *c, bool force)
{
    if (c->pid > 0)
        kill(c->pid, force ? SIGKILL : SIGTERM);
}

void process_launcher_init(struct process_launcher *p, const char *host_dir)
{
    char path[PATH_MAX], marker[PATH_MAX + 16];
    p->launcher = (struct launcher){start, check, read_output, stop, free_child};
    snprintf(p->program, sizeof p->program, "%s/qbd",
             realpath("/proc/self/exe", path) ? dirname(path) : "/usr/bin");

    if (!realpath(host_dir, path))
        TEXT_SET(path, host_dir);
    TEXT_SET(p->host_dir, path);

    snprintf(marker, sizeof marker, "%s/local.json", path);
    snprintf(p->cluster_option, sizeof p->cluster_option, "--%s=%s",
             access(marker, F_OK) == 0 ? "dir" : "root", path);
}
