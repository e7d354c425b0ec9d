/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the routing of reads when a replica is damaged, slow, silent or disconnected. */
#include <stdio.h>
#include <stdlib.h>

#include <errno.h>

#include "nbdserver/volume/read/engine.h"
#include "tests/lib/nbdserver/volume_harness.h"
#include "tests/lib/test.h"

/* ---- reads ---- */

TEST(bad_checksum_is_read_elsewhere)
{
    struct rig *rig = rig_attached(90);
    write_value(rig, 0, 64 * BLOCK_SIZE, 5);
    rig->replica[0].corrupt[10] = rig->replica[1].corrupt[10] = true;
    for (unsigned i = 0; i < 20; i++) {
        check_value(rig, 0, 64 * BLOCK_SIZE, 5);
        check_value(rig, 10 * BLOCK_SIZE + 17, 1000, 5);
    }
    assert_true(rig->replica[0].n_data + rig->replica[1].n_data > 0);
    rig_free(rig);
}

TEST(slow_read_is_hedged)
{
    struct rig *rig = rig_attached(94);
    write_value(rig, 0, 4 * BLOCK_SIZE, 5);
    for (unsigned i = 0; i < 60; i++)
        check_value(rig, 0, 4096, 5); /* all are measured */
    for (unsigned i = 0; i < REPLICAS; i++) {
        struct sim_range fast = rig->replica[i].read_ns;
        rig->replica[i].read_ns = (struct sim_range){300 * NS_PER_MS, 300 * NS_PER_MS};
        for (unsigned k = 0; k < 10; k++) {
            struct request *q = submit(&rig->frontend[0], EXPORT_READ, 0, 4096, NULL, 0, 0);
            assert_int_equal(await(rig, q), 0);
            assert_int_equal(q->data[7], 5);
            if (q->answered_ns - q->submitted_ns > 60 * NS_PER_MS)
                fail_msg("a read waited %llu us for a slow replica",
                         (unsigned long long)(q->answered_ns - q->submitted_ns) / 1000);
        }
        rig->replica[i].read_ns = fast;
        sim_run_for(rig->world, NS_PER_S); /* The late answers arrive. */
    }
    rig_free(rig);
}

TEST(a_replica_that_answers_no_read_is_avoided)
{
    struct rig *rig = rig_attached(95);
    write_value(rig, 0, MIB, 5);
    rig->replica[1].mute_reads = true;
    for (unsigned i = 0; i < 300; i++)
        check_value(rig, i % 200 * BLOCK_SIZE + 3, 5000, 5);
    assert_true(rig->replica[1].n_reads < 100);
    rig->replica[1].mute_reads = false;
    rig_free(rig);
}

TEST(reads_spread_at_depth)
{
    struct rig *rig = rig_attached(96);
    write_value(rig, 0, MIB, 5);
    for (unsigned i = 0; i < 600; i++) {
        submit(&rig->frontend[0], EXPORT_READ, i % 200 * BLOCK_SIZE, 4096, NULL, 0, 0);
        while (rig->open >= 32)
            sim_step(rig->world);
    }
    await_all(rig);
    for (unsigned i = 0; i < REPLICAS; i++)
        assert_true(rig->replica[i].n_reads > 60);
    rig_free(rig);
}

/* ---- homes ---- */

#define MIBS (VOLUME_BYTES / MIB)
#define USUAL_NS (400 * UINT64_C(1000))

static void reads_take(struct rig *rig, unsigned replica, uint64_t ns)
{
    rig->replica[replica].read_ns = (struct sim_range){ns, ns};
}

/* Reads a block. Returns a bit mask of the replicas that were asked. */
static unsigned asked_for(struct rig *rig, uint64_t offset)
{
    uint64_t before[REPLICAS];
    unsigned asked = 0;
    for (unsigned i = 0; i < REPLICAS; i++)
        before[i] = rig->replica[i].n_reads;
    check_value(rig, offset, BLOCK_SIZE, 0);
    for (unsigned i = 0; i < REPLICAS; i++)
        asked |= (unsigned)(rig->replica[i].n_reads > before[i]) << i;
    return asked;
}

