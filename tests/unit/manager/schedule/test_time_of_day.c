/* SPDX-License-Identifier: Apache-2.0 */
/* A schedule with a time zone keeps its local time when summer time begins and ends. */
#include "manager/schedule/schedule.h"
#include "manager/schedule/time_of_day.h"
#include "tests/lib/test.h"

#define JANUARY_S UINT64_C(1798804800)       /* 2027-01-01 12:00 UTC */
#define EUROPE_SUMMER_S UINT64_C(1806195600) /* 2027-03-28 01:00 UTC */
#define EUROPE_WINTER_S UINT64_C(1824944400) /* 2027-10-31 01:00 UTC */
#define HOUR_S 3600u

/* Runs a year, and compares each run with the time in UTC that the zone has in winter. */
static void expect_year(const char *at, uint64_t every_s, uint64_t winter_s)
{
    struct schedule s = {.at = at, .every_s = every_s};
    unsigned n_runs = 0;

    s.due_s = schedule_first_due_s(&s, JANUARY_S);
    assert_in_range(s.due_s, JANUARY_S + every_s, JANUARY_S + 2 * every_s - 1);

    for (uint64_t end_s = s.due_s + 364 * DAY_S; s.due_s < end_s; n_runs++) {
        /* A time that the change skips comes an hour later by the clock. */
        bool is_summer = s.due_s >= EUROPE_SUMMER_S && s.due_s < EUROPE_WINTER_S;
        bool was_skipped = s.due_s - EUROPE_SUMMER_S < HOUR_S;
        bool is_repeated = s.due_s - EUROPE_WINTER_S < HOUR_S;
        uint64_t period_s = min_u64(every_s, DAY_S);
        if (!was_skipped && !is_repeated)
            assert_int_equal((s.due_s + (is_summer ? HOUR_S : 0)) % period_s, winter_s % period_s);

        uint64_t next_s = schedule_next_due_s(&s, s.due_s + 1);
        assert_in_range(next_s - s.due_s, every_s - HOUR_S, every_s + HOUR_S);
        s.due_s = next_s;
    }
    assert_int_equal(n_runs, 364 * DAY_S / every_s);
}

TEST(a_run_keeps_its_local_time_and_is_neither_skipped_nor_repeated)
{
    assert_true(time_of_day_knows_zone("Europe/Berlin"));
    expect_year("01:00 Europe/Berlin", DAY_S, 0);
    expect_year("02:30 Europe/Berlin", DAY_S, HOUR_S + 1800);
    expect_year("03:00 Europe/Berlin", DAY_S, 2 * HOUR_S);
    expect_year("23:30 Europe/London", 7 * DAY_S, 23 * HOUR_S + 1800);
    expect_year("00:00 Europe/Berlin", 6 * HOUR_S, 23 * HOUR_S);
}

TEST(a_zone_may_differ_from_utc_by_half_hours_and_in_both_directions)
{
    assert_int_equal(time_of_day_align("02:00", DAY_S, JANUARY_S), JANUARY_S - 10 * HOUR_S);
    assert_int_equal(time_of_day_align("17:00 Asia/Kolkata", DAY_S, JANUARY_S), JANUARY_S - 1800);
    assert_int_equal(time_of_day_align("07:00 America/New_York", DAY_S, JANUARY_S), JANUARY_S);
}

TEST(only_the_name_of_a_zone_may_follow_the_time)
{
    static const char *const wrong[] = {"",
                                        "24:00",
                                        "02:00 ",
                                        "02:00UTC",
                                        "2 UTC",
                                        "02:00 ../x",
                                        "02:00 /etc/hosts",
                                        "02:00 A B",
                                        "02:00 right/UTC"};
    for (size_t i = 0; i < ARRAY_LEN(wrong); i++)
        assert_false(time_of_day_is_valid(wrong[i]));

    assert_true(time_of_day_is_valid("2:00 Etc/GMT+3"));
    assert_false(time_of_day_knows_zone("Europe/Atlantis"));
    assert_false(time_of_day_knows_zone("Europe"));
}
