/* SPDX-License-Identifier: Apache-2.0 */
/* The last resort (docs/internals/resync.md "Recovery"): the other voters are gone for good, and an
 * operator makes what stands at one replica the group's. When that is refused, and what it leaves.
 */
#include "tests/lib/consensus/acceptor_rig.h"

static const struct uuid two = {{2}}, three = {{3}};

/* Slots 1 to 5 of A(1) on disk, and this replica is one of three voters; `s` says more. */
static void survivor(struct rig *r, struct acceptor_state s)
{
    struct paxos_log log = {.n = 1, .cap = 1, .run = (struct run[]){{A(1), 1, 5}}};
    s.promised = A(1);
    s.restarted = true;
    if (!s.log)
        s.log = &log;
    if (s.committed.n_voters == 0)
        s.committed = (struct membership){.n_voters = 3, .voter = {r->identity, two, three}};
    begin(r, &s);
}

static void recover(struct rig *r)
{
    struct entry *e = member(r, 0, A(0), 1);
    e->u[0].membership.voter[0] = r->identity;
    step(r,
         (struct acceptor_event){
             .type = ACCEPTOR_RECOVER, .entries = &e, .n_entries = 1, .proposer = B(1).proposer});
}

static bool refused_for(const struct rig *r, const char *what)
{
    const char *why = acceptor_may_recover(&r->a, r->now);
    return why && strstr(why, what);
}

/* ---- what it leaves ---- */

/* What stands here is the group's, without what rot has taken. */
TEST(test_a_survivor_is_made_the_group)
{
    struct rig *r = *state;
    survivor(r, (struct acceptor_state){.n_lost = 1, .lost = (uint64_t[]){4}, .commit = 2});
    recover(r);
    assert_int_equal(find(r, ACCEPTOR_CUT)->slot, 4); /* its value is nowhere, and 5 stood on it */
    assert_int_equal(find(r, ACCEPTOR_APPEND)->slot, 4);
    assert_int_equal(count(r, ACCEPTOR_PROMISE), 1);
    assert_int_equal(find(r, ACCEPTOR_COMMIT)->slot,
                     3); /* the change itself not before it is durable */
    assert_true(holds(r, 3, A(1)) && holds(r, 4, B(2)));
    assert_int_equal(r->a.n_lost, 0);
    all_durable(r);
    assert_int_equal(find(r, ACCEPTOR_COMMIT)->slot, 4);
    assert_int_equal(r->a.committed.n_voters, 1);
    assert_int_equal(r->a.committed.slot, 4);
    assert_false(r->a.has_uncommitted);
    assert_true(refused_for(r, "only voter already")); /* once is enough */
    prepare(r, A(2), 0);
    assert_non_null(sent(r, MSG_NACK)); /* whoever was under way is outbid */
}

/* Entries that nobody announced as chosen are the group's as well: nobody can say any more that
 * they were not. */
TEST(test_a_survivor_without_rot_keeps_all_it_has)
{
    struct rig *r = *state;
    survivor(r, (struct acceptor_state){.commit = 2});
    recover(r);
    assert_null(find(r, ACCEPTOR_CUT));
    assert_int_equal(find(r, ACCEPTOR_APPEND)->slot, 6);
    assert_int_equal(find(r, ACCEPTOR_COMMIT)->slot, 5);
    assert_true(holds(r, 5, A(1)) && holds(r, 6, B(2)));
    all_durable(r);
    assert_int_equal(find(r, ACCEPTOR_COMMIT)->slot, 6);
    assert_int_equal(r->a.committed.slot, 6);
    prepare(r, B(3), 0); /* the next front end needs nobody else */
    const struct msg *p = &sent(r, MSG_PROMISE)->msg;
    assert_int_equal(p->u.promise.commit.slot, 6);
    assert_int_equal(p->u.promise.n_memberships, 1);
    assert_int_equal(p->u.promise.memberships[0].n_voters, 1);
    assert_true(uuid_equal(&p->u.promise.memberships[0].voter[0], &r->identity));
}

/* A lone voter was about to get company, which is gone before it voted: without this no quorum
 * would ever be there again. */
TEST(test_a_lone_voter_takes_back_a_change_under_way)
{
    struct rig *r = *state;
    struct membership alone = {.n_voters = 1, .size_blocks = 70, .voter = {r->identity}},
                      both = {
                          .slot = 3, .n_voters = 2, .size_blocks = 80, .voter = {r->identity, two}};
    survivor(r, (struct acceptor_state){.committed = alone, .uncommitted = &both, .commit = 2});
    assert_null(acceptor_may_recover(&r->a, r->now));
    recover(r);
    assert_non_null(find(r, ACCEPTOR_MEMBERSHIP));
    all_durable(r);
    assert_int_equal(r->a.committed.slot, 6);
    assert_int_equal(r->a.committed.n_voters, 1);
    assert_false(r->a.has_uncommitted);
    assert_true(acceptor_is_voter(&r->a));
    assert_int_equal(r->a.committed.size_blocks,
                     80); /* its size is that of the log which counts now */
    assert_true(refused_for(r, "only voter already"));
}

