/* SPDX-License-Identifier: Apache-2.0 */
/* Damage to data, to the map and to meta, its repair, and writes that fail. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

/* Writes 5 blocks in slot 1 and 60 blocks in slot 2, and stops the store. */
static void with_data(struct store_test *t, uint64_t seed)
{
    t_begin(t, seed);
    t_create(t, 2048);
    t_append(t, 0, ENTRY_WRITE, 100, 5);
    t_append(t, 0, ENTRY_WRITE, 1000, 60);
    t_commit_all(t);
    t_stop(t);
}

static void write_and_checkpoint(struct store_test *t, uint64_t block)
{
    t_append(t, 0, ENTRY_WRITE, block, 1);
    t_commit_all(t);
    t_checkpoint(t);
}

static int repair_result;

static void repair(struct store_test *t, uint64_t block, uint64_t slot)
{
    t_repair(t, 0, block, slot, &repair_result);
}

static void on_repaired(void *user, int err)
{
    repair_result = err;
}

TEST(test_rotten_data_is_found_and_repaired)
{
    struct store_test t;
    with_data(&t, 9);
    uint64_t off;
    struct sim_disk *d = t_find_data(&t, 0, 102, &off);
    sim_disk_flip(d, off + 77, 3);
    assert_int_equal(t_start(&t), 0);
    struct store_read r;
    t_read_now(&t, 0, 100, 5, &r);
    assert_int_equal(r.err, -EBADMSG);
    assert_int_equal(r.bad[0], 1u << 2);
    buf_unref(r.buf);
    assert_int_equal(t.bad_reported, 1);
    /* The store refuses data that is too old or has a wrong checksum, and data for an intact block.
     */
    repair(&t, 102, 1);
    assert_int_equal(repair_result, -ERANGE);
    uint8_t zero[BLOCK_SIZE] = {0};
    store_repair(t.store, &(struct store_repair){.group = 1,
                                                 .block = 102,
                                                 .blocks_slot = 2,
                                                 .birth = 1,
                                                 .data = zero,
                                                 .crc = 1,
                                                 .done = on_repaired});
    assert_int_equal(repair_result, -EBADMSG);
    repair(&t, 101, 2);
    assert_int_equal(repair_result, -ESTALE);
    repair(&t, 102, 2);
    assert_int_equal(repair_result, 0);
    t_check_image(&t, 0);
    t_stop(&t);
    t_audit_clean(&t);
    t_start_ok(&t);
    t_end(&t);
}

/* A block from a peer that is ahead waits until this replica has applied the peer's slot. It is not
 * needed if an entry overwrites the block first. */
TEST(test_repair_waits_and_yields)
{
    for (unsigned overwritten = 0; overwritten < 2; overwritten++) {
        struct store_test t;
        with_data(&t, 10);
        uint64_t off;
        struct sim_disk *d = t_find_data(&t, 0, 102, &off);
        sim_disk_flip(d, off + 77, 3);
        assert_int_equal(t_start(&t), 0);
        struct store_read r;
        t_read_now(&t, 0, 102, 1, &r);
        assert_int_equal(r.err, -EBADMSG);
        buf_unref(r.buf);
        t_append(&t, 0, ENTRY_WRITE, overwritten ? 102 : 103, 1); /* Slot 3. */
        repair(&t, 102, 3);
        assert_int_equal(repair_result, 1);
        t_commit_all(&t);
        assert_int_equal(repair_result, overwritten ? -ESTALE : 0);
        t_check_image(&t, 0);
        t_end(&t);
    }
}

TEST(test_unreadable_block)
{
    struct store_test t;
    with_data(&t, 11);
    uint64_t off;
    struct sim_disk *d = t_find_data(&t, 0, 1003, &off);
    sim_disk_spoil(d, off, BLOCK_SIZE);
    assert_int_equal(t_start(&t), 0);
    struct store_read r;
    t_read_now(&t, 0, 1000, 60, &r);
    assert_int_equal(r.err, -EBADMSG);
    assert_int_equal(r.bad[0], 1u << 3); /* One read covered all blocks. */
    buf_unref(r.buf);
    repair(&t, 1003, 2);
    assert_int_equal(repair_result, 0);
    t_stop(&t);
    t_start_ok(&t);
    t_end(&t);
}

