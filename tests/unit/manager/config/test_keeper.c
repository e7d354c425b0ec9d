/* SPDX-License-Identifier: Apache-2.0 */
/* A rebuilt catalog loads the managers' copy (docs/internals/configuration.md#the-copies). */
#include "tests/lib/manager/cluster_rig.h"

#include <inttypes.h>

#include "manager/catalog/template_record.h"
#include "manager/catalog/user_record.h"
#include "manager/config/keeper.h"
#include "manager/routes/router.h"
#include "manager/schedule/schedule.h"

#define TEXT(...) json_string_value(json_sprintf(__VA_ARGS__))
#define VOLUME "/v1/volumes/%" PRIu64
#define COPY_S 5 /* A change reaches all copies in this time. */

static struct catalog *catalog(void)
{
    return daemon_named(leader())->frontend->manager->term.catalog;
}

static const char *exported(void)
{
    return json_dumps(ask("GET /v1/config"), 0);
}

static const char *stored_copy(const char *manager)
{
    const char *text = daemon_named(manager)->frontend->copy_store.found;
    return strdup(text ? text : "");
}

static void configure(void)
{
    ask("PATCH /v1/settings {'keep-trash':'7d','resync-floor':'5M','default-clients':'all'}");
    ask("PUT /v1/schedule-templates/gold {'every':'1d','at':'02:00','keep':3}");
    ask("PUT " VOLUME "/schedule?template=gold", db);
    ask("PUT " VOLUME "/schedule {'every':'10s','keep':2}", db);
    ask("PATCH " VOLUME " {'locality':false,'class':'any'}", db);
    ask("POST /v1/config {'version':1,'users':{'ann':{'role':'operator'}}}");
    pass_s(COPY_S);
}

/* The old catalog is given up while most of its disks are off. */
static void begin_rebuild(const char *manager)
{
    power_off("d2 d3");
    pass_s(10);
    json_t *reply = ask_manager(manager, "POST /v1/catalog {'rebuild':true,'force':true}");
    assert_true(json_count(reply, "generation") > 1);
}

static void rebuild_catalog(const char *manager)
{
    begin_rebuild(manager);
    start("d2 d3");
    pass_s(20);
}

static const char *last_event(const char *code)
{
    return json_text_at(events(code), 0);
}

TEST(the_configuration_and_the_retention_continue)
{
    configure();
    pass_s(30);
    const char *before = exported();
    const char *first = json_text(ask("GET " VOLUME "/schedule", db), "last_snapshot");

    /* Only the stored copies are left. */
    power_off("m1 m2 m3");
    start("m1 m2 m3");
    rebuild_catalog("m1");
    pass_s(60);

    assert_string_equal(exported(), before);
    assert_non_null(strstr(last_event("config_loaded"), "schedules: 2"));
    const char *last = json_text(ask("GET " VOLUME "/schedule", db), "last_snapshot");
    assert_string_not_equal(last, first);
    assert_string_equal(strrchr(last, '-'), strrchr(first, '-'));
    assert_null(strstr(json_dumps(ask("GET " VOLUME "/snapshots", db), 0), first));
    assert_non_null(strstr(json_dumps(ask("GET " VOLUME "/schedule?name=gold", db), 0), "T02:00"));
    expect_healthy();
}

TEST(the_default_schedule_keeps_its_tag_and_its_exceptions)
{
    uint64_t scratch = id_of(ask("POST /v1/volumes {'name':'scratch','size_bytes':4096}"));
    ask("PATCH " VOLUME " {'default_schedule':false}", scratch);
    ask("PUT /v1/schedule-templates/gold {'every':'10s','keep':2}");
    ask("PATCH /v1/settings {'default-schedule':'gold'}");
    pass_s(30);
    const char *before = exported();
    const char *first = json_text(ask("GET " VOLUME "/schedule?name=gold", db), "last_snapshot");

    rebuild_catalog("m1");
    pass_s(30);
    json_t *all = ask("GET /v1/schedules"), *schedule = json_array_get(all, 0);
    assert_int_equal(json_array_size(all), 1);
    assert_true(json_flag(schedule, "by_default"));
    assert_string_equal(strrchr(json_text(schedule, "last_snapshot"), '-'), strrchr(first, '-'));
    assert_string_equal(exported(), before);
}

