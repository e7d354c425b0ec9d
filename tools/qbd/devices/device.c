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
#include "tools/qbd/devices/device.h"

#include "base/daemon/daemon.h"
#include "base/proto/nbd.h"
#include "base/util/text.h"
#include "base/util/thread.h"
#include "tools/device/disk_user.h"
#include "tools/device/link.h"
#include "tools/device/mapping.h"
#include "tools/device/driver/read_ahead.h"
#include "tools/device/driver/resize.h"
#include "tools/device/driver/scheduler.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define START_MS 30000u     /* How long to try for the first connection. */
#define CHECK_MS 1000u      /* The interval for checking the connection and the volume's size. */
#define PAUSE_MS 100u       /* The same interval while the device has no connection. */
#define HANDSHAKE_MS 15000u /* A longer wait would keep a worker from noticing a shutdown. */
#define POLL_MS 10u
#define INFO_MS 3000u /* The time limit for asking for the size. */
#define IDLE_MS 200u  /* How long a resize waits for a moment without requests. */
#define RESIZE_PAUSE_MAX_MS 60000u
#define REPEAT_MS 10000u /* The interval for logging why requests wait. */
#define STALL_MS 5000u   /* After this time without progress, a device counts as waiting. */
#define PARK_MS 1000u    /* The time without a connection after which requests are parked. */
#define OUTAGE_MS 10000u /* The time without progress after which an outage begins. */
#define BUSY_MS 10000u   /* udev has a new device open while it applies its rules. */
#define WAIT_FOR_EVER_S (UINT64_C(100) * 365 * 24 * 3600)

/* Times are on the clock of clock_now_ms(). */
struct worker {
    const struct cluster_handle *cluster;
    const struct attachment *attachment;
    const struct host_frontend *frontend;
    char device[24], address[ADDRESS_MAX_BYTES];
    int dir; /* It holds the device's flags. It is -1 during the first connection. */
    struct nbd_setup setup;
    struct nbd_driver driver;
    struct device_queue queue;
    struct stream info; /* It asks for the volume's size and limit. */
    struct why refusal; /* The reason why the device has no connection. */
    bool is_fenced;     /* That refusal is final. */
    bool has_swap;
    bool is_in_outage;          /* The worker has ended the connection to an unavailable volume. */
    bool has_parked;            /* Requests wait for a socket, and do not count as in flight. */
    bool lacks_closer;          /* The worker has logged that. */
    struct socket_state socket; /* The last report of the front end. */
    uint64_t missing_ms;    /* Since when each refusal has said that the volume is gone, or 0. */
    uint64_t lost_ms;       /* Since when the device has had no connection, or 0. */
    uint64_t logged_ms;     /* When the worker last logged that. */
    struct nbd_work work;   /* The device's counters at the last check. */
    uint64_t moved_ms;      /* When a request last completed, or none was in flight. */
    uint64_t fast_until_ms; /* Until then, the checks follow each other quickly. */
    uint64_t give_up_ms;    /* When the host's shutdown stops waiting for the device, or 0. */
    uint64_t resize_after_ms, resize_pause_ms; /* They delay the next try after a failed resize. */
    /* While this flag is set, the thread that grows the mapping owns the two fields below. */
    _Atomic bool is_growing;
    uint64_t mapped_bytes;  /* The size of the device that the mapping has followed. */
    uint64_t grow_after_ms; /* When to try again after a failure. */
};

static volatile sig_atomic_t stop_asked;

static void on_signal(int signo)
{
    stop_asked = signo;
    stream_cancel_all();
}

/* ---- the connection ---- */

/* Returns the number of the socket's clients, or -1 with the reason in w->refusal. */
static int sync_and_count_clients(struct worker *w)
{
    struct socket_state *state = &w->socket;
    bool has_reply = attachment_sync(w->frontend, w->attachment, state, &w->refusal) == 0;
    if (has_reply && !state->is_open)
        why_set(&w->refusal, "the attachment has no socket; run qbd attach or qbd detach again");

    /* A front end of version 0.4 admits no second connection of an adopted device. */
    bool has_place = state->knows_marks ? state->has_place : state->clients > 0;
    if (has_reply && w->attachment->mark && !has_place) {
        why_set(&w->refusal,
                "it was fenced, detached or disconnected; unmount it, and connect it again");
        w->is_fenced = true;
    }
    return state->is_open ? (int)state->clients : -1;
}

