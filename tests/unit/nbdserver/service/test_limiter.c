/* SPDX-License-Identifier: Apache-2.0 */
/* The limits of a volume on IOPS and bandwidth, in whole front ends and in simulated time
 * (docs/internals/throttling.md). */
#include "tests/lib/nbdserver/fronts.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "nbdserver/volume/volume_internal.h"

#define DEPTH_MAX 64u
#define KIB 1024u
/* The checker sees replies. They may be this much closer together than the requests were. */
#define JITTER_NS (100 * NS_PER_MS)

static struct client a, b;

static struct group_command draft(unsigned i)
{
    assert_int_equal(command(i, COMMAND_OPEN, 0, rig->members), 0);
    return (struct group_command){.verb = COMMAND_CHANGE, .membership = reply.membership};
}

static struct served_volume *served(unsigned i)
{
    return hash_get(&front[i].service.by_group, GROUP);
}

static uint64_t now(void)
{
    return sim_now(rig->world);
}

/* ---- the checker ---- */

/* Two leaky buckets, which all replies fill. Their levels are in seconds of the limit. */
static struct checker {
    struct rate_limit limit;
    uint64_t at_ns;
    double requests_s, bytes_s;
} checker;

static void pour(double *level_s, double elapsed_s, double amount, double per_s, const char *what)
{
    *level_s = *level_s > elapsed_s ? *level_s - elapsed_s : 0;
    if (*level_s * NS_PER_S > LIMITER_BURST_NS + JITTER_NS)
        fail_msg("at %.3f s, the clients are %.3f s ahead of the limit on %s",
                 (double)now() / NS_PER_S, *level_s, what);
    *level_s += per_s ? amount / per_s : 0;
}

static void check_reply(uint64_t bytes)
{
    double elapsed_s = (double)(now() - checker.at_ns) / NS_PER_S;
    checker.at_ns = now();
    pour(&checker.requests_s, elapsed_s, 1, checker.limit.iops, "IOPS");
    pour(&checker.bytes_s, elapsed_s, (double)bytes / KIB, checker.limit.kib_per_s, "bandwidth");
}

static void set_limit(uint32_t iops, uint32_t kib_per_s)
{
    struct group_command o = draft(0);
    o.membership.label.limit = (struct rate_limit){iops, kib_per_s};
    checker = (struct checker){0};
    assert_int_equal(run_command(0, &o), 0);
    checker.limit = o.membership.label.limit;
}

/* ---- the load ---- */

/* A connection that always has `depth` requests in flight. */
struct load {
    struct nbd_link link;
    enum export_op op;
    uint32_t length, depth;
    struct export_request request[DEPTH_MAX];
    uint64_t n_done;
    bool is_stopping;
};

static void drop_data(struct export_request *r)
{
    while (r->n_pieces > 0)
        buf_unref(r->data[--r->n_pieces]);
}

static void send_next(struct load *l, struct export_request *r);

static void on_reply(struct export_request *r)
{
    struct load *l = r->user;
    assert_int_equal(r->error, 0);
    check_reply(r->op == EXPORT_TRIM ? 0 : r->length);
    drop_data(r);
    l->n_done++;
    send_next(l, r);
}

static void send_next(struct load *l, struct export_request *r)
{
    *r = (struct export_request){.op = l->op, .length = l->length, .done = on_reply, .user = l};
    if (l->op == EXPORT_WRITE)
        r->n_pieces = export_cut(0, l->length, r->data_off, r->data_len);
    for (uint32_t i = 0; i < r->n_pieces; i++) {
        r->data[i] = buf_alloc_must(l->link.reactor->arena, r->data_len[i]);
        memset(r->data[i]->data, 1, r->data_len[i]);
    }
    nbd_link_send(&l->link, r);
}

static void on_up(struct nbd_link *link)
{
    struct load *l = link->user;
    for (unsigned i = 0; i < l->depth; i++)
        send_next(l, &l->request[i]);
}

static void on_closed(struct nbd_link *link)
{
    struct load *l = link->user;
    if (!l->is_stopping)
        fail_msg("a client was disconnected: %s", link->problem);
    for (struct list *n; (n = list_pop_front(&link->sent));)
        drop_data(container_of(n, struct export_request, link));
}

static struct load *load_start(unsigned i, const char *name, enum export_op op, uint32_t length,
                               uint32_t depth)
{
    static const struct nbd_link_handler handler = {.up = on_up, .closed = on_closed};
    struct load *l = must_calloc(1, sizeof *l);
    *l = (struct load){.op = op, .length = length, .depth = depth};
    nbd_link_init(&l->link, sim_reactor_io(front[i].h.client_host), &handler, l);
    assert_true(nbd_link_open(&l->link, front[i].node.client_address, name));
    return l;
}

static void loads_end(struct load **l, size_t n)
{
    for (size_t i = 0; i < n; i++) {
        l[i]->is_stopping = true;
        nbd_link_close(&l[i]->link);
    }
    run_s(1);
    for (size_t i = 0; i < n; i++)
        free(l[i]);
}

