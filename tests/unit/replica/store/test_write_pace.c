/* SPDX-License-Identifier: Apache-2.0 */
/* The pace of write-back (replica/store/write/throttle.h), in simulated time. It runs at full speed
 * without clients, and evenly with clients. It always ends before the WAL is full. */
#include "tests/lib/store/store_harness.h"

static struct store_test test, *const t = &test;

#define SIZE 16384u /* 64 MiB */

static void begin(uint64_t seed)
{
    t_init(t, seed);
    t->wal_bytes = 128u << 20;
    t->extent_bytes = 64u << 20;
    t->capacity_bytes = t->n_extents * t->extent_bytes;
    t->options = (struct store_options){.overlay_bytes = 64u << 20, .map_cache_bytes = 1u << 20};
    t->write_twice = true; /* Large writes would need no write-back. */
    t_set_up(t, SIZE);
    t_checkpoint(t);
}

static void fill(unsigned mib)
{
    for (unsigned i = 0; i < 8 * mib; i++)
        t_append(t, 0, ENTRY_WRITE, 32 * i, 32);
    t_commit_all(t);
}

static uint64_t largest_step_bytes; /* The most that one step of serve() has written back. */

/* Runs in steps of 10 ms with a client request in each, until checkpoints_done reaches `until` or
 * `ns` have passed. Returns the time taken. */
static uint64_t serve(uint64_t until, uint64_t ns)
{
    uint64_t begin_ns = io_now(t->r), before = t_stats(t).write_back_bytes;
    largest_step_bytes = 0;
    while (t_stats(t).checkpoints_done < until && io_now(t->r) - begin_ns < ns) {
        store_note_client(t->store);
        t_run(t, 10 * NS_PER_MS);
        uint64_t wrote = t_stats(t).write_back_bytes - before;
        before = t_stats(t).write_back_bytes;
        largest_step_bytes = wrote > largest_step_bytes ? wrote : largest_step_bytes;
    }
    return io_now(t->r) - begin_ns;
}

/* Starts a checkpoint of this size, and returns the value of checkpoints_done at its end. */
static uint64_t begin_checkpoint(unsigned mib)
{
    fill(mib);
    assert_int_equal(t->store->checkpoint.state, CHECKPOINT_IDLE);
    uint64_t done = t_stats(t).checkpoints_done;
    store_checkpoint(t->store);
    return done + 1;
}

TEST(full_speed_without_clients)
{
    begin(1);
    uint64_t until = begin_checkpoint(8), from = io_now(t->r);
    while (t_stats(t).checkpoints_done < until && io_now(t->r) - from < 10 * NS_PER_S)
        t_run(t, 10 * NS_PER_MS);
    assert_in_range(io_now(t->r) - from, 0, NS_PER_S / 2);
    t_end(t);
}

TEST(it_is_spread_evenly_while_clients_are_active)
{
    begin(2);
    uint64_t until = begin_checkpoint(8), ns = serve(until, 20 * NS_PER_S);
    assert_int_equal(t_stats(t).checkpoints_done, until);
    assert_in_range(ns, NS_PER_S * 8 / 10, NS_PER_S * 15 / 10); /* The lowest rate is 8 MiB/s. */
    assert_in_range(largest_step_bytes, 1, 256 << 10);
    t_end(t);
}

TEST(full_speed_after_the_clients_leave)
{
    begin(3);
    uint64_t until = begin_checkpoint(12);
    serve(until, NS_PER_S / 5);
    assert_in_range(t_stats(t).write_back_bytes, 1, 4 << 20);
    t_run(t, CLIENTS_NS);
    assert_in_range(t_stats(t).checkpoints_done, until - 1, until);
    t_run(t, NS_PER_S / 2);
    assert_int_equal(t_stats(t).checkpoints_done, until);
    t_end(t);
}

/* Write-back follows the appends, so the WAL always has room at any rate of writes. */
static void check_never_too_late(uint64_t seed, uint64_t pause_ns)
{
    uint32_t state = (uint32_t)seed;
    begin(seed);
    uint64_t laps = 4 * t->wal_bytes, from = wal_head_lsn(t->store->wal),
             checkpoints = t_stats(t).checkpoints_done;
    while (wal_head_lsn(t->store->wal) - from < laps) {
        store_note_client(t->store);
        for (unsigned i = 0; i < 4; i++) {
            state = state * 1664525u + 1013904223u;
            t_append(t, 0, ENTRY_WRITE, (state >> 8) % (SIZE - 32), 32);
        }
        t_commit_all(t);
        assert_true(store_has_room(t->store));
        if (pause_ns)
            t_run(t, pause_ns);
    }
    assert_true(t_stats(t).checkpoints_done - checkpoints >= 4);
    t_end(t);
}

TEST(it_ends_before_the_wal_is_full)
{
    check_never_too_late(4, 0);
    check_never_too_late(5, 5 * NS_PER_MS);
    check_never_too_late(6, 40 * NS_PER_MS);
}

/* Under a steady load, about 2 MiB are written back for each 2 MiB that arrive. */
TEST(it_follows_the_rate_of_the_writes)
{
    begin(9);
    for (unsigned round = 0, block = 0; round < 64; round++) {
        uint64_t before = t_stats(t).write_back_bytes;
        for (unsigned i = 0; i < 16; i++, block = (block + 32) % SIZE) {
            store_note_client(t->store);
            t_apply(t, 0, ENTRY_WRITE, block, 32);
            t_run(t, 2 * NS_PER_MS);
        }
        if (round >= 16)
            assert_in_range(t_stats(t).write_back_bytes - before, 512 << 10, 3 << 20);
    }
    t_end(t);
}

/* Runs with clients that write nothing. Returns the largest number of writes that were in flight.
 */
static unsigned deepest(uint64_t ns)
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
TEST(a_slow_disk_gets_a_queue_only_for_room)
{
    begin(10);
    for (unsigned i = 0; i < t->n_extents; i++)
        sim_disk_timing(t_extent(t, i))->write_ns = t_exactly(50 * NS_PER_MS);
    begin_checkpoint(12);
    assert_int_equal(deepest(2 * NS_PER_S), 1);
    fill(12);
    assert_int_equal(deepest(NS_PER_S / 5), t->store->env.options.write_back_depth);
    t_end(t);
}

/* Peers keep their logs for the beginning of a resync only for a limited time. */
TEST(a_drain_is_not_throttled)
{
    bool drained = false;
    begin(7);
    uint64_t until = begin_checkpoint(12);
    serve(until, NS_PER_S / 10);
    assert_int_equal(t_stats(t).checkpoints_done, until - 1);
    store_drain(t->store, t->group[0].id, t_set_flag, &drained);
    serve(until + 1, NS_PER_S / 2);
    assert_true(drained);
    store_resync_start_cancel(t->store, t->group[0].id);
    t_end(t);
}

TEST(closing_is_not_throttled)
{
    begin(8);
    uint64_t until = begin_checkpoint(12), from;
    serve(until, NS_PER_S / 10);
    store_note_client(t->store);
    from = sim_now(t->world);
    t_stop(t);
    assert_in_range(sim_now(t->world) - from, 0, NS_PER_S / 2);
    t_start_ok(t);
    t_end(t);
}
