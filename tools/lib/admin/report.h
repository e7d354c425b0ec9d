/* SPDX-License-Identifier: Apache-2.0 */
/* Gets the health report of a cluster from the leading manager. If no manager answers in time, the
 * same code computes it here from a scan of the daemons. */
#ifndef QBD_TOOLS_LIB_ADMIN_REPORT_H
#define QBD_TOOLS_LIB_ADMIN_REPORT_H

#include "tools/lib/admin/cluster.h"

/* These functions return the results of health_status() and metrics_describe(), or NULL. The caller
 * owns them. */
json_t *report_status(struct cluster_handle *c, struct why *why);
char *report_metrics(struct cluster_handle *c, struct why *why);
/* Returns the detailed health_volume() of the volume with this valid name, or NULL. */
json_t *report_volume(struct cluster_handle *c, const char *name, struct why *why);

#endif