static bool has_device(const struct worker *w)
{
    return attachment_has_device(w->cluster, w->attachment);
}

static void start_closer(struct worker *w)
{
    int rc = w->socket.can_lend ? attachment_start_closer(w->frontend, w->attachment) : -ENOTSUP;
    if (rc == -ENOENT || stop_asked) /* The connection has just ended. */
        return;

    if (rc < 0 && !w->lacks_closer)
        log_warning("on Linux 6.14 or newer, a write to %s can fail if the front end ends, because "
                    "the device service cannot share their connection (%s); run qbd host restart",
                    w->device, rc == -ENOTSUP ? "the front end is of version 0.2" : strerror(-rc));
    w->lacks_closer = rc < 0;
}

/* Returns true if the socket now belongs to another attachment. If a device has lost its record, a
 * later attachment with its name gets the path of its socket. */
static bool is_replaced(const struct worker *w)
{
    const struct attachment *own = w->attachment;
    struct attachment now;
    struct why ignored;
    if (attachment_of_name(w->cluster, own->volume, &now, &ignored) != 1 ||
        strcmp(now.socket, own->socket) != 0)
        return false;

    return !attachment_is_same(&now, own) || now.token != own->token || now.index != own->index;
}

/* Returns a new connection, or -1 with the reason in w->refusal. */
static int open_connection(struct worker *w, unsigned timeout_ms, struct nbd_export *ret)
{
    int fd = client_nbd_open(w->address, w->attachment->mark, timeout_ms, ret, &w->refusal);
    enum nbd_refusal code =
        fd >= 0 || stop_asked ? NBD_REFUSAL_OTHER : attachment_refusal(w->frontend, w->attachment);
    if (code != NBD_REFUSAL_NO_VOLUME)
        w->missing_ms = 0;
    else if (!w->missing_ms)
        w->missing_ms = clock_now_ms();

    /* For a device with a mark, the front end has checked that. */
    if (fd >= 0 && !w->attachment->mark && is_replaced(w)) {
        client_nbd_leave(fd);
        w->is_fenced = true;
        return why_set(&w->refusal, "a newer attachment of this host has replaced it");
    }
    if (fd >= 0)
        return fd;

    /* A host that is no longer admitted is refused before it can show its token. Its waiting writes
     * must not arrive when it is admitted again. A new device has none, and may wait. */
    bool is_fenced_by_list = w->dir >= 0 || w->attachment->staged_at[0];
    bool is_final = code == NBD_REFUSAL_STALE_TOKEN || code == NBD_REFUSAL_NO_SNAPSHOT ||
                    code == NBD_REFUSAL_REMOVED;
    bool is_volume_gone = w->missing_ms && clock_now_ms() - w->missing_ms >= DEVICE_MISSING_MS;
    w->is_fenced =
        is_final || is_volume_gone || (is_fenced_by_list && code == NBD_REFUSAL_NOT_LISTED);
    return -1;
}

static bool runs_as_unit(void)
{
    return getenv("NOTIFY_SOCKET");
}

/* Under a service manager it waits without limit, because this host may start before the others. */
static int first_connection(struct worker *w, struct nbd_export *ret, struct why *why)
{
    const char *volume = w->attachment->volume;
    for (uint64_t until_ms = clock_now_ms() + START_MS; !stop_asked; clock_sleep_ms(PAUSE_MS)) {
        int fd =
            sync_and_count_clients(w) < 0 ? -1 : open_connection(w, FRONTEND_HANDSHAKE_MS, ret);
        if (fd >= 0)
            return fd;
        if (w->is_fenced)
            return why_set(why, "%.300s (qbd detach %s)", w->refusal.text, volume);

        if (clock_now_ms() < until_ms)
            continue;
        if (!runs_as_unit())
            return why_set(why, "no front end serves %s: %s; %s was not attached", volume,
                           w->refusal.text, w->device);
        /* Let the rest of the host start meanwhile. A mount of the device still waits for it. */
        log_warning("no front end serves %s yet; still trying: %s", volume, w->refusal.text);
        daemon_tell_ready();
        until_ms = UINT64_MAX;
    }
    return why_set(why, "interrupted; %s was not attached", w->device);
}

