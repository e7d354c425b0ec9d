/* SPDX-License-Identifier: Apache-2.0 */
/* A site of five hosts boots, loses most of its hosts, and removes keys (docs/internals/trust.md).
 * The hosts h4 and h5 have only a disk. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/discovery/discovery.h"
#include "base/rpc/principal.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "manager/routes/router.h"
#include "tests/lib/manager/cluster_rig.h"

#define HOSTS 5u
#define ORDERS 10u

static const char *const host[HOSTS] = {"h1", "h2", "h3", "h4", "h5"};
static const char *const without_manager[HOSTS] = {"fe1 d1", "fe2 d2", "fe3 d3", "d4", "d5"};
static const char *const frontend[] = {"fe1", "fe2", "fe3"};

/* The volume "all" has a replica on each host. */
static void grow_to_five_hosts(void)
{
    add_disk("h4", RIG_DISK_BYTES);
    add_disk("h5", RIG_DISK_BYTES);
    rig_record_hosts();
    ask("POST /v1/volumes {'name':'all','size_bytes':1048576,'replicas':5}");
    pass_s(30);
    expect_healthy();
}

static void write_through(const char *name, const char *volume)
{
    connect_client(name, volume);
    assert_true(write_bytes(0, 4096) == 0 || await_reply(30) == 0);
}

/* Starts so many hosts in a random order, with pauses of up to 80 s. Returns one of the front ends.
 */
static const char *boot_in_random_order(unsigned *seed, unsigned n, const char *const *daemons,
                                        char running[64])
{
    unsigned order[HOSTS] = {0, 1, 2, 3, 4}, lowest = HOSTS;
    disconnect_client();
    power_off(running);
    for (unsigned i = 0, len = 0; i < n; i++) {
        unsigned k = i + (unsigned)rand_r(seed) % (HOSTS - i), next = order[k];
        order[k] = order[i];
        pass_s((unsigned[]){0, 1, 4, 80}[rand_r(seed) % 4]);
        start(daemons[next]);
        len += (unsigned)snprintf(running + len, 64 - len, "%s ", daemons[next]);
        lowest = next < lowest ? next : lowest;
    }
    return frontend[lowest];
}

static void boot_repeatedly(unsigned n_hosts)
{
    char running[64] = "h1 h2 h3 h4 h5";
    grow_to_five_hosts();
    for (unsigned i = 0, seed = n_hosts; i < ORDERS; i++) {
        write_through(boot_in_random_order(&seed, n_hosts, host, running), "all");
        for (unsigned waited_s = 0; !*leader(); waited_s++, pass_s(1))
            assert_true(waited_s < 60);
    }
}

TEST(five_hosts_boot_in_any_order)
{
    boot_repeatedly(HOSTS);
}

TEST(three_of_five_hosts_boot_in_any_order)
{
    boot_repeatedly(3);
}

TEST(volumes_open_and_fail_over_without_a_manager)
{
    char running[64] = "h1 h2 h3 h4 h5";
    grow_to_five_hosts();
    write_through(boot_in_random_order(&(unsigned){1}, HOSTS, without_manager, running), "db");
    disconnect_client();
    power_off("fe1 d1 d5");
    write_through("fe2", "db");
}

TEST(a_volume_with_its_majority_outlives_most_hosts)
{
    grow_to_five_hosts();
    write_through("fe1", "db");
    power_off("h3 h4 h5");
    pass_s(200);
    assert_int_equal(book_gate_state(book_gate(daemon_named("d1")->book)), BOOK_GATE_ISOLATED);
    assert_int_equal(write_bytes(0, 4096), 0);
    disconnect_client();
    power_off("fe1 d2");
    start("fe1 d2");
    write_through("fe1", "db");
}

/* Advice: host_closed */
TEST(a_minority_boots_on_the_operators_order)
{
    static const char *const daemons[] = {"m1", "fe1", "d1", "m2", "fe2", "d2"};
    grow_to_five_hosts();
    power_off(NULL);
    start("h1 h2");
    pass_s(10);
    json_t *problem = expect_problem("host_closed", "h2", "`qbd cluster start --minority` on h2");
    assert_non_null(strstr(json_text_or(problem, "message", ""), "no answer from h3, h4, h5"));

    /* The consequences follow their cause, and do not suggest that anything is lost. */
    json_t *problems = json_object_get(status(), "problems");
    assert_string_equal(json_text(json_array_get(problems, 0), "code"), "host_closed");
    expect_problem("no_answer", "", "--minority");
    expect_problem("no_manager", "", "--minority");
    for (size_t i = 0; i < json_array_size(problems); i++)
        assert_null(strstr(json_text(json_array_get(problems, i), "advice"), "catalog"));

    json_t *error = json_object_get(ask_manager("m1", "POST /v1/catalog {}"), "error");
    assert_non_null(strstr(json_text_or(error, "message", ""), "--minority"));
    assert_non_null(json_object_get(ask_manager("m1", "GET /v1/book"), "nodes"));
    for (size_t i = 0; i < ARRAY_LEN(daemons); i++)
        discovery_waive_half(daemon_named(daemons[i])->discovery);
    write_through("fe1", "db");
    start("h3 h4 h5");
    expect_healthy();
}

static void expect_late_after_removal(uint8_t number, const char *hosts)
{
    struct node key = principal_make("app", PRINCIPAL_NBD, &(struct pki_digest){{number}});
    book_merge(daemon_named(leader())->book, &key);
    pass_s(5);
    json_t *late = json_object_get(ask("DELETE /v1/clients/app"), "late_hosts");
    assert_string_equal(json_dumps(late, JSON_COMPACT), hosts);
}

