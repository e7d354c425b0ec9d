/* SPDX-License-Identifier: Apache-2.0 */
/* The store: damage to data, leaves and pages, and repair. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

/* Five blocks of data in slot 1, on disk and in a checkpoint; the process is stopped. */
static void with_data(struct store_test *t, uint64_t seed)
{
    t_begin(t, seed);
    t_create(t, 2048);
    t_append(t, 0, ENTRY_WRITE, 100, 5);
    t_append(t, 0, ENTRY_WRITE, 1000, 60);
    t_commit_all(t);
    t_stop(t);
}

static int repair_result;
static void on_repaired(void *user, int err)
{
    repair_result = err;
}

static void repair(struct store_test *t, uint64_t block, uint64_t slot)
{
    uint8_t data[BLOCK_SIZE];
    t_content(t, 0, block, slot, data);
    repair_result = 1;
    store_repair(t->store, 1, block, slot, data, crc32c(data, sizeof data), on_repaired, NULL);
}

static void test_rotten_data_is_found_and_repaired(void **state)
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
    /* Not an older image, not a wrong one, not for a block that is fine. */
    repair(&t, 102, 1);
    assert_int_equal(repair_result, -ERANGE);
    uint8_t zero[BLOCK_SIZE] = {0};
    store_repair(t.store, 1, 102, 2, zero, 1, on_repaired, NULL);
    assert_int_equal(repair_result, -EBADMSG);
    repair(&t, 101, 2);
    assert_int_equal(repair_result, -ESTALE);
    repair(&t, 102, 2);
    assert_int_equal(repair_result, 0);
    t_check_image(&t, 0);
    t_stop(&t);
    t_audit_clean(&t);
    t_start_ok(&t);
    t_stop(&t);
    t_free(&t);
}

/* An image from a peer that is ahead waits until this replica is there; an entry that overwrites
 * the block first makes it superfluous. */
static void test_repair_waits_and_yields(void **state)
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
        t_append(&t, 0, ENTRY_WRITE, overwritten ? 102 : 103, 1); /* slot 3 */
        repair(&t, 102, 3);
        assert_int_equal(repair_result, 1);
        t_commit_all(&t);
        assert_int_equal(repair_result, overwritten ? -ESTALE : 0);
        t_check_image(&t, 0);
        t_stop(&t);
        t_audit_clean(&t);
        t_free(&t);
    }
}

static void test_unreadable_block(void **state)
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
    assert_int_equal(r.bad[0], 1u << 3); /* only that one, though one read covered many */
    buf_unref(r.buf);
    repair(&t, 1003, 2);
    assert_int_equal(repair_result, 0);
    t_stop(&t);
    t_start_ok(&t);
    t_stop(&t);
    t_free(&t);
}

/* Every second block: few operations, and nothing but zeroes is written over, nothing else is read
 * for them. */
static void test_every_second_block(void **state)
{
    struct store_test t;
    struct store_read r;
    t_begin(&t, 34);
    t_create(&t, 1024);
    for (unsigned i = 0; i < 256; i++)
        t_append(&t, 0, ENTRY_WRITE, 2 * i, 1);
    t_commit_all(&t);
    uint64_t off;
    t_checkpoint(&t);
    struct sim_disk *d = t_find_data(&t, 0, 0, &off);
    /* 511 blocks with the gaps, 128 at a time, and the leaf */
    assert_in_range(sim_disk_count(d, SIM_WRITE), 4, 8);
    uint64_t reads = sim_disk_count(d, SIM_READ);
    t_read_now(&t, 0, 0, 256, &r);
    buf_unref(r.buf);
    assert_in_range(sim_disk_count(d, SIM_READ) - reads, 1, 2);
    for (unsigned i = 0; i < 256; i++)
        assert_int_equal(r.zero[i / 64] >> (i % 64) & 1, i % 2);
    t_check_image(&t, 0);
    /* A block that can't be read, in the middle: it alone is bad, and what lies between is still
     * zero. */
    sim_disk_spoil(d, off + 100 * BLOCK_SIZE, BLOCK_SIZE);
    t.may_be_bad = true;
    t_read_now(&t, 0, 0, 256, &r);
    buf_unref(r.buf);
    assert_int_equal(r.err, -EBADMSG);
    for (unsigned i = 0; i < 256; i++) {
        assert_int_equal(r.bad[i / 64] >> (i % 64) & 1, i == 100);
        assert_int_equal(r.zero[i / 64] >> (i % 64) & 1, i % 2);
    }
    t_append(&t, 0, ENTRY_WRITE, 100, 1);
    /* What stands between is never written over when it is data: every third of them, and their
     * neighbours again. */
    for (unsigned i = 0; i < 85; i++)
        t_append(&t, 0, ENTRY_WRITE, 6 * i + 1, 1);
    t_commit_all(&t);
    t_checkpoint(&t);
    for (unsigned i = 0; i < 85; i++)
        t_append(&t, 0, ENTRY_WRITE, 6 * i + (i % 2 ? 0 : 3), 1);
    t_commit_all(&t);
    t_checkpoint(&t);
    t.may_be_bad = false;
    t_crash(&t, SIM_POWER);
    t_start_ok(&t); /* reads everything back */
    t_stop(&t);
    t_audit_clean(&t);
    t_free(&t);
}

