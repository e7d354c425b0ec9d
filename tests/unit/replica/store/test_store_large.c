/* SPDX-License-Identifier: Apache-2.0 */
/* Large writes go to disk once (docs/internals/large-writes.md): what is written where, crashes at
 * every event, slabs that can't be written, entries that are cut, values for peers, space. What
 * rots: test_store_large_rot.c. */
#include "tests/lib/store/large_harness.h"

#include <errno.h>

static uint64_t wal_bytes(struct store_test *t)
{
    struct store_stats st;
    store_get_stats(t->store, &st);
    return st.wal.bytes;
}

static void test_written_once(void **state)
{
    struct store_test t;
    large_begin(&t, 1);
    uint64_t wal = wal_bytes(&t);
    t_append(&t, 0, ENTRY_WRITE, 32, 64);
    t_settle(&t);
    assert_int_equal(t.store->large_bytes, 4 * SLAB_BYTES);
    assert_true(wal_bytes(&t) - wal <= 2 * BLOCK_SIZE);
    t_append(&t, 0, ENTRY_WRITE, 150, 60); /* 10 blocks, 3 slabs, 2 blocks */
    t_settle(&t);
    assert_int_equal(large_slot(&t, 2)->ref->n, 3);
    assert_int_equal(t.store->large_bytes, 7 * SLAB_BYTES);
    t_append(&t, 0, ENTRY_WRITE, 1001, 20); /* no whole slab is in it */
    assert_null(large_slot(&t, 3)->ref);
    t_commit_all(&t);
    t_check_image(&t, 0); /* from the slabs, before any leaf maps them */
    t_check_values(&t, 0);
    t_append(&t, 0, ENTRY_WRITE, 33, 2); /* in place, later */
    t_append(&t, 0, ENTRY_ZERO, 160, 3);
    t_commit_all(&t);
    t_check_image(&t, 0);
    uint64_t before = t.store->write_back_bytes;
    t_checkpoint(&t);
    assert_true(t.store->write_back_bytes - before < 4 * SLAB_BYTES);
    t_check_image(&t, 0);
    t_check_changed(&t, 0);
    large_end(&t);
}

/* Writes over large ones in small, in large, in part, by trims; cut ones; over checkpoints. */
static void history(struct store_test *t)
{
    t_append(t, 0, ENTRY_WRITE, 0, 64);
    t_append(t, 0, ENTRY_WRITE, 300, 50);
    t_commit_all(t);
    t_checkpoint(t);
    t_append(t, 0, ENTRY_WRITE, 16, 32);
    t_append(t, 0, ENTRY_WRITE, 20, 2);
    t_append(t, 0, ENTRY_WRITE, 16, 16); /* the same slab twice in one generation */
    t_append(t, 0, ENTRY_WRITE, 3, 1);   /* in place */
    t_commit_all(t);
    t_append(t, 0, ENTRY_WRITE, 40, 40); /* waits */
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
        t_start_ok(&t);
        t_crash(&t, SIM_POWER); /* what was read is durable by now */
        t_start_ok(&t);
        crashes += crashed;
        large_end(&t);
        if (!crashed)
            break;
    }
    assert_true(crashes > 60 / step);
}

static void test_power_cut_at_every_event(void **state)
{
    crash_everywhere(SIM_POWER, 1000, 1);
}

static void test_kill_at_every_other_event(void **state)
{
    crash_everywhere(SIM_KILL, 3000, 2);
}

static unsigned runs_in_flight(const struct store_test *t)
{
    unsigned n = 0;
    list_for_each(l, &t->store->large_runs)
        n++;
    return n - (t->store->open_run != NULL);
}

/* Wherever in the volume they belong. A long one waits for nobody. */
static void test_the_slabs_of_a_batch_are_one_write(void **state)
{
    struct store_test t;
    large_begin(&t, 3);
    large_set_durable_ns(&t, NS_PER_S);
    for (unsigned i = 0; i < 5; i++)
        t_append(&t, 0, ENTRY_WRITE, 500 * i, 31);
    assert_int_equal(runs_in_flight(&t), 0);
    t_run(&t, 10 * NS_PER_MS);
    assert_true(runs_in_flight(&t) == 1 && !t.store->open_run);
    for (unsigned i = 0; i < 9; i++)
        t_append(&t, 0, ENTRY_WRITE, 32 * i, 16);
    assert_true(runs_in_flight(&t) == 2 && t.store->open_run);
    t.store->slab_cursor++; /* the next one is no neighbour */
    t_append(&t, 0, ENTRY_WRITE, 1600, 16);
    assert_int_equal(runs_in_flight(&t), 3);
    t_settle(&t);
    assert_int_equal(t.store->large_bytes, 15 * SLAB_BYTES);
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    assert_true(t.group[0].last == 15 && t.group[0].n_lost == 0);
    large_end(&t);
}

