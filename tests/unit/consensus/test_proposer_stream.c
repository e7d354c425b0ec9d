/* SPDX-License-Identifier: Apache-2.0 */
/* The proposer's streams (protocol.md P4, P5, P10), against answers written by hand: where they
 * begin, what is chosen, how much may be under way, and what is kept for those that are away. */
#include "tests/lib/consensus/proposer_rig.h"

/* ---- P4: streams ---- */

TEST(test_a_replica_below_the_ring_catches_up_first)
{
    struct rig *r = *state;
    preparing(r);
    struct log_text full = {.n_runs = 1, .run = {{other(1), 1, 9}}, .commit = pos(9, other(1))};
    struct log_text behind = {.n_runs = 1, .run = {{other(1), 1, 4}}, .commit = pos(4, other(1))};
    promise(r, 0, &full);
    promise(r, 2, &behind);
    session_entry(r);
    assert_int_equal(r->p.replica[2].stream, STREAM_BEHIND);
    assert_null(sent(r, 2, MSG_OPEN));
    assert_int_equal(sent(r, 2, MSG_BEAT)->msg.u.beat.commit.slot,
                     9); /* that is where it has to get to */
    opened(r, 0, 9);
    /* Replica 1 comes late, and was never promised: opened where the ring begins, its log is told
     * by the Mismatch. */
    assert_int_equal(r->p.replica[1].stream, STREAM_OPENING);
    mismatch(r, 1, &behind);
    assert_int_equal(r->p.replica[1].stream, STREAM_BEHIND);
    accepted(r, 0, 10);
    beat_ack(r, 2, r->now, 0, 7);
    assert_null(sent(r, 2, MSG_OPEN));
    beat_ack(r, 2, r->now, 0, 9);
    assert_int_equal(sent(r, 2, MSG_OPEN)->msg.u.open.at.slot, 9);
    opened(r, 2, 9);
    accepted(r, 2, 10);
    assert_int_equal(r->p.state, PROPOSER_SERVING);
}

TEST(test_mismatch_finds_the_place)
{
    struct rig *r = *state;
    serving(r);
    for (int i = 0; i < 5; i++)
        write_one(r); /* 2 .. 6 */
    accepted(r, 0, 6);
    down(r, 2);
    accepted(r, 1, 6);
    up(r, 2);
    assert_int_equal(sent(r, 2, MSG_OPEN)->msg.u.open.at.slot, 1); /* the last one acknowledged */
    mismatch(r, 2,
             &(struct log_text){.n_runs = 1, .run = {{mine(1), 1, 3}}, .commit = pos(3, mine(1))});
    assert_int_equal(sent(r, 2, MSG_OPEN)->msg.u.open.at.slot, 3);
    opened(r, 2, 3);
    assert_int_equal(n_sent(r, MSG_ACCEPT), 3);
    accepted(r, 2, 6);
    assert_int_equal(r->p.floor, 6);
}

/* A replica that needs a resync refuses the place where its log does match. It is asked again, but
 * not for ever at once.
 */
TEST(test_refused_at_the_matching_place)
{
    struct rig *r = *state;
    serving(r);
    down(r, 2);
    write_one(r);
    accepted(r, 0, 2);
    accepted(r, 1, 2);
    up(r, 2);
    mismatch(r, 2, &(struct log_text){.n_runs = 1, .run = {{mine(1), 1, 1}}});
    assert_int_equal(n_sent(r, MSG_OPEN), 0);
    assert_int_equal(r->p.replica[2].stream, STREAM_BEHIND);
    tick(r, 1100 * MS);
    assert_int_equal(n_sent(r, MSG_OPEN),
                     0); /* what it lacks is not here any more: no use to ask */
    beat_ack(r, 2, r->now, 0, 1);
    assert_int_equal(sent(r, 2, MSG_OPEN)->msg.u.open.at.slot, 1); /* it has moved */
    mismatch(r, 2,
             &(struct log_text){.n_runs = 1, .run = {{mine(1), 1, 1}}, .commit = pos(1, mine(1))});
    assert_int_equal(n_sent(r, MSG_OPEN), 0);
    tick(r, 1100 * MS);
    assert_int_equal(n_sent(r, MSG_OPEN), 1); /* now and then */
    tick(r, 100 * MS);
    assert_int_equal(n_sent(r, MSG_OPEN), 0);
}

