/* SPDX-License-Identifier: Apache-2.0 */
/* See examine.h. */
#include "tools/host/devices/examine.h"

#include <signal.h>
#include <unistd.h>

#include "base/daemon/device_state.h"
#include "base/log/log.h"
#include "base/process/child.h"
#include "base/util/must.h"
#include "tools/device/stock.h"
#include "tools/host/devices/adopt.h"

#define RETRY_MIN_MS 500u
#define RETRY_MAX_MS 30000u

struct examined_device {
    uint32_t index;
    uint64_t mark;
    pid_t child; /* Or 0. */
    bool is_final;
    uint64_t retry_ms, pause_ms; /* The time of the next attempt, and the last pause before one. */
};

static struct examined_device *find_or_add(struct examiner *e, uint32_t index)
{
    for (size_t i = 0; i < e->n; i++)
        if (e->devices[i].index == index)
            return &e->devices[i];

    e->devices = must_realloc(e->devices, (e->n + 1) * sizeof *e->devices);
    e->devices[e->n] = (struct examined_device){.index = index};
    return &e->devices[e->n++];
}

static void start_child(struct examined_device *d, const struct cluster_handle *c)
{
    pid_t pid = child_fork((struct child_setup){.death_signal = SIGKILL});
    if (pid == 0) {
        bool is_final = adopt_device(c, d->index, d->mark);
        log_flush();
        _exit(is_final ? 0 : 1);
    }
    d->child = pid < 0 ? 0 : pid;
}

void examiner_scan(struct examiner *e, const struct cluster_handle *c, int dir)
{
    FILE_WALK w = nbd_device_walk();
    for (uint32_t index; nbd_device_next(&w, &index);) {
        uint64_t mark = device_mark(index);
        if (!stock_is_foreign(index)) {
            device_flag_set(dir, index, DEVICE_EXAMINED, false);
            continue;
        }

        struct examined_device *d = find_or_add(e, index);
        if (d->mark != mark)
            *d = (struct examined_device){.index = index, .mark = mark};

        if (!d->child && !d->is_final && clock_now_ms() >= d->retry_ms)
            start_child(d, c);
        device_flag_set(dir, index, DEVICE_EXAMINED, d->pause_ms > 0);
    }
}

bool examiner_reap(struct examiner *e, pid_t pid, int status)
{
    for (struct examined_device *d = e->devices; d < e->devices + e->n; d++) {
        if (d->child != pid)
            continue;

        d->child = 0;
        d->is_final = status == 0;
        d->pause_ms = min_u64(2 * d->pause_ms + RETRY_MIN_MS, RETRY_MAX_MS);
        d->retry_ms = clock_now_ms() + d->pause_ms;
        return true;
    }
    return false;
}
