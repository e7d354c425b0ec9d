/* SPDX-License-Identifier: Apache-2.0 */
/* Senders share a link with an unlimited queue, in simulated time. */

#include "base/io/send_window.h"
#include "tests/lib/test.h"

#define MBIT UINT64_C(125000)
#define MIB (UINT64_C(1) << 20)
#define STEP_NS UINT64_C(50000)
#define SEGMENT_BYTES 1448u
#define SENDERS_MAX 48u
#define BURSTS_MAX 65536u

struct scene {
    unsigned n_senders;
    uint64_t bytes_per_s;
    uint64_t distance_us;
    uint64_t change_ms, later_distance_us; /* From this time on, unless it is 0. */
    uint64_t stagger_ms;                   /* Between the starts of the senders. */
    uint64_t write_bytes;       /* A sender awaits each write of this size. With 0, it is greedy. */
    uint64_t measure_ms, to_ms; /* The outcome describes the time between these two. */
};

struct outcome {
    uint64_t queue_ms; /* The longest one. */
    uint64_t used_percent, acknowledged_bytes;
};

struct sender {
    struct send_window window;
    struct send_sample sample;
    uint64_t unsent_bytes;
};

struct link {
    uint64_t head, tail, busy_until_ns;
    struct burst {
        struct send_sample *of;
        uint64_t bytes, sent_ns, acknowledged_ns;
    } bursts[BURSTS_MAX];
};

/* Like the kernel, this smooths the round trip with each acknowledgement of two segments. */
static void acknowledge(const struct burst *b, uint64_t now)
{
    struct send_sample *s = b->of;
    s->delivery.pending_bytes -= b->bytes;
    s->delivery.acknowledged_bytes += b->bytes;
    s->shortest_round_trip_ns = min_u64(s->shortest_round_trip_ns, now - b->sent_ns);
    for (uint64_t i = 0; i < b->bytes; i += 2 * SEGMENT_BYTES)
        s->round_trip_ns = (7 * s->round_trip_ns + now - b->sent_ns) / 8;
}

static void send_bursts(const struct scene *c, struct link *l, struct sender *s, uint64_t now,
                        uint64_t distance_ns)
{
    if (s->sample.segment_bytes == 0) { /* The handshake passes the queue too. */
        uint64_t ns = minus_u64(l->busy_until_ns, now) + distance_ns;
        s->sample = (struct send_sample){{0}, SEGMENT_BYTES, ns, ns};
    }
    if (s->unsent_bytes == 0 && s->sample.delivery.pending_bytes == 0)
        s->unsent_bytes = c->write_bytes ? c->write_bytes : UINT64_MAX;
    if (s->unsent_bytes == 0 || now < s->window.sampled_ns + s->window.pause_ns)
        return;
    uint64_t room = min_u64(send_window_update(&s->window, now, &s->sample), s->unsent_bytes);
    s->unsent_bytes -= room;
    s->sample.delivery.pending_bytes += room;
    for (uint64_t bytes; (bytes = min_u64(room, 65536)) > 0; room -= bytes) {
        l->busy_until_ns = max_u64(l->busy_until_ns, now) + bytes * NS_PER_S / c->bytes_per_s;
        assert_true(l->tail - l->head < BURSTS_MAX);
        l->bursts[l->tail++ % BURSTS_MAX] =
            (struct burst){&s->sample, bytes, now, l->busy_until_ns + distance_ns};
    }
}

static struct outcome play(struct scene c)
{
    static struct link l;
    struct sender senders[SENDERS_MAX] = {0};
    struct outcome o = {0};
    uint64_t used_ns = 0;
    l.head = l.tail = l.busy_until_ns = 0;
    for (uint64_t now = 0; now < c.to_ms * NS_PER_MS; now += STEP_NS) {
        bool counts = now >= c.measure_ms * NS_PER_MS;
        bool has_changed = c.change_ms && now >= c.change_ms * NS_PER_MS;
        for (; l.head < l.tail && l.bursts[l.head % BURSTS_MAX].acknowledged_ns <= now; l.head++) {
            acknowledge(&l.bursts[l.head % BURSTS_MAX], now);
            o.acknowledged_bytes += counts ? l.bursts[l.head % BURSTS_MAX].bytes : 0;
        }
        for (unsigned i = 0; i < c.n_senders && now >= i * c.stagger_ms * NS_PER_MS; i++)
            send_bursts(&c, &l, &senders[i], now,
                        1000 * (has_changed ? c.later_distance_us : c.distance_us));
        uint64_t queue_ns = counts ? minus_u64(l.busy_until_ns, now) : 0;
        o.queue_ms = max_u64(o.queue_ms, queue_ns / NS_PER_MS);
        used_ns += min_u64(queue_ns, STEP_NS);
    }
    o.used_percent = 100 * used_ns / ((c.to_ms - c.measure_ms) * NS_PER_MS);
    return o;
}

/* Each sender takes the queue of the others for distance. A lease needs a round trip below 1.5 s.
 */
TEST(a_slow_link_is_full_and_has_a_short_queue)
{
    for (uint64_t stagger_ms = 0; stagger_ms <= 500; stagger_ms += 500) {
        struct outcome o = play(
            (struct scene){SENDERS_MAX, 10 * MBIT, 1000, .stagger_ms = stagger_ms, .to_ms = 30000});
        assert_in_range(o.queue_ms, 1, 700);
        assert_in_range(o.used_percent, 99, 100);
    }
    struct outcome far = play((struct scene){SENDERS_MAX, 10 * MBIT, 300000, .to_ms = 20000});
    assert_in_range(far.queue_ms, 1, 600);
}

TEST(one_sender_fills_a_fast_link)
{
    assert_in_range(play((struct scene){1, 25000 * MBIT, 100, .to_ms = 100}).used_percent, 98, 100);
    assert_in_range(play((struct scene){1, 1000 * MBIT, 100000, .to_ms = 30000}).used_percent, 90,
                    100);
}

TEST(one_sender_fills_a_path_of_any_length_and_keeps_its_queue_short)
{
    static const uint64_t ms[] = {1, 110, 200, 300};
    for (unsigned from = 0; from < ARRAY_LEN(ms); from++) {
        for (unsigned to = 0; to < ARRAY_LEN(ms); to++) {
            struct outcome o = play((struct scene){1, 100 * MBIT, 1000 * ms[from], 8000,
                                                   1000 * ms[to], .measure_ms = 18000, 28000});
            if (o.used_percent < 95 || o.queue_ms > 200)
                fail_msg("from %u to %u ms, %u %% are used, and the queue has %u ms",
                         (unsigned)ms[from], (unsigned)ms[to], (unsigned)o.used_percent,
                         (unsigned)o.queue_ms);
        }
    }
}

/* Without a window, one write would end in each of the 33 round trips. */
TEST(writes_keep_their_speed_when_the_path_grows)
{
    struct outcome o = play((struct scene){1, 1000 * MBIT, 1000, 1000, 300000, .write_bytes = MIB,
                                           .measure_ms = 1000, 11000});
    assert_in_range(o.acknowledged_bytes / MIB, 28, 34);
}

TEST(an_idle_connection_loses_its_room)
{
    struct send_window w = {0};
    struct send_sample s = {.delivery.acknowledged_bytes = 1u << 30, .segment_bytes = 1448};
    assert_true(send_window_update(&w, NS_PER_MS, &s) > 1u << 29);
    assert_in_range(send_window_room(&w, 2 * NS_PER_S), 1, 10000);
    assert_in_range(send_window_update(&w, 2 * NS_PER_S, &s), 1, 10000);
}
