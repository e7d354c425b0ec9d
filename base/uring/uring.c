/* SPDX-License-Identifier: Apache-2.0 */
/* The reactor on io_uring: iterations, completions, timers and signals (docs/internals/store.md,
 * "The I/O boundary").
 *
 * Each thread has one ring. An iteration delivers the connections' events, handles completions,
 * fires timers, runs the hooks and starts sends. One system call then submits all requests of
 * the iteration and waits for completions.
 *
 * The ring has these flags:
 * - SINGLE_ISSUER, because one thread owns it.
 * - DEFER_TASKRUN, so that the kernel processes completions on request and never interrupts an
 *   iteration.
 * - TASKRUN_FLAG, so that polling can see in memory that such work is pending.
 *
 * Invariant: callbacks run only from run_iteration(), never from inside a call of io.h. */
#include "base/uring/uring_internal.h"

#include <errno.h>
#include <fcntl.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/random.h>
#include <sys/signalfd.h>
#include <time.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/uring/clock.h"

#define SQ_ENTRIES 1024u
#define MIN_SQ_ENTRIES 128u /* Each queue then fits in 32 KiB, which Linux can always provide. */
#define CQES_PER_SQE 8u
#define OP_TAG UINT64_C(1)

/* ---- time and randomness ---- */

uint64_t uring_now(struct reactor *r)
{
    return clock_process_ns();
}

static uint64_t uring_wall_clock(struct reactor *r)
{
    struct timespec ts;
    clock_gettime(CLOCK_REALTIME, &ts);
    return (uint64_t)ts.tv_sec * NS_PER_S + (uint64_t)ts.tv_nsec;
}

static void uring_random(struct reactor *r, void *p, size_t n)
{
    uint8_t *to = p;
    while (n) {
        ssize_t got = getrandom(to, n, 0);
        if (got < 0 && errno == EINTR)
            continue;
        if (got <= 0) {
            perror("getrandom");
            abort();
        }

        to += got;
        n -= (size_t)got;
    }
}

void uring_timer_set(struct reactor *r, struct timer *t, uint64_t at_ns)
{
    timer_heap_set(&uring_of(r)->timers, t, at_ns);
}

void uring_timer_cancel(struct reactor *r, struct timer *t)
{
    timer_heap_cancel(&uring_of(r)->timers, t);
}

/* ---- submissions and completions ---- */

static void grow_batch(struct uring *u, unsigned n)
{
    if (u->batch_n + n <= u->batch_cap)
        return;

    unsigned cap = 2 * (u->batch_n + n);
    struct uring_cqe *batch = realloc(u->batch, cap * sizeof *batch);
    if (!batch) {
        fprintf(stderr, "out of memory for %u I/O completions; exiting\n", cap);
        abort();
    }

    u->batch = batch;
    u->batch_cap = cap;
}

/* Moves the ring's completions into the batch, so that the ring has room again. */
static void take_completions(struct uring *u)
{
    unsigned n = io_uring_cq_ready(&u->ring);
    if (n == 0)
        return;
    grow_batch(u, n);

    unsigned head, taken = 0;
    struct io_uring_cqe *cqe;
    io_uring_for_each_cqe(&u->ring, head, cqe)
    {
        if (taken == n)
            break;
        u->batch[u->batch_n + taken++] = (struct uring_cqe){cqe->user_data, cqe->res, cqe->flags};
    }

    io_uring_cq_advance(&u->ring, taken);
    u->batch_n += taken;
}

static struct io_uring_sqe *get_sqe(struct uring *u)
{
    struct io_uring_sqe *sqe;
    while (!(sqe = io_uring_get_sqe(&u->ring))) {
        /* The queue is full: submit it now. When the kernel refuses because completions overflow,
         * they are taken first. */
        int r = io_uring_submit(&u->ring);
        if (r == -EBUSY || r == -EAGAIN) {
            io_uring_get_events(&u->ring);
            take_completions(u);
        } else if (r < 0 && r != -EINTR) {
            fprintf(stderr, "cannot submit I/O to io_uring: %s; exiting\n", strerror(-r));
            abort();
        }
    }

    u->in_flight++;
    return sqe;
}

struct io_uring_sqe *uring_sqe(struct uring *u, struct ureq *q)
{
    struct io_uring_sqe *sqe = get_sqe(u);
    io_uring_prep_nop(sqe);
    uring_sqe_set(sqe, q);
    return sqe;
}

