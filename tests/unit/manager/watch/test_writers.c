/* SPDX-License-Identifier: Apache-2.0 */
/* No change cuts off a writer or widens access in passing (docs/reference/settings.md). */
#include "tests/lib/manager/cluster_rig.h"

#include <inttypes.h>

#include "manager/routes/router.h"

#define TEXT(...) json_string_value(json_sprintf(__VA_ARGS__))
#define VOLUME "/v1/volumes/%" PRIu64
#define NETWORK "'plain:192.0.2.0/24'"

/* Returns the kinds and the messages of the reductions as one text. */
static const char *list(const json_t *holder)
{
    const json_t *all = json_object_get(holder, "reductions");
    const char *text = "";
    assert_non_null(all);
    for (size_t i = 0; i < json_array_size(all); i++)
        text = TEXT("%s%s%s: %s", text, i ? "; " : "", json_text(json_array_get(all, i), "kind"),
                    json_text(json_array_get(all, i), "message"));
    return text;
}

static json_t *error_of(const char *request)
{
    return json_object_get(ask_manager(leader(), request), "error");
}

/* No digest has this value, so the request changes nothing. */
static const char *preview(const char *members)
{
    return list(error_of(TEXT("PATCH " VOLUME "?accept=preview {%s}", db, members)));
}

static const char *plan(const char *members)
{
    return list(ask("POST /v1/config?dry_run {'version':1,%s}", members));
}

static const char *plan_for_db(const char *members)
{
    return plan(TEXT("'volumes':{'db':{%s}}", members));
}

static void set(const char *members)
{
    ask("PATCH " VOLUME " {%s}", db, members);
}

static void attach(const char *host)
{
    ask("POST " VOLUME "/attachment {'host':'%s'}", db, host);
}

static bool has_event(const char *message)
{
    return json_has_text(events("volume_changed"), message);
}

TEST(a_list_that_fences_a_host_needs_consent)
{
    set("'clients':['h1','h2']");
    assert_string_equal(preview("'clients':['h2']"), "");
    attach("h1");
    assert_string_equal(preview("'clients':['h1']"), "");
    assert_string_equal(preview("'clients':['all']"), "");
    assert_string_equal(preview("'clients':['h2']"), "writer_fenced: fences h1 (volume db)");
    assert_string_equal(plan_for_db("'clients':['h2']"), "writer_fenced: fences h1 (volume db)");

    json_t *error = error_of(TEXT("PATCH " VOLUME "?accept=none {'clients':['h2']}", db));
    assert_string_equal(json_text(ask("GET " VOLUME, db), "attached_to"), "h1");

    ask("PATCH " VOLUME "?accept=%s {'clients':['h2']}", db, json_text(error, "accept"));
    assert_string_equal(json_text(ask("GET " VOLUME, db), "attached_to"), "");
    assert_true(has_event("changed volume db: clients h2; this fences h1"));
}

TEST(a_request_that_names_its_client_needs_no_consent)
{
    set("'clients':['h1','h2']");
    attach("h1");
    ask("PATCH " VOLUME "?accept=none {'add_clients':['all']}", db);
    ask("PATCH " VOLUME "?accept=none {'remove_clients':['all']}", db);
    ask("PATCH " VOLUME "?accept=none {'remove_clients':['h1']}", db);
    assert_true(has_event("changed volume db: no longer admits h1; this fences h1"));
}

TEST(a_network_names_a_writer_only_if_it_has_one_address)
{
    set("'clients':[" NETWORK "]");
    connect_client("fe1", "db");
    assert_int_equal(write_bytes(0, BLOCK_SIZE), 0);
    assert_string_equal(preview("'remove_clients':[" NETWORK "]"),
                        "writer_fenced: fences " RIG_TOOL " (volume db)");

    set("'clients':['plain:" RIG_TOOL "/32']");
    ask("PATCH " VOLUME "?accept=none {'remove_clients':['plain:" RIG_TOOL "/32']}", db);
}

TEST(a_host_that_needs_no_element_is_not_fenced)
{
    attach("h1");
    assert_string_equal(preview("'clients':['h2']"), "");
    set("'clients':['h2']");
    assert_string_equal(json_text(ask("GET " VOLUME, db), "attached_to"), "h1");
    assert_true(has_event("changed volume db: clients h2"));
}

/* No poll lies between the write and the request. */
TEST(the_machine_with_the_lock_is_a_writer)
{
    set("'clients':[" NETWORK "]");
    connect_client("fe1", "db");
    assert_int_equal(write_bytes(0, BLOCK_SIZE), 0);
    assert_string_equal(plan_for_db("'clients':['app']"),
                        "writer_fenced: fences " RIG_TOOL " (volume db)");

    assert_string_equal(preview("'clients':['app'," NETWORK "]"), "");
    assert_string_equal(preview("'read_only':true"),
                        "writer_stopped: stops the writes of " RIG_TOOL " (volume db)");
    assert_string_equal(plan_for_db("'read_only':true"), preview("'read_only':true"));
}