/* Runs while no front end may report a stall, or use more than this memory for requests. */
static void run_watched(uint64_t ms, uint64_t payload_bytes)
{
    for (; ms > 0; ms -= 10) {
        sim_run_for(rig->world, 10 * NS_PER_MS);
        for (unsigned i = 0; i < FRONTS; i++) {
            assert_in_range(front[i].service.nbd.payload_bytes, 0, payload_bytes);
            if (served(i))
                assert_in_range(served(i)->volume->lead->health.report.waiting_ns, 0, NS_PER_S);
        }
    }
}

/* Returns the requests that the loads complete in that time. */
static uint64_t measure(struct load **l, size_t n, uint64_t ms, uint64_t payload_bytes)
{
    uint64_t sum = 0;
    for (size_t i = 0; i < n; i++)
        l[i]->n_done = 0;
    run_watched(ms, payload_bytes);
    for (size_t i = 0; i < n; i++)
        sum += l[i]->n_done;
    return sum;
}

/* ---- scenarios ---- */

TEST(all_connections_share_the_iops)
{
    struct load *l[9];
    const enum export_op op[] = {EXPORT_READ, EXPORT_WRITE, EXPORT_TRIM};
    set_limit(450, 0);
    for (unsigned i = 0; i < ARRAY_LEN(l); i++)
        l[i] = load_start(i % FRONTS, "vol0", op[i / FRONTS], 4 * KIB, 32);
    run_s(1);
    uint64_t waited_ns = limiter_waited_ns(&served(0)->limiter);
    assert_in_range(measure(l, ARRAY_LEN(l), 4000, MIB), 1750, 1850);
    for (unsigned i = 0; i < ARRAY_LEN(l); i++)
        assert_in_range(l[i]->n_done, 150, 250);
    waited_ns = limiter_waited_ns(&served(0)->limiter) - waited_ns;
    assert_in_range(waited_ns / NS_PER_MS, 3900, 4000);
    loads_end(l, ARRAY_LEN(l));
}

TEST(a_high_limit_is_reached_and_shared)
{
    struct load *l[3];
    set_limit(20000, 0);
    for (unsigned i = 0; i < ARRAY_LEN(l); i++)
        l[i] = load_start(0, "vol0", EXPORT_READ, 512, DEPTH_MAX);
    run_watched(300, MIB);
    assert_in_range(measure(l, ARRAY_LEN(l), 300, MIB), 5800, 6200);
    for (unsigned i = 0; i < ARRAY_LEN(l); i++)
        assert_in_range(l[i]->n_done, 1500, 2500);
    loads_end(l, ARRAY_LEN(l));
}

/* The clients offer 12 MiB at a time. The waiting writes stay in their sockets. */
TEST(bandwidth_is_limited_without_holding_memory)
{
    struct load *l[3];
    set_limit(0, 2 * KIB);
    for (unsigned i = 0; i < ARRAY_LEN(l); i++)
        l[i] = load_start(i / 2, "vol0", EXPORT_WRITE, 64 * KIB, DEPTH_MAX);
    run_watched(1000, MIB / 2);
    assert_in_range(measure(l, ARRAY_LEN(l), 8000, MIB / 4), 250, 260);
    loads_end(l, ARRAY_LEN(l));
}

TEST(a_new_limit_applies_at_once)
{
    set_limit(10, 0);
    struct load *l = load_start(0, "vol0", EXPORT_READ, 4 * KIB, 8);
    run_s(1);
    assert_in_range(measure(&l, 1, 1000, MIB), 9, 11);
    set_limit(0, 0);
    assert_true(measure(&l, 1, 100, MIB) > 200);
    set_limit(100, 4 * KIB);
    assert_in_range(measure(&l, 1, 1000, MIB), 100, 120);
    set_limit(1000, KIB);
    assert_in_range(measure(&l, 1, 1000, MIB), 256, 290);
    loads_end(&l, 1);
}

TEST(the_limit_outlives_the_holder)
{
    set_limit(10, 0);
    enter(&a, 0, "vol0");
    struct load *l[] = {load_start(1, "vol0", EXPORT_READ, 4 * KIB, 8),
                        load_start(2, "vol0", EXPORT_READ, 4 * KIB, 8)};
    run_s(1);
    set_limit(200, 0);
    run_s(3); /* The standbys learn of it from the replicas. */
    assert_in_range(measure(l, 2, 2000, MIB), 380, 420);
    sim_pause(front[0].sim);
    run_s(8);
    assert_true(holds(1) || holds(2));
    assert_in_range(measure(l, 2, 2000, MIB), 380, 420);
    sim_resume(front[0].sim);
    client_close(&a);
    loads_end(l, 2);
}

/* At 256 KiB/s, the first request leaves a debt of 12 s. */
TEST(a_large_request_passes_and_the_wait_is_no_stall)
{
    set_limit(0, 256);
    enter(&a, 0, "vol0");
    enter(&b, 1, "vol0");
    uint64_t began = now();
    do_write(&a, true, 0, pattern, 3 * MIB);
    expect_alive(&a, true);
    assert_true(now() - began < NS_PER_S);
    send_write(&a, 0, 1, 0, pattern + 1, 4096);
    send_write(&b, 0, 2, 4096, pattern + 2, 4096);
    run_watched(11000, 8 * KIB);
    assert_true(unread(&a) == 0 && unread(&b) == 0);
    run_watched(1200, 8 * KIB);
    assert_true(unread(&a) > 0 && unread(&b) > 0);
    expect_reply(&a, true, NBD_CMD_WRITE, 1, 0);
    expect_reply(&b, true, NBD_CMD_WRITE, 2, 0);
    expect_read(&a, true, 0, 4096, 4096, pattern + 2);
    client_close(&a);
    client_close(&b);
}

