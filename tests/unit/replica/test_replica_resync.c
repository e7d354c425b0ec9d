/* SPDX-License-Identifier: Apache-2.0 */
/* A resync against scripted sources, for lies, exact interleavings, and ends at any point. The
 * harness checks that each end frees everything. test_behind.c has the scenarios on real daemons.
 */
#include "replica/resync/fill.h"
#include "replica/store/store_internal.h"
#include "tests/lib/replica/resync_sources.h"

#include <errno.h>
#include <jansson.h>
#include <limits.h>
#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "replica/admin/drop.h"
#include "replica/admin/status.h"
#include "replica/resync/behind.h"
#include "replica/server/connection.h"

/* ---- the replica ---- */

static void new_model(void)
{
    memset(&model, 0, sizeof model);
    model.base = BASE;
    model.pos = POS;
}

/* Returns a replica that has the first KNOWN slots of the model. Its peers' logs begin far above.
 */
static struct rr *left_behind_with(uint64_t seed, uint64_t capacity_bytes)
{
    struct rr *rr = rr_new(seed);
    rr->capacity_bytes = capacity_bytes;
    rr->wal_bytes = WAL_MIN_BYTES; /* for entries of a whole chunk */
    rr_start_ok(rr);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_create_stream(p, 3, 0);
    for (uint64_t slot = 1; slot <= KNOWN; slot++)
        rr_accept(p, 3, entry_of(rr, slot), slot - 1);
    rr_beat(p, 3, KNOWN);
    rr_applied(rr, KNOWN);
    model.membership = rr_group(rr)->acceptor.committed;
    wire_peer_close(&p->peer);
    rr_run(rr, NS_PER_MS);
    return rr;
}

static struct rr *left_behind(uint64_t seed)
{
    new_model();
    return left_behind_with(seed, 64u << 20);
}

static void tell_target(struct rr *rr)
{
    rr_beat(rr_greet(rr, ROLE_FRONTEND), 3, model.pos);
}

static void with_sources(struct rr *rr)
{
    rr_source(rr, 1, serve);
    rr_source(rr, 2, serve);
}

static bool is_complete(void *user)
{
    struct rr *rr = user;
    struct replica_group *g = rr->replica ? rr_group(rr) : NULL;
    return g && behind_state(g)->phase == RESYNC_NONE && !g->acceptor.needs_resync &&
           store_applied(rr->replica->store, RR_GROUP) >= model.pos;
}

/* Each block must be as of the slot. One in a stale chunk may also be as before the resync. */
/* It asks in the name of the replica's own disk, because a recovered group refuses other disks. */
static void check_blocks(struct rr *rr, uint64_t slot, const bool is_stale[CHUNKS])
{
    struct rr_probe *p = rr_connect(rr);
    rr_say(p, (struct msg){.type = MSG_HELLO,
                           .ballot.counter = HELLO_CHAINS,
                           .u.hello = {.version = WIRE_VERSION,
                                       .level_max = LEVEL_MAX,
                                       .role = ROLE_REPLICA,
                                       .cluster = rr->cluster,
                                       .identity = rr->disk[0].identity,
                                       .name = "probe"}});
    rr_take(p, MSG_HELLO);
    for (uint64_t block = 0; block < RR_BLOCKS; block += CHUNK_BLOCKS) {
        rr_ask_blocks(p, 0, block, CHUNK_BLOCKS, acceptor_commit_pos(&rr_group(rr)->acceptor));
        struct rr_got *g = rr_take(p, MSG_BLOCKS_REPLY);
        assert_int_equal(g->m.u.blocks_reply.status, SOURCE_OK);
        assert_false(bits_any(g->bad, CHUNK_BLOCKS) || bits_any(g->lost, CHUNK_BLOCKS));
        for (uint32_t i = 0, n = 0; i < CHUNK_BLOCKS; i++) {
            uint8_t got = bit_get(g->zero, i) ? 0 : g->data[n++ * BLOCK_SIZE + 77];
            assert_true(got == fill_at(block + i, slot) ||
                        (is_stale[block / CHUNK_BLOCKS] && got == fill_at(block + i, KNOWN)));
        }
    }
}

