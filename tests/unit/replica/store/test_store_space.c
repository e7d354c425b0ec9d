/* SPDX-License-Identifier: Apache-2.0 */
/* The store: space, which is promised, runs out, grows, comes back. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

static uint64_t credit(struct store_test *t)
{
    t_run(t, NS_PER_MS);
    return t->group[0].credits.slabs;
}

static void test_full_and_trimmed(void **state)
{
    struct store_test t;
    t_init(&t, 4);
    t.n_extents = 1; /* 128 slabs, 16 of them the reserve */
    t.capacity_bytes = t.extent_bytes;
    t_format(&t);
    t_start_ok(&t);
    t_create(&t, 4096);
    t_settle(&t);
    uint64_t all = credit(&t);
    assert_int_equal(all, 128 - 16);
    assert_int_equal(t.group[0].credits.growing, 0);
    unsigned n = 0;
    while (credit(&t) > 0) {
        t_append(&t, 0, ENTRY_WRITE, 16 * n, 1); /* a slab each */
        t_commit_all(&t);
        n++;
        assert_true(n < 200);
    }
    assert_int_equal(n, all - 1); /* one slab of leaves */
    /* P10: what was assigned before credits were seen is never refused: the reserve takes it. */
    assert_true(store_has_room(t.store));
    for (unsigned i = 0; i < 8; i++, n++)
        t_append(&t, 0, ENTRY_WRITE, 16 * n, 16);
    /* With half of it used up a stream that lives from others' credits must wait. */
    assert_true(store_is_full(t.store) && !store_has_room(t.store));
    t_append_anyway(&t, 0, ENTRY_WRITE, 16 * n++, 16);
    t_commit_all(&t);
    t_checkpoint(&t);
    assert_int_equal(t.fatal, 0);
    assert_int_equal(credit(&t), 0);
    t_check_image(&t, 0);
    /* A zeroed range keeps its space, a trimmed one gives it back. */
    t_append_anyway(&t, 0, ENTRY_ZERO, 0, 16 * n);
    t_commit_all(&t);
    t_checkpoint(&t);
    assert_int_equal(credit(&t), 0);
    t_append_anyway(&t, 0, ENTRY_TRIM, 0, 16 * n);
    t_commit_all(&t);
    t_checkpoint(&t);
    assert_int_equal(credit(&t), all - 1);
    t_check_image(&t, 0);
    t_stop(&t);
    t_audit_clean(&t);
    t_start_ok(&t);
    t_settle(&t);
    assert_int_equal(credit(&t), all - 1);
    t_stop(&t);
    t_free(&t);
}

/* Front ends of several groups know nothing of each other: what they are told of may all be spent,
 * and is enough to come to the end of the space. */
static void test_credit_is_shared(void **state)
{
    struct store_test t;
    t_init(&t, 27);
    t.n_extents = 1;
    t.capacity_bytes = t.extent_bytes;
    t_format(&t);
    t_start_ok(&t);
    for (unsigned g = 0; g < 3; g++)
        t_create(&t, 4096);
    t_settle(&t);
    uint64_t all = slabs_credit(t.store), n[2] = {0};
    for (uint64_t left = all, told[2]; left > 2; left = slabs_credit(t.store)) {
        for (unsigned g = 0; g < 2; g++)
            told[g] = t.group[g].credits.slabs;
        assert_true(told[0] + told[1] > 0);
        for (unsigned g = 0; g < 2; g++)
            for (; told[g] > 0; told[g]--)
                t_append_anyway(&t, g, ENTRY_WRITE, SLAB_BLOCKS * n[g]++, 1);
        assert_true(store_has_room(t.store));
        t_commit_all(&t);
        t_settle(&t);
    }
    assert_true(n[0] > all / 3 && n[1] > all / 3);
    t_stop(&t);
    t_audit_clean(&t);
    t_free(&t);
}

/* Writes are refused while there are no credits: what a TRIM gives back is there at once, not when
 * the store is idle. */
