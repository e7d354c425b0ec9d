/* SPDX-License-Identifier: Apache-2.0 */
/* The trash and volumes with two copies on full disks, on simulated daemons. */
#include <inttypes.h>

#include "base/proto/nbd.h"
#include "tests/lib/manager/cluster_rig.h"

static void put_in_trash(const char *name, uint64_t bytes)
{
    uint64_t id = id_of(ask("POST /v1/volumes {'name':'%s','size_bytes':67108864}", name));
    connect_client("fe1", name);
    assert_int_equal(write_bytes(0, bytes), 0);
    connect_client("fe1", "db");
    pass_s(10);
    ask("DELETE /v1/volumes/%" PRIu64, id);
}

static void fill_file_system(const char *disk)
{
    struct sim_dir *dir = daemon_named(disk)->machine->dir;
    sim_dir_set_capacity(dir, sim_dir_used(dir));
}

/* Returns how many MiB of db were written before ENOSPC. */
static unsigned write_mibs(unsigned n)
{
    for (unsigned i = 0; i < 8 * n; i++) {
        int rc = write_bytes(i * SIM_MIB / 8, SIM_MIB / 8);
        rc = rc < 0 ? await_reply(30) : rc;
        if (rc == NBD_ENOSPC)
            return i / 8;
        assert_int_equal(rc, 0);
    }
    return n;
}

static void expect_purges(size_t n)
{
    pass_s(70);
    assert_int_equal(json_array_size(events("trash_emptied")), n);
}

TEST(a_disk_that_would_stay_full_purges_nothing)
{
    put_in_trash("a", 4 * SIM_MIB);
    fill_file_system("d3");
    assert_int_equal(write_mibs(36), 36);
    expect_problem("disk_full", "d3", "The trash holds");
    expect_purges(0);
}

/* The copy of db that is behind would take the freed space. */
TEST(healing_that_would_still_fail_purges_nothing)
{
    put_in_trash("a", 4 * SIM_MIB);
    fill_file_system("d3");
    assert_int_equal(write_mibs(36), 36);
    expect_problem("disk_full", "d3", "The trash holds");
    ask("POST /v1/volumes {'name':'new','size_bytes':4096}");
    pass_s(70);
    expect_purges(0);
    expect_problem("no_placement", "d3", "");
}

static void report_many_open_groups(struct msg *m)
{
    struct inventory_reply *reply = (struct inventory_reply *)m->u.inventory_reply;
    reply->shard.flags |= SHARD_FULL;
    reply->shard.groups = 100;
}

TEST(a_disk_that_open_groups_have_filled_has_room_at_once)
{
    add_disk("h4", RIG_DISK_BYTES);
    tamper("d4", NULL, MSG_INVENTORY_REPLY, report_many_open_groups);
    pass_s(5);
    power_off("d3");
    pass_s(5);
    ask("POST /v1/disks/d3/lost");
    expect_problem("disk_lost", "d3", "they need d4, but it has too little room");
    release_messages();
    pass_s(4);
    for (unsigned s = 0; s < 10; s++, pass_s(1)) {
        json_t *problems = json_object_get(status(), "problems"), *problem;
        size_t i;
        json_array_foreach(problems, i, problem) {
            assert_string_not_equal(json_text(problem, "code"), "no_placement");
            assert_null(strstr(json_text(problem, "advice"), "too little room"));
        }
        assert_int_equal(json_count(ask("GET /v1/disks/d3/lost"), "volumes_blocked"), 0);
    }
    pass_s(10);
    assert_int_equal(json_count(ask("GET /v1/volumes/%" PRIu64, db), "copies_up_to_date"), 3);
}

TEST(only_the_entry_that_helps_is_purged)
{
    put_in_trash("small", BLOCK_SIZE);
    put_in_trash("large", 30 * SIM_MIB);
    assert_int_equal(write_mibs(22), 22);
    expect_problem("space_low", NULL, "The trash holds");
    pass_s(10);
    assert_true(json_count(ask("GET /v1/disks/d1"), "fill_percent") >= 85);
    ask("POST /v1/volumes {'name':'new','size_bytes':4096}");
    ask("POST /v1/volumes/%s/snapshots {'name':'s'}",
        json_text(ask("POST /v1/volumes {'name':'other','size_bytes':4096}"), "id"));
    expect_purges(0);
    assert_int_equal(write_mibs(36), 36);
    expect_purges(1);
    assert_non_null(strstr(json_string_value(json_array_get(events("trash_emptied"), 0)), "large"));
    assert_true(write_mibs(64) < 64);
    expect_purges(1);
}

static uint64_t clone_db_and_write(unsigned n_mibs)
{
    ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'base'}", db);
    uint64_t clone = id_of(ask("POST /v1/volumes {'name':'test','from':{'volume_id':'%" PRIu64
                               "','snapshot':'base'}}",
                               db));
    assert_int_equal(write_mibs(n_mibs), n_mibs);
    return clone;
}

/* Returns the id of a clone of db, whose base alone keeps 20 MiB. */
static uint64_t clone_and_rewrite_db(void)
{
    connect_client("fe1", "db");
    assert_int_equal(write_mibs(20), 20);
    return clone_db_and_write(20);
}

static uint64_t capacity_bytes(const char *key)
{
    return json_count(json_object_get(status(), "capacity"), key);
}

