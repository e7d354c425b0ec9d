/* SPDX-License-Identifier: Apache-2.0 */
/* Resizes a device that is in use (docs/internals/attach.md#resizing). */
#ifndef QBD_TOOLS_DEVICE_DRIVER_RESIZE_H
#define QBD_TOOLS_DEVICE_DRIVER_RESIZE_H

#include <signal.h>

#include "tools/device/driver/netlink.h"
#include "tools/device/driver/queue.h"

/*
 * Gives the device the size in `setup`, unless a connection fails, its requests stall or *stop is
 * set. The device's size shows the outcome. The queue must be stable.
 *
 * The device must have lost its connection. The function takes `connection`, which is a new one to
 * the front end, and leaves the device without a connection again.
 */
void resize_device(struct nbd_driver *driver, const struct nbd_setup *setup,
                   struct device_queue *queue, int connection, const volatile sig_atomic_t *stop);
/* The kernel reads the partition table again after a resize. This undoes that, and never waits. */
void resize_remove_partitions(const struct nbd_setup *setup);

#endif
