/* SPDX-License-Identifier: Apache-2.0 */
/* Large writes on a disk that rots or cannot be read (docs/internals/large-writes.md). Recovery
 * must tell a torn write from a lost value, and both from slabs that were reused. */
#include "tests/lib/store/large_harness.h"

#include <errno.h>

#include "replica/store/wal/wal_internal.h"

static struct store_test test, *const t = &test;

/* A later batch has confirmed the entry, which is uncommitted when its slab rots. Its slot is LOST.
 */
TEST(a_confirmed_value_with_a_rotten_slab_is_lost)
{
    uint64_t off;
    large_begin(t, 20);
    t_persist(t, 0, ENTRY_WRITE, 0, 64);
    t_persist(t, 0, ENTRY_WRITE, 100, 3);
    struct sim_disk *d = large_slab_at(t, 1, 2, &off);
    t_crash(t, SIM_POWER);
    sim_disk_flip(d, off + 5000, 3);
    t->may_lose = true;
    t_start_ok(t);
    assert_int_equal(t->group[0].n_lost, 1);
    assert_int_equal(t->group[0].lost[0], 1);
    t_refill(t, 0, 1);
    t_settle(t);
    t->may_lose = false;
    large_end(t);
}

/* No later batch confirms the entry, so its damage looks like a torn write. The earlier entry
 * stays. */
TEST(a_damaged_or_unreadable_newest_slab_counts_as_torn)
{
    for (unsigned variant = 0; variant < 3; variant++) {
        bool is_unreadable = variant > 0;
        uint64_t off;
        large_begin(t, 21);
        t_persist(t, 0, ENTRY_WRITE, 0, 16);
        t_append(t, 0, ENTRY_WRITE, 16, variant < 2 ? 32 : 48); /* An intact slab may follow. */
        t_run(t, 0);
        struct sim_disk *d = large_slab_at(t, 2, 1, &off);
        t_settle(t);
        t_crash(t, SIM_POWER);
        if (is_unreadable)
            sim_disk_spoil(d, off + 2 * BLOCK_SIZE, BLOCK_SIZE);
        else
            sim_disk_flip(d, off + 9000, 1);
        assert_int_equal(t_start(t), 0);
        assert_int_equal(t->group[0].n_lost, 0);
        assert_int_equal(t->group[0].found_log.run[t->group[0].found_log.n - 1].last, 1);
        t_crash(t, SIM_KILL);
        t_free(t);
    }
}

/* ---- rot in the page that confirms a batch ---- */

static void flip_wal(uint64_t lsn)
{
    sim_disk_flip(t->wal, lsn % t->wal_bytes + 100, 2);
}

static void flip_newest_header(void)
{
    struct root header[2];
    sim_disk_peek(t->meta, 0, header, sizeof header);
    sim_disk_flip(t->meta, (header[1].checkpoint > header[0].checkpoint) * BLOCK_SIZE + 100, 2);
}

/* Slabs that were overwritten in place look like a torn write if nothing confirms their entry. The
 * rot of one page must not cause that. */
TEST(slabs_that_were_overwritten_in_place_do_not_look_torn)
{
    for (unsigned rots = 0; rots < 2; rots++) {
        large_begin(t, 50);
        t_append(t, 0, ENTRY_WRITE, 0, 64);
        t_save(t);
        t_apply(t, 0, ENTRY_WRITE, 7, 3);
        t_set_meta_write_ns(t, 100 * NS_PER_S);
        store_checkpoint(t->store);
        t_run(t, 2 * NS_PER_S); /* The data is written, but the checkpoint header is not. */
        assert_true(t_stats(t).write_back_bytes >= 3 * BLOCK_SIZE &&
                    t_stats(t).checkpoints_done == 1);
        uint64_t newest = t->store->wal->head.prev_lsn;
        t_crash(t, SIM_KILL);
        if (rots)
            flip_wal(newest);
        t_set_meta_write_ns(t, NS_PER_MS);
        t->may_be_bad = rots; /* Without the commit, three blocks are too new. */
        t_start_ok(t);
        t->may_be_bad = false;
        assert_int_equal(t->group[0].last, 2);
        large_end(t);
    }
}