/* Returns the replica that gets the reads of this MiB, apart from rare probes. */
static unsigned home_of(struct rig *rig, unsigned mib)
{
    unsigned times[1u << REPLICAS] = {0};
    for (unsigned i = 0; i < 1000; i++)
        asked_for(rig, mib * MIB);
    for (unsigned i = 0; i < 200; i++)
        times[asked_for(rig, mib * MIB + i * BLOCK_SIZE)]++;
    unsigned home = 0;
    while (home < REPLICAS && times[1u << home] < 199)
        home++;
    assert_true(home < REPLICAS);
    return home;
}

static struct rig *rig_of_equals(uint64_t seed)
{
    struct rig *rig = rig_attached(seed);
    for (unsigned i = 0; i < REPLICAS; i++)
        reads_take(rig, i, USUAL_NS);
    sim_run_for(rig->world, NS_PER_S);
    return rig;
}

TEST(each_mib_has_a_home)
{
    struct rig *rig = rig_of_equals(961);
    unsigned home[MIBS], homes = 0;
    for (unsigned mib = 0; mib < MIBS; mib++) {
        home[mib] = home_of(rig, mib);
        homes |= 1u << home[mib];
        uint64_t cached = rig->replica[home[mib]].n_cached;
        assert_int_equal(
            await(rig, submit(&rig->frontend[0], EXPORT_CACHE, mib * MIB, MIB, NULL, 0, 0)), 0);
        assert_int_equal(rig->replica[home[mib]].n_cached - cached, MIB / BLOCK_SIZE);
    }
    assert_true(__builtin_popcount(homes) > 1);
    cut(rig, 0, home[0]);
    fake_replica_drop_connections(&rig->replica[home[0]]);
    for (unsigned mib = 0; mib < MIBS; mib++) /* the others keep theirs */
        assert_int_equal(home_of(rig, mib) == home[mib], home[mib] != home[0]);
    heal(rig, 0, home[0]);
    rig_free(rig);
}

/* No latency is known yet, as when a user warms a volume up before using it. */
TEST(cache_goes_to_the_home_replica)
{
    struct rig *rig = rig_of_equals(961);
    uint64_t expected[REPLICAS] = {0};
    for (unsigned mib = 0; mib < MIBS; mib++)
        assert_int_equal(
            await(rig, submit(&rig->frontend[0], EXPORT_CACHE, mib * MIB, MIB, NULL, 0, 0)), 0);
    for (unsigned mib = 0; mib < MIBS; mib++)
        expected[home_of(rig, mib)] += MIB / BLOCK_SIZE;
    for (unsigned i = 0; i < REPLICAS; i++)
        assert_int_equal(rig->replica[i].n_cached, expected[i]);
    rig_free(rig);
}

TEST(home_changes_only_after_many_slow_answers)
{
    struct rig *rig = rig_of_equals(962);
    unsigned home = home_of(rig, 0), hiccups = 0;
    for (; hiccups < 20 && asked_for(rig, 0) == 1u << home; hiccups++) {
        reads_take(rig, home, 50 * NS_PER_MS);
        /* A pause after the slow answer would give the next fast one more weight. */
        uint64_t answered_ns = sim_now(rig->world) + 51 * NS_PER_MS;
        asked_for(rig, 0);
        reads_take(rig, home, USUAL_NS);
        sim_run_for(rig->world, answered_ns - min_u64(answered_ns, sim_now(rig->world)));
    }
    assert_in_range(hiccups, 2, 8);
    rig_free(rig);
}

TEST(slow_home_is_left_and_found_again)
{
    struct rig *rig = rig_of_equals(963);
    unsigned home = home_of(rig, 0);
    reads_take(rig, home, 5 * USUAL_NS);
    assert_int_not_equal(home_of(rig, 0), home);
    reads_take(rig, home, USUAL_NS);
    assert_int_equal(home_of(rig, 0), home);
    rig_free(rig);
}

/* ---- local replicas ---- */

