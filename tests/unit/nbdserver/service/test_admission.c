/* SPDX-License-Identifier: Apache-2.0 */
/* Three front ends over fake replicas: volumes that open on demand, lookups and access.
 */
#include "tests/lib/nbdserver/fronts.h"

#include <stdio.h>

#include "base/util/text.h"
#include "nbdserver/service/access.h"

static struct fake_finder stray_disk;
static struct client a, b;

static struct membership open_at(unsigned i)
{
    assert_int_equal(command(i, COMMAND_OPEN, 0, rig->members), 0);
    return reply.membership;
}

/* ---- opening and releasing ---- */

TEST(a_volume_is_open_while_it_has_clients)
{
    enter(&a, 0, "vol0");
    do_write(&a, true, 0, pattern, 8192);
    run_s(30);
    assert_true(holds(0));
    client_close(&a);
    run_s(4);
    assert_null(service_find_group(&front[0].service, GROUP));
    enter(&a, 1, ""); /* It is the only volume. */
    expect_read(&a, true, 0, 0, 8192, pattern);
    assert_true(holds(1));
    assert_int_equal(front[0].service.nbd.traffic.count[TRAFFIC_WRITTEN_BYTES], 8192);
    client_close(&a);
}

TEST(a_command_holds_a_volume_until_a_client_wants_it)
{
    assert_int_equal(command(0, COMMAND_CHANGE, 0, rig->members), ENOTCONN);
    open_at(0);
    assert_int_equal(command(2, COMMAND_OPEN, 0, rig->members), EREMOTE);
    assert_string_equal(reply.holder, "frontend-1");
    run_s(8);
    assert_true(holds(0));
    assert_null(service_find_group(&front[2].service, GROUP));
    run_s(4);
    assert_false(holds(0));
    open_at(0);
    uint64_t began_ns = sim_now(rig->world);
    enter(&a, 1, "vol0+holder");
    assert_true(sim_now(rig->world) - began_ns < 500 * NS_PER_MS); /* Less than the lease. */
    assert_int_equal(command(0, COMMAND_OPEN, 0, rig->members), EAGAIN);
    expect_refusal(2, "vol0+holder", NBD_REP_ERR_POLICY, "held by frontend-2");
    client_close(&a);
}

TEST(many_commands_are_in_flight_at_once)
{
    n_replies = 0;
    for (unsigned i = 0; i < 100; i++)
        send_command(0, GROUP + i % 4,
                     &(struct group_command){.verb = COMMAND_OPEN, .membership = rig->members});
    run_s(20);
    assert_int_equal(n_replies, 100);
}

TEST(idle_volumes_are_bounded)
{
    struct service *s = &front[0].service;
    struct served_volume *sv;
    enter(&a, 0, "vol0");
    for (unsigned i = 0; i < SERVICE_IDLE_VOLUMES_MAX + 5; i++) {
        assert_int_equal(served_open(s, 100 + i, &rig->members, &sv), 0);
        sv->client_until_ns = io_now(s->reactor) + SERVICE_CLIENT_LINGER_NS;
    }
    served_close_unused(s);
    assert_int_equal(s->by_group.n, SERVICE_IDLE_VOLUMES_MAX + 1);
    assert_true(holds(0) && !service_find_group(s, 104) && service_find_group(s, 105));
    client_close(&a);
}

/* ---- lookups ---- */

TEST(bad_names_are_refused_quickly)
{
    uint64_t began_ns = sim_now(rig->world);
    fake_finder_add(&manager, 5, ".catalog", &rig->members)->label.flags = LABEL_CATALOG;
    fake_finder_add(&manager, 6, "new", &rig->members)->label.state = LABEL_CREATING;
    expect_refusal(0, "other", NBD_REP_ERR_UNKNOWN, "has no volume other");
    expect_refusal(0, "new", NBD_REP_ERR_UNKNOWN, "has no volume new");
    expect_refusal(0, ".catalog", NBD_REP_ERR_UNKNOWN, "not valid");
    expect_refusal(0, "+id=5", NBD_REP_ERR_UNKNOWN, "the id 5");
    expect_refusal(0, "vol0@today", NBD_REP_ERR_UNKNOWN, "has no snapshot today");
    expect_refusal(0, "vol0+rw", NBD_REP_ERR_UNKNOWN, "an option is unknown");
    expect_refusal(0, "vol0+token=", NBD_REP_ERR_UNKNOWN, "malformed");
    expect_refusal(0, "vol0+operator", NBD_REP_ERR_UNKNOWN, "an option is unknown");
    expect_refusal(0, "vol0+standby", NBD_REP_ERR_SHUTDOWN, "released");
    assert_true(sim_now(rig->world) - began_ns < NS_PER_S);
    assert_true(list_empty(&front[0].service.volumes));
}

