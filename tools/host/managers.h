/* SPDX-License-Identifier: Apache-2.0 */
/* The commands that end the manager of this host, find the managers again, and replace lost ones
 * (docs/guide/recovery.md). Each may be repeated after an interruption.
 * A result of type int is 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_HOST_MANAGERS_H
#define QBD_TOOLS_HOST_MANAGERS_H

#include "base/tls/pki.h"
#include "tools/host/setup/nodes.h"

/* `h` has the host directory and the choices of the command line. */
MUST_USE int managers_demote(struct host *h, struct why *why);
/* `key` is NULL, or that of a recovered manager, whose CA the host then accepts. */
MUST_USE int managers_reconnect(struct host *h, const char *address, const struct pki_digest *key,
                                struct why *why);
MUST_USE int managers_recover(struct host *h, struct new_disks *disks, bool confirmed,
                              struct why *why);

#endif
