/* SPDX-License-Identifier: Apache-2.0 */
/* The thread pool, which makes several services one front end: see nbdserver/service/threads.h. */
#include "nbdserver/service/threads.h"

static struct service *first_service(const struct thread_pool *t)
{
    return t->service[0];
}

/* ---- calls ---- */

struct service *thread_pool_service_of(struct service *s, uint64_t group)
{
    return s->pool ? s->pool->service[thread_pool_index(group, s->pool->n)] : s;
}

void thread_pool_call(struct reactor_call *c, struct service *from, struct service *to,
                      reactor_call_fn *there, reactor_call_fn *back)
{
    assert(to == from || from == first_service(from->pool));
    *c = (struct reactor_call){.from = from->reactor,
                               .to = to->reactor,
                               .caller = from,
                               .callee = to,
                               .n_calls = &from->n_calls,
                               .there = there,
                               .back = back};
    reactor_call(c);
}

/* ---- stopping ---- */

static void count_stopped(struct thread_pool *t)
{
    struct service *s = first_service(t);
    if (++t->n_stopped == t->n && s->cb.on_stopped)
        s->cb.on_stopped(s->cb.user);
}

static void on_stop(struct reactor_call *c)
{
    struct service *s = c->callee;
    s->stop_call = c;
    service_stop(s);
}

static void on_stop_back(struct reactor_call *c)
{
    const struct service *s = c->caller;
    count_stopped(s->pool);
}

void thread_pool_service_stopped(struct service *s)
{
    if (s == first_service(s->pool))
        count_stopped(s->pool);
    else
        reactor_return(s->stop_call);
}

void thread_pool_stop(struct thread_pool *t)
{
    for (unsigned i = 1; i < t->n; i++)
        thread_pool_call(&t->stop[i], first_service(t), t->service[i], on_stop, on_stop_back);
    service_stop(first_service(t));
}

bool thread_pool_free(struct thread_pool *t)
{
    bool idle = first_service(t)->n_calls == 0;
    for (unsigned i = 0; i < t->n; i++)
        idle = idle && service_is_idle(t->service[i]);

    for (unsigned i = 0; idle && i < t->n; i++)
        (void)service_free(t->service[i]);
    return idle;
}

/* ---- starting ---- */

void thread_pool_init(struct thread_pool *t, struct service *const *services, unsigned n)
{
    assert(n >= 1 && n <= REACTORS_MAX);
    memset(t, 0, sizeof *t);
    t->n = n;
    for (unsigned i = 0; i < n; i++) {
        t->service[i] = services[i];
        services[i]->pool = n > 1 ? t : NULL;
    }
}
