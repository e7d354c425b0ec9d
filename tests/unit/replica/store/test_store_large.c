/* SPDX-License-Identifier: Apache-2.0 */
/* Large writes go to disk once (docs/internals/large-writes.md). These tests cover crashes, failed
 * writes, cuts, values for peers, and space. test_store_large_rot.c covers rot. */
#include "tests/lib/store/large_harness.h"

#include <errno.h>

TEST(test_written_once)
{
    struct store_test t;
    large_begin(&t, 1);
    uint64_t wal = t_stats(&t).wal.bytes;
    t_append(&t, 0, ENTRY_WRITE, 32, 64);
    t_append(&t, 0, ENTRY_WRITE, 250, 61); /* Neither end is aligned, and it spans two chunks. */
    t_append(&t, 0, ENTRY_WRITE, 1001, 16);
    t_settle(&t);
    assert_int_equal(large_slabs(&t, 2)->n, 4);
    assert_int_equal(t_stats(&t).large_bytes, (64 + 61 + 16) * BLOCK_SIZE);
    assert_true(t_stats(&t).wal.bytes - wal <= 2 * BLOCK_SIZE);
    t_append(&t, 0, ENTRY_WRITE, 1024, 15);
    assert_null(large_slabs(&t, 4));
    t_commit_all(&t);
    t_check_image(&t, 0); /* No leaf refers to the slabs yet. */
    t_check_values(&t, 0);
    t_append(&t, 0, ENTRY_WRITE, 33, 2);
    t_append(&t, 0, ENTRY_ZERO, 260, 3);
    t_commit_all(&t);
    t_check_image(&t, 0);
    t_checkpoint(&t);
    assert_int_equal(t_stats(&t).write_back_bytes, (15 + 2) * BLOCK_SIZE);
    /* The unused rest of a slab is free again. */
    assert_int_equal(store_used_bytes(t.store, 1), (64 + 61 + 16 + 15) * BLOCK_SIZE);
    large_end(&t);
}

/* Large writes are overwritten by small and large writes, trimmed and cut, across three
 * checkpoints. */
static void history(struct store_test *t)
{
    t_append(t, 0, ENTRY_WRITE, 0, 64);
    t_append(t, 0, ENTRY_WRITE, 300, 50);
    t_commit_all(t);
    t_checkpoint(t);
    t_append(t, 0, ENTRY_WRITE, 16, 32);
    t_append(t, 0, ENTRY_WRITE, 20, 2);
    t_append(t, 0, ENTRY_WRITE, 16, 16); /* The same blocks twice in one generation. */
    t_append(t, 0, ENTRY_WRITE, 3, 1);   /* It is written in place. */
    t_commit_all(t);
    t_append(t, 0, ENTRY_WRITE, 40, 40); /* It stays uncommitted. */
    t_checkpoint(t);
    t_append(t, 0, ENTRY_WRITE, 320, 16);
    t_settle(t);
    if (!t->crashed)
        t_cut(t, 0, t->group[0].last);
    t_append(t, 0, ENTRY_WRITE, 304, 33);
    t_append(t, 0, ENTRY_TRIM, 0, 20);
    t_append(t, 0, ENTRY_WRITE, 330, 1);
    t_commit_all(t);
    t_checkpoint(t);
}

static void crash_everywhere(enum sim_crash how, uint64_t seed, uint64_t step)
{
    unsigned crashes = 0;
    for (uint64_t at = 1;; at += step) {
        struct store_test t;
        large_begin(&t, seed + at);
        t.crash_how = how;
        t.events = 0;
        t.crash_at = at;
        history(&t);
        bool crashed = t.crashed;
        t.crash_at = 0;
        t_crash(&t, how);
        t_audit_clean(&t);
        t_start_ok(&t);
        t_crash(&t, SIM_POWER); /* The state that recovery found must be durable. */
        t_start_ok(&t);
        crashes += crashed;
        large_end(&t);
        if (!crashed)
            break;
    }
    assert_true(crashes > 60 / step);
}