TEST(test_nack_of_an_unknown_stream_opens_it_again)
{
    struct rig *r = *state;
    serving(r);
    write_one(r);
    nack(r, 1, NULL, 0, mine(1));
    assert_int_equal(sent(r, 1, MSG_OPEN)->msg.u.open.at.slot, 1);
    nack(r, 1, NULL, 0, mine(1)); /* from before the Open */
    assert_int_equal(r->n, 0);
    opened(r, 1, 1);
    assert_int_equal(n_sent(r, MSG_ACCEPT), 1);
}

TEST(test_a_full_replica_is_asked_for_a_stream_now_and_then)
{
    struct rig *r = *state;
    serving(r);
    write_one(r);
    nack(r, 1, NULL, 0, mine(1));
    assert_int_equal(n_sent(r, MSG_OPEN), 1);
    struct msg full = answer(r, MSG_NACK);
    full.u.holder.promised = mine(1);
    full.u.holder.full = 1;
    say(r, 1, full);
    assert_int_equal(r->n, 0);
    opened(r, 1, 1); /* of a stream that nobody waits for */
    assert_int_equal(n_sent(r, MSG_ACCEPT), 0);
    tick(r, 900 * MS);
    assert_int_equal(n_sent(r, MSG_OPEN), 0);
    tick(r, 200 * MS);
    assert_int_equal(n_sent(r, MSG_OPEN), 1);
    opened(r, 1, 1);
    assert_int_equal(n_sent(r, MSG_ACCEPT), 1);
}

/* ---- P5: chosen ---- */

TEST(test_chosen_needs_the_own_session_start)
{
    struct rig *r = *state;
    preparing(r);
    struct log_text t = {.n_runs = 1, .run = {{other(1), 1, 4}}, .commit = pos(1, other(1))};
    promise(r, 0, &t);
    promise(r, 1, &t);
    for (uint64_t s = 2; s <= 4; s++)
        value(r, 0, s, other(1), ENTRY_WRITE);
    session_entry(r);
    opened(r, 0, 4);
    opened(r, 1, 4);
    /* All of the old tail is at a majority under the own ballot: that alone chooses nothing (a
     * longer log of a ballot in between could still replace it). */
    accepted(r, 0, 4);
    accepted(r, 1, 4);
    assert_null(find(r, PROPOSER_CHOSEN));
    assert_int_equal(r->p.state, PROPOSER_STARTING);
    tick(r, BEAT);
    assert_int_equal(sent(r, 0, MSG_BEAT)->msg.u.beat.commit.slot, 1); /* and only W is announced */
    accepted(r, 0, 5);
    accepted(r, 1, 5);
    assert_int_equal(find(r, PROPOSER_CHOSEN)->slot, 5);
    assert_int_equal(r->p.state, PROPOSER_SERVING);
    assert_int_equal(sent(r, 0, MSG_BEAT)->msg.u.beat.commit.slot, 5); /* at once */
}

TEST(test_answers_of_another_ballot_never_count)
{
    struct rig *r = *state;
    serving(r);
    write_one(r);
    struct msg m = answer(r, MSG_ACCEPTED);
    m.ballot = other(1);
    m.u.accepted.through = 2;
    say(r, 0, m);
    say(r, 1, m);
    assert_int_equal(r->p.chosen, 1);
    accepted(r, 0, 2);
    accepted(r, 1, 2);
    assert_int_equal(find(r, PROPOSER_CHOSEN)->slot, 2);
    accepted(r, 2, 3); /* nobody ever sent it that */
    assert_non_null(find(r, PROPOSER_DISCONNECT));
    assert_int_equal(r->p.chosen, 2);
}

TEST(test_entries_carry_the_commit)
{
    struct rig *r = *state;
    serving(r);
    write_one(r);
    accepted(r, 0, 2);
    accepted(r, 1, 2);
    write_one(r);
    assert_int_equal(n_sent(r, MSG_ACCEPT), 3);
    for (unsigned i = 0; i < N; i++)
        assert_int_equal(sent(r, i, MSG_ACCEPT)->msg.u.accept.commit, 2);
}

