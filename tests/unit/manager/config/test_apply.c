/* SPDX-License-Identifier: Apache-2.0 */
/* The configuration file is exported and applied (docs/reference/settings.md). */
#include "tests/lib/manager/cluster_rig.h"

#include <inttypes.h>

#include "manager/control/control.h"
#include "manager/routes/router.h"

#define TEXT(...) json_string_value(json_sprintf(__VA_ARGS__))
#define VOLUME "/v1/volumes/%" PRIu64
#define MIB "1048576"
/* A change that a refusal must not make. */
#define VALID "'templates':{'gold':{'every':'1d','keep':2}}"

/* The members follow the version, and have single quotes. */
static json_t *document(const char *members)
{
    return parse_request(TEXT("POST / {'version':1,%s}", members), &(bool){0})->body;
}

static struct api_request *new_request(const char *query, json_t *body, bool *done)
{
    assert_non_null(body);
    struct api_request *rq = parse_request(TEXT("POST /v1/config%s", query), done);
    rq->body = json_deep_copy(body);
    return rq;
}

static json_t *post(const char *query, json_t *body)
{
    bool done;
    struct api_request *rq = new_request(query, body, &done);
    submit_request(rq);
    return rq->response.json;
}

static size_t count(const json_t *result, const char *list)
{
    return json_array_size(json_object_get(result, list));
}

static void expect_equal(const json_t *found, const json_t *expected)
{
    if (!json_equal(found, expected))
        fail_msg("found %s\nexpected %s", json_dumps(found, JSON_ENCODE_ANY),
                 json_dumps(expected, JSON_ENCODE_ANY));
}

static void expect_text(const json_t *value, const char *words)
{
    const char *text = json_dumps(value, JSON_ENCODE_ANY);
    if (!strstr(text, words))
        fail_msg("expected '%s' in %s", words, text);
}

/* Does what the command does. Returns the number of requests after the dry run. */
static unsigned apply(json_t *body)
{
    json_t *result = post("?dry_run", body);
    size_t n_planned = count(result, "changes"), n_done = 0;
    unsigned n_requests = 0;
    for (; !json_flag(result, "complete"); n_requests++) {
        if (!json_object_get(result, "plan") || count(result, "failed") > 0)
            fail_msg("%s", json_dumps(result, 0));
        result = post(TEXT("?plan=%s", json_text(result, "plan")), body);
        n_done += count(result, "done");
    }

    assert_int_equal(n_done, n_planned);
    json_t *events_before = ask("GET /v1/events");
    expect_equal(json_object_get(post("", body), "changed"), json_false());
    assert_true(json_equal(events_before, ask("GET /v1/events")));
    return n_requests;
}

static json_t *exported_volume(const char *name)
{
    return json_object_get(json_object_get(ask("GET /v1/config"), "volumes"), name);
}

static uint64_t create(const char *name, const char *members)
{
    return id_of(ask("POST /v1/volumes {'name':'%s','size_bytes':" MIB "%s}", name, members));
}

static void configure_everything(void)
{
    ask("PATCH /v1/settings {'keep-trash':'7d','resync-floor':'2G','resync-ceiling':'3G'}");
    ask("PUT /v1/schedule-templates/gold {'every':'24h','at':'02:00','keep':3}");
    ask("PUT /v1/schedule-templates/cloud {'every':'1d','keep':1,'target':'s3://b/p',"
        "'no_encryption':true,'keep_backups':9}");
    uint64_t wal = create("wal", ",'replicas':2,'clients':['z','a'],'iops_limit':500");
    ask("PATCH " VOLUME " {'read_only':true,'locality':false,'csi':true}", wal);
    create("bulk", ",'erasure':'2+1','class':'any','sector_size_bytes':512,'schedule':'gold'");
    ask("PUT " VOLUME "/schedule?name=pair {'every':'1h','keep':2,'volume_ids':['%" PRIu64
        "','%" PRIu64 "']}",
        wal, wal, db);
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    ask("POST /v1/volumes {'name':'clone','from':{'volume_id':'%" PRIu64 "','snapshot':'s'}}", db);
    apply(document("'users':{'ann':{'role':'viewer'}}"));
}

