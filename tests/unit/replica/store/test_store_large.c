/* SPDX-License-Identifier: Apache-2.0 */
/* Large writes go to disk once (docs/internals/large-writes.md). These tests cover crashes, failed
 * writes, cuts, values for peers, and space. test_store_large_rot.c covers rot. */
#include "tests/lib/store/large_harness.h"

#include <errno.h>

static struct store_test test, *const t = &test;

TEST(a_large_write_goes_to_disk_once)
{
    large_begin(t, 1);
    uint64_t wal = t_stats(t).wal.bytes;
    t_append(t, 0, ENTRY_WRITE, 32, 64);
    t_append(t, 0, ENTRY_WRITE, 250, 61); /* Neither end is aligned, and it spans two chunks. */
    t_persist(t, 0, ENTRY_WRITE, 1001, 16);
    assert_int_equal(large_slabs(t, 2)->n, 4);
    assert_int_equal(t_stats(t).large_bytes, (64 + 61 + 16) * BLOCK_SIZE);
    assert_true(t_stats(t).wal.bytes - wal <= 2 * BLOCK_SIZE);
    t_append(t, 0, ENTRY_WRITE, 1024, 15);
    assert_null(large_slabs(t, 4));
    t_commit_all(t);
    t_check_image(t, 0); /* No leaf refers to the slabs yet. */
    t_check_values(t, 0);
    t_append(t, 0, ENTRY_WRITE, 33, 2);
    t_apply(t, 0, ENTRY_ZERO, 260, 3);
    t_check_image(t, 0);
    t_checkpoint(t);
    assert_int_equal(t_stats(t).write_back_bytes, (15 + 2) * BLOCK_SIZE);
    /* The unused rest of a slab is free again. */
    assert_int_equal(store_used_bytes(t->store, 1), (64 + 61 + 16 + 15) * BLOCK_SIZE);
    large_end(t);
}

/* Large writes are overwritten by small and large writes, trimmed and cut, across three
 * checkpoints. */
static void history(struct store_test *s)
{
    t_append(s, 0, ENTRY_WRITE, 0, 64);
    t_append(s, 0, ENTRY_WRITE, 300, 50);
    t_save(s);
    t_append(s, 0, ENTRY_WRITE, 16, 32);
    t_append(s, 0, ENTRY_WRITE, 20, 2);
    t_append(s, 0, ENTRY_WRITE, 16, 16); /* The same blocks twice in one generation. */
    t_append(s, 0, ENTRY_WRITE, 3, 1);   /* It is written in place. */
    t_commit_all(s);
    t_append(s, 0, ENTRY_WRITE, 40, 40); /* It stays uncommitted. */
    t_checkpoint(s);
    t_persist(s, 0, ENTRY_WRITE, 320, 16);
    if (!s->crashed)
        t_cut(s, 0, s->group[0].last);
    t_append(s, 0, ENTRY_WRITE, 304, 33);
    t_append(s, 0, ENTRY_TRIM, 0, 20);
    t_append(s, 0, ENTRY_WRITE, 330, 1);
    t_save(s);
}

TEST(large_writes_survive_a_crash_at_every_event)
{
    t_crash_everywhere(large_begin, history, large_end);
}

static uint64_t slab_writes(void)
{
    return sim_disk_count(t_extent(t, 0), SIM_WRITE);
}

/* Adjacent slabs are written together, regardless of their addresses in the volume. A long run is
 * split. */
