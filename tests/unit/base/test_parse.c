/* SPDX-License-Identifier: Apache-2.0 */
/* Names, sizes and durations. */
#include <errno.h>
#include <stdio.h>

#include "base/process/options.h"
#include "base/util/parse.h"
#include "tests/lib/test.h"

TEST(names_are_safe_in_paths_and_exports)
{
    static const char *const bad[] = {"",    ".a",  "-a",  "a b",     "a/b",
                                      "a@b", "a+b", "a\n", "\xc3\xa4"};
    char longest[NAME_MAX_BYTES + 1] = "";
    for (unsigned i = 0; i < ARRAY_LEN(bad); i++)
        assert_false(parse_is_valid_name(bad[i]));
    assert_true(parse_is_valid_name("_Db-1.x"));
    assert_true(parse_is_valid_name(memset(longest, 'a', NAME_MAX_BYTES - 1)));
    assert_false(parse_is_valid_name(memset(longest, 'a', NAME_MAX_BYTES)));
}

TEST(sizes_take_binary_suffixes)
{
    static const char *const bad[] = {"", "G", "-1", "+1", " 1", "1 ", "1.G", "1Gb", "1.5", "0x10"};
    uint64_t bytes;
    assert_int_equal(parse_size("18446744073709551615", &bytes), 0);
    assert_int_equal(bytes, UINT64_MAX);
    static const char *const same[] = {"1536M",  "1.5G",  "1.50g", "1.5Gi",
                                       "1.5GiB", "1.5GB", "1.5gb"};
    for (unsigned i = 0; i < ARRAY_LEN(same); i++) {
        assert_int_equal(parse_size(same[i], &bytes), 0);
        assert_int_equal(bytes, 1536 << 20);
    }
    assert_int_equal(parse_size("1.1M", &bytes), 0);
    assert_int_equal(bytes, 282 * 4096);
    assert_int_equal(parse_size("3T", &bytes), 0);
    for (unsigned i = 0; i < ARRAY_LEN(bad); i++)
        assert_int_equal(parse_size(bad[i], &bytes), -EINVAL);
    assert_int_equal(parse_size("16E", &bytes), -ERANGE);
    assert_int_equal(parse_size("18446744073709551616", &bytes), -ERANGE);
    assert_int_equal(bytes, UINT64_C(3) << 40);
}

TEST(durations_need_a_unit)
{
    uint64_t ns;
    assert_int_equal(parse_duration("15m", &ns), 0);
    assert_int_equal(ns, 900 * NS_PER_S);
    assert_int_equal(parse_duration("15ms", &ns), 0);
    assert_int_equal(ns, 15 * NS_PER_MS);
    assert_int_equal(parse_duration("15", &ns), -EINVAL);
    assert_int_equal(parse_duration("999999d", &ns), -ERANGE);
}

static uint64_t limit_ns(const char *bare_unit, const char *text)
{
    uint64_t ns = 0;
    const struct option_row options[] = {
        {"limit", "TIME", .duration_ns = &ns, .bare_unit = bare_unit}, {0}};
    char program[] = "test", option[32];
    snprintf(option, sizeof option, "--limit=%s", text);
    options_parse(&(struct command_line){.options = options}, 2, (char *[]){program, option, NULL});
    return ns;
}

TEST(a_bare_number_has_the_unit_of_its_option)
{
    assert_int_equal(limit_ns("s", "15"), 15 * NS_PER_S);
    assert_int_equal(limit_ns("ms", "15"), 15 * NS_PER_MS);
    assert_int_equal(limit_ns("ms", "2m"), 120 * NS_PER_S);
}
