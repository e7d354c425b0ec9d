/* SPDX-License-Identifier: Apache-2.0 */
/* The attachments in the status. Each test follows the advice of its problems. */
#include "tests/lib/manager/cluster_rig.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/rpc/principal.h"
#include "base/util/text.h"

static char token[17];

static void attach(const char *members)
{
    TEXT_SET(token, json_text_or(ask("POST /v1/volumes/%" PRIu64 "/attachment {%s}", db, members),
                                 "token", ""));
}

static const char *code_of(const char *method, const char *rest)
{
    char request[256];
    snprintf(request, sizeof request, "%s /v1/volumes/%" PRIu64 "%s", method, db, rest);
    return json_text(json_object_get(ask_manager(leader(), request), "error"), "code");
}

static void report(const char *host, const char *state)
{
    ask("PUT /v1/hosts/%s/attachments {'volumes':{'%" PRIu64 "':{'token':'%s','state':'%s'}}}",
        host, db, token, state);
}

static void expect_volume(const char *health, const char *state)
{
    json_t *volume = ask("GET /v1/volumes/%" PRIu64, db);
    json_t *first = json_array_get(json_object_get(volume, "attachments"), 0);
    assert_string_equal(json_text_or(first, "state", ""), state);
    assert_string_equal(json_text_or(volume, "health", ""), health);
}

static void add_client_host(void)
{
    struct node app = principal_make("app", PRINCIPAL_CLIENT, &(struct pki_digest){{1}});
    TEXT_SET(app.host, "app");
    app.principal.expires_s = UINT32_MAX;
    book_merge(daemon_named("m1")->book, &app);
    pass_s(5);
}

/* Advice: attached_host_down */
TEST(the_volume_of_a_dead_host_is_taken_over)
{
    attach("'host':'h2'");
    pass_s(20);
    attach_client_with_token("fe2", token);
    assert_int_equal(write_bytes(0, BLOCK_SIZE), 0);
    pass_s(10);
    expect_volume("healthy", "connected");
    power_off("h2");
    pass_s(40);
    expect_problem("attached_host_down", "h2", "`qbd attach --force VOLUME`");
    expect_volume("degraded", "host_down");
    attach("'host':'h1','force':true");
    expect_only("host_down");
}

/* NBD clients on other hosts may wait for a shared volume, so it counts as unavailable. */
TEST(the_advice_for_a_shared_volume_names_its_dead_host)
{
    attach("'host':'h2','shared':true");
    pass_s(20);
    attach_client_with_token("fe2", token);
    assert_int_equal(write_bytes(0, BLOCK_SIZE), 0);
    pass_s(10);
    power_off("h2");
    pass_s(40);
    expect_problem("no_frontend", "", "`qbd detach db --host h2 --force`");
    ask("DELETE /v1/volumes/%" PRIu64 "/attachment?only=h2&force", db);
    expect_only("host_down");
}

TEST(a_lingering_connection_does_not_hide_a_dead_host)
{
    attach("'host':'h2'");
    attach_client_with_token("fe2", token);
    cut("fe2", "d1 d2 d3 m1 m2 m3"); /* Another front end must hold db and report the writer. */
    pass_s(40);
    expect_volume("healthy", "connected");
    cut("h2", "h1 h3");
    pass_s(30);
    expect_volume("degraded", "host_down");
}

TEST(a_new_leader_misses_a_client_host_that_has_reported)
{
    add_client_host();
    attach("'host':'app'");
    pass_s(70);
    expect_volume("healthy", "unknown");
    report("app", "idle");
    pass_s(50);
    expect_volume("healthy", "idle");
    power_off("m1 m2 m3");
    start("m1 m2 m3");
    pass_s(30);
    expect_volume("healthy", "unknown");
    pass_s(50);
    expect_problem("attached_host_down", "app", "--host app --force");
    ask("DELETE /v1/volumes/%" PRIu64 "/attachment?force", db);
    expect_healthy();
}

