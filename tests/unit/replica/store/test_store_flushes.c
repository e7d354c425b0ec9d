/* SPDX-License-Identifier: Apache-2.0 */
/* What writes cost in flushes, and how the slabs of a batch share a flush
 * (docs/internals/large-writes.md). */
#include "tests/lib/store/large_harness.h"

#include <errno.h>

#define SLOW_FLUSH_NS (8 * NS_PER_MS)

static struct store_test test, *const t = &test;
static unsigned flushes; /* A durable write counts as a flush. */

static void count_flush(void *user, struct sim_disk *d, const struct sim_io_info *io)
{
    flushes += !io->complete && (io->kind == SIM_FLUSH || io->flags & IO_DURABLE);
}

/* Starts a store with the daemon's options, in which the tests cause no checkpoint. */
static void begin_on_drive(uint64_t flush_ns)
{
    t_init(t, 1);
    t_set_extents(t, 1, 512 * MIB);
    t->wal_bytes = 256 * MIB;
    t->options = (struct store_options){.wal_small_in_flight = 2,
                                        .drive_bytes_per_us = STORE_DRIVE_BYTES_PER_US};
    t_format(t);
    sim_disk_timing(t->wal)->write_ns = t_exactly(10000);
    sim_disk_timing(t->wal)->durable_ns = t_exactly(0);
    *sim_dir_drive(t->dir) = (struct sim_drive){.bytes_per_s = 200 * MIB, .flush_ns = flush_ns};
    t_start_ok(t);
    t_create(t, 16 * MIB_BLOCKS);
    store_set_streams(t->store, 32); /* This provisions all space that the tests need. */
    t_run(t, NS_PER_S);
    store_set_streams(t->store, 0);
    sim_dir_set_hook(t->dir, count_flush, NULL);
    flushes = 0;
}

static void write_one_by_one(uint32_t nblocks, unsigned n)
{
    for (unsigned i = 0; i < n; i++)
        t_apply(t, 0, ENTRY_WRITE, (uint64_t)i * nblocks, nblocks);
}

TEST(a_write_of_any_size_costs_one_slow_flush)
{
    for (uint32_t nblocks = 4; nblocks <= ENTRY_MAX_BLOCKS; nblocks *= 4) {
        begin_on_drive(SLOW_FLUSH_NS);
        write_one_by_one(nblocks, 3);
        write_one_by_one(nblocks, 3); /* These are overwrites. */
        t_snapshot(t, 0);
        t_commit_all(t);
        write_one_by_one(nblocks, 3);
        assert_int_equal(flushes, 3 + 3 + 1 + 3);
        assert_int_equal(t_stats(t).large_bytes, 0);
        t_restart(t, SIM_POWER);
        t_free(t);
    }
}

/* Writes 1 MiB as four entries, which arrive as over a link of 1 Gbit/s with two copies. */
static void write_long_request(void)
{
    for (unsigned i = 0; i < 4; i++) {
        t_run(t, 9 * NS_PER_MS / 2);
        t_append(t, 0, ENTRY_WRITE, 64 * i, 64);
    }
    t_commit_all(t);
}

static void begin_with_long_requests(void)
{
    begin_on_drive(SLOW_FLUSH_NS);
    for (unsigned i = 0; i < 3; i++)
        write_long_request();
    flushes = 0;
}

TEST(the_entries_of_a_long_request_share_a_slow_flush)
{
    begin_with_long_requests();
    for (unsigned i = 0; i < 8; i++)
        write_long_request();
    assert_int_equal(flushes, 8);
    t_free(t);
}

TEST(an_expected_entry_delays_no_small_write_and_no_batch_for_long)
{
    begin_with_long_requests();
    t_append(t, 0, ENTRY_WRITE, 0, 64);
    t_run(t, SLOW_FLUSH_NS);
    assert_int_equal(flushes, 0);
    t_run(t, 5 * SLOW_FLUSH_NS); /* No other entry arrives. */
    assert_int_equal(flushes, 1);
    t_append(t, 0, ENTRY_WRITE, 100, 1);
    t_append(t, 0, ENTRY_WRITE, 0, 64);
    t_run(t, NS_PER_MS);
    assert_int_equal(flushes, 2);
    t_free(t);
}

TEST(write_back_beside_clients_takes_long_writes_on_a_slow_drive)
{
    begin_on_drive(SLOW_FLUSH_NS);
    write_one_by_one(MIB_BLOCKS, 2);
    store_note_client(t->store);
    t_checkpoint(t);
    assert_in_range(sim_disk_count(t_extent(t, 0), SIM_WRITE), 4, 8);
    t_free(t);
}

TEST(a_drive_with_fast_flushes_writes_large_writes_once)
{
    begin_on_drive(0);
    write_one_by_one(SLAB_BLOCKS, 3);
    assert_int_equal(t_stats(t).large_bytes, 3 * SLAB_BYTES);
    t_free(t);
}

