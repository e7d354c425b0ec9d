/* SPDX-License-Identifier: Apache-2.0 */
/* The part of qbd detach with which qbd attach undoes its work. */
#ifndef QBD_TOOLS_HOST_ATTACH_DETACH_H
#define QBD_TOOLS_HOST_ATTACH_DETACH_H

#include "tools/device/attachment.h"

/* Ends the attachment's device, but does not release it. Returns 0 or -1. */
MUST_USE int detach_end_device(const struct cluster_handle *c, struct attachment *attachment,
                               bool force, struct why *why);

/* Ends the device or the socket, and releases the attachment. Returns 0 or -1. */
MUST_USE int detach_attachment(struct cluster_handle *c, struct attachment *attachment, bool force,
                               struct why *why);

#endif
