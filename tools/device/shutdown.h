/* SPDX-License-Identifier: Apache-2.0 */
/* Ends the devices of a host that shuts down (docs/internals/attach.md#shutdown). */
#ifndef QBD_TOOLS_DEVICE_SHUTDOWN_H
#define QBD_TOOLS_DEVICE_SHUTDOWN_H

#include "tools/lib/admin/cluster.h"

/* Asks systemd, and may wait for it. */
bool shutdown_has_begun(void);
/* Flushes and disconnects the kernel's devices of all clusters. Their records and attachments stay
 * for the next boot. Returns 0, or -1 if a device was not flushed or not disconnected. */
MUST_USE int shutdown_devices(const struct cluster_option *option, struct why *why);

#endif
