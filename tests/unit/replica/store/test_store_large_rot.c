/* SPDX-License-Identifier: Apache-2.0 */
/* Large writes on media that rot or can't be read (docs/internals/large-writes.md sections 2 and
 * 5): what may be taken for a torn write, what is lost and named, and what is neither. */
#include "tests/lib/store/large_harness.h"

#include <errno.h>

#include "replica/store/wal/wal_internal.h"

/* Accepted, vouched for by a later batch, not committed, and its slab rots: it is lost, and named.
 */
static void test_rot_of_an_uncommitted_value(void **state)
{
    struct store_test t;
    uint64_t off;
    large_begin(&t, 20);
    t_append(&t, 0, ENTRY_WRITE, 0, 64);
    t_settle(&t);
    t_append(&t, 0, ENTRY_WRITE, 100, 3);
    t_settle(&t);
    struct sim_disk *d = large_slab_at(&t, 1, 2, &off);
    t_crash(&t, SIM_POWER);
    sim_disk_flip(d, off + 5000, 3);
    t.may_lose = true;
    t_start_ok(&t);
    assert_int_equal(t.group[0].n_lost, 1);
    assert_int_equal(t.group[0].lost[0], 1);
    t_refill(&t, 0, 1);
    t_settle(&t);
    t.may_lose = false;
    large_end(&t);
}

/* Nobody vouches for it: it can't be told from a torn write. What was durable before stands. */
static void test_newest_slab_is_torn(void **state)
{
    struct store_test t;
    uint64_t off;
    large_begin(&t, 21);
    t_append(&t, 0, ENTRY_WRITE, 0, 16);
    t_settle(&t);
    t_append(&t, 0, ENTRY_WRITE, 16, 32);
    t_run(&t, 0);
    struct sim_disk *d = large_slab_at(&t, 2, 1, &off);
    t_settle(&t);
    t_crash(&t, SIM_POWER);
    sim_disk_flip(d, off + 9000, 1);
    assert_int_equal(t_start(&t), 0);
    assert_int_equal(t.group[0].found_log.run[t.group[0].found_log.n - 1].last, 1);
    t_crash(&t, SIM_KILL);
    t_free(&t);
}

/* ---- what vouches for a batch, and rots ---- */

static void flip_wal(struct store_test *t, uint64_t lsn)
{
    sim_disk_flip(t->wal, lsn % t->wal_bytes + 100, 2);
}

static void flip_newest_root(struct store_test *t)
{
    struct root root[2];
    sim_disk_peek(t->meta, 0, root, sizeof root);
    sim_disk_flip(t->meta, (root[1].checkpoint > root[0].checkpoint) * BLOCK_SIZE + 100, 2);
}

static bool lands_not(void *user, struct sim_disk *d, uint64_t nth, uint64_t off)
{
    return false;
}

/* The blocks that were written over in place look like a torn write to whoever finds nobody that
 * vouches for the entry: one page that rots must not do that. */
static void test_written_over_in_place_and_the_newest_batch_rots(void **state)
{
    struct store_test t;
    large_begin(&t, 50);
    t_append(&t, 0, ENTRY_WRITE, 0, 64);
    t_commit_all(&t);
    t_append(&t, 0, ENTRY_WRITE, 7, 3);
    t_commit_all(&t);
    sim_disk_timing(t.meta)->write_ns = (struct sim_range){100 * NS_PER_S, 100 * NS_PER_S};
    store_checkpoint(t.store);
    t_run(&t, 2 * NS_PER_S); /* the data is there, the checkpoint is not */
    assert_true(t.store->write_back_bytes >= 3 * BLOCK_SIZE && t.store->checkpoints_done == 0);
    uint64_t newest = t.store->wal->head.prev_lsn;
    t_crash(&t, SIM_KILL);
    flip_wal(&t, newest);
    sim_disk_timing(t.meta)->write_ns = (struct sim_range){NS_PER_MS, NS_PER_MS};
    t_start_ok(&t);
    assert_int_equal(t.group[0].last, 2);
    large_end(&t);
}

