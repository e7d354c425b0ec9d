/* SPDX-License-Identifier: Apache-2.0 */
/* The stable slots, the pace and the credits of a coded group (consensus/proposer_witness.c). */
#include "tests/lib/consensus/proposer_rig.h"

enum { A, B, C, NEW_C };

static const struct credits full = {.emergency_blocks = 100, .slot_limit = 1000000};

static struct uuid member_of(unsigned i)
{
    struct uuid id = node_id(i);
    id.b[MEMBER_POSITION_BYTE] = (uint8_t)(POSITION_FIRST_BLOCK + min_u64(i, C));
    return id;
}

static void recorded(struct rig *r, uint32_t i, uint64_t through, uint64_t commit)
{
    struct msg m = answer(r, MSG_ACCEPTED);
    m.u.accepted.through = through;
    m.u.accepted.recorded = commit;
    m.u.accepted.credits = (struct credits){.blocks = 16000, .slot_limit = 1000000};
    say(r, i, m);
}

/* All voters have leases, and have recorded the session start in slot 1. */
static int setup_coded(void **state)
{
    setup(state);
    struct rig *r = *state;
    struct log_text log = {.lease_ns = LEASE, .n_memberships = 1, .membership = {voters(0, N, 0)}};
    log.membership[0].label =
        (struct label){.n_replicas = N, .n_data_fragments = STRIPE_BLOCKS, .level = ERASURE_LEVEL};
    for (unsigned i = 0; i < N; i++)
        r->p.params.identity[i] = log.membership[0].voter[i] = member_of(i);
    preparing(r);
    promise(r, A, &log);
    promise(r, B, &log);
    session_entry(r);
    for (unsigned i = 0; i < N; i++)
        opened(r, i, 0);
    for (unsigned i = 0; i < N; i++)
        accepted(r, i, 1);
    for (unsigned i = 0; i < N; i++) {
        beat_ack(r, i, r->now, LEASE, 1);
        recorded(r, i, 1, 1);
    }
    return 0;
}

static void record_write_without_c(struct rig *r)
{
    uint64_t slot = write_one(r)->slot;
    accepted(r, A, slot);
    recorded(r, B, slot, slot);
    recorded(r, A, slot, slot);
}

TEST(a_slot_is_stable_for_a_position_when_both_others_have_recorded_it)
{
    struct rig *r = *state;
    record_write_without_c(r);
    recorded(r, C, 2, 1);
    tick(r, BEAT);
    assert_int_equal(sent(r, A, MSG_BEAT)->msg.u.beat.stable, 1);
    assert_int_equal(sent(r, B, MSG_BEAT)->msg.u.beat.stable, 1);
    assert_int_equal(sent(r, C, MSG_BEAT)->msg.u.beat.stable, 2);
}

TEST(a_learner_is_promoted_when_it_has_recorded_all_stable_slots)
{
    struct rig *r = *state;
    step(r, (struct proposer_event){.type = PROPOSER_ADD_LINK,
                                    .link = NEW_C,
                                    .identity = member_of(NEW_C),
                                    .learner = true});
    up(r, NEW_C);
    opened(r, NEW_C, 1);
    write_one(r);
    send_deferred(r);
    recorded(r, A, 2, 1);
    recorded(r, B, 2, 2);
    recorded(r, C, 2, 2);
    recorded(r, NEW_C, 2, 1);
    struct entry *e = entry_at(r, ENTRY_MEMBER, 0, zero);
    e->u[0].membership = r->p.committed;
    e->u[0].membership.voter[C] = member_of(NEW_C);
    assert_int_equal(submit(r, e), -EAGAIN);
    recorded(r, NEW_C, 2, 2);
    assert_int_equal(submit(r, e), 0);
}

TEST(writes_wait_for_a_slow_voter_but_not_for_a_hung_one)
{
    struct rig *r = *state;
    for (unsigned i = 0; i <= RING / 4; i++)
        record_write_without_c(r);
    assert_int_equal(submit(r, entry_at(r, ENTRY_WRITE, 0, zero)), -EAGAIN);
    accepted(r, C, 2);
    record_write_without_c(r);
    assert_int_equal(submit(r, entry_at(r, ENTRY_WRITE, 0, zero)), -EAGAIN);
    send_deferred(r);
    write_one(r);
}

TEST(one_entry_beyond_a_small_retention_cuts_no_voter_off)
{
    struct rig *r = *state;
    proposer_set_retention(&r->p, r->now, BLOCK_SIZE / 2, &r->sink);
    tick(r, 2 * BEAT);
    record_write_without_c(r);
    assert_int_equal(r->p.replica[C].stream, STREAM_OPEN);
}

TEST(one_full_voter_leaves_only_the_reserve)
{
    struct rig *r = *state;
    accepted_with(r, C, 1, full);
    for (enum proposer_credit kind = CREDIT_ORDINARY; kind <= CREDIT_WITNESS_ONLY; kind++)
        assert_int_equal(proposer_check_credit(&r->p, r->now, kind, 5),
                         kind == CREDIT_ORDINARY ? -ENOSPC : 0);
}

TEST(only_trims_use_the_reserve_while_a_voter_is_away)
{
    struct rig *r = *state;
    accepted_with(r, A, 1, full);
    down(r, C);
    for (enum proposer_credit kind = CREDIT_ORDINARY; kind <= CREDIT_WITNESS_ONLY; kind++)
        assert_int_equal(proposer_check_credit(&r->p, r->now, kind, 5),
                         kind < CREDIT_ZEROING ? -ENOSPC : 0);
}

TEST(an_overwrite_waits_for_the_lease_of_a_voter_in_the_stream)
{
    struct rig *r = *state;
    assert_false(proposer_awaits_copy(&r->p, r->now, r->now, false));
    assert_true(proposer_awaits_copy(&r->p, r->now + LEASE, r->now, false));
    assert_false(proposer_awaits_copy(&r->p, r->now + 2 * LEASE, r->now, false));
}

EACH_TEST(WITH(setup_coded, teardown));
