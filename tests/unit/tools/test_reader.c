/* SPDX-License-Identifier: Apache-2.0 */
/* Reads a backup at random places, as the plugin of qbd backup open does. The target is in memory.
 * The backup has three regions, of which the second one has no map, and the third one is short. */
#include <stdatomic.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "tests/lib/test.h"
#include "tools/nbdkit/scratch.h"

#define N_PACKS 8u
#define BLOCKS_OF_PACK 16u
#define USED_BLOCKS                                                               \
    (2 * N_PACKS * BLOCKS_OF_PACK) /* The start of a region that the packs cover. \
                                    */
#define USED_BYTES ((uint64_t)USED_BLOCKS * BLOCK_SIZE)
#define N_OBJECTS (2 * (N_PACKS + 1))
#define N_THREADS 4u
#define READ_MAX_BYTES (5 * BLOCK_SIZE)

static struct object {
    struct digest name;
    struct blob stored;
    atomic_uint n_fetches;
    bool is_flagged;
} object[N_OBJECTS]; /* The packs of a region, and then its map. */
static unsigned n_objects;

static struct region_ref regions[2];
static struct manifest manifest;
static struct repo repo;
static struct reader reader;
static struct why why;

/* ---- the target ---- */

static struct object *find_object(const char *key)
{
    for (struct object *o = object; o < object + n_objects; o++)
        if (strstr(key, HEX(o->name).s))
            return o;
    return NULL;
}

static int get_object(struct target *t, const char *key, size_t max_bytes, struct blob *ret,
                      struct why *unused)
{
    struct object *o = find_object(key);
    if (!o)
        return -ENOENT;

    o->n_fetches++;
    *ret = (struct blob){must_realloc(NULL, o->stored.len), o->stored.len};
    memcpy(ret->p, o->stored.p, ret->len);
    return 0;
}

static int put_flag(struct target *t, const char *key, const struct blob *data, enum put_mode mode,
                    struct why *unused)
{
    find_object(key)->is_flagged = true;
    return 0;
}

static int sync_nothing(struct target *t, const char *folder, struct why *unused)
{
    return 0;
}

/* ---- the backup ---- */

/* The blocks alternate between the packs, as after many incremental backups. Every second run of
 * N_PACKS blocks is a hole. */
static bool has_data(uint64_t offset)
{
    uint64_t block = offset % MAP_BYTES / BLOCK_SIZE;
    return offset / MAP_BYTES != 1 && block < USED_BLOCKS && block / N_PACKS % 2 == 0;
}

static uint8_t expected_byte(uint64_t offset)
{
    return has_data(offset) ? (uint8_t)(1 + offset % 251) : 0;
}

static struct digest store(struct blob content)
{
    struct object *o = &object[n_objects++];
    *o = (struct object){seal_name(&repo.keys, SEAL_OBJECT, &content),
                         .stored = seal_wrap(&repo.keys, &content)};
    free(content.p);
    return o->name;
}

static struct region_ref store_region(uint64_t region)
{
    struct region_map map = {0};
    for (uint32_t k = 0; k < N_PACKS; k++) {
        struct pack pack = {.n_blocks = BLOCKS_OF_PACK, .stored_bytes = 1};
        struct blob content = {.len = (size_t)BLOCKS_OF_PACK * BLOCK_SIZE};
        content.p = must_realloc(NULL, content.len);

        for (uint32_t i = 0; i < BLOCKS_OF_PACK; i++) {
            pack.place[i] = 2 * N_PACKS * i + k;
            uint64_t offset = region * MAP_BYTES + (uint64_t)pack.place[i] * BLOCK_SIZE;
            for (uint32_t b = 0; b < BLOCK_SIZE; b++)
                content.p[i * BLOCK_SIZE + b] = expected_byte(offset + b);
        }
        pack.name = store(content);
        region_map_add(&map, &pack);
    }

    struct region_ref ref = {region, store(region_map_encode(&map))};
    region_map_clear(&map);
    return ref;
}

static int set_up_with_cache(size_t cache_bytes)
{
    static const struct target_ops ops = {.get = get_object, .put = put_flag, .sync = sync_nothing};
    static struct target target = {.ops = &ops, .name = "memory"};

    repo = (struct repo){.target = &target};
    n_objects = 0;
    regions[0] = store_region(0);
    regions[1] = store_region(2);
    manifest = (struct manifest){
        .size_bytes = 2 * MAP_BYTES + USED_BYTES, .region = regions, .n_regions = 2};

    reader_init(&reader, &(struct lineage){.repo = &repo}, &manifest, cache_bytes);
    return 0;
}

static int set_up(void **state)
{
    return set_up_with_cache(READER_CACHE_BYTES);
}