struct io_uring_sqe *uring_sqe_op(struct uring *u, struct io_op *op)
{
    static_assert(_Alignof(struct io_op) > OP_TAG && _Alignof(struct ureq) > OP_TAG,
                  "bit 0 of a pointer is free");
    struct io_uring_sqe *sqe = get_sqe(u);
    io_uring_prep_nop(sqe);
    sqe->user_data = (uintptr_t)op | OP_TAG;
    u->reactor.queue_depth++;
    return sqe;
}

/* Dispatches a completion by its user_data (see uring_internal.h). */
static void handle_completion(struct uring *u, struct uring_cqe cqe)
{
    if (cqe.user_data == URING_MSG_QUEUE) {
        uring_msg_queue_take(u);
        return;
    }

    assert(u->in_flight > 0);
    u->in_flight--;
    if (cqe.user_data == 0)
        return;

    if (cqe.user_data & OP_TAG) {
        u->reactor.queue_depth--;
        if (!u->draining)
            uring_dev_done((struct io_op *)(uintptr_t)(cqe.user_data & ~OP_TAG), cqe.res);
        return;
    }

    struct ureq *q = (struct ureq *)(uintptr_t)cqe.user_data;
    q->fn(q, cqe.res, cqe.flags);
}

static void handle_completions(struct uring *u)
{
    /* Compact the batch only here, because any handler may add completions to it (get_sqe()),
     * even the last handler. */
    if (u->batch_next < u->batch_n)
        memmove(u->batch, u->batch + u->batch_next,
                (u->batch_n - u->batch_next) * sizeof *u->batch);
    u->batch_n -= u->batch_next;
    u->batch_next = 0;

    take_completions(u);

    /* Completions that arrive meanwhile wait for the next iteration, so that the hooks can run. */
    unsigned end = u->batch_n;
    while (u->batch_next < end)
        handle_completion(u, u->batch[u->batch_next++]);
}

static bool has_kernel_work(struct uring *u)
{
    return io_uring_cq_ready(&u->ring) ||
           (IO_URING_READ_ONCE(*u->ring.sq.kflags) & (IORING_SQ_TASKRUN | IORING_SQ_CQ_OVERFLOW));
}

/* Polls for completions and returns the current time. A system call is needed only for work that
 * the kernel completes in this thread's context, which TASKRUN indicates. The loop yields,
 * because the process that must answer may be waiting for this processor. */
static uint64_t poll_until(struct uring *u, uint64_t now, uint64_t until)
{
    if (now >= until || (io_uring_sq_ready(&u->ring) && io_uring_submit(&u->ring) < 0))
        return now;

    while (now < until && !has_kernel_work(u)) {
        uint64_t before = now;
        sched_yield();
        now = uring_now(&u->reactor);
        spin_yielded(&u->spin, now, now - before);
    }
    return now;
}

static void on_alarm(struct ureq *q, int res, unsigned flags)
{
    container_of(q, struct alarm, req)->at_ns = UINT64_MAX;
}

/* Makes the ring wake the thread at `at` or earlier. An alarm that has already fired cannot be
 * moved, but its completion wakes the thread. */
static void set_alarm(struct uring *u, uint64_t now, uint64_t at)
{
    struct alarm *a = &u->alarm;
    /* An overdue alarm is not relied on, because it may have been submitted late. */
    if (at == UINT64_MAX || (now < a->at_ns && a->at_ns <= at))
        return;

    uint64_t ns = at > now ? at - now : 0;
    struct io_uring_sqe *sqe = uring_sqe(u, NULL);
    a->after = (struct __kernel_timespec){.tv_sec = (int64_t)(ns / NS_PER_S),
                                          .tv_nsec = (long long)(ns % NS_PER_S)};

    if (a->at_ns == UINT64_MAX) {
        io_uring_prep_timeout(sqe, &a->after, 0, IORING_TIMEOUT_BOOTTIME);
        uring_sqe_set(sqe, &a->req);
    } else {
        io_uring_prep_timeout_update(sqe, &a->after, (uintptr_t)&a->req, 0);
        uring_sqe_set(sqe, NULL);
    }

    a->at_ns = at;
}

/* Submits, and sleeps until something completes, at most until `at`. UINT64_MAX means no limit. */
static int sleep_until(struct uring *u, uint64_t now, uint64_t at)
{
    set_alarm(u, now, at);
    return io_uring_submit_and_wait(&u->ring, 1);
}

/* Polls for a short time before it sleeps, because a wakeup takes longer than many replies do. */
static int poll_then_sleep(struct uring *u, uint64_t began, uint64_t at)
{
    uint64_t until = began + spin_window_ns(&u->spin, began);
    uint64_t now = poll_until(u, began, until < at ? until : at);
    u->offload.polling_ns += now - began; /* Polling does not count as load. */

    int r = has_kernel_work(u) ? io_uring_submit_and_get_events(&u->ring) : sleep_until(u, now, at);
    spin_waited(&u->spin, uring_now(&u->reactor) - began, u->reactor.queue_depth);
    return r;
}

