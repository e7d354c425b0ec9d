/* SPDX-License-Identifier: Apache-2.0 */
/* DROP removes a group in every state. test_replica_resync.c covers the phases of a resync. The
 * harness and the sanitizers check that a dropped group leaves nothing behind. */
#include "tests/lib/replica/replica_harness.h"

#include <errno.h>

#include "replica/scrub/scrub_internal.h"
#include "base/util/crc32c.h"
#include "replica/resync/behind.h"
#include "replica/scrub/repair.h"
#include "replica/server/read.h"

#define OTHER_GROUP (RR_GROUP + 1)

static void write_group(struct rr *rr, struct rr_probe *p, uint8_t fill)
{
    rr_create_stream(p, 3, 600 * NS_PER_S);
    rr_accept(p, 3, rr_entry(rr, 1, 3, 10, 2, fill), 0);
    rr_accept(p, 3, rr_entry(rr, 2, 3, 256, 256, fill + 1), 1);
    rr_beat(p, 3, 2);
    rr_run(rr, 20 * NS_PER_S); /* until it is written back */
}

/* Returns a replica whose group has data on disk, and the group's stream in *ret_p. */
static struct rr *begin(uint64_t seed, struct rr_probe **ret_p)
{
    struct rr *rr = rr_begin(seed);
    write_group(rr, *ret_p = rr_greet(rr, ROLE_FRONTEND), 1);
    return rr;
}

static void say_read(struct rr_probe *p, enum msg_type type, uint64_t watermark)
{
    rr_say(p, (struct msg){.type = type,
                           .ballot = rr_ballot(3),
                           .u.read = {.block = 10,
                                      .nblocks = 2,
                                      .most = type == MSG_BLOCK_STATUS,
                                      .watermark = watermark}});
}

static void slow_down(struct sim_disk *disk)
{
    struct sim_range second = {NS_PER_S, NS_PER_S};
    sim_disk_timing(disk)->write_ns = sim_disk_timing(disk)->read_ns = second;
}

static struct store_stats stats_of(struct rr *rr)
{
    struct store_stats st;
    store_get_stats(rr->replica->store, &st);
    return st;
}

TEST(a_dropped_group_is_unknown_and_its_space_is_free)
{
    struct rr_probe *p;
    struct rr *rr = begin(1, &p);
    assert_true(stats_of(rr).free_bytes + ENTRY_MAX_BYTES < stats_of(rr).provisioned_bytes);
    rr_command(p, MEMBER_DROP);
    rr_refused(p, "does not accept MEMBER_COMMAND from a front end");
    p = rr_greet(rr, ROLE_FRONTEND);
    assert_non_null(rr_group(rr));

    rr_drop(rr);
    rr_accept(p, 3, rr_entry(rr, 3, 3, 0, 1, 9), 2);
    assert_int_equal(rr_take(p, MSG_NACK)->m.u.holder.unknown, 1);
    rr_drop(rr); /* The reply may have been lost. */
    rr_expect_nothing_left(rr);
    rr_free(rr);
}

/* The second request finds no group, but its reply must wait too. */
TEST(the_reply_means_that_the_drop_is_durable)
{
    for (uint64_t seed = 10; seed < 18; seed++) {
        struct rr_probe *p;
        struct rr *rr = begin(seed, &p);
        sim_disk_timing(rr->wal)->write_ns = (struct sim_range){NS_PER_S, NS_PER_S};
        if (seed % 2)
            rr_command(rr_greet(rr, ROLE_MANAGER), MEMBER_DROP);
        rr_drop(rr);
        rr_crash(rr, SIM_POWER);
        rr_start_ok(rr);
        rr_expect_nothing_left(rr);
        rr_free(rr);
    }
}

TEST(the_id_can_be_used_again_at_once)
{
    struct rr_probe *p;
    struct rr *rr = begin(2, &p);
    struct rr_probe *tool = rr_greet(rr, ROLE_MANAGER);
    rr_command(tool, MEMBER_DROP);
    rr_create(rr, tool);
    for (unsigned life = 0; life < 2; life++) {
        assert_int_equal(rr_group(rr)->acceptor.promised.counter, life);
        p = rr_greet(rr, ROLE_FRONTEND);
        rr_prepare(p, 1, 0);
        say_read(p, MSG_READ, 0);
        struct rr_got *g = rr_take(p, MSG_DATA);
        assert_int_equal(g->m.u.data.status, DATA_OK);
        assert_int_equal(g->data_len, 0); /* zeroes */
        rr_crash(rr, SIM_POWER);
        rr_start_ok(rr);
    }
    rr_free(rr);
}

