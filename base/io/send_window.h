/* SPDX-License-Identifier: Apache-2.0 */
/* Limits the bytes that a TCP connection has in the kernel and in the network (F18 in
 * docs/internals/load.md). The limit is what the peer has recently acknowledged, plus a few
 * packets. All connections of a link together therefore keep its queue short, although they know
 * nothing of each other. On a fast link, the limit doubles with each round trip. A round trip that
 * stays long although the connection has much less in flight is taken for a longer path. */
#ifndef QBD_BASE_IO_SEND_WINDOW_H
#define QBD_BASE_IO_SEND_WINDOW_H

#include "base/io/io.h"

/* A zeroed window belongs to a new connection. */
struct send_window {
    uint64_t room_bytes;
    uint64_t sampled_ns, acknowledged_bytes; /* From the last sample. */
    uint64_t recent_bytes; /* The acknowledged bytes, with less weight for older ones. */
    uint64_t distance_ns;  /* The estimate of the round trip without a queue. */
    uint64_t peak_bytes;   /* The most that was in flight since that estimate last rose. */
    uint64_t loaded_ns;    /* When it last had so much in flight that it may have built a queue. */
    uint64_t opened_ns;    /* When a sample last gave room. */
    uint64_t pause_ns;     /* Without room, the sender takes the next sample after this time. */
};

/* The kernel's figures for a connection. */
struct send_sample {
    struct conn_delivery delivery;
    uint64_t segment_bytes, round_trip_ns, shortest_round_trip_ns;
};

/* Returns the bytes that may be sent without a new sample. */
uint64_t send_window_room(struct send_window *w, uint64_t now_ns);
/* Computes the room anew, and returns it. */
uint64_t send_window_update(struct send_window *w, uint64_t now_ns, const struct send_sample *s);

static inline void send_window_use(struct send_window *w, uint64_t bytes)
{
    w->room_bytes -= min_u64(bytes, w->room_bytes);
}

#endif
