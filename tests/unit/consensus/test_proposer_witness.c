/* SPDX-License-Identifier: Apache-2.0 */
/* When a witness gets an entry, and whether it gets the contents (consensus/proposer_witness.c). */
#include "tests/lib/consensus/proposer_rig.h"

enum { A, B, W, C };

static struct proposer_slot ring[1024];
static uint8_t kind_at_witness[16]; /* By slot. It is 0 until the entry is sent. */

static void watch_witness(struct proposer_sink *sink, const struct proposer_effect *e)
{
    if (e->type == PROPOSER_SEND && e->msg.type == MSG_ACCEPT && e->link == W)
        kind_at_witness[e->slot] = e->msg.u.accept.entry->kind;
    else if (e->type == PROPOSER_SEND && e->msg.type == MSG_ACCEPT)
        assert_int_not_equal(e->msg.u.accept.entry->kind, ENTRY_EMPTY);
    on_effect(sink, e);
}

static void recorded(struct rig *r, uint32_t i, uint64_t through, uint64_t commit)
{
    struct msg m = answer(r, MSG_ACCEPTED);
    m.u.accepted.through = through;
    m.u.accepted.recorded = commit;
    m.u.accepted.credits = (struct credits){.blocks = 16000, .slot_limit = 1000000};
    say(r, i, m);
}

/* The session start in slot 1 is stable. */
static int setup_with_witness(void **state)
{
    struct rig *r = *state = calloc(1, sizeof *r);
    struct log_text log = {.lease_ns = LEASE, .n_memberships = 1, .membership = {voters(0, N, 0)}};
    log.membership[0].voter[W].b[MEMBER_POSITION_BYTE] = POSITION_WITNESS;
    begin_with_ring(r, ring, ARRAY_LEN(ring));
    r->p.params.identity[W] = log.membership[0].voter[W];
    r->p.params.beat_ns = 60 * NS_PER_S;
    r->sink.fn = watch_witness;
    memset(kind_at_witness, 0, sizeof kind_at_witness);
    preparing(r);
    promise(r, A, &log);
    promise(r, B, &log);
    session_entry(r);
    for (unsigned i = 0; i < N; i++)
        opened(r, i, 0);
    for (unsigned i = 0; i < N; i++)
        accepted(r, i, 1);
    recorded(r, A, 1, 1);
    recorded(r, B, 1, 1);
    return 0;
}

TEST(a_write_arrives_empty_when_both_copies_have_recorded_its_commit)
{
    struct rig *r = *state;
    write_one(r);
    recorded(r, A, 2, 1);
    recorded(r, B, 2, 1);
    send_deferred(r);
    assert_int_equal(sent(r, A, MSG_BEAT)->msg.u.beat.commit.slot, 2);
    assert_int_equal(sent(r, W, MSG_BEAT)->msg.u.beat.stable, 1);
    recorded(r, A, 2, 2);
    assert_int_equal(kind_at_witness[2], 0);
    recorded(r, B, 2, 2);
    assert_int_equal(kind_at_witness[2], ENTRY_EMPTY);
    assert_int_equal(proposer_due_ns(&r->p), 0);
}

TEST(a_chosen_write_arrives_whole_if_a_copy_leaves_before_the_commit)
{
    struct rig *r = *state;
    write_one(r);
    recorded(r, B, 2, 1);
    recorded(r, A, 2, 2);
    down(r, B);
    assert_int_equal(kind_at_witness[2], ENTRY_WRITE);
}

TEST(only_the_first_write_waits_for_a_paused_copy)
{
    struct rig *r = *state;
    write_one(r);
    recorded(r, A, 2, 1);
    assert_in_range(proposer_due_ns(&r->p), r->now + 1, r->now + 40 * MS);
    send_deferred(r);
    assert_int_equal(kind_at_witness[2], ENTRY_WRITE);
    accepted(r, W, 2);
    write_one(r);
    assert_int_equal(kind_at_witness[3], ENTRY_WRITE);

    recorded(r, A, 3, 2);
    recorded(r, B, 3, 2);
    write_one(r);
    assert_int_equal(kind_at_witness[4], 0);
}

TEST(a_slower_copy_that_makes_progress_sets_the_pace)
{
    struct rig *r = *state;
    for (unsigned i = 0; i < 8; i++)
        write_one(r);
    recorded(r, A, 9, 1);
    for (unsigned slot = 2; slot <= 9; slot++) {
        tick(r, 10 * MS);
        recorded(r, B, slot, 1);
    }
    assert_int_equal(kind_at_witness[2], 0);
}

TEST(a_full_witness_refuses_overwrites_only_while_it_is_needed)
{
    struct rig *r = *state;
    accepted_with(r, W, 1, (struct credits){.emergency_blocks = 100, .slot_limit = 1000000});
    assert_int_equal(proposer_check_credit(&r->p, r->now, CREDIT_ORDINARY, 5), 0);
    down(r, B);
    for (enum proposer_credit kind = CREDIT_ORDINARY; kind <= CREDIT_WITNESS_ONLY; kind++)
        assert_int_equal(proposer_check_credit(&r->p, r->now + LEASE, kind, 5),
                         kind < CREDIT_ZEROING ? -ENOSPC : 0);
    assert_int_equal(proposer_check_credit(&r->p, r->now + LEASE, CREDIT_WITNESS_ONLY, 101),
                     -ENOSPC);
    assert_int_equal(proposer_check_credit(&r->p, r->now + LEASE, CREDIT_ORDINARY, 0), 0);
}

/* The other copy and the witness have space, but the witness would fill up. */
TEST(the_witness_does_not_stand_in_for_a_full_copy)
{
    struct rig *r = *state;
    assert_int_equal(proposer_check_credit(&r->p, r->now, CREDIT_ORDINARY, 5), 0);
    accepted_with(r, B, 1, (struct credits){.emergency_blocks = 100, .slot_limit = 1000000});
    assert_int_equal(proposer_check_credit(&r->p, r->now, CREDIT_ORDINARY, 5), -ENOSPC);
    assert_int_equal(proposer_check_credit(&r->p, r->now, CREDIT_ORDINARY, 0), 0);
}

TEST(a_new_copy_limits_the_stable_slot_from_its_proposal_on)
{
    struct rig *r = *state;
    step(r, (struct proposer_event){
                .type = PROPOSER_ADD_LINK, .link = C, .identity = node_id(C), .learner = true});
    up(r, C);
    opened(r, C, 1);
    write_one(r);
    send_deferred(r);
    recorded(r, A, 2, 1);
    recorded(r, B, 2, 1);
    recorded(r, C, 2, 0);
    struct entry *e = entry_at(r, ENTRY_MEMBER, 0, zero);
    e->u[0].membership = r->p.committed;
    e->u[0].membership.voter[B] = node_id(C);
    assert_int_equal(submit(r, e), -EAGAIN);
    recorded(r, C, 2, 1);
    assert_int_equal(submit(r, e), 0);
    recorded(r, A, 3, 2);
    recorded(r, B, 3, 2);
    assert_int_equal(r->p.stable, 1);
    recorded(r, C, 3, 2);
    assert_int_equal(r->p.stable, 2);
}

EACH_TEST(WITH(setup_with_witness, teardown));
