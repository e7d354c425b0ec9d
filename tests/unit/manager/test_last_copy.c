/* SPDX-License-Identifier: Apache-2.0 */
/* A former member stays until the copies can read its data (docs/internals/verification.md). */
#include <inttypes.h>

#include "base/proto/nbd.h"
#include "replica/group/group.h"
#include "replica/store/store_internal.h"
#include "tests/lib/manager/cluster_rig.h"

#define N_BLOCKS 4u
#define ALL_BLOCKS ((1u << N_BLOCKS) - 1)

static void write_blocks(void)
{
    connect_client("fe1", "db");
    assert_int_equal(write_bytes(0, N_BLOCKS * BLOCK_SIZE), 0);
    pass_s(10);
}

/* Damages some of the first written blocks in the disk's extents. */
static void damage(const char *disk, unsigned mask)
{
    for (struct sim_disk *f = NULL; (f = sim_dir_next(daemon_named(disk)->machine->dir, f));) {
        for (uint64_t off = 0; strchr(sim_disk_name(f), '/') && off < sim_disk_size(f);
             off += BLOCK_SIZE) {
            if (memcmp(sim_disk_page(f, off, true), "xxxx", 4) != 0)
                continue;
            if (mask & 1)
                sim_disk_flip(f, off + 100, 0);
            mask >>= 1;
        }
    }
    assert_int_equal(mask, 0);
}

/* A new member must then read the extents. */
static void wrap_logs(void)
{
    for (uint64_t n = 0; n < 2 * cluster->sizes.wal_bytes; n += 32 * SIM_KIB)
        assert_int_equal(write_bytes(SIM_MIB / 2, 32 * SIM_KIB), 0);
}

static bool has_member(const char *disk)
{
    return peek_member(daemon_named(disk)->machine, db) != NULL;
}

static void on_read(struct store_read *r)
{
    *(int *)r->user = r->err;
    buf_unref(r->buf);
}

static bool can_read(const char *disk)
{
    int err = 1;
    struct store_read r = {.group = db, .nblocks = N_BLOCKS, .fn = on_read, .user = &err};
    store_read(peek_store(main_shard(daemon_named(disk)->machine)), &r);
    pass_s(4);
    assert_true(err <= 0);
    return err == 0;
}

static bool refuses_removal_of_d3(void)
{
    json_t *error = json_object_get(ask_manager(leader(), "DELETE /v1/disks/d3"), "error");
    return strstr(json_text_or(error, "message", ""), "may have blocks of volume db") != NULL;
}

static void damage_copies_and_replace_d3(void)
{
    damage("d1", ALL_BLOCKS);
    damage("d2", ALL_BLOCKS);
    wrap_logs();
    add_disk("h4", RIG_DISK_BYTES);
    ask("PATCH /v1/settings {'heal-after':'5s'}");
    pass_s(90);
    assert_true(acceptor_is_voter(peek_acceptor(daemon_named("d4")->machine, db)));
}

/* Only d3 has the blocks intact, and d4 replaces it during its absence. */
static void replace_the_intact_copy(void)
{
    write_blocks();
    power_off("d3");
    damage_copies_and_replace_d3();
}

TEST(a_resync_keeps_blocks_that_its_sources_cannot_read)
{
    power_off("d2");
    write_blocks();
    damage("d1", ALL_BLOCKS);
    wrap_logs();
    power_off("d3");
    start("d2");
    pass_s(30);
    wrap_logs();
    assert_false(can_read("d2"));
    power_off("d1");
    start("d3");
    pass_s(30);
    assert_true(can_read("d3"));
}

TEST(a_new_copy_takes_blocks_from_the_witness)
{
    ask("PATCH /v1/disks/d3 {'class':'witness'}");
    ask("PATCH /v1/volumes/%" PRIu64 " {'replicas':2}", db);
    pass_s(30);
    connect_client("fe1", "db");
    assert_int_equal(transfer(NBD_CMD_WRITE, SIM_MIB, (char[BLOCK_SIZE]){1}, BLOCK_SIZE, 10), 0);
    pass_s(10);
    power_off("d2");
    pass_s(10);
    write_blocks();
    wrap_logs();
    damage("d1", ALL_BLOCKS);
    add_disk("h4", RIG_DISK_BYTES);
    cut("d3", "d1 d4");
    ask("PATCH /v1/settings {'heal-after':'5s'}");
    pass_s(60);
    assert_true(peek_acceptor(daemon_named("d4")->machine, db)->needs_resync);
    json_t *stall = expect_problem("resync_stalled", "d4", "connect to each other");
    assert_non_null(strstr(json_text(stall, "message"), "cannot read some of the blocks"));
    repair_network();
    pass_s(30);
    assert_true(can_read("d4"));
}