/* Its slabs are another's, and the batches that were closed while the one that refers to them was
 * on its way don't say that that one was durable: somebody must, or a restart would take it for
 * torn, and cut what was acknowledged behind it; somebody else, too, for the case that a page rots.
 */
static void slabs_used_again(bool root_rots)
{
    struct store_test t;
    large_begin(&t, 27);
    t_append(&t, 0, ENTRY_WRITE, 0, 16);
    t_commit_all(&t);
    t_checkpoint(&t);
    sim_disk_timing(t.wal)->durable_ns = (struct sim_range){50 * NS_PER_MS, 50 * NS_PER_MS};
    t_append(&t, 0, ENTRY_WRITE, 64, 64);
    uint32_t slab = large_slot(&t, 2)->ref->slab[0];
    t_run(&t, 20 * NS_PER_MS);
    assert_true(large_slot(&t, 2)->ref->written && list_empty(&t.store->large_writes));
    t_cut(&t, 0, 2);
    t_append(&t, 0, ENTRY_WRITE, 200, 1);
    uint64_t done = t.store->checkpoints_done;
    store_checkpoint(t.store); /* its batch is closed while that one is on its way */
    t_settle(&t);
    t_run(&t, NS_PER_S);
    assert_int_equal(t.store->checkpoints_done, done + 1);
    assert_false(bit_get(t.store->used, slab));
    sim_disk_timing(t.wal)->durable_ns = (struct sim_range){100 * NS_PER_S, 100 * NS_PER_S};
    t.store->slab_cursor = slab;
    for (unsigned i = 0; i < 8 && !bit_get(t.store->used, slab); i++)
        t_append(&t, 0, ENTRY_WRITE, 256, 64);
    assert_true(bit_get(t.store->used, slab));
    t_run(&t, 100 * NS_PER_MS);
    sim_disk_set_landing(t.wal, lands_not, NULL); /* no batch tells of the newest root */
    t_crash(&t, SIM_POWER);
    sim_disk_set_landing(t.wal, NULL, NULL);
    if (root_rots)
        flip_newest_root(&t);
    sim_disk_timing(t.wal)->durable_ns = (struct sim_range){NS_PER_MS, NS_PER_MS};
    t_start_ok(&t);
    assert_true(t.group[0].last >= 2);
    large_end(&t);
}

static void test_slabs_used_again(void **state)
{
    slabs_used_again(false);
}

static void test_slabs_used_again_and_the_root_rots(void **state)
{
    slabs_used_again(true);
}

/* The root vouches for what a recovery cut, and what follows must not be taken for that: its slabs
 * are looked at. */
static void test_numbers_that_the_root_confirms_are_reused(void **state)
{
    struct store_test t;
    uint64_t lsn[3];
    large_begin(&t, 52);
    t_append(&t, 0, ENTRY_WRITE, 0, 1);
    t_commit_all(&t);
    for (unsigned i = 0; i < 3; i++) {
        t_promise(&t, 0, i + 1);
        t_settle(&t);
        lsn[i] = t.store->wal->head.prev_lsn;
    }
    t_checkpoint(&t);
    uint64_t newest = t.store->wal->head.lsn;
    t_crash(&t, SIM_KILL);
    for (uint64_t at = lsn[0]; at < newest; at += BLOCK_SIZE)
        flip_wal(&t, at);
    t_start_ok(&t);
    assert_int_equal(t.group[0].promised, 3);
    large_set_durable_ns(&t, 100 * NS_PER_S);
    t_append(&t, 0, ENTRY_WRITE, 16, 32);
    t_run(&t, 100 * NS_PER_MS); /* the batch is there, the slabs are not */
    struct sim_disk *extent = sim_dir_find(t.dir, "extents/00000");
    sim_disk_set_landing(extent, lands_not, NULL);
    t_crash(&t, SIM_POWER);
    sim_disk_set_landing(extent, NULL, NULL);
    large_set_durable_ns(&t, NS_PER_MS);
    t_start_ok(&t);
    large_end(&t);
}

/* ---- what can't be read ---- */

