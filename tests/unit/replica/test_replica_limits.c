/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the limits on silent connections, on floods of connections, and on unread replies. */
#include "tests/lib/replica/replica_harness.h"

#define MIB (UINT64_C(1) << 20)
#define READ_BLOCKS 256u

static void expect_served(struct rr *rr)
{
    uint64_t before = sim_now(rr->world);
    free(rr_status(rr));
    assert_true(sim_now(rr->world) - before < 100 * NS_PER_MS);
}

/* ---- those that do not say who they are ---- */

TEST(a_silent_connection_is_closed_after_a_while)
{
    struct rr *rr = rr_begin(1);
    struct rr_probe *p = rr_connect(rr), *greeted = rr_greet(rr, ROLE_FRONTEND);
    rr_run(rr, HELLO_TIMEOUT_NS - 100 * NS_PER_MS);
    assert_false(p->closed);
    rr_run(rr, 200 * NS_PER_MS);
    assert_true(p->closed);
    assert_false(greeted->closed); /* it may be silent for as long as it likes */
    assert_int_equal(rr->replica->server.n_refused, 1);
    assert_int_equal(rr->replica->server.callers_by_id.n, 1);
    rr_free(rr);
}

TEST(a_flood_of_silent_connections_keeps_nobody_out)
{
    struct rr *rr = rr_begin(2);
    struct rr_probe *greeted = rr_greet(rr, ROLE_FRONTEND), *silent[200];
    for (unsigned i = 0; i < ARRAY_LEN(silent); i++)
        silent[i] = rr_connect(rr);
    rr_run(rr, 10 * NS_PER_MS);
    assert_int_equal(rr->replica->server.callers_by_id.n, 1 + SERVER_PENDING_MAX);
    for (unsigned i = 0; i < ARRAY_LEN(silent); i++) /* the newest are left */
        assert_int_equal(silent[i]->closed, i + SERVER_PENDING_MAX < ARRAY_LEN(silent));
    expect_served(rr);
    assert_false(greeted->closed);
    rr_free(rr);
}

/* Whoever does not take a refusal is not waited for either. */
TEST(a_refused_connection_closes_even_if_it_does_not_read)
{
    struct rr *rr = rr_begin(3);
    struct rr_probe *p = rr_greet(rr, ROLE_TOOL);
    rr_create(rr, p);
    wire_peer_pause(&p->peer, true);
    for (unsigned i = 0; i < 4000; i++)
        rr_say(p, (struct msg){.type = MSG_STATUS, .cookie = i});
    rr_run(rr, 100 * NS_PER_MS);
    rr_say(p, (struct msg){.type = MSG_CREATED});
    rr_run(rr, HELLO_TIMEOUT_NS + NS_PER_S);
    assert_int_equal(rr->replica->server.callers_by_id.n, 0);
    rr_free(rr);
}

TEST(no_memory_is_taken_for_a_pending_conn)
{
    struct rr *rr = rr_begin(4);
    struct rr_probe *p = rr_connect(rr);
    uint64_t before = arena_used_bytes(rr->r->arena);
    struct wire_header h;
    static _Alignas(8) uint8_t frame[sizeof h + WIRE_BODY_MAX];
    struct entry *e = rr_entry(rr, 1, 1, 0, READ_BLOCKS, 7);
    struct msg m = {.type = MSG_ACCEPT, .group = RR_GROUP, .u.accept.entry = e};
    size_t n = wire_encode(&m, entry_payload_bytes(e), frame);
    conn_send(p->peer.conn, &(struct segment){.ptr = frame, .len = (uint32_t)n},
              1); /* its megabyte never comes */
    entry_unref(e);
    rr_run(rr, 10 * NS_PER_MS);
    assert_true(p->closed);
    assert_int_equal(p->n_got, 0);
    assert_int_equal(arena_used_bytes(rr->r->arena), before);
    rr_free(rr);
}

/* ---- those that ask and take nothing ---- */

