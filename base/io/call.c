/* SPDX-License-Identifier: Apache-2.0 */
/* See call.h. */
#include "base/io/call.h"

static void on_there(struct reactor_msg *m)
{
    struct reactor_call *c = container_of(m, struct reactor_call, msg);
    c->there(c);
}

static void on_back(struct reactor_msg *m)
{
    struct reactor_call *c = container_of(m, struct reactor_call, msg);
    --*c->n_calls;
    c->back(c);
}

static void deliver(struct reactor *from, struct reactor *to, struct reactor_msg *m)
{
    if (to == from)
        m->fn(m);
    else
        reactor_post(from, to, m);
}

void reactor_call(struct reactor_call *c)
{
    ++*c->n_calls;
    c->msg.fn = on_there;
    deliver(c->from, c->to, &c->msg);
}

void reactor_return(struct reactor_call *c)
{
    c->msg.fn = on_back;
    deliver(c->to, c->from, &c->msg);
}