static void test_trim_when_full(void **state)
{
    struct store_test t;
    t_init(&t, 8);
    t.n_extents = 1;
    t.capacity_bytes = t.extent_bytes;
    t_format(&t);
    t_start_ok(&t);
    t_create(&t, 4096);
    t_settle(&t);
    uint64_t all = credit(&t);
    for (unsigned n = 0; credit(&t) > 0; n++) {
        assert_true(n < 200);
        t_append(&t, 0, ENTRY_WRITE, 16 * n, 1);
        t_commit_all(&t);
    }
    t_checkpoint(&t);
    assert_int_equal(credit(&t), 0);
    uint64_t checkpoints = t.store->checkpoints_done;
    t_append(&t, 0, ENTRY_TRIM, 0, 16 * 40);
    t_commit_all(&t);
    t_run(&t, t.store->options.checkpoint_idle_ns / 4);
    assert_int_equal(t.store->checkpoints_done, checkpoints + 1);
    assert_int_equal(credit(&t), 40);
    /* With room again there is no hurry. */
    t_append(&t, 0, ENTRY_TRIM, 16 * 40, 16 * 4);
    t_commit_all(&t);
    t_run(&t, t.store->options.checkpoint_idle_ns / 4);
    assert_int_equal(t.store->checkpoints_done, checkpoints + 1);
    t_checkpoint(&t);
    assert_int_equal(credit(&t), 44);
    assert_true(all > 44);
    t_check_image(&t, 0);
    t_stop(&t);
    t_audit_clean(&t);
    t_free(&t);
}

/* Reservations follow what the log needs: a cut gives them back at the next checkpoint, a crash
 * changes nothing. */
static void test_reservations(void **state)
{
    struct store_test t;
    t_begin(&t, 5);
    t_create(&t, 4096);
    t_settle(&t);
    uint64_t all = credit(&t);
    for (unsigned i = 0; i < 10; i++)
        t_append(&t, 0, ENTRY_WRITE, 16 * i + 8, 16); /* 11 slabs and one of leaves */
    assert_int_equal(t.store->slabs_reserved, 12);
    t_settle(&t);
    t_cut(&t, 0, 6);
    t_settle(&t);
    t_checkpoint(&t);
    assert_int_equal(t.store->slabs_reserved, 7);
    assert_int_equal(credit(&t), all - 7);
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    assert_int_equal(t.store->slabs_reserved, 7);
    t_commit_all(&t);
    t_checkpoint(&t);
    assert_int_equal(t.store->slabs_reserved, 0);
    assert_int_equal(credit(&t), all - 7);
    t_stop(&t);
    t_audit_clean(&t);
    t_free(&t);
}

/* Writes of so many blocks from *at on, each in slabs of its own, until there are n more extents.
 * Did the last get zeroes? */
static bool grows_with_zeroes(struct store_test *t, uint64_t *at, uint32_t nblocks, unsigned n)
{
    for (uint64_t extents = t->store->sb.n_extents + n; t->store->sb.n_extents < extents;
         *at += nblocks < 16 ? 16 : nblocks) {
        t_append(t, 0, ENTRY_WRITE, *at, nblocks);
        t_commit_all(t);
        t_run(t, 50 * NS_PER_MS);
    }
    return !t->store->create_op.allocate_only;
}

static void test_only_small_writes_get_zeroes(void **state)
{
    struct store_test t;
    uint64_t at = 0;
    t_init(&t, 61);
    t.wal_bytes = 64u << 20;
    t.n_extents = 1;
    t.capacity_bytes = 12 * t.extent_bytes;
    t_format(&t);
    t_start_ok(&t);
    t_create(&t, 24576);
    t_settle(&t);
    assert_false(grows_with_zeroes(&t, &at, 16, 1));
    assert_true(grows_with_zeroes(&t, &at, 1, 2));
    assert_true(grows_with_zeroes(&t, &at, 128, 1)); /* a few large ones change nothing */
    assert_false(grows_with_zeroes(&t, &at, 128, 6));
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    t_commit_all(&t);
    t_check_image(&t, 0);
    t_stop(&t);
    t_audit_clean(&t);
    t_free(&t);
}

static void test_growth(void **state)
{
    struct store_test t;
    t_init(&t, 6);
    t.n_extents = 1;
    t.capacity_bytes = 3 * t.extent_bytes;
    t_format(&t);
    t_start_ok(&t);
    t_create(&t, 8192);
    t_settle(&t);
    t_run(&t, 10 * NS_PER_S);
    assert_int_equal(t.store->sb.n_extents, 1); /* there is credit for half an extent */
    for (unsigned i = 0; i < 300; i++) {
        t_append(&t, 0, ENTRY_WRITE, 16 * i, 3);
        t_commit_all(&t);
        t_run(&t, 50 * NS_PER_MS);
        if (t.store->sb.n_extents < 3)
            assert_true(t.group[0].credits.growing || t.group[0].credits.slabs > 0);
    }
    assert_int_equal(t.store->sb.n_extents, 3);
    t_run(&t, 10 * NS_PER_S);
    assert_int_equal(t.group[0].credits.growing, 0); /* the capacity is reached */
    t_check_image(&t, 0);
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    assert_int_equal(t.sb.n_extents, 3);
    t_stop(&t);
    t_audit_clean(&t);
    t_free(&t);
}

