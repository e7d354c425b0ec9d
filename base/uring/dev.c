/* SPDX-License-Identifier: Apache-2.0 */
/* Data directories and devices. A device is a file or partition that is opened with O_DIRECT and
 * locked on the descriptor that does the I/O.
 *
 * A device may have a second descriptor for reads through the page cache (dev_read_cached()).
 * The kernel keeps the two coherent: a direct write drops the cached pages of its range before
 * it begins, and again before it completes. Punching a hole drops them too.
 *
 * Invariants:
 * - An operation completes with all requested bytes or with an error.
 * - While it is in flight, its io_op stores the state needed to continue after a short transfer.
 *   `result` is the offset, `link` is the iovec and scratch[0] is the device. scratch[1] has the
 *   iovec count in its low 16 bits and the enum op_kind above them. */
#include "base/uring/uring_internal.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/falloc.h>
#include <linux/fiemap.h>
#include <linux/fs.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <time.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/log/log.h"

#define LOCK_POLL_MS 5
#define RETRIES_MAX 16
/* Allocations leave 1 % of a file system free, and at most this much. */
#define MARGIN_MAX_BYTES (UINT64_C(64) << 20)

enum op_kind {
    OP_READ,
    OP_READ_CACHED,
    OP_READ_IF_CACHED,
    OP_WRITE,
    OP_WRITE_DURABLE,
    OP_FLUSH,
    OP_ALLOCATE,
    OP_ALLOCATE_REFUSED,
    OP_DISCARD
};

static struct uring_dev *udev_of(struct dev *d)
{
    return (struct uring_dev *)d;
}

/* ---- operations ---- */

/* The remainder of a short read or write. */
struct remainder_io {
    struct ureq req;
    struct io_op *op;
    struct uring_dev *d;
    enum op_kind kind;
    int64_t done, total;
    uint64_t off;
    unsigned n, retries;
    struct iovec iov[];
};

/* The daemon never cancels a disk operation. The kernel does, when it cannot start a worker thread
 * for it. */
static void explain_cancellation(void)
{
    static atomic_flag logged = ATOMIC_FLAG_INIT;
    if (!atomic_flag_test_and_set(&logged))
        log_error("io_uring canceled a disk operation, but the disk is not at fault: %s",
                  error_text_thread(-EAGAIN));
}

static void complete(struct io_op *op, int64_t result)
{
    static const char *const verbs[] = {
        [OP_READ] = "read",
        [OP_READ_CACHED] = "read",
        [OP_WRITE] = "write",
        [OP_WRITE_DURABLE] = "write",
        [OP_FLUSH] = "flush",
        [OP_ALLOCATE] = "allocate",
        [OP_ALLOCATE_REFUSED] = "allocate",
        [OP_DISCARD] = "discard",
    };
    const struct dev *dev = (const struct dev *)(uintptr_t)op->scratch[0];

    if (result < 0)
        drive_errors_note(dev->reactor, verbs[op->scratch[1] >> 16], dev->name, result);
    if (result == -ECANCELED)
        explain_cancellation();

    op->result = result;
    op->link = NULL;
    op->fn(op);
}

/* Prepares a read or a write. It keeps the entry's user_data, which liburing's functions reset. */
static void prep_rw(struct io_uring_sqe *sqe, struct uring_dev *d, enum op_kind kind,
                    const struct iovec *iov, unsigned n, uint64_t off)
{
    uint64_t user_data = sqe->user_data;
    bool is_cached = kind == OP_READ_CACHED || kind == OP_READ_IF_CACHED;
    bool read = kind == OP_READ || is_cached;
    int fd = is_cached && d->cached_fd >= 0 ? d->cached_fd : d->fd;

    if (n == 1 && read)
        io_uring_prep_read(sqe, fd, iov->iov_base, (unsigned)iov->iov_len, off);
    else if (n == 1)
        io_uring_prep_write(sqe, d->fd, iov->iov_base, (unsigned)iov->iov_len, off);
    else if (read)
        io_uring_prep_readv(sqe, fd, iov, n, off);
    else
        io_uring_prep_writev(sqe, d->fd, iov, n, off);

    if (kind == OP_WRITE_DURABLE)
        sqe->rw_flags = RWF_DSYNC;
    if (kind == OP_READ_IF_CACHED)
        sqe->rw_flags = RWF_NOWAIT;
    sqe->user_data = user_data;
}

