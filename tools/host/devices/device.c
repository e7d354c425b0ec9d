/* SPDX-License-Identifier: Apache-2.0 */
/*
 * See device.h.
 *
 * The kernel's nbd driver does the I/O, over one connection to the attachment's socket. The worker
 * replaces that connection after the host's front end has restarted, and follows the volume's size.
 *
 * Invariants:
 * - The worker replaces a connection only after the front end has reported that the device has
 *   none. It keeps no connection that the driver did not take.
 * - The worker may exit at any time. A new worker continues with the device in its current state.
 * - All connections of a device present the same token. If it is stale, the device is disabled.
 * - A device of nbd-client, which has a mark, gets only connections that name this mark.
 */
#include "tools/host/devices/worker_internal.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <unistd.h>

#include "base/daemon/daemon.h"
#include "base/process/shell.h"
#include "tools/device/disk_user.h"
#include "tools/device/link.h"

#define STALL_MS 5000u   /* After this time without progress, a device counts as waiting. */
#define PARK_MS 1000u    /* The time without a connection after which requests are parked. */
#define OUTAGE_MS 10000u /* The time without progress after which an outage begins. */

static void start_closer(struct worker *w)
{
    int rc = attachment_start_closer(w->frontend, w->attachment);
    if (rc == -ENOENT || worker_stop_asked) /* The connection has just ended. */
        return;

    if (rc < 0 && !w->lacks_closer)
        log_warning("on Linux 6.14 or newer, a write to %s can fail if the front end ends, because "
                    "the device service cannot share their connection (%s); run qbd host restart",
                    w->device, strerror(-rc));
    w->lacks_closer = rc < 0;
}

/* Offers the driver a new connection. Returns false with the reason in w->refusal. The next check
 * shows whether the driver took it. */
static bool offer_connection(struct worker *w)
{
    struct nbd_export export;
    int fd = worker_open_connection(
        w, (unsigned)min_u64(HANDSHAKE_MS, w->setup.socket_timeout_s * 1000), &export);
    if (fd < 0)
        return false;

    start_closer(w);
    int rc = worker_has_device(w) ? nbd_driver_offer(&w->driver, &w->setup, fd) : -ENODEV;
    close(fd);
    if (rc < 0)
        why_set(&w->refusal, "the kernel refuses a new connection: %s", strerror(-rc));
    return rc == 0;
}

int device_disable(const struct host_frontend *f, const struct attachment *a, struct why *why)
{
    struct nbd_driver driver;
    if (nbd_driver_open(&driver, why) < 0)
        return -1;

    /* The driver cannot disconnect while it waits to send a request. */
    if (f)
        (void)!attachment_drop_clients(f, a);

    bool has_new_user = a->mark && !device_mark_is_current(a->mark);
    if (!has_new_user)
        link_remove(a->index);
    int rc = has_new_user ? -EINVAL : nbd_driver_disconnect(&driver, a->index);
    if (rc >= 0 && nbd_device_is_attached(a->index))
        rc = nbd_driver_void(&driver, a->index);

    nbd_driver_close(&driver);
    if (rc >= 0 || rc == -EINVAL)
        return 0;
    return why_set(why, "cannot disconnect %s: %s; run %s", attachment_device(a).s, strerror(-rc),
                   shell_command("qbd detach --force %s", attachment_device(a).s).s);
}

void device_tell_console(const struct attachment *a, const char *text)
{
    log_error("volume %s (%s) %s", a->volume, attachment_device(a).s, text);
    int fd = open("/dev/kmsg", O_WRONLY | O_CLOEXEC);
    if (fd < 0)
        return;
    /* dprintf() fails on this device, because it tries to seek. */
    char line[WHY_MAX];
    snprintf(line, sizeof line, "<2>qbd: volume %s (%s) %s\n", a->volume, attachment_device(a).s,
             text);
    (void)!write(fd, line, strlen(line));
    close(fd);
}

static void publish_swap(struct worker *w)
{
    char path[PATH_MAX];
    bool has_swap = disk_swap_find(w->setup.index, path);
    if (has_swap && !w->has_swap)
        log_error("this host swaps to volume %s, which can freeze it; run %s",
                  w->attachment->volume, shell_command("swapoff %s", path).s);
    w->has_swap = has_swap;

    device_flag_set(w->dir, w->setup.index, DEVICE_SWAP, has_swap);
}

/* Sets the flag that tells commands whether the device's requests wait. During a shutdown, it also
 * sets the time at which the worker gives up on a waiting device. */
