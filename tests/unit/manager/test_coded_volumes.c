/* SPDX-License-Identifier: Apache-2.0 */
/* The manager's work on volumes with erasure coding, on simulated daemons. */
#include <inttypes.h>
#include <stdio.h>

#include "base/proto/layout.h"
#include "base/proto/nbd.h"
#include "manager/routes/routes.h"
#include "replica/admin/drop.h"
#include "tests/lib/manager/cluster_rig.h"

#define VOLUME "/v1/volumes/%" PRIu64
#define CREATE "POST /v1/volumes {'erasure':'2+1',"
#define FROM_S "'from':{'volume_id':'%" PRIu64 "','snapshot':'s'}}"

static int set_up(uint32_t group_chunks, uint64_t size_bytes)
{
    rig_start(group_chunks, LEVEL_MAX, NULL);
    db = id_of(ask(CREATE "'name':'db','size_bytes':%" PRIu64 "}", size_bytes));
    expect_healthy();
    connect_client("fe1", "db");
    write_data(0, 2 * SIM_MIB);
    pass_s(10);
    return 0;
}

static int setup(void **state)
{
    return set_up(0, 100 * SIM_MIB);
}

static int setup_wide(void **state)
{
    return set_up(2, 12 * SIM_MIB);
}

EACH_TEST(WITH(setup, rig_teardown));

/* Returns 0 if the disk has no voter of the group. */
static unsigned position_on(uint64_t group, const char *disk)
{
    const struct membership *m =
        &group_peek(daemon_named(leader())->frontend->manager, group)->membership;
    for (const struct uuid *voter = m->voter; voter < m->voter + m->n_voters; voter++)
        if (uuid_same_disk(voter, &daemon_named(disk)->machine->identity))
            return member_position(voter);
    return 0;
}

static void expect_position(const char *disk, unsigned position)
{
    for (unsigned s = 0; s < 60 && !position_on(db, disk); s++)
        pass_s(1);
    assert_int_equal(position_on(db, disk), position);
}

static void expect_words(const json_t *o, const char *key, const char *words)
{
    if (!strstr(json_text(o, key), words))
        fail_msg("'%s' lacks '%s'", json_text(o, key), words);
}

static void expect_refusal(const char *request, const char *words)
{
    expect_words(json_object_get(ask_manager(leader(), request), "error"), "message", words);
}

static void expect_refused_change(const char *body, const char *words)
{
    char request[100];
    snprintf(request, sizeof request, "PATCH " VOLUME " %s", db, body);
    expect_refusal(request, words);
}

static uint64_t figure(const char *key)
{
    return json_count(ask("GET " VOLUME, db), key);
}

/* ---- requests ---- */

TEST(a_code_is_checked_and_never_changes)
{
    expect_refusal("POST /v1/volumes {'name':'a','size_bytes':8192,'erasure':'4+2'}",
                   "only erasure code");
    expect_refusal(CREATE "'name':'a','size_bytes':8192,'replicas':3}", "only one of them");
    expect_refusal("POST /v1/volumes {'name':'db','size_bytes':104857600}", "with erasure");
    expect_refused_change("{'replicas':1}", "flatten the clone");
    expect_refused_change("{'replicas':5}", "flatten the clone");
    expect_refused_change("{'erasure':null}", "flatten the clone");
    ask("PATCH /v1/disks/d3 {'class':'witness'}");
    expect_refusal(CREATE "'name':'a','size_bytes':8192}", "on three hosts");
}

TEST(sizes_are_rounded_up_to_stripes)
{
    db = id_of(ask(CREATE "'name':'a','size_bytes':4096}"));
    assert_int_equal(id_of(ask(CREATE "'name':'a','size_bytes':4096}")), db);
    assert_int_equal(figure("size_bytes"), 8192);
    for (unsigned i = 0; i < 2; i++)
        ask("PATCH " VOLUME " {'size_bytes':20480}", db);
    assert_int_equal(figure("size_bytes"), 24576);
    ask("PATCH " VOLUME " {'size_bytes':12288,'shrink':true}", db);
    assert_int_equal(figure("size_bytes"), 16384);
}

