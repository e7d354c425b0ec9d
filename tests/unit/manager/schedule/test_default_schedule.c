/* SPDX-License-Identifier: Apache-2.0 */
/* The setting default-schedule protects every volume, and the status says which have a backup
 * (docs/guide/backup.md#back-up-everything). */
#include "tests/lib/manager/target_rig.h"

#include <inttypes.h>

#include "manager/control/control.h"
#include "manager/schedule/expiry.h"

#define VOLUME "/v1/volumes/%" PRIu64
#define EVERY_S 20u
#define SETTINGS "{'every':'20s','keep':2,'target':'/b','keep_backups':3}"

EACH_TEST(WITH(target_setup, target_teardown));

static void set_default(void)
{
    ask("PUT /v1/schedule-templates/gold " SETTINGS);
    ask("PATCH /v1/settings?accept=none {'default-schedule':'gold'}");
}

static uint64_t create(const char *name)
{
    return id_of(ask("POST /v1/volumes {'name':'%s','size_bytes':1048576}", name));
}

static json_t *schedules_of(uint64_t id)
{
    return ask("GET /v1/schedules?volume_id=%" PRIu64, id);
}

static size_t count_snapshots(uint64_t id)
{
    size_t n = 0, i;
    json_t *all = ask("GET " VOLUME "/snapshots", id), *snapshot;
    json_array_foreach(all, i, snapshot)
        n += json_text_is(snapshot, "state", "live");
    return n;
}

static struct catalog *catalog(void)
{
    return daemon_named(leader())->frontend->manager->term.catalog;
}

static void change_leader(void)
{
    char old[8];
    TEXT_SET(old, leader());
    power_off(old);
    for (unsigned i = 0; i < 60 && !*leader(); i++)
        pass_s(1);
    start(old);
    pass_s(1);
}

PRINTF_LIKE(2, 3) static void expect_refusal(const char *words, const char *format, ...)
{
    char request[256];
    va_list args;
    va_start(args, format);
    vsnprintf(request, sizeof request, format, args);
    va_end(args);

    const char *message =
        json_text(json_object_get(ask_manager(leader(), request), "error"), "message");
    if (!strstr(message, words))
        fail_msg("%s is answered with '%s'", request, message);
}

static void expect_summary(const char *message)
{
    assert_string_equal(json_text(json_object_get(status(), "backups"), "message"), message);
}

static void expect_state(uint64_t id, const char *state)
{
    assert_string_equal(json_text(ask("GET " VOLUME, id), "backup_state"), state);
}

/* ---- which volumes follow it ---- */

TEST(existing_new_cloned_and_restored_volumes_get_backups_under_any_leader)
{
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    set_default();
    assert_int_equal(json_array_size(schedules_of(db)), 1);
    uint64_t fresh = create("fresh"), restored = create("incomplete-restore-0123abcd-old");
    uint64_t clone = id_of(ask(
        "POST /v1/volumes {'name':'clone','from':{'volume_id':'%" PRIu64 "','snapshot':'s'}}", db));
    uint64_t scratch = create("pve.vm-100-fleece-0");
    change_leader();
    pass_s(2 * EVERY_S);
    assert_int_equal(json_array_size(ask("GET /v1/schedules")), 3);
    assert_int_equal(target_count_backups(restored) + target_count_backups(scratch), 0);

    ask("PATCH " VOLUME " {'name':'old'}", restored);
    change_leader();
    pass_s(5 * EVERY_S);
    for (const uint64_t *id = (uint64_t[]){db, fresh, clone, restored, 0}; *id; id++)
        assert_in_range(target_count_backups(*id), 3, 4); /* A prune may be about to follow. */
    expect_summary("4 of 4 volumes have a backup from the last day");
    expect_healthy();
}

