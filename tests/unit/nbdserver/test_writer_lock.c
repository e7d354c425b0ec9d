/* SPDX-License-Identifier: Apache-2.0 */
/* The writer's lock (docs/internals/writer-lock.md). `qbd-sim --managers --writers` adds faults. */
#include <inttypes.h>

#include "base/proto/writer_lock.h"
#include "tests/lib/nbdserver/client_rig.h"

#define A "192.0.2.21"
#define B "192.0.2.22"

EACH_TEST(WITH(clients_setup_with_lock, clients_teardown));

static struct nbd_client *enter_from(const char *machine, const char *frontend, const char *export)
{
    use_machine(machine);
    return enter(frontend, export);
}

static struct nbd_client *write_from(const char *machine, const char *frontend, const char *export)
{
    struct nbd_client *c = enter_from(machine, frontend, export);
    fill(c, 0, BLOCK_SIZE, 1);
    return c;
}

static bool only_reads(const struct nbd_client *c)
{
    return c->flags & NBD_FLAG_READ_ONLY;
}

static json_t *show(void)
{
    pass_s(3);
    return ask("GET /v1/volumes/%" PRIu64, db);
}

static void expect_writer(const char *name)
{
    assert_string_equal(json_text(show(), "writer"), name);
}

static void expect_error(const char *method, const char *rest, const char *words)
{
    char request[256];
    snprintf(request, sizeof request, "%s /v1/volumes/%" PRIu64 "%s", method, db, rest);
    const char *message =
        json_text(json_object_get(ask_manager(leader(), request), "error"), "message");
    if (!strstr(message, words))
        fail_msg("%s gives '%s'", request, message);
}

static void change(const char *members)
{
    ask("PATCH /v1/volumes/%" PRIu64 " {%s}", db, members);
}

/* ---- two machines ---- */

TEST(a_second_machine_only_reads_and_a_declared_writer_is_refused)
{
    struct nbd_client *first = write_from(A, "fe1", "db");
    struct nbd_client *second = enter_from(B, "fe2", "db");
    assert_true(only_reads(second));
    expect_bytes(second, 0, BLOCK_SIZE, 1);
    expect_refusal("fe3", "db+single", NBD_REP_ERR_POLICY,
                   A " has the writer's lock; if it is dead, run `qbd detach db --force`");

    write_from(A, "fe3", "db");
    fill(first, 0, BLOCK_SIZE, 2);
    assert_true(json_flag(show(), "writer_connected"));
}

TEST(a_connection_that_has_seen_another_writer_never_writes)
{
    struct nbd_client *early = enter_from(B, "fe1", "db");
    leave(write_from(A, "fe2", "db"));
    expect_writer("");
    assert_int_equal(result_of(send_write(early, 0, BLOCK_SIZE, 2)), NBD_EPERM);

    write_from(B, "fe1", "db");
    assert_int_equal(result_of(send_write(early, 0, BLOCK_SIZE, 2)), NBD_EPERM);
}

TEST(a_client_that_would_connect_again_is_barred_by_its_refused_write)
{
    struct nbd_client *guest = enter_from(B, "fe1", "db+single");
    struct nbd_client *writer = write_from(A, "fe2", "db");
    send_write(guest, 0, BLOCK_SIZE, 2);
    expect_disconnected(guest);
    expect_bytes(writer, 0, BLOCK_SIZE, 1);
    fill(writer, 0, BLOCK_SIZE, 3);
    leave(writer);

    use_machine(B);
    expect_refusal("fe1", "db+single", NBD_REP_ERR_POLICY, "qbd volume allow db");
    assert_int_equal(json_number_or(show(), "barred_writers", 0), 1);
    change("'add_clients':['plain:" B "/32']");
    write_from(B, "fe1", "db+single");
}

TEST(a_connection_whose_standby_was_cut_off_meanwhile_never_writes)
{
    struct nbd_client *keeper = enter_from(A, "fe1", "db+ro");
    struct nbd_client *early = enter_from(B, "fe2", "db");
    suspend("fe2");
    sim_reset(cluster->world, "fe1", "fe2");
    leave(write_from(A, "fe1", "db"));
    pass_s(1);

    resume("fe2");
    pass_s(5);
    assert_int_equal(result_of(send_write(early, 0, BLOCK_SIZE, 2)), NBD_EPERM);
    expect_bytes(keeper, 0, BLOCK_SIZE, 1);
}

