/* SPDX-License-Identifier: Apache-2.0 */
/* Damage to data, to the map and to meta, its repair, and writes that fail. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

static struct store_test test, *const t = &test;

/* Writes 5 blocks in slot 1 and 60 blocks in slot 2, and stops the store. */
static void with_data(uint64_t seed)
{
    t_begin(t, seed);
    t_create(t, 2048);
    t_append(t, 0, ENTRY_WRITE, 100, 5);
    t_apply(t, 0, ENTRY_WRITE, 1000, 60);
    t_stop(t);
}

static void write_and_checkpoint(uint64_t block)
{
    t_append(t, 0, ENTRY_WRITE, block, 1);
    t_save(t);
}

static int repair_result;

/* Returns the result, or 1 while the repair waits. */
static int repair(uint64_t block, uint64_t slot)
{
    t_repair(t, 0, block, slot, &repair_result);
    return repair_result;
}

TEST(rotten_data_is_found_and_repaired)
{
    with_data(9);
    t_rot(t, t_find_data, 102);
    assert_int_equal(t_start(t), 0);
    assert_int_equal(t_bad_blocks(t, 100, 5), 1u << 2);
    assert_int_equal(t->bad_reported, 1);
    /* The store refuses data that is too old or has a wrong checksum, and data for an intact block.
     */
    assert_int_equal(repair(102, 1), -ERANGE);
    uint8_t zero[BLOCK_SIZE] = {0};
    store_repair(t->store, &(struct store_repair){.group = 1,
                                                  .block = 102,
                                                  .blocks_slot = 2,
                                                  .birth = 1,
                                                  .data = zero,
                                                  .crc = 1,
                                                  .done = t_note_error,
                                                  .user = &repair_result});
    assert_int_equal(repair_result, -EBADMSG);
    assert_int_equal(repair(101, 2), -ESTALE);
    assert_int_equal(repair(102, 2), 0);
    t_end(t);
}

/* A block from a peer that is ahead waits until this replica has applied the peer's slot. It is not
 * needed if an entry overwrites the block first. */
TEST(a_repair_waits_for_its_slot_and_yields_to_entries)
{
    for (unsigned overwritten = 0; overwritten < 2; overwritten++) {
        with_data(10);
        t_rot(t, t_find_data, 102);
        assert_int_equal(t_start(t), 0);
        assert_int_equal(t_read_error(t, 0, 102, 1), -EBADMSG);
        t_append(t, 0, ENTRY_WRITE, overwritten ? 102 : 103, 1); /* Slot 3. */
        assert_int_equal(repair(102, 3), 1);
        t_commit_all(t);
        assert_int_equal(repair_result, overwritten ? -ESTALE : 0);
        t_end(t);
    }
}

/* Repairs the bad blocks of a range. After a restart, only a read finds them again. */
static void repair_range(uint64_t block, uint64_t n)
{
    for (uint64_t b = block; b < block + n; b++) {
        if (t_read_error(t, 0, b, 1) == 0)
            continue;
        assert_int_equal(repair(b, t->group[0].committed), 0);
    }
}

/* The blocks under a rotten leaf or page of heads are bad, and never holes. They stay bad across
 * checkpoints and restarts, until they are overwritten or repaired. */
