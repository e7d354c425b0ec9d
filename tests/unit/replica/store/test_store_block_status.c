/* SPDX-License-Identifier: Apache-2.0 */
/* Compares the block status with the model. It must say which blocks read as zeroes and which have
 * a place, and a checkpoint must not change it. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

static struct store_test test, *const t = &test;

/* The last query, and its result. */
static struct store_block_status status;
static struct status_extent extent[STATUS_EXTENTS_PER_MESSAGE];

static void on_block_status(struct store_block_status *x)
{
    x->fn = NULL;
}

/* Returns the query's error. */
static int ask(unsigned g, uint64_t block, uint64_t nblocks, uint32_t most)
{
    status = (struct store_block_status){.group = t->group[g].id,
                                         .block = block,
                                         .nblocks = (uint32_t)nblocks,
                                         .most = most,
                                         .extent = extent,
                                         .fn = on_block_status};
    store_block_status(t->store, &status);
    T_UNTIL(t, !status.fn);
    return status.err;
}

/* Stores the flags of each block. Each query asks for at most `most` extents. */
static void flags_of(unsigned g, uint32_t most, uint8_t *to)
{
    uint64_t size = t->group[g].size_blocks, at = 0;
    while (at < size) {
        assert_int_equal(ask(g, at, size - at, most), 0);
        assert_in_range(status.n, 1, most);
        assert_true(status.applied >= t->group[g].committed);
        for (uint32_t i = 0; i < status.n; i++) {
            assert_true(extent[i].nblocks > 0 && extent[i].nblocks <= size - at);
            assert_true(i == 0 || extent[i].flags != extent[i - 1].flags);
            memset(to + at, (int)extent[i].flags, extent[i].nblocks);
            at += extent[i].nblocks;
        }
    }
}

static void assert_flags(const uint8_t *flags, uint64_t from, uint64_t to, uint8_t want)
{
    for (uint64_t i = from; i < to; i++)
        if (flags[i] != want)
            fail_msg("block %llu is %u, not %u", (unsigned long long)i, flags[i], want);
}

static void begin(uint64_t seed, uint64_t size_blocks)
{
    t_begin(t, seed);
    t_create(t, size_blocks);
}

TEST(only_blocks_without_a_place_are_holes)
{
    enum { HOLE = STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO };
    uint8_t flags[4096];
    begin(1, sizeof flags);
    t_append(t, 0, ENTRY_WRITE, 100, 1);
    t_append(t, 0, ENTRY_WRITE, 160, 32);
    t_append(t, 0, ENTRY_TRIM, 160, 20);
    t_append(t, 0, ENTRY_WRITE, 320, 8);
    t_append(t, 0, ENTRY_ZERO, 320, 8); /* These blocks get a place all the same. */
    t_apply(t, 0, ENTRY_WRITE, 1000, 100);
    for (unsigned again = 0; again < 3; again++) {
        flags_of(0, again ? STATUS_EXTENTS_PER_MESSAGE : 1, flags);
        assert_flags(flags, 0, 100, HOLE);
        assert_flags(flags, 100, 101, 0);
        assert_flags(flags, 101, 180, HOLE);
        assert_flags(flags, 180, 192, 0);
        assert_flags(flags, 192, 320, HOLE);
        assert_flags(flags, 320, 328, STATUS_EXTENT_ZERO);
        assert_flags(flags, 328, 1000, HOLE);
        assert_flags(flags, 1000, 1100, 0);
        assert_flags(flags, 1100, 4096, HOLE);
        if (again == 0)
            t_checkpoint(t);
        if (again == 1)
            t_reopen(t); /* No leaf is in memory. */
    }
    t_apply(t, 0, ENTRY_ZERO, 990, 120); /* The blocks that have a place keep it. */
    for (unsigned again = 0; again < 2; again++) {
        flags_of(0, 2, flags);
        assert_flags(flags, 328, 1000, HOLE);
        assert_flags(flags, 1000, 1100, STATUS_EXTENT_ZERO);
        assert_flags(flags, 1100, 4096, HOLE);
        t_checkpoint(t);
    }
    t_end(t);
}

/* Returns the size of the blocks that have a place. */
static uint64_t bytes_of(const uint8_t *flags, uint64_t n)
{
    uint64_t bytes = 0;
    for (uint64_t i = 0; i < n; i++)
        bytes += flags[i] & STATUS_EXTENT_HOLE ? 0 : BLOCK_SIZE;
    return bytes;
}

