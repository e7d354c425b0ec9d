/* SPDX-License-Identifier: Apache-2.0 */
/* See source_use.h. */
#include "tools/lib/image/source_use.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/fs.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include "base/process/shell.h"
#include "base/util/file.h"
#include "base/util/must.h"
#include "base/util/units.h"
#include "tools/device/disk_user.h"

/* qemu locks this byte of each file or device to which it may write. */
#define QEMU_WRITE_LOCK_OFFSET 101
/* These fields of a device's statistics count the sectors that were written and discarded. */
#define STAT_WRITTEN 6
#define STAT_DISCARDED 13

#define ADVICE "stop its user and unmount it, or import a snapshot of it"

/* A vmdk image can have a thousand files, so only a device keeps its descriptor. */
struct source_part {
    struct source_part *next;
    struct source_use use;
    struct stat st;
    char path[];
};

static bool is_same_source(const struct stat *a, const struct stat *b)
{
    if (S_ISBLK(a->st_mode))
        return S_ISBLK(b->st_mode) && a->st_rdev == b->st_rdev;
    return a->st_dev == b->st_dev && a->st_ino == b->st_ino;
}

/* A loop device neither locks nor claims its file. */
static int check_loop_devices(const struct stat *source, const char *name, struct why *why)
{
    char path[PATH_MAX], own[32], number[32];
    struct stat st, below;
    snprintf(own, sizeof own, "%u:%u", major(source->st_rdev), minor(source->st_rdev));

    /* The source may itself be one of two loop devices on a file. */
    bool is_loop = S_ISBLK(source->st_mode) &&
                   file_read_text(path, sizeof path, "/sys/dev/block/%s/loop/backing_file", own) &&
                   stat(path, &below) == 0;

    FILE_WALK w = file_walk("/sys/block");
    while (file_walk_next(&w)) {
        char read_only[4];
        bool is_other_loop = file_read_text(path, sizeof path, "%s/loop/backing_file", w.path) &&
                             stat(path, &st) == 0 &&
                             file_read_text(number, sizeof number, "%s/dev", w.path) &&
                             strcmp(number, own) != 0;
        bool is_on_source = is_other_loop && (is_same_source(source, &st) ||
                                              (is_loop && is_same_source(&below, &st)));
        if (is_on_source && file_read_text(read_only, sizeof read_only, "%s/ro", w.path) &&
            read_only[0] == '0')
            return why_set(why, "%s is in use by /dev/%s; unmount that, and run %s", name, w.name,
                           shell_command("losetup -d /dev/%s", w.name).s);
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

/* The kernel refuses O_EXCL if a mount, swap, LVM, RAID or dm-crypt has the device or one of its
 * partitions. The descriptor may come from the shell, so the device is opened again. */
static int claim_device(int fd)
{
    char path[32];
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    return open(path, O_RDONLY | O_EXCL | O_CLOEXEC);
}

/* The lock also shows a guest on another host, if the file is on a share. */
static bool is_locked_by_qemu(int fd)
{
    struct flock lock = {.l_type = F_WRLCK, .l_start = QEMU_WRITE_LOCK_OFFSET, .l_len = 1};
    return fcntl(fd, F_OFD_GETLK, &lock) == 0 && lock.l_type != F_UNLCK;
}

/* An idle writer changes no stamp, but may have data in its cache, or be half done. */
static int check_writers(int fd, const struct stat *st, const char *name, struct why *why)
{
    struct disk_user user;
    if (disk_writer_find(fd, &user))
        return why_set(why,
                       "%s is in use: %s (pid %d) has it open for writing; stop that program, or "
                       "let it finish",
                       name, user.name, (int)user.pid);
    return check_loop_devices(st, name, why);
}

int source_use_begin(struct source_use *u, int fd, const char *name, struct why *why)
{
    struct stat st;
    if (fstat(fd, &st) < 0 || !(S_ISBLK(st.st_mode) || S_ISREG(st.st_mode)))
        return 0;

    u->fd = S_ISBLK(st.st_mode) ? claim_device(fd) : fcntl(fd, F_DUPFD_CLOEXEC, STDERR_FILENO + 1);
    if (u->fd < 0 && errno == EBUSY)
        return why_set(why,
                       "%s is in use: it or a partition is mounted, or held by LVM, RAID, swap or "
                       "a program, which lsblk shows; " ADVICE,
                       name);
    if (u->fd < 0)
        return why_set(why, "cannot open %s: %s", name, strerror(errno));

    take_stamp(u->fd, u->stamp);
    if (is_locked_by_qemu(fd))
        return why_set(why,
                       "%s is in use: a program such as qemu has locked it for writing; shut the "
                       "guest down, or move it with drive-mirror as "
                       "guide/virtual-machines.md describes",
                       name);
    return check_writers(fd, &st, name, why);
}

static bool is_watched(const struct source_use *u, const struct stat *st)
{
    for (const struct source_part *part = u->parts; part; part = part->next)
        if (is_same_source(&part->st, st))
            return true;

    struct stat top;
    return u->fd > 0 && fstat(u->fd, &top) == 0 && is_same_source(&top, st);
}

int source_use_add(struct source_use *u, const char *path, struct why *why)
{
    struct stat st;
    FILE_FD fd = open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    if (fd < 0 || fstat(fd, &st) < 0)
        return why_set(why, "cannot open %s: %s", path, strerror(errno));
    if (is_watched(u, &st))
        return 0;

    struct source_part *part = must_calloc(1, sizeof *part + strlen(path) + 1);
    *part = (struct source_part){.next = u->parts, .st = st};
    memcpy(part->path, path, strlen(path));
    u->parts = part;

    int err = source_use_begin(&part->use, fd, path, why);
    if (!S_ISBLK(st.st_mode))
        source_use_end(&part->use);
    return err;
}

static int check_stamp(int fd, const uint64_t before[2], const char *name, struct why *why)
{
    uint64_t stamp[2];
    take_stamp(fd, stamp);
    if (memcmp(stamp, before, sizeof stamp) != 0)
        return why_set(why, "%s is in use: it was written during the import; " ADVICE, name);
    return 0;
}

int source_use_check(const struct source_use *u, const char *name, struct why *why)
{
    for (const struct source_part *part = u->parts; part; part = part->next) {
        FILE_FD fd = open(part->path, O_RDONLY | O_NONBLOCK | O_CLOEXEC);
        if (check_stamp(fd, part->use.stamp, part->path, why) < 0)
            return -1;
    }
    return u->fd > 0 ? check_stamp(u->fd, u->stamp, name, why) : 0;
}

struct source_device source_use_device(const struct source_use *u)
{
    struct source_device d;
    bool is_device = u->fd > 0 && ioctl(u->fd, BLKSSZGET, &d.sector_bytes) == 0 &&
                     ioctl(u->fd, BLKGETSIZE64, &d.size_bytes) == 0;
    return is_device ? d : (struct source_device){0};
}

int source_use_claim_output(struct source_use *u, int fd, uint64_t bytes, struct why *why)
{
    struct stat st;
    if (fstat(fd, &st) < 0 || !S_ISBLK(st.st_mode))
        return 0;

    u->fd = claim_device(fd);
    if (u->fd < 0 && errno == EBUSY)
        return why_set(why, "the device is in use: it or a partition is mounted, or held by LVM, "
                            "RAID, swap or a program, which lsblk shows; nothing was written");
    if (u->fd < 0)
        return why_set(why, "cannot open the device: %s", strerror(errno));
    if (is_locked_by_qemu(fd))
        return why_set(why, "the device is in use: a program such as qemu has locked it for "
                            "writing; nothing was written");
    if (check_writers(fd, &st, "the device", why) < 0)
        return why_append(why, "nothing was written");

    uint64_t room =
        minus_u64((uint64_t)lseek(u->fd, 0, SEEK_END), (uint64_t)lseek(fd, 0, SEEK_CUR));
    if (room < bytes)
        return why_set(why, "the device is too small by %s; nothing was written",
                       units_size(bytes - room).s);
    return 0;
}

void source_use_end(struct source_use *u)
{
    for (struct source_part *part; (part = u->parts); free(part)) {
        u->parts = part->next;
        if (part->use.fd > 0)
            close(part->use.fd);
    }

    if (u->fd > 0)
        close(u->fd);
    u->fd = 0;
}