static void begin_rw(struct dev *dev, enum op_kind kind, const struct iovec *iov, unsigned n,
                     uint64_t off, struct io_op *op)
{
    struct uring_dev *d = udev_of(dev);
    struct uring *u = uring_of(dev->reactor);
    assert(n >= 1 && n <= IO_IOV_MAX && off % BLOCK_SIZE == 0 && off <= INT64_MAX);

    op->result = (int64_t)off;
    op->link = (struct io_op *)(uintptr_t)iov;
    op->scratch[0] = (uintptr_t)d;
    op->scratch[1] = n | (uint64_t)kind << 16;

    prep_rw(uring_sqe_op(u, op), d, kind, iov, n, off);
}

void uring_dev_read(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                    struct io_op *op)
{
    begin_rw(d, OP_READ, iov, n, off, op);
}

void uring_dev_read_cached(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                           struct io_op *op)
{
    begin_rw(d, OP_READ_CACHED, iov, n, off, op);
}

void uring_dev_read_if_cached(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                              struct io_op *op)
{
    begin_rw(d, OP_READ_IF_CACHED, iov, n, off, op);
}

void uring_dev_read_across(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                           const struct buf *gaps, struct io_op *op)
{
    begin_rw(d, OP_READ, iov, n, off, op);
}

void uring_dev_write(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                     unsigned flags, struct io_op *op)
{
    if (udev_of(d)->slowness && udev_of(d)->slowness->on)
        op = uring_slow_write(d, op);
    begin_rw(d, flags & IO_DURABLE ? OP_WRITE_DURABLE : OP_WRITE, iov, n, off, op);
}

void uring_dev_flush(struct dev *d, struct io_op *op)
{
    struct io_uring_sqe *sqe = uring_sqe_op(uring_of(d->reactor), op);
    uint64_t user_data = sqe->user_data;
    op->scratch[0] = (uintptr_t)d;
    op->scratch[1] = (uint64_t)OP_FLUSH << 16;
    io_uring_prep_fsync(sqe, udev_of(d)->fd, IORING_FSYNC_DATASYNC);
    sqe->user_data = user_data;
}

/* Returns how many bytes of the range have no space, or -1 if the file system does not tell. */
static int64_t count_unallocated(int fd, uint64_t off, uint64_t len)
{
    enum { EXTENTS = 64 };
    union {
        struct fiemap map;
        uint8_t room[sizeof(struct fiemap) + EXTENTS * sizeof(struct fiemap_extent)];
    } u;
    uint64_t end = off + len;

    while (off < end) {
        u.map =
            (struct fiemap){.fm_start = off, .fm_length = end - off, .fm_extent_count = EXTENTS};
        if (ioctl(fd, FS_IOC_FIEMAP, &u.map) < 0)
            return -1;

        for (uint32_t i = 0; i < u.map.fm_mapped_extents; i++) {
            const struct fiemap_extent *e = &u.map.fm_extents[i];
            uint64_t from = max_u64(off, e->fe_logical);
            off = min_u64(end, e->fe_logical + e->fe_length);
            len -= off - from;
        }

        if (u.map.fm_mapped_extents < EXTENTS)
            break;
    }
    return (int64_t)len;
}

/* Logs and pid files may be on the same file system, so the last blocks are left to them. A range
 * that has its space already must not be refused, because a restart asks for it again. */
static bool would_take_margin(const struct uring_dev *d, uint64_t off, uint64_t len)
{
    struct statvfs fs;
    if (d->is_block_device || fstatvfs(d->fd, &fs) < 0 || fs.f_blocks == 0)
        return false;

    uint64_t margin = min_u64((uint64_t)fs.f_blocks * fs.f_frsize / 100, MARGIN_MAX_BYTES);
    uint64_t available = (uint64_t)fs.f_bavail * fs.f_frsize;
    if (available >= margin + len)
        return false;

    int64_t needed = count_unallocated(d->fd, off, len);
    return needed > 0 && available < margin + (uint64_t)needed;
}