/* Submits with one system call, and waits unless there is work to do already. */
static int enter_kernel(struct uring *u)
{
    int r = 0;
    bool idle = u->batch_next == u->batch_n && list_empty(&u->ready);
    uint64_t at = timer_heap_next(&u->timers), now = idle ? uring_now(&u->reactor) : 0;

    if (idle && now < at)
        r = u->polling ? poll_then_sleep(u, now, at) : sleep_until(u, now, at);
    else if (io_uring_sq_ready(&u->ring) || has_kernel_work(u))
        r = io_uring_submit_and_get_events(&u->ring);

    if (r == -EINTR || r == -EAGAIN || r == -EBUSY)
        return 0;
    return r < 0 ? r : 0;
}

static void run_iteration(struct uring *u)
{
    u->reactor.iteration_ns = uring_now(&u->reactor);
    offload_tick(&u->offload, u->reactor.iteration_ns);

    uring_conns_ready(u);
    handle_completions(u);

    /* Timers that became due during this iteration fire in the next iteration, which starts at
     * once. */
    if (u->timers.n)
        timer_heap_run(&u->timers, u->reactor.iteration_ns);

    for (struct iteration_hook *h = u->reactor.hooks; h; h = h->next)
        h->fn(h);
    uring_conns_kick(u);

    if (u->reactor.iteration_ns >= u->settle_ns) {
        u->settle_ns = u->reactor.iteration_ns + NS_PER_S;
        arena_settle(u->reactor.arena);
    }
}

int uring_reactor_run(struct reactor *r)
{
    struct uring *u = uring_of(r);
    /* Run an iteration first, to send the bytes that were queued before the start. */
    for (;;) {
        run_iteration(u);
        int err = r->stopping ? 0 : enter_kernel(u);
        if (r->stopping || err < 0) {
            offload_settle(&u->offload); /* The process may exit next. */
            return err;
        }
    }
}

/* ---- signals ---- */

struct signals {
    struct ureq req;
    struct list link;
    struct uring *u;
    int fd;
    struct signalfd_siginfo info;
    void (*fn)(int signo, void *user);
    void *user;
};

static void signals_arm(struct signals *s)
{
    struct io_uring_sqe *sqe = uring_sqe(s->u, &s->req);
    io_uring_prep_read(sqe, s->fd, &s->info, sizeof s->info, 0);
    uring_sqe_set(sqe, &s->req);
}

static void signals_done(struct ureq *q, int res, unsigned flags)
{
    struct signals *s = container_of(q, struct signals, req);
    if (s->u->draining)
        return;

    if (res == (int)sizeof s->info)
        s->fn((int)s->info.ssi_signo, s->user);
    else if (res != -EINTR && res != -EAGAIN && res != -ECANCELED) {
        fprintf(stderr, "cannot read signals from signalfd: %s; exiting\n",
                strerror(res < 0 ? -res : EIO));
        abort();
    }

    signals_arm(s);
}

int uring_on_signals(struct reactor *r, const int *signals, unsigned n,
                     void (*fn)(int signo, void *user), void *user)
{
    struct uring *u = uring_of(r);
    sigset_t set;
    sigemptyset(&set);
    for (unsigned i = 0; i < n; i++)
        if (sigaddset(&set, signals[i]) < 0)
            return -EINVAL;

    struct signals *s = calloc(1, sizeof *s);
    if (!s)
        return -ENOMEM;

    /* A signalfd receives only the signals that are blocked. */
    int err = -pthread_sigmask(SIG_BLOCK, &set, NULL);
    s->fd = err ? -1 : signalfd(-1, &set, SFD_CLOEXEC);
    if (s->fd < 0) {
        err = err ? err : -errno;
        free(s);
        return err;
    }

    s->u = u;
    s->req.fn = signals_done;
    s->fn = fn;
    s->user = user;

    list_push_back(&u->signals, &s->link);
    signals_arm(s);
    return 0;
}

/* ---- life cycle ---- */

