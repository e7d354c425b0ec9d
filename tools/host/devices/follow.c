/* SPDX-License-Identifier: Apache-2.0 */
/* Makes a device follow the size and the limit of its volume. See worker_internal.h. */
#include "tools/host/devices/worker_internal.h"

#include <errno.h>
#include <fcntl.h>
#include <unistd.h>

#include "base/daemon/daemon.h"
#include "base/util/thread.h"
#include "tools/device/driver/read_ahead.h"
#include "tools/device/driver/resize.h"
#include "tools/device/mapping.h"

#define INFO_MS 3000u /* The time limit for asking for the size. */
#define IDLE_MS 200u  /* How long a resize waits for a moment without requests. */
#define RESIZE_PAUSE_MAX_MS 60000u

bool worker_makes_progress(const struct worker *w)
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

static bool may_resize(struct worker *w)
{
    if (w->attachment->mark) /* The number alone does not select a device of nbd-client safely. */
        return false;
    return clock_now_ms() >= w->resize_after_ms && queue_is_stable(&w->queue) &&
           worker_makes_progress(w);
}

void worker_await_idle_moment(const struct worker *w)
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

    worker_await_idle_moment(w);
    int rc = attachment_drop_clients(w->frontend, w->attachment);
    int fd = rc == 0 ? worker_open_connection(w, HANDSHAKE_MS, &export) : -1;
    unsigned read_ahead_kib = read_ahead_get(w->setup.index);
    if (fd >= 0)
        resize_device(&w->driver, &w->setup, &w->queue, fd, &worker_stop_asked);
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

bool worker_follow_volume(struct worker *w)
{
    struct nbd_export export;
    struct why ignored; /* The next check notices a front end that has failed. */
    if (client_nbd_ask(&w->info, w->address, INFO_MS, &export, &ignored) < 0)
        return false;

    /* qbd host restart shrinks the queue of a device that a front end of 0.4 cannot lend. */
    bool awaits_upgrade = w->attachment->mark && !w->socket.knows_marks;
    if (!awaits_upgrade && worker_has_device(w))
        queue_fit(&w->queue, queue_shape_for(export.limit));
    if (export.size_bytes != nbd_device_size_bytes(w->setup.index) && may_resize(w))
        resize(w, export.size_bytes);
    start_growing_mapping(w);
    return true;
}