static void expect_clone(const char *origin, const json_t *clone, const char *code)
{
    assert_string_equal(json_text(clone, "erasure"), code);
    copy_model(origin, json_text(clone, "name"));
    expect_data(json_text(clone, "name"));
    ask("POST " VOLUME "/flatten {}", id_of(clone));
    pass_s(10);
    assert_true(json_flag(ask("GET " VOLUME "/flatten", id_of(clone)), "done"));
    expect_data(json_text(clone, "name"));
}

TEST(a_clone_inherits_the_code_or_converts_the_volume)
{
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    expect_clone("db", ask("POST /v1/volumes {'name':'a'," FROM_S, db), "2+1");
    expect_clone("db", ask("POST /v1/volumes {'name':'b','replicas':3," FROM_S, db), "");
    uint64_t odd = id_of(ask("POST /v1/volumes {'name':'odd','size_bytes':12288}"));
    connect_client("fe1", "odd");
    write_data(BLOCK_SIZE, 2 * BLOCK_SIZE);
    ask("POST " VOLUME "/snapshots {'name':'s'}", odd);
    expect_clone("odd", ask(CREATE "'name':'c'," FROM_S, odd), "2+1");
    assert_int_equal(client_size_bytes(), 16384);
}

/* ---- placement ---- */

TEST(the_parity_is_spread, WITH(setup_wide, rig_teardown))
{
    unsigned on_d1 = 0, on_d2 = 0;
    assert_int_equal(figure("part_count"), 6);
    for (unsigned i = 0; i < 6; i++) {
        on_d1 += position_on(db + i, "d1") == POSITION_PARITY;
        on_d2 += position_on(db + i, "d2") == POSITION_PARITY;
    }
    assert_true(on_d1 == 2 && on_d2 == 2);
}

TEST(each_successor_gets_the_position_of_its_predecessor)
{
    unsigned at[] = {position_on(db, "d1"), position_on(db, "d2"), position_on(db, "d3")};
    write_until_logs_wrap("db");
    add_disk("h4", RIG_DISK_BYTES);
    ask("POST /v1/disks/d1/drain");
    expect_position("d4", at[0]);
    add_disk("h2", RIG_DISK_BYTES);
    ask("POST " VOLUME "/move {'from':'d2','to':'d5'}", db);
    expect_position("d5", at[1]);
    add_disk("h3", RIG_DISK_BYTES);
    power_off("d3");
    rebuild("d3");
    expect_position("d6", at[2]);
    assert_null(peek_member(daemon_named("d2")->machine, db));
    power_off("d4");
    expect_data("db");
}

static void expect_code(struct msg *m)
{
    assert_true(label_is_coded(&m->u.create.membership->label));
}

TEST(a_volume_is_created_and_grows_with_a_host_away, WITH(setup_wide, rig_teardown))
{
    power_off("h3");
    pass_s(10);
    db = id_of(ask(CREATE "'name':'a','size_bytes':2097152}"));
    ask("PATCH " VOLUME " {'size_bytes':4194304}", db);
    connect_client("fe1", "a");
    write_data(SIM_MIB, 2 * SIM_MIB);
    write_until_logs_wrap("a");
    disconnect_client();
    power_off("d1");
    const unsigned *n_creates = tamper(NULL, "d3", MSG_CREATE, expect_code);
    start("h3");
    pass_s(60);
    assert_int_equal(*n_creates, 2);
    expect_data("a");
    disconnect_client();
    start("d1");
    expect_healthy();
    pass_s(30);
    assert_int_equal(figure("temporary_bytes"), 0);
    power_off("d2");
    expect_data("a");
}

/* ---- one fragment is no copy ---- */

