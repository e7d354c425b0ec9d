/* SPDX-License-Identifier: Apache-2.0 */
/* Snapshots as NBD exports, their dirty bitmaps, and rewrites in a whole front end. */
#include "tests/lib/nbdserver/fronts.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/text.h"
#include "nbdserver/volume/snapshot/reader.h"

#define BITMAP NBD_DIRTY_BITMAP_PREFIX
#define ID_OF_A "61000000000000000000000000000000"
#define BLOCKS(n) ((uint64_t)(n)*BLOCK_SIZE)

static struct client writer, a, b;

static struct group_command draft(void)
{
    assert_int_equal(command(0, COMMAND_OPEN, 0, rig->members), 0);
    return (struct group_command){.verb = COMMAND_CHANGE, .membership = reply.membership};
}

/* The snapshot gets the id that snapshot_id() derives from `id`. Returns the entry's slot. */
static uint64_t change(enum table_verb verb, const char *id, const char *name)
{
    struct group_command o = draft();
    o.table_change = (struct table_change){.verb = verb, .id = snapshot_id(id)};
    TEXT_SET(o.table_change.name, name);
    assert_int_equal(run_command(0, &o), 0);
    return reply.membership.slot;
}

static uint64_t write_and_take(uint64_t offset, const uint8_t *data, uint32_t length,
                               const char *name)
{
    enter(&writer, 0, "vol0");
    do_write(&writer, true, offset, data, length);
    client_close(&writer);
    return change(TABLE_SNAPSHOT, name, name);
}

TEST(every_front_end_exports_a_snapshot)
{
    write_and_take(100, pattern, 2 * MIB, "a");
    write_and_take(0, pattern + 7, 3 * MIB, "b");
    struct group_command o = draft();
    TEXT_SET(o.membership.label.attached_to, "host-7");
    o.membership.label.token++;
    assert_int_equal(run_command(0, &o), 0);
    uint64_t round = rig->replica[0].acceptor->promised.counter;

    assert_true(enter(&a, 1, "vol0@a") & NBD_FLAG_READ_ONLY);
    enter(&b, 2, "+id=7+snapshot=" ID_OF_A);
    expect_read(&a, true, 0, 100, 2 * MIB, pattern);
    expect_read(&b, true, 0, MIB + 101, 5000, pattern + MIB + 1);
    send_write(&a, 0, 1, 0, pattern, 10);
    expect_reply(&a, true, NBD_CMD_WRITE, 1, NBD_EPERM);
    send_request(&a, NBD_CMD_CACHE, 0, 2, 0, 3 * MIB);
    expect_reply(&a, true, NBD_CMD_CACHE, 2, 0);
    expect_alive(&a, true);
    assert_true(list_empty(&front[1].service.volumes));
    assert_int_equal(rig->replica[0].acceptor->promised.counter, round);
    expect_refusal(1, "vol0@c", NBD_REP_ERR_UNKNOWN, "has no snapshot c");
    expect_refusal(1, "vol0+snapshot=61", NBD_REP_ERR_UNKNOWN, "malformed");
    expect_refusal(1, "vol0@a+standby", NBD_REP_ERR_UNKNOWN, "no holder");
    client_close(&a);
    client_close(&b);
}

TEST(a_connection_keeps_its_snapshot_and_never_reads_zeroes)
{
    write_and_take(0, pattern, 4096, "a");
    enter(&a, 1, "vol0@a");
    write_and_take(0, pattern + 1, 4096, "b");
    change(TABLE_BOOKMARK, "a", "");
    change(TABLE_SNAPSHOT, "again", "a");
    run_s(1);
    enter(&b, 1, "vol0@a");
    expect_read(&b, true, 0, 0, 4096, pattern + 1);
    send_request(&a, NBD_CMD_READ, 0, 1, 0, 4096);
    assert_int_equal(take_reply(&a, true, NBD_CMD_READ, 0, 0, 4096, buffer).error, NBD_EIO);
    expect_refusal(1, "vol0@a+snapshot=" ID_OF_A, NBD_REP_ERR_UNKNOWN, "with the id " ID_OF_A);
    client_close(&a);
    client_close(&b);
}

