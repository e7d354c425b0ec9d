/* SPDX-License-Identifier: Apache-2.0 */
/* Sends a server's replies. A reply with blocks waits in a fair queue until the socket has room.
 * All other replies pass it, so that no lease depends on the speed of a read. */
#include "base/rpc/server_internal.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"

/* A caller is congested with this much in the queue. With four times as much in the queue, all
 * callers that have a reply in it are congested. */
#define CONGESTED_BYTES (1u << 20)

struct queued_reply {
    struct fair_item item;
    struct list link; /* In the caller's replies.waiting. */
    struct caller *caller;
    uint32_t payload_bytes, n_segments;
    struct segment segment[]; /* The first has the header and the body, which follow this array. */
};

void caller_send(struct caller *c, const struct msg *m)
{
    struct msg on_link = *m;
    on_link.link = c->number;
    wire_peer_send(&c->connection->peer, &on_link);
}

/* Queues a reply with its encoded header and body, and with references to its blocks. */
static void enqueue(struct caller *c, const struct msg *m, const struct segment *blocks, unsigned n)
{
    MARK("server: a reply waits for the socket");
    struct queued_reply *q =
        must_realloc(NULL, sizeof *q + (n + 1) * sizeof *blocks + wire_frame_bound(m));
    *q = (struct queued_reply){.caller = c, .n_segments = n + 1};
    for (unsigned i = 0; i < n; i++) {
        q->segment[i + 1] = blocks[i];
        buf_ref(blocks[i].buf);
        q->payload_bytes += blocks[i].len;
    }

    uint8_t *head = (uint8_t *)(q->segment + n + 1);
    q->segment[0] = (struct segment){NULL, head, (uint32_t)wire_encode(m, q->payload_bytes, head)};

    list_push_back(&c->replies.waiting, &q->link);
    c->replies.own_bytes += q->payload_bytes;
    c->connection->replies.all_bytes += q->payload_bytes;
    backpressure_monitor(c->connection);

    /* A VALUE passes the other replies, because a takeover waits for it. */
    fair_push(&c->connection->replies.queue, &q->item,
              m->type == MSG_VALUE ? FAIR_URGENT : m->group, fair_cost(q->payload_bytes));
}

void caller_send_blocks(struct caller *c, const struct msg *m, const struct segment *blocks,
                        unsigned n)
{
    struct wire_peer *peer = &c->connection->peer;
    struct msg on_link = *m;
    on_link.link = c->number;

    if (!peer->conn || peer->closing)
        return;

    /* A reply without blocks never waits, and one with blocks must not pass the queue. */
    if (n == 0 || (fair_is_empty(&c->connection->replies.queue) && wire_peer_has_room(peer)))
        wire_send(peer->conn, &on_link, blocks, n);
    else
        enqueue(c, &on_link, blocks, n);
}

bool caller_is_congested(const struct caller *c)
{
    return c->replies.own_bytes >= CONGESTED_BYTES ||
           (c->replies.own_bytes > 0 && c->connection->replies.all_bytes >= 4 * CONGESTED_BYTES);
}

static void forget(struct queued_reply *q)
{
    struct caller *c = q->caller;
    fair_remove(&c->connection->replies.queue, &q->item);
    list_remove(&q->link);
    c->replies.own_bytes -= q->payload_bytes;
    c->connection->replies.all_bytes -= q->payload_bytes;
    for (unsigned i = 0; i < q->n_segments; i++)
        buf_unref(q->segment[i].buf);
    free(q);
}

void send_queue_run(struct wire_peer *peer)
{
    struct fair_queue *queue = &container_of(peer, struct caller, peer)->replies.queue;
    for (struct fair_item *item; (item = fair_first(queue)) && wire_peer_has_room(peer);) {
        struct queued_reply *q = container_of(item, struct queued_reply, item);
        struct caller *c = q->caller;
        fair_take(queue, item);
        conn_send(peer->conn, q->segment, q->n_segments);
        forget(q);

        if (!caller_is_congested(c) && c->server->handler->on_uncongested)
            c->server->handler->on_uncongested(c);
    }
}

void send_queue_drop(struct caller *c)
{
    list_for_each_safe(l, &c->replies.waiting)
        forget(container_of(l, struct queued_reply, link));
}