TEST(another_cluster_gets_the_same_export)
{
    configure_everything();
    ask("DELETE " VOLUME, create("deleted", ""));
    create("incomplete-restore-01234567-new", "");
    json_t *original = ask("GET /v1/config");
    assert_int_equal(json_object_size(json_object_get(original, "volumes")), 4);
    expect_text(exported_volume("db"), "\"volumes\": [\"db\", \"wal\"]");
    expect_text(exported_volume("wal"), "\"clients\": [\"a\", \"z\"]");
    assert_int_equal(apply(original), 0);

    rig_select(1);
    rig_start(0, LEVEL_MAX, NULL);
    apply(original);
    assert_string_equal(json_dumps(ask("GET /v1/config"), 0), json_dumps(original, 0));
    assert_int_equal(json_array_size(ask("GET /v1/schedules")), 2);
    rig_teardown(NULL);
    rig_select(0);
}

TEST(a_mistake_changes_nothing_and_its_place_is_named)
{
    static const char *const cases[][2] = {
        {"'volume':{}", "volume: this member is not known"},
        {"'volumes':[]", "volumes: expected an object, but found an array"},
        {"'settings':{'lease':2}", "settings.lease: expected a string"},
        {"'settings':{'heal-after':'15'}", "settings.heal-after: the value"},
        {"'settings':{'color':'red'}", "settings.color: there is no setting"},
        {"'settings':{'resync-floor':'9M','resync-ceiling':'1M'}", "settings.resync-floor: "},
        {"'volumes':{'a b':{}}", "volumes.a b: this is not a valid name"},
        {"'volumes':{'new':{}}", "volumes.new: the cluster lacks this volume"},
        {"'volumes':{'new':{'size_bytes':1000}}", "volumes.new.size_bytes: the size must"},
        {"'volumes':{'new':{'size_bytes':'1G'}}", "volumes.new.size_bytes: expected an integer"},
        {"'volumes':{'new':{'size_bytes':4096,'replicas':5}}", "volumes.new: it needs a usable"},
        {"'volumes':{'restored':{'size_bytes':4096}}", "volumes.restored: a restore or an import"},
        {"'volumes':{'db':{'size_bytes':4096}}", "volumes.db.size_bytes: the volume has"},
        {"'volumes':{'db':{'size_bytes':-4096}}", "volumes.db.size_bytes: the size must"},
        {"'volumes':{'db':{'iops-limit':500}}", "volumes.db.iops-limit: this member is not"},
        {"'volumes':{'db':{'iops_limit':1}}", "volumes.db.iops_limit: the IOPS limit must"},
        {"'volumes':{'db':{'read_only':'on'}}", "volumes.db.read_only: expected true or false"},
        {"'volumes':{'db':{'class':'sdd'}}", "volumes.db.class: no disk has the class sdd"},
        {"'volumes':{'db':{'erasure':'2+1'}}", "volumes.db.erasure: a volume cannot change"},
        {"'volumes':{'db':{'clients':[1]}}", "volumes.db.clients: expected a string"},
        {"'volumes':{'db':{'clients':['10.0.0.0/8']}}", "volumes.db.clients: "},
        {"'volumes':{'db':{'schedules':{'s':{'keep':1}}}}", "volumes.db.schedules.s: it needs"},
        {"'volumes':{'db':{'schedules':{'s':{'every':'1','keep':1}}}}", "s: the interval must"},
        {"'volumes':{'db':{'schedules':{'s':{'template':true}}}}", "s: neither the file nor"},
        {"'volumes':{'db':{'schedules':{'s':{'every':'1d','keep':1,'target':'s3://b'}}}}",
         "s: the cluster has not used this target"},
        {"'volumes':{'db':{'schedules':{'s':{'every':'1d','keep':1,'volumes':['db','x']}}}}",
         "volumes.db.schedules.s.volumes: neither the file nor the cluster has the volume x"},
        {"'volumes':{'db':{'schedules':{'s':{'every':'1d','keep':247},'gold':{'template':true}}}}",
         "volumes.db.schedules: together they may keep"},
        {"'volumes':{'db':{'schedules':{'s':{'every':'1d','keep':1,'at':'02:00 No/Where'}}}}",
         "volumes.db.schedules.s.at: "},
        {"'settings':{'default-schedule':'silver'}", "settings.default-schedule: "},
        {"'users':{'ann':{'role':'root'}}", "users.ann.role: the role must"},
        {"'users':{'ann':{'role':'csi','password':'x'}}", "users.ann.password: this member is"},
    };

    create("incomplete-restore-01234567-restored", "");
    json_t *before = ask("GET /v1/config");
    for (size_t i = 0; i < ARRAY_LEN(cases); i++) {
        json_t *error =
            json_object_get(post("", document(TEXT(VALID ",%s", cases[i][0]))), "error");
        assert_string_equal(json_text(error, "code"), "invalid");
        expect_text(error, cases[i][1]);
        expect_equal(ask("GET /v1/config"), before);
    }

    expect_text(post("", json_object()), "version: this member is missing");
    expect_text(post("", json_pack("{si}", "version", 2)), "reads only the version 1");
}

