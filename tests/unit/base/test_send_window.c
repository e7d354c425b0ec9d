/* SPDX-License-Identifier: Apache-2.0 */
/* Greedy senders share a link with an unlimited queue, in simulated time. */

#include "base/io/send_window.h"
#include "tests/lib/test.h"

#define MBIT UINT64_C(125000)
#define STEP_NS UINT64_C(50000)
#define SENDERS_MAX 48u
#define BURSTS_MAX 65536u

struct outcome {
    uint64_t queue_ms, used_percent;
};

static struct outcome share(unsigned n, uint64_t bytes_per_s, uint64_t shortest_ns,
                            uint64_t distance_ns, uint64_t ms)
{
    static struct burst {
        struct conn_delivery *of;
        uint64_t bytes, sent_ns, acknowledged_ns;
    } bursts[BURSTS_MAX];
    struct send_window windows[SENDERS_MAX] = {0};
    struct conn_delivery deliveries[SENDERS_MAX] = {0};
    uint64_t head = 0, tail = 0, busy_until_ns = 0, queue_ns = 0, used_ns = 0;
    uint64_t round_trip_ns = distance_ns;
    for (uint64_t now = 0; now < ms * NS_PER_MS; now += STEP_NS) {
        for (; head < tail && bursts[head % BURSTS_MAX].acknowledged_ns <= now; head++) {
            const struct burst *b = &bursts[head % BURSTS_MAX];
            b->of->pending_bytes -= b->bytes;
            b->of->acknowledged_bytes += b->bytes;
            round_trip_ns = now - b->sent_ns;
        }
        for (unsigned i = 0; i < n; i++) {
            struct send_sample s = {deliveries[i], 1448, round_trip_ns, shortest_ns};
            if (now < windows[i].sampled_ns + windows[i].pause_ns)
                continue;
            for (uint64_t room = send_window_update(&windows[i], now, &s); room > 0;) {
                uint64_t bytes = min_u64(room, 65536);
                room -= bytes;
                deliveries[i].pending_bytes += bytes;
                busy_until_ns = max_u64(busy_until_ns, now) + bytes * NS_PER_S / bytes_per_s;
                queue_ns = max_u64(queue_ns, busy_until_ns - now);
                assert_true(tail - head < BURSTS_MAX);
                bursts[tail++ % BURSTS_MAX] =
                    (struct burst){&deliveries[i], bytes, now, busy_until_ns + distance_ns};
            }
        }
        used_ns += busy_until_ns > now ? min_u64(busy_until_ns - now, STEP_NS) : 0;
    }
    return (struct outcome){queue_ns / NS_PER_MS, 100 * used_ns / (ms * NS_PER_MS)};
}

TEST(a_slow_link_is_full_and_has_a_short_queue)
{
    struct outcome o = share(SENDERS_MAX, 10 * MBIT, NS_PER_MS, NS_PER_MS, 10000);
    assert_in_range(o.queue_ms, 1, 600);
    assert_in_range(o.used_percent, 99, 100);
}

TEST(one_sender_fills_a_fast_or_a_long_link)
{
    assert_in_range(share(1, 25000 * MBIT, 2 * STEP_NS, 2 * STEP_NS, 100).used_percent, 98, 100);
    assert_in_range(share(1, 1000 * MBIT, 100 * NS_PER_MS, 100 * NS_PER_MS, 30000).used_percent, 90,
                    100);
}

TEST(one_sender_fills_a_link_that_has_become_longer)
{
    assert_in_range(share(1, 100 * MBIT, NS_PER_MS, 150 * NS_PER_MS, 30000).used_percent, 80, 100);
}

TEST(an_idle_connection_loses_its_room)
{
    struct send_window w = {0};
    struct send_sample s = {.delivery.acknowledged_bytes = 1u << 30, .segment_bytes = 1448};
    assert_true(send_window_update(&w, NS_PER_MS, &s) > 1u << 29);
    assert_in_range(send_window_room(&w, 2 * NS_PER_S), 1, 10000);
    assert_in_range(send_window_update(&w, 2 * NS_PER_S, &s), 1, 10000);
}
