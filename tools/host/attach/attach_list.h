/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd attach --list. It needs no manager. */
#ifndef QBD_TOOLS_HOST_ATTACH_ATTACH_LIST_H
#define QBD_TOOLS_HOST_ATTACH_ATTACH_LIST_H

#include "tools/device/frontend.h"

/* Appends the objects of --list --json to `rows`. It waits timeout_ms for the front end, and at
 * most as long for the cluster. Returns 0, or -1 if the list is incomplete. */
MUST_USE int attach_list_collect(const struct cluster_handle *c, const struct host_frontend *f,
                                 unsigned timeout_ms, json_t *rows, struct why *why);
/* Prints this host's attachments. Returns 0, or -1 if the list is incomplete. */
MUST_USE int attach_list(const struct cluster_handle *c, const struct host_frontend *f,
                         bool as_json, struct why *why);

#endif
