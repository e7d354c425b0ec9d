/* SPDX-License-Identifier: Apache-2.0 */
/* The server's side of one gRPC connection: unary calls over HTTP/2, without TLS and compression.
 * It has no socket and no thread, so a fuzzer can run it. Use it from a single thread. */
#ifndef QBD_TOOLS_CSI_CONNECTION_H
#define QBD_TOOLS_CSI_CONNECTION_H

#include <sys/types.h>

#include "tools/csi/call_internal.h"

/* CSI limits most strings to 128 bytes, and each map to 4 KiB. */
#define GRPC_REQUEST_MAX_BYTES (64u << 10)
#define GRPC_STREAMS_MAX 128u /* for each connection; a client queues its further calls */

struct grpc_transport {
    /* Returns the number of bytes that were sent, -EAGAIN or another -errno. */
    ssize_t (*send)(void *user, const uint8_t *bytes, size_t len);
    /* Takes a call whose request is complete. Returns -1 after grpc_fail(), or 0. After 0, the
     * transport must call grpc_call_run(), and later grpc_connection_reply(). */
    int (*start)(void *user, struct grpc_call *call);
};

struct grpc_connection;

/* `routes` and `transport` must outlive the connection. It never returns NULL. */
struct grpc_connection *grpc_connection_new(const struct grpc_route *routes,
                                            const struct grpc_transport *transport, void *user);
/* Cancels the calls that have started. Each of them still needs grpc_connection_reply(). */
void grpc_connection_free(struct grpc_connection *c);

/* These two return false if the connection has ended, and must be freed. */
MUST_USE bool grpc_connection_receive(struct grpc_connection *c, const uint8_t *bytes, size_t len);
MUST_USE bool grpc_connection_flush(struct grpc_connection *c);
bool grpc_connection_has_output(const struct grpc_connection *c);

/* Queues the result of a call that has run, and takes the call back. It logs a failure. */
void grpc_connection_reply(struct grpc_call *call);
/* Tells the client to start no more calls, and cancels those that run. They are still answered. */
void grpc_connection_stop(struct grpc_connection *c);

#endif