/* It already had all data, and was about to vote together with the only other voter. */
TEST(test_a_complete_learner_is_made_the_group)
{
    struct rig *r = *state;
    survivor(r, (struct acceptor_state){
                    .committed = {.slot = 3, .n_voters = 1, .size_blocks = 70, .voter = {two}},
                    .commit = 4});
    assert_null(acceptor_may_recover(&r->a, r->now));
    recover(r);
    all_durable(r);
    assert_int_equal(r->a.committed.slot, 6);
    assert_int_equal(r->a.committed.n_voters, 1);
    assert_int_equal(r->a.committed.size_blocks, 70);
    assert_true(acceptor_is_voter(&r->a));
    prepare(r, B(3), 0);
    assert_int_equal(sent(r, MSG_PROMISE)->msg.u.promise.commit.slot, 6);
}

static struct label recover_rollback(struct rig *r, uint64_t snapshot)
{
    struct membership m = {.slot = 5,
                           .n_voters = 3,
                           .size_blocks = 70,
                           .voter = {r->identity, two, three},
                           .label = {.rewrite = LABEL_REWRITE_ROLLBACK,
                                     .rollback_to = snapshot,
                                     .rollback_from = 4,
                                     .table_version = 7}};
    survivor(r, (struct acceptor_state){
                    .n_lost = 1, .lost = (uint64_t[]){3}, .commit = 2, .committed = m});
    recover(r);
    all_durable(r);
    assert_int_equal(r->a.committed.label.table_version, 7);
    return r->a.committed.label;
}

TEST(test_a_rollback_goes_on_in_the_shorter_log)
{
    struct label label = recover_rollback(*state, 2);
    assert_int_equal(label.rewrite, LABEL_REWRITE_ROLLBACK);
    assert_int_equal(label.rollback_from, 2);
}

TEST(test_a_rollback_ends_if_its_snapshot_is_cut)
{
    struct label label = recover_rollback(*state, 3);
    assert_int_equal(label.rewrite, LABEL_REWRITE_NONE);
    assert_int_equal(label.rollback_to | label.rollback_from, 0);
}

/* The membership that was committed last stood behind what rot has taken. */
TEST(test_a_committed_membership_is_cut_as_well)
{
    struct rig *r = *state;
    struct membership first = {.slot = 4,
                               .n_voters = 3,
                               .size_blocks = 70,
                               .voter = {r->identity, two, three}},
                      second = first;
    second.slot = 5;
    survivor(r, (struct acceptor_state){.n_lost = 1,
                                        .lost = (uint64_t[]){2},
                                        .commit = 1,
                                        .committed = first,
                                        .uncommitted = &second});
    recover(r);
    all_durable(r);
    assert_int_equal(r->a.committed.slot, 2);
    assert_int_equal(r->a.committed.n_voters, 1);
    assert_int_equal(r->a.committed.size_blocks, 70);
    assert_true(refused_for(r, "only voter already"));
}

/* No other replica can supply the value, so a proposer would wait for ever. */
TEST(test_the_only_voter_gives_up_a_lost_value)
{
    struct rig *r = *state;
    survivor(r, (struct acceptor_state){.n_lost = 1,
                                        .lost = (uint64_t[]){2},
                                        .commit = 1,
                                        .committed = {.n_voters = 1, .voter = {r->identity}}});
    assert_null(acceptor_may_recover(&r->a, r->now));

    recover(r);
    all_durable(r);
    assert_int_equal(r->a.committed.slot, 2);
    assert_true(refused_for(r, "only voter already"));
}

/* Catch-up has stored the entries of a session that this replica never promised. */
TEST(test_the_new_ballot_exceeds_that_of_the_log)
{
    struct rig *r = *state;
    struct paxos_log log = {.n = 2, .cap = 2, .run = (struct run[]){{A(1), 1, 3}, {A(7), 4, 5}}};
    survivor(r, (struct acceptor_state){.log = &log, .commit = 2});
    recover(r);
    assert_true(holds(r, 6, B(8)));
    assert_true(paxos_log_valid(&r->a.log));
}

