/* SPDX-License-Identifier: Apache-2.0 */
/* Recovery from a checkpoint with lost values, and with rot in the checkpoint headers and the
 * newest batches. */
#include "tests/lib/store/checkpoint_steps.h"

static struct store_test test, *const t = &test;

/* ---- lost values ---- */

static void flip_payload(const struct wal_place *p)
{
    sim_disk_flip(t->wal, p->payload_lsn % t->wal_bytes + 123, 4);
}

TEST(a_lost_slot_stays_in_the_log_until_it_is_refilled)
{
    begin(t, 9000);
    for (unsigned i = 0; i < 5; i++)
        t_persist(t, 0, ENTRY_WRITE, 10 * i, 10);
    t_commit(t, 0, 1);
    struct wal_place place = t_slot(t, 0, 3)->place;
    t_crash(t, SIM_KILL);
    flip_payload(&place);
    t->may_lose = true;
    t_start_ok(t);
    assert_int_equal(t->group[0].n_lost, 1);
    assert_int_equal(t->group[0].lost[0], 3);
    t_commit(t, 0, 1);
    t_commit(t, 0, 2);
    /* The log still has the slot after the WAL has been overwritten. */
    advance_wal(t, 40);
    assert_true(place.desc_lsn < t->store->meta.header->tail_lsn);
    t_restart(t, SIM_POWER);
    assert_int_equal(t->group[0].n_lost, 1);
    assert_int_equal(t->group[0].lost[0], 3);
    assert_int_equal(t->group[0].last, 5);
    t_refill(t, 0, 3);
    t_settle(t);
    t->may_lose = false;
    t_restart(t, SIM_POWER);
    t_commit_all(t);
    continue_and_end(t);
}

/* An entry is committed and partly written back, but in no checkpoint, when its value rots. Apply
 * stops before it. The checksums reveal the blocks that already have later data. */
TEST(apply_stops_before_a_lost_slot)
{
    begin(t, 9100);
    t->write_twice = true;
    for (unsigned i = 0; i < 3; i++)
        t_persist(t, 0, ENTRY_WRITE, 16 * i, 16);
    t_save(t);
    for (unsigned i = 0; i < 3; i++)
        t_persist(t, 0, ENTRY_WRITE, 16 * i, 16);
    t_commit_all(t);
    struct wal_place place = t_slot(t, 0, 5)->place;
    to_stage(t, STAGE_META);
    t_crash(t, SIM_KILL);
    flip_payload(&place);
    t->may_lose = true;
    assert_int_equal(t_start(t), 0);
    assert_int_equal(store_applied(t->store, 1), 4);
    assert_int_equal(t->group[0].n_lost, 1);
    assert_int_equal(t_read_error(t, 0, 0, 16), 0);
    assert_int_equal(t_read_error(t, 0, 16, 16), -EBADMSG); /* The data is newer than slot 4. */
    t_refill(t, 0, 5);
    t_settle(t);
    store_commit(t->store, 1, 6);
    t->may_lose = false;
    t_check_image(t, 0);
    continue_and_end(t);
}

/* The copy rots after the redo position has passed the original. Recovery uses the original, which
 * holds back the WAL's tail until there is a new copy. */
