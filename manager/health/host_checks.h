/* SPDX-License-Identifier: Apache-2.0 */
/* Judges the findings of the hosts' rehearsals (docs/internals/inventory.md#rehearsals). */
#ifndef QBD_MANAGER_HEALTH_HOST_CHECKS_H
#define QBD_MANAGER_HEALTH_HOST_CHECKS_H

#include "manager/health/health.h"

#define HOST_REPORT_FRESH_NS (25 * NS_PER_S) /* A host reports every 15 to 20 seconds. */

void host_checks_check(const struct health_input *in, struct problems *p);
/* Returns the text with which the disk's host reports that its drive is not mounted, or NULL. */
const char *host_checks_unmounted_drive(const struct health_input *in,
                                        const struct inventory_node *disk);
/* Likewise for a drive that returns errors or hangs. A host checks only its silent disks. */
const char *host_checks_failed_drive(const struct health_input *in,
                                     const struct inventory_node *disk);
/* Returns true if a storage host cannot open a connection to this disk, or to the front end or the
 * manager on the disk's host. A path that may carry no data to the disk counts too. */
bool host_checks_path_is_blocked(const struct health_input *in, const char *from_host,
                                 const struct inventory_node *disk);
/* Returns true until the host's front end has tried its paths to the other hosts. */
bool host_checks_is_testing(const struct health_input *in, const char *host);
/* Returns why a daemon of the host cannot write its state, or NULL. The inventory owns the text. */
const char *host_checks_state_error(const struct health_input *in, const char *host);

#endif