TEST(the_slabs_of_a_batch_are_one_write)
{
    large_begin(t, 3);
    large_set_write_ns(t, NS_PER_S);
    for (unsigned i = 0; i < 5; i++)
        t_append(t, 0, ENTRY_WRITE, 500 * i, 16);
    assert_int_equal(slab_writes(), 0);
    t_run(t, 10 * NS_PER_MS);
    assert_int_equal(slab_writes(), 1);
    for (unsigned i = 0; i < 9; i++)
        t_append(t, 0, ENTRY_WRITE, 32 * i, 16);
    t->store->allocator.cursor[FREE_SLABS]++; /* The next slab is not adjacent. */
    t_append(t, 0, ENTRY_WRITE, 1600, 16);
    t_run(t, 10 * NS_PER_MS);
    assert_int_equal(slab_writes(), 4);
    t_settle(t);
    assert_int_equal(t_stats(t).large_bytes, 15 * SLAB_BYTES);
    t_restart(t, SIM_POWER);
    assert_true(t->group[0].last == 15 && t->group[0].n_lost == 0);
    large_end(t);
}

/* Like large_end(), but it allows retired blocks, and returns their number. */
static uint64_t end_with_retired_blocks(void)
{
    struct t_audit a;
    t_commit_all(t);
    t_check_image(t, 0);
    t_stop(t);
    assert_int_equal(t->fatal, 0);
    t_audit(t, &a);
    t_free(t);
    return a.header.retired_blocks;
}

/* The values go to the WAL, except that of the entry that was cut before its slab was submitted. */
TEST(one_write_fails_for_several_entries)
{
    large_begin(t, 4);
    sim_disk_fail(t_extent(t, 0), SIM_WRITE, 0, 1, EIO);
    for (unsigned i = 0; i < 3; i++)
        t_append(t, 0, ENTRY_WRITE, 160 * i, 16);
    assert_int_equal(slab_writes(), 0);
    t_cut(t, 0, 3);
    t_settle(t);
    assert_true(!large_slabs(t, 1) && !large_slabs(t, 2) && t_stats(t).large_bytes == 0);
    t_restart(t, SIM_POWER);
    assert_true(t->group[0].last == 2 && t->group[0].n_lost == 0);
    t_check_values(t, 0);
    end_with_retired_blocks();
}

/* The value goes to the WAL, and its slabs are retired. */
TEST(a_slab_that_cannot_be_written_is_retired)
{
    large_begin(t, 2);
    struct sim_disk *extent = t_extent(t, 0);
    sim_disk_fail(extent, SIM_WRITE, 0, 1, EIO);
    t_append(t, 0, ENTRY_WRITE, 8, 48);
    t->store->allocator.cursor[FREE_SLABS]++; /* The same batch gets a second write. */
    t_persist(t, 0, ENTRY_WRITE, 100, 40);
    assert_null(large_slabs(t, 1));
    assert_non_null(large_slabs(t, 2));
    t_check_values(t, 0);
    t_restart(t, SIM_POWER);
    assert_int_equal(t->group[0].n_lost, 0);
    t_commit_all(t);
    t_check_image(t, 0);
    sim_disk_fail(extent, SIM_WRITE, 0, 1, EIO);
    t_append(t, 0, ENTRY_WRITE, 200, 64);
    t_cut(t, 0, t->group[0].last); /* Its slabs are still being written. */
    t_append(t, 0, ENTRY_WRITE, 200, 33);
    assert_in_range(end_with_retired_blocks(), 64, 48 + 64);
}

/* The write fails while an earlier entry is still being written. The value must go to a batch that
 * confirms its first record. */
TEST(a_failed_slab_waits_for_earlier_writes)
{
    for (unsigned crash = 0; crash < 2; crash++) {
        large_begin(t, 30 + crash);
        large_set_write_ns(t, 50 * NS_PER_MS);
        t_append(t, 0, ENTRY_WRITE, 0, 64);
        t_run(t, 5 * NS_PER_MS);
        large_set_write_ns(t, NS_PER_MS);
        sim_disk_fail(t_extent(t, 0), SIM_WRITE, 0, 1, EIO);
        t_append(t, 0, ENTRY_WRITE, 100, 40);
        t_run(t, 20 * NS_PER_MS);
        assert_true(t->store->large.barrier.n_failed == 1 && large_slabs(t, 2));
        t_settle(t);
        assert_true(t->store->large.barrier.n_failed == 0 && !large_slabs(t, 2));
        t_restart(t, crash ? SIM_KILL : SIM_POWER);
        assert_int_equal(t->group[0].n_lost, 0);
        t_commit_all(t);
        t_check_image(t, 0);
        t_check_values(t, 0);
        t_restart(t, SIM_POWER);
        end_with_retired_blocks();
    }
}

