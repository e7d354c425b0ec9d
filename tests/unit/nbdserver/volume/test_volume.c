/* SPDX-License-Identifier: Apache-2.0 */
/* Tests a volume over fake replicas: request sizes, boundaries and the loss of the majority. */
#include <stdio.h>
#include <stdlib.h>

#include <errno.h>

#include "base/util/log.h"
#include "base/util/mark.h"
#include "tests/lib/nbdserver/volume_harness.h"
#include "tests/lib/test.h"

/* ---- the plain ways ---- */

TEST(test_unwritten_reads_as_zero_pieces)
{
    struct rig *rig = rig_attached(1);
    struct request *q =
        submit(&rig->frontend[0], EXPORT_READ, 0, (uint32_t)VOLUME_BYTES, NULL, 0, 0);
    assert_int_equal(await(rig, q), 0);
    assert_true(q->all_zero_pieces);
    assert_int_equal(q->r.n_pieces, VOLUME_BYTES / (MIB / 4));
    rig_free(rig);
}

TEST(test_sizes_and_offsets)
{
    static const struct {
        uint64_t offset;
        uint32_t length;
    } cases[] = {
        {0, 1},
        {4095, 1},
        {4095, 2},
        {4096, 4096},
        {100, 4096},
        {EDGE - 1, 2},
        {EDGE - 5000, 10000},
        {EDGE, 1048576},
        {1, 3 * 1048576},
        {4096 * 3 + 5, 4091},
        {VOLUME_BYTES - 1, 1},
        {VOLUME_BYTES - 5000, 5000},
        {512, 512},
        {0, (uint32_t)VOLUME_BYTES},
    };
    struct rig *rig = rig_attached(2);
    uint8_t *model = calloc(1, VOLUME_BYTES);
    for (unsigned i = 0; i < ARRAY_LEN(cases); i++) {
        write_value(rig, cases[i].offset, cases[i].length, (uint8_t)(i + 1));
        memset(model + cases[i].offset, (int)i + 1, cases[i].length);
        struct request *q =
            submit(&rig->frontend[0], EXPORT_READ, 0, (uint32_t)VOLUME_BYTES, NULL, 0, 0);
        assert_int_equal(await(rig, q), 0);
        if (memcmp(q->data, model, VOLUME_BYTES) != 0)
            fail_msg("write of %u bytes at %llu", cases[i].length,
                     (unsigned long long)cases[i].offset);
    }
    free(model);
    rig_free(rig);
}

TEST(test_zero_and_trim)
{
    struct rig *rig = rig_attached(3);
    write_value(rig, 0, (uint32_t)VOLUME_BYTES, 7);
    assert_int_equal(await(rig, submit(&rig->frontend[0], EXPORT_ZERO, 1000, 2 * 1048576, NULL, 0,
                                       EXPORT_NO_HOLE)),
                     0);
    check_value(rig, 0, 1000, 7);
    check_value(rig, 1000, 2 * 1048576, 0);
    check_value(rig, 1000 + 2 * 1048576, 10000, 7);
    /* TRIM leaves the parts of blocks at its ends alone */
    uint64_t at = 3 * MIB;
    assert_int_equal(
        await(rig, submit(&rig->frontend[0], EXPORT_TRIM, at + 10, 3 * BLOCK_SIZE, NULL, 0, 0)), 0);
    check_value(rig, at, BLOCK_SIZE, 7);
    check_value(rig, at + BLOCK_SIZE, 2 * BLOCK_SIZE, 0);
    check_value(rig, at + 3 * BLOCK_SIZE, BLOCK_SIZE, 7);
    assert_int_equal(await(rig, submit(&rig->frontend[0], EXPORT_TRIM, at + 4 * BLOCK_SIZE + 10,
                                       4000, NULL, 0, 0)),
                     0);
    check_value(rig, at + 4 * BLOCK_SIZE, BLOCK_SIZE, 7);
    /* ZERO within one block, without a hole's flag */
    assert_int_equal(await(rig, submit(&rig->frontend[0], EXPORT_ZERO, at + 5 * BLOCK_SIZE + 10,
                                       100, NULL, 0, 0)),
                     0);
    check_value(rig, at + 5 * BLOCK_SIZE, 10, 7);
    check_value(rig, at + 5 * BLOCK_SIZE + 10, 100, 0);
    check_value(rig, at + 5 * BLOCK_SIZE + 110, BLOCK_SIZE - 110, 7);
    rig_free(rig);
}

