/* SPDX-License-Identifier: Apache-2.0 */
/* Reads any bytes of a backup, and fetches only the maps and the packs that hold them
 * (docs/internals/backup-format.md#open-backups). Several threads may use a reader at the same
 * time.
 *
 * Data that cannot be read is an error. It never reads as zeroes, and never counts as a hole. */
#ifndef QBD_TOOLS_NBDKIT_READER_H
#define QBD_TOOLS_NBDKIT_READER_H

#include "tools/nbdkit/cache.h"
#include "tools/backup/repo.h"

/* Incremental backups scatter the blocks of a region over all its packs, and at least half of each
 * pack is in use. With this size, a sequential reader therefore fetches each pack once. */
#define READER_CACHE_BYTES (2 * MAP_BYTES + PACK_BYTES)

/* All fields are private. The struct must not be moved. */
struct reader {
    struct lineage lineage;
    const struct manifest *manifest;
    struct cache cache;
};

/* The repository and the manifest must outlive the reader. The manifest's lost ranges must be
 * merged. */
void reader_init(struct reader *r, const struct lineage *lineage, const struct manifest *manifest,
                 size_t cache_bytes);
void reader_clear(struct reader *r);

/* Reads bytes that lie within the volume. Returns 0, or -1 with the reason in `why`. */
MUST_USE int reader_read(struct reader *r, void *buffer, uint64_t offset, uint64_t length,
                         struct why *why);

struct reader_extent {
    uint64_t length; /* In bytes. It is at least 1. */
    bool is_hole;
};

/* Describes the bytes from `offset` on, and at most max_length of them. The following extent may be
 * of the same kind. */
struct reader_extent reader_extent(struct reader *r, uint64_t offset, uint64_t max_length);

#endif
