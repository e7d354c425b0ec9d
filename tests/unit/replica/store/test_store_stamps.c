/* SPDX-License-Identifier: Apache-2.0 */
/* A store passes all its own stamps, unless it went back in time (docs/internals/stamps.md). */
#include "tests/lib/store/store_harness.h"

static struct store_test test, *const t = &test;

static struct stamp promise(void)
{
    t_promise(t, 0, t->group[0].promised + 1);
    t_settle(t);
    return *store_stamp(t->store);
}

static void begin(uint64_t seed)
{
    t_begin(t, seed);
    t_create(t, 2048);
    t_settle(t);
}

static void restore(struct sim_disk *wal, struct sim_disk *meta)
{
    t_crash(t, SIM_POWER);
    sim_disk_copy(t->wal, wal);
    sim_disk_copy(t->meta, meta);
    assert_int_equal(t_start(t), 0);
}

static void damage_list(unsigned copy)
{
    sim_disk_poke(t->meta, meta_starts_offset(&t->geometry) + copy * BLOCK_SIZE + 20, "rot", 3);
}

TEST(an_image_of_a_running_disk_fails_however_far_it_writes_on)
{
    begin(1);
    struct stamp before = promise();
    struct sim_disk *wal = t_copy_disk(t, t->wal), *meta = t_copy_disk(t, t->meta);
    struct stamp after = promise();
    restore(wal, meta);
    for (unsigned i = 0; i < 5; i++) {
        assert_true(store_check_stamp(t->store, &before));
        assert_false(store_check_stamp(t->store, &after));
        promise();
    }
    assert_true(store_stamp(t->store)->batch > after.batch);
    t_free(t);
}

TEST(a_copy_fails_the_stamp_of_the_other_copy)
{
    begin(2);
    struct sim_disk *wal = t_copy_disk(t, t->wal), *meta = t_copy_disk(t, t->meta);
    t_restart(t, SIM_POWER);
    struct stamp other = promise();
    restore(wal, meta);
    struct stamp own = promise();
    assert_int_equal(own.incarnation, other.incarnation);
    assert_true(own.batch >= other.batch);
    assert_false(store_check_stamp(t->store, &other));
    t_free(t);
}

TEST(a_crash_during_a_start_loses_no_start_even_with_a_damaged_copy)
{
    for (unsigned i = 0; i < 80; i++) {
        begin(i + 1);
        struct stamp reached = promise(), beyond = reached;
        beyond.batch++;
        t_crash(t, SIM_POWER);
        damage_list(i % 2);
        t->crash_how = SIM_POWER;
        t->crash_at = t->events + 1 + i / 4;
        if (t_start(t) == 0 && !t->crashed)
            t_crash(t, SIM_POWER);
        t->crash_at = 0;
        t_start_ok(t);
        assert_true(store_check_stamp(t->store, &reached));
        assert_false(store_check_stamp(t->store, &beyond));
        t_free(t);
    }
}

TEST(a_lost_list_gives_no_verdict)
{
    begin(3);
    struct stamp old = promise();
    damage_list(0);
    damage_list(1);
    t_restart(t, SIM_POWER);
    assert_true(store_check_stamp(t->store, &old));
    t_free(t);
}

TEST(a_stamp_older_than_the_list_gives_no_verdict)
{
    begin(4);
    struct stamp wrong = promise();
    wrong.nonce++;
    for (unsigned i = 0; i < STARTS_KEPT; i++) {
        assert_false(store_check_stamp(t->store, &wrong));
        t_restart(t, SIM_POWER);
    }
    assert_true(store_check_stamp(t->store, &wrong));
    t_free(t);
}
