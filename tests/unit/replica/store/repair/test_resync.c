/* SPDX-License-Identifier: Apache-2.0 */
/* The beginning and the completion of a resync, and whole resyncs with a crash at every event
 * (docs/internals/resync.md). test_resync_blocks.c tests deltas and rounds. */
#include "base/util/must.h"
#include "tests/lib/store/resync_harness.h"

#include <errno.h>

static struct resync_test test, *const x = &test;
static struct store_test *const source = &test.source, *const target = &test.target;

static bool is_checkpointing(void)
{
    return target->store->checkpoint.state != CHECKPOINT_IDLE;
}

static bool is_in_overlay(void)
{
    return overlay_has_group(&target->store->overlay, t_store_group(target, 0)->page);
}

/* Gives the target entries that are never chosen, each in its own batch. */
static void append_unchosen(void)
{
    for (unsigned i = 0; i < 9; i++)
        t_persist(target, 0, ENTRY_WRITE, 40 * i, 7);
    source->group[0].e = 9;
}

/* ---- without faults ---- */

TEST(only_changed_blocks_are_fetched)
{
    x_begin_started(x, 1);
    struct store_resync_state s = x_state(x);
    assert_true(s.needs_resync && s.resyncing && s.resync_start == 12);
    assert_int_equal(s.stale_chunks, 6 + 2); /* Region 1 has not changed. */
    assert_int_equal(s.stale_bytes, 8 * MIB);
    assert_int_equal(x_bad(x, 0, 64), 64);
    assert_int_equal(x_bad(x, 3000, 40), 40);
    assert_int_equal(x_bad(x, R, 64), 0);
    assert_int_equal(x_bad(x, 4096, 64), 0);
    x_finish(x);
    s = x_state(x);
    assert_int_equal(s.resynced_bytes, (30 + 5 + 40 + 3 + 10) * BLOCK_SIZE);
    assert_int_equal(s.unchanged_bytes, 8 * MIB - s.resynced_bytes);
    x_end(x);
}

/* The group is checked in memory, after a replay, and after a checkpoint. */
TEST(a_learner_needs_a_resync_from_its_creation)
{
    t_begin(target, 25);
    struct wal_group created = {1, 100, t_membership(7), target->sb.identity};
    created.membership.n_learners = 1;
    created.membership.learner[0] = target->sb.identity;
    target->n_groups = 1;
    target->group[0] = (struct t_group){.id = 1, .size_blocks = 100, .seq = 1};
    store_create_group(target->store, &created, 1);
    for (unsigned boot = 0; boot < 3; boot++) {
        struct store_resync_state s = x_state(x);
        assert_true(s.needs_resync && !s.resyncing && s.resync_start == 0);
        if (boot == 1)
            t_checkpoint(target);
        t_settle(target);
        t_crash(target, SIM_POWER);
        assert_int_equal(t_start(target), 0);
    }
    t_free(target);
}

/* ---- memberships ---- */

TEST(a_voter_is_retired_by_an_entry_or_by_a_resync)
{
    for (unsigned by_resync = 0; by_resync < 2; by_resync++) {
        x_begin(x, 30 + 2 * by_resync);
        const struct group *g = t_store_group(target, 0);
        x_both(x, ENTRY_SESSION, 0, 0);
        assert_true(membership_has_voter(&g->committed, &target->sb.identity) && !g->retired);
        (by_resync ? x_source : x_both)(x, ENTRY_MEMBER, 0, 0);
        if (by_resync)
            x_start(x, false);
        assert_true(g->retired);
        t_checkpoint(target);
        x_restart(x, SIM_POWER);
        assert_true(t_store_group(target, 0)->retired);
        x_free(x);
    }
}

TEST(a_membership_is_durable_with_its_commit)
{
    x_begin(x, 36);
    t_apply(target, 0, ENTRY_MEMBER, 0, 0);
    assert_int_equal(t_store_group(target, 0)->committed.slot, 1);
    assert_int_equal(store_durable_membership(target->store, 1), 0);
    t_run(target, NS_PER_S);
    assert_int_equal(store_durable_membership(target->store, 1), 1);
    x_free(x);
}

