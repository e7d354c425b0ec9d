/* SPDX-License-Identifier: Apache-2.0 */
/* A command that has failed never takes effect later, and a later command ends one whose outcome is
 * unknown. tests/failures covers the refusals under single failures. */
#include "tests/lib/manager/cluster_rig.h"

#include <inttypes.h>

#include "base/proto/nbd.h"
#include "manager/routes/routes.h"
#include "nbdserver/volume/volume.h"
#include "replica/group/group.h"

#define SHRINK " {'size_bytes':1048576,'shrink':true}"
#define OLD_SIZE " {'size_bytes':8388608}"

static uint32_t delayed[16];
static unsigned n_delayed;

static const char *about_db(const char *method, const char *rest)
{
    return json_string_value(json_sprintf("%s /v1/volumes/%" PRIu64 "%s", method, db, rest));
}

static const char *code_of(const json_t *reply)
{
    return json_text(json_object_get(reply, "error"), "code");
}

static uint64_t size_mib(void)
{
    return json_count(ask("%s", about_db("GET", "")), "size_bytes") / SIM_MIB;
}

static void write_each_mib(void)
{
    turn_lock_off();
    connect_client("fe1", "db");
    for (unsigned mib = 0; mib < 8; mib++)
        assert_int_equal(write_bytes(mib * SIM_MIB, BLOCK_SIZE), 0);
}

static void expect_data_up_to(unsigned end_mib)
{
    char block[BLOCK_SIZE];
    assert_int_equal(size_mib(), 8);
    connect_client("fe2", "db");
    for (unsigned mib = 0; mib < 8; mib++) {
        assert_int_equal(transfer(NBD_CMD_READ, mib * SIM_MIB, block, BLOCK_SIZE, 20), 0);
        assert_int_equal(block[0], mib < end_mib ? 'x' : 0);
    }
}

static bool is_sent(void *request)
{
    return ((struct api_request *)request)->op->change.in_doubt;
}

/* Returns when the command is on its way from m1 to fe1. */
static struct api_request *submit(const char *method, const char *rest)
{
    static bool done;
    struct api_request *rq = parse_request(about_db(method, rest), &done);
    router_submit(daemon_named("m1")->frontend->manager, rq);
    assert_true(sim_run_until(cluster->world, is_sent, rq, 5 * NS_PER_S));
    return rq;
}

static struct api_request *begin(const char *method, const char *rest)
{
    write_each_mib();
    return submit(method, rest);
}

/* ---- delayed commands ---- */

static void delay_command(void)
{
    const char *address = daemon_named("fe1")->node.address;
    n_delayed = 0;
    for (uint32_t f = 0; (f = sim_flow_next(cluster->world, "m1", address, f));)
        sim_flow_delay(cluster->world, delayed[n_delayed++] = f);
}

static void deliver_command(void)
{
    for (unsigned i = 0; i < n_delayed; i++)
        sim_flow_release(cluster->world, delayed[i], NS_PER_S);
    pass_s(5);
}

static void lose_leader_during(const char *method, const char *rest)
{
    begin(method, rest);
    delay_command();
    cluster_crash_frontend(daemon_named("m1")->frontend, SIM_KILL);
    assert_int_equal(size_mib(), 8);
}

/* The next tests would prove nothing if the command were lost. */
TEST(a_delayed_command_can_take_effect)
{
    lose_leader_during("PATCH", SHRINK);
    deliver_command();
    assert_int_equal(size_mib(), 1);
}

TEST(a_request_for_the_present_size_ends_a_shrink)
{
    lose_leader_during("PATCH", SHRINK);
    ask("%s", about_db("PATCH", OLD_SIZE));
    deliver_command();
    expect_data_up_to(8);
}

TEST(a_snapshot_does_not_appear_after_its_deletion)
{
    lose_leader_during("POST", "/snapshots {'name':'s'}");
    assert_string_equal(code_of(ask_manager(leader(), about_db("DELETE", "/snapshots/s"))),
                        "not_found");
    deliver_command();
    assert_int_equal(json_array_size(ask("%s", about_db("GET", "/snapshots"))), 0);
}

TEST(a_leader_ends_the_command_that_it_has_given_up)
{
    power_off("m2 m3");
    struct api_request *rq = begin("PATCH", SHRINK);
    delay_command();
    cut("m1", "fe1");
    pass_s(9);
    assert_string_equal(code_of(rq->response.json), "outcome_unknown");
    repair_network();
    pass_s(10);
    deliver_command();
    expect_data_up_to(8);
}