static struct rig *rig_with_local(uint64_t seed, unsigned local)
{
    struct rig *rig = rig_new(seed);
    struct node self = {
        .identity = {{0xfe}}, .role = ROLE_FRONTEND, .name = "frontend-1", .host = "here"};
    book_publish(rig->book, &self);
    for (unsigned i = 0; i < REPLICAS; i++) {
        if (local >> i & 1)
            memcpy(rig->disk[i].host, self.host, sizeof self.host);
        book_publish(rig->book, &rig->disk[i]);
    }
    rig_start_frontend(rig, 0, 0);
    rig_attach(rig, 0);
    set_read_time(rig, USUAL_NS);
    sim_run_for(rig->world, NS_PER_S);
    return rig;
}

TEST(homes_are_local)
{
    for (unsigned local = 1; local < 1u << REPLICAS; local++) {
        struct rig *rig = rig_with_local(970, local);
        for (unsigned mib = 0; mib < MIBS; mib++)
            assert_true(local >> home_of(rig, mib) & 1);
        rig_free(rig);
    }
}

TEST(a_local_replica_that_is_behind_is_not_asked)
{
    struct rig *rig = rig_with_local(971, 1);
    rig->replica[0].durable_ns = (struct sim_range){100 * NS_PER_MS, 100 * NS_PER_MS};
    write_value(rig, MIB, BLOCK_SIZE, 5);
    assert_int_equal(asked_for(rig, 0) & 1, 0);
    sim_run_for(rig->world, NS_PER_S);
    assert_int_equal(asked_for(rig, 0), 1);
    rig_free(rig);
}

/* Runs reads at depth 32 with these intervals. Returns the share in percent that could spread. */
static unsigned spread_percent(struct spread *s, uint64_t *now, uint64_t off_us, uint64_t on_us)
{
    const unsigned n = 500000;
    unsigned n_on = 0;
    for (unsigned i = 0; i < n; i++) {
        uint64_t interval_ns = 1000 * (s->is_on ? on_us : off_us);
        n_on += s->is_on;
        *now += interval_ns;
        spread_note_read(s, MIB / 4, *now - 32 * interval_ns, *now);
    }
    return 100 * n_on / n;
}

TEST(reads_spread_only_while_that_pays)
{
    struct spread s = {0};
    uint64_t now = NS_PER_S;
    assert_in_range(spread_percent(&s, &now, 200, 300), 0, 2);
    assert_in_range(spread_percent(&s, &now, 600, 250), 97, 100);
    assert_in_range(spread_percent(&s, &now, 270, 250), 0, 5);
}

/* Returns the time in which n reads of the first two blocks complete. */
static uint64_t burst_ns(struct rig *rig, unsigned n)
{
    uint64_t began_ns = sim_now(rig->world);
    for (unsigned i = 0; i < n; i++)
        submit(&rig->frontend[0], EXPORT_READ, i % 2 * BLOCK_SIZE, BLOCK_SIZE, NULL, 0, 0);
    await_all(rig);
    return sim_now(rig->world) - began_ns;
}

/* The replica still answers the reads of the second block, as if from its page cache. */
TEST(hung_local_reads_need_no_budget)
{
    struct rig *rig = rig_with_local(972, 1);
    assert_int_equal(home_of(rig, 0), 0);
    uint64_t usual_ns = burst_ns(rig, 800);
    assert_int_equal(home_of(rig, 0), 0);
    rig->replica[0].hangs[0] = true;
    assert_in_range(burst_ns(rig, 800), READ_HEDGE_MIN_NS,
                    READ_HEDGE_MIN_NS + READ_TIMER_GRAIN_NS + 2 * usual_ns);
    assert_int_equal(asked_for(rig, 0) & 1, 0);
    rig_free(rig);
}

TEST(an_earlier_hang_does_not_delay_the_hedge)
{
    struct rig *rig = rig_with_local(973, 1);
    assert_int_equal(home_of(rig, 0), 0);
    reads_take(rig, 0, 3 * NS_PER_S);
    for (unsigned i = 0; i < 3; i++) {
        assert_in_range(burst_ns(rig, 1), READ_HEDGE_MIN_NS, READ_HEDGE_ALWAYS_NS + 4 * USUAL_NS);
        sim_run_for(rig->world, 10 * NS_PER_S);
    }
    rig_free(rig);
}