TEST(reads_and_replies_in_flight_end)
{
    struct rr_probe *p;
    struct rr *rr = begin(3, &p);
    rr_stop(rr); /* The map and the blocks must come from the disk. */
    rr_start_ok(rr);
    p = rr_greet(rr, ROLE_FRONTEND);
    rr_open(p, 3, (struct log_pos){.slot = 2, .e = rr_ballot(3)});
    struct rr_probe *peer = rr_greet(rr, ROLE_REPLICA);
    slow_down(sim_dir_find(rr->dir, "extents/00000"));
    sim_disk_timing(rr->wal)->write_ns = (struct sim_range){200 * NS_PER_MS, 200 * NS_PER_MS};
    say_read(p, MSG_READ, 2);
    say_read(p, MSG_BLOCK_STATUS, 2);
    rr_accept(p, 3, rr_entry(rr, 3, 3, 0, 1, 9), 2);
    say_read(p, MSG_READ, 3);
    rr_say(p, (struct msg){.type = MSG_PREPARE, .ballot = rr_ballot(3)});
    rr_ask_blocks(peer, 7, 10, 2, (struct log_pos){0});
    rr_run(rr, 10 * NS_PER_MS);
    const struct replica_group *g = rr_group(rr);
    assert_true(g->n_store_reads == 2 && g->waiting_reads->n == 1 && !list_empty(&g->deferred));

    rr_drop(rr);
    assert_false(list_empty(&rr->replica->groups->dropped)); /* The reads outlast the drop. */
    for (unsigned i = 0; i < 2; i++)
        assert_int_equal(rr_take(p, MSG_DATA)->m.u.data.status, DATA_BEHIND);
    assert_int_equal(rr_take(peer, MSG_BLOCKS_REPLY)->m.u.blocks_reply.status, SOURCE_BUSY);
    rr_expect_nothing_left(rr);
    for (unsigned i = 0; i < p->n_got; i++)
        assert_int_not_equal(p->got[i].m.type, MSG_PROMISE);
    rr_free(rr);
}

/* A full disk needs no space to drop a group, and the other group then goes on. */
TEST(a_drop_empties_the_backlog_and_a_full_disk)
{
    struct rr_probe *p;
    struct rr *rr = begin(4, &p);
    struct rr_probe *other = rr_greet(rr, ROLE_FRONTEND);
    other->group = OTHER_GROUP;
    write_group(rr, other, 5);
    for (uint64_t slot = 3; rr->replica->backlogs->bytes == 0; slot++) {
        rr_accept(p, 3, rr_entry(rr, slot, 3, slot * 64, 64, 7), slot - 1);
        rr_run(rr, 10 * NS_PER_S);
    }
    rr_accept(other, 3, rr_entry(rr, 3, 3, 1024, 256, 8), 2);
    rr_run(rr, 10 * NS_PER_S);
    assert_int_equal(replica_find_group(rr->replica, OTHER_GROUP)->acceptor.match, 2);
    rr_drop(rr);
    rr_accepted(other, 3);
    assert_int_equal(rr->replica->backlogs->bytes, 0);
    assert_int_equal(rr->replica->streams->n, 1);
    rr_free(rr);
}