/* The slabs of an entry that was cut are reused. The batches that were closed while its batch was
 * in flight do not confirm it. Something else must, or recovery would take the batch for torn and
 * cut acknowledged entries after it. Two pages must confirm it, because one may rot. */
TEST(reused_slabs_do_not_make_their_old_batch_look_torn)
{
    for (unsigned header_rots = 0; header_rots < 2; header_rots++) {
        large_begin(t, 27);
        t_append(t, 0, ENTRY_WRITE, 0, 16);
        t_save(t);
        sim_disk_timing(t->wal)->durable_ns = t_exactly(50 * NS_PER_MS);
        t_append(t, 0, ENTRY_WRITE, 64, 64);
        uint32_t slab = large_slabs(t, 2)->slab[0];
        t_run(t, 20 * NS_PER_MS);
        assert_true(!large_slabs(t, 2)->write && list_empty(&t->store->large.writes));
        t_cut(t, 0, 2);
        t_append(t, 0, ENTRY_WRITE, 200, 1);
        uint64_t done = t_stats(t).checkpoints_done;
        store_checkpoint(t->store); /* Its batch is closed while the earlier batch is in flight. */
        t_settle(t);
        t_run(t, NS_PER_S);
        assert_int_equal(t_stats(t).checkpoints_done, done + 1);
        assert_false(allocator_is_loose(&t->store->allocator, slab * SLAB_BLOCKS));
        sim_disk_timing(t->wal)->durable_ns = t_exactly(100 * NS_PER_S);
        t->store->allocator.cursor[FREE_SLABS] = slab;
        for (unsigned i = 0; i < 8 && !allocator_is_loose(&t->store->allocator, slab * SLAB_BLOCKS);
             i++)
            t_append(t, 0, ENTRY_WRITE, 256, 64);
        assert_true(allocator_is_loose(&t->store->allocator, slab * SLAB_BLOCKS));
        t_run(t, 100 * NS_PER_MS);
        /* No batch mentions the newest checkpoint header. */
        sim_disk_set_landing(t->wal, t_lose_writes, NULL);
        t_crash(t, SIM_POWER);
        sim_disk_set_landing(t->wal, NULL, NULL);
        if (header_rots)
            flip_newest_header();
        sim_disk_timing(t->wal)->durable_ns = t_exactly(NS_PER_MS);
        t_start_ok(t);
        assert_true(t->group[0].last >= 2);
        large_end(t);
    }
}

/* The checkpoint header confirms batches that a recovery has cut. New batches get the same numbers,
 * but their slabs must still be checked. */
TEST(numbers_that_the_header_confirms_are_reused)
{
    uint64_t lsn[3];
    large_begin(t, 52);
    t_apply(t, 0, ENTRY_WRITE, 0, 1);
    for (unsigned i = 0; i < 3; i++) {
        t_promise(t, 0, i + 1);
        t_settle(t);
        lsn[i] = t->store->wal->head.prev_lsn;
    }
    t_checkpoint(t);
    uint64_t newest = t->store->wal->head.lsn;
    t_crash(t, SIM_KILL);
    for (uint64_t at = lsn[0]; at < newest; at += BLOCK_SIZE)
        flip_wal(at);
    t_start_ok(t);
    assert_int_equal(t->group[0].promised, 3);
    large_set_write_ns(t, 100 * NS_PER_S);
    t_append(t, 0, ENTRY_WRITE, 16, 32);
    t_run(t, 100 * NS_PER_MS); /* The batch is written, but the slabs are not. */
    struct sim_disk *extent = t_extent(t, 0);
    sim_disk_set_landing(extent, t_lose_writes, NULL);
    t_crash(t, SIM_POWER);
    sim_disk_set_landing(extent, NULL, NULL);
    large_set_write_ns(t, NS_PER_MS);
    t_start_ok(t);
    large_end(t);
}

/* ---- read errors ---- */

TEST(a_transient_error_in_recovery_loses_no_value)
{
    large_begin(t, 53);
    t_persist(t, 0, ENTRY_WRITE, 0, 64);
    t_persist(t, 0, ENTRY_WRITE, 100, 3);
    for (unsigned failures = 1; failures < 3; failures++) {
        t_crash(t, SIM_POWER);
        sim_disk_fail(t_extent(t, 0), SIM_READ, 0, failures, EIO);
        t_start_ok(t);
        assert_int_equal(t->group[0].n_lost, 0);
    }
    large_end(t);
}

