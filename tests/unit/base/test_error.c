/* SPDX-License-Identifier: Apache-2.0 */
/* The filter that keeps repeated failures out of the log. */
#include <stdio.h>

#include "base/io/error.h"
#include "base/util/why.h"
#include "tests/lib/test.h"

TEST(alternating_causes_are_admitted_once_each)
{
    struct error_filter f = {0};
    for (uint64_t s = 0; s < 1000; s++)
        assert_int_equal(
            error_filter_admits(&f, s * NS_PER_S, s % 2 ? "timed out" : "no route to host"), s < 2);
    assert_true(error_filter_admits(&f, 1000 * NS_PER_S, "refused"));
}

TEST(a_cause_that_returns_after_a_pause_is_admitted_again)
{
    struct error_filter f = {0};
    assert_true(error_filter_admits(&f, 0, "refused"));
    assert_true(error_filter_admits(&f, ERROR_FILTER_FORGET_NS, "refused"));
}

TEST(a_full_filter_forgets_the_oldest_cause)
{
    struct error_filter f = {0};
    char text[16];
    for (unsigned i = 0; i <= ERROR_FILTER_CAUSES; i++) {
        snprintf(text, sizeof text, "cause %u", i);
        assert_true(error_filter_admits(&f, i, text));
    }
    assert_false(error_filter_admits(&f, 100, "cause 1"));
    assert_true(error_filter_admits(&f, 101, "cause 0"));
}

TEST(a_reason_has_no_control_characters)
{
    struct why why;
    why_set(&why, "%s", "\033[ \xc2\x9b[ \x9b[ \xc3\x9b\n");
    assert_string_equal(why.text, " [   [  [ \xc3\x9b ");
}
