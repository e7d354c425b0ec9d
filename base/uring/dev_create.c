/* SPDX-License-Identifier: Apache-2.0 */
/* Creates devices in helper threads. Allocating and zero-filling a file takes seconds, and the
 * reactor must keep serving.
 *
 * Invariants:
 * - A name appears in its directory only when the file is allocated, zero-filled, durable and
 *   locked. Until then the file is NAME.tmp, which a later attempt starts again. A sparse file
 *   only gets its size: it is neither allocated nor zero-filled.
 * - A complete, still unused file from an earlier attempt is adopted. A file that contains data
 *   is never changed.
 * - A helper thread accesses only its own task, and the flag that cancels it. All other state
 *   belongs to the reactor. */
#include "base/uring/uring_internal.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/fs.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "base/io/error.h"

#define FILL_BYTES (1u << 20)

struct create_task {
    struct list link; /* In uring.creations. */
    struct uring *u;
    struct dev_create_op *op;
    /* The data directory's descriptor. It stays open as long as the struct dir, which outlives
     * its tasks. */
    int dir_fd;
    char name[NAME_MAX_BYTES];
    uint64_t size_bytes;
    bool sparse;
    int result;      /* a descriptor, or -errno */
    int cached_fd;   /* uring_dev.cached_fd */
    const char *why; /* dev_create_op.why */
};

static bool is_zero(const uint8_t *p, size_t n)
{
    return p[0] == 0 && memcmp(p, p + 1, n - 1) == 0;
}

/* Returns the offset of the first block at or after `off` that may hold data, or the file's size if
 * there is none. */
static uint64_t skip_hole(const struct create_task *task, int fd, uint64_t off)
{
    off_t data = lseek(fd, (off_t)off, SEEK_DATA);
    if (data < 0)
        return errno == ENXIO ? task->size_bytes : off;
    return (uint64_t)data / BLOCK_SIZE * BLOCK_SIZE;
}

/* Writes zeroes over the whole file. With `check`, reads the file instead and returns -EEXIST if
 * it contains other data. */
static int zero_fill(struct create_task *task, int fd, bool check)
{
    void *piece;
    if (posix_memalign(&piece, BLOCK_SIZE, FILL_BYTES))
        return -ENOMEM;
    memset(piece, 0, FILL_BYTES);

    int err = 0;
    for (uint64_t off = 0; off < task->size_bytes;) {
        if (atomic_load_explicit(&task->u->cancels_creations, memory_order_relaxed)) {
            err = -ECANCELED;
            break;
        }

        /* Only the check reaches this with a sparse file. Its holes need not be read. */
        if (task->sparse && (off = skip_hole(task, fd, off)) >= task->size_bytes)
            break;

        uint64_t left = task->size_bytes - off;
        size_t len = left < FILL_BYTES ? left : FILL_BYTES;
        ssize_t n = check ? pread(fd, piece, len, (off_t)off) : pwrite(fd, piece, len, (off_t)off);
        if (n < 0 && errno == EINTR)
            continue;

        if (n <= 0 || n % BLOCK_SIZE) {
            err = n < 0 ? -errno : -EIO;
            break;
        }
        if (check && !is_zero(piece, (size_t)n)) {
            err = -EEXIST;
            break;
        }
        off += (uint64_t)n;
    }

    free(piece);
    return err;
}

/* Opens the parent directory of `name`, and creates it if necessary. *ret_leaf is the rest of
 * the name. */
