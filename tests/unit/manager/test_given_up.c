/* SPDX-License-Identifier: Apache-2.0 */
/* The members that a recovery has given up return, with and without writes of their own (M26). The
 * hosts h1 and h2 are given up, and d3 is the survivor. */
#include <inttypes.h>

#include "base/proto/nbd.h"
#include "manager/control/control.h"
#include "replica/resync/behind.h"
#include "tests/lib/manager/cluster_rig.h"

#define OFFSET (3 * SIM_MIB) /* In a wide volume, this is not in the lead group. */

/* It also finds a quarantined member. */
static const struct acceptor *member_on(const char *disk, uint64_t group)
{
    struct replica *r = peek_replica(machine_shard_of(daemon_named(disk)->machine, group));
    const struct replica_group *g = replica_find_foremost(r, group);
    return g ? &g->acceptor : NULL;
}

static void on_recovered(void *user, const struct rpc_result *result)
{
    *(int *)user = member_result(result);
}

static void recover(const char *disk, uint64_t group, uint32_t recoveries)
{
    int err = 1;
    struct msg m = {.type = MSG_RECOVER,
                    .group = group,
                    .ballot.proposer = {{1}},
                    .u.recover.recoveries = recoveries};
    rpc_call(rig_rpc(), &daemon_named(disk)->node.identity, &m, NS_PER_S, on_recovered, &err);
    pass_s(1);
    assert_int_equal(err, 0);
}

static void recover_db(const char *disk, uint32_t recoveries)
{
    for (uint32_t i = layout_count_groups(&member_on(disk, db)->committed.label); i-- > 0;)
        recover(disk, db + i, recoveries);
}

/* Writes a block that is full of this byte. */
static void put(const char *frontend, uint8_t byte)
{
    uint8_t block[BLOCK_SIZE];
    memset(block, byte, sizeof block);
    connect_client(frontend, "db");
    assert_int_equal(transfer(NBD_CMD_WRITE, OFFSET, block, sizeof block, 30), 0);
}

static void expect_byte(const char *frontend, uint8_t byte)
{
    uint8_t block[BLOCK_SIZE];
    connect_client(frontend, "db");
    assert_int_equal(transfer(NBD_CMD_READ, OFFSET, block, sizeof block, 30), 0);
    assert_int_equal(block[0], byte);
}

static void cut_power(const char *hosts)
{
    power_off(hosts);
    disconnect_client();
    pass_s(5);
}

/* Recovers db and the catalog from d3 after a power cut. Afterward, all hosts are off. */
static void give_up_h1_and_h2(void)
{
    uint64_t catalog = daemon_named(leader())->frontend->manager->term.group;
    put("fe1", 'a');
    pass_s(1);
    cut_power("h1 h2 h3");
    start("d3");
    pass_s(5);
    recover_db("d3", 1);
    recover("d3", catalog, 1);
    start("fe3 m3");
    pass_s(10);
    put("fe3", 'b');
    cut_power("h3");
}

static void boot_alone(void)
{
    start("h1 h2");
    pass_s(20);
}

static void reunite(void)
{
    disconnect_client();
    start("h3");
    pass_s(120);
}

/* The checker: no member of the given-up side has gone, and the status says so. */
static void expect_kept(const char *disk, uint32_t recoveries)
{
    expect_problem("log_diverged", disk, "`qbd recover --volume NAME --given-up`");
    const struct acceptor *lead = member_on(disk, db);
    assert_non_null(lead);
    for (uint32_t i = 0; i < layout_count_groups(&lead->committed.label); i++) {
        assert_non_null(member_on(disk, db + i));
        assert_int_equal(member_on(disk, db + i)->committed.label.recoveries, recoveries);
    }
}

static void discard(void)
{
    json_t *orphans = ask("GET /v1/orphans");
    assert_int_equal(json_array_size(orphans), 1);
    assert_true(json_text_is(json_array_get(orphans, 0), "former_replica_of", "db"));
    ask("DELETE /v1/orphans/%s", json_text(json_array_get(orphans, 0), "id"));
    expect_healthy();
}

static void expect_no_alarm(void)
{
    expect_healthy();
    assert_int_equal(member_on("d1", db)->committed.label.recoveries, 1);
    assert_int_equal(json_array_size(events("log_diverged")), 0);
    expect_byte("fe1", 'b');
}

static void keep_and_discard(void)
{
    give_up_h1_and_h2();
    boot_alone();
    put("fe1", 'c');
    reunite();
    expect_kept("d1", 0);
    power_off("m1 m2 m3");
    start("m1 m2 m3");
    pass_s(60);
    expect_kept("d2", 0);
    expect_byte("fe1", 'b');
    discard();
    expect_byte("fe2", 'b');
}

