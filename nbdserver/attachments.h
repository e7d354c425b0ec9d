/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Keeps a socket open for each attachment that this host has recorded in HOST_DIR/attach
 * (docs/internals/attach.md#sockets). Like main.c, this file belongs to the process, and the
 * simulator does not run it.
 */
#ifndef QBD_NBDSERVER_ATTACHMENTS_H
#define QBD_NBDSERVER_ATTACHMENTS_H

#include "base/daemon/node.h"
#include "nbdserver/service/service.h"

struct attachments;

/* Opens the sockets and the control socket. Call it in the first service's thread, before its loop
 * runs. *ret lives until the process exits. Returns 0, or -errno after logging it. */
MUST_USE int attachments_start(struct service *s, const struct daemon_node *node,
                               struct attachments **ret);
/* After this call, no socket is opened. */
void attachments_stop(struct attachments *a);

#endif