static int open_parent(int dir_fd, const char *name, const char **ret_leaf)
{
    const char *slash = strchr(name, '/');
    char parent[NAME_MAX_BYTES];

    if (!slash) {
        *ret_leaf = name;
        int fd = openat(dir_fd, ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
        return fd < 0 ? -errno : fd;
    }

    *ret_leaf = slash + 1;
    snprintf(parent, sizeof parent, "%.*s", (int)(slash - name), name);
    /* A new directory must be durable before a file in it is. */
    if (mkdirat(dir_fd, parent, 0700) < 0) {
        if (errno != EEXIST)
            return -errno;
    } else if (fsync(dir_fd) < 0) {
        return -errno;
    }

    int fd = openat(dir_fd, parent, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

/* Turns off copy-on-write, which is only possible while the file is empty. Otherwise btrfs
 * writes each block to a new place, which fails on a full disk. Other file systems ignore the
 * flag or do not need it. */
static void write_in_place(int fd)
{
    int flags;
    if (ioctl(fd, FS_IOC_GETFLAGS, &flags) == 0) {
        flags |= FS_NOCOW_FL;
        (void)!ioctl(fd, FS_IOC_SETFLAGS, &flags);
    }
}

/* Gives the temporary file its size and contents, and makes it durable. The lock is taken first and
 * stays with the descriptor. */
static int fill_file(struct create_task *task, int fd)
{
    if (flock(fd, LOCK_EX | LOCK_NB) < 0)
        return -errno;
    if (ftruncate(fd, 0) < 0)
        return -errno;

    write_in_place(fd);
    if (task->sparse)
        return ftruncate(fd, (off_t)task->size_bytes) < 0 || fsync(fd) < 0 ? -errno : 0;

    if (fallocate(fd, 0, 0, (off_t)task->size_bytes) < 0 && errno != EOPNOTSUPP)
        return -errno;
    int err = zero_fill(task, fd, false);
    if (err < 0)
        return err;
    return fsync(fd) < 0 ? -errno : 0;
}

/* Adopts an extent that a daemon created but did not count before it died. Otherwise the store
 * could never grow again. Returns the locked descriptor, or -ENOENT if there is no such file.
 * Returns -EEXIST if the file is locked, contains data or has another size. */
static int adopt_existing(struct create_task *task, int parent, const char *leaf)
{
    struct stat st;
    int fd = openat(parent, leaf, O_RDWR | O_DIRECT | O_CLOEXEC | O_NOFOLLOW);
    if (fd < 0)
        return errno == EISDIR || errno == ELOOP ? -EEXIST : -errno;

    int err = 0;
    if (flock(fd, LOCK_EX | LOCK_NB) < 0 || fstat(fd, &st) < 0)
        err = errno == EWOULDBLOCK ? -EEXIST : -errno;
    else if (!S_ISREG(st.st_mode) || (uint64_t)st.st_size != task->size_bytes)
        err = -EEXIST;

    if (!err)
        err = zero_fill(task, fd, true);
    if (!err && !task->sparse && fallocate(fd, 0, 0, (off_t)task->size_bytes) < 0 &&
        errno != EOPNOTSUPP)
        err = -errno;
    if (!err && (fsync(fd) < 0 || fsync(parent) < 0))
        err = -errno;

    if (err) {
        close(fd);
        return err;
    }
    return fd;
}

/* Adopts or creates the file. Returns its locked descriptor, or -errno. */
static int create_file(struct create_task *task)
{
    const char *leaf;
    char tmp[NAME_MAX_BYTES + 4];
    int parent = open_parent(task->dir_fd, task->name, &leaf);
    if (parent < 0)
        return parent;

    int fd = adopt_existing(task, parent, leaf);
    if (fd != -ENOENT) {
        close(parent);
        return fd;
    }

    snprintf(tmp, sizeof tmp, "%s.tmp", leaf);
    int err = 0;
    fd = openat(parent, tmp, O_RDWR | O_CREAT | O_DIRECT | O_CLOEXEC, 0600);
    if (fd < 0) {
        err = -errno;
        if (err == -EINVAL) {
            task->why = error_text_dev_open(err);
            unlinkat(parent, tmp, 0); /* the kernel creates the file before it refuses O_DIRECT */
        }
        close(parent);
        return err;
    }

    /* The file gets its name only when it is complete. */
    err = fill_file(task, fd);
    if (err == 0 && renameat2(parent, tmp, parent, leaf, RENAME_NOREPLACE) < 0) {
        err = -errno;
        if (err == -EINVAL)
            task->why = "the file system cannot rename a file without replacing another "
                        "(RENAME_NOREPLACE); use ext4 or xfs";
    } else if (err == 0 && fsync(parent) < 0) {
        err = -errno;
    }

    if (err < 0) {
        /* If another process has locked the temporary file, the file is that process's. */
        if (err != -EWOULDBLOCK)
            unlinkat(parent, tmp, 0);
        close(fd);
        fd = err;
    }

    close(parent);
    return fd;
}

static const char *explain_failure(const struct create_task *task)
{
    struct statvfs fs;

    bool lacks_inode = task->result == -ENOSPC && fstatvfs(task->dir_fd, &fs) == 0 &&
                       fs.f_files > 0 && fs.f_favail == 0;
    if (lacks_inode)
        return "the file system has no free inode (see df -i)";
    if (task->result == -EEXIST)
        return "a file with that name already exists, and it is locked, holds data or has another "
               "size";
    return task->result == -EWOULDBLOCK ? "another process is creating the same file" : task->why;
}

/* Runs in the helper thread. */
static void creation_run(void *arg)
{
    struct create_task *task = arg;
    task->result = create_file(task);
    task->why = explain_failure(task);
    task->cached_fd =
        task->result < 0 ? -1 : uring_open_cached(task->dir_fd, task->name, task->result);
}

static void close_files(const struct create_task *task)
{
    if (task->result >= 0)
        close(task->result);
    if (task->cached_fd >= 0)
        close(task->cached_fd);
}

/* Runs in the reactor afterwards, and completes the operation. */
static void creation_finish(void *arg)
{
    struct create_task *task = arg;
    struct dev_create_op *op = task->op;

    op->dev = NULL;
    op->why = task->why;
    op->op.result = task->result < 0 ? task->result : 0;
    drive_errors_note(&task->u->reactor, "create", task->name, op->op.result);

    if (task->result >= 0) {
        struct uring_dev *d =
            uring_dev_new(&task->u->reactor, task->result, task->name, task->size_bytes, false);
        if (d) {
            d->cached_fd = task->cached_fd;
            op->dev = &d->dev;
        } else {
            op->op.result = -ENOMEM;
            close_files(task);
        }
    }

    list_remove(&task->link);
    free(task);
    op->op.fn(&op->op);
}

/* A failure before the thread starts is also reported in a later iteration. */
struct failed_create {
    struct ureq req;
    struct dev_create_op *op;
    struct uring *u;
    int err;
};

static void on_failed(struct ureq *q, int res, unsigned flags)
{
    struct failed_create *f = container_of(q, struct failed_create, req);
    struct dev_create_op *op = f->op;

    op->dev = NULL;
    op->why = error_text_thread(f->err);
    op->op.result = f->err;

    bool draining = f->u->draining;
    free(f);
    if (!draining)
        op->op.fn(&op->op);
}

static void fail_later(struct uring *u, struct dev_create_op *op, int err)
{
    struct failed_create *f = malloc(sizeof *f);
    if (!f) {
        fprintf(stderr, "out of memory while creating a file; exiting\n");
        abort();
    }
    *f = (struct failed_create){.req.fn = on_failed, .op = op, .u = u, .err = err};
    uring_sqe(u, &f->req); /* The entry is a no-op, whose completion calls on_failed(). */
}

void uring_dev_create(struct dir *d, const char *name, uint64_t size_bytes,
                      struct dev_create_op *op)
{
    struct uring *u = uring_of(d->reactor);
    bool has_valid_size =
        size_bytes != 0 && size_bytes % BLOCK_SIZE == 0 && size_bytes <= INT64_MAX;
    if (!uring_name_is_valid(name) || !has_valid_size) {
        fail_later(u, op, -EINVAL);
        return;
    }

    struct create_task *task = calloc(1, sizeof *task);
    if (!task) {
        fail_later(u, op, -ENOMEM);
        return;
    }

    task->u = u;
    task->op = op;
    task->dir_fd = ((struct uring_dir *)d)->fd;
    task->size_bytes = size_bytes;
    task->sparse = op->sparse;
    strcpy(task->name, name);

    int err = uring_run_blocking(d->reactor, creation_run, creation_finish, task);
    if (err < 0) {
        free(task);
        fail_later(u, op, err);
        return;
    }

    list_push_back(&u->creations, &task->link);
}

void uring_creations_free(struct uring *u)
{
    list_for_each_safe(l, &u->creations) {
        struct create_task *task = container_of(l, struct create_task, link);
        close_files(task);
        free(task);
    }
}
