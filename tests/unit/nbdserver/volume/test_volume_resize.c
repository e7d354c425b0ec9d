/* SPDX-License-Identifier: Apache-2.0 */
/* Tests resizing under load, and crashes of the front end during it (docs/internals/resize.md). */
#include <stdlib.h>

#include <errno.h>
#include <stdio.h>
#include <string.h>

#include "nbdserver/volume/volume_internal.h"
#include "tests/lib/nbdserver/volume_harness.h"
#include "tests/lib/test.h"

#define HALF (VOLUME_BYTES / 2)

static void begin(struct rig *rig, struct rig_command *z, uint64_t bytes)
{
    struct group_command o = command_draft(rig);
    o.membership.size_blocks = bytes / BLOCK_SIZE;
    command_begin(rig, &o, z);
}

static bool is_trimmed(void *user)
{
    const struct group_session *lead = ((struct rig *)user)->frontend[0].volume->lead;
    return label_untrimmed_end(&lead->membership.label) == 0 && lead->change.state == CHANGE_NONE;
}

/* The end of a trim is a change of its own, after which a manager would repeat its command. */
static int resize(struct rig *rig, uint64_t bytes)
{
    struct rig_command z;
    assert_true(sim_run_until(rig->world, is_trimmed, rig, 10 * NS_PER_S));
    begin(rig, &z, bytes);
    return command_await(rig, &z);
}

static int ask(struct rig *rig, enum export_op op, uint64_t offset)
{
    return await(rig, submit(&rig->frontend[0], op, offset, 4096, NULL, 9, 0));
}

TEST(a_removed_range_is_zero_after_growth)
{
    struct rig *rig = rig_attached(1);
    struct export *x = rig->frontend[0].export;
    write_value(rig, 0, VOLUME_BYTES, 1);
    struct group_command outdated = command_draft(rig);
    assert_int_equal(x->size_bytes, VOLUME_BYTES);
    unsigned states = rig->frontend[0].states;
    assert_int_equal(resize(rig, HALF), 0);
    assert_int_equal(x->size_bytes, HALF);
    assert_true(rig->frontend[0].states > states);
    assert_int_equal(resize(rig, HALF), 0); /* again */
    assert_int_equal(command_run(rig, &outdated), ESTALE);
    /* Who was told of a larger volume. */
    assert_int_equal(ask(rig, EXPORT_WRITE, HALF), ENOSPC);
    assert_int_equal(ask(rig, EXPORT_ZERO, HALF - 2048), ENOSPC);
    assert_int_equal(ask(rig, EXPORT_READ, HALF), EINVAL);
    assert_int_equal(ask(rig, EXPORT_TRIM, UINT64_MAX - 1024), EINVAL);
    assert_int_equal(ask(rig, EXPORT_FLUSH, 0), 0);
    check_value(rig, 0, HALF, 1);
    /* A change of the voters leaves the size as it is. */
    struct group_command two = command_draft(rig);
    two.membership.voter[--two.membership.n_voters] = (struct uuid){0};
    assert_int_equal(command_run(rig, &two), 0);
    assert_int_equal(x->size_bytes, HALF);
    assert_int_equal(resize(rig, VOLUME_BYTES - 4096), 0);
    check_value(rig, 0, HALF, 1);
    check_value(rig, HALF, HALF - 4096, 0);
    assert_int_equal(ask(rig, EXPORT_WRITE, VOLUME_BYTES - 8192), 0);
    assert_int_equal(ask(rig, EXPORT_WRITE, VOLUME_BYTES - 4096), ENOSPC);
    rig_free(rig);
}

/* What is under way beyond the new end when it shrinks is done first, and leaves nothing behind. */
TEST(requests_under_way_end_before_the_volume_does)
{
    struct rig *rig = rig_attached(2);
    struct request *q[60];
    struct rig_command z;
    for (unsigned i = 0; i < 60; i++)
        q[i] = submit(&rig->frontend[0], EXPORT_WRITE,
                      VOLUME_BYTES - (i + 1) * (VOLUME_BYTES / 61) + 512, 3000, NULL, 7, 0);
    begin(rig, &z, HALF);
    struct rig_command other;
    begin(rig, &other, HALF / 2);
    assert_int_equal(command_await(rig, &other), EBUSY);
    for (unsigned i = 0; i < 60; i++)
        assert_int_equal(await(rig, q[i]), 0);
    assert_int_equal(command_await(rig, &z), 0);
    assert_int_equal(resize(rig, VOLUME_BYTES), 0);
    check_value(rig, HALF, VOLUME_BYTES - HALF, 0);
    rig_free(rig);
}

/* A write across the new end waits for a part of a block before it, below the end: that is nothing
 * to the trim, which would get its slot first. (Where the new end is also an end of entries, there
 * is no such write.) */