/* A front end in whose volume the first MiB has data in every nth block. */
static struct rr_probe *writer(struct rr *rr, unsigned nth)
{
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    uint64_t slot = 0;
    rr_create_stream(p, 3, 600 * NS_PER_S);
    for (unsigned block = 0; block < READ_BLOCKS; block += nth, slot++)
        rr_accept(p, 3, rr_entry(rr, slot + 1, 3, block, 1, 9), slot);
    rr_run(rr, 100 * NS_PER_MS);
    rr_beat(p, 3, slot);
    rr_applied(rr, slot);
    return p;
}

static void ask_for_data(struct rr_probe *p, unsigned times)
{
    for (unsigned i = 0; i < times; i++)
        rr_say(p, (struct msg){.type = MSG_READ,
                               .cookie = 1000 + i,
                               .ballot = rr_ballot(3),
                               .u.read = {.nblocks = READ_BLOCKS}});
}

static void reads_no_replies(uint64_t seed, unsigned nth)
{
    struct rr *rr = rr_begin(seed);
    struct rr_probe *p = writer(rr, nth);
    uint64_t before = arena_used_bytes(rr->r->arena), most = 0,
             limit = arena_limit_bytes(rr->r->arena);
    wire_peer_pause(&p->peer, true);
    ask_for_data(p, 1000);
    for (unsigned i = 0; i < 100; i++) {
        rr_run(rr, 10 * NS_PER_MS);
        if (arena_used_bytes(rr->r->arena) > most)
            most = arena_used_bytes(rr->r->arena);
    }
    assert_true(most < before + limit / 4 + 16 * MIB);
    expect_served(rr);
    rr_run(rr, 35 * NS_PER_S);
    assert_int_equal(rr->replica->server.callers_by_id.n, 0);
    assert_true(arena_used_bytes(rr->r->arena) <= before + MIB);
    rr_free(rr);
}

TEST(a_peer_that_reads_no_replies_is_paused_then_closed)
{
    reads_no_replies(5, 1);
}

/* Each answer is of a buffer of 1 MiB, and sends four blocks of it. */
TEST(sparse_replies_hold_only_the_memory_of_their_data)
{
    reads_no_replies(6, 64);
}

/* What has no data is answered with next to nothing: that it is answered does not mean that
 * anything was taken. */
TEST(more_requests_do_not_extend_the_timeout)
{
    struct rr *rr = rr_begin(12);
    struct rr_probe *p = writer(rr, 1);
    wire_peer_pause(&p->peer, true);
    ask_for_data(p, 20);
    for (unsigned i = 0; i < 4; i++) {
        rr_run(rr, 10 * NS_PER_S);
        rr_say(p, (struct msg){.type = MSG_READ,
                               .cookie = i,
                               .ballot = rr_ballot(3),
                               .u.read = {.block = 4 * READ_BLOCKS, .nblocks = READ_BLOCKS}});
    }
    assert_int_equal(rr->replica->server.callers_by_id.n, 0);
    rr_free(rr);
}

TEST(a_slow_reader_gets_all_replies)
{
    struct rr *rr = rr_begin(7);
    struct rr_probe *p = writer(rr, 1);
    ask_for_data(p, 200);
    for (unsigned i = 0; i < 200; i++) {
        wire_peer_pause(&p->peer, true);
        rr_run(rr, 300 * NS_PER_MS); /* 60 s in all */
        wire_peer_pause(&p->peer, false);
        assert_int_equal(rr_take(p, MSG_DATA)->m.u.data.status, DATA_OK);
    }
    assert_false(p->closed);
    rr_free(rr);
}

static void take_data(struct rr_probe *p, unsigned times)
{
    for (unsigned i = 0; i < times; i++)
        assert_int_equal(rr_take(p, MSG_DATA)->m.u.data.status, DATA_OK);
}

TEST(bursts_of_requests_do_not_close_a_connection)
{
    struct rr *rr = rr_begin(8);
    struct rr_probe *p = writer(rr, 1);
    for (unsigned i = 0; i < 3; i++) {
        ask_for_data(p, 20);
        take_data(p, 20);
        rr_run(rr, 40 * NS_PER_S);
    }
    assert_false(p->closed);
    rr_free(rr);
}

