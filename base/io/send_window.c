/* SPDX-License-Identifier: Apache-2.0 */
/* See send_window.h. */
#include "base/io/send_window.h"

/* The window holds the bytes of this time, and of two round trips without a queue. */
#define QUEUE_NS (100 * NS_PER_MS)
/* A connection that began on a busy link takes the queue for distance, so distance has a limit. */
#define DISTANCE_MAX_NS (300 * NS_PER_MS)
/* A new route or another program may lengthen the round trip, and a smaller window does not shorten
 * it again. So the present round trip also counts as distance, up to this limit. */
#define DETOUR_MAX_NS (150 * NS_PER_MS)
#define FORGET_NS NS_PER_S
/* The window opens in steps. Enough segments stay in flight that TCP does not delay its ACKs. */
#define BASE_SEGMENTS 6u
#define QUEUED_SEGMENTS 3u /* Behind a long queue, a delayed ACK does not matter. */
#define STEP_SEGMENTS 2u
#define IDLE_ROOM_BYTES 4096u /* Occasional small messages need no sample. */
#define PAUSE_MIN_NS UINT64_C(50000)
#define PAUSE_MAX_NS (50 * NS_PER_MS)

uint64_t send_window_room(struct send_window *w, uint64_t now_ns)
{
    if (now_ns > w->sampled_ns + QUEUE_NS)
        w->room_bytes = min_u64(w->room_bytes, IDLE_ROOM_BYTES);
    return w->room_bytes;
}

uint64_t send_window_update(struct send_window *w, uint64_t now_ns, const struct send_sample *s)
{
    now_ns = max_u64(now_ns, w->sampled_ns); /* The last sample may be from another thread. */
    uint64_t span_ns = QUEUE_NS + max_u64(min_u64(2 * s->shortest_round_trip_ns, DISTANCE_MAX_NS),
                                          min_u64(s->round_trip_ns, DETOUR_MAX_NS));
    uint64_t elapsed_ns = now_ns - w->sampled_ns;
    uint64_t bytes = w->recent_bytes + s->delivery.acknowledged_bytes - w->acknowledged_bytes;
    /* At a steady rate, this converges to the bytes of span_ns. */
    w->recent_bytes = elapsed_ns > FORGET_NS ? 0 : bytes * span_ns / (span_ns + elapsed_ns);
    w->acknowledged_bytes = s->delivery.acknowledged_bytes;
    w->sampled_ns = now_ns;

    uint64_t limit_bytes = w->recent_bytes + BASE_SEGMENTS * s->segment_bytes;
    /* A burst of acknowledgements overstates the rate, so a long queue shrinks the window further.
     */
    if (s->round_trip_ns > span_ns)
        limit_bytes =
            w->recent_bytes * span_ns / s->round_trip_ns + QUEUED_SEGMENTS * s->segment_bytes;
    bool is_open = s->delivery.pending_bytes + STEP_SEGMENTS * s->segment_bytes <= limit_bytes;
    w->room_bytes = is_open ? limit_bytes - s->delivery.pending_bytes : 0;
    if (is_open)
        w->opened_ns = now_ns;
    uint64_t pause_ns = max_u64(s->round_trip_ns / 8, (now_ns - w->opened_ns) / 4);
    w->pause_ns = min_u64(max_u64(pause_ns, PAUSE_MIN_NS), PAUSE_MAX_NS);
    return w->room_bytes;
}
