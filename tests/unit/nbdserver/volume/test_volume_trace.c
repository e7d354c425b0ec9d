/* SPDX-License-Identifier: Apache-2.0 */
/* Tests that the front end records each event of a sampled write once. */
#include <stdio.h>
#include <stdlib.h>

#include <jansson.h>

#include "nbdserver/volume/volume_internal.h"
#include "tests/lib/nbdserver/volume_harness.h"
#include "tests/lib/test.h"

static struct write_trace *trace_of(struct rig *rig)
{
    return &rig->frontend[0].volume->lead->trace;
}

static uint64_t chosen(struct rig *rig)
{
    return rig->frontend[0].volume->lead->chosen;
}

static void write_until_slot(struct rig *rig, uint64_t slot)
{
    while (chosen(rig) < slot)
        write_value(rig, chosen(rig) % 64 * BLOCK_SIZE, BLOCK_SIZE, (uint8_t)chosen(rig));
}

static void pass(struct rig *rig, uint64_t ns)
{
    uint64_t until = io_now(rig->frontend[0].reactor) + ns;
    while (io_now(rig->frontend[0].reactor) < until)
        write_value(rig, 0, BLOCK_SIZE, 1);
}

TEST(each_sampled_slot_is_recorded_once)
{
    struct rig *rig = rig_attached(70);
    struct write_trace *t = trace_of(rig);
    rig->replica[2].durable_ns = (struct sim_range){20 * NS_PER_MS, 20 * NS_PER_MS};
    write_until_slot(rig, 5 * TRACE_EVERY);
    pass(rig, 40 * NS_PER_MS);
    uint64_t n = chosen(rig) / TRACE_EVERY;
    assert_int_equal(t->n, n);
    assert_int_equal(t->prepare.n, n);
    assert_int_equal(t->quorum.n, n);
    assert_int_equal(t->reply.n, n);
    assert_int_equal(t->decided[0] + t->decided[1], n);
    assert_int_equal(t->decided[2], 0); /* No write waits for the slow replica. */
    for (uint64_t i = 0; i < 5; i++) {
        const struct write_sample *s = &t->sample[i];
        assert_int_equal(s->slot, (i + 1) * TRACE_EVERY);
        assert_int_equal(s->nblocks, 1);
        assert_true(s->arrived_ns <= s->placed_ns && s->placed_ns < s->chosen_ns &&
                    s->chosen_ns <= s->replied_ns);
        uint64_t second = s->acked_ns[0] > s->acked_ns[1] ? s->acked_ns[0] : s->acked_ns[1];
        assert_int_equal(second, s->chosen_ns); /* a majority of three */
        assert_true(s->acked_ns[2] >= s->placed_ns + 20 * NS_PER_MS);
    }
    assert_true(t->ack[2].n >= 5 && t->ack[2].ns / t->ack[2].n >= 20 * NS_PER_MS);
    assert_true(t->quorum.ns / t->quorum.n < 20 * NS_PER_MS);
    rig_free(rig);
}

static void check_status(struct rig *rig, const char *want)
{
    static char json[1 << 16];
    size_t n = status_text(rig->frontend[0].volume, json, sizeof json - 1);
    json[n] = 0;
    assert_non_null(strstr(json, want));
    assert_null(strstr(json, "does not fit"));
}

/* A replica is away for longer than the samples are kept. */
TEST(overwritten_samples_ignore_late_events)
{
    struct rig *rig = rig_attached(71);
    struct write_trace *t = trace_of(rig);
    write_until_slot(rig, TRACE_EVERY);
    sim_run_for(rig->world, 100 * NS_PER_MS); /* The replica may be the last to acknowledge. */
    cut(rig, 0, 1);
    write_until_slot(rig, (TRACE_KEPT + 3) * TRACE_EVERY);
    assert_int_equal(t->ack[1].n, 1);
    assert_int_equal(t->ack[0].n, TRACE_KEPT + 3);
    heal(rig, 0, 1);
    pass(rig, 5 * NS_PER_S);
    uint64_t later = chosen(rig) / TRACE_EVERY - (TRACE_KEPT + 3);
    assert_true(t->ack[1].n <= 1 + TRACE_KEPT + later);
    assert_int_equal(t->acked[1], t->n);
    assert_int_equal(t->quorum.n, t->n);
    check_status(rig, "\"trace\":{\"every\":64,");
    check_status(rig, "\"traced_acks\":");
    rig_free(rig);
}

TEST(a_status_with_little_room_omits_whole_parts)
{
    static const char *const goes[] = {"\"samples\":[[", "\"traced_acks\":", "\"reads_hedged\":",
                                       "\"replicas\":", "\"state\":\"attached\""};
    static char text[1 << 16];
    struct rig *rig = rig_attached(72);
    write_until_slot(rig, TRACE_TOLD * TRACE_EVERY);
    size_t room = sizeof text;
    for (size_t gone = 0; gone <= ARRAY_LEN(goes); gone++) {
        size_t n = status_text(rig->frontend[0].volume, text, room);
        assert_in_range(n, 1, room - 1);
        text[n] = 0;
        json_t *parsed = json_loads(text, 0, NULL);
        assert_non_null(parsed);
        json_decref(parsed);
        for (size_t i = 0; i < ARRAY_LEN(goes); i++)
            assert_int_equal(strstr(text, goes[i]) != NULL, i >= gone);
        room = n;
    }
    rig_free(rig);
}
