/* SPDX-License-Identifier: Apache-2.0 */
/* The sockets of attachments, at storage hosts and at the client host app. */
#include <inttypes.h>

#include "base/util/must.h"
#include "nbdserver/service/sockets.h"
#include "tests/lib/nbdserver/client_rig.h"

#define SOCKET "unix:/volumes/db.sock"

static struct service *app;

/* Starts the front end of the client host. */
static int set_up(void **state)
{
    clients_setup(state);
    struct service_options o = {
        .book = daemon_named("fe1")->book, .name = "app", .only_forwards = true};
    app = must_calloc(1, sizeof *app);
    service_init(app, sim_reactor_io(sim_reactor_new(cluster->world, "app", 256 * MIB)), &o, NULL);
    return 0;
}

static int tear_down(void **state)
{
    service_stop(app);
    pass_s(10);
    assert_true(service_free(app));
    return clients_teardown(state);
}

EACH_TEST(WITH(set_up, tear_down));

static struct attachment_socket *open_socket(struct service *s, struct export_name name)
{
    struct attachment_socket *k;
    s->options.host = s->options.name;
    name.group = name.group ? name.group : db;
    assert_int_equal(attachment_socket_open(s, SOCKET, &name, &k), 0);
    return k;
}

static struct nbd_client *attach(struct service *s)
{
    open_socket(s, (struct export_name){.volume = "db"});
    return enter(SOCKET, "");
}

static void admit_only(const char *host)
{
    struct group_command change = draft_change();
    TEXT_SET(change.membership.label.clients, host);
    assert_int_equal(run_change(&change), 0);
}

static void expect_write_within(struct nbd_client *c, unsigned seconds, uint8_t value)
{
    uint64_t began_ns = now_ns();
    fill(c, 0, 4096, value);
    assert_in_range(now_ns() - began_ns, 0, seconds * NS_PER_S);
    expect_bytes(c, 0, 4096, value);
}

TEST(a_socket_reaches_one_volume_as_its_host)
{
    enter("fe1", "db");
    admit_only("fe1");
    struct attachment_socket *k =
        open_socket(service_of("fe1"), (struct export_name){.volume = "old-name"});
    struct nbd_client *c = enter(SOCKET, "");
    fill(c, 0, 4096, 1);
    expect_refusal(SOCKET, "other", NBD_REP_ERR_UNKNOWN, "another volume");
    expect_refusal(SOCKET, "+id=8", NBD_REP_ERR_UNKNOWN, "another volume");
    expect_refusal(SOCKET, "old-name@monday", NBD_REP_ERR_UNKNOWN, "another volume");
    assert_int_equal(attachment_socket_status(k).n_clients, 1);
    attachment_socket_close(k);
    expect_disconnected(c);
}

TEST(the_socket_of_a_device_refuses_other_clients)
{
    open_socket(app, (struct export_name){.device = true});
    expect_refusal(SOCKET, "", NBD_REP_ERR_UNKNOWN, "belongs to a block device");
    fill(enter(SOCKET, "+device"), 0, 4096, 1);
}

TEST(an_attachment_works_while_its_host_reaches_no_replica)
{
    struct nbd_client *c = attach(service_of("fe1"));
    cut("fe1", ALL_DISKS);
    expect_write_within(c, 15, 1);
    repair_network();
    pass_s(20);
    assert_string_equal(holder(), "fe1");
    expect_bytes(c, 0, 4096, 1);
}

TEST(a_client_host_goes_to_the_holder_that_a_front_end_names)
{
    const char last_choice[] = {'f', 'e', (char)('1' + (shard_of_group(db, 3) + 2) % 3), 0};
    struct nbd_client *other = enter(last_choice, "db"), *c = attach(app);
    fill(c, 0, 4096, 1);
    expect_bytes(other, 0, 4096, 1);
    assert_false(db_at("fe1") && db_at("fe2") && db_at("fe3"));
    hang_up(c);
    pass_s(5);
    assert_true(list_empty(&app->forwarded));
}

TEST(a_client_host_leaves_a_holder_that_cannot_serve)
{
    struct nbd_client *c = attach(app);
    const char *first = holder();
    suspend(first);
    expect_write_within(c, 6, 1);
    resume(first);
    pass_s(10);
    cut(holder(), ALL_DISKS);
    expect_write_within(c, 9, 2);
}