TEST(all_that_the_file_lacks_stays_and_is_named)
{
    configure_everything();
    json_t *before = ask("GET /v1/config");
    json_t *result = post("", document("'volumes':{'db':{},'far':{'create':false,'schedules':"
                                       "{'gold':{'template':true}}}}"));
    expect_equal(ask("GET /v1/config"), before);
    expect_text(result, "the file lacks the volume wal");
    expect_text(result, "the file lacks the schedule pair of volume db");
    expect_text(result, "the file lacks the template gold");
    expect_text(result, "the file lacks the user ann");
    expect_text(result, "the cluster lacks the volume far");
}

TEST(the_plan_names_each_reduction_that_remains)
{
    configure_everything();
    json_t *file = document("'settings':{'keep-trash':'1h'},"
                            "'templates':{'gold':{'every':'1d','at':'02:00','keep':1}},"
                            "'volumes':{'db':{'replicas':1,"
                            "'schedules':{'pair':{'every':'1h','keep':2}}}}");
    json_t *plan = post("?dry_run", file);
    assert_int_equal(count(plan, "reductions"), 4);
    expect_text(plan, "in the trash for only");
    expect_text(plan, "1 instead of 3 snapshots of the schedule gold (volume bulk)");
    expect_text(plan, "1 instead of 3 replicas (volume db)");
    expect_text(plan, "ends the schedule pair, so it makes no more snapshots (volume wal)");

    /* Each volume of a divided list keeps a schedule. */
    file = document("'volumes':{'db':{'schedules':{'pair':{'every':'1h','keep':2}}},"
                    "'wal':{'schedules':{'pair':{'every':'1h','keep':3}}}}");
    assert_int_equal(count(post("?dry_run", file), "reductions"), 0);
    apply(file);
    assert_int_equal(json_array_size(ask("GET /v1/schedules")), 3);
}

TEST(a_volume_that_leaves_a_reduced_template_is_named)
{
    configure_everything();
    json_t *file = document("'templates':{'gold':{'every':'1d','at':'02:00','keep':1}},"
                            "'volumes':{'bulk':{'schedules':{'gold':{'every':'1d','keep':3}}}}");
    expect_text(post("?dry_run", file), "1 instead of 3 snapshots of the schedule gold");
}

