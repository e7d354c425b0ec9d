/* SPDX-License-Identifier: Apache-2.0 */
/* The snapshot that can undo a shrink (S8 and S9 in docs/internals/resize.md). */
#include "tests/lib/manager/cluster_rig.h"

#include <inttypes.h>

#include "base/proto/nbd.h"
#include "base/proto/shrink_undo.h"
#include "manager/routes/routes.h"

#define TEXT(...) json_string_value(json_sprintf(__VA_ARGS__))
#define VOLUME "/v1/volumes/%" PRIu64
#define SHRINK " {'size_bytes':%" PRIu64 ",'shrink':true}"
/* It is no multiple of the unit in which the label has the former end. */
#define ODD_BYTES (8 * SIM_MIB - 2 * BLOCK_SIZE)

static json_t *shrink_to(uint64_t bytes)
{
    return ask("PATCH " VOLUME SHRINK, db, bytes);
}

static const char *undo_of(const json_t *reply)
{
    return json_text(json_object_get(reply, "undo"), "snapshot");
}

static size_t count_snapshots(void)
{
    return json_array_size(ask("GET " VOLUME "/snapshots", db));
}

static struct managed_volume *leaders_db(void)
{
    return managed_peek(daemon_named(leader())->frontend->manager, db);
}

static void replace_db(uint64_t bytes, const char *members)
{
    ask("DELETE " VOLUME "?now", db);
    db = id_of(ask("POST /v1/volumes {'name':'db','size_bytes':%" PRIu64 "%s}", bytes, members));
    turn_lock_off();
}

static void fill_db(uint64_t bytes)
{
    connect_client("fe1", "db");
    for (uint64_t at = 0; at < bytes; at += SIM_MIB / 8)
        write_data(at, min_u64(SIM_MIB / 8, bytes - at));
    disconnect_client();
}

static void expect_undo(const char *snapshot, uint64_t bytes)
{
    ask("POST " VOLUME "/rollback {'snapshot':'%s'}", db, snapshot);
    pass_s(20);
    assert_true(json_flag(ask("GET " VOLUME "/rollback", db), "done"));
    assert_int_equal(json_count(ask("GET " VOLUME, db), "size_bytes"), bytes);
    expect_data("db");
}

static void shrink_and_undo(const char *members)
{
    replace_db(ODD_BYTES, members);
    fill_db(ODD_BYTES);
    json_t *reply = shrink_to(SIM_MIB);
    assert_int_equal(json_count(reply, "size_bytes"), SIM_MIB);
    assert_int_equal(json_count(json_object_get(reply, "undo"), "keep_seconds"), 86400);

    json_t *snapshot = ask("GET " VOLUME "/snapshots/%s", db, undo_of(reply));
    assert_string_equal(json_text(snapshot, "kind"), "shrink");
    assert_int_equal(json_count(snapshot, "size_bytes"), ODD_BYTES);
    expect_undo(undo_of(reply), ODD_BYTES);
}

TEST(a_rollback_brings_the_size_and_the_data_back)
{
    shrink_and_undo("");
    const json_t *changes = events("volume_changed");
    assert_non_null(strstr(json_dumps(changes, 0), "can undo the shrink"));
}

TEST(a_wide_volume_gets_its_data_back, WITH(rig_setup_wide, rig_teardown))
{
    shrink_and_undo("");
}

TEST(a_coded_volume_gets_its_data_back, WITH(rig_setup_wide, rig_teardown))
{
    shrink_and_undo(",'erasure':'2+1'");
}

TEST(a_growth_shows_zeroes_beside_the_snapshot)
{
    replace_db(2 * SIM_MIB, "");
    fill_db(2 * SIM_MIB);
    const char *undo = undo_of(shrink_to(SIM_MIB));
    ask("PATCH " VOLUME " {'size_bytes':2097152}", db);

    char block[BLOCK_SIZE];
    connect_client("fe1", "db");
    assert_int_equal(transfer(NBD_CMD_READ, SIM_MIB, block, BLOCK_SIZE, 20), 0);
    assert_true(bytes_are_zero(block, sizeof block));
    disconnect_client();
    expect_undo(undo, 2 * SIM_MIB);
}

static const char *warnings_of_growth(uint64_t bytes)
{
    json_t *reply = ask("PATCH " VOLUME " {'size_bytes':%" PRIu64 "}", db, bytes);
    return json_dumps(json_object_get(reply, "warnings"), 0);
}

TEST(a_growth_into_the_removed_range_names_the_undo)
{
    replace_db(3 * SIM_MIB, "");
    const char *command = TEXT("`qbd volume rollback db@%s`", undo_of(shrink_to(SIM_MIB)));
    assert_non_null(strstr(warnings_of_growth(2 * SIM_MIB), command));
    assert_non_null(strstr(warnings_of_growth(3 * SIM_MIB), command));
    assert_null(strstr(warnings_of_growth(4 * SIM_MIB), "rollback"));
}

