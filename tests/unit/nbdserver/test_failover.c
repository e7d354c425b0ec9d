/* SPDX-License-Identifier: Apache-2.0 */
/* Clients of standbys, and changes of the holder (docs/internals/failover.md). */
#include <inttypes.h>

#include "nbdserver/service/served.h"
#include "tests/sim/checks/history.h"
#include "tests/lib/nbdserver/client_rig.h"

EACH_TEST(WITH(clients_setup, clients_teardown));

static size_t count_outages(const char *frontend)
{
    return json_array_size(json_object_get(status_peek(service_of(frontend)), "outages"));
}

TEST(a_standby_serves_through_the_holder)
{
    struct nbd_client *a = enter("fe1", "db"), *b = enter("fe2", "db");
    fill(a, 100, 9000, 1);
    expect_bytes(b, 100, 9000, 1);
    fill(b, 100, 9000, 2);
    expect_bytes(a, 100, 9000, 2);
    assert_int_equal(run_request(b, NBD_CMD_WRITE_ZEROES, 0, 8192), 0);
    assert_int_equal(run_request(b, NBD_CMD_TRIM, 8192, 8192), 0);
    assert_int_equal(run_request(b, NBD_CMD_FLUSH, 0, 0), 0);
    expect_bytes(a, 0, 16384, 0);
    expect_refusal("fe2", "db+holder", NBD_REP_ERR_POLICY, "held by fe1");
}

TEST(only_a_lasting_loss_of_the_holder_or_the_replicas_is_an_outage)
{
    enter("fe1", "db");
    enter("fe2", "db");
    pass_s(10);
    assert_int_equal(count_outages("fe2"), 0);
    cut("fe1", "fe2");
    pass_s(7);
    assert_true(count_outages("fe1") == 0 && count_outages("fe2") == 1);
    cut("fe1 fe2 fe3", ALL_DISKS);
    pass_s(3);
    assert_int_equal(count_outages("fe1"), 0);
    pass_s(7);
    assert_int_equal(count_outages("fe1"), 1);
    repair_network();
    pass_s(15);
    assert_int_equal(count_outages("fe1") + count_outages("fe2"), 0);
}

/* A remote client with an unanswered write is disconnected. The others notice only a pause. */
TEST(a_standby_takes_over_with_its_clients)
{
    enter("fe1", "db");
    struct nbd_client *reader = enter("fe2", "db"), *writer = enter("fe2", "db"),
                      *gone = enter("fe2", "db");
    ask("PATCH /v1/volumes/%" PRIu64 " {'size_bytes':8388608}", db);
    pass_s(1);
    fill(writer, DB_BYTES, 4096, 8);
    cut("fe1", ALL_DISKS);
    struct request *write = send_write(writer, 0, 4096, 9),
                   *read = send_request(reader, NBD_CMD_READ, DB_BYTES, 1);
    pass_ms(50);
    cluster_crash_frontend(daemon_named("fe1")->frontend, SIM_KILL);
    pass_ms(100);
    send_write(gone, DB_BYTES, 4096, 2); /* It waits for a holder, and ends with its client. */
    pass_ms(100);
    hang_up(gone);
    expect_bytes(reader, DB_BYTES, 4096, 8);
    assert_true(result_of(write) == UNANSWERED && result_of(read) == 0 && read->io.data[0] == 8);
    fill(reader, 0, 4096, 10);
    expect_bytes(reader, DB_BYTES, 4096, 8);
}

static void damage_once(void *user, const char *host, uint32_t conn, const char *address,
                        const struct segment *segs, unsigned n)
{
    bool *is_damaged = user;
    for (const struct segment *s = segs; s < segs + n && !*is_damaged; s++) {
        *is_damaged = strcmp(host, "fe1") == 0 && s->buf && s->len == BLOCK_SIZE;
        if (*is_damaged)
            s->buf->data[(const uint8_t *)s->ptr - s->buf->data + 100] ^= 1;
    }
}

