/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Keeps the I/O scheduler away from a device on kernels before Linux 6.14, whose driver can
 * otherwise complete a request with the reply to another one
 * (docs/internals/attach.md#the-scheduler). `index` is N of /dev/nbdN.
 */
#ifndef QBD_TOOLS_DEVICE_DRIVER_SCHEDULER_H
#define QBD_TOOLS_DEVICE_DRIVER_SCHEDULER_H

#include "base/util/types.h"

enum scheduler_risk {
    SCHEDULER_HARMLESS,
    SCHEDULER_SUSPECT, /* The kernel has the fault only if its vendor has backported the cause. */
    SCHEDULER_HARMFUL,
};
/* `release` is the text of uname -r. */
enum scheduler_risk scheduler_risk_of(const char *release);

/* Returns true if scheduler_remove() has something to do. It never waits. */
bool scheduler_needs_removal(uint32_t index);
/* Returns true if the device has a scheduler, and this kernel has the fault. It never waits. */
bool scheduler_is_unsafe(uint32_t index);
/* Removes the scheduler, and keeps other programs from setting one. It waits for the requests in
 * flight, and resets queue/nr_requests. Returns 0 or -errno. */
MUST_USE int scheduler_remove(uint32_t index);
/* Does the same for all devices that are not attached, and ignores failures. */
void scheduler_remove_from_free_devices(void);

#endif
