/* SPDX-License-Identifier: Apache-2.0 */
/* A replica follows the host that uses its volume. db begins on h3, h4 and h5. */
#include "tests/lib/manager/cluster_rig.h"

#include <inttypes.h>

#define WAIT_S 60u
#define MOVE_S 20u
#define DB "/v1/volumes/%" PRIu64

static const unsigned *n_creates;

static void move_away(void)
{
    connect_client("fe3", "db");
    write_data(0, SIM_MIB);
    disconnect_client();
    add_disk("h4", RIG_DISK_BYTES);
    add_disk("h5", RIG_DISK_BYTES);
    ask("POST " DB "/move {'from':'d1','to':'d4'}", db);
    pass_s(MOVE_S);
    ask("POST " DB "/move {'from':'d2','to':'d5'}", db);
    pass_s(MOVE_S);
    ask("PATCH /v1/settings {'heal-after':'%us','rebalance':'on'}", WAIT_S);
    n_creates = count_messages(NULL, NULL, MSG_CREATE);
}

static void attach(const char *host)
{
    ask("POST " DB "/attachment {'host':'%s','force':true}", db, host);
}

/* A percentage of -1 stands for null. */
static void expect_state(const char *state, int percent)
{
    json_t *volume = ask("GET " DB, db), *share = json_object_get(volume, "local_share");
    assert_string_equal(json_text_or(volume, "locality_state", ""), state);
    assert_int_equal(json_is_null(share) ? -1 : (int)(100 * json_number_value(share)), percent);
}

static void expect_move_after_whole_wait(void)
{
    pass_s(WAIT_S - 2);
    assert_int_equal(*n_creates, 0);
    expect_state("waiting", 0);
    pass_s(MOVE_S);
    expect_state("local", 100);
    assert_int_equal(*n_creates, 1);
}

static void expect_no_move(const char *state, int percent)
{
    pass_s(WAIT_S + MOVE_S);
    assert_int_equal(*n_creates, 0);
    expect_state(state, percent);
}

TEST(a_replica_follows_a_lasting_attachment)
{
    move_away();
    attach("h1");
    expect_move_after_whole_wait();
    assert_int_equal(json_array_size(events("local_copy_arrives")), 1);
    assert_true(json_number_value(
                    json_object_get(json_object_get(status(), "volumes"), "local_share")) >= 1);
    expect_healthy();
    assert_int_equal(read_copy("d1", "db", 0, SIM_MIB), 0);
}

TEST(a_new_claim_with_one_replica_joins_its_pod_at_once)
{
    uint64_t id = id_of(ask("POST /v1/volumes {'name':'one','size_bytes':1048576,'replicas':1}"));
    ask("PATCH " DB " {'csi':true}", id);

    for (const char *const *host = (const char *const[]){"h1", "h2", NULL}; *host; host++) {
        ask("POST " DB "/attachment {'host':'%s','force':true}", id, *host);
        pass_s(MOVE_S);
        json_t *verdict = ask("GET /v1/hosts/%s/ok-to-stop", *host);
        assert_int_equal(json_count(verdict, "single_replica_count"), 1);
        assert_false(json_flag(verdict, "ok"));
        assert_true(json_flag(verdict, "ok_without_single_replicas"));
    }
}

TEST(a_writer_on_the_unix_socket_is_a_user_and_a_reader_is_not)
{
    move_away();
    connect_reader("fe2", "db+ro");
    expect_no_move("no_host", -1);
    attach_client("fe1");
    expect_move_after_whole_wait();
    expect_data("db");
}

TEST(ten_migrations_and_one_that_never_ends_move_nothing)
{
    move_away();
    attach("h1");
    for (unsigned i = 0; i <= 10; i++) {
        pass_s(WAIT_S - 10);
        ask("POST " DB "/attachment {'host':'h%u','beside':'h%u'}", db, 2 - i % 2, 1 + i % 2);
        if (i < 10)
            ask("DELETE " DB "/attachment?host=h%u", db, 1 + i % 2);
    }
    expect_no_move("no_host", -1);
}

TEST(short_uses_on_one_host_do_not_add_up)
{
    move_away();
    attach("h1");
    pass_s(WAIT_S - 10);
    ask("DELETE " DB "/attachment?host=h1", db);
    pass_s(2);
    attach("h1");
    expect_move_after_whole_wait();
}

