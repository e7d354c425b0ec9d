/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Fits the request queue of a device to its volume's limits on IOPS and bandwidth. The driver times
 * a request from the moment when it sends it, so the limit must pass a full queue within the
 * timeout. Requests that find the queue full wait in the kernel without a timeout.
 */
#ifndef QBD_TOOLS_ATTACH_QUEUE_H
#define QBD_TOOLS_ATTACH_QUEUE_H

#include <sys/types.h>

#include "base/util/types.h"

/*
 * The maximum request size, in place of the driver's 128 KiB. Each request costs CPU time in every
 * daemon. Requests longer than a log entry would save little more, and would delay small requests.
 */
#define QUEUE_REQUEST_KIB (ENTRY_MAX_BLOCKS * BLOCK_SIZE >> 10)

struct queue_shape {
    unsigned depth; /* The requests of each connection. */
    unsigned request_kib;
};

/* Returns the largest queue that the limit passes in half the timeout, or else the smallest. */
struct queue_shape queue_shape_for(struct rate_limit limit, unsigned n_links, uint64_t timeout_s);

struct device_queue {
    uint32_t index; /* The device's number. */
    struct queue_shape shape;
    pid_t writer; /* The child process that is changing the queue, or 0. */
};

void queue_init(struct device_queue *q, uint32_t index);
/* Starts to give the queue this shape, and logs failures. It never waits. Call it regularly. */
void queue_fit(struct device_queue *q, struct queue_shape shape);

#endif