/* Blocks with holes between them are packed on disk. Damage to one affects no other. */
TEST(test_every_second_block)
{
    struct store_test t;
    struct store_read r;
    uint64_t off;
    t_begin(&t, 34);
    t_create(&t, 1024);
    for (unsigned i = 0; i < 256; i++)
        t_append(&t, 0, ENTRY_WRITE, 2 * i, 1);
    t_commit_all(&t);
    t_checkpoint(&t);
    struct sim_disk *d = t_find_data(&t, 0, 100, &off);
    assert_in_range(sim_disk_count(d, SIM_WRITE), 2, 4);
    t_check_image(&t, 0);
    sim_disk_spoil(d, off, BLOCK_SIZE);
    t_read_now(&t, 0, 0, 256, &r);
    buf_unref(r.buf);
    assert_int_equal(r.err, -EBADMSG);
    for (unsigned i = 0; i < 256; i++) {
        assert_int_equal(bit_get(r.bad, i), i == 100);
        assert_int_equal(bit_get(r.zero, i), i % 2);
    }
    t_append(&t, 0, ENTRY_WRITE, 100, 1);
    /* Fill some of the holes, and then mix overwrites with new blocks. */
    for (unsigned i = 0; i < 85; i++)
        t_append(&t, 0, ENTRY_WRITE, 6 * i + 1, 1);
    t_commit_all(&t);
    t_checkpoint(&t);
    for (unsigned i = 0; i < 85; i++)
        t_append(&t, 0, ENTRY_WRITE, 6 * i + (i % 2 ? 0 : 3), 1);
    t_commit_all(&t);
    t_checkpoint(&t);
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    t_end(&t);
}

/* Repairs the bad blocks of a range. After a restart, only a read finds them again. */
static void repair_range(struct store_test *t, uint64_t block, uint64_t n)
{
    for (uint64_t b = block; b < block + n; b++) {
        if (t_read_error(t, 0, b, 1) == 0)
            continue;
        repair(t, b, t->group[0].committed);
        assert_int_equal(repair_result, 0);
    }
}

/* The blocks under a rotten leaf or page of heads are bad, and never holes. They stay bad across
 * checkpoints and restarts, until they are overwritten or repaired. */
static void check_rotten_page(bool heads, unsigned how)
{
    struct store_test t;
    struct store_read r;
    struct t_audit a;
    uint64_t off;
    with_data(&t, 12);
    struct sim_disk *d = (heads ? t_find_heads : t_find_leaf)(&t, 0, 100, &off);
    if (how == 0) /* The pointer's state changes from DATA to NEVER. */
        sim_disk_flip(d, off + (heads ? 0 : 100) * sizeof(struct pointer) + 4, 6);
    else if (how == 1)
        sim_disk_spoil(d, off, BLOCK_SIZE);
    else /* The write was lost. */
        sim_disk_poke(d, off, (uint8_t[BLOCK_SIZE]){0}, BLOCK_SIZE);
    assert_int_equal(t_start(&t), 0);
    t_read_now(&t, 0, 90, 20, &r);
    assert_int_equal(r.err, -EBADMSG);
    assert_int_equal(r.bad[0], (1u << 20) - 1);
    buf_unref(r.buf);
    /* The row tells that only three chunks were written. */
    assert_int_equal(t.bad_reported, (heads ? 3 : 1) * CHUNK_BLOCKS + 20);
    assert_int_equal(t_read_error(&t, 0, 300, 1), 0);
    t_append(&t, 0, ENTRY_WRITE, 90, 4);
    t_commit_all(&t);
    repair(&t, 100, 3);
    assert_int_equal(repair_result, 0);
    t_stop(&t);
    assert_int_equal(t_start(&t), 0);
    t_read_now(&t, 0, 90, 20, &r);
    assert_int_equal(r.err, -EBADMSG);
    assert_int_equal(r.bad[0], ((1u << 20) - 1) & ~0xfu & ~(1u << 10));
    buf_unref(r.buf);
    assert_int_equal(t_read_error(&t, 0, 1000, 1), heads ? -EBADMSG : 0);
    repair_range(&t, 0, 5 * CHUNK_BLOCKS);
    t_check_image(&t, 0);
    t_stop(&t);
    t_audit(&t, &a);
    assert_int_equal(a.bad_blocks, 0);
    assert_int_equal(a.header.replaced_pages, 1);
    /* The blocks and leaves under the rotten page have leaked. */
    assert_int_equal(a.used - a.reachable, heads ? 5 + 60 + 3 : 5);
    t_free(&t);
}

