/* SPDX-License-Identifier: Apache-2.0 */
/* The age that a replica gives to a front end's health report. */
#include "replica/group/reports.h"

#include <jansson.h>

#include "base/proto/cluster.h"

#include "tests/lib/test.h"

static uint64_t not_before_s;

/* Delivers a report that was made at made_s by the sender's clock, at arrives_s by the replica's.
 * Returns its age then. */
static json_int_t deliver(struct reports *all, uint8_t process, uint64_t made_s, uint64_t arrives_s)
{
    struct uuid identity = {.b = {process}};
    struct report report = {.t_ns = made_s * NS_PER_S, .role = REPORT_SERVING};
    reports_take(all,
                 &(struct report_sender){
                     .name = "fe", .identity = &identity, .not_before_ns = not_before_s * NS_PER_S},
                 &(struct msg){.u.report = &report}, arrives_s * NS_PER_S);
    json_t *list = reports_json(all, arrives_s * NS_PER_S);
    assert_int_equal(json_array_size(list), 1);
    json_int_t age_ms = json_integer_value(json_object_get(json_array_get(list, 0), "age_ms"));
    json_decref(list);
    return age_ms;
}

TEST(test_a_delayed_report_is_old_when_it_arrives)
{
    struct reports all;
    reports_init(&all);
    assert_int_equal(deliver(&all, 1, 1000, 50), 0);
    assert_int_equal(deliver(&all, 1, 1001, 51), 0);
    assert_in_range(deliver(&all, 1, 1002, 60), 7900, 8000);
    assert_int_equal(deliver(&all, 1, 1011, 61), 0);
    assert_int_equal(deliver(&all, 1, 1005, 62),
                     1000); /* an older report does not replace a newer one */
    reports_disconnected(&all, 0);
    assert_int_equal(deliver(&all, 2, 3, 63), 0); /* a restarted front end has another clock */
    reports_free(&all);
}

TEST(test_a_clock_that_stood_still_does_not_age_later_reports)
{
    struct reports all;
    reports_init(&all);
    assert_int_equal(deliver(&all, 1, 1000, 50), 0);
    assert_true(deliver(&all, 1, 1001, 651) > 590000);
    not_before_s = 652;
    assert_int_equal(deliver(&all, 1, 1004, 654), 2000);
    not_before_s = 0;
    reports_free(&all);
}

TEST(test_two_running_front_ends_of_one_name_are_both_kept)
{
    struct reports all;
    struct report report = {.role = REPORT_SERVING};
    reports_init(&all);
    for (uint8_t i = 0; i < 6; i++) {
        struct uuid identity = {.b = {i % 2}};
        reports_take(&all, &(struct report_sender){.name = "fe", .identity = &identity},
                     &(struct msg){.u.report = &report}, NS_PER_S);
    }
    assert_int_equal(all.n, 2);
    reports_free(&all);
}

TEST(test_a_newer_report_of_another_front_end_does_not_hide_a_silent_one)
{
    struct reports all;
    struct uuid identity = {0};
    reports_init(&all);
    reports_take(
        &all, &(struct report_sender){.name = "a", .identity = &identity, .connection = 1},
        &(struct msg){.u.report = &(struct report){.role = REPORT_SERVING, .n_clients = 1}},
        NS_PER_S);
    reports_disconnected(&all, 1);
    reports_take(&all, &(struct report_sender){.name = "b", .identity = &identity, .connection = 2},
                 &(struct msg){.u.report = &(struct report){.role = REPORT_SERVING}}, 2 * NS_PER_S);
    assert_int_equal(reports_summarize(&all, &(struct membership){0}, 2 * NS_PER_S).flags,
                     MEMBER_FRONTEND_SILENT);
    reports_free(&all);
}

TEST(test_a_front_end_that_waits_is_a_problem_only_after_a_while)
{
    struct reports all;
    struct uuid identity = {0};
    const uint64_t began_ns = 100 * NS_PER_S;
    reports_init(&all);

    for (uint64_t t = began_ns; t <= began_ns + REPORT_STALL_NS; t += REPORT_INTERVAL_NS) {
        struct report report = {.t_ns = t, .role = REPORT_WAITING};
        reports_take(&all, &(struct report_sender){.name = "fe", .identity = &identity},
                     &(struct msg){.u.report = &report}, t);

        bool is_new = t < began_ns + REPORT_STALL_NS;
        json_auto_t *list = reports_json(&all, t);
        assert_int_equal(json_is_true(json_object_get(json_array_get(list, 0), "role_is_new")),
                         is_new);
        assert_int_equal(reports_summarize(&all, &(struct membership){0}, t).flags,
                         is_new ? 0 : MEMBER_HAS_PROBLEM);
    }
    reports_free(&all);
}
