/* SPDX-License-Identifier: Apache-2.0 */
/* See queue.h. */
#include "tools/device/driver/queue.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/process/child.h"
#include "base/util/file.h"
#include "base/log/log.h"
#include "tools/device/driver/read_ahead.h"
#include "tools/lib/common/command.h"
#include "tools/device/driver/scheduler.h"

#define DEPTH_MIN 4u   /* The kernel accepts no less. */
#define DEPTH_MAX 128u /* The driver's own depth. */
/* The kernel accepts no less than a page, which may have this size. */
#define REQUEST_MIN_KIB 64u
#define SOCKET_KIB 128u /* With the kernel's overhead, this fits the default send buffer. */
#define READ_AHEAD_REQUESTS 8u
#define BUSY_MS 5000u /* Newer kernels refuse a change while udev makes another one. */

struct queue_shape queue_shape_for(struct rate_limit limit)
{
    uint64_t depth = DEPTH_MAX, request_kib = QUEUE_REQUEST_KIB;
    if (limit.iops)
        depth = min_u64(depth, limit.iops * (uint64_t)QUEUE_TIMER_MS / 2 / 1000);
    if (limit.kib_per_s) {
        uint64_t queue_kib = limit.kib_per_s * (uint64_t)QUEUE_TIMER_MS / 2 / 1000;

        /* Requests get smaller only if even the smallest depth would hold too much data. */
        while (request_kib > REQUEST_MIN_KIB && DEPTH_MIN * request_kib > queue_kib)
            request_kib /= 2;
        depth = min_u64(depth, queue_kib / request_kib);
    }

    return (struct queue_shape){(unsigned)max_u64(depth, DEPTH_MIN), (unsigned)request_kib};
}

struct queue_shape queue_shape_for_socket(void)
{
    uint64_t page_kib = (uint64_t)sysconf(_SC_PAGESIZE) >> 10;
    return (struct queue_shape){DEPTH_MIN, (unsigned)max_u64(SOCKET_KIB / DEPTH_MIN, page_kib)};
}

/* The kernel has up to twice the read-ahead in flight. */
unsigned queue_read_ahead_kib(struct queue_shape shape)
{
    return (unsigned)min_u64(shape.depth / 2, READ_AHEAD_REQUESTS) * shape.request_kib;
}

/* A write to sysfs. */
struct setting {
    char path[64], value[16];
};

static struct setting setting_of(uint32_t index, const char *name, unsigned value)
{
    struct setting s;
    snprintf(s.path, sizeof s.path, "/sys/block/nbd%u/queue/%s", (unsigned)index, name);
    snprintf(s.value, sizeof s.value, "%u\n", value);
    return s;
}

/* Returns true if the value has changed. */
static bool write_or_exit(const struct setting *s)
{
    char present[sizeof s->value] = "";
    int fd = open(s->path, O_RDWR | O_CLOEXEC);
    if (fd < 0 || read(fd, present, sizeof present - 1) < 0)
        _exit(errno);

    bool differs = strcmp(present, s->value) != 0;
    for (uint64_t until_ms = clock_now_ms() + BUSY_MS;
         differs && pwrite(fd, s->value, strlen(s->value), 0) < 0; clock_sleep_ms(10))
        if (errno != EBUSY || clock_now_ms() > until_ms)
            _exit(errno);
    return differs;
}

static void warn(const struct device_queue *q, int error)
{
    log_warning("/dev/nbd%u: cannot set up its queue (%s); write %s%u to io_timeout, %u to "
                "nr_requests and %u to max_sectors_kb in /sys/block/nbd%u/queue",
                (unsigned)q->index, strerror(error),
                scheduler_is_unsafe(q->index) ? "none to scheduler, " : "", QUEUE_TIMER_MS,
                q->shape.depth, q->shape.request_kib, (unsigned)q->index);
}

bool queue_is_stable(struct device_queue *q)
{
    int status = 0;
    if (q->writer && !child_wait(q->writer, 0, &status))
        return false;
    q->writer = 0;
    if (WIFEXITED(status) && WEXITSTATUS(status))
        warn(q, WEXITSTATUS(status));
    return true;
}

/*
 * The kernel waits for all requests in flight before it changes the queue. These may need a new
 * connection from the worker, so another process does the waiting.
 */
static void start_writer(struct device_queue *q, bool lacks_read_ahead)
{
    struct setting timer = setting_of(q->index, "io_timeout", QUEUE_TIMER_MS),
                   depth = setting_of(q->index, "nr_requests", q->shape.depth),
                   size = setting_of(q->index, "max_sectors_kb", q->shape.request_kib);
    q->is_altered = false;
    q->has_tried_scheduler = true;

    pid_t pid = child_fork((struct child_setup){0});
    if (pid == 0) {
        if (lacks_read_ahead)
            read_ahead_set_without_sysfs(q->index, queue_read_ahead_kib(q->shape));

        /* The scheduler comes first, because its change resets the depth. */
        int err = scheduler_remove(q->index);
        write_or_exit(&timer);
        write_or_exit(&depth);

        unsigned read_ahead_kib = read_ahead_get(q->index);
        if (write_or_exit(&size))
            read_ahead_restore(q->index, read_ahead_kib);
        _exit(-err);
    }
    if (pid < 0)
        warn(q, errno);
    else
        q->writer = pid;
}

static void take_shape(struct device_queue *q, struct queue_shape shape)
{
    q->shape = shape;
    log_info("/dev/nbd%u takes %u requests of up to %u KiB", (unsigned)q->index, shape.depth,
             shape.request_kib);
}

void queue_fit(struct device_queue *q, struct queue_shape shape)
{
    if (!queue_is_stable(q))
        return;

    /* A scheduler that cannot be removed is tried once, so that the log gets one warning. */
    bool has_scheduler = scheduler_needs_removal(q->index);
    q->has_tried_scheduler &= has_scheduler;

    bool is_new = shape.depth != q->shape.depth || shape.request_kib != q->shape.request_kib;
    bool has_new_scheduler = has_scheduler && !q->has_tried_scheduler;
    if (!is_new && !q->is_altered && !has_new_scheduler)
        return;

    if (is_new) {
        /* A worker that has just started does not know who has set the present value. */
        bool owns_read_ahead =
            q->shape.depth > 0 && read_ahead_get(q->index) == queue_read_ahead_kib(q->shape);
        if (owns_read_ahead)
            read_ahead_set(q->index, queue_read_ahead_kib(shape));
        take_shape(q, shape);
    }
    start_writer(q, false);
}

void queue_fit_new_device(struct device_queue *q, struct queue_shape shape)
{
    bool has_read_ahead = read_ahead_set(q->index, queue_read_ahead_kib(shape));
    take_shape(q, shape);
    start_writer(q, !has_read_ahead);
}

/* Every kernel freezes the queue for a new depth. */
void queue_freeze(struct device_queue *q)
{
    q->is_altered = true;
    pid_t pid = child_fork((struct child_setup){0});
    if (pid == 0) {
        char text[16];
        file_read_text(text, sizeof text, "/sys/block/nbd%u/queue/nr_requests", (unsigned)q->index);
        unsigned present = (unsigned)strtoul(text, NULL, 10);

        /* Any other depth will do, as long as the kernel accepts it. */
        struct setting depth =
            setting_of(q->index, "nr_requests", present > DEPTH_MIN ? present - 1 : DEPTH_MIN + 1);
        write_or_exit(&depth);
        _exit(0);
    }
    q->writer = pid < 0 ? 0 : pid;
}
