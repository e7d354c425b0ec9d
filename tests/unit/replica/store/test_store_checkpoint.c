/* SPDX-License-Identifier: Apache-2.0 */
/* Checkpoints and recovery: a crash at every I/O operation, pages that are torn at every sector,
 * and entries that stay uncommitted while the WAL wraps around. */
#include "tests/lib/store/checkpoint_steps.h"

static struct store_test test, *const t = &test;

/* ---- a crash at every event ---- */

TEST(checkpoints_survive_a_crash_at_every_event)
{
    t_crash_everywhere(begin, history, continue_and_end);
}

/* The process crashes again while it recovers from a crash in the second checkpoint. */
TEST(recovery_survives_a_crash_at_every_event)
{
    for (uint64_t at = 1;; at++) {
        begin(t, 5000 + at);
        t->events = 0;
        t->crash_at = 50;
        history(t);
        assert_true(t->crashed);
        t_crash(t, SIM_POWER);
        t->events = 0;
        t->count_reads = true;
        t->crash_at = at;
        int err = t_start(t);
        t->crash_at = 0;
        t->count_reads = false;
        assert_true(err == 0 || err == -ECANCELED);
        t_restart(t, SIM_POWER);
        continue_and_end(t);
        if (err == 0)
            break;
    }
}

/* ---- torn at every sector ---- */

struct tear {
    unsigned sector; /* Within each page. */
    bool only;       /* If true, only that sector is written. Otherwise all others are. */
};

static bool landed(void *user, struct sim_disk *d, uint64_t nth, uint64_t off)
{
    const struct tear *tear = user;
    return (off / 512 % 8 == tear->sector) == tear->only;
}

/* Sets sim_disk_set_landing() for meta and the extents. */
static void set_landing(bool (*fn)(void *user, struct sim_disk *d, uint64_t nth, uint64_t off),
                        void *user)
{
    sim_disk_set_landing(t->meta, fn, user);
    for (uint32_t i = 0; i < t->n_extents; i++)
        sim_disk_set_landing(t_extent(t, i), fn, user);
}

TEST(a_write_may_be_torn_at_every_sector)
{
    for (unsigned stage = STAGE_FLUSH; stage <= STAGE_HEADER; stage++) {
        for (unsigned i = 0; i < 16; i++) {
            struct tear tear = {.sector = i / 2, .only = i & 1};
            begin(t, 7000 + stage * 16 + i);
            history(t);
            t_append(t, 0, ENTRY_WRITE, 2, 63);
            t_apply(t, 0, ENTRY_TRIM, 1490, 60);
            to_stage(t, stage);
            set_landing(landed, &tear);
            t_crash(t, SIM_POWER);
            set_landing(NULL, NULL);
            t_audit_clean(t);
            t_start_ok(t);
            assert_int_equal(t->bad_reported, 0);
            continue_and_end(t);
        }
    }
}

/* ---- long tails ---- */

TEST(uncommitted_entries_survive_while_the_wal_wraps)
{
    for (unsigned variant = 0; variant < 4; variant++) {
        begin(t, 8000 + variant);
        t->write_twice = true;
        t_apply(t, 0, ENTRY_WRITE, 0, 8);
        t_append(t, 0, ENTRY_WRITE, 4, 8); /* It stays uncommitted. */
        t_append(t, 0, ENTRY_MEMBER, 0, 0);
        t_append(t, 0, ENTRY_TRIM, 2, 4);
        advance_wal(t, 40);
        uint64_t head = wal_head_lsn(t->store->wal);
        assert_true(t_stats(t).checkpoints_done > 3 && head > 2 * t->wal_bytes);
        if (variant & 1) { /* The copies must not replace the entries after the cut. */
            t_cut(t, 0, 2);
            t_append(t, 0, ENTRY_WRITE, 5, 2);
            t_persist(t, 0, ENTRY_ZERO, 0, 1);
        }
        if (variant & 2)
            advance_wal(t, 40);
        t_restart(t, SIM_POWER);
        if (variant & 1)
            assert_int_equal(t->group[0].last, 3);
        t_commit_all(t);
        t_check_image(t, 0);
        advance_wal(t, 10);
        continue_and_end(t);
    }
}

