/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Connects a block device of the local kernel to the front end of its host, and keeps it connected
 * (docs/internals/attach.md). Functions that take `why` return 0 or -1.
 */
#ifndef QBD_TOOLS_HOST_DEVICES_DEVICE_H
#define QBD_TOOLS_HOST_DEVICES_DEVICE_H

#include "tools/device/device_service.h"

/* During a shutdown, a device waits this long for an unreachable volume. */
#define DEVICE_SHUTDOWN_WAIT_MS 30000u
/* A device is disabled when its volume has been missing for this long. A front end that has just
 * started may not know all disks yet, and therefore miss a volume. */
#define DEVICE_MISSING_MS 10000u

/* Fills in the settings of a device that do not depend on its volume. */
void device_describe(const struct cluster_handle *c, const struct attachment *a,
                     struct nbd_setup *ret);
/* Attaches the device, or checks that it is already attached to this volume and works. SIGINT and
 * SIGTERM make it fail. Call device_service_await() afterwards. */
MUST_USE int device_connect(const struct cluster_handle *c, const struct host_frontend *f,
                            const struct attachment *a, struct why *why);
/* Returns true if device_connect() has received one of those signals. */
bool device_was_interrupted(void);
/* Waits until the device is detached or disabled, or until SIGINT or SIGTERM arrives. */
MUST_USE int device_await_end(const struct cluster_handle *c, const struct attachment *a,
                              struct why *why);
/* The main function of a worker of the device service. It returns when the device is gone or a
 * signal arrives, and the process must then exit. */
MUST_USE int device_keep(const struct cluster_handle *c, const struct attachment *a,
                         struct why *why);
/* Makes all requests of the device fail, now and later. `f` is NULL if it is not known. */
MUST_USE int device_disable(const struct host_frontend *f, const struct attachment *a,
                            struct why *why);
/* Logs "volume NAME (DEVICE) TEXT", and also shows it on the console. */
void device_tell_console(const struct attachment *a, const char *text);

/* ---- shutdown.c (docs/internals/attach.md#shutdown) ---- */

/* Asks systemd, and may wait for it. */
bool shutdown_has_begun(void);
/* Flushes and disconnects the kernel's devices of all clusters. Their records and attachments stay
 * for the next boot. Returns 0, or -1 if a device was not flushed or not disconnected. */
MUST_USE int shutdown_devices(const struct cluster_option *option, struct why *why);

#endif