/* d2 cannot verify, because it has missed the move. With copies, d1 alone would then suffice. */
TEST(a_former_member_stays_until_two_voters_have_verified_their_data)
{
    unsigned position = position_on(db, "d3");
    drop(NULL, "d4", MSG_VERIFY);
    add_disk("h3", RIG_DISK_BYTES);
    cut("d2", "fe1 fe2 fe3 d1 d3 d4");
    ask("POST " VOLUME "/move {'from':'d3'}", db);
    expect_position("d4", position);
    pass_s(5);
    power_off("d4");
    pass_s(20);
    assert_non_null(peek_member(daemon_named("d3")->machine, db));
    repair_network();
    pass_s(60);
    assert_null(peek_member(daemon_named("d3")->machine, db));
}

/* The other two voters have all data, but without redundancy. */
TEST(a_former_member_stays_until_its_successor_has_verified_its_data)
{
    unsigned position = position_on(db, "d3");
    drop(NULL, "d4", MSG_VERIFY);
    add_disk("h3", RIG_DISK_BYTES);
    ask("POST " VOLUME "/move {'from':'d3'}", db);
    expect_position("d4", position);
    pass_s(20);
    assert_non_null(peek_member(daemon_named("d3")->machine, db));

    release_messages();
    pass_s(60);
    assert_null(peek_member(daemon_named("d3")->machine, db));
}

static const char *disk_at(unsigned position)
{
    return position_on(db, "d1") == position   ? "d1"
           : position_on(db, "d2") == position ? "d2"
                                               : "d3";
}

TEST(a_replaced_member_returns_with_half_of_the_last_pair)
{
    const char *parity = disk_at(POSITION_PARITY);
    write_until_logs_wrap("db");
    pass_s(20);
    power_off(parity);
    corrupt(disk_at(POSITION_FIRST_BLOCK), 0);
    add_disk("h4", RIG_DISK_BYTES);
    ask("PATCH /v1/settings {'heal-after':'5s'}");
    pass_s(60);
    expect_position("d4", POSITION_PARITY);
    assert_int_equal(transfer(NBD_CMD_READ, 0, (char[BLOCK_SIZE]){0}, BLOCK_SIZE, 60), NBD_EIO);
    expect_problem("data_unreadable", NULL, "Start all disks");
    start(parity);
    expect_healthy();
    pass_s(60);
    assert_null(peek_member(daemon_named(parity)->machine, db));
    power_off(disk_at(POSITION_SECOND_BLOCK));
    expect_data("db");
}

/* On three disks, the member has no successor to which it could give its fragment. */
static void set_write_time(const char *disk, const char *part_of_name, uint64_t ns)
{
    for (struct sim_disk *f = NULL; (f = sim_dir_next(daemon_named(disk)->machine->dir, f));)
        if (strstr(sim_disk_name(f), part_of_name))
            sim_disk_timing(f)->write_ns = (struct sim_range){ns, ns};
}

/* The disk hangs before its next checkpoint, but after the write has become stable. */
TEST(a_replaced_member_has_half_of_the_last_pair_only_in_its_log)
{
    const char *damaged = disk_at(POSITION_FIRST_BLOCK), *hung = disk_at(POSITION_SECOND_BLOCK);
    set_write_time(hung, "/", 3600 * NS_PER_S); /* Only the extents are in a folder. */
    write_data(0, 2 * BLOCK_SIZE);
    pass_s(3);
    set_write_time(hung, "", 3600 * NS_PER_S);
    write_until_logs_wrap("db");
    pass_s(10);
    corrupt(damaged, 0);
    add_disk("h4", RIG_DISK_BYTES);
    ask("PATCH /v1/settings {'heal-after':'5s'}");
    pass_s(180);
    expect_position("d4", POSITION_SECOND_BLOCK);
    assert_int_equal(transfer(NBD_CMD_READ, 0, (char[BLOCK_SIZE]){0}, BLOCK_SIZE, 30), NBD_EIO);
    power_off(hung);
    set_write_time(hung, "", NS_PER_MS);
    start(hung);
    pass_s(90);
    expect_data("db");
    expect_healthy();
}

