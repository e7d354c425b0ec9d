/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A thread that keeps the agent's address book and credentials up to date. It reads files and waits
 * for managers, which the agent's main thread must not do.
 */
#ifndef QBD_TOOLS_ATTACH_REFRESH_H
#define QBD_TOOLS_ATTACH_REFRESH_H

#include <semaphore.h>
#include <stdatomic.h>

#include "tools/admin/cluster.h"

struct refresher {
    struct cluster_handle *cluster;
    const atomic_bool *is_urgent; /* While it is set, the book is refreshed every second. */
    atomic_bool stops;
    sem_t has_stopped;
};

/* Set the first two fields. They and r must stay valid until the process exits. Returns 0 or -1. */
MUST_USE int refresher_start(struct refresher *r, struct why *why);
/* Waits only briefly for the thread, which may hang. */
void refresher_stop(struct refresher *r);

#endif
