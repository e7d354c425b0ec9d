/* SPDX-License-Identifier: Apache-2.0 */
/* The manager's work on volumes with two copies and a witness, on simulated daemons. */
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>

#include "base/proto/nbd.h"
#include "manager/routes/routes.h"
#include "tests/lib/manager/cluster_rig.h"

#define VOLUME "/v1/volumes/%" PRIu64

/* Has a letter for each disk from d1 on: c for a copy, and w for a witness. */
static void expect_roles(uint64_t group, const char *expected)
{
    char roles[SIM_NODES_MAX + 1] = "";
    for (unsigned waited_s = 0; waited_s < 30 && strcmp(roles, expected) != 0; waited_s++) {
        pass_s(1);
        const struct membership *m =
            &group_peek(daemon_named(leader())->frontend->manager, group)->membership;
        memset(roles, '-', strlen(expected));
        for (unsigned d = 0; expected[d]; d++)
            for (unsigned i = 0; i < m->n_voters; i++)
                if (uuid_same_disk(&m->voter[i], &cluster->node[d].identity))
                    roles[d] = member_is_witness(&m->voter[i]) ? 'w' : 'c';
    }
    assert_string_equal(roles, expected);
}

static size_t set_replicas(unsigned n)
{
    return json_array_size(
        json_object_get(ask("PATCH " VOLUME " {'replicas':%u}", db, n), "warnings"));
}

static void make_d3_the_witness(void)
{
    ask("PATCH /v1/disks/d3 {'class':'witness'}");
    assert_int_equal(set_replicas(2), 0);
    expect_roles(db, "ccw");
    expect_healthy();
    connect_client("fe1", "db");
}

static uint64_t stored_bytes(const char *disk)
{
    const struct machine *n = daemon_named(disk)->machine;
    return store_used_bytes(peek_store(machine_shard_of(n, db)), peek_key(n, db));
}

static uint64_t witness_bytes(void)
{
    return stored_bytes("d3");
}

static void expect_refusal(const char *request, const char *words)
{
    json_t *error = json_object_get(ask_manager(leader(), request), "error");
    if (!strstr(json_text(error, "message"), words))
        fail_msg("the refusal lacks '%s': %s", words, json_text(error, "message"));
}

TEST(two_copies_are_the_default_and_need_a_third_host)
{
    make_d3_the_witness();
    expect_roles(id_of(ask("POST /v1/volumes {'name':'a','size_bytes':4096}")), "ccw");
    ask("POST /v1/volumes {'name':'a','size_bytes':4096}");
    expect_refusal("POST /v1/volumes {'name':'b','size_bytes':4096,'class':'witness'}", "store no");
    ask("POST /v1/disks/d3/drain");
    expect_refusal("POST /v1/volumes {'name':'b','size_bytes':4096}", "join --witness");
}

TEST(a_wide_volume_is_converted_while_in_use, WITH(rig_setup_wide, rig_teardown))
{
    static const unsigned copies[] = {2, 3, 1, 2, 1};
    connect_client("fe1", "db");
    for (size_t i = 0; i < ARRAY_LEN(copies); i++) {
        assert_int_equal(set_replicas(copies[i]), 0);
        for (unsigned k = 0; k < 16; k++, pass_s(1))
            assert_int_equal(write_bytes(k * SIM_MIB / 2, BLOCK_SIZE), 0);
        expect_healthy();
        assert_int_equal(json_count(ask("GET " VOLUME, db), "copies_up_to_date"), copies[i]);
    }
    assert_int_equal(json_array_size(json_object_get(ask("GET " VOLUME, db), "disks")), 1);
    assert_int_equal(json_array_size(events("no_placement")), 0);
}

TEST(a_wide_volume_grows_and_is_cloned, WITH(rig_setup_wide, rig_teardown))
{
    make_d3_the_witness();
    json_t *parts = json_object_get(ask("PATCH " VOLUME " {'size_bytes':12582912}", db), "parts");
    expect_roles(id_of(json_array_get(parts, 7)), "ccw");
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    expect_roles(
        id_of(ask("POST /v1/volumes {'name':'c','from':{'volume_id':'%" PRIu64 "','snapshot':'s'}}",
                  db)),
        "ccw");
}

