/* SPDX-License-Identifier: Apache-2.0 */
/* A credential writes from one machine (docs/internals/machines.md), and a live migration has one
 * owner when it ends. `qbd-sim --managers --writers` adds faults. */
#include <inttypes.h>

#include "base/proto/writer_lock.h"
#include "base/util/must.h"
#include "nbdserver/nbd/conn_internal.h"
#include "nbdserver/service/served.h"
#include "tests/lib/nbdserver/client_rig.h"
#include "tests/sim/workload/client_host.h"

#define A "192.0.2.21"
#define B "192.0.2.22"
#define C "192.0.2.23"
#define FRONT_ENDS "fe1 fe2 fe3"
#define LONG_NAME "ip-10-0-123-45.eu-central-1.compute.internal"

EACH_TEST(WITH(clients_setup_with_lock, clients_teardown));

static json_t *show(void)
{
    pass_s(3);
    return ask("GET /v1/volumes/%" PRIu64, db);
}

static void expect_writer(const char *name)
{
    assert_string_equal(json_text(show(), "writer"), name);
}

static void change(const char *members)
{
    ask("PATCH /v1/volumes/%" PRIu64 " {%s}", db, members);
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

static uint64_t attach(const char *members)
{
    json_t *reply = ask("POST /v1/volumes/%" PRIu64 "/attachment {%s}", db, members);
    return strtoull(json_text(reply, "token"), NULL, 16);
}

static json_t *detach(const char *query)
{
    return ask("DELETE /v1/volumes/%" PRIu64 "/attachment?%s", db, query);
}

static bool status_says(const char *words)
{
    pass_s(3);
    return strstr(json_dumps(status(), 0), words);
}

static void set_links(const char *machine, bool is_cut)
{
    static const char *const frontends[] = {"fe1", "fe2", "fe3"};
    for (unsigned i = 0; i < ARRAY_LEN(frontends); i++)
        (is_cut ? sim_cut : sim_heal)(cluster->world, machine, frontends[i]);
}

/* ---- client hosts ---- */

/* With the boot 0, it is a host of version 0.5. */
static struct client_host *boot(const char *address, uint32_t id, uint64_t token)
{
    struct client_host *h = must_calloc(1, sizeof *h);
    struct export_name name = {
        .volume = "db", .group = db, .has_token = true, .token = token, .device = true};
    client_host_boot(h, cluster->world, daemon_named("m1")->book, address, id);
    client_host_attach(h, &name);
    return h;
}

static struct nbd_client *mount(const struct client_host *h)
{
    struct nbd_client *device = enter(h->address, "+device");
    fill(device, 0, BLOCK_SIZE, (uint8_t)h->boot);
    return device;
}

static void expect_copy(const struct client_host *h)
{
    expect_refusal(h->address, "+device", NBD_REP_ERR_POLICY, "one of the two is a copy");
}

/* The resets stand for TCP's keepalive, and reach the front ends when the test ends. */
static void shut_down(struct client_host *h)
{
    sim_reactor_crash(h->process, SIM_KILL);
}

/* Advice: credential_copied */
TEST(a_copy_of_a_host_is_refused_for_good_and_the_status_names_both)
{
    uint64_t token = attach("'host':'app'");
    struct client_host *original = boot(A, 1, token), *copy = boot(B, 2, token);
    struct nbd_client *device = mount(original);

    expect_copy(copy);
    fill(device, 0, BLOCK_SIZE, 3);
    json_t *problem = expect_problem("credential_copied", "app", "under its own name");
    assert_non_null(
        strstr(json_text(problem, "message"), B " may not write, because the one at " A));

    /* It does not wait for an outage of the original, not even after a restart of its front end. */
    set_links(A, true);
    pass_s(20);
    shut_down(copy);
    client_host_restart_at(copy, B);
    expect_copy(copy);
    set_links(A, false);
    fill(device, 0, BLOCK_SIZE, 4);

    shut_down(copy);
    pass_s(605);
    expect_healthy();
    shut_down(original);
}

TEST(an_earlier_boot_never_writes_again)
{
    uint64_t token = attach("'host':'app','shared':true");
    struct client_host *earlier = boot(A, 1, token), *later = boot(B, 2, token);
    struct nbd_client *device = mount(earlier);

    set_links(A, true);
    send_write(device, 0, BLOCK_SIZE, 9);
    leave(mount(later));
    shut_down(later);
    pass_s(20);

    set_links(A, false);
    expect_disconnected(device);
    expect_copy(earlier);
    expect_bytes(enter("fe1", "db+ro"), 0, BLOCK_SIZE, 2);
    shut_down(earlier);
}

TEST(a_reboot_needs_no_manager_and_no_room_in_the_list_of_clients)
{
    enter("fe1", "db+ro");
    struct group_command command = draft_change();
    char *list = command.membership.label.clients;
    size_t len = (size_t)sprintf(list, "plain:0.0.0.0/0");
    while (len < LABEL_CLIENTS_BYTES - sizeof ",plain:10.0.0.0/8")
        len += (size_t)sprintf(list + len, ",plain:10.0.0.0/8");
    use_machine(C);
    enter("fe1", "db+ro");
    assert_int_equal(run_change(&command), 0);

    uint64_t token = attach("'host':'app'");
    power_off("m1 m2 m3");
    for (uint32_t id = 1; id <= 3; id++) {
        struct client_host *h = boot(id == 3 ? B : A, id, token);
        mount(h);
        assert_int_equal(draft_change().membership.label.machines.boot[0], id);
        sim_reactor_crash(h->process, id == 1 ? SIM_POWER : SIM_KILL);
    }

    sim_reset(cluster->world, A, holder());
    start("m1 m2 m3");
}

TEST(the_recorded_boot_gets_time_to_connect_after_a_failover)
{
    uint64_t token = attach("'host':'app'");
    struct client_host *original = boot(A, 1, token), *copy = boot(B, 2, token);
    struct nbd_client *device = mount(original);
    const char *old_holder = holder();

    set_links(A, true);
    power_off(old_holder);
    struct nbd_client *intruder = dial(copy->address, "+device");
    while (!*holder())
        pass_ms(100);
    pass_s(3);
    set_links(A, false);

    assert_false(is_admitted(intruder));
    fill(device, 0, BLOCK_SIZE, 3);
    start(old_holder);
    shut_down(original);
    shut_down(copy);
}

/* Returns true when the holder knows of a new boot that has yet to select its export. */
static bool has_named_new_boot(void *unused)
{
    list_for_each(n, &daemon_named("fe1")->frontend->service->nbd.connections)
        if (container_of(n, struct nbd_conn, link)->agreed.standing == BOOT_IS_NEW)
            return true;
    return false;
}

TEST(a_delayed_handshake_of_an_ended_boot_takes_nothing_over)
{
    uint64_t token = attach("'host':'app'");
    struct client_host *ended = boot(B, 1, token);
    enter("fe1", "db+ro");

    dial(ended->address, "+device");
    assert_true(sim_run_until(cluster->world, has_named_new_boot, NULL, 5 * NS_PER_S));
    sim_hold(cluster->world, B, "fe1", 4 * NS_PER_S);
    pass_ms(5);
    sim_reactor_crash(ended->process, SIM_POWER);

    struct client_host *present = boot(A, 2, token);
    struct nbd_client *device = mount(present);
    set_links(A, true);
    pass_s(16);
    set_links(A, false);
    fill(device, 0, BLOCK_SIZE, 4);

    shut_down(present);
    sim_reset(cluster->world, B, "fe1");
    sim_reactor_new(cluster->world, B, MIB);
}

TEST(a_copy_of_a_running_machine_is_told_by_its_address)
{
    uint64_t token = attach("'host':'app'");
    struct client_host *original = boot(A, 1, token), *copy = boot(B, 1, token);
    struct nbd_client *device = mount(original);

    expect_copy(copy);
    fill(device, 0, BLOCK_SIZE, 3);
    shut_down(copy);

    /* The same boot may move, because its old address falls silent. */
    set_links(A, true);
    shut_down(original);
    client_host_restart_at(original, C);
    mount(original);
    set_links(A, false);
    shut_down(original);
}

TEST(a_host_without_a_boot_id_works_and_keeps_an_upgraded_copy_out)
{
    uint64_t token = attach("'host':'app'");
    struct client_host *old = boot(A, 0, token), *copy = boot(B, 2, token);
    struct nbd_client *device = mount(old);

    expect_copy(copy);
    fill(device, 0, BLOCK_SIZE, 3);
    assert_true(status_says("a copy of these hosts could write beside them: app"));
    shut_down(old);
    shut_down(copy);
}

TEST(a_recorded_boot_and_a_host_without_a_boot_id_keep_each_other_out)
{
    uint64_t token = attach("'host':'app'");
    struct client_host *old = boot(A, 0, token), *new = boot(B, 2, token);
    struct nbd_client *device = mount(new);
    expect_copy(old);

    leave(device);
    pass_s(1);
    device = mount(old);
    expect_copy(new);
    fill(device, 0, BLOCK_SIZE, 3);
    shut_down(old);
    shut_down(new);
}

TEST(the_wait_after_a_reboot_is_no_problem)
{
    uint64_t token = attach("'host':'app'");
    struct client_host *h = boot(A, 1, token);
    mount(h);
    shut_down(h);
    pass_s(30);

    h = boot(A, 2, token);
    struct nbd_client *device = dial(h->address, "+device");
    for (unsigned i = 0; i < 4; i++)
        assert_false(status_says("requests_wait"));
    assert_true(is_admitted(device));
    shut_down(h);
}

TEST(the_boots_follow_their_hosts_when_another_one_detaches)
{
    uint64_t first = attach("'host':'one','shared':true"),
             second = attach("'host':'two','shared':true");
    struct client_host *one = boot(A, 1, first), *two = boot(B, 2, second);
    leave(mount(one));
    struct nbd_client *device = mount(two);

    detach("only=one&force");
    fill(device, 0, BLOCK_SIZE, 3);
    assert_int_equal(draft_change().membership.label.machines.boot[0], 2);
    shut_down(one);
    shut_down(two);
}

TEST(the_upgrade_records_the_boot_of_a_connected_host,
     WITH(clients_setup_before_upgrade, clients_teardown))
{
    uint64_t token = attach("'host':'app'");
    struct client_host *original = boot(A, 1, token), *copy = boot(B, 2, token);
    struct nbd_client *device = mount(original);
    assert_true(draft_change().membership.label.level < MACHINES_LEVEL);

    ask("POST /v1/upgrade {}");
    pass_s(5);
    fill(device, 0, BLOCK_SIZE, 3);
    assert_int_equal(draft_change().membership.label.machines.boot[0], 1);
    expect_copy(copy);
    shut_down(original);
    shut_down(copy);
}

/* ---- certificates ---- */

static const char *certificate;

static const struct tls_identity *identify(const char *from, const char *address)
{
    static struct tls_identity client = {.unit = "nbd"},
                               frontend = {.name = "h", .unit = "storage"};
    TEXT_SET(client.name, certificate);
    if (!strstr(address, ":10809"))
        return NULL;
    return strstr(FRONT_ENDS, from) ? &frontend : &client;
}

static void use_certificate(const char *name)
{
    certificate = name;
    sim_set_identities(cluster->world, identify);
}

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

static void expect_reader(const char *machine)
{
    struct nbd_client *c = enter_from(machine, "fe3", "db");
    assert_true(c->flags & NBD_FLAG_READ_ONLY);
    leave(c);
}

TEST(a_certificate_writes_from_one_address_at_a_time)
{
    use_certificate("app");
    enter_from(B, "fe1", "db+ro");
    struct nbd_client *early = enter_from(B, "fe1", "db");
    struct nbd_client *idle = write_from(A, "fe2", "db+single");
    pass_s(30);

    expect_reader(B);
    expect_refusal("fe1", "db+single", NBD_REP_ERR_POLICY, "app has the writer's lock at " A);
    assert_int_equal(result_of(send_write(early, 0, BLOCK_SIZE, 2)), NBD_EPERM);
    fill(idle, 0, BLOCK_SIZE, 3);
    expect_problem("credential_copied", "app", "its own certificate");
}

TEST(a_refused_write_of_a_copy_does_not_cut_the_writer_off)
{
    use_certificate("app");
    struct nbd_client *writer = enter_from(A, "fe1", "db+single");
    struct nbd_client *copy = enter_from(B, "fe1", "db+single");
    fill(writer, 0, BLOCK_SIZE, 1);
    assert_int_equal(result_of(send_write(copy, 0, BLOCK_SIZE, 2)), NBD_EPERM);
    fill(writer, 0, BLOCK_SIZE, 3);
}

TEST(a_certificate_moves_when_its_old_address_is_silent)
{
    use_certificate("app");
    enter_from(B, "fe1", "db+ro");
    for (unsigned i = 0; i < 2; i++) {
        struct nbd_client *old = write_from(A, i ? "fe2" : "fe1", "db");
        set_links(A, true);
        struct request *late = send_write(old, 0, BLOCK_SIZE, 9);

        uint64_t began_ns = now_ns();
        struct nbd_client *new = write_from(B, "fe3", "db");
        assert_in_range(now_ns() - began_ns, 8 * NS_PER_S, 13 * NS_PER_S);
        set_links(A, false);
        assert_int_equal(result_of(late), NBD_EPERM);

        leave(new);
        expect_writer("");
        hang_up(old);
    }
    assert_int_equal(json_number_or(show(), "barred_writers", 1), 0);
}

TEST(a_client_that_gives_up_early_is_admitted_at_a_later_attempt)
{
    use_certificate("app");
    hang_up(write_from(A, "fe1", "db+single"));
    pass_s(20);

    use_machine(B);
    for (unsigned i = 0; i < 2; i++) {
        struct nbd_client *c = dial("fe1", "db+single");
        pass_s(2);
        hang_up(c);
        pass_s(5);
    }

    uint64_t began_ns = now_ns();
    write_from(B, "fe1", "db+single");
    assert_true(now_ns() - began_ns < 2 * NS_PER_S);
}

TEST(a_long_name_is_whole_in_the_status_and_in_the_advice)
{
    use_certificate(LONG_NAME);
    change("'clients':['" LONG_NAME "']");
    hang_up(write_from(A, "fe1", "db+single"));
    expect_writer(LONG_NAME);

    json_t *reply = detach("force&only=" LONG_NAME);
    assert_string_equal(json_text(reply, "barred_client"), LONG_NAME);
    change("'add_clients':['" LONG_NAME "']");
    hang_up(write_from(A, "fe1", "db+single"));
    assert_string_equal(json_text(detach("force"), "barred_client"), LONG_NAME);
}

/* ---- shared attachments ---- */

static struct nbd_client *write_with(uint64_t token, const char *frontend)
{
    char *export = must_calloc(1, 64);
    snprintf(export, 64, "db+token=%" PRIx64, token);
    struct nbd_client *c = enter(local(frontend), export);
    fill(c, 0, BLOCK_SIZE, 1);
    return c;
}

TEST(a_shared_attachment_and_the_lock_exclude_each_other)
{
    const char *request = "/attachment {'host':'h2','shared':true}";
    struct nbd_client *plain = enter_from(A, "fe1", "db");
    expect_error("POST", request, "is open for writing by " A);
    fill(plain, 0, BLOCK_SIZE, 1);
    expect_error("POST", request, A ", which has the writer's lock");
    expect_error("POST", "/attachment {'shared':true}", A ", which has the writer's lock");
    leave(plain);
    expect_writer("");

    struct nbd_client *attached = write_with(attach("'host':'h2','shared':true"), "fe2");
    expect_reader(A);
    expect_refusal("fe1", "db+single", NBD_REP_ERR_POLICY, "h2 has attached the volume as shared");

    change("'multi_writer':true");
    plain = write_from(A, "fe1", "db");
    expect_error("PATCH", " {'multi_writer':false}", "two machines have volume db open");
    leave(attached);
    detach("only=h2&force");
    change("'multi_writer':false");
    expect_writer(A);
}

TEST(the_common_token_and_the_lock_exclude_each_other)
{
    struct nbd_client *early = enter_from(A, "fe1", "db");
    uint64_t token = attach("'shared':true");
    struct nbd_client *attached = write_with(token, "fe2");
    expect_reader(B);
    assert_int_equal(result_of(send_write(early, 0, BLOCK_SIZE, 2)), NBD_EPERM);
    leave(attached);

    char export[64];
    snprintf(export, sizeof export, "db+token=%" PRIx64, token);
    write_from(B, "fe1", "db");
    expect_refusal("fe2", export, NBD_REP_ERR_POLICY, B " has the writer's lock");
}

/* ---- live migrations ---- */

TEST(an_idle_guest_gets_the_lock_and_releases_it)
{
    struct nbd_client *source = write_from(A, "fe1", "db+single");
    change("'multi_writer':true");
    expect_writer("");
    struct nbd_client *target = enter_from(B, "fe2", "db+single");
    hang_up(source);
    pass_s(1);

    change("'multi_writer':false");
    expect_reader(A);
    expect_writer(B);
    leave(target);
    expect_writer("");
}

TEST(a_guest_that_is_between_two_connections_keeps_the_volume)
{
    for (unsigned is_canceled = 0; is_canceled < 2; is_canceled++) {
        struct nbd_client *source = write_from(A, "fe1", "db+single");
        change("'multi_writer':true");
        struct nbd_client *target = enter_from(B, "fe2", "db+single");
        leave(is_canceled ? target : source);
        pass_s(1);
        hang_up(is_canceled ? source : target);
        pass_s(20);

        change("'multi_writer':false");
        expect_writer(is_canceled ? A : B);
        leave(write_from(is_canceled ? A : B, "fe3", "db+single"));
    }
}

TEST(the_lock_is_not_given_to_a_machine_that_the_guest_may_have_left)
{
    for (unsigned source_leaves = 0; source_leaves < 2; source_leaves++) {
        struct nbd_client *source = write_from(A, "fe1", "db+single");
        change("'multi_writer':true");
        struct nbd_client *target = enter_from(B, "fe2", "db+single");
        pass_s(1);
        hang_up(target);
        pass_s(1);
        (source_leaves ? leave : hang_up)(source);
        pass_s(20);

        expect_error("PATCH", " {'multi_writer':false}", "may be between two connections");
        target = enter_from(B, "fe3", "db+single");
        change("'multi_writer':false");
        expect_writer(B);
        leave(target);
        expect_writer("");
    }
}

TEST(a_guest_returns_to_the_client_that_it_came_from)
{
    change("'clients':['plain:192.0.2.0/24','plain:127.0.0.0/8']");
    struct nbd_client *source = write_from(A, "fe1", "db+single");
    write_with(attach("'host':'h2','beside':'" A "'"), "fe2");
    leave(source);
    expect_writer("");

    attach("'host':'h2','migrate_to':'" A "'");
    expect_writer(A);
    write_from(A, "fe1", "db+single");
}

TEST(a_host_dismisses_a_client_that_has_disconnected)
{
    change("'clients':['plain:192.0.2.0/24','plain:127.0.0.0/8']");
    struct nbd_client *source = write_from(A, "fe1", "db+single");
    expect_error("DELETE", "/attachment?client=" A, "not attached exclusively");
    struct nbd_client *target = write_with(attach("'host':'h2','beside':'" A "'"), "fe2");
    expect_error("DELETE", "/attachment?client=" A, "is open for writing by " A);
    expect_error("DELETE", "/attachment?client=" B, "has the writer's lock, and not " B);

    hang_up(source);
    expect_writer(A);
    detach("client=" A);
    expect_refusal("fe1", "db+single", NBD_REP_ERR_POLICY, "attached exclusively to h2");
    fill(target, 0, BLOCK_SIZE, 3);
    assert_int_equal(json_number_or(show(), "barred_writers", 1), 0);
}

TEST(a_silent_client_that_has_not_written_keeps_no_host_out)
{
    struct nbd_client *idle = enter_from(A, "fe1", "db");
    set_links(A, true);
    pass_s(12);
    write_with(attach("'host':'h2','shared':true"), "fe2");
    set_links(A, false);
    assert_int_equal(result_of(send_write(idle, 0, BLOCK_SIZE, 9)), NBD_EPERM);
}

TEST(an_operator_fences_a_source_that_is_cut_off)
{
    struct nbd_client *source = write_from(A, "fe1", "db+single");
    change("'multi_writer':true");
    struct nbd_client *target = enter_from(B, "fe1", "db+single");
    set_links(A, true);
    send_write(source, 0, BLOCK_SIZE, 9);
    expect_error("PATCH", " {'multi_writer':false}", "`qbd detach db --host NAME --force`");

    detach("force&only=" A);
    change("'multi_writer':false");
    expect_writer(B);
    set_links(A, false);
    expect_disconnected(source);
    expect_bytes(target, 0, BLOCK_SIZE, 1);
}

TEST(a_guest_migrates_from_a_client_to_a_host)
{
    change("'clients':['plain:192.0.2.0/24','plain:127.0.0.0/8']");
    expect_error("POST", "/attachment {'host':'h2','beside':'" A "'}", "not have it open");

    struct nbd_client *source = enter_from(A, "fe1", "db+single");
    struct nbd_client *target = write_with(attach("'host':'h2','beside':'" A "'"), "fe2");
    fill(source, 0, BLOCK_SIZE, 2);
    use_machine(B);
    expect_refusal("fe1", "db", NBD_REP_ERR_POLICY, "attached exclusively to h2");
    assert_true(status_says("attached_twice"));

    leave(source);
    expect_writer("");
    use_machine(A);
    expect_refusal("fe1", "db+single", NBD_REP_ERR_POLICY, "attached exclusively to h2");
    fill(target, 0, BLOCK_SIZE, 3);
}

TEST(a_guest_migrates_from_a_host_to_a_client_and_the_token_never_returns)
{
    change("'clients':['plain:192.0.2.0/24','plain:127.0.0.0/8']");
    uint64_t token = attach("'host':'h2'");
    struct nbd_client *source = write_with(token, "fe2");
    expect_error("POST", "/attachment {'host':'h2','migrate_to':'10.0.0.1'}", "does not admit");

    attach("'host':'h2','migrate_to':'" B "'");
    struct nbd_client *target = enter_from(B, "fe1", "db+single");
    fill(source, 0, BLOCK_SIZE, 2);
    leave(source);
    pass_s(1);
    detach("host=h2");

    char export[64];
    snprintf(export, sizeof export, "db+token=%" PRIx64, token);
    expect_reader(A);
    expect_refusal("fe2", export, NBD_REP_ERR_POLICY, "stale token");
    fill(target, 0, BLOCK_SIZE, 3);
    leave(target);
    expect_writer("");

    expect_refusal("fe2", export, NBD_REP_ERR_POLICY, "stale token");
    ask("DELETE /v1/volumes/%" PRIu64 "?now", db);
}

TEST(a_canceled_migration_to_a_client_leaves_the_host_alone)
{
    change("'clients':['plain:192.0.2.0/24','plain:127.0.0.0/8']");
    struct nbd_client *source = write_with(attach("'host':'h2'"), "fe2");
    attach("'host':'h2','migrate_to':'" B "'");
    struct nbd_client *target = enter_from(B, "fe1", "db+single");

    attach("'host':'h2','beside':'h2'");
    expect_disconnected(target);
    expect_refusal("fe1", "db+single", NBD_REP_ERR_POLICY, "attached exclusively to h2");
    fill(source, 0, BLOCK_SIZE, 2);
    expect_error("POST", "/attachment {'host':'h2','migrate_to':'" B "'}", B " is fenced");
}

TEST(a_migration_with_a_client_needs_the_level,
     WITH(clients_setup_before_upgrade, clients_teardown))
{
    change("'clients':['plain:192.0.2.0/24']");
    attach("'host':'h2'");
    expect_error("POST", "/attachment {'host':'h2','migrate_to':'" B "'}", "format level 4");
}