/* All of them go to the WAL after all, but for one that was cut before its slab was even submitted.
 */
static void test_one_write_fails_for_several_entries(void **state)
{
    struct store_test t;
    large_begin(&t, 4);
    sim_disk_fail(sim_dir_find(t.dir, "extents/00000"), SIM_WRITE, 0, 1, EIO);
    for (unsigned i = 0; i < 3; i++)
        t_append(&t, 0, ENTRY_WRITE, 160 * i, 18);
    assert_int_equal(runs_in_flight(&t), 0);
    t_cut(&t, 0, 3);
    t_settle(&t);
    assert_true(!large_slot(&t, 1)->ref && !large_slot(&t, 2)->ref && t.store->large_bytes == 0);
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    assert_true(t.group[0].last == 2 && t.group[0].n_lost == 0);
    t_check_values(&t, 0);
    t_commit_all(&t);
    t_check_image(&t, 0);
    t_stop(&t);
    assert_int_equal(t.fatal, 0);
    t_free(&t);
}

/* The value goes to the WAL after all; the slab is never used again. */
static void test_slab_that_cannot_be_written(void **state)
{
    struct store_test t;
    large_begin(&t, 2);
    struct sim_disk *extent = sim_dir_find(t.dir, "extents/00000");
    sim_disk_fail(extent, SIM_WRITE, 0, 1, EIO);
    t_append(&t, 0, ENTRY_WRITE, 8, 40);
    t.store->slab_cursor++; /* the same batch, another write */
    t_append(&t, 0, ENTRY_WRITE, 100, 40);
    t_settle(&t);
    assert_null(large_slot(&t, 1)->ref);
    assert_non_null(large_slot(&t, 2)->ref);
    t_check_values(&t, 0);
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    assert_int_equal(t.group[0].n_lost, 0);
    t_commit_all(&t);
    t_check_image(&t, 0);
    sim_disk_fail(extent, SIM_WRITE, 0, 1, EIO);
    t_append(&t, 0, ENTRY_WRITE, 200, 64);
    t_cut(&t, 0, t.group[0].last); /* while it is written */
    t_append(&t, 0, ENTRY_WRITE, 200, 33);
    t_commit_all(&t);
    t_check_image(&t, 0);
    t_stop(&t);
    struct t_audit a;
    t_audit(&t, &a);
    assert_true(a.used >= a.reachable);
    assert_int_equal(t.fatal, 0);
    t_free(&t);
}

/* ... while the entry before it is still being written: it comes again in a batch that vouches for
 * its first record. */
static void test_slab_that_cannot_be_written_behind_another(void **state)
{
    for (unsigned crash = 0; crash < 2; crash++) {
        struct store_test t;
        large_begin(&t, 30 + crash);
        large_set_durable_ns(&t, 50 * NS_PER_MS);
        t_append(&t, 0, ENTRY_WRITE, 0, 64);
        t_run(&t, 5 * NS_PER_MS);
        large_set_durable_ns(&t, NS_PER_MS);
        sim_disk_fail(sim_dir_find(t.dir, "extents/00000"), SIM_WRITE, 0, 1, EIO);
        t_append(&t, 0, ENTRY_WRITE, 100, 40);
        t_run(&t, 20 * NS_PER_MS);
        assert_true(t.store->n_failed == 1 && large_slot(&t, 2)->ref);
        t_settle(&t);
        assert_true(t.store->n_failed == 0 && !large_slot(&t, 2)->ref);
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
        t_free(&t);
    }
}

/* Whatever became of it, its space comes back. */
static void test_cut_slabs_come_back(void **state)
{
    for (unsigned variant = 0; variant < 3; variant++) {
        struct store_test t;
        large_begin(&t, 10 + variant);
        t_append(&t, 0, ENTRY_WRITE, 0, 64);
        t_commit_all(&t);
        t_checkpoint(&t);
        uint64_t free_slabs = t.store->slabs_free;
        t_append(&t, 0, ENTRY_WRITE, 0, 64);
        t_append(&t, 0, ENTRY_WRITE, 16, 16);
        if (variant > 0)
            t_settle(&t);
        if (variant > 1)
            t_checkpoint(&t); /* it waits for its commit over a root */
        t_cut(&t, 0, 2);
        t_settle(&t);
        t_checkpoint(&t);
        t_checkpoint(&t);
        assert_int_equal(t.store->n_loose, 0);
        assert_int_equal(t.store->slabs_free, free_slabs);
        large_end(&t);
    }
}

