/* SPDX-License-Identifier: Apache-2.0 */
/* The store against its model: entries of all kinds and sizes, reads at every applied slot,
 * checkpoints, restarts. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

static void test_write_read_restart(void **state)
{
    struct store_test t;
    t_begin(&t, 1);
    t_create(&t, 4096);
    t_append(&t, 0, ENTRY_WRITE, 10, 20);
    t_append(&t, 0, ENTRY_WRITE, 15, 1);
    t_append(&t, 0, ENTRY_TRIM, 16, 2);
    t_append(&t, 0, ENTRY_WRITE, 500, 60); /* over the edge of a leaf */
    t_commit_all(&t);
    assert_int_equal(store_applied(t.store, 1), 4);
    t_check_image(&t, 0);
    t_stop(&t);
    t_audit_clean(&t);
    t_start_ok(&t);
    assert_int_equal(store_applied(t.store, 1), 4);
    t_stop(&t);
    t_free(&t);
}

/* What is committed but in no checkpoint comes back from the WAL: the COMMIT is learned again, the
 * entries are there.
 */
static void test_power_cut_without_checkpoint(void **state)
{
    struct store_test t;
    t_begin(&t, 2);
    t_create(&t, 4096);
    t_promise(&t, 0, 7);
    for (unsigned i = 0; i < 50; i++)
        t_append(&t, 0, ENTRY_WRITE, i * 7, 9);
    t_commit_all(&t);
    t_append(&t, 0, ENTRY_WRITE, 0, 64);
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    t_stop(&t);
    t_audit_clean(&t);
    t_free(&t);
}

static void random_life(uint64_t seed, unsigned n_groups, unsigned lives, unsigned ops)
{
    struct store_test t;
    t_init(&t, seed);
    t.n_extents = n_groups > 3 ? 14 : 4;
    t.capacity_bytes = t.n_extents * t.extent_bytes;
    t_format(&t);
    t_start_ok(&t);
    for (unsigned i = 0; i < n_groups; i++)
        t_create(&t, 700 + 600 * i);
    t_settle(&t);
    for (unsigned life = 0; life < lives; life++) {
        for (unsigned i = 0; i < ops; i++) {
            t_random(&t, 64);
            assert_int_equal(t.fatal, 0);
            if (sim_rand(t.world) % 100 == 0)
                store_checkpoint(t.store);
        }
        t_read_settle(&t);
        for (unsigned i = 0; i < n_groups; i++)
            t_check_image(&t, i);
        unsigned how = (unsigned)(sim_rand(t.world) % 3);
        if (how == 0)
            t_stop(&t);
        else
            t_crash(&t, how == 1 ? SIM_KILL : SIM_POWER);
        if (how == 0)
            t_audit_clean(&t);
        for (unsigned i = 0; i < n_groups && how == 0; i++)
            t_check_changed(&t, i);
        t_start_ok(&t);
    }
    t_stop(&t);
    t_audit_clean(&t);
    t_free(&t);
}

static void test_random_lives(void **state)
{
    for (uint64_t seed = 100; seed < 108; seed++)
        random_life(seed, 1 + (unsigned)(seed % 3), 5, 300);
}

static void test_many_groups(void **state)
{
    random_life(200, T_GROUPS, 4, 400);
}

static void test_can_create(void **state)
{
    struct store_test t;
    t_begin(&t, 3);
    t_create(&t, 100);
    t_settle(&t);
    assert_false(store_can_create(t.store, 1));
    assert_false(store_can_create(t.store, 0));
    assert_true(store_can_create(t.store, 2));
    t_stop(&t);
    t_free(&t);
}

/* A checkpoint gives back memory as it goes, and what came in its place has to be replayed with all
 * that it had: more than fits. */
static void test_more_is_replayed_than_fits(void **state)
{
    struct store_test t;
    t_init(&t, 31);
    t.wal_bytes = 32u << 20;
    t.memory_bytes = 8u << 20;
    t.n_extents = 8;
    t.capacity_bytes = t.n_extents * t.extent_bytes;
    t_format(&t);
    t_start_ok(&t);
    unsigned g = t_create(&t, 16384);
    t_settle(&t);
    struct sim_disk_timing *meta = sim_disk_timing(t.meta), fast = *meta;
    meta->durable_ns =
        (struct sim_range){3600 * NS_PER_S, 3600 * NS_PER_S}; /* no root from now on */
    uint64_t bytes = 0;
    for (uint64_t block = 0; store_has_room(t.store); block += 16, bytes += 15 * BLOCK_SIZE) {
        t_append_anyway(&t, g, ENTRY_WRITE, block, 15);
        t_commit_all(&t);
        t_run(&t, 10 * NS_PER_MS);
    }
    assert_true(bytes > t.memory_bytes && t.store->checkpoint.state == CHECKPOINT_ROOT);
    *meta = fast;
    t_crash(&t, SIM_POWER);
    assert_int_equal(t_start(&t), 0);
    t_checkpoint(&t); /* until then there is no memory for reads */
    assert_true(store_has_room(t.store));
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    t_check_image(&t, g);
    t_stop(&t);
    t_free(&t);
}

int main(int argc, char **argv)
{
    if (argc > 1) /* one test, by name or pattern */
        cmocka_set_test_filter(argv[1]);
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_write_read_restart),
        cmocka_unit_test(test_power_cut_without_checkpoint),
        cmocka_unit_test(test_random_lives),
        cmocka_unit_test(test_many_groups),
        cmocka_unit_test(test_can_create),
        cmocka_unit_test(test_more_is_replayed_than_fits),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
