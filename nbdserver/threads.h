/* SPDX-License-Identifier: Apache-2.0 */
/* The services of one front end of several threads, as one to the outside
 * (docs/internals/threads.md): who has which volume, the status of all, what operators order, and
 * the end.
 *
 * What always holds: a service is touched in its own loop alone; what another is to do goes there
 * as a message and comes back as one. The first accepts clients and answers operators. */
#ifndef QBD_NBDSERVER_THREADS_H
#define QBD_NBDSERVER_THREADS_H

#include "nbdserver/service.h"

#define POOL_STATUS_WAIT_NS \
    NS_PER_S /* a thread that does not say its part by then is named as missing */

/* There and back. */
struct pool_call {
    struct reactor_msg msg;
    struct thread_pool *pool;
    struct service *to;
    void (*there)(struct pool_call *c); /* in to's loop: pool_return(c) follows, now or later */
    void (*back)(struct pool_call *c);  /* in the first's */
};

struct thread_pool {
    unsigned n;
    struct service *service[REACTORS_MAX];
    struct nbd_directory directory;
    struct nbd_place place[CONFIG_VOLUMES_MAX];
    struct pool_call stop[REACTORS_MAX];
    unsigned n_stopped;
    atomic_int accept_error; /* written by the first service, which accepts the clients of all; an
                                errno or 0 */
    uint32_t n_calls;        /* that have not come back */
};

/* Which of n services has volume number i of those that the front end serves. */
static inline unsigned pool_index(uint32_t volume, unsigned n)
{
    return volume % n;
}

/* The services have their volumes (each at least one) and none of their loops runs. With one
 * service: does nothing, it is by itself. */
void pool_init(struct thread_pool *t, struct service *const *services, unsigned n);
/* In the first's loop: as service_stop() of all; the first's on_stopped is called when all have
 * stopped. */
void pool_stop(struct thread_pool *t);
/* After that, and the reactors' last turns: service_free() of all. False, and nothing is freed,
 * when something is left. */
bool pool_free(struct thread_pool *t);

/* ---- for service.c ---- */
bool pool_status(struct thread_pool *t, struct operator_caller who);
int pool_learn_address(struct thread_pool *t, struct operator_caller who,
                       const struct uuid *identity, const char *name, const char *address);
/* False: no member has that group. */
bool pool_members(struct thread_pool *t, uint64_t request, uint64_t group, enum members_verb verb,
                  const struct membership *m);
void pool_service_stopped(struct service *s);
void pool_return(struct pool_call *c);

#endif
