/* SPDX-License-Identifier: Apache-2.0 */
/* A gRPC server on unix sockets. One thread does all socket I/O, and each call gets a thread. The
 * only access control is the mode of the socket's file. */
#ifndef QBD_TOOLS_CSI_SERVER_H
#define QBD_TOOLS_CSI_SERVER_H

#include <sys/types.h>

#include "tools/csi/call_internal.h"

#define GRPC_SOCKETS_MAX 2u
#define GRPC_CONNECTIONS_MAX 256u /* Further clients wait until a connection ends. */
#define GRPC_CALLS_MAX 256u       /* Further calls fail with GRPC_UNAVAILABLE. */
#define GRPC_STOP_MS 5000u        /* How long a client that does not read may delay the stop. */

struct grpc_socket {
    const char *path; /* It is absolute. The caller sets it, and zeroes the other fields. */
    /* If it is not 0, the server replaces the file with a new one at this time of clock_now_ms(). A
     * handler may set it. */
    _Atomic uint64_t renew_at_ms;
    bool is_open;
    int fd;
    ino_t inode;
};

/* Listens on the path, with the mode 0660. It creates the path's last directory if necessary. It
 * replaces the socket of a process that has ended, but no other file. Returns 0 or -1. */
MUST_USE int grpc_socket_open(struct grpc_socket *socket, struct why *why);
/* Removes the file, unless another process has replaced it. The socket need not be open. */
void grpc_socket_close(struct grpc_socket *socket);

/* Serves all routes on each of the open sockets, until `stop_fd` is readable. Then it cancels the
 * running calls, waits for them without a limit, and sends their results. A call may wait for a
 * device, whose service may end with this process. Returns 0 or -1. After -1, handlers may still be
 * running, so the caller must end the process with _exit(). */
MUST_USE int grpc_serve(struct grpc_socket *sockets, size_t n_sockets,
                        const struct grpc_route *routes, int stop_fd, struct why *why);

#endif
