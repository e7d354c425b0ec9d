/* SPDX-License-Identifier: Apache-2.0 */
/* A check and its action are one step, and the status names what a command has left behind. */
#include "tests/lib/manager/cluster_rig.h"

#include <inttypes.h>

#include "base/rpc/principal.h"
#include "base/util/text.h"
#include "manager/routes/routes.h"

#define DB "/v1/volumes/%" PRIu64

static PRINTF_LIKE(2, 3) void refused(const char *code, const char *format, ...)
{
    char request[256];
    va_list args;
    va_start(args, format);
    vsnprintf(request, sizeof request, format, args);
    va_end(args);
    assert_string_equal(json_text(json_object_get(ask_manager(leader(), request), "error"), "code"),
                        code);
}

static struct manager *leading(void)
{
    return daemon_named(leader())->frontend->manager;
}

static void assert_no_problem(void)
{
    assert_string_equal(json_text(status(), "health"), "ok");
}

/* ---- the removal of a disk ---- */

static void remove_target_of_move(const char *request)
{
    add_disk("h4", RIG_DISK_BYTES);
    connect_client("fe1", "db");
    write_data(0, 64 * SIM_KIB);
    const unsigned *fetches = drop("d4", "d1 d2 d3", ANY_MESSAGE);
    ask("POST " DB "/move {'from':'d3','to':'d4'}", db);
    await_message(fetches);
    refused("disk_in_use", "%s", request);
    power_off("d4");
    ask("DELETE " DB "/move", db);
    ask("%s", request);
    expect_healthy();
    expect_data("db");
}

TEST(a_move_to_a_dead_disk_does_not_block_its_removal)
{
    remove_target_of_move("DELETE /v1/disks/d4");
}

TEST(a_move_to_a_dead_disk_does_not_block_the_removal_of_its_host)
{
    remove_target_of_move("DELETE /v1/hosts/h4");
}

/* ---- conditions ---- */

static struct api_request *begin_growth(uint64_t from_bytes, bool *done)
{
    struct why text;
    why_set(&text, "PATCH " DB "?expect={'size_bytes':%" PRIu64 "} {'size_bytes':%" PRIu64 "}", db,
            from_bytes, from_bytes + BLOCK_SIZE);
    struct api_request *rq = parse_request(text.text, done);
    router_submit(leading(), rq);
    return rq;
}

TEST(one_of_two_equal_resizes_succeeds)
{
    uint64_t size = json_count(ask("GET " DB, db), "size_bytes");
    bool done;
    struct api_request *first = begin_growth(size, &done), *second = begin_growth(size, &done);
    pass_s(10);
    assert_int_equal(first->response.status, 200);
    assert_int_equal(second->response.status, 412);
}

TEST(a_resize_recognizes_its_own_work_after_a_lost_reply)
{
    uint64_t size = json_count(ask("GET " DB, db), "size_bytes");
    bool done;
    connect_client("fe2", "db");
    pass_s(5);
    struct api_request *rq = begin_growth(size, &done);
    while (!rq->op->change.in_doubt)
        assert_true(sim_step(cluster->world));
    lower_mtu("fe2", "m1");
    pass_s(2);
    assert_false(done);
    power_off("fe2");
    pass_s(30);
    assert_int_equal(rq->response.status, 200);
    assert_int_equal(json_count(rq->response.json, "size_bytes"), size + BLOCK_SIZE);
}

TEST(each_change_checks_its_condition)
{
    ask("POST " DB "/snapshots {'name':'s'}", db);
    ask("PUT " DB "/schedule?expect={'keep':null} {'every':'1h','keep':2}", db);
    refused("invalid", "DELETE " DB "?expect=db", db);
    refused("changed", "DELETE " DB "?expect={'snapshots':0}", db);
    refused("changed", "DELETE " DB "/snapshots/s?expect={'name':'old'}", db);
    refused("changed", "DELETE " DB "/attachment?force&only=h1&expect={'name':'old'}", db);
    refused("changed", "POST " DB "/rollback?expect={'name':'old'} {'snapshot':'s'}", db);
    refused("changed", "PUT " DB "/schedule?expect={'keep':null} {'every':'1h','keep':1}", db);
    refused("changed", "DELETE " DB "/schedule?expect={'keep':1}", db);
    refused("changed", "DELETE /v1/disks/d3?force&expect={'state':'down'}");
    refused("changed", "POST /v1/disks/d3/drain?expect={'volumes':0}");
    refused("changed", "PATCH /v1/disks/d3?expect={'class':'old'} {'class':'new'}");
    refused("changed", "PATCH /v1/hosts/h3?expect={'ok':false} {'maintenance':true}");
    refused("changed", "PATCH /v1/settings?expect={'rebalance':'on'} {'rebalance':'on'}");
    refused("changed", "POST /v1/catalog?expect={'generation':0} {'rebuild':true}");
    refused("changed", "DELETE /v1/orphans/7?expect={'name':'old'}");
    ask("DELETE " DB "?expect={'name':'db','snapshots':5,'clones':0}", db);
}

