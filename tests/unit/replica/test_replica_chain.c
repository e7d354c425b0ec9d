/* SPDX-License-Identifier: Apache-2.0 */
/* One voter of a chained write. The holder and the other voter are scripted. */
#include "replica/server/accept_backlog.h"
#include "tests/lib/replica/replica_harness.h"

#define COUNTER 3u
#define BLOCKS 16u
#define FILL 0x5a /* The fuzzer's blocks have it too. */
#define SOON_NS (20 * NS_PER_MS)

static struct {
    struct rr_probe *connection;
    uint64_t cookie[4]; /* By slot. */
    unsigned n;
} pulls;

static void note_pull(struct rr_probe *p, const struct msg *m)
{
    if (m->type != MSG_PULL)
        return;
    pulls.connection = p;
    pulls.cookie[m->u.fetch.at.slot] = m->cookie;
    pulls.n++;
}

/* Returns the holder. */
static struct rr_probe *begin(void)
{
    memset(&pulls, 0, sizeof pulls);
    struct rr *rr = rr_begin(1);
    rr_source(rr, 1, note_pull);
    struct rr_probe *holder = rr_greet(rr, ROLE_FRONTEND);
    rr_create_stream(holder, COUNTER, 0);
    return holder;
}

static void chain(struct rr_probe *holder, uint64_t slot, struct uuid passing)
{
    struct entry *e = rr_entry(holder->rr, slot, COUNTER, 0, BLOCKS, FILL);
    rr_say(holder, (struct msg){.type = MSG_CHAINED,
                                .ballot = rr_ballot(COUNTER),
                                .u.chained = {0, passing, CHAIN_TRANSFER_MAX_NS, e}});
    entry_unref(e);
    rr_run(holder->rr, SOON_NS);
}

static void pass(struct rr *rr, uint64_t slot, uint8_t fill)
{
    struct entry *e = rr_entry(rr, slot, COUNTER, 0, BLOCKS, fill);
    rr_say(
        pulls.connection,
        (struct msg){.type = MSG_PULLED, .cookie = pulls.cookie[slot], .u.catchup_entry.entry = e});
    entry_unref(e);
    rr_run(rr, SOON_NS);
}

static uint64_t last_slot(struct rr *rr)
{
    return paxos_log_last(&rr_group(rr)->acceptor.log).slot;
}

static void end_refused(struct rr_probe *holder)
{
    rr_take(holder, MSG_NACK);
    assert_int_equal(last_slot(holder->rr), 0);
    assert_int_equal(holder->rr->replica->backlogs->bytes, 0);
    rr_free(holder->rr);
}

TEST(entries_keep_their_order_and_count_as_backlog)
{
    struct rr_probe *holder = begin();
    struct rr *rr = holder->rr;
    chain(holder, 1, rr->member[1]);
    rr_accept(holder, COUNTER, rr_entry(rr, 2, COUNTER, 0, 1, FILL), 0);
    chain(holder, 3, rr->member[1]);
    assert_true(rr->replica->backlogs->bytes > 2 * BLOCKS * BLOCK_SIZE);

    pass(rr, 3, FILL);
    assert_int_equal(last_slot(rr), 0);
    pass(rr, 1, FILL);
    rr_accepted(holder, 3);
    assert_int_equal(rr->replica->backlogs->bytes, 0);
    rr_free(rr);
}

TEST(other_blocks_than_the_holders_are_refused)
{
    struct rr_probe *holder = begin();
    chain(holder, 1, holder->rr->member[1]);
    pass(holder->rr, 1, FILL + 1);
    end_refused(holder);
}

TEST(blocks_that_arrive_after_a_higher_promise_are_refused)
{
    struct rr_probe *holder = begin();
    chain(holder, 1, holder->rr->member[1]);
    rr_prepare(rr_greet(holder->rr, ROLE_FRONTEND), COUNTER + 1, 0);
    pass(holder->rr, 1, FILL);
    end_refused(holder);
}

TEST(a_front_end_without_the_stream_causes_no_pull)
{
    struct rr *rr = begin()->rr;
    struct rr_probe *other = rr_greet(rr, ROLE_FRONTEND);
    chain(other, 1, rr->member[1]);
    assert_int_equal(pulls.n, 0);
    assert_true(rr_group(rr)->acceptor.stream != ACCEPTOR_NO_LINK);
    end_refused(other);
}

TEST(a_connection_that_stays_silent_is_replaced)
{
    struct rr_probe *holder = begin();
    struct rr *rr = holder->rr;
    for (unsigned i = 0; i < 2; i++) {
        chain(holder, 1, rr->member[1]);
        assert_int_equal(pulls.n, i + 1);
        rr_run(rr, 5 * NS_PER_S);
        rr_take(holder, MSG_NACK);
        assert_int_equal(pulls.connection->closed, i == 1);
        rr_open(holder, COUNTER, (struct log_pos){0});
    }
    rr_free(rr);
}

TEST(only_a_voter_is_asked)
{
    struct rr_probe *holder = begin();
    struct uuid stranger = holder->rr->member[1];
    stranger.b[sizeof stranger.b - 1] ^= 1;
    chain(holder, 1, stranger);
    assert_int_equal(pulls.n, 0);
    end_refused(holder);
}

TEST(a_member_is_dropped_during_a_pull)
{
    struct rr_probe *holder = begin();
    struct rr *rr = holder->rr;
    chain(holder, 1, rr->member[1]);
    rr_drop(rr);
    pass(rr, 1, FILL);
    rr_expect_nothing_left(rr);
    rr_free(rr);
}

/* ---- the passing voter ---- */

#define LARGE_BLOCKS 64u
#define LARGE_ENTRIES 32u /* They exceed the buffers of a connection. */

static bool background_sends(struct rr *rr)
{
    const struct background_clients *c = &store_background(rr->replica->store)->clients;
    return c->activity(c->user, true) & BACKGROUND_SENDS;
}

/* Returns a voter that reads nothing, so that its replies wait as they do on a full link. */
static struct rr_probe *connect_slow_voter(struct rr *rr, struct caller **ret_caller)
{
    struct rr_probe *voter = rr_greet(rr, ROLE_REPLICA);
    *ret_caller = container_of(rr->replica->server.callers.prev, struct caller, link);
    (*ret_caller)->identity = rr->disk[1].identity;
    wire_peer_pause(&voter->peer, true);
    return voter;
}

TEST(background_work_does_not_pay_for_passed_blocks)
{
    struct rr_probe *holder = begin();
    struct rr *rr = holder->rr;
    struct caller *caller;
    struct rr_probe *voter = connect_slow_voter(rr, &caller);

    struct log_pos at = {.e = rr_ballot(COUNTER)};
    while (at.slot++ < LARGE_ENTRIES && caller->replies.all_bytes == 0) {
        rr_say(voter, (struct msg){.type = MSG_PULL, .cookie = at.slot, .u.fetch.at = at});
        rr_accept(holder, COUNTER, rr_entry(rr, at.slot, COUNTER, 0, LARGE_BLOCKS, FILL),
                  at.slot - 1);
        rr_accepted(holder, at.slot);
        rr_beat(holder, COUNTER, at.slot);
        rr_applied(rr, at.slot);
    }
    assert_true(caller->replies.all_bytes > 0);
    assert_false(background_sends(rr));

    at.slot--;
    rr_ask_blocks(voter, LARGE_ENTRIES + 1, 0, LARGE_BLOCKS, at);
    rr_run(rr, NS_PER_S);
    assert_true(background_sends(rr));
    rr_free(rr);
}
