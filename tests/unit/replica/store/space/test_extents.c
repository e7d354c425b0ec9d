/* SPDX-License-Identifier: Apache-2.0 */
/* The extent files: taking space from the host, returning it, and flushing. The simulated disk
 * asserts that nothing is written to a range that is not allocated. */
#include "tests/lib/store/module_rig.h"

#define STEP_MIB 32u /* The size of one allocation. */

static struct rig rig;
static uint64_t wanted_blocks; /* The free blocks that the store wants to have ready. */

static void begin(uint64_t seed, uint32_t extent_mib, uint32_t capacity_mib)
{
    rig_init(&rig, &(struct rig_config){
                       .seed = seed, .extent_mib = extent_mib, .capacity_mib = capacity_mib});
    wanted_blocks = 0;
}

static int end(void **state)
{
    rig_free(&rig);
    return 0;
}

static void adjust(void)
{
    if (!rig.env.dead)
        extents_adjust(&rig.extents,
                       (int64_t)allocator_available(&rig.allocator) - (int64_t)wanted_blocks,
                       false);
}

static void run(uint64_t ns)
{
    uint64_t until = sim_now(rig.world) + ns;
    rig_sleep(&rig, 0);
    do
        adjust();
    while (rig_await_kick(&rig, minus_u64(until, sim_now(rig.world))));
}

static void want(uint64_t mib, uint64_t seconds)
{
    wanted_blocks = mib * MIB_BLOCKS;
    run(seconds * NS_PER_S);
}

static uint64_t provisioned_mib(void)
{
    return rig.allocator.units[UNIT_PROVISIONED];
}

/* ---- growing ---- */

TEST(a_full_host_is_used_to_its_last_unit_and_tried_again)
{
    for (uint64_t seed = 1; seed <= 8; seed++) {
        if (seed > 1)
            rig_free(&rig);
        begin(seed, 64, 256);
        sim_dir_set_capacity(rig.dir, (40 + 7 * seed) * MIB + MIB / 2);
        want(200, 20);
        assert_int_equal(provisioned_mib(), 40 + 7 * seed);
        assert_false(extents_can_grow(&rig.extents));
        assert_non_null(strstr(rig.extents.error, "No space left"));
        uint64_t refused = sim_dir_refused(rig.dir);
        run(10 * EXTENTS_RETRY_NS);
        assert_in_range(sim_dir_refused(rig.dir) - refused, 9, 11);

        sim_dir_set_capacity(rig.dir, UINT64_MAX);
        run(EXTENTS_RETRY_NS + 10 * NS_PER_S);
        assert_true(provisioned_mib() >= 200);
        assert_string_equal(rig.extents.error, "");
    }
}

/* A full XFS refuses every allocation, even of a range that is allocated, until it has space. */
TEST(a_host_that_refuses_its_own_space_gets_one_unit_back)
{
    begin(1, 64, 64);
    want(1, 1);
    rig_crash(&rig, SIM_POWER);
    rig_start(&rig);
    uint64_t discards = rig_count(&rig, SIM_DISCARD);
    sim_disk_fail(rig_disk_of(&rig, 0), SIM_ALLOCATE, 0, 6, ENOSPC); /* 32, 16, ... 1 units */
    want(STEP_MIB - 1, 1);
    assert_int_equal(rig_count(&rig, SIM_DISCARD), discards + 1);
    assert_int_equal(provisioned_mib(), STEP_MIB - 1);
    assert_int_equal(rig_host_bytes(&rig), (STEP_MIB - 1) * MIB);
}

TEST(a_file_that_cannot_be_created_is_tried_again)
{
    begin(1, 16, 32);
    struct sim_disk *obstacle = sim_disk_new(rig.world, rig.dir, "extents/00001", BLOCK_SIZE);
    want(32, 20);
    assert_false(extents_can_grow(&rig.extents));
    assert_non_null(strstr(rig.extents.error, "cannot create the extent file extents/00001"));
    want(0, 1);
    allocator_set_units(&rig.allocator, (struct unit_range){0, 16}, UNIT_ABSENT);
    want(0, 1);
    assert_string_equal(rig.extents.error, ""); /* The file is no longer needed. */
    sim_disk_remove(obstacle);
    want(32, 20);
    assert_int_equal(provisioned_mib(), 32);
    assert_string_equal(rig.extents.error, "");
}

TEST(an_extent_that_cannot_be_counted_is_not_used)
{
    begin(1, 16, 32);
    sim_disk_fail(rig.superblock_disk, SIM_WRITE, 0, UINT32_MAX, EIO);
    want(32, 20);
    assert_int_equal(rig.fatal, -EIO);
    assert_int_equal(rig.extents.n, 1);
    assert_false(extents_are_busy(&rig.extents));
}

/* ---- returning space ---- */

TEST(space_that_is_needed_now_and_then_stays)
{
    begin(1, 256, 256);
    for (unsigned i = 0; i < 20; i++) {
        want(256, 1);
        want(0, 7);
    }
    assert_int_equal(rig_count(&rig, SIM_DISCARD), 0);
}