TEST(test_nothing_to_do_completes)
{
    struct rig *rig = rig_attached(4);
    static const enum export_op ops[] = {EXPORT_READ, EXPORT_WRITE, EXPORT_TRIM, EXPORT_ZERO,
                                         EXPORT_FLUSH};
    for (unsigned i = 0; i < ARRAY_LEN(ops); i++) {
        struct request *q = submit(&rig->frontend[0], ops[i], 5000, 0, NULL, 0, 0);
        assert_true(q->done); /* at once */
        assert_int_equal(q->error, 0);
    }
    rig_free(rig);
}

/* FLUSH covers what was answered before it, which is durable already: it never waits, not even
 * without a majority. */
TEST(test_flush_is_free)
{
    struct rig *rig = rig_attached(5);
    write_value(rig, 0, 4096, 1);
    cut(rig, 0, 0);
    cut(rig, 0, 1);
    sim_run_for(rig->world, 3 * NS_PER_S);
    struct request *w = submit(&rig->frontend[0], EXPORT_WRITE, 0, 4096, NULL, 2, EXPORT_FUA);
    struct request *q = submit(&rig->frontend[0], EXPORT_FLUSH, 0, 0, NULL, 0, 0);
    assert_true(q->done && !w->done);
    heal(rig, 0, 0);
    assert_int_equal(await(rig, w), 0);
    heal(rig, 0, 1);
    rig_free(rig);
}

/* ---- sub-block writes ---- */

/* Neighbours in one block, all at once: each keeps its bytes. */
TEST(test_sub_block_writes_of_one_block)
{
    struct rig *rig = rig_attached(60);
    for (unsigned i = 0; i < 64; i++)
        submit(&rig->frontend[0], EXPORT_WRITE, 8192 + i * 64, 64, NULL, (uint8_t)(i + 1), 0);
    await_all(rig);
    for (unsigned i = 0; i < 64; i++)
        check_value(rig, 8192 + i * 64, 64, (uint8_t)(i + 1));
    rig_free(rig);
}

/*
 * A sub-block write and then a whole-block write of the same block are submitted in one iteration.
 * Either the later write wins as a whole, or the block contains the earlier write's bytes. No other
 * result is allowed.
 */
TEST(test_sub_block_before_whole_block)
{
    for (uint64_t seed = 61; seed < 81; seed++) {
        struct rig *rig = rig_attached(seed);
        write_value(rig, 0, 3 * BLOCK_SIZE, 9);
        submit(&rig->frontend[0], EXPORT_WRITE, 4096 + 100, 50, NULL, 1, 0);
        submit(&rig->frontend[0], EXPORT_WRITE, 0, 3 * BLOCK_SIZE, NULL, 2, 0);
        submit(&rig->frontend[0], EXPORT_WRITE, 4096 + 200, 50, NULL, 3, 0);
        await_all(rig);
        /* FIFO locks: the order of arrival is the order of effect for overlapping ones */
        check_value(rig, 4096, 200, 2);
        check_value(rig, 4096 + 200, 50, 3);
        check_value(rig, 4096 + 250, BLOCK_SIZE - 250, 2);
        rig_free(rig);
    }
}

/* ---- majorities that come and go ---- */

TEST(test_one_replica_lost_stalls_nothing)
{
    for (unsigned lost = 0; lost < REPLICAS; lost++) {
        struct rig *rig = rig_attached(110 + lost);
        write_value(rig, 0, MIB, 1);
        cut(rig, 0, lost);
        for (unsigned i = 0; i < 100; i++) {
            struct request *w = submit(&rig->frontend[0], EXPORT_WRITE, i * 5000, 5000, NULL, 2, 0);
            assert_int_equal(await(rig, w), 0);
            struct request *r = submit(&rig->frontend[0], EXPORT_READ, i * 5000, 5000, NULL, 0, 0);
            assert_int_equal(await(rig, r), 0);
            if (w->answered_ns - w->submitted_ns > 50 * NS_PER_MS ||
                r->answered_ns - r->submitted_ns > 50 * NS_PER_MS)
                fail_msg("replica %u lost: request %u waited", lost, i);
        }
        compare_replicas(rig);
        rig_free(rig);
    }
}