/* Only the unit qbd-attach@ activates logical volumes. A volume that is attached by hand may be a
 * copy, which LVM would take for its original. A shared one may be active on another host. */
static bool activates_logical_volumes(const struct attachment *a)
{
    bool is_for_guest_or_pod = a->is_guest || a->is_raw || a->staged_at[0];
    return runs_as_unit() && !a->shared && !is_for_guest_or_pod;
}

/* The scheduler goes before the device is attached, so that no request ever meets it. */
static int prepare_queue(struct worker *w, struct why *why)
{
    uint32_t index = w->setup.index;
    nbd_driver_create(&w->driver, index);
    int err = scheduler_remove(index);
    if (!scheduler_is_unsafe(index))
        return 0;

    return why_set(why,
                   "%s was not attached, because this kernel can return wrong data while the "
                   "device has an I/O scheduler, which cannot be removed (%s); make /sys writable, "
                   "or use Linux 6.14 or newer",
                   w->device, strerror(err ? -err : EBUSY));
}

/*
 * Gives the first connection to the driver, under the lock of the attachments. Another qbd attach
 * of the same volume therefore finds either a complete device, or a number that stays free while it
 * chooses. Otherwise it could mistake this device for another program's, and make a second one.
 */
static int create_device(struct worker *w, int fd, struct why *why)
{
    FILE_FD lock = attachment_lock(w->cluster, why);
    if (lock < 0)
        return -1;

    if (is_replaced(w))
        return why_set(why,
                       "another command has changed this host's attachment of %s, so %s was not "
                       "attached; see qbd attach --list",
                       w->attachment->volume, w->device);
    if (link_prepare(w->cluster, w->attachment, why) < 0 || prepare_queue(w, why) < 0)
        return -1;

    int rc;
    uint64_t until_ms = clock_now_ms() + BUSY_MS;
    while ((rc = nbd_driver_connect(&w->driver, &w->setup, fd)) == -EBUSY &&
           clock_now_ms() < until_ms)
        clock_sleep_ms(PAUSE_MS);

    if (rc < 0)
        return why_set(why, "the kernel cannot attach %s: %s; %s", w->device, strerror(-rc),
                       rc == -EPERM ? "this needs root (CAP_SYS_ADMIN)" : "see dmesg for details");
    return 0;
}

static int connect_device(struct worker *w, struct why *why)
{
    struct nbd_export export = {0};
    int fd = first_connection(w, &export, why);
    if (fd < 0)
        return -1;

    w->setup.size_bytes = export.size_bytes;
    w->setup.block_bytes = export.sector_bytes;
    /* Every acknowledged write is durable. With these flags, the kernel would assume a write cache,
     * and each fsync() would wait for requests that do nothing. */
    w->setup.flags = export.flags & (uint16_t) ~(NBD_FLAG_SEND_FLUSH | NBD_FLAG_SEND_FUA);

    if (create_device(w, fd, why) < 0) {
        client_nbd_leave(fd);
        return -1;
    }

    close(fd);
    log_info("volume %s is attached as %s: %llu MiB, in sectors of %u bytes", w->attachment->volume,
             w->device, (unsigned long long)export.size_bytes >> 20, (unsigned)export.sector_bytes);

    /* The announcement comes last, so that the rules of udev can replace these settings. */
    queue_fit_new_device(&w->queue, queue_shape_for(export.limit));
    for (uint64_t until_ms = clock_now_ms() + CHECK_MS;
         !queue_is_stable(&w->queue) && clock_now_ms() < until_ms;)
        clock_sleep_ms(POLL_MS);
    nbd_device_announce(w->setup.index, activates_logical_volumes(w->attachment));
    return 0;
}

/* Offers the driver a new connection. Returns false with the reason in w->refusal. The next check
 * shows whether the driver took it. */