TEST(the_original_replaces_a_lost_copy)
{
    begin_with_wal(t, 9170, 64u << 20); /* A large WAL keeps more for peers. */
    t->write_twice = true;
    t_persist(t, 0, ENTRY_WRITE, 4, 256); /* It stays uncommitted. */
    struct wal_place original = t_slot(t, 0, 1)->place;
    while (t->store->meta.header->redo_lsn <= original.desc_lsn)
        advance_wal(t, 1);
    struct wal_place copy = t_slot(t, 0, 1)->place;
    assert_true(copy.desc_lsn > original.desc_lsn &&
                t->store->meta.header->tail_lsn <= original.desc_lsn);
    /* Leave too little room for a checkpoint to copy the entry. */
    t_set_meta_write_ns(t, 1000 * NS_PER_S);
    store_checkpoint(t->store);
    while (log_space_has_room(&t->store->log_space)) {
        t_append_anyway(t, 0, ENTRY_WRITE, t->group[0].last * 16 % 2900, 64);
        t_settle(t);
    }
    for (uint64_t counter = 1; wal_left(t->store->wal) > 3u << 19; counter++) {
        t_promise(t, 1, counter);
        t_settle(t);
    }
    t_crash(t, SIM_KILL);
    t_set_meta_write_ns(t, NS_PER_MS);
    flip_payload(&copy);
    t_start_ok(t);
    uint64_t redo = t->store->meta.header->redo_lsn, done = t_stats(t).checkpoints_done;
    assert_true(original.desc_lsn < redo);
    for (unsigned i = 0; i < 10; i++) {
        t_checkpoint(t);
        assert_int_equal(t->fatal, 0);
        assert_int_equal(t_slot(t, 0, 1)->place.desc_lsn, original.desc_lsn);
        assert_true(t->store->meta.header->tail_lsn <= original.desc_lsn &&
                    t->store->meta.header->redo_lsn >= redo);
    }
    assert_true(t_stats(t).checkpoints_done >= done + 10);
    t_restart(t, SIM_POWER);
    t_commit_all(t);
    advance_wal(t, 20);
    t_check_image(t, 0);
    continue_and_end(t);
}

/* Only peers need a value that the checkpoint has applied, so its loss raises the floor. */
TEST(a_lost_applied_value_raises_the_floor)
{
    begin(t, 9200);
    for (unsigned i = 0; i < 5; i++)
        t_persist(t, 0, ENTRY_WRITE, 10 * i, 10);
    t_commit_all(t);
    struct wal_place place = t_slot(t, 0, 3)->place;
    t_stop(t);
    flip_payload(&place);
    t_start_ok(t);
    assert_int_equal(t->group[0].floor, 3);
    continue_and_end(t);
}

/* ---- rot ---- */

/* Random operations, a checkpoint, and rot in some of the newest batches, several times over. No
 * durable operation is forgotten, and no entry that was cut comes back. */
TEST(a_checkpoint_makes_rot_of_the_newest_batches_harmless)
{
    for (uint64_t seed = 9500; seed < 9540; seed++) {
        begin(t, seed);
        if (seed & 1)
            t->write_twice = true;
        for (unsigned run = 0; run < 6; run++) {
            for (uint64_t i = sim_rand(t->world) % 60; i > 0; i--)
                t_random(t, 64);
            t_read_settle(t);
            t_settle(t);
            if (sim_rand(t->world) % 4) {
                t_checkpoint(t);
                t_crash_and_rot_newest(t, (unsigned)(sim_rand(t->world) % 12));
            } else {
                t_crash(t, SIM_POWER);
            }
            t->may_lose = true;
            t_start_ok(t);
            for (unsigned g = 0; g < t->n_groups; g++)
                for (uint64_t i = 0; i < t->group[g].n_lost; i++)
                    t_refill(t, g, t->group[g].lost[i]);
            t_settle(t);
            for (unsigned g = 0; g < t->n_groups; g++)
                store_commit(t->store, t->group[g].id, t->group[g].committed);
            t->may_lose = false;
            for (unsigned g = 0; g < t->n_groups; g++)
                t_check_image(t, g);
        }
        continue_and_end(t);
    }
}

/* After rot, the WAL ends before the checkpoint's redo position. A new batch then spans that
 * position, so replay can no longer begin there. */