/* A piece of catch-up may ask for more slabs than there are: its entries are committed and can't be
 * refused. The checkpoint that would place them waits for the extents that are being made. */
static void test_more_than_there_is(void **state)
{
    struct store_test t;
    t_init(&t, 25);
    t.n_extents = 1;
    t.extent_bytes = 2u << 20; /* 32 slabs */
    t.capacity_bytes = 4 * t.extent_bytes;
    t_format(&t);
    t_start_ok(&t);
    unsigned g = t_create(&t, 4096);
    for (uint64_t slab = 0; slab < 40; slab++)
        t_append_anyway(&t, g, ENTRY_WRITE, slab * SLAB_BLOCKS, 1);
    t_commit_all(&t);
    assert_true(t.store->slabs_free < t.store->slabs_reserved && t.store->sb.n_extents == 1);
    t_checkpoint(&t);
    assert_int_equal(t.fatal, 0);
    assert_true(t.store->sb.n_extents > 1 && t.store->checkpoints_done > 0);
    t_check_image(&t, g);
    t_stop(&t);
    t_free(&t);
}

/* The region table does not grow with the extents. Nobody waits in vain for room there, and what
 * comes without a look at this replica's credit is held back while it can still be applied. */
static void test_no_region_is_left(void **state)
{
    struct store_test t;
    t_init(&t, 29);
    t.meta_pages = GROUPS_MAX + 2; /* one page of the bitmap, and one of regions */
    t.capacity_bytes = 8 * t.extent_bytes;
    t_format(&t);
    t_start_ok(&t);
    unsigned g = t_create(&t, 40 * REGION_BLOCKS);
    t_settle(&t);
    uint64_t n = 0;
    for (; credit(&t) > 0; n++) {
        t_append(&t, g, ENTRY_WRITE, n * REGION_BLOCKS, 1);
        t_commit_all(&t);
        assert_true(n < REGIONS_PER_PAGE);
    }
    assert_int_equal(n, REGIONS_PER_PAGE - REGIONS_SPARE);
    assert_true(slabs_can_grow(t.store));
    assert_int_equal(t.group[g].credits.growing, 0);
    for (; store_has_room(t.store); n++) {
        t_append_anyway(&t, g, ENTRY_WRITE, (n + 1) * REGION_BLOCKS - 1, 2); /* in two regions */
        t_commit_all(&t);
        assert_int_equal(t.fatal, 0);
    }
    assert_true(store_is_full(t.store));
    /* Of a piece of catch-up as much is taken as fits. */
    struct entry *e[REGIONS_PER_PAGE];
    for (unsigned i = 0; i < REGIONS_PER_PAGE; i++) {
        e[i] = entry_new(t.r->arena, ENTRY_WRITE, (20 + i) * REGION_BLOCKS, 1,
                         buf_alloc_must(t.r->arena, BLOCK_SIZE), 0);
        e[i]->group = t.group[g].id;
    }
    assert_int_equal(store_can_take(t.store, e, REGIONS_PER_PAGE),
                     t.store->regions_cap - t.store->regions_used);
    for (unsigned i = 0; i < REGIONS_PER_PAGE; i++)
        entry_unref(e[i]);
    t_checkpoint(&t);
    t_check_image(&t, g);
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    t_stop(&t);
    t_audit_clean(&t);
    t_free(&t);
}

/* Several front ends spend the same credit: what they have assigned by then is taken. */
static void test_regions_are_kept_for_what_is_assigned(void **state)
{
    struct store_test t;
    t_init(&t, 30);
    t.meta_pages = GROUPS_MAX + 514;
    t_format(&t);
    t_start_ok(&t);
    uint32_t used = t.store->regions_used, cap = t.store->regions_cap;
    t.store->regions_used = cap - cap / 64;
    assert_int_equal(slabs_credit(t.store), 0);
    t.store->regions_used = cap - REGIONS_SPARE;
    assert_true(store_has_room(t.store));
    t.store->regions_used = used;
    t_stop(&t);
    t_free(&t);
}

