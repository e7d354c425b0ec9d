/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Runs adopt_device() in a child for each device that another program has attached, until its
 * result is final. No function waits, so the main process of the device service may call them.
 */
#ifndef QBD_TOOLS_HOST_DEVICES_EXAMINE_H
#define QBD_TOOLS_HOST_DEVICES_EXAMINE_H

#include <sys/types.h>

#include "tools/lib/admin/cluster.h"

/* It starts as zeroes. */
struct examiner {
    struct examined_device *devices;
    size_t n;
};

/* Starts the children that are due, and sets DEVICE_EXAMINED through `dir`. */
void examiner_scan(struct examiner *e, const struct cluster_handle *c, int dir);
/* Takes the result of waitpid(2). Returns true if the process was such a child. */
bool examiner_reap(struct examiner *e, pid_t pid, int status);

#endif
