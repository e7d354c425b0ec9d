/* SPDX-License-Identifier: Apache-2.0 */
/* Clients on unix sockets, at storage hosts and at a client host (docs/internals/failover.md). */
#include "tests/lib/nbdserver/fronts.h"

#include "base/util/text.h"
#include "nbdserver/service/sockets.h"
#include "nbdserver/volume/volume_internal.h"

static struct client a, b;
static struct front app;        /* The front end of a client host. */
static struct harness attached; /* For the clients of the attachment's socket. */
static const struct export_name vol0 = {.volume = "vol0", .group = GROUP};

static struct attachment_socket *attach_at(struct front *f, const struct export_name *name)
{
    struct attachment_socket *k;
    attached = front[0].h;
    attached.address = "unix:/volumes/vol0.sock";
    assert_int_equal(attachment_socket_open(&f->service, attached.address, name, &k), 0);
    return k;
}

static int with_client_host(void **state)
{
    fronts_begin(state);
    app.sim = sim_reactor_new(rig->world, "app", 1u << 30);
    struct service_options o = {.book = rig->book, .name = "app", .only_forwards = true};
    service_init(&app.service, sim_reactor_io(app.sim), &o, NULL);
    return 0;
}

static int end_client_host(void **state)
{
    client_close(&a);
    run_s(5);
    assert_true(list_empty(&app.service.forwarded));
    service_stop(&app.service);
    run_s(1);
    assert_true(service_free(&app.service));
    sim_reactor_free(app.sim);
    return fronts_end(state);
}

static void isolate(unsigned i, bool is_isolated)
{
    for (unsigned k = 0; k < REPLICAS; k++)
        (is_isolated ? cut : heal)(rig, i, k);
}

static struct membership open_at(unsigned i)
{
    assert_int_equal(command(i, COMMAND_OPEN, 0, rig->members), 0);
    return reply.membership;
}

static unsigned holder(void)
{
    assert_int_equal(holds(0) + holds(1) + holds(2), 1);
    return holds(1) + 2 * holds(2);
}

static void expect_socket_refusal(const char *name, uint32_t type, const char *text)
{
    client_greet(&b, &attached, 3);
    send_go(&b, NBD_OPT_GO, name);
    expect_option_error(&b, NBD_OPT_GO, type, text);
    client_close(&b);
}

/* ---- failover and handover ---- */

TEST(a_fenced_holder_repeats_the_requests_of_its_local_clients, WITH(fronts_begin, fronts_end))
{
    enter_local(&a, 0, "vol0");
    enter(&b, 1, "vol0+ro");
    isolate(0, true);
    send_write(&a, 0, 1, 100, pattern, 9000);
    run_s(5);
    assert_true(holds(1));
    isolate(0, false);
    run_s(15);
    expect_reply(&a, true, NBD_CMD_WRITE, 1, 0);
    expect_read(&b, true, 0, 100, 9000, pattern);
    client_close(&a);
    client_close(&b);
}

TEST(the_holder_follows_a_migrated_writer, WITH(fronts_begin, fronts_end))
{
    enter_local(&a, 0, "vol0");
    enter_local(&b, 1, "vol0");
    run_s(10);
    assert_int_equal(holder(), 0);
    client_close(&a);
    for (unsigned i = 0; i < 100; i++) {
        do_write(&b, true, 0, pattern + i, 4096);
        run_ms(&front[0].h, 50);
    }
    assert_int_equal(holder(), 1);
    client_close(&b);
}

TEST(the_holder_stays_for_readers_and_for_writers_on_two_hosts, WITH(fronts_begin, fronts_end))
{
    struct client reader, second;
    enter_local(&a, 0, "vol0");
    enter_local(&reader, 1, "vol0+ro");
    client_close(&a);
    run_s(10);
    assert_int_equal(holder(), 0);
    enter_local(&b, 1, "vol0");
    enter_local(&second, 2, "vol0");
    run_s(10);
    assert_int_equal(holder(), 0);
    client_close(&b);
    client_close(&second);
    client_close(&reader);
}

TEST(the_holder_does_not_follow_to_a_host_without_replicas, WITH(fronts_begin, fronts_end))
{
    enter_local(&a, 0, "vol0");
    enter_local(&b, 1, "vol0");
    isolate(1, true);
    run_s(5);
    client_close(&a);
    run_s(20);
    do_write(&b, true, 0, pattern, 4096);
    assert_int_equal(holder(), 0);
    isolate(1, false);
    client_close(&b);
}

/* ---- the barrier and fencing ---- */