static void expect_complete(struct rr *rr)
{
    assert_true(sim_run_until(rr->world, is_complete, rr, 120 * NS_PER_S));
    check_blocks(rr, model.pos, (bool[CHUNKS]){false});
}

static unsigned block_requests(void)
{
    return model.source[1].block_requests + model.source[2].block_requests;
}

/* ---- the course of a resync ---- */

static void serve_one_group(struct rr_probe *p, const struct msg *m)
{
    if (m->group == RR_GROUP)
        serve(p, m);
}

/*
 * Another volume's catch-up is slow, and the resync's blocks may be the traffic that fills the
 * link.
 */
TEST(a_resync_yields_to_a_waiting_catchup)
{
    struct rr *rr = left_behind(26);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    p->group = RR_GROUP + 1;
    rr_create(rr, p);
    rr_prepare(p, 3, 0);
    rr_source(rr, 1, serve_one_group);
    rr_source(rr, 2, serve_one_group);
    rr_beat(p, 3, 7);
    rr_run(rr, 2 * CLIENTS_NS);
    tell_target(rr);
    expect_complete(rr);
    assert_int_equal(model.most_blocks, RESYNC_SMALL_BLOCKS);
    assert_in_range(model.most_requests, 1, RESYNC_GENTLE_EXCHANGES);
    rr_free(rr);
}

/*
 * All volumes share the space for requests in flight. A resync that no source can serve takes none
 * of it.
 */
TEST(a_resync_without_sources_reserves_no_space)
{
    struct rr *rr = left_behind(25);
    for (unsigned i = 1; i < RR_REPLICAS; i++) {
        model.source[i].how = SAYS_INCOMPLETE;
        model.source[i].wrong = UINT_MAX;
    }
    with_sources(rr);
    tell_target(rr);
    rr_run(rr, NS_PER_S);
    unsigned idle = 0;
    for (unsigned i = 0; i < 100; i++) {
        rr_run(rr, 20 * NS_PER_MS);
        idle += behind_state(rr_group(rr))->phase == RESYNC_FILLING &&
                rr->replica->store->resyncs.requested_bytes == 0;
    }
    assert_true(idle > 50);
    for (unsigned i = 1; i < RR_REPLICAS; i++)
        model.source[i].wrong = 0;
    expect_complete(rr);
    rr_free(rr);
}

TEST(a_listing_may_come_in_parts_but_of_one_position)
{
    for (unsigned i = 0; i < 2; i++) {
        struct rr *rr = left_behind(4 + i);
        model.list_in_two = i == 0;
        model.list_two_positions = i == 1; /* the first time: that source is dropped */
        with_sources(rr);
        tell_target(rr);
        expect_complete(rr);
        assert_int_equal(model.source[1].listings + model.source[2].listings, 1 + i);
        rr_free(rr);
    }
}

/*
 * More slots were chosen than the sources know. They learn of them only when this replica counts
 * again.
 */
TEST(a_resync_does_not_wait_for_unavailable_entries)
{
    struct rr *rr = left_behind(8);
    with_sources(rr);
    rr_beat(rr_greet(rr, ROLE_FRONTEND), 3, POS + 8);
    expect_complete(rr);
    assert_int_equal(store_applied(rr->replica->store, RR_GROUP), POS);
    rr_free(rr);
}

TEST(opens_wait_until_the_resync_start_is_durable)
{
    struct rr *rr = left_behind(7);
    with_sources(rr);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_beat(p, 3, model.pos);
    sim_disk_timing(rr->meta)->write_ns = (struct sim_range){40 * NS_PER_MS, 40 * NS_PER_MS};
    while (behind_state(rr_group(rr))->phase != RESYNC_BEGINNING)
        rr_run(rr, NS_PER_MS / 4);
    assert_int_equal(rr_group(rr)->acceptor.commit, POS);
    unsigned next = p->n_got;
    rr_say(p, (struct msg){.type = MSG_OPEN,
                           .cookie = 5,
                           .ballot = rr_ballot(3),
                           .u.open = {.at = pos_of(POS - 1)}});
    rr_say(p, (struct msg){.type = MSG_OPEN,
                           .cookie = 6,
                           .ballot = rr_ballot(3),
                           .u.open = {.at = pos_of(POS)}});
    rr_run(rr, 5 * NS_PER_MS);
    assert_int_equal(behind_state(rr_group(rr))->phase, RESYNC_BEGINNING);
    for (unsigned i = next; i < p->n_got; i++)
        assert_true(p->got[i].m.type != MSG_OPENED && p->got[i].m.type != MSG_MISMATCH);
    struct rr_got *g = rr_take(p, MSG_OPENED); /* the last one's answer */
    assert_int_equal(g->m.cookie, 6);
    assert_true(g->m.u.opened.needs_resync);
    assert_int_not_equal(behind_state(rr_group(rr))->phase, RESYNC_BEGINNING);

    /* The replica receives the stream while it resyncs. */
    for (uint64_t slot = POS + 1; slot <= POS + 10; slot++) {
        model.pos = slot;
        rr_accept(p, 3, entry_of(rr, slot), slot - 1);
        rr_run(rr, 3 * NS_PER_MS);
    }
    rr_beat(p, 3, model.pos);
    expect_complete(rr);
    rr_free(rr);
}

