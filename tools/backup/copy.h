/* SPDX-License-Identifier: Apache-2.0 */
/* Copies the data of a snapshot to a target, and that of a backup to a volume. The caller holds a
 * lock on the target. The functions return 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_BACKUP_COPY_H
#define QBD_TOOLS_BACKUP_COPY_H

#include "tools/lib/transfer/export.h"
#include "tools/backup/repo.h"

#define MAP_WORDS (MAP_BLOCKS / 64)

struct copy_out {
    const struct lineage *lineage;
    struct export_link *link; /* TASK_THREADS links to the snapshot. */
    /* NULL, or a backup of the snapshot that the links' bitmap names. Without a bitmap, it is a
     * backup of the same snapshot. */
    const struct manifest *parent;
    /* NULL, or merged ranges that cover all differences between the parent and the snapshot. */
    const struct ranges *changed;
    size_t max_objects; /* See repo_list_objects(). */
    uint32_t salt;      /* That of the lock. */
    bool rewrites;      /* Writes objects even if the target has them. */
    bool salvages;
    /* The results. The caller clears `needed`, which has the stored size of each object. */
    struct digest_set needed;
    _Atomic uint64_t read_bytes, written_bytes;
    _Atomic uint64_t n_lost;     /* The parent's objects that were missing or damaged. */
    _Atomic uint64_t n_archived; /* Those that were archived. */
};

/* Writes the objects, and sets the regions, data_bytes and lost ranges of `m`, whose size_bytes
 * must be set. */
MUST_USE int copy_out(struct copy_out *c, struct manifest *m, struct why *why);
/* Checks that the target has all objects that copy_out() has written or reused. It returns
 * COPY_INCOMPLETE, with the reason in `why`, if one is missing or damaged. */
#define COPY_INCOMPLETE 1
MUST_USE int copy_out_confirm(const struct copy_out *c, struct why *why);

struct copy_in {
    const struct lineage *lineage;
    struct export_link *link;
    bool is_blank; /* The volume reads as zeroes. Otherwise it may hold anything. */
    bool salvages;
    /* A file to read and to append to, or a negative value. It has checksums of data that earlier
     * calls have downloaded, by which this call recognizes that data in the volume. */
    int journal_fd;
    struct ranges lost; /* The result, which the caller clears. These ranges read as zeroes. */
};

/* Gives the volume the contents of the backup, and makes them durable. */
MUST_USE int copy_in(struct copy_in *c, const struct manifest *m, struct why *why);

#endif