static void check_against_model(unsigned gi)
{
    struct t_group *g = &t->group[gi];
    uint8_t *before = malloc(g->size_blocks), *after = malloc(g->size_blocks);
    assert_true(before && after);
    t_check_image(t, gi); /* It moves the model to the applied slot. */
    flags_of(gi, 7, before);
    for (uint64_t i = 0; i < g->size_blocks; i++)
        if ((t_model_block(g, i).content == 0) != !!(before[i] & STATUS_EXTENT_ZERO))
            fail_msg("block %llu has the flags %u and %s", (unsigned long long)i, before[i],
                     t_model_block(g, i).content ? "has data" : "is zero");
    t_checkpoint(t);
    flags_of(gi, STATUS_EXTENTS_PER_MESSAGE, after);
    assert_memory_equal(before, after, g->size_blocks);
    assert_int_equal(bytes_of(after, g->size_blocks), store_used_bytes(t->store, g->id));
    free(before);
    free(after);
}

TEST(random_operations_match_the_model)
{
    for (uint64_t seed = 400; seed < 410; seed++) {
        begin(seed, 3000);
        t_create(t, 700);
        for (unsigned run = 0; run < 4; run++) {
            for (unsigned i = 0; i < 200; i++)
                t_random(t, 64);
            t_read_settle(t);
            t_commit_all(t);
            for (unsigned g = 0; g < t->n_groups; g++)
                check_against_model(g);
            if (run % 2)
                t_stop(t);
            else
                t_crash(t, SIM_POWER);
            t_start_ok(t);
        }
        t_end(t);
    }
}

TEST(one_query_does_bounded_work)
{
    const uint64_t leaves = 270;
    begin(430, leaves * CHUNK_BLOCKS);
    for (uint64_t i = 0; i < leaves; i++)
        t_append(t, 0, ENTRY_WRITE, i * CHUNK_BLOCKS, 1);
    t_save(t);
    ask(0, 0, leaves * CHUNK_BLOCKS, STATUS_EXTENTS_PER_MESSAGE);
    uint64_t listed = 0;
    for (uint32_t i = 0; i < status.n; i++)
        listed += extent[i].nblocks;
    assert_int_equal(listed, 256 * CHUNK_BLOCKS);
    ask(0, listed, leaves * CHUNK_BLOCKS - listed, STATUS_EXTENTS_PER_MESSAGE);
    assert_int_equal(status.n, 2 * (leaves - 256)); /* Data and a hole in each chunk. */
    t_end(t);
}

/* A block with an unreadable leaf is not a hole. */
TEST(a_rotten_leaf_is_reported_as_data)
{
    uint8_t flags[2048];
    begin(440, sizeof flags);
    t_apply(t, 0, ENTRY_WRITE, 600, 10);
    t_stop(t);
    t_spoil(t, t_find_leaf, 600);
    assert_int_equal(t_start(t), 0);
    flags_of(0, STATUS_EXTENTS_PER_MESSAGE, flags);
    assert_flags(flags, 0, 512, STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO);
    assert_flags(flags, 512, 768, 0);
    assert_flags(flags, 768, 2048, STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO);
    t_free(t);
}

/* A flatten would take such blocks for the clone's own, and would not copy them from the base. */
TEST(the_answer_ends_before_a_rotten_leaf_of_a_clone)
{
    t_begin(t, 445);
    t_create_clone(t, 2048);
    t_apply(t, 0, ENTRY_WRITE, 600, 10);
    t_stop(t);
    t_spoil(t, t_find_leaf, 600);
    assert_int_equal(t_start(t), 0);
    assert_int_equal(ask(0, 0, 2048, STATUS_EXTENTS_PER_MESSAGE), 0);
    assert_int_equal(status.n, 1);
    assert_int_equal(extent[0].nblocks, 512);
    assert_int_equal(ask(0, 512, 1536, STATUS_EXTENTS_PER_MESSAGE), -EBADMSG);
    t_free(t);
}

TEST(invalid_queries_are_refused)
{
    begin(450, 1000);
    assert_int_equal(ask(0, GROUP_BLOCKS_MAX - 1, 2, 1), -EINVAL);
    assert_int_equal(ask(0, UINT64_MAX, 1, 1), -EINVAL);
    t->group[0].id = 77;
    assert_int_equal(ask(0, 0, 1, 1), -ENOENT);
    t->group[0].id = 1;
    t_end(t);
}