/* The entry is durable, but the crash came before its commit was recorded. */
TEST(test_a_restart_finishes_a_recovery)
{
    struct rig *r = *state;
    struct membership alone = {
        .slot = 5, .n_voters = 1, .voter = {r->identity}, .label.recoveries = 1};
    survivor(r, (struct acceptor_state){.uncommitted = &alone, .commit = 2});
    r->now += LEASE;
    prepare(r, B(3), 0);
    assert_int_equal(find(r, ACCEPTOR_COMMIT)->slot, 5);
    const struct msg *p = &sent(r, MSG_PROMISE)->msg;
    assert_int_equal(p->u.promise.n_memberships, 1);
    assert_int_equal(p->u.promise.memberships[0].label.recoveries, 1);

    survivor(r, (struct acceptor_state){
                    .uncommitted = &alone, .commit = 2, .n_lost = 1, .lost = (uint64_t[]){4}});
    assert_int_equal(r->a.commit, 3);

    /* A quarantined member has not recorded the new identity that the entry lists. */
    alone.voter[0] = two;
    survivor(r, (struct acceptor_state){.uncommitted = &alone, .commit = 2});
    assert_int_equal(r->a.commit, 2);
    assert_null(acceptor_may_recover(&r->a, r->now));
}

/* ---- when it is refused ---- */

TEST(test_who_has_nothing_to_say_is_not_recovered)
{
    struct rig *r = *state;
    survivor(r, (struct acceptor_state){0});
    assert_null(acceptor_may_recover(&r->a, r->now));
    acceptor_set_needs_resync(&r->a, true);
    assert_true(refused_for(r, "has no data yet"));
    survivor(r, (struct acceptor_state){.commit = 3, .needs_resync = true});
    assert_null(acceptor_may_recover(&r->a, r->now));
    survivor(r, (struct acceptor_state){.committed = {.n_voters = 2, .voter = {two, three}},
                                        .retired = true});
    assert_true(refused_for(r, "voted out"));
    survivor(r, (struct acceptor_state){.committed = {.n_voters = 1, .voter = {r->identity}}});
    assert_true(refused_for(r, "only voter already"));
}

TEST(test_a_witness_is_not_recovered)
{
    struct rig *r = *state;
    survivor(r, (struct acceptor_state){0});
    r->a.identity.b[MEMBER_POSITION_BYTE] = POSITION_WITNESS;
    assert_true(refused_for(r, "it is a witness"));
}

/* Somebody may be reading under it, and would read what is about to be superseded. */
TEST(test_not_while_somebody_may_hold_a_lease)
{
    struct rig *r = *state;
    survivor(r, (struct acceptor_state){0});
    prepare(r, A(2), LEASE);
    all_durable(r);
    assert_true(refused_for(r, "lease"));
    r->now += LEASE - 1;
    assert_true(refused_for(r, "lease"));
    r->now++;
    assert_null(acceptor_may_recover(&r->a, r->now));
    /* A holder without a quorum asks for no lease, but its clients still use the volume. */
    beat(r, A(2), 0, (struct log_pos){0});
    assert_true(refused_for(r, "lease"));
    r->now += LEASE;
    assert_null(acceptor_may_recover(&r->a, r->now));
    /* After a restart, the acceptor does not know whether the lease still runs. */
    survivor(r, (struct acceptor_state){.max_lease_ns = LEASE});
    assert_true(refused_for(r, "lease"));
    r->now += LEASE;
    assert_null(acceptor_may_recover(&r->a, r->now));
    /* A take-over by force is under way. */
    say(r, 1, (struct msg){.type = MSG_FORCE, .ballot = A(4), .u.force = {.expiry_ns = LEASE}});
    assert_true(refused_for(r, "lease"));
    r->now += LEASE;
    assert_null(acceptor_may_recover(&r->a, r->now));
}

/* The membership needs a place in the tables, and there is no refusing it half way. */
TEST(test_not_while_a_table_is_full)
{
    struct rig *r = *state;
    struct paxos_log log = EMPTY_LOG;
    for (uint64_t s = 1; s <= RUNS_MAX; s++) {
        struct ballot e = A(s);
        assert_true(paxos_log_append(&log, s, &e));
    }
    survivor(r, (struct acceptor_state){.log = &log, .commit = RUNS_MAX});
    assert_true(refused_for(r, "busy"));
    step(r, (struct acceptor_event){.type = ACCEPTOR_TRIM, .trim = 1}); /* by the next checkpoint */
    assert_null(acceptor_may_recover(&r->a, r->now));

    survivor(r, (struct acceptor_state){0});
    stream(r, A(2), pos(5, A(1)));
    for (uint64_t s = 6, lease = 1; acceptor_has_room(&r->a);
         s++) { /* a record between two appends: each is a run */
        accept_on(r, 1, A(2), entry(r, s, A(2)), 0);
        beat(r, A(2), lease++, pos(0, A(0)));
    }
    r->now += MS; /* no lease is in the way */
    assert_true(refused_for(r, "busy"));
    all_durable(r);
    assert_null(acceptor_may_recover(&r->a, r->now));
}

EACH_TEST(WITH(setup, teardown));