TEST(a_member_that_is_behind_neither_resolves_nor_reads)
{
    struct fake_replica *stale = &rig->replica[0];
    write_and_take(0, pattern, 4096, "a");
    run_s(1);
    stale->absent = true;
    change(TABLE_DELETE, "a", "");
    write_and_take(0, pattern + 1, 4096, "b");
    change(TABLE_SNAPSHOT, "again", "a");
    run_s(20);
    stale->absent = false;
    sim_cut(rig->world, "frontend-2", "replica-2");
    sim_cut(rig->world, "frontend-2", "replica-3");
    fake_finder_add(&manager, GROUP, "vol0", &rig->members);
    client_greet_structured(&a, &front[1].h);
    send_go(&a, NBD_OPT_INFO, "vol0@a");
    run_s(5);
    assert_true(unread(&a) == 0 && stale->n_tables > 0);
    client_close(&a);
    sim_heal(rig->world, "frontend-2", "replica-3");
    run_s(5);
    enter(&a, 1, "vol0@a");
    uint64_t n_reads = stale->n_reads;
    expect_read(&a, true, 0, 0, 4096, pattern + 1);
    assert_true(stale->n_reads > n_reads);
    client_close(&a);
}

TEST(a_snapshot_is_read_locally_until_that_disk_hangs)
{
    struct fake_replica *local = &rig->replica[2];
    TEXT_SET(front[1].node.host, rig->disk[2].host);
    book_publish(rig->book, &front[1].node);
    set_read_time(rig, NS_PER_MS);
    write_and_take(0, pattern, 3 * MIB, "a");
    run_s(10);
    enter(&a, 1, "vol0@a");
    for (unsigned i = 0; i < 100; i++)
        expect_read(&a, true, 0, i % 3 * MIB, i % 2 ? 4096 : 128 << 10, pattern + i % 3 * MIB);
    assert_in_range(local->n_reads, 90, 100);
    local->mute_reads = true;
    uint64_t began_ns = sim_now(rig->world);
    for (unsigned i = 0; i < 100; i++)
        send_request(&a, NBD_CMD_READ, 0, 1, 0, 4096);
    for (unsigned i = 0; i < 100; i++)
        assert_int_equal(take_reply(&a, true, NBD_CMD_READ, 0, 0, 4096, buffer).error, 0);
    assert_in_range(sim_now(rig->world) - began_ns, 50 * NS_PER_MS, 60 * NS_PER_MS);
    client_close(&a);
}

TEST(a_hung_read_of_a_snapshot_fails_in_time_while_others_succeed)
{
    write_and_take(0, pattern, 8192, "a");
    enter(&a, 1, "vol0@a+fail-after=2");
    for (unsigned i = 0; i < REPLICAS; i++)
        rig->replica[i].hangs[0] = true;
    uint64_t began_ns = sim_now(rig->world);
    send_request(&a, NBD_CMD_READ, 0, 1, 0, 4096);
    do {
        assert_true(sim_now(rig->world) < began_ns + 3 * NS_PER_S);
        sim_run_for(rig->world, 5 * NS_PER_MS);
        send_request(&a, NBD_CMD_READ, 0, 2, 4096, 4096);
    } while (take_reply(&a, true, NBD_CMD_READ, 0, 4096, 4096, buffer).error == 0);
    assert_true(sim_now(rig->world) >= began_ns + 2 * NS_PER_S);
    client_close(&a);
}

static void expect_success(struct snapshot_read *read, int error)
{
    assert_int_equal(error, 0);
}