/* Keeps 8 writes of 1 MiB in flight. They arrive one at a time, as from a network. */
static void stream(unsigned n)
{
    for (unsigned i = 0; i < n; i++) {
        T_UNTIL(t, t->group[0].seq - t->group[0].durable_seq < 8);
        t_append(t, 0, ENTRY_WRITE, i % 16 * MIB_BLOCKS, MIB_BLOCKS);
        t_run(t, 4 * NS_PER_MS);
    }
}

TEST(a_stream_is_written_once_and_shares_slow_flushes)
{
    begin_on_drive(SLOW_FLUSH_NS);
    stream(8);
    t_settle(t);
    uint64_t wal_bytes = t_stats(t).wal.bytes;
    flushes = 0;
    stream(32);
    t_settle(t);
    assert_in_range(t_stats(t).wal.bytes - wal_bytes, 0, MIB / 2);
    assert_in_range(flushes, 1, 24);

    /* When the load has ended, single writes return to the WAL. */
    write_one_by_one(SLAB_BLOCKS, 16);
    assert_null(large_slabs(t, t->group[0].last));
    t_free(t);
}

static void set_flush_time(uint64_t flush_ns)
{
    sim_dir_drive(t->dir)->flush_ns = flush_ns;
}

TEST(single_writes_follow_a_drive_that_becomes_slow_and_fast_again)
{
    begin_on_drive(0);
    write_one_by_one(SLAB_BLOCKS, 3);

    set_flush_time(SLOW_FLUSH_NS);
    flushes = 0;
    write_one_by_one(SLAB_BLOCKS, 4);
    assert_int_equal(flushes, 2 * 4); /* A few slow writes may be a stall. */
    write_one_by_one(SLAB_BLOCKS, 128);
    flushes = 0;
    write_one_by_one(SLAB_BLOCKS, 8);
    assert_int_equal(flushes, 8);
    assert_in_range(store_flush_ns(t->store), SLOW_FLUSH_NS * 9 / 10, SLOW_FLUSH_NS * 11 / 10);

    set_flush_time(0);
    write_one_by_one(1, 1);
    write_one_by_one(SLAB_BLOCKS, 1);
    assert_non_null(large_slabs(t, t->group[0].last));
    t_free(t);
}

/* The drive is never idle, so no write shows the time of a flush alone. */
TEST(a_stream_follows_a_drive_that_becomes_slow)
{
    begin_on_drive(0);
    set_flush_time(SLOW_FLUSH_NS);
    stream(32);
    assert_in_range(flushes, 30, 64);

    stream(128);
    flushes = 0;
    stream(32);
    assert_in_range(flushes, 1, 24);
    t_free(t);
}

/* The drive needs 5 ms for each MiB, so the writes wait for up to 40 ms. */
TEST(a_stream_does_not_pass_for_slow_flushes)
{
    begin_on_drive(NS_PER_MS);
    stream(192);
    assert_in_range(store_flush_ns(t->store), NS_PER_MS, 5 * NS_PER_MS);
    t_free(t);
}

TEST(reads_do_not_pass_for_slow_flushes)
{
    begin_on_drive(NS_PER_MS);
    write_one_by_one(MIB_BLOCKS, 2);
    t_checkpoint(t);
    for (unsigned i = 0; i < 64; i++) {
        while (t->reads < 16)
            t_read(t, 0, MIB_BLOCKS, 64);
        write_one_by_one(1, 1);
    }
    assert_in_range(store_flush_ns(t->store), NS_PER_MS, 2 * NS_PER_MS);
    t_read_settle(t);
    t_free(t);
}

/* Appends an entry whose first slab is not adjacent to the previous slab. */
static void append_apart(struct store_test *s, uint64_t block, uint32_t nblocks)
{
    if (!s->crashed)
        s->store->allocator.cursor[FREE_SLABS]++;
    t_append(s, 0, ENTRY_WRITE, block, nblocks);
}

static void append_scattered(struct store_test *s)
{
    for (unsigned i = 0; i < 3; i++)
        append_apart(s, 100 * i, 20);
}

TEST(the_scattered_slabs_of_a_batch_share_one_flush)
{
    large_begin(t, 2);
    sim_dir_set_hook(t->dir, count_flush, NULL);
    flushes = 0;
    append_scattered(t);
    t_settle(t);
    assert_int_equal(flushes, 2); /* The other is that of the WAL. */
    large_end(t);
}

static void append_to_two_files(struct store_test *s)
{
    if (!s->crashed)
        s->store->allocator.cursor[FREE_SLABS] = (uint32_t)(s->extent_bytes / SLAB_BYTES) - 4;
    append_scattered(s);
}

/* Provisions a part of the second extent. */
static void begin_with_two_files(struct store_test *s, uint64_t seed)
{
    large_begin(s, seed);
    store_set_streams(s->store, 2);
    t_run(s, 100 * NS_PER_MS);
}

