/* SPDX-License-Identifier: Apache-2.0 */
/* The checks of qbd doctor. Each runs in a subtask, and prints a line of JSON for each finding at
 * once, so that a later step that hangs loses nothing.
 *
 * Invariant: a check changes nothing. It creates no name in a directory and loads no module.
 * The only exception is that attachment_list() restores a lost record. */
#ifndef QBD_TOOLS_HOST_SUPPORT_CHECKS_H
#define QBD_TOOLS_HOST_SUPPORT_CHECKS_H

#include <sys/types.h>

#include "tools/lib/admin/cluster.h"
#include "tools/host/setup/host.h"

/* The host under examination. */
struct examination {
    /* NULL unless the host has joined. With `cluster`, `host` has at least its directory and
     * cluster. */
    const struct cluster_handle *cluster;
    struct host host;
    unsigned n_disks;
    unsigned step_ms; /* How long to wait for one answer. The time allows for two such waits. */
};

/* Tells what a finding is about. */
struct topic {
    const char *check, *subject; /* The subject is a disk, a host or a daemon, or "". */
};

enum severity { SEVERITY_OK, SEVERITY_WARNING, SEVERITY_ERROR };

/* Returns a finding, which the caller owns. `advice` is "" if there is nothing to do. */
json_t *finding_new(struct topic t, enum severity level, const char *advice, const char *message);
/* Prints a finding, and takes its reference. */
void finding_print(json_t *finding);
void finding_ok(struct topic t, const char *format, ...) PRINTF_LIKE(2, 3);
void finding_add(struct topic t, enum severity level, const char *advice, const char *format, ...)
    PRINTF_LIKE(4, 5);

/* ---- the checks; `subject` is that of their findings ---- */

typedef void check_fn(const struct examination *e, const char *subject);

/* These checks have no subject. */
check_fn doctor_check_kernel, doctor_check_software, doctor_check_firewall, doctor_check_frontend,
    doctor_check_attachments, doctor_check_resources, doctor_check_clock, doctor_check_credentials,
    doctor_check_programs, doctor_check_state, doctor_check_driver;
/* The subject is a directory. The first finding names the `device` of its file system. */
check_fn doctor_check_disk;
/* The subject is a directory. doctor_check_disk includes this check. */
check_fn doctor_check_encryption;
/* The subject is a host of the address book. */
check_fn doctor_check_paths;

/* Reports the limits of a process that are too low for a daemon, and returns their number. */
unsigned doctor_check_limits_of(const char *name, pid_t pid);

#endif