TEST(a_client_that_has_hung_up_does_not_block_the_volume, WITH(fronts_begin, fronts_end))
{
    enter_local(&a, 0, "vol0");
    struct membership m = open_at(0);
    m.label.limit.kib_per_s = 1;
    assert_int_equal(command(0, COMMAND_CHANGE, 0, m), 0);
    do_write(&a, true, 0, pattern, 24 << 10);
    send_write(&a, 0, 1, 0, pattern + 1, 4096); /* It would wait for 24 s. */
    run_s(1);
    client_close(&a);
    enter_local(&b, 0, "vol0");
    run_s(30);
    expect_read(&b, true, 0, 0, 4096, pattern);
    client_close(&b);
}

/* C10: the operator who has removed a client may start its successor as soon as the command ends.
 */
TEST(no_write_of_a_removed_client_follows_the_new_list, WITH(fronts_begin, fronts_end))
{
    enter(&a, 0, "vol0");
    struct group_command o = {.verb = COMMAND_CHANGE, .membership = open_at(0)};
    TEXT_SET(o.membership.label.clients, "another-host");
    for (unsigned i = 0; i < REPLICAS; i++)
        rig->replica[i].durable_ns = (struct sim_range){100 * NS_PER_MS, 100 * NS_PER_MS};
    n_replies = 0;
    send_command(0, GROUP, &o);
    for (unsigned i = 0; n_replies == 0; i++) {
        if (!a.gone)
            send_write(&a, 0, i, 0, pattern, 4096);
        run_ms(&front[0].h, 10);
    }
    run_s(1);
    assert_true(reply.error == 0 && a.gone);
    assert_int_equal(service_find_group(&front[0].service, GROUP)->lead->chosen,
                     reply.membership.slot);
    client_close(&a);
}

TEST(a_request_fails_after_its_own_time_limit_and_not_earlier, WITH(fronts_begin, fronts_end))
{
    enter_local(&a, 0, "vol0+fail-after=8");
    enter_local(&b, 0, "vol0");
    isolate(0, true);
    send_write(&b, 0, 1, 0, pattern, 4096);
    run_s(10);
    send_write(&a, 0, 1, 8192, pattern, 4096);
    run_s(7);
    assert_int_equal(unread(&a), 0);
    expect_reply(&a, true, NBD_CMD_WRITE, 1, NBD_EIO);
    isolate(0, false);
    expect_reply(&b, true, NBD_CMD_WRITE, 1, 0);
    client_close(&a);
    client_close(&b);
}

/* C7: the rest of a long trim would otherwise follow the writes of the client's next connection. */
TEST(a_single_connection_leaves_no_write_behind, WITH(fronts_begin, fronts_end))
{
    enter(&a, 0, "vol0+single");
    do_write(&a, true, 0, pattern, 4096);
    isolate(0, true);
    send_write(&a, 0, 1, 0, pattern + 1, 512); /* It gets no slot before the block is read. */
    send_request(&a, NBD_CMD_DISC, 0, 2, 0, 0);
    enter(&b, 0, "vol0+single");
    sim_flow_break(rig->world, sim_flow_of(a.conn) ^ 1);
    run_ms(&front[0].h, 10);
    send_write(&b, 0, 3, 4096, pattern, 4096);
    run_ms(&front[0].h, 10);
    isolate(0, false);
    run_s(5);
    expect_reply(&b, true, NBD_CMD_WRITE, 3, 0);
    expect_read(&b, true, 0, 0, 4096, pattern);
    client_close(&a);
    client_close(&b);
}

TEST(only_a_write_replaces_a_single_connection, WITH(fronts_begin, fronts_end))
{
    assert_false(enter(&a, 0, "vol0+single") & NBD_FLAG_CAN_MULTI_CONN);
    enter(&b, 1, "vol0+single");
    do_write(&a, true, 0, pattern, 4096);
    expect_read(&b, true, 0, 0, 4096, pattern);
    expect_alive(&a, true);
    do_write(&b, true, 0, pattern, 4096);
    expect_end(&a);
    client_close(&a);
    client_close(&b);
}

/* ---- the sockets of attachments ---- */

