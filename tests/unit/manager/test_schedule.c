/* SPDX-License-Identifier: Apache-2.0 */
/* Schedules and backup jobs (docs/internals/cluster.md#schedules). */
#include <stdio.h>

#include "base/util/text.h"
#include "manager/schedule/template.h"
#include "tests/lib/manager/schedule_rig.h"

#include "tests/lib/test.h"

#define HOUR 3600u

static int set_up(void **state)
{
    rig_start();
    return 0;
}

static int tear_down(void **state)
{
    rig_end();
    return 0;
}

static void set(unsigned volume, const char *every, int keep, const char *target)
{
    assert_int_equal(
        rig_set(volume, "default",
                json_pack("{ss si ss*}", "every", every, "keep", keep, "target", target)),
        0);
}

/* Returns a member of the first schedule's description. */
static const char *shown(const char *key)
{
    static char text[WHY_MAX];
    json_t *all = scheduler_describe(rig.scheduler, rig.catalog, "");
    TEXT_SET(text, json_text(json_array_get(all, 0), key));
    json_decref(all);
    return text;
}

/* Compares the numbers of the snapshots that exist. A hidden one is followed by "h". */
static void expect_snapshots(const char *expected)
{
    char text[256] = "";
    size_t i, len = 0;
    json_t *s;
    json_array_foreach(rig.snapshots, i, s)
        len += (size_t)snprintf(text + len, sizeof text - len, "%s%s%s", i ? " " : "",
                                json_text(s, "id") + strspn(json_text(s, "id"), "0"),
                                strcmp(json_text(s, "state"), "live") ? "h" : "");
    assert_string_equal(text, expected);
}

static unsigned count_children(const char *action)
{
    unsigned n = 0;
    for (unsigned i = 0; i < rig.n_children; i++)
        n += strncmp(rig.child[i].command, action, strlen(action)) == 0;
    return n;
}

TEST(retention_deletes_only_its_own_and_defers_those_with_clones)
{
    static const char *const others[] = {"mine", "auto-20200101-000000-ffffff", "auto-x-abc001"};
    for (unsigned i = 0; i < ARRAY_LEN(others); i++)
        json_array_append_new(rig.snapshots,
                              json_pack("{so ss ss ss}", "id", json_sprintf("%c", 'x' + i), "name",
                                        others[i], "volume_id", "1", "state", "live"));
    set(1, "1h", 2, NULL);
    rig_run(HOUR - 1);
    expect_snapshots("x y z 1");
    assert_string_equal(shown("last_snapshot"), "auto-20270115-080001-abc001");
    json_object_set_new(json_array_get(rig.snapshots, 3), "pinned", json_true());
    rig_run(3 * HOUR);
    expect_snapshots("x y z 1h 3 4");
    assert_string_equal(shown("state"), "ok");
}

TEST(a_stopped_mirror_keeps_its_snapshots_and_backups_after_the_backup_of_its_last_round)
{
    set(1, "1h", 3, "/target");
    rig_run(2 * HOUR - 10);
    rig.last_round_s = record_now_s(rig.scheduler->jobs.reactor);
    for (unsigned i = 0; i < 60; i++) {
        rig_run(HOUR / 10);
        assert_string_equal(shown("state"), "ok");
    }
    expect_snapshots("1 2 3");
    assert_int_equal(count_children("create"), 3);
    assert_int_equal(count_children("prune"), 3);

    /* The pause does not make the next backup late. */
    rig.last_round_s = 0;
    rig.new_child_state = CHILD_RUNNING;
    rig_run(5);
    expect_snapshots("2 3 4");
    assert_string_equal(shown("state"), "ok");
}

TEST(a_backup_that_waits_for_the_end_of_a_round_names_the_mirror)
{
    set(1, "1h", 3, "/target");
    rig_run(10);
    rig.is_in_round = true;
    rig_run(2 * HOUR + 10);
    assert_string_equal(shown("state"), "overdue");
    assert_non_null(strstr(shown("error"), "qbd mirror list"));
}

