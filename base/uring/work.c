/* SPDX-License-Identifier: Apache-2.0 */
/* Blocking work: a function runs in a thread of its own, and the reactor learns of its end through
 * an eventfd. */
#include "base/uring/uring_internal.h"

#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "base/util/must.h"
#include "base/util/thread.h"

struct work {
    struct ureq req;
    struct uring *u;
    int event; /* readable after run() has returned */
    void (*run)(void *arg);
    void (*done)(void *arg);
    void *arg;
};

static void *work_thread(void *arg)
{
    struct work *w = arg;
    pthread_setname_np(pthread_self(), "qbd-work");
    w->run(w->arg);
    (void)eventfd_write(w->event, 1); /* a single increment cannot overflow the counter */
    return NULL;
}

static void poll_event(struct work *w)
{
    struct io_uring_sqe *sqe = uring_sqe(w->u, &w->req);
    io_uring_prep_poll_add(sqe, w->event, POLLIN);
    uring_sqe_set(sqe, &w->req);
}

static void on_event(struct ureq *q, int res, unsigned flags)
{
    struct work *w = container_of(q, struct work, req);
    uint64_t count;

    if (res < 0 && !w->u->draining) {
        poll_event(w);
        return;
    }

    /* This read sleeps only while the reactor is being freed: the thread must end before its
     * argument is freed. */
    while (read(w->event, &count, sizeof count) < 0 && errno == EINTR)
        ;
    close(w->event);

    if (!w->u->draining)
        w->done(w->arg);
    free(w);
}

int uring_run_blocking(struct reactor *r, void (*run)(void *arg), void (*done)(void *arg),
                       void *arg)
{
    struct work *w = malloc(sizeof *w);
    if (!w)
        return -ENOMEM;

    *w = (struct work){.req.fn = on_event,
                       .u = uring_of(r),
                       .run = run,
                       .done = done,
                       .arg = arg,
                       .event = eventfd(0, EFD_CLOEXEC)};

    int err = w->event < 0 ? -errno : thread_start(work_thread, w);
    if (err) {
        if (w->event >= 0)
            close(w->event);
        free(w);
        return err;
    }

    poll_event(w);
    return 0;
}

static void on_wakeup(struct ureq *q, int res, unsigned flags)
{
    struct work *w = container_of(q, struct work, req);
    eventfd_t count;
    if (w->u->draining) {
        close(w->event);
        free(w);
        return;
    }

    if (eventfd_read(w->event, &count) == 0)
        w->done(w->arg);
    poll_event(w);
}

int uring_wakeup_new(struct reactor *r, void (*fn)(void *arg), void *arg)
{
    int event = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (event < 0)
        return -errno;

    struct work *w = must_calloc(1, sizeof *w);
    *w = (struct work){
        .req.fn = on_wakeup, .u = uring_of(r), .done = fn, .arg = arg, .event = event};
    poll_event(w);
    return event;
}