static void switch_sides(void)
{
    give_up_h1_and_h2();
    boot_alone();
    put("fe1", 'c');
    reunite();
    expect_kept("d1", 0);
    recover_db("d1", 2);
    pass_s(120);
    expect_byte("fe3", 'c');
    expect_kept("d3", 1);
    discard();
    expect_byte("fe2", 'c');
}

/* Advice: log_diverged */
TEST(writes_stay_until_they_are_discarded, WITH(rig_setup, rig_teardown))
{
    keep_and_discard();
}

TEST(the_volume_switches_to_the_writes, WITH(rig_setup, rig_teardown))
{
    switch_sides();
}

TEST(all_parts_of_a_wide_volume_stay, WITH(rig_setup_wide, rig_teardown))
{
    switch_sides();
}

TEST(a_copy_and_its_witness_stay, WITH(rig_setup, rig_teardown))
{
    ask("PATCH /v1/volumes/%" PRIu64 " {'replicas':2}", db);
    pass_s(60);
    expect_healthy();
    assert_false(member_is_witness(&member_on("d3", db)->identity));
    keep_and_discard();
}

TEST(members_without_writes_are_replaced, WITH(rig_setup_wide, rig_teardown))
{
    give_up_h1_and_h2();
    boot_alone();
    expect_byte("fe1", 'a'); /* A session adds entries to the log. */
    power_off("m1 m2");
    start("d3"); /* The members can compare their logs before a manager quarantines them. */
    pass_s(30);
    start("m1 m2 m3 fe3");
    disconnect_client();
    pass_s(120);
    expect_no_alarm();
}

TEST(the_survivor_remembers_the_recovery_for_many_sessions, WITH(rig_setup, rig_teardown))
{
    give_up_h1_and_h2();
    start("h3");
    for (unsigned i = 0; i < HISTORY_RUNS + 2; i++) {
        pass_s(5);
        put("fe3", 'b');
        cut_power("fe3");
        start("fe3");
    }
    start("h1 h2");
    pass_s(60);
    expect_no_alarm();
}

/* No member has learned that the last write was chosen, so a catch-up could replace it. */
TEST(an_uncommitted_write_stays, WITH(rig_setup, rig_teardown))
{
    put("fe1", 'a');
    pass_s(5);
    power_off("d3 m1 m2 m3");
    put("fe1", 'c');
    cut_power("fe1 fe2 fe3 d1 d2");
    start("d3");
    pass_s(5);
    recover_db("d3", 1);
    start("fe3");
    put("fe3", 'b');
    start("d1 d2");
    pass_s(5);
    assert_true(member_on("d1", db)->commit < paxos_log_last(&member_on("d1", db)->log).slot);
    behind_lacks(peek_member(daemon_named("d1")->machine, db), &(struct log_pos){0});
    pass_s(5);
    start("fe1 fe2 m1 m2 m3");
    pass_s(60);
    expect_kept("d1", 0);
    expect_kept("d2", 0);
}

/* The survivor's log has the position of the write, but its store lacks the block. */
TEST(writes_stay_that_an_unfinished_resync_lacks, WITH(rig_setup, rig_teardown))
{
    put("fe1", 'a');
    power_off("d3");
    put("fe1", 'c');
    write_until_logs_wrap("db");
    cut_power("fe1 fe2 fe3");
    const unsigned *n_fetches = drop("d3", NULL, MSG_BLOCKS);
    start("d3 fe1");
    connect_client("fe1", "db");
    await_message(n_fetches);
    pass_s(5);
    cut_power("fe1 d1 d2");
    release_messages();
    assert_true(member_on("d3", db)->needs_resync);
    recover_db("d3", 1);
    start("fe1 fe2 fe3 d1 d2");
    pass_s(120);
    expect_byte("fe3", 'a');
    expect_kept("d1", 0);
}

TEST(a_disk_with_writes_is_not_removed, WITH(rig_setup, rig_teardown))
{
    give_up_h1_and_h2();
    boot_alone();
    put("fe1", 'c');
    reunite();
    add_disk("h1", RIG_DISK_BYTES);
    pass_s(15);
    ask("POST /v1/disks/d1/drain");
    pass_s(60);
    json_t *error = json_object_get(ask_manager(leader(), "DELETE /v1/disks/d1"), "error");
    assert_non_null(strstr(json_text(error, "message"), "volume db"));
    expect_kept("d1", 0);
}

TEST(a_volume_of_the_given_up_hosts_is_adopted, WITH(rig_setup, rig_teardown))
{
    give_up_h1_and_h2();
    boot_alone();
    ask("POST /v1/volumes {'name':'new','size_bytes':8388608}");
    connect_client("fe1", "new");
    write_data(0, BLOCK_SIZE);
    reunite();
    expect_no_alarm();
    expect_data("new");
}