TEST(a_hung_read_fails_in_time_while_others_succeed)
{
    struct rig *rig = rig_new(974);
    rig_start_frontend(rig, 0, 2 * NS_PER_S);
    rig_attach(rig, 0);
    for (unsigned i = 0; i < REPLICAS; i++)
        rig->replica[i].hangs[0] = true;
    struct request *q = submit(&rig->frontend[0], EXPORT_READ, 0, BLOCK_SIZE, NULL, 0, 0);
    while (sim_now(rig->world) < q->submitted_ns + 3 * NS_PER_S) {
        check_value(rig, MIB, BLOCK_SIZE, 0);
        sim_run_for(rig->world, 10 * NS_PER_MS);
    }
    assert_true(q->done && q->error == EIO && q->answered_ns >= q->submitted_ns + 2 * NS_PER_S);
    rig_free(rig);
}

/* ---- hedges and links ---- */

static unsigned long long status_number(struct rig_frontend *f, const char *key)
{
    char json[16384];
    size_t n = status_text(f->volume, json, sizeof json - 1);
    json[n] = 0;
    const char *at = strstr(json, key);
    assert_non_null(at);
    return strtoull(at + strlen(key), NULL, 10);
}

/* When all replicas become slow at once, second attempts would make them slower. */
TEST(hedging_has_a_budget)
{
    struct rig *rig = rig_attached(97);
    write_value(rig, 0, MIB, 5);
    for (unsigned i = 0; i < 2000; i++) {
        submit(&rig->frontend[0], EXPORT_READ, i % 200 * BLOCK_SIZE, 4096, NULL, 0, 0);
        while (rig->open >= 8)
            sim_step(rig->world);
    }
    await_all(rig);
    unsigned long long before = status_number(&rig->frontend[0], "\"read_hedges\":");
    for (unsigned k = 0; k < REPLICAS; k++)
        rig->replica[k].read_ns = (struct sim_range){15 * NS_PER_MS, 18 * NS_PER_MS};
    for (unsigned i = 0; i < 300; i++)
        submit(&rig->frontend[0], EXPORT_READ, i % 200 * BLOCK_SIZE, 4096, NULL, 0, 0);
    await_all(rig);
    unsigned long long hedges = status_number(&rig->frontend[0], "\"read_hedges\":") - before;
    assert_in_range(hedges, 20, 64 + 300 / 16);
    rig_free(rig);
}

/*
 * A connection whose peer has vanished times out, and a connection that only stalled is made again.
 */
TEST(silent_link_reconnects)
{
    struct rig *rig = rig_attached(98);
    write_value(rig, 0, MIB, 5);
    sim_pause(rig->replica[0].sim);
    sim_run_for(rig->world, 20 * NS_PER_S);
    check_value(rig, 0, MIB, 5);
    sim_resume(rig->replica[0].sim);
    sim_run_for(rig->world, 10 * NS_PER_S);
    unsigned long long connects =
        status_number(&rig->frontend[0], "\"connects\":"); /* of the first replica */
    assert_in_range(connects, 2, 3);
    compare_replicas(rig);
    rig_free(rig);
}

/* With a probe and two beats unanswered, the front end sends no further question. */
TEST(late_message_keeps_the_time_limit)
{
    struct rig *rig = rig_attached(99);
    struct fake_replica *f = &rig->replica[0];
    sim_run_for(rig->world, NS_PER_S);
    f->is_deaf = true;
    sim_run_for(rig->world, 3 * NS_PER_S);
    list_for_each(l, &f->server.callers)
        wire_peer_send(&container_of(l, struct caller, link)->peer,
                       &(struct msg){.type = MSG_RESET, .group = f->acceptor->group, .link = 999});
    sim_wake(f->sim);
    f->is_deaf = false;
    sim_run_for(rig->world, 4 * NS_PER_S);
    assert_int_equal(status_number(&rig->frontend[0], "\"connects\":"), 1);
    sim_run_for(rig->world, 4 * NS_PER_S);
    assert_int_equal(status_number(&rig->frontend[0], "\"connects\":"), 2);
    rig_free(rig);
}
