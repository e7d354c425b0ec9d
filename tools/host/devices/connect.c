/* SPDX-License-Identifier: Apache-2.0 */
/* Gives a device its first connection, in the process of qbd attach. See device.h. */
#include "tools/host/devices/worker_internal.h"

#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/daemon/daemon.h"
#include "base/process/shell.h"
#include "base/proto/nbd.h"
#include "tools/device/driver/scheduler.h"
#include "tools/device/link.h"

#define START_MS 30000u /* How long to try for the first connection. */
#define BUSY_MS 10000u  /* udev has a new device open while it applies its rules. */

static bool runs_as_unit(void)
{
    return getenv("NOTIFY_SOCKET");
}

/* Under a service manager it waits without limit, because this host may start before the others. */
static int first_connection(struct worker *w, struct nbd_export *ret, struct why *why)
{
    const char *volume = w->attachment->volume;
    for (uint64_t until_ms = clock_now_ms() + START_MS; !worker_stop_asked;
         clock_sleep_ms(PAUSE_MS)) {
        int fd = worker_count_clients(w) < 0
                     ? -1
                     : worker_open_connection(w, FRONTEND_HANDSHAKE_MS, ret);
        if (fd >= 0)
            return fd;
        if (w->is_fenced)
            return why_set(why, "%.300s (%s)", w->refusal.text,
                           shell_command("qbd detach %s", volume).s);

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

    if (worker_is_replaced(w))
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

static int check_device(struct worker *w, struct why *why)
{
    char backend[NBD_BACKEND_BYTES];
    nbd_device_backend(w->setup.index, backend);
    if (!worker_has_device(w))
        return why_set(why, "%s is in use (%s); choose another device, or detach it first",
                       w->device, backend[0] ? backend : "by another program");

    if (nbd_driver_is_disabled(&w->driver, w->setup.index))
        return why_set(why,
                       "%s was detached by force and is still open; unmount it or stop the program "
                       "that uses it first (see %s)",
                       w->device, shell_command("lsblk %s", w->device).s);
    return 0;
}

int device_connect(const struct cluster_handle *c, const struct host_frontend *f,
                   const struct attachment *a, struct why *why)
{
    struct worker w = {.cluster = c, .attachment = a, .frontend = f};
    struct sigaction act = {.sa_handler = worker_on_signal}, on_term, on_int;
    worker_configure(&w);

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
    return worker_stop_asked;
}

int device_await_end(const struct cluster_handle *c, const struct attachment *a, struct why *why)
{
    struct nbd_driver driver;
    signal(SIGTERM, worker_on_signal);
    signal(SIGINT, worker_on_signal);
    if (nbd_driver_open(&driver, why) < 0)
        return -1;

    while (!worker_stop_asked && attachment_has_device(c, a) &&
           !nbd_driver_is_disabled(&driver, a->index))
        poll(NULL, 0, CHECK_MS / 2);
    nbd_driver_close(&driver);

    log_info("%s %s", attachment_device(a).s,
             worker_stop_asked ? "stays attached"
                               : "was detached, or has lost its volume; see qbd attach --list");
    return 0;
}
