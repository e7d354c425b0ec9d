/* SPDX-License-Identifier: Apache-2.0 */
/*
 * See processes.h. The unit's sandbox hides other processes in /proc, so this file uses pidfds.
 *
 * The table's file is never synced, because no process survives a loss of the page cache.
 */
#include "nbdserver/processes.h"

#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/sendfile.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/vfs.h>
#include <unistd.h>

#include "base/daemon/device_state.h"
#include "base/daemon/node_dir.h"
#include "base/uring/uring.h"
#include "base/util/crc32c.h"
#include "base/util/file.h"
#include "base/log/log.h"
#include "base/util/must.h"

#ifndef SO_PEERPIDFD
#define SO_PEERPIDFD 77
#endif
#define PIDFS_TYPE 0x50494446
#define ROW_BYTES ((off_t)sizeof(struct socket_user))
#define RESERVED_ROWS 1024 /* These rows can be stored even if the file system is full. */

struct processes {
    struct socket_users_io io;
    struct socket_users *users;
    struct reactor *reactor;
    struct timer timer;
    pthread_mutex_t mutex; /* It protects the file against processes_restore(). */
    int fd;
};

/* From Linux 6.9 on, the inode of a pidfd identifies the process in all namespaces. */
static uint64_t serial_of(int pidfd)
{
    struct statfs fs;
    struct stat st;

    bool is_pidfs = fstatfs(pidfd, &fs) == 0 && fs.f_type == PIDFS_TYPE;
    return is_pidfs && fstat(pidfd, &st) == 0 ? st.st_ino : 0;
}

static struct process_id identify(struct socket_users_io *io, const struct conn *c)
{
    struct process_id process = {0};
    struct ucred peer;
    int fd = uring_conn_fd(c), pidfd;

    if (getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &(socklen_t){sizeof peer}) == 0)
        process.pid = peer.pid;

    if (getsockopt(fd, SOL_SOCKET, SO_PEERPIDFD, &pidfd, &(socklen_t){sizeof pidfd}) == 0) {
        process.serial = serial_of(pidfd);
        close(pidfd);
    }
    return process;
}

static bool has_exited(struct socket_users_io *io, struct process_id process)
{
    if (process.pid <= 0)
        return false;

    int pidfd = (int)syscall(SYS_pidfd_open, (pid_t)process.pid, 0);
    if (pidfd < 0)
        return kill((pid_t)process.pid, 0) < 0 && errno == ESRCH;

    /* A pidfd is readable when its process has exited. Another serial means that the pid was
     * reused. */
    uint64_t serial = serial_of(pidfd);
    bool is_zombie = poll(&(struct pollfd){.fd = pidfd, .events = POLLIN}, 1, 0) == 1;
    close(pidfd);
    return is_zombie || (serial && process.serial && serial != process.serial);
}

static bool has_device(struct socket_users_io *io, uint64_t mark)
{
    return device_mark_is_current(mark);
}

static int store(struct socket_users_io *io, uint32_t index, const struct socket_user *row)
{
    struct processes *p = container_of(io, struct processes, io);
    pthread_mutex_lock(&p->mutex);
    ssize_t n = pwrite(p->fd, row, sizeof *row, (index + 1) * ROW_BYTES);
    int err = n == ROW_BYTES ? 0 : n < 0 ? -errno : -EIO;
    pthread_mutex_unlock(&p->mutex);
    return err;
}

uint32_t processes_boot(void)
{
    char id[ROW_BYTES];
    if (!file_read_text(id, sizeof id, BOOT_ID_PATH))
        return 0;
    return (uint32_t)max_u64(crc32c(id, strlen(id)), 1);
}

/*
 * Empties the table if it is from an earlier boot, and stores the present boot id. If the sandbox
 * hides the boot id, the directory is in /run, which a reboot empties.
 */
static int forget_earlier_boot(int fd)
{
    char present[ROW_BYTES] = "", stored[ROW_BYTES] = "";
    if (!file_read_text(present, sizeof present, BOOT_ID_PATH))
        return 0;

    if (pread(fd, stored, sizeof stored - 1, 0) < 0)
        return -errno;

    bool is_from_earlier_boot = stored[0] && strcmp(stored, present) != 0;
    if (is_from_earlier_boot && ftruncate(fd, ROW_BYTES) < 0)
        return -errno;

    /* A full file system must not keep the devices from their sockets. */
    return pwrite(fd, present, sizeof present, 0) < 0 && errno != ENOSPC ? -errno : 0;
}

static int load(struct processes *p)
{
    struct socket_user *rows = must_calloc(SOCKET_USERS_MAX, sizeof *rows);
    ssize_t n = pread(p->fd, rows, SOCKET_USERS_MAX * sizeof *rows, ROW_BYTES);
    int err = n < 0 ? -errno : 0;
    if (!err)
        p->users = socket_users_new(&p->io, rows, (uint32_t)(n / ROW_BYTES));
    free(rows);
    return err;
}

static void prune(struct timer *t)
{
    struct processes *p = container_of(t, struct processes, timer);
    socket_users_prune(p->users);
    timer_set(p->reactor, t, io_now(p->reactor) + NS_PER_S);
}

int processes_open(struct reactor *r, const char *socket_dir, struct processes **ret)
{
    char path[PATH_MAX + 8];
    snprintf(path, sizeof path, "%s/" NODE_SOCKET_USERS, socket_dir);
    int fd = open(path, O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600);
    if (fd < 0)
        return -errno;

    struct processes *p = must_calloc(1, sizeof *p);
    *p = (struct processes){.io = {identify, has_exited, has_device, store},
                            .reactor = r,
                            .timer.fn = prune,
                            .mutex = PTHREAD_MUTEX_INITIALIZER,
                            .fd = fd};

    int err = forget_earlier_boot(fd);
    if (!err)
        err = load(p);
    if (err) {
        close(fd);
        free(p);
        return err;
    }

    (void)!fallocate(fd, FALLOC_FL_KEEP_SIZE, 0, RESERVED_ROWS * ROW_BYTES);
    prune(&p->timer);
    *ret = p;
    return 0;
}

struct socket_users *processes_users(const struct processes *p)
{
    return p->users;
}

static int copy_table(int from, int to)
{
    off_t offset = 0;
    ssize_t n;
    while ((n = sendfile(to, from, &offset, RESERVED_ROWS * ROW_BYTES)) > 0)
        ;
    return n < 0 ? -errno : 0;
}

int processes_restore(struct processes *p, const char *socket_dir)
{
    char path[PATH_MAX + 8];
    snprintf(path, sizeof path, "%s/" NODE_SOCKET_USERS, socket_dir);
    int fd = open(path, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd < 0)
        return errno == EEXIST ? 0 : -errno;
    (void)!fallocate(fd, FALLOC_FL_KEEP_SIZE, 0, RESERVED_ROWS * ROW_BYTES);

    /* The deleted file is still open. Copy it, and let its descriptor refer to the new file. */
    pthread_mutex_lock(&p->mutex);
    int err = copy_table(p->fd, fd);
    if (!err && dup3(fd, p->fd, O_CLOEXEC) < 0)
        err = -errno;
    pthread_mutex_unlock(&p->mutex);

    close(fd);
    if (err)
        unlink(path);
    return err;
}