static bool is_over(void *user)
{
    struct store_test *t = user;
    return t->crashed || list_empty(&t->store->large_writes);
}

static bool is_one_of(uint32_t slab, const struct slot_ref *ref)
{
    for (uint32_t i = 0; i < ref->n; i++)
        if (ref->slab[i] == slab)
            return true;
    return false;
}

/* Cut while its slabs are being written: they are nobody else's until that is over, whoever needs
 * some, and free with the next root. A crash meanwhile lets the write land in slabs that are free,
 * or nobody's yet. */
static void test_cut_while_it_is_written(void **state)
{
    for (unsigned variant = 0; variant < 4; variant++) {
        struct store_test t;
        large_begin(&t, 40 + variant);
        t_append(&t, 0, ENTRY_WRITE, 0, 64);
        t_commit_all(&t);
        t_checkpoint(&t);
        uint64_t free_slabs = t.store->slabs_free;
        large_set_durable_ns(&t, 3 * NS_PER_S);
        t_append(&t, 0, ENTRY_WRITE, 0, 64);
        struct slot_ref old = *large_slot(&t, 2)->ref;
        t_run(&t, 10 * NS_PER_MS);
        large_set_durable_ns(&t, NS_PER_MS);
        assert_false(list_empty(&t.store->large_writes));
        t_cut(&t, 0, 2);
        t.store->slab_cursor = old.slab[0]; /* where the allocator looks next */
        store_checkpoint(t.store);
        for (unsigned i = 0; i < 8; i++) {
            t_append(&t, 0, ENTRY_WRITE, 16 * i, 20);
            const struct slot_ref *ref = large_slot(&t, 2 + i)->ref;
            assert_non_null(ref);
            for (uint32_t k = 0; k < ref->n; k++)
                assert_false(is_one_of(ref->slab[k], &old));
        }
        t_run(&t, NS_PER_S);
        assert_false(list_empty(
            &t.store->large_writes)); /* still on its way, and so none of these is durable */
        for (uint32_t k = 0; k < old.n; k++)
            assert_true(bit_get(t.store->used, old.slab[k]));
        if (variant > 1) {
            t_crash(&t, variant == 2 ? SIM_POWER : SIM_KILL);
            t_start_ok(&t);
        } else {
            assert_true(sim_run_until(t.world, is_over, &t, 10 * NS_PER_S));
            assert_true(bit_get(t.store->used, old.slab[0])); /* with the next root */
        }
        t_commit_all(&t);
        t_check_image(&t, 0);
        t_checkpoint(&t);
        t_checkpoint(&t);
        assert_int_equal(t.store->n_loose, 0);
        assert_true(t.store->slabs_free >=
                    free_slabs - 8); /* what is mapped for the first time since */
        large_end(&t);
    }
}

/* Committed, written over in place by newer blocks whose checkpoint never came to its end: no rot,
 * and nothing is undone. */
static void test_written_over_in_place_before_the_root(void **state)
{
    struct store_test t;
    large_begin(&t, 22);
    t_append(&t, 0, ENTRY_WRITE, 0, 64);
    t_append(&t, 0, ENTRY_WRITE, 7, 3);
    t_append(&t, 0, ENTRY_WRITE, 31, 2);
    t_commit_all(&t);
    sim_disk_timing(t.meta)->write_ns = (struct sim_range){100 * NS_PER_S, 100 * NS_PER_S};
    store_checkpoint(t.store);
    t_run(&t, 2 * NS_PER_S); /* the data is there, the checkpoint is not */
    assert_true(t.store->write_back_bytes >= 5 * BLOCK_SIZE && t.store->checkpoints_done == 0);
    t_crash(&t, SIM_KILL);
    sim_disk_timing(t.meta)->write_ns = (struct sim_range){NS_PER_MS, NS_PER_MS};
    t_start_ok(&t);
    assert_int_equal(t.group[0].n_lost, 0);
    assert_int_equal(store_applied(t.store, 1), 3);
    t_check_image(&t, 0);
    large_end(&t);
}

