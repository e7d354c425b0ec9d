/* SPDX-License-Identifier: Apache-2.0 */
/* When a reactor polls, and when it leaves it. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include "base/io/spin.h"

#define US UINT64_C(1000)

static void test_short_waits_are_polled_for(void **state)
{
    struct spin s = {.max_ns = 100 * US};
    assert_int_equal(spin_window_ns(&s, 0), 0);
    spin_waited(&s, 20 * US);
    assert_in_range(spin_window_ns(&s, 0), 20 * US, 50 * US);
    spin_waited(&s, 90 * US);
    spin_waited(&s, 5 * US);
    assert_int_equal(spin_window_ns(&s, 0), s.max_ns);
}

static void test_long_waits_cost_two_windows_in_all(void **state)
{
    struct spin s = {.max_ns = 100 * US};
    uint64_t polled_ns = 0;
    spin_waited(&s, s.max_ns);
    for (unsigned i = 0; i < 1000; i++) {
        polled_ns += spin_window_ns(&s, 0);
        spin_waited(&s, s.max_ns + 1);
    }
    assert_in_range(polled_ns, s.max_ns, 2 * s.max_ns);
    assert_int_equal(spin_window_ns(&s, 0), 0);
}

static void test_rests_beside_somebody_who_computes(void **state)
{
    struct spin s = {.max_ns = 100 * US};
    uint64_t now = 5000 * NS_PER_S;
    spin_waited(&s, s.max_ns);
    spin_yielded(&s, now, 50 * US);
    assert_int_equal(spin_window_ns(&s, now), s.max_ns);
    spin_yielded(&s, now, 3 * NS_PER_MS);
    assert_int_equal(spin_window_ns(&s, now + 30 * NS_PER_MS), 0);
    spin_yielded(&s, now, 3600 * NS_PER_S); /* it was stopped */
    assert_int_equal(spin_window_ns(&s, now + NS_PER_S), s.max_ns);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_short_waits_are_polled_for),
        cmocka_unit_test(test_long_waits_cost_two_windows_in_all),
        cmocka_unit_test(test_rests_beside_somebody_who_computes),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
