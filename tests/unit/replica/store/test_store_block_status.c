/* SPDX-License-Identifier: Apache-2.0 */
/* Compares the block status with the model. It must say which blocks read as zeroes and which have
 * a place, and a checkpoint must not change it. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

struct listing {
    struct store_block_status x;
    bool done;
    struct status_extent extent[STATUS_EXTENTS_PER_MESSAGE];
};

static void on_block_status(struct store_block_status *x)
{
    container_of(x, struct listing, x)->done = true;
}

static bool is_done(void *user)
{
    return ((struct listing *)user)->done;
}

static void ask(struct store_test *t, unsigned g, uint64_t block, uint64_t nblocks, uint32_t most,
                struct listing *ret)
{
    ret->done = false;
    ret->x = (struct store_block_status){.group = t->group[g].id,
                                         .block = block,
                                         .nblocks = (uint32_t)nblocks,
                                         .most = most,
                                         .extent = ret->extent,
                                         .fn = on_block_status};
    store_block_status(t->store, &ret->x);
    assert_true(sim_run_until(t->world, is_done, ret, 10 * NS_PER_S));
}

/* Stores the flags of each block. Each query asks for at most `most` extents. */
static void flags_of(struct store_test *t, unsigned g, uint32_t most, uint8_t *to)
{
    static struct listing l;
    uint64_t size = t->group[g].size_blocks, at = 0;
    while (at < size) {
        ask(t, g, at, size - at, most, &l);
        assert_int_equal(l.x.err, 0);
        assert_in_range(l.x.n, 1, most);
        assert_true(l.x.applied >= t->group[g].committed);
        for (uint32_t i = 0; i < l.x.n; i++) {
            assert_true(l.extent[i].nblocks > 0 && l.extent[i].nblocks <= size - at);
            assert_true(i == 0 || l.extent[i].flags != l.extent[i - 1].flags);
            memset(to + at, (int)l.extent[i].flags, l.extent[i].nblocks);
            at += l.extent[i].nblocks;
        }
    }
}

static void assert_flags(const uint8_t *flags, uint64_t from, uint64_t to, uint8_t want)
{
    for (uint64_t i = from; i < to; i++)
        if (flags[i] != want)
            fail_msg("block %llu is %u, not %u", (unsigned long long)i, flags[i], want);
}

static void begin(struct store_test *t, uint64_t seed, uint64_t size_blocks)
{
    t_init(t, seed);
    t_format(t);
    t_start_ok(t);
    t_create(t, size_blocks);
}

TEST(test_which_blocks_have_a_place)
{
    enum { HOLE = STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO };
    struct store_test t;
    uint8_t flags[4096];
    begin(&t, 1, sizeof flags);
    t_append(&t, 0, ENTRY_WRITE, 100, 1);
    t_append(&t, 0, ENTRY_WRITE, 160, 32);
    t_append(&t, 0, ENTRY_TRIM, 160, 20);
    t_append(&t, 0, ENTRY_WRITE, 320, 8);
    t_append(&t, 0, ENTRY_ZERO, 320, 8); /* These blocks get a place all the same. */
    t_append(&t, 0, ENTRY_WRITE, 1000, 100);
    t_commit_all(&t);
    for (unsigned again = 0; again < 3; again++) {
        flags_of(&t, 0, again ? STATUS_EXTENTS_PER_MESSAGE : 1, flags);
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
            t_checkpoint(&t);
        if (again == 1) {
            t_stop(&t);
            assert_int_equal(t_start(&t), 0); /* No leaf is in memory. */
        }
    }
    t_append(&t, 0, ENTRY_ZERO, 990, 120); /* The blocks that have a place keep it. */
    t_commit_all(&t);
    for (unsigned again = 0; again < 2; again++) {
        flags_of(&t, 0, 2, flags);
        assert_flags(flags, 328, 1000, HOLE);
        assert_flags(flags, 1000, 1100, STATUS_EXTENT_ZERO);
        assert_flags(flags, 1100, 4096, HOLE);
        t_checkpoint(&t);
    }
    t_end(&t);
}

/* Returns the size of the blocks that have a place. */
static uint64_t bytes_of(const uint8_t *flags, uint64_t n)
{
    uint64_t bytes = 0;
    for (uint64_t i = 0; i < n; i++)
        bytes += flags[i] & STATUS_EXTENT_HOLE ? 0 : BLOCK_SIZE;
    return bytes;
}

static void check_against_model(struct store_test *t, unsigned gi)
{
    struct t_group *g = &t->group[gi];
    uint8_t *before = malloc(g->size_blocks), *after = malloc(g->size_blocks);
    assert_true(before && after);
    t_check_image(t, gi); /* It moves the model to the applied slot. */
    flags_of(t, gi, 7, before);
    for (uint64_t i = 0; i < g->size_blocks; i++)
        if ((t_model_block(g, i).content == 0) != !!(before[i] & STATUS_EXTENT_ZERO))
            fail_msg("block %llu has the flags %u and %s", (unsigned long long)i, before[i],
                     t_model_block(g, i).content ? "has data" : "is zero");
    t_checkpoint(t);
    flags_of(t, gi, STATUS_EXTENTS_PER_MESSAGE, after);
    assert_memory_equal(before, after, g->size_blocks);
    assert_int_equal(bytes_of(after, g->size_blocks), store_used_bytes(t->store, g->id));
    free(before);
    free(after);
}