/* ---- a clone that is never finished ---- */

TEST(a_failed_clone_releases_its_snapshot)
{
    static bool done;
    write_each_mib();
    add_disk("h3", 16 * RIG_DISK_BYTES); /* The clone goes to this large, empty disk. */
    pass_s(10);
    ask("%s", about_db("POST", "/snapshots {'name':'s'}"));
    json_t *request = json_sprintf("POST /v1/volumes {'name':'c','replicas':1,"
                                   "'from':{'volume_id':'%" PRIu64 "','snapshot':'s'}}",
                                   db);
    const unsigned *n_prepares = drop(NULL, "d4", MSG_PREPARE);
    router_submit(daemon_named("m1")->frontend->manager,
                  parse_request(json_string_value(request), &done));
    await_message(n_prepares); /* The origin has the pin, and the clone is about to become live. */
    power_off("d4 m1");
    ask("DELETE /v1/disks/d4?force");
    pass_s(60);
    ask("%s", about_db("DELETE", "/snapshots/s"));
}

/* ---- a shrink with a part that is away ---- */

/* The last 4 MiB of db have their majority on d4 and d5, which have nothing else. */
static void spread_db(void)
{
    ask("%s", about_db("DELETE", "?now"));
    db = id_of(ask("POST /v1/volumes {'name':'db','size_bytes':4194304}"));
    add_disk("h2", 8 * RIG_DISK_BYTES);
    add_disk("h3", 8 * RIG_DISK_BYTES);
    power_off("d2");
    ask("%s", about_db("PATCH", OLD_SIZE));
    start("d2");
    expect_healthy();
}

TEST(a_refused_shrink_destroys_nothing)
{
    spread_db();
    write_each_mib();
    power_off("d4 d5");
    pass_s(5);
    assert_string_equal(code_of(ask_manager("m1", about_db("PATCH", SHRINK))), "refused");
    start("d4 d5");
    pass_s(10);
    expect_data_up_to(8);
}

/* W10: a former holder whose clock has stopped could still write to a part that is not opened. */
TEST(a_shrink_first_opens_each_part)
{
    spread_db();
    write_each_mib();
    power_off("fe1 fe2 fe3");
    start("fe1");
    pass_s(5);
    submit("PATCH", SHRINK);
    power_off("d4 d5");
    pass_s(20);
    start("d4 d5 fe2");
    pass_s(10);
    expect_data_up_to(8);
}

TEST(another_holder_finishes_the_trim)
{
    spread_db();
    struct api_request *rq = begin("PATCH", SHRINK);
    power_off("d4 d5");
    pass_s(6);
    assert_int_equal(rq->response.status, 200);
    ask("%s", about_db("PATCH", " {'iops_limit':5000}"));
    assert_true(*code_of(ask_manager("m1", about_db("PATCH", OLD_SIZE))));
    connect_client("fe2", "db");
    assert_int_equal(client_size_bytes(), SIM_MIB);
    disconnect_client();
    power_off("fe1 fe2");
    start("fe1 fe2");
    start("d4 d5");
    pass_s(20);
    assert_int_equal(label_untrimmed_end(managed_label(managed_peek(rq->manager, db))), 0);
    ask("%s", about_db("PATCH", OLD_SIZE));
    expect_data_up_to(1);
}

static void ignore_reply(void *user, const struct rpc_result *result)
{
}

/* S6: d4 misses the trim, and then becomes the only survivor of its part. */
TEST(a_growth_after_a_recovery_shows_no_discarded_data)
{
    spread_db();
    write_each_mib();
    disconnect_client();
    pass_s(5);
    power_off("d4");
    ask("%s", about_db("PATCH", SHRINK));
    pass_s(30); /* The holder releases the volume, so that it cannot bring d4 up to date. */

    power_off("d5 d1");
    start("d4");
    pass_s(10);
    assert_true(*code_of(ask_manager("m1", about_db("PATCH", OLD_SIZE))));

    const struct replica *survivor = daemon_named("d4")->machine->replica;
    list_for_each(l, &survivor->groups->live) {
        const struct replica_group *g = container_of(l, struct replica_group, link);
        struct msg m = {.type = MSG_RECOVER,
                        .group = g->id,
                        .ballot.proposer = {{1}},
                        .u.recover.recoveries = 1};
        rpc_call(rig_rpc(), &g->acceptor.identity, &m, NS_PER_S, ignore_reply, NULL);
    }

    pass_s(20);
    ask("%s", about_db("PATCH", OLD_SIZE));
    expect_data_up_to(1);
}