TEST(a_new_leader_and_a_jump_of_the_clocks_do_not_shorten_the_wait)
{
    static const char *const managers[] = {"m2", "m3"};
    move_away();
    attach("h1");
    pass_s(WAIT_S / 2);
    power_off("m1");
    pass_s(10);
    for (size_t i = 0; i < ARRAY_LEN(managers); i++)
        sim_set_wall_error(daemon_named(managers[i])->frontend->reactor, 1800 * NS_PER_S);
    pass_s(WAIT_S - 10);
    expect_state("waiting", 0);
    pass_s(MOVE_S);
    expect_state("local", 100);
}

TEST(the_time_of_a_dead_host_does_not_count)
{
    move_away();
    attach("h2");
    power_off("fe2");
    expect_no_move("no_host", 0);
    start("fe2");
    pass_s(WAIT_S / 2);
    expect_state("waiting", 0);
}

TEST(a_host_without_a_usable_disk_gets_nothing)
{
    move_away();
    attach("app");
    expect_no_move("no_host", 0);
    ask("PATCH /v1/hosts/h2 {'maintenance':true}");
    attach("h2");
    expect_no_move("no_place", 0);
}

TEST(the_setting_outlasts_the_leader)
{
    move_away();
    attach("h2");
    ask("PATCH " DB " {'locality':false}", db);
    power_off("m1");
    expect_no_move("off", 0);
    ask("PATCH " DB " {'locality':true}", db);
    pass_s(MOVE_S);
    expect_state("local", 100);
}

TEST(an_operator_s_move_is_not_undone)
{
    move_away();
    attach("h3");
    json_t *reply = ask("POST " DB "/move {'from':'d3'}", db);
    assert_int_equal(json_array_size(json_object_get(reply, "warnings")), 1);
    pass_s(2 * WAIT_S);
    expect_state("off", 0);
}

TEST(an_event_says_why_the_local_copy_leaves)
{
    move_away();
    attach("h3");
    power_off("d3");
    pass_s(WAIT_S + MOVE_S);
    assert_string_equal(json_string_value(json_array_get(events("local_copy_leaves"), 0)),
                        "a replica of volume db leaves host h3, because it has failed");
}

TEST(clones_follow_their_own_hosts_and_their_base_stays)
{
    uint64_t clone[2];
    move_away();
    ask("POST " DB "/snapshots {'name':'s'}", db);
    json_t *disks = json_object_get(ask("GET " DB, db), "disks");
    for (unsigned i = 0; i < 2; i++) {
        clone[i] =
            id_of(ask("POST /v1/volumes {'name':'c%u','replicas':1,'from':{'volume_id':'%" PRIu64
                      "','snapshot':'s'}}",
                      i, db));
        ask("POST " DB "/attachment {'host':'h%u','shared':true}", clone[i], i + 1);
    }
    ask("PATCH " DB " {'multi_writer':true}", clone[0]); /* For the client of expect_data(). */
    copy_model("db", "c0");
    expect_data("c0");
    pass_s(WAIT_S + MOVE_S);
    for (unsigned i = 0; i < 2; i++)
        assert_string_equal(json_text_or(ask("GET " DB, clone[i]), "locality_state", ""), "local");
    assert_true(json_equal(disks, json_object_get(ask("GET " DB, db), "disks")));
    expect_data("c0");
}

TEST(the_host_of_the_witness_gets_a_copy)
{
    char host[] = "h?";
    connect_client("fe1", "db");
    write_data(0, SIM_MIB);
    disconnect_client();
    ask("PATCH " DB " {'replicas':2}", db);
    ask("PATCH /v1/settings {'heal-after':'%us','rebalance':'on'}", WAIT_S);
    pass_s(MOVE_S);
    const char *disk =
        json_string_value(json_array_get(json_object_get(ask("GET " DB, db), "witnesses"), 0));
    host[1] = disk[1];
    attach(host);
    pass_s(2);
    expect_state("waiting", 0);
    pass_s(WAIT_S + 2 * MOVE_S);
    expect_state("local", 100);
    assert_int_equal(json_number_or(ask("GET " DB, db), "copies", 0), 2);
    expect_healthy();
}

EACH_TEST(WITH(rig_setup, rig_teardown));
