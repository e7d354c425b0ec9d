/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Finds the users of a local disk, without I/O to it. Users in other namespaces are invisible, so
 * only the kernel can tell that a disk is unused: see nbd_driver_disconnect_unused().
 */
#ifndef QBD_TOOLS_DEVICE_DISK_USER_H
#define QBD_TOOLS_DEVICE_DISK_USER_H

#include "tools/lib/common/command.h"

#include <limits.h>
#include <sys/types.h>

struct disk_user {
    pid_t pid;
    char name[32];
};

/*
 * Finds another process that has the disk (such as "nbd0") or one of its partitions open. Returns
 * false if there is none. Only root sees the processes of other users.
 */
MUST_USE bool disk_user_find(const char *disk, struct disk_user *ret);
/* Likewise for a process that can write to the file or the device of `fd`, or to a partition. */
MUST_USE bool disk_writer_find(int fd, struct disk_user *ret);

/* Returns the number of the block device at `path`, or 0. */
dev_t disk_at(const char *path);
/* Follows partitions, loop devices, and the members of device-mapper and RAID devices. */
bool disk_rests_on(dev_t device, dev_t disk);
/* Finds the path of a loop, device-mapper or RAID device on top of the device at a path. */
MUST_USE bool disk_stacked_find(const char *device, char ret[PATH_MAX]);
/* Finds the path of an active swap device or swap file whose data goes to /dev/nbd<index>. */
MUST_USE bool disk_swap_find(uint32_t index, char ret[PATH_MAX]);
MUST_USE bool disk_swap_find_on(dev_t disk, char ret[PATH_MAX]); /* The same for any drive. */

#endif
