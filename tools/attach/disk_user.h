/* SPDX-License-Identifier: Apache-2.0 */
/* Who has a disk of this machine open. Mounting claims a disk for itself, which open(2) with O_EXCL
 * notices; a virtual machine or a database merely opens it. */
#ifndef QBD_TOOLS_ATTACH_DISK_USER_H
#define QBD_TOOLS_ATTACH_DISK_USER_H

#include "tools/common/cli.h"

#include <sys/types.h>

struct disk_user {
    pid_t pid;
    char name[32];
};

/* One of the processes that have the disk ("nbd0") or one of its partitions open, but for this one.
 * Those of other users are only seen by root. */
MUST_USE bool disk_user_find(const char *disk, struct disk_user *ret);

#endif