TEST(the_membership_of_a_resync_is_durable_with_its_position)
{
    x_begin(x, 35);
    x_both(x, ENTRY_SESSION, 0, 0);
    x_source(x, ENTRY_MEMBER, 0, 0);
    x_needs_resync(x);
    x_list(x);
    x_start_begin(x, false);
    T_UNTIL(target, t_store_group(target, 0)->committed.slot == 2);
    assert_int_equal(store_durable_membership(target->store, 1), 0);
    x_start_wait(x);
    assert_int_equal(store_durable_membership(target->store, 1), 2);
    x_free(x);
}

/* ---- a crash at every event ---- */

/* With keep_log, the target's log has the source's position and continues above it. */
static void run_two_resyncs(bool keep_log)
{
    if (!keep_log)
        append_unchosen();
    x_missed(x);
    if (keep_log) {
        t_append(source, 0, ENTRY_WRITE, 30, 4);
        t_append(source, 0, ENTRY_WRITE, 1420, 4);
        x_feed(x);
    }
    t_settle(target);
    x_start(x, keep_log);
    x_check(x);
    x_both(x, ENTRY_WRITE, 25, 10);
    x_both(x, ENTRY_TRIM, 3010, 5);
    x_both(x, ENTRY_ZERO, 3300, 5);
    t_checkpoint(target);
    x_check(x);
    x_resync(x, 2);
    x_both(x, ENTRY_WRITE, 1115, 4);

    /* The target falls behind again while a reply is on its way. */
    x_ask(&x->fetch[0], 1024);
    x_answer(&x->fetch[0]);
    source->group[0].e = 11;
    x_source(x, ENTRY_WRITE, 1410, 3);
    x_source(x, ENTRY_TRIM, R, CHUNK_BLOCKS);
    x_start(x, false);
    assert_true(x->cancelled_rounds == 1 || target->crashed);
    x_check(x);
    x_resync(x, 3);
    t_checkpoint(target);
    x_resync(x, 1000);
    x_complete(x);
}

static void crash_everywhere(enum sim_crash how, uint64_t seed, uint64_t step, bool keep_log)
{
    bool crashed = true;
    uint64_t at = 1;
    for (; crashed; at += step) {
        x_begin(x, seed + 2 * at);
        x_common_past(x);
        target->crash_how = how;
        target->crash_at = target->events + at;
        run_two_resyncs(keep_log);
        crashed = target->crashed;
        target->crash_at = 0;
        x_restart(x, how);
        assert_true(crashed || !target->group[0].found_needs_resync);
        x_finish(x);
        (at % 4 == 1 ? x_end : x_free)(x);
    }
    assert_true(at > 100);
}

TEST(a_resync_survives_a_crash_at_every_event)
{
    crash_everywhere(SIM_POWER, 10000, 1, false);
    crash_everywhere(SIM_KILL, 20000, 3, false);
    crash_everywhere(SIM_POWER, 30000, 1, true);
}

/* ---- rot after the beginning ---- */

/* The older checkpoint header must have the new position too, because the old log is gone. */
TEST(the_newest_header_rots)
{
    for (unsigned more = 0; more < 3; more++) {
        x_begin(x, 40 + 2 * more);
        x_common_past(x);
        append_unchosen();
        x_missed(x);
        x_start(x, false);
        if (more > 0)
            x_both(x, ENTRY_WRITE, 300, 5);
        if (more > 1)
            x_resync(x, 2);
        uint64_t newest = t_stats(target).checkpoint;
        x_crash(x, SIM_KILL);
        sim_disk_flip(target->meta, meta_header_offset(newest) + 100, 3);
        target->group[0].saved_applied = 0;
        x_restart(x, SIM_KILL);
        assert_true(store_applied(target->store, 1) >= 12);
        x_finish(x);
        x_end(x);
    }
}

/* The entries that were never chosen must not come back. In the last variant, an uncommitted entry
 * of another group keeps the redo position before them. */