static bool offer_connection(struct worker *w)
{
    struct nbd_export export;
    int fd = open_connection(w, (unsigned)min_u64(HANDSHAKE_MS, w->setup.socket_timeout_s * 1000),
                             &export);
    if (fd < 0)
        return false;

    start_closer(w);
    int rc = has_device(w) ? nbd_driver_offer(&w->driver, &w->setup, fd) : -ENODEV;
    close(fd);
    if (rc < 0)
        why_set(&w->refusal, "the kernel refuses a new connection: %s", strerror(-rc));
    return rc == 0;
}

/* ---- the size and the limit ---- */

/* Returns true if the device is idle, or completes a request soon. */
static bool makes_progress(const struct worker *w)
{
    uint64_t before = nbd_device_work(w->setup.index).requests;
    for (uint64_t until_ms = clock_now_ms() + CHECK_MS; clock_now_ms() < until_ms;
         clock_sleep_ms(POLL_MS)) {
        struct nbd_work work = nbd_device_work(w->setup.index);
        if (work.under_way == 0 || work.requests != before)
            return true;
    }
    return false;
}

/* The qbd-csi of version 0.2 resizes its devices with agents that this host cannot see. */
static bool may_resize(struct worker *w)
{
    if (w->attachment->mark) /* The number alone does not select a device of nbd-client safely. */
        return false;
    if (w->attachment->staged_at[0] && !(device_flags(w->dir, DEVICES_HOST) & DEVICES_PLUGIN))
        return false;
    return clock_now_ms() >= w->resize_after_ms && queue_is_stable(&w->queue) && makes_progress(w);
}

/* A front end of version 0.2 cannot drop a connection. It only delays its stop for a resize. */
static void resize_without_relay(struct worker *w)
{
    int lock = frontend_begin_resize(w->frontend);
    if (lock < 0)
        return;
    if (sync_and_count_clients(w) > 0)
        (void)!nbd_driver_resize(&w->driver, &w->setup);
    close(lock);
}

/* Call it before the connection ends, because a request that is lost with it waits for its timer.
 */
static void await_idle_moment(const struct worker *w)
{
    for (uint64_t until_ms = clock_now_ms() + IDLE_MS;
         nbd_device_work(w->setup.index).under_way && clock_now_ms() < until_ms;)
        clock_sleep_ms(1);
}

/* Gives the device a new size. After a failure, it delays the next attempt, longer each time. */
static void resize(struct worker *w, uint64_t size_bytes)
{
    struct nbd_export export;
    unsigned long long size_mib = size_bytes >> 20;
    w->setup.size_bytes = size_bytes;

    await_idle_moment(w);
    int rc = attachment_drop_clients(w->frontend, w->attachment);
    int fd = rc == 0 ? open_connection(w, HANDSHAKE_MS, &export) : -1;
    unsigned read_ahead_kib = read_ahead_get(w->setup.index);
    if (fd >= 0)
        resize_device(&w->driver, &w->setup, &w->queue, fd, &stop_asked);
    else if (rc == -ENOTSUP)
        resize_without_relay(w);
    read_ahead_restore(w->setup.index, read_ahead_kib);

    w->fast_until_ms = clock_now_ms() + CHECK_MS;
    if (nbd_device_size_bytes(w->setup.index) == size_bytes) {
        log_info("%s now has the size of volume %s, %llu MiB", w->device, w->attachment->volume,
                 size_mib);
        w->resize_pause_ms = 0;
        if (w->attachment->is_guest)
            resize_remove_partitions(&w->setup);
        return;
    }

    w->resize_pause_ms = min_u64(2 * w->resize_pause_ms + CHECK_MS, RESIZE_PAUSE_MAX_MS);
    w->resize_after_ms = clock_now_ms() + w->resize_pause_ms;
    log_warning("the resize of %s to the %llu MiB of volume %s was interrupted, and will be "
                "repeated; if it keeps failing, see qbd status and dmesg",
                w->device, size_mib, w->attachment->volume);
}