/* After a transient error, a peer gets the value at once or with its next request. After a medium
 * error, the value is gone. */
TEST(only_a_medium_error_takes_a_value_from_peers)
{
    uint64_t off;
    large_begin(t, 55);
    t_apply(t, 0, ENTRY_WRITE, 0, 64);
    sim_disk_fail(t_extent(t, 0), SIM_READ, 0, 1, EIO);
    assert_int_equal(t_value_error(t, 0, 1), 0);
    sim_disk_fail(t_extent(t, 0), SIM_READ, 0, 2, ENOMEM);
    assert_int_equal(t_value_error(t, 0, 1), -ENOMEM);
    assert_int_equal(t_value_error(t, 0, 1), 0);
    for (unsigned i = 0; i < 3; i++) { /* The three pages give the three kinds of medium error. */
        struct sim_disk *d = large_slab_at(t, 1 + i, 1, &off);
        sim_disk_spoil(d, off + i * BLOCK_SIZE, BLOCK_SIZE);
        assert_int_equal(t_value_error(t, 0, 1 + i), -ESTALE);
        t_apply(t, 0, ENTRY_WRITE, 0, 64);
    }
    large_end(t);
}

/* ---- a committed entry that waits for an earlier lost entry ---- */

/* The entry stays valid although a later entry has replaced some of its blocks. */
TEST(a_committed_large_write_waits_for_an_earlier_lost_entry)
{
    large_begin(t, 56);
    t_append(t, 0, ENTRY_WRITE, 500, 2);
    t_apply(t, 0, ENTRY_WRITE, 0, 64);
    t_apply(t, 0, ENTRY_WRITE, 7, 3);
    uint64_t value = t_slot(t, 0, 1)->place.payload_lsn;
    t_set_meta_write_ns(t, 100 * NS_PER_S);
    store_checkpoint(t->store);
    t_run(t, 2 * NS_PER_S);
    assert_true(t_stats(t).write_back_bytes >= 5 * BLOCK_SIZE && t_stats(t).checkpoints_done == 0);
    t_crash(t, SIM_KILL);
    flip_wal(value);
    t_set_meta_write_ns(t, NS_PER_MS);
    t->may_lose = true;
    t_start_ok(t);
    assert_int_equal(store_applied(t->store, 1), 0);
    assert_int_equal(t->group[0].n_lost, 1);
    assert_int_equal(t->group[0].lost[0], 1);
    uint64_t place = t_slot(t, 0, 2)->place.desc_lsn;
    t_create(t, 1000);
    /* The checkpoints copy the entry's reference forward, and not its data. */
    for (unsigned i = 0; i < 200; i++) {
        t_persist(t, 1, ENTRY_WRITE, 4 * i, 4);
        t_commit(t, 1, t->group[1].last);
    }
    t_checkpoint(t);
    assert_true(t_slot(t, 0, 2)->place.desc_lsn > place);
    t_restart(t, SIM_POWER);
    assert_int_equal(t->group[0].n_lost, 1);
    t_refill(t, 0, 1);
    t_settle(t);
    t->may_lose = false;
    store_commit(t->store, 1, 3);
    t_check_image(t, 0);
    large_end(t);
}

/* ---- a slab that cannot be written ---- */

/* The value went to the WAL and rots there. The first record's slabs must not be used instead,
 * because they may have other contents. */