/* A peer gets a value that was replaced as long as nobody needs its slabs; not one that newer
 * blocks were written into, which is the end of the log. */
static void test_values_of_what_was_replaced(void **state)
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
        assert_int_equal(large_value_of(&t, n), 0);
    t_append(&t, 0, ENTRY_WRITE, 70, 1);
    t_commit_all(&t);
    assert_int_equal(large_value_of(&t, 2), 0); /* not yet in place */
    t_checkpoint(&t);
    assert_int_equal(t.group[0].floor, 2);
    assert_int_equal(large_value_of(&t, 2), -ENOENT);
    assert_int_equal(large_value_of(&t, 3), 0);
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    assert_int_equal(large_value_of(&t, 3), 0);
    assert_int_equal(large_value_of(&t, 4), 0);
    large_end(&t);
}

/* No slabs to spare: as before, and nothing is refused. */
static void test_nearly_full(void **state)
{
    struct store_test t;
    t_init(&t, 24);
    t.n_extents = 1;
    t.capacity_bytes = t.extent_bytes;
    t_format(&t);
    t_start_ok(&t);
    t_create(&t, 3000);
    t_settle(&t);
    for (unsigned i = 0; i < 5; i++) {
        t_append(&t, 0, ENTRY_WRITE, 256 * i, 256);
        t_commit_all(&t);
    }
    uint64_t once = t.store->large_bytes;
    for (unsigned i = 0; i < 30; i++) {
        t_append(&t, 0, ENTRY_WRITE, 64 * (i % 20), 64);
        t_commit_all(&t);
        assert_true(t.group[0].credits.slabs > 0);
    }
    assert_true(once > 0 && t.store->large_bytes < once + 30 * 4 * SLAB_BYTES);
    large_end(&t);
}

/* What large writes hold until the next root is nobody's end: whoever needs slabs waits for it, and
 * is told that there are none only when there are none. */
static void test_full_only_when_it_is(void **state)
{
    struct store_test t;
    t_init(&t, 26);
    t.wal_bytes = 64u << 20;
    t.n_extents = 1;
    t.extent_bytes = 32u << 20; /* 512 slabs, 64 of them the reserve */
    t.capacity_bytes = t.extent_bytes;
    t_format(&t);
    t_start_ok(&t);
    t_create(&t, 16384);
    t_settle(&t);
    for (unsigned i = 0; i < 4; i++)
        t_append(&t, 0, ENTRY_WRITE, 256 * i, 256);
    t_commit_all(&t);
    t_checkpoint(&t);
    sim_disk_timing(t.meta)->write_ns = (struct sim_range){20 * NS_PER_MS, 20 * NS_PER_MS};
    uint64_t n = 0, most = 0;
    for (unsigned i = 0, waited = 0; waited < 100; i++) {
        const struct credits *c = &t.group[0].credits;
        if (c->slabs == 0 && !c->growing)
            break;
        most = t.store->n_loose > most ? t.store->n_loose : most;
        if (c->slabs == 0) {
            t_run(&t, 20 * NS_PER_MS);
            waited++;
            continue;
        }
        waited = 0;
        if (c->slabs > 32 && i % 2) {
            t_append(&t, 0, ENTRY_WRITE, 256 * (i / 2 % 4), 256);
            t_commit_all(&t);
            continue;
        }
        t_append(&t, 0, ENTRY_WRITE, 1024 + 16 * n++, 1); /* a slab each */
        t_commit_all(&t);
    }
    assert_int_equal(t.group[0].credits.growing, 0);
    assert_int_equal(t.store->n_loose + t.store->n_pending, 0);
    assert_true(most > 32);
    assert_in_range(t.store->slabs_free - t.store->slabs_reserved, 60,
                    64); /* nothing but the reserve */
    assert_true(n > 512 - 64 - 64 - 24);
    sim_disk_timing(t.meta)->write_ns = (struct sim_range){NS_PER_MS, NS_PER_MS};
    large_end(&t);
}

/* Entries of a volume that nobody attaches any more wait for their commit, and hold slabs. They are
 * no reason to let the writers of another one wait for space: there is none. */