TEST(a_new_leader_finishes_a_run_and_does_not_repeat_it)
{
    set(1, "1h", 1, NULL);
    rig_run(HOUR - 5);
    rig.loses_replies = true;
    for (unsigned i = 0; i < 3; i++) {
        rig_run(10);
        rig_change_leader();
    }
    expect_snapshots("1 2");
    rig.loses_replies = false;
    rig_run(10);
    rig_change_leader();
    rig_run(10);
    expect_snapshots("2");
}

TEST(outages_and_jumps_of_the_clock_cause_one_run)
{
    set(1, "1h", 3, NULL);
    rig_run(10);
    rig.clock_offset_s = 1000 * HOUR - 60; /* The next regular run would be in a minute. */
    assert_string_equal(shown("state"), "overdue");
    rig_run(HOUR / 2);
    expect_snapshots("1 2");
    rig.clock_offset_s = -9000 * (int64_t)HOUR;
    rig_run(HOUR - 10);
    rig_change_leader();
    expect_snapshots("1 2");
    rig_run(HOUR + 20);
    expect_snapshots("2 3 4");
}

TEST(an_old_snapshot_with_the_same_name_is_not_taken_for_the_new_one)
{
    set(1, "1s", 9, NULL);
    rig_run(6);
    rig.clock_offset_s = -5;
    rig_run(3);
    assert_string_equal(shown("last_snapshot"),
                        json_text(json_array_get(rig.snapshots, 5), "name"));
    rig_run(4);
    assert_true(rig.n_taken > 6);
}

TEST(a_failure_deletes_only_the_surplus_and_stays_visible)
{
    set(1, "1h", 3, NULL);
    rig_run(3 * HOUR - 10);
    rig.failing_method = "POST";
    rig_run(5 * HOUR + 100);
    rig_change_leader();
    expect_snapshots("1 2 3");
    assert_string_equal(shown("state"), "failed");
    assert_string_equal(shown("error"), "unavailable");
    set(1, "1h", 1, NULL);
    rig_run(5);
    expect_snapshots("3");
    rig.failing_method = "DELETE";
    rig_run(HOUR / 4);
    expect_snapshots("3 4");
    assert_string_equal(shown("state"), "failed");
    rig.failing_method = NULL;
    rig_run(HOUR / 4);
    expect_snapshots("4");
    assert_string_equal(shown("state"), "ok");
}

TEST(full_disks_stop_the_growth_but_not_the_rotation)
{
    static const char *const expected[] = {"1 2 3", "1 2 4", "1 2 5", "2 5 6", "5 6 7"};
    set(1, "1h", 5, NULL);
    rig_run(2 * HOUR - 100);
    rig.is_full = true;
    for (unsigned i = 0; i < ARRAY_LEN(expected); i++) {
        rig_run(HOUR);
        rig_change_leader();
        expect_snapshots(expected[i]);
        assert_non_null(strstr(shown("error"), "only 3 of 5"));
    }
    rig.is_full = false;
    rig_run(HOUR);
    expect_snapshots("5 6 7 8");
    assert_string_equal(shown("state"), "ok");
}

TEST(two_schedules_have_their_own_times_and_retention)
{
    struct why why;
    json_t *daily = json_pack("{ss ss si si ss}", "every", "1d", "at", "10:30", "keep", 1,
                              "keep_backups", 30, "target", "/b");
    assert_int_equal(rig_set(1, "daily", daily), 0);
    rig_run(5);
    assert_string_equal(shown("next_at"), "2027-01-15T10:30:00Z");
    assert_non_null(strstr(rig.child[1].command, "--keep=30"));
    set(1, "1h", 2, NULL);
    rig_run(4 * HOUR + 10);
    expect_snapshots("5 6 7");
    assert_string_equal(shown("last_backup"), "auto-20270115-103000-abc001");
    rig.clock_offset_s = -100 * (int64_t)HOUR;
    rig_run(2);
    assert_string_equal(shown("next_at"), "2027-01-11T10:30:00Z");
    assert_int_equal(schedule_check_room(rig.catalog, "1/daily", "1", 246, &why), 0);
    assert_int_equal(schedule_check_room(rig.catalog, "1/third", "1", 246, &why), -1);
}