/* Advice: host_late */
TEST(a_host_is_late_until_all_its_daemons_have_saved_a_removal)
{
    rig_record_hosts();
    expect_late_after_removal(1, "[]");
    power_off("m1 h3");
    start("m1");
    expect_only("host_down");
    expect_late_after_removal(2, "[\"h3\"]");
    struct book *unsaved = daemon_named("fe3")->book;
    book_note_saved(unsaved, book_removals(unsaved));
    start("h3");
    pass_s(30);
    expect_problem("host_late", "h3", "Start all its daemons");
    book_note_saved(unsaved, book_removals(unsaved));
    expect_healthy();
}

static void drain(const char *disk)
{
    ask("POST /v1/disks/%s/drain {}", disk);
    for (unsigned waited_s = 0; !json_flag(ask("GET /v1/disks/%s/drain", disk), "done"); pass_s(1))
        assert_true(waited_s++ < 120);
}

static void remove_and_power_off(const char *name)
{
    ask("DELETE /v1/hosts/%s", name);
    power_off(name);
    pass_s(10);
}

static json_int_t catalog_voters(void)
{
    return json_number_or(ask("GET /v1/catalog"), "voters", 0);
}

TEST(a_cluster_shrinks_to_one_host_and_grows_again)
{
    rig_record_hosts();
    connect_client("fe3", "db");
    write_data(0, 1 << 16);
    json_t *progress = ask("POST /v1/disks/d1/drain {}");
    assert_int_equal(json_count(progress, "volumes_blocked"), 2);
    pass_s(60);
    assert_int_equal(catalog_voters(), 3);
    ask("DELETE /v1/disks/d1/drain");
    ask("PATCH /v1/volumes/%" PRIu64 " {'replicas':1}", db);
    pass_s(30);
    progress = ask("POST /v1/disks/d1/drain {'dry_run':true}");
    assert_int_equal(json_count(progress, "volumes_blocked"), 0);
    assert_int_equal(json_array_size(json_object_get(progress, "warnings")), 1);
    assert_string_equal(leader(), "m1");
    drain("d1");
    remove_and_power_off("h1");
    drain("d2");
    remove_and_power_off("h2");
    expect_healthy();
    expect_data("db");
    assert_int_equal(catalog_voters(), 1);
    add_disk("h4", RIG_DISK_BYTES);
    add_disk("h5", RIG_DISK_BYTES);
    pass_s(60);
    assert_int_equal(catalog_voters(), 3);
}

/* The client host reports the managers of these hosts. */
static void report_managers(const char *hosts)
{
    char keys[200] = "", id[37], *end = keys;
    struct node n;
    for (uint32_t i = 0; book_get(daemon_named(leader())->book, i, &n); i++)
        if (node_is_principal(&n) && strstr(hosts, n.name))
            end += sprintf(end, "%s'%s'", end > keys ? "," : "", uuid_format(&n.identity, id));
    ask("PUT /v1/hosts/app/attachments {'volumes':{},'managers':[%s]}", keys);
}

/* Begins the removal of a second manager, which the client host has to wait for. */
static void remove_two_managers(bool *is_done)
{
    struct node key = principal_make("app", PRINCIPAL_CLIENT, &(struct pki_digest){{99}});
    TEXT_SET(key.host, "app");
    key.principal.expires_s = UINT32_MAX;
    rig_record_hosts();
    book_merge(daemon_named(leader())->book, &key);
    report_managers("h1 h2 h3");
    ask("PATCH /v1/volumes/%" PRIu64 " {'replicas':1}", db);
    drain("d3");
    drain("d2");
    remove_and_power_off("h3");
    router_submit(daemon_named("m1")->frontend->manager,
                  parse_request("DELETE /v1/hosts/h2", is_done));
    pass_s(5);
    assert_false(book_host_is_removed(daemon_named("m1")->book, "h2"));
}

TEST(the_removal_of_a_manager_waits_for_a_client_host)
{
    bool is_done = false;
    remove_two_managers(&is_done);
    report_managers("h1 h2");
    pass_s(3);
    assert_true(book_host_is_removed(daemon_named("m1")->book, "h2"));
    expect_healthy();
    assert_true(is_done);
}

/* Advice: address_book_outdated */
TEST(a_silent_client_host_only_delays_a_removal_and_is_outdated)
{
    bool is_done = false;
    remove_two_managers(&is_done);
    pass_s(15);
    assert_true(is_done && book_host_is_removed(daemon_named("m1")->book, "h2"));
    expect_problem("address_book_outdated", "app", "qbd cluster reconnect");
    report_managers("h1");
    expect_healthy();
    ask("PUT /v1/hosts/app/attachments {'volumes':{},'findings':{'book':'no answer'}}");
    expect_problem("address_book_outdated", "app", "Start the managers");
}

TEST(a_host_must_not_stop_if_fewer_than_half_would_run)
{
    grow_to_five_hosts();
    add_disk("h6", RIG_DISK_BYTES);
    add_disk("h7", RIG_DISK_BYTES);
    rig_record_hosts();
    power_off("h4 h5");
    pass_s(10);
    assert_true(json_is_true(json_object_get(ask("GET /v1/hosts/h7/ok-to-stop"), "ok")));
    power_off("h6");
    pass_s(10);
    json_t *reply = ask("GET /v1/hosts/h7/ok-to-stop");
    assert_true(json_is_false(json_object_get(reply, "ok")));
    assert_non_null(strstr(json_text_or(reply, "message", ""), "fewer than half"));

    /* The catalog keeps its majority, but the leader takes no records. */
    power_off("h7");
    pass_s(70);
    reply = json_object_get(ask_manager(leader(), "DELETE /v1/hosts/h7"), "error");
    assert_non_null(strstr(json_text_or(reply, "message", ""), "3 of 7 hosts"));
}

EACH_TEST(WITH(rig_setup, rig_teardown));