/* The front end would repeat a local client's write from the damaged buffer. */
TEST(a_write_that_changes_in_memory_disconnects_even_a_local_client)
{
    static bool is_damaged;
    struct nbd_client *c = enter(local("fe1"), "db");
    fill(c, 0, BLOCK_SIZE, 1);
    sim_set_tap(cluster->world, &(struct sim_tap){.sent = damage_once, .user = &is_damaged});
    assert_int_equal(result_of(send_write(c, 0, BLOCK_SIZE, 2)), UNANSWERED);
    c = enter(local("fe1"), "db");
    expect_bytes(c, 0, BLOCK_SIZE, 1);
    fill(c, 0, BLOCK_SIZE, 2);
}

TEST(a_standby_forgets_a_size_that_was_not_committed)
{
    send_request(enter("fe1", "db"), NBD_CMD_TRIM, 3 * MIB, 4096); /* The shrink waits for it. */
    await_message(hold(NULL, "fe1", MSG_ACCEPTED));
    struct group_command shrink = draft_change(), withdrawal = shrink;
    shrink.membership.size_blocks /= 2;
    begin_change(&shrink);
    struct nbd_client *c = enter("fe2", "db+ro");
    assert_int_equal(c->size_bytes, DB_BYTES / 2);
    assert_int_equal(run_change(&withdrawal), EAGAIN); /* This is the reply to the shrink. */
    release_messages();
    pass_s(3);
    expect_bytes(c, 0, DB_BYTES, 0);
}

TEST(the_time_limit_applies_at_a_standby_without_a_holder)
{
    enter("fe1", "db");
    struct nbd_client *c = enter("fe2", "db+fail-after=4");
    cut("fe2 fe3", ALL_DISKS);
    cluster_stop_frontend(daemon_named("fe1")->frontend);
    pass_s(1);
    struct request *read = send_request(c, NBD_CMD_READ, 0, 512),
                   *write = send_write(c, 100, 9000, 2);
    assert_true(result_of(read) == NBD_EIO && result_of(write) == NBD_EIO);
    assert_true(min_u64(read->took_ns, write->took_ns) >= 4 * NS_PER_S);
}

/* A client takes an error as final, but tries another front end after a disconnection. */
TEST(a_holder_stops_cleanly)
{
    struct nbd_client *direct = enter("fe1", "db+holder"), *relayed = enter("fe2", "db"),
                      *idle = enter("fe2", "db");
    slow_writes(ALL_DISKS, 300);
    struct request *before[] = {send_write(direct, 0, 4096, 3), send_write(relayed, 4096, 4096, 3)};
    pass_ms(100);
    cluster_stop_frontend(daemon_named("fe1")->frontend);
    pass_ms(50);
    struct request *after[] = {send_write(direct, 0, 4096, 4), send_write(relayed, 4096, 4096, 4)};
    slow_writes(ALL_DISKS, 1);
    for (unsigned i = 0; i < 2; i++)
        assert_true(result_of(before[i]) == 0 && result_of(after[i]) == UNANSWERED);
    expect_bytes(idle, 0, 8192, 3);
    assert_in_range(now_ns() - before[0]->sent_ns, 0,
                    LEASE_DEFAULT_MS * NS_PER_MS); /* It released the lease. */
}

TEST(without_a_majority_a_holder_stops_after_a_time_limit)
{
    struct nbd_client *c = enter("fe1", "db");
    cut("fe1", "d1 d2");
    struct request *write = send_write(c, 0, 4096, 1);
    pass_ms(10);
    cluster_stop_frontend(daemon_named("fe1")->frontend);
    assert_int_equal(result_of(write), UNANSWERED);
    assert_in_range(write->took_ns, SERVICE_DRAIN_TIMEOUT_NS, SERVICE_DRAIN_TIMEOUT_NS + NS_PER_S);
    pass_s(2);
    assert_null(service_of("fe1"));
}

TEST(a_refused_standby_retries_at_intervals)
{
    enter("fe1", "db");
    enter("fe2", "db");
    const struct served_volume *standby = hash_get(&service_of("fe2")->by_group, db);
    service_of("fe1")->nbd.connections_max = 1;
    sim_reset(cluster->world, "fe1", "fe2");
    pass_s(1);
    assert_in_range(standby->relay.watcher.link.n_handshakes, 8, 12);
}