/* No read has found the damage yet, so no member reports that it lacks blocks. */
static void silence_d3_before_verification(void)
{
    const unsigned *n_orders = drop(NULL, NULL, MSG_VERIFY);
    ask("PATCH /v1/disks/d3 {'class':'witness'}");
    ask("PATCH /v1/volumes/%" PRIu64 " {'replicas':1}", db);
    await_message(n_orders);
    pass_s(5);

    add_disk("h4", RIG_DISK_BYTES);
    power_off("d3");
    pass_s(5);
    ask("POST /v1/disks/d3/lost {}");
    pass_s(30);
    assert_true(refuses_removal_of_d3());
    assert_false(json_flag(ask("GET /v1/disks/d3/lost"), "done"));
}

TEST(a_silent_disk_is_removed_only_after_the_verification)
{
    write_blocks();
    silence_d3_before_verification();
    release_messages();
    pass_s(60);
    ask("DELETE /v1/disks/d3");
}

TEST(a_silent_disk_stays_if_the_verification_finds_damage)
{
    write_blocks();
    wrap_logs();
    pass_s(10);
    damage("d1", ALL_BLOCKS);
    damage("d2", ALL_BLOCKS);
    silence_d3_before_verification();
    release_messages();
    pass_s(60);
    assert_true(refuses_removal_of_d3());

    start("d3");
    pass_s(120);
    assert_false(has_member("d3"));
    assert_true(can_read(has_member("d1") ? "d1" : "d2"));
}

TEST(a_new_leader_keeps_a_silent_disk_that_was_not_verified)
{
    write_blocks();
    silence_d3_before_verification();
    power_off("m1 m2 m3");
    start("m1 m2 m3");
    release_messages();
    pass_s(60);

    json_t *error = json_object_get(ask_manager(leader(), "DELETE /v1/disks/d3"), "error");
    assert_non_null(strstr(json_text(error, "message"), "silent before they were verified"));
    start("d3");
    pass_s(120);
    ask("DELETE /v1/disks/d3");
}

static void set_write_time_of_d3(uint64_t ns)
{
    for (struct sim_disk *f = NULL; (f = sim_dir_next(daemon_named("d3")->machine->dir, f));)
        sim_disk_timing(f)->write_ns = (struct sim_range){ns, ns};
}

static void hang_writes_of_d3(void)
{
    set_write_time_of_d3(3600 * NS_PER_S);
}

/* A disk that hangs on writes still answers, but never reaches the slot that the resync needs. */
TEST(healing_ends_beside_a_source_that_hangs_on_writes)
{
    write_blocks();
    wrap_logs();
    pass_s(10);
    hang_writes_of_d3();
    assert_int_equal(write_bytes(SIM_MIB / 2, BLOCK_SIZE), 0);
    damage("d1", ALL_BLOCKS);
    damage("d2", ALL_BLOCKS);
    add_disk("h4", RIG_DISK_BYTES);
    ask("PATCH /v1/settings {'heal-after':'5s'}");
    pass_s(180);
    assert_true(acceptor_is_voter(peek_acceptor(daemon_named("d4")->machine, db)));
}

/* The first listing for a new leader lacks the member, although its drop is not durable. */
TEST(a_tombstone_outlasts_a_drop_on_a_hung_disk)
{
    write_blocks();
    disconnect_client();
    pass_s(30);
    hang_writes_of_d3();
    ask("DELETE /v1/volumes/%" PRIu64 "?now=true", db);
    pass_s(1);
    assert_false(has_member("d3"));
    power_off("m1 m2 m3");
    start("m1 m2 m3");
    pass_s(30);
    power_off("d3");
    set_write_time_of_d3(NS_PER_MS);
    start("d3");
    pass_s(60);
    assert_false(has_member("d3"));
    expect_healthy();
}

