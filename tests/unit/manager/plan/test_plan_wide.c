/* SPDX-License-Identifier: Apache-2.0 */
/* The spans of wide volumes (W2), and where their groups go (W19). */
#include <errno.h>

#include "base/proto/layout.h"
#include "tests/lib/test.h"
#include "tests/plan/model.h"

#define MIB (UINT64_C(1) << 20)
#define SEEDS 20u

static struct model m;

static void add_disks(uint32_t n, uint32_t per_host, uint64_t capacity_bytes)
{
    for (uint32_t i = 0, first = m.in.n_disks; i < n; i++)
        m.disks[model_add_disk(&m, first + i / per_host, PLAN_NONE)].shard->capacity_bytes =
            capacity_bytes;
}

static void start(uint64_t seed, uint32_t n_disks, uint32_t per_host, uint64_t capacity_bytes)
{
    model_free(&m);
    model_init(&m, n_disks + 20, 5000);
    m.in.seed = seed * UINT64_C(0x9e3779b97f4a7c15);
    add_disks(n_disks, per_host, capacity_bytes);
}

static void add_volumes(unsigned n, uint64_t size_bytes)
{
    while (n--)
        assert_int_equal(model_add_volume(&m, 3, size_bytes, 100), 0);
}

static unsigned highest_fill(void)
{
    uint64_t most = 0;
    for (const struct plan_disk *d = m.disks; d < m.disks + m.in.n_disks; d++)
        for (uint32_t i = 0; i < d->n_shards; i++)
            most = max_u64(most, 100 * d->shard[i].used_bytes / d->shard[i].capacity_bytes);
    return (unsigned)most;
}

static unsigned disks_in_use(void)
{
    unsigned n = 0;
    for (uint32_t d = 0; d < m.in.n_disks; d++)
        n += m.disks[d].shard->groups > 0;
    return n;
}

static void keep_shapes(void)
{
    for (uint32_t i = 0; i < m.in.n_groups; i++)
        m.groups[i].was_moved = true;
}

/* ---- spans ---- */

static void expect_span(struct span_bounds bounds, uint64_t bytes, unsigned n_groups,
                        uint64_t group_bytes)
{
    struct span s;
    assert_int_equal(
        plan_span(&m.in, bounds, &(struct label){.n_replicas = 3}, bytes / BLOCK_SIZE, &s), 0);
    assert_int_equal(span_n_groups(&s), n_groups);
    assert_int_equal(s.width, min_u64(n_groups, 8));
    assert_int_equal(s.group_chunks * MIB, group_bytes);
}

TEST(the_size_and_the_disks_determine_the_first_span)
{
    start(1, 100, 1, 4 * TIB);
    expect_span(SPAN_BOUNDS_DEFAULT, BLOCK_SIZE, 1, 16 * GIB);
    expect_span(SPAN_BOUNDS_DEFAULT, 16 * GIB, 1, 16 * GIB);
    expect_span(SPAN_BOUNDS_DEFAULT, 105 * GIB, 7, 15 * GIB);
    expect_span(SPAN_BOUNDS_DEFAULT, TIB, 32, 32 * GIB);
    expect_span(SPAN_BOUNDS_DEFAULT, 100 * TIB, 800, 128 * GIB);
    expect_span((struct span_bounds){1, 2, 4}, 6 * MIB, 3, 2 * MIB);
    start(1, 100, 1, GIB);
    expect_span(SPAN_BOUNDS_DEFAULT, GIB, 1, GIB);
    expect_span(SPAN_BOUNDS_DEFAULT, 2 * GIB, 16, 128 * MIB);
    expect_span(SPAN_BOUNDS_DEFAULT, 16 * GIB, 64, 256 * MIB);
}

TEST(any_sequence_of_growth_reaches_100_tib)
{
    for (uint64_t seed = 1; seed <= 1000; seed++) {
        struct membership lead = {.label.n_replicas = 3};
        start(seed, 3u << seed % 9, 1, 256 * MIB << seed % 17);
        for (uint64_t covered = 0, i = 0; covered < 100 * TIB / BLOCK_SIZE; i++) {
            struct span s;
            bool leaps = model_random(&m, 4) < seed % 4;
            uint64_t more = 1 + (leaps ? model_random(&m, 3 * covered + GIB / 64) : 0);
            lead.size_blocks = min_u64(covered + more, 100 * TIB / BLOCK_SIZE);
            assert_int_equal(
                plan_span(&m.in, SPAN_BOUNDS_DEFAULT, &lead.label, lead.size_blocks, &s), 0);
            s.first_group = 1024 * (i + 1);
            lead.label.span[i] = s;
            assert_true(layout_is_valid(&lead));
            covered = layout_of(0, &lead.label).n_blocks;
        }
    }
}