/* Of what nobody asked for only so much is taken as write-back finds slabs for. */
static void test_can_take(void **state)
{
    struct store_test t;
    t_init(&t, 27);
    t.n_extents = 1;
    t.extent_bytes = 2u << 20; /* 32 slabs */
    t.capacity_bytes = t.extent_bytes;
    t_format(&t);
    t_start_ok(&t);
    unsigned g = t_create(&t, 4096);
    t_append(&t, g, ENTRY_WRITE, 0, 1);
    t_commit_all(&t);
    t_checkpoint(&t); /* a slab, and one for leaves */
    struct entry *e[40];
    for (unsigned i = 0; i < 40; i++) {
        struct buf *payload = i % 4 ? NULL : buf_alloc_must(t.r->arena, 2 * BLOCK_SIZE);
        e[i] = i % 4 ? entry_new(t.r->arena, ENTRY_TRIM, 0, 4096, NULL, 0)
                     : entry_new(t.r->arena, ENTRY_WRITE, i * SLAB_BLOCKS + 15, 2, payload,
                                 0); /* two slabs each */
        e[i]->group = 1;
    }
    assert_int_equal(t.store->slabs_free, 30);
    assert_int_equal(store_can_take(t.store, e, 40), 40); /* 10 * 2 - 1 */
    t.store->slabs_free -= 15;
    assert_int_equal(store_can_take(t.store, e, 40), 32); /* 1 + 7 * 2 */
    assert_int_equal(store_can_take(t.store, e, 9), 9);
    t.store->slabs_reserved += 15;
    assert_int_equal(store_can_take(t.store, e, 40), 0);
    t.store->slabs_reserved -= 15;
    t.store->slabs_free += 15;
    for (unsigned i = 0; i < 40; i++)
        entry_unref(e[i]);
    t_stop(&t);
    t_free(&t);
}

/* A crash at each moment of growing: the extent is there or not, the superblock counts it or not.
 * The next process grows all the same. */
static void test_growth_cut_short(void **state)
{
    bool left = false, counted = false;
    for (unsigned i = 0; i < 40; i++) {
        struct store_test t;
        t_init(&t, 100 + i);
        t.n_extents = 1;
        t.capacity_bytes = 3 * t.extent_bytes;
        t_format(&t);
        t_start_ok(&t);
        t_create(&t, 8192);
        t_settle(&t);
        for (unsigned k = 0; k < 100 && !t.store->growing; k++) {
            t_append(&t, 0, ENTRY_WRITE, 16 * k, 3);
            t_commit_all(&t);
        }
        assert_true(t.store->growing && t.store->sb.n_extents == 1);
        sim_disk_timing(t.superblock)->write_ns = (struct sim_range){2 * NS_PER_MS, 4 * NS_PER_MS};
        while (i % 4 && !sim_dir_find(t.dir, "extents/00001"))
            t_run(&t, NS_PER_MS);
        t_run(&t, sim_rand(t.world) % (20 * NS_PER_MS));
        t_crash(&t, i % 3 ? SIM_POWER : SIM_KILL);
        struct sim_disk *extent = sim_dir_find(t.dir, "extents/00001");
        t_start_ok(&t);
        left |= extent && t.sb.n_extents == 1;
        counted |= t.sb.n_extents == 2;
        assert_true(extent || t.sb.n_extents == 1);
        for (unsigned k = 0; k < 300; k++) {
            t_append(&t, 0, ENTRY_WRITE, 16 * k, 3);
            t_commit_all(&t);
            t_run(&t, 50 * NS_PER_MS);
        }
        assert_int_equal(t.store->sb.n_extents, 3);
        t_check_image(&t, 0);
        t.sb = t.store->sb;
        t_stop(&t);
        t_audit_clean(&t);
        t_free(&t);
    }
    assert_true(left && counted);
}

static bool lands(void *user, struct sim_disk *d, uint64_t nth, uint64_t off)
{
    return *(const bool *)user;
}

static bool is_volatile(const struct sim_disk *d)
{
    for (uint64_t off = 0; off < sim_disk_size(d); off += BLOCK_SIZE)
        if (memcmp(sim_disk_page(d, off, false), sim_disk_page(d, off, true), BLOCK_SIZE) != 0)
            return true;
    return false;
}

/* A killed process's last writes can be read by the next one and are not durable: a root, or a
 * superblock that counts one more extent. Then the power fails. */
