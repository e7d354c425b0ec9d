/* SPDX-License-Identifier: Apache-2.0 */
/* See reader.h. */
#include "tools/nbdkit/reader.h"

#include <inttypes.h>
#include <stdlib.h>

#include "base/util/must.h"

#define NO_PACK UINT16_MAX
static_assert(MAP_PACKS_MAX < NO_PACK && PACK_BLOCKS <= UINT16_MAX, "a location has 16-bit fields");

/* A stored map leads from the packs to the blocks of a region. A read needs the reverse. */
struct region_index {
    struct location {
        uint16_t pack;  /* A position in pack[], or NO_PACK for a block of zeroes. */
        uint16_t block; /* Within that pack. */
    } location[MAP_BLOCKS];
    struct cache_key pack[];
};

/* ---- fetching objects ---- */

static struct blob index_map(const struct region_map *map)
{
    size_t bytes = sizeof(struct region_index) + map->n_packs * sizeof(struct cache_key);
    struct region_index *index = must_realloc(NULL, bytes);
    for (uint32_t i = 0; i < MAP_BLOCKS; i++)
        index->location[i] = (struct location){.pack = NO_PACK};

    for (uint32_t k = 0; k < map->n_packs; k++) {
        const struct pack *pack = &map->pack[k];
        index->pack[k] = (struct cache_key){.name = pack->name, .n_blocks = pack->n_blocks};
        for (uint32_t i = 0; i < pack->n_blocks; i++)
            if (pack->place[i] != PLACE_NONE)
                index->location[pack->place[i]] = (struct location){(uint16_t)k, (uint16_t)i};
    }
    return (struct blob){(uint8_t *)index, bytes};
}

static int fetch_index(struct reader *r, const struct cache_key *key, struct blob *ret,
                       struct why *why)
{
    struct region_map map;
    int err = repo_get_map(&r->lineage, &key->name, key->n_blocks, &map, why);
    if (err)
        return err;

    *ret = index_map(&map);
    region_map_clear(&map);
    return 0;
}

static int fetch_object(void *user, const struct cache_key *key, struct blob *ret, struct why *why)
{
    struct reader *r = user;
    int err = key->is_map ? fetch_index(r, key, ret, why)
                          : repo_get_pack(&r->lineage, &key->name, key->n_blocks, ret, why);

    /* The flag makes the next backup store this data again. If the whole target has disappeared, as
     * an unmounted share does, then the object is not at fault. */
    struct why ignored;
    if (repo_is_damage(err) && repo_check_present(r->lineage.repo, why) == 0)
        repo_flag_object(&r->lineage, &key->name, true, &ignored);
    return err;
}

static struct cache_entry *get_index(struct reader *r, uint64_t region, const struct digest *map,
                                     struct why *why)
{
    struct cache_key key = {*map, manifest_region_blocks(r->manifest, region), .is_map = true};
    return cache_get(&r->cache, &key, why);
}

void reader_init(struct reader *r, const struct lineage *lineage, const struct manifest *manifest,
                 size_t cache_bytes)
{
    r->lineage = *lineage;
    r->manifest = manifest;
    cache_init(&r->cache, cache_bytes, fetch_object, r);
}

void reader_clear(struct reader *r)
{
    cache_clear(&r->cache);
}

/* ---- reading ---- */

static uint64_t bytes_to_boundary(uint64_t offset, uint64_t unit_bytes)
{
    return unit_bytes - offset % unit_bytes;
}

static struct location locate(const struct region_index *index, uint64_t offset)
{
    return index->location[offset % MAP_BYTES / BLOCK_SIZE];
}

