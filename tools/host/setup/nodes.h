/* SPDX-License-Identifier: Apache-2.0 */
/* Creates the state directories of this host's daemons, and formats its disks. Each function may be
 * repeated after an interruption.
 * A result of type int is 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_HOST_SETUP_NODES_H
#define QBD_TOOLS_HOST_SETUP_NODES_H

#include "tools/host/setup/drive.h"

#define NEW_DISKS_MAX 128

/* 0 selects the default. */
struct disk_format {
    uint64_t wal_bytes, extent_bytes, capacity_bytes, shards;
    unsigned n_following; /* The same command adds this many further disks. */
    char disk_class[DISK_CLASS_BYTES];
    bool allows_volatile; /* A disk may be on a file system that cannot keep data. */
};

/* What a command does with a directory that is not a disk of this host yet. */
enum disk_use { DISKS_FORMAT, DISKS_ADOPT, DISKS_FORMAT_OR_ADOPT };

struct new_disks {
    enum disk_use use;
    const char *dir[NEW_DISKS_MAX]; /* A drive is replaced by its mount point once it is mounted. */
    unsigned n;
    struct disk_format format;
    bool replace;       /* An empty directory may replace a disk that the cluster still has. */
    bool skips_removed; /* nodes_check_disks() takes the removed disks out of this list. */
    bool trusts_copies; /* The operator declares that copied files are current. */
    bool is_strict;     /* Options that contradict an existing host or disk are refused. */
    bool confirmed;     /* Empty drives may be erased without a question. */
    bool has_changed;   /* nodes_add_disks() has changed a disk that this host used already. */
    unsigned n_unknown; /* nodes_check_disks() counts the disks that have no daemon here yet. */
    struct given_drive drive[NEW_DISKS_MAX]; /* nodes_check_disks() sets them. */
    /* nodes_check_disks() sets those that this host uses already, and nodes_add_disks() all. */
    struct node node[NEW_DISKS_MAX];
};

/* Checks that each drive or directory suits d->use, or is already a disk of this host. It changes
 * nothing, but keeps the empty drives open exclusively. */
MUST_USE int nodes_check_disks(const struct host *h, struct new_disks *d, struct why *why);
MUST_USE int nodes_add_disks(const struct host *h, struct new_disks *d, struct why *why);
/* Creates the directories of the other processes that the host's role needs. */
MUST_USE int nodes_add_daemons(const struct host *h, struct why *why);

/* The single steps, for a caller that names its nodes itself. */

/* Returns the configuration of a node with a new identity, and without a name or an address. */
struct node_config nodes_new_config(const struct host *h, enum node_role role);
/* These two functions complete *c, publish the node in the book, and create its state directory. */
MUST_USE int nodes_create_daemon(const struct host *h, struct book *book, struct node_config *c,
                                 struct why *why);
MUST_USE int nodes_create_disk(const struct host *h, struct book *book, struct node_config *c,
                               const char *dir, const struct disk_format *f, struct why *why);
/* Stops a daemon for good, and removes its state directory. */
MUST_USE int nodes_retire(const struct host *h, const struct node *n, struct why *why);

#endif