/* It holds one map and about two packs. */
static int set_up_small_cache(void **state)
{
    return set_up_with_cache(400 << 10);
}

static int tear_down(void **state)
{
    reader_clear(&reader);
    ranges_clear(&manifest.lost);
    for (unsigned i = 0; i < n_objects; i++)
        free(object[i].stored.p);
    return 0;
}

EACH_TEST(WITH(set_up, tear_down));

/* ---- tests ---- */

static bool reads_right(uint64_t offset, uint64_t length)
{
    uint8_t buffer[READ_MAX_BYTES];
    struct why reason;
    memset(buffer, 0xff, sizeof buffer);
    if (reader_read(&reader, buffer, offset, length, &reason) < 0)
        return false;

    for (uint64_t i = 0; i < length; i++)
        if (buffer[i] != expected_byte(offset + i))
            return false;
    return true;
}

static bool read_fails(uint64_t offset, uint64_t length)
{
    uint8_t buffer[READ_MAX_BYTES];
    return reader_read(&reader, buffer, offset, length, &why) < 0;
}

struct client {
    pthread_t thread;
    unsigned seed, n_wrong;
};

static void *read_at_random(void *user)
{
    /* The reads also cross the borders of the regions. */
    static const uint64_t starts[] = {0, MAP_BYTES - USED_BYTES / 2, 2 * MAP_BYTES - BLOCK_SIZE};
    struct client *c = user;

    for (unsigned i = 0; i < 200; i++) {
        uint64_t offset = starts[i % ARRAY_LEN(starts)] + (uint64_t)rand_r(&c->seed) % USED_BYTES;
        uint64_t length = 1 + (uint64_t)rand_r(&c->seed) % READ_MAX_BYTES;
        c->n_wrong += !reads_right(offset, min_u64(length, manifest.size_bytes - offset));
    }
    return NULL;
}

static unsigned count_wrong_reads_of_threads(void)
{
    struct client client[N_THREADS];
    for (unsigned i = 0; i < N_THREADS; i++) {
        client[i] = (struct client){.seed = i};
        assert_int_equal(pthread_create(&client[i].thread, NULL, read_at_random, &client[i]), 0);
    }

    unsigned n_wrong = 0;
    for (unsigned i = 0; i < N_THREADS; i++) {
        pthread_join(client[i].thread, NULL);
        n_wrong += client[i].n_wrong;
    }
    return n_wrong;
}

TEST(threads_fetch_each_object_once)
{
    assert_int_equal(count_wrong_reads_of_threads(), 0);
    assert_true(reads_right(2 * MAP_BYTES - 100, 200));

    for (unsigned i = 0; i < n_objects; i++)
        assert_int_equal(object[i].n_fetches, 1);
}

TEST(a_small_cache_keeps_its_limit, WITH(set_up_small_cache, tear_down))
{
    assert_int_equal(count_wrong_reads_of_threads(), 0);
    assert_true(object[0].n_fetches > 1);
    assert_true(reader.cache.bytes <= reader.cache.max_bytes);
}

TEST(the_extents_show_exactly_the_holes)
{
    for (uint64_t offset = 100; offset < manifest.size_bytes;) {
        struct reader_extent extent = reader_extent(&reader, offset, UINT32_MAX);
        for (uint64_t i = 0; i < extent.length; i += BLOCK_SIZE)
            assert_int_equal(extent.is_hole, !has_data(offset + i));

        offset += extent.length;
        assert_true(offset % BLOCK_SIZE == 0 && offset <= manifest.size_bytes);
    }
}

TEST(a_damaged_pack_fails_until_it_is_repaired)
{
    object[1].stored.p[0] ^= 1;
    assert_true(read_fails(BLOCK_SIZE - 1, 2) && strstr(why.text, "is damaged"));
    assert_true(object[1].is_flagged && !object[0].is_flagged);
    assert_true(reads_right(0, BLOCK_SIZE) && reads_right((uint64_t)2 * BLOCK_SIZE, BLOCK_SIZE));

    object[1].stored.p[0] ^= 1;
    assert_true(reads_right(BLOCK_SIZE - 1, 2));
}

TEST(the_region_of_a_damaged_map_has_no_holes)
{
    object[N_PACKS].stored.p[0] ^= 1;
    assert_true(read_fails(USED_BYTES, 1));

    struct reader_extent extent = reader_extent(&reader, 0, UINT32_MAX);
    assert_true(!extent.is_hole && extent.length == MAP_BYTES);
    assert_true(reads_right(2 * MAP_BYTES, BLOCK_SIZE));
}