TEST(a_wide_volume_stays_where_the_operator_has_moved_it, WITH(rig_setup_wide, rig_teardown))
{
    add_disk("h1", RIG_DISK_BYTES);
    ask("POST " VOLUME "/move {'from':'d1'}", db);
    ask("PATCH /v1/settings {'rebalance':'on'}");
    pass_s(30);
    assert_int_equal(json_count(ask("GET /v1/disks/d1"), "volumes"), 0);
    add_disk("h4", RIG_DISK_BYTES);
    pass_s(30);
    assert_int_equal(json_count(ask("GET /v1/disks/d5"), "volumes"), 1);
}

TEST(a_move_and_a_third_copy_do_not_need_the_same_disk, WITH(rig_setup_wide, rig_teardown))
{
    char move[100], grow[100];
    snprintf(move, sizeof move, "POST " VOLUME "/move {'from':'d1'}", db);
    snprintf(grow, sizeof grow, "PATCH " VOLUME " {'replicas':3}", db);
    make_d3_the_witness();
    add_disk("h4", RIG_DISK_BYTES);
    ask("%s", move);
    expect_refusal(grow, "wait for the move");
    expect_roles(db, "-cwc");
    pass_s(30);
    ask("%s", grow);
    snprintf(move, sizeof move, "POST " VOLUME "/move {'from':'d2'}", db);
    expect_refusal(move, "it is getting more replicas");
    expect_roles(db, "cc-c");
}

/* After both copies have moved, the witness is the first voter. */
TEST(only_copies_tell_the_space)
{
    make_d3_the_witness();
    assert_int_equal(write_bytes(0, SIM_MIB), 0);
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    assert_int_equal(write_bytes(0, SIM_MIB), 0);
    add_disk("h1", RIG_DISK_BYTES);
    add_disk("h2", RIG_DISK_BYTES);
    ask("POST /v1/disks/d1/drain");
    ask("POST " VOLUME "/move {'from':'d2','to':'d5'}", db);
    expect_roles(db, "--wcc");
    assert_int_equal(json_count(ask("GET " VOLUME "/snapshots/s?space", db), "frees_bytes"),
                     SIM_MIB);
    assert_int_equal(json_count(ask("GET " VOLUME, db), "used_bytes"), SIM_MIB);
}

/* The witness misses only the stable slot, so its log gives no reason to open the volume. */
TEST(a_closed_volume_is_opened_for_its_witness)
{
    turn_lock_off(); /* The lock of an absent writer would be another reason. */
    make_d3_the_witness();
    ask("POST /v1/volumes {'name':'other','size_bytes':4096}");
    power_off("d2");
    assert_int_equal(write_bytes(0, SIM_MIB), 0);
    pass_s(5);
    power_off("m1 m2 m3");
    cut("d3", "fe1 d1 d2");
    start("d2");
    pass_s(10);
    connect_client("fe1", "other");
    pass_s(30);
    repair_network();
    assert_int_equal(witness_bytes(), SIM_MIB);
    start("m1 m2 m3");
    pass_s(90);
    assert_int_equal(witness_bytes(), 0);
}

TEST(the_witness_must_not_stop_while_the_servers_are_cut_apart)
{
    make_d3_the_witness();
    connect_client("fe3", "db");
    cut("h1", "h2");
    pass_s(60);
    expect_only("path_broken");
    assert_false(json_flag(ask("GET /v1/hosts/h3/ok-to-stop"), "ok"));
    assert_true(json_flag(ask("GET /v1/hosts/h1/ok-to-stop"), "ok"));
    repair_network();
    expect_healthy();
    assert_true(json_flag(ask("GET /v1/hosts/h3/ok-to-stop"), "ok"));
}

/* The manager keeps the volume open at fe1, because d2 is behind. */
TEST(an_idle_volume_is_opened_across_a_broken_cable)
{
    make_d3_the_witness();
    ask("POST /v1/volumes {'name':'other','size_bytes':4096}");
    cut("h1", "h2");
    pass_s(30);
    assert_int_equal(write_bytes(0, SIM_MIB), 0);
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    connect_client("fe1", "other");
    connect_client("fe2", "db");
    assert_int_equal(write_bytes(0, SIM_MIB), 0);
}

/* fe2 hears only d3, so each of its queries times out. The lease of fe1 seems to end meanwhile. */
TEST(a_standby_that_hears_one_voter_gets_past_a_broken_cable)
{
    make_d3_the_witness();
    ask("POST /v1/volumes {'name':'other','size_bytes':4096}");
    cut("h1", "h2");
    cut("fe2", "d2");
    pass_s(30);
    assert_int_equal(write_bytes(0, SIM_MIB), 0);
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    connect_client("fe1", "other");
    attach_client("fe2");
    assert_int_equal(write_bytes(0, SIM_MIB), 0);
}

