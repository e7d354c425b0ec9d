/* SPDX-License-Identifier: Apache-2.0 */
/* See source_use.h. */
#include "tools/lib/image/source_use.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include "base/util/file.h"

/* qemu locks this byte of each file or device to which it may write. */
#define QEMU_WRITE_LOCK_OFFSET 101
/* These fields of a device's statistics count the sectors that were written and discarded. */
#define STAT_WRITTEN 6
#define STAT_DISCARDED 13

#define ADVICE "stop its user and unmount it, or import a snapshot of it"

static bool is_same_source(const struct stat *a, const struct stat *b)
{
    if (S_ISBLK(a->st_mode))
        return S_ISBLK(b->st_mode) && a->st_rdev == b->st_rdev;
    return a->st_dev == b->st_dev && a->st_ino == b->st_ino;
}

/* A loop device neither locks nor claims its file. */
static int check_loop_devices(const struct stat *source, const char *name, struct why *why)
{
    FILE_WALK w = file_walk("/sys/block");
    while (file_walk_next(&w)) {
        char path[PATH_MAX], read_only[4];
        struct stat st;
        bool is_on_source = file_read_text(path, sizeof path, "%s/loop/backing_file", w.path) &&
                            stat(path, &st) == 0 && is_same_source(source, &st);
        if (is_on_source && file_read_text(read_only, sizeof read_only, "%s/ro", w.path) &&
            read_only[0] == '0')
            return why_set(why, "%s is in use by /dev/%s; unmount that, and run losetup -d /dev/%s",
                           name, w.name, w.name);
    }
    return 0;
}

/* The stamp changes with each write. */
static void take_stamp(int fd, uint64_t stamp[2])
{
    struct stat st = {0};
    char text[512];

    fstat(fd, &st);
    stamp[0] = (uint64_t)st.st_mtim.tv_sec * NS_PER_S + (uint64_t)st.st_mtim.tv_nsec;
    stamp[1] = (uint64_t)st.st_size;
    if (!S_ISBLK(st.st_mode))
        return;

    /* A write counts only when it has left the page cache. */
    fsync(fd);
    stamp[0] = stamp[1] = 0;
    if (!file_read_text(text, sizeof text, "/sys/dev/block/%u:%u/stat", major(st.st_rdev),
                        minor(st.st_rdev)))
        return;

    char *next = text;
    for (unsigned field = 0; field <= STAT_DISCARDED; field++) {
        uint64_t value = strtoull(next, &next, 10);
        if (field == STAT_WRITTEN || field == STAT_DISCARDED)
            stamp[field == STAT_DISCARDED] = value;
    }
}

int source_use_begin(struct source_use *u, int fd, const char *name, struct why *why)
{
    struct flock lock = {.l_type = F_WRLCK, .l_start = QEMU_WRITE_LOCK_OFFSET, .l_len = 1};
    struct stat st;
    char path[32];
    if (fstat(fd, &st) < 0 || !(S_ISBLK(st.st_mode) || S_ISREG(st.st_mode)))
        return 0;

    /* The kernel refuses O_EXCL if a mount, swap, LVM, RAID or dm-crypt has the device or one of
     * its partitions. The descriptor may be standard input, so the device is opened again. */
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    u->fd = S_ISBLK(st.st_mode) ? open(path, O_RDONLY | O_EXCL | O_CLOEXEC)
                                : fcntl(fd, F_DUPFD_CLOEXEC, STDERR_FILENO + 1);
    if (u->fd < 0 && errno == EBUSY)
        return why_set(why,
                       "%s is in use: it or a partition is mounted, or held by LVM, RAID, swap or "
                       "a program, which lsblk shows; " ADVICE,
                       name);
    if (u->fd < 0)
        return why_set(why, "cannot open %s: %s", name, strerror(errno));

    if (fcntl(fd, F_OFD_GETLK, &lock) == 0 && lock.l_type != F_UNLCK)
        return why_set(why,
                       "%s is in use: a program such as qemu has locked it for writing; shut the "
                       "guest down, or move it with drive-mirror as guide/images.md describes",
                       name);

    take_stamp(u->fd, u->stamp);
    return check_loop_devices(&st, name, why);
}

int source_use_check(const struct source_use *u, const char *name, struct why *why)
{
    uint64_t stamp[2];
    if (u->fd <= 0)
        return 0;

    take_stamp(u->fd, stamp);
    if (memcmp(stamp, u->stamp, sizeof stamp) != 0)
        return why_set(why, "%s is in use: it was written during the import; " ADVICE, name);
    return 0;
}

void source_use_end(struct source_use *u)
{
    if (u->fd > 0)
        close(u->fd);
    u->fd = 0;
}
