/* SPDX-License-Identifier: Apache-2.0 */
/*
 * See resize.h. The driver waits for a device's requests under a lock that every reconnect of the
 * host needs. It is therefore asked only when the queue is already frozen, and the relay has the
 * reply to the only remaining request.
 *
 * Each call that waits for requests runs in a child without the worker's descriptors. The worker
 * can thus always exit, and the kernel then sees the end of its connection.
 */
#include "tools/device/driver/resize.h"

#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/process/child.h"
#include "base/util/file.h"
#include "base/util/thread.h"
#include "tools/device/driver/relay.h"

#define POLL_MS 2u
#define OFFER_MS 10000u /* The time that a closer gets to end the device's connection. */
#define QUIET_MS 50u    /* The time in which the kernel sends a request that is in its queue. */
#define STALL_MS (3 * QUEUE_TIMER_MS)
#define ARRIVAL_MS 5000u /* After this time, a child is assumed to wait for the queue. */

struct resize {
    const struct nbd_setup *setup;
    struct device_queue *queue;
    struct resize_relay *relay;
    const volatile sig_atomic_t *stop;
};

/* ---- children ---- */

static pid_t start_child(int (*run)(const struct nbd_setup *), const struct nbd_setup *s)
{
    pid_t child = child_fork((struct child_setup){0});
    if (child != 0)
        return child;
    _exit(run(s));
}

static bool has_ended(pid_t child)
{
    siginfo_t info = {0};
    return child <= 0 || waitid(P_PID, (id_t)child, &info, WEXITED | WNOHANG | WNOWAIT) < 0 ||
           info.si_pid;
}

static void *reap(void *child)
{
    waitpid((pid_t)(intptr_t)child, NULL, 0);
    return NULL;
}

static void reap_later(pid_t child)
{
    if (child > 0)
        (void)!thread_start(reap, (void *)(intptr_t)child);
}

/* Returns when the child waits for the frozen queue to become empty, or has ended. */
static void await_freeze(pid_t child)
{
    char function[64];
    for (uint64_t until_ms = clock_now_ms() + ARRIVAL_MS;
         !has_ended(child) && clock_now_ms() < until_ms; clock_sleep_ms(1))
        if (file_read_text(function, sizeof function, "/proc/%d/wchan", (int)child) &&
            strstr(function, "freeze_queue"))
            return;
}

static int open_device(const struct nbd_setup *s)
{
    char path[32];
    snprintf(path, sizeof path, "/dev/nbd%u", (unsigned)s->index);
    return open(path, O_RDONLY | O_DIRECT | O_CLOEXEC);
}

/* Each attempt reads another block, so that a lost block cannot prevent a resize. */
static uint64_t held_offset;

static int read_held_block(const struct nbd_setup *s)
{
    _Alignas(BLOCK_SIZE) char block[BLOCK_SIZE];
    int fd = open_device(s);
    return fd < 0 || pread(fd, block, sizeof block, (off_t)held_offset) < 0;
}

static int remove_partitions(const struct nbd_setup *s)
{
    nbd_device_remove_partitions(open_device(s));
    return 0;
}

void resize_remove_partitions(const struct nbd_setup *setup)
{
    reap_later(start_child(remove_partitions, setup));
}

static int ask_driver(const struct nbd_setup *s)
{
    struct nbd_driver driver;
    struct why ignored;
    return nbd_driver_open(&driver, &ignored) < 0 || nbd_driver_resize_drained(&driver, s) < 0;
}

/* ---- the steps ---- */

/* Sleeps briefly. Returns false if the resize must be given up. */
static bool keep_waiting(const struct resize *r)
{
    clock_sleep_ms(POLL_MS);
    struct resize_relay_state state = resize_relay_state(r->relay);
    return !*r->stop && !state.is_broken && clock_now_ms() < state.moved_ms + STALL_MS;
}

static bool await_stable(const struct resize *r)
{
    while (!queue_is_stable(r->queue))
        if (!keep_waiting(r))
            return false;
    return true;
}

/* Returns true if the queue is frozen, and only the reply in the relay keeps it from being empty.
 */
static bool drain(const struct resize *r)
{
    uint64_t n_blocks =
        min_u64(r->setup->size_bytes, nbd_device_size_bytes(r->setup->index)) / BLOCK_SIZE;
    held_offset = clock_now_ms() % max_u64(n_blocks, 1) * BLOCK_SIZE;

    /* A freeze ends with its last request, so the relay holds back the reply to one read. */
    resize_relay_hold(r->relay, held_offset);
    pid_t reader = start_child(read_held_block, r->setup);
    while (!resize_relay_state(r->relay).is_holding && !has_ended(reader) && keep_waiting(r))
        ;
    reap_later(reader);
    if (!resize_relay_state(r->relay).is_holding)
        return false;

    queue_freeze(r->queue);
    await_freeze(r->queue->writer);
    for (uint64_t frozen_ms = clock_now_ms(); keep_waiting(r) && !queue_is_stable(r->queue);) {
        struct resize_relay_state state = resize_relay_state(r->relay);
        bool is_quiet =
            state.n_waiting == 0 && clock_now_ms() >= max_u64(frozen_ms, state.moved_ms) + QUIET_MS;
        if (is_quiet && nbd_device_work(r->setup->index).under_way <= 1)
            return true;
    }

    return false;
}

/* The queue stays frozen, because the driver joins the freeze before the last request ends. */
static bool set_size(const struct resize *r)
{
    resize_relay_begin_release(r->relay);
    pid_t child = start_child(ask_driver, r->setup);
    await_freeze(child);
    if (child > 0) /* A child that has not called the driver yet must not do so later. */
        kill(child, SIGKILL);

    resize_relay_finish_release(r->relay);
    while (!has_ended(child) && keep_waiting(r))
        ;
    bool is_done = has_ended(child);
    reap_later(child);
    return is_done;
}

/* Returns the other end of a socket that the kernel has taken, or -1. */
static int connect_kernel(struct nbd_driver *driver, const struct nbd_setup *setup,
                          const volatile sig_atomic_t *stop)
{
    int ends[2], rc = 0;
    for (uint64_t until_ms = clock_now_ms() + OFFER_MS;
         rc == 0 && !*stop && clock_now_ms() < until_ms; clock_sleep_ms(POLL_MS)) {
        if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0)
            break;
        rc = nbd_driver_offer(driver, setup, ends[1]);
        close(ends[1]);

        /* The driver closes a socket that it ignores, which it does while the old socket is alive.
         */
        if (rc == 0 && poll(&(struct pollfd){.fd = ends[0]}, 1, 0) == 0)
            return ends[0];

        close(ends[0]);
    }
    return -1;
}

void resize_device(struct nbd_driver *driver, const struct nbd_setup *setup,
                   struct device_queue *queue, int connection, const volatile sig_atomic_t *stop)
{
    assert(!queue->writer);
    int kernel = connect_kernel(driver, setup, stop);
    if (kernel < 0) {
        close(connection);
        return;
    }

    struct resize r = {setup, queue, resize_relay_open(kernel, connection, setup->index), stop};
    struct queue_shape shape = queue->shape;
    bool is_drained = false;

    /* The relay cannot count the requests that were lost with the old connection. This first freeze
     * waits until they have ended. */
    queue_freeze(queue);
    if (await_stable(&r) && drain(&r) && set_size(&r) && await_stable(&r)) {
        queue_fit(queue, shape);
        /* A second drain ensures that no request is lost with the relay, and has to wait for its
         * timer. */
        is_drained = await_stable(&r) && drain(&r);
    }

    resize_relay_close(r.relay, is_drained);
}