/* ---- P10: space ---- */

TEST(test_slots_within_the_space_of_a_majority)
{
    struct rig *r = *state;
    serving(r);
    accepted_with(r, 0, 1, (struct credits){.blocks = 10, .slot_limit = 100});
    accepted_with(r, 1, 1, (struct credits){.blocks = 10, .slot_limit = 100});
    accepted_with(r, 2, 1, (struct credits){.blocks = 0, .slot_limit = 100});
    struct entry *e = entry_at(r, ENTRY_WRITE, 0, zero);
    e->block = CHUNK_BLOCKS - 1; /* It costs two blocks, and the map pages of two chunks. */
    e->nblocks = 2;
    assert_int_equal(submit(r, e), 0);
    struct entry *f = entry_at(r, ENTRY_WRITE, 0, zero);
    assert_int_equal(submit(r, f), -EAGAIN); /* what is under way may need it all */
    struct entry *t = entry_at(r, ENTRY_TRIM, 0, zero);
    t->nblocks = 100;
    assert_int_equal(submit(r, t), 0); /* asks for none */
    accepted_with(r, 0, 3, (struct credits){.blocks = 0, .slot_limit = 100, .growing = 1});
    accepted_with(r, 1, 3, (struct credits){.blocks = 5, .slot_limit = 100});
    assert_int_equal(submit(r, f), -EAGAIN); /* one is growing */
    accepted_with(r, 0, 3, (struct credits){.blocks = 0, .slot_limit = 100});
    assert_int_equal(submit(r, f), -ENOSPC);
    accepted_with(r, 0, 3, (struct credits){.blocks = 5, .slot_limit = 3});
    assert_int_equal(submit(r, f),
                     -EAGAIN); /* space, but no room in the log: a checkpoint brings it */
    accepted_with(r, 0, 3, (struct credits){.blocks = 5, .slot_limit = 4});
    assert_int_equal(submit(r, f), 0);
}

TEST(test_a_write_of_no_blocks_needs_no_space)
{
    struct rig *r = *state;
    serving(r);
    for (unsigned i = 0; i < N; i++)
        accepted_with(r, i, 1, (struct credits){.blocks = 0, .slot_limit = 100});
    struct entry *e = entry_at(r, ENTRY_WRITE, 0, zero);
    assert_int_equal(submit(r, e), -ENOSPC);
    e->nblocks = 0;
    assert_int_equal(submit(r, e), 0);
    assert_int_equal(r->p.charge_total, 0);
}

static void offer(struct rig *r, uint32_t i, uint64_t through, uint32_t emergency_blocks)
{
    accepted_with(r, i, through,
                  (struct credits){.slot_limit = 100, .emergency_blocks = emergency_blocks});
}

static struct entry *from_reserve(struct rig *r, uint32_t nblocks)
{
    struct entry *e = entry_at(r, ENTRY_WRITE, 0, zero);
    e->nblocks = nblocks;
    e->flags = ENTRY_FROM_RESERVE;
    return e;
}

TEST(test_writes_from_the_reserve_are_bounded)
{
    struct rig *r = *state;
    serving(r);
    for (unsigned i = 0; i < N; i++)
        offer(r, i, 1, 0);
    for (unsigned k = 0; k < PROPOSER_RESERVE_BLOCKS / CHARGE_MAX_BLOCKS; k++)
        assert_int_equal(submit(r, from_reserve(r, ENTRY_MAX_BLOCKS)), 0);
    struct entry *e = from_reserve(r, ENTRY_MAX_BLOCKS);
    assert_int_equal(submit(r, e), -EAGAIN);
    assert_int_equal(submit(r, entry_at(r, ENTRY_TRIM, 0, zero)), 0);
    /* Entries in flight do not put off the answer to a write that needs credit. */
    assert_int_equal(submit(r, entry_at(r, ENTRY_WRITE, 0, zero)), -ENOSPC);
    offer(r, 0, 2, 0);
    assert_int_equal(submit(r, e), -EAGAIN);
    offer(r, 1, 2, 0);
    assert_int_equal(submit(r, e), 0);
}

static int emergency(struct rig *r, uint32_t charge)
{
    return proposer_check_credit(&r->p, r->now, CREDIT_EMERGENCY, charge);
}

