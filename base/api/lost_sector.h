/* SPDX-License-Identifier: Apache-2.0 */
/* A sector that a mirror could not read at its source (Y16 in docs/internals/mirror.md).
 *
 * The secondary stores a mark as the sector's contents, so snapshots, clones and rollbacks keep it,
 * and a write replaces it. Each reader that hands data to a user must treat the mark as a read
 * error. The mark has the cluster's random id and its own offset, so no other data equals it. */
#ifndef QBD_BASE_API_LOST_SECTOR_H
#define QBD_BASE_API_LOST_SECTOR_H

#include <endian.h>
#include <string.h>

#include "base/util/types.h"

#define LOST_SECTOR_BYTES 512u
#define LOST_SECTOR_MAGIC "qbd lost sector"

/* The start of the sector. Zeroes follow it. */
struct lost_sector_format {
    char magic[16];
    struct uuid cluster;
    uint64_t offset; /* In bytes from the start of the volume, little-endian. */
};
static_assert(sizeof(struct lost_sector_format) == 40, "lost_sector_format has no padding");

/* Marks all sectors of the block that begins at this byte of a volume. */
static inline void lost_sector_mark_block(uint8_t *block, const struct uuid *cluster,
                                          uint64_t offset)
{
    memset(block, 0, BLOCK_SIZE);
    for (uint32_t at = 0; at < BLOCK_SIZE; at += LOST_SECTOR_BYTES) {
        struct lost_sector_format mark = {LOST_SECTOR_MAGIC, *cluster, htole64(offset + at)};
        memcpy(block + at, &mark, sizeof mark);
    }
}

/* Returns true if a sector that begins within `length` bytes has the mark. `data` has whole sectors
 * of a volume, from `offset` on. */
static inline bool lost_sector_is_among(const uint8_t *data, size_t length,
                                        const struct uuid *cluster, uint64_t offset)
{
    for (size_t at = 0; at < length; at += LOST_SECTOR_BYTES) {
        if (memcmp(data + at, LOST_SECTOR_MAGIC, sizeof LOST_SECTOR_MAGIC) != 0)
            continue;
        struct lost_sector_format mark = {LOST_SECTOR_MAGIC, *cluster, htole64(offset + at)};
        if (memcmp(data + at, &mark, sizeof mark) == 0)
            return true;
    }
    return false;
}

#endif
