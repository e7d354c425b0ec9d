/* SPDX-License-Identifier: Apache-2.0 */
/* The space that the store takes from the host's file system, and returns to it
 * (replica/store/space/extents.h). */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

static struct store_test test, *const t = &test;

/* Formats a store with one extent, which may grow to n extents. */
static void format(uint64_t seed, uint64_t extent_bytes, unsigned n)
{
    t_init(t, seed);
    t->wal_bytes = WAL_MIN_BYTES;
    t_set_extents(t, 1, extent_bytes);
    t->capacity_bytes = n * extent_bytes;
    t_format(t);
}

static void start(uint64_t size_blocks)
{
    t_start_ok(t);
    t_create(t, size_blocks);
    t_settle(t);
}

/* Writes pieces of nblocks blocks from block `from` up to block `to`. */
static void write_range(uint64_t from, uint64_t to, uint32_t nblocks)
{
    for (uint64_t block = from; block < to; block += nblocks)
        t_apply(t, 0, ENTRY_WRITE, block, nblocks);
}

static void trim_all(void)
{
    for (uint64_t block = 0; block < t->group[0].size_blocks; block += ENTRY_MAX_RANGE_BLOCKS) {
        t_append(t, 0, ENTRY_TRIM, block, ENTRY_MAX_RANGE_BLOCKS);
        if (block % (64 * ENTRY_MAX_RANGE_BLOCKS) == 0)
            t_commit_all(t);
    }
    t_commit_all(t);
}

/* Returns the space that the extent files take from the host. */
static uint64_t allocated_bytes(void)
{
    uint64_t bytes = 0;
    for (uint32_t i = 0; t_extent(t, i); i++)
        bytes += sim_disk_allocated_bytes(t_extent(t, i));
    return bytes;
}

static void count_extent_writes(void *user, struct sim_disk *d, uint64_t off, const uint8_t *data,
                                uint64_t len, unsigned flags)
{
    if (strncmp(sim_disk_name(d), "extents/", 8) == 0)
        *(uint64_t *)user += len;
}

/* ---- growing ---- */

/* The store grows ahead of the writes and up to its capacity, without writing zeroes. */
TEST(the_store_grows_ahead_of_the_writes)
{
    uint64_t written = 0;
    format(6, 8 * MIB, 5);
    sim_set_tap(t->world, &(struct sim_tap){.written = count_extent_writes, .user = &written});
    start(8192);
    t_run(t, 60 * NS_PER_S);
    assert_int_equal(allocated_bytes(), 16 * MIB); /* It covers the reserve and one extent. */
    for (uint64_t block = 0; block < 8192; block += 8) {
        assert_true(t_credits(t, 0).blocks >= CHARGE_MAX_BLOCKS);
        write_range(block, block + 8, 8);
        t_run(t, 10 * NS_PER_MS);
    }
    t_checkpoint(t);
    assert_int_equal(allocated_bytes(), 40 * MIB);
    assert_false(t_stats(t).can_grow);
    assert_in_range(written, 32 * MIB, 33 * MIB);
    t_restart(t, SIM_POWER);
    assert_int_equal(t->sb.n_extents, 5);
    t_end(t);
}

/* Entries may need more blocks than the store has provisioned, as after a restart. Their checkpoint
 * waits until the store has grown. */
TEST(checkpoint_waits_for_growth)
{
    format(25, 2 * MIB, 16);
    sim_config(t->world)->create_ns = t_exactly(NS_PER_S);
    start(4096);
    uint64_t provisioned = t_stats(t).provisioned_bytes;
    /* Only the creation of another extent is slow, so the entries must not fit without one. */
    uint64_t existing = t->store->extents.n * t->extent_bytes;
    for (uint64_t block = 0; block * BLOCK_SIZE <= existing; block += 8)
        t_append_anyway(t, 0, ENTRY_WRITE, block, 8);
    t_commit_all(t);
    assert_true(t_stats(t).free_bytes < t_stats(t).reserved_bytes);
    t_checkpoint(t);
    assert_true(t_stats(t).provisioned_bytes > provisioned);
    t_end(t);
}

/* A crash may leave an extent that the superblock does not count, or space that is allocated but
 * not durable. The next process grows all the same. */
