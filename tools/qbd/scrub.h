/* SPDX-License-Identifier: Apache-2.0 */
/* Prints the replicas' scrub results for qbd status (docs/internals/resync.md#findings). */
#ifndef QBD_TOOLS_QBD_SCRUB_H
#define QBD_TOOLS_QBD_SCRUB_H

#include "tools/admin/view.h"

/* Prints one line to stdout that says when each replica of `v` last finished scrubbing the volume,
 * and how many blocks remain damaged or differ between replicas. Prints nothing if no replica
 * reports on the volume. `replicas` has one view for each replica of the configuration, in the same
 * order. */
void scrub_print_last(const struct volume_config *v, const struct replica_view *replicas);

#endif