TEST(test_rotten_leaf)
{
    for (unsigned how = 0; how < 3; how++)
        check_rotten_page(false, how);
}

TEST(test_rotten_heads)
{
    for (unsigned how = 0; how < 3; how++)
        check_rotten_page(true, how);
}

/* A leaf that could not be read, and was not replaced, is used again when it can be read. No block
 * leaks. */
TEST(test_unreadable_leaf_comes_back)
{
    for (unsigned other_write = 0; other_write < 2; other_write++) {
        struct store_test t;
        with_data(&t, 13);
        struct t_audit before, after;
        t_audit(&t, &before);
        uint64_t off;
        uint8_t page[BLOCK_SIZE];
        struct sim_disk *d = t_find_leaf(&t, 0, 100, &off);
        sim_disk_peek(d, off, page, sizeof page);
        sim_disk_poke(d, off, (uint8_t[BLOCK_SIZE]){0},
                      BLOCK_SIZE); /* Unlike a bad sector, this can be undone. */
        assert_int_equal(t_start(&t), 0);
        uint64_t mapped = store_used_bytes(t.store, 1);
        struct store_read r;
        t_read_now(&t, 0, 90, 20, &r);
        assert_int_equal(r.err, -EBADMSG);
        buf_unref(r.buf);

        if (other_write) { /* The region's page of heads is written again. */
            t_append(&t, 0, ENTRY_WRITE, 1000, 1);
            t_commit_all(&t);
            t_checkpoint(&t);
        }
        t_stop(&t);
        sim_disk_poke(d, off, page, sizeof page);
        t_start_ok(&t);
        t_check_image(&t, 0);
        assert_int_equal(store_used_bytes(t.store, 1), mapped);
        t_append(&t, 0, ENTRY_WRITE, 1000, 1);
        t_commit_all(&t);
        t_checkpoint(&t);
        t_stop(&t);
        t_audit(&t, &after);
        assert_int_equal(after.used - after.reachable, before.used - before.reachable);
        assert_int_equal(after.mapped, before.mapped);
        t_free(&t);
    }
}

/* A lost or misdirected write leaves an older version of the leaf, or another leaf, in its place.
 * That page is well-formed, but the store must not use it. */
TEST(test_wrong_leaf)
{
    for (unsigned other = 0; other < 2; other++) {
        struct store_test t;
        uint64_t off;
        uint8_t page[BLOCK_SIZE];
        with_data(&t, 30);
        struct sim_disk *d = t_find_leaf(&t, 0, other ? 1000 : 100, &off);
        sim_disk_peek(d, off, page, sizeof page);
        t_start_ok(&t);
        t_append(&t, 0, ENTRY_WRITE, 101, 1);
        t_commit_all(&t);
        t_stop(&t);
        d = t_find_leaf(&t, 0, 100, &off);
        sim_disk_poke(d, off, page, sizeof page);
        assert_int_equal(t_start(&t), 0);
        assert_int_equal(t_read_error(&t, 0, 100, 1), -EBADMSG);
        assert_int_equal(t.bad_reported, CHUNK_BLOCKS + 1);
        t_free(&t);
    }
}

/* The kinds of stored pages in meta. */
enum { INDEX_PAGE, GROUP_PAGE, BITMAP_PAGE, REGIONS_PAGE, PAGE_KINDS };

/* Returns the current offset of the first page of this kind. */
static uint64_t find_meta(struct store_test *t, const struct root *header, unsigned kind)
{
    const struct meta_geometry *g = &t->geometry;
    if (kind == INDEX_PAGE)
        return meta_index_offset(0, bit_get(header->index.place, 0));
    return t_find_meta_page(t, kind == GROUP_PAGE    ? 0
                               : kind == BITMAP_PAGE ? meta_bitmap_page0(g)
                                                     : meta_regions_page0(g));
}

/* Writes both checkpoint headers. */
static void two_checkpoints(struct store_test *t)
{
    for (unsigned i = 0; i < 2; i++) {
        t_append(t, 0, ENTRY_ZERO, 100 + i, 1);
        t_commit_all(t);
        t_checkpoint(t);
    }
}

