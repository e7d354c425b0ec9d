/* SPDX-License-Identifier: Apache-2.0 */
/* Small client reads go through the host's page cache. If the cache and the disk differ, the disk
 * decides. Reads that look for damage always go to the disk. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

/* Writes 5 and 60 blocks, and restarts the store. */
static void with_data(struct store_test *t, bool direct)
{
    t_init(t, 1);
    t_format(t);
    t->options.direct_reads = direct;
    t_start_ok(t);
    t_create(t, 2048);
    t_append(t, 0, ENTRY_WRITE, 100, 5);
    t_append(t, 0, ENTRY_WRITE, 1000, 60);
    t_commit_all(t);
    t_stop(t);
    assert_int_equal(t_start(t), 0);
}

static int read_as(struct store_test *t, bool client, uint64_t block, uint32_t n)
{
    t->reads_for_client = client;
    return t_read_error(t, 0, block, n);
}

static void rot(struct store_test *t, uint64_t block)
{
    uint64_t off;
    struct sim_disk *d = t_find_data(t, 0, block, &off);
    sim_disk_flip(d, off + 77, 3);
}

TEST(a_client_need_not_wait_for_the_disk_and_a_scrub_does)
{
    struct store_test t;
    with_data(&t, false);
    assert_int_equal(read_as(&t, true, 100, 5), 0);
    rot(&t, 102);
    assert_int_equal(read_as(&t, true, 100, 5), 0);
    assert_int_equal(t.bad_reported, 0);
    assert_int_equal(read_as(&t, false, 100, 5), -EBADMSG);
    assert_int_equal(t.bad_reported, 1);
    t_free(&t);
}

/* Read-ahead puts the following page into the cache without a check. */
TEST(a_cached_block_with_a_wrong_checksum_is_read_from_the_disk)
{
    struct store_test t;
    with_data(&t, false);
    rot(&t, 102);
    assert_int_equal(read_as(&t, true, 101, 1), 0);
    rot(&t, 102); /* It restores the bit. */
    assert_int_equal(read_as(&t, true, 102, 1), 0);
    assert_int_equal(read_as(&t, true, 100, 5), 0);
    assert_int_equal(t.bad_reported, 0);
    rot(&t, 102);
    assert_int_equal(read_as(&t, true, 102, 1), -EBADMSG);
    assert_int_equal(t.bad_reported, 1);
    t_free(&t);
}

TEST(one_unreadable_block_is_found_among_its_neighbours)
{
    struct store_test t;
    with_data(&t, false);
    uint64_t off;
    struct sim_disk *d = t_find_data(&t, 0, 1003, &off);
    sim_disk_spoil(d, off, BLOCK_SIZE);
    struct store_read r;
    t.reads_for_client = true;
    t_read_now(&t, 0, 1000, 16, &r);
    assert_int_equal(r.err, -EBADMSG);
    assert_int_equal(r.bad[0], 1u << 3);
    buf_unref(r.buf);
    t_free(&t);
}

TEST(long_reads_and_those_of_a_direct_store_bypass_the_cache)
{
    for (unsigned direct = 0; direct < 2; direct++) {
        struct store_test t;
        with_data(&t, direct);
        uint32_t n = direct ? 4 : 60;
        assert_int_equal(read_as(&t, true, 1000, n), 0);
        rot(&t, 1002);
        assert_int_equal(read_as(&t, true, 1000, n), -EBADMSG);
        t_free(&t);
    }
}

/* A read never returns a block's old contents, even if the cache has them. */
TEST(a_written_block_is_read_as_it_was_written)
{
    struct store_test t;
    with_data(&t, false);
    for (unsigned round = 0; round < 40; round++) {
        for (uint64_t block = 1000; block < 1060; block++)
            assert_int_equal(read_as(&t, true, block, 1), 0);
        t_append(&t, 0, ENTRY_WRITE, 1000 + round % 50, 1 + round % 10);
        t_commit_all(&t);
        t_stop(&t);
        assert_int_equal(t_start(&t), 0);
    }
    assert_int_equal(t.bad_reported, 0);
    t_free(&t);
}