TEST(test_random_operations)
{
    for (uint64_t seed = 400; seed < 410; seed++) {
        struct store_test t;
        begin(&t, seed, 3000);
        t_create(&t, 700);
        for (unsigned run = 0; run < 4; run++) {
            for (unsigned i = 0; i < 200; i++)
                t_random(&t, 64);
            t_read_settle(&t);
            t_commit_all(&t);
            for (unsigned g = 0; g < t.n_groups; g++)
                check_against_model(&t, g);
            if (run % 2)
                t_stop(&t);
            else
                t_crash(&t, SIM_POWER);
            t_start_ok(&t);
        }
        t_end(&t);
    }
}

/* The queries run while checkpoints move the blocks from the overlay to the map. */
TEST(test_while_it_changes)
{
    static struct listing l;
    struct store_test t;
    begin(&t, 420, 8192);
    for (unsigned i = 0; i < 300; i++) {
        uint64_t slab = sim_rand(t.world) % 500;
        t_append(&t, 0, ENTRY_WRITE, slab * SLAB_BLOCKS, 4); /* The other 12 blocks stay zero. */
        t_settle(&t);
        t_commit(&t, 0, t.group[0].last);
        if (i % 10 == 0)
            store_checkpoint(t.store);
        ask(&t, 0, slab * SLAB_BLOCKS, 64, STATUS_EXTENTS_PER_MESSAGE, &l);
        assert_int_equal(l.extent[0].nblocks, 4);
        assert_int_equal(l.extent[0].flags, 0);
        assert_true(l.extent[1].flags & STATUS_EXTENT_ZERO);
        assert_in_range(l.extent[1].nblocks, 12, 60);
    }
    t_end(&t);
}

TEST(test_one_query_does_bounded_work)
{
    static struct listing l;
    const uint64_t leaves = 270;
    struct store_test t;
    begin(&t, 430, leaves * CHUNK_BLOCKS);
    for (uint64_t i = 0; i < leaves; i++)
        t_append(&t, 0, ENTRY_WRITE, i * CHUNK_BLOCKS, 1);
    t_commit_all(&t);
    t_checkpoint(&t);
    ask(&t, 0, 0, leaves * CHUNK_BLOCKS, STATUS_EXTENTS_PER_MESSAGE, &l);
    uint64_t listed = 0;
    for (uint32_t i = 0; i < l.x.n; i++)
        listed += l.extent[i].nblocks;
    assert_int_equal(listed, 256 * CHUNK_BLOCKS);
    ask(&t, 0, listed, leaves * CHUNK_BLOCKS - listed, STATUS_EXTENTS_PER_MESSAGE, &l);
    assert_int_equal(l.x.n, 2 * (leaves - 256)); /* Data and a hole in each chunk. */
    t_end(&t);
}

/* A block with an unreadable leaf is not a hole. */
TEST(test_rotten_leaf)
{
    struct store_test t;
    uint8_t flags[2048];
    begin(&t, 440, sizeof flags);
    t_append(&t, 0, ENTRY_WRITE, 600, 10);
    t_commit_all(&t);
    t_stop(&t);
    uint64_t off;
    struct sim_disk *d = t_find_leaf(&t, 0, 600, &off);
    assert_non_null(d);
    sim_disk_spoil(d, off, BLOCK_SIZE);
    assert_int_equal(t_start(&t), 0);
    flags_of(&t, 0, STATUS_EXTENTS_PER_MESSAGE, flags);
    assert_flags(flags, 0, 512, STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO);
    assert_flags(flags, 512, 768, 0);
    assert_flags(flags, 768, 2048, STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO);
    t_free(&t);
}

/* A flatten would take such blocks for the clone's own, and would not copy them from the base. */
TEST(test_rotten_leaf_of_a_clone)
{
    static struct listing l;
    struct store_test t;
    t_init(&t, 445);
    t_format(&t);
    t_start_ok(&t);
    t_create_clone(&t, 2048);
    t_append(&t, 0, ENTRY_WRITE, 600, 10);
    t_commit_all(&t);
    t_stop(&t);
    uint64_t off;
    struct sim_disk *d = t_find_leaf(&t, 0, 600, &off);
    assert_non_null(d);
    sim_disk_spoil(d, off, BLOCK_SIZE);
    assert_int_equal(t_start(&t), 0);
    ask(&t, 0, 0, 2048, STATUS_EXTENTS_PER_MESSAGE, &l);
    assert_int_equal(l.x.err, 0);
    assert_int_equal(l.x.n, 1);
    assert_int_equal(l.extent[0].nblocks, 512);
    ask(&t, 0, 512, 1536, STATUS_EXTENTS_PER_MESSAGE, &l);
    assert_int_equal(l.x.err, -EBADMSG);
    t_free(&t);
}

TEST(test_refused)
{
    static struct listing l;
    struct store_test t;
    begin(&t, 450, 1000);
    ask(&t, 0, GROUP_BLOCKS_MAX - 1, 2, 1, &l);
    assert_int_equal(l.x.err, -EINVAL);
    ask(&t, 0, UINT64_MAX, 1, 1, &l);
    assert_int_equal(l.x.err, -EINVAL);
    t.group[0].id = 77;
    ask(&t, 0, 0, 1, 1, &l);
    assert_int_equal(l.x.err, -ENOENT);
    t.group[0].id = 1;
    t_end(&t);
}