/* A lost write leaves an older version of a page in meta. */
TEST(test_older_meta_page_is_refused)
{
    struct store_test t;
    struct t_audit a;
    uint8_t was[PAGE_KINDS][BLOCK_SIZE], is[BLOCK_SIZE];
    t_begin(&t, 32);
    t_create(&t, 8 * REGION_BLOCKS);
    write_and_checkpoint(&t, 0);
    t_audit(&t, &a);
    for (unsigned kind = 0; kind < PAGE_KINDS; kind++)
        sim_disk_peek(t.meta, find_meta(&t, &a.header, kind), was[kind], BLOCK_SIZE);
    for (unsigned i = 1; i <= 6; i++)
        write_and_checkpoint(&t, i * REGION_BLOCKS);
    t_audit(&t, &a);
    t_crash(&t, SIM_POWER);
    for (unsigned kind = 0; kind < PAGE_KINDS; kind++) {
        uint64_t off = find_meta(&t, &a.header, kind);
        sim_disk_peek(t.meta, off, is, BLOCK_SIZE);
        sim_disk_poke(t.meta, off, was[kind], BLOCK_SIZE);
        assert_int_equal(t_start(&t), -EBADMSG);
        t_crash(&t, SIM_KILL);
        sim_disk_poke(t.meta, off, is, BLOCK_SIZE);
    }
    t_start_ok(&t);
    t_end(&t);
}

TEST(test_rotten_meta_is_refused)
{
    struct store_test t;
    with_data(&t, 13);
    struct t_audit a;
    t_audit(&t, &a);
    for (unsigned i = 0; i < PAGE_KINDS; i++) {
        uint64_t off = find_meta(&t, &a.header, i) + 2000;
        sim_disk_flip(t.meta, off, 1);
        assert_int_equal(t_start(&t), -EBADMSG);
        assert_non_null(strstr(t.why, "damaged"));
        t_crash(&t, SIM_KILL);
        sim_disk_flip(t.meta, off, 1);
    }
    uint8_t headers[2 * BLOCK_SIZE];
    sim_disk_peek(t.meta, 0, headers, sizeof headers);
    sim_disk_flip(t.meta, 1000, 1);
    sim_disk_flip(t.meta, BLOCK_SIZE + 1000, 1);
    assert_int_equal(t_start(&t), -EBADMSG);
    assert_non_null(strstr(t.why, "both checkpoint roots"));
    t_crash(&t, SIM_KILL);
    sim_disk_poke(t.meta, 0, headers, sizeof headers);
    t_start_ok(&t);
    t_end(&t);
}

/* A bad sector prevents the start only if it holds a page of the current checkpoint. */
TEST(test_unreadable_meta)
{
    for (unsigned i = 0; i < 2 * PAGE_KINDS; i++) {
        struct store_test t;
        struct t_audit a;
        with_data(&t, 35);
        t_audit(&t, &a);
        bool current = i % 2;
        uint64_t off = find_meta(&t, &a.header, i / 2), first = meta_index_offset(0, false);
        sim_disk_spoil(t.meta, current ? off : first + ((off - first) ^ BLOCK_SIZE), BLOCK_SIZE);
        if (current) {
            assert_int_equal(t_start(&t), -EBADMSG);
            assert_non_null(strstr(t.why, "damaged"));
        } else {
            t_start_ok(&t);
            t_stop(&t);
            t_start_ok(&t);
        }
        t_free(&t);
    }
}

/* One checkpoint header may be unreadable, even the newest, because the WAL reaches back to the
 * other. */
TEST(test_unreadable_header)
{
    for (unsigned place = 0; place < 2; place++) {
        struct store_test t;
        t_begin(&t, 36);
        t_create(&t, 2048);
        two_checkpoints(&t);
        t_crash(&t, SIM_POWER);
        sim_disk_spoil(t.meta, place * BLOCK_SIZE, BLOCK_SIZE);
        t_start_ok(&t);
        two_checkpoints(&t);
        t_crash(&t, SIM_POWER);
        sim_disk_spoil(t.meta, 0, 2 * BLOCK_SIZE);
        assert_int_equal(t_start(&t), -EBADMSG);
        assert_non_null(strstr(t.why, "both checkpoint roots"));
        t_free(&t);
    }
}

