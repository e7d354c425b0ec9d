/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the properties of the operating system that do not stop a host's setup, but can cause
 * trouble later. qbd doctor reports them, and qbd cluster init and join warn of them.
 *
 * Invariant: a check changes nothing, and loads no kernel module. */
#ifndef QBD_TOOLS_HOST_JOINING_SYSTEM_CHECK_H
#define QBD_TOOLS_HOST_JOINING_SYSTEM_CHECK_H

#include "tools/host/setup/host.h"

/* Takes one result. `check` is its name in qbd doctor --json. `message` and `advice` are clauses,
 * and `advice` is NULL if all is well. */
typedef void system_report_fn(const char *check, const char *subject, const char *message,
                              const char *advice);

/* Checks the nbd module, the helper programs and SELinux. */
void system_check_software(system_report_fn *report);
/* Checks the ports of a storage host, including those that `n_new_disks` further disks will get. */
void system_check_firewall(const struct host *h, unsigned n_new_disks, system_report_fn *report);

/* Prints each result that has an advice as a warning. */
system_report_fn system_print_warning;

#endif