TEST(members_are_found_although_the_manager_is_wrong)
{
    struct fake_replica *former = must_calloc(1, sizeof *former);
    struct node disk = {
        .identity = {{0xdd}}, .role = ROLE_REPLICA, .name = "former", .address = "former:7000"};
    struct membership old = rig->members;
    old.n_voters = 1;
    memset(old.voter, 0, sizeof old.voter);
    old.voter[0] = disk.identity;
    write_and_take(0, pattern, 4096, "a");
    run_s(1);
    book_publish(rig->book, &disk);
    fake_replica_open(former, rig->world, disk.name, &rig->cluster, &disk.identity, &old, GROUP,
                      NULL, 0);
    former->absent = true;
    fake_finder_add(&manager, GROUP, "vol0", &old);
    enter(&a, 1, "vol0@a");
    expect_read(&a, true, 0, 0, 4096, pattern);

    struct service *s = &front[2].service;
    const struct snapshot_row *row = &rig->replica[0].table->row[0];
    struct snapshot_reader *r = snapshot_reader_open(
        &(struct snapshot_reader_options){.reactor = s->reactor, .rpc = s->rpc, .book = rig->book},
        &(struct clone_base){GROUP, row->ref, row->size_blocks}, &old);
    struct snapshot_read read = {.contents = contents_new(MSG_READ, 0, 1, 0),
                                 .done = expect_success};
    snapshot_read_start(r, &read);
    run_s(2);
    assert_true(read.contents.buf && memcmp(read.contents.buf->data, pattern, 4096) == 0);
    contents_free(&read.contents);
    snapshot_reader_close(r);

    /* The volume is deleted, and its members are dropped. */
    manager.n_known = 0;
    for (unsigned i = 0; i < REPLICAS; i++)
        rig->replica[i].absent = true;
    send_request(&a, NBD_CMD_READ, 0, 1, 0, 4096);
    assert_int_equal(take_reply(&a, true, NBD_CMD_READ, 0, 0, 4096, buffer).error, NBD_EIO);
    client_close(&a);
    fake_replica_close(former);
    free(former);
}

/* Sends the option, and returns the names in its replies, each followed by a space. */
static const char *names_in_replies(struct client *c, uint32_t option, const void *data,
                                    uint32_t len)
{
    static char names[1024];
    size_t n = 0;
    names[0] = '\0';
    send_option(c, option, data, len);
    for (struct option_answer r; (r = take_option_reply(c, option)).type != NBD_REP_ACK;) {
        assert_true(r.type == NBD_REP_SERVER || r.type == NBD_REP_META_CONTEXT);
        n += (size_t)snprintf(names + n, sizeof names - n, "%.*s ", (int)r.len - 4, r.data + 4);
    }
    return names;
}

TEST(the_present_client_list_applies)
{
    write_and_take(0, pattern, 4096, "a");
    write_and_take(0, pattern, 4096, "b");
    change(TABLE_BOOKMARK, "a", "");
    client_greet_structured(&b, &front[1].h);
    assert_string_equal(names_in_replies(&b, NBD_OPT_LIST, NULL, 0), "vol0 vol0@b ");
    enter(&a, 1, "vol0@b");
    struct group_command o = draft();
    TEXT_SET(o.membership.label.name, "renamed");
    assert_int_equal(run_command(0, &o), 0);
    run_s(3);
    expect_alive(&a, true);
    o = draft();
    TEXT_SET(o.membership.label.clients, "host-7");
    assert_int_equal(run_command(0, &o), 0);
    expect_refusal(2, "renamed@b", NBD_REP_ERR_POLICY, "denied");
    run_s(3);
    expect_end(&a);
    assert_string_equal(names_in_replies(&b, NBD_OPT_LIST, NULL, 0), "");
    client_close(&a);
    client_close(&b);
}

