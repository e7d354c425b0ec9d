/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Finds a process that has a local disk open. A mount claims a disk exclusively, which open(2) with
 * O_EXCL detects. A virtual machine or a database only opens the disk.
 */
#ifndef QBD_TOOLS_QBD_ATTACH_DISK_USER_H
#define QBD_TOOLS_QBD_ATTACH_DISK_USER_H

#include "tools/qbd/common/cli.h"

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

#endif
