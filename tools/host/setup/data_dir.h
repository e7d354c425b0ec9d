/* SPDX-License-Identifier: Apache-2.0 */
/* The data directory of a disk. Only qbd-replica knows its format, so these functions run it.
 * A result of type int is 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_HOST_SETUP_DATA_DIR_H
#define QBD_TOOLS_HOST_SETUP_DATA_DIR_H

#include "tools/host/setup/host.h"

struct data_dir_label {
    struct uuid cluster, identity;
    char name[NAME_MAX_BYTES];
    uint64_t limit_bytes;    /* The most data that the disk can hold, on any file system. */
    uint64_t capacity_bytes; /* The limit that an operator has chosen, or 0. */
    uint64_t wal_bytes, extent_bytes, n_shards;
    bool is_erased;
};

/* Reads the superblock, and changes nothing. The disk may be running. `dir` may be a drive. */
MUST_USE int data_dir_read(const struct host *h, const char *dir, struct data_dir_label *ret,
                           struct why *why);
/* Runs `qbd-replica VERB` on a stopped disk. */
MUST_USE int data_dir_change(const struct host *h, const char *dir, const char *verb,
                             uint64_t capacity_bytes, struct why *why);
/* Erases a stopped disk if it has this identity and no replica. Returns 1 if it is erased, 0 with
 * the reason if it may have a replica or if links stay, or -1. */
MUST_USE int data_dir_erase(const struct host *h, const char *dir, const struct uuid *identity,
                            struct why *why);
/* Gives all files to the daemons' user, whose ID may differ after a reinstallation. */
MUST_USE int data_dir_take_over(const struct host *h, const char *dir, struct why *why);
/* Fails if /etc/fstab has a file system for this absolute path that is not mounted, or if the path
 * is in the file system of /dev, as a mistyped name of a drive is. */
MUST_USE int data_dir_check_mounted(const char *dir, struct why *why);
/* Prints a warning if the disk shares its file system with another disk or with the system,
 * or if that file system copies on write. */
void data_dir_warn(const struct host *h, const char *dir);

#endif
