/* SPDX-License-Identifier: Apache-2.0 */
/* See queue.h. */
#include "manager/http/queue.h"

#include <semaphore.h>
#include <sys/eventfd.h>

#include "base/uring/uring.h"

struct call {
    struct list link;
    struct http_queue *queue;
    struct api_request *request;
    sem_t answered;
};

/* Runs in the reactor's thread. It submits the new requests without holding the lock, and then
 * wakes the threads whose requests have their responses. */
static void submit_calls(void *arg)
{
    struct http_queue *q = arg;
    struct list taken = LIST_INIT(taken), *link;

    pthread_mutex_lock(&q->lock);
    while ((link = list_pop_front(&q->calls)))
        list_push_back(&taken, link);
    pthread_mutex_unlock(&q->lock);

    while ((link = list_pop_front(&taken)))
        router_submit(q->manager, container_of(link, struct call, link)->request);

    while ((link = list_pop_front(&q->answered)))
        sem_post(&container_of(link, struct call, link)->answered);
}

int http_queue_init(struct http_queue *q, struct reactor *r, struct manager *m)
{
    *q = (struct http_queue){.manager = m, .lock = PTHREAD_MUTEX_INITIALIZER};
    list_init(&q->calls);
    list_init(&q->answered);
    q->wakeup_fd = uring_wakeup_new(r, submit_calls, q);
    return q->wakeup_fd < 0 ? q->wakeup_fd : 0;
}

/* The waiting thread frees the request, which the handler that has replied may still read. That
 * thread therefore wakes only when the handler has returned. */
static void on_done(struct api_request *rq)
{
    struct call *call = rq->user;
    if (call->queue->closed) { /* The reactor may not run again. */
        sem_post(&call->answered);
        return;
    }

    list_push_back(&call->queue->answered, &call->link);
    (void)eventfd_write(call->queue->wakeup_fd, 1);
}

void http_queue_call(struct http_queue *q, struct http_request *r)
{
    struct call call = {.queue = q, .request = &r->api};
    r->api.done = on_done;
    r->api.user = &call;
    sem_init(&call.answered, 0, 0);

    pthread_mutex_lock(&q->lock);
    bool closed = q->closed;
    if (!closed)
        list_push_back(&q->calls, &call.link);
    pthread_mutex_unlock(&q->lock);

    if (closed) {
        http_request_fail(r, 503, "no_leader", "this manager is stopping; ask another manager");
    } else {
        (void)eventfd_write(q->wakeup_fd, 1); /* The counter cannot overflow. */
        while (sem_wait(&call.answered) < 0)
            assert(errno == EINTR);
    }

    r->api.user = NULL;
    sem_destroy(&call.answered);
}

void http_queue_close(struct http_queue *q)
{
    pthread_mutex_lock(&q->lock);
    q->closed = true;
    pthread_mutex_unlock(&q->lock);
    submit_calls(q);
}
