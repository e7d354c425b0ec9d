/* SPDX-License-Identifier: Apache-2.0 */
/* The mounts of the drives that qbd has formatted (docs/internals/drives.md). Each is a line of
 * /etc/fstab, so the boot needs no program of qbd for it.
 * A result of type int is 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_QBD_SETUP_DRIVE_MOUNT_H
#define QBD_TOOLS_QBD_SETUP_DRIVE_MOUNT_H

#include "tools/qbd/setup/host.h"

#define DRIVE_REMOVE_COPY "disconnect the copy, or set up multipath if it is the same drive"

struct drive_mount {
    char uuid[37];               /* Of the file system. */
    char dir[HOST_DIR_MAX + 16]; /* The mount point, which is the directory of the disk. */
};

/* Chooses the mount point of a file system, and checks that /etc/fstab can be changed. */
MUST_USE int drive_mount_plan(const struct uuid *uuid, struct drive_mount *ret, struct why *why);
/* Returns true if /etc/fstab has a line that qbd has written for this directory. */
bool drive_mount_find(const char *dir, struct drive_mount *ret);
/* Returns the device that is mounted there, or 0. It does no I/O to the drive. */
dev_t drive_mount_device(const struct drive_mount *m);
/* Fails if udev knows two drives with this file system. It needs no privilege. */
MUST_USE int drive_mount_check_unique(const struct drive_mount *m, struct why *why);
/* Fails, without advice, unless the file system is mounted. It needs no privilege. */
MUST_USE int drive_mount_check(const struct drive_mount *m, struct why *why);

/* These functions need root, and may be repeated. */

/* Writes the line, and mounts the drive at the path `node`. */
MUST_USE int drive_mount_add(const struct drive_mount *m, const char *node, struct why *why);
/* Mounts the drive that has the UUID. */
MUST_USE int drive_mount_start(const struct drive_mount *m, struct why *why);
/* Unmounts the drive, and removes its line and its mount point. Its data stays. */
MUST_USE int drive_mount_remove(const struct drive_mount *m, struct why *why);

struct device_name {
    char s[64];
};
/* Returns the kernel's name of a block device, such as "sdb", or "". */
struct device_name drive_mount_device_name(dev_t device);

#endif