static void *grow_mapping(void *user)
{
    struct worker *w = user;
    struct why why;
    uint64_t size_bytes = nbd_device_size_bytes(w->setup.index);
    if (mapping_grow(w->setup.index, NULL, &why) == 0) {
        w->mapped_bytes = size_bytes;
    } else {
        log_warning("%s", why.text);
        w->grow_after_ms = clock_now_ms() + REPEAT_MS;
    }
    w->is_growing = false;
    return NULL;
}

/* Grows the encrypted mapping to the size of its device. It uses a thread, because that I/O may
 * need a new connection from this worker. */
static void start_growing_mapping(struct worker *w)
{
    struct mapping m;
    bool has_own_mapping = w->attachment->is_encrypted && !w->attachment->staged_at[0];
    if (!has_own_mapping || w->is_growing) /* qbd-csi grows the mappings of staged volumes. */
        return;
    if (w->mapped_bytes == nbd_device_size_bytes(w->setup.index) ||
        clock_now_ms() < w->grow_after_ms)
        return;
    if (!mapping_find(w->setup.index, &m) || m.size_bytes == 0)
        return;

    w->is_growing = true;
    if (thread_start(grow_mapping, w) < 0)
        w->is_growing = false;
}

/* NBD has no message that announces a new size or limit, so the worker asks for them. Returns
 * false without an answer. */
static bool follow_volume(struct worker *w)
{
    struct nbd_export export;
    struct why ignored; /* The next check notices a front end that has failed. */
    if (client_nbd_ask(&w->info, w->address, INFO_MS, &export, &ignored) < 0)
        return false;

    /* qbd host restart shrinks the queue of a device that a front end of 0.4 cannot lend. */
    bool awaits_upgrade = w->attachment->mark && !w->socket.knows_marks;
    if (!awaits_upgrade && has_device(w))
        queue_fit(&w->queue, queue_shape_for(export.limit));
    if (export.size_bytes != nbd_device_size_bytes(w->setup.index) && may_resize(w))
        resize(w, export.size_bytes);
    start_growing_mapping(w);
    return true;
}

/* ---- the worker ---- */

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
    return why_set(why, "cannot disconnect %s: %s; run qbd detach --force %s",
                   attachment_device(a).s, strerror(-rc), attachment_device(a).s);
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
        log_error("this host swaps to volume %s, which can freeze it; run swapoff %s",
                  w->attachment->volume, path);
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
    if (is_stalled && w->socket.waits && !a->fail_after_s)
        w->is_in_outage = attachment_drop_clients(w->frontend, a) == 0;
}

/* The socket of nbd-client keeps the time limit of its option -t. Since Linux 6.14, a write that
 * reaches this limit fails, and leaves the stream of requests damaged. */
static void leave_first_connection(struct worker *w)
{
    bool has_short_timer = w->queue.shape.depth > 0 && queue_is_stable(&w->queue);
    if (!has_short_timer || !makes_progress(w))
        return;

    await_idle_moment(w);
    (void)!attachment_drop_clients(w->frontend, w->attachment);
    w->fast_until_ms = clock_now_ms() + CHECK_MS;
}