TEST(the_first_run_leaves_one_interval_to_flatten_a_clone)
{
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    set_default();
    uint64_t id = id_of(ask(
        "POST /v1/volumes {'name':'clone','from':{'volume_id':'%" PRIu64 "','snapshot':'s'}}", db));
    pass_s(3);

    /* Neither another interval nor a time of day brings the first run forward. */
    ask("PUT /v1/schedule-templates/gold {'every':'30s','at':'00:00','keep':2,'target':'/b'}");
    pass_s(28);
    assert_int_equal(count_snapshots(id), 0);
    assert_string_equal(json_text(json_array_get(schedules_of(id), 0), "state"), "waiting");
    expect_summary("0 of 2 volumes have a backup from the last day; 2 wait for the first one");
    assert_string_equal(json_text(status(), "health"), "ok");

    ask("POST " VOLUME "/flatten {}", id);
    pass_s(40);
    assert_true(json_is_null(json_object_get(ask("GET " VOLUME, id), "base")));
    assert_string_equal(json_text(json_array_get(schedules_of(id), 0), "state"), "ok");
}

TEST(a_schedule_of_its_own_takes_the_place_of_the_default_while_it_exists)
{
    set_default();
    uint64_t wal = create("wal");
    pass_s(3);
    expect_refusal("ends its backups in /b",
                   "PUT " VOLUME "/schedule?name=own&accept=none {'every':'20s','keep':2}", db);
    expect_refusal("default-schedule off", "DELETE " VOLUME "/schedule?name=gold", db);

    /* An equal schedule reduces nothing, and runs at once. */
    ask("PUT " VOLUME "/schedule?template=gold&accept=none {'volume_ids':['%" PRIu64 "','%" PRIu64
        "']}",
        db, db, wal);
    assert_int_equal(json_array_size(ask("GET /v1/schedules")), 1);
    pass_s(3);
    assert_int_equal(target_count_backups(db) + target_count_backups(wal), 2);

    /* The list survives a change of its template. */
    ask("PUT /v1/schedule-templates/gold {'every':'20s','keep':5,'target':'/b'}");
    pass_s(3);
    json_t *shared = json_array_get(schedules_of(wal), 0);
    assert_int_equal(json_count(shared, "keep"), 5);
    assert_int_equal(json_array_size(json_object_get(shared, "volumes")), 2);
    assert_int_equal(json_count(ask("GET /v1/schedule-templates/gold"), "volumes"), 2);

    ask("DELETE " VOLUME "/schedule?name=gold", db);
    pass_s(3);
    assert_true(json_flag(json_array_get(schedules_of(db), 0), "by_default"));
    assert_true(json_flag(json_array_get(schedules_of(wal), 0), "by_default"));
}

TEST(opting_out_and_unsetting_are_reductions_and_keep_the_backups)
{
    set_default();
    uint64_t other = create("other");
    pass_s(EVERY_S + 5);
    expect_refusal("ends the schedule gold",
                   "PATCH " VOLUME "?accept=none {'default_schedule':false}", db);
    expect_refusal("ends the schedule gold",
                   "PATCH /v1/settings?accept=none {'default-schedule':'none'}");
    expect_refusal("keeps only 1 instead of 3 backups",
                   "PUT /v1/schedule-templates/gold?accept=none {'every':'20s','keep':1,"
                   "'target':'/b'}");
    expect_refusal("is the cluster's default", "DELETE /v1/schedule-templates/gold");
    expect_refusal("the name of a schedule template",
                   "PATCH /v1/settings {'default-schedule':'x'}");

    ask("PATCH " VOLUME " {'default_schedule':false}", db);
    assert_int_equal(json_array_size(schedules_of(db)), 0);
    change_leader();
    pass_s(4 * EVERY_S);
    assert_int_equal(target_count_backups(db), 1);

    assert_string_equal(
        json_text(ask("PATCH /v1/settings {'default-schedule':'none'}"), "default-schedule"), "");
    pass_s(5 * EVERY_S);
    assert_int_equal(json_array_size(ask("GET /v1/schedules")), 0);
    assert_int_equal(target_count_backups(other), 3);
}

