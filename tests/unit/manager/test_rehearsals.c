/* SPDX-License-Identifier: Apache-2.0 */
/* The status reports failed rehearsals, and nothing else. tests/cluster/status/test_rehearsals.py
 * has the real file systems, addresses and certificates. */
#include "tests/lib/manager/cluster_rig.h"

#include <errno.h>

#include "base/discovery/discovery.h"
#include "base/rpc/findings.h"
#include "base/discovery/path_check.h"
#include "base/discovery/port_check.h"
#include "base/rpc/principal.h"
#include "base/util/text.h"

#define BLOCKED_PORT "cannot open a new connection"
#define SILENT_PATH "does not carry data"

static void check_paths_from(const char *frontend)
{
    struct rig_daemon *d = daemon_named(frontend);
    path_check_start(sim_reactor_io(d->frontend->reactor), d->book, &d->node, NULL);
    sim_wake(d->frontend->reactor);
}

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
    check_paths_from(frontend);
    pass_s(40);
}

static bool may_stop(const char *host)
{
    return json_is_true(json_object_get(ask("GET /v1/hosts/%s/ok-to-stop", host), "ok"));
}

static void expect_never(const char *text, unsigned seconds)
{
    for (unsigned i = 0; i < seconds; i++, pass_s(1)) {
        const char *problems = json_dumps(json_object_get(status(), "problems"), 0);
        assert_null(strstr(problems, text));
        assert_null(strstr(problems, SILENT_PATH));
    }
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

static void narrow_and_repair(const char *from, const char *to)
{
    lower_mtu(from, to);
    pass_s(30);
    assert_false(may_stop("h1"));
    assert_true(may_stop("h3"));
    expect_problem("path_broken", "h2 and h3", "same MTU");
    expect_only("path_broken");

    repair_network();
    expect_healthy();
    assert_true(may_stop("h1"));
}

/* Advice: path_broken */
TEST(a_path_must_carry_large_packets_in_both_directions)
{
    check_ports_from("fe2");
    narrow_and_repair("fe2", "d3");
    narrow_and_repair("d3", "fe2");
}

TEST(one_probe_stands_for_all_disks_of_a_host_until_it_is_late)
{
    add_disk("h3", RIG_DISK_BYTES);
    check_ports_from("fe2");
    const unsigned *n_probes = count_messages("fe2", "d3 d4", MSG_PROBE);
    pass_s(100);
    assert_in_range(*n_probes, 4, 5);

    lower_mtu("fe2", "d3 d4");
    pass_s(30);
    json_auto_t *findings = findings_copy(book_findings(daemon_named("fe2")->book));
    assert_int_equal(json_object_size(json_object_get(findings, FINDING_PATHS)), 2);
}

TEST(a_restart_ends_only_when_the_paths_of_its_host_are_known)
{
    ask("POST /v1/hosts/h2/restart {}");
    lower_mtu("fe2", "d3");
    check_paths_from("fe2");
    const char *end = "DELETE /v1/hosts/h2/restart";
    assert_non_null(strstr(json_dumps(ask_manager(leader(), end), 0), "testing its paths"));

    pass_s(6);
    ask("%s", end);
    assert_false(may_stop("h1"));
}

TEST(an_expired_certificate_is_no_broken_path)
{
    struct rig_daemon *m = daemon_named("m1");
    struct node key = principal_make("h3", PRINCIPAL_CLIENT, &(struct pki_digest){{1}});
    TEXT_SET(key.host, "h3");
    key.principal.life_s = key.principal.expires_s = 1;
    check_ports_from("fe2");
    book_publish(m->book, &key);

    /* The simulator has no TLS, so a firewall refuses the new connections. */
    sim_link(cluster->world, "fe2", "d3")->blocked = daemon_named("d3")->node.address;
    pass_s(60);
    expect_only("certificate_expired");
    assert_false(may_stop("h1"));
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

/* Advice: values_refused */
TEST(refused_values_of_the_chart_are_a_problem)
{
    ask("PUT /v1/hosts/h2/attachments {'volumes':{},'findings':{'values':'no such zone'}}");
    json_t *p = expect_problem("values_refused", "h2", "Correct the values");
    assert_non_null(strstr(json_text(p, "message"), "no such zone"));
    ask("PUT /v1/hosts/h2/attachments {'volumes':{},'findings':{}}");
    expect_healthy();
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