TEST(growth_survives_a_crash_at_every_event)
{
    bool uncounted = false, counted = false;
    for (unsigned at = 1; !counted || at < 60; at++) {
        format(100 + at, 2 * MIB, 6);
        t->crash_how = at % 3 ? SIM_POWER : SIM_KILL;
        t->crash_at = t->events + at;
        assert_int_equal(t_start(t), -ECANCELED);
        t_crash(t, t->crash_how);
        bool exists = t_extent(t, 1) != NULL;
        start(1536);
        uncounted |= exists && t->sb.n_extents == 1;
        counted |= t->sb.n_extents > 1;
        write_range(0, 1536, 128);
        t_run(t, 4 * NS_PER_S);
        assert_int_equal(allocated_bytes(), 12 * MIB);
        t_end(t);
    }
    assert_true(uncounted);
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

/* Runs until the store has submitted a new checkpoint header, or a superblock that counts another
 * extent. */
static void run_to_write(bool superblock)
{
    uint64_t writes = sim_disk_count(t->superblock, SIM_WRITE);
    for (uint64_t block = 0; superblock ? !t->store->extents.creating : block < 64; block += 32)
        write_range(block, block + 32, 32);
    if (!superblock)
        store_checkpoint(t->store);
    T_UNTIL(t, superblock ? sim_disk_count(t->superblock, SIM_WRITE) != writes
                          : t->store->meta.state == META_HEADER);
}

/* The next process can read the last writes of a killed process, although they are not durable. It
 * must make them durable before it relies on them, because the power may fail. */
TEST(recovered_state_is_made_durable)
{
    unsigned headers = 0, superblocks = 0;
    for (unsigned i = 0; i < 24; i++) {
        bool all = true;
        format(500 + i, 4 * MIB, 8);
        struct sim_disk *disks[] = {t->superblock, t->meta};
        for (unsigned k = 0; k < ARRAY_LEN(disks); k++) {
            sim_disk_set_landing(disks[k], lands, &all);
            sim_disk_timing(disks[k])->durable_ns = t_exactly(2 * NS_PER_MS);
        }
        start(2048);
        run_to_write(i % 2);
        t_run(t, i * NS_PER_MS / 4);
        t_crash(t, SIM_KILL);
        headers += is_volatile(t->meta);
        superblocks += is_volatile(t->superblock);
        t_start_ok(t);
        t_persist(t, 0, ENTRY_WRITE, 5, 3);
        all = false;
        t_restart(t, SIM_POWER);
        t_end(t);
    }
    assert_true(headers > 0 && superblocks > 0);
}

/* If the host's file system is full, the store is full, and says why. It can be overwritten and
 * restarted, and it grows again when the host has space. */
TEST(a_full_host_makes_the_store_full)
{
    format(7, 8 * MIB, 0);
    sim_dir_set_capacity(t->dir, sim_dir_used(t->dir) + 11 * MIB);
    start(8192);
    assert_int_equal(t_stats(t).provisioned_bytes, 11 * MIB);
    write_range(0, 7 * MIB_BLOCKS, 64);
    t_checkpoint(t);
    t_restart(t, SIM_POWER);
    assert_true(store_is_full(t->store) && !t_credits(t, 0).growing);
    assert_non_null(strstr(store_grow_error(t->store), "extents/00001"));
    t->entry_flags = ENTRY_FROM_RESERVE;
    write_range(0, 7 * MIB_BLOCKS, 64);
    sim_dir_set_capacity(t->dir, UINT64_C(1) << 30);
    t_run(t, 2 * EXTENTS_RETRY_NS);
    assert_true(t_credits(t, 0).blocks >= 8 * MIB_BLOCKS && !store_is_full(t->store));
    assert_null(store_grow_error(t->store));
    t_end(t);
}

/* ---- returning space ---- */

/* Writes 160 MiB and trims them. Returns the space that the empty store had. */
static uint64_t fill_and_trim(bool keep_space)
{
    format(30, 16 * MIB, 0);
    t->options.keep_space = keep_space;
    start(3 * ENTRY_MAX_RANGE_BLOCKS);
    uint64_t empty = allocated_bytes();
    write_range(0, 160 * MIB_BLOCKS, 256);
    assert_true(allocated_bytes() > 160 * MIB);
    trim_all();
    return empty;
}

/* The writes are too few to fill the WAL, and too frequent for the store to be idle. */
TEST(space_is_returned_beside_a_trickle_of_writes)
{
    format(31, 16 * MIB, 0);
    t->options.checkpoint_idle_ns = 5 * NS_PER_S;
    start(ENTRY_MAX_RANGE_BLOCKS);
    write_range(0, ENTRY_MAX_RANGE_BLOCKS, 256);
    t_checkpoint(t);
    uint64_t full = allocated_bytes();
    t_append(t, 0, ENTRY_TRIM, 0, ENTRY_MAX_RANGE_BLOCKS);
    for (unsigned i = 0; i < 24; i++) {
        t_apply(t, 0, ENTRY_WRITE, 0, 1);
        t_run(t, 3 * NS_PER_S);
    }
    assert_true(allocated_bytes() <= full - 32 * MIB);
    t_end(t);
}

TEST(space_is_returned_at_a_bounded_rate)
{
    uint64_t empty = fill_and_trim(false), before = allocated_bytes();
    t_run(t, EXTENTS_IDLE_NS);
    assert_true(allocated_bytes() >= before); /* The space may be needed again soon. */
    for (unsigned i = 0; i < 500; i++) {
        before = allocated_bytes();
        t_run(t, NS_PER_S / 10);
        /* One discard has up to 16 MiB. */
        assert_true(before - allocated_bytes() <= EXTENTS_DISCARD_BYTES_PER_S / 10 + 16 * MIB);
    }
    assert_true(allocated_bytes() <= empty + 32 * MIB);
    assert_int_equal(t_stats(t).provisioned_bytes, allocated_bytes());
    /* An idle store does no I/O afterwards, and can use the space again. */
    uint64_t events = t->events;
    t_run(t, 600 * NS_PER_S);
    assert_int_equal(t->events, events);
    write_range(0, 80 * MIB_BLOCKS, 256);
    t_end(t);
}

TEST(keep_space_returns_nothing)
{
    fill_and_trim(true);
    t_run(t, 600 * NS_PER_S);
    t_restart(t, SIM_POWER);
    t_run(t, 600 * NS_PER_S);
    assert_int_equal(t_count_io(t, SIM_DISCARD), 0);
    assert_true(allocated_bytes() > 160 * MIB);
    /* A process without the option returns the space of its predecessor. */
    t_stop(t);
    t->options.keep_space = false;
    t_start_ok(t);
    t_run(t, 60 * NS_PER_S);
    assert_true(allocated_bytes() <= 64 * MIB);
    t_end(t);
}

/* ---- thin volumes ---- */

/* Random writes of 4 KiB to a new volume are packed. This is a tenth of 160 MiB on a volume of 256
 * GiB, so that as many writes share a leaf. */
TEST(small_writes_to_a_thin_volume_are_packed)
{
    enum { WRITES = 4096 };
    const uint64_t size = 25 * 1024 * MIB_BLOCKS;
    struct t_audit a;
    t_init(t, 40);
    t->wal_bytes = 64 * MIB;
    t_set_extents(t, 1, 8 * MIB);
    t->capacity_bytes = 0;
    t->options = (struct store_options){.overlay_bytes = 32 * MIB, .map_cache_bytes = 32 * MIB};
    t_format(t);
    start(size);
    uint64_t empty = allocated_bytes();
    for (unsigned i = 0; i < WRITES; i++) {
        t_append(t, 0, ENTRY_WRITE, sim_rand(t->world) % size, 1);
        if (i % 32 == 31)
            t_commit_all(t);
    }
    t_checkpoint(t);
    t_audit(t, &a);
    assert_true(a.mapped > WRITES - 10 && a.used <= 2 * WRITES);
    assert_true(allocated_bytes() - empty <= 3 * WRITES * BLOCK_SIZE);
    /* Write-back merges the blocks and the pages of different chunks. */
    assert_true(t_count_io(t, SIM_WRITE) - sim_disk_count(t->wal, SIM_WRITE) < WRITES / 4);
    trim_all();
    t_run(t, 60 * NS_PER_S);
    t_audit(t, &a);
    assert_int_equal(a.used, size / REGION_BLOCKS); /* Only the pages of heads remain. */
    assert_true(allocated_bytes() <= empty + 32 * MIB);
    t_end(t);
}
