/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Sets the request timer of a device, and fits its queue to the volume's limits on IOPS and
 * bandwidth. The driver logs each request that is in flight when its timer fires, so the limit
 * should pass a full queue sooner. Requests that find the queue full wait in the kernel without a
 * timer.
 */
#ifndef QBD_TOOLS_DEVICE_DRIVER_QUEUE_H
#define QBD_TOOLS_DEVICE_DRIVER_QUEUE_H

#include <sys/types.h>

#include "base/proto/membership.h"

/*
 * The maximum request size, in place of the driver's 128 KiB. Each request costs CPU time in every
 * daemon. Requests longer than a log entry would save little more, and would delay small requests.
 */
#define QUEUE_REQUEST_KIB (ENTRY_MAX_BLOCKS * BLOCK_SIZE >> 10)
/* The driver repeats a request that was lost with its socket only when this timer fires. */
#define QUEUE_TIMER_MS 3000u

struct queue_shape {
    unsigned depth;
    unsigned request_kib;
};

/* Returns the largest queue that the limit passes in half of that time, or else the smallest. */
struct queue_shape queue_shape_for(struct rate_limit limit);
/* Returns a shape whose requests all fit into a socket, so that the driver never waits to send. */
struct queue_shape queue_shape_for_socket(void);
/* Returns the read-ahead in KiB that keeps such a queue busy for one sequential reader. */
unsigned queue_read_ahead_kib(struct queue_shape shape);

struct device_queue {
    uint32_t index; /* The device's number. The caller sets it, and zeroes the other fields. */
    struct queue_shape shape;
    bool is_altered;          /* queue_freeze() has changed that shape. */
    bool has_tried_scheduler; /* A writer has tried to remove the present scheduler. */
    pid_t writer;             /* The child process that is changing the queue, or 0. */
};

/* Returns true if no change of the queue is in progress. */
bool queue_is_stable(struct device_queue *q);
/* Starts to give the queue this shape and a safe scheduler, and logs failures. It never waits. Call
 * it regularly. */
void queue_fit(struct device_queue *q, struct queue_shape shape);
/* Does the same for a device that has just been connected, and also sets its read-ahead. Later
 * shapes change the read-ahead only while it still has the value that qbd has set. */
void queue_fit_new_device(struct device_queue *q, struct queue_shape shape);
/* Starts a change that freezes a stable queue: new requests wait until the present ones have
 * ended. It never waits. The next queue_fit() undoes the change. */
void queue_freeze(struct device_queue *q);

#endif