TEST(the_batch_with_the_cut_rots)
{
    for (unsigned variant = 0; variant < 3; variant++) {
        bool keep_log = variant == 1;
        x_begin(x, 46 + 2 * variant);
        x_common_past(x);
        if (variant == 2)
            t_append(target, t_create(target, 100), ENTRY_WRITE, 0, 1);
        if (!keep_log)
            append_unchosen();
        x_missed(x);
        if (keep_log) {
            t_append(source, 0, ENTRY_WRITE, 30, 4);
            x_feed(x);
        }
        t_settle(target);
        x_start(x, keep_log);
        t_settle(target);
        t_crash_and_rot_newest(target, 1);
        x_restart(x, SIM_KILL);
        assert_int_equal(store_applied(target->store, 1), 12);
        assert_int_equal(target->group[0].last, keep_log ? 13 : 12);
        x_both(x, ENTRY_SESSION, 0, 0);
        x_finish(x);
        x_end(x);
    }
}

/* Rot ends the log before the checkpoint header's redo position. New entries there must count as
 * new. */
TEST(entries_follow_where_rot_has_ended_the_log)
{
    x_begin_started(x, 52);
    x_finish(x);
    for (unsigned round = 1; round <= 3; round++) {
        t_promise(target, 0, round);
        t_settle(target);
    }
    t_checkpoint(target);
    uint64_t redo_lsn = target->store->meta.header->redo_lsn;
    t_crash_and_rot_newest(target, 4);
    x_restart(x, SIM_KILL);
    x_source(x, ENTRY_WRITE, 30, 4);
    x_feed(x);
    t_settle(target);
    assert_true(t_slot(target, 0, 13)->place.desc_lsn < redo_lsn);
    x_restart(x, SIM_POWER);
    assert_int_equal(target->group[0].last, 13);
    x_end(x);
}

TEST(the_checkpoint_keeps_the_flag_whose_last_record_rots)
{
    for (unsigned last = 0; last < 2; last++) {
        x_begin(x, 62 + 2 * last);
        x_common_past(x);
        for (unsigned i = 0; i < 2 + last; i++) {
            store_needs_resync(target->store, 1, i % 2 == 0, NULL, NULL);
            t_run(target, 100 * NS_PER_MS);
        }
        t_checkpoint(target);
        t_crash_and_rot_newest(target, 2);
        x_restart(x, SIM_KILL);
        assert_int_equal(target->group[0].found_needs_resync, last);
        x_free(x);
    }
}

/* ---- the conditions for a beginning ---- */

static int check(struct store_resync_start start)
{
    return store_resync_start_check(target->store, 1, &start);
}

TEST(a_resync_begins_only_in_a_drained_idle_store)
{
    const struct store_resync_start start = {.to.slot = 12};
    x_begin(x, 50);
    x_common_past(x);
    x_needs_resync(x);
    assert_int_equal(check(start), -EINVAL);
    x_drain(x);
    assert_int_equal(check(start), 0);

    store_checkpoint(target->store);
    T_UNTIL(target, is_checkpointing());
    assert_int_equal(check(start), -EAGAIN);
    x_drain(x);
    x_both(x, ENTRY_WRITE, 5, 1);
    assert_int_equal(check(start), -EAGAIN);
    x_drain(x);
    assert_int_equal(check(start), 0);
    x_free(x);
}

TEST(invalid_positions_and_listings_are_refused)
{
    x_begin(x, 80);
    x_common_past(x);
    x_needs_resync(x);
    x_drain(x);
    assert_int_equal(check((struct store_resync_start){.to.slot = 6}), -EINVAL);
    assert_int_equal(check((struct store_resync_start){.to.slot = BIRTH_MAX + 1}), -EINVAL);
    assert_int_equal(check((struct store_resync_start){.to.slot = 7, .keep_log = true}), -EINVAL);

    uint32_t n = (uint32_t)t_stats(target).regions_max;
    struct listed_region *many = must_calloc(n, sizeof *many);
    struct store_resync_start start = {.to.slot = 7, .listing = many, .n = n};
    for (unsigned i = 0; i < n; i++)
        many[i] = (struct listed_region){.region = i, .present = {1}, .changed_at = 7};
    assert_int_equal(check(start), -ENOSPC);
    start.n = 2;
    assert_int_equal(check(start), 0);
    many[1].changed_at = 8;
    assert_int_equal(check(start), -EINVAL);
    many[1] = many[0];
    assert_int_equal(check(start), -EINVAL);
    many[1].region = GROUP_BLOCKS_MAX / REGION_BLOCKS;
    assert_int_equal(check(start), -EINVAL);
    free(many);
    x_free(x);
}