TEST(leaving_forgives_no_debt)
{
    set_limit(0, 256);
    run_s(20);
    uint64_t began = now();
    enter(&a, 0, "vol0");
    do_write(&a, true, 0, pattern, 3 * MIB);
    client_close(&a);
    run_s(5);
    enter(&b, 1, "vol0");
    send_write(&b, 0, 1, 0, pattern, 4096);
    run_s(6);
    assert_true(unread(&b) == 0 && now() - began < 12 * NS_PER_S);
    expect_reply(&b, true, NBD_CMD_WRITE, 1, 0);
    client_close(&b);
}

static uint64_t n_entries(void)
{
    return served(0)->volume->env.n_entries;
}

/* Each client sends the requests of 2 s, and hangs up after a DISC. */
TEST(hanging_up_is_no_way_around_the_limit)
{
    struct client c[3];
    set_limit(10, 0);
    uint64_t began_ns = now();
    for (unsigned k = 0; k < ARRAY_LEN(c); k++) {
        enter(&c[k], 0, "vol0");
        for (unsigned i = 0; i < 20; i++)
            send_write(&c[k], 0, i, 0, pattern, 4096);
        send_request(&c[k], NBD_CMD_DISC, 0, 0, 0, 0);
        conn_finish(c[k].conn);
        run_ms(&front[0].h, 400);
        assert_in_range(n_entries(), k + 1, 2 + 10 * (now() - began_ns) / NS_PER_S);
    }
    for (unsigned k = 0; k < ARRAY_LEN(c); k++)
        client_close(&c[k]);
}

/* The client's close is stuck behind its writes, which wait for the limit. */
TEST(throttled_writes_end_when_their_client_writes_elsewhere)
{
    set_limit(0, KIB);
    enter(&b, 0, "vol0+single");
    do_write(&b, true, 0, pattern, 3 * MIB);
    for (unsigned i = 0; i < 2000; i++)
        send_write(&b, 0, i, 0, pattern + 1, 4096);
    run_s(2);
    sim_flow_delay(rig->world, sim_flow_of(b.conn) ^ 1); /* No reply provokes a reset. */
    sim_shut_down(b.conn);
    enter(&a, 0, "vol0+single");
    do_write(&a, true, 0, pattern + 2, 4096);
    run_s(5);
    expect_read(&a, true, 0, 0, 4096, pattern + 2);
    client_close(&a);
    client_close(&b);
}

/* The standby's requests need several seconds to pass the holder's limit. */
TEST(a_new_writer_ends_the_throttled_writes_of_a_suspended_standby)
{
    set_limit(0, 4 * KIB);
    checker = (struct checker){0};
    struct load *l[] = {load_start(0, "vol0", EXPORT_READ, MIB, 2)};
    enter_local(&b, 1, "vol0");
    for (unsigned i = 0; i < DEPTH_MAX; i++)
        send_write(&b, 0, i, 0, pattern, 16 * KIB);
    run_s(3);
    sim_pause(front[1].sim);
    client_close(&b);
    enter(&a, 0, "vol0");
    uint64_t before = n_entries();
    assert_in_range(before, 1, DEPTH_MAX / 2);
    sim_resume(front[1].sim);
    run_s(4);
    assert_int_equal(n_entries(), before);
    loads_end(l, 1);
    client_close(&a);
}

TEST(snapshots_share_a_limit_of_their_own)
{
    for (const char *name = "ab"; *name; name++) {
        struct group_command o = draft(0);
        o.table_change = (struct table_change){
            .verb = TABLE_SNAPSHOT, .id = {{(uint8_t)*name}}, .name = {*name}};
        assert_int_equal(run_command(0, &o), 0);
    }
    set_limit(100, 0);
    checker.limit.iops = 400; /* Each of the two limiters has a burst. */
    struct load *l[] = {load_start(0, "vol0@a", EXPORT_READ, 4 * KIB, 8),
                        load_start(0, "vol0@b", EXPORT_READ, 4 * KIB, 8),
                        load_start(0, "vol0", EXPORT_READ, 4 * KIB, 8)};
    run_s(1);
    assert_in_range(measure(l, 2, 2000, MIB), 195, 205);
    assert_in_range(measure(l + 2, 1, 2000, MIB), 195, 205);
    set_limit(50, 0);
    checker.limit.iops = 400;
    run_s(5);
    assert_in_range(measure(l, 2, 2000, MIB), 95, 105);
    loads_end(l, 3);
}

EACH_TEST(WITH(fronts_begin, fronts_end));
ALL_TESTS(WITH(harness_buffers_make, harness_buffers_free));
