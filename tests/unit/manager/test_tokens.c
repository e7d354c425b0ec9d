/* SPDX-License-Identifier: Apache-2.0 */
/* Which commands end the token of which host (docs/internals/fencing.md). */
#include "tests/lib/manager/cluster_rig.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/client_list.h"

static json_t *request(const char *method, const char *rest)
{
    char text[400];
    snprintf(text, sizeof text, "%s /v1/volumes/%" PRIu64 "%s", method, db, rest);
    return ask_manager(leader(), text);
}

static void expect_refusal(const char *method, const char *rest, const char *words)
{
    const char *message =
        json_text_or(json_object_get(request(method, rest), "error"), "message", "");
    if (!strstr(message, words))
        fail_msg("%s %s is answered with '%s'", method, rest, message);
}

static uint64_t attach(const char *members)
{
    json_t *reply = ask("POST /v1/volumes/%" PRIu64 "/attachment {%s}", db, members);
    return strtoull(json_text_or(reply, "token", ""), NULL, 16);
}

static void set_clients(const char *elements)
{
    ask("PATCH /v1/volumes/%" PRIu64 " {'clients':[%s]}", db, elements);
}

static bool is_valid(uint64_t token)
{
    pass_s(1);
    return label_accepts_token(&peek_acceptor(daemon_named("d1")->machine, db)->committed.label,
                               token);
}

static void connect_with(uint64_t token)
{
    static char name[64];
    snprintf(name, sizeof name, "db+token=%016" PRIx64, token);
    connect_client("fe1", name);
}

TEST(a_migration_disconnects_neither_host)
{
    uint64_t source = attach("'host':'h1'");
    connect_with(source);
    uint64_t target = attach("'host':'h2','beside':'h1'");
    assert_int_equal(write_bytes(0, BLOCK_SIZE), 0);
    expect_refusal("DELETE", "/attachment?host=h1", "in use");
    expect_refusal("POST", "/attachment {'host':'h3'}", "exclusively");
    connect_with(target);
    ask("DELETE /v1/volumes/%" PRIu64 "/attachment?host=h1", db);
    assert_int_equal(write_bytes(0, BLOCK_SIZE), 0);
    assert_true(is_valid(attach("'host':'h1','beside':'h2'")));
    assert_false(is_valid(source));
}

TEST(a_shared_volume_gives_no_exclusive_token)
{
    attach("'host':'h1','shared':true");
    expect_refusal("POST", "/attachment {'host':'h2','beside':'h1'}", "add --shared");
    assert_true(is_valid(attach("'host':'h2','beside':'h1','shared':true")));
}

TEST(only_force_takes_a_volume_from_a_disconnected_sharer)
{
    uint64_t token = attach("'host':'h1','shared':true");
    attach("'host':'h2','shared':true");
    expect_refusal("POST", "/attachment {'host':'h2'}", "h1 has attached it as shared");
    assert_true(is_valid(token));
    attach("'host':'h2','force':true");
    assert_false(is_valid(token));
}

TEST(only_force_takes_a_shared_claim_from_its_nodes)
{
    char list[64];
    ask("PATCH /v1/volumes/%" PRIu64 " {'csi':true}", db);
    attach("'host':'h1','shared':true");
    attach("'host':'h2'"); /* The driver has not finished publishing the volume to h1. */
    ask("DELETE /v1/volumes/%" PRIu64 "/attachment?host=h2", db);
    uint64_t token = attach("'host':'h1','shared':true");
    snprintf(list, sizeof list, "'" CLIENT_CSI "%" PRIu64 "','h1'", db);
    set_clients(list);
    expect_refusal("POST", "/attachment {'host':'h2'}", "h1 has attached it as shared");
    assert_true(is_valid(token));
}

TEST(admitting_a_host_fences_no_other)
{
    uint64_t token = attach("'host':'h2','shared':true");
    expect_refusal("PATCH", " {'add_clients':['h1']}", "would fence h2");
    assert_true(is_valid(token));
    token = attach("'host':'h2'");
    set_clients("'h1'");
    assert_true(is_valid(token));
}

TEST(a_host_that_leaves_the_list_loses_its_token_for_good)
{
    set_clients("'h1','h2'");
    uint64_t stays = attach("'host':'h1','shared':true");
    uint64_t leaves = attach("'host':'h2','shared':true");
    set_clients("'h1'");
    set_clients("'h1','h2'");
    assert_true(is_valid(stays));
    assert_false(is_valid(leaves));
}

TEST(a_clone_gets_the_list_but_no_token)
{
    set_clients("'app'");
    attach("'host':'app','shared':true");
    ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'s'}", db);
    json_t *clone =
        ask("POST /v1/volumes {'name':'c','from':{'volume_id':'%" PRIu64 "','snapshot':'s'}}", db);
    pass_s(1);
    assert_string_equal(
        peek_acceptor(daemon_named("d1")->machine, id_of(clone))->committed.label.clients, "app");
}

TEST(the_labels_token_ends_when_no_writer_stays)
{
    set_clients("'h1','h2'");
    pass_s(1);
    uint64_t token = peek_acceptor(daemon_named("d1")->machine, db)->committed.label.token;
    set_clients("'h2'");
    assert_true(is_valid(token));
    set_clients("'h1'");
    assert_false(is_valid(token));
}

TEST(an_attachment_whose_token_does_not_fit_is_refused)
{
    ask("PATCH /v1/volumes/%" PRIu64 " {'clients':['all']}", db);
    char members[128];
    for (unsigned i = 0; i < 30; i++) {
        snprintf(members, sizeof members, "'host':'h%062u','shared':true", i);
        attach(members);
    }
    snprintf(members, sizeof members, "/attachment {'host':'h%062u','shared':true}", 30);
    expect_refusal("POST", members, "no room for a token");
}

TEST(a_long_stored_list_may_shrink_but_not_grow, WITH(NULL, NULL))
{
    struct label l = {0};
    char list[LABEL_CLIENTS_BYTES] = "";
    memset(list, 'c', CLIENT_LIST_MAX + 1);
    assert_false(label_set_clients(&l, list));
    memset(l.clients, 'c', sizeof l.clients - 1);
    memcpy(list, l.clients, sizeof list);
    assert_true(label_set_clients(&l, list));
    list[sizeof list - 2] = '\0';
    assert_true(label_set_clients(&l, list));
    list[sizeof list - 2] = 'c';
    assert_false(label_set_clients(&l, list));
}

TEST(a_full_label_keeps_its_tokens, WITH(NULL, NULL))
{
    struct membership m = {.label = {.token = 77, .clients = "all,a-host-with-the-number-3"}};
    char host[NAME_MAX_BYTES];
    do
        snprintf(host, sizeof host, "a-host-with-the-number-%" PRIu64, ++m.slot);
    while (membership_add_attachment(&m, host, false));
    struct label full = m.label;
    assert_false(label_set_clients(&m.label, "a-list-that-is-longer-than-any-token,and-so-on"));
    assert_memory_equal(&full, &m.label, sizeof full);
    label_remove_attachment(&m.label, "a-host-with-the-number-1", 78);
    assert_true(label_set_clients(&m.label, "a-host-with-the-number-4"));
    unsigned n = 0;
    for (struct host_token t = {0}, old; label_next_attachment(&m.label, &t); n++)
        assert_true(label_find_attachment(&full, t.host, &old) && old.token == t.token);
    assert_int_equal(n, m.slot - 2);
    assert_true(membership_revives_token(&m, &full));
}

EACH_TEST(WITH(rig_setup, rig_teardown));
