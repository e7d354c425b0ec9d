/* SPDX-License-Identifier: Apache-2.0 */
/* Creates and restores backups (docs/guide/backup.md). These are the steps that need both the
 * target and the cluster. The caller has called task_begin().
 *
 * The functions return 0, or -1 with the reason and the outcome in `why`. */
#ifndef QBD_TOOLS_BACKUP_BACKUP_H
#define QBD_TOOLS_BACKUP_BACKUP_H

#include "tools/lib/admin/cluster.h"
#include "tools/backup/repo.h"

struct backup_request {
    const char *volume;
    uint64_t volume_id;   /* The id that the volume must have, or 0. */
    const char *snapshot; /* With NULL, a snapshot is taken, and is a bookmark afterward. */
    const char *target, *key_file;
    bool freeze, full, salvage;
    bool no_encryption; /* The user has chosen that. It excludes key_file. */
    bool starts_anew;   /* An empty directory may take the place of a target that had backups. */
    bool is_scheduled;
    /* For a job of the manager: the id of this run and those of earlier ones, separated by spaces.
     * Otherwise NULL. */
    const char *runs;
};

/* The caller zeroes it, and afterward clears the manifest and releases the warnings. */
struct backup_result {
    bool is_done;
    struct backup backup;
    struct backup_name parent; /* Empty if all data was read. */
    uint64_t read_bytes, written_bytes;
    json_t *warnings; /* An array of texts, also after a failure. */
};

/* Backs up n volumes at one instant, one after the other. The n requests differ only in their
 * volumes, and each has a result. */
MUST_USE int backup_create(struct cluster_handle *c, const struct backup_request *rq,
                           struct backup_result *result, unsigned n, struct why *why);

struct restore_request {
    struct repo *repo;
    const struct backup *backup; /* It is loaded. */
    const char *name;
    int n_replicas; /* With 0 and without `erasure`, the volume gets the layout of the backup. */
    bool salvage;
    const char *clients;    /* NULL selects the setting default-clients. */
    const char *disk_class; /* NULL selects the class of the backup. */
    const char *erasure;
    bool force;           /* It may use all free space. */
    const char *template; /* The volume follows this template of schedules, unless it is NULL. */

    /* For the restore of a cluster: the volume's entry in the saved configuration. The backup then
     * decides nothing but the data. With NULL, a volume that keeps its name gets the safe ones
     * among the properties of its backup. */
    json_t *configured;
    const char *origin; /* The `restored_from` of such a volume. */
};

/* Returns the size that the volume gets for so many bytes: whole blocks, or whole stripes. */
uint64_t restore_size_bytes(const struct restore_request *rq, uint64_t bytes);

/* Checks that the disks have room for n restores together. It leaves no new volume behind. */
MUST_USE int backup_check_room(struct cluster_handle *c, const struct restore_request *rq,
                               unsigned n, struct why *why);

/* Creates the volume with the data of the backup. The volume has another name until it is whole.
 * The caller releases *ret_volume, which is a VOLUME of the API, and clears *ret_lost. */
MUST_USE int backup_restore(struct cluster_handle *c, const struct restore_request *rq,
                            json_t **ret_volume, struct ranges *ret_lost, struct why *why);

#endif