static void check_rotten_page(bool heads, unsigned how)
{
    struct t_audit a;
    uint64_t off;
    uint8_t other_leaf[BLOCK_SIZE];
    with_data(12);
    struct sim_disk *d = t_find_leaf(t, 0, 1000, &off);
    sim_disk_peek(d, off, other_leaf, BLOCK_SIZE);
    d = (heads ? t_find_heads : t_find_leaf)(t, 0, 100, &off);
    if (how == 0) /* The pointer's state changes from DATA to NEVER. */
        sim_disk_flip(d, off + (heads ? 0 : 100) * sizeof(struct pointer) + 4, 6);
    else if (how == 1)
        sim_disk_spoil(d, off, BLOCK_SIZE);
    else /* A lost or misdirected write has left zeroes, or another well-formed page. */
        sim_disk_poke(d, off, how == 2 ? (uint8_t[BLOCK_SIZE]){0} : other_leaf, BLOCK_SIZE);
    assert_int_equal(t_start(t), 0);
    assert_int_equal(t_bad_blocks(t, 90, 20), (1u << 20) - 1);
    /* The row tells that only three chunks were written. */
    assert_int_equal(t->bad_reported, (heads ? 3 : 1) * CHUNK_BLOCKS + 20);
    assert_int_equal(t_read_error(t, 0, 300, 1), 0);
    t_apply(t, 0, ENTRY_WRITE, 90, 4);
    assert_int_equal(repair(100, 3), 0);
    t_checkpoint(t); /* A stop would not wait for an unreadable page. */
    t_reopen(t);
    assert_int_equal(t_bad_blocks(t, 90, 20), ((1u << 20) - 1) & ~0xfu & ~(1u << 10));
    assert_int_equal(t_read_error(t, 0, 1000, 1), heads ? -EBADMSG : 0);
    repair_range(0, 5 * CHUNK_BLOCKS);
    t_check_image(t, 0);
    t_stop(t);
    t_audit(t, &a);
    assert_int_equal(a.bad_blocks, 0);
    assert_int_equal(a.header.replaced_pages, 1);
    /* The blocks and leaves under the rotten page have leaked. */
    assert_int_equal(a.used - a.reachable, heads ? 5 + 60 + 3 : 5);
    t_free(t);
}

TEST(the_blocks_under_a_rotten_page_are_bad)
{
    for (unsigned i = 0; i < 8; i++)
        check_rotten_page(i / 4, i % 4);
}

/* The audit at the end shows that no block has leaked. */
TEST(a_leaf_that_was_not_replaced_is_used_when_it_is_readable_again)
{
    for (unsigned other_write = 0; other_write < 2; other_write++) {
        with_data(13);
        t_rot(t, t_find_leaf, 100);
        assert_int_equal(t_start(t), 0);
        assert_int_equal(t_read_error(t, 0, 90, 20), -EBADMSG);
        if (other_write) /* The region's page of heads is written again. */
            write_and_checkpoint(1000);
        t_stop(t);
        t_rot(t, t_find_leaf, 100);
        t_start_ok(t);
        write_and_checkpoint(1000);
        t_end(t);
    }
}

/* The kinds of stored pages in meta. */
enum { INDEX_PAGE, GROUP_PAGE, BITMAP_PAGE, REGIONS_PAGE, PAGE_KINDS };

/* Returns the current offset of the first page of this kind. */
static uint64_t find_meta(unsigned kind)
{
    const struct meta_geometry *g = &t->geometry;
    if (kind == INDEX_PAGE)
        return meta_index_offset(0, bit_get(t->store->meta.header->index.place, 0));
    return t_find_meta_page(t, kind == GROUP_PAGE    ? 0
                               : kind == BITMAP_PAGE ? meta_bitmap_page0(g)
                                                     : meta_regions_page0(g));
}

/* Writes both checkpoint headers. */
static void two_checkpoints(void)
{
    for (unsigned i = 0; i < 2; i++) {
        t_append(t, 0, ENTRY_ZERO, 100 + i, 1);
        t_save(t);
    }
}

TEST(only_damage_in_a_current_page_of_meta_is_refused)
{
    enum { FLIPPED_BIT, LOST_WRITE, BAD_SECTOR, FAULTS };
    for (unsigned i = 0; i < FAULTS * PAGE_KINDS; i++) {
        unsigned kind = i / FAULTS, fault = i % FAULTS;
        uint8_t older[BLOCK_SIZE];
        t_begin(t, 32);
        t_create(t, 2 * REGION_BLOCKS);
        write_and_checkpoint(0);
        uint64_t older_off = find_meta(kind);
        sim_disk_peek(t->meta, older_off, older, BLOCK_SIZE);
        write_and_checkpoint(REGION_BLOCKS);
        sim_disk_spoil(t->meta, older_off, BLOCK_SIZE); /* This place is no longer current. */
        t_restart(t, SIM_POWER);

        uint64_t off = find_meta(kind);
        t_crash(t, SIM_POWER);
        if (fault == FLIPPED_BIT)
            sim_disk_flip(t->meta, off + BLOCK_SIZE - 1, 1);
        else if (fault == LOST_WRITE)
            sim_disk_poke(t->meta, off, older, BLOCK_SIZE);
        else
            sim_disk_spoil(t->meta, off, BLOCK_SIZE);
        assert_int_equal(t_start(t), -EBADMSG);
        assert_non_null(strstr(t->why, kind == INDEX_PAGE ? "meta: index page" : "meta: page"));
        assert_non_null(strstr(t->why, "damaged"));
        t_free(t);
    }
}

