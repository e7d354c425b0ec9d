/* SPDX-License-Identifier: Apache-2.0 */
/* Takes the inventory of a cluster directly from its daemons, without a manager. */
#ifndef QBD_TOOLS_LIB_ADMIN_CLUSTER_SCAN_H
#define QBD_TOOLS_LIB_ADMIN_CLUSTER_SCAN_H

#include "base/util/why.h"
#include "manager/health/health.h"
#include "manager/inventory/collector.h"

struct cluster_scan {
    struct inventory *inventory;
    struct health_input health; /* The argument for the functions of health.h. */
};

/* Asks all daemons of the book in parallel. It blocks for about 2 s if some of them hang. `tls_dir`
 * has the host's credentials. The book must outlive the scan. Returns 0 even if no
 * daemon answers, or -1. */
MUST_USE int cluster_scan_take(struct cluster_scan *s, const struct book *book, const char *tls_dir,
                               enum collector_depth depth, struct why *why);
void cluster_scan_free(struct cluster_scan *s);

#endif