TEST(a_write_across_the_new_end_is_not_overtaken_by_the_trim)
{
    const uint64_t end = HALF + 5 * 4096;
    for (unsigned seed = 1; seed <= 8; seed++) {
        struct rig *rig = rig_attached(seed);
        struct rig_command z;
        struct request *part =
            submit(&rig->frontend[0], EXPORT_WRITE, end - 4096 + 512, 512, NULL, 6, 0);
        struct request *across =
            submit(&rig->frontend[0], EXPORT_WRITE, end - 4096, 3 * 4096, NULL, 7, 0);
        begin(rig, &z, end);
        assert_int_equal(await(rig, part), 0);
        assert_int_equal(await(rig, across), 0);
        assert_int_equal(command_await(rig, &z), 0);
        assert_int_equal(resize(rig, VOLUME_BYTES), 0);
        check_value(rig, end - 4096, 4096, 7);
        check_value(rig, end, VOLUME_BYTES - end, 0);
        rig_free(rig);
    }
}

/* The front end ends at some moment of a resize. Its successor finds one size or the other, and
 * whoever shrank it asks again. */
TEST(any_end_of_the_front_end_leaves_one_size_or_the_other)
{
    unsigned old = 0, new = 0;
    for (uint64_t us = 1; us < 20000; us += us / 4 + 37) {
        bool kill = us % 2;
        struct rig *rig = rig_attached(us);
        struct rig_command z;
        write_value(rig, 0, VOLUME_BYTES, 3);
        begin(rig, &z, HALF);
        struct request *late = submit(&rig->frontend[0], EXPORT_WRITE, HALF, 4096, NULL, 4, 0);
        sim_run_for(rig->world, us * 1000);
        for (unsigned i = 0; kill && i < REPLICAS; i++)
            cut(rig, 0, i); /* nobody hears of its end either */
        rig_stop_frontend(rig, 0);
        assert_true(late->done);
        for (unsigned i = 0; kill && i < REPLICAS; i++)
            heal(rig, 0, i);
        rig_start_frontend(rig, 0, 0);
        rig_attach(rig, 0);
        uint64_t size = rig->frontend[0].export->size_bytes;
        assert_true(size == HALF || size == VOLUME_BYTES);
        old += size != HALF;
        new += size == HALF;
        if (size != HALF) /* Only the late write may have changed anything. */
            check_value(rig, HALF + 4096, HALF - 4096, 3);
        check_value(rig, 0, HALF, 3);
        assert_int_equal(resize(rig, HALF), 0);
        assert_int_equal(resize(rig, VOLUME_BYTES), 0);
        check_value(rig, 0, HALF, 3);
        check_value(rig, HALF, HALF, 0);
        rig_free(rig);
    }
    assert_true(old > 0 && new > 0);
}

static bool is_proposed(void *user)
{
    return ((struct rig *)user)->frontend[0].volume->lead->proposer->has_uncommitted;
}

/* Proposed when the replicas were lost: whoever asked was told that it is open, and asks for
 * another size. */
TEST(no_other_size_before_the_last_one_is_committed)
{
    struct rig *rig = rig_attached(5);
    struct rig_command z;
    write_value(rig, 0, VOLUME_BYTES, 1);
    begin(rig, &z, HALF / 2);
    assert_true(sim_run_until(rig->world, is_proposed, rig, 60 * NS_PER_S));
    for (unsigned i = 0; i < REPLICAS; i++)
        cut(rig, 0, i);
    assert_int_equal(command_await(rig, &z), ETIMEDOUT);
    assert_int_equal(resize(rig, HALF), ENOTCONN);
    for (unsigned i = 0; i < REPLICAS; i++)
        heal(rig, 0, i);
    assert_int_equal(await(rig, submit(&rig->frontend[0], EXPORT_WRITE, 0, 4096, NULL, 1, 0)), 0);
    assert_int_equal(rig->frontend[0].export->size_bytes, HALF / 2);
    assert_int_equal(resize(rig, VOLUME_BYTES), 0);
    check_value(rig, 0, HALF / 2, 1);
    check_value(rig, HALF / 2, VOLUME_BYTES - HALF / 2, 0);
    rig_free(rig);
}

/* It may have been replaced, and the volume have another size by now. */
TEST(a_resize_is_not_confirmed_without_a_lease)
{
    struct rig *rig = rig_attached(6);
    for (unsigned i = 0; i < REPLICAS; i++)
        cut(rig, 0, i);
    sim_run_for(rig->world, 5 * NS_PER_S);
    assert_int_equal(resize(rig, VOLUME_BYTES), ENOTCONN);
    for (unsigned i = 0; i < REPLICAS; i++)
        heal(rig, 0, i);
    write_value(rig, 0, 4096, 1);
    assert_int_equal(resize(rig, VOLUME_BYTES), 0);
    rig_free(rig);
}

/* It hears from the replicas, for whoever asks it meanwhile. */
TEST(a_front_end_that_stands_by_learns_the_size)
{
    struct rig *rig = rig_attached(4);
    rig_start_frontend(rig, 1, 0);
    sim_run_for(rig->world, 2 * NS_PER_S);
    assert_int_equal(rig->frontend[1].export->size_bytes, VOLUME_BYTES);
    assert_int_equal(resize(rig, HALF), 0);
    sim_run_for(rig->world, 3 * NS_PER_S);
    assert_false(rig->frontend[1].export->attached);
    assert_int_equal(rig->frontend[1].export->size_bytes, HALF);
    assert_int_equal(resize(rig, VOLUME_BYTES), 0);
    sim_run_for(rig->world, 3 * NS_PER_S);
    assert_int_equal(rig->frontend[1].export->size_bytes, VOLUME_BYTES);
    rig_free(rig);
}