static void test_transient_error_while_a_value_is_read_back(void **state)
{
    struct store_test t;
    large_begin(&t, 53);
    t_append(&t, 0, ENTRY_WRITE, 0, 64);
    t_settle(&t);
    t_append(&t, 0, ENTRY_WRITE, 100, 3);
    t_settle(&t);
    for (unsigned failures = 1; failures < 3; failures++) {
        t_crash(&t, SIM_POWER);
        sim_disk_fail(sim_dir_find(t.dir, "extents/00000"), SIM_READ, 0, failures, EIO);
        t_start_ok(&t);
        assert_int_equal(t.group[0].n_lost, 0);
    }
    large_end(&t);
}

/* Nobody vouches for it, and a page that was being written when power failed may be unreadable: it
 * was torn. */
static void test_newest_slab_cannot_be_read(void **state)
{
    struct store_test t;
    uint64_t off;
    large_begin(&t, 54);
    t_append(&t, 0, ENTRY_WRITE, 0, 16);
    t_settle(&t);
    t_append(&t, 0, ENTRY_WRITE, 16, 48);
    t_settle(&t);
    struct sim_disk *d = large_slab_at(&t, 2, 1, &off);
    t_crash(&t, SIM_POWER);
    sim_disk_spoil(d, off + 2 * BLOCK_SIZE, BLOCK_SIZE);
    assert_int_equal(t_start(&t), 0);
    assert_int_equal(t.group[0].n_lost, 0);
    assert_int_equal(t.group[0].found_log.run[t.group[0].found_log.n - 1].last, 1);
    t_crash(&t, SIM_KILL);
    t_free(&t);
}

/* A value that was not overwritten is a peer's, now or when it asks again; one that the medium does
 * not give is gone. */
static void test_value_for_a_peer_after_an_error(void **state)
{
    struct store_test t;
    uint64_t off;
    large_begin(&t, 55);
    t_append(&t, 0, ENTRY_WRITE, 0, 64);
    t_commit_all(&t);
    sim_disk_fail(sim_dir_find(t.dir, "extents/00000"), SIM_READ, 0, 1, EIO);
    assert_int_equal(large_value_of(&t, 1), 0);
    sim_disk_fail(sim_dir_find(t.dir, "extents/00000"), SIM_READ, 0, 2, ENOMEM);
    assert_int_equal(large_value_of(&t, 1), -ENOMEM);
    assert_int_equal(large_value_of(&t, 1), 0);
    for (unsigned i = 0; i < 3; i++) { /* in each of the ways in which a disk says so */
        struct sim_disk *d = large_slab_at(&t, 1 + i, 1, &off);
        sim_disk_spoil(d, off + i * BLOCK_SIZE, BLOCK_SIZE);
        assert_int_equal(large_value_of(&t, 1 + i), -ESTALE);
        t_append(&t, 0, ENTRY_WRITE, 0, 64);
        t_commit_all(&t);
    }
    large_end(&t);
}

/* ---- committed, and not applied, as something before it is lost ---- */

/* Newer blocks stand in its slabs, and it is good all the same. */
static void test_committed_above_what_is_lost(void **state)
{
    struct store_test t;
    large_begin(&t, 56);
    t_append(&t, 0, ENTRY_WRITE, 500, 2);
    t_append(&t, 0, ENTRY_WRITE, 0, 64);
    t_commit_all(&t);
    t_append(&t, 0, ENTRY_WRITE, 7, 3);
    t_commit_all(&t);
    uint64_t value = large_slot(&t, 1)->place.payload_lsn;
    sim_disk_timing(t.meta)->write_ns = (struct sim_range){100 * NS_PER_S, 100 * NS_PER_S};
    store_checkpoint(t.store);
    t_run(&t, 2 * NS_PER_S);
    assert_true(t.store->write_back_bytes >= 5 * BLOCK_SIZE && t.store->checkpoints_done == 0);
    t_crash(&t, SIM_KILL);
    flip_wal(&t, value);
    sim_disk_timing(t.meta)->write_ns = (struct sim_range){NS_PER_MS, NS_PER_MS};
    t.may_lose = true;
    t_start_ok(&t);
    assert_int_equal(store_applied(t.store, 1), 0);
    assert_int_equal(t.group[0].n_lost, 1);
    assert_int_equal(t.group[0].lost[0], 1);
    uint64_t place = large_slot(&t, 2)->place.desc_lsn;
    t_create(&t, 1000);
    for (unsigned i = 0; i < 200; i++) { /* it waits on while the log goes on: its record is copied,
                                            not what stands in its slabs */
        t_append(&t, 1, ENTRY_WRITE, 4 * i, 4);
        t_settle(&t);
        t_commit(&t, 1, t.group[1].last);
    }
    t_checkpoint(&t);
    assert_true(large_slot(&t, 2)->place.desc_lsn > place);
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    assert_int_equal(t.group[0].n_lost, 1);
    t_refill(&t, 0, 1);
    t_settle(&t);
    t.may_lose = false;
    store_commit(t.store, 1, 3);
    t_check_image(&t, 0);
    large_end(&t);
}