TEST(another_default_template_continues_the_retention)
{
    set_default();
    pass_s(4 * EVERY_S);
    ask("PUT /v1/schedule-templates/lean {'every':'20s','keep':1,'target':'/b'}");
    expect_refusal("keeps only 1 instead of 3",
                   "PATCH /v1/settings?accept=none {'default-schedule':'lean'}");
    ask("PATCH /v1/settings {'default-schedule':'lean'}");
    change_leader();
    pass_s(2 * EVERY_S);

    assert_int_equal(json_array_size(schedules_of(db)), 1);
    assert_string_equal(json_text(json_array_get(schedules_of(db), 0), "template"), "lean");
    assert_int_equal(count_snapshots(db), 1);
    assert_int_equal(target_count_backups(db), 1);
}

TEST(setting_it_says_how_much_the_first_backups_copy)
{
    connect_client("fe1", "db");
    write_data(0, 64 * BLOCK_SIZE);
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    ask("POST /v1/volumes {'name':'clone','from':{'volume_id':'%" PRIu64 "','snapshot':'s'}}", db);
    ask("PATCH " VOLUME " {'default_schedule':false}", create("scratch"));
    pass_s(10);
    set_default();

    json_t *first = json_object_get(ask("GET /v1/schedule-templates/gold"), "first_backups");
    assert_int_equal(json_count(first, "volumes"), 2);
    assert_in_range(json_count(first, "data_bytes"), 128 * BLOCK_SIZE, 140 * BLOCK_SIZE);
}

/* ---- the backups of destroyed volumes ---- */

static void destroy(uint64_t id)
{
    ask("DELETE " VOLUME "?now=true", id);
}

TEST(the_backups_of_a_destroyed_volume_expire_one_by_one_under_any_leader)
{
    uint64_t id = create("claim");
    set_default();
    pass_s(4 * EVERY_S + 5);
    json_array_append_new(bucket.backups,
                          json_sprintf("other%s", strchr(json_text_at(bucket.backups, 0), '/')));
    json_array_append_new(bucket.backups,
                          json_sprintf("other%s", strchr(json_text_at(bucket.backups, 1), '/')));

    destroy(id);
    pass_s(5);
    assert_int_equal(target_count_backups(id), 3);
    pass_s(EVERY_S - 5);
    assert_int_equal(target_count_backups(id), 2);
    change_leader();
    assert_in_range(target_count_backups(id), 1, 2);

    pass_s(3 * EVERY_S);
    assert_int_equal(target_count_backups(id), 0);
    assert_int_equal(json_array_size(bucket.backups), 3 + 2);
    assert_int_equal(json_object_size(catalog_all(catalog(), EXPIRY_KIND)), 0);
}

TEST(the_pause_holds_back_backups_expiry_and_saves_under_any_leader)
{
    uint64_t id = create("claim");
    set_default();
    pass_s(4 * EVERY_S + 5);
    ask("PUT /v1/backup-pause {'restore':'old'}");
    pass_s(1);
    json_auto_t *before = json_deep_copy(bucket.backups);
    unsigned n_saves = bucket.n_saves;

    destroy(id);
    pass_s(3 * EVERY_S);
    change_leader();
    pass_s(3 * EVERY_S);
    assert_true(json_equal(bucket.backups, before));
    assert_int_equal(bucket.n_saves, n_saves);

    ask("DELETE /v1/backup-pause");
    pass_s(2 * EVERY_S);
    assert_int_equal(target_count_backups(id), 0);
    assert_false(json_equal(json_array_get(bucket.backups, 2), json_array_get(before, 2)));
    assert_int_equal(bucket.n_saves, n_saves + 1);
}