TEST(test_emergency_credit_needs_a_majority)
{
    struct rig *r = *state;
    serving(r);
    offer(r, 0, 1, 20);
    offer(r, 1, 1, 0);
    offer(r, 2, 1, 0);
    assert_int_equal(emergency(r, 3), -ENOSPC);
    offer(r, 1, 1, 20);
    assert_int_equal(emergency(r, 20), 0);
    assert_int_equal(emergency(r, 21), -ENOSPC);
    assert_int_equal(submit(r, from_reserve(r, 16)), 0);
    assert_int_equal(emergency(r, 3), -EAGAIN);
    /* Replica 1 acknowledges nothing more, and must not keep the write waiting. */
    offer(r, 0, 2, 20);
    offer(r, 2, 2, 0);
    assert_int_equal(emergency(r, 3), -ENOSPC);
}

static void wait_for_timeout(struct rig *r)
{
    for (unsigned k = 0; k < 3; k++) {
        r->now += r->p.params.timeout_ns / 2;
        proposer_step(&r->p, &(struct proposer_event){.type = PROPOSER_TICK, .now_ns = r->now},
                      &r->sink);
    }
}

TEST(test_a_write_without_space_leads_to_a_new_ballot)
{
    struct rig *r = *state;
    serving(r);
    write_one(r);
    offer(r, 0, 1, 0);
    wait_for_timeout(r); /* The other replicas have space, and are only slow. */
    assert_int_equal(r->p.state, PROPOSER_SERVING);
    offer(r, 1, 1, 0);
    wait_for_timeout(r);
    assert_int_equal(r->p.state, PROPOSER_QUERYING);
}

static void report_applied(struct rig *r, uint32_t i, uint64_t slot)
{
    struct msg m = answer(r, MSG_BEAT_ACK);
    m.u.beat_ack.commit = m.u.beat_ack.applied = slot;
    say(r, i, m);
}

TEST(test_credits_reflect_a_slot_one_beat_later)
{
    struct rig *r = *state;
    serving(r);
    write_one(r);
    accepted(r, 0, 2);
    accepted(r, 1, 2);
    unsigned beats = n_sent(r, MSG_BEAT);
    for (unsigned k = 0; k < 4; k++) {
        assert_false(proposer_refresh_credits(&r->p, r->now, 2, &r->sink));
        assert_int_equal(n_sent(r, MSG_BEAT), k == 0 ? beats + 2 * N : 0);
        report_applied(r, k % 2, 2);
    }
    assert_true(proposer_refresh_credits(&r->p, r->now, 2, &r->sink));
}

TEST(test_half_the_ring_may_be_under_way)
{
    struct rig *r = *state;
    serving(r);
    unsigned n = 0;
    struct entry *e;
    for (;;) {
        e = entry_at(r, ENTRY_WRITE, 0, zero);
        int rc = submit(r, e);
        if (rc != 0) {
            assert_int_equal(rc, -EAGAIN);
            break;
        }
        n++;
    }
    assert_int_equal(n, RING / 2);
    assert_int_equal(n_sent(r, MSG_ACCEPT), 0);
    accepted(r, 0, 4);
    accepted(r, 1, 4);
    assert_int_equal(submit(r, e), 0);
    down(r, 0);
    down(r, 1);
    up(r, 0);
    opened(r, 0, 4);
    assert_int_equal(n_sent(r, MSG_ACCEPT), r->p.next - 5);
}

/* Large ones are bounded by bytes: what is not chosen cannot leave the replicas' logs. */
TEST(test_bytes_under_way_are_bounded)
{
    struct rig *r = *state;
    serving(r);
    for (int k = 0;; k++) {
        struct entry *e = entry_at(r, ENTRY_WRITE, 0, zero);
        e->nblocks = ENTRY_MAX_BLOCKS;
        int rc = submit(r, e);
        if (rc == 0)
            continue;
        assert_int_equal(rc, -EAGAIN);
        assert_int_equal(
            k, 15); /* with what an entry costs beyond its payload, 16 would be too many */
        accepted(r, 0, 2);
        accepted(r, 1, 2);
        assert_int_equal(submit(r, e), 0);
        break;
    }
}

/* ---- what is kept ---- */