/* ---- a full disk ---- */

/* A disk of 16 MiB keeps 4 MiB in reserve. The known slots fill chunks 6 to 15. */
static struct rr *nearly_full(uint64_t seed)
{
    new_model();
    for (uint64_t slot = 1; slot <= KNOWN; slot++)
        model.script[slot] =
            (struct change){(slot + 11) * CHUNK_BLOCKS / 2, CHUNK_BLOCKS / 2, false};
    return left_behind_with(seed, 16u << 20);
}

/* From `slot` on, six entries fill chunks 0 to 5. */
static void fill_first_chunks(uint64_t slot)
{
    for (uint64_t i = 0; i < 6; i++)
        model.script[slot + i] = (struct change){i * CHUNK_BLOCKS, CHUNK_BLOCKS, false};
}

/* From `slot` on, ten entries trim chunk 6, and all but the first block of chunks 7 to 15. */
static void trim_last_chunks(uint64_t slot)
{
    for (uint64_t i = 0; i < 10; i++)
        model.script[slot + i] =
            (struct change){(6 + i) * CHUNK_BLOCKS + (i > 0), CHUNK_BLOCKS - (i > 0), .trim = true};
}

static uint64_t checkpoints_done(struct rr *rr)
{
    struct store_stats st;
    store_get_stats(rr->replica->store, &st);
    return st.checkpoints_done;
}

/* The chunks that need space come before the chunks that free it. */
TEST(a_full_target_frees_trimmed_blocks_and_completes)
{
    enum { LOGS_ARE_TOO_SHORT, ENTRIES_DO_NOT_FIT, A_TRIM_IS_NOT_APPLIED, ROWS };
    for (unsigned row = 0; row < ROWS; row++) {
        struct rr *rr = nearly_full(row == LOGS_ARE_TOO_SHORT ? 30 : 34);
        fill_first_chunks(KNOWN + 1);
        trim_last_chunks(KNOWN + 7);
        model.base = row == ENTRIES_DO_NOT_FIT ? 0 : BASE;
        model.script[POS + 1] = (struct change){7 * CHUNK_BLOCKS, 1, .trim = true};
        model.ahead_if_full = row == A_TRIM_IS_NOT_APPLIED;
        with_sources(rr);
        tell_target(rr);
        expect_complete(rr);
        assert_int_equal(store_applied(rr->replica->store, RR_GROUP), POS);
        assert_true(row != LOGS_ARE_TOO_SHORT || model.sent_blocks == 6 * CHUNK_BLOCKS);
        assert_true(model.ahead_if_full ||
                    model.source[1].listings + model.source[2].listings == 1);
        rr_free(rr);
    }
}

/*
 * The trims come later, after writes for which the target has no space. The sources may go on
 * writing, so that every reply is as of a slot that the target cannot reach.
 */
