/* SPDX-License-Identifier: Apache-2.0 */
/* The part of the control loop that a manager's owner sees. */
#ifndef QBD_MANAGER_CONTROL_LEADER_H
#define QBD_MANAGER_CONTROL_LEADER_H

#include "base/util/types.h"

struct manager;

/* A field that is 0 selects the default in parentheses. */
struct manager_timing {
    uint64_t poll_ns;    /* Between two checks of unfinished work (1 s). */
    uint64_t command_ns; /* How long a daemon may take to answer a command (10 s). */
    uint64_t request_ns; /* How long an API request may wait and try again (20 s). */
    uint64_t reopen_ns;  /* Before a volume that was not released is opened elsewhere (60 s). */
    uint64_t stamps_ns;  /* Between two saves of a disk's stamps (10 min). */
};

/* Returns true if the manager holds the catalog and has loaded it. */
bool manager_leads(const struct manager *m);

#endif
