/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The systemd unit with which a machine without qbd keeps a file system on nbd-client
 * (docs/guide/attach.md).
 *
 * With TLS, all data of the device passes through a child process of nbd-client. The unit keeps
 * that process and the network alive until the file system is unmounted.
 */
#ifndef QBD_TOOLS_QBD_CLUSTER_CLIENT_UNIT_H
#define QBD_TOOLS_QBD_CLUSTER_CLIENT_UNIT_H

#include "base/rpc/book.h"
#include "base/util/why.h"

#define CLIENT_UNIT_PREFIX "qbd-nbd@"
#define CLIENT_UNIT_FILE CLIENT_UNIT_PREFIX ".service"
/* The unit reads the credentials of a client from CLIENT_UNIT_PKI_DIR/NAME. */
#define CLIENT_UNIT_PKI_DIR "/etc/pki"

/* Replaces dir/CLIENT_UNIT_FILE by the unit of the client `name`. The unit tries the first few
 * front ends of `book`. Returns 0, or -1 with the reason in `why`. */
MUST_USE int client_unit_write(const char *dir, const char *name, const struct book *book,
                               struct why *why);

#endif