static const struct io_vtable uring_io = {
    .now = uring_now,
    .wall_clock = uring_wall_clock,
    .random = uring_random,
    .timer_set = uring_timer_set,
    .timer_cancel = uring_timer_cancel,
    .dev_read = uring_dev_read,
    .dev_read_cached = uring_dev_read_cached,
    .dev_read_if_cached = uring_dev_read_if_cached,
    .dev_read_across = uring_dev_read_across,
    .dev_write = uring_dev_write,
    .dev_flush = uring_dev_flush,
    .dev_allocate = uring_dev_allocate,
    .dev_discard = uring_dev_discard,
    .dev_create = uring_dev_create,
    .dir_check = uring_dir_check,
    .listen = uring_listen,
    .listener_close = uring_listener_close,
    .connect = uring_connect,
    .conn_send = uring_conn_send,
    .conn_recv_into = uring_conn_recv_into,
    .conn_recv_pause = uring_conn_recv_pause,
    .conn_delivery = uring_conn_delivery,
    .conn_probe = uring_conn_probe,
    .conn_unsent = uring_conn_unsent,
    .conn_has_ended = uring_conn_has_ended,
    .conn_set_low_water = uring_conn_set_low_water,
    .conn_close = uring_conn_close,
    .conn_finish = uring_conn_finish,
    .conn_start_tls = uring_conn_start_tls,
    .conn_end_tls = uring_conn_end_tls,
    .conn_move = uring_conn_move,
    .post = uring_post,
};

#define ENABLE_IO_URING \
    "as root, run `echo kernel.io_uring_disabled=0 >/etc/sysctl.d/99-qbd.conf && sysctl --system`"

/* The sysctl and a seccomp filter give the same errno. */
static const char *why_forbidden(void)
{
    char setting = '0';
    int fd = open("/proc/sys/kernel/io_uring_disabled", O_RDONLY | O_CLOEXEC);
    if (fd >= 0) {
        (void)!read(fd, &setting, 1);
        close(fd);
    }

    if (setting == '2')
        return "io_uring is turned off on this machine: " ENABLE_IO_URING;
    if (setting == '1')
        return "io_uring is restricted to the group in the sysctl kernel.io_uring_group, or a "
               "seccomp filter forbids it: add this user to that group, or " ENABLE_IO_URING;
    return "io_uring is forbidden by a seccomp filter: allow io_uring_setup, "
           "io_uring_enter and io_uring_register "
           "in the container's profile or in SystemCallFilter= of the unit";
}

static const char *why_no_ring(int err)
{
    static char text[200]; /* reactors are made one after the other */
    switch (err) {
    case -ENOSYS:
        return "this kernel has no io_uring (or a seccomp profile hides it): qbd needs Linux 5.19 "
               "or newer with CONFIG_IO_URING; "
               "in a container allow io_uring_setup, io_uring_enter and io_uring_register in its "
               "seccomp profile";
    case -EPERM:
        return why_forbidden();
    case -EACCES:
        return "io_uring is denied by a security module such as SELinux: `ausearch -m avc -ts "
               "recent` shows the denial, and docs/reference/systems.md#selinux says how to "
               "allow it";
    case -ENOMEM:
        return "io_uring has no memory for its rings: raise the memlock limit (ulimit -l, "
               "LimitMEMLOCK= in the unit) or the address space limit (ulimit -v), or free memory";
    case -EINVAL:
        return "this kernel's io_uring is too old: qbd needs Linux 5.19 or newer (6.1 or newer "
               "performs best)";
    default:
        snprintf(text, sizeof text, "io_uring cannot be set up: %s", error_text(err));
        return text;
    }
}

/* Creates the ring with the best flags that the kernel knows. It refuses others with EINVAL. */
static int ring_init_sized(struct io_uring *ring, unsigned entries)
{
    static const unsigned wanted[] = {
        /* Linux 6.1 */
        IORING_SETUP_SINGLE_ISSUER | IORING_SETUP_DEFER_TASKRUN | IORING_SETUP_TASKRUN_FLAG,
        /* Linux 5.19: same meaning, more interruptions */
        IORING_SETUP_COOP_TASKRUN | IORING_SETUP_TASKRUN_FLAG,
    };
    const unsigned needed = IORING_FEAT_NODROP | IORING_FEAT_SUBMIT_STABLE | IORING_FEAT_FAST_POLL;

    int r = -EINVAL;
    for (unsigned i = 0; i < ARRAY_LEN(wanted) && r == -EINVAL; i++) {
        struct io_uring_params p = {
            .flags = wanted[i] | IORING_SETUP_CQSIZE | IORING_SETUP_CLAMP | IORING_SETUP_SUBMIT_ALL,
            .cq_entries = CQES_PER_SQE * entries,
        };
        r = io_uring_queue_init_params(entries, ring, &p);
        if (r == 0 && (p.features & needed) != needed) {
            io_uring_queue_exit(ring);
            r = -EINVAL;
        }
    }

    /* A seccomp filter may allow the setup and forbid the use. */
    if (r == 0 && (r = io_uring_get_events(ring)) < 0)
        io_uring_queue_exit(ring);

    /* Optional: this saves a descriptor lookup in each system call. */
    if (r == 0)
        (void)io_uring_register_ring_fd(ring);
    return r;
}

