/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps a planned stop of a host's front end from cutting off a writer without the operator's
 * consent (docs/reference/hosts.md#clients-that-a-stop-cuts-off). */
#ifndef QBD_TOOLS_HOST_DISRUPTION_H
#define QBD_TOOLS_HOST_DISRUPTION_H

#include "tools/lib/admin/cluster.h"

/* A script repeats the command after the status 1, but this refusal may never end by itself. */
#define DISRUPTION_EXIT_STATUS 3

/* The caller sets the first four members, and zeroes the others. */
struct disruption {
    const char *host;
    const char *action; /* "stop" or "restart", for the messages. */
    bool has_yes;
    bool is_host_down; /* The leader reaches none of its daemons. */

    bool has_refused; /* The command must exit with DISRUPTION_EXIT_STATUS. */
    json_t *shown;    /* The set of the warnings and the writers that the operator has seen. */
};

/*
 * Finds the clients that may get I/O errors, and warns of those that no earlier call has shown. If
 * one of them can write, or if that is unknown, it needs --yes or the consent on a terminal.
 *
 * Returns 1 if the operator has agreed to a question, 0 if none was necessary, and otherwise -1.
 * The caller then adds to `why` what it has changed so far.
 */
MUST_USE int disruption_confirm(struct disruption *d, struct cluster_handle *c, struct why *why);
/* Frees d->shown. */
void disruption_clear(struct disruption *d);

#endif