TEST(a_drain_writes_back_and_can_be_cancelled)
{
    x_begin(x, 60);
    x_both(x, ENTRY_WRITE, R + 70, 5);
    assert_true(is_in_overlay());
    x_needs_resync(x);
    x_drain(x);
    assert_false(is_in_overlay());
    assert_false(store_resync_begin(target->store, &(struct store_resync){.group = 1, .most = 1}));
    store_resync_start_cancel(target->store, 1);
    store_needs_resync(target->store, 1, false, NULL, NULL); /* Catch-up is possible after all. */
    x_end(x);
}

TEST(a_region_that_the_source_does_not_list_is_stale)
{
    x_begin(x, 70);
    x_common_past(x);
    x_source(x, ENTRY_WRITE, 3, 1);
    x_needs_resync(x);
    x_list(x);
    assert_true(x->n_listed == 3 && x->listing[1].region == 1);
    x->listing[1] = x->listing[--x->n_listed];
    x_start_begin(x, false);
    x_start_wait(x);
    assert_int_equal(x_bad(x, R, 64), 64);
    assert_int_equal(x_bad(x, 2 * R + 600, 40), 0);
    x_free(x);
}

/* ---- the end ---- */

static void crash_on_completion(void *user, int err)
{
    assert_int_equal(err, 0);
    sim_reactor_crash(target->sim, SIM_POWER);
}

/* The checkpoint header of a checkpoint that is already running must not count. */
TEST(a_completion_is_durable_when_it_is_reported)
{
    for (unsigned running = 0; running < 2; running++) {
        x_begin_started(x, 210 + 2 * running);
        x_resync(x, 1000);
        if (running)
            store_checkpoint(target->store);
        T_UNTIL(target, is_checkpointing() == running);
        store_resync_complete(target->store, 1, crash_on_completion, NULL);
        T_UNTIL(target, target->crashed);
        x_restart(x, SIM_POWER);
        x_check_complete(x);
        x_free(x);
    }
}

TEST(a_new_need_cancels_the_completion)
{
    x_begin(x, 220);
    x_common_past(x);
    x_source(x, ENTRY_SESSION, 0, 0);
    x_start(x, false);
    assert_true(x_state(x).resyncing && x_state(x).stale_chunks == 0);
    x_source(x, ENTRY_WRITE, 5, 1);
    for (unsigned late = 0; late < 2; late++) {
        int err = 1;
        store_resync_complete(target->store, 1, t_note_error, &err);
        T_UNTIL(target, !late || target->store->checkpoint.state == CHECKPOINT_META);
        x_needs_resync(x);
        assert_int_equal(err, -ECANCELED);
        t_run(target, NS_PER_S);
        assert_true(x_state(x).needs_resync);
    }
    x_restart(x, SIM_POWER);
    assert_true(target->group[0].found_needs_resync);
    x_finish(x);
    x_end(x);
}

TEST(a_drop_ends_a_resync_in_any_state)
{
    for (unsigned step = 0; step < 4; step++) {
        int err = -ECANCELED;
        x_begin_started(x, 230 + 2 * step);
        if (step == 0) {
            x_round(&x->fetch[0], 0);
            x_source(x, ENTRY_SESSION, 0, 0);
            assert_true(x_ask(&x->fetch[0], 256) && x_ask(&x->fetch[1], 512));
            x_answer(&x->fetch[1]);
            x_install(&x->fetch[1]);
        } else if (step < 3) {
            x_source(x, ENTRY_WRITE, R, 1);
            x_list(x);
            x_start_begin(x, false);
            T_UNTIL(target, step == 1 || is_checkpointing());
        } else {
            x_resync(x, 1000);
            err = 1;
            store_resync_complete(target->store, 1, t_note_error, &err);
        }
        t_drop(target, 0);
        t_run(target, NS_PER_S);
        assert_true(err == -ECANCELED && x->cancelled_rounds == (step == 0 ? 2 : 0));
        assert_int_equal(x->started, step == 0 || step == 3);
        struct store_stats s = t_stats(target);
        assert_true(s.free_bytes == s.provisioned_bytes && s.reserved_bytes == 0);
        assert_true(s.regions == 0 && s.dropped_groups == 0);
        assert_int_equal(target->store->checkpoint.n_urgent, 0);
        x_free(x);
    }
}