TEST(test_chosen_entries_wait_for_a_replica_that_is_away)
{
    struct rig *r = *state;
    serving(r);
    down(r, 2);
    for (int i = 0; i < 4; i++) {
        struct entry *e = write_one(r);
        accepted(r, 0, e->slot);
        accepted(r, 1, e->slot);
    }
    assert_int_equal(r->p.floor, 1);
    up(r, 2);
    opened(r, 2, 1);
    assert_int_equal(n_sent(r, MSG_ACCEPT), 4);
    accepted(r, 2, 5);
    assert_int_equal(r->p.floor, 5);
    assert_int_equal(r->p.retained_bytes, 0);
}

TEST(test_a_replica_too_far_behind_is_cut_off)
{
    struct rig *r = *state;
    r->params.retain_bytes = 40000; /* eight entries of one block and their bookkeeping */
    proposer_init(&r->p, &r->params);
    serving(r);
    bool cut = false;
    for (int i = 0; i < 20; i++) {
        struct entry *e = write_one(r);
        cut |= find(r, PROPOSER_DISCONNECT) != NULL;
        accepted(r, 0, e->slot);
        cut |= find(r, PROPOSER_DISCONNECT) != NULL;
        accepted(r, 1, e->slot);
        cut |= find(r, PROPOSER_DISCONNECT) != NULL;
        assert_int_equal(cut, i >= 8);
        assert_true(r->p.retained_bytes <= r->params.retain_bytes);
    }
    assert_int_equal(r->p.replica[2].stream, STREAM_DOWN);
    assert_int_equal(r->p.chosen, 21);
    accepted(r, 2, 20); /* from an abandoned link */
    assert_int_equal(r->p.replica[2].acked, 1);
    down(r, 2);
    up(r, 2);
    assert_true(sent(r, 2, MSG_OPEN)->msg.u.open.at.slot >= r->p.floor);
    mismatch(r, 2,
             &(struct log_text){.n_runs = 1, .run = {{mine(1), 1, 2}}, .commit = pos(1, mine(1))});
    assert_int_equal(r->p.replica[2].stream, STREAM_BEHIND);
}

TEST(test_nothing_unchosen_is_forgotten)
{
    struct rig *r = *state;
    r->params.retain_bytes = 10000;
    proposer_init(&r->p, &r->params);
    serving(r);
    for (int i = 0; i < 10; i++) {
        struct entry *e = write_one(r);
        assert_null(find(r, PROPOSER_DISCONNECT));
        accepted(r, 0, e->slot); /* one of three */
        assert_null(find(r, PROPOSER_DISCONNECT));
    }
    assert_int_equal(r->p.floor, 1);
    accepted(r, 1, 11);
    assert_int_equal(r->p.chosen, 11);
}

TEST(test_opened_too_late)
{
    struct rig *r = *state;
    r->params.retain_bytes = 10000;
    proposer_init(&r->p, &r->params);
    serving(r);
    down(r, 2);
    up(r, 2); /* OPEN at 1 is under way */
    for (int i = 0; i < 10; i++) {
        struct entry *e = write_one(r);
        accepted(r, 0, e->slot);
        accepted(r, 1, e->slot);
    }
    assert_true(r->p.floor > 1);
    opened(r, 2, 1);
    assert_int_equal(n_sent(r, MSG_ACCEPT), 0);
    assert_true(sent(r, 2, MSG_OPEN)->msg.u.open.at.slot >=
                r->p.floor); /* ends what the replica believes to be a stream */
}

/* Two OPENs are under way. The replica refuses the first one, and accepts the second. */
TEST(test_opened_after_the_mismatch_of_an_earlier_open)
{
    struct rig *r = *state;
    serving(r);
    down(r, 2);
    write_one(r);
    up(r, 2);
    mismatch(r, 2, &(struct log_text){.n_runs = 1, .run = {{mine(1), 1, 1}}});
    assert_int_equal(r->p.replica[2].stream, STREAM_BEHIND);

    opened(r, 2, 1);
    assert_int_equal(r->p.replica[2].stream, STREAM_OPEN);
    assert_non_null(sent(r, 2, MSG_ACCEPT));
}

EACH_TEST(WITH(setup, teardown));
