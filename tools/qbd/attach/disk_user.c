/* SPDX-License-Identifier: Apache-2.0 */
/* Finds a process that has a disk open, by scanning /proc/PID/fd of all processes. */
#include "tools/qbd/attach/disk_user.h"

#include <dirent.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include "base/util/file.h"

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

static bool has_open(const char *pid, const char *disk)
{
    char path[64];
    struct stat st;
    bool found = false;
    snprintf(path, sizeof path, "/proc/%.20s/fd", pid);
    DIR *fds = opendir(path);
    if (!fds)
        return false; /* The process has exited. */
    for (const struct dirent *e = readdir(fds); e && !found; e = readdir(fds))
        found = fstatat(dirfd(fds), e->d_name, &st, 0) == 0 && S_ISBLK(st.st_mode) &&
                is_of_disk(st.st_rdev, disk);
    closedir(fds);
    return found;
}

static void read_name(struct disk_user *u)
{
    if (!file_read_text(u->name, sizeof u->name, "/proc/%d/comm", (int)u->pid))
        snprintf(u->name, sizeof u->name, "a process");
}

bool disk_user_find(const char *disk, struct disk_user *ret)
{
    DIR *processes = opendir("/proc");
    bool found = false;
    for (const struct dirent *e = processes ? readdir(processes) : NULL; e && !found;
         e = readdir(processes)) {
        ret->pid = (pid_t)atoi(e->d_name); /* 0 for an entry that is not a process */
        found = ret->pid > 0 && ret->pid != getpid() && has_open(e->d_name, disk);
    }
    if (processes)
        closedir(processes);
    if (found)
        read_name(ret);
    return found;
}
