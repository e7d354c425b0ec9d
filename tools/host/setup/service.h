/* SPDX-License-Identifier: Apache-2.0 */
/* Starts and stops the processes of a host, as systemd units or directly.
 * A result of type int is 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_HOST_SETUP_SERVICE_H
#define QBD_TOOLS_HOST_SETUP_SERVICE_H

#include "tools/lib/common/process.h"
#include "tools/host/setup/host.h"

/* Checks that the daemons can be started, and creates their user if the host uses systemd. */
MUST_USE int service_prepare(const struct host *h, struct why *why);
/* Checks that the units of qbd are installed. systemd must run. */
MUST_USE int service_check_units(struct why *why);
#define SERVICE_INSTALL_ADVICE \
    "install the package of qbd, or run the script `install` in its unpacked archive"
/* Checks that the daemons' users may use io_uring, and otherwise says how to allow it. */
MUST_USE int service_check_io_uring(const struct host *h, struct why *why);
/* Lets the unit of a disk write to its data directory, and makes it wait for the mount. If qbd
 * mounts the drive, the unit also starts whenever that drive appears. */
MUST_USE int service_allow_data(const struct host *h, const struct node_config *c, struct why *why);
/* Finds the process of a daemon without systemd. Fails if it cannot tell whether one exists. */
MUST_USE int service_find_process(const struct host *h, const struct node *n, struct process *ret,
                                  struct why *why);
bool service_is_running(const struct host *h, const struct node *n);
/* Starts a daemon unless it runs, and waits until it is ready. With systemd, it also enables it. */
MUST_USE int service_start_node(const struct host *h, const struct node *n, struct why *why);
/* Stops a daemon. `for_good` also disables its unit. */
MUST_USE int service_stop_node(const struct host *h, const struct node *n, bool for_good,
                               struct why *why);
/* Stops a daemon, starts it from the installed program, and waits until it is ready. */
MUST_USE int service_restart_node(const struct host *h, const struct node *n, struct why *why);
/* Restarts the device service and the units of qbd attach. The devices stay attached. */
MUST_USE int service_restart_devices(const struct host *h, struct why *why);
/* Calls fn for each process that should run, in the order of stopping, until a call fails. */
MUST_USE int service_each(const struct host *h, host_node_fn *fn, void *user, struct why *why);
/* Waits a few seconds until a storage host has saved the latest removals of disks. */
void service_await_removals(const struct host *h);
/* These functions continue after a failure, and report the last one. Both stop the replicas of
 * removed disks for good. The start also releases those disks (release.h), and replaces dead
 * mounts. A replica that does not start is no failure, and the object `down` maps its name to the
 * cause. */
MUST_USE int service_start_all(const struct host *h, json_t *down, struct why *why);
MUST_USE int service_stop_all(const struct host *h, struct why *why);
/* Like service_start_all(), but it also releases the disks of whose removal the host learns only
 * after the start. */
MUST_USE int service_start_and_catch_up(const struct host *h, json_t *down, struct why *why);
/* Does only the part of a start that the drives need: it completes their udev rules, and starts the
 * replicas whose mount is dead. It starts none on a host that is stopped or has no systemd. */
MUST_USE int service_tend_drives(const struct host *h, json_t *down, struct why *why);
/* Fails with the cause of a disk in `down` whose drive is present and works. */
MUST_USE int service_require_drive_faults(const struct host *h, json_t *down, struct why *why);
/* Prints a warning for each disk of such an object. */
void service_warn_of_disks(json_t *down);

/* Runs a program to its end, and quotes its error if it fails. argv[0] is a path. */
MUST_USE int service_run(const struct host *h, const char *what, const char *const *argv,
                         struct why *why);

#endif