static void check_connected(struct worker *w)
{
    if (w->socket.is_first && (!w->socket.has_unlent || w->lacks_closer))
        leave_first_connection(w);
    if (w->socket.has_unlent || !w->socket.can_lend)
        start_closer(w);
    w->is_in_outage = false;
    if (w->lost_ms)
        log_info("%s is connected again after %.1f s", w->device,
                 (double)(clock_now_ms() - w->lost_ms) / 1000);
    /* Just after an offer, the front end may still count a connection that was not taken. */
    else if (!follow_volume(w) && !stop_asked)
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
    if (!stop_asked &&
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

    w->has_parked = has_device(w) && nbd_driver_park_requests(&w->driver, &w->setup);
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
    if (!(has_socket && !must_park_first && offer_connection(w)) && !stop_asked) {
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
    while (!stop_asked && !w->is_fenced) {
        int clients = sync_and_count_clients(w);
        if (!has_device(w) || (clients <= 0 && nbd_driver_is_disabled(&w->driver, w->setup.index)))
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

static int check_device(struct worker *w, struct why *why)
{
    char backend[NBD_BACKEND_BYTES];
    nbd_device_backend(w->setup.index, backend);
    if (!has_device(w))
        return why_set(why, "%s is in use (%s); choose another device, or detach it first",
                       w->device, backend[0] ? backend : "by another program");

    if (nbd_driver_is_disabled(&w->driver, w->setup.index))
        return why_set(why,
                       "%s was detached by force and is still open; unmount it or stop the program "
                       "that uses it first (see lsblk %s)",
                       w->device, w->device);
    return 0;
}

void device_describe(const struct cluster_handle *c, const struct attachment *a,
                     struct nbd_setup *ret)
{
    *ret =
        (struct nbd_setup){.index = a->index,
                           .socket_timeout_s = a->fail_after_s ? a->fail_after_s : WAIT_FOR_EVER_S,
                           .is_adopted = a->mark != 0};
    if (a->mark)
        nbd_device_backend(a->index, ret->backend);
    else
        attachment_backend(c, a, ret->backend);
}

static void configure(struct worker *w)
{
    const struct attachment *a = w->attachment;
    device_describe(w->cluster, a, &w->setup);
    w->queue.index = a->index;
    TEXT_SET(w->device, attachment_device(a).s);
    frontend_address(w->frontend, a->socket, w->address);
    w->info.fd = w->dir = -1;
}

int device_connect(const struct cluster_handle *c, const struct host_frontend *f,
                   const struct attachment *a, struct why *why)
{
    struct worker w = {.cluster = c, .attachment = a, .frontend = f};
    struct sigaction act = {.sa_handler = on_signal}, on_term, on_int;
    configure(&w);

    if (device_service_start(c, a, why) < 0 || nbd_driver_open(&w.driver, why) < 0)
        return -1;

    sigaction(SIGTERM, &act, &on_term);
    sigaction(SIGINT, &act, &on_int);
    int err = nbd_device_is_attached(a->index) ? 0 : device_service_reserve(c, a->index, why);
    /* Another command may have connected the device while this one has waited for it. */
    if (nbd_device_is_attached(a->index))
        err = check_device(&w, why);
    else if (!err)
        err = connect_device(&w, why);

    device_service_resume();
    sigaction(SIGTERM, &on_term, NULL);
    sigaction(SIGINT, &on_int, NULL);

    if (err == 0 && link_create(a, why) < 0)
        log_warning("%s; use %s instead", why->text, w.device);
    nbd_driver_close(&w.driver);
    return err;
}

bool device_was_interrupted(void)
{
    return stop_asked;
}

int device_await_end(const struct cluster_handle *c, const struct attachment *a, struct why *why)
{
    struct nbd_driver driver;
    signal(SIGTERM, on_signal);
    signal(SIGINT, on_signal);
    if (nbd_driver_open(&driver, why) < 0)
        return -1;

    while (!stop_asked && attachment_has_device(c, a) && !nbd_driver_is_disabled(&driver, a->index))
        poll(NULL, 0, CHECK_MS / 2);
    nbd_driver_close(&driver);

    log_info("%s %s", attachment_device(a).s,
             stop_asked ? "stays attached"
                        : "was detached, or has lost its volume; see qbd attach --list");
    return 0;
}

int device_keep(const struct cluster_handle *c, const struct attachment *a, struct why *why)
{
    static struct host_frontend frontend;
    static struct worker w; /* The thread that grows the mapping may outlive this call. */
    struct sigaction act = {.sa_handler = on_signal};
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

    configure(&w);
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
    if (watch(&w) && has_device(&w) && device_disable(w.is_fenced ? NULL : &frontend, a, why) < 0)
        return -1;

    if (w.info.fd >= 0)
        stream_close(&w.info);
    device_flag_set(w.dir, a->index, DEVICE_WAITING, false);

    /* A disabled device exists for as long as it is open, and is shown as fenced until then. */
    for (; !stop_asked && has_device(&w); clock_sleep_ms(PAUSE_MS))
        device_flag_set(w.dir, a->index, DEVICE_FENCED, true);

    if (!nbd_device_is_attached(a->index))
        link_remove(a->index);
    return 0;
}