TEST(hung_targets_are_named_and_delay_no_other)
{
    char target[16];
    rig.new_child_state = CHILD_RUNNING;
    for (unsigned i = 1; i <= BACKUP_RUNS_ACTIVE_MAX; i++) {
        snprintf(target, sizeof target, "/hung/%u", i);
        set(i, "1h", 1, target);
    }
    rig_run(70);
    assert_non_null(strstr(shown("error"), "/hung/1 makes no progress"));
    rig.child[0].output[CHILD_STDERR] = "{}\n";
    rig.new_child_state = CHILD_SUCCEEDED;
    set(99, "1h", 1, "/b");
    rig_run(10);
    assert_string_equal(shown("state"), "waiting");
    assert_int_equal(count_children("prune"), 1);
    rig_run(HOUR / 2);
    assert_true(rig.child[0].killed);
    assert_int_equal(count_children("prune"), 1 + BACKUP_RUNS_ACTIVE_MAX);
}

TEST(many_schedules_take_turns_and_end_with_their_volumes)
{
    enum { N = 1000 };
    rig.new_child_state = CHILD_RUNNING;
    for (unsigned i = 1; i <= N; i++)
        set(i, "1d", 1, "/b");
    for (unsigned before = 0; rig.n_taken < N; before = rig.n_taken) {
        rig_run(1);
        assert_in_range(rig.n_taken - before, 1, SNAPSHOT_RUNS_MAX);
    }
    assert_int_equal(rig.n_children, BACKUP_RUNS_SHARED);
    rig.volumes_are_deleted = true;
    rig_run(1);
    assert_int_equal(json_object_size(catalog_all(rig.catalog, SCHEDULE_KIND)), 0);
    assert_true(rig.child[0].stopped);
}

TEST(a_new_schedule_does_not_create_a_target_that_another_one_has_used)
{
    set(1, "1h", 1, "/b");
    rig_run(10);
    rig_change_leader();
    set(2, "1h", 1, "/b");
    rig_run(10);
    set(3, "1h", 1, "/c");
    rig_run(10);
    assert_int_equal(rig.n_children, 6); /* A prune follows each backup. */
    assert_true(rig.child[0].may_create);
    assert_false(rig.child[2].may_create);
    assert_true(rig.child[4].may_create);
}

TEST(a_prune_follows_a_success_or_a_repeated_failure)
{
    set(1, "1h", 1, "/b");
    rig_run(10);
    assert_string_equal(rig.child[0].command,
                        "create --json --yes --no-freeze -- vol1@auto-20270115-080001-abc001 /b");
    assert_string_equal(rig.child[1].command,
                        "prune --json --yes --keep=1 --part=1-1389/1000000 -- /b "
                        "00000000-0000-0000-0000-000000000000/1@auto-*-abc001");
    rig.new_child_state = CHILD_FAILED;
    rig_run(3 * HOUR);
    rig_change_leader();
    assert_true(rig.child[0].may_create && !rig.child[2].may_create);
    assert_string_equal(shown("error"), "cannot make a backup: on manager-1: no bucket");
    unsigned n_prunes = count_children("prune");
    assert_int_equal(n_prunes, count_children("create") - 1);
    assert_in_range(count_children("create"), 20, 40);
    expect_snapshots("4");
    assert_non_null(json_object_get(rig.bookmarks, "00000000000000000000000000000001"));
    rig.new_child_state = CHILD_SUCCEEDED;
    rig_run(3 * HOUR);
    assert_string_equal(shown("state"), "ok");
    assert_int_equal(count_children("prune"), n_prunes + 4);
    assert_int_equal(json_object_size(rig.bookmarks), 1);
    assert_non_null(json_object_get(rig.bookmarks, "00000000000000000000000000000006"));
}

TEST(a_slow_backup_keeps_its_snapshot_and_delays_no_other)
{
    rig.new_child_state = CHILD_RUNNING;
    set(1, "2m", 1, "s3://b");
    for (unsigned i = 0; i < 61; i++) {
        rig_run(10);
        rig.child[0].output[CHILD_STDERR] = "{}\n";
    }
    expect_snapshots("1 6");
    assert_int_equal(rig.n_children, 1);
    assert_string_equal(shown("state"), "overdue");
    rig_change_leader();
    assert_true(rig.child[0].stopped);
    rig.new_child_state = CHILD_SUCCEEDED;
    rig_run(5);
    assert_int_equal(count_children("create"), 2);
    assert_string_equal(shown("last_backup"), shown("last_snapshot"));
    assert_string_equal(shown("state"), "ok");
}

