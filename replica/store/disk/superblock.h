/* SPDX-License-Identifier: Apache-2.0 */
/* Validating, selecting and writing the superblock of a data directory. */
#ifndef QBD_REPLICA_STORE_DISK_SUPERBLOCK_H
#define QBD_REPLICA_STORE_DISK_SUPERBLOCK_H

#include "base/io/io.h"
#include "replica/store/disk/format.h"

void superblock_seal(struct superblock *s); /* Sets the magic, the version and the CRC. */
/* Gives the disk a new identity, under which its members are quarantined. */
void superblock_draw_identity(struct reactor *r, struct superblock *s);
/* Returns a pointer to the shard's extent count. */
static inline uint32_t *superblock_extents(struct superblock *s, unsigned shard)
{
    assert(shard < SHARDS_MAX);
    return shard == 0 ? &s->n_extents : &s->more_extents[shard - 1];
}
/* Stores in *ret the superblock as one shard's store sees it: with the shard's extent count, its
 * share of the capacity and its salt. With a single shard this is a plain copy. */
void superblock_of_shard(const struct superblock *s, unsigned shard, struct superblock *ret);
/* Returns true if the sizes are in range and the bitmap covers the extents of every shard. */
bool superblock_geometry_is_valid(const struct superblock *s);
/* Stores in *ret the newest valid copy within the 64 KiB at `image`. Returns NULL on success.
 * Otherwise it returns the reason: no qbd data, damage, an unknown version, an unknown incompatible
 * feature, or an interrupted format. The caller does not free the string. */
const char *superblock_pick(const void *image, struct superblock *ret);
/* Returns true if the copy is intact and has an older generation than s. An interrupted write
 * leaves such copies behind. */
bool superblock_copy_is_older(const void *copy, const struct superblock *s);
/* Durably writes all copies of a sealed superblock to the superblock device, one after the other,
 * and then calls done. Changed content must have a higher generation. */
void superblock_write(struct dev *dev, const struct superblock *s,
                      void (*done)(void *user, int err), void *user);

#endif