/* ---- turns ---- */

static bool may_stop(const char *host)
{
    return json_flag(ask("GET /v1/hosts/%s/ok-to-stop", host), "ok");
}

TEST(maintenance_takes_the_turn_to_stop)
{
    add_disk("h4", RIG_DISK_BYTES);
    pass_s(5);
    assert_true(may_stop("h2") && may_stop("h3"));
    ask("PATCH /v1/hosts/h2 {'maintenance':true}");
    refused("refused", "PATCH /v1/hosts/h3 {'maintenance':true}");
    ask("PATCH /v1/hosts/h4 {'maintenance':true}"); /* It shares no volume with h2. */
    assert_true(may_stop("h2") && !may_stop("h3") && may_stop("h4"));
    ask("PATCH /v1/hosts/h3 {'maintenance':true,'force':true}");
    assert_false(may_stop("h2") || may_stop("h3"));
    ask("PATCH /v1/hosts/h3 {'maintenance':false}");
    power_off("h3");
    expect_problem("host_down", "h3", "");
    ask("PATCH /v1/hosts/h3 {'maintenance':true}");
    assert_false(may_stop("h2"));
}

TEST(a_change_without_a_body_leaves_a_host_as_it_is)
{
    ask("PATCH /v1/hosts/h2 {'maintenance':true}");
    assert_true(json_flag(ask("PATCH /v1/hosts/h2"), "maintenance"));
}

/* ---- leftovers ---- */

static void backdate(const char *key, uint64_t by_s)
{
    struct catalog *c = leading()->term.catalog;
    uint64_t since_s = json_count(catalog_get(c, "host", "h2"), key);
    pass_s(5);
    assert_no_problem();
    assert_int_equal(
        catalog_update(c, "host", "h2", json_pack("{sI}", key, (json_int_t)(since_s - by_s))), 0);
}

TEST(a_turn_with_a_life_ends_by_itself)
{
    refused("invalid", "POST /v1/hosts/h2/restart {'life_seconds':-60}");
    ask("POST /v1/hosts/h2/restart {'life_seconds':60}");
    pass_s(50);
    refused("refused", "POST /v1/hosts/h3/restart {}");

    /* The next turn does not inherit the life. */
    pass_s(15);
    ask("POST /v1/hosts/h2/restart {}");
    pass_s(65);
    refused("refused", "POST /v1/hosts/h3/restart {}");

    ask("POST /v1/hosts/h2/restart {'life_seconds':60}");
    pass_s(65);
    ask("POST /v1/hosts/h3/restart {}");
}

/* Advice: operation_unfinished */
TEST(a_forgotten_turn_is_named)
{
    ask("POST /v1/hosts/h2/restart {}");
    backdate("restarting_s", 3600);
    expect_problem("operation_unfinished", "h2", "`qbd host maintenance h2 off`");
    refused("refused", "PATCH /v1/hosts/h3 {'maintenance':true}");
    ask("PATCH /v1/hosts/h2 {'maintenance':false}");
    ask("PATCH /v1/hosts/h2 {'maintenance':true}");
    backdate("maintenance_s", 86400);
    json_t *problem = expect_problem("operation_unfinished", "h2", "`qbd host maintenance h2 on`");
    assert_non_null(strstr(json_text(problem, "message"), "h1"));
    ask("PATCH /v1/hosts/h2 {'maintenance':true}");
    expect_healthy();
}

TEST(the_status_names_no_user)
{
    ask("PATCH /v1/hosts/h2 {'maintenance':true}");
    json_t *author = json_pack("{ss}", "maintenance_by", "user annabel");
    assert_int_equal(catalog_update(leading()->term.catalog, "host", "h2", author), 0);
    backdate("maintenance_s", 86400);

    json_t *problem = expect_problem("operation_unfinished", "h2", "");
    assert_non_null(strstr(json_text(problem, "message"), "(by an operator)"));
}

static void expect_problem_to_outlast_the_leader(const char *code)
{
    pass_s(35);
    power_off("m1");
    pass_s(20);
    expect_problem(code, NULL, "");
    assert_int_equal(json_array_size(events(code)), 1);
    assert_int_equal(json_array_size(events("problem_ended")), 0);
    start("m1");
}

TEST(a_repeated_creation_waits_for_the_reports_of_the_disks)
{
    const char *request = "POST /v1/volumes {'name':'a','size_bytes':4096}";
    bool done = false;

    /* The leader dies when only d1 has created its member. */
    const unsigned *n_dropped = drop(NULL, "d2 d3", MSG_CREATE);
    router_submit(leading(), parse_request(request, &done));
    await_message(n_dropped);
    pass_s(1);
    power_off("m1 m2 m3");
    release_messages();

    /* The next leader cannot know yet whether the other members exist. */
    drop(NULL, "d2 d3", MSG_INVENTORY);
    start("m1 m2 m3");
    pass_s(15);
    refused("unavailable", "%s", request);

    release_messages();
    ask("%s", request);
    expect_healthy();
}

