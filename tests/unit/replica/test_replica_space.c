/* SPDX-License-Identifier: Apache-2.0 */
/* Credits, and streams that meet a full disk. */
#include "tests/lib/replica/replica_harness.h"
#include "replica/resync/behind.h"
#include "replica/server/accept_backlog.h"

#define WRITE_BLOCKS 64u

static struct rr_probe *open_stream(struct rr *rr, uint64_t group)
{
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    p->group = group;
    rr_create_stream(p, 3, NS_PER_S);
    return p;
}

static uint64_t credit_of(struct rr_probe *p)
{
    rr_beat(p, 3, 0);
    return rr_take(p, MSG_BEAT_ACK)->m.u.beat_ack.credits.blocks;
}

/* Writes regardless of credits until an entry does not fit. Returns that entry's slot. */
static uint64_t overfill(struct rr *rr, struct rr_probe *p)
{
    uint64_t slot = 0;
    while (rr->replica->backlogs->bytes == 0) {
        slot++;
        rr_accept(p, 3, rr_entry(rr, slot, 3, slot * WRITE_BLOCKS, WRITE_BLOCKS, 1), slot - 1);
        rr_run(rr, 10 * NS_PER_S);
    }
    assert_true(store_is_full(rr->replica->store));
    return slot;
}

TEST(only_open_streams_share_the_credits)
{
    struct rr *rr = rr_begin(1);
    struct rr_probe *p = open_stream(rr, RR_GROUP), *tool = rr_greet(rr, ROLE_TOOL);
    uint64_t alone = credit_of(p);
    for (tool->group = 100; tool->group < 130; tool->group++)
        rr_create(rr, tool);
    assert_int_equal(credit_of(p), alone);
    struct rr_probe *q = open_stream(rr, 100);
    uint64_t opened = q->got[q->next - 1].m.u.opened.credits.blocks;
    assert_true(opened > 0 && opened + credit_of(p) <= alone);
    wire_peer_close(&q->peer);
    rr_run(rr, NS_PER_S);
    assert_int_equal(credit_of(p), alone);
    rr_free(rr);
}

TEST(a_starved_front_end_gets_credits_without_asking)
{
    struct rr *rr = rr_begin(2);
    struct rr_probe *p = open_stream(rr, RR_GROUP);
    uint64_t slot = 0;
    for (; !store_is_full(rr->replica->store); slot++) {
        rr_accept(p, 3, rr_entry(rr, slot + 1, 3, slot * WRITE_BLOCKS, WRITE_BLOCKS, 1), slot);
        rr_run(rr, 10 * NS_PER_S);
    }
    slot++;
    rr_accept(p, 3, rr_bare_entry(rr, slot, 3, ENTRY_TRIM, RR_BLOCKS), slot - 1);
    assert_true(rr_accepted(p, slot).blocks < CHARGE_MAX_BLOCKS);
    rr_beat(p, 3, slot);
    rr_beat(p, 3, slot);
    rr_take(p, MSG_BEAT_ACK);
    struct credits told = rr_take(p, MSG_BEAT_ACK)->m.u.beat_ack.credits;
    assert_true(told.blocks < CHARGE_MAX_BLOCKS && told.growing);
    assert_true(rr_accepted(p, slot).blocks >= CHARGE_MAX_BLOCKS);
    assert_true(list_empty(&rr->replica->streams->starved));
    rr_free(rr);
}

static bool waits_after(struct rr_probe *p, struct rr_probe *sender, uint64_t notice)
{
    struct inventory_request request = {.notice.space = notice};
    rr_say(sender, (struct msg){.type = MSG_INVENTORY, .u.inventory = &request});
    rr_take(sender, MSG_INVENTORY_REPLY);
    rr_beat(p, 3, 0);
    return rr_take(p, MSG_BEAT_ACK)->m.u.beat_ack.credits.growing;
}

TEST(writes_wait_only_while_a_manager_promises_space)
{
    struct rr *rr = rr_begin(2);
    struct rr_probe *p = open_stream(rr, RR_GROUP);
    for (uint64_t slot = 0; !store_is_full(rr->replica->store); slot++) {
        rr_accept(p, 3, rr_entry(rr, slot + 1, 3, slot * WRITE_BLOCKS, WRITE_BLOCKS, 1), slot);
        rr_run(rr, 10 * NS_PER_S);
    }
    struct rr_probe *manager = rr_greet(rr, ROLE_MANAGER);
    assert_false(waits_after(p, rr_greet(rr, ROLE_TOOL), SPACE_PROMISED));
    assert_true(waits_after(p, manager, SPACE_PROMISED));
    assert_false(waits_after(p, manager, SPACE_WITHDRAWN));
    assert_true(waits_after(p, manager, SPACE_PROMISED));
    rr_run(rr, SPACE_PROMISE_NS / 2);
    assert_true(waits_after(p, manager, 0));
    rr_run(rr, SPACE_PROMISE_NS / 2);
    assert_false(waits_after(p, manager, 0));
    rr_free(rr);
}

/* The waiting write is not chosen, so the stream stays. A successor can free space. */
TEST(a_full_replica_takes_sessions_and_trims)
{
    struct rr *rr = rr_begin(3);
    struct rr_probe *p = open_stream(rr, RR_GROUP), *q = rr_greet(rr, ROLE_FRONTEND);
    uint64_t slot = overfill(rr, p);
    rr_run(rr, 10 * FULL_WAIT_NS);
    assert_true(rr_group(rr)->streaming && rr->replica->backlogs->bytes > 0);
    rr_prepare(q, 5, NS_PER_S);
    rr_open(q, 5, (struct log_pos){.slot = slot - 1, .e = rr_ballot(3)});
    rr_accept(q, 5, rr_bare_entry(rr, slot, 5, ENTRY_SESSION, 0), slot - 1);
    rr_accept(q, 5, rr_bare_entry(rr, slot + 1, 5, ENTRY_TRIM, RR_BLOCKS), slot);
    rr_accept(q, 5, rr_entry(rr, slot + 2, 5, 0, ENTRY_MAX_BLOCKS, 1), slot + 1);
    rr_accepted(q, slot + 2);
    assert_int_equal(rr->replica->backlogs->bytes, 0);
    rr_free(rr);
}

/* The peers cannot be reached, so the replica stays in catch-up. */
TEST(a_chosen_entry_that_does_not_fit_ends_the_stream)
{
    struct rr *rr = rr_begin(4);
    struct rr_probe *p = open_stream(rr, RR_GROUP);
    uint64_t slot = overfill(rr, p);
    struct msg open = {.type = MSG_OPEN,
                       .ballot = rr_ballot(3),
                       .u.open.at = {.slot = slot - 1, .e = rr_ballot(3)}};
    rr_beat(p, 3, slot);
    rr_run(rr, FULL_WAIT_NS);
    assert_int_equal(rr->replica->backlogs->bytes, 0);
    behind_note_state(rr_group(rr));
    assert_int_equal(rr_group(rr)->state, GROUP_BEHIND);
    rr_beat(p, 3, slot);
    rr_take(p, MSG_NACK); /* The front end learns that it has no stream. */
    rr_say(p, open);
    assert_int_equal(rr_take(p, MSG_NACK)->m.u.holder.full, 1);
    rr_free(rr);
}
