/* SPDX-License-Identifier: Apache-2.0 */
/* Superblock and format of a data directory. */
#ifndef QBD_REPLICA_STORE_DISK_SUPERBLOCK_H
#define QBD_REPLICA_STORE_DISK_SUPERBLOCK_H

#include "base/io/io.h"
#include "replica/store/disk/format.h"

void superblock_seal(struct superblock *s); /* magic, version, crc */
/* How many extents of the shard count. */
static inline uint32_t *superblock_extents(struct superblock *s, unsigned shard)
{
    assert(shard < SHARDS_MAX);
    return shard == 0 ? &s->n_extents : &s->more_extents[shard - 1];
}
/* As the shard's own store sees it: the extents are its own, and the capacity its share. With one
 * shard: the same. */
void superblock_of_shard(const struct superblock *s, unsigned shard, struct superblock *ret);
/* The newest valid of the copies in the 64 KiB at image. NULL, or why there is none: no qbd data,
 * damaged, unknown version, unknown incompat feature, half formatted. */
const char *superblock_pick(const void *image, struct superblock *ret);
/* Is this copy whole, and of an older generation than s? A writer that died leaves such copies
 * behind. */
bool superblock_copy_is_older(const void *copy, const struct superblock *s);
/* Writes all copies of a sealed superblock, one after the other, durably. dev is the superblock
 * device. done(err). Each content that differs needs the generation after the one in force: its
 * parity decides which copy goes first. */
void superblock_write(struct dev *dev, const struct superblock *s,
                      void (*done)(void *user, int err), void *user);

#endif