static void begin_fallocate(struct dev *d, enum op_kind kind, uint64_t off, uint64_t len,
                            struct io_op *op)
{
    assert(off % BLOCK_SIZE == 0 && len % BLOCK_SIZE == 0 && len > 0 && off <= d->size_bytes &&
           len <= d->size_bytes - off);

    struct io_uring_sqe *sqe = uring_sqe_op(uring_of(d->reactor), op);
    op->scratch[0] = (uintptr_t)d;
    op->scratch[1] = (uint64_t)kind << 16;
    if (kind == OP_ALLOCATE_REFUSED || (kind == OP_ALLOCATE && udev_of(d)->is_block_device))
        return; /* the entry is still a no-op, and completes as such */

    uint64_t user_data = sqe->user_data;
    int mode = kind == OP_DISCARD ? FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE : 0;
    io_uring_prep_fallocate(sqe, udev_of(d)->fd, mode, (off_t)off, (off_t)len);
    sqe->user_data = user_data;
}

void uring_dev_allocate(struct dev *d, uint64_t off, uint64_t len, struct io_op *op)
{
    bool refused = would_take_margin(udev_of(d), off, len);
    begin_fallocate(d, refused ? OP_ALLOCATE_REFUSED : OP_ALLOCATE, off, len, op);
}

void uring_dev_discard(struct dev *d, uint64_t off, uint64_t len, struct io_op *op)
{
    begin_fallocate(d, OP_DISCARD, off, len, op);
}

static int64_t total_bytes(const struct iovec *iov, unsigned n)
{
    int64_t total = 0;
    for (unsigned i = 0; i < n; i++)
        total += (int64_t)iov[i].iov_len;
    return total;
}

/* Advances by `res` bytes, or counts a retry. It rounds down to whole blocks, because direct I/O
 * can only continue at a block boundary. */
static int remainder_advance(struct remainder_io *r, int res)
{
    if (res <= 0 && res != -EINTR && res != -EAGAIN)
        return res < 0 ? res : -EIO; /* 0: beyond the end of the device */

    size_t took = res > 0 ? (size_t)res / BLOCK_SIZE * BLOCK_SIZE : 0;
    if (took == 0 && ++r->retries > RETRIES_MAX)
        return res < 0 ? res : -EIO;

    r->done += (int64_t)took;
    r->off += took;

    /* Remove the transferred bytes from the front of the vector. */
    unsigned i = 0;
    for (; i < r->n && took >= r->iov[i].iov_len; i++)
        took -= r->iov[i].iov_len;
    memmove(r->iov, r->iov + i, (r->n - i) * sizeof r->iov[0]);
    r->n -= i;
    if (took) {
        r->iov[0].iov_base = (uint8_t *)r->iov[0].iov_base + took;
        r->iov[0].iov_len -= took;
    }
    return 0;
}

/* Completes the operation if it has ended with this result, and otherwise submits the remainder. */
static void remainder_step(struct remainder_io *r, int res)
{
    int err = remainder_advance(r, res);
    if (err < 0 || r->done == r->total) {
        struct io_op *op = r->op;
        int64_t result = err < 0 ? err : r->total;
        free(r);
        complete(op, result);
        return;
    }

    struct io_uring_sqe *sqe = uring_sqe(uring_of(r->d->dev.reactor), &r->req);
    prep_rw(sqe, r->d, r->kind, r->iov, r->n, r->off);
}

static void remainder_done(struct ureq *q, int res, unsigned flags)
{
    struct remainder_io *r = container_of(q, struct remainder_io, req);
    if (uring_of(r->d->dev.reactor)->draining) {
        free(r);
        return;
    }
    remainder_step(r, res);
}

