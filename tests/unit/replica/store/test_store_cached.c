/* SPDX-License-Identifier: Apache-2.0 */
/* Small client reads go through the host's page cache. If the cache and the disk differ, the disk
 * decides. Reads that look for damage always go to the disk. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

static struct store_test test, *const t = &test;

/* Writes 5 and 60 blocks, and restarts the store. */
static void with_data(bool direct)
{
    t_init(t, 1);
    t_format(t);
    t->options.direct_reads = direct;
    t_start_ok(t);
    t_create(t, 2048);
    t_append(t, 0, ENTRY_WRITE, 100, 5);
    t_apply(t, 0, ENTRY_WRITE, 1000, 60);
    t_reopen(t);
}

static int read_as(bool client, uint64_t block, uint32_t n)
{
    t->reads_for_client = client;
    return t_read_error(t, 0, block, n);
}

TEST(a_client_need_not_wait_for_the_disk_and_a_scrub_does)
{
    with_data(false);
    assert_int_equal(read_as(true, 100, 5), 0);
    t_rot(t, t_find_data, 102);
    assert_int_equal(read_as(true, 100, 5), 0);
    assert_int_equal(t->bad_reported, 0);
    assert_int_equal(read_as(false, 100, 5), -EBADMSG);
    assert_int_equal(t->bad_reported, 1);
    t_free(t);
}

/* Read-ahead puts the following page into the cache without a check. */
TEST(a_cached_block_with_a_wrong_checksum_is_read_from_the_disk)
{
    with_data(false);
    t_rot(t, t_find_data, 102);
    assert_int_equal(read_as(true, 101, 1), 0);
    t_rot(t, t_find_data, 102); /* It restores the bit. */
    assert_int_equal(read_as(true, 102, 1), 0);
    assert_int_equal(read_as(true, 100, 5), 0);
    assert_int_equal(t->bad_reported, 0);
    t_rot(t, t_find_data, 102);
    assert_int_equal(read_as(true, 102, 1), -EBADMSG);
    assert_int_equal(t->bad_reported, 1);
    t_free(t);
}

TEST(one_unreadable_block_is_found_among_its_neighbours)
{
    with_data(false);
    t_spoil(t, t_find_data, 1003);
    t->reads_for_client = true;
    assert_int_equal(t_bad_blocks(t, 1000, 16), 1u << 3);
    t_free(t);
}

TEST(long_reads_and_those_of_a_direct_store_bypass_the_cache)
{
    for (unsigned direct = 0; direct < 2; direct++) {
        with_data(direct);
        uint32_t n = direct ? 4 : 60;
        assert_int_equal(read_as(true, 1000, n), 0);
        t_rot(t, t_find_data, 1002);
        assert_int_equal(read_as(true, 1000, n), -EBADMSG);
        t_free(t);
    }
}

/* A read never returns a block's old contents, even if the cache has them. */
TEST(a_written_block_is_read_as_it_was_written)
{
    with_data(false);
    for (unsigned round = 0; round < 40; round++) {
        for (uint64_t block = 1000; block < 1060; block++)
            assert_int_equal(read_as(true, block, 1), 0);
        t_apply(t, 0, ENTRY_WRITE, 1000 + round % 50, 1 + round % 10);
        t_reopen(t);
    }
    assert_int_equal(t->bad_reported, 0);
    t_free(t);
}