TEST(a_socket_reaches_one_volume_as_its_host, WITH(fronts_begin, fronts_end))
{
    struct membership m = open_at(0);
    TEXT_SET(m.label.clients, "frontend-1");
    TEXT_SET(m.label.name, "renamed");
    assert_int_equal(command(0, COMMAND_CHANGE, 0, m), 0);
    struct attachment_socket *k = attach_at(&front[0], &vol0);
    client_enter(&a, &attached, "", true);
    do_write(&a, true, 0, pattern, 4096);
    expect_socket_refusal("other", NBD_REP_ERR_UNKNOWN, "another volume");
    expect_socket_refusal("+id=8", NBD_REP_ERR_UNKNOWN, "another volume");
    expect_socket_refusal("vol0@monday", NBD_REP_ERR_UNKNOWN, "another volume");
    assert_int_equal(attachment_socket_status(k).n_clients, 1);
    attachment_socket_close(k);
    expect_end(&a);
    client_close(&a);
}

TEST(an_attachment_works_while_its_host_reaches_no_replica, WITH(fronts_begin, fronts_end))
{
    attach_at(&front[0], &vol0);
    client_enter(&a, &attached, "", true);
    isolate(0, true);
    send_write(&a, 0, 1, 0, pattern, 4096);
    run_s(15);
    expect_reply(&a, true, NBD_CMD_WRITE, 1, 0);
    isolate(0, false);
    run_s(20);
    assert_int_equal(holder(), 0);
    expect_read(&a, true, 0, 0, 4096, pattern);
    client_close(&a);
}

/* ---- a client host ---- */

static void enter_at_client_host(void)
{
    attach_at(&app, &vol0);
    client_enter(&a, &attached, "", true);
    do_write(&a, true, 0, pattern, 4096);
}

static void expect_write_within(unsigned seconds)
{
    send_write(&a, 0, 1, 0, pattern + 1, 4096);
    run_s(seconds);
    assert_true(unread(&a) > 0);
    expect_reply(&a, true, NBD_CMD_WRITE, 1, 0);
    expect_read(&a, true, 0, 0, 4096, pattern + 1);
}

TEST(a_client_host_finds_the_holder)
{
    unsigned last_choice = (shard_of_group(GROUP, FRONTS) + 2) % FRONTS;
    enter(&b, last_choice, "vol0");
    enter_at_client_host();
    expect_read(&b, true, 0, 0, 4096, pattern);
    assert_null(service_find_group(&front[(last_choice + 2) % FRONTS].service, GROUP));
    client_close(&b);
}

TEST(a_client_host_leaves_a_suspended_holder)
{
    enter_at_client_host();
    unsigned old = holder();
    sim_pause(front[old].sim);
    expect_write_within(6);
    sim_resume(front[old].sim);
}

TEST(a_client_host_leaves_a_holder_that_reaches_no_replica)
{
    enter_at_client_host();
    unsigned old = holder();
    isolate(old, true);
    expect_write_within(8);
    isolate(old, false);
}

TEST(a_client_host_replaces_a_stalled_flow)
{
    enter_at_client_host();
    const char *address = front[holder()].node.client_address;
    uint32_t watcher = sim_flow_next(rig->world, "app", address, 0);
    uint32_t flow = sim_flow_next(rig->world, "app", address, watcher);
    sim_flow_delay(rig->world, flow);
    expect_write_within(12);
    do_write(&a, true, 0, pattern + 2, 4096);
    sim_flow_release(rig->world, flow, NS_PER_S);
    run_s(2);
    expect_read(&a, true, 0, 0, 4096, pattern + 2);
}

TEST(a_client_host_learns_a_new_size)
{
    struct membership m = open_at(0);
    m.size_blocks /= 2;
    assert_int_equal(command(0, COMMAND_CHANGE, 0, m), 0);
    enter_at_client_host();
    m = open_at(holder());
    m.size_blocks *= 2;
    assert_int_equal(command(holder(), COMMAND_CHANGE, 0, m), 0);
    run_s(1);
    do_write(&a, true, VOLUME_BYTES - 4096, pattern, 4096);
}

TEST(a_new_token_disconnects_the_client_of_a_client_host)
{
    enter_at_client_host();
    struct membership m = open_at(holder());
    m.label.token++;
    assert_int_equal(command(holder(), COMMAND_CHANGE, 0, m), EUSERS);
    assert_int_equal(command(holder(), COMMAND_CHANGE, COMMAND_FORCE, m), 0);
    expect_end(&a);
}

TEST(a_removed_client_host_is_told_the_reason)
{
    enter_at_client_host();
    struct membership m = open_at(holder());
    TEXT_SET(m.label.clients, "another-host");
    assert_int_equal(command(holder(), COMMAND_CHANGE, 0, m), 0);
    expect_end(&a);
    expect_socket_refusal("", NBD_REP_ERR_POLICY, " is denied for ");
}