/* A rotten leaf is never a hole. What is overwritten or repaired is good again, the rest stays bad
 * through checkpoints and restarts. */
static void test_rotten_leaf(void **state)
{
    for (unsigned how = 0; how < 3; how++) {
        struct store_test t;
        with_data(&t, 12);
        uint64_t off;
        struct sim_disk *d = t_find_leaf(&t, 0, 100, &off);
        if (how == 0)
            sim_disk_flip(d, off + offsetof(struct leaf, zero) + 12,
                          4); /* a zero bit: block 100 would be a hole */
        else if (how == 1)
            sim_disk_spoil(d, off, BLOCK_SIZE);
        else
            sim_disk_poke(d, off, (uint8_t[BLOCK_SIZE]){0}, BLOCK_SIZE); /* never arrived */
        assert_int_equal(t_start(&t), 0);
        struct store_read r;
        t_read_now(&t, 0, 90, 20, &r);
        assert_int_equal(r.err, -EBADMSG);
        assert_int_equal(r.bad[0], (1u << 20) - 1);
        buf_unref(r.buf);
        assert_true(t.bad_reported >= 512);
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
        for (uint64_t b = 0; b < 512; b++) {
            repair(&t, b, 3);
            assert_true(repair_result == 0 || repair_result == -ESTALE);
            if (repair_result == -ESTALE) { /* not known yet in this life: found by reading */
                t_read_now(&t, 0, b, 1, &r);
                buf_unref(r.buf);
                if (r.err == -EBADMSG) {
                    repair(&t, b, 3);
                    assert_int_equal(repair_result, 0);
                }
            }
        }
        t_check_image(&t, 0);
        t_stop(&t);
        struct t_audit a;
        t_audit(&t, &a);
        assert_int_equal(a.bad_blocks, 0);
        assert_int_equal(a.used - a.reachable, 1); /* the one slab that the rotten leaf mapped */
        t_free(&t);
    }
}

/* A leaf that could not be read, and was left alone, is what it was once it can be read again: what
 * it maps is mapped, for the scrub too, and no slab is lost. */