static void test_full_beside_what_waits_for_ever(void **state)
{
    struct store_test t;
    t_init(&t, 28);
    t.wal_bytes = 64u << 20;
    t.n_extents = 1;
    t.extent_bytes = 32u << 20;
    t.capacity_bytes = t.extent_bytes;
    t_format(&t);
    t_start_ok(&t);
    t_create(&t, 4096);
    t_create(&t, 16384);
    for (unsigned i = 0; i < 4; i++)
        t_append(&t, 0, ENTRY_WRITE, 256 * i, 256);
    t_commit_all(&t);
    t_checkpoint(&t);
    for (unsigned i = 0; i < 4; i++)
        t_append(&t, 0, ENTRY_WRITE, 256 * i, 256);
    t_settle(&t);
    assert_int_equal(t.store->n_loose, 64);
    for (unsigned i = 0; t.group[1].credits.slabs > 0; i++) {
        t_append(&t, 1, ENTRY_WRITE, 16 * i, 1);
        t_settle(&t);
        t_commit(&t, 1, t.group[1].last);
    }
    t_run(&t, 30 * NS_PER_S);
    assert_int_equal(t.group[1].credits.slabs, 0);
    assert_int_equal(t.group[1].credits.growing, 0);
    t_commit_all(&t); /* it was attached after all: what is replaced comes back */
    assert_int_equal(t.group[1].credits.slabs, 0);
    t_run(&t, 30 * NS_PER_S);
    assert_true(t.group[1].credits.slabs > 0);
    large_end(&t);
}

/* Over and over a volume in sequence, clients being there, with some requests under way all the
 * time: what goes to the log is next to nothing, and checkpoints keep up with what is taken. */
static void test_in_sequence_for_long(void **state)
{
    struct store_test t;
    t_init(&t, 25);
    t.wal_bytes = 64u << 20;
    t.extent_bytes = 128u << 20;
    t.n_extents = 3;
    t.capacity_bytes = t.n_extents * t.extent_bytes;
    t.options = (struct store_options){.overlay_bytes = 32u << 20, .leaf_cache_bytes = 1u << 20};
    t_format(&t);
    t_start_ok(&t);
    uint64_t size = 32768; /* 128 MiB */
    t_create(&t, size);
    t_settle(&t);
    for (uint32_t i = 0; i < t.n_extents; i++) { /* leaves are slow, one by one, on a busy disk */
        char name[32];
        snprintf(name, sizeof name, "extents/%05u", i);
        sim_disk_timing(sim_dir_find(t.dir, name))->write_ns =
            (struct sim_range){20 * NS_PER_MS, 20 * NS_PER_MS};
    }
    uint64_t large = 0, wal = 0;
    for (unsigned i = 0; i < 4 * size / 256; i++) {
        if (i == size / 256) {
            large = t.store->large_bytes;
            wal = wal_bytes(&t);
        }
        store_note_client(t.store);
        t_append(&t, 0, ENTRY_WRITE, i * UINT64_C(256) % size, 256);
        t_run(&t, 2 * NS_PER_MS);
        if (i % 8 == 7)
            t_commit_all(&t);
    }
    large = t.store->large_bytes - large;
    wal = wal_bytes(&t) - wal;
    assert_true(large >= UINT64_C(3) * size * BLOCK_SIZE / 100 * 98);
    assert_true(wal <= UINT64_C(3) * size * BLOCK_SIZE / 100 * 5);
    large_end(&t);
}

/* Large writes that begin and end within slabs, and small ones of which the next leaves one block:
 * neither stays in memory as a whole. */
static void test_overlay_holds_what_it_counts(void **state)
{
    struct store_test t;
    t_init(&t, 27);
    t.wal_bytes = 64u << 20;
    t.extent_bytes = 128u << 20;
    t.n_extents = 2;
    t.capacity_bytes = t.n_extents * t.extent_bytes;
    t.options = (struct store_options){.overlay_bytes = 32u << 20, .leaf_cache_bytes = 1u << 20};
    t_format(&t);
    t_start_ok(&t);
    t_create(&t, 8192);
    t_settle(&t);
    uint64_t before = arena_used_bytes(t.store->reactor->arena);
    for (unsigned i = 0; i < 8; i++)
        t_append(&t, 0, ENTRY_WRITE, i * 256 + 1, 254);
    for (unsigned i = 0; i < 64; i++)
        t_append(&t, 0, ENTRY_WRITE, 4096 + i, 8);
    t_run(&t, 100 * NS_PER_MS);
    t_commit_all(&t);
    t_run(&t, 100 * NS_PER_MS);
    struct store_stats full, empty;
    store_get_stats(t.store, &full);
    assert_true(full.overlay_bytes >= (8 * 30 + 71) * BLOCK_SIZE);
    assert_in_range(arena_used_bytes(t.store->reactor->arena) - before, 0,
                    full.overlay_bytes + (128u << 10));

    store_checkpoint(t.store);
    t_run(&t, NS_PER_S);
    store_get_stats(t.store, &empty);
    assert_int_equal(empty.overlay_bytes, 0);
    assert_int_equal(empty.overlay_peak_bytes, full.overlay_bytes);
    large_end(&t);
}

