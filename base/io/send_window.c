/* SPDX-License-Identifier: Apache-2.0 */
/* See send_window.h. */
#include "base/io/send_window.h"

/* The window holds the bytes of this time, and of two round trips without a queue. */
#define QUEUE_NS (100 * NS_PER_MS)
/* A connection may take the queue of other connections for distance, so distance has a limit. */
#define DISTANCE_MAX_NS (320 * NS_PER_MS)
#define FORGET_NS NS_PER_S
/* The window opens in steps. Enough segments stay in flight that TCP does not delay its ACKs. */
#define BASE_SEGMENTS 6u
#define QUEUED_SEGMENTS 3u /* Behind a long queue, a delayed ACK does not matter. */
#define STEP_SEGMENTS 2u
#define LIGHT_SEGMENTS 6u     /* So few segments in flight build no queue. */
#define IDLE_ROOM_BYTES 4096u /* Occasional small messages need no sample. */
#define PAUSE_MIN_NS UINT64_C(50000)
#define PAUSE_MAX_NS (50 * NS_PER_MS)

uint64_t send_window_room(struct send_window *w, uint64_t now_ns)
{
    if (now_ns > w->sampled_ns + QUEUE_NS)
        w->room_bytes = min_u64(w->room_bytes, IDLE_ROOM_BYTES);
    return w->room_bytes;
}

/* A long round trip shrinks the window. A queue then drains, but a longer path stays. The round
 * trip therefore counts as distance after the bytes in flight have halved for two round trips. The
 * kernel's shortest round trip would take minutes to show a longer path. */
static void estimate_distance(struct send_window *w, uint64_t now_ns, const struct send_sample *s)
{
    uint64_t pending_bytes = s->delivery.pending_bytes;

    w->peak_bytes = max_u64(w->peak_bytes, pending_bytes);
    if (pending_bytes > max_u64(w->peak_bytes / 2, LIGHT_SEGMENTS * s->segment_bytes))
        w->loaded_ns = now_ns;

    bool has_drained = now_ns - w->loaded_ns >= 2 * s->round_trip_ns;
    if (has_drained)
        w->peak_bytes = pending_bytes;
    if (has_drained || s->round_trip_ns < w->distance_ns)
        w->distance_ns = s->round_trip_ns;

    w->distance_ns = min_u64(max_u64(w->distance_ns, s->shortest_round_trip_ns), DISTANCE_MAX_NS);
}

uint64_t send_window_update(struct send_window *w, uint64_t now_ns, const struct send_sample *s)
{
    now_ns = max_u64(now_ns, w->sampled_ns); /* The last sample may be from another thread. */
    estimate_distance(w, now_ns, s);

    /* The window covers span_ns. Its second round trip only lets the window grow, so that part
     * shrinks as a queue appears. */
    uint64_t queue_ns = minus_u64(s->round_trip_ns, w->distance_ns);
    uint64_t span_ns = QUEUE_NS + w->distance_ns + minus_u64(w->distance_ns, 4 * queue_ns);

    uint64_t elapsed_ns = now_ns - w->sampled_ns;
    uint64_t bytes = w->recent_bytes + s->delivery.acknowledged_bytes - w->acknowledged_bytes;
    /* At a steady rate, this converges to the bytes of span_ns. */
    w->recent_bytes = elapsed_ns > FORGET_NS ? 0 : bytes * span_ns / (span_ns + elapsed_ns);
    w->acknowledged_bytes = s->delivery.acknowledged_bytes;
    w->sampled_ns = now_ns;

    uint64_t limit_bytes = w->recent_bytes + BASE_SEGMENTS * s->segment_bytes;

    /* A burst of acknowledgements overstates the rate, so a long queue shrinks the window
     * further. */
    if (s->round_trip_ns > span_ns)
        limit_bytes =
            w->recent_bytes * span_ns / s->round_trip_ns + QUEUED_SEGMENTS * s->segment_bytes;

    bool is_open = s->delivery.pending_bytes + STEP_SEGMENTS * s->segment_bytes <= limit_bytes;
    w->room_bytes = is_open ? limit_bytes - s->delivery.pending_bytes : 0;
    if (is_open)
        w->opened_ns = now_ns;

    /* The longer the window has been closed, the less often the sender takes a sample. */
    uint64_t pause_ns = max_u64(s->round_trip_ns / 8, (now_ns - w->opened_ns) / 4);
    w->pause_ns = min_u64(max_u64(pause_ns, PAUSE_MIN_NS), PAUSE_MAX_NS);
    return w->room_bytes;
}
