/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Tests the health that `qbd status` reports for states that are hard to provoke in the simulator.
 */
#include "tools/admin/health.h"

#include "base/util/log.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>

#include <cmocka.h>

#define ID(n) "\"00000000-0000-0000-0000-00000000000" #n "\""
#define REPORT(name, role, rest) "{\"name\":\"" name "\",\"role\":\"" role "\"," rest "}"
#define LIVE "\"connected\":true,\"age_ms\":300,\"round\":5"
#define SERVING REPORT("fe-1", "serving", LIVE)
#define FULL ",\"problems\":[{\"code\":\"disk_full\",\"message\":\"full\",\"advice\":\"free it\"}]"

static struct health health;

/* Judges three up-to-date replicas that all pass on the same reports. The first n_more of them have
 * the keys `more` as well. */
static void judge(const char *reports, unsigned n_more, const char *more)
{
    static struct cluster_config conf;
    struct replica_view views[3];
    struct volume_view v;
    conf.n_replicas = 3;
    conf.volumes[0] = (struct volume_config){.group = 7, .n_replicas = 3, .replica = {0, 1, 2}};
    for (unsigned i = 0; i < 3; i++) {
        char text[2000];
        snprintf(conf.replicas[i].name, sizeof conf.replicas[i].name, "r%u", i + 1);
        conf.replicas[i].identity.b[15] = (uint8_t)(i + 1);
        snprintf(text, sizeof text,
                 "{\"groups\":[{\"group\":7,\"state\":\"up to "
                 "date\",\"promised_round\":5,\"commit\":9,\"durable\":9,\"in_stream\":true,"
                 "\"voters\":[" ID(1) "," ID(2) "," ID(3) "],\"frontends\":[%s]%s}]}",
                 reports, i < n_more ? more : "");
        views[i] =
            (struct replica_view){.config = &conf.replicas[i], .status = json_loads(text, 0, NULL)};
        assert_non_null(views[i].status);
    }
    volume_view_take(&v, &conf.volumes[0], views);
    health_of_volume(&conf, &v, views, &health);
    for (unsigned i = 0; i < 3; i++)
        replica_view_drop(&views[i]);
}

static void expect(enum health_level level, int may_fail, const char *first_code)
{
    assert_string_equal(health.n_problems ? health.problem[0].code : "", first_code);
    assert_int_equal(health.level, level);
    assert_int_equal(health.may_fail, may_fail);
    assert_int_equal(strstr(health.summary, "any 1 may fail") != NULL,
                     level != HEALTH_ERROR && may_fail == 1);
}

static void test_all_is_well(void **state)
{
    judge(SERVING "," REPORT("fe-2", "standby", "\"connected\":true,\"age_ms\":10"), 0, "");
    expect(HEALTH_OK, 1, "");
}

static void test_full_disks(void **state)
{
    judge(SERVING, 1, FULL);
    expect(HEALTH_WARNING, 0, "disk_full");
    judge(SERVING, 2, FULL);
    expect(HEALTH_ERROR, -1, "no_space");
}

static void test_a_change_of_voters_needs_both_majorities(void **state)
{
    judge(SERVING, 1, ",\"uncommitted_voters\":[" ID(1) "," ID(2) "," ID(4) "]");
    assert_int_equal(health.may_fail, 0);
}

static void test_clients_of_a_standby_wait(void **state)
{
    judge(SERVING "," REPORT("fe-2", "standby",
                             "\"connected\":true,\"age_ms\":10,\"waiting_ms\":7000,\"cause\":\"fe-"
                             "1 is not reached\""),
          0, "");
    expect(HEALTH_ERROR, 1, "requests_wait");
    assert_string_equal(health.problem[0].message,
                        "fe-2: requests have waited for 7 s: fe-1 is not reached");
}

static void test_a_command_keeps_a_front_end_from_serving(void **state)
{
    judge(REPORT(TOOL_FRONTEND_NAME, "serving",
                 LIVE) "," REPORT("fe-1", "standby", "\"connected\":true,\"age_ms\":10"),
          0, "");
    expect(HEALTH_ERROR, 1, "frontend_waiting");
}

static void test_failed_requests(void **state)
{
    judge(REPORT("fe-1", "serving", LIVE ",\"error\":5,\"cause\":\"a block is lost\""), 0, "");
    expect(HEALTH_ERROR, 1, "requests_fail");
}

static void test_a_stopped_front_end_matters_if_it_had_clients(void **state)
{
    judge(REPORT("fe-1", "stopped", "\"age_ms\":90000,\"round\":5,\"clients\":0"), 0, "");
    expect(HEALTH_OK, 1, "");
    judge(REPORT("fe-1", "stopped", "\"age_ms\":90000,\"round\":5,\"clients\":1"), 0, "");
    expect(HEALTH_ERROR, 1, "no_frontend");
    /* An orderly stop of an earlier holder does not hide the crash of a later one. */
    judge(REPORT("fe-2", "stopped", "\"age_ms\":10,\"round\":4") "," REPORT(
              "fe-1", "serving", "\"age_ms\":10,\"round\":5"),
          0, "");
    expect(HEALTH_ERROR, 1, "no_frontend");
}

static void test_an_unnamed_front_end_is_forgotten(void **state)
{
    judge(SERVING "," REPORT("fe-2", "standby", "\"age_ms\":60000"), 0, "");
    expect(HEALTH_WARNING, 1, "frontend_silent");
    judge(SERVING "," REPORT("fe-2", "standby", "\"age_ms\":3600000"), 0, "");
    expect(HEALTH_OK, 1, "");
}

static void test_two_front_ends_of_one_name(void **state)
{
    judge(SERVING "," REPORT("fe-1", "standby", "\"connected\":true,\"age_ms\":10,\"process\":2"),
          0, "");
    expect(HEALTH_OK, 1, "");
    judge(SERVING "," REPORT("fe-1", "serving", "\"age_ms\":9000,\"process\":2"), 0, "");
    expect(HEALTH_OK, 1, "");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_all_is_well),
        cmocka_unit_test(test_full_disks),
        cmocka_unit_test(test_a_change_of_voters_needs_both_majorities),
        cmocka_unit_test(test_clients_of_a_standby_wait),
        cmocka_unit_test(test_a_command_keeps_a_front_end_from_serving),
        cmocka_unit_test(test_failed_requests),
        cmocka_unit_test(test_a_stopped_front_end_matters_if_it_had_clients),
        cmocka_unit_test(test_an_unnamed_front_end_is_forgotten),
        cmocka_unit_test(test_two_front_ends_of_one_name),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