TEST(a_quarantined_member_repairs_another_position)
{
    const char *first = disk_at(POSITION_FIRST_BLOCK), *second = disk_at(POSITION_SECOND_BLOCK);
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    copy_model("db", "db@s");
    write_until_logs_wrap("db");
    pass_s(20);
    corrupt(first, 0);
    corrupt(second, SIM_MIB + BLOCK_SIZE);
    const unsigned *n_lost = drop(first, second, MSG_BLOCKS);
    struct replica_group *parity = peek_member(daemon_named(disk_at(POSITION_PARITY))->machine, db);
    drop_into_quarantine(parity);
    parity->acceptor.identity.b[0] ^= 1; /* A disk that went back in time has another identity. */
    write_data(SIM_MIB, 2 * BLOCK_SIZE); /* Only the snapshot keeps the second damaged block. */
    await_message(n_lost);
    pass_s(30);
    release_messages();
    pass_s(120);
    expect_healthy();
    power_off(first);
    expect_data("db");
    connect_reader("fe1", "db@s");
    expect_data("db@s");
}

TEST(a_lost_stripe_is_overwritten_as_a_whole)
{
    write_until_logs_wrap("db");
    pass_s(20);
    corrupt(disk_at(POSITION_FIRST_BLOCK), 0);
    corrupt(disk_at(POSITION_SECOND_BLOCK), BLOCK_SIZE);
    assert_int_equal(write_bytes(0, BLOCK_SIZE), NBD_EIO);
    expect_problem("data_unreadable", NULL, "aligned writes of 8 KiB");
    write_data(0, 2 * BLOCK_SIZE);
    expect_healthy();
}

TEST(a_clone_is_no_safer_than_its_coded_base)
{
    add_disk("h4", RIG_DISK_BYTES);
    add_disk("h5", RIG_DISK_BYTES);
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    db = id_of(ask("POST /v1/volumes {'name':'c','replicas':5," FROM_S, db));
    pass_s(20);
    assert_int_equal(figure("may_fail"), 1);
    power_off("d2 d3");
    expect_problem("base_unavailable", "db", "Bring back");
}

TEST(no_recovery_from_one_member_is_advised)
{
    add_disk("h4", RIG_DISK_BYTES);
    add_disk("h5", RIG_DISK_BYTES);
    pass_s(20);
    power_off("d2 d3");
    pass_s(10);
    ask("POST /v1/disks/d2/lost");
    ask("POST /v1/disks/d3/lost");
    expect_problem("majority_lost", NULL, "only half of the data");
    expect_refusal("DELETE /v1/disks/d3", "last copy");
}

/* ---- the status ---- */

TEST(the_space_is_that_of_the_data)
{
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    write_data(0, SIM_MIB);
    pass_s(20);
    assert_int_equal(figure("used_bytes"), 2 * SIM_MIB);
    assert_int_equal(figure("snapshot_bytes"), SIM_MIB);
    assert_int_equal(figure("raw_bytes"), 3 * SIM_MIB * 3 / 2);
    assert_int_equal(json_count(ask("GET " VOLUME "/snapshots/s?space", db), "frees_bytes"),
                     SIM_MIB);
    assert_int_equal(json_count(json_object_get(status(), "capacity"), "provisioned_bytes"),
                     150 * SIM_MIB);
    expect_words(ask("GET " VOLUME, db), "locality_state", "erasure");
}

/* Advice: fragments_missing */
TEST(an_absent_member_costs_redundancy_and_space)
{
    expect_words(ask("GET /v1/hosts/h2/ok-to-stop"), "message", "no redundancy");
    power_off("d2");
    write_data(0, 2 * SIM_MIB);
    pass_s(90);
    json_t *problem = expect_problem("fragments_missing", "d2", "Bring d2 back");
    expect_words(problem, "message", "the other disks hold about 2");
    expect_words(problem, "message", "is full in");
    expect_words(json_object_get(problem, "cause"), "code", "disk_down");
    expect_words(ask("GET " VOLUME, db), "redundancy", "2 of 3 fragments up to date; none");
    assert_int_equal(figure("temporary_bytes"), 2 * SIM_MIB);
    assert_false(json_flag(ask("GET /v1/hosts/h3/ok-to-stop"), "ok"));
    disconnect_client();
    pass_s(20);
    start("d2");
    expect_healthy();
    pass_s(30);
    assert_int_equal(figure("temporary_bytes"), 0);
}