TEST(runs_of_schedules_make_no_new_copy)
{
    configure();
    const char *copy = stored_copy("m1");
    assert_non_null(strstr(copy, "gold"));
    pass_s(30);
    assert_string_equal(stored_copy("m1"), copy);
    assert_string_equal(stored_copy("m3"), copy);
}

/* Afterward m1 leads with an old copy, and only the stopped m2 and m3 have the newest one. */
static const char *outdate_m1(void)
{
    configure();
    power_off("m1");
    pass_s(10);
    ask("PUT " VOLUME "/schedule {'every':'10s','keep':9}", db);
    ask("PATCH /v1/settings {'default-clients':'','resync-floor':'6M'}");
    catalog_delete(catalog(), USER_KIND, "ann");
    pass_s(COPY_S);

    const char *newest = exported();
    power_off("m2 m3 d2 d3");
    start("m1");
    return newest;
}

TEST(the_newest_copy_wins_although_its_manager_starts_late)
{
    const char *newest = outdate_m1();
    bool done;
    pass_s(1);
    router_submit(daemon_named("m1")->frontend->manager,
                  parse_request("POST /v1/catalog {'rebuild':true,'force':true}", &done));
    pass_s(5);
    assert_string_equal(leader(), "m1");

    start("m2 m3 d2 d3");
    pass_s(30);
    assert_string_equal(exported(), newest);
}

TEST(an_outdated_copy_gives_no_rights)
{
    outdate_m1();
    rebuild_catalog("m1");

    json_t *settings = ask("GET /v1/settings");
    assert_string_equal(json_text(settings, "keep-trash"), "7d");
    assert_string_equal(json_text(settings, "default-clients"), "");
    assert_string_equal(json_text(settings, "resync-floor"), "6291456");
    assert_non_null(strstr(last_event("config_loaded"), "may have had a newer copy"));
}

TEST(a_copy_has_no_password)
{
    struct user_record user = {.role = USER_OPERATOR, .hash = "secret"};
    user.name = user.role_name = user.created_by.name = user.created_by.key = "";
    user.password_by = user.created_by;
    assert_int_equal(user_record_save(catalog(), "bob", &user), 0);
    pass_s(COPY_S);
    assert_null(strstr(stored_copy("m2"), "secret"));

    rebuild_catalog("m1");
    user = user_record_get(catalog(), "bob");
    assert_int_equal(user.role, USER_OPERATOR);
    assert_string_equal(user.hash, "");
}

TEST(an_empty_catalog_replaces_no_copy)
{
    power_off("m1");
    daemon_named("m1")->frontend->copy_store.found = strdup("{\"damaged");
    pass_s(10);
    configure();
    const char *before = exported();

    power_off("m2 m3");
    start("m1");
    rebuild_catalog("m1");
    assert_non_null(strstr(last_event("config_missing"), "which may have one"));
    assert_int_equal(json_array_size(ask("GET /v1/schedules")), 0);

    start("m2 m3");
    pass_s(20);
    assert_string_equal(exported(), before);
}

TEST(a_change_after_the_rebuild_stays)
{
    configure();
    drop(NULL, NULL, MSG_CONFIG);
    power_off("m1 m2 m3");
    daemon_named("m1")->frontend->copy_store.found = NULL;
    start("m1");
    rebuild_catalog("m1");
    start("m2 m3");
    pass_s(10);

    ask("PATCH /v1/settings {'keep-trash':'9d'}");
    ask("PUT " VOLUME "/schedule {'every':'1h','keep':50}", db);
    release_messages();
    pass_s(10);
    assert_string_equal(json_text(ask("GET /v1/settings"), "keep-trash"), "9d");
    assert_int_equal(json_count(ask("GET " VOLUME "/schedule", db), "keep"), 50);
    assert_int_equal(json_count(ask("GET " VOLUME "/schedule?name=gold", db), "keep"), 3);
}