/* Advice: restore_unfinished */
TEST(an_unfinished_restore_is_a_problem_and_keeps_the_pause)
{
    ask("PUT /v1/backup-pause {'restore':'old','unfinished':true}");
    change_leader();
    expect_problem("restore_unfinished", NULL, "repeat it");
    expect_refusal("is unfinished", "DELETE /v1/backup-pause");

    ask("PUT /v1/backup-pause {'restore':'old','unfinished':false}");
    expect_healthy();
    assert_true(json_flag(ask("GET /v1/backup-pause"), "paused"));

    ask("PUT /v1/backup-pause {'restore':'old','unfinished':true}");
    ask("DELETE /v1/backup-pause?force=true");
    expect_healthy();
}

/* Advice: config_not_saved */
TEST(the_configuration_is_saved_after_a_change_and_again_after_a_failure)
{
    set_default();
    pass_s(5 * EVERY_S);
    assert_int_equal(bucket.n_saves, 1);

    bucket.failing_verb = "save-config";
    ask("PATCH /v1/settings {'heal-after':'5m'}");
    pass_s(30);
    const json_t *problem = expect_problem("config_not_saved", NULL, "Remove the cause");
    assert_non_null(strstr(json_text(problem, "message"), "/b (on m1: the share is gone)"));

    bucket.failing_verb = NULL;
    pass_s(5 * EVERY_S);
    assert_int_equal(bucket.n_saves, 2);
    expect_healthy();
}

TEST(the_backups_stay_in_the_trash_and_the_newest_outlasts_it)
{
    set_default();
    pass_s(4 * EVERY_S + 5);
    ask("DELETE " VOLUME, db);
    pass_s(6 * EVERY_S);
    assert_int_equal(target_count_backups(db), 3);

    destroy(db);
    pass_s(5);
    assert_int_equal(target_count_backups(db), 1);
    pass_s(EVERY_S);
    assert_int_equal(target_count_backups(db), 0);
}

TEST(an_only_backup_outlasts_its_volume_by_an_interval)
{
    ask("PUT /v1/schedule-templates/gold {'every':'60s','keep':1,'target':'/b','keep_backups':1}");
    ask("PATCH /v1/settings?accept=none {'default-schedule':'gold'}");
    pass_s(110);
    destroy(db);
    pass_s(50);
    assert_int_equal(target_count_backups(db), 1);
    pass_s(20);
    assert_int_equal(target_count_backups(db), 0);
}

/* A rebuilt catalog can have the schedule of a volume whose disks are all silent. */
TEST(the_backups_of_a_volume_of_which_nothing_is_known_stay)
{
    set_default();
    pass_s(EVERY_S + 5);
    json_t *record = json_copy(
        catalog_get(catalog(), SCHEDULE_KIND, schedule_key(group_key(db).text, "gold").text));
    json_object_del(record, "kind");
    json_object_del(record, "key");
    assert_int_equal(catalog_update(catalog(), SCHEDULE_KIND, "4096/gold", record), 0);

    const char *backup = json_text_at(bucket.backups, 0);
    json_array_append_new(bucket.backups,
                          json_sprintf("%.36s/4096%s", backup, strchr(backup, '@')));
    pass_s(6 * EVERY_S);
    assert_int_equal(target_count_backups(4096), 1);
}

TEST(the_backups_of_a_schedule_of_its_own_stay)
{
    set_default();
    ask("PUT " VOLUME "/schedule?template=gold", db);
    pass_s(5);
    destroy(db);
    pass_s(6 * EVERY_S);
    assert_int_equal(target_count_backups(db), 1);
}

