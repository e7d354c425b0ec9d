/* SPDX-License-Identifier: Apache-2.0 */
/* The recovery of a coded group from two members (E14), on simulated daemons. */
#include <errno.h>
#include <inttypes.h>

#include "base/proto/nbd.h"
#include "manager/control/control.h"
#include "replica/admin/create.h"
#include "replica/admin/drop.h"
#include "tests/lib/manager/cluster_rig.h"

#define STRIPE ((uint64_t)STRIPE_BLOCKS * BLOCK_SIZE)
#define VOLUME "/v1/volumes/%" PRIu64

static int set_up(void **state)
{
    rig_start(0, LEVEL_MAX, NULL);
    db = id_of(ask("POST /v1/volumes {'name':'db','size_bytes':4194304,'erasure':'2+1'}"));
    expect_healthy();
    select_messages_of(db);
    connect_client("fe1", "db");
    write_data(0, 16 * STRIPE);
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    copy_model("db", "db@s");
    pass_s(5);
    return 0;
}

static struct replica_group *member_on(const char *disk)
{
    return replica_find_member(daemon_named(disk)->machine->replica, db);
}

static void on_done(void *user, const struct rpc_result *result)
{
    *(int *)user = member_result(result);
}

static bool is_answered(void *err)
{
    return *(int *)err <= 0;
}

static int call(const char *disk, struct msg m)
{
    static uint8_t serial;
    int err = 1;
    m.group = db;
    m.ballot.proposer = (struct uuid){{1, ++serial}};
    rpc_call(rig_rpc(), &daemon_named(disk)->node.identity, &m, 5 * NS_PER_S, on_done, &err);
    assert_true(sim_run_until(cluster->world, is_answered, &err, 10 * NS_PER_S));
    return err;
}

static int send_step(const char *disk, struct pair_recovery p)
{
    return call(disk, (struct msg){.type = MSG_RECOVER_PAIR, .u.recover_pair = &p});
}

static int check(const char *survivor, struct recovery_partner partner)
{
    return send_step(survivor, (struct pair_recovery){PAIR_CHECK, .partner = partner});
}

static int commit(const char *survivor, const char *partner)
{
    static uint32_t recoveries;
    return send_step(survivor,
                     (struct pair_recovery){PAIR_COMMIT, ++recoveries,
                                            .partner = replica_as_partner(member_on(partner))});
}

static int join(const char *survivor, const char *partner)
{
    return send_step(
        partner,
        (struct pair_recovery){PAIR_JOIN, .membership = member_on(survivor)->acceptor.committed});
}

static void stop_holders(void)
{
    power_off("fe1 fe2 fe3");
    pass_s(15);
}

static void start_holders(void)
{
    start("fe1 fe2 fe3");
    pass_s(30);
    connect_client("fe1", "db");
}

static void restart(const char *disks)
{
    power_off(disks);
    start(disks);
    pass_s(15);
}

static void recover_d1_and_d2(void)
{
    stop_holders();
    assert_int_equal(commit("d1", "d2"), 0);
    assert_int_equal(join("d1", "d2"), 0);
    start_holders();
}

static void expect_all_data(void)
{
    expect_data("db");
    expect_data("db@s");
}

/* d2 misses writes, and cannot catch up, as if it had forgotten them. */
static void quarantine_d2_and_lose_d3(bool needs_resync)
{
    power_off("m1 m2 m3");
    drop_into_quarantine(member_on("d2"));
    write_data(STRIPE, 3 * BLOCK_SIZE);
    if (needs_resync)
        write_until_logs_wrap("db");
    power_off("d3");
    start("m1 m2 m3");
}

TEST(two_quarantined_members_lose_nothing_and_heal)
{
    quarantine_d2_and_lose_d3(true);
    drop_into_quarantine(member_on("d1"));
    recover_d1_and_d2();
    expect_all_data();
    start("d3");
    expect_healthy();
    power_off("d1");
    expect_all_data();
}