TEST(a_client_host_replaces_a_stalled_connection)
{
    struct nbd_client *c = attach(app);
    const char *address = daemon_named(holder())->node.client_address;
    uint32_t watcher = sim_flow_next(cluster->world, "app", address, 0);
    uint32_t flow = sim_flow_next(cluster->world, "app", address, watcher);
    sim_flow_delay(cluster->world, flow);
    expect_write_within(c, 12, 1);
    fill(c, 0, 4096, 2);
    sim_flow_release(cluster->world, flow, NS_PER_S);
    pass_s(2);
    expect_bytes(c, 0, 4096, 2);
}

TEST(a_client_host_obeys_a_new_size_token_and_list)
{
    struct nbd_client *c = attach(app);
    ask("PATCH /v1/volumes/%" PRIu64 " {'size_bytes':8388608}", db);
    pass_s(1);
    fill(c, DB_BYTES, 4096, 1);
    struct group_command fence = draft_change();
    fence.membership.label.token++;
    assert_int_equal(run_change(&fence), EUSERS);
    fence.flags = COMMAND_FORCE;
    assert_int_equal(run_change(&fence), 0);
    expect_disconnected(c);
    c = enter(SOCKET, "");
    admit_only("another-host");
    expect_disconnected(c);
    expect_refusal(SOCKET, "", NBD_REP_ERR_POLICY, " is denied for ");
}

/* The operator may start the client's successor as soon as the command ends. */
TEST(no_write_of_a_removed_client_follows_the_new_list)
{
    struct nbd_client *c = enter("fe1", "db");
    struct group_command change = draft_change();
    TEXT_SET(change.membership.label.clients, "another-host");
    slow_writes(ALL_DISKS, 100);
    const struct command_reply *reply = begin_change(&change);
    for (unsigned i = 0; i < 100 && c->state == NBD_CLIENT_READY; i++, pass_ms(10))
        send_write(c, 0, 4096, 1);
    assert_int_equal(await_change(), 0);
    pass_s(1);
    assert_int_equal(peek_acceptor(daemon_named("d1")->machine, db)->commit,
                     reply->membership.slot);
}

TEST(a_client_host_reads_a_snapshot_through_another_front_end)
{
    struct export_name name = {0};
    json_t *snapshot = ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'s'}", db);
    assert_true(snapshot_id_parse(json_text_or(snapshot, "id", ""), &name.snapshot_id));
    open_socket(app, name);
    struct nbd_client *c = enter(SOCKET, "+ro");
    for (char fe[] = "fe1"; fe[2] <= '3'; fe[2]++)
        if (!list_empty(&service_of(fe)->snapshots))
            cut(fe, ALL_DISKS);
    expect_bytes(c, 0, 4096, 0);
}

TEST(a_client_host_waits_while_only_other_disks_answer)
{
    for (unsigned i = 0; i < 4; i++)
        add_disk("h1", RIG_DISK_BYTES);
    struct nbd_client *c = attach(app);
    power_off("m1 m2 m3");
    cut("fe1 fe2 fe3", ALL_DISKS);
    pass_s(40);
    repair_network();
    expect_write_within(c, 20, 1);
}

TEST(a_socket_shows_that_its_client_waits)
{
    struct attachment_socket *k = open_socket(app, (struct export_name){0});
    struct nbd_client *c = enter(SOCKET, "");
    power_off("fe1 fe2 fe3");
    struct request *write = send_write(c, 0, 4096, 1);
    pass_s(7);
    assert_true(attachment_socket_status(k).waits);
    start("fe1 fe2 fe3");
    pass_s(20);
    assert_true(result_of(write) == 0 && !attachment_socket_status(k).waits);
}

/* Asks at the holder, at a standby and at the client host. */
static void expect_code(struct export_name name, uint32_t type, enum nbd_refusal code)
{
    struct service *services[] = {service_of("fe1"), service_of("fe2"), app};
    for (unsigned i = 0; i < ARRAY_LEN(services); i++) {
        struct attachment_socket *k = open_socket(services[i], name);
        expect_refusal(SOCKET, "", type, "");
        assert_int_equal(attachment_socket_status(k).refusal, code);
        expect_refusal(SOCKET, "other", NBD_REP_ERR_UNKNOWN, "");
        assert_int_equal(attachment_socket_status(k).refusal, NBD_REFUSAL_OTHER);
        attachment_socket_close(k);
        pass_s(1);
    }
}

