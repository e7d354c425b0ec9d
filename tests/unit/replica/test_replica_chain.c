/* SPDX-License-Identifier: Apache-2.0 */
/* The last voter of a chained write. The holder and the passing voter are scripted. */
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
static struct rr_probe *begin(uint64_t features)
{
    memset(&pulls, 0, sizeof pulls);
    struct rr *rr = rr_begin(1);
    rr->source_features = features;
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
    struct rr_probe *holder = begin(HELLO_CHAINS);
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
    struct rr_probe *holder = begin(HELLO_CHAINS);
    chain(holder, 1, holder->rr->member[1]);
    pass(holder->rr, 1, FILL + 1);
    end_refused(holder);
}

TEST(blocks_that_arrive_after_a_higher_promise_are_refused)
{
    struct rr_probe *holder = begin(HELLO_CHAINS);
    chain(holder, 1, holder->rr->member[1]);
    rr_prepare(rr_greet(holder->rr, ROLE_FRONTEND), COUNTER + 1, 0);
    pass(holder->rr, 1, FILL);
    end_refused(holder);
}

TEST(a_front_end_without_the_stream_causes_no_pull)
{
    struct rr *rr = begin(HELLO_CHAINS)->rr;
    struct rr_probe *other = rr_greet(rr, ROLE_FRONTEND);
    chain(other, 1, rr->member[1]);
    assert_int_equal(pulls.n, 0);
    assert_true(rr_group(rr)->acceptor.stream != ACCEPTOR_NO_LINK);
    end_refused(other);
}

TEST(only_a_voter_is_asked)
{
    struct rr_probe *holder = begin(HELLO_CHAINS);
    struct uuid stranger = holder->rr->member[1];
    stranger.b[sizeof stranger.b - 1] ^= 1;
    chain(holder, 1, stranger);
    assert_int_equal(pulls.n, 0);
    end_refused(holder);
}

TEST(an_older_peer_gets_no_pull)
{
    struct rr_probe *holder = begin(0);
    chain(holder, 1, holder->rr->member[1]);
    assert_int_equal(holder->rr->n_source_connects, 1);
    assert_int_equal(pulls.n, 0);
    end_refused(holder);
}

TEST(a_member_is_dropped_during_a_pull)
{
    struct rr_probe *holder = begin(HELLO_CHAINS);
    struct rr *rr = holder->rr;
    chain(holder, 1, rr->member[1]);
    rr_drop(rr);
    pass(rr, 1, FILL);
    rr_expect_nothing_left(rr);
    rr_free(rr);
}