TEST(each_limit_has_its_own_error)
{
    uint64_t largest = plan_size_max_blocks(&(struct label){0}) * BLOCK_SIZE;
    start(1, 3, 1, GIB);
    assert_int_equal(model_add_volume(&m, 3, largest + BLOCK_SIZE, 0), -EFBIG);
    assert_int_equal(model_add_volume(&m, 5, TIB, 0), -ENODEV);
    assert_int_equal(model_add_volume(&m, 3, largest, 0), 0);
    for (unsigned i = 0; i < 6; i++)
        assert_int_equal(model_add_volume(&m, 3, 100 * TIB, 0), 0);
    assert_int_equal(model_add_volume(&m, 3, 100 * TIB, 0), -EMFILE);
    assert_int_equal(model_add_volume(&m, 3, TIB, 0), 0);
    m.disks[0].shard->used_bytes = m.disks[1].shard->used_bytes = GIB;
    assert_int_equal(model_add_volume(&m, 3, GIB, 0), -ENOSPC);
}

TEST(empty_groups_leave_a_shard_that_has_too_many)
{
    start(1, 3, 1, TIB);
    assert_int_equal(model_add_volume(&m, 3, TIB, 0), 0);
    m.disks[0].shard->groups_max = 40;
    assert_int_equal(plan_fill_percent(m.disks[0].shard), 80);
    keep_shapes();
    add_disks(5, 1, TIB);
    model_settle(&m);
    assert_int_equal(m.disks[0].shard->groups, 27);
}

/* ---- stripe sets and shares ---- */

TEST(a_stripe_set_uses_all_disks_evenly)
{
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        for (uint32_t n_disks = 12; n_disks <= 48; n_disks += 12) {
            start(seed, n_disks, 1 + seed % 4, 4 * TIB);
            add_volumes(3, TIB);
            assert_int_equal(model_stripe_set_overlap(&m), n_disks == 12 ? 2 : 1);
        }
    }
}

TEST(a_volume_of_twice_a_disk_can_be_filled)
{
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        uint32_t n_shards = 1 + seed % 4;
        struct membership lead = {.label.n_replicas = 3};
        start(seed, 12, 1 + seed % 3, 12 * GIB / n_shards);
        for (struct plan_disk *d = m.disks; d < m.disks + 12; d++)
            while (d->n_shards < n_shards)
                d->shard[d->n_shards++] = d->shard[0];
        for (uint64_t gib = seed > SEEDS / 2 ? 6 : 24; gib <= 24; gib *= 2)
            assert_int_equal(model_grow_volume(&m, &lead, gib * GIB, 100), 0);
        assert_in_range(highest_fill(), 50, n_shards == 1 ? 63 : 80);
    }
}

TEST(disks_are_used_in_proportion_to_their_capacity)
{
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        unsigned n_volumes = seed % 2 ? 1 : 40;
        start(seed, 6, 1, TIB);
        add_disks(6, 1, 4 * TIB);
        add_volumes(n_volumes, 5 * TIB / n_volumes);
        assert_in_range(highest_fill(), 50, 69);
    }
}

TEST(stripe_sets_stay_spread_through_healing_and_rebalancing)
{
    for (uint64_t seed = 1; seed <= SEEDS / 2; seed++) {
        double mean;
        start(seed, 30, 1, TIB);
        add_volumes(seed % 4 ? 32 : 56, 128 * GIB); /* The latter fills the disks to 70 %. */
        model_set_state(&m, 0, PLAN_DISK_LOST);
        model_settle(&m);
        assert_int_equal(model_stripe_set_overlap(&m), 1);
        add_disks(4, 1, TIB);
        model_settle(&m);
        assert_int_equal(model_stripe_set_overlap(&m), 1);
        assert_true(model_is_whole(&m, false) && model_imbalance(&m, &mean) < 4);
    }
}

