/* SPDX-License-Identifier: Apache-2.0 */
/* Delivers messages between the reactors of a process. Each has a random delay, and the messages
 * of one sender stay in order. */
#include "tests/sim/world/internal.h"

#include <stdlib.h>

#include "base/util/must.h"

struct sim_msg_queue {
    struct list node; /* in the receiver's list of message queues */
    struct sim_event event;
    struct sim_ready ready;
    struct sim_reactor *to;
    struct reactor_msg *msg;
};

static void msg_queue_free(struct sim_msg_queue *m)
{
    sim_event_cancel(m->to->world, &m->event);
    list_remove(&m->node);
    list_remove(&m->ready.node);
    free(m);
}

static void msg_queue_read(struct sim_ready *ready)
{
    struct sim_msg_queue *m = container_of(ready, struct sim_msg_queue, ready);
    struct reactor_msg *msg = m->msg;
    sim_note(m->to->world, m->to, 6, 0, "a message of a sibling");
    msg_queue_free(m); /* the process may end in fn */
    msg->fn(msg);
}

static void msg_arrives(struct sim_event *e)
{
    struct sim_msg_queue *m = container_of(e, struct sim_msg_queue, event);
    sim_ready_add(m->to, &m->ready);
}

void sim_msg_queue_post(struct reactor *from_io, struct reactor *to_io, struct reactor_msg *msg)
{
    struct sim_reactor *from = sim_reactor_of(from_io), *to = sim_reactor_of(to_io);
    assert(from != to && from->first == to->first && "messages stay within a process");
    if (from->gone || to->gone)
        return;
    struct sim_msg_queue *m = must_calloc(1, sizeof *m);
    m->to = to;
    m->msg = msg;
    m->event.fn = msg_arrives;
    m->ready.fn = msg_queue_read;
    list_init(&m->ready.node);
    list_push_back(&to->msg_queue, &m->node);
    uint64_t at = to->world->now_ns + sim_draw(to->world, to->world->config.message_ns),
             *last = &to->msg_at_ns[from->r.index];
    *last = at > *last ? at : *last;
    sim_event_set(to->world, &m->event, *last);
}

void sim_msg_queue_reap(struct sim_reactor *r)
{
    list_for_each_safe(l, &r->msg_queue)
        msg_queue_free(container_of(l, struct sim_msg_queue, node));
}