/* Sends the first entry of a piece, and the damaged blocks as of a slot that is far ahead. */
static void serve_slowly(struct rr_probe *p, const struct msg *m)
{
    static const uint64_t none[ENTRY_MAX_BLOCKS / 64], zero[ENTRY_MAX_BLOCKS / 64] = {3},
                                                                               birth[2] = {9, 9};
    static const uint32_t crc[2] = {CRC32C_ZERO_BLOCK, CRC32C_ZERO_BLOCK};
    struct msg reply = {.cookie = m->cookie, .group = m->group};
    if (m->type == MSG_CATCHUP) {
        reply.type = MSG_CATCHUP_ENTRY;
        reply.u.catchup_entry.entry = rr_entry(p->rr, 3, 3, 0, 1, 9);
        wire_peer_send(&p->peer, &reply);
        entry_unref(reply.u.catchup_entry.entry);
    } else if (m->type == MSG_BLOCKS) {
        reply.type = MSG_BLOCKS_REPLY;
        reply.u.blocks_reply = (typeof(reply.u.blocks_reply)){.nblocks = m->u.blocks.nblocks,
                                                              .block = m->u.blocks.block,
                                                              .at = {9, rr_ballot(3)},
                                                              .birth = birth,
                                                              .crc = crc,
                                                              .zero = zero,
                                                              .bad = none,
                                                              .lost = none,
                                                              .omitted = none};
        wire_peer_send(&p->peer, &reply);
    }
}

static bool is_repairing_and_catching_up(void *user)
{
    struct rr *rr = user;
    return behind_state(rr_group(rr))->catchup == CATCHUP_RUNNING &&
           !list_empty(&rr->replica->repairs->list) &&
           container_of(rr->replica->repairs->list.next, struct repair, link)->open > 0;
}

TEST(catch_up_and_repairs_end)
{
    for (unsigned with_peers = 0; with_peers < 2; with_peers++) {
        struct rr_probe *p;
        struct rr *rr = begin(5, &p);
        rr_stop(rr);
        rr_rot(rr, 1);
        rr_start_ok(rr);
        rr_run(rr, NS_PER_S);
        for (unsigned i = 1; with_peers && i < RR_REPLICAS; i++)
            rr_source(rr, i, serve_slowly);
        p = rr_greet(rr, ROLE_FRONTEND);
        rr_beat(p, 3, 9);
        say_read(p, MSG_READ, 2);
        assert_int_equal(rr_take(p, MSG_DATA)->m.u.data.status, DATA_BAD);
        assert_int_equal(sim_run_until(rr->world, is_repairing_and_catching_up, rr, 3 * NS_PER_S),
                         with_peers);
        assert_true(rr->replica->repairs->n > 0 &&
                    behind_state(rr_group(rr))->catchup != CATCHUP_IDLE);
        rr_drop(rr);
        rr_expect_nothing_left(rr);
        rr_free(rr);
    }
}

struct scrubbing {
    const struct scrub *scrub;
    enum scrub_state state;
};

static bool has_scrub_state(void *user)
{
    const struct scrubbing *s = user;
    return s->scrub->state == s->state;
}

TEST(a_scrub_goes_on_with_the_next_group)
{
    for (enum scrub_state at = SCRUB_META; at <= SCRUB_DIGESTS; at++) {
        struct rr_probe *p;
        struct rr *rr = begin(6, &p);
        p = rr_greet(rr, ROLE_FRONTEND);
        p->group = OTHER_GROUP;
        write_group(rr, p, 5);
        rr_source(rr, 1, NULL); /* The comparison waits for this peer. */
        slow_down(sim_dir_find(rr->dir, "extents/00000"));
        const struct scrub *sc = rr->replica->scrub;
        scrub_command(rr->replica, 1, 0, true);
        assert_true(
            sim_run_until(rr->world, has_scrub_state, &(struct scrubbing){sc, at}, 60 * NS_PER_S));
        rr_drop(rr);
        rr_run(rr, 120 * NS_PER_S);
        struct store_scrub_place place;
        store_scrub_place(rr->replica->store, OTHER_GROUP, &place);
        assert_int_equal(place.passes, 1);
        assert_int_equal(sc->last.id, 1);
        assert_int_equal(sc->last.found.blocks, 0);
        rr_free(rr);
    }
}

TEST(the_replica_may_stop_during_a_drop)
{
    struct rr_probe *p;
    struct rr *rr = begin(7, &p);
    slow_down(rr->wal);
    rr_command(rr_greet(rr, ROLE_MANAGER), MEMBER_DROP);
    rr_run(rr, 10 * NS_PER_MS);
    assert_false(list_empty(&rr->replica->groups->dropped));
    rr_stop(rr);
    rr_start_ok(rr);
    rr_expect_nothing_left(rr);
    rr_free(rr);
}