TEST(silent_daemons_delay_a_lookup_only_briefly)
{
    uint64_t began_ns = sim_now(rig->world);
    fake_finder_open(&stray_disk, rig->world, rig->book, ROLE_REPLICA, "stray");
    manager.is_mute = stray_disk.is_mute = true;
    enter(&a, 0, "vol0");
    assert_true(sim_now(rig->world) - began_ns < NS_PER_S);
    client_close(&a);
}

TEST(a_name_may_be_on_a_silent_disk_until_a_manager_denies_it)
{
    fake_finder_open(&stray_disk, rig->world, rig->book, ROLE_REPLICA, "stray");
    manager.is_mute = stray_disk.is_mute = true;
    client_greet(&a, &front[0].h, 3);
    send_go(&a, NBD_OPT_GO, "other");
    run_s(8);
    assert_int_equal(unread(&a), 0);

    manager.is_mute = false;
    expect_option_error(&a, NBD_OPT_GO, NBD_REP_ERR_UNKNOWN, "has no volume other");
    client_close(&a);

    /* After a wrong hint, the disks are asked first. The manager still speaks for the rest. */
    fake_finder_add(&manager, GROUP, "old", &rig->members);
    expect_refusal(1, "old", NBD_REP_ERR_UNKNOWN, NULL);
}

TEST(two_claims_are_refused_unless_one_is_outvoted)
{
    fake_finder_open(&stray_disk, rig->world, rig->book, ROLE_REPLICA, "stray");
    struct membership *m = fake_finder_add(&stray_disk, 99, "vol0", &rig->members);
    m->voter[0] = stray_disk.node.identity;
    enter(&a, 0, "vol0"); /* Its other two voters do not have group 99. */
    client_close(&a);
    m->n_voters = 1;
    m->voter[1] = m->voter[2] = (struct uuid){0};
    expect_refusal(1, "vol0", NBD_REP_ERR_POLICY, "both named vol0");
    fake_finder_add(&manager, GROUP, "vol0", &rig->members);
    stray_disk.n_asked = 0;
    enter(&a, 1, "vol0");
    assert_int_equal(stray_disk.n_asked, 0);
    client_close(&a);
}

TEST(the_label_overrules_a_hint)
{
    fake_finder_add(&manager, GROUP, "vol0", &rig->members);
    enter(&a, 0, "vol0+id=7");
    enter(&b, 1, "vol0");
    struct membership m = open_at(0);
    TEXT_SET(m.label.name, "renamed");
    assert_int_equal(command(0, COMMAND_CHANGE, 0, m),
                     EUSERS); /* A writer has selected it by name. */
    client_close(&b);
    enter(&b, 1, "vol0+ro");
    assert_int_equal(command(0, COMMAND_CHANGE, 0, m), 0);
    for (unsigned i = 0; i < FRONTS; i++)
        expect_refusal(i, "vol0", NBD_REP_ERR_UNKNOWN, "no such export");
    do_write(&a, true, 0, pattern, 4096);
    client_close(&a);
    sim_reset(rig->world, "frontend-1", "frontend-2");
    run_s(1);
    expect_read(&b, true, 0, 0, 4096, pattern);
    enter(&a, 2, "vol0+id=7");
    client_close(&a);
    client_close(&b);
}

TEST(a_hint_to_a_deleted_volume_is_corrected)
{
    fake_finder_add(&manager, 99, "vol0", &rig->members);
    client_greet(&a, &front[0].h, 3);
    send_go(&a, NBD_OPT_GO, "vol0");
    run_s(1);
    manager.n_known = 0;
    assert_int_equal(take_option_reply(&a, NBD_OPT_GO).type, NBD_REP_INFO);
    assert_true(holds(0));
    client_close(&a);
}

TEST(members_that_have_moved_are_found)
{
    assert_int_equal(command(1, COMMAND_CHANGE, 0, open_at(1)), 0); /* This outdates the hint. */
    run_s(15);
    struct membership *m = fake_finder_add(&manager, GROUP, "vol0", &rig->members);
    for (unsigned i = 0; i < REPLICAS; i++)
        m->voter[i] = (struct uuid){{0x55, (uint8_t)i}};
    client_greet(&a, &front[0].h, 3);
    send_go(&a, NBD_OPT_GO, "vol0");
    run_s(1);
    manager.is_mute = true;
    assert_int_equal(take_option_reply(&a, NBD_OPT_GO).type, NBD_REP_INFO);
    client_close(&a);
}

/* ---- access ---- */