/* Small uncommitted entries leave room for other groups until they take half of the WAL. */
TEST(a_long_tail_leaves_room)
{
    static const unsigned entries[] = {2000, 2000, 7000}; /* They take 8, 8 and 29 MiB of 64. */
    for (unsigned variant = 0; variant < ARRAY_LEN(entries); variant++) {
        begin_with_wal(t, 8100 + variant, 64u << 20);
        t->write_twice = true;
        t->room_comes_by_itself = true;
        for (unsigned i = 0; i < entries[variant]; i++) {
            t_append(t, 0, ENTRY_WRITE, i % 3000, 1);
            if (variant != 1 || i % 50 == 0)
                t_settle(t); /* An entry in its own batch takes twice the room. */
        }
        advance_wal(t, 1000);
        assert_true(wal_head_lsn(t->store->wal) > 4 * t->wal_bytes);
        for (unsigned i = 0; i < 10; i++) { /* Only some of the entries have been copied forward. */
            t_restart(t, SIM_POWER);
            assert_int_equal(t->group[0].last, entries[variant]);
            advance_wal(t, 50 + (unsigned)(sim_rand(t->world) % 50));
        }
        t_commit_all(t);
        t_check_image(t, 0);
        continue_and_end(t);
    }
}

/* If too many entries are uncommitted, no checkpoint helps, and the store does not keep trying. The
 * WAL still has room for any number of attempts to start the session that commits them. */
TEST(too_many_uncommitted_entries_leave_room_for_a_session)
{
    begin_with_wal(t, 8200, 64u << 20);
    t->write_twice = true;
    while (store_has_room(t->store)) {
        t_append_anyway(t, 0, ENTRY_WRITE, t->group[0].last * 16 % 2900, 16);
        t_settle(t);
        if (!store_has_room(t->store))
            t_run(t, 100 * NS_PER_S);
    }
    uint64_t done = t_stats(t).checkpoints_done;
    t_run(t, 1000 * NS_PER_S);
    assert_true(!store_has_room(t->store) && t_stats(t).checkpoints_done == done);
    for (uint64_t counter = 1; counter < 20000; counter++) {
        t_promise(t, 1, counter);
        t_settle(t);
        assert_true(wal_room(t->store->wal) >
                    t->wal_bytes / 64); /* The margin for the start of a session. */
    }
    for (unsigned i = 0; i < 5; i++) {
        t_restart(t, SIM_POWER);
        t_run(t, 20 * NS_PER_S);
    }
    t->room_comes_by_itself = true;
    t_commit_all(t);
    advance_wal(t, 300);
    continue_and_end(t);
}

/* ---- order ---- */

/* The WAL wraps around, and the crash loses every write that is not durable. If the store relied on
 * a checkpoint header too early, the older checkpoint header would find its WAL overwritten. */
TEST(only_what_is_durable_counts)
{
    for (uint64_t seed = 9800; seed < 9816; seed++) {
        begin(t, seed);
        set_landing(t_lose_writes, NULL);
        sim_disk_set_landing(t->wal, t_lose_writes, NULL);
        advance_wal(t, 40 + (unsigned)(sim_rand(t->world) % 20));
        t_restart(t, SIM_POWER);
        continue_and_end(t);
    }
}

static bool full(void)
{
    t_persist(t, 0, ENTRY_WRITE, 0, 60);
    return !store_has_room(t->store);
}

/* One checkpoint header moves the tail far. The ring then fills up while no further checkpoint
 * header is written, which overwrites the WAL that the older checkpoint header needs. */
TEST(header_is_durable_before_the_wal_is_overwritten)
{
    begin(t, 9820);
    while (!full())
        ;
    t_save(t);
    uint64_t tail = t->store->meta.header->tail_lsn;
    t_set_meta_write_ns(t, 1000 * NS_PER_S);
    while (!full())
        ;
    assert_true(t->store->meta.header->tail_lsn == tail && tail > t->wal_bytes / 4);
    assert_true(wal_head_lsn(t->store->wal) > t->wal_bytes);
    sim_disk_set_landing(t->meta, t_lose_writes, NULL);
    t_crash(t, SIM_POWER);
    t_set_meta_write_ns(t, NS_PER_MS);
    t_start_ok(t);
    continue_and_end(t);
}

/* A slow read began before the freeze, and the checkpoint overwrites its blocks in place. The read
 * must end first, which the simulated disk asserts. */
TEST(slow_reads_delay_write_back)
{
    begin(t, 9900);
    t_append(t, 0, ENTRY_WRITE, 0, 64);
    t_save(t);
    uint64_t off;
    struct sim_disk *d = t_find_data(t, 0, 3, &off);
    sim_disk_timing(d)->read_ns = t_exactly(NS_PER_S);
    t_read(t, 0, 3, 20);
    t_run(t, 20 * NS_PER_MS);
    t_apply(t, 0, ENTRY_WRITE, 0, 30);
    store_checkpoint(t->store);
    t_run(t, 500 * NS_PER_MS);
    assert_int_equal(t->reads, 1);
    assert_int_equal(t->store->checkpoint.state, CHECKPOINT_COMMIT);
    /* A later read finds the changed blocks in the frozen overlay. */
    t_read(t, 0, 0, 64);
    t_read_settle(t);
    t_checkpoint(t);
    t_check_image(t, 0);
    continue_and_end(t);
}