/* One checkpoint header may be unreadable, even the newest, because the WAL reaches back to the
 * other. */
TEST(one_checkpoint_header_may_be_unreadable)
{
    for (unsigned place = 0; place < 2; place++) {
        t_begin(t, 36);
        t_create(t, 2048);
        two_checkpoints();
        t_crash(t, SIM_POWER);
        sim_disk_spoil(t->meta, place * BLOCK_SIZE, BLOCK_SIZE);
        t_start_ok(t);
        two_checkpoints();
        t_crash(t, SIM_POWER);
        sim_disk_spoil(t->meta, 0, 2 * BLOCK_SIZE);
        assert_int_equal(t_start(t), -EBADMSG);
        assert_non_null(strstr(t->why, "both checkpoint roots"));
        t_free(t);
    }
}

/* ---- writes that fail ---- */

/* Checks that the store goes on without the retired places, also after a restart. */
static void check_retired(uint64_t least, uint64_t most)
{
    struct t_audit a;
    for (unsigned i = 0; i < 3; i++)
        write_and_checkpoint(1000);
    assert_int_equal(t->fatal, 0);
    assert_in_range(t_stats(t).retired_bytes / BLOCK_SIZE, least, most);
    t_check_image(t, 0);
    t_stop(t);
    t_start_ok(t);
    write_and_checkpoint(1000);
    t_stop(t);
    assert_int_equal(t->fatal, 0);
    t_audit(t, &a);
    assert_in_range(a.header.retired_blocks, least, most);
    assert_int_equal(a.bad_blocks, 0);
    t_free(t);
}

static void refuse_data(uint64_t block)
{
    uint64_t off;
    struct sim_disk *d = t_find_data(t, 0, block, &off);
    sim_disk_refuse(d, off, BLOCK_SIZE);
}

/* The blocks of a failed write get other places, and their neighbours stay. */
TEST(blocks_get_other_places)
{
    uint64_t before[2], after[2];
    with_data(14);
    t_start_ok(t);
    t_find_data(t, 0, 1003, &before[0]);
    t_find_data(t, 0, 1006, &before[1]);
    refuse_data(1003);
    t_append(t, 0, ENTRY_WRITE, 1002, 3);
    write_and_checkpoint(1006);
    t_find_data(t, 0, 1003, &after[0]);
    t_find_data(t, 0, 1006, &after[1]);
    assert_true(after[0] != before[0] && after[1] == before[1]);
    check_retired(3, 3);
}

/* The data is written first. Then the write of the leaf and the page of heads fails several times,
 * each time at other places. */
TEST(map_pages_get_other_places)
{
    for (unsigned times = 1; times <= 5; times++) {
        with_data(43);
        assert_int_equal(t_start(t), 0);
        sim_disk_fail(t_extent(t, 0), SIM_WRITE, 1, times == 5 ? UINT32_MAX : times, EIO);
        write_and_checkpoint(1000);
        if (times < 5) {
            check_retired(times, 2 * times);
            continue;
        }
        assert_int_equal(t->fatal, -EIO);
        sim_disk_fail(t_extent(t, 0), SIM_WRITE, 0, 0, EIO);
        t_restart(t, SIM_POWER);
        check_retired(0, 0);
    }
}

/* An unreadable leaf is damage that peers repair. It does not stop the checkpoint. */
TEST(an_unreadable_leaf_does_not_stop_a_checkpoint)
{
    with_data(44);
    assert_int_equal(t_start(t), 0);
    refuse_data(1000);
    t_spoil(t, t_find_leaf, 100);
    /* One bad page for the disk probe does not mean that the disk has failed. */
    sim_disk_spoil(t->meta, META_PROBE_PAGE * BLOCK_SIZE, BLOCK_SIZE);
    t_append(t, 0, ENTRY_WRITE, 101, 1);
    write_and_checkpoint(1000);
    assert_int_equal(t->fatal, 0);
    assert_int_equal(t->bad_reported, 3 * (CHUNK_BLOCKS - 1)); /* It was read three times. */
    repair_range(0, CHUNK_BLOCKS);
    check_retired(1, 1);
}