TEST(a_batch_may_span_the_old_redo_position)
{
    unsigned across = 0;
    for (unsigned rotten = 2; rotten < 5; rotten++) {
        for (unsigned more = 0; more < rotten; more++) {
            begin(t, 9600);
            t_apply(t, 0, ENTRY_WRITE, 0, 10);
            for (unsigned i = 1; i < 6; i++) {
                t_promise(t, 0, i);
                t_settle(t);
            }
            t_checkpoint(t);
            uint64_t redo = t->store->meta.header->redo_lsn;
            t_crash_and_rot_newest(t, rotten);
            t->may_lose = true;
            t_start_ok(t);
            for (unsigned i = 0; i < more; i++) {
                t_promise(t, 0, 6 + i);
                t_settle(t);
            }
            uint64_t from = wal_head_lsn(t->store->wal);
            for (unsigned i = 0; i < 120; i++)
                t_append(t, 0, ENTRY_WRITE, 20 + i, 1);
            t_settle(t);
            across += from < redo && t_slot(t, 0, 121)->place.desc_lsn >= redo;
            t_restart(t, SIM_POWER);
            t_promise(t, 0, 20);
            t_checkpoint(t);
            t_restart(t, SIM_POWER);
            t->may_lose = false;
            t_commit_all(t);
            continue_and_end(t);
        }
    }
    assert_true(across > 0);
}

/* The operator discards a lost value and all later entries. The old commit must not apply to the
 * entries that take their slots. */
TEST(a_discarded_commit_does_not_apply_to_new_entries)
{
    begin(t, 9700);
    for (unsigned i = 0; i < 70; i++) /* The store logs a commit after 64 slots. */
        t_append(t, 0, ENTRY_WRITE, i, 1);
    t_commit_all(t);
    t_persist(t, 0, ENTRY_WRITE, 0, 1);
    uint64_t value = t_slot(t, 0, 40)->place.payload_lsn;
    t_crash(t, SIM_KILL);
    sim_disk_flip(t->wal, value % t->wal_bytes + 123, 4);
    t->may_lose = true;
    assert_int_equal(t_start(t), 0);
    assert_int_equal(store_applied(t->store, 1), 39);
    assert_int_equal(t->group[0].n_lost, 1);
    t->group[0].committed = 39;
    t_cut(t, 0, 40);
    for (unsigned i = 0; i < 40; i++)
        t_append(t, 0, ENTRY_WRITE, 100 + i, 1);
    t_settle(t);
    for (unsigned i = 9; i < 11; i++) {
        t_promise(t, 0, i);
        t_settle(t);
    }
    struct wal_position newest = wal_cut_position(t->store->wal);
    struct wal_batch b;
    t_crash(t, SIM_KILL);
    sim_disk_peek(t->wal, newest.prev_lsn % t->wal_bytes, &b, sizeof b);
    sim_disk_flip(t->wal, b.prev_lsn % t->wal_bytes + 30, 1); /* The next batch has its summary. */
    assert_int_equal(t_start(t), 0);
    assert_int_equal(t->group[0].found_promised, 10);
    assert_int_equal(t->group[0].last, 79);
    assert_int_equal(store_applied(t->store, 1), 39);
    t_free(t);
}

/* After the newest checkpoint header has rotted, the store either refuses to open or recovers
 * everything from the older checkpoint header. */
TEST(rot_of_the_newest_header_loses_nothing_silently)
{
    unsigned started = 0, refused = 0;
    for (uint64_t seed = 9400; seed < 9464; seed++) {
        begin(t, seed);
        t->write_twice = true;
        history(t);
        advance_wal(t, (unsigned)(sim_rand(t->world) % 30));
        for (unsigned i = (unsigned)(sim_rand(t->world) % 3); i > 0; i--)
            t_checkpoint(t);
        t_persist(t, 0, ENTRY_WRITE, 0, (uint32_t)(1 + sim_rand(t->world) % 64));
        uint64_t place = t->store->meta.header->checkpoint & 1;
        t_crash(t, SIM_POWER);
        sim_disk_flip(t->meta, place * BLOCK_SIZE + 300, 2);
        int err = t_start(t);
        if (err == 0) {
            t_crash(t, SIM_KILL);
            t->may_be_bad = true; /* Pages of the older map may have been reused. */
            t_start_ok(t);
            started++;
        } else {
            refused++;
        }
        t_free(t);
    }
    assert_true(started > 0 && refused > 0);
}
