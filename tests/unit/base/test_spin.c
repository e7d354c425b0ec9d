/* SPDX-License-Identifier: Apache-2.0 */
/* The rules that decide whether a reactor polls, in simulated time. */

#include "base/io/spin.h"
#include "tests/lib/test.h"

#define US UINT64_C(1000)

/* Records n equal waits, and returns the total time that the reactor polled in them. */
static uint64_t waits(struct spin *s, unsigned n, uint64_t wait_ns, unsigned depth)
{
    uint64_t polled_ns = 0;
    for (unsigned i = 0; i < n; i++) {
        uint64_t window_ns = spin_window_ns(s, 0);
        polled_ns += window_ns < wait_ns ? window_ns : wait_ns;
        spin_waited(s, wait_ns, depth);
    }
    return polled_ns;
}

static struct spin polling_fully(void)
{
    struct spin s = {0};
    waits(&s, 100, SPIN_MAX_NS, 1);
    assert_int_equal(spin_window_ns(&s, 0), SPIN_MAX_NS);
    return s;
}

TEST(the_window_covers_short_waits)
{
    struct spin s = {0};
    waits(&s, 100, 20 * US, 1);
    assert_in_range(spin_window_ns(&s, 0), 20 * US, 50 * US);
    waits(&s, 1, 290 * US, 1);
    waits(&s, 1, 5 * US, 1);
    assert_int_equal(spin_window_ns(&s, 0), SPIN_MAX_NS);
}

TEST(long_waits_cost_two_windows_in_total)
{
    struct spin s = polling_fully();
    assert_in_range(waits(&s, 1000, SPIN_MAX_NS + 1, 1), SPIN_MAX_NS, 2 * SPIN_MAX_NS);
    assert_int_equal(spin_window_ns(&s, 0), 0);
}

TEST(short_waits_between_disk_flushes_are_polled)
{
    struct spin s = {0};
    for (unsigned i = 0; i < 100; i++) {
        waits(&s, 1, 1200 * US, 1);
        waits(&s, 1, 100 * US, 0);
    }
    waits(&s, 1, 1200 * US, 1);
    assert_int_equal(waits(&s, 1, 100 * US, 0), 100 * US);
}

TEST(heartbeats_and_their_replies_are_not_polled)
{
    struct spin s = polling_fully();
    waits(&s, 1, 200 * NS_PER_MS, 0);
    for (unsigned i = 0; i < 1000; i++) {
        assert_int_equal(waits(&s, 10, 50 * US, 0), 0);
        assert_int_equal(waits(&s, 1, 20 * NS_PER_MS, 0), 0);
    }
}

TEST(a_deep_queue_stops_polling)
{
    struct spin s = polling_fully();
    waits(&s, 2, 20 * US, 32);
    /* A deep queue is empty now and then, when a whole batch has just completed. */
    for (unsigned i = 0; i < 100; i++) {
        assert_int_equal(waits(&s, 3, 20 * US, 10), 0);
        assert_int_equal(waits(&s, 1, 20 * US, 0), 0);
    }
    waits(&s, 20, 20 * US, 1);
    assert_int_equal(spin_window_ns(&s, 0), SPIN_MAX_NS);
}

TEST(a_long_yield_pauses_polling)
{
    struct spin s = polling_fully();
    uint64_t now = 5000 * NS_PER_S;
    spin_yielded(&s, now, 50 * US);
    assert_int_equal(spin_window_ns(&s, now), SPIN_MAX_NS);
    spin_yielded(&s, now, 3 * NS_PER_MS);
    assert_int_equal(spin_window_ns(&s, now + 30 * NS_PER_MS), 0);
    spin_yielded(&s, now, 3600 * NS_PER_S); /* the process was stopped */
    assert_int_equal(spin_window_ns(&s, now + NS_PER_S), SPIN_MAX_NS);
}

TEST(lasting_contention_makes_attempts_rare)
{
    struct spin s = polling_fully();
    uint64_t now = 5000 * NS_PER_S, end = now + 60 * NS_PER_S;
    unsigned attempts = 0;
    for (; now < end; now += NS_PER_MS)
        if (spin_window_ns(&s, now)) {
            attempts++;
            now += 3 * NS_PER_MS;
            spin_yielded(&s, now, 3 * NS_PER_MS);
        }
    assert_in_range(attempts, 50, 70);
    /* After the contention has ended, a single loss causes only a short pause. */
    now += 2 * NS_PER_S;
    spin_yielded(&s, now, NS_PER_MS);
    assert_int_equal(spin_window_ns(&s, now + 20 * NS_PER_MS), SPIN_MAX_NS);
}
