/* SPDX-License-Identifier: Apache-2.0 */
/* The collector polls a scripted disk with two shards over a simulated network. */
#include "manager/inventory/collector.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "tests/lib/test.h"
#include "tests/sim/world/simio.h"

#define SHARDS 2u
#define ROWS 300u /* In each shard. They need several messages. */

static const struct node disk_node = {
    .identity = {{2}}, .role = ROLE_REPLICA, .name = "disk", .host = "h", .address = "h:7000"};

static struct {
    struct sim_world *world;
    struct sim_reactor *disk;
    struct reactor *reactor;
    struct book *book;
    struct rpc *rpc;
    struct inventory *inventory;
    struct collector *collector;
    uint64_t epoch, batch;
    uint32_t n_rows, row_flags;
    uint64_t last_cursor; /* The disk ignores requests beyond it. */
    bool went_back;
    unsigned n_polls, n_exact_polls, n_rows_sent, n_statuses;
} t;

static void send_rows(struct wire_peer *p, const struct msg *m)
{
    const struct inventory_request *q = m->u.inventory;
    uint64_t cursor = q->epoch == t.epoch ? q->cursor : 0;
    t.went_back |= q->stamp.batch > t.batch;
    if (t.went_back || cursor > t.last_cursor)
        return;
    struct inventory_reply *r = must_calloc(1, sizeof *r + ROWS_PER_MESSAGE * sizeof r->row[0]);
    r->shard = (struct shard_summary){.stamp = {1, 1, t.batch}, .n_shards = SHARDS};
    while (cursor < t.n_rows && r->n < ROWS_PER_MESSAGE)
        r->row[r->n++] = (struct member_row){
            .group = (++cursor * SHARDS + m->group) * 1024,
            .identity = disk_node.identity,
            .flags = t.row_flags,
            .membership = {.n_voters = 1, .size_blocks = 1, .voter = {disk_node.identity}}};
    r->epoch = t.epoch;
    r->cursor = cursor;
    r->more = cursor < t.n_rows;
    t.n_polls++;
    t.n_exact_polls += !q->is_routine;
    t.n_rows_sent += r->n;
    wire_peer_send(
        p, &(struct msg){.type = MSG_INVENTORY_REPLY, .cookie = m->cookie, .u.inventory_reply = r});
    free(r);
}

static void on_msg(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    struct msg reply = *m;
    char json[64];
    if (m->type == MSG_INVENTORY) {
        send_rows(p, m);
        return;
    }
    if (m->type == MSG_HELLO) {
        reply.u.hello.role = ROLE_REPLICA;
        reply.u.hello.identity = disk_node.identity;
        reply.u.hello.n_shards = SHARDS;
    } else {
        t.n_statuses++;
        reply.type = MSG_STATUS_REPLY;
        reply.u.status_reply.json = json;
        reply.u.status_reply.len = (uint32_t)snprintf(
            json, sizeof json, "{\"groups\":[{\"group\":%u}]}", (unsigned)m->group);
    }
    wire_peer_send(p, &reply);
}

static void on_closed(struct wire_peer *p, int err, const char *reason)
{
    free(p);
}

static void on_accept(struct listener *l, struct conn *c)
{
    static const struct wire_handler handler = {.on_msg = on_msg, .on_closed = on_closed};
    wire_peer_accept(must_calloc(1, sizeof(struct wire_peer)), c, &handler, NULL);
}

static void set_true(void *user)
{
    *(bool *)user = true;
}

/* Returns the time that the refresh took. */
static uint64_t refresh(enum collector_depth depth)
{
    uint64_t began = sim_now(t.world);
    bool done = false;
    collector_refresh(t.collector, depth, set_true, &done);
    while (!done) {
        sim_run_for(t.world, NS_PER_MS);
        assert_true(sim_now(t.world) - began < COLLECTOR_REFRESH_MAX_NS);
    }
    return sim_now(t.world) - began;
}