/* Advice: expiry_failed */
TEST(a_failed_expiry_is_a_problem_and_ends_with_the_default)
{
    uint64_t other = create("other");
    set_default();
    pass_s(4 * EVERY_S + 5);
    destroy(db);
    destroy(other);
    bucket.failing_verb = "prune";
    pass_s(EVERY_S);
    assert_non_null(
        strstr(json_text(expect_problem("expiry_failed", NULL, "Remove the cause"), "message"),
               "the share is gone"));

    bucket.failing_verb = NULL;
    pass_s(5);
    expect_healthy();
    ask("PATCH /v1/settings {'default-schedule':''}");
    pass_s(5 * EVERY_S);
    assert_int_equal(json_array_size(bucket.backups), 4);
    assert_int_equal(json_object_size(catalog_all(catalog(), EXPIRY_KIND)), 0);
}

/* ---- the status ---- */

static bool has_note(const char *code)
{
    json_t *notes = json_object_get(status(), "notes");
    for (size_t i = 0; i < json_array_size(notes); i++)
        if (json_text_is(json_array_get(notes, i), "code", code))
            return true;
    return false;
}

/* Advice: backup_missing */
TEST(a_missing_backup_is_a_note_and_with_a_default_a_problem)
{
    ask("PUT " VOLUME "/schedule {'every':'1h','keep':2}", db);
    expect_summary("0 of 1 volume has a backup from the last day");
    assert_true(has_note("no_default_backups"));
    expect_healthy();

    set_default();
    json_t *problem = expect_problem("backup_missing", NULL, "default-schedule off");
    assert_true(json_has_text(json_object_get(problem, "volumes"), "db"));
    assert_false(has_note("no_default_backups"));
    expect_state(db, "missing");

    ask("PATCH " VOLUME " {'default_schedule':false}", db);
    expect_healthy();
    expect_summary("0 of 1 volume has a backup from the last day; 1 has opted out");

    bucket.hanging_verb = "create";
    ask("PUT " VOLUME "/schedule {'every':'1h','keep':2,'target':'/b'}", db);
    pass_s(5);
    assert_string_equal(json_text(json_array_get(schedules_of(db), 0), "state"), "waiting");
    expect_state(db, "waiting");
    pass_s(60);
    expect_state(db, "missing");
}

static void report_backup(uint64_t id, uint64_t age_s)
{
    uint64_t now_s = record_now_s(daemon_named(leader())->frontend->manager->reactor);
    ask("PUT " VOLUME "/last-backup {'snapshot':'s','target':'/b','created_s':%" PRIu64 "}", id,
        now_s - age_s);
}

static void report_deletion(uint64_t id, const char *snapshot, const char *target)
{
    ask("PUT " VOLUME "/last-backup {'snapshot':'%s','target':'%s','created_s':1,'deleted':true}",
        id, snapshot, target);
}

TEST(a_deleted_backup_no_longer_counts)
{
    report_backup(db, 60);
    report_deletion(db, "s", "/other");
    report_deletion(db, "older", "/b");
    expect_state(db, "recent");
    report_deletion(db, "s", "/b");
    expect_state(db, "missing");
}

TEST(the_deleted_backup_of_a_schedule_concerns_only_its_volume)
{
    uint64_t other = create("other");
    ask("PUT " VOLUME "/schedule {'every':'1d','keep':2,'target':'/b'}", db);
    ask("PUT " VOLUME "/schedule {'every':'1d','keep':2,'target':'/b'}", other);
    pass_s(10);
    expect_state(db, "recent");

    bucket.hanging_verb = "create";
    report_deletion(db, json_text(json_array_get(schedules_of(db), 0), "last_backup"), "/b");
    expect_state(db, "missing");
    expect_state(other, "recent");
}

TEST(a_backup_is_recent_for_a_day_or_for_two_intervals)
{
    uint64_t weekly = create("weekly");
    bucket.hanging_verb = "create";
    ask("PUT " VOLUME "/schedule {'every':'7d','keep':2,'target':'/b'}", weekly);
    report_backup(db, 25 * 3600);
    report_backup(weekly, 6 * 86400 + 60);
    expect_state(db, "missing");
    expect_summary("1 of 2 volumes have a backup from the last 7 days");

    report_backup(db, 23 * 3600);
    report_backup(weekly, 60);
    expect_summary("2 of 2 volumes have a backup from the last day");
}

