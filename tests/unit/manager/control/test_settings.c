/* SPDX-License-Identifier: Apache-2.0 */
/* Values that look right, and would not do what the operator means. */
#include <inttypes.h>

#include "tests/lib/manager/cluster_rig.h"

static void expect_invalid(const char *path, const char *body, const char *words)
{
    char request[160];
    snprintf(request, sizeof request, "PATCH %s %s", path, body);
    json_t *error = json_object_get(ask_manager(leader(), request), "error");
    assert_string_equal(json_text(error, "code"), "invalid");
    assert_non_null(strstr(json_text(error, "message"), words));
}

TEST(a_rate_that_lacks_its_unit_is_refused)
{
    expect_invalid("/v1/settings", "{'resync-ceiling':'50'}", "with a unit");
    expect_invalid("/v1/settings", "{'resync-floor':'500'}", "with a unit");
    ask("PATCH /v1/settings {'resync-ceiling':'52428800'}");
}

TEST(the_floor_stays_below_the_ceiling)
{
    expect_invalid("/v1/settings", "{'resync-floor':'2G'}", "above resync-ceiling");
    ask("PATCH /v1/settings {'resync-floor':'2G','resync-ceiling':'4G'}");
    expect_invalid("/v1/settings", "{'resync-ceiling':'default'}", "above resync-ceiling");
}

TEST(an_element_that_can_admit_no_client_is_refused)
{
    static const char *const bodies[] = {
        "{'clients':['Plain:10.0.0.0/8']}", "{'add_clients':['PSK:app']}",
        "{'add_clients':['10.0.0.0/8']}", "{'remove_clients':['Plain:10.0.0.0/8']}"};
    char path[48];
    snprintf(path, sizeof path, "/v1/volumes/%" PRIu64, db);

    for (size_t i = 0; i < ARRAY_LEN(bodies); i++)
        expect_invalid(path, bodies[i], "cannot be the name of a client");
    expect_invalid("/v1/settings", "{'default-clients':'Plain:10.0.0.0/8'}", "cannot be the name");
    ask("PATCH %s {'add_clients':['plain:10.0.0.0/8','psk:app','app']}", path);
}

EACH_TEST(WITH(rig_setup, rig_teardown));