/* ---- a slab that can't be written ---- */

/* Its value went to the WAL, and rots there: what the first record says of slabs counts no more.
 * They are nobody's, or somebody else's by now. */
static void test_refill_of_a_failed_slab_rots(void **state)
{
    for (unsigned committed = 0; committed < 2; committed++) {
        struct store_test t;
        large_begin(&t, 57);
        sim_disk_fail(sim_dir_find(t.dir, "extents/00000"), SIM_WRITE, 0, 1, EIO);
        t_append(&t, 0, ENTRY_WRITE, 0, 48);
        t_settle(&t);
        assert_null(large_slot(&t, 1)->ref);
        t_checkpoint(&t);
        uint64_t value = large_slot(&t, 1)->place.payload_lsn;
        if (committed)
            t_commit_all(&t);
        sim_disk_timing(t.meta)->write_ns = (struct sim_range){100 * NS_PER_S, 100 * NS_PER_S};
        store_checkpoint(t.store); /* says what is committed, and comes to no root */
        t_run(&t, NS_PER_S);
        t_crash(&t, SIM_KILL);
        flip_wal(&t, value);
        sim_disk_timing(t.meta)->write_ns = (struct sim_range){NS_PER_MS, NS_PER_MS};
        t.may_lose = true;
        t_start_ok(&t);
        assert_int_equal(t.group[0].n_lost, 1);
        t_refill(&t, 0, 1);
        t_settle(&t);
        t.may_lose = false;
        t_commit_all(&t);
        t_check_image(&t, 0);
        t_stop(&t);
        assert_int_equal(t.fatal, 0);
        t_free(&t);
    }
}

static bool lands(void *user, struct sim_disk *d, uint64_t nth, uint64_t off)
{
    return true;
}

/* Only the first page of the batch that brings the value again, whose header vouches for the first
 * record. */
static bool lands_in_part(void *user, struct sim_disk *d, uint64_t nth, uint64_t off)
{
    return off / BLOCK_SIZE == *(const uint64_t *)user;
}

/* The disk called it a failure, and has all of it, in its cache. A restart finds the value, and
 * must make it durable before it stands by it. */
static void test_failed_slab_is_whole(void **state)
{
    struct store_test t;
    large_begin(&t, 59);
    struct sim_disk *extent = sim_dir_find(t.dir, "extents/00000");
    sim_disk_timing(t.wal)->durable_ns = (struct sim_range){50 * NS_PER_MS, 50 * NS_PER_MS};
    sim_disk_set_landing(extent, lands, NULL);
    sim_disk_fail(extent, SIM_WRITE, 0, 1, EIO);
    t_append(&t, 0, ENTRY_WRITE, 0, 48);
    t_run(&t, 80 * NS_PER_MS); /* the first record is durable, the second is on its way */
    assert_true(t.store->n_failed == 0 && t.store->barrier_from > 0 && !large_slot(&t, 1)->ref);
    uint64_t page = t.store->wal->head.prev_lsn % t.wal_bytes / BLOCK_SIZE;
    sim_disk_set_landing(t.wal, lands_in_part, &page);
    t_crash(&t, SIM_KILL);
    sim_disk_set_landing(t.wal, NULL, NULL);
    sim_disk_timing(t.wal)->durable_ns = (struct sim_range){NS_PER_MS, NS_PER_MS};
    t_start_ok(&t);
    assert_true(t.group[0].last == 1 && large_slot(&t, 1)->ref);
    sim_disk_set_landing(extent, lands_not, NULL);
    t_crash(&t, SIM_POWER);
    sim_disk_set_landing(extent, NULL, NULL);
    t_start_ok(&t);
    assert_int_equal(t.group[0].last, 1);
    large_end(&t);
}