/* No holder tells d2 of the snapshot, and its connection from fe1 never closes. */
TEST(a_clone_reads_its_base_across_a_broken_cable)
{
    uint8_t block[BLOCK_SIZE];
    make_d3_the_witness();
    assert_int_equal(write_bytes(4 * SIM_MIB, 4 * SIM_MIB), 0);
    cut("h1", "h2");
    pass_s(30);
    assert_int_equal(write_bytes(0, 4 * SIM_MIB), 0);
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    ask("POST /v1/volumes {'name':'c','from':{'volume_id':'%" PRIu64 "','snapshot':'s'}}", db);
    connect_client("fe2", "c");
    for (unsigned i = 0; i < 4; i++) {
        assert_int_equal(transfer(NBD_CMD_READ, i * SIM_MIB, block, sizeof block, 40), 0);
        assert_int_equal(block[0], 'x');
    }
}

TEST(a_clone_reads_a_wide_base_across_a_broken_cable, WITH(rig_setup_wide, rig_teardown))
{
    a_clone_reads_its_base_across_a_broken_cable(state);
}

/* The resync gives d4 holes where d2 has zeroed blocks that keep their places. */
TEST(a_trim_frees_zeroed_blocks_on_both_copies)
{
    make_d3_the_witness();
    assert_int_equal(write_bytes(0, 32 * SIM_MIB), 0);
    assert_int_equal(zero_without_hole(0, 32 * SIM_MIB), 0);
    add_disk("h1", RIG_DISK_BYTES);
    ask("POST " VOLUME "/move {'from':'d1'}", db);
    expect_roles(db, "-cwc");
    pass_s(10);
    assert_true(stored_bytes("d2") > 16 * SIM_MIB && stored_bytes("d4") == 0);
    for (unsigned i = 0; i < 32; i++)
        assert_int_equal(transfer(NBD_CMD_TRIM, i * SIM_MIB, NULL, SIM_MIB, 3), 0);
    pass_s(30);
    assert_int_equal(stored_bytes("d2"), 0);
}

/* ---- a disk changes its role ---- */

TEST(the_witness_votes_until_the_copy_beside_it_is_complete)
{
    const struct machine *d3 = daemon_named("d3")->machine;
    make_d3_the_witness();
    assert_int_equal(write_bytes(0, 32 * SIM_MIB), 0);
    expect_healthy(); /* A copy may have fallen behind, which would delay the change. */
    ask("PATCH /v1/settings {'resync-ceiling':'1M'}");
    ask("PATCH /v1/disks/d3 {'class':'ssd'}");
    pass_s(5);
    set_replicas(3);
    pass_s(5);
    power_off("h2");
    assert_int_equal(write_bytes(0, SIM_MIB), 0);
    assert_true(peek_by_key(d3, db) && peek_by_key(d3, member_sibling_key(db)));
    power_off("d3");
    start("d3");
    pass_s(60);
    expect_roles(db, "ccc");
    start("h2");
    expect_healthy();
}

TEST(the_disk_of_the_witness_replaces_a_lost_host)
{
    make_d3_the_witness();
    assert_int_equal(write_bytes(0, SIM_MIB), 0);
    ask("PATCH /v1/disks/d3 {'class':'ssd'}");
    power_off("h2");
    pass_s(10);
    ask("POST /v1/disks/d2/lost");
    expect_roles(db, "c-c");
    add_disk("h4", RIG_DISK_BYTES);
    expect_roles(db, "c-cw");
}

/* ---- new parts ---- */

static const char *const new_volumes[] = {"a", "clone", "db"};

static void create_parts_without_d2(void)
{
    make_d3_the_witness();
    power_off("h2");
    pass_s(10);
    ask("PATCH " VOLUME " {'size_bytes':12582912}", db);
    ask("POST /v1/volumes {'name':'a','size_bytes':12582912}");
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    ask("POST /v1/volumes {'name':'clone','from':{'volume_id':'%" PRIu64 "','snapshot':'s'}}", db);
    for (size_t i = 0; i < ARRAY_LEN(new_volumes); i++) {
        connect_client("fe3", new_volumes[i]);
        assert_int_equal(write_bytes(8 * SIM_MIB, 4 * SIM_MIB), 0);
    }
}

