/* SPDX-License-Identifier: Apache-2.0 */
/* The map: the region table, compared with an array, and holds on pages that the test has put on
 * the disk. */
#include "tests/lib/store/module_rig.h"

#include "replica/store/map/map.h"

#define GROUPS 3u
#define TABLE_PAGES 2u
#define LAST_REGION (GROUP_BLOCKS_MAX / REGION_BLOCKS - 1)

static struct rig rig;
static struct map map;
static bool dirty[TABLE_PAGES];
static unsigned n_held;

static void on_dirty(void *user, uint32_t page)
{
    dirty[page] = true;
}

static void on_stop(struct rig *r)
{
    map_free(&map);
}

static void new_map(void)
{
    map_init(&map, &rig.env, &rig.extents, &rig.prober, &rig.sb.meta,
             &(struct map_callbacks){.on_dirty = on_dirty});
}

static int begin(void **state)
{
    rig_init(&rig, &(struct rig_config){1, 4, 4, GROUPS, TABLE_PAGES});
    rig_provision(&rig);
    rig.on_stop = on_stop;
    new_map();
    n_held = 0;
    return 0;
}

static int end(void **state)
{
    rig_free(&rig);
    return 0;
}

/* ---- the region table ---- */

#define NUMBERS 40u
enum region_model { MISSING, EMPTY, STALE };

/* The first numbers are dense, and the others are the highest that exist. */
static uint64_t number_of(unsigned i)
{
    return i < NUMBERS / 2 ? i : LAST_REGION - 3 * (NUMBERS - 1 - i);
}

static void compare_table(uint8_t model[GROUPS][NUMBERS])
{
    uint32_t rows = 0;
    for (uint32_t g = 0; g < GROUPS; g++) {
        uint32_t n = 0, n_stale = 0;
        for (unsigned i = 0; i < NUMBERS; i++) {
            const struct region *r = map_find_region(&map, g, number_of(i));
            assert_int_equal(map_lower_bound(&map.group[g], number_of(i)), n);
            assert_int_equal(!r ? MISSING : map_region_is_empty(r) ? EMPTY : STALE, model[g][i]);
            assert_true(!r || (map.table[r->index] == r && r->row.group_page == g &&
                               r->row.region == number_of(i)));
            n += r != NULL;
            n_stale += model[g][i] == STALE;
        }
        assert_int_equal(map.group[g].stale_chunks, n_stale);
        rows += n;
    }
    assert_int_equal(map_free_rows(&map), TABLE_PAGES * ROWS_PER_PAGE - rows);
}

/* Only the pages that were reported as dirty are stored. Empty regions do not survive. */
static void store_and_reload(uint8_t model[GROUPS][NUMBERS], struct regions_page *stored)
{
    for (uint32_t page = 0; page < TABLE_PAGES; page++)
        if (dirty[page])
            map_fill_page(&map, page, memset(&stored[page], 0, BLOCK_SIZE));
    memset(dirty, 0, sizeof dirty);
    map_free(&map);
    new_map();
    for (uint32_t page = 0; page < TABLE_PAGES; page++)
        assert_null(map_load_page(&map, page, &stored[page]));
    assert_null(map_loaded(&map));
    for (uint32_t g = 0; g < GROUPS; g++)
        for (unsigned i = 0; i < NUMBERS; i++)
            model[g][i] = model[g][i] == STALE ? STALE : MISSING;
}

TEST(the_table_behaves_like_an_array)
{
    static struct regions_page stored[TABLE_PAGES];
    uint8_t model[GROUPS][NUMBERS] = {0};
    unsigned refused = 0;
    for (unsigned step = 0; step < 3000; step++) {
        uint32_t g = (uint32_t)rig_random(&rig, GROUPS), i = (uint32_t)rig_random(&rig, NUMBERS);
        bool full = map_free_rows(&map) == 0;
        struct region *r = map_make_region(&map, g, number_of(i));
        assert_int_equal(!r, full && model[g][i] == MISSING);
        refused += !r;
        if (r) {
            model[g][i] = (uint8_t)rig_random(&rig, 3);
            map_set_stale(&map, r, 6 * i, model[g][i] == STALE);
        }
        if (r && model[g][i] == MISSING)
            map_remove_region(&map, r);
        if (rig_random(&rig, 200) == 0)
            store_and_reload(model, stored);
        compare_table(model);
    }
    assert_true(refused > 10);
}

TEST(used_blocks_never_become_negative)
{
    struct region *a = map_make_region(&map, 0, 0), *b = map_make_region(&map, 0, 1);
    map_add_used(&map, a, 10);
    map_add_used(&map, b, 7);
    map_add_used(&map, a, -11);
    assert_int_equal(a->row.used_blocks, 0);
    assert_int_equal(map.group[0].used_blocks, 7);
    map_remove_region(&map, b);
    assert_int_equal(map.group[0].used_blocks, 0);
}

TEST(invalid_rows_are_refused)
{
    const struct pointer mapped = rig_put_block(&rig, &(struct map_page){0}, 1);
    const struct region_row invalid[] = {
        {.group_page = GROUPS, .stale = {1}},
        {.region = LAST_REGION + 1, .stale = {1}},
        {.present = {1}},
        {.stale = {1}, .heads = mapped},
        {.present = {1}, .heads = {.state = POINTER_DATA, .place = mapped.place + 1}},
    };
    for (unsigned i = 0; i < ARRAY_LEN(invalid); i++)
        assert_non_null(map_load_page(&map, 0, &(struct regions_page){.row[5] = invalid[i]}));
    const struct region_row row = {.region = 4, .present = {1}, .heads = mapped};
    assert_null(map_load_page(&map, 0, &(struct regions_page){{row, {.stale = {1}}, row}}));
    assert_string_equal(map_loaded(&map), "lists a region twice");
}

