/* SPDX-License-Identifier: Apache-2.0 */
/* Who leads, and what the status and the events say, when hosts die or paths break. */
#include "tests/lib/manager/cluster_rig.h"

#include <inttypes.h>

#include "manager/control/control.h"

static size_t count(const char *code)
{
    return json_array_size(events(code));
}

static bool mentions(const json_t *value, const char *words)
{
    return strstr(json_dumps(value, 0), words);
}

/* ---- broken paths ---- */

/* Advice: path_broken */
TEST(a_leader_that_is_cut_off_gives_way)
{
    connect_client("fe3", "db");
    expect_service_for(12);
    cut("h1", "h3");
    expect_service_for(20);
    assert_string_equal(leader(), "m2");
    ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'first'}", db);
    expect_service_for(40);
    expect_only("path_broken");
    expect_problem("path_broken", "h1 and h3", "Repair the network");
    assert_true(mentions(ask_manager("m3", "GET /v1/status"), "the leader m2"));
    repair_network();
    expect_healthy();
    assert_int_equal(count("leader_changed"), 2);
    assert_int_equal(count("outage"), 0);
}

TEST(managers_that_are_equally_cut_off_keep_their_leader)
{
    cut("m1", "d2");
    cut("m2", "d3");
    cut("m3", "d1");
    for (unsigned i = 0; i < 60; i++, pass_s(1))
        assert_string_equal(leader(), "m1");
    expect_only("path_broken path_broken path_broken");
}

TEST(a_leader_stays_if_the_better_manager_cannot_lead)
{
    power_off("m3");
    cut("m1", "fe3");
    lower_mtu("m2", "d1 d2 d3");
    for (unsigned i = 0; i < 60; i++, pass_s(1))
        assert_string_equal(leader(), "m1");
}

static uint64_t clock_in_the_future(struct reactor *r)
{
    return UINT64_C(4000000000) * NS_PER_S + io_now(r);
}

/* Advice: clock_differs */
TEST(a_leader_with_a_wrong_clock_gives_way)
{
    struct reactor *r = sim_reactor_io(daemon_named("m1")->frontend->reactor);
    const struct io_vtable *right = r->io;
    static struct io_vtable wrong;
    wrong = *right;
    wrong.wall_clock = clock_in_the_future;
    r->io = &wrong;
    pass_s(15);
    assert_true(*leader() && strcmp(leader(), "m1") != 0);
    expect_only("clock_differs");
    expect_problem("clock_differs", "h1", "time service");
    power_off("m2 m3");
    pass_s(15);
    assert_string_equal(leader(), "m1");
    start("m2 m3");
    r->io = right;
    expect_healthy();
}

/* The manager keeps opening the idle volume for the replica, and the holder keeps releasing it. */
TEST(a_replica_that_no_holder_reaches_never_counts_and_is_replaced)
{
    ask("PATCH /v1/hosts/h3 {'maintenance':true}"); /* The other volume must not need d3. */
    ask("POST /v1/volumes {'name':'other','size_bytes':1048576,'replicas':1}");
    ask("PATCH /v1/hosts/h3 {'maintenance':false}");
    connect_client("fe1", "db");
    expect_service_for(2);
    cut("fe1 fe2 fe3 d1 d2", "d3");
    expect_service_for(8);
    connect_client("fe1", "other");
    for (unsigned i = 0; i < 30; i++, pass_s(1))
        assert_int_equal(json_number_or(ask("GET /v1/volumes/%" PRIu64, db), "may_fail", -1), 0);
    ask("PATCH /v1/settings {'heal-after':'30s'}");
    add_disk("h4", RIG_DISK_BYTES);
    pass_s(60);
    assert_true(mentions(json_object_get(ask("GET /v1/volumes/%" PRIu64, db), "disks"), "d4"));
}

TEST(a_volume_that_the_only_manager_hardly_reaches_is_available)
{
    power_off("m2 m3");
    connect_client("fe3", "db");
    expect_service_for(12);
    cut("h1", "h3");
    expect_service_for(40);
    expect_problem("path_broken", "h1 and h3", "");
}