/* ---- everything at random ---- */

static uint32_t draw(uint32_t n)
{
    return (uint32_t)(sim_rand(source->world) % n);
}

static uint64_t some_block(void)
{
    return draw(2) ? draw(1500) : draw(2) ? R + draw(700) : 2 * R + draw(700);
}

static void random_entry(bool both)
{
    static const enum entry_kind kinds[] = {ENTRY_WRITE, ENTRY_WRITE, ENTRY_WRITE,
                                            ENTRY_TRIM,  ENTRY_ZERO,  ENTRY_MEMBER};
    enum entry_kind kind = kinds[draw(ARRAY_LEN(kinds))];
    uint64_t block = some_block();
    uint32_t n = 1 + draw(draw(4) ? 20 : 100);
    if (kind != ENTRY_WRITE && draw(3) == 0) {
        block -= block % CHUNK_BLOCKS;
        n = CHUNK_BLOCKS;
    }
    if (kind == ENTRY_MEMBER)
        block = n = 0;
    (both ? x_both : x_source)(x, kind, block, n);
}

static void random_step_of(struct fetch *f)
{
    x->most = draw(2) ? CHUNK_BLOCKS : 1 + draw(30);
    if (f->state != FETCH_IDLE && draw(8) == 0)
        x_abandon(f);
    else if (f->state == FETCH_ASKED)
        x_answer(f);
    else if (f->state == FETCH_ANSWERED)
        x_install(f);
    else if (f->state == FETCH_IDLE && x_wanted(f) > 0 && draw(4))
        x_ask_again(f);
    else if (f->state == FETCH_IDLE && x_stale(x, some_block()) == 0)
        x_ask(f, x->stale.block);
}

/* A fetch must not be continued after a new beginning or a restart. */
static void forget_fetches(void)
{
    for (unsigned i = 0; i < FETCHES; i++) {
        x_abandon(&x->fetch[i]);
        memset(x->fetch[i].c.want, 0, sizeof x->fetch[i].c.want);
    }
}

static void fall_behind(void)
{
    for (uint32_t n = draw(2) * draw(8); n > 0; n--)
        t_append(target, 0, ENTRY_WRITE, some_block(), 1 + draw(30));
    source->group[0].e++;
    for (uint32_t n = 1 + draw(8); n > 0; n--)
        random_entry(false);
    t_settle(target);
    x_start(x, false);
    forget_fetches();
}

static void random_step(void)
{
    struct store_resync_state s = x_state(x);
    uint32_t action = draw(40);
    if (action == 0) {
        fall_behind();
    } else if (action <= 2) {
        t_checkpoint(action == 1 ? target : source);
    } else if (action == 3) {
        x_check(x);
    } else if (action == 4) {
        store_checkpoint(target->store);
        t_run(target, draw(3 * NS_PER_MS));
        x_restart(x, draw(2) ? SIM_POWER : SIM_KILL);
        forget_fetches();
    } else if (action == 5) {
        x_deltas(x, draw(3));
    } else if (action == 6) {
        store_checkpoint(draw(2) ? target->store : source->store);
    } else if (s.resyncing && action == 7) {
        x_resync(x, 1);
    } else if (s.resyncing && s.stale_chunks == 0) {
        forget_fetches();
        x_complete(x);
    } else if (s.resyncing && draw(3)) {
        random_step_of(&x->fetch[draw(FETCHES)]);
    } else {
        random_entry(true);
    }
}

TEST(random_resyncs)
{
    for (uint64_t seed = 5000; seed < 5040; seed += 2) {
        x_begin(x, seed);
        for (unsigned step = 0; step < 400; step++)
            random_step();
        forget_fetches();
        x_finish(x);
        x_end(x);
    }
}