/* ---- fencing ---- */

TEST(clients_of_a_volume_that_another_took_are_dropped)
{
    for (unsigned i = 0; i < 4; i++) {
        const char *old = i % 2 ? "fe2" : "fe1", *new = i % 2 ? "fe1" : "fe2";
        struct nbd_client *a = enter(old, i ? "db" : "db+holder"), *b = enter(new, "db");
        if (i < 2)
            cut(old, ALL_DISKS);
        else
            suspend(old);
        struct request *whole = send_write(a, 0, 4096, 99), *part = send_write(a, 100, 100, 99);
        pass_s(8);
        fill(b, 0, 8192, i + 1);
        repair_network();
        if (i >= 2)
            resume(old);
        assert_true(result_of(whole) != 0 && result_of(part) != 0);
        expect_disconnected(a);
        expect_bytes(enter(old, "db"), 0, 8192, i + 1);
        assert_string_equal(volume_holder(db_at(old)), new);
    }
}

TEST(a_fenced_holder_repeats_the_requests_of_its_local_clients)
{
    struct nbd_client *a = enter(local("fe1"), "db"), *b = enter("fe2", "db+ro");
    cut("fe1", ALL_DISKS);
    struct request *write = send_write(a, 100, 9000, 1);
    pass_s(5);
    assert_string_equal(holder(), "fe2");
    repair_network();
    assert_int_equal(result_of(write), 0);
    expect_bytes(b, 100, 9000, 1);
}

/* Only d3 has the two entries. In the other order, the merged block would undo the later write. */
TEST(after_a_failed_takeover_the_holder_proposes_its_writes_again_in_order)
{
    struct nbd_client *c = enter("fe1", "db");
    power_off("fe3");
    drop("fe1", "d1 d2", ANY_MESSAGE);
    struct request *part = send_write(c, 100, 100, 1), *whole = send_write(c, 0, BLOCK_SIZE, 2);
    pass_ms(200);
    power_off("d3");
    dial("fe2", "db+ro");
    await_message(drop("fe2", NULL, MSG_ACCEPT));
    cluster_crash_frontend(daemon_named("fe2")->frontend, SIM_KILL);
    release_messages();
    assert_true(result_of(part) == 0 && result_of(whole) == 0);
    expect_bytes(c, 0, BLOCK_SIZE, 2);
    start("d3");
}

/* ---- abandoned writes ---- */

enum delay { SUSPENDED = 1, THROTTLED = 2, OUT_OF_MEMORY = 4, CUT_OFF = 8, TIMED_OUT = 16 };

static void limit_holder(unsigned delay)
{
    service_of("fe1")->nbd.in_flight_max = delay & OUT_OF_MEMORY ? 1024 : 1;
    service_of("fe1")->nbd.payload_limit_bytes = delay & OUT_OF_MEMORY ? 4096 : 64 * MIB;
    slow_writes(ALL_DISKS, delay & (THROTTLED | OUT_OF_MEMORY) ? 700 : 1);
}

/* A client gives up three writes at the front end `at`, and writes newer data at the holder. */
static void abandon_writes(const char *at, unsigned delay, bool is_local,
                           void (*end)(struct nbd_client *))
{
    const char *export = is_local ? "db" : "db+single";
    struct nbd_client *old = enter(is_local ? local(at) : at, export);
    fill(old, 0, 8192, 1);
    limit_holder(delay);
    if (delay == SUSPENDED)
        suspend(at);
    if (delay & CUT_OFF)
        cut("fe1", "fe2");
    if (delay & TIMED_OUT)
        pass_s(7);
    for (unsigned i = 0; i < 3; i++)
        send_write(old, 0, 8192, 2);
    pass_ms(300);
    if (delay != SUSPENDED && (delay & SUSPENDED))
        suspend(at);
    end(old);
    struct nbd_client *new = dial(is_local ? local("fe1") : "fe1", export);
    if (strcmp(at, "fe1") == 0)
        resume(at);
    assert_true(is_admitted(new));
    fill(new, 0, 8192, 3);
    pass_s(2);
    resume(at);
    repair_network();
    pass_s(5);
    expect_bytes(new, 0, 8192, 3);
    hang_up(new);
}