/* Returns the longest latency of 50 writes at queue depth 1. If `victim` is not NULL, that replica
 * fails while the first write is in flight: it freezes, or it closes its connections as a killed
 * process does. */
static uint64_t longest_write_ns(struct rig *rig, struct fake_replica *victim, bool killed)
{
    uint64_t longest_ns = 0;
    for (unsigned i = 0; i < 50; i++) {
        struct request *w =
            submit(&rig->frontend[0], EXPORT_WRITE, i * BLOCK_SIZE, BLOCK_SIZE, NULL, 3, 0);
        if (victim && i == 0) {
            sim_run_for(rig->world, 20000);
            assert_false(w->done);
            if (killed)
                fake_replica_drop_connections(victim);
            sim_pause(victim->sim);
        }
        assert_int_equal(await(rig, w), 0);
        if (w->answered_ns - w->submitted_ns > longest_ns)
            longest_ns = w->answered_ns - w->submitted_ns;
    }
    return longest_ns;
}

/* The bound that tests/bench/kill_pause.py measures on real daemons, asserted here in virtual time.
 */
TEST(test_replica_failure_delays_no_write_by_50_ms)
{
    for (unsigned round = 0; round < 4 * REPLICAS; round++) {
        struct rig *rig = rig_attached(300 + round);
        struct fake_replica *victim = &rig->replica[round % REPLICAS];
        uint64_t before_ns = longest_write_ns(rig, NULL, false);
        assert_in_range(longest_write_ns(rig, victim, round % 2), 1, before_ns + 50 * NS_PER_MS);
        sim_resume(victim->sim);
        compare_replicas(rig);
        rig_free(rig);
    }
}

TEST(test_fail_after)
{
    struct rig *rig = rig_new(120);
    rig_start_frontend(rig, 0, 2 * NS_PER_S);
    rig_attach(rig, 0);
    write_value(rig, 0, 8192, 1);
    cut(rig, 0, 0);
    cut(rig, 0, 1);
    struct request *w = submit(&rig->frontend[0], EXPORT_WRITE, 0, 4096, NULL, 2, 0);
    struct request *s = submit(&rig->frontend[0], EXPORT_WRITE, 10, 10, NULL, 3,
                               0); /* waits for the lock of w's block */
    struct request *r = submit(&rig->frontend[0], EXPORT_READ, 4096, 4096, NULL, 0, 0);
    sim_run_for(rig->world, NS_PER_S);
    assert_false(w->done || s->done);
    sim_run_for(rig->world, 3 * NS_PER_S);
    assert_true(w->done && s->done && r->done);
    assert_int_equal(w->error, EIO);
    assert_int_equal(s->error, EIO);
    heal(rig, 0, 0);
    heal(rig, 0, 1);
    sim_run_for(rig->world, 5 * NS_PER_S);
    rig_attach(rig, 0);
    write_value(rig, 0, 100, 4); /* the lock of the orphan is gone */
    check_value(rig, 0, 100, 4);
    /* Their disks hang, and they are there all the time. */
    struct sim_range fast = rig->replica[0].durable_ns;
    for (unsigned i = 0; i < 2; i++)
        rig->replica[i].durable_ns = (struct sim_range){20 * NS_PER_S, 20 * NS_PER_S};
    w = submit(&rig->frontend[0], EXPORT_WRITE, 0, 4096, NULL, 5, 0);
    r = submit(&rig->frontend[0], EXPORT_READ, 8192, 4096, NULL, 0, 0);
    sim_run_for(rig->world, NS_PER_S);
    assert_true(!w->done && r->done && r->error == 0);
    sim_run_for(rig->world, 3 * NS_PER_S);
    assert_true(w->done);
    assert_int_equal(w->error, EIO);
    for (unsigned i = 0; i < 2; i++)
        rig->replica[i].durable_ns = fast;
    sim_run_for(rig->world, 20 * NS_PER_S);
    write_value(rig, 0, 100, 6);
    check_value(rig, 0, 100, 6);
    rig_free(rig);
}

static uint64_t marked(const char *name)
{
    uint64_t count = 0;
    for (size_t i = 0; i < mark_count(); i++)
        count += strcmp(mark_first()[i].name, name) == 0 ? mark_first()[i].count : 0;
    return count;
}

/*
 * The replicas were available all the time. The requests that waited while the front end slept are
 * answered, and no connection times out.
 */