TEST(the_default_schedule_is_a_setting_and_a_protection)
{
    json_t *file = document(VALID ",'settings':{'default-schedule':'gold'},'volumes':{"
                                  "'scratch':{'size_bytes':4096,'default_schedule':false}}");
    apply(file);
    pass_s(3);
    assert_int_equal(json_array_size(ask("GET /v1/schedules")), 1);
    expect_text(exported_volume("db"), "\"schedules\": {}");
    assert_int_equal(apply(ask("GET /v1/config")), 0);

    static const char *const reductions[][2] = {
        {"'settings':{'default-schedule':'none'}", "no more snapshots (volume db)"},
        {"'volumes':{'db':{'default_schedule':false}}", "no more snapshots (volume db)"},
        {"'templates':{'gold':{'every':'1d','keep':1}}", "of the schedule gold (volume db)"},
        {"'volumes':{'db':{'schedules':{'own':{'every':'1d','keep':1}}}}", "1 instead of 2"},
    };
    for (size_t i = 0; i < ARRAY_LEN(reductions); i++)
        expect_text(json_object_get(post("?dry_run", document(reductions[i][0])), "reductions"),
                    reductions[i][1]);

    apply(document("'volumes':{'db':{'schedules':{'gold':{'template':true,"
                   "'volumes':['scratch','db']}}}}"));
    expect_text(exported_volume("db"), "\"template\": true, \"volumes\": [\"db\", \"scratch\"]");
    apply(document("'settings':{'default-schedule':'none'}"));
}

TEST(only_the_confirmed_plan_is_applied)
{
    json_t *file = document(VALID ",'volumes':{'db':{'iops_limit':100}}");
    const char *query = TEXT("?plan=%s", json_text(post("?dry_run", file), "plan"));
    ask("PUT /v1/schedule-templates/gold {'every':'1d','keep':30}");

    json_t *before = ask("GET /v1/config");
    assert_string_equal(json_text(json_object_get(post(query, file), "error"), "code"), "changed");
    expect_equal(ask("GET /v1/config"), before);
}

TEST(a_change_during_the_request_is_not_overwritten)
{
    bool done;
    struct api_request *rq = new_request(
        "",
        document("'settings':{'lease':'3s'},'volumes':{'db':{'schedules':"
                 "{'default':{'every':'1d','keep':1}}}},'users':{'ann':{'role':'csi'}}"),
        &done);
    router_submit(daemon_named(leader())->frontend->manager, rq);
    ask("PUT " VOLUME "/schedule {'every':'1d','keep':30}", db);
    pass_s(3);

    const json_t *result = rq->response.json;
    assert_true(done && json_flag(result, "changed") && !json_flag(result, "complete"));
    expect_text(json_object_get(result, "done"), "lease");
    expect_text(json_object_get(result, "failed"), "changed it meanwhile");
    expect_text(json_object_get(result, "changes"), "ann");
    assert_int_equal(json_count(ask("GET " VOLUME "/schedule", db), "keep"), 30);
}

static json_t *many_volumes(unsigned n)
{
    json_t *file = document(VALID ",'volumes':{}");
    json_t *entry = json_object_get(document("'v':{'size_bytes':4096,'read_only':true,"
                                             "'schedules':{'gold':{'template':true}}}"),
                                    "v");
    for (unsigned i = 0; i < n; i++)
        json_object_set(json_object_get(file, "volumes"), TEXT("v%u", i), entry);
    return file;
}

TEST(a_long_plan_takes_several_requests)
{
    daemon_named(leader())->frontend->manager->timing.request_ns = 2 * NS_PER_S;
    json_t *file = many_volumes(40);
    bool done;
    struct api_request *rq = new_request("", file, &done);

    /* The first batch of volumes uses up the time of the request. */
    const unsigned *n_held = hold(NULL, NULL, MSG_CREATE);
    router_submit(daemon_named(leader())->frontend->manager, rq);
    await_message(n_held);
    pass_s(1);
    release_messages();
    pass_s(2);

    json_t *result = rq->response.json;
    assert_int_equal(count(result, "failed"), 0);
    assert_int_equal(count(result, "done"), 17);
    assert_int_equal(count(result, "changes"), 64);
    assert_string_equal(json_text(result, "plan"), json_text(post("?dry_run", file), "plan"));
    apply(file);
}