/* The disk is what is slow, not who asks. */
TEST(a_slow_disk_does_not_close_a_connection)
{
    struct rr *rr = rr_begin(9);
    struct rr_probe *p = writer(rr, 1);
    store_checkpoint(rr->replica->store);
    rr_run(rr, NS_PER_S);
    sim_disk_timing(sim_dir_find(rr->dir, "extents/00000"))->read_ns =
        (struct sim_range){40 * NS_PER_S, 40 * NS_PER_S};
    ask_for_data(p, 20);
    rr_run(rr, 39 * NS_PER_S);
    assert_int_equal(rr->replica->stats.reads, 8); /* The others wait for their turn. */
    assert_false(p->closed);
    rr_run(rr, 82 * NS_PER_S);
    take_data(p, 20);
    rr_free(rr);
}

/* ---- many that cost little each ---- */

static uint64_t in_use(const struct rr *rr)
{
    return arena_used_bytes(rr->r->arena);
}

static void expect_reads_and_writes(struct rr *rr, struct rr_probe *p, uint64_t slot)
{
    rr_accept(p, 3, rr_entry(rr, slot, 3, 0, 1, 77), slot - 1);
    rr_accepted(p, slot);
    rr_beat(p, 3, slot);
    rr_applied(rr, slot);
    rr_say(p, (struct msg){.type = MSG_READ,
                           .cookie = 5,
                           .ballot = rr_ballot(3),
                           .u.read = {.nblocks = READ_BLOCKS, .watermark = slot}});
    struct rr_got *g = rr_take(p, MSG_DATA);
    assert_int_equal(g->m.u.data.status, DATA_OK);
    assert_int_equal(g->data[0], 77);
}

/* Each connection has a small reply backlog, but together they use up the memory. */
TEST(slow_readers_are_closed_when_memory_is_short)
{
    struct rr *rr = rr_begin(10);
    struct rr_probe *p = writer(rr, 1), *quiet = rr_greet(rr, ROLE_FRONTEND), *greedy[40];
    uint64_t limit = arena_limit_bytes(rr->r->arena);
    for (unsigned i = 0; i < ARRAY_LEN(greedy); i++) {
        greedy[i] = rr_greet(rr, ROLE_REPLICA);
        wire_peer_pause(&greedy[i]->peer, true);
        for (unsigned k = 0; k < 7; k++)
            rr_ask_blocks(greedy[i], k, 0, READ_BLOCKS, (struct log_pos){0});
    }
    rr_run(rr, NS_PER_S);
    assert_true(in_use(rr) > limit / 8 * 7);
    expect_served(rr);
    rr_run(rr, 35 * NS_PER_S);
    assert_true(in_use(rr) < limit / 4 * 3);
    assert_false(quiet->closed);
    expect_reads_and_writes(rr, p, READ_BLOCKS + 1);
    rr_free(rr);
}

static void begin_entry(struct rr *rr, struct rr_probe *p)
{
    struct wire_header h;
    static _Alignas(8) uint8_t frame[sizeof h + WIRE_BODY_MAX];
    struct entry *e = rr_entry(rr, 1, 1, 0, READ_BLOCKS, 7);
    struct msg m = {
        .type = MSG_ACCEPT, .target = rr->member[0], .group = RR_GROUP, .u.accept.entry = e};
    size_t n = wire_encode(&m, entry_payload_bytes(e), frame);
    conn_send(p->peer.conn, &(struct segment){.ptr = frame, .len = (uint32_t)n}, 1);
    entry_unref(e);
}

/* Their buffers wait for it. */
TEST(stalled_senders_are_closed_when_memory_is_short)
{
    struct rr *rr = rr_begin(11);
    struct rr_probe *p = writer(rr, 1), *silent[250];
    uint64_t limit = arena_limit_bytes(rr->r->arena);
    for (unsigned i = 0; i < ARRAY_LEN(silent); i++) {
        silent[i] = rr_greet(rr, ROLE_FRONTEND);
        begin_entry(rr, silent[i]);
    }
    rr_run(rr, NS_PER_S);
    assert_true(in_use(rr) > limit / 8 * 7);
    expect_served(rr);
    rr_run(rr, 35 * NS_PER_S);
    assert_true(in_use(rr) < limit / 4 * 3);
    expect_reads_and_writes(rr, p, READ_BLOCKS + 1);
    rr_free(rr);
}