TEST(a_slow_network_does_not_multiply_reads)
{
    const unsigned n = 36; /* The last read waits for longer than the timeout of an attempt. */
    uint64_t n_reads = 0;
    write_and_take(0, pattern, 3 * MIB, "a");
    enter(&a, 1, "vol0@a");
    for (unsigned i = 0; i < REPLICAS; i++)
        sim_link(rig->world, rig->replica[i].name, "frontend-2")->ns_per_kib =
            3 * NS_PER_MS + i * 100000;
    for (unsigned i = 0; i < n; i++)
        send_request(&a, NBD_CMD_READ, 0, i, i % 3 * MIB, MIB / 4);
    run_s(12);
    for (unsigned i = 0; i < REPLICAS; i++)
        n_reads += rig->replica[i].n_reads;
    assert_int_equal(n_reads, n);
    assert_true(unread(&a) >= n * MIB / 4);
    client_close(&a);
}

TEST(a_stop_ends_reads_that_wait)
{
    write_and_take(0, pattern, 4096, "a");
    enter(&a, 1, "vol0@a");
    enter(&b, 2, "vol0@a");
    for (unsigned i = 0; i < REPLICAS; i++)
        rig->replica[i].mute_reads = true;
    send_request(&a, NBD_CMD_READ, 0, 1, 0, 3 * MIB);
    send_request(&b, NBD_CMD_READ, 0, 1, 0, 3 * MIB);
    run_s(12);
    client_close(&b);
    service_stop(&front[1].service);
    run_s(6);
    expect_end(&a);
    client_close(&a);
    snapshots_close_unused(&front[1].service);
}

/* ---- dirty bitmaps ---- */

#define CONTEXTS(c, option, name, ...) \
    contexts(c, option, name, (const char *[]){__VA_ARGS__, NULL})

static const char *contexts(struct client *c, uint32_t option, const char *name,
                            const char *const *queries)
{
    uint8_t data[1024];
    uint32_t n = 0;
    while (queries[n])
        n++;
    return names_in_replies(c, option, data, context_data(data, name, queries, n));
}

static void take_three_snapshots(void)
{
    write_and_take(0, pattern, BLOCKS(8), "a");
    write_and_take(BLOCKS(2) + 5, pattern, BLOCK_SIZE, "b");
    enter(&writer, 0, "vol0");
    send_request(&writer, NBD_CMD_TRIM, 0, 1, BLOCKS(4), BLOCKS(1));
    expect_reply(&writer, true, NBD_CMD_TRIM, 1, 0);
    client_close(&writer);
    change(TABLE_SNAPSHOT, "c", "c");
    write_and_take(0, pattern, BLOCKS(8), "d");
    change(TABLE_BOOKMARK, "a", "");
}

TEST(a_snapshot_has_bitmaps_for_older_snapshots)
{
    const uint32_t list = NBD_OPT_LIST_META_CONTEXT, set = NBD_OPT_SET_META_CONTEXT;
    take_three_snapshots();
    client_greet_structured(&a, &front[1].h);
    assert_string_equal(CONTEXTS(&a, list, "vol0@c", NULL),
                        "base:allocation " BITMAP ID_OF_A " " BITMAP "b ");
    assert_string_equal(CONTEXTS(&a, list, "vol0@b", "qemu:"), BITMAP ID_OF_A " ");
    assert_string_equal(CONTEXTS(&a, list, "vol0@b", BITMAP), BITMAP ID_OF_A " ");
    assert_string_equal(CONTEXTS(&a, list, "vol0", "qemu:", BITMAP "b"), "");
    assert_string_equal(
        CONTEXTS(&a, set, "vol0@c", "qemu:", BITMAP, BITMAP "a", BITMAP "c", BITMAP "d"), "");

    /* A selection does not carry over to a new snapshot of the same name. */
    assert_string_equal(CONTEXTS(&a, set, "vol0@c", BITMAP "b", BITMAP "b"), BITMAP "b ");
    change(TABLE_DELETE, "c", "");
    change(TABLE_SNAPSHOT, "again", "c");
    send_go(&a, NBD_OPT_GO, "vol0@c");
    expect_option_error(&a, NBD_OPT_GO, NBD_REP_ERR_UNKNOWN, "was replaced");

    /* Nor does it apply to another name. */
    assert_string_equal(CONTEXTS(&a, set, "vol0@c", BITMAP "b"), BITMAP "b ");
    client_go(&a, "vol0@d");
    send_request(&a, NBD_CMD_BLOCK_STATUS, 0, 1, 0, MIB);
    expect_reply(&a, true, NBD_CMD_BLOCK_STATUS, 1, NBD_EINVAL);
    client_close(&a);
}