TEST(the_next_leader_finishes_an_interrupted_request)
{
    bool done;
    json_t *file = many_volumes(3);
    const unsigned *n_commands = count_messages(leader(), NULL, MSG_CREATE);
    router_submit(daemon_named(leader())->frontend->manager, new_request("", file, &done));
    await_message(n_commands);
    cut("m1", "d1 d2 d3 fe1 fe2 fe3");
    pass_s(20);
    assert_true(done);

    repair_network();
    pass_s(20);
    apply(file);
    assert_int_equal(json_object_size(json_object_get(ask("GET /v1/config"), "volumes")), 4);
    assert_true(json_flag(exported_volume("v2"), "read_only"));
}

TEST(a_change_that_hangs_is_reported_as_unknown)
{
    hold(NULL, NULL, MSG_COMMAND);
    json_t *result = post("", document(VALID ",'volumes':{'db':{'iops_limit':100}}"));
    assert_int_equal(count(result, "done"), 1);
    expect_text(json_object_get(result, "failed"), "outcome_unknown");
    release_messages();
    pass_s(10);
}

TEST(the_list_of_the_csi_driver_is_no_configuration)
{
    ask("PATCH " VOLUME " {'clients':[]}", db);
    json_t *before = ask("GET /v1/config");
    ask("PATCH " VOLUME " {'clients':['csi:%" PRIu64 "','node']}", db, db);
    expect_equal(ask("GET /v1/config"), before);
    assert_int_equal(apply(before), 0);
    expect_text(post("", document("'volumes':{'db':{'clients':['a']}}")), "driver maintains");
}

TEST(a_list_without_storage_hosts_becomes_the_wanted_one)
{
    ask("PATCH " VOLUME " {'clients':['storage:listed','a']}", db);
    apply(document("'volumes':{'db':{'clients':['b']}}"));
    expect_text(exported_volume("db"), "\"clients\": [\"b\"]");
}

TEST(a_token_adds_no_user_and_is_named_in_the_events)
{
    bool done;
    struct api_request *rq = new_request("", document("'users':{'a':{'role':'csi'}}"), &done);
    TEXT_SET(rq->token, "token:abc");
    submit_request(rq);
    expect_text(rq->response.json, "users.a: a token may not add users");

    rq = new_request("", document(VALID), &done);
    TEXT_SET(rq->token, "token:abc");
    submit_request(rq);
    expect_text(ask("GET /v1/events"), "token:abc");
}

TEST(a_repeated_creation_with_other_clients_or_limits_fails)
{
    uint64_t id = create("new", ",'clients':['a','b'],'iops_limit':100");
    assert_int_equal(create("new", ",'clients':['b','a'],'iops_limit':100"), id);

    static const char *const others[] = {"'clients':['a']", "'iops_limit':200", "'iops_limit':0",
                                         "'bandwidth_limit_bytes':" MIB};
    for (size_t i = 0; i < ARRAY_LEN(others); i++)
        expect_text(
            ask_manager(leader(),
                        TEXT("POST /v1/volumes {'name':'new','size_bytes':" MIB ",%s}", others[i])),
            "already exists, with another");
}

TEST(a_repeated_change_has_no_event)
{
    size_t n_volume = json_array_size(events("volume_changed"));
    size_t n_settings = json_array_size(events("settings_changed"));
    ask("PUT /v1/schedule-templates/gold {'every':'1d','keep':1}");
    for (unsigned i = 0; i < 3; i++) {
        ask("PUT " VOLUME "/schedule?template=gold", db);
        ask("PATCH " VOLUME " {'iops_limit':100}", db);
        ask("PATCH " VOLUME " {'locality':false}", db);
        ask("PATCH /v1/settings {'keep-trash':'2d'}");
    }
    assert_int_equal(json_array_size(events("volume_changed")), n_volume + 2);
    assert_int_equal(json_array_size(events("settings_changed")), n_settings + 1);
    assert_int_equal(json_array_size(events("schedule_set")), 1);
}

EACH_TEST(WITH(rig_setup, rig_teardown));