TEST(test_power_cut_at_every_event)
{
    crash_everywhere(SIM_POWER, 1000, 1);
}

TEST(test_kill_at_every_other_event)
{
    crash_everywhere(SIM_KILL, 3000, 2);
}

static unsigned runs_in_flight(const struct store_test *t)
{
    unsigned n = 0;
    list_for_each(l, &t->store->large.runs)
        n++;
    return n - (t->store->large.open_run != NULL);
}

/* Adjacent slabs are written together, regardless of their addresses in the volume. A long run is
 * submitted at once. */
TEST(test_the_slabs_of_a_batch_are_one_write)
{
    struct store_test t;
    large_begin(&t, 3);
    large_set_durable_ns(&t, NS_PER_S);
    for (unsigned i = 0; i < 5; i++)
        t_append(&t, 0, ENTRY_WRITE, 500 * i, 16);
    assert_int_equal(runs_in_flight(&t), 0);
    t_run(&t, 10 * NS_PER_MS);
    assert_true(runs_in_flight(&t) == 1 && !t.store->large.open_run);
    for (unsigned i = 0; i < 9; i++)
        t_append(&t, 0, ENTRY_WRITE, 32 * i, 16);
    assert_true(runs_in_flight(&t) == 2 && t.store->large.open_run);
    t.store->allocator.cursor[FREE_SLABS]++; /* The next slab is not adjacent. */
    t_append(&t, 0, ENTRY_WRITE, 1600, 16);
    assert_int_equal(runs_in_flight(&t), 3);
    t_settle(&t);
    assert_int_equal(t_stats(&t).large_bytes, 15 * SLAB_BYTES);
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    assert_true(t.group[0].last == 15 && t.group[0].n_lost == 0);
    large_end(&t);
}

/* The values go to the WAL, except that of the entry that was cut before its slab was submitted. */
TEST(test_one_write_fails_for_several_entries)
{
    struct store_test t;
    large_begin(&t, 4);
    sim_disk_fail(t_extent(&t, 0), SIM_WRITE, 0, 1, EIO);
    for (unsigned i = 0; i < 3; i++)
        t_append(&t, 0, ENTRY_WRITE, 160 * i, 16);
    assert_int_equal(runs_in_flight(&t), 0);
    t_cut(&t, 0, 3);
    t_settle(&t);
    assert_true(!large_slabs(&t, 1) && !large_slabs(&t, 2) && t_stats(&t).large_bytes == 0);
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    assert_true(t.group[0].last == 2 && t.group[0].n_lost == 0);
    t_check_values(&t, 0);
    t_commit_all(&t);
    t_check_image(&t, 0);
    t_stop(&t);
    assert_int_equal(t.fatal, 0);
    t_audit(&t, &(struct t_audit){0});
    t_free(&t);
}

/* The value goes to the WAL, and its slabs are retired. */
TEST(test_slab_that_cannot_be_written)
{
    struct store_test t;
    large_begin(&t, 2);
    struct sim_disk *extent = t_extent(&t, 0);
    sim_disk_fail(extent, SIM_WRITE, 0, 1, EIO);
    t_append(&t, 0, ENTRY_WRITE, 8, 48);
    t.store->allocator.cursor[FREE_SLABS]++; /* The same batch gets a second write. */
    t_append(&t, 0, ENTRY_WRITE, 100, 40);
    t_settle(&t);
    assert_null(large_slabs(&t, 1));
    assert_non_null(large_slabs(&t, 2));
    t_check_values(&t, 0);
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    assert_int_equal(t.group[0].n_lost, 0);
    t_commit_all(&t);
    t_check_image(&t, 0);
    sim_disk_fail(extent, SIM_WRITE, 0, 1, EIO);
    t_append(&t, 0, ENTRY_WRITE, 200, 64);
    t_cut(&t, 0, t.group[0].last); /* Its slabs are still being written. */
    t_append(&t, 0, ENTRY_WRITE, 200, 33);
    t_commit_all(&t);
    t_check_image(&t, 0);
    t_stop(&t);
    struct t_audit a;
    t_audit(&t, &a);
    assert_in_range(a.header.retired_blocks, 64, 48 + 64);
    assert_int_equal(t.fatal, 0);
    t_free(&t);
}

