/* SPDX-License-Identifier: Apache-2.0 */
/* How the runs of many mirrors share the link to a site. */
#include "base/util/text.h"
#include "manager/mirror/turns.h"
#include "tests/lib/test.h"

#define RUNS 40u

static struct list all;
static struct turn turn[RUNS];
static uint64_t now_ns;

static int setup(void **state)
{
    list_init(&all);
    for (unsigned i = 0; i < RUNS; i++) {
        turn[i] = (struct turn){.site = "a"};
        list_push_back(&all, &turn[i].link);
    }
    return 0;
}

EACH_TEST(WITH(setup, NULL));

/* The run works or waits for a second. Returns true if it has a turn afterward. */
static bool step(struct turn *t)
{
    now_ns += NS_PER_S / RUNS;
    bool has_turn = turn_continues(&all, t, now_ns) || turn_ask(&all, t, now_ns) == 0;
    unsigned n_held = 0;
    for (unsigned i = 0; i < RUNS; i++)
        n_held += turn[i].state == TURN_HELD && strcmp(turn[i].site, t->site) == 0;
    assert_in_range(n_held, 0, TURNS_PER_SITE);
    return has_turn;
}

TEST(large_rounds_share_the_link_and_let_a_small_round_pass)
{
    unsigned held_s[RUNS] = {0};
    for (unsigned s = 0; s < 1200; s++) {
        for (unsigned i = 1; i < RUNS; i++)
            held_s[i] += step(&turn[i]);
        if (s < 200) /* Each of the others has used up its first slice by then. */
            continue;
        assert_true(step(&turn[0]));
        turn_end(&turn[0]);
    }
    for (unsigned i = 1; i < RUNS; i++)
        assert_in_range(held_s[i], 40, 80);
}

TEST(small_rounds_do_not_starve_a_large_one)
{
    unsigned held_s = 0;
    for (unsigned s = 0; s < 300; s++) {
        for (unsigned i = 0; i < 3; i++)
            held_s += step(&turn[i]) && i == 0;
        for (unsigned i = 3; i < 9; i++) {
            if (turn[i].state == TURN_HELD)
                turn_end(&turn[i]);
            step(&turn[i]);
        }
    }
    assert_in_range(held_s, 100, 300);
}

TEST(each_site_has_its_own_turns_and_its_own_rate)
{
    TEXT_SET(turn[9].site, "b");
    for (unsigned i = 0; i < TURNS_PER_SITE; i++) {
        assert_int_equal(turn_ask(&all, &turn[i], now_ns), 0);
        assert_int_equal(turn_pay(&all, &turn[i], now_ns, 500, 1000), 500 * (i + 1));
    }
    assert_int_not_equal(turn_ask(&all, &turn[8], now_ns), 0);
    assert_int_equal(turn_ask(&all, &turn[9], now_ns), 0);
    assert_int_equal(turn_pay(&all, &turn[9], now_ns, 500, 1000), 500);
    turn_end(&turn[2]);
    assert_int_equal(turn_pay(&all, &turn[0], now_ns + NS_PER_S, 500, 1000), 1000);
    assert_int_equal(turn_pay(&all, &turn[0], now_ns, 500, 0), 0);
}