static void expect_dirty(uint32_t contexts, uint64_t first, uint64_t n)
{
    struct reply_seen s = take_reply(&a, true, NBD_CMD_BLOCK_STATUS, 0, 0, MIB, NULL);
    const struct export_extent want[] = {
        {BLOCKS(first), 0}, {BLOCKS(n), NBD_STATE_DIRTY}, {MIB - BLOCKS(first + n), 0}};
    assert_int_equal(s.contexts, contexts);
    assert_int_equal(s.n_extents, ARRAY_LEN(want));
    assert_memory_equal(s.extent, want, sizeof want);
}

static void ask_with_payload(uint32_t first_id, uint32_t second_id)
{
    struct {
        uint64_t length;
        uint32_t id[2];
    } payload = {htobe64(MIB), {htobe32(first_id), htobe32(second_id)}};
    send_request(&a, NBD_CMD_BLOCK_STATUS, NBD_CMD_FLAG_PAYLOAD_LEN, 1, 0, sizeof payload);
    client_send(&a, &payload, sizeof payload);
}

TEST(one_request_answers_several_contexts)
{
    take_three_snapshots();
    front[1].h.extended = true;
    client_greet_structured(&a, &front[1].h);
    CONTEXTS(&a, NBD_OPT_SET_META_CONTEXT, "vol0@c", BITMAP ID_OF_A, "base:allocation", BITMAP "b");
    client_go(&a, "vol0@c");
    send_request(&a, NBD_CMD_BLOCK_STATUS, 0, 1, 0, MIB);
    expect_dirty(1u << 1 | 1u << 2 | 1u << 3, 4, 1);
    ask_with_payload(2, 1);
    expect_dirty(1u << 1 | 1u << 2, 2, 3);
    ask_with_payload(2, 2);
    expect_reply(&a, true, NBD_CMD_BLOCK_STATUS, 1, NBD_EINVAL);
    ask_with_payload(2, 4);
    expect_reply(&a, true, NBD_CMD_BLOCK_STATUS, 1, NBD_EINVAL);
    send_request(&a, NBD_CMD_BLOCK_STATUS, 0, 1, 0, MIB);
    run_ms(&front[1].h, 1);
    client_close(&a);
}

/* ---- rewrites ---- */

TEST(a_rollback_keeps_the_volume_open_and_clients_out)
{
    uint64_t slot = write_and_take(0, pattern, MIB, "a");
    write_and_take(0, pattern + 1, MIB, "b");
    struct group_command o = draft();
    o.membership.label.rewrite = LABEL_REWRITE_ROLLBACK;
    o.membership.label.rollback_to = slot;
    o.membership.label.token++;
    enter(&a, 0, "vol0+ro");
    assert_int_equal(run_command(0, &o), EUSERS);
    client_close(&a);
    offer(rig, 0, 0, false);
    assert_int_equal(run_command(0, &o), 0);
    run_s(30);
    expect_refusal(0, "vol0+ro", NBD_REP_ERR_POLICY, "rolled back");
    expect_refusal(1, "vol0", NBD_REP_ERR_POLICY, "rolled back");
    enter(&a, 1, "vol0@b");
    run_s(30);
    assert_true(holds(0));
    offer(rig, 10000, 0, false);
    run_s(5);
    assert_false(holds(0));
    enter(&b, 1, "vol0");
    expect_read(&b, true, 0, 0, MIB, pattern);
    expect_read(&a, true, 0, 0, MIB, pattern + 1);
    client_close(&a);
    client_close(&b);
}

EACH_TEST(WITH(fronts_begin, fronts_end));
ALL_TESTS(WITH(harness_buffers_make, harness_buffers_free));
