/* SPDX-License-Identifier: Apache-2.0 */
/* See freeze.h. */
#include "tools/device/freeze.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/fs.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/input/mount_table.h"
#include "base/process/shell.h"
#include "base/util/must.h"
#include "tools/device/disk_user.h"

#define LOCK_POLL_MS 5u

/* ---- finding the file systems ---- */

/* Returns the block device of a mount, or 0. It does not touch a mount whose source is not a local
 * path, because a network file system may hang. */
static dev_t device_of_mount(const struct mount *m)
{
    struct stat st;
    if (m->source[0] != '/' || m->source[1] == '/')
        return 0;
    dev_t device = disk_at(m->source);
    return device || stat(m->point, &st) < 0 ? device : st.st_dev;
}

static int add_mount(struct freeze *f, const struct mount *m, dev_t device, struct why *why)
{
    struct stat st;
    for (unsigned i = 0; i < f->n; i++)
        if (f->fs[i].device == device)
            return 0;

    int fd = open(m->point, O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    if (fd < 0)
        return why_set(why, "cannot open %s to freeze it: %s", m->point, strerror(errno));

    /* Another file system may be mounted over this one. btrfs has device numbers of its own. */
    if (fstat(fd, &st) < 0 ||
        (st.st_dev != device && (major(st.st_dev) || strcmp(m->type, "btrfs") != 0))) {
        close(fd);
        return 0;
    }

    f->fs = must_realloc(f->fs, (f->n + 1) * sizeof *f->fs);
    struct frozen_fs *fs = &f->fs[f->n++];
    *fs = (struct frozen_fs){.device = device, .fd = fd, .socket = -1};
    snprintf(fs->path, sizeof fs->path, "%s", m->point);
    return 0;
}

static int find_mounts(struct freeze *f, dev_t disk, struct why *why)
{
    MOUNT_TABLE mounts = mount_table_read(MOUNT_TABLE_PATH);
    int err = 0;
    if (mounts.error)
        return why_set(why, "cannot read " MOUNT_TABLE_PATH ": %s", strerror(mounts.error));

    for (const struct mount *m = mounts.all; !err && m < mounts.all + mounts.n; m++) {
        dev_t device = device_of_mount(m);
        if (disk_rests_on(device, disk))
            err = add_mount(f, m, device, why);
    }
    return err;
}

/* ---- the watchdog ---- */

static void send_result(int socket, int error)
{
    send(socket, &error, sizeof error, MSG_NOSIGNAL);
}

/* Returns the watchdog's next errno or 0, or ECHILD if it was killed. */
static int receive_result(const struct frozen_fs *fs)
{
    int error;
    ssize_t n = TEMP_FAILURE_RETRY(recv(fs->socket, &error, sizeof error, 0));
    return n == sizeof error ? error : ECHILD;
}

/* The program that has frozen the file system may thaw it at any time. Returns 0 if it is still
 * frozen, and otherwise EINVAL or the errno of a failed thaw. Only a freeze can find that out. */
static int confirm_frozen(int fd)
{
    if (ioctl(fd, FIFREEZE, 0) < 0)
        return errno == EBUSY ? 0 : EINVAL;
    return ioctl(fd, FITHAW, 0) < 0 ? errno : EINVAL;
}

/* The main function of the process that freezes and thaws one file system. It sends one result
 * after the freeze, and a second result after the thaw.
 *
 * It uses only system calls, because its parent may have threads. It keeps the lock until it has
 * thawed. */
static _Noreturn void watchdog(int fd, int socket, int lock, unsigned limit_ms)
{
    setsid();

    /* Descriptor 0 becomes the file system, 1 the socket, and 2 the lock. All others are closed,
     * including the parent's ends of the sockets, so that the watchdog sees the parent die. */
    dup2(fd, 0);
    dup2(socket, 1);
    closefrom(dup2(lock, 2) < 0 ? 2 : 3);

    int error = ioctl(0, FIFREEZE, 0) < 0 ? errno : 0;
    if (error == EOPNOTSUPP && syncfs(0) < 0)
        error = errno;
    send_result(1, error);

    /* Another program has frozen the file system, so the watchdog must not thaw it. */
    if (error == EBUSY) {
        TEMP_FAILURE_RETRY(poll(&(struct pollfd){1, POLLIN, 0}, 1, -1));
        send_result(1, confirm_frozen(0));
    }
    if (error)
        _exit(0);

    /* The parent asks for the thaw by closing its end of the socket, or by dying. */
    int asked = TEMP_FAILURE_RETRY(poll(&(struct pollfd){1, POLLIN, 0}, 1, (int)limit_ms));
    error = ioctl(0, FITHAW, 0) < 0 ? errno : 0;
    send_result(1, error ? error : asked > 0 ? 0 : ETIMEDOUT);
    _exit(0);
}

static int start_watchdog(struct frozen_fs *fs, int lock, unsigned limit_ms, struct why *why)
{
    int ends[2];
    sigset_t all, previous;
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends) < 0)
        return why_set(why, "cannot freeze %s: %s", fs->path, strerror(errno));

    /* The watchdog inherits the blocked signals, so that no signal ends it before the thaw. */
    sigfillset(&all);
    pthread_sigmask(SIG_BLOCK, &all, &previous);
    fs->watchdog = fork();
    if (fs->watchdog == 0)
        watchdog(fs->fd, ends[1], lock, limit_ms);
    int err =
        fs->watchdog < 0 ? why_set(why, "cannot freeze %s: %s", fs->path, strerror(errno)) : 0;

    pthread_sigmask(SIG_SETMASK, &previous, NULL);
    close(ends[1]);
    fs->socket = ends[0];
    return err;
}