TEST(failed_slabs_do_not_replace_a_rotten_value)
{
    for (unsigned committed = 0; committed < 2; committed++) {
        large_begin(t, 57);
        sim_disk_fail(t_extent(t, 0), SIM_WRITE, 0, 1, EIO);
        t_persist(t, 0, ENTRY_WRITE, 0, 48);
        assert_null(large_slabs(t, 1));
        t_checkpoint(t);
        uint64_t value = t_slot(t, 0, 1)->place.payload_lsn;
        if (committed)
            t_commit_all(t);
        t_set_meta_write_ns(t, 100 * NS_PER_S);
        store_checkpoint(t->store); /* It logs the commit, and writes no checkpoint header. */
        t_run(t, NS_PER_S);
        t_crash(t, SIM_KILL);
        flip_wal(value);
        t_set_meta_write_ns(t, NS_PER_MS);
        t->may_lose = true;
        t_start_ok(t);
        assert_int_equal(t->group[0].n_lost, 1);
        t_refill(t, 0, 1);
        t_settle(t);
        t->may_lose = false;
        t_commit_all(t);
        t_check_image(t, 0);
        t_stop(t);
        assert_int_equal(t->fatal, 0);
        t_free(t);
    }
}

static bool lands(void *user, struct sim_disk *d, uint64_t nth, uint64_t off)
{
    return true;
}

/* Only one page is written. The tests choose the header of the batch with the value, which confirms
 * the first record. */
static bool lands_in_part(void *user, struct sim_disk *d, uint64_t nth, uint64_t off)
{
    return off / BLOCK_SIZE == *(const uint64_t *)user;
}

/* The disk reported a failure, but has all data in its cache. Recovery finds the value and must
 * make it durable before it relies on it. */
TEST(recovery_flushes_a_failed_slab_that_is_intact)
{
    large_begin(t, 59);
    struct sim_disk *extent = t_extent(t, 0);
    sim_disk_timing(t->wal)->durable_ns = t_exactly(50 * NS_PER_MS);
    sim_disk_set_landing(extent, lands, NULL);
    sim_disk_fail(extent, SIM_WRITE, 0, 1, EIO);
    t_append(t, 0, ENTRY_WRITE, 0, 48);
    t_run(t, 80 * NS_PER_MS); /* The first record is durable, and the second is in flight. */
    assert_true(t->store->large.barrier.n_failed == 0 && t->store->large.barrier.from > 0 &&
                !large_slabs(t, 1));
    uint64_t page = t->store->wal->head.prev_lsn % t->wal_bytes / BLOCK_SIZE;
    sim_disk_set_landing(t->wal, lands_in_part, &page);
    t_crash(t, SIM_KILL);
    sim_disk_set_landing(t->wal, NULL, NULL);
    sim_disk_timing(t->wal)->durable_ns = t_exactly(NS_PER_MS);
    t_start_ok(t);
    assert_true(t->group[0].last == 1 && large_slabs(t, 1));
    sim_disk_set_landing(extent, t_lose_writes, NULL);
    t_crash(t, SIM_POWER);
    sim_disk_set_landing(extent, NULL, NULL);
    t_start_ok(t);
    assert_int_equal(t->group[0].last, 1);
    large_end(t);
}

/* An entry that was reported as durable stays in the log when the first page that confirms its
 * batch rots. */
TEST(page_that_confirms_a_failed_slab_rots)
{
    large_begin(t, 63);
    sim_disk_fail(t_extent(t, 0), SIM_WRITE, 0, 1, EIO);
    t_append(t, 0, ENTRY_WRITE, 500, 1);
    t_persist(t, 0, ENTRY_WRITE, 0, 48);
    assert_true(t->store->large.barrier.from == 0 && !large_slabs(t, 2));
    uint64_t again = t_slot(t, 0, 2)->place.desc_lsn;
    t_crash(t, SIM_POWER);
    flip_wal(again);
    t->may_lose = true; /* The value was in that batch. */
    t_start_ok(t);
    assert_int_equal(t->group[0].last, 2);
    t_stop(t);
    t_free(t);
}

/* The same happens during a checkpoint that began earlier. Its checkpoint header must not retire
 * the slab before the value is durable in the WAL. */
