/* SPDX-License-Identifier: Apache-2.0 */
/* Credits, reservations and the reserve (replica/store/write/budget.h), and a store whose blocks or
 * region table are full. test_store_growth.c tests the space that the store takes from the host. */
#include "base/util/must.h"
#include "tests/lib/store/store_harness.h"

static struct store_test test, *const t = &test;

#define SIZE_BLOCKS 8192u

/* Starts a store of 16 MiB that cannot grow. Its reserve is 4 MiB and 1/128 of the used space. */
static void begin(uint64_t seed)
{
    t_init(t, seed);
    t->wal_bytes = WAL_MIN_BYTES;
    t_set_extents(t, 1, 16 * MIB);
    t_set_up(t, SIZE_BLOCKS);
    t->room_comes_by_itself = true;
}

static uint64_t credit(void)
{
    return t_credits(t, 0).blocks;
}

static uint64_t reserved_blocks(void)
{
    return t_stats(t).reserved_bytes / BLOCK_SIZE;
}

/* Writes as a front end does: it spends its credit, and waits while more space is coming. Returns
 * the number of blocks that were written from block 0 on. */
static uint64_t fill(uint32_t nblocks)
{
    uint64_t end = 0;
    for (unsigned waited = 0; waited < 1000; waited++) {
        for (; credit() >= entry_write_charge(end, nblocks); end += nblocks)
            t_apply(t, 0, ENTRY_WRITE, end, nblocks);
        if (!t_credits(t, 0).growing && reserved_blocks() == 0)
            break;
        t_run(t, 20 * NS_PER_MS);
    }
    assert_true(store_is_full(t->store) && !t_credits(t, 0).growing);
    return end;
}

TEST(a_trim_returns_the_credit_of_a_full_store)
{
    begin(4);
    assert_int_equal(credit(), 12 * MIB_BLOCKS);
    assert_false(store_is_full(t->store));
    uint64_t end = fill(8);
    /* The map and the larger reserve take less than 2 %. */
    assert_in_range(end, 12 * MIB_BLOCKS * 98 / 100, 12 * MIB_BLOCKS);
    /* P10: the reserve takes the writes of front ends with old credits, up to a quarter of it. */
    uint64_t credited = end;
    for (; t_fits(t, 0, ENTRY_WRITE, end, 16); end += 16)
        t_append_anyway(t, 0, ENTRY_WRITE, end, 16);
    assert_in_range(end - credited, 200, 280);
    t_save(t);
    assert_true(credit() == 0 && t_credits(t, 0).emergency_blocks > 0);
    t_check_image(t, 0);
    /* ZERO keeps the places, and TRIM frees them. */
    t_append(t, 0, ENTRY_ZERO, 0, SIZE_BLOCKS);
    t_save(t);
    assert_int_equal(store_used_bytes(t->store, 1), end * BLOCK_SIZE);
    assert_int_equal(credit(), 0);
    t_append(t, 0, ENTRY_TRIM, 0, SIZE_BLOCKS);
    t_save(t);
    assert_int_equal(credit(), 12 * MIB_BLOCKS - 1); /* The page of heads keeps the births. */
    t_check_image(t, 0);
    t_stop(t);
    t_audit_clean(t);
    t_start_ok(t);
    assert_int_equal(credit(), 12 * MIB_BLOCKS - 1);
    t_end(t);
}

/* Takes all blocks that ordinary writes can get, and returns the end of the data. */
static uint64_t fill_to_the_limit(void)
{
    uint64_t end = fill(64);
    while (t_fits(t, 0, ENTRY_WRITE, end, 1)) {
        for (; t_fits(t, 0, ENTRY_WRITE, end, 1); end++)
            t_append_anyway(t, 0, ENTRY_WRITE, end, 1);
        t_save(t);
    }
    return end;
}

/* Overwrites of every size go on, although no ordinary write fits. They take no space for good. */
TEST(a_full_disk_takes_overwrites)
{
    begin(9);
    uint64_t end = fill_to_the_limit(), free_bytes = t_stats(t).free_bytes;
    t->entry_flags = ENTRY_FROM_RESERVE;
    for (unsigned i = 0; i < 600; i++) {
        uint32_t n = i % 20 ? 1 + i % 8 : ENTRY_MAX_BLOCKS;
        t_apply(t, 0, ENTRY_WRITE, sim_rand(t->world) % (end - n), n);
        if (i % 250 == 249)
            t_restart(t, SIM_POWER);
    }
    t_checkpoint(t);
    assert_int_equal(t_stats(t).free_bytes, free_bytes);
    t_end(t);
}