TEST(a_host_that_cannot_discard_is_not_asked_again)
{
    begin(1, 256, 256);
    sim_disk_fail(rig_disk_of(&rig, 0), SIM_DISCARD, 0, UINT32_MAX, EOPNOTSUPP);
    want(256, 1);
    want(0, 60);
    assert_int_equal(rig_count(&rig, SIM_DISCARD), 1);
    want(256, 1);
    assert_int_equal(provisioned_mib(), 256);
    assert_int_equal(rig.fatal, 0);
}

/* ---- writing ---- */

static void on_written(struct io_op *op)
{
    assert_int_equal(op->result, BLOCK_SIZE);
    op->fn = NULL;
}

static void write_block(uint64_t place)
{
    static _Alignas(BLOCK_SIZE) uint64_t words[BLOCK_SIZE / 8];
    struct io_op op = {.fn = on_written};
    words[0] = place + 1;
    struct iovec iov = {words, BLOCK_SIZE};
    extents_write(&rig.extents, place, &iov, 1, &op);
    RIG_STEPS_UNTIL(&rig, !op.fn);
}

static void assert_durable(uint64_t place)
{
    uint64_t word;
    sim_disk_peek_durable(rig_disk_of(&rig, place), extents_offset(&rig.extents, place), &word, 8);
    assert_int_equal(word, place + 1);
}

TEST(exactly_the_written_extents_are_flushed)
{
    begin(1, 1, 60);
    rig_provision(&rig);
    uint64_t flushes = rig_count(&rig, SIM_FLUSH);
    for (uint64_t i = 0; i < 40; i++)
        write_block(i * UNIT_BLOCKS + i);
    RIG_KICKS_UNTIL(&rig, extents_flush(&rig.extents));
    assert_int_equal(rig_count(&rig, SIM_FLUSH) - flushes, 40);
    for (uint64_t i = 0; i < 40; i++)
        assert_durable(i * UNIT_BLOCKS + i);
    assert_true(extents_adjacent(&rig.extents, UNIT_BLOCKS - 2, UNIT_BLOCKS - 1));
    assert_false(extents_adjacent(&rig.extents, UNIT_BLOCKS - 1, UNIT_BLOCKS));
}

/* Linux reports a failed write to only one flush, which may be that of an allocation. */
TEST(a_checkpoint_waits_for_the_flush_of_an_allocation)
{
    begin(1, 64, 64);
    want(1, 1);
    struct sim_disk *disk = rig_disk_of(&rig, 0);
    write_block(0);
    sim_disk_timing(disk)->flush_ns = (struct sim_range){NS_PER_S, NS_PER_S};
    sim_disk_fail(disk, SIM_FLUSH, 0, 1, EIO);
    wanted_blocks = 64 * MIB_BLOCKS;
    run(NS_PER_S / 2);
    sim_disk_timing(disk)->flush_ns = (struct sim_range){1, 1};
    RIG_KICKS_UNTIL(&rig, rig.env.dead || extents_flush(&rig.extents));
    assert_int_equal(rig.fatal, -EIO);
    assert_int_equal(provisioned_mib(), STEP_MIB);
}

/* ---- everything at random ---- */

/* Each used slab has its first block written. The test keeps the bitmap across crashes. */
static void restart(const uint32_t *slab, unsigned n)
{
    rig_crash(&rig, rig_random(&rig, 2) ? SIM_POWER : SIM_KILL);
    rig_start(&rig);
    for (unsigned i = 0; i < n; i++)
        assert_true(allocator_adopt_slab(&rig.allocator, slab[i]));
}

TEST(used_blocks_survive_and_provisioned_blocks_can_be_written)
{
    for (uint64_t seed = 1; seed <= 10; seed++) {
        uint32_t slab[300];
        unsigned n = 0;
        if (seed > 1)
            rig_free(&rig);
        begin(seed, 48, 192);
        for (unsigned step = 0; step < ARRAY_LEN(slab); step++) {
            if (rig_random(&rig, 10) == 0)
                sim_dir_set_capacity(rig.dir, rig_random(&rig, 300 * MIB));
            if (rig_random(&rig, 5) == 0)
                wanted_blocks = rig_random(&rig, 2) ? rig_random(&rig, 200 * MIB_BLOCKS) : 0;
            run(rig_random(&rig, rig_random(&rig, 2) ? NS_PER_MS : 15 * NS_PER_S));
            rig.allocator.cursor[FREE_SLABS] = (uint32_t)rig_random(&rig, 192 * MIB / SLAB_BYTES);
            if (rig_random(&rig, 20) == 0) {
                restart(slab, n);
            } else if (n > 0 && rig_random(&rig, 2)) {
                assert_durable((uint64_t)slab[--n] * SLAB_BLOCKS);
                allocator_release_slab(&rig.allocator, slab[n], false);
                allocator_promote(&rig.allocator);
            } else if (allocator_take_slabs(&rig.allocator, 1, &slab[n])) {
                write_block((uint64_t)slab[n++] * SLAB_BLOCKS);
                RIG_KICKS_UNTIL(&rig, extents_flush(&rig.extents));
            }
            assert_true(rig_host_bytes(&rig) >= provisioned_mib() * MIB);
        }
        while (n > 0)
            assert_durable((uint64_t)slab[--n] * SLAB_BLOCKS);
        allocator_check(&rig.allocator);
        assert_int_equal(rig.fatal, 0);
    }
}

EACH_TEST(WITH(NULL, end));
