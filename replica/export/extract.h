/* SPDX-License-Identifier: Apache-2.0 */
/* Puts the contents of a volume or a snapshot together from the members on stopped disks, in the
 * order of their addresses (docs/internals/export.md). Offsets and lengths are in bytes. */
#ifndef QBD_REPLICA_EXPORT_EXTRACT_H
#define QBD_REPLICA_EXPORT_EXTRACT_H

#include "replica/export/disk_set.h"

/* If several verdicts apply to a block, the last one counts. */
enum extract_verdict {
    EXTRACT_EXACT,
    EXTRACT_UNFINISHED,  /* A rollback, a restore or a mirror's round was changing the volume. */
    EXTRACT_NO_MAJORITY, /* Other disks may have a later write. */
    EXTRACT_OUTDATED,    /* Damage, a resync or a short log may hide a later write. */
    EXTRACT_MISSING,     /* No version of the block is intact, so it stays zero. */
    EXTRACT_VERDICTS,
};

struct extract_callbacks {
    /* Gets all blocks that are not zero. Returns 0, or -errno to end the extraction. */
    int (*on_data)(void *user, uint64_t offset, const uint8_t *data, size_t length);
    /* Gets each range that is not exact. Adjacent ranges have different verdicts. */
    void (*on_range)(void *user, uint64_t offset, uint64_t length, enum extract_verdict verdict);
    void (*on_progress)(void *user, uint64_t offset); /* It may be NULL. */
    /* The last call, with 0 or the error of on_data. The extraction has freed its memory. */
    void (*on_done)(void *user, int err);
    void *user;
};

uint64_t extract_size_bytes(const struct stored_volume *v);
/* The set must be open. It gets the warnings. */
void extract_start(struct disk_set *set, const struct stored_volume *v,
                   const struct extract_callbacks *cb);

#endif