/* ---- writes that fail ---- */

/* Checks that the store goes on without the retired places, also after a restart. */
static void check_retired(struct store_test *t, uint64_t least, uint64_t most)
{
    struct t_audit a;
    for (unsigned i = 0; i < 3; i++)
        write_and_checkpoint(t, 1000);
    assert_int_equal(t->fatal, 0);
    assert_in_range(t_stats(t).retired_bytes / BLOCK_SIZE, least, most);
    t_check_image(t, 0);
    t_stop(t);
    t_start_ok(t);
    write_and_checkpoint(t, 1000);
    t_stop(t);
    assert_int_equal(t->fatal, 0);
    t_audit(t, &a);
    assert_in_range(a.header.retired_blocks, least, most);
    assert_int_equal(a.bad_blocks, 0);
    t_free(t);
}

static void refuse_data(struct store_test *t, uint64_t block)
{
    uint64_t off;
    struct sim_disk *d = t_find_data(t, 0, block, &off);
    sim_disk_refuse(d, off, BLOCK_SIZE);
}

/* The blocks of a failed write get other places, and their neighbours stay. */
TEST(test_blocks_get_other_places)
{
    struct store_test t;
    uint64_t before[2], after[2];
    with_data(&t, 14);
    t_start_ok(&t);
    t_find_data(&t, 0, 1003, &before[0]);
    t_find_data(&t, 0, 1006, &before[1]);
    refuse_data(&t, 1003);
    t_append(&t, 0, ENTRY_WRITE, 1002, 3);
    write_and_checkpoint(&t, 1006);
    t_find_data(&t, 0, 1003, &after[0]);
    t_find_data(&t, 0, 1006, &after[1]);
    assert_true(after[0] != before[0] && after[1] == before[1]);
    check_retired(&t, 3, 3);
}

/* The data is written first. Then the write of the leaf and the page of heads fails several times,
 * each time at other places. */
TEST(test_map_pages_get_other_places)
{
    for (unsigned times = 1; times <= 5; times++) {
        struct store_test t;
        with_data(&t, 43);
        assert_int_equal(t_start(&t), 0);
        sim_disk_fail(t_extent(&t, 0), SIM_WRITE, 1, times == 5 ? UINT32_MAX : times, EIO);
        write_and_checkpoint(&t, 1000);
        if (times < 5) {
            check_retired(&t, times, 2 * times);
            continue;
        }
        assert_int_equal(t.fatal, -EIO);
        sim_disk_fail(t_extent(&t, 0), SIM_WRITE, 0, 0, EIO);
        t_crash(&t, SIM_POWER);
        t_start_ok(&t);
        check_retired(&t, 0, 0);
    }
}

/* An unreadable leaf is damage that peers repair. It does not stop the checkpoint. */
TEST(test_failed_write_beside_an_unreadable_leaf)
{
    struct store_test t;
    uint64_t off;
    with_data(&t, 44);
    assert_int_equal(t_start(&t), 0);
    refuse_data(&t, 1000);
    struct sim_disk *d = t_find_leaf(&t, 0, 100, &off);
    sim_disk_spoil(d, off, BLOCK_SIZE);
    /* One bad page for the disk probe does not mean that the disk has failed. */
    sim_disk_spoil(t.meta, META_PROBE_PAGE * BLOCK_SIZE, BLOCK_SIZE);
    t_append(&t, 0, ENTRY_WRITE, 101, 1);
    write_and_checkpoint(&t, 1000);
    assert_int_equal(t.fatal, 0);
    assert_int_equal(t.bad_reported, CHUNK_BLOCKS - 1);
    repair_range(&t, 0, CHUNK_BLOCKS);
    check_retired(&t, 1, 1);
}

/* Creates an only copy, and lets a read find its map unreadable. */
static void with_unreadable_only_copy(struct store_test *t)
{
    t_begin(t, 45);
    t->has_no_peer = true;
    t_create(t, 2048);
    t_append(t, 0, ENTRY_WRITE, 100, 5);
    t_commit_all(t);
    t_stop(t);
    assert_int_equal(t_start(t), 0);
    sim_disk_fail(t_extent(t, 0), SIM_READ, 0, UINT32_MAX, EIO);
    assert_int_equal(t_read_error(t, 0, 100, 1), -EBADMSG);
}

