/* SPDX-License-Identifier: Apache-2.0 */
/* The conditions under which a checkpoint starts, waits or refuses to write. The random tests of
 * the whole store check what it writes. */
#include "tests/lib/store/large_harness.h"

#include <errno.h>

static struct store_test test, *const t = &test;

static int begin(void **state)
{
    large_begin(t, 1);
    return 0;
}

static int end(void **state)
{
    t_free(t);
    return 0;
}

EACH_TEST(WITH(begin, end));

static uint64_t written_bytes(void)
{
    return t_stats(t).write_back_bytes + t_stats(t).map_written_bytes;
}

TEST(a_half_full_overlay_starts_a_checkpoint)
{
    unsigned n = 0;
    t->store->env.options.overlay_bytes = 64 * BLOCK_SIZE;
    for (; !t_stats(t).checkpointing; n++)
        t_apply(t, 0, ENTRY_WRITE, n, 1);
    assert_in_range(n, 28, 33);
}

TEST(it_waits_for_a_durable_commit)
{
    t_apply(t, 0, ENTRY_WRITE, 0, 1);
    sim_disk_timing(t->wal)->durable_ns = t_exactly(9 * NS_PER_S);
    store_checkpoint(t->store);
    t_run(t, 8 * NS_PER_S);
    assert_int_equal(written_bytes(), 0);
    T_UNTIL(t, t_stats(t).checkpoints_done == 1);
}

static void on_value(void *user, struct entry *e, int err)
{
    t_note_error(user, err);
    entry_unref(e);
}

TEST(it_does_not_overwrite_a_slab_that_is_being_read)
{
    int err = 1;
    t_apply(t, 0, ENTRY_WRITE, 0, 2 * SLAB_BLOCKS);
    t_checkpoint(t);
    sim_disk_timing(t_extent(t, 0))->read_ns = t_exactly(NS_PER_S);
    store_value(t->store, 1, 1, on_value, &err);
    t_run(t, NS_PER_S / 10);
    t_apply(t, 0, ENTRY_WRITE, SLAB_BLOCKS, 1);
    t_checkpoint(t);
    assert_int_equal(err, 0);
    t_audit_clean(t);
}

TEST(a_partial_trim_of_holes_takes_no_space)
{
    t_apply(t, 0, ENTRY_WRITE, 0, 1);
    t_apply(t, 0, ENTRY_TRIM, 0, CHUNK_BLOCKS);
    t_checkpoint(t);
    uint64_t before = written_bytes();
    t_apply(t, 0, ENTRY_TRIM, 5, CHUNK_BLOCKS);
    t_checkpoint(t);
    assert_int_equal(written_bytes(), before);
}

/* The substitute of a rotten page has a higher birth than the peer's version, which thus changes
 * nothing. The page must still be replaced, because it would be outdated if it became readable. */
TEST(a_rotten_page_does_not_outlast_an_older_fact)
{
    const struct overlay_block older = {.pointer = {.state = POINTER_UNKNOWN, .birth = 1}};
    t_apply(t, 0, ENTRY_WRITE, 0, 10);
    t_apply(t, 0, ENTRY_WRITE, 20, 1);
    for (unsigned level = 1; level <= 2; level++) {
        t_reopen(t);
        t_rot(t, level == 1 ? t_find_leaf : t_find_heads, 0);
        blocks_put(&t->store->blocks, t_store_group(t, 0), 3, &older, 1);
        t_checkpoint(t);
        assert_int_equal(t_follow(t, t_first_row(t).heads, 0).state, POINTER_UNKNOWN);
        assert_int_equal(t_stats(t).replaced_pages, level);
    }
}

TEST(nothing_is_written_without_free_blocks)
{
    uint64_t place;
    t_apply(t, 0, ENTRY_WRITE, 0, 1);
    while (allocator_available(&t->store->allocator) > 2)
        assert_int_equal(allocator_take(&t->store->allocator, STREAM_RUNS, 1, &place), 1);
    t_checkpoint(t);
    assert_int_equal(t->fatal, -ENOSPC);
    assert_int_equal(
        sim_disk_count(t_extent(t, 0), SIM_WRITE) + sim_disk_count(t_extent(t, 1), SIM_WRITE), 0);
}

TEST(nothing_is_written_if_the_bitmap_contradicts_the_overlay)
{
    t_apply(t, 0, ENTRY_WRITE, 0, SLAB_BLOCKS);
    allocator_release_slab(&t->store->allocator, large_slabs(t, 1)->slab[0], false);
    t_checkpoint(t);
    t_run(t, NS_PER_S);
    assert_true(t->fatal == -EBADMSG && written_bytes() == 0);
}