static struct inventory_node *disk(void)
{
    return t.inventory->disks.at[0];
}

static int setup(void **state)
{
    struct listener *listener;
    memset(&t, 0, sizeof t);
    t.epoch = 1;
    t.batch = 10;
    t.n_rows = ROWS;
    t.last_cursor = UINT64_MAX;
    t.world = sim_world_new(1);
    t.disk = sim_reactor_new(t.world, "h", 16 << 20);
    assert_int_equal(io_listen(sim_reactor_io(t.disk), "h:7000", on_accept, NULL, &listener), 0);
    t.reactor = sim_reactor_io(sim_reactor_new(t.world, "manager", 16 << 20));
    t.book = book_new(&(struct uuid){{7}});
    t.rpc = rpc_new(t.reactor, t.book, &(struct node){.role = ROLE_TOOL, .name = "test"}, NULL);
    t.inventory = inventory_new(t.book);
    t.collector = collector_start(t.reactor, t.rpc, t.inventory);
    book_merge(t.book, &disk_node);
    refresh(COLLECT_HEALTH);
    return 0;
}

static int teardown(void **state)
{
    collector_free(t.collector);
    rpc_free(t.rpc);
    sim_run_for(t.world, 10 * NS_PER_S);
    sim_world_free(t.world);
    inventory_free(t.inventory);
    book_free(t.book);
    return 0;
}

TEST(an_idle_shard_costs_one_empty_poll_a_second)
{
    assert_true(disk()->up);
    assert_int_equal(t.inventory->n_groups, SHARDS * ROWS);
    uint64_t version = t.inventory->version;
    t.n_polls = t.n_rows_sent = 0;
    sim_run_for(t.world, 100 * NS_PER_S);
    assert_in_range(t.n_polls, 98 * SHARDS, 102 * SHARDS);
    assert_int_equal(t.n_rows_sent + t.n_statuses, 0);
    assert_int_equal(t.inventory->version, version);
}

TEST(only_a_refresh_asks_for_the_present_figures)
{
    t.n_exact_polls = 0;
    sim_run_for(t.world, 10 * NS_PER_S);
    refresh(COLLECT_PROBLEMS);
    assert_int_equal(t.n_exact_polls, 0);
    refresh(COLLECT_ROWS);
    refresh(COLLECT_HEALTH);
    assert_int_equal(t.n_exact_polls, 2 * SHARDS);
}

TEST(only_a_complete_listing_proves_absence)
{
    uint64_t listed_ns = inventory_listed_ns(disk());
    t.epoch++;
    t.n_rows--;
    t.last_cursor = 0;
    refresh(COLLECT_HEALTH);
    assert_false(disk()->up);
    assert_int_equal(t.inventory->n_groups, SHARDS * ROWS);
    assert_int_equal(inventory_listed_ns(disk()), listed_ns);
    t.last_cursor = UINT64_MAX;
    sim_run_for(t.world, 5 * NS_PER_S);
    assert_int_equal(t.inventory->n_groups, SHARDS * (ROWS - 1));
    assert_true(inventory_listed_ns(disk()) > listed_ns);
}

static bool is_any_row(void *user, const struct inventory_member *m)
{
    return true;
}

TEST(forgotten_rows_return_with_their_disk)
{
    collector_forget_silent(t.collector, is_any_row, NULL);
    assert_int_equal(t.inventory->n_groups, SHARDS * ROWS);
    sim_pause(t.disk);
    sim_run_for(t.world, 5 * NS_PER_S);
    collector_poll(t.collector, &disk_node.identity);
    sim_run_for(t.world, NS_PER_MS);
    collector_forget_silent(t.collector, is_any_row, NULL);
    assert_int_equal(t.inventory->n_groups, 0);
    assert_int_equal(inventory_listed_ns(disk()), 0);
    sim_resume(t.disk);
    sim_run_for(t.world, 5 * NS_PER_S);
    assert_true(disk()->up);
    assert_int_equal(t.inventory->n_groups, SHARDS * ROWS);
}

