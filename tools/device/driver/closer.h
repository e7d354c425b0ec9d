/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Ends a device's connection at a moment when the driver is not in the middle of a write, which it
 * would fail (docs/internals/attach.md#ending-a-connection).
 *
 * `fd` is the server's end of the connection, and `index` is N of /dev/nbdN.
 */
#ifndef QBD_TOOLS_DEVICE_DRIVER_CLOSER_H
#define QBD_TOOLS_DEVICE_DRIVER_CLOSER_H

#include "base/util/types.h"

/* Discards requests until the driver has finished sending, and shuts the socket down. The driver
 * repeats them on its next connection. The caller still closes fd. */
void closer_end_connection(int fd, uint32_t index);
/*
 * Starts a process that does the same when the other end of `notice`, a pipe or a socket, is
 * closed. The server must keep that end for as long as it takes requests. The process may outlive
 * the caller, which still closes both descriptors. Returns 0 or -errno.
 */
MUST_USE int closer_start(int fd, int notice, uint32_t index);

#endif
