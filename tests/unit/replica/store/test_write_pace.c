/* SPDX-License-Identifier: Apache-2.0 */
/* The pace of write-back (replica/store/write/throttle.h), in simulated time. It runs at full speed
 * without clients, and evenly with clients. It always ends before the WAL is full. */
#include "tests/lib/store/store_harness.h"

#define SIZE 16384u /* 64 MiB */

static void begin(struct store_test *t, uint64_t seed)
{
    t_init(t, seed);
    t->wal_bytes = 128u << 20;
    t->extent_bytes = 64u << 20;
    t->capacity_bytes = t->n_extents * t->extent_bytes;
    t->options = (struct store_options){.overlay_bytes = 64u << 20, .map_cache_bytes = 1u << 20};
    t->write_twice = true; /* Large writes would need no write-back. */
    t_format(t);
    t_start_ok(t);
    t_create(t, SIZE);
    t_settle(t);
    t_checkpoint(t);
}

static void end(struct store_test *t)
{
    t_check_image(t, 0);
    t_end(t);
}

static void fill(struct store_test *t, unsigned mib)
{
    for (unsigned i = 0; i < 8 * mib; i++)
        t_append(t, 0, ENTRY_WRITE, 32 * i, 32);
    t_commit_all(t);
}

/* Runs in steps of 10 ms with a client request in each, until checkpoints_done reaches `until` or
 * `ns` have passed. Returns the time taken, and stores the most bytes that one step wrote back. */
static uint64_t serve(struct store_test *t, uint64_t until, uint64_t ns, uint64_t *ret_most)
{
    uint64_t begin_ns = io_now(t->r), before = t_stats(t).write_back_bytes;
    *ret_most = 0;
    while (t_stats(t).checkpoints_done < until && io_now(t->r) - begin_ns < ns) {
        store_note_client(t->store);
        t_run(t, 10 * NS_PER_MS);
        uint64_t wrote = t_stats(t).write_back_bytes - before;
        before = t_stats(t).write_back_bytes;
        *ret_most = wrote > *ret_most ? wrote : *ret_most;
    }
    return io_now(t->r) - begin_ns;
}

/* Starts a checkpoint of this size, and returns the value of checkpoints_done at its end. */
static uint64_t begin_checkpoint(struct store_test *t, unsigned mib)
{
    fill(t, mib);
    assert_int_equal(t->store->checkpoint.state, CHECKPOINT_IDLE);
    uint64_t done = t_stats(t).checkpoints_done;
    store_checkpoint(t->store);
    return done + 1;
}

TEST(test_full_speed_without_clients)
{
    struct store_test t;
    begin(&t, 1);
    uint64_t until = begin_checkpoint(&t, 8), from = io_now(t.r);
    while (t_stats(&t).checkpoints_done < until && io_now(t.r) - from < 10 * NS_PER_S)
        t_run(&t, 10 * NS_PER_MS);
    assert_in_range(io_now(t.r) - from, 0, NS_PER_S / 2);
    end(&t);
}

TEST(test_evenly_while_clients_are_there)
{
    struct store_test t;
    uint64_t most;
    begin(&t, 2);
    uint64_t until = begin_checkpoint(&t, 8), ns = serve(&t, until, 20 * NS_PER_S, &most);
    assert_int_equal(t_stats(&t).checkpoints_done, until);
    assert_in_range(ns, NS_PER_S * 8 / 10, NS_PER_S * 15 / 10); /* The lowest rate is 8 MiB/s. */
    assert_in_range(most, 1, 256 << 10);
    end(&t);
}

TEST(test_full_speed_after_the_clients_leave)
{
    struct store_test t;
    uint64_t most;
    begin(&t, 3);
    uint64_t until = begin_checkpoint(&t, 12);
    serve(&t, until, NS_PER_S / 5, &most);
    assert_in_range(t_stats(&t).write_back_bytes, 1, 4 << 20);
    t_run(&t, CLIENTS_NS);
    assert_in_range(t_stats(&t).checkpoints_done, until - 1, until);
    t_run(&t, NS_PER_S / 2);
    assert_int_equal(t_stats(&t).checkpoints_done, until);
    end(&t);
}