/* The disk still reports its former members, and cannot drop them. */
TEST(the_drain_of_a_hung_disk_ends)
{
    write_blocks();
    add_disk("h4", RIG_DISK_BYTES);
    hang_writes_of_d3();
    ask("PATCH /v1/settings {'heal-after':'5s'}");
    ask("POST /v1/disks/d3/drain");
    pass_s(180);
    assert_true(json_is_true(json_object_get(ask("POST /v1/disks/d3/drain"), "done")));
}

TEST(a_member_that_an_earlier_leader_has_dropped_is_no_orphan)
{
    pass_s(10);
    cut("m2 m3", "d3");
    ask("DELETE /v1/volumes/%" PRIu64 "?now", db);
    pass_s(60);
    assert_false(has_member("d3"));
    power_off("d3 m1");
    pass_s(30);
    assert_int_equal(json_array_size(ask("GET /v1/orphans")), 0);
}

/* Advice: blocks_missing */
TEST(a_replaced_disk_repairs_the_copies_when_it_returns)
{
    replace_the_intact_copy();
    expect_problem("blocks_missing", "d4", "also those that were replaced");
    assert_true(refuses_removal_of_d3());
    power_off("m1 m2 m3 d4");
    start("m1 m2 m3 d4");
    pass_s(20);
    assert_true(refuses_removal_of_d3());
    start("d3");
    expect_healthy();
    pass_s(5);
    assert_false(has_member("d3"));
    assert_true(can_read("d1") && can_read("d2") && can_read("d4"));
    ask("DELETE /v1/disks/d3");
}

/* Advice: former_replica_kept */
TEST(only_an_operator_gives_up_a_member_that_may_be_needed)
{
    replace_the_intact_copy();
    cut("d3", "d1 d2 d4");
    start("d3");
    expect_problem("former_replica_kept", "d3", "qbd orphan delete");
    pass_s(600);
    assert_true(has_member("d3") && refuses_removal_of_d3());
    json_t *kept = json_array_get(ask("GET /v1/orphans"), 0);
    assert_string_equal(json_text_or(kept, "former_replica_of", ""), "db");
    ask("DELETE /v1/orphans/%s", json_text_or(kept, "id", ""));
    pass_s(3);
    assert_false(has_member("d3"));
    repair_network();
    write_blocks();
    scrub("d1 d2 d4");
    expect_healthy();
}

TEST(blocks_that_the_former_member_lacks_too_do_not_keep_it)
{
    replace_the_intact_copy();
    damage("d3", ALL_BLOCKS);
    start("d3");
    pass_s(30);
    assert_false(has_member("d3"));
    expect_problem("blocks_missing", "d4", "Overwrite them");
}

TEST(a_former_member_that_has_missed_a_write_repairs_nothing)
{
    connect_client("fe1", "db");
    write_data(0, N_BLOCKS * BLOCK_SIZE);
    pass_s(10);
    power_off("d3");
    write_blocks();
    damage_copies_and_replace_d3();
    start("d3");
    pass_s(30);
    assert_false(can_read("d4"));
}

TEST(the_only_remaining_copy_is_repaired_first)
{
    static const char *const disks[] = {"d1", "d2", "d3"};
    unsigned n_copies = 0;
    write_blocks();
    for (unsigned i = 0; i < ARRAY_LEN(disks); i++)
        damage(disks[i], ALL_BLOCKS & ~(9u << i));
    ask("PATCH /v1/volumes/%" PRIu64 " {'replicas':1}", db);
    pass_s(30);
    for (unsigned i = 0; i < ARRAY_LEN(disks); i++) {
        n_copies += has_member(disks[i]);
        assert_true(!has_member(disks[i]) || can_read(disks[i]));
    }
    assert_int_equal(n_copies, 1);
}

TEST(a_former_copy_repairs_from_beside_the_new_witness)
{
    write_blocks();
    damage("d1", ALL_BLOCKS);
    damage("d2", ALL_BLOCKS);
    ask("PATCH /v1/disks/d3 {'class':'witness'}");
    ask("PATCH /v1/volumes/%" PRIu64 " {'replicas':2}", db);
    pass_s(30);
    assert_null(peek_by_key(daemon_named("d3")->machine, db));
    assert_true(has_member("d3") && can_read("d1") && can_read("d2"));
}