TEST(acknowledged_slabs_are_durable_in_each_file)
{
    uint64_t off;
    begin_with_two_files(t, 3);
    append_to_two_files(t);
    assert_true(large_slab_at(t, 1, 0, &off) != large_slab_at(t, 3, 0, &off));
    sim_disk_timing(t_extent(t, 1))->flush_ns = t_exactly(NS_PER_S);
    for (unsigned i = 0; i < 2; i++)
        sim_disk_set_landing(t_extent(t, i), t_lose_writes, NULL);
    uint64_t began_ns = sim_now(t->world);
    t_settle(t);
    assert_true(sim_now(t->world) - began_ns >= NS_PER_S);
    t_restart(t, SIM_POWER);
    assert_true(t->group[0].last == 3 && t->group[0].n_lost == 0);
    large_end(t);
}

static void slow_down_next_writes(void *user, struct sim_disk *d, const struct sim_io_info *io)
{
    if (io->kind == SIM_WRITE && !io->complete)
        sim_disk_timing(d)->write_ns = t_exactly(sim_disk_timing(d)->write_ns.max + NS_PER_S);
}

TEST(the_flush_follows_the_slowest_write_of_its_batch)
{
    large_begin(t, 4);
    sim_disk_set_hook(t_extent(t, 0), slow_down_next_writes, NULL);
    sim_disk_set_landing(t_extent(t, 0), t_lose_writes, NULL);
    append_scattered(t);
    t_settle(t);
    t_restart(t, SIM_POWER);
    assert_true(t->group[0].last == 3 && t->group[0].n_lost == 0);
    t_free(t);
}

static void history(struct store_test *s)
{
    append_scattered(s);
    t_commit_all(s);
    if (!s->crashed)
        store_checkpoint(s->store);
    for (unsigned i = 0; i < 2; i++) {
        append_to_two_files(s);
        t_append(s, 0, ENTRY_WRITE, 3, 1);
        t_settle(s);
    }
    t_save(s);
}

TEST(shared_flushes_survive_a_crash_at_every_event)
{
    t_crash_everywhere(begin_with_two_files, history, large_end);
}

/* The second batch is still open when the store fails, and must not keep it from closing. */
TEST(a_failed_flush_acknowledges_nothing_and_stops_the_store)
{
    begin_on_drive(SLOW_FLUSH_NS);
    sim_disk_fail(t_extent(t, 0), SIM_FLUSH, 0, 1, EIO);
    t->store->large.load_bytes = 64 * MIB;
    uint64_t durable_seq = t->group[0].durable_seq;
    append_scattered(t);
    t_run(t, NS_PER_MS);
    append_scattered(t);
    t_run(t, NS_PER_S);
    assert_true(t->fatal == -EIO && t->group[0].durable_seq == durable_seq);
    t_close(t);
    t_free(t);
}

/* The file system reports a lost write to only one flush, which may be that of the slabs. */
TEST(a_checkpoint_waits_for_the_result_of_a_flush_of_slabs)
{
    large_begin(t, 5);
    t_apply(t, 0, ENTRY_WRITE, 500, 1);
    struct sim_disk_timing *timing = sim_disk_timing(t_extent(t, 0));
    uint64_t done = t_stats(t).checkpoints_done;
    timing->flush_ns = t_exactly(NS_PER_S);
    store_checkpoint(t->store);
    T_UNTIL(t, t->store->checkpoint.state == CHECKPOINT_FLUSH);
    timing->flush_ns = t_exactly(3 * NS_PER_S);
    sim_disk_fail(t_extent(t, 0), SIM_FLUSH, 0, 1, EIO);
    append_scattered(t);
    T_UNTIL(t, t->fatal);
    assert_int_equal(t_stats(t).checkpoints_done, done);
    t_restart(t, SIM_POWER);
    t_free(t);
}

/* A drive without FUA turns a durable write into a write and a flush. */
static void fail_every_flush(void *user, struct sim_disk *d, const struct sim_io_info *io)
{
    if (!io->complete && (io->kind == SIM_FLUSH || io->flags & IO_DURABLE))
        sim_disk_fail(d, io->kind, 0, 1, EIO);
}

/* The flush may have lost blocks of write-back, so it must not pass for a failed write. */
TEST(a_failed_flush_of_a_single_run_stops_the_store)
{
    large_begin(t, 6);
    uint64_t durable_seq = t->group[0].durable_seq;
    sim_disk_set_hook(t_extent(t, 0), fail_every_flush, NULL);

    t_append(t, 0, ENTRY_WRITE, 0, SLAB_BLOCKS);
    t_run(t, NS_PER_S);
    assert_int_equal(t->fatal, -EIO);
    assert_int_equal(t->group[0].durable_seq, durable_seq);

    t_close(t);
    t_free(t);
}

TEST(a_checkpoint_waits_for_the_result_of_a_write_probe)
{
    large_begin(t, 7);
    t_apply(t, 0, ENTRY_WRITE, 500, 1);
    uint64_t done = t_stats(t).checkpoints_done;

    store_begin_write_probe(t->store);
    store_checkpoint(t->store);
    t_run(t, NS_PER_S);
    assert_int_equal(t_stats(t).checkpoints_done, done);

    store_end_write_probe(t->store, 0);
    T_UNTIL(t, t_stats(t).checkpoints_done > done);
    large_end(t);
}
