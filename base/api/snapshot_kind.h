/* SPDX-License-Identifier: Apache-2.0 */
/* The purpose of a snapshot, which the API reports as its `kind`.
 *
 * Most purposes are stored only in the snapshot's name. A name therefore counts only if it has the
 * complete form that qbd generates. Any other snapshot belongs to a user, and is kept. */
#ifndef QBD_BASE_API_SNAPSHOT_KIND_H
#define QBD_BASE_API_SNAPSHOT_KIND_H

#include "base/proto/table.h"

#define SNAPSHOT_SCHEDULE_PREFIX "auto-"
#define SNAPSHOT_BACKUP_PREFIX "backup-"
#define SNAPSHOT_EXPORT_PREFIX "backup-export-"
#define SNAPSHOT_CLONE_PREFIX "clone-"
#define SNAPSHOT_CSI_GROUP_PREFIX "csi.group-"
#define SNAPSHOT_CSI_CLONE_PREFIX "csi.clone-"
#define SNAPSHOT_SHRINK_PREFIX "shrink-"

enum snapshot_kind {
    KIND_USER,
    KIND_SCHEDULE,
    KIND_CSI_GROUP, /* It is a part of a VolumeGroupSnapshot. */
    /* qbd takes the following kinds for its own work, and deletes them when that has ended. */
    KIND_BACKUP,
    KIND_EXPORT,
    KIND_CLONE,
    KIND_CSI_CLONE,
    KIND_MIRROR,
    KIND_MIRROR_PARTIAL,
    KIND_SHRINK, /* It can undo a shrink (base/proto/shrink_undo.h). */
    N_SNAPSHOT_KINDS,
};

/* It reads the row's name, id and owner. */
enum snapshot_kind snapshot_kind_of(const struct snapshot_row *row);
/* Like snapshot_kind_of(), for a caller without the row. `id` may be any text. */
enum snapshot_kind snapshot_kind_of_name(const char *name, const char *id);

const char *snapshot_kind_name(enum snapshot_kind kind);
/* Returns KIND_USER for a kind that this version does not know. */
enum snapshot_kind snapshot_kind_parse(const char *name);

/* Returns true if users may rely on the snapshot. The CSI driver offers these snapshots, and they
 * keep the volume of a deleted claim. */
static inline bool snapshot_kind_is_offered(enum snapshot_kind kind)
{
    return kind < KIND_BACKUP;
}

#endif