/* Creates an only copy, and lets a read find its map unreadable. */
static void with_unreadable_only_copy(void)
{
    t_begin(t, 45);
    t->has_no_peer = true;
    t_create(t, 2048);
    t_apply(t, 0, ENTRY_WRITE, 100, 5);
    t_reopen(t);
    sim_disk_fail(t_extent(t, 0), SIM_READ, 0, UINT32_MAX, EIO);
    assert_int_equal(t_read_error(t, 0, 100, 1), -EBADMSG);
}

TEST(only_copy_reads_its_map_again)
{
    with_unreadable_only_copy();
    sim_disk_fail(t_extent(t, 0), SIM_READ, 0, 0, EIO);
    t_run(t, 2 * MAP_RETRY_NS);
    t_end(t);
}

TEST(only_copy_survives_minutes_of_read_errors)
{
    for (unsigned stops = 0; stops < 2; stops++) {
        with_unreadable_only_copy();
        t_apply(t, 0, ENTRY_WRITE, 101, 1);
        t_run(t, 240 * NS_PER_S);
        assert_true(t_stats(t).checkpointing);
        if (stops)
            t_stop(t);
        sim_disk_fail(t_extent(t, 0), SIM_READ, 0, 0, EIO);
        if (stops)
            t_start_ok(t);
        t_checkpoint(t);
        t_end(t);
    }
}

/* The other groups of the shard need checkpoints. */
TEST(only_copy_gives_up_a_page_at_last)
{
    struct t_audit a;
    with_unreadable_only_copy();
    write_and_checkpoint(101);
    t_stop(t);
    t_audit(t, &a);
    assert_int_equal(a.header.replaced_pages, 1);
    t_free(t);
}

/* If the whole disk fails to read for a while, the store stops instead of replacing the map. */
TEST(a_failed_disk_is_not_damage)
{
    with_data(46);
    assert_int_equal(t_start(t), 0);
    t_apply(t, 0, ENTRY_WRITE, 1000, 1);
    sim_disk_fail(t_extent(t, 0), SIM_READ, 0, UINT32_MAX, EIO);
    sim_disk_fail(t->meta, SIM_READ, 0, UINT32_MAX, EIO);
    t_checkpoint(t);
    assert_int_equal(t->fatal, -EIO);
    t_run(t, NS_PER_S);
    assert_int_equal(t->bad_reported, 0);
    sim_disk_fail(t_extent(t, 0), SIM_READ, 0, 0, EIO);
    sim_disk_fail(t->meta, SIM_READ, 0, 0, EIO);
    t_restart(t, SIM_POWER);
    t_end(t);
}

TEST(crash_while_blocks_get_other_places)
{
    unsigned crashes = 0;
    for (bool crashed = true; crashed; crashes += crashed) {
        with_data(50 + crashes);
        t_start_ok(t);
        refuse_data(1000);
        t->crash_at = t->events + crashes + 1;
        write_and_checkpoint(1000);
        crashed = t->crashed;
        t->crash_at = 0;
        assert_int_equal(t->fatal, 0);
        t_crash(t, SIM_POWER);
        t_audit(t, &(struct t_audit){0});
        t_start_ok(t);
        check_retired(1, 1);
    }
    assert_true(crashes > 20);
}

TEST(a_failed_flush_or_write_of_meta_or_the_wal_is_fatal)
{
    for (unsigned which = 0; which < 4; which++) {
        with_data(15 + which);
        t_start_ok(t);
        t_apply(t, 0, ENTRY_WRITE, 1002, 3);
        uint64_t off;
        struct sim_disk *d = t_find_data(t, 0, 1002, &off);
        if (which == 0)
            sim_disk_fail(d, SIM_FLUSH, 0, 1, EIO);
        else if (which == 1)
            sim_disk_fail(t->meta, SIM_WRITE, 0, 1, EIO);
        else if (which == 2)
            sim_disk_fail(t->meta, SIM_FLUSH, 0, 1, EIO);
        else
            sim_disk_fail(t->wal, SIM_WRITE, 0, 1, EIO);
        t_checkpoint(t);
        assert_int_equal(t->fatal, -EIO);
        t_restart(t, SIM_POWER);
        t_end(t);
    }
}