/* The slabs of an entry that is cut become free, whenever the cut arrives. */
TEST(the_slabs_of_a_cut_entry_become_free)
{
    for (unsigned variant = 0; variant < 3; variant++) {
        large_begin(t, 10 + variant);
        t_append(t, 0, ENTRY_WRITE, 0, 64);
        t_save(t);
        uint64_t free_bytes = t_stats(t).free_bytes;
        t_append(t, 0, ENTRY_WRITE, 0, 64);
        t_append(t, 0, ENTRY_WRITE, 16, 16);
        if (variant > 0)
            t_settle(t);
        if (variant > 1)
            t_checkpoint(t); /* The entries stay uncommitted across a checkpoint header. */
        t_cut(t, 0, 2);
        t_settle(t);
        t_checkpoint(t);
        t_checkpoint(t);
        assert_int_equal(t->store->allocator.loose_blocks, 0);
        assert_int_equal(t_stats(t).free_bytes, free_bytes);
        large_end(t);
    }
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
TEST(a_cut_slab_is_not_reused_while_it_is_written)
{
    for (unsigned variant = 0; variant < 4; variant++) {
        large_begin(t, 40 + variant);
        t_append(t, 0, ENTRY_WRITE, 0, 64);
        t_save(t);
        uint64_t free_bytes = t_stats(t).free_bytes;
        large_set_write_ns(t, 3 * NS_PER_S);
        t_append(t, 0, ENTRY_WRITE, 0, 64);
        struct large_value old = *large_slabs(t, 2);
        t_run(t, 10 * NS_PER_MS);
        large_set_write_ns(t, NS_PER_MS);
        assert_false(list_empty(&t->store->large.writes));
        t_cut(t, 0, 2);
        t->store->allocator.cursor[FREE_SLABS] = old.slab[0]; /* The allocator looks there next. */
        store_checkpoint(t->store);
        for (unsigned i = 0; i < 8; i++) {
            t_append(t, 0, ENTRY_WRITE, 16 * i, 20);
            const struct large_value *ref = large_slabs(t, 2 + i);
            assert_non_null(ref);
            for (uint32_t k = 0; k < ref->n; k++)
                assert_false(is_one_of(ref->slab[k], &old));
        }
        t_run(t, NS_PER_S);
        assert_false(list_empty(&t->store->large.writes));
        for (uint32_t k = 0; k < old.n; k++)
            assert_true(allocator_is_loose(&t->store->allocator, old.slab[k] * SLAB_BLOCKS));
        if (variant > 1) {
            t_restart(t, variant == 2 ? SIM_POWER : SIM_KILL);
        } else {
            T_UNTIL(t, list_empty(&t->store->large.writes));
            assert_true(allocator_is_loose(&t->store->allocator,
                                           /* It needs another checkpoint header. */
                                           old.slab[0] * SLAB_BLOCKS));
        }
        t_commit_all(t);
        t_check_image(t, 0);
        t_checkpoint(t);
        t_checkpoint(t);
        assert_int_equal(t->store->allocator.loose_blocks, 0);
        assert_true(t_stats(t).free_bytes >= free_bytes - (16 * 7 + 20 - 64) * BLOCK_SIZE);
        large_end(t);
    }
}

/* A peer can get a replaced value until its slabs are needed. If a block is overwritten in place,
 * the floor rises above the value. */
TEST(a_replaced_value_stays_until_its_slabs_are_overwritten)
{
    large_begin(t, 23);
    t_append(t, 0, ENTRY_WRITE, 0, 16);
    t_append(t, 0, ENTRY_WRITE, 64, 16);
    t_append(t, 0, ENTRY_WRITE, 0, 16);
    t_save(t);
    t_append(t, 0, ENTRY_WRITE, 0, 16);
    t_save(t);
    for (uint64_t n = 1; n <= 4; n++)
        assert_int_equal(t_value_error(t, 0, n), 0);
    t_apply(t, 0, ENTRY_WRITE, 70, 1);
    assert_int_equal(t_value_error(t, 0, 2), 0); /* The new block is still in the overlay. */
    t_checkpoint(t);
    assert_int_equal(t->group[0].floor, 2);
    assert_int_equal(t_value_error(t, 0, 2), -ENOENT);
    assert_int_equal(t_value_error(t, 0, 3), 0);
    t_restart(t, SIM_POWER);
    assert_int_equal(t_value_error(t, 0, 3), 0);
    assert_int_equal(t_value_error(t, 0, 4), 0);
    large_end(t);
}

/* Small writes fill the unused rest of a large write's last slab. Its value stays in the log. */
TEST(the_rest_of_a_slab_is_reused)
{
    uint64_t slab, off;
    large_begin(t, 19);
    t_append(t, 0, ENTRY_WRITE, 0, 17);
    t_save(t);
    large_slab_at(t, 1, 1, &slab);
    t_append(t, 0, ENTRY_WRITE, 100, 15);
    t_append(t, 0, ENTRY_WRITE, 200, 15);
    t_save(t);
    t_find_data(t, 0, 100, &off);
    assert_in_range(off, slab + BLOCK_SIZE, slab + SLAB_BYTES - 1);
    t_append(t, 0, ENTRY_WRITE, 100, 1); /* It is written in place. */
    t_save(t);
    assert_int_equal(t_value_error(t, 0, 1), 0);
    large_end(t);
}

/* Without spare slabs, a large write goes through the WAL instead of being refused. */
TEST(without_spare_slabs_large_writes_use_the_wal)
{
    t_init(t, 24);
    t->wal_bytes = WAL_MIN_BYTES;
    t_set_extents(t, 1, 16 * MIB);
    t_set_up(t, 3000);
    for (unsigned i = 0; i < 11; i++)
        t_apply(t, 0, ENTRY_WRITE, 256 * i, 256);
    uint64_t once = t_stats(t).large_bytes;
    for (unsigned i = 0; i < 30; i++)
        t_apply(t, 0, ENTRY_WRITE, 256 * (i % 11), 256);
    assert_true(once > 0 && t_stats(t).large_bytes < once + 30 * MIB);
    large_end(t);
}

/* Starts a store of 32 MiB, whose group 0 has 4 MiB of data. */
static void begin_32_mib(uint64_t seed)
{
    t_init(t, seed);
    t->wal_bytes = 64 * MIB;
    t_set_up(t, 16384);
    for (unsigned i = 0; i < 4; i++)
        t_append(t, 0, ENTRY_WRITE, 256 * i, 256);
    t_save(t);
}

/* The blocks that large writes replace become free with the next checkpoint header. Until then the
 * credits say that space is coming, and they stop saying so only when the disk is really full. */
TEST(replaced_blocks_do_not_make_the_store_full)
{
    begin_32_mib(26);
    t_set_meta_write_ns(t, 20 * NS_PER_MS);
    uint64_t end = 1024, most_loose = 0;
    for (unsigned i = 0, waited = 0;; i++) {
        struct credits c = t_credits(t, 0);
        most_loose = max_u64(most_loose, t->store->allocator.loose_blocks);
        if (c.blocks < CHARGE_MAX_BLOCKS && !c.growing)
            break;
        if (c.blocks < CHARGE_MAX_BLOCKS) {
            assert_true(++waited < 100);
            t_run(t, 20 * NS_PER_MS);
            continue;
        }
        waited = 0;
        t_append(t, 0, ENTRY_WRITE, i % 2 ? 256 * (i / 2 % 4) : end, i % 2 ? 256 : 64);
        end += i % 2 ? 0 : 64;
        t_commit_all(t);
    }
    assert_true(most_loose > 512);
    t_checkpoint(t);
    t_checkpoint(t);
    assert_true(store_is_full(t->store));
    /* Only the reserve of about 4 MiB, the map and less than one large write are not data. */
    assert_in_range(end * BLOCK_SIZE, 26 * MIB, 28 * MIB);
    large_end(t);
}

/* The entries of a volume without a front end stay uncommitted and keep their slabs. The writes of
 * another volume must get ENOSPC instead of waiting for those slabs. */
TEST(writes_do_not_wait_for_the_slabs_of_uncommitted_entries)
{
    begin_32_mib(28);
    t_create(t, 16384);
    for (unsigned i = 0; i < 4; i++)
        t_append(t, 0, ENTRY_WRITE, 256 * i, 256);
    t_settle(t);
    assert_int_equal(t->store->allocator.loose_blocks, 1024);
    for (unsigned i = 0; !store_is_full(t->store); i++) {
        t_persist(t, 1, ENTRY_WRITE, 64 * i, 64);
        t_commit(t, 1, t->group[1].last);
        t_run(t, 100 * NS_PER_MS);
    }
    t_run(t, 30 * NS_PER_S);
    assert_true(t_credits(t, 1).blocks < CHARGE_MAX_BLOCKS && !t_credits(t, 1).growing);
    t_commit_all(t); /* Now the replaced blocks will become free. */
    assert_true(t_credits(t, 1).blocks < CHARGE_MAX_BLOCKS && t_credits(t, 1).growing);
    t_run(t, NS_PER_S);
    assert_true(t_credits(t, 1).blocks >= 1024);
    large_end(t);
}

/* Clients overwrite a volume sequentially several times. Almost nothing goes to the WAL, because
 * checkpoints free slabs fast enough. */
TEST(sequential_overwrites_bypass_the_wal)
{
    t_init(t, 25);
    t->wal_bytes = 64u << 20;
    t_set_extents(t, 3, 128 * MIB);
    t->options = (struct store_options){.overlay_bytes = 32u << 20, .map_cache_bytes = 1u << 20};
    t_format(t);
    t_start_ok(t);
    uint64_t size = 32768; /* 128 MiB */
    t_create(t, size);
    t_settle(t);
    for (uint32_t i = 0; i < t->n_extents; i++) { /* The disk is busy, so write-back is slow. */
        sim_disk_timing(t_extent(t, i))->write_ns = t_exactly(20 * NS_PER_MS);
    }
    uint64_t large = 0, wal = 0;
    for (unsigned i = 0; i < 4 * size / 256; i++) {
        if (i == size / 256) {
            large = t_stats(t).large_bytes;
            wal = t_stats(t).wal.bytes;
        }
        store_note_client(t->store);
        t_append(t, 0, ENTRY_WRITE, i * UINT64_C(256) % size, 256);
        t_run(t, 2 * NS_PER_MS);
        if (i % 8 == 7)
            t_commit_all(t);
    }
    large = t_stats(t).large_bytes - large;
    wal = t_stats(t).wal.bytes - wal;
    assert_true(large >= UINT64_C(3) * size * BLOCK_SIZE / 100 * 98);
    assert_true(wal <= UINT64_C(3) * size * BLOCK_SIZE / 100 * 5);
    large_end(t);
}

/* The overlay keeps no data of large writes. Of a small write that is mostly overwritten, it keeps
 * only the remaining blocks. */
TEST(the_overlay_counts_all_memory_that_it_keeps)
{
    t_init(t, 27);
    t->wal_bytes = 64u << 20;
    t_set_extents(t, 2, 128 * MIB);
    t->options = (struct store_options){.overlay_bytes = 32u << 20, .map_cache_bytes = 1u << 20};
    t_set_up(t, 8192);
    uint64_t before = arena_used_bytes(t->r->arena);
    for (unsigned i = 0; i < 8; i++)
        t_append(t, 0, ENTRY_WRITE, i * 256 + 1, 254);
    for (unsigned i = 0; i < 64; i++)
        t_append(t, 0, ENTRY_WRITE, 4096 + i, 8);
    t_run(t, 100 * NS_PER_MS);
    t_commit_all(t);
    t_run(t, 100 * NS_PER_MS);
    struct store_stats full = t_stats(t);
    assert_true(full.overlay_bytes >= 71 * BLOCK_SIZE && full.overlay_bytes < 2 * 71 * BLOCK_SIZE);
    assert_in_range(arena_used_bytes(t->r->arena) - before, 0, full.overlay_bytes + (128u << 10));

    store_checkpoint(t->store);
    t_run(t, NS_PER_S);
    struct store_stats empty = t_stats(t);
    assert_int_equal(empty.overlay_bytes, 0);
    assert_int_equal(empty.overlay_peak_bytes, full.overlay_bytes);
    large_end(t);
}

/* The log of each volume keeps replaced slabs for peers. With several volumes these are most of the
 * free space, so the store must grow for further large writes. */
TEST(the_store_grows_for_the_slabs_of_several_volumes)
{
    t_init(t, 26);
    t->wal_bytes = 64u << 20;
    t->extent_bytes = 32u << 20;
    t->n_extents = 3;
    t->capacity_bytes = 8 * t->extent_bytes;
    t->options = (struct store_options){.overlay_bytes = 32u << 20, .map_cache_bytes = 1u << 20};
    t_format(t);
    t_start_ok(t);
    for (unsigned g = 0; g < 3; g++)
        t_create(t, 1024);
    t_settle(t);
    uint64_t large = 0, entries = 1500;
    for (unsigned i = 0; i < 2 * entries; i++) {
        if (i == entries)
            large = t_stats(t).large_bytes;
        store_note_client(t->store);
        t_append(t, i % 3, ENTRY_WRITE, i / 3 * UINT64_C(256) % 1024, 256);
        t_run(t, 2 * NS_PER_MS);
        if (i % 8 == 7)
            t_commit_all(t);
    }
    assert_true(t_stats(t).large_bytes - large >= entries * 256 * BLOCK_SIZE / 100 * 98);
    large_end(t);
}

/* Other users have nearly all memory, and a small overlay takes the rest. Only a checkpoint frees
 * it. */
TEST(a_lack_of_memory_starts_a_checkpoint)
{
    t_init(t, 29);
    t->wal_bytes = 64u << 20;

    t->options.overlay_bytes = 64u << 20;
    t_set_up(t, 50 * 256);
    struct buf *others[111]; /* They stand for reads in flight. */
    for (unsigned i = 0; i < ARRAY_LEN(others); i++)
        others[i] = buf_alloc_must(t->r->arena, BUF_MAX_BYTES);
    unsigned n = 0;
    for (; store_has_room(t->store); n++) {
        assert_true(n < 50);
        t_append_anyway(t, 0, ENTRY_WRITE, n * 256, SLAB_BLOCKS - 1);
        t_commit_all(t);
    }
    assert_true(n > 10);
    assert_int_equal(t_stats(t).checkpoints_done, 0);
    uint64_t began_ns = sim_now(t->world);
    t_append(t, 0, ENTRY_WRITE, 0, 1);
    /* This is less than checkpoint_idle_ns. */
    assert_true(sim_now(t->world) - began_ns < NS_PER_S);
    for (unsigned i = 0; i < ARRAY_LEN(others); i++)
        buf_unref(others[i]);
    t_end(t);
}