static void hide_base_and_trash(uint64_t clone)
{
    ask("DELETE /v1/volumes/%" PRIu64 "/snapshots/base?deferred", db);
    ask("DELETE /v1/volumes/%" PRIu64, clone);
    pass_s(40);
}

static void write_beyond_the_free_space(void)
{
    for (uint64_t at = 20 * SIM_MIB; at < 44 * SIM_MIB; at += SIM_MIB / 8) {
        int rc = write_bytes(at, SIM_MIB / 8);
        assert_int_equal(rc < 0 ? await_reply(60) : rc, 0);
    }
}

TEST(the_trash_gives_up_the_snapshot_that_only_its_clone_keeps)
{
    put_in_trash("small", BLOCK_SIZE);
    hide_base_and_trash(clone_and_rewrite_db());
    assert_true(capacity_bytes("trash_bytes") >= 3 * 20 * SIM_MIB);
    assert_int_equal(capacity_bytes("snapshot_bytes"), 0);

    write_beyond_the_free_space();
    expect_purges(1);
    assert_non_null(strstr(json_string_value(json_array_get(events("trash_emptied"), 0)), "test"));
}

TEST(a_hidden_snapshot_also_counts_beside_other_snapshots)
{
    uint64_t clone = clone_and_rewrite_db();
    ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'newer'}", db);
    hide_base_and_trash(clone);
    assert_true(capacity_bytes("trash_bytes") >= 3 * 20 * SIM_MIB);

    write_beyond_the_free_space();
    expect_purges(1);
}

TEST(a_clone_stays_in_the_trash_if_another_snapshot_has_the_same_data)
{
    connect_client("fe1", "db");
    assert_int_equal(write_mibs(20), 20);
    ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'twin'}", db);
    hide_base_and_trash(clone_db_and_write(20));
    assert_true(capacity_bytes("trash_bytes") < SIM_MIB);

    assert_true(write_mibs(64) < 64);
    expect_purges(0);
}

TEST(a_clone_stays_in_the_trash_if_its_base_would_stay)
{
    uint64_t clone = clone_and_rewrite_db();
    ask("DELETE /v1/volumes/%" PRIu64, clone);
    pass_s(40);

    assert_true(write_mibs(64) < 64);
    expect_purges(0);
}

TEST(a_hidden_volume_frees_its_own_data_and_can_be_placed)
{
    clone_and_rewrite_db();
    connect_client("fe1", "test");
    pass_s(10);
    ask("DELETE /v1/volumes/%" PRIu64 "?deferred", db);
    pass_s(40);
    assert_int_equal(json_count(ask("GET /v1/volumes/%" PRIu64, db), "used_bytes"), 20 * SIM_MIB);

    ask("DELETE /v1/volumes/%" PRIu64 "?now", db);
    pass_s(40);
    json_t *hidden = ask("GET /v1/volumes/%" PRIu64, db);
    assert_true(json_count(hidden, "used_bytes") <= BLOCK_SIZE);
    assert_true(json_count(hidden, "snapshot_bytes") <= 20 * SIM_MIB);

    add_disk("h4", RIG_DISK_BYTES);
    for (unsigned i = 1; i <= 4; i++)
        ask("PATCH /v1/disks/d%u {'class':'%s'}", i, i == 4 ? "slow" : "fast");
    ask("PATCH /v1/volumes/%" PRIu64 " {'replicas':1,'class':'slow'}", db);
    pass_s(120);
    assert_true(json_count(ask("GET /v1/disks/d4"), "used_bytes") >= 20 * SIM_MIB);
}

TEST(the_trash_makes_room_for_healing)
{
    add_disk("h4", RIG_DISK_BYTES);
    ask("PATCH /v1/disks/d4 {'class':'spare'}");
    uint64_t id = id_of(
        ask("POST /v1/volumes {'name':'old','size_bytes':67108864,'replicas':1,'class':'spare'}"));
    connect_client("fe1", "old");
    assert_int_equal(write_mibs(36), 36);
    connect_client("fe1", "db");
    assert_int_equal(write_mibs(30), 30);
    pass_s(10);
    ask("DELETE /v1/volumes/%" PRIu64, id);
    power_off("d2");
    expect_purges(0);
    ask("POST /v1/disks/d2/lost {}");
    expect_purges(1);
    assert_non_null(
        strstr(json_string_value(json_array_get(events("trash_emptied"), 0)), "healing"));
    pass_s(30);
    assert_true(json_flag(ask("POST /v1/disks/d2/lost {}"), "done"));
}

TEST(a_volume_with_a_full_copy_takes_overwrites)
{
    ask("PATCH /v1/disks/d3 {'class':'witness'}");
    ask("PATCH /v1/volumes/%" PRIu64 " {'replicas':2}", db);
    pass_s(30);
    expect_healthy();
    fill_file_system("d1");
    fill_file_system("d3");
    connect_client("fe1", "db");
    unsigned n = write_mibs(64);
    assert_in_range(n, 1, 63);
    pass_s(20);
    expect_problem("no_space", "", "Make room");
    for (unsigned round = 0; round < 3; round++)
        assert_int_equal(write_mibs(n), n);
}

EACH_TEST(WITH(rig_setup, rig_teardown));