/* Leaves d1 as the only disk that can keep a copy, and starts the change to one copy. */
static void keep_only_d1(uint64_t volume)
{
    ask("PATCH /v1/disks/d2 {'class':'witness'}");
    ask("PATCH /v1/disks/d3 {'class':'witness'}");
    ask("PATCH /v1/volumes/%" PRIu64 " {'replicas':1}", volume);
}

TEST(a_block_that_only_a_snapshot_has_is_repaired_first)
{
    connect_client("fe1", "db");
    write_data(0, BLOCK_SIZE);
    ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'s'}", db);
    copy_model("db", "db@s");
    pass_s(10);
    corrupt("d1", 0);
    write_data(0, BLOCK_SIZE);
    pass_s(10);
    keep_only_d1(db);
    pass_s(30);
    assert_false(has_member("d2") || has_member("d3"));
    assert_int_equal(read_copy("d1", "db@s", 0, BLOCK_SIZE), 0);
}

static bool d1_is_alone(void *unused)
{
    return !has_member("d2") && !has_member("d3");
}

TEST(repairs_are_durable_before_the_former_members_go)
{
    write_blocks();
    pass_s(60);
    damage("d1", ALL_BLOCKS);
    struct sim_disk *meta = sim_dir_find(daemon_named("d1")->machine->dir, "meta");
    sim_disk_timing(meta)->write_ns = (struct sim_range){2 * NS_PER_S, 2 * NS_PER_S};
    keep_only_d1(db);
    assert_true(sim_run_until(cluster->world, d1_is_alone, NULL, 120 * NS_PER_S));
    power_off("d1");
    start("d1");
    pass_s(30);
    assert_true(can_read("d1"));
}

/* d3 catches up after d4 has replaced it. d4 lacks these writes, and is the only copy that answers.
 */
TEST(a_copy_that_is_behind_the_former_member_proves_nothing)
{
    turn_lock_off(); /* d4 would otherwise miss a membership, and not count as a copy. */
    drop(NULL, NULL, MSG_VERIFY);
    power_off("d3");
    write_blocks();
    add_disk("h4", RIG_DISK_BYTES);
    ask("PATCH /v1/settings {'heal-after':'5s'}");
    pass_s(60);
    ask("PATCH /v1/settings {'heal-after':'1h'}");
    cut("d4", "fe1 fe2 fe3 d1 d2 d3");
    write_blocks();
    start("d3");
    pass_s(20);
    assert_true(peek_acceptor(daemon_named("d3")->machine, db)->commit >
                peek_acceptor(daemon_named("d4")->machine, db)->commit);
    cut("m1 m2 m3", "d1");
    release_messages();
    pass_s(60);
    assert_true(has_member("d3"));
    repair_network();
    pass_s(60);
    assert_false(has_member("d3"));
}

static struct uuid member_of_d2;

static void report_member_of_d2(struct msg *m)
{
    struct inventory_reply *reply = (struct inventory_reply *)m->u.inventory_reply;
    for (unsigned i = 0; i < reply->n; i++)
        if (reply->row[i].group == db)
            reply->row[i].identity = member_of_d2;
}

/* A disk that was started from an image of another disk reports the members of that disk. */
TEST(verification_ends_although_two_disks_report_one_former_member)
{
    write_blocks();
    member_of_d2 = peek_acceptor(daemon_named("d2")->machine, db)->identity;
    drop(NULL, NULL, MSG_VERIFY);
    keep_only_d1(db);
    pass_s(30);
    power_off("m1 m2 m3");
    release_messages();
    tamper("d3", NULL, MSG_INVENTORY_REPLY, report_member_of_d2);
    start("m1 m2 m3");
    pass_s(60);
    assert_false(has_member("d2"));
}

/* Damages each page of d1 that has these bytes, except in the WAL. */
static void damage_pages_with(const void *bytes, size_t length)
{
    unsigned n = 0;
    for (struct sim_disk *f = NULL; (f = sim_dir_next(daemon_named("d1")->machine->dir, f));) {
        for (uint64_t off = 0; !strstr(sim_disk_name(f), "wal") && off < sim_disk_size(f);
             off += BLOCK_SIZE) {
            if (memmem(sim_disk_page(f, off, true), BLOCK_SIZE, bytes, length)) {
                sim_disk_flip(f, off + 100, 0);
                n++;
            }
        }
    }
    assert_true(n > 0);
}