TEST(a_learner_that_reaches_only_one_voter_says_so)
{
    unsigned position = position_on(db, "d2");
    write_until_logs_wrap("db");
    add_disk("h2", RIG_DISK_BYTES);
    pass_s(20);
    cut("d4", "d3");
    power_off("d2");
    ask("PATCH /v1/settings {'heal-after':'5s'}");
    expect_problem("resync_stalled", "d4", "connect to each other");
    for (unsigned s = 0; s < 30; s++, pass_s(1))
        assert_non_null(strstr(json_dumps(status(), 0), "it has only half of the data"));
    repair_network();
    expect_position("d4", position);
}

static void fill_d3(void)
{
    struct sim_dir *dir = daemon_named("d3")->machine->shard_at[0].dir;
    sim_dir_set_capacity(dir, sim_dir_used(dir));
    assert_int_equal(write_bytes(4 * SIM_MIB, 64 * SIM_MIB), NBD_ENOSPC);
    expect_problem("no_space", NULL, "add a disk");
}

TEST(one_full_member_is_reported_and_moved)
{
    unsigned position = position_on(db, "d3");
    fill_d3();
    add_disk("h3", RIG_DISK_BYTES);
    expect_position("d4", position);
    write_data(80 * SIM_MIB, SIM_MIB);
}

TEST(an_absent_member_is_replaced_at_once_if_another_is_full)
{
    unsigned position = position_on(db, "d2");
    power_off("d2");
    fill_d3();
    add_disk("h2", RIG_DISK_BYTES);
    expect_position("d4", position);
    pass_s(20);
    write_data(80 * SIM_MIB, SIM_MIB);
    expect_data("db");
}

#define REGION_STEP ((uint64_t)STRIPE_BLOCKS * REGION_BLOCKS * BLOCK_SIZE)
#define REGIONS 1024u

static int setup_huge(void **state)
{
    return set_up(0, REGIONS * REGION_STEP);
}

/* Returns the first region that has no space. No write may wait until the disks are idle. */
static unsigned write_regions(void)
{
    static char data[STRIPE_BLOCKS * BLOCK_SIZE];
    for (unsigned i = 0;; i++) {
        assert_true(i < REGIONS);
        int result = transfer(NBD_CMD_WRITE, i * REGION_STEP + i % LAYOUT_WIDTH_MAX * SIM_MIB, data,
                              sizeof data, 5);
        if (result == NBD_ENOSPC)
            return i;
        assert_int_equal(result, 0);
    }
}

TEST(temporary_fragments_only_borrow_rows_of_the_region_table, WITH(setup_huge, rig_teardown))
{
    cluster->sizes.checkpoint_idle_ns = 3600 * NS_PER_S;
    power_off("d1 d2 d3");
    start("d1 d2 d3");
    pass_s(20);
    expect_healthy();
    unsigned n = write_regions();
    assert_in_range(n, 400, 512); /* The table has 512 rows. */
    assert_true(write_regions() >= n);
    power_off("d2");
    pass_s(20);
    assert_true(write_regions() < n);
}

TEST(the_status_has_the_free_space_for_each_layout_in_use)
{
    ask("POST /v1/volumes {'name':'single','size_bytes':1048576,'replicas':1}");
    pass_s(10);
    json_t *capacity = json_object_get(status(), "capacity");
    json_t *layouts = json_object_get(capacity, "layouts");
    json_t *coded = json_array_get(layouts, 0), *single = json_array_get(layouts, 1);
    uint64_t with_three = json_count(capacity, "available_bytes");
    assert_true(with_three > 0 && json_array_size(layouts) == 2);
    assert_true(json_text_is(coded, "erasure", "2+1") && json_count(single, "replicas") == 1);
    assert_int_equal(json_count(coded, "available_bytes"), 2 * with_three);
    assert_true(json_count(single, "available_bytes") >= 3 * with_three);

    json_t *members = json_object_get(ask("GET " VOLUME, db), "members"), *m;
    size_t i;
    json_array_foreach(members, i, m)
        assert_int_equal(json_is_true(json_object_get(m, "parity")),
                         position_on(db, json_text_or(m, "disk", "")) == POSITION_PARITY);
}

