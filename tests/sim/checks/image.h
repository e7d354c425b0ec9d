/* SPDX-License-Identifier: Apache-2.0 */
/* An independent reader of a replica's meta and map (docs/internals/formats.md#disk). It sees only
 * what is durable. The returned pages are valid until the next event of the simulator. */
#ifndef QBD_TESTS_SIM_CHECKS_IMAGE_H
#define QBD_TESTS_SIM_CHECKS_IMAGE_H

#include "replica/store/disk/format.h"
#include "tests/sim/cluster.h"

/* Returns the valid root with the highest checkpoint number, or NULL. */
const struct root *image_root(const struct sim_disk *meta);
/* Returns a logical page of meta. An absent page is all zero. Returns NULL if the page or its index
 * page is damaged. */
const void *image_meta_page(const struct machine *n, const struct root *r, uint32_t page);
/* Returns the intact page of a group that is not dropped, or NULL. */
const struct group_page *image_group(const struct machine *n, const struct root *r, uint64_t group);
/* Returns true if all pages of meta that the root refers to are intact. */
bool image_is_whole(const struct machine *n, const struct root *r);

/* Returns the extent that has this place, or NULL, and stores the place's offset in it. */
struct sim_disk *image_locate(const struct machine *n, uint64_t place, uint64_t *ret_off);
/* Returns the place of an offset in an extent. */
uint64_t image_place(const struct sim_disk *extent, uint64_t off);
bool image_is_extent(const struct sim_disk *d);
/* Returns the block at this place, or NULL if no extent has it. */
const void *image_block(const struct machine *n, uint64_t place);
/* Returns true if the bytes are 256 well-formed pointers, which the workloads' data never is. */
bool image_looks_like_map(const void *page);

enum image_level { IMAGE_HEADS, IMAGE_LEAF, IMAGE_BLOCK };

/* One pointer of the map. */
struct image_item {
    const struct region_row *row;
    enum image_level level; /* What the pointer points to. */
    uint64_t block;         /* The first block that it covers. */
    const struct pointer *pointer;
    /* For a DATA pointer to a page of the map: that page, or NULL if it is damaged. */
    const struct map_page *page;
};

/* Calls fn for the pointer of each used row, and then for the pointers below it, in the order of
 * their addresses. A chunk without a leaf stands for 256 blocks with the chunk's pointer. Chunks
 * that were never written and the contents of damaged pages are left out. */
void image_walk(const struct machine *n, const struct root *r,
                void (*fn)(void *user, const struct image_item *item), void *user);

#endif
