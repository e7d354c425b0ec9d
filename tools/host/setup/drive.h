/* SPDX-License-Identifier: Apache-2.0 */
/* A block device that an operator gives in place of a disk's directory (docs/internals/drives.md).
 * A result of type int is 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_HOST_SETUP_DRIVE_H
#define QBD_TOOLS_HOST_SETUP_DRIVE_H

#include "base/tls/pki.h"
#include "tools/host/setup/drive_mount.h"

enum drive_state {
    DRIVE_NONE,      /* The path is not a block device. */
    DRIVE_EMPTY,     /* It has no signature and no user. */
    DRIVE_UNMOUNTED, /* It has a file system that qbd has made, and no user. */
    DRIVE_MOUNTED,   /* That file system is mounted at its mount point. */
};

struct given_drive {
    enum drive_state state;
    const char *path; /* As the operator wrote it. */
    char node[80];    /* The kernel's name, such as /dev/sdb. */
    dev_t number;
    uint64_t size_bytes;
    struct drive_mount mount; /* For an empty drive, it describes the future file system. */
    bool is_own;              /* This host has made or mounted the file system. */
    bool may_be_copy;         /* This host has mounted that file system from another drive. */
    /* Only an empty drive has these members. */
    int fd;                 /* It is open exclusively until drive_prepare(), or the exit. */
    uint64_t sequence;      /* The kernel changes it with the medium. */
    struct pki_digest head; /* Of the first MiB. */
    bool has_data;          /* The first MiB is not all zeroes. */
};

/* Fails for a drive that qbd must not use, and says what it has found. It changes nothing. `path`
 * must outlive *d. */
MUST_USE int drive_examine(const struct host *h, const char *path, struct given_drive *d,
                           struct why *why);
/* Returns true if both paths lead to the same block device, even over two cables. */
bool drive_is_same(const char *a, const char *b);
/* Lists the empty ones of `n` drives. Unless `confirmed`, it asks whether to erase them. */
MUST_USE int drive_confirm(const struct given_drive *drives, unsigned n, bool confirmed,
                           struct why *why);
/* Makes the file system of an empty drive, and mounts the drive now and at each boot. */
MUST_USE int drive_prepare(const struct host *h, struct given_drive *d, struct why *why);

#endif
