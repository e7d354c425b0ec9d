/* SPDX-License-Identifier: Apache-2.0 */
/* Messages between the reactors of a process. Each ordered pair of reactors has a bounded queue
 * and a doorbell (docs/internals/threads.md#2-messages-and-connection-migration).
 *
 * A queue has one writer and one reader, which share only two indexes. The doorbell is
 * IORING_OP_MSG_RING, which wakes the receiver with a completion in its ring. If the kernel
 * lacks that operation (before 5.18) or refuses it, the doorbell is an eventfd that the receiver
 * reads through its ring. It is rung once for all messages that arrive before the receiver reads
 * its queues.
 *
 * Invariants:
 * - Messages between two reactors arrive in the order in which they were posted.
 * - A message that does not fit in the queue waits at the writer, ahead of all later messages.
 * - No reactor blocks on another reactor. */
#include "base/uring/uring_internal.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <unistd.h>

#define SLOTS 128u /* a power of two */
#define CACHE_LINE 64
#define RETRY_NS NS_PER_MS /* the retry interval for a full queue */

/* The messages from one reactor to another. */
struct pair_queue {
    /* The reader advances this index past the messages that it has taken. */
    _Alignas(CACHE_LINE) atomic_uint head;
    /* The writer advances this index past the messages that it has stored. */
    _Alignas(CACHE_LINE) atomic_uint tail;
    struct reactor_msg *slot[SLOTS];
    /* Only the writer uses the following fields. */
    struct list waiting;
    struct timer retry;
    struct ureq doorbell;
    struct uring *from, *to;
};

struct msg_queue {
    unsigned n;
    struct pair_queue *queue; /* [from * n + to] */
};

static struct pair_queue *queue_of(struct msg_queue *m, const struct uring *from,
                                   const struct uring *to)
{
    return &m->queue[from->reactor.index * m->n + to->reactor.index];
}

static bool queue_put(struct pair_queue *q, struct reactor_msg *m)
{
    unsigned tail = atomic_load_explicit(&q->tail, memory_order_relaxed);
    if (tail - atomic_load_explicit(&q->head, memory_order_acquire) == SLOTS)
        return false;

    q->slot[tail % SLOTS] = m;
    atomic_store_explicit(&q->tail, tail + 1, memory_order_release);
    return true;
}

static struct reactor_msg *queue_take(struct pair_queue *q)
{
    unsigned head = atomic_load_explicit(&q->head, memory_order_relaxed);
    if (head == atomic_load_explicit(&q->tail, memory_order_acquire))
        return NULL;

    struct reactor_msg *m = q->slot[head % SLOTS];
    atomic_store_explicit(&q->head, head + 1, memory_order_release);
    return m;
}

/* Remove a message from the list before queuing it, because the reader may free it at once. */
static void put_waiting(struct pair_queue *q)
{
    for (struct list *l; (l = list_pop_front(&q->waiting));)
        if (!queue_put(q, container_of(l, struct reactor_msg, link))) {
            list_push_front(&q->waiting, l);
            return;
        }
}

/* ---- the doorbell ---- */

static void ring_by_eventfd(struct uring *to)
{
    uint64_t one = 1;
    while (write(to->msg_queue_event, &one, sizeof one) < 0 && errno == EINTR)
        ;
}

/* Returns true if the doorbell was not rung since the receiver last read its queues. This
 * exchange pairs with the exchange in uring_msg_queue_take(), so that the receiver sees all
 * earlier messages. */
static bool must_ring(struct uring *to)
{
    return !atomic_exchange(&to->msg_came, true);
}

/* If the kernel has refused IORING_OP_MSG_RING, the eventfd rings the doorbell instead. */
static void on_doorbell_result(struct ureq *doorbell, int res, unsigned flags)
{
    struct pair_queue *q = container_of(doorbell, struct pair_queue, doorbell);
    if (res < 0 && !q->from->draining)
        ring_by_eventfd(q->to);
}

static void ring(struct pair_queue *q)
{
    if (!must_ring(q->to))
        return;

    struct io_uring_sqe *sqe = uring_sqe(q->from, &q->doorbell);
    io_uring_prep_msg_ring(sqe, q->to->ring.ring_fd, 0, URING_MSG_QUEUE, 0);
    uring_sqe_set(sqe, &q->doorbell);
}

static void event_arm(struct uring *u)
{
    struct io_uring_sqe *sqe = uring_sqe(u, &u->msg_queue_req);
    io_uring_prep_read(sqe, u->msg_queue_event, &u->msg_count, sizeof u->msg_count, 0);
    uring_sqe_set(sqe, &u->msg_queue_req);
}

