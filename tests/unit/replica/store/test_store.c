/* SPDX-License-Identifier: Apache-2.0 */
/* Compares the store with its model, for entries of all kinds and sizes, and across checkpoints and
 * restarts. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

static struct store_test test, *const t = &test;

static void run_at_random(uint64_t seed, unsigned n_groups, unsigned runs, unsigned ops)
{
    t_init(t, seed);
    t->n_extents = 1;
    t->capacity_bytes = 8 * t->extent_bytes;
    t_format(t);
    t_start_ok(t);
    for (unsigned i = 0; i < n_groups; i++)
        t_create(t, 700 + 600 * i);
    t_settle(t);
    for (unsigned run = 0; run < runs; run++) {
        for (unsigned i = 0; i < ops; i++) {
            t_random(t, 64);
            assert_int_equal(t->fatal, 0);
            if (sim_rand(t->world) % 100 == 0)
                store_checkpoint(t->store);
        }
        t_read_settle(t);
        for (unsigned i = 0; i < n_groups; i++)
            t_check_image(t, i);
        unsigned how = (unsigned)(sim_rand(t->world) % 3);
        if (how == 0)
            t_stop(t);
        else
            t_crash(t, how == 1 ? SIM_KILL : SIM_POWER);
        t_audit_clean(t);
        t_start_ok(t);
    }
    t_end(t);
}

TEST(random_operations_match_the_model)
{
    for (uint64_t seed = 100; seed < 108; seed++)
        run_at_random(seed, 1 + (unsigned)(seed % 3), 5, 300);
    run_at_random(200, T_GROUPS, 4, 400);
}

/* The process crashes at a random I/O operation, with reads and checkpoints in flight. The variable
 * QBD_STORE_SEEDS sets the number of seeds. */
TEST(random_crashes_lose_nothing_durable)
{
    const char *more = getenv("QBD_STORE_SEEDS");
    for (uint64_t seed = 300; seed < 300 + (more ? strtoull(more, NULL, 10) : 12); seed++) {
        t_init(t, seed);
        t_set_extents(t, 1, 4 * MIB);
        t->wal_bytes = seed % 3 ? 4 * MIB : WAL_MIN_BYTES; /* A batch must fit the largest write. */
        t->capacity_bytes = seed % 2 ? 16 * MIB : 64 * MIB;
        t_set_up(t, 700);
        t_create(t, 2200); /* The smaller store is nearly full with these groups. */
        t_settle(t);
        for (unsigned run = 0; run < 6; run++) {
            t->crash_how = sim_chance(t->world, 3) ? SIM_KILL : SIM_POWER;
            t->crash_at = t->events + 1 + sim_rand(t->world) % 600;
            while (!t->crashed) {
                if (run % 3 == 2) /* Write-back is throttled while clients are active. */
                    store_note_client(t->store);
                t_random(t, seed % 3 ? 64 : ENTRY_MAX_BLOCKS);
                assert_int_equal(t->fatal, 0);
                if (!t->crashed && sim_chance(t->world, 30))
                    store_checkpoint(t->store);
            }
            t_crash(t, t->crash_how);
            t_audit_clean(t);
            t_start_ok(t);
        }
        t_end(t);
    }
}

/* Write-back frees memory before its checkpoint header is durable, and new entries take that
 * memory. After a crash, replay must hold both generations, which exceeds the limit. */
TEST(replay_may_exceed_the_limit_on_memory)
{
    t_init(t, 31);
    t->wal_bytes = 32u << 20;
    t->memory_bytes = 8u << 20;
    t_set_extents(t, 4, 16 * MIB);
    t_format(t);
    t_start_ok(t);
    unsigned g = t_create(t, 16384);
    t_settle(t);
    struct sim_disk_timing *meta = sim_disk_timing(t->meta), fast = *meta;
    meta->durable_ns =
        /* No checkpoint header becomes durable. */
        t_exactly(3600 * NS_PER_S);
    uint64_t bytes = 0;
    for (uint64_t block = 0; store_has_room(t->store); block += 16, bytes += 15 * BLOCK_SIZE) {
        t_append_anyway(t, g, ENTRY_WRITE, block, 15);
        t_commit_all(t);
        t_run(t, 10 * NS_PER_MS);
    }
    assert_true(bytes > t->memory_bytes && t->store->checkpoint.state == CHECKPOINT_META);
    *meta = fast;
    t_crash(t, SIM_POWER);
    assert_int_equal(t_start(t), 0);
    t_checkpoint(t); /* It frees the memory that reads need. */
    assert_true(store_has_room(t->store));
    t_restart(t, SIM_POWER);
    t_check_image(t, g);
    t_stop(t);
    t_free(t);
}