/* Returns a volume whose only replica is on this disk. */
static uint64_t create_on(const char *disk)
{
    for (unsigned i = 0;; i++) {
        assert_true(i < 20);
        json_t *v =
            ask("POST /v1/volumes {'name':'%s-%u','size_bytes':4096,'replicas':1}", disk, i);
        if (!json_has_text(json_object_get(v, "disks"), disk))
            continue;
        ask("PUT " VOLUME "/schedule {'every':'1h','keep':7}", id_of(v));
        ask("PATCH " VOLUME " {'locality':false}", id_of(v));
        return id_of(v);
    }
}

TEST(an_absent_volume_keeps_its_schedule_through_two_rebuilds)
{
    uint64_t id = create_on("d3");
    pass_s(COPY_S);
    const char *before = exported();

    begin_rebuild("m1");
    pass_s(20);
    power_off("d1");
    start("d2");
    pass_s(10);
    assert_int_equal(json_count(ask_manager("m1", "POST /v1/catalog {'rebuild':true,'force':true}"),
                                "generation"),
                     3);
    pass_s(20);

    start("d1 d3");
    pass_s(20);
    assert_int_equal(json_count(ask("GET " VOLUME "/schedule", id), "keep"), 7);
    assert_string_equal(exported(), before);
}

TEST(a_lost_volume_is_not_created_again)
{
    uint64_t id = create_on("d3");
    pass_s(COPY_S);
    begin_rebuild("m1");
    start("d2");
    add_disk("h4", RIG_DISK_BYTES);
    pass_s(20);
    assert_non_null(strstr(stored_copy("m2"), group_key(id).text));

    ask("DELETE /v1/disks/d3?force");
    pass_s(30);
    assert_null(strstr(stored_copy("m2"), group_key(id).text));
    assert_int_equal(json_array_size(ask("GET /v1/schedules")), 0);
}

TEST(a_large_copy_arrives_in_pieces)
{
    for (unsigned i = 0; i < 700; i++)
        ask("PUT /v1/schedule-templates/t%060u {'every':'1d','keep':3}", i);
    pass_s(COPY_S);
    assert_true(strlen(stored_copy("m1")) > 64 << 10);
    assert_string_equal(stored_copy("m2"), stored_copy("m1"));
}

static bool has_loaded(void *user)
{
    const uint64_t *generation = user;
    return *leader() && daemon_named(leader())->frontend->manager->term.generation == *generation &&
           catalog_all(catalog(), TEMPLATE_KIND);
}

/* The leader dies while it writes the loaded records. */
TEST(the_next_leader_finishes_an_interrupted_load)
{
    /* The catalog would store a few records with one atomic write. */
    for (unsigned i = 0; i < 60; i++)
        ask("PUT /v1/schedule-templates/t%u {'every':'1d','keep':3}", i);
    configure();
    const char *before = exported();
    uint64_t generation = 1;
    for (uint64_t delay_ns = 50000; delay_ns < 30 * NS_PER_MS; delay_ns *= 2) {
        static bool done;
        generation++;
        power_off("d2 d3");
        pass_s(10);
        router_submit(daemon_named("m1")->frontend->manager,
                      parse_request("POST /v1/catalog {'rebuild':true,'force':true}", &done));
        assert_true(sim_run_until(cluster->world, has_loaded, &generation, 60 * NS_PER_S));

        const char *name = strdup(leader());
        sim_run_for(cluster->world, delay_ns);
        power_off(name);
        start(TEXT("d2 d3 %s", name));
        pass_s(40);
        assert_string_equal(exported(), before);
    }
}

EACH_TEST(WITH(rig_setup, rig_teardown));
