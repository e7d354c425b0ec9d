/* SPDX-License-Identifier: Apache-2.0 */
/* Gives a mirror's run the real network, with HTTPS to both sites and NBD to the local volumes. */
#ifndef QBD_TOOLS_MIRROR_PROCESS_H
#define QBD_TOOLS_MIRROR_PROCESS_H

#include "tools/lib/admin/cluster.h"

/* Carries out the run with this id. `site` has the other site's token, a space and its addresses.
 * Both may be empty. Returns 0 or -1. */
MUST_USE int mirror_process_run(struct cluster_handle *c, const char *id, const char *site,
                                struct why *why);

#endif
