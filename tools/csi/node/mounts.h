/* SPDX-License-Identifier: Apache-2.0 */
/* The mounts of nbd devices and of their mappings in this mount namespace. Looking them up touches
 * no mounted file system, so it works while a device is dead. Functions that return int return 0 or
 * -1. */
#ifndef QBD_TOOLS_CSI_NODE_MOUNTS_H
#define QBD_TOOLS_CSI_NODE_MOUNTS_H

#include "base/input/mount_table.h"
#include "tools/device/attachment.h"

struct mount_entry {
    const char *path, *type;
    uint32_t index;    /* N of /dev/nbdN, or ATTACHMENT_NO_DEVICE for any other mount. */
    bool is_raw;       /* It is a bind mount of the device's node. */
    bool read_only;    /* It was mounted read-only. */
    bool fs_read_only; /* The file system is read-only in all of its mounts. */
};

struct mounts {
    struct mount_entry *all;
    size_t n;
    struct mount_table table; /* It owns the strings. */
};

MUST_USE int mounts_read(struct mounts *ret, struct why *why);
void mounts_free(struct mounts *m);
/* Returns the uppermost mount at a resolved path, or NULL. */
const struct mount_entry *mounts_at(const struct mounts *m, const char *path);
/* Returns a mount of the device that is not at `except`, or NULL. `except` may be NULL. */
const struct mount_entry *mounts_of(const struct mounts *m, uint32_t index, const char *except);

/* Writes an absolute path as the table would show it. The path need not exist. */
MUST_USE bool mounts_resolve(const char *path, char ret[PATH_MAX]);

struct mount_options {
    unsigned long flags; /* For mount(2). */
    char data[2048];     /* The options of the file system. They may be secret. */
    bool read_only;
};

/* Parses options as mount(8) does. It refuses those that do something else than mount a device. */
MUST_USE int mounts_parse_options(char *const *options, size_t n, struct mount_options *ret,
                                  struct why *why);
/* `needed` are further options of the file system, each followed by a comma. */
MUST_USE int mounts_mount(const char *device, const char *path, const char *type,
                          const char *needed, const struct mount_options *o, struct why *why);
/* Binds a directory to a directory, or a device to a file. */
MUST_USE int mounts_bind(const char *from, const char *to, bool read_only, struct why *why);
/* Removes all mounts of the device at the path. It waits until the last mount has been flushed. */
MUST_USE int mounts_unmount(const char *path, uint32_t index, struct why *why);

#endif