TEST(healing_does_not_wait_for_the_one_empty_disk)
{
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        start(seed, 12, 1, TIB);
        add_volumes(1, TIB);
        add_disks(seed % 2, 1, TIB);
        model_set_state(&m, 0, PLAN_DISK_LOST);
        model_step(&m);
        assert_int_equal(m.moved_bytes[PLAN_HEAL], m.disks[0].shard->used_bytes);
    }
}

TEST(a_volume_with_one_copy_uses_few_disks)
{
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        struct membership lead = {.label.n_replicas = 1};
        start(seed, 6, 1, TIB);
        add_disks(6, 1, TIB / 4);
        assert_int_equal(model_grow_volume(&m, &lead, 400 * GIB, 100), 0);
        assert_int_equal(model_grow_volume(&m, &lead, 800 * GIB, 100), 0);
        assert_false(model_step(&m));
        assert_int_equal(disks_in_use(), 1);
        m.disks[m.groups->voter[0].disk].draining = true;
        model_settle(&m);
        assert_int_equal(disks_in_use(), 1);
        assert_int_equal(model_grow_volume(&m, &lead, 1600 * GIB, 100), 0);
        assert_int_equal(disks_in_use(), 2);
    }
}

/* ---- copysets ---- */

static unsigned copysets_per_disk(void)
{
    return 3 * model_count_sets(m.groups, m.in.n_groups, 3) / disks_in_use();
}

TEST(a_disk_has_about_32_copysets)
{
    start(1, 100, 4, 4 * TIB);
    add_volumes(128, 512 * GIB);
    assert_in_range(copysets_per_disk(), 28, 36);
    for (uint32_t disk = 0; disk < 4; disk++) {
        uint64_t one_by_one_s = m.disks[disk].shard->used_bytes / MODEL_RESYNC_BYTES_PER_S;
        m.in.rebalance = false;
        m.interval_s = 60;
        model_set_state(&m, disk, PLAN_DISK_LOST);
        assert_in_range(model_settle(&m), 0, one_by_one_s / 10);
        m.in.rebalance = true;
        m.interval_s = 600;
        add_disks(1, 1, 4 * TIB);
        model_settle(&m);
    }
    assert_in_range(copysets_per_disk(), 28, 42);
    assert_int_equal(model_stripe_set_overlap(&m), 1);
}

TEST(a_volume_that_shrinks_to_one_copy_is_gathered)
{
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        start(seed, seed % 4 ? 12 : 3, 1, seed % 2 ? 512 * GIB : 4 * TIB);
        assert_int_equal(model_add_volume(&m, 3, TIB, 10), 0);
        for (uint32_t i = 0; i < m.in.n_groups; i++)
            m.groups[i].n_wanted = 1;
        model_settle(&m);
        assert_int_equal(disks_in_use(), seed % 2 ? 3 : 1);
        assert_true(m.in.n_disks > 3 || m.moved_bytes[PLAN_REBALANCE] == 0);
    }
}

TEST(a_stripe_set_spreads_over_added_disks)
{
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        start(seed, 3, 1, 4 * TIB);
        assert_int_equal(model_add_volume(&m, 3, 128 * GIB, seed % 2 ? 100 : 0), 0);
        add_disks(9, seed % 3 ? 1 : 3, 4 * TIB);
        model_settle(&m);
        assert_int_equal(model_stripe_set_overlap(&m), 2);
        assert_in_range(m.moved_bytes[PLAN_REBALANCE], 0, 20 * m.groups->used_bytes);
    }
}

TEST(spreading_and_rebalancing_come_to_rest_together)
{
    for (uint64_t seed = 1; seed <= 5 * SEEDS; seed++) {
        start(seed, 3, 1, 2 * TIB);
        m.interval_s = 3600;
        for (unsigned i = 0; i < 6; i++) {
            uint64_t bytes = (1 + model_random(&m, 280)) * GIB;
            assert_int_equal(model_add_volume(&m, 1 + i % 3, bytes, model_random(&m, 101)), 0);
        }
        for (uint64_t n = 1 + model_random(&m, 9); n > 0; n--)
            add_disks(1, 1, 64 * GIB << model_random(&m, 8));
        assert_in_range(model_settle(&m) / m.interval_s, 0, 300);
    }
}