TEST(each_step_survives_a_power_failure)
{
    quarantine_d2_and_lose_d3(false);
    stop_holders();
    assert_int_equal(commit("d1", "d2"), 0);
    uint64_t slot = member_on("d1")->acceptor.committed.slot;
    restart("d1 d2");
    assert_int_equal(commit("d1", "d2"), 0);
    assert_int_equal(member_on("d1")->acceptor.committed.slot, slot);
    drop("d2", "d1", MSG_CATCHUP);
    assert_int_equal(join("d1", "d2"), 0);
    restart("d1 d2");
    assert_true(member_on("d2")->acceptor.needs_resync);
    release_messages();
    start_holders();
    expect_all_data();
}

TEST(the_manager_may_quarantine_the_partner_between_the_steps)
{
    power_off("d3");
    stop_holders();
    assert_int_equal(commit("d1", "d2"), 0);
    restart("d2");
    pass_s(30);
    assert_int_equal(member_on("d2")->life, GROUP_QUARANTINED);
    assert_int_equal(join("d1", "d2"), 0);
    start_holders();
    expect_all_data();
}

TEST(a_partner_continues_its_resync)
{
    power_off("d2");
    write_until_logs_wrap("db");
    const unsigned *requests = drop("d2", NULL, MSG_BLOCKS);
    start("d2");
    await_message(requests);
    power_off("d3");
    stop_holders();
    assert_int_equal(commit("d2", "d1"), -EPERM);
    assert_int_equal(commit("d1", "d2"), 0);
    assert_int_equal(join("d1", "d2"), 0);
    release_messages();
    start_holders();
    expect_all_data();
}

TEST(an_outdated_partner_costs_only_the_stripes_that_it_has_missed)
{
    static uint8_t data[STRIPE];
    add_disk("h2", RIG_DISK_BYTES);
    power_off("d2");
    ask("POST " VOLUME "/move {'from':'d2','to':'d4'}", db);
    pass_s(30);
    write_data(STRIPE, STRIPE);
    assert_int_equal(transfer(NBD_CMD_TRIM, 2 * STRIPE, NULL, STRIPE, 10), 0);
    write_until_logs_wrap("db");
    pass_s(10);
    power_off("d3 d4");
    start("d2");
    recover_d1_and_d2();
    assert_int_equal(transfer(NBD_CMD_READ, STRIPE, data, STRIPE, 60), NBD_EIO);
    write_data(STRIPE, STRIPE);
    write_data(SIM_MIB / 2, 32 * SIM_KIB);
    expect_all_data();
}

TEST(a_partner_that_has_gone_on_with_the_third_member_cannot_join)
{
    power_off("m1 m2 m3 d2");
    write_data(0, STRIPE);
    pass_s(5);
    stop_holders();
    drop("d2", NULL, MSG_CATCHUP);
    start("d2");
    pass_s(15);
    assert_int_equal(commit("d1", "d2"), 0);
    release_messages();
    restart("d2");
    assert_int_equal(join("d1", "d2"), -EPERM);
    assert_int_equal(commit("d1", "d2"), 0);
    assert_int_equal(join("d1", "d2"), 0);
}

TEST(unsafe_recoveries_are_refused)
{
    assert_int_equal(commit("d1", "d2"), -EPERM);
    assert_non_null(replica_refuses_join(member_on("d2")));
    stop_holders();
    assert_int_equal(call("d1", (struct msg){.type = MSG_RECOVER, .u.recover.recoveries = 1}),
                     -EPERM);
    struct recovery_partner good = replica_as_partner(member_on("d2"));
    struct recovery_partner ahead = good, diverged = good, unproven = good;
    ahead.commit.slot += 100;
    diverged.commit.e.counter++;
    unproven.commit = (struct log_pos){0};
    unproven.recoveries++;
    assert_int_equal(check("d1", good), 0);
    assert_int_equal(check("d2", good), -EPERM);
    assert_int_equal(check("d1", ahead), -EPERM);
    assert_int_equal(check("d1", diverged), -EPERM);
    assert_int_equal(check("d1", unproven), -EPERM);
    start_holders();
    expect_healthy();
}

EACH_TEST(WITH(set_up, rig_teardown));
