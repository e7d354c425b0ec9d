/* SPDX-License-Identifier: Apache-2.0 */
/* The cache of the map's pages: its limit, its order of eviction, and unreadable pages. */
#include "tests/lib/store/module_rig.h"

#include "replica/store/map/page_cache.h"

#define PAGES 24u
#define LIMIT 8u

static struct rig rig;
static struct page_cache cache;
static struct pointer stored[PAGES]; /* All pointers of page i are holes with the birth i + 1. */
static unsigned n_rotten;

static const struct page_id leaf_id = {.chunk = 7};

static void on_rotten(void *user, struct cached_page *p)
{
    n_rotten++;
}

static void on_stop(struct rig *r)
{
    page_cache_free(&cache);
}

static struct pointer put_page(struct pointer all)
{
    struct map_page page;
    for (unsigned i = 0; i < PAGE_POINTERS; i++)
        page.pointer[i] = all;
    return rig_put_block(&rig, &page, all.birth);
}

static int begin(void **state)
{
    rig_init(&rig, &(struct rig_config){.seed = 1, .extent_mib = 1, .capacity_mib = 1});
    rig_provision(&rig);
    rig.env.options.map_cache_bytes = LIMIT * CACHED_PAGE_BYTES;
    rig.on_stop = on_stop;
    page_cache_init(&cache, &rig.env, &rig.extents, &rig.prober, on_rotten, NULL);
    for (unsigned i = 0; i < PAGES; i++)
        stored[i] = put_page((struct pointer){.state = POINTER_HOLE, .birth = i + 1});
    n_rotten = 0;
    return 0;
}

static int end(void **state)
{
    rig_free(&rig);
    return 0;
}

static struct cached_page *get_as(const struct pointer *to, const struct page_id *id)
{
    struct cached_page *p = page_cache_get(&cache, to, id);
    RIG_STEPS_UNTIL(&rig, !p->reading);
    assert_int_equal(rig.env.n_operations, 0);
    return p;
}

static struct cached_page *get(unsigned i)
{
    return get_as(&stored[i], &leaf_id);
}

static void assert_contents(const struct cached_page *p, enum pointer_state state, uint64_t birth)
{
    const struct pointer expected = {.state = state, .birth = birth};
    assert_int_equal(p->rotten, state == POINTER_UNKNOWN);
    for (unsigned i = 0; i < PAGE_POINTERS; i++)
        assert(pointer_equal(&p->page->pointer[i], &expected));
}

static void evict_all(void)
{
    for (unsigned i = PAGES - LIMIT; i < PAGES; i++)
        page_cache_unpin(get(i));
}

/* ---- the limit ---- */

/* The model has a time of last use for each cached page, and 0 for the others. */
static void evict_in_model(int64_t *used_at, const unsigned *pins)
{
    for (;;) {
        unsigned n = 0, oldest = PAGES;
        for (unsigned i = 0; i < PAGES; i++) {
            n += used_at[i] != 0;
            if (used_at[i] && !pins[i] && (oldest == PAGES || used_at[i] < used_at[oldest]))
                oldest = i;
        }
        if (n <= LIMIT || oldest == PAGES)
            return;
        used_at[oldest] = 0;
    }
}

TEST(the_least_recently_used_page_is_evicted)
{
    int64_t used_at[PAGES] = {0};
    unsigned pins[PAGES] = {0};
    for (int64_t now = 1; now < 5000; now++) {
        unsigned i = (unsigned)rig_random(&rig, PAGES);
        struct cached_page *p = page_cache_find(&cache, stored[i].place);
        assert_int_equal(p != NULL, used_at[i] != 0);
        if (p && rig_random(&rig, 8) == 0) {
            page_cache_chill(p);
            used_at[i] = -now;
            continue;
        }
        if (pins[i] == 0 || rig_random(&rig, 4) == 0) {
            uint64_t reads = rig_count(&rig, SIM_READ) + !p;
            assert_contents(p = get(i), POINTER_HOLE, i + 1);
            assert_int_equal(rig_count(&rig, SIM_READ), reads);
            pins[i]++;
        }
        used_at[i] = now;
        if (rig_random(&rig, now % 1000 < 500 ? 2 : 20) == 0)
            continue;
        page_cache_unpin(p);
        if (--pins[i] == 0)
            evict_in_model(used_at, pins);
    }
}

/* ---- damage ---- */

/* The page is read twice, and a third time if the disk probe has succeeded. */
TEST(only_a_lasting_read_error_makes_a_page_rotten)
{
    for (uint32_t errors = 1; errors <= 3; errors++) {
        sim_disk_fail(rig_disk_of(&rig, 0), SIM_READ, 0, errors, EIO);
        assert_contents(get(errors), errors < 3 ? POINTER_HOLE : POINTER_UNKNOWN, errors + 1);
        assert_int_equal(sim_disk_count(rig.meta_disk, SIM_READ), errors - 1);
    }
    assert_int_equal(rig.fatal, 0);
}

TEST(a_page_with_invalid_pointers_is_rotten)
{
    const struct page_id heads_id = {.chunk = PAGE_OF_HEADS};
    const struct {
        struct pointer all;
        const struct page_id *id;
        bool valid;
    } cases[] = {
        {{.state = POINTER_UNKNOWN + 1}, &leaf_id, false},
        {{.state = POINTER_DATA, .place = stored[0].place}, &leaf_id, true},
        {{.state = POINTER_DATA, .place = UNIT_BLOCKS - 1}, &leaf_id, false}, /* a free block */
        {{.state = POINTER_ZERO, .place = (UINT64_C(1) << 38) - 1}, &leaf_id, false},
        {{.state = POINTER_ZERO, .place = stored[0].place}, &leaf_id, true},
        {{.state = POINTER_ZERO, .place = stored[0].place}, &heads_id, false},
    };
    for (unsigned i = 0; i < ARRAY_LEN(cases); i++) {
        struct pointer to = put_page(cases[i].all);
        assert_int_equal(get_as(&to, cases[i].id)->rotten, !cases[i].valid);
    }
}

TEST(verifying_finds_damage_and_keeps_the_cached_page)
{
    struct cached_page *p = get(0);
    page_cache_unpin(p);
    for (unsigned damaged = 0; damaged < 2; damaged++) {
        page_cache_verify(p);
        RIG_STEPS_UNTIL(&rig, !p->reading);
        assert_int_equal(p->bad_on_disk, damaged);
        assert_contents(p, POINTER_HOLE, 1);
        rig_flip(&rig, stored[0].place);
    }
    assert_int_equal(n_rotten, 0);
    evict_all();
    assert_ptr_equal(page_cache_find(&cache, stored[0].place), p);
    page_cache_pin(p);
    page_cache_move(p, 200);
    page_cache_unpin(p);
    evict_all();
    assert_null(page_cache_find(&cache, 200));
}

EACH_TEST(WITH(begin, end));
