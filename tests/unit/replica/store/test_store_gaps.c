/* SPDX-License-Identifier: Apache-2.0 */
/* Scattered blocks are read in the order of their places, and across small gaps
 * (docs/internals/store.md#scattered-blocks). */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

static struct store_test test, *const t = &test;
static struct sim_io_info request[ENTRY_MAX_BLOCKS];
static unsigned n_requests;

static void note_request(void *user, struct sim_disk *d, const struct sim_io_info *io)
{
    if (io->kind == SIM_READ && !io->complete && n_requests < ARRAY_LEN(request))
        request[n_requests++] = *io;
}

static void begin(void)
{
    t_init(t, 1);
    t->wal_bytes = 16 * MIB;
    t->options.map_cache_bytes = MIB;
    t_set_up(t, 4 * CHUNK_BLOCKS);
    sim_disk_set_hook(t_extent(t, 0), note_request, NULL);
}

/* Writes two chunks, and after a snapshot every tenth block from block 5 on. Returns the
 * snapshot. */
static uint64_t begin_scattered(void)
{
    begin();
    t_append(t, 0, ENTRY_WRITE, 0, CHUNK_BLOCKS);
    t_append(t, 0, ENTRY_WRITE, CHUNK_BLOCKS, CHUNK_BLOCKS);
    t_append(t, 0, ENTRY_WRITE, 2 * CHUNK_BLOCKS, CHUNK_BLOCKS); /* It separates the two areas. */
    uint64_t snapshot = t_snapshot(t, 0);
    t_save(t);
    for (uint64_t block = 5; block < 2 * CHUNK_BLOCKS; block += 10)
        t_append(t, 0, ENTRY_WRITE, block, 1);
    t_save(t);
    return snapshot;
}

/* Reads, compares the blocks with the model, and returns the number of blocks that were
 * transferred. */
static uint64_t read_and_count(uint64_t block, uint32_t nblocks)
{
    uint64_t bytes = 0;
    n_requests = 0;
    t_read(t, 0, block, nblocks);
    t_read_settle(t);
    for (unsigned i = 0; i < n_requests; i++)
        bytes += request[i].len;
    return bytes / BLOCK_SIZE;
}

TEST(a_chunk_that_was_changed_after_a_snapshot_takes_two_requests)
{
    begin_scattered();
    for (unsigned client = 0; client < 2; client++) {
        t->reads_for_client = client;
        assert_in_range(read_and_count(0, CHUNK_BLOCKS), CHUNK_BLOCKS + 25, CHUNK_BLOCKS + 64);
        assert_int_equal(n_requests, 2);
    }
    t_end(t);
}

TEST(a_read_begins_in_the_area_where_the_previous_read_ended)
{
    begin_scattered();
    read_and_count(2 * CHUNK_BLOCKS, 1);
    read_and_count(0, CHUNK_BLOCKS);
    assert_true(request[0].off > request[1].off);
    read_and_count(CHUNK_BLOCKS, CHUNK_BLOCKS);
    assert_true(request[0].off < request[1].off);
    t_end(t);
}

TEST(blocks_that_lie_in_the_reverse_order_take_one_request)
{
    begin();
    for (unsigned i = 4; i-- > 0;)
        t_apply(t, 0, ENTRY_WRITE, i * SLAB_BLOCKS, SLAB_BLOCKS);
    t_save(t);
    assert_int_equal(read_and_count(0, 4 * SLAB_BLOCKS), 4 * SLAB_BLOCKS);
    assert_int_equal(n_requests, 1);
    t_end(t);
}

TEST(the_gaps_are_no_larger_than_the_read)
{
    begin();
    for (unsigned i = 0; i < 8; i++) {
        t_apply(t, 0, ENTRY_WRITE, i * SLAB_BLOCKS, SLAB_BLOCKS);
        t_apply(t, 0, ENTRY_WRITE, CHUNK_BLOCKS, 2 * SLAB_BLOCKS);
    }
    t_save(t);
    assert_int_equal(read_and_count(0, 8 * SLAB_BLOCKS), 16 * SLAB_BLOCKS);
    assert_int_equal(n_requests, 4);
    t_end(t);
}

/* Reads three chunks at once, each of which has one slab in each of 16 areas. Returns the time that
 * this takes if the drive needs read_ns for any request. */
