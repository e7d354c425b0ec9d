/* SPDX-License-Identifier: Apache-2.0 */
/* See disk_user.h. */
#include "tools/device/disk_user.h"

#include <fcntl.h>
#include <limits.h>
#include <linux/kcmp.h>
#include <mntent.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include "base/input/mount_table.h"
#include "base/util/file.h"

#define STACK_DEPTH_MAX 16u

/* ---- processes ---- */

/*
 * Looks up the device by number, because its node may have any name. For example,
 * /sys/dev/block/43:1 links to .../block/nbd0/nbd0p1.
 */
static bool is_of_disk(dev_t device, const char *disk)
{
    char link[64], path[PATH_MAX], *rest;
    snprintf(link, sizeof link, "/sys/dev/block/%u:%u", major(device), minor(device));
    ssize_t n = readlink(link, path, sizeof path - 1);
    path[n > 0 ? n : 0] = '\0';

    for (const char *part = strtok_r(path, "/", &rest); part; part = strtok_r(NULL, "/", &rest))
        if (strcmp(part, disk) == 0)
            return true;
    return false;
}

/* It uses only cached attributes. stat() would wait for the server of each open file, so one dead
 * NFS server would stop the search. */
static bool has_open(const char *pid, const char *disk)
{
    struct statx st;
    FILE_WALK w = file_walk("/proc/%s/fd", pid);
    while (file_walk_next(&w))
        if (statx(AT_FDCWD, w.path, AT_STATX_DONT_SYNC, STATX_TYPE, &st) == 0 &&
            S_ISBLK(st.stx_mode) && is_of_disk(makedev(st.stx_rdev_major, st.stx_rdev_minor), disk))
            return true;
    return false;
}

static void read_name(struct disk_user *u)
{
    if (!file_read_text(u->name, sizeof u->name, "/proc/%d/comm", (int)u->pid))
        snprintf(u->name, sizeof u->name, "a process");
}

/* A process that has passed its descriptor on, as a shell or sudo does, only waits. */
static bool is_passed_on(pid_t pid, int theirs, int own)
{
    return syscall(SYS_kcmp, getpid(), pid, KCMP_FILE, own, theirs) == 0;
}

static bool has_open_for_writing(pid_t pid, int fd, const struct stat *file)
{
    FILE_WALK w = file_walk("/proc/%d/fd", (int)pid);
    while (file_walk_next(&w)) {
        struct stat link; /* Its mode shows how the file was opened. */
        struct statx st;
        if (lstat(w.path, &link) < 0 || !(link.st_mode & S_IWUSR) ||
            statx(AT_FDCWD, w.path, AT_STATX_DONT_SYNC, STATX_TYPE | STATX_INO, &st) < 0)
            continue;

        bool is_same_file = makedev(st.stx_dev_major, st.stx_dev_minor) == file->st_dev &&
                            st.stx_ino == file->st_ino;
        bool is_on_device =
            S_ISBLK(file->st_mode) && S_ISBLK(st.stx_mode) &&
            disk_rests_on(makedev(st.stx_rdev_major, st.stx_rdev_minor), file->st_rdev);
        if ((is_same_file || is_on_device) && !is_passed_on(pid, atoi(w.name), fd))
            return true;
    }
    return false;
}

bool disk_writer_find(int fd, struct disk_user *ret)
{
    struct stat file;
    if (fstat(fd, &file) < 0)
        return false;

    FILE_WALK w = file_walk("/proc");
    while (file_walk_next(&w)) {
        ret->pid = (pid_t)atoi(w.name);
        if (ret->pid > 0 && ret->pid != getpid() && has_open_for_writing(ret->pid, fd, &file)) {
            read_name(ret);
            return true;
        }
    }
    return false;
}

bool disk_user_find(const char *disk, struct disk_user *ret)
{
    FILE_WALK w = file_walk("/proc");
    while (file_walk_next(&w)) {
        ret->pid = (pid_t)atoi(w.name); /* 0 for an entry that is not a process */
        if (ret->pid > 0 && ret->pid != getpid() && has_open(w.name, disk)) {
            read_name(ret);
            return true;
        }
    }
    return false;
}

/* ---- stacked devices and swap ---- */

