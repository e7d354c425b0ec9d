/* SPDX-License-Identifier: Apache-2.0 */
/* The thread pool: the reactors of a process and their threads.
 *
 * Invariants:
 * - Only the thread that owns a ring creates, runs and frees it (IORING_SETUP_SINGLE_ISSUER).
 * - A worker only executes commands, one at a time.
 * - While a worker runs its event loop, other threads reach it only through messages. */
#include "base/uring/uring_internal.h"

#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/log/log.h"

enum command { COMMAND_NONE, COMMAND_OPEN, COMMAND_CALL, COMMAND_RUN, COMMAND_FREE };

struct worker {
    struct uring_pool *pool;
    unsigned index;
    pthread_t thread;
    struct uring *ring;
    enum command command; /* protected by the pool's lock */
    struct reactor_msg stop;
};

struct uring_pool {
    unsigned n;
    struct uring_options options;
    struct worker worker[REACTORS_MAX];
    struct msg_queue *msg_queue;
    pthread_mutex_t lock;
    pthread_cond_t change;
    /* The arguments and the result of the current command. */
    int (*fn)(void *user, unsigned i);
    void *user;
    int result;
    const char *why;
};

/* ---- workers ---- */

static int open_ring(struct worker *worker)
{
    struct reactor *r;
    int err = uring_reactor_new(&worker->pool->options, &r, &worker->pool->why);
    if (err < 0)
        return err;

    r->index = worker->index;
    worker->ring = uring_of(r);
    return 0;
}

static int run_ring(struct worker *worker)
{
    int err = uring_reactor_run(&worker->ring->reactor);
    if (err < 0 && worker->index > 0) {
        log_error("the event loop of thread %u failed: %s", worker->index, strerror(-err));
        log_flush();
        _exit(1); /* the daemon must not run with only some of its threads */
    }
    return err;
}

static int execute_command(struct worker *worker, enum command command)
{
    switch (command) {
    case COMMAND_OPEN:
        return open_ring(worker);
    case COMMAND_CALL:
        return worker->pool->fn(worker->pool->user, worker->index);
    case COMMAND_RUN:
        return run_ring(worker);
    case COMMAND_FREE:
        if (worker->ring) {
            uring_msg_queue_close(worker->ring);
            uring_reactor_free(&worker->ring->reactor);
        }
        return 0;
    case COMMAND_NONE:
        break;
    }
    return 0;
}

static void *worker_thread(void *arg)
{
    struct worker *worker = arg;
    struct uring_pool *pool = worker->pool;
    char name[16];

    snprintf(name, sizeof name, "qbd-%u", worker->index);
    pthread_setname_np(pthread_self(), name);

    for (enum command command = COMMAND_NONE; command != COMMAND_FREE;) {
        pthread_mutex_lock(&pool->lock);
        while (worker->command == COMMAND_NONE)
            pthread_cond_wait(&pool->change, &pool->lock);
        command = worker->command;
        pthread_mutex_unlock(&pool->lock);

        int result = execute_command(worker, command);

        pthread_mutex_lock(&pool->lock);
        worker->command = COMMAND_NONE;
        pool->result = result;
        pthread_cond_broadcast(&pool->change);
        pthread_mutex_unlock(&pool->lock);
    }
    return NULL;
}

/* ---- commands ---- */

static void give_command(struct worker *worker, enum command command)
{
    pthread_mutex_lock(&worker->pool->lock);
    worker->command = command;
    pthread_cond_broadcast(&worker->pool->change);
    pthread_mutex_unlock(&worker->pool->lock);
}

static int wait_for(struct worker *worker)
{
    struct uring_pool *pool = worker->pool;
    pthread_mutex_lock(&pool->lock);
    while (worker->command != COMMAND_NONE)
        pthread_cond_wait(&pool->change, &pool->lock);
    int result = pool->result;
    pthread_mutex_unlock(&pool->lock);
    return result;
}

