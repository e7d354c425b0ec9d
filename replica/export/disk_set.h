/* SPDX-License-Identifier: Apache-2.0 */
/* The groups on a set of stopped disks, each as of the log that a new proposer would choose
 * (docs/internals/export.md). It only reads the disks. */
#ifndef QBD_REPLICA_EXPORT_DISK_SET_H
#define QBD_REPLICA_EXPORT_DISK_SET_H

#include <stdio.h>

#include "base/util/why.h"
#include "replica/store/salvage.h"

struct stopped_disk {
    const struct superblock *superblock;
    const struct store_devices *shard; /* One element for each shard. */
};

/* A group, with those of its members whose logs agree with the chosen log. */
struct stored_group {
    uint64_t id;
    struct salvage_member *member; /* The first one has the chosen log. */
    uint32_t n_members;
    const struct membership *membership;
    const struct group_table *table;
    bool has_majority;    /* The chosen log has all acknowledged entries. */
    bool has_spare_voter; /* That would still be true without any one member. */
    bool has_exact_table;
};

struct disk_set {
    /* Set by the caller. The disks must stay open until disk_set_free(). */
    struct reactor *reactor;
    const struct stopped_disk *disk;
    uint32_t n_disks;
    void (*on_warning)(struct disk_set *set, const char *text);
    void (*on_open)(struct disk_set *set);
    /* The results, in ascending order of their ids. */
    struct stored_group *group;
    uint32_t n_groups;
    /* Private. The caller zeroes them. */
    struct opened_shard *shard;
    uint32_t n_shards, n_opening;
    struct salvage_member *member;
    uint32_t n_members, cap_members;
};

/* Replays all shards, and then calls on_open. It leaves a shard out, with a warning, if that has no
 * usable checkpoint. Returns -1 if the disks do not belong together, and calls nothing then. */
MUST_USE int disk_set_open(struct disk_set *set, struct why *why);
/* No read may be in flight. */
void disk_set_free(struct disk_set *set);
void disk_set_warn(struct disk_set *set, const char *format, ...) PRINTF_LIKE(2, 3);

/* Returns NULL if no disk has the group. */
const struct stored_group *disk_set_find_group(const struct disk_set *set, uint64_t id);
/* Returns the volume's lead group, or else the further group that knows most of its layout, or
 * NULL. */
const struct stored_group *disk_set_find_volume(const struct disk_set *set, uint64_t id);
/* Returns the size of the volume that disk_set_find_volume() has returned this group for. */
uint64_t disk_set_volume_blocks(const struct stored_group *g);

struct stored_volume {
    const struct stored_group *group;    /* As from disk_set_find_volume(). */
    const struct snapshot_row *snapshot; /* NULL for the volume itself. */
};

/* Looks up VOLUME[@SNAPSHOT]. Each of the two is a name or an id. Returns 0 or -1. */
MUST_USE int disk_set_resolve(const struct disk_set *set, const char *name,
                              struct stored_volume *ret, struct why *why);
/* Prints a line for each volume and each snapshot. */
void disk_set_print_volumes(const struct disk_set *set, FILE *to);

#endif