static int await_frozen(struct frozen_fs *fs, struct why *why)
{
    int error = receive_result(fs);
    fs->must_thaw = error == 0 || error == ECHILD;
    fs->is_frozen = error == 0 || error == EBUSY;
    if (fs->is_frozen || error == EOPNOTSUPP)
        return 0;
    return why_set(why, "cannot freeze %s: %s", fs->path,
                   error == EPERM ? "that needs root (CAP_SYS_ADMIN)" : strerror(error));
}

static int await_thawed(struct frozen_fs *fs, struct why *why)
{
    int error = fs->must_thaw || fs->is_frozen ? receive_result(fs) : 0;

    /* If the watchdog was killed, this process does the rest of its work. */
    if (error == ECHILD && !fs->must_thaw)
        error = confirm_frozen(fs->fd);
    else if (error == ECHILD)
        error = ioctl(fs->fd, FITHAW, 0) < 0 ? errno : 0;

    if (fs->watchdog > 0)
        TEMP_FAILURE_RETRY(waitpid(fs->watchdog, NULL, 0));
    fs->is_frozen &= error == 0;

    if (error == ETIMEDOUT || error == EINVAL)
        return why_set(why, "%s was thawed before the manager answered", fs->path);
    if (error)
        return why_set(why, "cannot thaw %s (%s); run %s", fs->path, strerror(error),
                       shell_command("fsfreeze --unfreeze %s", fs->path).s);
    return 0;
}

int freeze_end(struct freeze *f, struct why *why)
{
    int err = 0;

    /* All watchdogs are asked first, so that they thaw at the same time. */
    for (unsigned i = 0; i < f->n; i++)
        if (f->fs[i].socket >= 0)
            shutdown(f->fs[i].socket, SHUT_WR);
    for (unsigned i = 0; i < f->n; i++) {
        err |= await_thawed(&f->fs[i], why);
        if (f->fs[i].socket >= 0)
            close(f->fs[i].socket);
        close(f->fs[i].fd);
    }
    return err;
}

void freeze_free(struct freeze *f)
{
    free(f->fs);
    *f = (struct freeze){0};
}

/* The freeze of another qbd command may end at any moment, so this command waits for its own turn.
 * Returns the lock, or -1. A freeze without the lock still reports an early thaw. */
static int await_turn(dev_t disk, unsigned limit_ms)
{
    char path[64];
    snprintf(path, sizeof path, "/run/qbd-freeze-%u:%u", major(disk), minor(disk));

    /* The file is private, because any user who can open it can hold the lock. */
    int lock = open(path, O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600);
    uint64_t until_ms = clock_now_ms() + limit_ms;
    while (lock >= 0 && flock(lock, LOCK_EX | LOCK_NB) < 0) {
        if (clock_now_ms() >= until_ms) {
            close(lock);
            return -1;
        }
        clock_sleep_ms(LOCK_POLL_MS);
    }
    return lock;
}

int freeze_begin(dev_t disk, unsigned limit_ms, struct freeze *ret, struct why *why)
{
    struct freeze f = {0};
    struct why second;
    int lock = await_turn(disk, limit_ms), err = find_mounts(&f, disk, why);

    /* The watchdogs inherit the lock. */
    for (unsigned i = 0; !err && i < f.n; i++)
        err = start_watchdog(&f.fs[i], lock, limit_ms, why);
    if (lock >= 0)
        close(lock);

    for (unsigned i = 0; i < f.n && f.fs[i].watchdog > 0; i++)
        err |= await_frozen(&f.fs[i], why);

    if (!err) {
        *ret = f;
        return 0;
    }

    if (freeze_end(&f, &second) < 0)
        why_append(why, "%s", second.text);
    freeze_free(&f);
    return -1;
}
