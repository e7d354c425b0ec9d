/* SPDX-License-Identifier: Apache-2.0 */
/* The codes of REFUSED. */
#include "base/rpc/refusal.h"
#include "base/util/text.h"
#include "tests/lib/test.h"

static enum refusal_code code_of(uint64_t code, const char *reason)
{
    struct msg m = {.type = MSG_REFUSED, .ballot.counter = code};
    TEXT_SET(m.u.refused.reason, reason);
    return refusal_code_of(&m);
}

TEST(a_code_decides_whatever_the_words_are)
{
    assert_int_equal(code_of(1, "its host was removed"), REFUSAL_NOT_SERVING);
    assert_int_equal(code_of(2, "other words"), REFUSAL_HOST_REMOVED);
    assert_int_equal(code_of(0, "its host was removed"), REFUSAL_OTHER);
    assert_int_equal(code_of(99, "its host was removed"), REFUSAL_OTHER);
}