/* What was told to be durable stays so when the first page that vouches for its batch rots. */
static void test_page_that_confirms_for_a_failed_slab_rots(void **state)
{
    struct store_test t;
    large_begin(&t, 63);
    sim_disk_fail(sim_dir_find(t.dir, "extents/00000"), SIM_WRITE, 0, 1, EIO);
    t_append(&t, 0, ENTRY_WRITE, 500, 1);
    t_append(&t, 0, ENTRY_WRITE, 0, 48);
    t_settle(&t);
    assert_true(t.store->barrier_from == 0 && !large_slot(&t, 2)->ref);
    uint64_t again = large_slot(&t, 2)->place.desc_lsn;
    t_crash(&t, SIM_POWER);
    flip_wal(&t, again);
    t.may_lose = true; /* what stood in that page */
    t_start_ok(&t);
    assert_int_equal(t.group[0].last, 2);
    t_stop(&t);
    t_free(&t);
}

/* The same beside a checkpoint that began before: its root must not call the slab another's, as
 * long as the value that came again is not durable. */
static void test_failed_slab_is_whole_and_a_root_comes_first(void **state)
{
    struct store_test t;
    large_begin(&t, 60);
    t_append(&t, 0, ENTRY_WRITE, 500, 1);
    t_commit_all(&t);
    struct sim_disk *extent = sim_dir_find(t.dir, "extents/00000");
    sim_disk_timing(extent)->flush_ns = (struct sim_range){200 * NS_PER_MS, 200 * NS_PER_MS};
    uint64_t done = t.store->checkpoints_done;
    store_checkpoint(t.store);
    t_run(&t, 100 * NS_PER_MS);
    assert_int_equal(t.store->checkpoint.state, CHECKPOINT_FLUSH);
    sim_disk_set_landing(extent, lands, NULL);
    sim_disk_fail(extent, SIM_WRITE, 0, 1, EIO);
    t_append(&t, 0, ENTRY_WRITE, 0, 48);
    t_run(&t, 0);
    sim_disk_timing(t.wal)->durable_ns =
        (struct sim_range){100 * NS_PER_S, 100 * NS_PER_S}; /* of what is written from now on */
    t_run(&t, 20 * NS_PER_MS);
    assert_true(t.store->n_failed == 0 && t.store->barrier_from > 0 && !large_slot(&t, 2)->ref);
    uint64_t page = t.store->wal->head.prev_lsn % t.wal_bytes / BLOCK_SIZE;
    t_run(&t, 400 * NS_PER_MS);
    assert_int_equal(t.store->checkpoints_done, done + 1);
    assert_true(t.store->barrier_from > 0);
    sim_disk_set_landing(t.wal, lands_in_part, &page);
    t_crash(&t, SIM_KILL);
    sim_disk_set_landing(t.wal, NULL, NULL);
    sim_disk_set_landing(extent, NULL, NULL);
    sim_disk_timing(t.wal)->durable_ns = (struct sim_range){NS_PER_MS, NS_PER_MS};
    t_start_ok(&t);
    assert_int_equal(t.group[0].last, 2);
    large_end(&t);
}

/* The slabs of an entry fail, and the entry is cut, before that or after. Beside it in the batch
 * stands what others were told is durable, and behind it the cut: a restart must not take that
 * batch for torn. */