/* Many kernels need physically contiguous memory for each queue, which a server may lack after a
 * long uptime. A smaller ring limits nothing, and only needs more system calls under load. */
static int ring_init(struct io_uring *ring)
{
    int r = -ENOMEM;
    for (unsigned entries = SQ_ENTRIES; r == -ENOMEM && entries >= MIN_SQ_ENTRIES; entries /= 2)
        r = ring_init_sized(ring, entries);
    return r;
}

int uring_reactor_new(const struct uring_options *opt, struct reactor **ret, const char **ret_why)
{
    struct uring *u = calloc(1, sizeof *u);
    if (!u) {
        *ret_why = "out of memory";
        return -ENOMEM;
    }

    int r = ring_init(&u->ring);
    if (r < 0) {
        *ret_why = why_no_ring(r);
        free(u);
        return r;
    }

    u->reactor.io = &uring_io;
    u->reactor.arena = arena_new(opt->arena_limit_bytes);
    if (!u->reactor.arena) {
        *ret_why = "out of memory";
        io_uring_queue_exit(&u->ring);
        free(u);
        return -ENOMEM;
    }
    arena_use_huge_pages(u->reactor.arena);

    u->polling = opt->polling;
    offload_init(&u->offload, &u->reactor, uring_wakeup_new, opt);
    u->alarm = (struct alarm){.req.fn = on_alarm, .at_ns = UINT64_MAX};
    u->msg_queue_event = -1;
    timer_heap_init(&u->timers);

    struct list *lists[] = {&u->conns, &u->listeners, &u->ready,     &u->ready_now,
                            &u->dirty, &u->signals,   &u->creations, &u->lookups};
    for (unsigned i = 0; i < ARRAY_LEN(lists); i++)
        list_init(lists[i]);

    *ret = &u->reactor;
    return 0;
}

void uring_describe(struct reactor *r, char *text, size_t size)
{
    const struct uring *u = uring_of(r);
    snprintf(text, size, "buffers up to %llu MiB per thread, polling %s%s",
             (unsigned long long)(arena_limit_bytes(r->arena) >> 20), u->polling ? "on" : "off",
             u->ring.flags & IORING_SETUP_DEFER_TASKRUN ? ""
                                                        : " (the kernel is older than Linux 6.1)");
}

static void cancel_all(struct uring *u)
{
    struct io_uring_sqe *sqe = uring_sqe(u, NULL);
    io_uring_prep_cancel64(sqe, 0, IORING_ASYNC_CANCEL_ANY | IORING_ASYNC_CANCEL_ALL);
    uring_sqe_set(sqe, NULL);
    /* Remove the timeout explicitly too, because older kernels may skip it when they cancel all
     * requests. */
    sqe = uring_sqe(u, NULL);
    io_uring_prep_timeout_remove(sqe, (uintptr_t)&u->alarm.req, 0);
    uring_sqe_set(sqe, NULL);
}

/* The kernel must not write to memory that is about to be freed. Cancel the operations that wait
 * for external events, and wait for disk I/O to complete. */
static void drain(struct uring *u)
{
    u->draining = true;
    atomic_store_explicit(&u->cancels_creations, true, memory_order_relaxed);
    uring_listeners_drain(u);
    uring_conns_drain(u);
    offload_end(&u->offload);

    for (bool cancelled = false; u->in_flight; cancelled = true) {
        if (!cancelled)
            cancel_all(u);
        int r = io_uring_submit_and_wait(&u->ring, u->batch_next == u->batch_n);
        if (r < 0 && r != -EINTR && r != -EAGAIN && r != -EBUSY)
            break;
        handle_completions(u);
    }
}

void uring_reactor_free(struct reactor *r)
{
    if (!r)
        return;

    struct uring *u = uring_of(r);
    drain(u);
    uring_conns_free(u);
    uring_lookups_forget(u);
    io_uring_queue_exit(&u->ring);

    list_for_each_safe(l, &u->signals) {
        struct signals *s = container_of(l, struct signals, link);
        close(s->fd);
        free(s);
    }

    uring_creations_free(u);
    timer_heap_free(&u->timers);
    arena_free(u->reactor.arena);
    free(u->batch);
    free(u);
}