TEST(a_holder_that_was_replaced_gives_no_client_its_old_serial)
{
    enter_from(A, "fe1", "db+ro");
    cut("fe1", ALL_DISKS " fe2 fe3");
    pass_s(5);
    leave(write_from(A, "fe2", "db"));
    pass_s(1);

    use_machine(B);
    struct nbd_client *c = dial("fe1", "db");
    pass_s(1);
    repair_network();
    assert_true(is_admitted(c));
    fill(c, 0, BLOCK_SIZE, 2);
}

TEST(machines_take_turns_without_a_pause)
{
    static const char *const frontends[] = {"fe1", "fe2", "fe2", "fe3", "fe1", "fe1"};
    for (unsigned i = 0; i < ARRAY_LEN(frontends); i++) {
        struct nbd_client *c = write_from(i % 2 ? A : B, frontends[i], "db");
        if (i % 3 != 0) /* fio closes without DISC. */
            nbd_client_disconnect(c);
        c->state = NBD_CLIENT_CLOSING;
        conn_finish(c->conn);
    }
}

/* ---- the end of a lock ---- */

TEST(the_lock_stays_unless_its_writer_leaves_on_purpose)
{
    enter_from(B, "fe1", "db+ro");
    for (unsigned i = 0; i < 2; i++) {
        const char *frontend = i ? "fe2" : "fe1";
        hang_up(write_from(A, frontend, "db+single"));
        expect_writer(A);

        struct nbd_client *c = write_from(A, frontend, "db");
        sim_reset(cluster->world, A, frontend);
        expect_disconnected(c);
        leave(enter(frontend, "db")); /* As qemu-img info does. */
        expect_writer(A);

        leave(write_from(A, frontend, "db+single"));
        expect_writer("");
    }
}

TEST(a_reader_on_the_machine_of_an_idle_writer_does_not_release_the_lock)
{
    hang_up(write_from(A, "fe1", "db+single"));
    leave(enter("fe2", "db+single"));
    expect_writer(A);

    struct nbd_client *c = enter("fe2", "db");
    pass_s(60);
    leave(c);
    expect_writer(A);

    leave(write_from(A, "fe2", "db+single"));
    expect_writer("");
}

TEST(a_connection_from_before_a_reboot_does_not_keep_the_lock_after_its_end)
{
    struct nbd_client *old = write_from(A, "fe1", "db");
    pass_s(1);
    leave(write_from(A, "fe1", "db"));
    expect_writer(A);

    sim_reset(cluster->world, A, "fe1");
    expect_disconnected(old);
    expect_writer("");
}

TEST(the_lock_outlasts_a_checkpoint_and_a_power_failure_and_needs_no_manager)
{
    write_from(A, "fe1", "db+single");
    pass_s(30);
    power_off("h1 h2 h3");
    start("d1 d2 d3 fe2 fe3");
    assert_true(only_reads(enter_from(B, "fe2", "db")));

    leave(write_from(A, "fe3", "db+single"));
    write_from(B, "fe2", "db");
    start("fe1 m1 m2 m3");
}

TEST(a_volume_with_a_lock_is_in_use)
{
    ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'s'}", db);
    hang_up(write_from(A, "fe1", "db+single"));
    assert_false(json_flag(show(), "writer_connected"));
    assert_non_null(strstr(json_dumps(status(), 0), "such as db with " A "; unless"));

    const char *words = "in use by " A ", which has the writer's lock";
    expect_error("DELETE", "", words);
    expect_error("POST", "/rollback {'snapshot':'s'}", words);
    expect_error("PATCH", " {'size_bytes':1048576,'shrink':true}", words);
    expect_error("PATCH", " {'name':'other'}", words);
    expect_error("POST", "/attachment {'host':'h2'}", "or use --force if it is dead");
}

TEST(a_forced_end_bars_the_writer_until_it_is_allowed)
{
    struct nbd_client *old = write_from(A, "fe2", "db");
    json_t *reply = ask("DELETE /v1/volumes/%" PRIu64 "/attachment?force", db);
    assert_string_equal(json_text(reply, "barred_client"), "plain:" A "/32");
    expect_disconnected(old);

    hang_up(write_from(B, "fe1", "db+single"));
    ask("POST /v1/volumes/%" PRIu64 "/attachment {'host':'h2','force':true}", db);
    ask("DELETE /v1/volumes/%" PRIu64 "/attachment?host=h2", db);
    expect_refusal("fe1", "db", NBD_REP_ERR_POLICY, "`qbd volume allow db plain:" B "/32`");
    use_machine(A);
    expect_refusal("fe3", "db", NBD_REP_ERR_POLICY, "`qbd volume allow db plain:" A "/32`");
    enter("fe3", "db+ro");

    change("'add_clients':['plain:" A "/32']");
    write_from(A, "fe3", "db");
}