TEST(a_volume_whose_requests_are_forwarded_is_available)
{
    attach_client("fe3");
    expect_service_for(12);
    cut("h1", "h3");
    cut("fe3", "d2");
    pass_s(20); /* Another front end takes the volume. */
    expect_service_for(40);
}

/* ---- dead hosts ---- */

/* Advice: host_down */
TEST(a_dead_host_is_one_problem)
{
    ask("PATCH /v1/settings {'heal-after':'30s'}");
    power_off("h3");
    for (unsigned i = 0; i < 2; i++, pass_s(40)) {
        expect_only("host_down");
        assert_false(mentions(expect_problem("host_down", "h3", "no other host"), "Healing"));
    }
    assert_true(mentions(ask("POST /v1/volumes {'name':'new','size_bytes':1048576}"),
                         "starts degraded, with 2 of 3"));
    start("h3");
    expect_healthy();
    pass_s(10);
    assert_true(count("host_down") == 1 && count("host_up") == 1 && count("leader_changed") == 1);
    assert_int_equal(count("disk_down") + count("frontend_down") + count("manager_down"), 0);

    add_disk("h4", RIG_DISK_BYTES);
    power_off("h3");
    expect_problem("host_down", "h3", "Healing begins in");
    ask("PATCH /v1/hosts/h4 {'maintenance':true}");
    assert_false(mentions(expect_problem("host_down", "h3", "they need d4"), "Healing"));
    ask("PATCH /v1/hosts/h4 {'maintenance':false}");
    expect_problem("host_down", "h3", "`qbd rebuild d3` and run `qbd host remove h3`");
    rebuild("d3");
    ask("DELETE /v1/hosts/h3");
    expect_healthy();
}

TEST(notes_name_restores_and_absent_clients)
{
    ask("POST /v1/volumes {'name':'incomplete-restore-0123abcd-1','size_bytes':1048576}");
    ask("POST /v1/volumes/%" PRIu64 "/attachment {'host':'h2'}", db);
    pass_s(90);
    json_t *notes = json_object_get(status(), "notes");
    assert_true(mentions(notes, "such as incomplete-restore-0123abcd-1") &&
                mentions(notes, "db on h2"));
}

/* ---- outages ---- */

static void expect_one_outage(const char *disks)
{
    expect_healthy();
    pass_s(30);
    assert_int_equal(count("outage"), 1);
    assert_true(mentions(events("outage"), disks));
}

TEST(an_outage_of_the_catalog_is_shown_and_recorded)
{
    power_off("h2 h3");
    pass_s(20);
    assert_true(mentions(ask_manager("m1", "GET /v1/session"), "outage_since"));
    start("h2 h3");
    expect_one_outage("d2, d3");
}

TEST(a_leader_records_an_outage_that_only_another_manager_saw)
{
    power_off("h1 h2");
    pass_s(20);
    cut("m3", "d1 d2 d3");
    start("h1 h2");
    pass_s(10);
    const char *first = leader();
    assert_true(*first);
    power_off(first); /* The next leader must not repeat the event. */
    start(first);
    repair_network();
    expect_one_outage("m3: d1, d2");
}

TEST(an_isolated_manager_invents_no_outage)
{
    cut("h3", "h1 h2");
    pass_s(30);
    repair_network();
    pass_s(5);
    power_off("m1");
    pass_s(30);
    assert_int_equal(count("outage"), 0);
}

TEST(a_power_failure_of_all_hosts_is_recorded)
{
    pass_s(150);
    assert_int_equal(count("log_gap"), 0);
    power_off("h1 h2 h3");
    sim_run_for(cluster->world, 300 * NS_PER_S);
    start("h1 h2 h3");
    pass_s(20);
    assert_int_equal(count("log_gap"), 1);
}

EACH_TEST(WITH(rig_setup, rig_teardown));