static void publish_state(struct worker *w)
{
    struct nbd_work work = nbd_device_work(w->setup.index);
    if (w->has_parked)
        work.under_way = max_u64(work.under_way, 1);
    if (work.requests != w->work.requests || (work.under_way == 0 && !w->socket.waits))
        w->moved_ms = clock_now_ms();
    w->work = work;

    bool is_waiting = (w->lost_ms && clock_now_ms() >= w->fast_until_ms) ||
                      clock_now_ms() - w->moved_ms > STALL_MS;
    device_flag_set(w->dir, w->setup.index, DEVICE_WAITING, is_waiting);

    if (!is_waiting || !(device_flags(w->dir, DEVICES_HOST) & DEVICES_SHUTDOWN)) {
        w->give_up_ms = 0;
    } else if (!w->give_up_ms) {
        w->give_up_ms = clock_now_ms() + DEVICE_SHUTDOWN_WAIT_MS;
        device_tell_console(w->attachment,
                            "is unreachable; the shutdown waits for it for less than a minute");
    }
}

/*
 * The driver logs each request in flight whenever its timer fires. While the volume admits no
 * client, the connection therefore ends, so that its requests can be parked. The handshake of the
 * next one waits for the volume in their place.
 */
static void leave_unavailable_volume(struct worker *w)
{
    const struct attachment *a = w->attachment;
    struct nbd_work work = nbd_device_work(a->index);
    bool is_stalled = work.under_way > 0 && work.requests == w->work.requests &&
                      clock_now_ms() - w->moved_ms > OUTAGE_MS;

    /* With --fail-after, the front end fails the requests, and the device works again later. */
    if (!is_stalled || !w->socket.waits || a->fail_after_s)
        return;

    w->is_in_outage = attachment_drop_clients(w->frontend, a) == 0;
    why_set(&w->refusal, "volume %s is unavailable; see qbd status", a->volume);
}

/* The socket of nbd-client keeps the time limit of its option -t. Since Linux 6.14, a write that
 * reaches this limit fails, and leaves the stream of requests damaged. */
static void leave_first_connection(struct worker *w)
{
    bool has_short_timer = w->queue.shape.depth > 0 && queue_is_stable(&w->queue);
    if (!has_short_timer || !worker_makes_progress(w))
        return;

    worker_await_idle_moment(w);
    (void)!attachment_drop_clients(w->frontend, w->attachment);
    w->fast_until_ms = clock_now_ms() + CHECK_MS;
}

static void check_connected(struct worker *w)
{
    if (w->socket.is_first && (!w->socket.has_unlent || w->lacks_closer))
        leave_first_connection(w);
    if (w->socket.has_unlent)
        start_closer(w);
    w->is_in_outage = false;
    if (w->lost_ms)
        log_info("%s is connected again after %.1f s", w->device,
                 (double)(clock_now_ms() - w->lost_ms) / 1000);
    /* Just after an offer, the front end may still count a connection that was not taken. */
    else if (!worker_follow_volume(w) && !worker_stop_asked)
        leave_unavailable_volume(w);

    w->lost_ms = w->logged_ms = 0;
    w->has_parked = false;
    publish_swap(w);
    publish_state(w);

    if (clock_now_ms() < w->fast_until_ms) { /* The worker has just ended the connection. */
        clock_sleep_ms(POLL_MS);
        return;
    }

    /* The end of the front end closes this connection too, and ends the wait. */
    if (!worker_stop_asked &&
        poll(&(struct pollfd){.fd = w->info.fd, .events = POLLIN}, 1, CHECK_MS) > 0) {
        stream_close(&w->info);
        w->info.fd = -1;
    }
}

/* Keeps the requests that were lost with the connection out of the kernel's log. The pauses let the
 * kernel's thread for one socket end before it gets the next. */
static void park_requests(struct worker *w)
{
    if (w->has_parked || w->work.under_way == 0 || clock_now_ms() - w->lost_ms < PARK_MS)
        return;

    w->has_parked = worker_has_device(w) && nbd_driver_park_requests(&w->driver, &w->setup);
    if (w->has_parked)
        clock_sleep_ms(PAUSE_MS);
}

