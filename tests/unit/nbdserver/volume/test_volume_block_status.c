/* SPDX-License-Identifier: Apache-2.0 */
/* Tests BLOCK_STATUS and CACHE of a volume over fake replicas. */
#include <stdio.h>
#include <stdlib.h>

#include <errno.h>

#include "tests/lib/nbdserver/volume_harness.h"
#include "tests/lib/test.h"

static void expect_block_status(struct rig *rig, struct request *q,
                                const struct export_extent *want, uint32_t n)
{
    assert_int_equal(await(rig, q), 0);
    assert_int_equal(q->r.n_status_extents, n);
    for (uint32_t i = 0; i < n; i++)
        if (q->extent[i].length != want[i].length || q->extent[i].flags != want[i].flags)
            fail_msg("span %u is %llu bytes, flags %llu", i,
                     (unsigned long long)q->extent[i].length,
                     (unsigned long long)q->extent[i].flags);
}

/* Blocks 2..4 and 8 have data. The fakes report at most three status extents. */
static struct rig *written(uint64_t seed)
{
    struct rig *rig = rig_attached(seed);
    write_value(rig, 2 * BLOCK_SIZE, 3 * BLOCK_SIZE, 5);
    write_value(rig, 8 * BLOCK_SIZE + 100, 1, 5);
    return rig;
}

TEST(test_block_status_stays_within_the_request)
{
    struct rig *rig = written(300);
    struct rig_frontend *f = &rig->frontend[0];
    const struct export_extent whole[] = {{2 * BLOCK_SIZE, STATUS_EXTENT_ZERO},
                                          {3 * BLOCK_SIZE, 0},
                                          {3 * BLOCK_SIZE, STATUS_EXTENT_ZERO}};
    expect_block_status(rig, ask_block_status(f, 0, VOLUME_BYTES, STATUS_EXTENTS_PER_MESSAGE),
                        whole, 3);
    expect_block_status(rig, ask_block_status(f, 0, VOLUME_BYTES, 1), whole, 1);
    /* From within a block to within a block. */
    const struct export_extent part[] = {{BLOCK_SIZE - 10, STATUS_EXTENT_ZERO}, {7, 0}};
    expect_block_status(rig, ask_block_status(f, BLOCK_SIZE + 10, BLOCK_SIZE - 3, 10), part, 2);
    const struct export_extent byte[] = {{1, 0}};
    expect_block_status(rig, ask_block_status(f, 8 * BLOCK_SIZE + 4095, 1, 10), byte, 1);
    rig_free(rig);
}

/* It is told as of the moment of the question or later, whoever is asked. */
TEST(test_block_status_sees_acknowledged_writes)
{
    struct rig *rig = rig_attached(301);
    rig->replica[1].durable_ns = (struct sim_range){30 * NS_PER_MS, 60 * NS_PER_MS};
    for (unsigned i = 0; i < 200; i++) {
        uint64_t at = i % 50 * BLOCK_SIZE;
        bool zero = i / 50 % 2;
        if (zero)
            assert_int_equal(
                await(rig, submit(&rig->frontend[0], EXPORT_ZERO, at, BLOCK_SIZE, NULL, 0, 0)), 0);
        else
            write_value(rig, at, BLOCK_SIZE, 1);
        struct request *q = ask_block_status(&rig->frontend[0], at, BLOCK_SIZE, 1);
        assert_int_equal(await(rig, q), 0);
        assert_int_equal(q->extent[0].flags, zero ? STATUS_EXTENT_ZERO : 0);
    }
    rig_free(rig);
}

TEST(test_block_status_tries_another_replica)
{
    struct rig *rig = written(302);
    const struct export_extent data[] = {{3 * BLOCK_SIZE, 0}};
    rig->replica[0].behind = rig->replica[1].behind = 3;
    expect_block_status(rig, ask_block_status(&rig->frontend[0], 2 * BLOCK_SIZE, MIB, 1), data, 1);
    rig->replica[1].mute_reads = true;
    for (unsigned i = 0; i < 20; i++)
        expect_block_status(rig, ask_block_status(&rig->frontend[0], 2 * BLOCK_SIZE, MIB, 1), data,
                            1);
    struct request *q = ask_block_status(&rig->frontend[0], 2 * BLOCK_SIZE, MIB, 1);
    fake_replica_drop_connections(&rig->replica[0]);
    expect_block_status(rig, q, data, 1);
    rig->replica[1].mute_reads = false;
    rig_free(rig);
}

static uint64_t cached(const struct rig *rig)
{
    uint64_t n = 0;
    for (unsigned i = 0; i < REPLICAS; i++)
        n += rig->replica[i].n_cached;
    return n;
}

TEST(test_cache_reaches_a_replica)
{
    struct rig *rig = written(303);
    assert_int_equal(await(rig, submit(&rig->frontend[0], EXPORT_CACHE, 100, 1, NULL, 0, 0)), 0);
    assert_int_equal(cached(rig), 1);
    struct request *q =
        submit(&rig->frontend[0], EXPORT_CACHE, BLOCK_SIZE - 1, 3 * MIB, NULL, 0, 0);
    assert_int_equal(await(rig, q), 0);
    assert_int_equal(q->r.n_pieces, 0);
    assert_int_equal(cached(rig), 1 + 3 * MIB / BLOCK_SIZE + 1);
    rig_free(rig);
}

TEST(test_cache_of_a_block_damaged_everywhere)
{
    struct rig *rig = written(304);
    rig->replica[0].bad[3] = rig->replica[1].bad[3] = true;
    assert_int_equal(
        await(rig, submit(&rig->frontend[0], EXPORT_CACHE, 0, 10 * BLOCK_SIZE, NULL, 0, 0)), 0);
    rig->replica[2].bad[3] = true;
    assert_int_equal(
        await(rig, submit(&rig->frontend[0], EXPORT_CACHE, 0, 10 * BLOCK_SIZE, NULL, 0, 0)), EIO);
    check_value(rig, 4 * BLOCK_SIZE, BLOCK_SIZE, 5);
    rig_free(rig);
}

/* Nobody waits for the rest of what a client that is gone wanted. */
TEST(test_cache_ends_with_its_client)
{
    struct rig *rig = written(305);
    struct request *q = submit(&rig->frontend[0], EXPORT_CACHE, 0, 4 * MIB, NULL, 0, 0);
    q->r.abandoned = true;
    assert_int_equal(await(rig, q), 0);
    assert_int_equal(cached(rig), MIB / BLOCK_SIZE);
    rig_free(rig);
}
