/* SPDX-License-Identifier: Apache-2.0 */
/* The steps of qbd cluster init, qbd cluster join, qbd disk add and qbd host promote. Each checks
 * its input before it changes anything, and continues where an interrupted call has ended. */
#ifndef QBD_TOOLS_QBD_SETUP_SETUP_H
#define QBD_TOOLS_QBD_SETUP_SETUP_H

#include "tools/qbd/setup/nodes.h"

/* `h` has the root and the choices of the command line. An empty text selects its default. */
MUST_USE int setup_init(struct host *h, struct new_disks *disks, int64_t certificate_life_s,
                        struct why *why);
MUST_USE int setup_join(struct host *h, const char *token, struct new_disks *disks,
                        struct why *why);
MUST_USE int setup_add_disks(struct host *h, struct new_disks *disks, struct why *why);
MUST_USE int setup_promote(struct host *h, struct why *why);

#endif
