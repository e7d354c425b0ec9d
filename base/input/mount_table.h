/* SPDX-License-Identifier: Apache-2.0 */
/* Reads the table of mounts, or /etc/fstab. No function looks at a mount itself, which could hang.
 */
#ifndef QBD_BASE_INPUT_MOUNT_TABLE_H
#define QBD_BASE_INPUT_MOUNT_TABLE_H

#include <sys/types.h>

#include "base/util/types.h"

#define MOUNT_TABLE_PATH "/proc/self/mountinfo"

/* A text that the table lacks is "". */
struct mount {
    const char *point, *source, *type;
    const char *root; /* The directory of the file system that is mounted here. */
    /* All options, those of this mount, and those that all mounts of the file system share. */
    const char *options, *own_options, *shared_options;
    dev_t device;
};

/* A mount comes after those that it covers. */
struct mount_table {
    struct mount *all;
    size_t n;
    int error; /* 0, or the errno with which the table could not be read. It is then empty. */
    struct libmnt_table *texts;
};

struct mount_table mount_table_read(const char *path);
void mount_table_free(struct mount_table *t);
/* Declares a table that is freed at the end of its scope. */
#define MOUNT_TABLE __attribute__((cleanup(mount_table_free))) struct mount_table

/* Returns the uppermost mount that holds a resolved, absolute path, or NULL. */
const struct mount *mount_table_find(const struct mount_table *t, const char *path);
/* Returns true if the path is the mount point or lies below it. */
bool mount_point_holds(const char *point, const char *path);
/* `option` is a name, or NAME=VALUE. */
bool mount_has_option(const char *options, const char *option);

#endif
