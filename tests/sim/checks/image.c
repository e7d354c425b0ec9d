/* SPDX-License-Identifier: Apache-2.0 */
/* See image.h. */
#include "tests/sim/checks/image.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/util/bits.h"
#include "base/util/crc32c.h"
#include "tests/sim/checks/model.h"
#include "tests/sim/world/disk.h"

/* ---- meta ---- */

static uint32_t header_crc(const struct root *r)
{
    struct root copy = *r;
    copy.crc = 0;
    return crc32c(&copy, sizeof copy);
}

const struct root *image_header(const struct sim_disk *meta)
{
    const struct root *r[2] = {(const void *)sim_disk_page(meta, 0, true),
                               (const void *)sim_disk_page(meta, BLOCK_SIZE, true)};
    unsigned newer = r[1]->checkpoint > r[0]->checkpoint;
    for (unsigned i = 0; i < 2; i++)
        if (r[newer ^ i]->magic == CHECKPOINT_HEADER_MAGIC &&
            r[newer ^ i]->crc == header_crc(r[newer ^ i]))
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
static const void *next_stored(const struct sim_shard *shard, const struct root *r, uint32_t *page,
                               uint32_t end)
{
    const struct sim_disk *meta = sim_dir_find(shard->dir, "meta");
    while (*page < end) {
        uint32_t i = *page / INDEX_ENTRIES, first = i * INDEX_ENTRIES;
        const struct page_index *index =
            indexed_page(meta, &r->index, i, meta_index_offset(i, false));
        if (!index)
            return NULL;
        *page = first + bits_next(index->present, *page - first, INDEX_ENTRIES);
        if (*page < end && *page < first + INDEX_ENTRIES)
            return indexed_page(meta, index, *page - first,
                                meta_page_offset(&shard->cluster->geometry, *page, false));
    }
    *page = end;
    return NULL;
}

const void *image_meta_page(const struct sim_shard *shard, const struct root *r, uint32_t page)
{
    static const _Alignas(8) uint8_t absent[BLOCK_SIZE];
    uint32_t found = page;
    const void *bytes = next_stored(shard, r, &found, page + 1);
    return found == page ? bytes : absent;
}

const struct group_page *image_group(const struct sim_shard *shard, const struct root *r,
                                     uint64_t group)
{
    for (uint32_t page = 0, end = shard->cluster->geometry.group_pages; page < end; page++) {
        const struct group_page *g = next_stored(shard, r, &page, end);
        if (g && g->group == group && !(g->flags & GROUP_FLAG_DROPPED))
            return g;
    }
    return NULL;
}

bool image_is_whole(const struct sim_shard *shard, const struct root *r)
{
    for (uint32_t page = 0, end = meta_pages(&shard->cluster->geometry); page < end; page++)
        if (!next_stored(shard, r, &page, end) && page < end)
            return false;
    return true;
}

/* ---- extents ---- */

struct sim_disk *image_locate(const struct sim_shard *shard, uint64_t place, uint64_t *ret_off)
{
    uint64_t blocks = shard->cluster->sizes.extent_bytes / BLOCK_SIZE;
    char name[32];
    snprintf(name, sizeof name, "extents/%05u", (unsigned)(place / blocks));
    *ret_off = place % blocks * BLOCK_SIZE;
    return sim_dir_find(shard->dir, name);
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

const void *image_block(const struct sim_shard *shard, uint64_t place)
{
    uint64_t off;
    const struct sim_disk *d = image_locate(shard, place, &off);
    return d ? sim_disk_page(d, off, true) : NULL;
}

/* Returns the page that the pointer points to, or NULL if there is none or it is damaged. */
static const void *intact_page(const struct sim_shard *shard, const struct pointer *p)
{
    const void *page = pointer_has_page(p) ? image_block(shard, p->place) : NULL;
    return page && crc32c(page, BLOCK_SIZE) == p->crc ? page : NULL;
}

bool image_is_readable(const struct sim_shard *shard, const struct pointer *p)
{
    uint64_t off;
    const struct sim_disk *d = image_locate(shard, p->place, &off);
    return intact_page(shard, p) && !sim_media_spoiled(d, off, BLOCK_SIZE);
}

/* ---- tables ---- */

bool image_looks_like_table(const void *page)
{
    const struct pointer *next = ((const struct table_page *)page)->next;
    return next[0].state == next[1].state && next[0].state <= POINTER_DATA &&
           next[0].crc == next[1].crc && next[0].birth == 0 && next[1].birth == 0;
}

static const struct table_page *readable_copy(const struct sim_shard *shard,
                                              const struct pointer *copies)
{
    for (unsigned i = 0; i < TABLE_COPIES; i++)
        if (image_is_readable(shard, &copies[i]))
            return image_block(shard, copies[i].place);
    return NULL;
}

bool image_table(const struct sim_shard *shard, const struct group_page *g,
                 const struct group_table **ret)
{
    static _Alignas(8) uint8_t bytes[TABLE_PAGES_MAX][TABLE_PAGE_BYTES];
    const struct pointer *copies = g->table;
    *ret = copies->state == POINTER_DATA ? (const void *)bytes : NULL;
    for (unsigned i = 0; copies->state == POINTER_DATA; i++) {
        const struct table_page *page = readable_copy(shard, copies);
        if (!page)
            return false;
        assert(i < TABLE_PAGES_MAX);
        memcpy(bytes[i], page->bytes, TABLE_PAGE_BYTES);
        copies = page->next;
    }
    return true;
}

bool image_lacks_table(const struct sim_shard *shard)
{
    const struct root *r = image_header(sim_dir_find(shard->dir, "meta"));
    const struct group_table *table;
    for (uint32_t page = 0, end = shard->cluster->geometry.group_pages; r && page < end; page++) {
        const struct group_page *g = next_stored(shard, r, &page, end);
        if (g && !image_table(shard, g, &table))
            return true;
    }
    return false;
}

/* ---- the map ---- */

bool image_looks_like_map(const void *page)
{
    const struct pointer *p = page;
    bool any = false;
    for (unsigned i = 0; i < PAGE_POINTERS; i++, p++) {
        if (p->state > POINTER_HISTORY || p->birth > UINT32_MAX || p->place > UINT32_MAX ||
            (p->crc != 0 && !pointer_has_page(p)) || (p->place != 0 && p->state == POINTER_NEVER))
            return false;
        any |= p->state != POINTER_NEVER || p->birth != 0;
    }
    return any;
}

struct walk {
    const struct sim_shard *shard;
    void (*fn)(void *user, const struct image_item *item);
    void *user;
    bool is_coded; /* The group of the current row. */
};

/* Returns the item's page, or NULL. */
static const struct map_page *visit(const struct walk *w, struct image_item item)
{
    item.page = intact_page(w->shard, item.pointer);
    w->fn(w->user, &item);
    return item.page;
}

static void visit_table(const struct walk *w, const struct pointer *copies)
{
    while (copies && copies->state == POINTER_DATA) {
        const struct table_page *page = NULL;
        for (unsigned i = 0; i < TABLE_COPIES; i++) {
            const void *copy =
                visit(w, (struct image_item){.level = IMAGE_TABLE, .pointer = &copies[i]});
            page = copy ? copy : page;
        }
        copies = page ? page->next : NULL;
    }
}

/* `older` is the previous version's leaf, or NULL. Returns this version's leaf, or NULL. */
static const struct map_page *visit_version(const struct walk *w, struct image_item item,
                                            const struct map_page *older)
{
    const struct cluster_sizes *z = &w->shard->cluster->sizes;
    const struct map_page *leaf = visit(w, item);
    uint64_t end = (item.block % MODEL_TEMPORARY + CHUNK_BLOCKS) << w->is_coded;
    bool unused = end <= z->unused_bytes / BLOCK_SIZE;
    if (!leaf && (unused || pointer_has_page(item.pointer)))
        return NULL;
    item.level = IMAGE_BLOCK;
    for (unsigned i = 0; i < PAGE_POINTERS; i++, item.block++) {
        item.pointer = leaf ? &leaf->pointer[i] : item.pointer;
        item.older = older ? &older->pointer[i] : NULL;
        w->fn(w->user, &item);
    }
    return leaf;
}

/* `head` and `history` are NULL if their pages are damaged. */
static void visit_chunk(const struct walk *w, struct image_item item, const struct pointer *head,
                        const struct pointer *history)
{
    const struct pointer *packed = history;
    const struct map_page *older = NULL;
    unsigned n = history ? 1 : 0;
    if (history && history->state == POINTER_HISTORY) {
        item.level = IMAGE_HISTORY;
        item.pointer = history;
        const struct map_page *page = visit(w, item);
        packed = page ? page->pointer : NULL;
        n = page ? PAGE_POINTERS : 0;
    }
    item.level = IMAGE_LEAF;
    item.after = packed ? 0 : IMAGE_HEAD;
    for (unsigned i = 0; i < n && packed[i].birth != 0; i++) {
        struct version v = version_unpack(&packed[i]);
        item.pointer = &v.pointer;
        item.until = v.until;
        older = visit_version(w, item, older);
        item.after = v.until;
    }
    item.pointer = head;
    item.until = IMAGE_HEAD;
    if (head)
        visit_version(w, item, older);
}

static void visit_region(const struct walk *w, const struct region_row *row)
{
    static const struct map_page empty;
    struct image_item item = {.row = row, .block = (uint64_t)row->region * REGION_BLOCKS};
    const struct map_page *page[2];
    for (unsigned i = 0; i < 2; i++) {
        item.level = i == 0 ? IMAGE_HEADS : IMAGE_HISTORIES;
        item.pointer = i == 0 ? &row->heads : &row->histories;
        page[i] = visit(w, item);
        page[i] = item.pointer->state == POINTER_NEVER ? &empty : page[i];
    }
    for (unsigned i = 0; i < REGION_CHUNKS; i++, item.block += CHUNK_BLOCKS) {
        const struct pointer *head = page[0] ? &page[0]->pointer[i] : NULL,
                             *history = page[1] ? &page[1]->pointer[i] : NULL;
        if ((head && head->state != POINTER_NEVER) || (history && history->birth != 0))
            visit_chunk(w, item, head, history);
    }
}

void image_walk(const struct sim_shard *shard, const struct root *r,
                void (*fn)(void *user, const struct image_item *item), void *user)
{
    const struct meta_geometry *g = &shard->cluster->geometry;
    struct walk w = {shard, fn, user, false};
    for (uint32_t page = 0; page < g->group_pages; page++) {
        const struct group_page *group = next_stored(shard, r, &page, g->group_pages);
        visit_table(&w, group ? group->table : NULL);
    }
    for (uint32_t page = meta_regions_page0(g), end = page + g->region_pages; page < end; page++) {
        const struct regions_page *rows = next_stored(shard, r, &page, end);
        for (unsigned i = 0; rows && i < ROWS_PER_PAGE; i++) {
            const struct region_row *row = &rows->row[i];
            if (!bits_any(row->present, REGION_CHUNKS) && !bits_any(row->stale, REGION_CHUNKS))
                continue;
            const struct group_page *group = image_meta_page(shard, r, row->group_page);
            w.is_coded = group && membership_from_head(&group->committed).label.n_data_fragments;
            visit_region(&w, row);
        }
    }
}