static struct backup_job *add_job(void)
{
    json_t *request = json_pack("{ss ss ss ss}", "action", "restore", "target", "/b", "backup",
                                "--help", "name", "new");
    return backup_job_add(&rig.scheduler->jobs, request, 0);
}

TEST(jobs_are_bounded_and_report_their_ends)
{
    struct backup_jobs *jobs = &rig.scheduler->jobs;
    struct backup_job *job[BACKUP_JOBS_RUNNING_MAX + 1];
    rig.new_child_state = CHILD_RUNNING;
    for (unsigned i = 0; i < ARRAY_LEN(job); i++)
        job[i] = add_job();
    rig_run(1);
    assert_int_equal(rig.n_children, BACKUP_JOBS_RUNNING_MAX);
    assert_string_equal(rig.child[0].command, "restore --json --yes -- /b --help new");
    backup_job_cancel(jobs, job[4], "test");
    backup_job_cancel(jobs, job[3], "test");
    rig.child[0].output[CHILD_STDERR] = "warning\nthe key is wrong\n{\"done_bytes\":7}";
    rig.child[0].state = CHILD_FAILED;
    rig.child[1].output[CHILD_STDOUT] = "garbage";
    rig.child[1].state = rig.child[2].state = CHILD_SUCCEEDED;
    rig_run(1);
    assert_string_equal(job[0]->why.text, "on manager-1: the key is wrong");
    assert_int_equal(job[0]->done_bytes, 7);
    assert_true(job[1]->state == BACKUP_FAILED && job[2]->state == BACKUP_DONE);
    assert_true(job[3]->state == BACKUP_RUNNING && job[4]->state == BACKUP_CANCELED);
    rig_run(31);
    assert_true(rig.child[3].killed && job[3]->state == BACKUP_CANCELED);
    rig.new_child_state = CHILD_SUCCEEDED;
    for (unsigned i = 0; i < 2 * JOBS_ENDED_MAX; i++)
        add_job();
    rig_run(5);
    assert_int_equal(backup_jobs_count(jobs, BACKUP_DONE), JOBS_ENDED_MAX);
}

TEST(bad_requests_are_refused)
{
    static const char *const schedules[] = {
        "{\"every\":\"1h\"}",
        "{\"every\":\"1d\",\"keep\":1,\"at\":\"24:00\"}",
        "{\"every\":\"7h\",\"keep\":1,\"at\":\"02:00\"}",
        "{\"every\":\"1h\",\"keep\":1,\"keep_backups\":2}",
        "{\"every\":\"1500ms\",\"keep\":1}",
        "{\"every\":\"1h\",\"keep\":0}",
        "{\"every\":\"1h\",\"keep\":251}",
        "{\"every\":\"1h\",\"keep\":1,\"target\":\"\"}",
        "{\"every\":\"1h\",\"keep\":1,\"target\":\"relative\"}",
        "{\"every\":\"1h\",\"keep\":1,\"target\":\"s3://key:secret@b/p\"}",
        "{\"every\":\"1h\",\"keep\":1,\"key_file\":\"/k\"}",
    };
    static const char *const jobs[] = {
        "{\"action\":\"--help\",\"target\":\"/b\"}",
        "{\"action\":\"create\",\"target\":\"/b\"}",
        "{\"action\":\"list\",\"target\":\"/b\",\"keep\":1}",
        "{\"action\":\"prune\",\"target\":\"/b\",\"backup\":\"a@b\",\"keep\":0}",
        "{\"action\":\"prune\",\"target\":\"/b\",\"backup\":\"\",\"keep\":1}",
    };
    struct why why;
    for (size_t i = 0; i < ARRAY_LEN(schedules); i++)
        assert_int_equal(rig_set(1, "default", json_loads(schedules[i], 0, NULL)), -1);
    for (size_t i = 0; i < ARRAY_LEN(jobs); i++) {
        json_t *request = json_loads(jobs[i], 0, NULL);
        assert_true(request && backup_request_check(request, &why) < 0);
        json_decref(request);
    }
}