/* ---- holds ---- */

/* Group 1 has the regions 0 and 1. Of every four chunks, the first is absent, the second is a hole,
 * and the others have leaves. Each birth is the chunk's number. */
static struct pointer head_at[2 * REGION_CHUNKS];

static void put_regions(void)
{
    for (uint32_t number = 0; number < 2; number++) {
        struct region *r = map_make_region(&map, 1, number);
        for (uint32_t i = 0, chunk = number * REGION_CHUNKS; i < REGION_CHUNKS; i++, chunk++) {
            struct map_page leaf = {.pointer[9] = {.state = POINTER_HOLE, .birth = chunk}};
            head_at[chunk] =
                i % 4 >= 2 ? rig_put_block(&rig, &leaf, chunk) : leaf.pointer[8 + i % 4];
            bit_assign(r->row.present, i, i % 4 > 0);
        }
        r->row.heads = rig_put_block(&rig, head_at + number * REGION_CHUNKS, 1000);
    }
}

static const struct region *region_of(uint64_t chunk)
{
    return map_find_region(&map, 1, chunk / REGION_CHUNKS);
}

static void check_held(struct map_hold *h)
{
    for (uint64_t chunk = h->chunk; chunk < h->chunk + h->n_chunks; chunk++) {
        struct pointer head = map_head(&map, region_of(chunk), chunk % REGION_CHUNKS);
        assert(pointer_equal(&head, &head_at[chunk < ARRAY_LEN(head_at) ? chunk : 0]));
        if (!h->heads_only && head.state == POINTER_DATA)
            assert(map_leaf(&map, &head)->page->pointer[9].birth == chunk);
        if (h->with_heads && region_of(chunk))
            assert(map_heads(&map, region_of(chunk)));
    }
    n_held++;
}

/* The cache keeps nothing, so every page that a hold forgets to pin is missed. */
TEST(concurrent_holds_have_their_pages_and_leave_none_pinned)
{
    struct map_hold hold[6] = {0};
    put_regions();
    map.cache.n_max = 0;
    for (unsigned step = 0; step < 1500; step++) {
        struct map_hold *h = &hold[rig_random(&rig, ARRAY_LEN(hold))];
        map_release(h);
        *h = (struct map_hold){
            .fn = check_held,
            .group_page = 1,
            .chunk = rig_random(&rig, 2) ? 240 + rig_random(&rig, 24) : rig_random(&rig, 600),
            .n_chunks = 1 + (uint32_t)rig_random(&rig, step % 8 ? 4 : REGION_CHUNKS),
            .heads_only = rig_random(&rig, 4) == 0,
            .with_heads = rig_random(&rig, 4) == 0,
            .once = rig_random(&rig, 4) == 0};
        if (map_hold(&map, h))
            check_held(h);
        sim_run_for(rig.world, rig_random(&rig, 200000));
    }
    assert_in_range(n_held, 1000, 1499); /* Some holds were released while they waited. */
    for (unsigned i = 0; i < ARRAY_LEN(hold); i++)
        map_release(&hold[i]);
    RIG_STEPS_UNTIL(&rig, rig.env.n_operations == 0);
    assert_int_equal(map.cache.n_pages, 0);
}

/* Holds and releases the pages, and returns the number of pages that were read. */
static uint64_t reads_for(struct map_hold h)
{
    uint64_t reads = rig_count(&rig, SIM_READ);
    h.fn = check_held;
    h.group_page = 1;
    n_held = map_hold(&map, &h);
    RIG_STEPS_UNTIL(&rig, (assert(rig.env.n_operations <= 16), n_held == 1));
    map_release(&h);
    return rig_count(&rig, SIM_READ) - reads;
}

TEST(a_hold_reads_only_the_pages_that_it_needs)
{
    put_regions();
    assert_int_equal(reads_for((struct map_hold){.chunk = 4, .n_chunks = 1}), 0);
    assert_int_equal(reads_for((struct map_hold){.chunk = 4, .n_chunks = 1, .with_heads = true}),
                     1);
    assert_int_equal(reads_for((struct map_hold){.chunk = 200, .n_chunks = 99, .heads_only = true}),
                     1);
    assert_int_equal(reads_for((struct map_hold){.chunk = 128, .n_chunks = 256}), 128);
    assert_int_equal(reads_for((struct map_hold){.chunk = 128, .n_chunks = 256}), 0);
}

TEST(a_scan_does_not_evict_the_pages_of_clients)
{
    put_regions();
    map.cache.n_max = 8;
    assert_int_equal(reads_for((struct map_hold){.n_chunks = 8}), 5);
    for (uint64_t chunk = 0; chunk < 2 * REGION_CHUNKS; chunk++)
        reads_for((struct map_hold){.chunk = chunk, .n_chunks = 1, .once = true});
    assert_int_equal(reads_for((struct map_hold){.n_chunks = 8}), 0);
}

EACH_TEST(WITH(begin, end));
