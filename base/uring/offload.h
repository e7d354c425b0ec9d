/* SPDX-License-Identifier: Apache-2.0 */
/* The I/O threads of a reactor, which take work from it while it is saturated
 * (docs/internals/threads.md#5-io-threads). Only the reactor's thread calls these functions. */
#ifndef QBD_BASE_URING_OFFLOAD_H
#define QBD_BASE_URING_OFFLOAD_H

#include <pthread.h>

#include "base/uring/uring.h"

/* A smaller transfer costs the reactor less than waking a thread does. */
#define OFFLOAD_MIN_BYTES (32u << 10)

struct offload_task {
    void (*run)(struct offload_task *task);  /* In an I/O thread. It must not sleep. */
    void (*done)(struct offload_task *task); /* Afterwards, in the reactor's thread. */
    struct list link;
};

/* See uring_wakeup_new(). */
typedef int offload_wakeup_fn(struct reactor *r, void (*fn)(void *arg), void *arg);

struct offload {
    struct reactor *reactor;
    offload_wakeup_fn *wakeup_new;
    unsigned threads_max;
    bool acts_saturated;
    int event;        /* It wakes the reactor. It is negative until the first thread starts. */
    size_t min_bytes; /* Transfers from this size on are offloaded. With SIZE_MAX, none are. */
    uint64_t n_tasks; /* Since the start. */
    uint64_t measured_ns, next_measure_ns;
    uint64_t cpu_ns;     /* The CPU time of the reactor's thread at the last measurement. */
    uint64_t polling_ns; /* The time that it has polled since then. */

    pthread_mutex_t lock; /* It protects the following fields. */
    pthread_cond_t has_work, has_settled;
    struct list queued, finished;
    unsigned n_threads, n_unfinished;
    uint64_t threads_cpu_ns; /* Since the last measurement. */
    bool ends;
};

void offload_init(struct offload *o, struct reactor *r, offload_wakeup_fn *wakeup_new,
                  const struct uring_options *opt);
/* Completes all tasks, and ends the threads. */
void offload_end(struct offload *o);
/* Call it in each iteration. It measures the load from time to time, for offload_adapt(). */
void offload_tick(struct offload *o, uint64_t now_ns);
/* Sets min_bytes for a load in percent of one core, and starts the threads when they are needed. */
void offload_adapt(struct offload *o, uint64_t load_percent);
/* Queues the work for an I/O thread. The caller keeps it valid until its `done` is called. */
void offload_submit(struct offload *o, struct offload_task *task);
/* Waits until all tasks have run. It does not complete them. */
void offload_settle(struct offload *o);

#endif