TEST(test_a_sleep_is_no_outage)
{
    struct rig *rig = rig_new(121);
    rig_start_frontend(rig, 0, 2 * NS_PER_S);
    rig_attach(rig, 0);
    write_value(rig, 0, 8192, 1);
    struct request *w = submit(&rig->frontend[0], EXPORT_WRITE, 0, 4096, NULL, 2, 0);
    sim_pause(rig->frontend[0].sim);
    sim_run_for(rig->world, 20 * NS_PER_S);
    uint64_t dropped = marked("volume: silent link dropped");
    sim_resume(rig->frontend[0].sim);
    await_all(rig);
    assert_int_equal(w->error, 0);
    assert_int_equal(marked("volume: silent link dropped"), dropped);
    check_value(rig, 0, 4096, 2);
    rig_free(rig);
}

/* P11: gone before it got a slot: dropped, though its front end lives on. */
TEST(test_abandoned_requests_get_no_slot)
{
    struct rig *rig = rig_attached(130);
    struct rig_frontend *f = &rig->frontend[0];
    write_value(rig, 0, 64 * BLOCK_SIZE, 1);
    cut(rig, 0, 0);
    cut(rig, 0, 1);
    sim_run_for(rig->world, 3 * NS_PER_S);
    struct request *s = submit(f, EXPORT_WRITE, 20 * BLOCK_SIZE + 5, 10, NULL, 3,
                               0); /* its read waits for the lease */
    s->r.abandoned = true;
    heal(rig, 0, 0);
    heal(rig, 0, 1);
    await_all(rig);
    assert_int_not_equal(s->error, 0);
    check_value(rig, 20 * BLOCK_SIZE, BLOCK_SIZE, 1);
    rig_free(rig);
}

/* ---- what the log says ---- */

struct said {
    const char *text;
    unsigned n;
};

static void count_said(void *user, enum log_level level, const char *text)
{
    struct said *said = user;
    for (; said->text; said++)
        said->n += strstr(text, said->text) != NULL;
}

TEST(test_volume_that_was_never_created)
{
    struct rig *rig = rig_new(170);
    struct said said[] = {{"volume vol0 does not exist on a majority of its replicas: it was moved "
                           "or deleted; see qbd status",
                           0},
                          {NULL, 0}};
    log_set_sink(count_said, said);
    rig->replica[0].absent = true; /* one new disk is not a volume that does not exist */
    for (unsigned i = 1; i < REPLICAS; i++)
        cut(rig, 0, i);
    rig_start_frontend(rig, 0, 0);
    sim_run_for(rig->world, 10 * NS_PER_S);
    assert_int_equal(said[0].n, 0);
    rig->replica[1].absent = true;
    heal(rig, 0, 1);
    sim_run_for(rig->world, 30 * NS_PER_S);
    assert_int_equal(said[0].n, 1);
    assert_string_equal(rig->frontend[0].export->state, said[0].text);
    assert_false(rig->frontend[0].export->attached);
    rig->replica[0].absent = rig->replica[1].absent = false; /* created */
    rig_attach(rig, 0);
    assert_string_equal(rig->frontend[0].export->state, "volume vol0 is being served");
    rig_free(rig);
}

TEST(test_loss_and_return_of_the_majority_are_logged_once)
{
    struct rig *rig = rig_attached(171);
    struct said said[] = {{"volume vol0: no majority of the replicas answers; requests wait", 0},
                          {"volume vol0 is available again after ", 0},
                          {"is being attached", 0},
                          {NULL, 0}};
    sim_run_for(rig->world, 2 * NS_PER_S);
    log_set_sink(count_said, said);
    cut(rig, 0, 0);
    sim_run_for(rig->world, 20 * NS_PER_S);
    assert_int_equal(said[0].n, 0); /* two of three are a majority */
    cut(rig, 0, 1);
    for (unsigned ms = 0; ms < 20000 && said[0].n == 0; ms++)
        sim_run_for(rig->world, NS_PER_MS);
    assert_string_equal(rig->frontend[0].export->state, said[0].text);
    sim_run_for(rig->world, 20 * NS_PER_S);
    assert_int_equal(said[0].n, 1);
    assert_int_equal(said[1].n, 0);
    heal(rig, 0, 1);
    sim_run_for(rig->world, 20 * NS_PER_S);
    assert_int_equal(said[0].n, 1);
    assert_int_equal(said[1].n, 1);
    assert_string_equal(rig->frontend[0].export->state, "volume vol0 is being served");
    rig_stop_frontend(rig, 0); /* a clean stop is not worth a warning */
    assert_int_equal(said[0].n, 1);
    assert_int_equal(said[2].n, 0);
    rig_free(rig);
}

