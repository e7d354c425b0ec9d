/* SPDX-License-Identifier: Apache-2.0 */
/* Data connections leave TLS on the local socket, and between hosts if encrypt-data is off
 * (docs/internals/tls.md#plain-connections). */
#include <inttypes.h>
#include <stdlib.h>

#include "base/rpc/dialer.h"
#include "base/rpc/plain.h"
#include "base/util/must.h"
#include "manager/control/control.h"
#include "replica/group/group.h"
#include "tests/lib/manager/cluster_rig.h"

EACH_TEST(WITH(rig_setup, rig_teardown));

static unsigned count_plain(const char *from, const char *disk)
{
    const char *address = daemon_named(disk)->node.address;
    unsigned n = 0;
    for (uint32_t flow = 0; (flow = sim_flow_next(cluster->world, from, address, flow));)
        n += sim_flow_is_plain(cluster->world, flow);
    return n;
}

static void set(const char *key, const char *value)
{
    ask("PATCH /v1/settings {'%s':'%s'}", key, value);
    pass_s(15);
}

static void expect_plain_between_hosts(bool expected)
{
    write_data(0, SIM_MIB);
    expect_data("db");
    assert_true(count_plain("fe1", "d1") > 0);
    assert_int_equal(count_plain("fe1", "d2") > 0, expected);
    assert_int_equal(count_plain("m1", "d1") + count_plain("m1", "d2"), 0);
}

TEST(open_connections_follow_the_setting)
{
    connect_client("fe1", "db");
    expect_plain_between_hosts(false);
    set("encrypt-data", "off");
    expect_plain_between_hosts(true);
    set("encrypt-data", "on");
    expect_plain_between_hosts(false);
    expect_healthy();
}

TEST(one_end_that_knows_of_the_change_restores_encryption)
{
    static const char *const late[] = {"fe1", "d2"};
    connect_client("fe1", "db");
    for (size_t i = 0; i < ARRAY_LEN(late); i++) {
        set("encrypt-data", "off");
        expect_plain_between_hosts(true);
        drop(NULL, late[i], MSG_BOOK_REPLY);
        set("encrypt-data", "on");
        assert_false(book_encrypts_data(daemon_named(late[i])->book));
        expect_plain_between_hosts(false);
        release_messages();
    }
}

static bool status_notes(const char *text)
{
    return strstr(json_dumps(json_object_get(status(), "notes"), 0), text);
}

TEST(the_note_stays_until_each_disk_encrypts_again)
{
    connect_client("fe1", "db");
    set("encrypt-data", "off");
    drop(NULL, "fe1 d2", MSG_BOOK_REPLY);
    set("encrypt-data", "on");
    expect_plain_between_hosts(true);
    assert_true(status_notes("unencrypted_data") && status_notes("disk d2"));
    release_messages();
    pass_s(30);
    expect_plain_between_hosts(false);
    assert_false(status_notes("unencrypted_data"));
}

TEST(a_snapshot_is_read_over_the_local_socket)
{
    connect_client("fe1", "db");
    write_data(0, SIM_MIB);
    ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'s'}", db);
    copy_model("db", "db@s");
    connect_reader("fe2", "db@s");
    const unsigned *n_reads = count_messages("fe2", "d2", MSG_READ);
    for (unsigned i = 0; i < 3; i++)
        expect_data("db@s");
    assert_true(*n_reads > 0 && count_plain("fe2", "d2") > 0);
}

TEST(a_disk_that_only_its_own_front_end_reaches_is_replaced)
{
    add_disk("h4", RIG_DISK_BYTES);
    set("heal-after", "20s");
    connect_client("fe2", "db");
    write_data(0, SIM_MIB);
    cut("d2", "h1 h3 h4 m2");
    pass_s(60);
    assert_int_equal(json_number_or(ask("GET /v1/volumes/%" PRIu64, db), "copies", 0), 3);
    assert_non_null(peek_member(daemon_named("d4")->machine, db));
    expect_data("db");
}

/* Behind a relay, the two ends see different connections. */
static void offer_another_connection(struct msg *m)
{
    m->group += m->group > PLAIN_OFFER_NETWORK;
}

TEST(a_relayed_local_connection_stays_encrypted)
{
    pass_s(120); /* The connections of the volume's creation end. */
    tamper("fe1", "d1", MSG_HELLO, offer_another_connection);
    connect_client("fe1", "db");
    write_data(0, SIM_MIB);
    await_message(count_messages("d1", "fe1", MSG_BEAT_ACK));
    for (uint32_t flow = 0;
         (flow = sim_flow_next(cluster->world, "fe1", daemon_named("d1")->node.address, flow));)
        assert_false(sim_flow_is_plain(cluster->world, flow) ||
                     sim_flow_is_plain(cluster->world, flow ^ 1));
}

