/* SPDX-License-Identifier: Apache-2.0 */
/* See image.h. */
#include "tests/sim/checks/image.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/util/bits.h"
#include "base/util/crc32c.h"

/* ---- meta ---- */

static uint32_t root_crc(const struct root *r)
{
    struct root copy = *r;
    copy.crc = 0;
    return crc32c(&copy, sizeof copy);
}

const struct root *image_root(const struct sim_disk *meta)
{
    const struct root *r[2] = {(const void *)sim_disk_page(meta, 0, true),
                               (const void *)sim_disk_page(meta, BLOCK_SIZE, true)};
    unsigned newer = r[1]->checkpoint > r[0]->checkpoint;
    for (unsigned i = 0; i < 2; i++)
        if (r[newer ^ i]->magic == ROOT_MAGIC && r[newer ^ i]->crc == root_crc(r[newer ^ i]))
            return r[newer ^ i];
    return NULL;
}

/* `offset` is the first of the page's two places. */
static const void *indexed_page(const struct sim_disk *meta, const struct page_index *index,
                                uint32_t i, uint64_t offset)
{
    static const _Alignas(8) uint8_t absent[BLOCK_SIZE];
    if (!bit_get(index->present, i))
        return absent;
    const uint8_t *page = sim_disk_page(meta, offset + bit_get(index->place, i) * BLOCK_SIZE, true);
    return crc32c(page, BLOCK_SIZE) == index->crc[i] ? page : NULL;
}

/* Returns the first page in [*page, end) that is not absent, and stores its number in *page. If
 * there is none, *page becomes `end`. Returns NULL then, and for a damaged page. */
static const void *next_stored(const struct machine *n, const struct root *r, uint32_t *page,
                               uint32_t end)
{
    const struct sim_disk *meta = sim_dir_find(n->dir, "meta");
    while (*page < end) {
        uint32_t i = *page / INDEX_ENTRIES, first = i * INDEX_ENTRIES;
        const struct page_index *index =
            indexed_page(meta, &r->index, i, meta_index_offset(i, false));
        if (!index)
            return NULL;
        *page = first + bits_next(index->present, *page - first, INDEX_ENTRIES);
        if (*page < end && *page < first + INDEX_ENTRIES)
            return indexed_page(meta, index, *page - first,
                                meta_page_offset(&n->cluster->geometry, *page, false));
    }
    *page = end;
    return NULL;
}

const void *image_meta_page(const struct machine *n, const struct root *r, uint32_t page)
{
    static const _Alignas(8) uint8_t absent[BLOCK_SIZE];
    uint32_t found = page;
    const void *bytes = next_stored(n, r, &found, page + 1);
    return found == page ? bytes : absent;
}

const struct group_page *image_group(const struct machine *n, const struct root *r, uint64_t group)
{
    for (uint32_t page = 0, end = n->cluster->geometry.group_pages; page < end; page++) {
        const struct group_page *g = next_stored(n, r, &page, end);
        if (g && g->group == group && !(g->flags & GROUP_FLAG_DROPPED))
            return g;
    }
    return NULL;
}

bool image_is_whole(const struct machine *n, const struct root *r)
{
    for (uint32_t page = 0, end = meta_pages(&n->cluster->geometry); page < end; page++)
        if (!next_stored(n, r, &page, end) && page < end)
            return false;
    return true;
}

/* ---- extents ---- */

struct sim_disk *image_locate(const struct machine *n, uint64_t place, uint64_t *ret_off)
{
    uint64_t blocks = n->cluster->sizes.extent_bytes / BLOCK_SIZE;
    char name[32];
    snprintf(name, sizeof name, "extents/%05u", (unsigned)(place / blocks));
    *ret_off = place % blocks * BLOCK_SIZE;
    return sim_dir_find(n->dir, name);
}

bool image_is_extent(const struct sim_disk *d)
{
    return strncmp(sim_disk_name(d), "extents/", 8) == 0;
}

uint64_t image_place(const struct sim_disk *extent, uint64_t off)
{
    return (strtoul(sim_disk_name(extent) + 8, NULL, 10) * sim_disk_size(extent) + off) /
           BLOCK_SIZE;
}

const void *image_block(const struct machine *n, uint64_t place)
{
    uint64_t off;
    const struct sim_disk *d = image_locate(n, place, &off);
    return d ? sim_disk_page(d, off, true) : NULL;
}

/* ---- the map ---- */

bool image_looks_like_map(const void *page)
{
    const struct pointer *p = page;
    bool any = false;
    for (unsigned i = 0; i < PAGE_POINTERS; i++, p++) {
        if (p->state > POINTER_UNKNOWN || p->birth > UINT32_MAX ||
            (p->place != 0 && !pointer_has_place(p)) || (p->crc != 0 && p->state != POINTER_DATA) ||
            (p->birth != 0 && p->state == POINTER_NEVER))
            return false;
        any |= p->state != POINTER_NEVER;
    }
    return any;
}

struct walk {
    const struct machine *node;
    void (*fn)(void *user, const struct image_item *item);
    void *user;
};

static void visit(const struct walk *w, struct image_item item)
{
    bool has_page = item.level != IMAGE_BLOCK && item.pointer->state == POINTER_DATA;
    const struct map_page *page = has_page ? image_block(w->node, item.pointer->place) : NULL;
    item.page = page && crc32c(page, BLOCK_SIZE) == item.pointer->crc ? page : NULL;
    w->fn(w->user, &item);
    if (item.level == IMAGE_BLOCK || ((has_page || item.level == IMAGE_HEADS) && !item.page))
        return;
    for (unsigned i = 0; i < PAGE_POINTERS; i++) {
        struct image_item below = {.row = item.row,
                                   .level = item.level == IMAGE_HEADS ? IMAGE_LEAF : IMAGE_BLOCK,
                                   .block = item.block +
                                            i * (item.level == IMAGE_HEADS ? CHUNK_BLOCKS : 1),
                                   .pointer = item.page ? &item.page->pointer[i] : item.pointer};
        if (below.level == IMAGE_BLOCK || below.pointer->state != POINTER_NEVER)
            visit(w, below);
    }
}

void image_walk(const struct machine *n, const struct root *r,
                void (*fn)(void *user, const struct image_item *item), void *user)
{
    const struct meta_geometry *g = &n->cluster->geometry;
    const struct walk w = {n, fn, user};
    for (uint32_t page = meta_regions_page0(g), end = page + g->region_pages; page < end; page++) {
        const struct regions_page *rows = next_stored(n, r, &page, end);
        for (unsigned i = 0; rows && i < ROWS_PER_PAGE; i++) {
            const struct region_row *row = &rows->row[i];
            if (bits_any(row->present, REGION_CHUNKS) || bits_any(row->stale, REGION_CHUNKS))
                visit(&w, (struct image_item){.row = row,
                                              .level = IMAGE_HEADS,
                                              .block = (uint64_t)row->region * REGION_BLOCKS,
                                              .pointer = &row->heads});
        }
    }
}
