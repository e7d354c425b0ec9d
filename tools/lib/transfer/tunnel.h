/* SPDX-License-Identifier: Apache-2.0 */
/* Lets libnbd reach a front end while no name server answers.
 *
 * libnbd looks up the host of its URI itself, and demands a certificate for that host. It therefore
 * cannot use a saved address. But the certificate of each front end is also valid for localhost.
 * The tunnel only copies bytes, so TLS still runs between libnbd and the front end. */
#ifndef QBD_TOOLS_LIB_TRANSFER_TUNNEL_H
#define QBD_TOOLS_LIB_TRANSFER_TUNNEL_H

#include "base/util/why.h"

/* Gives the address that libnbd should use for a front end. It is `address` itself, unless only a
 * saved answer resolves that. It is then a port of localhost that passes one connection on, and
 * closes by itself. Returns 0 or -1. */
MUST_USE int tunnel_route(const char *address, char ret[ADDRESS_MAX_BYTES], struct why *why);

#endif
