/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Starts, pauses and asks the device service, which keeps the devices of this host connected
 * (docs/internals/attach.md). `index` is N of /dev/nbdN. Functions that take `why` return 0 or -1.
 */
#ifndef QBD_TOOLS_DEVICE_DEVICE_SERVICE_H
#define QBD_TOOLS_DEVICE_DEVICE_SERVICE_H

#include "base/daemon/device_state.h"
#include "tools/device/attachment.h"

#define DEVICE_SERVICE_UNIT "qbd-devices.service"
#define DEVICE_SERVICE_KILL_MS 3000u /* The time that a worker gets to exit. */

/* Returns a descriptor for the functions of device_state.h, or -1 with errno. */
int device_service_open(const struct cluster_handle *c);
/* Returns the DEVICE_ flags of a device. */
unsigned device_service_flags(const struct cluster_handle *c, uint32_t index);

/* Starts a service for the attachment's device, unless one runs. */
MUST_USE int device_service_start(const struct cluster_handle *c, const struct attachment *a,
                                  struct why *why);
/* Does the same, and waits until the service watches the device, which must be attached. */
MUST_USE int device_service_await(const struct cluster_handle *c, const struct attachment *a,
                                  struct why *why);
/* Starts the service for the attachment's socket, if nbd-client could connect a device to it. */
MUST_USE int device_service_start_for_socket(const struct cluster_handle *c,
                                             const struct attachment *a, struct why *why);
/* Makes the service watch all devices of a host directory, also those of nbd-client. With `anew`,
 * the installed program first replaces a service that runs without systemd. If a
 * pod runs the host, it does nothing. */
MUST_USE int device_service_await_all(const char *host_dir, bool anew, struct why *why);

enum shrink_choice {
    SHRINK_WITHOUT_CLOSER, /* Before the front end stops. */
    SHRINK_ALL,            /* Before the closers end. It also lets them finish their work. */
};
/* Protects devices without a closer from a restart of the front end, by making their queues very
 * small. The next worker of a device undoes that. It only logs failures. */
void device_service_shrink_queues(const char *host_dir, enum shrink_choice choice);

/* Makes the service leave a device alone, until device_service_resume() or the end of this process.
 */
MUST_USE int device_service_pause(const struct cluster_handle *c, uint32_t index, struct why *why);
/* Reserves a free device for its first connection, until device_service_resume(). Meanwhile,
 * device_service_pause() in another process sends SIGTERM to this one. */
MUST_USE int device_service_reserve(const struct cluster_handle *c, uint32_t index,
                                    struct why *why);
void device_service_resume(void);

/* Makes this process the only worker of a device, until it exits. Returns false if the device is
 * paused or has a worker. The process must then exit. */
MUST_USE bool device_service_become_worker(int dir, uint32_t index);

#endif