TEST(a_writer_that_leaves_the_list_of_clients_is_barred)
{
    change("'clients':['plain:192.0.2.0/24']");
    hang_up(write_from(A, "fe1", "db+single"));
    change("'add_clients':['plain:" B "/32']");
    expect_writer(A);

    change("'remove_clients':['plain:192.0.2.0/24']");
    leave(write_from(B, "fe1", "db"));

    change("'clients':['plain:192.0.2.0/24']");
    use_machine(A);
    expect_refusal("fe3", "db", NBD_REP_ERR_POLICY, "`qbd volume allow db plain:" A "/32`");
}

/* ---- several writers ---- */

TEST(multi_writer_turns_the_lock_off_for_a_migration)
{
    struct nbd_client *source = write_from(A, "fe1", "db+single");
    change("'multi_writer':true");
    struct nbd_client *target = write_from(B, "fe2", "db+single");
    fill(source, 0, BLOCK_SIZE, 2);
    expect_error("PATCH", " {'multi_writer':false}", "two machines have volume db open");

    leave(source);
    change("'multi_writer':false");
    expect_writer(B);
    fill(target, 0, BLOCK_SIZE, 3);
}

/* ---- the upgrade ---- */

TEST(the_upgrade_keeps_two_writers_working, WITH(clients_setup_before_upgrade, clients_teardown))
{
    ask("POST /v1/volumes {'name':'one','size_bytes':1048576}");
    struct nbd_client *first = write_from(A, "fe1", "db"), *only = write_from(A, "fe2", "one");
    struct nbd_client *second = enter_from(B, "fe2", "db");
    expect_error("PATCH", " {'multi_writer':true}", "run `qbd cluster upgrade` first");

    json_t *names = json_object_get(ask("POST /v1/upgrade {}"), "multi_writer_volumes");
    assert_string_equal(json_dumps(names, 0), "[\"db\"]");
    for (unsigned i = 0; i < 50; i++, pass_ms(100))
        fill(first, 0, BLOCK_SIZE, 2);
    fill(second, 0, BLOCK_SIZE, 3);
    assert_true(json_flag(show(), "multi_writer"));

    assert_true(only_reads(enter_from(B, "fe1", "one")));
    fill(only, 0, BLOCK_SIZE, 2);
}

TEST(a_list_without_room_for_the_lock_stays_whole,
     WITH(clients_setup_before_upgrade, clients_teardown))
{
    struct nbd_client *c = enter_from(A, "fe1", "db");
    struct group_command command = draft_change();
    char *list = command.membership.label.clients;
    size_t len = (size_t)sprintf(list, "plain:0.0.0.0/0");
    while (len < LABEL_CLIENTS_BYTES - sizeof ",plain:10.0.0.0/8")
        len += (size_t)sprintf(list + len, ",plain:10.0.0.0/8");
    assert_int_equal(run_change(&command), 0);

    json_t *names = json_object_get(ask("POST /v1/upgrade {}"), "multi_writer_volumes");
    assert_string_equal(json_dumps(names, 0), "[\"db\"]");
    pass_s(5);
    fill(c, 0, BLOCK_SIZE, 1);
    assert_true(json_flag(show(), "multi_writer"));
    assert_string_equal(draft_change().membership.label.clients, list);
}

/* ---- the managers ---- */

/* Each connection changes the membership twice, so every report of a disk is outdated. */
TEST(a_lost_disk_is_replaced_while_short_connections_take_turns)
{
    add_disk("h4", RIG_DISK_BYTES);
    ask("PATCH /v1/settings {'heal-after':'5s'}");
    power_off("d3");
    for (uint64_t end_ns = now_ns() + 30 * NS_PER_S; now_ns() < end_ns; pass_ms(20))
        leave(write_from(A, "fe1", "db"));

    const struct membership *m = volume_membership(db_at("fe1"));
    assert_true(m->n_voters == 3 && m->n_learners == 0);
    for (unsigned i = 0; i < m->n_voters; i++)
        assert_false(uuid_same_disk(&m->voter[i], &daemon_named("d3")->node.identity));
    start("d3");
}