/* The write fails while an earlier entry is still being written. The value must go to a batch that
 * confirms its first record. */
TEST(test_slab_that_cannot_be_written_behind_another)
{
    for (unsigned crash = 0; crash < 2; crash++) {
        struct store_test t;
        large_begin(&t, 30 + crash);
        large_set_durable_ns(&t, 50 * NS_PER_MS);
        t_append(&t, 0, ENTRY_WRITE, 0, 64);
        t_run(&t, 5 * NS_PER_MS);
        large_set_durable_ns(&t, NS_PER_MS);
        sim_disk_fail(t_extent(&t, 0), SIM_WRITE, 0, 1, EIO);
        t_append(&t, 0, ENTRY_WRITE, 100, 40);
        t_run(&t, 20 * NS_PER_MS);
        assert_true(t.store->large.barrier.n_failed == 1 && large_slabs(&t, 2));
        t_settle(&t);
        assert_true(t.store->large.barrier.n_failed == 0 && !large_slabs(&t, 2));
        t_crash(&t, crash ? SIM_KILL : SIM_POWER);
        t_start_ok(&t);
        assert_int_equal(t.group[0].n_lost, 0);
        t_commit_all(&t);
        t_check_image(&t, 0);
        t_check_values(&t, 0);
        t_crash(&t, SIM_POWER);
        t_start_ok(&t);
        t_commit_all(&t);
        t_check_image(&t, 0);
        t_stop(&t);
        assert_int_equal(t.fatal, 0);
        t_audit(&t, &(struct t_audit){0});
        t_free(&t);
    }
}

/* The slabs of an entry that is cut become free, whenever the cut arrives. */
TEST(test_cut_slabs_come_back)
{
    for (unsigned variant = 0; variant < 3; variant++) {
        struct store_test t;
        large_begin(&t, 10 + variant);
        t_append(&t, 0, ENTRY_WRITE, 0, 64);
        t_commit_all(&t);
        t_checkpoint(&t);
        uint64_t free_bytes = t_stats(&t).free_bytes;
        t_append(&t, 0, ENTRY_WRITE, 0, 64);
        t_append(&t, 0, ENTRY_WRITE, 16, 16);
        if (variant > 0)
            t_settle(&t);
        if (variant > 1)
            t_checkpoint(&t); /* The entries stay uncommitted across a checkpoint header. */
        t_cut(&t, 0, 2);
        t_settle(&t);
        t_checkpoint(&t);
        t_checkpoint(&t);
        assert_int_equal(t.store->allocator.loose_blocks, 0);
        assert_int_equal(t_stats(&t).free_bytes, free_bytes);
        large_end(&t);
    }
}

static bool is_over(void *user)
{
    struct store_test *t = user;
    return t->crashed || list_empty(&t->store->large.writes);
}

static bool is_one_of(uint32_t slab, const struct large_value *ref)
{
    for (uint32_t i = 0; i < ref->n; i++)
        if (ref->slab[i] == slab)
            return true;
    return false;
}

/* An entry is cut while its slabs are being written. They must not be reused before that write has
 * ended, and become free with the next checkpoint header. After a crash, the late write must do no
 * harm. */
