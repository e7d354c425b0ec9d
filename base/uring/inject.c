/* SPDX-License-Identifier: Apache-2.0 */
/* Delays writes, so that a test can make one of several disks slow (qbd-replica --inject). Only
 * the completion is delayed. The data is written and becomes durable as usual. */
#include "base/uring/uring_internal.h"

#include <stdio.h>
#include <stdlib.h>

struct slow_write {
    struct io_op op; /* the operation that the device executes */
    struct timer timer;
    struct io_op *user;
    struct reactor *reactor;
    uint64_t begun_ns;
    const struct dev_slowness *slowness;
};

static void complete_user_op(struct timer *t)
{
    struct slow_write *w = container_of(t, struct slow_write, timer);
    struct io_op *user = w->user;
    user->result = w->op.result;
    user->link = NULL;
    free(w);
    user->fn(user);
}

static void on_written(struct io_op *op)
{
    struct slow_write *w = container_of(op, struct slow_write, op);
    uint64_t took = io_now(w->reactor) - w->begun_ns;
    if (w->slowness->factor > 1)
        took *= w->slowness->factor;
    if (took < w->slowness->delay_ns)
        took = w->slowness->delay_ns;

    timer_set(w->reactor, &w->timer, w->begun_ns + took);
}

void uring_dev_slow(struct dev *d, const struct dev_slowness *s)
{
    ((struct uring_dev *)d)->slowness = s;
}

struct io_op *uring_slow_write(struct dev *d, struct io_op *user)
{
    struct slow_write *w = malloc(sizeof *w);
    if (!w) {
        fprintf(stderr, "out of memory for a write that --inject delays; exiting\n");
        abort();
    }

    *w = (struct slow_write){
        .op.fn = on_written,
        .timer.fn = complete_user_op,
        .user = user,
        .reactor = d->reactor,
        .begun_ns = io_now(d->reactor),
        .slowness = ((struct uring_dev *)d)->slowness,
    };
    return &w->op;
}