TEST(an_abandoned_write_never_follows_a_newer_one)
{
    static const unsigned delays[] = {SUSPENDED, THROTTLED, CUT_OFF, THROTTLED | SUSPENDED,
                                      OUT_OF_MEMORY | SUSPENDED};
    enter("fe1", "db");
    for (unsigned i = 0; i < 4; i++) {
        service_of("fe2")->nbd.in_flight_max = 1 + i;
        abandon_writes("fe1", i / 2 ? SUSPENDED : THROTTLED, i % 2, hang_up);
        for (unsigned k = 0; k < ARRAY_LEN(delays); k++)
            abandon_writes("fe2", delays[k], i % 2, i / 2 ? leave : hang_up);
        abandon_writes("fe2", CUT_OFF | TIMED_OUT, true, leave);
    }
}

TEST(a_standby_that_stops_waits_only_for_its_remaining_clients)
{
    enter("fe1", "db");
    struct nbd_client *old = enter("fe2", "db+single"), *other = enter("fe2", "db");
    struct request *wanted[2];
    limit_holder(THROTTLED);
    for (unsigned i = 0; i < 2; i++) {
        send_write(old, 0, 8192, 2);
        wanted[i] = send_write(other, MIB, 8192, 2);
    }
    pass_ms(100);
    cluster_stop_frontend(daemon_named("fe2")->frontend);
    hang_up(old);
    struct nbd_client *new = enter("fe1", "db+single");
    fill(new, 0, 8192, 3);
    assert_true(result_of(wanted[0]) == 0 && result_of(wanted[1]) == 0);
    pass_s(5);
    expect_bytes(new, 0, 8192, 3);
}

TEST(a_slow_holder_serves_all_requests_before_a_disconnect_request)
{
    struct nbd_client *reader = enter("fe1", "db");
    for (unsigned i = 0; i < 2; i++) {
        struct nbd_client *c = enter("fe2", "db");
        limit_holder(i ? OUT_OF_MEMORY : THROTTLED);
        for (unsigned k = 0; k < 12; k++)
            send_write(c, k * 8192, 8192, i + 1);
        nbd_client_disconnect(c);
        expect_disconnected(c);
        expect_bytes(reader, 0, 12 * 8192, i + 1);
    }
}

TEST(a_throttled_client_that_has_hung_up_does_not_block_the_volume)
{
    struct nbd_client *c = enter(local("fe1"), "db");
    struct group_command limit = draft_change();
    limit.membership.label.limit.kib_per_s = 1;
    assert_int_equal(run_change(&limit), 0);
    fill(c, 0, 24 << 10, 1);
    send_write(c, 0, 4096, 2); /* It would wait for 24 s. */
    pass_s(1);
    hang_up(c);
    c = dial(local("fe1"), "db");
    pass_ms(5200); /* The old connection is retired after 5 s, and the handshake then ends. */
    expect_bytes(c, 0, 4096, 1);
}

TEST(a_single_connection_leaves_no_write_behind)
{
    struct nbd_client *old = enter("fe1", "db+single");
    send_write(old, 0, 512, 1); /* It gets no slot before its block is read. */
    nbd_client_disconnect(old);
    await_message(hold("fe1", NULL, MSG_READ));
    struct nbd_client *new = enter("fe1", "db+single");
    sim_flow_break(cluster->world, sim_flow_of(old->conn) ^ 1);
    pass_ms(10);
    fill(new, 4096, 4096, 2);
    release_messages();
    pass_s(1);
    expect_bytes(new, 0, 4096, 0);
}

TEST(only_a_write_replaces_a_single_connection)
{
    struct nbd_client *a = enter("fe1", "db+single"), *b = enter("fe2", "db+single");
    fill(a, 0, 4096, 1);
    expect_bytes(b, 0, 4096, 1);
    expect_bytes(a, 0, 4096, 1);
    fill(b, 0, 4096, 2);
    expect_disconnected(a);
}

/* ---- handover ---- */

