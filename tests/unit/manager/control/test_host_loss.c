/* SPDX-License-Identifier: Apache-2.0 */
/* The leader foresees what the death of a host would mean. */
#include <inttypes.h>

#include "tests/lib/manager/cluster_rig.h"

static json_t *loss_of(const char *host)
{
    return json_object_get(ask("GET /v1/hosts/%s/ok-to-stop?loss=true", host), "loss");
}

static void fill(const char *volume, uint64_t bytes)
{
    connect_client("fe1", volume);
    for (uint64_t offset = 0; offset < bytes; offset += 32 * SIM_KIB)
        assert_int_equal(write_bytes(offset, 32 * SIM_KIB), 0);
    disconnect_client();
    pass_s(60);
}

TEST(a_volume_on_all_hosts_cannot_heal)
{
    fill("db", SIM_MIB);
    json_t *loss = loss_of("h1");
    assert_true(json_has_text(json_object_get(loss, "unhealed_volumes"), "db"));
    assert_int_equal(json_count(loss, "stopped_count"), 0);
    assert_int_equal(json_count(loss, "copy_bytes"), 0);

    add_disk("h4", RIG_DISK_BYTES);
    pass_s(20);
    loss = loss_of("h1");
    assert_int_equal(json_count(loss, "unhealed_count"), 0);
    assert_in_range(json_count(loss, "copy_bytes"), SIM_MIB, 2 * SIM_MIB);
}

TEST(a_second_failure_stops_the_volume_and_the_catalog)
{
    power_off("d2");
    pass_s(20);
    json_t *loss = loss_of("h1");
    assert_true(json_has_text(json_object_get(loss, "stopped_volumes"), "db"));
    assert_true(json_flag(loss, "stops_catalog"));
    assert_int_equal(json_count(loss_of("h2"), "stopped_count"), 0);
}

TEST(only_the_attachments_of_the_host_stop)
{
    ask("POST /v1/volumes/%" PRIu64 "/attachment {'host':'h2'}", db);
    assert_true(json_has_text(json_object_get(loss_of("h2"), "attached_volumes"), "db"));
    assert_int_equal(json_count(loss_of("h1"), "attached_count"), 0);
}

TEST(the_copies_must_fit_together)
{
    const char *names[] = {"a", "b", "c"};
    for (size_t i = 0; i < ARRAY_LEN(names); i++) {
        ask("POST /v1/volumes {'name':'%s','size_bytes':%" PRIu64 "}", names[i], 12 * SIM_MIB);
        fill(names[i], 12 * SIM_MIB);
    }

    add_disk("h4", RIG_DISK_BYTES / 2);
    pass_s(20);
    assert_in_range(json_count(loss_of("h1"), "unhealed_count"), 1, 2);
}

EACH_TEST(WITH(rig_setup, rig_teardown));