/* Write-back follows the appends, so the WAL always has room at any rate of writes. */
static void check_never_too_late(uint64_t seed, uint64_t pause_ns)
{
    struct store_test t;
    uint32_t state = (uint32_t)seed;
    begin(&t, seed);
    uint64_t laps = 4 * t.wal_bytes, from = wal_head_lsn(t.store->wal),
             checkpoints = t_stats(&t).checkpoints_done;
    while (wal_head_lsn(t.store->wal) - from < laps) {
        store_note_client(t.store);
        for (unsigned i = 0; i < 4; i++) {
            state = state * 1664525u + 1013904223u;
            t_append(&t, 0, ENTRY_WRITE, (state >> 8) % (SIZE - 32), 32);
        }
        t_commit_all(&t);
        assert_true(store_has_room(t.store));
        if (pause_ns)
            t_run(&t, pause_ns);
    }
    assert_true(t_stats(&t).checkpoints_done - checkpoints >= 4);
    end(&t);
}

TEST(test_never_too_late)
{
    check_never_too_late(4, 0);
    check_never_too_late(5, 5 * NS_PER_MS);
    check_never_too_late(6, 40 * NS_PER_MS);
}

/* Under a steady load, about 2 MiB are written back for each 2 MiB that arrive. */
TEST(test_as_evenly_as_writes_come)
{
    struct store_test t;
    begin(&t, 9);
    for (unsigned round = 0, block = 0; round < 64; round++) {
        uint64_t before = t_stats(&t).write_back_bytes;
        for (unsigned i = 0; i < 16; i++, block = (block + 32) % SIZE) {
            store_note_client(t.store);
            t_append(&t, 0, ENTRY_WRITE, block, 32);
            t_commit_all(&t);
            t_run(&t, 2 * NS_PER_MS);
        }
        if (round >= 16)
            assert_in_range(t_stats(&t).write_back_bytes - before, 512 << 10, 3 << 20);
    }
    end(&t);
}

/* Runs with clients that write nothing. Returns the largest number of writes that were in flight.
 */
static unsigned deepest(struct store_test *t, uint64_t ns)
{
    unsigned most = 0;
    for (uint64_t end_ns = io_now(t->r) + ns; io_now(t->r) < end_ns;) {
        store_note_client(t->store);
        t_run(t, 10 * NS_PER_MS);
        most = t->store->write_back.in_flight > most ? t->store->write_back.in_flight : most;
    }
    return most;
}

/* The WAL shares its disk with the extents, so each append waits for a queue of write-back. A queue
 * is therefore justified only by a lack of room, and not by a slow disk. */
TEST(test_a_slow_disk_gets_a_queue_only_for_room)
{
    struct store_test t;
    begin(&t, 10);
    for (unsigned i = 0; i < t.n_extents; i++)
        sim_disk_timing(t_extent(&t, i))->write_ns =
            (struct sim_range){50 * NS_PER_MS, 50 * NS_PER_MS};
    begin_checkpoint(&t, 12);
    assert_int_equal(deepest(&t, 2 * NS_PER_S), 1);
    fill(&t, 12);
    assert_int_equal(deepest(&t, NS_PER_S / 5), t.store->env.options.write_back_depth);
    end(&t);
}

static void note(void *user)
{
    *(bool *)user = true;
}

/* Peers keep their logs for the beginning of a resync only for a limited time. */
TEST(test_a_drain_is_not_throttled)
{
    struct store_test t;
    uint64_t most;
    bool drained = false;
    begin(&t, 7);
    uint64_t until = begin_checkpoint(&t, 12);
    serve(&t, until, NS_PER_S / 10, &most);
    assert_int_equal(t_stats(&t).checkpoints_done, until - 1);
    store_drain(t.store, t.group[0].id, note, &drained);
    serve(&t, until + 1, NS_PER_S / 2, &most);
    assert_true(drained);
    store_resync_start_cancel(t.store, t.group[0].id);
    end(&t);
}

TEST(test_an_end_is_not_throttled)
{
    struct store_test t;
    uint64_t most;
    begin(&t, 8);
    uint64_t until = begin_checkpoint(&t, 12), from;
    serve(&t, until, NS_PER_S / 10, &most);
    store_note_client(t.store);
    from = sim_now(t.world);
    t_stop(&t);
    assert_in_range(sim_now(t.world) - from, 0, NS_PER_S / 2);
    t_start_ok(&t);
    end(&t);
}

/* The process crashes during a throttled write-back. */
TEST(test_a_crash_on_the_way)
{
    struct store_test t;
    uint64_t most;
    for (unsigned i = 1; i < 10; i += 2) {
        begin(&t, 20 + i);
        uint64_t until = begin_checkpoint(&t, 8);
        serve(&t, until, i * NS_PER_S / 10, &most);
        t_crash(&t, i % 4 == 1 ? SIM_POWER : SIM_KILL);
        t_start_ok(&t);
        end(&t);
    }
}
