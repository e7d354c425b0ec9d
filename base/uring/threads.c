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

static int open_ring(struct worker *m)
{
    struct reactor *r;
    int err = uring_reactor_new(&m->pool->options, &r, &m->pool->why);
    if (err < 0)
        return err;
    r->index = m->index;
    m->ring = uring_of(r);
    return 0;
}

static int run_ring(struct worker *m)
{
    int err = uring_reactor_run(&m->ring->reactor);
    if (err < 0 && m->index > 0) {
        log_error("the event loop of thread %u failed: %s", m->index, strerror(-err));
        log_flush();
        _exit(1); /* the daemon must not run with only some of its threads */
    }
    return err;
}

static int carry_out(struct worker *m, enum command command)
{
    switch (command) {
    case COMMAND_OPEN:
        return open_ring(m);
    case COMMAND_CALL:
        return m->pool->fn(m->pool->user, m->index);
    case COMMAND_RUN:
        return run_ring(m);
    case COMMAND_FREE:
        if (m->ring) {
            uring_msg_queue_close(m->ring);
            uring_reactor_free(&m->ring->reactor);
        }
        return 0;
    case COMMAND_NONE:
        break;
    }
    return 0;
}

static void *worker_thread(void *arg)
{
    struct worker *m = arg;
    struct uring_pool *t = m->pool;
    char name[16];
    snprintf(name, sizeof name, "qbd-%u", m->index);
    pthread_setname_np(pthread_self(), name);
    for (enum command command = COMMAND_NONE; command != COMMAND_FREE;) {
        pthread_mutex_lock(&t->lock);
        while (m->command == COMMAND_NONE)
            pthread_cond_wait(&t->change, &t->lock);
        command = m->command;
        pthread_mutex_unlock(&t->lock);
        int result = carry_out(m, command);
        pthread_mutex_lock(&t->lock);
        m->command = COMMAND_NONE;
        t->result = result;
        pthread_cond_broadcast(&t->change);
        pthread_mutex_unlock(&t->lock);
    }
    return NULL;
}

/* ---- commands ---- */

static void give(struct worker *m, enum command command)
{
    pthread_mutex_lock(&m->pool->lock);
    m->command = command;
    pthread_cond_broadcast(&m->pool->change);
    pthread_mutex_unlock(&m->pool->lock);
}

static int wait_for(struct worker *m)
{
    struct uring_pool *t = m->pool;
    pthread_mutex_lock(&t->lock);
    while (m->command != COMMAND_NONE)
        pthread_cond_wait(&t->change, &t->lock);
    int result = t->result;
    pthread_mutex_unlock(&t->lock);
    return result;
}

static int command_one(struct worker *m, enum command command)
{
    if (m->index == 0)
        return carry_out(m, command);
    give(m, command);
    return wait_for(m);
}

/* Workers block all signals. The first reactor receives them through its ring. */
static int start_thread(struct worker *m)
{
    sigset_t all, before;
    sigfillset(&all);
    pthread_sigmask(SIG_BLOCK, &all, &before);
    int err = -pthread_create(&m->thread, NULL, worker_thread, m);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return err;
}

static int open_msg_queue(void *user, unsigned i)
{
    struct uring_pool *t = user;
    return uring_msg_queue_open(t->worker[i].ring);
}

static int introduce(struct uring_pool *t)
{
    struct uring *rings[REACTORS_MAX];
    for (unsigned i = 0; i < t->n; i++)
        rings[i] = t->worker[i].ring;
    int err = uring_msg_queue_new(rings, t->n, &t->msg_queue);
    return err < 0 ? err : uring_pool_each(t, open_msg_queue, t);
}

int uring_pool_new(unsigned n, const struct uring_options *opt, struct uring_pool **ret,
                   const char **ret_why)
{
    assert(n >= 1 && n <= REACTORS_MAX);
    struct uring_pool *t = calloc(1, sizeof *t);
    int err = t ? 0 : -ENOMEM;
    *ret_why = "out of memory";
    if (err)
        return err;
    t->options = *opt;
    pthread_mutex_init(&t->lock, NULL);
    pthread_cond_init(&t->change, NULL);
    for (unsigned i = 0; i < n && !err; i++) {
        struct worker *m = &t->worker[i];
        m->pool = t;
        m->index = i;
        if (i > 0)
            err = start_thread(m);
        if (err) {
            t->why = error_text_thread(err);
            break;
        }
        t->n = i + 1;
        err = command_one(m, COMMAND_OPEN);
    }
    if (!err && n > 1) {
        err = introduce(t);
        t->why = error_text(err);
    }
    if (err) {
        *ret_why = t->why;
        uring_pool_free(t);
        return err;
    }
    *ret = t;
    return 0;
}

struct reactor *uring_pool_reactor(struct uring_pool *t, unsigned i)
{
    assert(i < t->n);
    return &t->worker[i].ring->reactor;
}

int uring_pool_each(struct uring_pool *t, int (*fn)(void *user, unsigned i), void *user)
{
    int result = 0;
    t->fn = fn;
    t->user = user;
    for (unsigned i = 0; i < t->n && !result; i++)
        result = command_one(&t->worker[i], COMMAND_CALL);
    return result;
}

static void on_stop(struct reactor_msg *msg)
{
    container_of(msg, struct worker, stop)->ring->reactor.stopping = true;
}

int uring_pool_run(struct uring_pool *t)
{
    for (unsigned i = 1; i < t->n; i++) {
        t->worker[i].ring->reactor.stopping = false;
        give(&t->worker[i], COMMAND_RUN);
    }
    int result = carry_out(&t->worker[0], COMMAND_RUN);
    for (unsigned i = 1; i < t->n; i++) {
        t->worker[i].stop.fn = on_stop;
        uring_post_at_once(t->worker[0].ring, t->worker[i].ring, &t->worker[i].stop);
        wait_for(&t->worker[i]);
    }
    return result;
}

void uring_pool_free(struct uring_pool *t)
{
    if (!t)
        return;
    for (unsigned i = t->n; i-- > 0;) {
        struct worker *m = &t->worker[i];
        command_one(m, COMMAND_FREE);
        if (i > 0)
            pthread_join(m->thread, NULL);
    }
    uring_msg_queue_free(t->msg_queue);
    pthread_mutex_destroy(&t->lock);
    pthread_cond_destroy(&t->change);
    free(t);
}