/* A file system empties a full volume with small trims, between which it overwrites its metadata.
 * The writes with ENTRY_FROM_RESERVE have first taken all that they can. */
TEST(a_full_disk_can_be_emptied)
{
    for (uint64_t seed = 10; seed < 13; seed++) {
        begin(seed);
        uint64_t end = fill_to_the_limit();
        t->entry_flags = ENTRY_FROM_RESERVE;
        for (; t_fits(t, 0, ENTRY_WRITE, end, 8); end += 8) {
            t_append_anyway(t, 0, ENTRY_WRITE, end, 8);
            t_save(t);
        }
        for (unsigned i = 0; i < 1024; i++) {
            t_apply(t, 0, ENTRY_TRIM, 4 + i * 389 % 1024 * 4, 4);
            if (i % 4 == 3)
                t_append(t, 0, ENTRY_WRITE, 0, 4);
            if (sim_chance(t->world, 200))
                t_restart(t, SIM_POWER);
        }
        t_save(t);
        assert_int_equal(store_used_bytes(t->store, 1), 4 * BLOCK_SIZE);
        assert_true(credit() > 12 * MIB_BLOCKS - 32 && !store_is_full(t->store));
        t_end(t);
    }
}

/* After a trim of every second block, no slab is free beyond the reserve. Large writes can still
 * use all of that space. */
TEST(large_writes_can_use_scattered_space)
{
    begin(14);
    uint64_t end = fill(64), full = store_used_bytes(t->store, 1);
    for (uint64_t block = 0; block < end; block += 2) {
        t_append(t, 0, ENTRY_TRIM, block, 1);
        if (block % 64 == 0)
            t_commit_all(t);
    }
    t_save(t);
    for (uint64_t block = end; block < end + end / 2 - 64; block += 64)
        t_apply(t, 0, ENTRY_WRITE, block, 64);
    t_checkpoint(t);
    assert_true(store_used_bytes(t->store, 1) >= full - 128 * BLOCK_SIZE);
    t_end(t);
}

/* Writes fail while there is no credit, so a trim starts a checkpoint at once. */
TEST(a_trim_on_a_full_disk_starts_a_checkpoint)
{
    begin(8);
    fill(8);
    uint64_t checkpoints = t_stats(t).checkpoints_done;
    uint64_t soon_ns = t->store->env.options.checkpoint_idle_ns / 4;
    t_apply(t, 0, ENTRY_TRIM, 0, 640);
    assert_true(t_credits(t, 0).growing);
    t_run(t, soon_ns);
    assert_int_equal(t_stats(t).checkpoints_done, checkpoints + 1);
    uint64_t before = credit();
    assert_in_range(before, 640, 660);
    /* The next trim is not urgent. */
    t_apply(t, 0, ENTRY_TRIM, 640, 64);
    t_run(t, soon_ns);
    assert_int_equal(t_stats(t).checkpoints_done, checkpoints + 1);
    t_checkpoint(t);
    assert_in_range(credit() - before, 64, 65);
    t_end(t);
}

/* Reservations follow the log. A cut returns them, and a restart computes them again. */
TEST(reservations_follow_the_log)
{
    begin(5);
    uint64_t all = credit(), charge = entry_write_charge(0, 8);
    for (unsigned i = 0; i < 10; i++)
        t_append(t, 0, ENTRY_WRITE, 16 * i, 8);
    assert_int_equal(reserved_blocks(), 10 * charge);
    t_settle(t);
    t_cut(t, 0, 6);
    assert_int_equal(credit(), all - 5 * charge);
    t_checkpoint(t);
    t_restart(t, SIM_POWER);
    assert_int_equal(reserved_blocks(), 5 * charge);
    t_commit_all(t); /* The overlay knows that the entries share a leaf and the heads. */
    assert_int_equal(reserved_blocks(), 5 * 8 + 2);
    t_checkpoint(t);
    assert_int_equal(reserved_blocks(), 0);
    assert_int_equal(credit(), all - 5 * 8 - 2);
    t_end(t);
}

static void write_mib(uint64_t first_mib, uint64_t n)
{
    for (uint64_t mib = first_mib; mib < first_mib + n; mib++)
        t_apply(t, 0, ENTRY_WRITE, mib * MIB_BLOCKS, MIB_BLOCKS);
}

/* A trim returns the reservations of earlier writes, and later writes use that space. After a power
 * cut, the commit may arrive in two steps. A checkpoint between them writes the trimmed blocks. */
