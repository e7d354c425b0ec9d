/* SPDX-License-Identifier: Apache-2.0 */
/* The blocks that are known to be damaged, in memory only. A block is marked from the discovery of
 * its damage until an entry overwrites it or a peer's version is installed. After a restart, the
 * next read or scrub finds the damage again. */
#ifndef QBD_REPLICA_STORE_MAP_DAMAGE_H
#define QBD_REPLICA_STORE_MAP_DAMAGE_H

#include "base/util/hash.h"
#include "replica/store/common/util.h"

/* The damage in one chunk. It exists while `bad` is not empty. */
struct chunk_damage {
    uint32_t group_page;
    uint64_t bad[CHUNK_BLOCKS / 64];
    /* The blocks in `bad` that match their checksums, but differ from the majority of the
     * replicas. */
    uint64_t divergent[CHUNK_BLOCKS / 64];
    uint64_t lost[CHUNK_BLOCKS / 64]; /* The blocks in `bad` that no other voter has either. */
    /* The applied slot when the last block was marked. A peer's version must not be older. */
    uint64_t since;
    uint32_t *right_crc; /* The majority's checksums of the divergent blocks, or NULL. */
};

/* A zeroed struct has no damage. */
struct damage {
    struct hash chunks;
    uint64_t found_blocks; /* Counts all marks that were ever set. */
};

void damage_free(struct damage *d);
/* `chunk` is the chunk's number in its group. Returns NULL if it has no damage. */
struct chunk_damage *damage_find(const struct damage *d, uint32_t group_page, uint64_t chunk);
/* Marks a block at the group's applied slot, and returns its chunk's damage. */
struct chunk_damage *damage_mark(struct damage *d, uint32_t group_page, uint64_t block,
                                 uint64_t applied);
/* Also records that only data with this checksum repairs the block. */
void damage_mark_divergent(struct damage *d, uint32_t group_page, uint64_t block, uint64_t applied,
                           uint32_t right_crc);
/* Clears the marks of n blocks within one chunk. */
void damage_clear(struct damage *d, uint32_t group_page, uint64_t block, unsigned n);

/* These functions look at the damage of all groups. */

/* Records that a resync has moved the group to `slot`. Older versions and checksums from peers
 * describe another state. */
void damage_move_to(struct damage *d, uint32_t group_page, uint64_t slot);
bool damage_has_divergent(const struct damage *d, uint32_t group_page);
void damage_forget_group(struct damage *d, uint32_t group_page);

static inline bool damage_is_bad(const struct chunk_damage *c, unsigned i)
{
    return c && bit_get(c->bad, i);
}

static inline bool damage_is_divergent(const struct chunk_damage *c, unsigned i)
{
    return c && bit_get(c->divergent, i);
}

#endif