TEST(a_full_target_waits_for_later_trims)
{
    for (unsigned grow = 0; grow < 2; grow++) {
        struct rr *rr = nearly_full(31 + grow);
        fill_first_chunks(KNOWN + 1);
        with_sources(rr);
        tell_target(rr);
        rr_run(rr, 20 * NS_PER_S);
        unsigned requests = block_requests();
        uint64_t checkpoints = checkpoints_done(rr);
        rr_run(rr, 20 * NS_PER_S);
        assert_true(rr_status_has(rr, "\"waits_for_space\":true"));
        assert_in_range(block_requests() - requests, 1, 20);
        assert_int_equal(checkpoints_done(rr), checkpoints);
        assert_int_equal(model.source[1].listings + model.source[2].listings, 1);

        fill_first_chunks(POS + 1);
        trim_last_chunks(POS + 7);
        model.pos = POS + 16;
        model.grow = grow;
        expect_complete(rr);
        assert_true(model.source[1].listings + model.source[2].listings > 1);
        assert_false(behind_state(rr_group(rr))->progress.waits_for_space);
        rr_free(rr);
    }
}

/*
 * Overwrites go on at sources that are full too, so their target must be able to follow. While they
 * go on, every reply is ahead of the target.
 */
TEST(a_full_target_takes_blocks_that_have_a_place)
{
    for (unsigned grow = 0; grow < 2; grow++) {
        new_model();
        for (uint64_t slot = 1; slot <= POS; slot++)
            model.script[slot] = (struct change){slot % KNOWN * 156, 156, false};
        struct rr *rr = left_behind_with(33, 16u << 20);
        rr_run(rr, 20 * NS_PER_S);
        assert_true(store_is_full(rr->replica->store));
        model.grow = grow;
        with_sources(rr);
        tell_target(rr);
        expect_complete(rr);
        if (!grow)
            assert_int_equal(model.sent_blocks, KNOWN * 156);
        rr_free(rr);
    }
}

/* ---- DROP ---- */

static enum resync_phase awaited_phase;

static bool is_in_awaited_phase(void *user)
{
    return behind_state(rr_group(user))->phase == awaited_phase;
}

static struct rr_probe *order_recovery(struct rr *rr, uint32_t recoveries)
{
    struct rr_probe *p = rr_greet(rr, ROLE_TOOL);
    rr_say(p, (struct msg){.type = MSG_RECOVER,
                           .target = rr->disk[0].identity,
                           .ballot = rr_ballot(1),
                           .u.recover.recoveries = recoveries});
    return p;
}

static void read_stale_chunks(struct rr *rr, bool ret[CHUNKS])
{
    json_t *status = replica_status_of(rr->replica, RR_GROUP), *chunks, *range;
    size_t i;
    assert_int_equal(json_unpack(status, "{s[{s{so}}]}", "groups", "stale", "chunks", &chunks), 0);
    json_array_foreach(chunks, i, range) {
        int first, end;
        assert_int_equal(json_unpack(range, "[ii]", &first, &end), 0);
        while (first < end)
            ret[first++] = true;
    }
    json_decref(status);
}

static bool sources_are_lost;

static void serve_until_lost(struct rr_probe *p, const struct msg *m)
{
    if (!sources_are_lost)
        serve(p, m);
}

static bool has_fetched_blocks(void *user)
{
    return model.sent_blocks > 0;
}

/* The power fails at another moment of the recovery in each run. */
TEST(a_recovery_keeps_what_an_unfinished_resync_has)
{
    for (unsigned i = 0; i < 60; i++) {
        struct rr *rr = left_behind(400 + i);
        bool is_listed[CHUNKS] = {false}, has_begun = i % 3 > 0;
        rr_crash(rr, SIM_KILL); /* It forgets that its entries are committed. */
        rr_start_ok(rr);
        sources_are_lost = false;
        for (unsigned k = 1; k < RR_REPLICAS; k++) {
            model.source[k].answers = 1;
            rr_source(rr, k, serve_until_lost);
        }
        tell_target(rr);
        awaited_phase = RESYNC_MARKING;
        assert_true(sim_run_until(rr->world, has_begun ? has_fetched_blocks : is_in_awaited_phase,
                                  rr, 60 * NS_PER_S));
        sources_are_lost = true;
        rr_run(rr, 10 * NS_PER_S);
        read_stale_chunks(rr, is_listed);
        order_recovery(rr, 1);
        rr_run(rr, i * i * 3000);
        rr_crash(rr, SIM_POWER);
        rr_start_ok(rr);
        rr_run(rr, 10 * NS_PER_S);
        if (rr_group(rr)->acceptor.needs_resync)
            assert_int_equal(rr_take(order_recovery(rr, 2), MSG_DONE)->m.u.done.error, 0);
        rr_run(rr, NS_PER_S);
        assert_int_equal(rr_group(rr)->acceptor.committed.n_voters, 1);
        check_blocks(rr, has_begun ? POS : KNOWN, is_listed);
        rr_free(rr);
    }
}

