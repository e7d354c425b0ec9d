/* SPDX-License-Identifier: Apache-2.0 */
/* The map of one region of a volume: it says which block of which pack holds each block of the
 * region (docs/internals/backup-format.md). A block that no pack holds reads as zeroes. */
#ifndef QBD_TOOLS_LIB_TRANSFER_REGION_H
#define QBD_TOOLS_LIB_TRANSFER_REGION_H

#include "tools/lib/transfer/digest.h"
#include "tools/lib/transfer/target.h"

#define MAP_BLOCKS 65536u /* A region of a backup has 256 MiB. */
#define MAP_BYTES ((uint64_t)MAP_BLOCKS * BLOCK_SIZE)
#define MAP_PACKS_MAX 1024u
#define PACK_BLOCKS 1024u
#define PACK_BYTES ((size_t)PACK_BLOCKS * BLOCK_SIZE)
#define PLACE_NONE UINT32_MAX

/* An object with blocks of the region. */
struct pack {
    struct digest name;
    uint32_t n_blocks;
    uint32_t stored_bytes; /* The size of its file. */
    /* For each of its blocks, the block of the region, or PLACE_NONE if it is no longer used. */
    uint32_t place[PACK_BLOCKS];
};

/* No two blocks have the same place. A zeroed struct is an empty map. */
struct region_map {
    struct pack *pack;
    uint32_t n_packs;
};

void region_map_clear(struct region_map *m);
void region_map_add(struct region_map *m, const struct pack *pack);
uint64_t region_map_data_bytes(const struct region_map *m);
uint32_t pack_used_blocks(const struct pack *p);
/* Returns how many blocks from number i on have consecutive places, or 0 if i has no place. */
uint32_t pack_run(const struct pack *p, uint32_t i);

/* The caller frees the result. */
struct blob region_map_encode(const struct region_map *m);
/* Returns false if the map is not valid for a region of n_blocks. */
MUST_USE bool region_map_decode(const struct blob *b, uint32_t n_blocks, struct region_map *ret);

/* Prepares the map of an earlier backup for the next one. The arguments are bitmaps of MAP_BLOCKS
 * bits. It removes the blocks that are in `changed` or not in `allocated`. It also removes the
 * packs that are not in `present`, or that waste space or requests. The blocks that only these
 * packs held are added to `changed`. Returns the number of needed packs that were not present. */
uint32_t region_map_inherit(struct region_map *m, const struct digest_set *present,
                            const uint64_t *allocated, uint64_t *changed);

#endif