/* Executes a command in the worker's thread, and waits. The first worker is the calling thread. */
static int run_command(struct worker *worker, enum command command)
{
    if (worker->index == 0)
        return execute_command(worker, command);
    give_command(worker, command);
    return wait_for(worker);
}

/* Workers block all signals. The first reactor receives them through its ring. */
static int start_thread(struct worker *worker)
{
    sigset_t all, before;
    sigfillset(&all);
    pthread_sigmask(SIG_BLOCK, &all, &before);
    int err = -pthread_create(&worker->thread, NULL, worker_thread, worker);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return err;
}

static int open_msg_queue(void *user, unsigned i)
{
    struct uring_pool *pool = user;
    return uring_msg_queue_open(pool->worker[i].ring);
}

static int connect_reactors(struct uring_pool *pool)
{
    struct uring *rings[REACTORS_MAX];
    for (unsigned i = 0; i < pool->n; i++)
        rings[i] = pool->worker[i].ring;
    int err = uring_msg_queue_new(rings, pool->n, &pool->msg_queue);
    return err < 0 ? err : uring_pool_each(pool, open_msg_queue, pool);
}

int uring_pool_new(unsigned n, const struct uring_options *opt, struct uring_pool **ret,
                   const char **ret_why)
{
    assert(n >= 1 && n <= REACTORS_MAX);

    struct uring_pool *pool = calloc(1, sizeof *pool);
    int err = pool ? 0 : -ENOMEM;
    *ret_why = "out of memory";
    if (err)
        return err;

    pool->options = *opt;
    pthread_mutex_init(&pool->lock, NULL);
    pthread_cond_init(&pool->change, NULL);

    for (unsigned i = 0; i < n && !err; i++) {
        struct worker *worker = &pool->worker[i];
        worker->pool = pool;
        worker->index = i;
        if (i > 0)
            err = start_thread(worker);
        if (err) {
            pool->why = error_text_thread(err);
            break;
        }

        pool->n = i + 1;
        err = run_command(worker, COMMAND_OPEN);
    }

    if (!err && n > 1) {
        err = connect_reactors(pool);
        pool->why = error_text(err);
    }

    if (err) {
        *ret_why = pool->why;
        uring_pool_free(pool);
        return err;
    }
    *ret = pool;
    return 0;
}

struct reactor *uring_pool_reactor(struct uring_pool *pool, unsigned i)
{
    assert(i < pool->n);
    return &pool->worker[i].ring->reactor;
}

int uring_pool_each(struct uring_pool *pool, int (*fn)(void *user, unsigned i), void *user)
{
    int result = 0;
    pool->fn = fn;
    pool->user = user;
    for (unsigned i = 0; i < pool->n && !result; i++)
        result = run_command(&pool->worker[i], COMMAND_CALL);
    return result;
}

static void on_stop(struct reactor_msg *msg)
{
    container_of(msg, struct worker, stop)->ring->reactor.stopping = true;
}

int uring_pool_run(struct uring_pool *pool)
{
    for (unsigned i = 1; i < pool->n; i++) {
        pool->worker[i].ring->reactor.stopping = false;
        give_command(&pool->worker[i], COMMAND_RUN);
    }

    int result = execute_command(&pool->worker[0], COMMAND_RUN);

    /* The first reactor has stopped. Its ring no longer runs, so the messages bypass it. */
    for (unsigned i = 1; i < pool->n; i++) {
        pool->worker[i].stop.fn = on_stop;
        uring_post_at_once(pool->worker[0].ring, pool->worker[i].ring, &pool->worker[i].stop);
        wait_for(&pool->worker[i]);
    }
    return result;
}

void uring_pool_free(struct uring_pool *pool)
{
    if (!pool)
        return;

    for (unsigned i = pool->n; i-- > 0;) {
        struct worker *worker = &pool->worker[i];
        run_command(worker, COMMAND_FREE);
        if (i > 0)
            pthread_join(worker->thread, NULL);
    }

    uring_msg_queue_free(pool->msg_queue);
    pthread_mutex_destroy(&pool->lock);
    pthread_cond_destroy(&pool->change);
    free(pool);
}