TEST(a_socket_shows_the_code_of_its_last_refusal)
{
    enter(local("fe1"), "db");
    expect_code((struct export_name){.has_token = true, .token = 99}, NBD_REP_ERR_POLICY,
                NBD_REFUSAL_STALE_TOKEN);
    expect_code((struct export_name){.group = 8}, NBD_REP_ERR_UNKNOWN, NBD_REFUSAL_NO_VOLUME);
    expect_code((struct export_name){.snapshot_id = {{1}}}, NBD_REP_ERR_UNKNOWN,
                NBD_REFUSAL_NO_SNAPSHOT);
    admit_only("another-host");
    expect_code((struct export_name){0}, NBD_REP_ERR_POLICY, NBD_REFUSAL_NOT_LISTED);
}

/* Its volume may be a claim whose pod has moved to another node. */
TEST(a_fenced_host_is_not_advised_to_join_the_client_list)
{
    enter(local("fe1"), "db");
    admit_only("another-host");
    struct attachment_socket *k = open_socket(app, (struct export_name){0});
    expect_refusal(SOCKET, "", NBD_REP_ERR_POLICY, "run `qbd volume allow");
    attachment_socket_close(k);
    pass_s(1);
    k = open_socket(app, (struct export_name){.has_token = true, .token = 99});
    expect_refusal(SOCKET, "", NBD_REP_ERR_POLICY, "this host was fenced");
    assert_int_equal(attachment_socket_status(k).refusal, NBD_REFUSAL_NOT_LISTED);
}

/* ---- the writes of guests on full disks ---- */

static uint64_t filler;

/* Returns the socket of a guest for db, whose first MiB has data. No disk has space left. */
static struct attachment_socket *fill_disks(struct service *s, struct export_name name)
{
    struct nbd_client *c = enter("fe1", "db");
    fill(c, 0, MIB, 1);
    filler = id_of(ask("POST /v1/volumes {'name':'filler','size_bytes':134217728}"));
    struct nbd_client *other = enter("fe1", "filler");
    for (unsigned round = 0, at = 0; round < 3; round++, pass_s(20))
        while (result_of(send_write(other, at, MIB / 8, 1)) == 0)
            at += MIB / 8;
    leave(other); /* After a reset, the writer's lock would keep make_room() from deleting it. */
    /* Each volume has its own credit, and a checkpoint returns some space. */
    for (unsigned round = 0, at = 3 * MIB; round < 3; round++, pass_s(20))
        while (result_of(send_write(c, at, MIB / 8, 1)) == 0)
            at += MIB / 8;
    struct attachment_socket *k = open_socket(s, name);
    attachment_socket_wait_for_space(k);
    return k;
}

static void make_room(void)
{
    ask("DELETE /v1/volumes/%" PRIu64, filler); /* The manager must empty the trash. */
}

static void check_that_writes_wait(struct service *s)
{
    struct request *q[16];
    struct attachment_socket *k = fill_disks(s, (struct export_name){.volume = "db"});
    struct nbd_client *c = enter(SOCKET, "");
    for (unsigned i = 0; i < ARRAY_LEN(q); i++)
        q[i] = send_write(c, MIB + i * (MIB / 8), MIB / 8, 2);
    pass_s(30);
    assert_true(attachment_socket_status(k).waits);
    expect_problem("no_space", "", "qbd volume delete NAME --now");
    if (s != app)
        assert_non_null(strstr(
            json_text_or(expect_problem("requests_wait", s->options.name, ""), "message", ""),
            "need space"));
    fill(c, 0, MIB / 8, 3);
    expect_bytes(c, 0, MIB / 8, 3);
    assert_int_equal(run_request(c, NBD_CMD_FLUSH, 0, 0), 0);
    assert_int_equal(run_request(c, NBD_CMD_TRIM, 4 * MIB - BLOCK_SIZE, BLOCK_SIZE), 0);
    struct request *later = send_request(c, NBD_CMD_WRITE_ZEROES, MIB, BLOCK_SIZE);
    if (s == app) {
        power_off(holder());
        pass_s(20);
    }
    pass_s(5);
    for (unsigned i = 0; i < ARRAY_LEN(q); i++)
        assert_false(q[i]->is_done || later->is_done);

    make_room();
    uint64_t first_ns = UINT64_MAX;
    for (unsigned i = 0; i < ARRAY_LEN(q); i++) {
        assert_int_equal(result_of(q[i]), 0);
        first_ns = min_u64(first_ns, q[i]->sent_ns + q[i]->took_ns);
    }
    assert_in_range(now_ns() - first_ns, 0, 3 * NS_PER_S);
    assert_int_equal(result_of(later), 0);
    expect_bytes(c, MIB, BLOCK_SIZE, 0);
    expect_bytes(c, MIB + BLOCK_SIZE, 2 * MIB - BLOCK_SIZE, 2);
    assert_int_equal(s->nbd.space_waiters_bytes, 0);
}

