/* SPDX-License-Identifier: Apache-2.0 */
/* Judges a repeated qbd cluster init, qbd cluster join or qbd disk add. Its options cannot take
 * effect any more, so each must agree with what exists.
 * A result of type int is 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_HOST_JOINING_REPEAT_H
#define QBD_TOOLS_HOST_JOINING_REPEAT_H

#include "tools/host/setup/nodes.h"

#define REPEAT_UNCHANGED "nothing was changed"

/* Compares the choices of the command line with the host that has joined. */
MUST_USE int repeat_check_host(const struct host *h, const struct host *wanted, struct why *why);
MUST_USE int repeat_check_certificate_life(const struct host *h, uint64_t life_s, struct why *why);
/* Compares d->format with the disks that nodes_check_disks() has found on this host. */
MUST_USE int repeat_check_disks(const struct host *h, const struct new_disks *d, struct why *why);

/* Returns true if all disks of the list are in use here, and their daemons run. */
bool repeat_has_disks(const struct host *h, const struct new_disks *d);
/* Returns true if that holds, and the host has finished its set-up and runs all its daemons. */
bool repeat_is_complete(const struct host *h, const struct new_disks *d);

#endif
