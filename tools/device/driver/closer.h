/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Ends a device's connection at a moment when the driver is not in the middle of a write, which it
 * would fail (docs/internals/attach.md#ending-a-connection).
 *
 * `fd` is the server's end of the connection, and `index` is N of /dev/nbdN.
 */
#ifndef QBD_TOOLS_DEVICE_DRIVER_CLOSER_H
#define QBD_TOOLS_DEVICE_DRIVER_CLOSER_H

#include "base/proto/nbd.h"
#include "base/util/types.h"

/* The place in the driver's stream of requests. It starts as zeroes, at an unknown place. */
struct closer_position {
    bool is_known; /* The last complete header was valid. */
    struct nbd_request_header header;
    uint32_t header_bytes;       /* The part of the next header that has arrived. */
    uint32_t missing_data_bytes; /* The data of the current write that has not arrived. */
};

/* Moves the position past these bytes, which are the next ones of the stream. */
void closer_advance(struct closer_position *position, const uint8_t *bytes, size_t n_bytes);
/* Returns how long the socket must not have been nearly full before the connection may end here. */
unsigned closer_wait_ms(const struct closer_position *position);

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