static uint64_t read_three_chunks(uint64_t read_ns)
{
    begin();
    for (unsigned block = 0; block < CHUNK_BLOCKS; block += SLAB_BLOCKS) {
        for (unsigned chunk = 0; chunk < 3; chunk++)
            t_apply(t, 0, ENTRY_WRITE, chunk * CHUNK_BLOCKS + block, SLAB_BLOCKS);
        t_apply(t, 0, ENTRY_WRITE, 3 * CHUNK_BLOCKS, SLAB_BLOCKS);
    }
    t_save(t);
    sim_disk_timing(t_extent(t, 0))->read_ns = t_exactly(read_ns);
    n_requests = 0;
    uint64_t began_ns = io_now(t->store->env.reactor);
    for (unsigned chunk = 0; chunk < 3; chunk++)
        t_read(t, 0, chunk * CHUNK_BLOCKS, CHUNK_BLOCKS);
    t_read_settle(t);
    assert_int_equal(n_requests, 3 * 16);
    return io_now(t->store->env.reactor) - began_ns;
}

static unsigned count_seeks(void)
{
    unsigned n = 0;
    for (unsigned i = 1; i < n_requests; i++)
        n += request[i].off != request[i - 1].off + request[i - 1].len;
    return n;
}

TEST(scattered_reads_on_a_slow_drive_share_their_seeks)
{
    read_three_chunks(20 * NS_PER_MS);
    assert_in_range(count_seeks(), 15, 20);
    t_end(t);
}

TEST(a_scattered_read_that_has_waited_long_goes_first)
{
    read_three_chunks(NS_PER_S);
    assert_in_range(count_seeks(), 45, 47);
    t_end(t);
}

TEST(a_fast_drive_gets_many_requests_of_scattered_reads)
{
    assert_in_range(read_three_chunks(NS_PER_MS), NS_PER_MS, 5 * NS_PER_MS);
    t_end(t);
}

TEST(no_gap_enters_the_page_cache)
{
    begin_scattered();
    t->reads_for_client = true;
    assert_int_equal(read_and_count(0, 16), 16);
    t_end(t);
}

/* The snapshot's version of block 5 lies between blocks 4 and 6. */
static void spoil_gap(void)
{
    uint64_t off;
    struct sim_disk *d = t_find_data(t, 0, 4, &off);
    sim_disk_spoil(d, off + BLOCK_SIZE, BLOCK_SIZE);
}

TEST(an_unreadable_gap_is_no_damage)
{
    begin_scattered();
    spoil_gap();
    read_and_count(0, 64);
    assert_true(n_requests > 2);
    assert_true(t->bad_reported == 0 && t_stats(t).bad_blocks == 0);
    t_free(t);
}

TEST(an_unreadable_gap_fails_only_one_request)
{
    begin_scattered();
    spoil_gap();
    read_and_count(0, 64);
    assert_int_equal(read_and_count(0, 64), 64);
    t_free(t);
}

TEST(only_the_damaged_blocks_of_a_request_with_gaps_are_bad)
{
    begin_scattered();
    t_rot(t, t_find_data, 17);
    assert_int_equal(t_bad_blocks(t, 0, 64), UINT64_C(1) << 17);
    spoil_gap();
    t_spoil(t, t_find_data, 30);
    assert_int_equal(t_bad_blocks(t, 0, 64), UINT64_C(1) << 17 | UINT64_C(1) << 30);
    t_free(t);
}

/* The simulator asserts that the write overlaps no block that the read uses. */
TEST(a_gap_may_be_written_during_the_read)
{
    begin();
    t_apply(t, 0, ENTRY_WRITE, 0, SLAB_BLOCKS);
    uint32_t gap = t->store->allocator.cursor[FREE_SLABS]++;
    t_apply(t, 0, ENTRY_WRITE, SLAB_BLOCKS, SLAB_BLOCKS);
    t_save(t);
    sim_disk_timing(t_extent(t, 0))->read_ns = t_exactly(NS_PER_S);
    n_requests = 0;
    t_read(t, 0, 0, 2 * SLAB_BLOCKS);
    t->store->allocator.cursor[FREE_SLABS] = gap;
    t_persist(t, 0, ENTRY_WRITE, CHUNK_BLOCKS, SLAB_BLOCKS);
    assert_true(t->reads == 1 && n_requests == 1 && t_slot(t, 0, 3)->large->slab[0] == gap);
    t_read_settle(t);
    t_commit_all(t);
    t_end(t);
}
