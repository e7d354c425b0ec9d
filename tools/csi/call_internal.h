/* SPDX-License-Identifier: Apache-2.0 */
/* A call, as the transport sees it. From its start until its reply, the transport touches only the
 * field `cancelled`. */
#ifndef QBD_TOOLS_CSI_CALL_INTERNAL_H
#define QBD_TOOLS_CSI_CALL_INTERNAL_H

#include <stdatomic.h>

#include "base/util/why.h"
#include "tools/csi/call.h"

/* Each message follows a byte that is 1 if it is compressed, and its big-endian length. */
#define GRPC_PREFIX_BYTES 5u

/* A table of methods, and the state for its handlers. An array of routes ends with {0}. */
struct grpc_route {
    const struct grpc_method *methods;
    void *state;
};

struct grpc_call {
    const ProtobufCMethodDescriptor *method; /* NULL until the call is routed. */
    grpc_handler *handler;
    void *state;
    uint8_t *request; /* Without the prefix. */
    size_t request_bytes;
    uint8_t *response; /* With the prefix. It is NULL unless the call has succeeded. */
    size_t response_bytes;
    enum grpc_code code;
    struct why message;
    atomic_bool cancelled;
    struct allocation *allocations;
    struct deferred *deferred;
};

/* Selects the method for a path such as "/csi.v1.Node/NodeGetInfo". Returns 0, or -1 after
 * grpc_fail(). */
int grpc_call_route(struct grpc_call *call, const struct grpc_route *routes, const char *path);
/* Decodes the request, runs the handler, and encodes the response. It may run on any thread. */
void grpc_call_run(struct grpc_call *call);
/* Frees all memory that belongs to the call. */
void grpc_call_clear(struct grpc_call *call);

const char *grpc_code_name(enum grpc_code code);

#endif