TEST(a_shared_attachment_prevents_a_deletion)
{
    add_client_host();
    attach("'host':'app','shared':true");
    assert_string_equal(code_of("DELETE", ""), "attached");
    ask("DELETE /v1/volumes/%" PRIu64 "/attachment?only=app&force", db);
    ask("DELETE /v1/volumes/%" PRIu64, db);
}

TEST(only_a_restore_uses_its_draft_and_such_a_name)
{
    assert_string_equal(code_of("PATCH", " {'name':'incomplete-restore-notes'}"), "invalid");
    ask("PATCH /v1/volumes/%" PRIu64 " {'name':'incomplete-restore-0123abcd-db'}", db);
    assert_true(json_flag(ask("GET /v1/volumes/%" PRIu64, db), "restoring"));
    assert_string_equal(code_of("PATCH", " {'size_bytes':4096,'shrink':true}"), "attached");
    ask("PATCH /v1/volumes/%" PRIu64 " {'size_bytes':4096,'shrink':true,'restore':true}", db);
}

/* Advice: attachment_stuck, swap_on_volume, unsafe_scheduler */
TEST(a_host_reports_its_trouble_and_the_repair)
{
    static const char *const cases[][4] = {
        {"disconnected", "attachment_stuck", "qbd cluster start", "error"},
        {"waiting", "attachment_stuck", "qbd doctor", "error"},
        {"unattended", "attachment_stuck", "qbd cluster start", "warning"},
        {"fenced", "attachment_stuck", "attach it again", "warning"},
        {"not_kept", "attachment_stuck", "-nonetlink", "warning"},
        {"unsafe", "unsafe_scheduler", "echo none", "error"},
        {"swap", "swap_on_volume", "swapoff", "error"}};
    add_client_host();
    attach("'host':'app'");
    for (size_t i = 0; i < ARRAY_LEN(cases); i++) {
        report("app", cases[i][0]);
        json_t *problem = expect_problem(cases[i][1], "app", cases[i][2]);
        assert_string_equal(json_text_or(problem, "level", ""), cases[i][3]);
        expect_volume("degraded", cases[i][0]);
        report("app", "connected");
        expect_volume("healthy", "connected");
    }
    report("app", "disconnected");
    attach("'host':'app','force':true");
    expect_volume("healthy", "unknown");
}

static bool has_note(const char *text)
{
    json_t *notes = json_object_get(status(), "notes"), *note;
    size_t i;
    json_array_foreach(notes, i, note)
        if (strstr(json_text_or(note, "message", ""), text))
            return true;
    return false;
}

/* A host may have stored the label's token for a shared attachment. */
TEST(an_attachment_without_its_own_token_is_named)
{
    snprintf(token, sizeof token, "%016" PRIx64,
             peek_acceptor(daemon_named("d1")->machine, db)->committed.label.token);
    attach_client_with_token("fe2", token);
    assert_true(has_note("db on h2; detach them"));
    disconnect_client();
    attach("'host':'h2','shared':true");
    report("h2", "idle");
    pass_s(5);
    assert_false(has_note("db on h2"));
}

TEST(an_unfinished_migration_is_named)
{
    attach("'host':'h1'");
    attach("'host':'h2','beside':'h1'");
    assert_true(has_note("two machines can write to: 1, such as db"));
    ask("DELETE /v1/volumes/%" PRIu64 "/attachment?host=h1", db);
    assert_false(has_note("two hosts"));
}

TEST(a_client_host_cannot_report_on_the_volume_of_another)
{
    add_client_host();
    ask("PATCH /v1/volumes/%" PRIu64 " {'clients':['h1']}", db);
    TEXT_SET(token, "0");
    report("app", "fenced");
    expect_volume("healthy", "");
    ask("PATCH /v1/volumes/%" PRIu64 " {'clients':['all']}", db);
    attach("'host':'h1'");
    report("app", "swap");
    expect_volume("healthy", "unknown");
}

EACH_TEST(WITH(rig_setup, rig_teardown));