static bool read_attribute(dev_t device, const char *name, char text[PATH_MAX])
{
    return file_read_text(text, PATH_MAX, "/sys/dev/block/%u:%u/%s", major(device), minor(device),
                          name);
}

/* Returns the device whose number is in the attribute, or 0. */
static dev_t read_device(dev_t device, const char *name)
{
    char text[PATH_MAX], *end;
    read_attribute(device, name, text);
    unsigned long first = strtoul(text, &end, 10);
    return *end == ':' ? makedev(first, strtoul(end + 1, NULL, 10)) : 0;
}

dev_t disk_at(const char *path)
{
    struct stat st;
    return stat(path, &st) == 0 && S_ISBLK(st.st_mode) ? st.st_rdev : 0;
}

/* Returns the device that holds a file, which is that of the longest mount point in its path. It
 * uses the table of mounts, because stat() would wait for a volume that is stuck, and because btrfs
 * has device numbers of its own. */
static dev_t disk_of_file(const char *path)
{
    MOUNT_TABLE mounts = mount_table_read(MOUNT_TABLE_PATH);
    const struct mount *m = mount_table_find(&mounts, path);
    return m && strncmp(m->source, "/dev/", 5) == 0 ? disk_at(m->source) : 0;
}

/* Returns true if the data of `device` ends up on `disk`. With `through_files`, it also follows a
 * loop device into the file system of its backing file. */
/* NOLINTNEXTLINE(misc-no-recursion) */
static bool rests_on(dev_t device, dev_t disk, bool through_files, unsigned depth)
{
    char text[PATH_MAX];
    if (device == disk || !device || depth == STACK_DEPTH_MAX)
        return device == disk;

    if (read_attribute(device, "partition", text))
        return rests_on(read_device(device, "../dev"), disk, through_files, depth + 1);

    if (read_attribute(device, "loop/backing_file", text)) {
        dev_t backing = 0;
        if (strncmp(text, "/dev/", 5) == 0)
            backing = disk_at(text);
        else if (through_files)
            backing = disk_of_file(text);
        return rests_on(backing, disk, through_files, depth + 1);
    }

    /* sysfs lists the members of a device-mapper or RAID device here. */
    FILE_WALK w = file_walk("/sys/dev/block/%u:%u/slaves", major(device), minor(device));
    while (file_walk_next(&w)) {
        snprintf(text, sizeof text, "slaves/%s/dev", w.name);
        if (rests_on(read_device(device, text), disk, through_files, depth + 1))
            return true;
    }
    return false;
}

bool disk_rests_on(dev_t device, dev_t disk)
{
    return rests_on(device, disk, false, 0);
}

static dev_t nbd_disk(uint32_t index)
{
    char path[32];
    snprintf(path, sizeof path, "/dev/nbd%u", (unsigned)index);
    return disk_at(path);
}

bool disk_stacked_find(const char *device, char ret[PATH_MAX])
{
    char name[NAME_MAX];
    dev_t disk = disk_at(device);
    FILE_WALK w = file_walk("/sys/block");
    bool found = false;
    while (disk && !found && file_walk_next(&w)) {
        snprintf(ret, PATH_MAX, "/dev/%s", w.name);
        found = disk_at(ret) != disk && disk_rests_on(disk_at(ret), disk);
        if (found && file_read_text(name, sizeof name, "/sys/block/%s/dm/name", w.name))
            snprintf(ret, PATH_MAX, "/dev/mapper/%s", name);
    }
    return found;
}

/* /proc/swaps escapes its paths like the table of mounts, and begins with the path and the type. */
bool disk_swap_find_on(dev_t disk, char ret[PATH_MAX])
{
    char text[4 * PATH_MAX];
    FILE *swaps = disk ? setmntent("/proc/swaps", "re") : NULL;

    bool found = false;
    for (struct mntent m; swaps && !found && getmntent_r(swaps, &m, text, sizeof text);) {
        snprintf(ret, PATH_MAX, "%s", m.mnt_fsname);
        found = ret[0] == '/' &&
                rests_on(strcmp(m.mnt_dir, "file") == 0 ? disk_of_file(ret) : disk_at(ret), disk,
                         true, 0);
    }

    if (swaps)
        endmntent(swaps);
    return found;
}

bool disk_swap_find(uint32_t index, char ret[PATH_MAX])
{
    return disk_swap_find_on(nbd_disk(index), ret);
}
