/* SPDX-License-Identifier: Apache-2.0 */
/* See open.h. */
#include "tools/backup/open.h"

#include <ctype.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/process/child.h"
#include "base/util/text.h"
#include "tools/lib/common/program.h"
#include "tools/lib/transfer/task.h"

/* These paths begin at the directory of the program qbd. Only the portable build has its own
 * nbdkit, because its plugin needs the libraries of that build. */
#define PLUGIN "../lib/qbd/nbdkit-qbd-plugin.so"
#define OWN_NBDKIT "../lib/qbd/nbdkit"

#define START_POLL_MS 10u
#define RUN_POLL_MS 200u

/* ---- the lock ---- */

/* A garbage collection frees nothing while it sees the lock. One that has begun before the lock
 * frees only the objects of deleted backups, so the backup must still exist after the lock. */
static int lock_backup(struct open_backup *o, struct repo *repo, const struct backup *b,
                       struct why *why)
{
    if (lock_take_for_backup(&o->lock, repo, b, why) < 0)
        return -1;
    o->is_locked = o->lock.is_written;

    struct backup again = {b->lineage, b->sequence, b->id, .digest = b->digest};
    int err = repo_load_backup(repo, &again, why);
    if (!err && !backup_is_loaded(&again))
        err = why_set(why, "%s has just been deleted; choose another backup",
                      manifest_name(&b->manifest).s);

    manifest_clear(&again.manifest);
    free(again.damage);
    return err ? -1 : 0;
}

/* ---- the socket ---- */

static void format_uri(struct open_backup *o)
{
    char *end = stpcpy(o->uri, "nbd+unix:///?socket=");
    for (const unsigned char *c = (const unsigned char *)o->socket; *c; c++) {
        bool is_plain = isalnum(*c) || strchr("/-._", *c);
        end += is_plain ? sprintf(end, "%c", *c) : sprintf(end, "%%%02X", *c);
    }
}

/* The socket serves decrypted data to every process that can reach it. mkdtemp() gives the
 * directory the mode 0700. XDG_RUNTIME_DIR is of no use, because it disappears when its user logs
 * out. */
static int create_directory(struct open_backup *o, struct why *why)
{
    const char *parent = getenv("TMPDIR");
    char path[sizeof o->directory];
    bool is_usable = parent && parent[0] == '/' &&
                     snprintf(path, sizeof path, "%s/qbd-backup-XXXXXX", parent) < (int)sizeof path;
    if (!is_usable)
        TEXT_SET(path, "/tmp/qbd-backup-XXXXXX");

    if (!mkdtemp(path))
        return why_set(why, "cannot create %s for the socket: %s; set TMPDIR to another directory",
                       path, strerror(errno));

    TEXT_SET(o->directory, path);
    snprintf(o->socket, sizeof o->socket, "%s/nbd", o->directory);
    format_uri(o);
    return 0;
}

/* ---- nbdkit ---- */

/* Returns a descriptor, or -1. */
static int write_handover(const struct repo *repo, const struct backup *b, struct why *why)
{
    struct open_handover handover = {.version = QBD_VERSION,
                                     .keys = repo->keys,
                                     .lineage = b->lineage,
                                     .had_config = repo->had_config,
                                     .is_paused = repo->is_paused};
    TEXT_SET(handover.target, repo->target->name);
    struct blob manifest = manifest_encode(&b->manifest);

    int fd = memfd_create("qbd-backup", MFD_CLOEXEC);
    bool is_written = fd >= 0 && write(fd, &handover, sizeof handover) == sizeof handover &&
                      write(fd, manifest.p, manifest.len) == (ssize_t)manifest.len;
    if (!is_written) {
        why_set(why, "cannot pass the backup to nbdkit: %s", strerror(errno));
        if (fd >= 0)
            close(fd);
    }

    explicit_bzero(&handover, sizeof handover);
    free(manifest.p);
    return is_written ? fd : -1;
}