static void test_unreadable_leaf_comes_back(void **state)
{
    for (unsigned restart = 0; restart < 2; restart++) {
        struct store_test t;
        with_data(&t, 13);
        struct t_audit before, after;
        t_audit(&t, &before);
        uint64_t off;
        uint8_t page[BLOCK_SIZE];
        struct sim_disk *d = t_find_leaf(&t, 0, 100, &off);
        sim_disk_peek(d, off, page, sizeof page);
        sim_disk_poke(d, off, (uint8_t[BLOCK_SIZE]){0},
                      BLOCK_SIZE); /* as good as unreadable, and can be undone */
        assert_int_equal(t_start(&t), 0);
        uint64_t mapped = store_mapped_bytes(t.store, 1);
        struct store_read r;
        t_read_now(&t, 0, 90, 20, &r);
        assert_int_equal(r.err, -EBADMSG);
        buf_unref(r.buf);
        assert_true(store_mapped_bytes(t.store, 1) < mapped);
        if (restart) { /* the checkpoint has its region's entry, for another leaf's sake */
            t_append(&t, 0, ENTRY_WRITE, 1000, 1);
            t_commit_all(&t);
            t_checkpoint(&t);
        }
        t_stop(&t);
        sim_disk_poke(d, off, page, sizeof page);
        t_start_ok(&t);
        t_check_image(&t, 0);
        assert_int_equal(store_mapped_bytes(t.store, 1), mapped);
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

/* A whole page that went to the wrong place is valid in itself, and is not believed. */
static void test_misdirected_leaf(void **state)
{
    for (unsigned how = 0; how < 2; how++) {
        struct store_test t;
        with_data(&t, 30);
        t_start_ok(&t);
        t_append(&t, 0, ENTRY_WRITE, 101, 1);
        t_commit_all(&t);
        t_stop(&t);
        uint64_t off, other;
        uint8_t page[BLOCK_SIZE];
        struct sim_disk *d = t_find_leaf(&t, 0, 100, &off);
        if (how == 0)
            other = off ^ BLOCK_SIZE; /* the leaf's other place: as of a checkpoint before */
        else
            t_find_leaf(&t, 0, 1000, &other); /* another leaf */
        sim_disk_peek(d, other, page, sizeof page);
        sim_disk_poke(d, off, page, sizeof page);
        assert_int_equal(t_start(&t), 0);
        struct store_read r;
        t_read_now(&t, 0, 100, 1, &r);
        assert_int_equal(r.err, -EBADMSG);
        buf_unref(r.buf);
        assert_int_equal(t.bad_reported, 512 + 1);
        t_stop(&t);
        t_free(&t);
    }
}

/* Two checkpoints, after which a page that each of them writes stands where it stood before. */
static void two_checkpoints(struct store_test *t)
{
    for (unsigned i = 0; i < 2; i++) {
        t_append(t, 0, ENTRY_ZERO, 100 + i, 1);
        t_commit_all(t);
        t_checkpoint(t);
    }
}

/* A write that never came to its place leaves a page there that is good in itself, and older than
 * the one that is in force. */
static void test_stale_leaf(void **state)
{
    struct store_test t;
    uint64_t off, again;
    uint8_t page[BLOCK_SIZE];
    with_data(&t, 31);
    t_start_ok(&t);
    two_checkpoints(&t);
    struct sim_disk *d = t_find_leaf(&t, 0, 100, &off);
    sim_disk_peek(d, off, page, sizeof page);
    t_append(&t, 0, ENTRY_WRITE, 100, 1);
    t_commit_all(&t);
    t_checkpoint(&t);
    two_checkpoints(&t);
    t_append(&t, 0, ENTRY_WRITE, 102, 1);
    t_commit_all(&t);
    t_checkpoint(&t);
    t_find_leaf(&t, 0, 100, &again);
    assert_int_equal(off, again);
    t_crash(&t, SIM_POWER);
    sim_disk_poke(d, off, page, sizeof page);
    assert_int_equal(t_start(&t), 0);
    struct store_read r;
    t_read_now(&t, 0, 100, 1, &r);
    assert_int_equal(r.err, -EBADMSG);
    buf_unref(r.buf);
    t_stop(&t);
    t_free(&t);
}

static void test_stale_meta_is_refused(void **state)
{
    struct store_test t;
    struct t_audit a;
    t_begin(&t, 32);
    t_create(&t, 8 * REGION_BLOCKS);
    two_checkpoints(&t);
    t_audit(&t, &a);
    const uint32_t pages[] = {0, a.root.bitmap_page0, a.root.regions_page0};
    uint8_t was[ARRAY_LEN(pages)][BLOCK_SIZE];
    for (unsigned i = 0; i < ARRAY_LEN(pages); i++)
        sim_disk_peek(t.meta, meta_place(pages[i], bit_get(a.root.place, pages[i])), was[i],
                      BLOCK_SIZE);
    for (unsigned i = 0; i < 6; i++) {
        t_append(&t, 0, ENTRY_WRITE, (i + 1) * REGION_BLOCKS, 1); /* a slab more, a region more */
        t_commit_all(&t);
        t_checkpoint(&t);
    }
    t_audit(&t, &a);
    t_crash(&t, SIM_POWER);
    unsigned tried = 0;
    for (unsigned i = 0; i < ARRAY_LEN(pages); i++) {
        uint64_t off = meta_place(pages[i], bit_get(a.root.place, pages[i]));
        uint8_t is[BLOCK_SIZE];
        sim_disk_peek(t.meta, off, is, BLOCK_SIZE);
        if (memcmp(is, was[i], BLOCK_SIZE) == 0)
            continue;
        sim_disk_poke(t.meta, off, was[i], BLOCK_SIZE);
        assert_int_equal(t_start(&t), -EBADMSG);
        t_crash(&t, SIM_KILL);
        sim_disk_poke(t.meta, off, is, BLOCK_SIZE);
        tried++;
    }
    assert_int_equal(tried, ARRAY_LEN(pages));
    t_start_ok(&t);
    t_stop(&t);
    t_free(&t);
}

static void test_rotten_meta_is_refused(void **state)
{
    struct store_test t;
    with_data(&t, 13);
    struct t_audit a;
    t_audit(&t, &a);
    const uint32_t pages[] = {0, 5, a.root.bitmap_page0, a.root.regions_page0,
                              a.root.regions_page0 + 1};
    for (unsigned i = 0; i < ARRAY_LEN(pages); i++) {
        uint64_t off = meta_place(pages[i], bit_get(a.root.place, pages[i])) + 2000;
        sim_disk_flip(t.meta, off, 1);
        assert_int_equal(t_start(&t), -EBADMSG);
        assert_non_null(strstr(t.why, "damaged"));
        t_crash(&t, SIM_KILL);
        sim_disk_flip(t.meta, off, 1);
    }
    uint8_t roots[2 * BLOCK_SIZE];
    sim_disk_peek(t.meta, 0, roots, sizeof roots);
    sim_disk_flip(t.meta, 1000, 1);
    sim_disk_flip(t.meta, BLOCK_SIZE + 1000, 1);
    assert_int_equal(t_start(&t), -EBADMSG);
    assert_non_null(strstr(t.why, "both checkpoint roots"));
    t_crash(&t, SIM_KILL);
    sim_disk_poke(t.meta, 0, roots, sizeof roots);
    t_start_ok(&t);
    t_stop(&t);
    t_free(&t);
}

/* A bad sector costs a start only where a page of the checkpoint in force stands. */
static void test_unreadable_meta(void **state)
{
    for (unsigned i = 0; i < 10; i++) {
        struct store_test t;
        struct t_audit a;
        with_data(&t, 35);
        t_audit(&t, &a);
        const uint32_t pages[] = {0, 5, a.root.bitmap_page0, a.root.regions_page0,
                                  a.root.regions_page0 + 1};
        uint32_t page = pages[i / 2];
        bool in_force = i % 2;
        sim_disk_spoil(t.meta, meta_place(page, bit_get(a.root.place, page) == in_force),
                       BLOCK_SIZE);
        if (in_force) {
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

/* Either of the two, the newest as well: the log reaches back to the other one. */
static void test_unreadable_root(void **state)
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

/* Writing a slab fails: what it holds moves elsewhere, also what is not being written. */
static void test_relocation(void **state)
{
    struct store_test t;
    with_data(&t, 14);
    t_start_ok(&t);
    uint64_t off;
    struct sim_disk *d = t_find_data(&t, 0, 1000, &off);
    t_append(&t, 0, ENTRY_WRITE, 1002, 3);
    t_append(&t, 0, ENTRY_WRITE, 1006, 1);
    t_commit_all(&t);
    sim_disk_fail(d, SIM_WRITE, 0, 1, EIO);
    t_checkpoint(&t);
    assert_int_equal(t.fatal, 0);
    uint64_t now;
    struct sim_disk *to = t_find_data(&t, 0, 1000, &now);
    assert_true(to != d || now != off);
    t_check_image(&t, 0);
    t_stop(&t);
    struct t_audit a;
    t_audit(&t, &a);
    assert_int_equal(a.used - a.reachable, 1); /* nobody uses the bad one again */
    t_start_ok(&t);
    t_stop(&t);
    t_free(&t);
}

/* The other place of the block's leaf, where the next checkpoint would write it, can't be written
 * any more. */
static void refuse_leaf(struct store_test *t, uint64_t block)
{
    uint64_t off;
    struct sim_disk *d = t_find_leaf(t, 0, block, &off);
    assert_non_null(d);
    sim_disk_refuse(d, off ^ BLOCK_SIZE, BLOCK_SIZE);
}

static void write_and_checkpoint(struct store_test *t, uint64_t block)
{
    t_append(t, 0, ENTRY_WRITE, block, 1);
    t_commit_all(t);
    t_checkpoint(t);
}

/* The same for a leaf. Others stand in its slab, and move with it: `lost` slabs are out of use
 * afterwards. */
static void check_moved(struct store_test *t, uint64_t block, uint64_t lost)
{
    struct t_audit a;
    for (unsigned i = 0; i < 3; i++) { /* to both of its new places */
        write_and_checkpoint(t, block);
        assert_int_equal(t->fatal, 0);
    }
    t_check_image(t, 0);
    t_stop(t);
    t_audit(t, &a);
    assert_int_equal(a.used - a.reachable, lost);
    assert_int_equal(a.bad_blocks, 0);
    t_start_ok(t);
    write_and_checkpoint(t, block);
    assert_int_equal(t->fatal, 0);
    t_check_image(t, 0);
    t_stop(t);
    t_free(t);
}

static void test_relocation_of_leaves(void **state)
{
    for (unsigned both = 0; both < 2; both++) {
        struct store_test t;
        with_data(&t, 40 + both);
        assert_int_equal(t_start(&t), 0); /* no leaf is in memory */
        refuse_leaf(&t, 1000);
        if (both) {
            refuse_leaf(&t, 100);
            t_append(&t, 0, ENTRY_WRITE, 101, 1);
        }
        check_moved(&t, 1000, 1);
    }
}

/* One that was never written stands in the slab of those before it. */
static void test_relocation_of_a_new_leaf(void **state)
{
    struct store_test t;
    uint64_t off;
    with_data(&t, 42);
    t_start_ok(&t);
    struct sim_disk *d = t_find_leaf(&t, 0, 1000, &off);
    sim_disk_refuse(d, off / SLAB_BYTES * SLAB_BYTES + 4 * BLOCK_SIZE, 2 * BLOCK_SIZE);
    check_moved(&t, 1024, 1);
}

/* The new place can't be written either. */
static void test_relocation_of_leaves_is_tried_again(void **state)
{
    for (unsigned times = 2; times < 6; times++) {
        struct store_test t;
        uint64_t off;
        with_data(&t, 43);
        t_start_ok(&t);
        struct sim_disk *d = t_find_leaf(&t, 0, 1000, &off);
        sim_disk_fail(d, SIM_WRITE, 1, times, EIO); /* data comes first */
        write_and_checkpoint(&t, 1000);
        if (times <= RELOCATE_TRIES) {
            assert_int_equal(t.fatal, 0);
            check_moved(&t, 1000, times);
            continue;
        }
        assert_int_equal(t.fatal, -EIO);
        t_crash(&t, SIM_POWER);
        t_start_ok(&t);
        check_moved(&t, 1000, 0);
    }
}

/* What can't be read of the others is damage that peers repair, and keeps nothing from moving. */
static void test_relocation_beside_a_rotten_leaf(void **state)
{
    struct store_test t;
    uint64_t off;
    with_data(&t, 44);
    assert_int_equal(t_start(&t), 0);
    refuse_leaf(&t, 1000);
    struct sim_disk *d = t_find_leaf(&t, 0, 100, &off);
    sim_disk_spoil(d, off, BLOCK_SIZE);
    sim_disk_spoil(t.meta, (t.store->root->checkpoint & 1) * BLOCK_SIZE,
                   BLOCK_SIZE); /* the first that is asked whether the disk is silent */
    write_and_checkpoint(&t, 1000);
    assert_int_equal(t.fatal, 0);
    assert_int_equal(t.bad_reported, 512);
    for (uint64_t b = 0; b < 512; b++) {
        repair(&t, b, t.group[0].last);
        assert_int_equal(repair_result, 0);
    }
    check_moved(&t, 1000, 2); /* and the one slab that the rotten leaf mapped */
}

/* A disk that gives nothing for a while has lost nothing. */
static void test_a_silent_disk_is_not_damaged(void **state)
{
    for (unsigned leaves = 0; leaves < 2; leaves++) {
        struct store_test t;
        uint64_t off;
        with_data(&t, 46 + leaves);
        assert_int_equal(t_start(&t), 0);
        struct sim_disk *d = t_find_data(&t, 0, 1000, &off);
        if (leaves) {
            refuse_leaf(&t, 1000);
        } else {
            struct store_read r;
            t_read_now(&t, 0, 1000, 1, &r); /* the leaf is in memory */
            buf_unref(r.buf);
            sim_disk_refuse(d, off, BLOCK_SIZE);
        }
        t_append(&t, 0, ENTRY_WRITE, 1000, 1);
        t_commit_all(&t);
        sim_disk_fail(d, SIM_READ, 0, UINT32_MAX, EIO);
        sim_disk_fail(t.meta, SIM_READ, 0, UINT32_MAX, EIO);
        t_checkpoint(&t);
        assert_int_equal(t.fatal, -EIO);
        assert_int_equal(t.bad_reported, 0);
        sim_disk_fail(d, SIM_READ, 0, 0, EIO);
        sim_disk_fail(t.meta, SIM_READ, 0, 0, EIO);
        t_crash(&t, SIM_POWER);
        t_start_ok(&t);
        check_moved(&t, 1000, 1);
    }
}

static void test_crash_while_leaves_move(void **state)
{
    unsigned crashes = 0;
    for (bool crashed = true; crashed; crashes += crashed) {
        struct store_test t;
        with_data(&t, 50 + crashes);
        t_start_ok(&t);
        refuse_leaf(&t, 1000);
        t.events = 0;
        t.crash_at = crashes + 1;
        write_and_checkpoint(&t, 1000);
        crashed = t.crashed;
        t.crash_at = 0;
        assert_int_equal(t.fatal, 0);
        t_crash(&t, SIM_POWER);
        t_start_ok(&t);
        check_moved(&t, 1000, 1);
    }
    assert_true(crashes > 20);
}

static void test_fatal_errors(void **state)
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
        t_stop(&t);
        t_audit_clean(&t);
        t_free(&t);
    }
}

int main(int argc, char **argv)
{
    if (argc > 1) /* one test, by name or pattern */
        cmocka_set_test_filter(argv[1]);
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_every_second_block),
        cmocka_unit_test(test_rotten_data_is_found_and_repaired),
        cmocka_unit_test(test_repair_waits_and_yields),
        cmocka_unit_test(test_unreadable_block),
        cmocka_unit_test(test_rotten_leaf),
        cmocka_unit_test(test_unreadable_leaf_comes_back),
        cmocka_unit_test(test_misdirected_leaf),
        cmocka_unit_test(test_stale_leaf),
        cmocka_unit_test(test_stale_meta_is_refused),
        cmocka_unit_test(test_rotten_meta_is_refused),
        cmocka_unit_test(test_unreadable_meta),
        cmocka_unit_test(test_unreadable_root),
        cmocka_unit_test(test_relocation),
        cmocka_unit_test(test_relocation_of_leaves),
        cmocka_unit_test(test_relocation_of_a_new_leaf),
        cmocka_unit_test(test_relocation_of_leaves_is_tried_again),
        cmocka_unit_test(test_relocation_beside_a_rotten_leaf),
        cmocka_unit_test(test_a_silent_disk_is_not_damaged),
        cmocka_unit_test(test_crash_while_leaves_move),
        cmocka_unit_test(test_fatal_errors),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
