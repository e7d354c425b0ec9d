/* SPDX-License-Identifier: Apache-2.0 */
/* Adopts the devices of stock nbd-client (docs/internals/attach.md#devices-of-nbd-client). */
#ifndef QBD_TOOLS_HOST_DEVICES_ADOPT_H
#define QBD_TOOLS_HOST_DEVICES_ADOPT_H

#include "tools/device/attachment.h"

/*
 * Adopts the device with this number and mark, if it is proven to use a socket of this host. It may
 * wait for the device without limit, so it needs a process of its own. Returns false if a later
 * attempt may have another result.
 */
bool adopt_device(const struct cluster_handle *c, uint32_t index, uint64_t mark);

/* ---- handover.c, for the upgrade from 0.4. `device` has the token of its socket. ---- */

/* Returns true if the table of a front end of 0.4 shows that the device uses its socket. */
bool handover_is_proven(const struct host_frontend *f, const struct attachment *device);
/* Gives the device its place in that table, for the next front end. Returns 0 or -1. */
MUST_USE int handover_reserve_place(const struct host_frontend *f, const struct attachment *device,
                                    struct why *why);

#endif
