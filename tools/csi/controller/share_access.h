/* SPDX-License-Identifier: Apache-2.0 */
/* Gives each node of a share its secret, and tells the server which secrets to accept
 * (docs/internals/csi.md#who-may-connect). A `user` is a VolumeAttachment of a share. */
#ifndef QBD_TOOLS_CSI_CONTROLLER_SHARE_ACCESS_H
#define QBD_TOOLS_CSI_CONTROLLER_SHARE_ACCESS_H

#include "tools/csi/machine_name.h"
#include "tools/lib/kubernetes/kube.h"

/* Returns the server's address that the node has got, or "" if it is not yet published. */
const char *share_access_address(json_t *user);
/* Returns true if version 0.4 has published it. The node's mounts then send no secret. */
bool share_access_lacks_secret(json_t *user);

/* Returns the name that the node has got, or will get. It does not apply to a user that lacks a
 * secret. Returns 0 or -1. */
MUST_USE int share_access_name(struct kube *k, json_t *user, const char *id,
                               struct machine_name *ret, struct why *why);
/* Returns the server's list of nodes as a string, which the caller owns, or NULL. */
json_t *share_access_list(struct kube *k, json_t *users, const char *id, struct why *why);

#endif
