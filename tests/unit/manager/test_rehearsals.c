/* SPDX-License-Identifier: Apache-2.0 */
/* The status reports failed rehearsals, and nothing else. tests/cluster/status/test_rehearsals.py
 * has the real file systems, addresses and certificates. */
#include "tests/lib/manager/cluster_rig.h"

#include <errno.h>

#include "base/discovery/discovery.h"
#include "base/rpc/findings.h"
#include "base/discovery/port_check.h"
#include "base/util/text.h"

#define BLOCKED_PORT "cannot open a new connection"

static void check_ports_from(const char *frontend)
{
    /* The simulated managers have no API port. */
    for (const char *const *name = (const char *[]){"m1", "m2", "m3", NULL}; *name; name++) {
        struct rig_daemon *m = daemon_named(*name);
        TEXT_SET(m->node.client_address, "");
        discovery_update(m->discovery, &m->node);
        sim_wake(m->frontend->reactor);
    }
    struct rig_daemon *d = daemon_named(frontend);
    port_check_start(sim_reactor_io(d->frontend->reactor), d->book, &d->node);
    sim_wake(d->frontend->reactor);
    pass_s(40);
}

static bool may_stop(const char *host)
{
    return json_is_true(json_object_get(ask("GET /v1/hosts/%s/ok-to-stop", host), "ok"));
}

static void expect_never(const char *text, unsigned seconds)
{
    for (unsigned i = 0; i < seconds; i++, pass_s(1))
        assert_null(strstr(json_dumps(json_object_get(status(), "problems"), 0), text));
}

static void block_and_open(const char *daemon, const char *address)
{
    sim_link(cluster->world, "fe2", daemon)->blocked = address;
    pass_s(45);
    assert_false(may_stop("h1"));
    assert_true(may_stop("h3"));
    expect_problem("path_broken", "h3", strchr(address, ':') + 1);
    sim_link(cluster->world, "fe2", daemon)->blocked = NULL;
    expect_healthy();
    assert_true(may_stop("h1"));
}

/* Advice: path_broken */
TEST(each_blocked_port_is_named_until_it_is_opened)
{
    check_ports_from("fe2");
    block_and_open("d3", daemon_named("d3")->node.address);
    block_and_open("m3", daemon_named("m3")->node.address);
    block_and_open("fe3", daemon_named("fe3")->node.address);
    block_and_open("fe3", daemon_named("fe3")->node.client_address);
}

TEST(a_refused_handshake_counts_although_the_port_is_open)
{
    struct rig_daemon *d = daemon_named("fe2");
    check_ports_from("fe2");
    discovery_free(d->discovery);
    for (uint32_t i = 0; i < 3 * book_size(d->book); i++)
        book_gate_note_probe(book_gate(d->book), i / 3, 1, -EPROTO, "unknown CA");
    json_t *p = expect_problem("path_broken", "h3", "`qbd doctor` on h2");
    assert_non_null(strstr(json_text_or(p, "message", ""), "unknown CA"));
}

TEST(a_reboot_blocks_no_port)
{
    check_ports_from("fe2");
    for (unsigned down_s = 1; down_s < 70; down_s += 13) {
        power_off("h3");
        expect_never(BLOCKED_PORT, down_s);
        start("h3");
        expect_never(BLOCKED_PORT, 40);
    }
}

TEST(a_slow_link_or_a_past_partition_blocks_no_port)
{
    check_ports_from("fe2");
    cut("h2", "h1 h3");
    expect_never(BLOCKED_PORT, 60);
    repair_network();
    sim_link(cluster->world, "fe2", "d3")->latency_ns =
        (struct sim_range){3 * NS_PER_S, 6 * NS_PER_S};
    expect_never(BLOCKED_PORT, 120);
}

TEST(each_daemon_reports_its_unwritable_state)
{
    for (const char *const *name = (const char *[]){"d2", "fe2", "m2", NULL}; *name; name++) {
        struct findings *f = book_findings(daemon_named(*name)->book);
        findings_set(f, FINDING_STATE, json_string("no space"));
        expect_problem("state_unwritable", "h2", "Free space");
        expect_only("state_unwritable");
        assert_false(may_stop("h2"));
        findings_set(f, FINDING_STATE, NULL);
        expect_healthy();
        assert_true(may_stop("h2"));
    }
}

TEST(a_renewer_fails_and_then_stops)
{
    ask("PUT /v1/hosts/h2/attachments {'volumes':{},'findings':{'renewal':'a\\u001bb'}}");
    json_t *p = expect_problem("renewal_fails", "h2", "qbd cluster renew");
    assert_non_null(strstr(json_text_or(p, "message", ""), "a?b"));
    pass_s(60);
    expect_problem("renewal_fails", "h2", "qbd cluster start");
    pass_s(35);
    power_off("m1");
    pass_s(20);
    expect_problem("renewal_fails", "h2", "qbd cluster start");
    start("m1");
    ask("PUT /v1/hosts/h2/attachments {'volumes':{},'findings':{}}");
    expect_healthy();
}

TEST(only_its_own_host_can_report_the_drive_of_a_disk)
{
    ask("PUT /v1/hosts/h1/attachments {'volumes':{},'findings':{'cloned_drives':{'d2':'x'}}}");
    expect_never("drive_cloned", 5);
    ask("PUT /v1/hosts/h2/attachments {'volumes':{},'findings':{'cloned_drives':{'d2':'x'}}}");
    expect_problem("drive_cloned", "d2", "wipefs");
    power_off("d2");
    expect_problem("disk_down", "d2", "Check qbd-replica");
    ask("PUT /v1/hosts/h2/attachments {'volumes':{},'findings':{'unmounted_drives':{'d2':'xyz'}}}");
    pass_s(2);
    json_t *p = expect_problem("disk_down", "d2", "Connect the drive");
    assert_non_null(strstr(json_text_or(p, "message", ""), "xyz"));
    start("d2");
    expect_healthy();
}

TEST(a_dead_drive_is_named_in_place_of_the_network)
{
    static const char report[] =
        "PUT /v1/hosts/%s/attachments {'volumes':{},'findings':{'failed_drives':{'d2':'EIO'}}}";
    assert_int_equal(json_array_size(json_object_get(ask(report, "h2"), "silent_disks")), 0);
    expect_healthy();
    power_off("d2");
    expect_problem("disk_down", "d2", "");
    assert_int_equal(json_array_size(json_object_get(ask(report, "h1"), "silent_disks")), 0);
    json_t *silent = json_object_get(ask(report, "h2"), "silent_disks");
    assert_string_equal(json_string_value(json_array_get(silent, 0)), "d2");
    json_t *p = expect_problem("disk_down", "d2", "kernel log on h2");
    assert_non_null(strstr(json_text(p, "message"), "EIO"));
    assert_null(strstr(json_text(p, "advice"), "network"));
    assert_string_equal(json_text(ask("GET /v1/disks/d2"), "error"), "EIO");
}

TEST(a_partition_is_one_problem)
{
    check_ports_from("fe2");
    cut("h2", "h3");
    pass_s(60);
    expect_only("path_broken");
}

EACH_TEST(WITH(rig_setup, rig_teardown));
