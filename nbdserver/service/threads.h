/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The thread pool makes the services of several threads act as one front end
 * (docs/internals/threads.md). It assigns volumes to services, carries calls between them
 * and stops all services.
 *
 * Invariants:
 * - A service is accessed only from its own event loop. Work for another service travels there as a
 *   message, and the result returns as a message.
 * - The first service accepts the clients and answers the operators.
 */
#ifndef QBD_NBDSERVER_SERVICE_THREADS_H
#define QBD_NBDSERVER_SERVICE_THREADS_H

#include "base/io/call.h"
#include "nbdserver/service/service.h"

/* A thread that does not supply its status within this time is reported as missing. */
#define POOL_STATUS_WAIT_NS NS_PER_S

struct thread_pool {
    unsigned n;
    struct service *service[REACTORS_MAX];
    struct reactor_call stop[REACTORS_MAX];
    unsigned n_stopped;
    /*
     * An errno or 0. The first service writes it, because it accepts the clients of all services.
     */
    atomic_int accept_error;
};

/* Returns which of n services opens the volume of a group. */
static inline unsigned thread_pool_index(uint64_t group, unsigned n)
{
    return shard_of_group(group, n);
}

/*
 * Joins n services into a pool. None of their loops may be running. A single service is left
 * unchanged and works alone.
 */
void thread_pool_init(struct thread_pool *t, struct service *const *services, unsigned n);
/*
 * Calls service_stop() for all services. Call it in the first service's loop. The first service's
 * on_stopped is called when all have stopped.
 */
void thread_pool_stop(struct thread_pool *t);
/*
 * Calls service_free() for all services. Call it after they have stopped and after the reactors'
 * last iterations. Returns false and frees nothing if a service is not idle, or if a call or a
 * connection is still between threads.
 */
bool thread_pool_free(struct thread_pool *t);

/* ---- for the services ---- */

/* Returns the service that opens the volume of a group. It may be s itself. */
struct service *thread_pool_service_of(struct service *s, uint64_t group);
/* Starts a call from the first service to any service. */
void thread_pool_call(struct reactor_call *c, struct service *from, struct service *to,
                      reactor_call_fn *there, reactor_call_fn *back);
void thread_pool_service_stopped(struct service *s);

#endif