static void test_what_was_read_is_made_durable(void **state)
{
    unsigned roots = 0, superblocks = 0;
    for (unsigned i = 0; i < 120; i++) {
        struct store_test t;
        bool all = true;
        t_init(&t, 500 + i);
        t.n_extents = 1;
        t.capacity_bytes = 4 * t.extent_bytes;
        t_format(&t);
        struct sim_disk *disks[] = {t.superblock, t.meta};
        for (unsigned k = 0; k < ARRAY_LEN(disks); k++) {
            sim_disk_set_landing(disks[k], lands, &all);
            sim_disk_timing(disks[k])->durable_ns =
                (struct sim_range){2 * NS_PER_MS, 2 * NS_PER_MS};
        }
        t_start_ok(&t);
        t_create(&t, 8192);
        t_settle(&t);
        for (unsigned k = 0; k < 100 && (i % 2 ? !t.store->growing : k < 10); k++) {
            t_append(&t, 0, ENTRY_WRITE, 16 * k, 3);
            t_commit_all(&t);
        }
        while (i % 2 && !sim_dir_find(t.dir, "extents/00001"))
            t_run(&t, NS_PER_MS / 10);
        uint64_t flushes = sim_disk_count(t.meta, SIM_FLUSH);
        if (i % 2 == 0)
            store_checkpoint(t.store);
        while (i % 2 == 0 && sim_disk_count(t.meta, SIM_FLUSH) == flushes)
            t_run(&t, NS_PER_MS / 10);
        t_run(&t, i * NS_PER_MS / 20);
        t_crash(&t, SIM_KILL);
        roots += is_volatile(t.meta);
        superblocks += is_volatile(t.superblock);
        t_start_ok(&t);
        t_append(&t, 0, ENTRY_WRITE, 5, 3); /* what it builds on them */
        t_settle(&t);
        all = false;
        t_crash(&t, SIM_POWER);
        t_start_ok(&t);
        t_check_image(&t, 0);
        t.sb = t.store->sb;
        t_stop(&t);
        t_audit_clean(&t);
        t_free(&t);
    }
    assert_true(roots > 0 && superblocks > 0);
}

static void test_growth_without_room(void **state)
{
    struct store_test t;
    t_init(&t, 7);
    t.n_extents = 1;
    t.capacity_bytes = 0;
    t_format(&t);
    sim_dir_set_capacity(t.dir, 0);
    t_start_ok(&t);
    t_create(&t, 8192);
    t_settle(&t);
    for (unsigned i = 0; i < 100; i++) /* credit for less than half an extent is left */
        t_append(&t, 0, ENTRY_WRITE, 16 * i, 16);
    t_commit_all(&t);
    t_run(&t, 3 * NS_PER_S); /* the attempt takes up to two */
    assert_int_equal(t.store->sb.n_extents, 1);
    assert_int_equal(t.group[0].credits.growing, 0);
    sim_dir_set_capacity(t.dir, UINT64_C(1) << 30); /* somebody made room */
    t_run(&t, 120 * NS_PER_S);
    assert_true(t.store->sb.n_extents > 1);
    t_stop(&t);
    t_audit_clean(&t);
    t_free(&t);
}

/* mkfs trims everything first. Nothing was ever written: it costs nothing; and over what was
 * written a few bits. */
static void test_trim_of_everything(void **state)
{
    struct store_test t;
    t_begin(&t, 8);
    t_create(&t, 1u << 20);
    t_append(&t, 0, ENTRY_WRITE, 5, 1);
    t_append(&t, 0, ENTRY_WRITE, (1u << 20) - 3, 3);
    t_commit_all(&t);
    uint64_t before = t.store->overlay_bytes[0] + t.store->overlay_bytes[1];
    uint64_t regions = t.store->n_regions;
    for (uint64_t b = 0; b < 1u << 20; b += 16384)
        t_append(&t, 0, ENTRY_TRIM, b, 16384);
    t_commit_all(&t);
    assert_true(t.store->overlay_bytes[0] + t.store->overlay_bytes[1] <= before);
    assert_int_equal(t.store->n_regions, regions);
    struct store_read r;
    t_read_now(&t, 0, 0, 256, &r);
    for (unsigned i = 0; i < 256; i++)
        assert_true(bit_get(r.zero, i));
    buf_unref(r.buf);
    t_stop(&t);
    struct t_audit a;
    t_audit(&t, &a);
    assert_int_equal(a.mapped, 0);
    t_free(&t);
}

int main(int argc, char **argv)
{
    if (argc > 1) /* one test, by name or pattern */
        cmocka_set_test_filter(argv[1]);
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_full_and_trimmed),
        cmocka_unit_test(test_credit_is_shared),
        cmocka_unit_test(test_trim_when_full),
        cmocka_unit_test(test_reservations),
        cmocka_unit_test(test_growth),
        cmocka_unit_test(test_only_small_writes_get_zeroes),
        cmocka_unit_test(test_more_than_there_is),
        cmocka_unit_test(test_can_take),
        cmocka_unit_test(test_no_region_is_left),
        cmocka_unit_test(test_regions_are_kept_for_what_is_assigned),
        cmocka_unit_test(test_growth_cut_short),
        cmocka_unit_test(test_what_was_read_is_made_durable),
        cmocka_unit_test(test_growth_without_room),
        cmocka_unit_test(test_trim_of_everything),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