static void test_failed_slab_of_an_entry_that_is_cut(void **state)
{
    for (unsigned cut_first = 0; cut_first < 2; cut_first++) {
        struct store_test t;
        large_begin(&t, 61 + cut_first);
        struct sim_disk *extent = sim_dir_find(t.dir, "extents/00000");
        sim_disk_timing(t.wal)->durable_ns = (struct sim_range){50 * NS_PER_MS, 50 * NS_PER_MS};
        large_set_durable_ns(&t, (cut_first ? 30 : 10) * NS_PER_MS);
        sim_disk_fail(extent, SIM_WRITE, 0, 1, EIO);
        t_append(&t, 0, ENTRY_WRITE, 500, 1);
        t_append(&t, 0, ENTRY_WRITE, 0, 48);
        t_run(&t, 20 * NS_PER_MS);
        assert_int_equal(t.store->n_failed, !cut_first);
        t_cut(&t, 0, 2); /* closed while the batch before it is on its way */
        t_settle(&t);
        assert_true(list_empty(&t.store->large_writes));
        sim_disk_set_landing(t.wal, lands_not, NULL);
        sim_disk_set_landing(extent, lands_not, NULL);
        t_crash(&t, SIM_POWER);
        sim_disk_set_landing(t.wal, NULL, NULL);
        sim_disk_set_landing(extent, NULL, NULL);
        sim_disk_timing(t.wal)->durable_ns = (struct sim_range){NS_PER_MS, NS_PER_MS};
        t_start_ok(&t);
        assert_int_equal(t.group[0].last, 1);
        large_end(&t);
    }
}

static void on_closed(void *user)
{
    struct store_test *t = user;
    t->closed = true;
}

static bool is_closed(void *user)
{
    struct store_test *t = user;
    return t->closed;
}

/* The store closes when the value is in the WAL, and not when it would have made a checkpoint
 * anyway. */
static void test_closed_after_a_failed_slab(void **state)
{
    struct store_test t;
    large_begin(&t, 58);
    t_append(&t, 0, ENTRY_WRITE, 0, 48);
    t_commit_all(&t);
    t_checkpoint(&t);
    sim_disk_timing(t.wal)->durable_ns = (struct sim_range){50 * NS_PER_MS, 50 * NS_PER_MS};
    sim_disk_fail(sim_dir_find(t.dir, "extents/00000"), SIM_WRITE, 0, 1, EIO);
    t_append(&t, 0, ENTRY_WRITE, 0, 48);
    t_run(&t, 20 * NS_PER_MS);
    assert_int_equal(t.store->n_failed, 1);
    store_close(t.store, on_closed, &t);
    assert_true(sim_run_until(t.world, is_closed, &t, 2 * NS_PER_S));
    store_free(t.store);
    t.store = NULL;
    t.group[0].durable_seq = t.group[0].seq;
    sim_on_crash(t.sim, NULL, NULL);
    sim_reactor_free(t.sim);
    t.sim = NULL;
    t_start_ok(&t);
    t_stop(&t);
    t_free(&t);
}

int main(int argc, char **argv)
{
    if (argc > 1) /* one test, by name or pattern */
        cmocka_set_test_filter(argv[1]);
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_rot_of_an_uncommitted_value),
        cmocka_unit_test(test_newest_slab_is_torn),
        cmocka_unit_test(test_slabs_used_again),
        cmocka_unit_test(test_written_over_in_place_and_the_newest_batch_rots),
        cmocka_unit_test(test_slabs_used_again_and_the_root_rots),
        cmocka_unit_test(test_numbers_that_the_root_confirms_are_reused),
        cmocka_unit_test(test_transient_error_while_a_value_is_read_back),
        cmocka_unit_test(test_newest_slab_cannot_be_read),
        cmocka_unit_test(test_value_for_a_peer_after_an_error),
        cmocka_unit_test(test_committed_above_what_is_lost),
        cmocka_unit_test(test_refill_of_a_failed_slab_rots),
        cmocka_unit_test(test_failed_slab_is_whole),
        cmocka_unit_test(test_page_that_confirms_for_a_failed_slab_rots),
        cmocka_unit_test(test_failed_slab_is_whole_and_a_root_comes_first),
        cmocka_unit_test(test_failed_slab_of_an_entry_that_is_cut),
        cmocka_unit_test(test_closed_after_a_failed_slab),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
