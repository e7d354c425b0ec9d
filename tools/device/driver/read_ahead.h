/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The read-ahead of a device. With the kernel's default, a program that reads a file in sequence
 * waits for each round trip to a replica.
 *
 * qbd sets it when it connects the device. From then on, it belongs to the administrator. `index`
 * is the device's number. Failures are ignored, because they cost only speed.
 */
#ifndef QBD_TOOLS_DEVICE_DRIVER_READ_AHEAD_H
#define QBD_TOOLS_DEVICE_DRIVER_READ_AHEAD_H

#include "base/util/types.h"

/* Returns the present value in KiB. */
unsigned read_ahead_get(uint32_t index);
/* Sets the value through sysfs, and never waits. Returns false if that is not possible. */
bool read_ahead_set(uint32_t index, unsigned kib);
/* Replaces the kernel's default where sysfs is read-only, as in some containers. It opens the
 * device, and may therefore wait for requests. */
void read_ahead_set_without_sysfs(uint32_t index, unsigned kib);
/* Some kernels return to their default whenever the size or the limits of a device change. Call
 * this after such a change, with the value from before it. It never waits. */
void read_ahead_restore(uint32_t index, unsigned kib);

#endif