/* Each volume's log keeps slabs that were replaced, for peers. Where several do, these are most of
 * what is free, and the store grows for large writes all the same. */
static void test_several_volumes_for_long(void **state)
{
    struct store_test t;
    t_init(&t, 26);
    t.wal_bytes = 64u << 20;
    t.extent_bytes = 32u << 20;
    t.n_extents = 3;
    t.capacity_bytes = 8 * t.extent_bytes;
    t.options = (struct store_options){.overlay_bytes = 32u << 20, .leaf_cache_bytes = 1u << 20};
    t_format(&t);
    t_start_ok(&t);
    for (unsigned g = 0; g < 3; g++)
        t_create(&t, 1024);
    t_settle(&t);
    uint64_t large = 0, entries = 1500;
    for (unsigned i = 0; i < 2 * entries; i++) {
        if (i == entries)
            large = t.store->large_bytes;
        store_note_client(t.store);
        t_append(&t, i % 3, ENTRY_WRITE, i / 3 * UINT64_C(256) % 1024, 256);
        t_run(&t, 2 * NS_PER_MS);
        if (i % 8 == 7)
            t_commit_all(&t);
    }
    assert_true(t.store->large_bytes - large >= entries * 256 * BLOCK_SIZE / 100 * 98);
    large_end(&t);
}

/* Where others have nearly all of the memory, a small overlay takes the rest, and only a checkpoint
 * gives it back. */
static void test_small_overlay_takes_the_last_memory(void **state)
{
    struct store_test t;
    t_init(&t, 29);
    t.wal_bytes = 64u << 20;
    t.extent_bytes = 16u << 20;
    t.n_extents = T_EXTENTS;
    t.capacity_bytes = t.n_extents * t.extent_bytes;
    t.options.overlay_bytes = 64u << 20;
    t_format(&t);
    t_start_ok(&t);
    t_create(&t, 50 * 256);
    t_settle(&t);
    struct buf *others[111]; /* reads, say */
    for (unsigned i = 0; i < ARRAY_LEN(others); i++)
        others[i] = buf_alloc_must(t.r->arena, BUF_MAX_BYTES);
    unsigned n = 0;
    for (; store_has_room(t.store); n++) {
        assert_true(n < 50);
        t_append_anyway(&t, 0, ENTRY_WRITE, n * 256, 2 * SLAB_BLOCKS - 1);
        t_commit_all(&t);
    }
    assert_true(n > 10);
    assert_int_equal(t.store->checkpoints_done, 0);
    t_run(&t, NS_PER_S); /* sooner than it would be made anyway */
    assert_true(store_has_room(t.store));
    for (unsigned i = 0; i < ARRAY_LEN(others); i++)
        buf_unref(others[i]);
    t_check_image(&t, 0);
    t_stop(&t);
    t_free(&t);
}

int main(int argc, char **argv)
{
    if (argc > 1) /* one test, by name or pattern */
        cmocka_set_test_filter(argv[1]);
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_written_once),
        cmocka_unit_test(test_the_slabs_of_a_batch_are_one_write),
        cmocka_unit_test(test_one_write_fails_for_several_entries),
        cmocka_unit_test(test_slab_that_cannot_be_written),
        cmocka_unit_test(test_slab_that_cannot_be_written_behind_another),
        cmocka_unit_test(test_cut_slabs_come_back),
        cmocka_unit_test(test_cut_while_it_is_written),
        cmocka_unit_test(test_written_over_in_place_before_the_root),
        cmocka_unit_test(test_values_of_what_was_replaced),
        cmocka_unit_test(test_nearly_full),
        cmocka_unit_test(test_full_only_when_it_is),
        cmocka_unit_test(test_full_beside_what_waits_for_ever),
        cmocka_unit_test(test_in_sequence_for_long),
        cmocka_unit_test(test_several_volumes_for_long),
        cmocka_unit_test(test_small_overlay_takes_the_last_memory),
        cmocka_unit_test(test_overlay_holds_what_it_counts),
        cmocka_unit_test(test_power_cut_at_every_event),
        cmocka_unit_test(test_kill_at_every_other_event),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
