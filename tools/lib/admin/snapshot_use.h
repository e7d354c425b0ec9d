/* SPDX-License-Identifier: Apache-2.0 */
/* Tells the leader regularly that a temporary snapshot is still in use. The status names the
 * snapshot when these reports end (docs/internals/cluster.md#leftovers). */
#ifndef QBD_TOOLS_LIB_ADMIN_SNAPSHOT_USE_H
#define QBD_TOOLS_LIB_ADMIN_SNAPSHOT_USE_H

#include "tools/lib/admin/cluster.h"

/* Returns NULL if no thread can start. The command can continue without it. `c` must stay open. */
struct snapshot_use *snapshot_use_begin(const struct cluster_handle *c, const char *volume_id,
                                        const struct uuid *snapshot);
void snapshot_use_end(struct snapshot_use *u); /* Frees it, and accepts NULL. */

#endif
