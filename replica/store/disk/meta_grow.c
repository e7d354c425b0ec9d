/* SPDX-License-Identifier: Apache-2.0 */
/* See meta_grow.h. The logical pages keep their contents, and only their numbers change. Each page
 * goes to the first of its two places. */
#include "replica/store/disk/meta_grow.h"

#include <errno.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/util/crc32c.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "replica/store/disk/meta.h"

static int read_exactly(const struct meta_file *f, void *to, size_t len, uint64_t offset)
{
    ssize_t n = pread(f->fd, to, len, (off_t)offset);
    return n == (ssize_t)len ? 0 : n < 0 ? -errno : -EBADMSG;
}

static int write_exactly(const struct meta_file *f, const void *from, size_t len, uint64_t offset)
{
    ssize_t n = pwrite(f->fd, from, len, (off_t)offset);
    return n == (ssize_t)len ? 0 : n < 0 ? -errno : -ENOSPC;
}

/* Reads the page of entry i. `offset` is the first of its two places. */
static int read_page(const struct meta_file *f, const struct page_index *index, uint32_t i,
                     uint64_t offset, void *to)
{
    memset(to, 0, BLOCK_SIZE);
    if (!bit_get(index->present, i))
        return 0;

    int err = read_exactly(f, to, BLOCK_SIZE, offset + bit_get(index->place, i) * BLOCK_SIZE);
    if (err)
        return err;
    return crc32c(to, BLOCK_SIZE) == index->crc[i] ? 0 : -EBADMSG;
}

/* Writes the page of entry i and records it in the index. A page of zeroes stays absent. */
static int write_page(const struct meta_file *f, struct page_index *index, uint32_t i,
                      uint64_t offset, const void *from)
{
    if (bytes_are_zero(from, BLOCK_SIZE))
        return 0;
    bit_set(index->present, i);
    index->crc[i] = crc32c(from, BLOCK_SIZE);
    return write_exactly(f, from, BLOCK_SIZE, offset);
}

/* Returns a logical page's number in the new geometry. The bitmap and the region table grow, so the
 * pages behind each of them move. */
static uint32_t renumber(const struct meta_geometry *from, const struct meta_geometry *to,
                         uint32_t page)
{
    if (page >= meta_clients_page0(from))
        return page - meta_clients_page0(from) + meta_clients_page0(to);
    if (page >= meta_regions_page0(from))
        return page - meta_regions_page0(from) + meta_regions_page0(to);
    return page;
}

/* Copies all logical pages, writes new index pages for them, and replaces the checkpoint header's
 * index with that of the new file. */
static int copy_pages(const struct meta_file *from, const struct meta_file *to, struct root *header)
{
    struct index_page old, *index = must_calloc(meta_index_pages(&to->geometry), sizeof *index);
    uint8_t bytes[BLOCK_SIZE];
    int err = 0;

    for (uint32_t page = 0; !err && page < meta_pages(&from->geometry); page++) {
        uint32_t i = page / INDEX_ENTRIES, target = renumber(&from->geometry, &to->geometry, page);
        if (page % INDEX_ENTRIES == 0)
            err = read_page(from, &header->index, i, meta_index_offset(i, false), &old);
        if (!err)
            err = read_page(from, &old.index, page % INDEX_ENTRIES,
                            meta_page_offset(&from->geometry, page, false), bytes);
        if (!err)
            err = write_page(to, &index[target / INDEX_ENTRIES].index, target % INDEX_ENTRIES,
                             meta_page_offset(&to->geometry, target, false), bytes);
    }

    header->index = (struct page_index){0};
    for (uint32_t i = 0; !err && i < meta_index_pages(&to->geometry); i++)
        err = write_page(to, &header->index, i, meta_index_offset(i, false), &index[i]);

    free(index);
    return err;
}

/* Allocates the whole file, because a checkpoint must never need space from the file system. */
static int write_zeroes(const struct meta_file *f)
{
    void *zeroes = must_calloc(1, UNIT_BYTES);
    uint64_t size = meta_file_bytes(&f->geometry);
    int err = 0;
    for (uint64_t at = 0; !err && at < size; at += UNIT_BYTES)
        err = write_exactly(f, zeroes, min_u64(UNIT_BYTES, size - at), at);
    free(zeroes);
    return err;
}

int meta_grow(const struct meta_file *from, const struct meta_file *to)
{
    struct root headers[2];
    struct starts_page starts[STARTS_COPIES];
    assert(from->geometry.group_pages == to->geometry.group_pages &&
           from->geometry.bitmap_pages <= to->geometry.bitmap_pages &&
           from->geometry.region_pages <= to->geometry.region_pages);

    int err = read_exactly(from, headers, sizeof headers, 0);
    const struct root *current = err ? NULL : meta_pick_header(headers);
    if (!current)
        return err ? err : -EBADMSG;

    struct root header = *current;
    err = read_exactly(from, starts, sizeof starts, meta_starts_offset(&from->geometry));
    if (!err)
        err = write_zeroes(to);
    if (!err)
        err = copy_pages(from, to, &header);
    if (!err)
        err = write_exactly(to, starts, sizeof starts, meta_starts_offset(&to->geometry));
    if (err)
        return err;

    meta_seal_header(&header);
    err = write_exactly(to, &header, sizeof header, meta_header_offset(header.checkpoint));
    return !err && fsync(to->fd) < 0 ? -errno : err;
}