TEST(write_back_has_room_when_commits_are_repeated_in_steps)
{
    t_init(t, 6);
    t->wal_bytes = 512 * MIB; /* No checkpoint starts by itself. */
    t->options.overlay_bytes = 64 * MIB;
    t->write_twice = true;
    t_set_extents(t, 1, 16 * MIB);
    t_set_up(t, SIZE_BLOCKS);

    uint64_t checkpoints = t_stats(t).checkpoints_done;
    write_mib(0, 8);
    t_apply(t, 0, ENTRY_TRIM, 0, 8 * MIB_BLOCKS);
    write_mib(8, 9);
    assert_int_equal(t_stats(t).checkpoints_done, checkpoints);

    t_crash(t, SIM_POWER);
    assert_int_equal(t_start(t), 0);
    store_commit(t->store, t->group[0].id, t->group[0].last - 10);
    t_checkpoint(t);
    store_commit(t->store, t->group[0].id, t->group[0].last);
    t_checkpoint(t);

    t_restart(t, SIM_POWER);
    t_end(t);
}

/* Returns how many of n entries the store takes. The entries are `step` blocks apart. */
static uint32_t count_taken(struct entry first, uint64_t step, uint32_t n)
{
    struct entry **e = must_calloc(n, sizeof(struct entry *));
    for (uint32_t i = 0; i < n; i++) {
        e[i] = memcpy(must_calloc(1, sizeof first), &first, sizeof first);
        e[i]->group = t->group[0].id;
        e[i]->slot = t->group[0].last + 1 + i;
        e[i]->block += i * step;
    }
    uint32_t taken = store_can_take(t->store, e, n);
    for (uint32_t i = 0; i < n; i++)
        free(e[i]);
    free(e);
    return taken;
}

/* The region table does not grow. When it is full, writes fail instead of waiting, and the store
 * takes no entry that it could not apply. */
TEST(a_full_region_table_refuses_only_new_regions)
{
    t_init(t, 29);
    t->geometry.region_pages = 4;
    t->capacity_bytes = 8 * t->extent_bytes;
    t_set_up(t, UINT64_C(1000) * REGION_BLOCKS);
    uint64_t n = 0;
    for (; credit() >= entry_write_charge(0, 1); n++)
        t_apply(t, 0, ENTRY_WRITE, n * REGION_BLOCKS, 1);
    assert_int_equal(n, 4 * ROWS_PER_PAGE - 8); /* The rest is for front ends with old credits. */
    assert_true(t_stats(t).can_grow && !t_credits(t, 0).growing);
    assert_true(store_is_full(t->store) && store_is_out_of_regions(t->store));
    struct entry write = {.kind = ENTRY_WRITE, .block = n * REGION_BLOCKS, .nblocks = 1};
    assert_in_range(count_taken(write, REGION_BLOCKS, 100), 4, 8);
    /* Each of these writes spans two new regions. */
    for (; t_fits(t, 0, ENTRY_WRITE, (n + 1) * REGION_BLOCKS - 1, 2); n += 2)
        t_append_anyway(t, 0, ENTRY_WRITE, (n + 1) * REGION_BLOCKS - 1, 2);
    assert_int_equal(t_stats(t).regions, t_stats(t).regions_max);
    /* Entries that need no row still fit. */
    t_append(t, 0, ENTRY_WRITE, 7, 1);
    t_append(t, 0, ENTRY_TRIM, 900 * REGION_BLOCKS, 1);
    t_save(t);
    t_restart(t, SIM_POWER);
    t_end(t);
}

/* mkfs trims the whole volume first. That takes no memory and no space where nothing was written.
 */
TEST(a_trim_of_unwritten_blocks_costs_nothing)
{
    struct t_audit a;
    const uint64_t size = 1u << 20;
    t_begin(t, 8);
    t_create(t, size);
    t_append(t, 0, ENTRY_WRITE, 5, 1);
    t_apply(t, 0, ENTRY_WRITE, size - 3, 3);
    struct store_stats before = t_stats(t);
    for (uint64_t b = 0; b < size; b += ENTRY_MAX_RANGE_BLOCKS)
        t_append(t, 0, ENTRY_TRIM, b, ENTRY_MAX_RANGE_BLOCKS);
    t_commit_all(t);
    assert_true(t_stats(t).overlay_bytes <= before.overlay_bytes);
    assert_int_equal(t_stats(t).regions, before.regions);
    t_check_image(t, 0);
    t_stop(t);
    t_audit(t, &a);
    assert_true(a.mapped == 0 && a.leaves == 0 && a.used == 2);
    t_free(t);
}
