/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the choice between the page cache and direct reads, against a cache with a given hit rate.
 */
#include "replica/store/common/cache_use.h"
#include "tests/lib/test.h"

#define READS 20000u
#define FAST_NS 100000u

struct reads {
    uint64_t first, stride, n_blocks;
    unsigned hit_percent;
    uint64_t miss_ns;
};

/* Returns the percentage of the reads that use the cache. */
static unsigned cached_percent(struct cache_use *c, struct reads r)
{
    unsigned n_cached = 0, n_samples = 0;
    for (uint64_t i = 0; i < READS; i++) {
        enum cache_path path = cache_use_choose(c, r.first + i * r.stride % r.n_blocks);
        n_cached += path != CACHE_AROUND;
        if (path == CACHE_SAMPLE)
            cache_use_note(c, n_samples++ * 37 % 100 < r.hit_percent, r.miss_ns);
    }
    return 100 * n_cached / READS;
}

static struct reads scattered(unsigned hit_percent, uint64_t miss_ns)
{
    return (struct reads){0, 7919, 1u << 24, hit_percent, miss_ns};
}

TEST(reads_go_around_the_cache_only_while_few_hit)
{
    struct cache_use c = {0};
    assert_in_range(cached_percent(&c, scattered(0, FAST_NS)), 5, 12);
    assert_in_range(cached_percent(&c, scattered(10, FAST_NS)), 5, 12);
    assert_in_range(cached_percent(&c, scattered(60, FAST_NS)), 95, 100);
    assert_int_equal(cached_percent(&c, scattered(100, FAST_NS)), 100);
}

TEST(a_slow_drive_keeps_the_cache)
{
    assert_int_equal(cached_percent(&(struct cache_use){0}, scattered(0, 8 * NS_PER_MS)), 100);
}

TEST(a_regular_stride_meets_the_sample_as_often_as_others)
{
    for (uint64_t stride = 16; stride <= 4096; stride *= 4) {
        struct reads r = {0, stride, UINT64_C(1) << 40, 0, FAST_NS};
        assert_in_range(cached_percent(&(struct cache_use){0}, r), 5, 15);
    }
}

TEST(a_hot_block_outside_the_sample_gets_the_cache_after_a_scan)
{
    struct cache_use c = {0};
    cached_percent(&c, scattered(0, FAST_NS));

    uint64_t block = 0;
    while (cache_use_choose(&c, block) != CACHE_AROUND)
        block++;
    assert_in_range(cached_percent(&c, (struct reads){block, 0, 1, 100, FAST_NS}), 85, 100);
}
