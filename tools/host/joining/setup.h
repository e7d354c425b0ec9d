/* SPDX-License-Identifier: Apache-2.0 */
/* The steps of qbd cluster init, qbd cluster join, qbd host promote and the commands that add,
 * adopt and grow disks. Each checks its input before it changes anything, and continues where an
 * interrupted call has ended.
 * A result of type int is 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_HOST_JOINING_SETUP_H
#define QBD_TOOLS_HOST_JOINING_SETUP_H

#include "tools/host/setup/nodes.h"

/* `h` has the host directory and the choices of the command line. An empty text or 0 selects
 * its default. */
MUST_USE int setup_init(struct host *h, struct new_disks *disks, int64_t certificate_life_s,
                        struct why *why);
MUST_USE int setup_join(struct host *h, const char *token, struct new_disks *disks,
                        struct why *why);
MUST_USE int setup_add_disks(struct host *h, struct new_disks *disks, struct why *why);
MUST_USE int setup_promote(struct host *h, struct why *why);
MUST_USE int setup_grow_disk(struct host *h, const char *name, uint64_t capacity_bytes, bool force,
                             struct why *why);

/* Sets the users of the daemons, as init and join do. */
void setup_choose_users(struct host *h);

/* The steps that managers.c shares. */
#define SETUP_REPEAT "run the same command again to continue"
/* Chooses the name, the users and the address. `peer` is the address of a manager, or NULL. */
MUST_USE int setup_complete_host(struct host *h, const char *peer, struct why *why);
/* Checks the disks, asks whether to erase the empty drives, and locks the host. */
MUST_USE int setup_begin(const struct host *h, bool joined, struct new_disks *disks,
                         struct why *why);
/* Saves the host, and creates and starts its daemons. */
MUST_USE int setup_bring_up(const struct host *h, struct new_disks *disks, struct why *why);

#endif
