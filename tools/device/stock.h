/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The records of the devices of stock nbd-client that the device service has adopted
 * (docs/internals/attach.md#devices-of-nbd-client).
 *
 * Such a device appears as a struct attachment with its number and its mark, and without a token.
 * A record counts only while the device has that mark. `index` is N of /dev/nbdN.
 */
#ifndef QBD_TOOLS_DEVICE_STOCK_H
#define QBD_TOOLS_DEVICE_STOCK_H

#include "tools/device/attachment.h"

/* Returns true if the device was adopted for this host, or for any host if `c` is NULL. */
bool stock_load(const struct cluster_handle *c, uint32_t index, struct attachment *ret);
/* Visits this host's adopted devices on a walk from nbd_device_walk(). Unless `of` is NULL, it
 * visits only those of that attachment's volume. */
bool stock_next(const struct cluster_handle *c, struct file_walk *w, const struct attachment *of,
                struct attachment *ret);
/* Replaces an attachment by the first of its devices that can write. Returns false if it has none.
 */
bool stock_find_writer(const struct cluster_handle *c, struct attachment *a);
/* Appends the adopted devices to the result of attachment_list(). */
void stock_append(const struct cluster_handle *c, struct attachment **all, size_t *n);

/* Returns true if another program has attached the device, and no host has adopted it. */
bool stock_is_foreign(uint32_t index);
bool stock_has_foreign(void);
/* Returns true if the socket of this attachment seems to have such a device. */
bool stock_has_unkept(const struct socket_state *socket);

/* A record is written in two steps, so that the second one needs no space. Both return 0 or -1. */
MUST_USE int stock_prepare(const struct cluster_handle *c, const struct attachment *device,
                           struct why *why);
MUST_USE int stock_commit(const struct attachment *device, struct why *why);

#endif