TEST(a_connected_client_is_a_writer_without_a_lock)
{
    turn_lock_off();
    connect_reader("fe1", "db+ro");
    assert_string_equal(preview("'clients':['app']"), "");

    connect_client("fe1", "db");
    assert_string_equal(preview("'clients':['app']"),
                        "writer_fenced: fences 127.0.0.1 (volume db)");
}

TEST(a_new_name_can_exclude_a_writer_that_needed_no_element)
{
    connect_client("fe1", "db");
    assert_int_equal(write_bytes(0, BLOCK_SIZE), 0);
    assert_string_equal(preview("'add_clients':['all']"), "");
    assert_string_equal(preview("'add_clients':['app']"),
                        "writer_fenced: fences " RIG_TOOL " (volume db)");
}

TEST(a_host_that_attaches_after_the_question_is_not_fenced)
{
    set("'clients':['h1','h2']");

    /* The attachment gets the first place in the queue, and waits there. */
    bool has_attached, has_changed;
    struct manager *m = daemon_named(leader())->frontend->manager;
    const unsigned *n_held = hold(leader(), NULL, MSG_COMMAND);
    router_submit(
        m, parse_request(TEXT("POST " VOLUME "/attachment {'host':'h1'}", db), &has_attached));
    await_message(n_held);

    struct api_request *rq =
        parse_request(TEXT("PATCH " VOLUME "?accept=none {'clients':['h2']}", db), &has_changed);
    router_submit(m, rq);
    pass_s(1);
    release_messages();
    pass_s(5);

    assert_true(has_attached && has_changed);
    assert_string_equal(json_text(json_object_get(rq->response.json, "error"), "code"), "changed");
    assert_string_equal(json_text(ask("GET " VOLUME, db), "attached_to"), "h1");
}

TEST(only_a_file_widens_access_in_passing)
{
    static const char *const cases[][2] = {
        {"'clients':['all']",
         "wider_access: admits all clients that have a certificate or a key (volume db)"},
        {"'clients':[" NETWORK "]",
         "wider_access: admits the clients of plain:192.0.2.0/24 without credentials (volume db)"},
        {"'read_only':false",
         "read_only_ended: ends read-only, so clients may overwrite the data (volume db)"},
        {"'multi_writer':true", "lock_ended: ends the writer's lock, so several machines may write "
                                "at once (volume db)"},
        {"'clients':['app']", ""},
    };

    set("'read_only':true");
    for (size_t i = 0; i < ARRAY_LEN(cases); i++) {
        assert_string_equal(plan_for_db(cases[i][0]), cases[i][1]);
        assert_string_equal(preview(cases[i][0]), "");
    }

    set("'clients':['all']");
    assert_string_equal(plan_for_db("'clients':['all','app']"), "");
    assert_string_equal(plan("'volumes':{'new':{'size_bytes':4096,'clients':['all']}}"), "");
    assert_string_equal(
        plan("'settings':{'default-clients':'all'}"),
        "wider_access: admits all clients that have a certificate or a key (new volumes)");
}

TEST(a_file_that_ends_the_limit_on_storage_hosts_widens_access)
{
    set("'clients':['storage:listed']");
    assert_string_equal(plan_for_db("'clients':['storage:listed','app']"), "");
    assert_string_equal(plan_for_db("'clients':[]"),
                        "wider_access: lets all storage hosts write (volume db)");
    assert_string_equal(plan_for_db("'clients':['app']"), plan_for_db("'clients':[]"));

    set("'clients':['storage:listed','all']");
    assert_string_equal(plan_for_db("'clients':[]"), "");
}

TEST(an_export_does_not_pause_the_backups_again)
{
    ask("PUT /v1/backup-pause {'restore':'old'}");
    assert_string_equal(plan("'backups_paused':true"), "");

    struct api_request *rq = parse_request("POST /v1/config", &(bool){0});
    rq->body = json_deep_copy(ask("GET /v1/config"));
    ask("DELETE /v1/backup-pause");
    submit_request(rq);
    assert_true(json_flag(rq->response.json, "complete"));
    assert_false(json_flag(ask("GET /v1/backup-pause"), "paused"));

    assert_string_equal(
        plan("'backups_paused':true"),
        "backups_paused: pauses all backups until you run `qbd schedule resume --all`");
}

EACH_TEST(WITH(rig_setup, rig_teardown));