static int execute_server(struct open_backup *o, const char *const argv[], int handover,
                          struct why *why)
{
    /* The server keeps nothing that must survive, and must not serve without the lock. */
    int report = -1;
    struct child_setup setup = {
        {CHILD_DEV_NULL, CHILD_DEV_NULL, STDERR_FILENO, [OPEN_HANDOVER_FD] = handover},
        .n_fds = OPEN_HANDOVER_FD + 1,
        .death_signal = SIGKILL,
        .ret_report = &report};

    pid_t pid = child_fork(setup);
    if (pid < 0)
        return why_set(why, "cannot start nbdkit: %s", strerror(errno));
    if (pid == 0) {
        /* The signals of the terminal go to this command alone, which then stops the server. */
        setsid();
        execvp(argv[0], (char *const *)argv);
        child_fail("run", argv[0]);
    }

    o->server = pid;
    struct child_failure failure;
    if (child_has_failed(report, &failure))
        return why_set(why, "cannot run nbdkit: %s; install the package nbdkit",
                       strerror(failure.error));
    return 0;
}

static int start_server(struct open_backup *o, const struct repo *repo, const struct backup *b,
                        const char *pid_file, struct why *why)
{
    char plugin[PATH_MAX], nbdkit[PATH_MAX];
    if (program_find_file(PLUGIN, plugin, why) < 0)
        return why_append(why, "install qbd again");

    if (program_find_file(OWN_NBDKIT, nbdkit, why) < 0)
        TEXT_SET(nbdkit, "nbdkit");

    int handover = write_handover(repo, b, why);
    if (handover < 0)
        return -1;

    const char *const argv[] = {nbdkit,      "--foreground", "--log=stderr", "--unix", o->socket,
                                "--pidfile", pid_file,       plugin,         NULL};
    int err = execute_server(o, argv, handover, why);
    close(handover);
    return err;
}

static int check_server(struct open_backup *o, struct why *why)
{
    int status;
    if (!child_wait(o->server, 0, &status))
        return 0;

    o->server = 0;
    if (WIFSIGNALED(status))
        return why_set(why, "nbdkit was killed by signal %d, %s", WTERMSIG(status),
                       strsignal(WTERMSIG(status)));
    return why_set(why, "nbdkit has ended with status %d", WEXITSTATUS(status));
}

/* ---- the life of an open backup ---- */

int open_backup_start(struct open_backup *o, struct repo *repo, const struct backup *b,
                      struct why *why)
{
    assert(backup_is_loaded(b));
    *o = (struct open_backup){0};
    if (lock_backup(o, repo, b, why) < 0 || create_directory(o, why) < 0)
        return -1;

    char pid_file[OPEN_SOCKET_BYTES];
    snprintf(pid_file, sizeof pid_file, "%s/pid", o->directory);
    if (start_server(o, repo, b, pid_file, why) < 0)
        return -1;

    /* nbdkit writes that file when it accepts connections. */
    while (access(pid_file, F_OK) < 0) {
        if (check_server(o, why) < 0)
            return why_append(why, "its message above has the cause");
        if (task_sleep(START_POLL_MS, why) < 0)
            return -1;
    }
    return 0;
}

int open_backup_wait(struct open_backup *o, struct why *why)
{
    while (task_sleep(RUN_POLL_MS, why) == 0)
        if (check_server(o, why) < 0)
            return why_append(why, "the writes to the open backup are lost, and the backup itself "
                                   "is unchanged; open it again");
    return 0;
}

void open_backup_stop(struct open_backup *o)
{
    /* After SIGTERM, nbdkit would wait for its clients and for a target that does not answer. */
    if (o->server > 0) {
        kill(o->server, SIGKILL);
        child_wait(o->server, CHILD_NO_TIMEOUT, NULL);
    }

    if (o->directory[0] && command_remove_tree(o->directory) < 0)
        fprintf(stderr, "qbd backup open: warning: cannot remove %s\n", o->directory);
    lock_release(&o->lock);
}