/* ---- links and ends ---- */

TEST(test_wrong_identity_is_not_used)
{
    struct rig *rig = rig_new(170);
    rig->replica[1].identity.b[3] ^= 1; /* a new disk under the old name */
    rig_start_frontend(rig, 0, 0);
    rig_attach(rig, 0);
    write_value(rig, 0, 4096, 1);
    sim_run_for(rig->world, 3 * NS_PER_S);
    assert_int_equal(rig->replica[1].applied, 0);
    char json[16384];
    size_t n = status_text(rig->frontend[0].volume, json, sizeof json);
    assert_true(n > 0 && n < sizeof json);
    json[n] = 0;
    assert_non_null(strstr(json, "\"state\":\"attached\""));
    assert_non_null(strstr(json, "run qbd rebuild --lost replica-2"));
    char small[200];
    n = status_text(rig->frontend[0].volume, small,
                    sizeof small); /* what does not fit is not cut in the middle */
    small[n] = 0;
    assert_string_equal(small, "{\"error\":\"status does not fit\"}");
    rig_free(rig);
}

TEST(test_wrong_cluster_is_not_used)
{
    struct rig *rig = rig_new(171);
    for (unsigned i = 0; i < 2; i++) {
        book_free(rig->replica[i].book);
        rig->replica[i].server.self.book = rig->replica[i].book = book_new(&(struct uuid){{1}});
    }
    rig_start_frontend(rig, 0, 0);
    sim_run_for(rig->world, 5 * NS_PER_S);
    assert_false(rig->frontend[0].export->attached || rig->frontend[0].export->refused);
    assert_non_null(strstr(rig->frontend[0].export->state,
                           "waits for a majority of its replicas: 1 of 3 are connected"));
    rig_free(rig);
}

TEST(test_a_long_cause_ends_after_a_word)
{
    struct rig *rig = rig_new(171);
    struct rig_frontend *f = &rig->frontend[0];
    for (unsigned i = 0; i < 2; i++)
        rig->replica[i].identity.b[3] ^= 1;
    rig_start_frontend(rig, 0, 0);
    sim_run_for(rig->world, 5 * NS_PER_S);
    assert_non_null(strstr(f->export->state, "run qbd rebuild --lost replica-1"));
    volume_report(f->volume, &(struct volume_clients){.export = f->export});
    const char *cause = volume_last_report(f->volume)->cause, *ellipsis = strstr(cause, " ...");
    assert_non_null(ellipsis);
    assert_memory_equal(cause, f->export->state, (size_t)(ellipsis + 1 - cause));
    rig_free(rig);
}

/* A front end that dies in the middle of everything: no leak, no callback. */
TEST(test_crash_of_the_front_end)
{
    struct rig *rig = rig_attached(172);
    struct rig_frontend *f = &rig->frontend[0];
    for (unsigned i = 0; i < 20; i++)
        submit(f, i % 2 ? EXPORT_WRITE : EXPORT_READ, i * 5000, 7000, NULL, 1, 0);
    sim_run_for(rig->world, 300000);
    assert_true(rig->open > 0);
    sim_reactor_crash(f->sim, SIM_KILL);
    volume_free(f->volume);
    rpc_free(f->rpc);
    list_for_each_safe(l, &f->pool->connections) { /* No reactor is left to close them. */
        struct shard_connection *c = container_of(l, struct shard_connection, link);
        hash_free(&c->links_by_number);
        free(c->beats);
        free(c);
    }
    free(f->pool);
    f->volume = NULL;
    for (struct request *q = rig->requests; q; q = q->next)
        q->done = true; /* nobody is there to be told */
    rig->open = 0;
    rig_start_frontend(rig, 1, 0);
    rig_attach(rig, 1);
    struct request *q = submit(&rig->frontend[1], EXPORT_WRITE, 0, 4096, NULL, 3, 0);
    assert_int_equal(await(rig, q), 0);
    rig_free(rig);
}