TEST(test_cut_while_it_is_written)
{
    for (unsigned variant = 0; variant < 4; variant++) {
        struct store_test t;
        large_begin(&t, 40 + variant);
        t_append(&t, 0, ENTRY_WRITE, 0, 64);
        t_commit_all(&t);
        t_checkpoint(&t);
        uint64_t free_bytes = t_stats(&t).free_bytes;
        large_set_durable_ns(&t, 3 * NS_PER_S);
        t_append(&t, 0, ENTRY_WRITE, 0, 64);
        struct large_value old = *large_slabs(&t, 2);
        t_run(&t, 10 * NS_PER_MS);
        large_set_durable_ns(&t, NS_PER_MS);
        assert_false(list_empty(&t.store->large.writes));
        t_cut(&t, 0, 2);
        t.store->allocator.cursor[FREE_SLABS] = old.slab[0]; /* The allocator looks there next. */
        store_checkpoint(t.store);
        for (unsigned i = 0; i < 8; i++) {
            t_append(&t, 0, ENTRY_WRITE, 16 * i, 20);
            const struct large_value *ref = large_slabs(&t, 2 + i);
            assert_non_null(ref);
            for (uint32_t k = 0; k < ref->n; k++)
                assert_false(is_one_of(ref->slab[k], &old));
        }
        t_run(&t, NS_PER_S);
        assert_false(list_empty(&t.store->large.writes));
        for (uint32_t k = 0; k < old.n; k++)
            assert_true(allocator_is_loose(&t.store->allocator, old.slab[k] * SLAB_BLOCKS));
        if (variant > 1) {
            t_crash(&t, variant == 2 ? SIM_POWER : SIM_KILL);
            t_start_ok(&t);
        } else {
            assert_true(sim_run_until(t.world, is_over, &t, 10 * NS_PER_S));
            assert_true(allocator_is_loose(&t.store->allocator,
                                           /* It needs another checkpoint header. */
                                           old.slab[0] * SLAB_BLOCKS));
        }
        t_commit_all(&t);
        t_check_image(&t, 0);
        t_checkpoint(&t);
        t_checkpoint(&t);
        assert_int_equal(t.store->allocator.loose_blocks, 0);
        assert_true(t_stats(&t).free_bytes >= free_bytes - (16 * 7 + 20 - 64) * BLOCK_SIZE);
        large_end(&t);
    }
}

/* Newer blocks overwrite the slabs in place, but their checkpoint does not finish. Recovery must
 * not take that for rot or for a torn write. */
TEST(test_written_over_in_place_before_the_header)
{
    struct store_test t;
    large_begin(&t, 22);
    t_append(&t, 0, ENTRY_WRITE, 0, 64);
    t_commit_all(&t);
    t_checkpoint(&t);
    t_append(&t, 0, ENTRY_WRITE, 7, 3);
    t_append(&t, 0, ENTRY_WRITE, 31, 2);
    t_commit_all(&t);
    t_set_meta_write_ns(&t, 100 * NS_PER_S);
    store_checkpoint(t.store);
    t_run(&t, 2 * NS_PER_S); /* The data is written, but the checkpoint header is not. */
    assert_true(t_stats(&t).write_back_bytes >= 5 * BLOCK_SIZE &&
                t_stats(&t).checkpoints_done == 1);
    t_crash(&t, SIM_KILL);
    t_set_meta_write_ns(&t, NS_PER_MS);
    t_start_ok(&t);
    assert_int_equal(t.group[0].n_lost, 0);
    assert_int_equal(store_applied(t.store, 1), 3);
    t_check_image(&t, 0);
    large_end(&t);
}

/* A peer can get a replaced value until its slabs are needed. If a block is overwritten in place,
 * the floor rises above the value. */
TEST(test_values_of_what_was_replaced)
{
    struct store_test t;
    large_begin(&t, 23);
    t_append(&t, 0, ENTRY_WRITE, 0, 16);
    t_append(&t, 0, ENTRY_WRITE, 64, 16);
    t_append(&t, 0, ENTRY_WRITE, 0, 16);
    t_commit_all(&t);
    t_checkpoint(&t);
    t_append(&t, 0, ENTRY_WRITE, 0, 16);
    t_commit_all(&t);
    t_checkpoint(&t);
    for (uint64_t n = 1; n <= 4; n++)
        assert_int_equal(t_value_error(&t, 0, n), 0);
    t_append(&t, 0, ENTRY_WRITE, 70, 1);
    t_commit_all(&t);
    assert_int_equal(t_value_error(&t, 0, 2), 0); /* The new block is still in the overlay. */
    t_checkpoint(&t);
    assert_int_equal(t.group[0].floor, 2);
    assert_int_equal(t_value_error(&t, 0, 2), -ENOENT);
    assert_int_equal(t_value_error(&t, 0, 3), 0);
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    assert_int_equal(t_value_error(&t, 0, 3), 0);
    assert_int_equal(t_value_error(&t, 0, 4), 0);
    large_end(&t);
}