static void expect_holder_later(const char *frontend)
{
    pass_s(15);
    assert_string_equal(holder(), frontend);
}

TEST(the_holder_follows_only_a_sole_writer_that_reaches_the_replicas)
{
    struct nbd_client *first = enter(local("fe1"), "db");
    enter(local("fe2"), "db+ro");
    hang_up(first);
    expect_holder_later("fe1");
    first = enter(local("fe1"), "db");
    struct nbd_client *second = enter(local("fe2"), "db");
    expect_holder_later("fe1");
    struct nbd_client *third = enter(local("fe3"), "db");
    hang_up(first);
    expect_holder_later("fe1");
    cut("fe2", ALL_DISKS);
    pass_s(8);
    hang_up(third);
    expect_holder_later("fe1");
    repair_network();
    for (unsigned i = 0; i < 300; i++) {
        fill(second, 0, 4096, 1);
        pass_ms(50);
    }
    assert_string_equal(holder(), "fe2");
}

/* ---- random requests ---- */

#define SHARED_BYTES (4 * BLOCK_SIZE)

static uint32_t draw(uint32_t below)
{
    return sim_rand(cluster->world) % below;
}

static void disturb(const char *frontend)
{
    unsigned fault = draw(60);
    if (fault == 0) {
        cluster_crash_frontend(daemon_named(frontend)->frontend, SIM_KILL);
        start(frontend);
    } else if (fault == 1) {
        sim_stall(daemon_named(frontend)->frontend->reactor, draw(4000) * NS_PER_MS);
    } else if (fault == 2) {
        sim_reset(cluster->world, "fe1", "fe2");
    } else if (fault == 3) {
        sim_hold(cluster->world, "fe1", "fe2", draw(2000) * NS_PER_MS);
    } else if (fault == 4) {
        cut("fe1", "fe2");
    } else if (fault < 8) {
        repair_network();
        slow_writes(ALL_DISKS, draw(3) ? 1 : 500);
        service_of(frontend)->nbd.in_flight_max = draw(2) ? 2 : 1024;
    }
}

/* Each cell of four bytes gets the number of its write. All requests count as those of one session.
 */
TEST(clients_of_both_see_one_disk)
{
    static struct {
        struct request *request;
        uint32_t write;
    } sent[3000];
    uint32_t cells[SHARED_BYTES / 4];
    struct nbd_client *clients[4] = {0};
    struct history *h = history_new(ARRAY_LEN(cells));
    history_session(h, now_ns(), 1, &(struct ballot){.counter = 1});
    for (unsigned n = 0; n < ARRAY_LEN(sent); pass_ms(draw(50))) {
        uint32_t k = draw(4), first = draw(ARRAY_LEN(cells)),
                 count = 1 + draw(ARRAY_LEN(cells) - first);
        if (!clients[k] || clients[k]->state == NBD_CLIENT_DOWN)
            clients[k] = dial(k % 2 ? "fe1" : "fe2", "db");
        if (clients[k]->state != NBD_CLIENT_READY)
            continue;
        uint32_t write = sent[n].write =
            draw(2) ? history_write(h, now_ns(), 1, first, count, false) : 0;
        for (unsigned i = 0; i < count; i++)
            cells[i] = write;
        sent[n++].request =
            send_io(clients[k], (struct nbd_io){write ? NBD_CMD_WRITE : NBD_CMD_READ, 0, first * 4,
                                                count * 4, .data = (uint8_t *)cells});
        disturb(draw(2) ? "fe1" : "fe2");
    }
    repair_network();
    slow_writes(ALL_DISKS, 1);
    for (unsigned i = 0; i < ARRAY_LEN(sent); i++) {
        struct request *q = sent[i].request;
        if (result_of(q) == 0 && sent[i].write)
            history_written(h, q->sent_ns + q->took_ns, sent[i].write);
        else if (q->result == 0)
            history_read(h, q->sent_ns, q->sent_ns + q->took_ns, 1, q->io.offset / 4,
                         q->io.length / 4, (const void *)q->io.data);
    }
    const char *violation = history_check(h);
    if (violation)
        fail_msg("%s", violation);
    assert_true(history_reads(h) > 300);
}