static void expect_new_parts_on_d2(void)
{
    pass_s(60);
    for (size_t i = 0; i < ARRAY_LEN(new_volumes); i++) {
        connect_client("fe2", new_volumes[i]);
        assert_int_equal(write_bytes(0, BLOCK_SIZE), 0);
    }
    assert_true(json_count(ask("GET /v1/disks/d2"), "used_bytes") >= 12 * SIM_MIB);
}

TEST(new_parts_get_their_second_copy_later, WITH(rig_setup_wide, rig_teardown))
{
    create_parts_without_d2();
    start("h2");
    expect_healthy();
    power_off("h1");
    expect_new_parts_on_d2();
}

TEST(the_witness_alone_fills_the_second_copy, WITH(rig_setup_wide, rig_teardown))
{
    create_parts_without_d2();
    power_off("h1");
    start("h2");
    expect_new_parts_on_d2();
}

static void on_recovered(void *user, const struct rpc_result *result)
{
    *(int *)user = member_result(result);
}

static int recover_from_d3(uint64_t group)
{
    int err = 1;
    struct msg m = {
        .type = MSG_RECOVER, .group = group, .ballot.proposer = {{1}}, .u.recover.recoveries = 1};
    rpc_call(rig_rpc(), &daemon_named("d3")->node.identity, &m, 5 * NS_PER_S, on_recovered, &err);
    pass_s(6);
    return err;
}

TEST(a_witness_with_all_blocks_is_recovered)
{
    char data[BLOCK_SIZE];
    make_d3_the_witness();
    assert_int_equal(write_bytes(0, BLOCK_SIZE), 0);
    pass_s(10);
    power_off("h2");
    pass_s(10);
    uint64_t late = id_of(ask("POST /v1/volumes {'name':'late','size_bytes':1048576}"));
    connect_client("fe1", "late");
    assert_int_equal(write_bytes(0, BLOCK_SIZE), 0);
    power_off("h1 fe3");
    pass_s(10);
    assert_int_equal(recover_from_d3(db), -EPERM);
    assert_int_equal(recover_from_d3(late), 0);
    start("h1 h2 fe3");
    pass_s(60);
    ask("PATCH " VOLUME " {'replicas':2}", late);
    pass_s(60);
    expect_roles(late, "ccw");
    connect_client("fe2", "late");
    assert_int_equal(transfer(NBD_CMD_READ, 0, data, sizeof data, 10), 0);
    assert_memory_equal(data, "xxxx", 4);
}

TEST(a_server_that_has_crashed_often_gets_its_copies)
{
    make_d3_the_witness();
    for (unsigned i = 0; i < 5; i++, pass_s(65)) {
        assert_int_equal(write_bytes(0, BLOCK_SIZE), 0);
        power_off("d2");
        start("d2");
    }
    expect_problem("disk_unreliable", "d2", "");
    uint64_t id = id_of(ask("POST /v1/volumes {'name':'a','size_bytes':4096}"));
    pass_s(60);
    assert_int_equal(json_count(ask("GET " VOLUME, id), "copies_up_to_date"), 2);
}

TEST(a_volume_grows_on_full_disks, WITH(rig_setup_wide, rig_teardown))
{
    ask("PATCH " VOLUME " {'size_bytes':67108864}", db);
    connect_client("fe1", "db");
    assert_int_not_equal(write_bytes(0, 64 * SIM_MIB), 0);
    pass_s(30);
    expect_refusal("POST /v1/volumes {'name':'a','size_bytes':4096}", "too few disks have room");
    ask("PATCH " VOLUME " {'size_bytes':134217728}", db);
}

TEST(simultaneous_creations_keep_the_limit_on_parts, WITH(rig_setup_wide, rig_teardown))
{
    bool done[24];
    struct store_stats st;
    for (unsigned i = 0; i < ARRAY_LEN(done); i++) {
        char request[128];
        snprintf(request, sizeof request, "POST /v1/volumes {'name':'v%u','size_bytes':8388608}",
                 i);
        router_submit(daemon_named(leader())->frontend->manager, parse_request(request, &done[i]));
    }
    for (unsigned tenths = 0; tenths < 300; tenths++) {
        sim_run_for(cluster->world, NS_PER_S / 10);
        store_get_stats(peek_store(main_shard(daemon_named("d1")->machine)), &st);
        assert_true(100 * st.groups < 85 * st.groups_max);
    }
    assert_true(100 * st.groups > 70 * st.groups_max);
}