TEST(no_message_with_the_label_of_a_catalog_may_be_plain)
{
    static struct table_reply table;
    static struct membership two[2];
    struct entry *e = must_calloc(1, sizeof *e + sizeof e->u[0]);
    e->kind = ENTRY_MEMBER;
    const struct msg all[] = {
        {.type = MSG_QUERY_ACK, .u.holder.membership = &two[1]},
        {.type = MSG_NACK, .u.holder.membership = &two[1]},
        {.type = MSG_PROMISE, .u.promise = {.memberships = two, .n_memberships = 2}},
        {.type = MSG_REGIONS_REPLY, .u.regions_reply.membership = &two[1]},
        {.type = MSG_TABLE_REPLY, .u.table_reply = &table},
        {.type = MSG_ACCEPT, .u.accept.entry = e},
        {.type = MSG_VALUE, .u.value = {.found = 1, .entry = e}},
        {.type = MSG_CATCHUP_ENTRY, .u.catchup_entry.entry = e},
    };
    for (size_t i = 0; i < ARRAY_LEN(all); i++)
        assert_true(plain_may_carry(&all[i]));
    two[1].label.flags = LABEL_CATALOG;
    table.membership = e->u->membership = two[1];
    for (size_t i = 0; i < ARRAY_LEN(all); i++)
        assert_false(plain_may_carry(&all[i]));
    free(e);
}

TEST(a_snapshot_with_one_copy_is_readable_after_each_change)
{
    uint64_t id = id_of(ask("POST /v1/volumes {'name':'one','size_bytes':1048576,'replicas':1}"));
    connect_client("fe1", "one");
    write_data(0, SIM_MIB);
    ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'s'}", id);
    copy_model("one", "one@s");
    connect_reader(peek_member(daemon_named("d1")->machine, id) ? "fe2" : "fe1", "one@s");
    expect_data("one@s");
    set("encrypt-data", "off");
    expect_data("one@s");
    set("encrypt-data", "on");
    expect_data("one@s");
}

/* ---- an attacker who has taken over a connection, and knows the catalog's id ---- */

static uint64_t catalog_id(void)
{
    return daemon_named(leader())->frontend->manager->term.group;
}

static unsigned n_refusals;

static void ignore(struct dialer *d)
{
}

static void forbid_reply(struct dialer *d, const struct msg *m, struct buf *payload)
{
    fail_msg("the attacker gets %s%s", wire_type_name(m->type), payload ? " with data" : "");
}

static void count_refusal(struct dialer *d, const struct dialer_problem *problem)
{
    n_refusals += strstr(problem->cause, PLAIN_FORBIDDEN) != NULL;
}

static void expect_catalog_is_refused(void)
{
    static const struct dialer_handler handler = {
        .on_up = ignore, .on_msg = forbid_reply, .on_problem = count_refusal, .on_closed = ignore};
    static struct dialer d;
    static struct endpoint self;
    struct rig_daemon *from = daemon_named("d2"), *to = daemon_named("d1");
    struct sim_reactor *reactor = daemon_named("fe2")->frontend->reactor;
    self = endpoint_of(sim_reactor_io(reactor), from->book, &from->node, NULL);
    assert_true(dialer_open(&d, &self, &to->node, DIALER_DATA, &handler));
    sim_wake(reactor);
    pass_s(1);
    n_refusals = 0;
    dialer_send(&d, &(struct msg){.type = MSG_BLOCKS,
                                  .group = catalog_id(),
                                  .target = to->node.identity,
                                  .u.blocks = {.nblocks = 8,

                                               .most = 8,
                                               .want = {0xff},
                                               .flags = BLOCKS_OF_FORMER}});
    sim_wake(reactor);
    pass_s(1);
    assert_int_equal(n_refusals, 1);
}

/* The attacker can cause the quarantine with a false stamp. */
TEST(no_member_of_the_catalog_is_readable_without_tls)
{
    set("encrypt-data", "off");
    expect_catalog_is_refused();
    drop(NULL, "d1", MSG_MEMBER_COMMAND);
    group_set_quarantine(peek_member(daemon_named("d1")->machine, catalog_id()), true);
    expect_catalog_is_refused();
}

/* It has the same effect as a forged entry. */
static void list_catalog_as_part(struct msg *m)
{
    static struct group_command forged;
    forged = *m->u.command;
    struct label *label = &forged.membership.label;
    if (forged.verb == COMMAND_OPEN || m->group != db)
        return;
    label->span[layout_of(db, label).n_spans] = (struct span){catalog_id(), 1, 1, 1};
    m->u.command = &forged;
}

TEST(the_catalog_is_not_deleted_with_a_volume_that_lists_it, WITH(rig_setup_wide, rig_teardown))
{
    const struct machine *disk = daemon_named("d1")->machine;
    uint64_t catalog = catalog_id();
    set("keep-trash", "0s");
    tamper(NULL, NULL, MSG_COMMAND, list_catalog_as_part);
    ask("PATCH /v1/volumes/%" PRIu64 " {'read_only':true}", db);
    release_messages();
    pass_s(5);
    struct layout layout = layout_of(db, &peek_acceptor(disk, db)->committed.label);
    assert_int_not_equal(layout_index(&layout, catalog), LAYOUT_NO_INDEX);
    ask("DELETE /v1/volumes/%" PRIu64, db);
    pass_s(30);
    assert_non_null(peek_member(disk, catalog));
    assert_null(peek_member(disk, db));
    expect_healthy();
}
