/* SPDX-License-Identifier: Apache-2.0 */
/* Copies the data of a snapshot to a target, and that of a backup to a volume. The caller holds a
 * lock on the target. The functions return 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_BACKUP_COPY_H
#define QBD_TOOLS_BACKUP_COPY_H

#include "tools/backup/export.h"
#include "tools/backup/repo.h"

struct copy_out {
    struct repo *repo;
    struct export_link *link; /* TASK_THREADS links to the snapshot. */
    /* NULL, or a backup of the snapshot that the links' bitmap names. Without a bitmap, it is a
     * backup of the same snapshot. */
    const struct manifest *parent;
    bool rewrites; /* Writes objects even if the target has them. */
    /* The results. */
    _Atomic uint64_t read_bytes, written_bytes;
    _Atomic uint64_t n_lost; /* The parent's objects that were missing or damaged. */
};

/* Writes the objects, and sets the regions and data_bytes of `m`, whose size_bytes must be set. */
MUST_USE int copy_out(struct copy_out *c, struct manifest *m, struct why *why);

/* Writes the data to a volume that reads as zeroes, and makes it durable. */
MUST_USE int copy_in(struct repo *r, const struct manifest *m, const struct export_spec *volume,
                     struct why *why);

#endif
