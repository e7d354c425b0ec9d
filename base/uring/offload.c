/* SPDX-License-Identifier: Apache-2.0 */
/* See offload.h.
 *
 * The load is the CPU time of the reactor and of its I/O threads together, so offloading does not
 * end because of its own effect. Waiting for a processor is no load: further threads would not help
 * a host that has none to spare. */
#include "base/uring/offload.h"

#include <openssl/crypto.h>
#include <sys/eventfd.h>
#include <time.h>

#include "base/util/thread.h"

#define MEASURE_NS (50 * NS_PER_MS)
#define START_PERCENT 70u
#define STOP_PERCENT 50u

/* Returns the calling thread's CPU time since *last_ns, and updates that value. */
static uint64_t take_cpu_ns(uint64_t *last_ns)
{
    struct timespec t;
    uint64_t before = *last_ns;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &t);
    *last_ns = (uint64_t)t.tv_sec * NS_PER_S + (uint64_t)t.tv_nsec;
    return *last_ns - before;
}

/* ---- an I/O thread ---- */

/* Returns NULL if the thread must end. */
static struct offload_task *wait_for_task(struct offload *o)
{
    pthread_mutex_lock(&o->lock);
    while (list_empty(&o->queued) && !o->ends)
        pthread_cond_wait(&o->has_work, &o->lock);
    struct list *l = list_pop_front(&o->queued);
    pthread_mutex_unlock(&o->lock);
    return l ? container_of(l, struct offload_task, link) : NULL;
}

static void finish_task(struct offload *o, struct offload_task *task, uint64_t cpu_ns)
{
    pthread_mutex_lock(&o->lock);
    bool is_first = list_empty(&o->finished);
    list_push_back(&o->finished, &task->link);
    o->threads_cpu_ns += cpu_ns;
    if (--o->n_unfinished == 0)
        pthread_cond_signal(&o->has_settled);
    pthread_mutex_unlock(&o->lock);

    /* The reactor takes all finished tasks at once, so only the first has to wake it. */
    if (is_first)
        (void)eventfd_write(o->event, 1);
}

static void *io_thread(void *arg)
{
    struct offload *o = arg;
    uint64_t cpu_ns = 0;
    pthread_setname_np(pthread_self(), "qbd-io");

    for (struct offload_task *task; (task = wait_for_task(o));) {
        task->run(task);
        finish_task(o, task, take_cpu_ns(&cpu_ns));
    }

    OPENSSL_thread_stop(); /* At the end of the thread, this could race with the process's exit. */
    pthread_mutex_lock(&o->lock);
    o->n_threads--;
    pthread_cond_signal(&o->has_settled);
    pthread_mutex_unlock(&o->lock);
    return NULL;
}

/* ---- the reactor's side ---- */

static void complete_tasks(void *arg)
{
    struct offload *o = arg;
    struct list finished = LIST_INIT(finished), *l;

    pthread_mutex_lock(&o->lock);
    while ((l = list_pop_front(&o->finished)))
        list_push_back(&finished, l);
    pthread_mutex_unlock(&o->lock);

    /* The callbacks run without the lock, because they may submit new tasks. */
    while ((l = list_pop_front(&finished))) {
        struct offload_task *task = container_of(l, struct offload_task, link);
        task->done(task);
    }
}

void offload_submit(struct offload *o, struct offload_task *task)
{
    o->n_tasks++;
    pthread_mutex_lock(&o->lock);
    assert(o->n_threads > 0);
    list_push_back(&o->queued, &task->link);
    o->n_unfinished++;
    pthread_mutex_unlock(&o->lock);
    pthread_cond_signal(&o->has_work);
}

/* Returns false if no thread can be started. The reactor then does the work itself. */
static bool start_threads(struct offload *o)
{
    if (o->event < 0)
        o->event = o->wakeup_new(o->reactor, complete_tasks, o);

    pthread_mutex_lock(&o->lock);
    while (o->event >= 0 && o->n_threads < o->threads_max && thread_start(io_thread, o) == 0)
        o->n_threads++;
    bool has_threads = o->n_threads > 0;
    pthread_mutex_unlock(&o->lock);
    return has_threads;
}

void offload_adapt(struct offload *o, uint64_t load_percent)
{
    /* Between the two thresholds nothing changes, so the mode does not flap. */
    if (load_percent < STOP_PERCENT)
        o->min_bytes = SIZE_MAX;
    else if (load_percent >= START_PERCENT && start_threads(o))
        o->min_bytes = OFFLOAD_MIN_BYTES;
}

void offload_tick(struct offload *o, uint64_t now_ns)
{
    if (now_ns < o->next_measure_ns || o->threads_max == 0)
        return;

    uint64_t busy_ns = take_cpu_ns(&o->cpu_ns);
    busy_ns -= min_u64(busy_ns, o->polling_ns);
    pthread_mutex_lock(&o->lock);
    busy_ns += o->threads_cpu_ns;
    o->threads_cpu_ns = 0;
    pthread_mutex_unlock(&o->lock);

    offload_adapt(o, o->acts_saturated ? 100 : 100 * busy_ns / (now_ns - o->measured_ns));

    o->polling_ns = 0;
    o->measured_ns = now_ns;
    o->next_measure_ns = now_ns + MEASURE_NS;
}

void offload_settle(struct offload *o)
{
    pthread_mutex_lock(&o->lock);
    while (o->n_unfinished > 0 || (o->ends && o->n_threads > 0))
        pthread_cond_wait(&o->has_settled, &o->lock);
    pthread_mutex_unlock(&o->lock);
}

void offload_init(struct offload *o, struct reactor *r, offload_wakeup_fn *wakeup_new,
                  const struct uring_options *opt)
{
    *o = (struct offload){.reactor = r,
                          .wakeup_new = wakeup_new,
                          .threads_max = (unsigned)max_u64(opt->io_threads, opt->acts_saturated),
                          .acts_saturated = opt->acts_saturated,
                          .event = -1,
                          .min_bytes = SIZE_MAX};

    list_init(&o->queued);
    list_init(&o->finished);
    pthread_mutex_init(&o->lock, NULL);
    pthread_cond_init(&o->has_work, NULL);
    pthread_cond_init(&o->has_settled, NULL);
}

void offload_end(struct offload *o)
{
    o->min_bytes = SIZE_MAX;

    pthread_mutex_lock(&o->lock);
    o->ends = true;
    pthread_cond_broadcast(&o->has_work);
    pthread_mutex_unlock(&o->lock);

    offload_settle(o);
    complete_tasks(o);

    pthread_mutex_destroy(&o->lock);
    pthread_cond_destroy(&o->has_work);
    pthread_cond_destroy(&o->has_settled);
}
