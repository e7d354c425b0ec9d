/* SPDX-License-Identifier: Apache-2.0 */
/* The mounts of the drives that qbd has formatted (docs/internals/drives.md). Each is a line of
 * /etc/fstab, so the boot needs no program of qbd for it.
 * A result of type int is 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_HOST_SETUP_DRIVE_MOUNT_H
#define QBD_TOOLS_HOST_SETUP_DRIVE_MOUNT_H

#include "tools/host/setup/drive_probe.h"
#include "tools/host/setup/host.h"

#define DRIVE_REMOVE_COPY "disconnect the copy, or set up multipath if it is the same drive"
#define DRIVE_ADOPT_OTHER \
    "connect the original; if this is the original with a new name, run qbd disk adopt "

struct drive_mount {
    char uuid[37];               /* Of the file system. */
    char dir[HOST_DIR_MAX + 16]; /* The mount point, which is the directory of the disk. */
    bool has_link;               /* The line names the link of drive_link.h, and not the UUID. */
};

/* Chooses the mount point of a file system, and checks that /etc/fstab can be changed. */
MUST_USE int drive_mount_plan(const struct uuid *uuid, struct drive_mount *ret, struct why *why);
/* Returns true if /etc/fstab has a line that qbd has written for this directory. */
bool drive_mount_find(const char *dir, struct drive_mount *ret);
/* Returns the device that is mounted there, or 0. It does no I/O to the drive. */
dev_t drive_mount_device(const struct drive_mount *m);
/* Fails if udev knows two drives that the line could mount. It needs no privilege. */
MUST_USE int drive_mount_check_unique(const struct drive_mount *m, struct why *why);
/* Returns true if the line would not mount this device, although it has the file system. */
bool drive_mount_excludes(const struct drive_mount *m, dev_t device);

enum mount_state {
    MOUNT_USABLE,
    MOUNT_ABSENT,   /* Nothing is mounted. */
    MOUNT_VANISHED, /* The mounted device no longer exists. */
    MOUNT_FAILED,   /* The mounted device cannot be read, or its file system is read-only. */
    MOUNT_HANGS,
    MOUNT_FOREIGN, /* The mounted device is not the recorded drive, and may be a copy. */
};

/* Decides whether the mount belongs to a living device with the right identity. Unless it does,
 * `why` has the reason, without advice. `probe` has the last result for the directory, or is NULL
 * if the drive is known to answer. This needs no privilege, and does no I/O to the drive. */
MUST_USE enum mount_state drive_mount_state(const struct drive_mount *m,
                                            const struct drive_probe *probe, struct why *why);
/* Does the same with a new probe, for which it waits. */
MUST_USE enum mount_state drive_mount_examine(const struct drive_mount *m, struct why *why);

/* These functions need root, and may be repeated. */

/* Writes the line for the drive at the path `node`, sets m->has_link, and mounts the drive. */
MUST_USE int drive_mount_add(struct drive_mount *m, const char *node, struct why *why);
/* Unmounts the directory, even if it is in use. The replica must not run. */
MUST_USE int drive_mount_drop(const struct drive_mount *m, struct why *why);
/* Mounts the drive that the line names, unless it is mounted. Fails unless the mount is usable. */
MUST_USE int drive_mount_start(const struct drive_mount *m, struct why *why);
/* Unmounts the drive, and removes its line, its rule and its mount point. Its data stays. */
MUST_USE int drive_mount_remove(const struct drive_mount *m, struct why *why);

struct device_name {
    char s[64];
};
/* Returns the kernel's name of a block device, such as "sdb", or "". */
struct device_name drive_mount_device_name(dev_t device);

#endif