/* Translates the kernel's result into that of io.h, and continues a short read or write. */
void uring_dev_done(struct io_op *op, int res)
{
    enum op_kind kind = (enum op_kind)(op->scratch[1] >> 16);
    if (kind == OP_FLUSH || kind == OP_DISCARD) {
        complete(op, res < 0 ? res : 0);
        return;
    }

    if (kind == OP_ALLOCATE_REFUSED) {
        complete(op, -ENOSPC);
        return;
    }

    /* A file system that cannot reserve space counts as a success, and a quota as a full disk. */
    if (kind == OP_ALLOCATE) {
        complete(op, res == -EOPNOTSUPP ? 0 : res == -EDQUOT ? -ENOSPC : res);
        return;
    }

    const struct iovec *iov = (const void *)op->link;
    unsigned n = op->scratch[1] & 0xffff;
    int64_t total = total_bytes(iov, n);

    if (kind == OP_READ_IF_CACHED) {
        op->result = res == total || res == -EOPNOTSUPP ? res : -EAGAIN;
        op->link = NULL;
        op->fn(op);
        return;
    }

    bool has_failed = res < 0 && res != -EINTR && res != -EAGAIN;
    if (res == total || has_failed) {
        complete(op, res);
        return;
    }

    /* The transfer was short or was interrupted. The caller's vector must not change, so copy
     * it. */
    struct remainder_io *r = malloc(sizeof *r + n * sizeof r->iov[0]);
    if (!r) {
        complete(op, -ENOMEM);
        return;
    }
    *r = (struct remainder_io){
        .req.fn = remainder_done,
        .op = op,
        .d = (struct uring_dev *)(uintptr_t)op->scratch[0],
        .kind = kind,
        .total = total,
        .off = (uint64_t)op->result,
        .n = n,
    };

    memcpy(r->iov, iov, n * sizeof *iov);
    remainder_step(r, res);
}

/* ---- directories and devices ---- */

int uring_dir_open(struct reactor *r, const char *path, struct dir **ret)
{
    struct uring_dir *d = calloc(1, sizeof *d);
    if (!d)
        return -ENOMEM;

    if (strlen(path) >= sizeof d->dir.path) {
        free(d);
        return -ENAMETOOLONG;
    }

    d->fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (d->fd < 0) {
        int err = -errno;
        free(d);
        return err;
    }

    d->dir.reactor = r;
    strcpy(d->dir.path, path);
    uring_dir_set_check_path(d);
    *ret = &d->dir;
    return 0;
}

void uring_dir_close(struct dir *d)
{
    if (!d)
        return;
    close(((struct uring_dir *)d)->fd);
    free(d);
}

void uring_dir_set_read_only(struct dir *d)
{
    ((struct uring_dir *)d)->is_read_only = true;
}

bool uring_name_is_valid(const char *name)
{
    const char *slash = strchr(name, '/');
    if (name[0] == 0 || name[0] == '.' || strlen(name) >= NAME_MAX_BYTES)
        return false;
    if (!slash)
        return true;
    return slash != name && slash[1] != 0 && slash[1] != '.' && !strchr(slash + 1, '/');
}

struct uring_dev *uring_dev_new(struct reactor *r, int fd, const char *name, uint64_t size_bytes,
                                bool is_block_device)
{
    struct uring_dev *d = calloc(1, sizeof *d);
    if (!d)
        return NULL;

    d->dev.reactor = r;
    d->dev.size_bytes = size_bytes;
    snprintf(d->dev.name, sizeof d->dev.name, "%s", name);
    d->fd = fd;
    d->cached_fd = -1;
    d->is_block_device = is_block_device;
    return d;
}

/* A killed daemon's lock is released only when its last I/O has completed. Waiting for the lock
 * prevents reading too early (docs/internals/store.md, "On disk"). */
