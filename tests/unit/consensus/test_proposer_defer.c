/* SPDX-License-Identifier: Apache-2.0 */
/* Entries for replicas that do not count go out together, later (consensus/proposer_defer.c). */
#include "tests/lib/consensus/proposer_rig.h"

#define LEARNER 3

/* Serving three voters, and a learner that is in the stream. */
static int setup_with_learner(void **state)
{
    struct rig *r = calloc(1, sizeof *r);
    begin(r, N);
    serving(r);
    step(r, (struct proposer_event){.type = PROPOSER_ADD_LINK,
                                    .link = LEARNER,
                                    .identity = node_id(LEARNER),
                                    .learner = true});
    up(r, LEARNER);
    opened_as(r, LEARNER, 1, true);
    *state = r;
    return 0;
}

TEST(a_learner_gets_them_together)
{
    struct rig *r = *state;
    assert_int_equal(proposer_due_ns(&r->p), 0);
    for (unsigned i = 0; i < 3; i++) {
        write_one(r);
        for (unsigned v = 0; v < N; v++)
            assert_non_null(sent(r, v, MSG_ACCEPT));
        assert_null(sent(r, LEARNER, MSG_ACCEPT));
        accepted(r, 0, 2 + i);
        accepted(r, 1, 2 + i);
        assert_int_equal(r->p.chosen, 2 + i);
    }
    uint64_t due = proposer_due_ns(&r->p);
    assert_in_range(due, r->now + 1, r->now + 5 * MS);
    tick(r, due - r->now - 1);
    assert_int_equal(n_sent(r, MSG_ACCEPT), 0);
    tick(r, 1);
    uint64_t slot = 2;
    for (uint32_t i = 0; i < r->n; i++)
        if (r->effect[i].type == PROPOSER_SEND && r->effect[i].msg.type == MSG_ACCEPT) {
            assert_int_equal(r->effect[i].link, LEARNER);
            assert_int_equal(r->effect[i].slot, slot++);
            assert_int_equal(r->effect[i].msg.u.accept.commit, 4);
        }
    assert_int_equal(slot, 5);
    assert_int_equal(proposer_due_ns(&r->p), 0);
}

TEST(a_voter_that_needs_a_resync_waits_until_it_is_complete)
{
    struct rig *r = *state;
    received(r, 2, 1);
    write_one(r);
    assert_null(sent(r, 2, MSG_ACCEPT));
    accepted(r, 2, 1);
    write_one(r);
    assert_int_equal(n_sent(r, MSG_ACCEPT), 2 + 2); /* what it was not sent comes first */
    assert_int_equal(sent(r, 2, MSG_ACCEPT)->slot, 2);
}

TEST(much_does_not_wait)
{
    struct rig *r = *state;
    for (unsigned i = 0; i < RING / 8; i++) {
        write_one(r);
        assert_null(sent(r, LEARNER, MSG_ACCEPT));
        accepted(r, 0, r->p.next - 1);
        accepted(r, 1, r->p.next - 1);
    }
    write_one(r);
    assert_int_equal(n_sent(r, MSG_ACCEPT), N + RING / 8 + 1);
}

/* Submits writes of 1 MiB until one is refused, but at most n. The voters then accept them. */
static unsigned write_large(struct rig *r, unsigned n)
{
    unsigned done = 0;
    for (; done < n; done++) {
        struct entry *e = entry_at(r, ENTRY_WRITE, 0, zero);
        e->nblocks = ENTRY_MAX_BLOCKS;
        if (submit(r, e) != 0)
            break;
    }
    for (unsigned v = 0; v < N; v++)
        accepted(r, v, r->p.next - 1);
    return done;
}

TEST(a_lagging_learner_lowers_the_bytes_in_flight_but_stops_no_write)
{
    struct rig *r = *state;
    proposer_set_retention(&r->p, r->now, 16u << 20, &r->sink);
    assert_int_equal(write_large(r, 3), 3);
    assert_int_equal(write_large(r, 5), 5);
    assert_int_equal(write_large(r, 5), 1);
    assert_int_equal(write_large(r, 5), 1);
    assert_int_equal(r->p.replica[LEARNER].stream, STREAM_OPEN);
    received(r, LEARNER, r->p.replica[LEARNER].next - 1);
    assert_int_equal(write_large(r, 5), 5);
}

TEST(who_leaves_leaves_nothing_unsent)
{
    struct rig *r = *state;
    write_one(r);
    accepted(r, 0, 2);
    accepted(r, 1, 2);
    step(r, (struct proposer_event){.type = PROPOSER_DETACH});
    assert_non_null(sent(r, LEARNER, MSG_ACCEPT));
    assert_non_null(sent(r, LEARNER, MSG_RELEASE));
    assert_true(sent(r, LEARNER, MSG_ACCEPT) < sent(r, LEARNER, MSG_RELEASE));
}

/* Who was voted out, and is no learner any more, leaves the stream when it says next that it was
 * voted out. Until then entries may be waiting for it. */
TEST(a_learner_that_was_voted_out_is_dismissed)
{
    struct rig *r = *state;
    struct msg m = answer(r, MSG_BEAT_ACK);
    m.u.beat_ack.retired = m.u.beat_ack.needs_resync = 1;
    say(r, LEARNER, m);
    assert_int_equal(r->p.replica[LEARNER].stream, STREAM_OPEN);
    step(r, (struct proposer_event){
                .type = PROPOSER_ADD_LINK, .link = LEARNER, .identity = node_id(LEARNER)});
    for (unsigned i = 0; i < 3; i++) {
        write_one(r);
        for (unsigned v = 0; v < N; v++)
            accepted(r, v, 2 + i);
    }
    assert_int_equal(r->p.chosen, 4);
    send_deferred(r);
    assert_int_equal(n_sent(r, MSG_ACCEPT), 3);
    say(r, LEARNER, m);
    assert_int_equal(r->p.replica[LEARNER].stream, STREAM_IDLE);
    write_one(r);
    for (unsigned v = 0; v < N; v++)
        accepted(r, v, 5);
    assert_int_equal(r->p.floor, 5);
}

EACH_TEST(WITH(setup_with_learner, teardown));