TEST(a_schedule_refuses_a_wrong_zone_and_backup_options_without_a_target)
{
    static const char *const wrong[][2] = {{"'key_file':'/k'", "needs a target"},
                                           {"'keep_backups':3", "needs a target"},
                                           {"'at':'02:00 Europe/Atlantis'", "no time zone"}};
    for (size_t i = 0; i < ARRAY_LEN(wrong); i++) {
        expect_refusal(wrong[i][1], "PUT " VOLUME "/schedule {'every':'1d','keep':1,%s}", db,
                       wrong[i][0]);
        expect_refusal(wrong[i][1], "PUT /v1/schedule-templates/t {'every':'1d','keep':1,%s}",
                       wrong[i][0]);
    }

    json_t *s =
        ask("PUT " VOLUME "/schedule {'every':'1d','keep':1,'at':'02:00 Asia/Kolkata'}", db);
    assert_non_null(strstr(json_text(s, "next_at"), "T20:30:00Z"));
}

/* ---- the managers' tests of the target ---- */

TEST(each_manager_tests_the_target_once_a_minute)
{
    set_default();
    pass_s(10);
    assert_int_equal(bucket.n_tests, 3);

    pass_s(2 * EVERY_S);
    bucket.n_tests = 0;
    pass_s(122);
    assert_in_range(bucket.n_tests, 6, 9);
    expect_healthy();
}

static uint64_t back_up_two_volumes_daily(void)
{
    uint64_t web = create("web");
    ask("PUT " VOLUME "/schedule {'every':'1d','keep':2,'target':'/b'}", db);
    pass_s(5);
    ask("PUT " VOLUME "/schedule {'every':'1d','keep':2,'target':'/b'}", web);
    pass_s(70);
    expect_summary("2 of 2 volumes have a backup from the last day");
    return web;
}

TEST(the_backups_of_an_emptied_target_stop_counting_and_are_made_again)
{
    back_up_two_volumes_daily();
    json_array_clear(bucket.backups);
    pass_s(130);
    expect_summary("0 of 2 volumes have a backup from the last day");

    pass_s(16 * 60);
    assert_int_equal(json_array_size(bucket.backups), 2);
    expect_summary("2 of 2 volumes have a backup from the last day");
    expect_healthy();
}

TEST(the_loss_of_the_newest_backup_concerns_only_its_volume)
{
    uint64_t web = back_up_two_volumes_daily();
    json_array_remove(bucket.backups, 1);
    pass_s(130);
    expect_state(web, "missing");
    expect_state(db, "recent");
    expect_problem("schedule_failed", NULL, "Remove the cause");
}

TEST(only_the_leader_audits_the_target_every_ten_minutes)
{
    back_up_two_volumes_daily();
    bucket.n_audits = 0;
    pass_s(32 * 60);
    assert_int_equal(bucket.n_audits, 3);

    /* An audit that hangs gets no second one, and does not delay the tests. */
    bucket.hanging_verb = "audit";
    pass_s(11 * 60);
    bucket.hanging_verb = NULL;
    bucket.n_tests = 0;
    pass_s(11 * 60);
    assert_int_equal(bucket.n_audits, 3);
    assert_true(bucket.n_tests >= 30);
}

TEST(a_test_that_hangs_is_a_problem_and_blocks_nothing)
{
    bucket.hanging_verb = "test";
    set_default();
    pass_s(4 * EVERY_S + 5);
    assert_int_equal(target_count_backups(db), 3);
    json_t *problem = expect_problem("manager_cannot_back_up", "h3", "the same key file");
    assert_non_null(strstr(json_text(problem, "message"), "has not answered"));

    bucket.hanging_verb = NULL;
    pass_s(75);
    expect_healthy();
}