static int lock_device(int fd, int kind, unsigned wait_ms)
{
    for (unsigned waited_ms = 0;;) {
        if (flock(fd, kind | LOCK_NB) == 0)
            return 0;

        if (errno != EWOULDBLOCK && errno != EINTR)
            return -errno;
        if (waited_ms >= wait_ms)
            return -EWOULDBLOCK;

        struct timespec ts = {.tv_nsec = LOCK_POLL_MS * 1000000};
        nanosleep(&ts, NULL);
        waited_ms += LOCK_POLL_MS;
    }
}

static int device_size(int fd, uint64_t *ret, bool *ret_block_device)
{
    struct stat st;
    if (fstat(fd, &st) < 0)
        return -errno;

    *ret_block_device = S_ISBLK(st.st_mode);
    if (S_ISBLK(st.st_mode))
        return ioctl(fd, BLKGETSIZE64, ret) < 0 ? -errno : 0;
    if (!S_ISREG(st.st_mode))
        return -ENOTBLK;
    *ret = (uint64_t)st.st_size;
    return 0;
}

int uring_dev_open(struct dir *dir, const char *name, unsigned lock_wait_ms, struct dev **ret)
{
    struct uring_dir *d = (struct uring_dir *)dir;
    if (!uring_name_is_valid(name))
        return -EINVAL;

    /* Without O_NONBLOCK, opening a pipe for reading would wait for a writer. */
    int flags = (d->is_read_only ? O_RDONLY | O_NONBLOCK : O_RDWR | O_DIRECT) | O_CLOEXEC;
    int fd = openat(d->fd, name, flags);

    /* A read-only device uses direct I/O if its file system has that. Both calls clear
     * O_NONBLOCK. */
    if (fd >= 0 && d->is_read_only && fcntl(fd, F_SETFL, O_DIRECT) < 0)
        (void)fcntl(fd, F_SETFL, 0);
    if (fd < 0) {
        struct stat st;
        int err = -errno;
        /* EINVAL should mean that the file system has no direct I/O, but a pipe or a character
         * device refuses O_DIRECT as well. */
        bool special = err == -EINVAL && fstatat(d->fd, name, &st, 0) == 0 &&
                       !S_ISREG(st.st_mode) && !S_ISBLK(st.st_mode);
        return special ? -ENOTBLK : err;
    }

    uint64_t size = 0;
    bool is_block_device = false;
    int err = lock_device(fd, d->is_read_only ? LOCK_SH : LOCK_EX, lock_wait_ms);
    if (err == 0)
        err = device_size(fd, &size, &is_block_device);
    if (err < 0) {
        close(fd);
        return err;
    }

    size = size / BLOCK_SIZE * BLOCK_SIZE;
    struct uring_dev *dev = uring_dev_new(dir->reactor, fd, name, size, is_block_device);
    if (!dev) {
        close(fd);
        return -ENOMEM;
    }

    *ret = &dev->dev;
    return 0;
}

int uring_open_cached(int dir_fd, const char *name, int fd)
{
    struct stat direct, cached;
    int got = openat(dir_fd, name, O_RDONLY | O_CLOEXEC);
    if (got < 0)
        return -1;

    /* The name may lead to another file by now. */
    bool is_usable = uring_descriptor_is_spare(got) && fstat(fd, &direct) == 0 &&
                     fstat(got, &cached) == 0 && direct.st_dev == cached.st_dev &&
                     direct.st_ino == cached.st_ino;
    if (!is_usable) {
        close(got);
        return -1;
    }
    return got;
}

bool uring_dev_open_cached(struct dir *dir, struct dev *dev)
{
    struct uring_dev *d = udev_of(dev);
    if (d->cached_fd < 0)
        d->cached_fd = uring_open_cached(((struct uring_dir *)dir)->fd, dev->name, d->fd);
    return d->cached_fd >= 0;
}

void uring_dev_close(struct dev *dev)
{
    if (!dev)
        return;

    if (udev_of(dev)->cached_fd >= 0)
        close(udev_of(dev)->cached_fd);

    /* close() alone may not release the lock, because an io_uring worker thread can keep its
     * reference to the file long after the operation has completed. */
    flock(udev_of(dev)->fd, LOCK_UN);
    close(udev_of(dev)->fd);
    free(dev);
}