/* Small writes fill the unused rest of a large write's last slab. Its value stays in the log. */
TEST(test_the_rest_of_a_slab_is_reused)
{
    struct store_test t;
    uint64_t slab, off;
    large_begin(&t, 19);
    t_append(&t, 0, ENTRY_WRITE, 0, 17);
    t_commit_all(&t);
    t_checkpoint(&t);
    large_slab_at(&t, 1, 1, &slab);
    t_append(&t, 0, ENTRY_WRITE, 100, 15);
    t_append(&t, 0, ENTRY_WRITE, 200, 15);
    t_commit_all(&t);
    t_checkpoint(&t);
    t_find_data(&t, 0, 100, &off);
    assert_in_range(off, slab + BLOCK_SIZE, slab + SLAB_BYTES - 1);
    t_append(&t, 0, ENTRY_WRITE, 100, 1); /* It is written in place. */
    t_commit_all(&t);
    t_checkpoint(&t);
    assert_int_equal(t_value_error(&t, 0, 1), 0);
    large_end(&t);
}

/* Without spare slabs, a large write goes through the WAL instead of being refused. */
TEST(test_nearly_full)
{
    struct store_test t;
    t_init(&t, 24);
    t.wal_bytes = WAL_MIN_BYTES;
    t_set_extents(&t, 1, 16 * MIB);
    t_format(&t);
    t_start_ok(&t);
    t_create(&t, 3000);
    t_settle(&t);
    for (unsigned i = 0; i < 11; i++) {
        t_append(&t, 0, ENTRY_WRITE, 256 * i, 256);
        t_commit_all(&t);
    }
    uint64_t once = t_stats(&t).large_bytes;
    for (unsigned i = 0; i < 30; i++) {
        t_append(&t, 0, ENTRY_WRITE, 256 * (i % 11), 256);
        t_commit_all(&t);
    }
    assert_true(once > 0 && t_stats(&t).large_bytes < once + 30 * MIB);
    large_end(&t);
}

/* Starts a store of 32 MiB, whose group 0 has 4 MiB of data. */
static void begin_32_mib(struct store_test *t, uint64_t seed)
{
    t_init(t, seed);
    t->wal_bytes = 64 * MIB;
    t_format(t);
    t_start_ok(t);
    t_create(t, 16384);
    for (unsigned i = 0; i < 4; i++)
        t_append(t, 0, ENTRY_WRITE, 256 * i, 256);
    t_commit_all(t);
    t_checkpoint(t);
}

/* The blocks that large writes replace become free with the next checkpoint header. Until then the
 * credits say that space is coming, and they stop saying so only when the disk is really full. */
TEST(test_full_only_when_it_is)
{
    struct store_test t;
    begin_32_mib(&t, 26);
    t_set_meta_write_ns(&t, 20 * NS_PER_MS);
    uint64_t end = 1024, most_loose = 0;
    for (unsigned i = 0, waited = 0;; i++) {
        struct credits c = t_credits(&t, 0);
        most_loose = max_u64(most_loose, t.store->allocator.loose_blocks);
        if (c.blocks < CHARGE_MAX_BLOCKS && !c.growing)
            break;
        if (c.blocks < CHARGE_MAX_BLOCKS) {
            assert_true(++waited < 100);
            t_run(&t, 20 * NS_PER_MS);
            continue;
        }
        waited = 0;
        t_append(&t, 0, ENTRY_WRITE, i % 2 ? 256 * (i / 2 % 4) : end, i % 2 ? 256 : 64);
        end += i % 2 ? 0 : 64;
        t_commit_all(&t);
    }
    assert_true(most_loose > 512);
    t_checkpoint(&t);
    t_checkpoint(&t);
    assert_true(store_is_full(t.store));
    /* Only the reserve of about 4 MiB, the map and less than one large write are not data. */
    assert_in_range(end * BLOCK_SIZE, 26 * MIB, 28 * MIB);
    large_end(&t);
}

