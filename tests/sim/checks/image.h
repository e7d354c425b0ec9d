/* SPDX-License-Identifier: Apache-2.0 */
/* An independent reader of a replica's meta and map (docs/internals/formats.md#disk). It sees only
 * what is durable. The returned pages are valid until the next event of the simulator. */
#ifndef QBD_TESTS_SIM_CHECKS_IMAGE_H
#define QBD_TESTS_SIM_CHECKS_IMAGE_H

#include "replica/store/disk/format.h"
#include "tests/sim/cluster.h"

/* Returns the valid checkpoint header with the highest checkpoint number, or NULL. */
const struct root *image_header(const struct sim_disk *meta);
/* Returns a logical page of meta. An absent page is all zero. Returns NULL if the page or its index
 * page is damaged. */
const void *image_meta_page(const struct sim_shard *shard, const struct root *r, uint32_t page);
/* Returns the intact page of a group that is not dropped, or NULL. */
const struct group_page *image_group(const struct sim_shard *shard, const struct root *r,
                                     uint64_t group);
/* Returns true if all pages of meta that the checkpoint header refers to are intact. */
bool image_is_whole(const struct sim_shard *shard, const struct root *r);

/* Returns the extent that has this place, or NULL, and stores the place's offset in it. */
struct sim_disk *image_locate(const struct sim_shard *shard, uint64_t place, uint64_t *ret_off);
/* Returns the place of an offset in an extent. */
uint64_t image_place(const struct sim_disk *extent, uint64_t off);
bool image_is_extent(const struct sim_disk *d);
/* Returns the block at this place, or NULL if no extent has it. */
const void *image_block(const struct sim_shard *shard, uint64_t place);
/* Returns true if the page or block that the pointer points to can be read and has its checksum. */
bool image_is_readable(const struct sim_shard *shard, const struct pointer *p);
/* Returns true if the bytes are 256 pointers or packed versions. The workloads' data rarely is. */
bool image_looks_like_map(const void *page);
/* Returns true if the page begins with the pointers of a table's page. */
bool image_looks_like_table(const void *page);

/* Reads the group's table, which is valid until the next call. *ret is NULL if it has no rows.
 * Returns false if both copies of one of its pages are damaged. */
bool image_table(const struct sim_shard *shard, const struct group_page *g,
                 const struct group_table **ret);
/* Returns true if the newest checkpoint header has a group whose table is damaged in that way. */
bool image_lacks_table(const struct sim_shard *shard);

enum image_level {
    IMAGE_TABLE,     /* One copy of a page of a group's table. It has no row. */
    IMAGE_HEADS,     /* A region's page of heads. */
    IMAGE_HISTORIES, /* A region's page of histories. */
    IMAGE_HISTORY,   /* A chunk's history page. */
    IMAGE_LEAF,      /* A version of a chunk. */
    IMAGE_BLOCK,
};

#define IMAGE_HEAD UINT64_MAX

/* One pointer of the map. */
struct image_item {
    const struct region_row *row;
    enum image_level level; /* What the pointer points to. */
    uint64_t block;         /* The first block that it covers. */
    const struct pointer *pointer;
    /* For a pointer to a page: that page, or NULL if it is damaged. */
    const struct map_page *page;
    /* For a leaf and its blocks: the snapshots in (after, until] see this version. `until` is
     * IMAGE_HEAD for the head. `after` is IMAGE_HEAD if a damaged page hides the history. */
    uint64_t after, until;
    /* For a block: its pointer in the previous version, or NULL. */
    const struct pointer *older;
};

/* Calls fn for the pages of the tables, and then for the pointers of each used row and the pointers
 * below them. It goes by address, and within a chunk from the oldest version to the head. A version
 * without a leaf stands for 256 blocks with the version's pointer. The walk leaves out those blocks
 * where no client writes, chunks that are not present, and the contents of damaged pages. */
void image_walk(const struct sim_shard *shard, const struct root *r,
                void (*fn)(void *user, const struct image_item *item), void *user);

#endif