TEST(lost_ranges_fail_and_are_no_holes)
{
    static const uint64_t lost[] = {(uint64_t)(N_PACKS + 1) * BLOCK_SIZE, MAP_BYTES + BLOCK_SIZE};
    for (size_t i = 0; i < ARRAY_LEN(lost); i++)
        ranges_add(&manifest.lost, lost[i], BLOCK_SIZE);

    for (size_t i = 0; i < ARRAY_LEN(lost); i++) {
        assert_true(reads_right(lost[i] - 1, 1) && reads_right(lost[i] + BLOCK_SIZE, 1));
        assert_true(read_fails(lost[i] - 1, 2) && read_fails(lost[i] + BLOCK_SIZE - 1, 2));

        struct reader_extent before = reader_extent(&reader, lost[i] - BLOCK_SIZE, UINT32_MAX);
        struct reader_extent at = reader_extent(&reader, lost[i], UINT32_MAX);
        assert_true(before.is_hole && before.length == BLOCK_SIZE);
        assert_true(!at.is_hole && at.length == BLOCK_SIZE);
    }
}

/* ---- writes ---- */

/* These bytes end the region without a map, and begin the last one. */
#define WINDOW_START (2 * MAP_BYTES - USED_BYTES / 4)
#define WINDOW_BYTES (USED_BYTES / 2)

static void expect_window(struct scratch *s, const uint8_t *expected)
{
    static uint8_t actual[WINDOW_BYTES];
    assert_int_equal(scratch_read(s, actual, WINDOW_START, WINDOW_BYTES, &why), 0);
    assert_true(memcmp(actual, expected, WINDOW_BYTES) == 0);

    for (uint64_t at = 0; at < WINDOW_BYTES;) {
        struct reader_extent extent = scratch_extent(s, WINDOW_START + at, WINDOW_BYTES - at);
        assert_true(!extent.is_hole || bytes_are_zero(expected + at, extent.length));
        at += extent.length;
    }
}

TEST(writes_and_zeroes_cover_the_backup)
{
    static uint8_t expected[WINDOW_BYTES];
    for (uint64_t i = 0; i < WINDOW_BYTES; i++)
        expected[i] = expected_byte(WINDOW_START + i);

    struct scratch s;
    assert_int_equal(scratch_init(&s, &reader, P_tmpdir, &why), 0);
    for (unsigned i = 0, seed = 1; i < 300; i++) {
        uint64_t at = (uint64_t)rand_r(&seed) % WINDOW_BYTES;
        uint64_t length = min_u64(1 + (uint64_t)rand_r(&seed) % READ_MAX_BYTES, WINDOW_BYTES - at);
        uint8_t value = i % 3 ? (uint8_t)(i | 1) : 0;

        memset(expected + at, value, length);
        assert_int_equal(
            scratch_write(&s, value ? expected + at : NULL, WINDOW_START + at, length, &why), 0);
        expect_window(&s, expected);
    }
    scratch_clear(&s);
}

TEST(a_zeroed_region_is_a_hole_around_later_writes)
{
    struct scratch s;
    uint8_t bytes[2];
    assert_int_equal(scratch_init(&s, &reader, P_tmpdir, &why), 0);
    assert_int_equal(scratch_write(&s, NULL, 0, MAP_BYTES, &why), 0);
    assert_int_equal(scratch_write(&s, "x", BLOCK_SIZE, 1, &why), 0);

    assert_int_equal(scratch_read(&s, bytes, BLOCK_SIZE, 2, &why), 0);
    assert_memory_equal(bytes, "x", 2);
    assert_false(scratch_extent(&s, BLOCK_SIZE, UINT32_MAX).is_hole);

    struct reader_extent rest = scratch_extent(&s, (uint64_t)2 * BLOCK_SIZE, UINT32_MAX);
    assert_true(rest.is_hole && rest.length == MAP_BYTES - (uint64_t)2 * BLOCK_SIZE);
    assert_int_equal(object[N_PACKS].n_fetches, 0);
    scratch_clear(&s);
}

TEST(a_write_to_a_part_of_a_damaged_block_fails)
{
    struct scratch s;
    assert_int_equal(scratch_init(&s, &reader, P_tmpdir, &why), 0);
    object[0].stored.p[0] ^= 1;

    assert_int_equal(scratch_write(&s, "x", 1, 1, &why), -EIO);
    assert_int_equal(scratch_read(&s, &(uint8_t){0}, 0, 1, &why), -EIO);
    scratch_clear(&s);
}

TEST(a_question_about_one_extent_fetches_only_its_map)
{
    struct scratch s;
    assert_int_equal(scratch_init(&s, &reader, P_tmpdir, &why), 0);
    assert_int_equal(scratch_extent(&s, 0, UINT32_MAX).length, N_PACKS * BLOCK_SIZE);

    for (unsigned i = 0; i < n_objects; i++)
        assert_int_equal(object[i].n_fetches, i == N_PACKS);
    scratch_clear(&s);
}
