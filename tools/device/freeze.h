/* SPDX-License-Identifier: Apache-2.0 */
/* Freezes the file systems on a disk for a moment (docs/guide/snapshots.md#take-a-snapshot).
 *
 * Each file system is frozen and thawed by a process of its own, the watchdog. It ignores signals
 * and has its own session. It thaws when the caller asks, when the caller dies, or at a time limit.
 */
#ifndef QBD_TOOLS_DEVICE_FREEZE_H
#define QBD_TOOLS_DEVICE_FREEZE_H

#include <limits.h>
#include <sys/types.h>

#include "tools/lib/common/command.h"

struct frozen_fs {
    char path[PATH_MAX]; /* One of its mount points. */
    bool is_frozen;      /* It is false if the file system can only be flushed. */

    /* Private: */
    dev_t device;
    int fd, socket;
    pid_t watchdog;
    bool must_thaw;
};

struct freeze {
    struct frozen_fs *fs;
    unsigned n;
};

/* Freezes each file system of this mount namespace that is on the disk, on one of its partitions,
 * or on a device that is stacked on them. A file system that is already frozen is left as it is.
 * If another caller has frozen the disk, it first waits up to limit_ms for the thaw.
 * The caller must write to no file until freeze_end(). Returns 0, or -1 with nothing frozen. */
MUST_USE int freeze_begin(dev_t disk, unsigned limit_ms, struct freeze *ret, struct why *why);
/* Thaws. Returns 0, or -1 if a file system was thawed too early or could not be thawed. */
MUST_USE int freeze_end(struct freeze *f, struct why *why);
void freeze_free(struct freeze *f);

#endif