TEST(a_listing_has_the_time_of_its_request)
{
    sim_pause(t.disk);
    collector_poll(t.collector, &disk_node.identity);
    sim_run_for(t.world, 50 * NS_PER_MS);
    uint64_t resumed_ns = io_now(t.reactor);
    sim_resume(t.disk);
    while (disk()->heard_ns < resumed_ns)
        sim_run_for(t.world, NS_PER_MS);
    assert_true(inventory_listed_ns(disk()) < resumed_ns);
}

TEST(a_refresh_shows_the_present_in_bounded_time)
{
    sim_pause(t.disk);
    assert_true(refresh(COLLECT_HEALTH) < 2 * NS_PER_S);
    assert_false(disk()->up);
    assert_true(refresh(COLLECT_HEALTH) < NS_PER_S);
    assert_true(refresh(COLLECT_ROWS) < 50 * NS_PER_MS);
    sim_resume(t.disk);
    refresh(COLLECT_HEALTH);
    assert_true(disk()->up);
}

TEST(a_stamp_stays_until_the_disk_has_passed_it)
{
    t.batch = 20;
    refresh(COLLECT_ROWS);
    assert_int_equal(disk()->shard[1].stamp.batch, 20);
    t.batch = 15;
    /* An older stamp from the catalog must not displace the newer one. */
    for (unsigned i = 0; i < SHARDS; i++)
        collector_seed_stamp(t.collector, &disk_node.identity, i, &(struct stamp){1, 1, 5});
    sim_run_for(t.world, 3 * NS_PER_S);
    assert_true(t.went_back);
    assert_int_equal(max_u64(disk()->shard[0].stamp.batch, disk()->shard[1].stamp.batch), 20);
}

TEST(a_saved_stamp_is_checked)
{
    collector_seed_stamp(t.collector, &disk_node.identity, 1, &(struct stamp){1, 1, 11});
    refresh(COLLECT_ROWS);
    assert_true(t.went_back);
    assert_int_equal(disk()->shard[1].stamp.batch, 11);
}

TEST(details_are_bounded_and_expire)
{
    t.epoch++;
    t.row_flags = MEMBER_HAS_PROBLEM;
    refresh(COLLECT_HEALTH);
    assert_in_range(t.n_statuses, 1, 256);
    assert_non_null(t.inventory->groups[0]->members->detail);
    t.epoch++;
    t.row_flags = 0;
    refresh(COLLECT_HEALTH);
    assert_null(t.inventory->groups[0]->members->detail);
}

TEST(a_slow_network_is_not_silence)
{
    sim_config(t.world)->chunk_max = 256;
    *sim_port(t.world, "h", SIM_OUT) = (struct sim_port){1024, NS_PER_MS};
    t.epoch++;
    t.n_rows++;
    t.n_rows_sent = 0;
    t.row_flags = MEMBER_HAS_PROBLEM;
    for (unsigned i = 0; i < 600; i++, sim_run_for(t.world, 100 * NS_PER_MS))
        assert_true(disk()->up);
    assert_int_equal(t.inventory->n_groups, SHARDS * t.n_rows);
    assert_int_equal(t.n_rows_sent, SHARDS * t.n_rows);

    /* A refresh leaves no long queue of replies behind. */
    refresh(COLLECT_HEALTH);
    assert_in_range(t.n_statuses, 1, 32);
    assert_true(refresh(COLLECT_ROWS) < 3 * NS_PER_S);
    assert_true(disk()->up);
}

TEST(a_canceled_refresh_does_not_call_back)
{
    bool done = false;
    collector_refresh(t.collector, COLLECT_METRICS, set_true, &done);
    collector_cancel(t.collector, &done);
    refresh(COLLECT_METRICS);
    assert_false(done);
}

EACH_TEST(WITH(setup, teardown));