static void expect_that_d1_restarts_as_the_only_copy(void)
{
    keep_only_d1(db);
    pass_s(30);
    assert_false(has_member("d2") || has_member("d3"));
    power_off("d1");
    start("d1");
    pass_s(10);
    assert_true(has_member("d1") && can_read("d1"));
}

TEST(the_checkpoint_of_the_only_copy_is_repaired_first)
{
    ask("POST /v1/volumes {'name':'idle-volume','size_bytes':1048576}");
    write_blocks();
    pass_s(60);
    damage_pages_with("idle-volume", strlen("idle-volume"));
    expect_that_d1_restarts_as_the_only_copy();
}

TEST(the_superblock_of_the_only_copy_is_repaired_first)
{
    write_blocks();
    const struct store *s = peek_store(main_shard(daemon_named("d1")->machine));
    damage_pages_with(&s->superblock_writer->now, sizeof(struct superblock));
    expect_that_d1_restarts_as_the_only_copy();
}

TEST(the_snapshot_table_of_the_only_copy_is_repaired_first)
{
    write_blocks();
    ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'monday'}", db);
    pass_s(30);
    const struct group_table *t =
        store_table(peek_store(main_shard(daemon_named("d1")->machine)), db);
    damage_pages_with(t, table_bytes(t));
    expect_that_d1_restarts_as_the_only_copy();
}

/* A verification then takes 4 seconds for each MiB. */
static void slow_down_reads_of_d1(void)
{
    for (struct sim_disk *f = NULL; (f = sim_dir_next(daemon_named("d1")->machine->dir, f));)
        if (strchr(sim_disk_name(f), '/'))
            sim_disk_timing(f)->read_ns = (struct sim_range){NS_PER_S / 2, NS_PER_S / 2};
}

TEST(damage_that_a_read_finds_behind_the_pass_is_repaired)
{
    write_blocks();
    assert_int_equal(write_bytes(SIM_MIB, 5 * SIM_MIB), 0);
    pass_s(10);
    slow_down_reads_of_d1();
    keep_only_d1(db);
    pass_s(10);
    damage("d1", ALL_BLOCKS);
    assert_true(!can_read("d1") && has_member("d2"));
    pass_s(120);
    assert_true(can_read("d1") && !has_member("d2"));
}

TEST(a_group_that_needs_the_disk_again_is_verified_first)
{
    uint64_t other[8];
    unsigned n_waiting = 0;
    for (unsigned i = 0; i < ARRAY_LEN(other); i++) {
        json_t *volume = ask("POST /v1/volumes {'name':'v%u','size_bytes':2097152}", i);
        other[i] = id_of(volume);
        connect_client("fe1", json_text_or(volume, "name", ""));
        assert_int_equal(write_bytes(0, 2 * SIM_MIB), 0);
    }
    write_blocks();
    slow_down_reads_of_d1();
    for (unsigned i = 0; i < ARRAY_LEN(other); i++)
        keep_only_d1(other[i]);
    pass_s(3);
    keep_only_d1(db);
    pass_s(3);
    ask("PATCH /v1/disks/d2 {'class':'ssd'}");
    ask("PATCH /v1/disks/d3 {'class':'ssd'}");
    ask("PATCH /v1/volumes/%" PRIu64 " {'replicas':3}", db);
    pass_s(1);
    json_t *problems = json_object_get(status(), "problems"), *problem;
    size_t k;
    assert_true(json_array_size(problems) > 0);
    json_array_foreach(problems, k, problem)
        assert_string_not_equal(json_text_or(problem, "code", ""), "no_placement");
    pass_s(35);
    assert_int_equal(peek_acceptor(daemon_named("d1")->machine, db)->committed.n_voters, 3);
    for (unsigned i = 0; i < ARRAY_LEN(other); i++)
        n_waiting += peek_member(daemon_named("d2")->machine, other[i]) != NULL;
    assert_true(n_waiting > 0);
}

EACH_TEST(WITH(rig_setup, rig_teardown));