/* Advice: operation_unfinished */
TEST(an_abandoned_join_is_named)
{
    struct node host = principal_make("new", PRINCIPAL_STORAGE, &(struct pki_digest){{99}});
    TEXT_SET(host.host, "new");
    host.principal.life_s = PKI_DAY_S;
    host.principal.expires_s = record_now_s(leading()->reactor) + PKI_DAY_S;
    book_publish(leading()->book, &host);
    pass_s(20);
    assert_no_problem();
    expect_problem("operation_unfinished", "new", "`qbd host remove new`");
    expect_problem_to_outlast_the_leader("operation_unfinished");
    ask("DELETE /v1/hosts/new");
    expect_healthy();
}

/* Advice: operation_unfinished */
TEST(a_temporary_snapshot_is_named_when_its_reports_end)
{
    const char *name = "backup-export-97fb5f85"; /* The hash of h3. */
    ask("POST " DB "/snapshots {'name':'backup-monday'}", db);
    const char *id = json_text(ask("POST " DB "/snapshots {'name':'%s'}", db, name), "id");
    for (unsigned i = 0; i < 9; i++) {
        pass_s(10);
        assert_no_problem();
        ask("PUT " DB "/snapshots/%s/use", db, id);
    }
    pass_s(60);
    json_t *problem =
        expect_problem("operation_unfinished", NULL, "`qbd snapshot delete db@backup-");
    assert_non_null(strstr(json_text(problem, "message"), "h3"));
    expect_problem_to_outlast_the_leader("operation_unfinished");
    ask("DELETE " DB "/snapshots/%s?deferred", db, name);
    expect_healthy();
}

/* Advice: operation_unfinished */
TEST(a_draft_is_named_an_hour_after_its_restore_has_ended)
{
    const char *name = "incomplete-restore-0123abcd-new";
    struct why export;
    uint64_t id = id_of(ask("POST /v1/volumes {'name':'%s','size_bytes':1048576}", name));
    json_t *reply = ask("POST " DB "/attachment {'shared':true,'restore':true}", id);
    why_set(&export, "%s+token=%s", name, json_text(reply, "token"));
    connect_client("fe1", export.text);
    pass_s(10);
    assert_int_equal(leading()->leftovers.n, 0);
    disconnect_client();
    pass_s(90);
    assert_no_problem();
    struct leftover *leftover = leading()->leftovers.at;
    assert_int_equal(leftover->volume, id);
    assert_int_equal(leftover->deadline_s, 3600);
    leftover->deadline_s = 10; /* A simulated hour would take too long. */
    expect_problem("operation_unfinished", name, "`qbd volume delete incomplete-restore-");
    expect_problem_to_outlast_the_leader("operation_unfinished");
    ask("DELETE " DB, id);
    expect_healthy();
}

TEST(a_client_host_must_report_its_snapshot)
{
    struct node host = principal_make("c", PRINCIPAL_CLIENT, &(struct pki_digest){{99}});
    TEXT_SET(host.host, "c");
    host.principal.life_s = PKI_DAY_S;
    host.principal.expires_s = record_now_s(leading()->reactor) + PKI_DAY_S;
    book_publish(leading()->book, &host);
    ask("POST " DB "/snapshots {'name':'backup-export-2e7d2c03'}", db); /* The hash of c. */
    pass_s(120);
    expect_problem("operation_unfinished", NULL, "");
}

/* The rig has no launcher, so each backup fails. */
TEST(a_schedule_replaces_the_deleted_snapshot_of_a_failed_backup)
{
    ask("PUT " DB "/schedule {'every':'1d','keep':5,'target':'/b'}", db);
    expect_problem("schedule_failed", "", "");
    json_t *before = ask("GET " DB "/schedule", db);
    ask("DELETE " DB "/snapshots/%s", db, json_text(before, "last_snapshot"));
    pass_s(30);
    json_t *after = ask("GET " DB "/schedule", db), *all = ask("GET /v1/snapshots");
    assert_int_equal(json_array_size(all), 1);
    assert_string_equal(json_text(after, "last_snapshot"),
                        json_text(json_array_get(all, 0), "name"));
    assert_string_equal(json_text(after, "next_at"), json_text(before, "next_at"));
}

TEST(the_sector_size_changes_only_without_clients)
{
    connect_reader("fe2", "db+ro");
    refused("in_use", "PATCH " DB " {'sector_size_bytes':512}", db);
    refused("invalid", "PATCH " DB " {'sector_size_bytes':1024}", db);
    disconnect_client();
    json_t *volume = ask("PATCH " DB " {'sector_size_bytes':512}", db);
    assert_int_equal(json_count(volume, "sector_size_bytes"), 512);
}

EACH_TEST(WITH(rig_setup, rig_teardown));
