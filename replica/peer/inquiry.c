/* SPDX-License-Identifier: Apache-2.0 */
/* See inquiry.h. Invariant: the timer runs exactly while the request is active. */
#include "replica/peer/inquiry.h"

#include "base/util/mark.h"

void inquiry_stop(struct inquiry *q)
{
    peer_request_end(&q->request);
    if (q->reactor)
        timer_cancel(q->reactor, &q->timer);
}

void inquiry_wait(struct inquiry *q, uint64_t in_ns)
{
    assert(q->request.active);
    timer_set(q->reactor, &q->timer, io_now(q->reactor) + in_ns);
}

void inquiry_send(struct inquiry *q, struct msg *m)
{
    m->group = q->group;
    peer_request_send(&q->request, q->request.peer, m);
    inquiry_wait(q, PEER_ANSWER_NS);
}

static void on_down(struct peer_request *request)
{
    struct inquiry *q = container_of(request, struct inquiry, request);
    if (q->handler->on_silent)
        q->handler->on_silent(q);
    inquiry_next(q);
}

void inquiry_repeat(struct inquiry *q)
{
    struct peer *p = q->request.peer;
    inquiry_stop(q);

    peer_want(p);
    if (peer_is_up(p)) {
        q->handler->ask(q);
    } else if (peer_is_connecting(p)) {
        peer_request_wait(&q->request, p, q->group);
        inquiry_wait(q, q->handler->connect_ns);
    } else {
        on_down(&q->request);
    }
}

void inquiry_next(struct inquiry *q)
{
    inquiry_stop(q);
    q->request.peer = q->handler->next_peer(q);
    if (q->request.peer)
        inquiry_repeat(q);
    else
        q->handler->on_exhausted(q);
}

static void on_up(struct peer_request *request)
{
    struct inquiry *q = container_of(request, struct inquiry, request);
    inquiry_stop(q);
    q->handler->ask(q);
}

static void on_reply(struct peer_request *request, const struct msg *m, struct buf *payload)
{
    struct inquiry *q = container_of(request, struct inquiry, request);
    q->handler->on_reply(q, m, payload);
}

static void on_timer(struct timer *t)
{
    struct inquiry *q = container_of(t, struct inquiry, timer);

    /* A request that was sent gets more time while its owner asks for it, or the peer makes
     * progress. */
    if (q->request.cookie) {
        uint64_t extra_ns = q->handler->extra_wait_ns ? q->handler->extra_wait_ns(q) : 0;
        if (extra_ns || !peer_request_is_overdue(&q->request)) {
            inquiry_wait(q, extra_ns ? extra_ns : NS_PER_S);
            return;
        }
    }

    MARK("inquiry: a peer did not answer in time");
    peer_timed_out(q->request.peer);
    on_down(&q->request);
}

void inquiry_init(struct inquiry *q, struct reactor *r, uint64_t group,
                  const struct inquiry_handler *handler)
{
    assert(!q->request.active);
    *q = (struct inquiry){.handler = handler,
                          .reactor = r,
                          .group = group,
                          .request = {.on_up = on_up, .on_reply = on_reply, .on_down = on_down},
                          .timer.fn = on_timer};
}
