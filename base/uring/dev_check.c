/* SPDX-License-Identifier: Apache-2.0 */
/* dir_check() on Linux. The system calls below can sleep on a disk or a file server, so they run in
 * a thread of their own. They write no data and open no descriptor. */
#include "base/uring/uring_internal.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

static void set_finding(struct dir_check_op *op, enum dir_fault fault, const char *name, int err)
{
    if (fault <= op->finding.fault)
        return;
    op->finding = (struct dir_finding){.fault = fault, .err = err};
    snprintf(op->finding.name, sizeof op->finding.name, "%s", name);
}

/* Errors such as ENOMEM or EACCES say nothing about the storage: they leave the check
 * incomplete. */
static void note_error(struct dir_check_op *op, const char *name, int err)
{
    if (err == ENOENT || err == ENOTDIR)
        set_finding(op, DIR_MOVED, name, 0);
    else if (err == EROFS)
        set_finding(op, DIR_READ_ONLY, name, 0);
    else if (err == EIO || err == ESTALE || err == ENOTCONN || err == ENODEV || err == ENXIO ||
             err == EUCLEAN)
        set_finding(op, DIR_FAILED, name, err);
    else
        op->op.result = -err;
}

static bool is_same_file(const struct stat *a, const struct stat *b)
{
    if (S_ISBLK(a->st_mode) && S_ISBLK(b->st_mode)) /* udev may create the node again */
        return a->st_rdev == b->st_rdev;
    return a->st_dev == b->st_dev && a->st_ino == b->st_ino;
}

static void check_directory(struct dir_check_op *op, const struct uring_dir *d)
{
    struct stat opened, named;
    struct statvfs fs;

    if (fstat(d->fd, &opened) < 0 || stat(d->check_path, &named) < 0 ||
        statvfs(d->check_path, &fs) < 0)
        note_error(op, "", errno);
    else if (!is_same_file(&opened, &named))
        set_finding(op, DIR_REPLACED, "", 0);
    else if (fs.f_flag & ST_RDONLY)
        set_finding(op, DIR_READ_ONLY, "", 0);
    else if (fs.f_blocks > 0)
        op->free_bytes = (uint64_t)fs.f_bavail * fs.f_frsize;
}

/* Checks that a device's name still leads to its open file, and that the file is intact. *probed is
 * the file system that was probed last. Files may be symbolic links to other file systems. */
static void check_device(struct dir_check_op *op, const struct uring_dir *d,
                         const struct uring_dev *dev, dev_t *probed)
{
    const char *name = dev->dev.name;
    struct stat opened, named;
    if (fstat(dev->fd, &opened) < 0) {
        note_error(op, name, errno);
        return;
    }

    if (fstatat(d->fd, name, &named, 0) < 0)
        note_error(op, name, errno);
    else if (!is_same_file(&opened, &named))
        set_finding(op, DIR_REPLACED, name, 0);

    if (dev->is_block_device)
        return;
    if (opened.st_nlink == 0)
        set_finding(op, DIR_DELETED, name, 0);
    if ((uint64_t)opened.st_size < dev->dev.size_bytes)
        set_finding(op, DIR_TRUNCATED, name, 0);

    /* After a shutdown or an error, ext4 still answers stat() and may keep its mount flags, but it
     * fails even a write of no bytes. */
    if (opened.st_dev != *probed && pwrite(dev->fd, "", 0, 0) < 0)
        note_error(op, name, errno);
    *probed = opened.st_dev;
}

static void run_check(void *arg)
{
    struct dir_check_op *op = arg;
    const struct uring_dir *d = (const void *)(uintptr_t)op->op.scratch[0];
    dev_t probed = 0;
    check_directory(op, d);
    for (uint32_t i = 0; i < op->n_devs; i++)
        check_device(op, d, (const struct uring_dev *)op->devs[i], &probed);
}

static void on_checked(void *arg)
{
    struct dir_check_op *op = arg;
    op->op.fn(&op->op);
}

int uring_dir_check(struct dir *d, struct dir_check_op *op)
{
    op->op.result = 0;
    op->op.scratch[0] = (uintptr_t)d;
    op->finding = (struct dir_finding){.fault = DIR_INTACT};
    return uring_run_blocking(d->reactor, run_check, on_checked, op);
}

/* A relative path would still resolve inside a file system that was detached together with the
 * working directory. Symbolic links stay unresolved, because a restart follows them anew. */
void uring_dir_set_check_path(struct uring_dir *d)
{
    char cwd[PATH_MAX - sizeof d->dir.path];
    struct stat st;

    if (d->dir.path[0] != '/' && getcwd(cwd, sizeof cwd)) {
        snprintf(d->check_path, sizeof d->check_path, "%s/%s", cwd, d->dir.path);
        /* The daemon's user may lack the right to search a parent directory. */
        if (stat(d->check_path, &st) == 0)
            return;
    }

    strcpy(d->check_path, d->dir.path);
}