/* The entries of a volume without a front end stay uncommitted and keep their slabs. The writes of
 * another volume must get ENOSPC instead of waiting for those slabs. */
TEST(test_full_beside_uncommitted_entries)
{
    struct store_test t;
    begin_32_mib(&t, 28);
    t_create(&t, 16384);
    for (unsigned i = 0; i < 4; i++)
        t_append(&t, 0, ENTRY_WRITE, 256 * i, 256);
    t_settle(&t);
    assert_int_equal(t.store->allocator.loose_blocks, 1024);
    for (unsigned i = 0; !store_is_full(t.store); i++) {
        t_append(&t, 1, ENTRY_WRITE, 64 * i, 64);
        t_settle(&t);
        t_commit(&t, 1, t.group[1].last);
        t_run(&t, 100 * NS_PER_MS);
    }
    t_run(&t, 30 * NS_PER_S);
    assert_true(t_credits(&t, 1).blocks < CHARGE_MAX_BLOCKS && !t_credits(&t, 1).growing);
    t_commit_all(&t); /* Now the replaced blocks will become free. */
    assert_true(t_credits(&t, 1).blocks < CHARGE_MAX_BLOCKS && t_credits(&t, 1).growing);
    t_run(&t, NS_PER_S);
    assert_true(t_credits(&t, 1).blocks >= 1024);
    large_end(&t);
}

/* Clients overwrite a volume sequentially several times. Almost nothing goes to the WAL, because
 * checkpoints free slabs fast enough. */
TEST(test_in_sequence_for_long)
{
    struct store_test t;
    t_init(&t, 25);
    t.wal_bytes = 64u << 20;
    t_set_extents(&t, 3, 128 * MIB);
    t.options = (struct store_options){.overlay_bytes = 32u << 20, .map_cache_bytes = 1u << 20};
    t_format(&t);
    t_start_ok(&t);
    uint64_t size = 32768; /* 128 MiB */
    t_create(&t, size);
    t_settle(&t);
    for (uint32_t i = 0; i < t.n_extents; i++) { /* The disk is busy, so write-back is slow. */
        sim_disk_timing(t_extent(&t, i))->write_ns =
            (struct sim_range){20 * NS_PER_MS, 20 * NS_PER_MS};
    }
    uint64_t large = 0, wal = 0;
    for (unsigned i = 0; i < 4 * size / 256; i++) {
        if (i == size / 256) {
            large = t_stats(&t).large_bytes;
            wal = t_stats(&t).wal.bytes;
        }
        store_note_client(t.store);
        t_append(&t, 0, ENTRY_WRITE, i * UINT64_C(256) % size, 256);
        t_run(&t, 2 * NS_PER_MS);
        if (i % 8 == 7)
            t_commit_all(&t);
    }
    large = t_stats(&t).large_bytes - large;
    wal = t_stats(&t).wal.bytes - wal;
    assert_true(large >= UINT64_C(3) * size * BLOCK_SIZE / 100 * 98);
    assert_true(wal <= UINT64_C(3) * size * BLOCK_SIZE / 100 * 5);
    large_end(&t);
}

/* The overlay keeps no data of large writes. Of a small write that is mostly overwritten, it keeps
 * only the remaining blocks. */