/* S7: one disk of the lead group misses the growth, and then becomes its only survivor. The
 * volume has 1 MiB again, and its further parts have data beyond that. */
static void forget_growth(void)
{
    spread_db();
    ask("%s", about_db("PATCH", SHRINK));
    pass_s(10);
    power_off("d3");
    ask("%s", about_db("PATCH", OLD_SIZE));
    write_each_mib();
    disconnect_client();
    pass_s(5);

    power_off("d1 d2 fe1 fe2 fe3");
    start("d3");
    pass_s(5);
    struct msg m = {
        .type = MSG_RECOVER, .group = db, .ballot.proposer = {{1}}, .u.recover.recoveries = 1};
    rpc_call(rig_rpc(), &daemon_named("d3")->node.identity, &m, NS_PER_S, ignore_reply, NULL);
    pass_s(5);
    start("d1 d2 fe1 fe2 fe3");
    pass_s(40);
    assert_int_equal(size_mib(), 1);

    const json_t *refusal =
        json_object_get(ask_manager(leader(), about_db("PATCH", OLD_SIZE)), "error");
    const json_t *remedies = json_object_get(refusal, "remedies");
    assert_string_equal(json_text(json_array_get(remedies, 0), "repeat_with"), "keep_old_data");
    assert_string_equal(json_text(json_array_get(remedies, 1), "repeat_with"), "zero_old_data");
    assert_int_equal(size_mib(), 1);
}

static unsigned count_mib_with_data(void)
{
    char block[BLOCK_SIZE];
    unsigned n = 0;
    assert_int_equal(size_mib(), 8);
    connect_client("fe2", "db");
    for (unsigned mib = 1; mib < 8; mib++) {
        assert_int_equal(transfer(NBD_CMD_READ, mib * SIM_MIB, block, BLOCK_SIZE, 20), 0);
        n += block[0] != 0;
    }
    return n;
}

TEST(a_forgotten_growth_gets_its_data_back_on_request)
{
    forget_growth();
    const char *both = " {'size_bytes':8388608,'keep_old_data':true,'zero_old_data':true}";
    assert_string_equal(code_of(ask_manager(leader(), about_db("PATCH", both))), "invalid");

    ask("%s", about_db("PATCH", " {'size_bytes':8388608,'keep_old_data':true}"));
    assert_true(count_mib_with_data() > 0);
}

TEST(old_data_is_zeroed_once_for_all_later_growths)
{
    forget_growth();
    ask("%s", about_db("PATCH", " {'size_bytes':2097152,'zero_old_data':true}"));
    ask("%s", about_db("PATCH", OLD_SIZE));
    assert_int_equal(count_mib_with_data(), 0);
}

/* The shrink waits in the holder for a write to the part that is away. */
TEST(a_waiting_shrink_is_withdrawn)
{
    spread_db();
    power_off("fe2 fe3");
    struct api_request *rq = begin("PATCH", SHRINK);
    delay_command();
    cut("fe1", "d4 d5");
    assert_int_equal(transfer(NBD_CMD_TRIM, 7 * SIM_MIB - BLOCK_SIZE, NULL, BLOCK_SIZE, 1), -1);
    deliver_command();
    assert_int_equal(volume_export(peek_volume(daemon_named("fe1")->frontend, db))->size_bytes,
                     SIM_MIB);
    pass_s(3);
    assert_string_equal(code_of(rq->response.json), "outcome_unknown");
    ask("%s", about_db("PATCH", OLD_SIZE));
    repair_network();
    start("fe2");
    pass_s(10);
    expect_data_up_to(8);
}

TEST(an_unknown_parameter_is_named_for_programs)
{
    const json_t *reply = ask_manager(leader(), about_db("GET", "?color=red"));
    assert_string_equal(code_of(reply), "invalid");
    assert_string_equal(json_text(json_object_get(reply, "error"), "unknown_parameter"), "color");
}

EACH_TEST(WITH(rig_setup_wide, rig_teardown));