TEST(the_cluster_can_require_tls)
{
    struct cluster_settings s = book_settings(rig->book);
    s.version++;
    s.require_tls = 1;
    book_merge_settings(rig->book, &s);
    expect_refusal(0, "vol0", NBD_REP_ERR_POLICY, "require-tls");
}

TEST(tls_identifies_hosts_and_keys, WITH(NULL, NULL))
{
    static const struct {
        struct client_identity who;
        bool reads, writes;
    } cases[] = {
        {{.host = "host-7"}, true, true},  {{.host = "b"}, true, false},
        {{.psk = "key"}, true, false},     {{.host = "c", .is_operator = true}, true, false},
        {{.host = "host"}, false, false},  {{.host = "psk:key"}, false, false},
        {{.psk = "host-7"}, false, false}, {{.host = ""}, false, false},
    };
    struct access_policy policy = {.has_tls = true};
    struct label l = {
        .name = "v", .attached_to = "host-7", .token = 9, .clients = "host-7,psk:key,b"};
    for (size_t i = 0; i < ARRAY_LEN(cases); i++) {
        struct export_client c = {.who = cases[i].who, .asked = {.has_token = true, .token = 9}};
        struct export_answer answer;
        access_check(&l, &c, &policy, &answer);
        assert_int_equal(answer.verdict, cases[i].writes ? EXPORT_ADMIT : EXPORT_DENIED);
        c.asked.read_only = true;
        access_check(&l, &c, &policy, &answer);
        assert_int_equal(answer.verdict, cases[i].reads ? EXPORT_ADMIT : EXPORT_DENIED);
    }
}

TEST(the_list_fences_a_storage_host_from_a_shared_volume)
{
    struct access_policy policy = {.book = rig->book, .has_tls = true};
    struct label l = {.name = "v", .clients = "a,b"};
    struct node a_frontend = {.identity.b = {0xa},
                              .version = 1,
                              .role = ROLE_FRONTEND,
                              .level_min = LEVEL_MIN,
                              .level_max = LEVEL_MAX,
                              .name = "a-frontend",
                              .host = "a",
                              .address = "a:1"};
    book_merge(rig->book, &a_frontend);
    struct export_client c = {.who = {.host = "b", .is_operator = true}};
    struct export_answer answer;
    access_check(&l, &c, &policy, &answer);
    assert_int_equal(answer.verdict, EXPORT_ADMIT);

    strcpy(l.clients, "app");
    access_check(&l, &c, &policy, &answer);
    assert_int_equal(answer.verdict, EXPORT_ADMIT);
    strcpy(l.clients, "csi:1,app");
    access_check(&l, &c, &policy, &answer);
    assert_int_equal(answer.verdict, EXPORT_DENIED);
    strcpy(l.clients, "a");
    access_check(&l, &c, &policy, &answer);
    assert_int_equal(answer.verdict, EXPORT_DENIED);
    c.asked.read_only = true;
    access_check(&l, &c, &policy, &answer);
    assert_int_equal(answer.verdict, EXPORT_ADMIT);

    strcpy(l.attached_to, "b");
    c.asked = (struct export_name){.has_token = true};
    access_check(&l, &c, &policy, &answer);
    assert_int_equal(answer.verdict, EXPORT_ADMIT);
}

TEST(networks_admit_clients_without_credentials)
{
    static const struct {
        const char *list, *address;
        bool admits, admits_locally;
    } cases[] = {
        {"", "192.0.2.1:9", false, false},
        {"", "[::1]:9", false, true},
        {"all", "unix:/a (pid 1)", false, true},
        {"a", "127.0.0.1:9", false, false},
        {"a,plain:127.0.0.1/32", "unix:/a (pid 1)", true, true},
        {"plain:192.0.2.0/25,a", "[::ffff:192.0.2.127]:9", true, true},
        {"plain:192.0.2.0/25", "192.0.2.128:9", false, false},
        {"plain:2001:db8::/33", "[2001:db8:7fff::1]:9", true, true},
        {"plain:2001:db8::/33,plain:0.0.0.0/0", "[2001:db8:8000::1]:9", false, false},
    };
    for (size_t i = 0; i < ARRAY_LEN(cases); i++) {
        struct access_policy policy = {.book = rig->book, .has_tls = true};
        struct client_identity who = {0};
        struct label l = {0};
        TEXT_SET(l.clients, cases[i].list);
        TEXT_SET(who.address, cases[i].address);
        assert_int_equal(access_is_listed(&l, &who, &policy), cases[i].admits);
        policy.admits_local = true;
        assert_int_equal(access_is_listed(&l, &who, &policy), cases[i].admits_locally);
    }
}

EACH_TEST(WITH(fronts_begin, fronts_end));
ALL_TESTS(WITH(harness_buffers_make, harness_buffers_free));