static void write_both_volumes(void)
{
    for (unsigned i = 0; i < 2; i++) {
        connect_client("fe1", i ? "db" : "other");
        write_data(0, 44 * SIM_MIB);
        pass_s(20);
    }
}

/* Each working disk has 22 MiB of own fragments and as many temporary ones, so no replica fits. */
static uint64_t fill_disks_without_d2(void)
{
    add_disk("h4", RIG_DISK_BYTES);
    add_disk("h5", RIG_DISK_BYTES);
    ask("PATCH /v1/hosts/h1 {'maintenance':true,'force':true}");
    ask("PATCH /v1/hosts/h3 {'maintenance':true,'force':true}");
    uint64_t other = id_of(ask(CREATE "'name':'other','size_bytes':%" PRIu64 "}", 44 * SIM_MIB));
    ask("PATCH /v1/hosts/h1 {'maintenance':false}");
    ask("PATCH /v1/hosts/h3 {'maintenance':false}");
    power_off("d2");
    write_both_volumes();
    assert_true(position_on(db, "d2") && position_on(other, "d2") && position_on(other, "d4"));
    return other;
}

TEST(a_lost_disk_is_rebuilt_on_disks_that_temporary_fragments_have_filled)
{
    uint64_t other = fill_disks_without_d2();
    assert_int_equal(json_count(ask("POST /v1/disks/d2/lost {'dry_run':true}"), "volumes_blocked"),
                     0);
    for (unsigned s = 0;; s++, pass_s(1)) {
        json_t *progress = ask("POST /v1/disks/d2/lost {}");
        assert_true(s < 200 && json_count(progress, "volumes_blocked") == 0);
        if (json_flag(progress, "done"))
            break;
    }
    assert_int_equal(json_count(ask("GET " VOLUME, db), "copies_up_to_date"), 3);
    assert_int_equal(json_count(ask("GET " VOLUME, other), "copies_up_to_date"), 3);
    power_off("d1");
    expect_data("db");
    expect_data("other");
}

static unsigned count_voters(uint64_t group)
{
    return group_peek(daemon_named(leader())->frontend->manager, group)->membership.n_voters;
}

/* E15. The maintenance keeps the position vacant. */
TEST(a_voter_that_has_left_early_returns_with_half_of_the_last_pair)
{
    write_data(60 * SIM_MIB, 2 * BLOCK_SIZE);
    write_until_logs_wrap("db");
    pass_s(20);
    fill_disks_without_d2();
    connect_client("fe1", "db");
    const char *damaged = position_on(db, "d1") == POSITION_PARITY ? "d3" : "d1";
    corrupt(damaged, 60 * SIM_MIB + BLOCK_SIZE * (position_on(db, damaged) - POSITION_FIRST_BLOCK));
    ask("PATCH /v1/hosts/h4 {'maintenance':true,'force':true}");
    ask("PATCH /v1/hosts/h5 {'maintenance':true,'force':true}");
    ask("POST /v1/disks/d2/lost {}");
    for (unsigned s = 0; count_voters(db) == 3; s++, pass_s(1))
        assert_true(s < 60);
    pass_s(120);
    assert_int_equal(count_voters(db), 2);
    expect_words(expect_problem("disk_lost", "d2", "cannot be replaced"), "message", "db");
    char *text = json_dumps(status(), 0);
    assert_null(strstr(text, "too_few_replicas"));
    free(text);
    expect_words(ask("GET /v1/disks/d2/lost"), "contents", "already left the disk");
    expect_refusal("DELETE /v1/disks/d2", "may have blocks of volume");
    ask("DELETE /v1/disks/d2/lost");
    start("d2");
    pass_s(120);
    assert_int_equal(figure("copies_up_to_date"), 3);
    power_off("d1");
    expect_data("db");
}