TEST(test_only_copy_reads_its_map_again)
{
    struct store_test t;
    with_unreadable_only_copy(&t);
    sim_disk_fail(t_extent(&t, 0), SIM_READ, 0, 0, EIO);
    t_run(&t, 2 * MAP_RETRY_NS);
    t_check_image(&t, 0);
    t_end(&t);
}

TEST(test_only_copy_survives_minutes_of_read_errors)
{
    for (unsigned stops = 0; stops < 2; stops++) {
        struct store_test t;
        with_unreadable_only_copy(&t);
        t_append(&t, 0, ENTRY_WRITE, 101, 1);
        t_commit_all(&t);
        t_run(&t, 240 * NS_PER_S);
        assert_true(t_stats(&t).checkpointing);
        if (stops)
            t_stop(&t);
        sim_disk_fail(t_extent(&t, 0), SIM_READ, 0, 0, EIO);
        if (stops)
            t_start_ok(&t);
        t_checkpoint(&t);
        t_check_image(&t, 0);
        t_end(&t);
    }
}

/* The other groups of the shard need checkpoints. */
TEST(test_only_copy_gives_up_a_page_at_last)
{
    struct store_test t;
    struct t_audit a;
    with_unreadable_only_copy(&t);
    write_and_checkpoint(&t, 101);
    t_stop(&t);
    t_audit(&t, &a);
    assert_int_equal(a.header.replaced_pages, 1);
    t_free(&t);
}

/* If the whole disk fails to read for a while, the store stops instead of replacing the map. */
TEST(test_a_failed_disk_is_not_damage)
{
    struct store_test t;
    with_data(&t, 46);
    assert_int_equal(t_start(&t), 0);
    t_append(&t, 0, ENTRY_WRITE, 1000, 1);
    t_commit_all(&t);
    sim_disk_fail(t_extent(&t, 0), SIM_READ, 0, UINT32_MAX, EIO);
    sim_disk_fail(t.meta, SIM_READ, 0, UINT32_MAX, EIO);
    t_checkpoint(&t);
    assert_int_equal(t.fatal, -EIO);
    t_run(&t, NS_PER_S);
    assert_int_equal(t.bad_reported, 0);
    sim_disk_fail(t_extent(&t, 0), SIM_READ, 0, 0, EIO);
    sim_disk_fail(t.meta, SIM_READ, 0, 0, EIO);
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    t_end(&t);
}

TEST(test_crash_while_blocks_get_other_places)
{
    unsigned crashes = 0;
    for (bool crashed = true; crashed; crashes += crashed) {
        struct store_test t;
        with_data(&t, 50 + crashes);
        t_start_ok(&t);
        refuse_data(&t, 1000);
        t.crash_at = t.events + crashes + 1;
        write_and_checkpoint(&t, 1000);
        crashed = t.crashed;
        t.crash_at = 0;
        assert_int_equal(t.fatal, 0);
        t_crash(&t, SIM_POWER);
        t_audit(&t, &(struct t_audit){0});
        t_start_ok(&t);
        check_retired(&t, 1, 1);
    }
    assert_true(crashes > 20);
}

TEST(test_fatal_errors)
{
    for (unsigned which = 0; which < 4; which++) {
        struct store_test t;
        with_data(&t, 15 + which);
        t_start_ok(&t);
        t_append(&t, 0, ENTRY_WRITE, 1002, 3);
        t_commit_all(&t);
        uint64_t off;
        struct sim_disk *d = t_find_data(&t, 0, 1002, &off);
        if (which == 0)
            sim_disk_fail(d, SIM_FLUSH, 0, 1, EIO);
        else if (which == 1)
            sim_disk_fail(t.meta, SIM_WRITE, 0, 1, EIO);
        else if (which == 2)
            sim_disk_fail(t.meta, SIM_FLUSH, 0, 1, EIO);
        else
            sim_disk_fail(t.wal, SIM_WRITE, 0, 1, EIO);
        t_checkpoint(&t);
        assert_int_equal(t.fatal, -EIO);
        t_crash(&t, SIM_POWER);
        t_start_ok(&t);
        t_check_image(&t, 0);
        t_end(&t);
    }
}
