/* SPDX-License-Identifier: Apache-2.0 */
/* Compares the store with its model, for entries of all kinds and sizes, and across checkpoints and
 * restarts. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

TEST(test_write_read_restart)
{
    struct store_test t;
    t_begin(&t, 1);
    t_create(&t, 4096);
    t_append(&t, 0, ENTRY_WRITE, 10, 20);
    t_append(&t, 0, ENTRY_WRITE, 15, 1);
    t_append(&t, 0, ENTRY_TRIM, 16, 2);
    t_append(&t, 0, ENTRY_WRITE, 500, 60); /* It spans two chunks. */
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

/* Replay restores the committed entries that no checkpoint contains. */
TEST(test_power_cut_without_checkpoint)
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
    t_end(&t);
}

static void run_at_random(uint64_t seed, unsigned n_groups, unsigned runs, unsigned ops)
{
    struct store_test t;
    t_init(&t, seed);
    t.n_extents = 1;
    t.capacity_bytes = 8 * t.extent_bytes;
    t_format(&t);
    t_start_ok(&t);
    for (unsigned i = 0; i < n_groups; i++)
        t_create(&t, 700 + 600 * i);
    t_settle(&t);
    for (unsigned run = 0; run < runs; run++) {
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
        t_audit_clean(&t);
        t_start_ok(&t);
    }
    t_end(&t);
}

TEST(test_random_operations)
{
    for (uint64_t seed = 100; seed < 108; seed++)
        run_at_random(seed, 1 + (unsigned)(seed % 3), 5, 300);
}

/* The process crashes at a random I/O operation, with reads and checkpoints in flight. The variable
 * QBD_STORE_SEEDS sets the number of seeds. */
TEST(test_random_crashes)
{
    const char *more = getenv("QBD_STORE_SEEDS");
    for (uint64_t seed = 300; seed < 300 + (more ? strtoull(more, NULL, 10) : 12); seed++) {
        struct store_test t;
        t_init(&t, seed);
        t_set_extents(&t, 1, 4 * MIB);
        t.wal_bytes = seed % 3 ? 4 * MIB : WAL_MIN_BYTES; /* A batch must fit the largest write. */
        t.capacity_bytes = seed % 2 ? 16 * MIB : 64 * MIB;
        t_format(&t);
        t_start_ok(&t);
        t_create(&t, 700);
        t_create(&t, 2200); /* The smaller store is nearly full with these groups. */
        t_settle(&t);
        for (unsigned run = 0; run < 6; run++) {
            t.crash_how = sim_chance(t.world, 3) ? SIM_KILL : SIM_POWER;
            t.crash_at = t.events + 1 + sim_rand(t.world) % 600;
            while (!t.crashed) {
                t_random(&t, seed % 3 ? 64 : ENTRY_MAX_BLOCKS);
                assert_int_equal(t.fatal, 0);
                if (!t.crashed && sim_chance(t.world, 30))
                    store_checkpoint(t.store);
            }
            t_crash(&t, t.crash_how);
            t_audit_clean(&t);
            t_start_ok(&t);
        }
        t_end(&t);
    }
}

TEST(test_many_groups)
{
    run_at_random(200, T_GROUPS, 4, 400);
}

TEST(test_can_create)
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

/* Write-back frees memory before its checkpoint header is durable, and new entries take that
 * memory. After a crash, replay must hold both generations, which exceeds the limit. */
TEST(test_more_is_replayed_than_fits)
{
    struct store_test t;
    t_init(&t, 31);
    t.wal_bytes = 32u << 20;
    t.memory_bytes = 8u << 20;
    t_set_extents(&t, 4, 16 * MIB);
    t_format(&t);
    t_start_ok(&t);
    unsigned g = t_create(&t, 16384);
    t_settle(&t);
    struct sim_disk_timing *meta = sim_disk_timing(t.meta), fast = *meta;
    meta->durable_ns =
        /* No checkpoint header becomes durable. */
        (struct sim_range){3600 * NS_PER_S, 3600 * NS_PER_S};
    uint64_t bytes = 0;
    for (uint64_t block = 0; store_has_room(t.store); block += 16, bytes += 15 * BLOCK_SIZE) {
        t_append_anyway(&t, g, ENTRY_WRITE, block, 15);
        t_commit_all(&t);
        t_run(&t, 10 * NS_PER_MS);
    }
    assert_true(bytes > t.memory_bytes && t.store->checkpoint.state == CHECKPOINT_META);
    *meta = fast;
    t_crash(&t, SIM_POWER);
    assert_int_equal(t_start(&t), 0);
    t_checkpoint(&t); /* It frees the memory that reads need. */
    assert_true(store_has_room(t.store));
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    t_check_image(&t, g);
    t_stop(&t);
    t_free(&t);
}