static void on_event(struct ureq *q, int res, unsigned flags)
{
    struct uring *u = container_of(q, struct uring, msg_queue_req);
    if (u->draining)
        return;
    event_arm(u);
    uring_msg_queue_take(u);
}

/* ---- posting and taking ---- */

static void retry_later(struct pair_queue *q)
{
    uring_timer_set(&q->from->reactor, &q->retry, uring_now(&q->from->reactor) + RETRY_NS);
}

static void on_retry(struct timer *t)
{
    struct pair_queue *q = container_of(t, struct pair_queue, retry);
    put_waiting(q);
    if (!list_empty(&q->waiting))
        retry_later(q);
    ring(q);
}

void uring_post(struct reactor *from, struct reactor *to, struct reactor_msg *m)
{
    assert(from != to && uring_of(from)->msg_queue &&
           uring_of(from)->msg_queue == uring_of(to)->msg_queue);
    struct pair_queue *q = queue_of(uring_of(from)->msg_queue, uring_of(from), uring_of(to));

    /* A message may enter the queue only if no earlier message waits. */
    if (list_empty(&q->waiting) && queue_put(q, m)) {
        ring(q);
        return;
    }

    if (list_empty(&q->waiting))
        retry_later(q);
    list_push_back(&q->waiting, &m->link);
}

/* A full queue does not mean that its reader is awake. The doorbell may be an entry that this
 * ring never submitted. */
void uring_post_at_once(struct uring *from, struct uring *to, struct reactor_msg *m)
{
    struct pair_queue *q = queue_of(from->msg_queue, from, to);
    list_push_back(&q->waiting, &m->link);

    for (;;) {
        put_waiting(q);
        /* A plain store could hide another writer's exchange, and so its messages. */
        (void)must_ring(to);
        ring_by_eventfd(to);
        if (list_empty(&q->waiting))
            return;
        usleep(RETRY_NS / 1000);
    }
}

void uring_msg_queue_take(struct uring *u)
{
    if (u->draining)
        return;

    /* Clear the flag before reading the queues, so that a later message rings again. */
    (void)atomic_exchange(&u->msg_came, false);
    for (unsigned i = 0; i < u->msg_queue->n; i++) {
        struct pair_queue *q = &u->msg_queue->queue[i * u->msg_queue->n + u->reactor.index];
        /* Take only the messages that are already queued. Later messages wait for another
         * iteration. */
        unsigned n = atomic_load_explicit(&q->tail, memory_order_acquire) -
                     atomic_load_explicit(&q->head, memory_order_relaxed);
        for (struct reactor_msg *m; n > 0 && (m = queue_take(q)); n--)
            m->fn(m);
    }
}

/* ---- life cycle ---- */

int uring_msg_queue_new(struct uring **rings, unsigned n, struct msg_queue **ret)
{
    struct msg_queue *m = calloc(1, sizeof *m);
    struct pair_queue *queue = aligned_alloc(CACHE_LINE, n * n * sizeof *queue);
    if (!m || !queue) {
        free(m);
        free(queue);
        return -ENOMEM;
    }

    memset(queue, 0, n * n * sizeof *queue);
    m->n = n;
    m->queue = queue;

    for (unsigned i = 0; i < n * n; i++) {
        struct pair_queue *q = &queue[i];
        list_init(&q->waiting);
        q->retry.fn = on_retry;
        q->doorbell.fn = on_doorbell_result;
        q->from = rings[i / n];
        q->to = rings[i % n];
    }

    for (unsigned i = 0; i < n; i++)
        rings[i]->msg_queue = m;
    *ret = m;
    return 0;
}

void uring_msg_queue_free(struct msg_queue *m)
{
    if (!m)
        return;
    free(m->queue);
    free(m);
}

int uring_msg_queue_open(struct uring *u)
{
    u->msg_queue_event = eventfd(0, EFD_CLOEXEC);
    if (u->msg_queue_event < 0)
        return -errno;
    u->msg_queue_req.fn = on_event;
    event_arm(u);
    return 0;
}

/* Drops undelivered messages. Migrating connections are closed, and other messages remain their
 * owners' responsibility. */
static void drop_messages(struct pair_queue *q)
{
    for (struct list *l; (l = list_pop_front(&q->waiting));)
        uring_conn_drop_moved(container_of(l, struct reactor_msg, link));
    for (struct reactor_msg *m; (m = queue_take(q));)
        uring_conn_drop_moved(m);
}

void uring_msg_queue_close(struct uring *u)
{
    if (!u->msg_queue)
        return;

    for (unsigned i = 0; i < u->msg_queue->n; i++)
        drop_messages(&u->msg_queue->queue[i * u->msg_queue->n + u->reactor.index]);

    if (u->msg_queue_event >= 0)
        close(u->msg_queue_event);
    u->msg_queue_event = -1;
}