/* Trimmed blocks become free only when the checkpoint header is durable. */
TEST(trimmed_blocks_are_free_only_after_the_checkpoint)
{
    begin(t, 9950);
    t_append(t, 0, ENTRY_WRITE, 0, 64);
    t_save(t);
    struct store_stats before = t_stats(t);
    t_apply(t, 0, ENTRY_TRIM, 0, CHUNK_BLOCKS);
    to_stage(t, STAGE_HEADER);
    struct store_stats during = t_stats(t);
    assert_int_equal(during.pending_bytes, (64 + 2) * BLOCK_SIZE);
    /* The trim needs a new page of heads, and no leaf. */
    assert_int_equal(during.free_bytes, before.free_bytes - BLOCK_SIZE);
    t_checkpoint(t);
    struct store_stats after = t_stats(t);
    assert_int_equal(after.pending_bytes, 0);
    assert_int_equal(after.free_bytes, before.free_bytes + (64 + 1) * BLOCK_SIZE);
    continue_and_end(t);
}

/* ---- groups and memberships ---- */

TEST(a_group_can_be_created_during_a_checkpoint)
{
    for (unsigned stage = STAGE_FLUSH; stage <= STAGE_HEADER; stage++) {
        begin(t, 9500 + stage);
        t_apply(t, 0, ENTRY_WRITE, 0, 10);
        store_checkpoint(t->store);
        T_UNTIL(t, t->store->checkpoint.state != CHECKPOINT_IDLE);
        t_create(t, 100);
        /* It takes a row while the region table is about to be written. */
        t_persist(t, 2, ENTRY_WRITE, 7, 7);
        t_commit(t, 2, 1);
        if (t->store->checkpoint.state != CHECKPOINT_IDLE && stage != STAGE_HEADER)
            to_stage(t, stage);
        else
            t_run(t, NS_PER_S);
        t_restart(t, SIM_POWER);
        continue_and_end(t);
    }
}

TEST(a_checkpoint_saves_both_memberships)
{
    begin(t, 9600);
    t_apply(t, 0, ENTRY_MEMBER, 0, 0);
    t_persist(t, 0, ENTRY_MEMBER, 0, 0);
    for (unsigned i = 0; i < 2; i++) {
        struct group *g = t_store_group(t, 0);
        assert_int_equal(g->committed.slot, 1);
        assert_int_equal(g->uncommitted->slot, 2);
        assert_int_equal(g->uncommitted->n_voters, 1);
        assert_int_equal(strlen(g->committed.label.clients), LABEL_CLIENTS_BYTES - 1);
        if (i == 0) {
            t_checkpoint(t);
            t_restart(t, SIM_POWER);
        }
    }
    t_cut(t, 0, 2);
    assert_null(t_store_group(t, 0)->uncommitted);
    continue_and_end(t);
}

/* The log has two memberships and no commit. The second proves that the first was committed (P9).
 */
TEST(a_membership_confirms_its_predecessor)
{
    begin(t, 9605);
    t_append(t, 0, ENTRY_WRITE, 0, 1);
    t_append(t, 0, ENTRY_MEMBER, 0, 0);
    t_append(t, 0, ENTRY_WRITE, 0, 1);
    t_persist(t, 0, ENTRY_MEMBER, 0, 0);
    t_restart(t, SIM_POWER);
    assert_int_equal(t->group[0].found_commit, 0);
    assert_int_equal(t->group[0].found_committed.slot, 2);
    assert_int_equal(t->group[0].found_uncommitted.slot, 4);
    continue_and_end(t);
}

/* The commit of a membership survives a crash without a checkpoint or a later entry. The voters
 * that it replaces may be gone, and an uncommitted membership would still need them. */
TEST(a_committed_membership_is_logged_at_once)
{
    begin(t, 9610);
    t_apply(t, 0, ENTRY_WRITE, 0, 1);
    t_apply(t, 0, ENTRY_MEMBER, 0, 0);
    uint64_t slot = t->group[0].last;
    assert_int_equal(t_store_group(t, 0)->committed.slot, slot);
    t_run(t, 20 * NS_PER_MS);
    t_restart(t, SIM_POWER);
    assert_true(t->group[0].found_commit >= slot);
    continue_and_end(t);
}

/* An idle store writes one checkpoint. */
TEST(an_idle_store_writes_one_checkpoint)
{
    begin(t, 9700);
    t_apply(t, 0, ENTRY_WRITE, 0, 10);
    t_run(t, 30 * NS_PER_S);
    assert_int_equal(t_stats(t).checkpoints_done, 1);
    t_run(t, 300 * NS_PER_S);
    assert_int_equal(t_stats(t).checkpoints_done, 1);
    assert_int_equal(t_stats(t).overlay_bytes, 0);
    t_check_image(t, 0);
    continue_and_end(t);
}