TEST(a_later_versions_schedule_is_kept_and_fails_visibly_if_it_cannot_run)
{
    set(1, "1h", 2, NULL);
    schedule_update(rig.catalog, "1/default", json_pack("{ss}", "calendar", "monthly"));
    rig_run(5);
    assert_string_equal(shown("state"), "ok");

    schedule_update(rig.catalog, "1/default", json_pack("{sn}", "every_s"));
    rig_run(2 * HOUR);
    rig_change_leader();
    assert_int_equal(rig.n_taken, 1);
    assert_string_equal(shown("state"), "failed");
    assert_non_null(strstr(shown("error"), "cannot read its settings"));
    const json_t *record = catalog_get(rig.catalog, SCHEDULE_KIND, "1/default");
    assert_string_equal(json_text(record, "calendar"), "monthly");
}

/* ---- lists of volumes ---- */

static void set_list(int keep, const char *target)
{
    json_t *request = json_pack("{ss si ss* s[ss]}", "every", "1m", "keep", keep, "target", target,
                                "volume_ids", "1", "2");
    assert_int_equal(rig_set(1, "default", request), 0);
}

static unsigned n_prunes;

static void fail_second_volume(struct child *c)
{
    n_prunes += c->command[0] == 'p';
    c->state = strstr(c->command, "vol2@") ? CHILD_FAILED : c->state;
}

TEST(a_list_is_pruned_only_when_all_volumes_have_the_backup)
{
    set_list(2, "/b");
    rig_run(150);
    expect_snapshots("3 4 5 6");
    assert_int_equal(count_children("prune"), 6);
    assert_non_null(strstr(rig.child[1].command, "vol2@"));
    assert_non_null(strstr(rig.child[3].command, "/2@auto-"));
    assert_string_equal(shown("state"), "ok");
    rig.on_child = fail_second_volume;
    rig_run(240);
    assert_int_equal(n_prunes, 0);
    assert_string_equal(shown("state"), "failed");
}

TEST(the_leftover_of_an_attempt_displaces_no_common_snapshot)
{
    set_list(1, NULL);
    rig_run(10);
    json_array_append_new(rig.snapshots, json_pack("{ss ss ss ss}", "id", "x", "name",
                                                   "auto-20300101-000000-abc001", "volume_id", "1",
                                                   "state", "live"));
    rig.failing_method = "POST";
    rig_run(70);
    expect_snapshots("1 2 x");
    rig.failing_method = NULL;
    rig_run(20);
    expect_snapshots("3 4");
}

static void set_template(int keep)
{
    struct why why;
    json_auto_t *request = json_pack("{ss si}", "every", "1h", "keep", keep);
    json_t *changes = template_configure(rig.catalog, "gold", request, 1, &why);
    assert_int_equal(catalog_update(rig.catalog, TEMPLATE_KIND, "gold", changes), 0);
}

static unsigned count_keeping(uint64_t keep)
{
    unsigned n = 0;
    const char *key;
    json_t *record;
    json_object_foreach(catalog_all(rig.catalog, SCHEDULE_KIND), key, record)
        n += json_count(record, "keep") == keep;
    return n;
}

TEST(a_changed_template_reaches_many_schedules_in_steps_and_despite_a_new_leader)
{
    struct why why;
    set_template(1);
    for (unsigned i = 1; i <= 300; i++) {
        json_t *record = template_apply(rig.catalog, "gold", NULL,
                                        record_now_s(rig.scheduler->jobs.reactor), i, &why);
        assert_int_equal(catalog_update(rig.catalog, SCHEDULE_KIND,
                                        schedule_key(group_key(i).text, "gold").text, record),
                         0);
    }
    rig_run(30);
    assert_int_equal(rig.n_taken, 300);
    set_template(2);
    rig_run(1);
    assert_int_equal(count_keeping(2), 64);
    rig_change_leader();
    rig_run(10);
    assert_int_equal(count_keeping(2), 300);
    assert_int_equal(rig.n_taken, 300);
}

EACH_TEST(WITH(set_up, tear_down));