TEST(test_overlay_holds_what_it_counts)
{
    struct store_test t;
    t_init(&t, 27);
    t.wal_bytes = 64u << 20;
    t_set_extents(&t, 2, 128 * MIB);
    t.options = (struct store_options){.overlay_bytes = 32u << 20, .map_cache_bytes = 1u << 20};
    t_format(&t);
    t_start_ok(&t);
    t_create(&t, 8192);
    t_settle(&t);
    uint64_t before = arena_used_bytes(t.r->arena);
    for (unsigned i = 0; i < 8; i++)
        t_append(&t, 0, ENTRY_WRITE, i * 256 + 1, 254);
    for (unsigned i = 0; i < 64; i++)
        t_append(&t, 0, ENTRY_WRITE, 4096 + i, 8);
    t_run(&t, 100 * NS_PER_MS);
    t_commit_all(&t);
    t_run(&t, 100 * NS_PER_MS);
    struct store_stats full, empty;
    store_get_stats(t.store, &full);
    assert_true(full.overlay_bytes >= 71 * BLOCK_SIZE && full.overlay_bytes < 2 * 71 * BLOCK_SIZE);
    assert_in_range(arena_used_bytes(t.r->arena) - before, 0, full.overlay_bytes + (128u << 10));

    store_checkpoint(t.store);
    t_run(&t, NS_PER_S);
    store_get_stats(t.store, &empty);
    assert_int_equal(empty.overlay_bytes, 0);
    assert_int_equal(empty.overlay_peak_bytes, full.overlay_bytes);
    large_end(&t);
}

/* The log of each volume keeps replaced slabs for peers. With several volumes these are most of the
 * free space, so the store must grow for further large writes. */
TEST(test_several_volumes_for_long)
{
    struct store_test t;
    t_init(&t, 26);
    t.wal_bytes = 64u << 20;
    t.extent_bytes = 32u << 20;
    t.n_extents = 3;
    t.capacity_bytes = 8 * t.extent_bytes;
    t.options = (struct store_options){.overlay_bytes = 32u << 20, .map_cache_bytes = 1u << 20};
    t_format(&t);
    t_start_ok(&t);
    for (unsigned g = 0; g < 3; g++)
        t_create(&t, 1024);
    t_settle(&t);
    uint64_t large = 0, entries = 1500;
    for (unsigned i = 0; i < 2 * entries; i++) {
        if (i == entries)
            large = t_stats(&t).large_bytes;
        store_note_client(t.store);
        t_append(&t, i % 3, ENTRY_WRITE, i / 3 * UINT64_C(256) % 1024, 256);
        t_run(&t, 2 * NS_PER_MS);
        if (i % 8 == 7)
            t_commit_all(&t);
    }
    assert_true(t_stats(&t).large_bytes - large >= entries * 256 * BLOCK_SIZE / 100 * 98);
    large_end(&t);
}

/* Other users have nearly all memory, and a small overlay takes the rest. Only a checkpoint frees
 * it. */
TEST(test_small_overlay_takes_the_last_memory)
{
    struct store_test t;
    t_init(&t, 29);
    t.wal_bytes = 64u << 20;

    t.options.overlay_bytes = 64u << 20;
    t_format(&t);
    t_start_ok(&t);
    t_create(&t, 50 * 256);
    t_settle(&t);
    struct buf *others[111]; /* They stand for reads in flight. */
    for (unsigned i = 0; i < ARRAY_LEN(others); i++)
        others[i] = buf_alloc_must(t.r->arena, BUF_MAX_BYTES);
    unsigned n = 0;
    for (; store_has_room(t.store); n++) {
        assert_true(n < 50);
        t_append_anyway(&t, 0, ENTRY_WRITE, n * 256, SLAB_BLOCKS - 1);
        t_commit_all(&t);
    }
    assert_true(n > 10);
    assert_int_equal(t_stats(&t).checkpoints_done, 0);
    uint64_t began_ns = sim_now(t.world);
    t_append(&t, 0, ENTRY_WRITE, 0, 1);
    assert_true(sim_now(t.world) - began_ns < NS_PER_S); /* This is less than checkpoint_idle_ns. */
    for (unsigned i = 0; i < ARRAY_LEN(others); i++)
        buf_unref(others[i]);
    t_check_image(&t, 0);
    t_end(&t);
}
