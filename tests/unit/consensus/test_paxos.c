/* SPDX-License-Identifier: Apache-2.0 */
/* Logs as runs of one ballot each: finding the last place that two have in common, their order, and
 * what may come from outside. */
#include "tests/lib/consensus/acceptor_rig.h"

/* ---- logs as runs ---- */

TEST(test_log_match)
{
    struct paxos_log *a = &EMPTY_LOG, *b = &EMPTY_LOG;
    struct log_pos m;
    assert_true(paxos_log_match(a, b, &m));
    assert_int_equal(m.slot, 0);
    for (uint64_t s = 1; s <= 10; s++) {
        struct ballot e = s <= 3   ? A(1)
                          : s <= 7 ? A(2)
                                   : A(4),
                      f = s <= 3   ? A(1)
                          : s <= 5 ? A(2)
                                   : B(3);
        assert_true(paxos_log_append(a, s, &e));
        assert_true(paxos_log_append(b, s, &f));
    }
    assert_true(paxos_log_match(a, b, &m));
    assert_int_equal(m.slot, 5);
    paxos_log_trim(b, 4);
    assert_true(paxos_log_match(a, b, &m));
    assert_int_equal(m.slot, 5);
    paxos_log_trim(b, 5);
    assert_true(paxos_log_match(a, b, &m));
    assert_int_equal(m.slot, 5);
    paxos_log_trim(b, 6);
    assert_false(paxos_log_match(a, b, &m));
    assert_false(paxos_log_match(b, a, &m));
    paxos_log_cut(a, 6);
    assert_false(paxos_log_match(a, b, &m));
    assert_true(paxos_log_match(a, a, &m));
    assert_int_equal(m.slot, 5);
}

/* Wrong rule 1: the ballot of the last entry decides, then the length; not the length, not the last
 * contact. */
TEST(test_order_of_logs)
{
    struct log_pos longer = pos(9, A(1)), newer = pos(5, A(2)), newest = pos(6, A(2));
    assert_true(log_pos_compare(&newer, &longer) > 0);
    assert_true(log_pos_compare(&newest, &newer) > 0);
    assert_int_equal(log_pos_compare(&newer, &newer), 0);
}

TEST(test_runs_from_outside_are_checked)
{
    struct log_pos base = pos(2, A(1));
    struct run ok[] = {{A(1), 3, 4}, {A(2), 5, 5}};
    assert_true(paxos_runs_valid(&base, 2, ok));
    struct run gap[] = {{A(1), 4, 4}}, reversed[] = {{A(1), 3, 2}},
               falls[] = {{A(2), 3, 3}, {A(1), 4, 4}}, twice[] = {{A(2), 3, 3}, {A(2), 4, 4}},
               below[] = {{A(0), 3, 3}};
    assert_false(paxos_runs_valid(&base, 1, gap));
    assert_false(paxos_runs_valid(&base, 1, reversed));
    assert_false(paxos_runs_valid(&base, 2, falls));
    assert_false(paxos_runs_valid(&base, 2, twice));
    assert_false(paxos_runs_valid(&base, 1, below));
    assert_false(paxos_runs_valid(&base, RUNS_MAX + 1, ok));
    uint64_t lost[] = {3, 5};
    assert_true(paxos_lost_valid(2, lost, 2, 5));
    assert_false(paxos_lost_valid(2, lost, 3, 5));
    assert_false(paxos_lost_valid(2, lost, 2, 4));
    uint64_t same[] = {3, 3};
    assert_false(paxos_lost_valid(2, same, 2, 5));
}

/* ---- committed histories ---- */

static void add(struct log_history *h, uint64_t first, uint64_t last, struct ballot e)
{
    for (uint64_t slot = first; slot <= last; slot++)
        log_history_add(h, &(struct log_pos){.slot = slot, .e = e});
    assert_true(log_history_is_valid(h));
}

static void assert_conflict(const struct log_history *a, const struct log_history *b, uint64_t slot)
{
    assert_int_equal(log_history_conflict(a, b), slot);
    assert_int_equal(log_history_conflict(b, a), slot);
}

TEST(test_prefixes_of_one_log_never_conflict)
{
    struct log_history whole = {0}, prefix = {0};
    for (uint64_t slot = 1; slot <= 30; slot++)
        add(&whole, slot, slot, A(1 + slot / 4));
    for (uint64_t slot = 1; slot <= 30; slot++) {
        struct log_pos at = pos(slot, A(1 + slot / 4));
        log_history_add(&prefix, &at);
        assert_int_equal(log_history_conflict_at(&whole, &at), 0);
        assert_conflict(&whole, &prefix, 0);
        assert_true(log_history_agree(&whole, &prefix));
    }
}

TEST(test_histories_conflict_where_ballots_differ)
{
    struct log_history a = {0}, b = {0};
    add(&a, 1, 5, A(1));
    add(&b, 1, 5, A(1));
    add(&b, 6, 100, B(2));
    assert_conflict(&a, &b, 0);
    add(&a, 6, 6, A(1));
    assert_conflict(&a, &b, 6);
    assert_false(log_history_agree(&a, &b));
    assert_int_equal(log_history_conflict_at(&b, &(struct log_pos){.slot = 6, .e = A(1)}), 6);
}

TEST(test_a_gap_proves_only_a_falling_ballot)
{
    struct log_history resynced = {0}, lower = {0}, higher = {0};
    add(&resynced, 1, 5, A(1));
    add(&resynced, 50, 60, B(3));
    add(&lower, 1, 20, A(1));
    assert_conflict(&resynced, &lower, 0);
    add(&higher, 1, 5, A(1));
    add(&higher, 6, 20, A(4));
    assert_conflict(&resynced, &higher, 6);
}

TEST(test_a_full_history_drops_its_oldest_run)
{
    struct log_history h = {0}, old = {0};
    add(&old, 1, 2, A(1));
    for (uint64_t slot = 1; slot <= HISTORY_RUNS + 1; slot++)
        add(&h, slot, slot, A(slot));
    assert_int_equal(h.n, HISTORY_RUNS);
    assert_conflict(&h, &old, 2);
    add(&h, HISTORY_RUNS + 2, HISTORY_RUNS + 2, A(HISTORY_RUNS + 2));
    assert_conflict(&h, &old, 0);
    assert_false(log_history_agree(&h, &old));
}

TEST(test_the_lowest_of_several_conflicts_is_reported)
{
    struct log_history a = {0}, b = {0};
    add(&a, 1, 10, A(1));
    add(&b, 1, 5, A(1));
    add(&b, 6, 7, B(2));
    add(&b, 8, 9, A(3));
    assert_conflict(&a, &b, 6);
}

TEST(test_a_falling_ballot_restarts_the_history)
{
    struct log_history h = {0}, other = {0};
    add(&h, 1, 5, B(2));
    add(&h, 6, 7, A(1));
    assert_int_equal(h.n, 1);
    add(&other, 1, 7, A(1));
    assert_conflict(&h, &other, 0);
}

EACH_TEST(WITH(setup, teardown));