static bool is_sent(void *request)
{
    return ((struct api_request *)request)->op->change.in_doubt;
}

/* The holder's first reply is lost, so the manager finds the new size in its next attempt. */
TEST(a_repeated_attempt_names_the_only_snapshot)
{
    replace_db(2 * SIM_MIB, "");
    bool done;
    struct api_request *rq = parse_request(TEXT("PATCH " VOLUME SHRINK, db, SIM_MIB), &done);
    router_submit(daemon_named(leader())->frontend->manager, rq);
    assert_true(sim_run_until(cluster->world, is_sent, rq, 5 * NS_PER_S));
    await_message(drop(NULL, leader(), MSG_COMMAND_REPLY));
    release_messages();
    pass_s(30);

    assert_int_equal(rq->response.status, 200);
    assert_int_equal(count_snapshots(), 1);
    ask("GET " VOLUME "/snapshots/%s", db, undo_of(rq->response.json));
}

/* ---- the time ---- */

TEST(the_snapshot_stays_for_the_time_that_the_trash_had)
{
    ask("PATCH /v1/settings {'keep-trash':'10m'}");
    shrink_to(SIM_MIB);
    ask("PATCH /v1/settings {'keep-trash':'1s'}");
    pass_s(500);

    /* The next leader continues with the saved age. */
    power_off("m1");
    pass_s(90);
    assert_int_equal(count_snapshots(), 1);
    pass_s(200);
    assert_int_equal(count_snapshots(), 0);
    assert_int_equal(json_array_size(events("trash_emptied")), 1);
    pass_s(200);
    assert_null(leaders_db()->record.undo_age_s);
}

TEST(a_clone_keeps_its_data_after_the_time)
{
    ask("PATCH /v1/settings {'keep-trash':'30s'}");
    replace_db(2 * SIM_MIB, "");
    fill_db(2 * SIM_MIB);
    copy_model("db", "rescue");
    ask("POST /v1/volumes {'name':'rescue','from':{'volume_id':'%" PRIu64 "','snapshot':'%s'}}", db,
        undo_of(shrink_to(SIM_MIB)));

    pass_s(60);
    assert_int_equal(json_count(ask("GET " VOLUME, db), "hidden_snapshots"), 1);
    expect_data("rescue");
}

/* ---- final shrinks ---- */

static void expect_final(const char *reason)
{
    const char *request = TEXT("PATCH " VOLUME "?accept=none" SHRINK, db, 2 * SIM_MIB);
    const json_t *error = json_object_get(ask_manager(leader(), request), "error");
    const json_t *reduction = json_array_get(json_object_get(error, "reductions"), 0);
    assert_string_equal(json_text(reduction, "kind"), "final_shrink");
    assert_non_null(strstr(json_text(reduction, "message"), reason));

    size_t n_before = count_snapshots();
    ask("PATCH " VOLUME "?accept=%s" SHRINK, db, json_text(error, "accept"), 2 * SIM_MIB);
    json_t *reply = shrink_to(SIM_MIB);
    assert_non_null(strstr(json_dumps(json_object_get(reply, "warnings"), 0), "is final"));
    assert_string_equal(undo_of(reply), "");
    assert_int_equal(count_snapshots(), n_before);
}

TEST(a_shrink_is_final_without_a_trash)
{
    ask("PATCH /v1/settings {'keep-trash':'0s'}");
    expect_final("keep-trash is 0s");
}

static int set_up_earlier_level(void **state)
{
    rig_start(0, SHRINK_UNDO_LEVEL - 1, NULL);
    db = id_of(ask("POST /v1/volumes {'name':'db','size_bytes':8388608}"));
    return 0;
}

TEST(a_shrink_is_final_at_an_earlier_level, WITH(set_up_earlier_level, rig_teardown))
{
    expect_final("format level 4");
    assert_true(managed_label(leaders_db())->level < SHRINK_UNDO_LEVEL);
}

TEST(a_shrink_is_final_with_a_full_table)
{
    for (unsigned i = 0; i < SNAPSHOTS_MAX; i++)
        ask("POST " VOLUME "/snapshots {'name':'s%u'}", db, i);
    expect_final("256 snapshots");
}

