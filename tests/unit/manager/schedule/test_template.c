/* SPDX-License-Identifier: Apache-2.0 */
/* New volumes get their schedules from templates
 * (docs/guide/backup.md#share-a-schedule-through-a-template). */
#include "tests/lib/manager/cluster_rig.h"

#include <inttypes.h>

#include "manager/control/control.h"
#include "manager/routes/router.h"
#include "manager/schedule/schedule.h"

#define TEXT(...) json_string_value(json_sprintf(__VA_ARGS__))
#define VOLUME "/v1/volumes/%" PRIu64
#define TEMPLATE "/v1/schedule-templates/gold"
#define CREATE "POST /v1/volumes {'name':'%s','size_bytes':1048576,'schedule':'gold'}"

static void set_template(unsigned keep)
{
    ask("PUT " TEMPLATE " {'every':'1h','keep':%u}", keep);
}

static json_t *schedule_of(uint64_t id)
{
    return ask("GET " VOLUME "/schedule?name=gold", id);
}

static size_t count_snapshots(uint64_t id)
{
    return json_array_size(ask("GET " VOLUME "/snapshots", id));
}

static void expect_refusal(const char *request, const char *words)
{
    json_t *error = json_object_get(ask_manager(leader(), request), "error");
    assert_non_null(strstr(json_text(error, "message"), words));
}

TEST(a_volume_and_a_clone_get_their_first_snapshot_at_once)
{
    set_template(2);
    uint64_t id = id_of(ask(CREATE, "new"));
    assert_string_equal(json_text(schedule_of(id), "template"), "gold");
    assert_int_equal(id_of(ask(CREATE, "new")), id);
    pass_s(3);
    const char *from = TEXT("'from':{'volume_id':'%" PRIu64 "','snapshot':'%s'}", id,
                            json_text(schedule_of(id), "last_snapshot"));
    uint64_t with = id_of(ask("POST /v1/volumes {'name':'with','schedule':'gold',%s}", from));
    uint64_t without = id_of(ask("POST /v1/volumes {'name':'without',%s}", from));
    pass_s(3);
    assert_int_equal(count_snapshots(with), 1);
    assert_int_equal(count_snapshots(without), 0);
    assert_int_equal(json_count(ask("GET " TEMPLATE), "volumes"), 2);
    assert_int_equal(json_count(json_object_get(status(), "schedules"), "total"), 2);
    expect_healthy();
}

TEST(a_wrong_request_creates_nothing)
{
    expect_refusal(TEXT(CREATE, "new"), "no schedule template with the name gold");
    assert_int_equal(json_array_size(ask("GET /v1/volumes?hidden=true")), 1);
    expect_refusal("PUT " TEMPLATE " {'every':'1h','keep':0}", "from 1 to 250");
    expect_refusal("PUT " TEMPLATE " {'every':'1h','keep':1,'volume_ids':[]}", "volume_ids");
    assert_int_equal(json_array_size(ask("GET /v1/schedule-templates")), 0);
    set_template(1);
    ask("POST /v1/volumes {'name':'new','size_bytes':1048576}");
    expect_refusal(TEXT(CREATE, "new"), "without the schedule gold");
}

TEST(a_slow_creation_and_an_import_do_not_make_the_schedule_fail)
{
    bool done = false;
    set_template(1);
    const unsigned *n_held = hold(NULL, NULL, MSG_CREATE);
    router_submit(daemon_named(leader())->frontend->manager,
                  parse_request(TEXT(CREATE, "incomplete-restore-0123abcd-new"), &done));
    await_message(n_held);
    pass_s(2);
    release_messages();
    pass_s(10);
    assert_true(done);
    uint64_t id = id_of(json_array_get(ask("GET /v1/volumes?search=incomplete"), 0));
    assert_string_equal(json_text(schedule_of(id), "state"), "waiting");
    ask("PATCH " VOLUME " {'name':'new'}", id);
    pass_s(3);
    assert_int_equal(count_snapshots(id), 1);
}