/* A quarantine stops the resync, but the store still saves its start, and takes no entry so long.
 */
TEST(a_recovery_waits_for_the_resync_start_of_a_quarantined_member)
{
    struct rr *rr = left_behind(9);
    sim_disk_timing(rr->meta)->write_ns = (struct sim_range){NS_PER_S, NS_PER_S};
    with_sources(rr);
    tell_target(rr);
    awaited_phase = RESYNC_BEGINNING;
    assert_true(sim_run_until(rr->world, is_in_awaited_phase, rr, 60 * NS_PER_S));
    rr_command(rr_greet(rr, ROLE_MANAGER), MEMBER_QUARANTINE);
    rr_run(rr, 10 * NS_PER_MS);
    assert_int_equal(rr_take(order_recovery(rr, 1), MSG_DONE)->m.u.done.error, EPERM);
    rr_run(rr, 20 * NS_PER_S);
    assert_int_equal(rr_take(order_recovery(rr, 1), MSG_DONE)->m.u.done.error, 0);
    assert_true(sim_run_until(rr->world, is_complete, rr, 60 * NS_PER_S));
    rr_free(rr);
}

/* The request is passed on directly, because some phases are shorter than a round trip. */
TEST(a_group_can_be_dropped_in_every_phase)
{
    static const enum resync_phase phases[] = {RESYNC_MARKING, RESYNC_DRAINING,
                                               RESYNC_LISTING, RESYNC_BEGINNING,
                                               RESYNC_FILLING, RESYNC_COMPLETING};
    for (unsigned i = 0; i < 20 * ARRAY_LEN(phases); i++) {
        enum member_verb verb = i < 10 * ARRAY_LEN(phases) ? MEMBER_DROP : MEMBER_QUARANTINE;
        struct rr *rr = left_behind(200 + i);
        struct rr_probe *tool = rr_greet(rr, ROLE_MANAGER);
        struct connection *s =
            container_of(rr->replica->server.callers.prev, struct connection, caller.link);
        awaited_phase = phases[i % ARRAY_LEN(phases)];
        with_sources(rr);
        tell_target(rr);
        assert_true(sim_run_until(rr->world, is_in_awaited_phase, rr, 60 * NS_PER_S));
        rr_run(rr, i / ARRAY_LEN(phases) % 10 * 300000);
        struct member_command command = {.verb = verb, .identity = rr->member[0]};
        drop_on_request(&s->caller, &(struct msg){.group = RR_GROUP, .u.member_command = &command});
        rr_say(tool, (struct msg){.type = MSG_QUERY}); /* It makes the replica's loop run. */
        assert_int_equal(rr_take(tool, MSG_DONE)->m.u.done.error, 0);
        if (verb == MEMBER_QUARANTINE) {
            rr_run(rr, 20 * NS_PER_S);
            rr_drop(rr);
        }
        rr_expect_nothing_left(rr);
        rr_free(rr);
    }
}

/* ---- faulty sources ---- */

TEST(wrong_blocks_are_asked_elsewhere)
{
    static const int how[] = {SILENT,          DIES,        CORRUPT,  SAYS_BUSY,
                              SAYS_INCOMPLETE, OTHER_RANGE, TOO_MUCH, TOO_OLD_BLOCKS};
    for (unsigned i = 0; i < ARRAY_LEN(how); i++) {
        for (unsigned both = 0; both < 2; both++) {
            struct rr *rr = left_behind(100 + i);
            for (unsigned d = 1; d <= 1 + both; d++) {
                model.source[d].how = how[i];
                model.source[d].wrong = both ? 2 : UINT32_MAX;
            }
            if (how[i] == DIES && !both)
                model.source[1].wrong = 3;
            with_sources(rr);
            tell_target(rr);
            expect_complete(rr);
            rr_free(rr);
        }
    }
}

static uint64_t count_mark(const char *name)
{
    uint64_t n = 0;
    for (size_t i = 0; i < mark_count(); i++)
        n += strcmp(mark_first()[i].name, name) == 0 ? mark_first()[i].count : 0;
    return n;
}