TEST(a_creation_fails_if_a_copy_misses_it)
{
    make_d3_the_witness();
    lower_mtu("m1", "d2");
    expect_refusal("POST /v1/volumes {'name':'a','size_bytes':4096}", "only 2 of 3 disks");
    repair_network();
    pass_s(30);
    expect_roles(id_of(ask("POST /v1/volumes {'name':'a','size_bytes':4096}")), "ccw");
    expect_healthy();
}

/* ---- a witness completes the majority, but replaces no copy (T7) ---- */

static void fill_witness(void)
{
    struct sim_dir *dir = daemon_named("d3")->machine->shard_at[0].dir;
    make_d3_the_witness();
    sim_dir_set_capacity(dir, sim_dir_used(dir));
    power_off("d2");
    assert_int_equal(write_bytes(0, 32 * SIM_MIB), NBD_ENOSPC);
    expect_problem("witness_full", "d3", "replicas 1");
    pass_s(30);
    expect_roles(db, "ccw");
}

TEST(a_full_witness_gets_only_advice_that_helps)
{
    fill_witness();
    power_off("m2 fe2");
    expect_only("witness_full host_down cannot_grow disk_full");
    assert_null(strstr(json_text(expect_problem("disk_full", "d3", "grow"), "advice"), "trim"));
}

/* No write may fail. With such small WALs, a copy can fall behind and fill the witness again. A
 * write then waits for that copy's resync, which takes a few seconds. */
static void expect_room(void)
{
    const uint64_t step = 128 * SIM_KIB;
    for (uint64_t offset = 0; offset < 32 * SIM_MIB; offset += step) {
        int result = write_bytes(offset, step);
        assert_int_equal(result == -1 ? await_reply(5) : result, 0);
    }
}

TEST(a_full_witness_is_relieved_by_the_returning_copy)
{
    fill_witness();
    start("d2");
    pass_s(20);
    assert_int_equal(witness_bytes(), 0);
    expect_room();
}

static bool needs_resync(const char *disk)
{
    const struct acceptor *a = peek_acceptor(daemon_named(disk)->machine, db);
    return a && a->needs_resync;
}

/* The cut keeps the copy from ending its resync. */
TEST(writes_wait_while_the_other_copy_resyncs)
{
    fill_witness();
    start("d2");
    for (unsigned ms = 0; ms < 30000 && !needs_resync("d2"); ms++)
        sim_run_for(cluster->world, NS_PER_MS);
    assert_true(needs_resync("d2"));
    cut("d2", "d1 d3");
    pass_s(2);
    assert_int_equal(write_bytes(0, 32 * SIM_MIB), -1);
    assert_non_null(
        strstr(json_text(expect_problem("witness_full", "d3", "Wait"), "message"), "writes wait"));
    repair_network();
    assert_int_equal(await_reply(60), 0);
}

TEST(a_full_witness_is_relieved_by_a_new_disk)
{
    fill_witness();
    add_disk("h2", RIG_DISK_BYTES);
    expect_roles(db, "c-wc");
    expect_room();
}

TEST(a_full_witness_is_given_up_for_one_copy)
{
    fill_witness();
    set_replicas(1);
    expect_roles(db, "c--");
    expect_room();
}

EACH_TEST(WITH(rig_setup, rig_teardown));

static void fail_reads_of_extents(const char *disk, uint32_t times)
{
    for (struct sim_disk *f = NULL; (f = sim_dir_next(daemon_named(disk)->machine->dir, f));)
        if (strchr(sim_disk_name(f), '/'))
            sim_disk_fail(f, SIM_READ, 0, times, EIO);
}

TEST(the_remaining_copy_keeps_its_map_through_read_errors)
{
    make_d3_the_witness();
    write_data(0, 8 * BLOCK_SIZE);
    write_until_logs_wrap("db");
    pass_s(20);
    power_off("d1 d2"); /* This empties the cache of the map. */
    start("d1");
    fail_reads_of_extents("d1", UINT32_MAX);
    pass_s(5);
    write_data(0, BLOCK_SIZE);
    pass_s(15);
    fail_reads_of_extents("d1", 0);
    pass_s(5);
    expect_data("db");
}