/* The bytes lie within one block. */
static int read_in_block(struct reader *r, const struct region_index *index, uint8_t *buffer,
                         uint64_t offset, uint64_t length, struct why *why)
{
    struct location location = locate(index, offset);
    if (location.pack == NO_PACK) {
        memset(buffer, 0, length);
        return 0;
    }

    struct cache_entry *pack = cache_get(&r->cache, &index->pack[location.pack], why);
    if (!pack)
        return -1;

    const uint8_t *data = cache_content(pack);
    memcpy(buffer, data + (size_t)location.block * BLOCK_SIZE + offset % BLOCK_SIZE, length);
    cache_release(&r->cache, pack);
    return 0;
}

/* The bytes lie within one region. */
static int read_in_region(struct reader *r, uint8_t *buffer, uint64_t offset, uint64_t length,
                          struct why *why)
{
    const struct digest *map = manifest_find(r->manifest, offset / MAP_BYTES);
    if (!map) {
        memset(buffer, 0, length);
        return 0;
    }

    struct cache_entry *index = get_index(r, offset / MAP_BYTES, map, why);
    if (!index)
        return -1;

    int err = 0;
    for (uint64_t done = 0, n; !err && done < length; done += n) {
        n = min_u64(length - done, bytes_to_boundary(offset + done, BLOCK_SIZE));
        err = read_in_block(r, cache_content(index), buffer + done, offset + done, n, why);
    }
    cache_release(&r->cache, index);
    return err;
}

int reader_read(struct reader *r, void *buffer, uint64_t offset, uint64_t length, struct why *why)
{
    assert(offset <= r->manifest->size_bytes && length <= r->manifest->size_bytes - offset);

    /* No map names a lost block, so it would otherwise read as zeroes. */
    const struct byte_range *lost = ranges_find_next(&r->manifest->lost, offset);
    if (lost && lost->offset < offset + length)
        return why_set(why,
                       "the backup was made with --salvage, and lacks the %" PRIu64
                       " bytes at offset %" PRIu64,
                       lost->length, lost->offset);

    for (uint64_t done = 0, n; done < length; done += n) {
        n = min_u64(length - done, bytes_to_boundary(offset + done, MAP_BYTES));
        if (read_in_region(r, (uint8_t *)buffer + done, offset + done, n, why) < 0)
            return -1;
    }
    return 0;
}

/* ---- finding holes ---- */

/* Returns the run of holes, or of data, that begins at `offset`. */
static struct reader_extent extent_in_index(const struct region_index *index, uint64_t offset,
                                            uint64_t max_length)
{
    bool is_hole = locate(index, offset).pack == NO_PACK;
    uint64_t length = bytes_to_boundary(offset, BLOCK_SIZE);

    while (length < max_length && (locate(index, offset + length).pack == NO_PACK) == is_hole)
        length += BLOCK_SIZE;
    return (struct reader_extent){min_u64(length, max_length), is_hole};
}

struct reader_extent reader_extent(struct reader *r, uint64_t offset, uint64_t max_length)
{
    assert(offset < r->manifest->size_bytes && max_length > 0);
    max_length = min_u64(max_length, r->manifest->size_bytes - offset);
    max_length = min_u64(max_length, bytes_to_boundary(offset, MAP_BYTES));

    /* A program that copies the backup skips the holes. Lost data therefore counts as data, so that
     * the program reads it and gets the error. */
    const struct byte_range *lost = ranges_find_next(&r->manifest->lost, offset);
    if (lost && lost->offset <= offset)
        return (struct reader_extent){min_u64(max_length, lost->offset + lost->length - offset),
                                      .is_hole = false};
    if (lost)
        max_length = min_u64(max_length, lost->offset - offset);

    const struct digest *map = manifest_find(r->manifest, offset / MAP_BYTES);
    if (!map)
        return (struct reader_extent){max_length, .is_hole = true};

    /* For the same reason, the whole region counts as data if its map cannot be read. */
    struct why ignored;
    struct cache_entry *index = get_index(r, offset / MAP_BYTES, map, &ignored);
    if (!index)
        return (struct reader_extent){max_length, .is_hole = false};

    struct reader_extent extent = extent_in_index(cache_content(index), offset, max_length);
    cache_release(&r->cache, index);
    return extent;
}