static uint64_t flatten_with_schedule(const char *name)
{
    uint64_t id = id_of(ask("POST /v1/volumes {'name':'%s','from':{'volume_id':'%" PRIu64
                            "','snapshot':'s'}}",
                            name, db));
    select_messages_of(db);
    hold(NULL, NULL, MSG_READ);
    ask("POST " VOLUME "/flatten {}", id);
    ask("PUT " VOLUME "/schedule?name=gold {'every':'1d','keep':1}", id);
    return id;
}

TEST(a_first_run_waits_for_a_short_flatten_and_reports_a_long_one)
{
    connect_client("fe1", "db");
    write_data(0, BLOCK_SIZE);
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    uint64_t id = flatten_with_schedule("short");
    pass_s(10);
    assert_false(json_flag(ask("GET " VOLUME "/flatten", id), "done"));
    assert_string_equal(json_text(schedule_of(id), "state"), "waiting");
    release_messages();
    pass_s(30);
    assert_int_equal(count_snapshots(id), 1);

    id = flatten_with_schedule("long");
    pass_s(250);
    assert_non_null(strstr(json_text(schedule_of(id), "error"), "being flattened"));
}

TEST(a_schedule_follows_its_template_through_a_rename_and_the_trash)
{
    set_template(2);
    uint64_t id = id_of(ask(CREATE, "new")), own = id_of(ask(CREATE, "own"));
    ask("PUT " VOLUME "/schedule?name=gold {'every':'1h','keep':9}", own);
    ask("PATCH " VOLUME " {'name':'renamed'}", id);
    pass_s(3);
    ask("DELETE " VOLUME, id);
    set_template(5);
    power_off("m1");
    pass_s(30);
    ask("POST " VOLUME "/undelete {}", id);
    pass_s(3);
    assert_int_equal(json_count(schedule_of(id), "keep"), 5);
    assert_int_equal(count_snapshots(id), 1);
    assert_int_equal(json_count(schedule_of(own), "keep"), 9);
    assert_null(json_object_get(schedule_of(own), "template"));
}

TEST(a_return_to_a_former_target_names_the_backups_that_it_would_prune)
{
    ask("PUT " VOLUME "/schedule?name=gold {'every':'1h','keep':2,'target':'/b','keep_backups':8}",
        db);
    struct catalog *catalog = daemon_named(leader())->frontend->manager->term.catalog;
    /* The rig runs no backups, so this stands for the first one. */
    schedule_update(catalog, schedule_key(group_key(db).text, "gold").text,
                    json_pack("{sn}", "target_s"));
    ask("PUT " VOLUME "/schedule?name=gold {'every':'1h','keep':2}", db);

    ask("PUT " TEMPLATE " {'every':'1h','keep':2,'target':'/b'}");
    expect_refusal(TEXT("PUT " VOLUME "/schedule?template=gold&accept=none", db), "left up to 8");
    ask("PUT " VOLUME
        "/schedule?name=gold&accept=none {'every':'1h','keep':2,'target':'/b','keep_backups':8}",
        db);
}

TEST(a_schedule_outlives_its_template_and_ignores_a_later_one)
{
    set_template(7);
    uint64_t id = id_of(ask(CREATE, "new"));
    ask("DELETE " TEMPLATE);
    set_template(1);
    set_template(1);
    pass_s(3);
    assert_int_equal(json_count(schedule_of(id), "keep"), 7);
    assert_null(json_object_get(schedule_of(id), "template"));
    assert_int_equal(count_snapshots(id), 1);
}

TEST(a_template_leaves_room_for_the_other_schedules_of_its_volumes)
{
    set_template(1);
    ask("PUT " VOLUME "/schedule {'every':'1d','keep':250}", db);
    ask("PUT " VOLUME "/schedule {'every':'1d','keep':100}", id_of(ask(CREATE, "new")));
    set_template(148);
    expect_refusal("PUT " TEMPLATE " {'every':'1h','keep':149}", "no room for 149");
}

EACH_TEST(WITH(rig_setup, rig_teardown));