/* Returns false if the device's requests must fail. */
static bool check_disconnected(struct worker *w, bool has_socket)
{
    if (!w->lost_ms)
        w->lost_ms = clock_now_ms();
    publish_state(w);

    park_requests(w);

    /* A handshake can wait for long, so the requests of an outage are parked before it. */
    bool must_park_first = w->is_in_outage && !w->has_parked && w->work.under_way > 0 &&
                           clock_now_ms() - w->lost_ms < HANDSHAKE_MS;
    if (!(has_socket && !must_park_first && offer_connection(w)) && !worker_stop_asked) {
        /* The driver never fails a request that it has sent on the dead socket, so the worker
         * enforces --fail-after. */
        uint64_t waited_ms = clock_now_ms() - max_u64(w->lost_ms, w->moved_ms);
        if (w->is_fenced ||
            (w->work.under_way > 0 && waited_ms >= w->setup.socket_timeout_s * 1000))
            return false;
        if (!w->logged_ms || clock_now_ms() >= w->logged_ms + REPEAT_MS) {
            w->logged_ms = clock_now_ms();
            log_warning("%s has no connection, so its requests wait: %s", w->device,
                        w->refusal.text);
        }
    }

    clock_sleep_ms(PAUSE_MS);
    return true;
}

/* Keeps the device connected until it is gone or the worker must stop. Returns true if the device's
 * requests must fail, which would otherwise wait forever. */
static bool watch(struct worker *w)
{
    w->moved_ms = clock_now_ms();
    while (!worker_stop_asked && !w->is_fenced) {
        int clients = worker_count_clients(w);
        if (!worker_has_device(w) ||
            (clients <= 0 && nbd_driver_is_disabled(&w->driver, w->setup.index)))
            return false;
        if (w->is_fenced)
            break;

        if (clients > 0) {
            check_connected(w);
        } else if (!check_disconnected(w, clients == 0) && !w->is_fenced) {
            log_error("%s has had no connection for the time of --fail-after, and now returns I/O "
                      "errors: %s",
                      w->device, w->refusal.text);
            return true;
        }

        if (w->give_up_ms && clock_now_ms() >= w->give_up_ms) {
            device_tell_console(w->attachment, "is still unreachable, so the shutdown continues "
                                               "without it; writes that were not synced are lost");
            return true;
        }
    }

    if (w->is_fenced)
        log_error("%s has lost its volume, and now returns I/O errors: %s", w->device,
                  w->refusal.text);
    return w->is_fenced;
}

/* A disabled device of nbd-client must not keep the next writer from the socket. Its place ends
 * with NBD_CMD_DISC, which the front end may have missed. Returns true if it has no place. */
static bool give_up_place(struct worker *w)
{
    struct nbd_export export;
    if (attachment_sync(w->frontend, w->attachment, &w->socket, &w->refusal) < 0)
        return false;

    int fd = w->socket.has_place
                 ? client_nbd_open(w->address, w->attachment->mark, CHECK_MS, &export, &w->refusal)
                 : -1;
    if (fd >= 0)
        client_nbd_leave(fd);
    return !w->socket.has_place;
}

int device_keep(const struct cluster_handle *c, const struct attachment *a, struct why *why)
{
    static struct host_frontend frontend;
    static struct worker w; /* The thread that grows the mapping may outlive this call. */
    struct sigaction act = {.sa_handler = worker_on_signal};
    sigaction(SIGTERM, &act, NULL);
    sigaction(SIGINT, &act, NULL);

    /* The end of another thread's cryptsetup would interrupt a request to the front end. */
    sigset_t child;
    sigemptyset(&child);
    sigaddset(&child, SIGCHLD);
    pthread_sigmask(SIG_BLOCK, &child, NULL);

    w = (struct worker){.cluster = c, .attachment = a, .frontend = &frontend};
    if (frontend_find(c, &frontend, why) < 0 || nbd_driver_open(&w.driver, why) < 0)
        return -1;

    worker_configure(&w);
    w.dir = device_service_open(c);
    if (!device_service_become_worker(w.dir, a->index))
        return 0;

    if (log_start_writer() < 0)
        return why_set(why, "cannot start the thread that writes the log");
    daemon_lock_memory();
    if (!a->mark) /* A command pauses this worker before it ends the record. */
        attachment_ensure_fallback(c, a);
    log_info("keeping %s connected to volume %s", w.device, a->volume);

    /* A fenced device has no connection to drop, and its socket must remember the refusal. */
    if (watch(&w) && worker_has_device(&w) &&
        device_disable(w.is_fenced ? NULL : &frontend, a, why) < 0)
        return -1;

    if (w.info.fd >= 0)
        stream_close(&w.info);
    device_flag_set(w.dir, a->index, DEVICE_WAITING, false);

    /* A disabled device exists for as long as it is open, and is shown as fenced until then. */
    for (bool has_place = a->mark != 0; !worker_stop_asked && worker_has_device(&w);
         clock_sleep_ms(PAUSE_MS)) {
        device_flag_set(w.dir, a->index, DEVICE_FENCED, true);
        has_place = has_place && !give_up_place(&w);
    }

    if (!nbd_device_is_attached(a->index))
        link_remove(a->index);
    return 0;
}