TEST(the_writes_of_a_guest_wait_for_space_at_the_holder)
{
    check_that_writes_wait(service_of("fe1"));
}

TEST(the_writes_of_a_guest_wait_for_space_at_a_standby)
{
    check_that_writes_wait(service_of("fe2"));
}

TEST(the_writes_of_a_guest_wait_for_space_at_a_client_host_across_a_failover)
{
    check_that_writes_wait(app);
}

TEST(a_wait_for_space_ends_with_its_time_limit_or_a_shrink)
{
    fill_disks(app, (struct export_name){.volume = "db"});
    struct request *patient = send_write(enter(SOCKET, ""), 3 * MIB, MIB, 2);
    struct request *q = send_write(enter(SOCKET, "+fail-after=20"), MIB, MIB, 2);
    assert_int_equal(result_of(q), NBD_ENOSPC);
    assert_in_range(q->took_ns, 20 * NS_PER_S, 22 * NS_PER_S);
    assert_false(patient->is_done);
    struct group_command change = draft_change();
    change.membership.size_blocks /= 2;
    assert_int_equal(run_change(&change), 0);
    assert_int_equal(result_of(patient), NBD_ENOSPC);
}

TEST(a_write_that_waits_for_space_ends_unanswered_with_its_connection)
{
    struct attachment_socket *k = fill_disks(app, (struct export_name){.volume = "db"});
    for (unsigned way = 0; way < 4; way++) {
        struct nbd_client *c = enter(SOCKET, "");
        struct request *q = send_write(c, 2 * MIB, MIB, 2);
        pass_s(10);
        if (way == 0) {
            hang_up(c);
        } else if (way == 1) {
            struct label before = draft_change().membership.label;
            admit_only("fe1");
            expect_disconnected(c);
            admit_only(before.clients);
            pass_s(10);
        } else if (way == 2) {
            attachment_socket_close(k);
            attachment_socket_wait_for_space(
                open_socket(app, (struct export_name){.volume = "db"}));
        } else {
            nbd_server_shutdown(&app->nbd, NULL);
        }
        assert_int_equal(result_of(q), UNANSWERED);
        pass_s(1);
        assert_true(app->nbd.requests_out == 0 && app->nbd.space_waiters_bytes == 0);
    }
    make_room();
    pass_s(60);
    expect_bytes(enter("fe1", "db"), 2 * MIB, MIB, 0);
}

TEST(writes_that_wait_for_space_leave_the_memory_to_other_volumes)
{
    fill_disks(app, (struct export_name){.volume = "db"});
    app->nbd.payload_limit_bytes = 4 * MIB;
    struct nbd_client *c = enter(SOCKET, "");
    struct request *last = NULL;
    for (unsigned i = 0; i < 24; i++, pass_s(1))
        last = send_write(c, MIB + i * (MIB / 8), MIB / 8, 2);
    assert_in_range(app->nbd.payload_bytes, 1, MIB);
    make_room();
    assert_int_equal(result_of(last), 0);
}

TEST(writes_that_wait_for_space_leave_the_emergency_space_to_other_volumes)
{
    fill_disks(app, (struct export_name){.volume = "db"});
    struct nbd_client *c = enter(SOCKET, "");
    for (unsigned i = 0; i < 8; i++)
        send_write(c, MIB + i * (MIB / 8), MIB / 8, 2);
    struct request *small = NULL;
    for (unsigned at = 2 * MIB; !small || small->is_done; at += 16384, pass_ms(1000))
        small = send_write(c, at, 16384, 2);
    pass_s(60);
    assert_false(small->is_done);
}