TEST(a_client_host_reads_a_snapshot_through_another_front_end)
{
    struct group_command o = {.verb = COMMAND_CHANGE, .membership = open_at(0)};
    o.table_change =
        (struct table_change){.verb = TABLE_SNAPSHOT, .id = snapshot_id("s"), .name = "s"};
    assert_int_equal(run_command(0, &o), 0);
    fake_finder_add(&manager, GROUP, "vol0", &rig->members);
    attach_at(&app, &(struct export_name){.group = GROUP, .snapshot_id = snapshot_id("s")});
    client_enter(&a, &attached, "", true);
    isolate(shard_of_group(GROUP, FRONTS), true);
    send_request(&a, NBD_CMD_READ, 0, 1, 0, 4096);
    run_s(25);
    assert_true(unread(&a) > 0);
    assert_int_equal(take_reply(&a, true, NBD_CMD_READ, 0, 0, 4096, buffer).error, 0);
    isolate(shard_of_group(GROUP, FRONTS), false);
}

TEST(a_client_host_waits_while_only_other_disks_answer)
{
    static struct fake_finder other[REPLICAS + 1];
    for (unsigned i = 0; i < ARRAY_LEN(other); i++)
        fake_finder_open(&other[i], rig->world, rig->book, ROLE_REPLICA,
                         (char[]){(char)('p' + i), 0});
    manager.is_mute = true;
    enter_at_client_host();
    for (unsigned i = 0; i < FRONTS; i++)
        isolate(i, true);
    run_s(40);
    for (unsigned i = 0; i < FRONTS; i++)
        isolate(i, false);
    expect_write_within(20);
}

TEST(a_socket_shows_that_its_client_waits)
{
    struct attachment_socket *k = attach_at(&app, &vol0);
    client_enter(&a, &attached, "", true);
    for (unsigned i = 0; i < FRONTS; i++)
        sim_cut(rig->world, "app", front[i].node.name);
    send_write(&a, 0, 1, 0, pattern, 4096);
    run_s(7);
    assert_true(attachment_socket_status(k).waits);
    for (unsigned i = 0; i < FRONTS; i++)
        sim_heal(rig->world, "app", front[i].node.name);
    run_s(20);
    expect_reply(&a, true, NBD_CMD_WRITE, 1, 0);
    assert_false(attachment_socket_status(k).waits);
}

/* Asks at a client host, and at each storage host, whether it holds the volume or stands by. */
static void expect_code(struct export_name name, uint32_t type, enum nbd_refusal code)
{
    for (unsigned i = 0; i <= FRONTS; i++) {
        struct attachment_socket *k = attach_at(i < FRONTS ? &front[i] : &app, &name);
        expect_socket_refusal("", type, "");
        assert_int_equal(attachment_socket_status(k).refusal, code);
        client_greet(&b, &attached, 3);
        assert_int_equal(attachment_socket_status(k).refusal, NBD_REFUSAL_OTHER);
        client_close(&b);
        attachment_socket_close(k);
        run_s(1);
    }
}

TEST(a_socket_shows_the_code_of_its_last_refusal)
{
    enter_local(&a, 0, "vol0");
    expect_code((struct export_name){.group = GROUP, .has_token = true, .token = 99},
                NBD_REP_ERR_POLICY, NBD_REFUSAL_STALE_TOKEN);
    expect_code((struct export_name){.group = GROUP + 1}, NBD_REP_ERR_UNKNOWN,
                NBD_REFUSAL_NO_VOLUME);
    expect_code((struct export_name){.group = GROUP, .snapshot_id = snapshot_id("s")},
                NBD_REP_ERR_UNKNOWN, NBD_REFUSAL_NO_SNAPSHOT);
    struct membership m = open_at(holder());
    TEXT_SET(m.label.clients, "another-host");
    assert_int_equal(command(holder(), COMMAND_CHANGE, 0, m), 0);
    expect_code(vol0, NBD_REP_ERR_POLICY, NBD_REFUSAL_NOT_LISTED);
}

TEST(the_socket_of_a_device_refuses_other_clients)
{
    attach_at(&app, &(struct export_name){.group = GROUP, .device = true});
    expect_socket_refusal("", NBD_REP_ERR_UNKNOWN, "belongs to a block device");
    client_enter(&a, &attached, "+device", true);
    do_write(&a, true, 0, pattern, 4096);
}

EACH_TEST(WITH(with_client_host, end_client_host));
ALL_TESTS(WITH(harness_buffers_make, harness_buffers_free));
