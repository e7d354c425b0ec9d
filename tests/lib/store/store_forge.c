/* SPDX-License-Identifier: Apache-2.0 */
/* Changes pages on a stopped store's disks and corrects the checksums above them, as a bug in the
 * store would. See store_harness.h. */
#include "tests/lib/store/store_harness.h"

static void set_page(struct page_index *index, uint32_t k, const void *bytes)
{
    index->crc[k] = crc32c(bytes, BLOCK_SIZE);
    bit_set(index->present, k);
}

void t_forge_meta_page(struct store_test *t, uint32_t page, const void *bytes)
{
    struct root headers[2];
    struct index_page p = {0};
    uint32_t i = page / INDEX_ENTRIES, k = page % INDEX_ENTRIES;
    sim_disk_peek(t->meta, 0, headers, sizeof headers);
    struct root *header = &headers[headers[1].checkpoint > headers[0].checkpoint];
    uint64_t index_off = meta_index_offset(i, bit_get(header->index.place, i));
    if (bit_get(header->index.present, i))
        sim_disk_peek(t->meta, index_off, &p, sizeof p);
    set_page(&p.index, k, bytes);
    set_page(&header->index, i, &p);
    meta_seal_header(header);
    sim_disk_poke(t->meta, meta_page_offset(&t->geometry, page, bit_get(p.index.place, k)), bytes,
                  BLOCK_SIZE);
    sim_disk_poke(t->meta, index_off, &p, sizeof p);
    sim_disk_poke(t->meta, 0, headers, sizeof headers);
}

static void read_first_rows(struct store_test *t, struct regions_page *ret)
{
    sim_disk_peek(t->meta, t_find_meta_page(t, meta_regions_page0(&t->geometry)), ret, sizeof *ret);
}

static void replace(struct store_test *t, struct pointer *parent, const struct map_page *page)
{
    uint64_t off;
    struct sim_disk *d = t_find_place(t, parent->place, &off);
    sim_disk_poke(d, off, page, sizeof *page);
    parent->crc = crc32c(page, sizeof *page);
}

void t_forge_heads(struct store_test *t, const struct map_page *heads)
{
    struct regions_page p;
    read_first_rows(t, &p);
    replace(t, &p.row[0].heads, heads);
    t_forge_meta_page(t, meta_regions_page0(&t->geometry), &p);
}

void t_forge_leaf(struct store_test *t, uint64_t block, const struct map_page *leaf)
{
    struct regions_page p;
    struct map_page heads;
    uint64_t off;
    read_first_rows(t, &p);
    struct sim_disk *d = t_find_place(t, p.row[0].heads.place, &off);
    sim_disk_peek(d, off, &heads, sizeof heads);
    replace(t, &heads.pointer[block / CHUNK_BLOCKS % REGION_CHUNKS], leaf);
    t_forge_heads(t, &heads);
}