TEST(a_flatten_makes_a_shrink_final)
{
    ask("POST " VOLUME "/snapshots {'name':'base'}", db);
    db = id_of(ask("POST /v1/volumes {'name':'clone','from':{'volume_id':'%" PRIu64
                   "','snapshot':'base'}}",
                   db));
    shrink_to(SIM_MIB);

    /* A flatten that is refused keeps the undo. */
    ask("POST " VOLUME "/snapshots {'name':'own'}", db);
    assert_non_null(
        json_object_get(ask_manager(leader(), TEXT("POST " VOLUME "/flatten {}", db)), "error"));
    ask("DELETE " VOLUME "/snapshots/own", db);

    const char *request = TEXT("POST " VOLUME "/flatten?accept=none {}", db);
    const json_t *error = json_object_get(ask_manager(leader(), request), "error");
    assert_non_null(strstr(json_text(error, "message"), "makes the shrink final"));
    assert_int_equal(count_snapshots(), 1);

    ask("POST " VOLUME "/flatten?accept=%s {}", db, json_text(error, "accept"));
    assert_int_equal(count_snapshots(), 0);
    assert_non_null(strstr(json_text_at(events("flatten_ordered"), 0), "makes its shrink final"));
}

/* Returns how many MiB were written before ENOSPC. */
static unsigned write_mibs(const char *volume, unsigned n)
{
    connect_client("fe1", volume);
    for (unsigned i = 0; i < 8 * n; i++) {
        int rc = write_bytes(i * SIM_MIB / 8, SIM_MIB / 8);
        rc = rc < 0 ? await_reply(30) : rc;
        if (rc == NBD_ENOSPC)
            return i / 8;
        assert_int_equal(rc, 0);
    }
    return n;
}

TEST(a_shrink_is_final_on_full_disks_and_frees_them)
{
    turn_lock_off();
    assert_true(write_mibs("db", 64) < 64);
    expect_final("has no room for a snapshot");
    pass_s(20);
    assert_true(json_count(ask("GET /v1/disks/d1"), "used_bytes") < 8 * SIM_MIB);
}

TEST(a_draft_takes_no_snapshot)
{
    ask("PATCH " VOLUME " {'name':'incomplete-restore-01234567-db'}", db);
    json_t *reply =
        ask("PATCH " VOLUME "?accept=none {'size_bytes':4096,'shrink':true,'restore':true}", db);
    assert_int_equal(json_count(reply, "size_bytes"), 4096);
    assert_int_equal(count_snapshots(), 0);
}

/* ---- space ---- */

static void shrink_away(unsigned n_mib)
{
    turn_lock_off();
    assert_int_equal(write_mibs("db", n_mib), n_mib);
    disconnect_client();
    shrink_to(BLOCK_SIZE);
    ask("POST /v1/volumes {'name':'other','size_bytes':67108864}");
    pass_s(20);
}

TEST(the_snapshot_gives_its_space_to_writes)
{
    shrink_away(24);
    assert_int_equal(write_mibs("other", 8), 8);
    pass_s(70);
    assert_int_equal(count_snapshots(), 1);

    assert_int_equal(write_mibs("other", 40), 40);
    assert_int_equal(count_snapshots(), 0);
    assert_non_null(strstr(json_text_at(events("trash_emptied"), 0), "writes need the space"));
}

TEST(the_snapshot_stays_if_another_one_has_the_same_data)
{
    assert_int_equal(write_mibs("db", 24), 24);
    ask("POST " VOLUME "/snapshots {'name':'twin'}", db);
    turn_lock_off();
    disconnect_client();
    shrink_to(BLOCK_SIZE);
    ask("POST /v1/volumes {'name':'other','size_bytes':67108864}");
    pass_s(20);

    assert_true(write_mibs("other", 64) < 64);
    pass_s(70);
    assert_int_equal(count_snapshots(), 2);
}

static int shrink_without_check(struct change *c, struct membership *m)
{
    m->size_blocks = 1;
    m->label.level = SHRINK_UNDO_LEVEL;
    c->table_change = (struct table_change){
        .verb = TABLE_SNAPSHOT, .owner = shrink_undo_owner(86400), .id = {{1}}, .name = "undo"};
    return 0;
}

static void expect_success(struct change *c, int err)
{
    assert_int_equal(err, 0);
}

/* The allowance for small writes is renewed after each pause, until the reserve is used up. */
static void use_up_emergency_space(void)
{
    uint64_t at = 128 * SIM_MIB, before;
    do {
        before = at;
        pass_s(3);
        while (write_bytes(at, BLOCK_SIZE) == 0)
            at += SIM_MIB;
    } while (at > before);
}

/* The disks have filled up between the manager's check and the command. */
TEST(the_snapshot_yields_to_the_trim_of_its_shrink)
{
    turn_lock_off();
    assert_true(write_mibs("db", 64) < 64);
    use_up_emergency_space();
    disconnect_client();

    struct change c = {.edit = shrink_without_check, .done = expect_success, .requested = true};
    change_start(&c, &leaders_db()->first);
    pass_s(60);

    assert_int_equal(managed_label(leaders_db())->table_version, 2);
    assert_int_equal(label_untrimmed_end(managed_label(leaders_db())), 0);
    assert_true(json_count(ask("GET /v1/disks/d1"), "used_bytes") < 8 * SIM_MIB);
}

EACH_TEST(WITH(rig_setup, rig_teardown));