/* The simulator needs thousands of seeds to meet this case. */
TEST(a_report_of_damage_is_forgotten_when_newer_blocks_are_needed)
{
    struct rr *rr = left_behind(180);
    model.source[1].how = DAMAGED;
    model.source[1].wrong = CHUNKS;
    model.source[2].how = TOO_OLD_BLOCKS;
    model.source[2].wrong = CHUNKS;
    with_sources(rr);
    tell_target(rr);

    expect_complete(rr);
    assert_true(count_mark("resync: damaged at sources, as of before the damage here") > 0);
    rr_free(rr);
}

/* Only a source that was lost afterwards knew that the slot of its blocks is committed. */
TEST(blocks_of_a_slot_that_never_arrives_are_fetched_again)
{
    struct rr *rr = left_behind(190);
    for (unsigned d = 1; d <= 2; d++) {
        model.source[d].how = AHEAD_OF_ALL_LOGS;
        model.source[d].wrong = 1;
    }
    with_sources(rr);
    tell_target(rr);
    expect_complete(rr);
    rr_free(rr);
}

TEST(a_retired_replica_is_not_resynced)
{
    struct rr *rr = left_behind(214);
    model.drop_member = true;
    with_sources(rr);
    tell_target(rr);
    rr_run(rr, 10 * NS_PER_S);
    assert_int_equal(store_applied(rr->replica->store, RR_GROUP), KNOWN);
    assert_true(rr_status_has(rr, "not a member"));
    assert_int_equal(block_requests(), 0);
    rr_free(rr);
}

/* ---- ends at any point ---- */

TEST(a_resync_resumes_after_a_crash_at_any_point)
{
    for (unsigned how = 0; how < 2; how++) {
        for (unsigned at = 0; at < 60; at++) {
            struct rr *rr = left_behind(300 + at);
            model.grow = at % 2;
            sim_disk_timing(rr->meta)->write_ns = (struct sim_range){NS_PER_MS / 4, NS_PER_MS};
            with_sources(rr);
            tell_target(rr);
            for (unsigned lives = 0; lives < 3; lives++) {
                rr_run(rr, at * NS_PER_MS / 3);
                rr_crash(rr, how ? SIM_POWER : SIM_KILL);
                rr_start_ok(rr);
                if (rr_group(rr)->acceptor.commit >= KNOWN && !rr_group(rr)->acceptor.needs_resync)
                    tell_target(rr); /* its own log does not say that it is behind */
            }
            expect_complete(rr);
            rr_free(rr);
        }
    }
}

TEST(a_resync_shuts_down_cleanly_at_any_point)
{
    for (unsigned at = 0; at < 40; at++) {
        struct rr *rr = left_behind(400 + at);
        model.source[1].how = SILENT;
        model.source[1].wrong = at % 3;
        sim_disk_timing(rr->meta)->write_ns = (struct sim_range){NS_PER_MS / 4, NS_PER_MS};
        with_sources(rr);
        tell_target(rr);
        rr_run(rr, at * NS_PER_MS / 3);
        rr_stop(rr); /* asserts that nothing is left */
        rr_start_ok(rr);
        if (!rr_group(rr)->acceptor.needs_resync)
            tell_target(rr);
        expect_complete(rr);
        rr_free(rr);
    }
}

/* ---- the pace ---- */

TEST(the_ceiling_bounds_the_rate_and_the_bursts)
{
    struct pace p;
    uint64_t now = NS_PER_S, ceiling = 256 << 20, taken = 0;
    pace_init(&p, 0, 2 * ceiling, 2, now);
    for (; now < 11 * NS_PER_S; now += NS_PER_MS) {
        for (; pace_allows(&p, now); taken += 1 << 20)
            pace_take(&p, 1 << 20);
        assert_true(pace_next(&p, now) > now);
    }
    assert_in_range(taken, 10 * ceiling - (2 << 20), 10 * ceiling + (2 << 20));
    for (taken = 0; pace_allows(&p, now + 10 * NS_PER_S); taken += 1 << 20)
        pace_take(&p, 1 << 20);
    assert_in_range(taken, 1, ceiling / 8);
}