TEST(a_checkpoint_does_not_retire_a_failed_slab_too_early)
{
    large_begin(t, 60);
    t_apply(t, 0, ENTRY_WRITE, 500, 1);
    struct sim_disk *extent = t_extent(t, 0);
    sim_disk_timing(extent)->flush_ns = t_exactly(200 * NS_PER_MS);
    uint64_t done = t_stats(t).checkpoints_done;
    store_checkpoint(t->store);
    t_run(t, 100 * NS_PER_MS);
    assert_int_equal(t->store->checkpoint.state, CHECKPOINT_FLUSH);
    sim_disk_timing(extent)->flush_ns = t_exactly(NS_PER_MS); /* For the flush of the slabs. */
    sim_disk_set_landing(extent, lands, NULL);
    sim_disk_fail(extent, SIM_WRITE, 0, 1, EIO);
    t_append(t, 0, ENTRY_WRITE, 0, 48);
    t_run(t, 0);
    sim_disk_timing(t->wal)->durable_ns = t_exactly(100 * NS_PER_S);
    t_run(t, 20 * NS_PER_MS);
    assert_true(t->store->large.barrier.n_failed == 0 && t->store->large.barrier.from > 0 &&
                !large_slabs(t, 2));
    uint64_t page = t->store->wal->head.prev_lsn % t->wal_bytes / BLOCK_SIZE;
    t_run(t, 400 * NS_PER_MS);
    assert_int_equal(t_stats(t).checkpoints_done, done + 1);
    assert_true(t->store->large.barrier.from > 0);
    sim_disk_set_landing(t->wal, lands_in_part, &page);
    t_crash(t, SIM_KILL);
    sim_disk_set_landing(t->wal, NULL, NULL);
    sim_disk_set_landing(extent, NULL, NULL);
    sim_disk_timing(t->wal)->durable_ns = t_exactly(NS_PER_MS);
    t_start_ok(t);
    assert_int_equal(t->group[0].last, 2);
    large_end(t);
}

/* The slab write of an entry fails, before or after the entry is cut. Its batch also has an
 * acknowledged entry, and the cut follows. Recovery must not take that batch for torn. */
TEST(a_failed_slab_of_a_cut_entry_does_not_look_torn)
{
    for (unsigned cut_first = 0; cut_first < 2; cut_first++) {
        large_begin(t, 61 + cut_first);
        struct sim_disk *extent = t_extent(t, 0);
        sim_disk_timing(t->wal)->durable_ns = t_exactly(50 * NS_PER_MS);
        large_set_write_ns(t, (cut_first ? 30 : 10) * NS_PER_MS);
        sim_disk_fail(extent, SIM_WRITE, 0, 1, EIO);
        t_append(t, 0, ENTRY_WRITE, 500, 1);
        t_append(t, 0, ENTRY_WRITE, 0, 48);
        t_run(t, 20 * NS_PER_MS);
        assert_int_equal(t->store->large.barrier.n_failed, !cut_first);
        t_cut(t, 0, 2); /* Its batch is closed while the previous batch is in flight. */
        t_settle(t);
        assert_true(list_empty(&t->store->large.writes));
        sim_disk_set_landing(t->wal, t_lose_writes, NULL);
        sim_disk_set_landing(extent, t_lose_writes, NULL);
        t_crash(t, SIM_POWER);
        sim_disk_set_landing(t->wal, NULL, NULL);
        sim_disk_set_landing(extent, NULL, NULL);
        sim_disk_timing(t->wal)->durable_ns = t_exactly(NS_PER_MS);
        t_start_ok(t);
        assert_int_equal(t->group[0].last, 1);
        large_end(t);
    }
}

/* Closing waits for the value to reach the WAL, and not for the idle checkpoint. */
TEST(the_store_closes_promptly_after_a_failed_slab)
{
    large_begin(t, 58);
    t_append(t, 0, ENTRY_WRITE, 0, 48);
    t_save(t);
    sim_disk_timing(t->wal)->durable_ns = t_exactly(50 * NS_PER_MS);
    sim_disk_fail(t_extent(t, 0), SIM_WRITE, 0, 1, EIO);
    t_append(t, 0, ENTRY_WRITE, 0, 48);
    t_run(t, 20 * NS_PER_MS);
    assert_int_equal(t->store->large.barrier.n_failed, 1);
    uint64_t began_ns = sim_now(t->world);
    t_close(t);
    assert_true(sim_now(t->world) - began_ns < 2 * NS_PER_S);
    t->group[0].durable_seq = t->group[0].seq;
    t_start_ok(t);
    t_stop(t);
    t_audit(t, &(struct t_audit){0});
    t_free(t);
}
