/* SPDX-License-Identifier: Apache-2.0 */
/* The node's registration with kubelet. kubelet watches its directory plugins_registry, and asks
 * each new socket there for the name and the endpoint of its plugin. */
#ifndef QBD_TOOLS_CSI_REGISTRATION_H
#define QBD_TOOLS_CSI_REGISTRATION_H

#include "tools/csi/server.h"

/* The state for the methods. */
struct registration {
    const char *endpoint;       /* The path of the socket for CSI. */
    struct grpc_socket *socket; /* The socket in plugins_registry. */
};

extern const struct grpc_method registration_methods[];

#endif
