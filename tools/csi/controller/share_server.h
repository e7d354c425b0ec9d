/* SPDX-License-Identifier: Apache-2.0 */
/* The Kubernetes objects that serve a share (docs/internals/csi.md#shares). They are made from the
 * chart's templates, and follow from the share's VolumeAttachments alone. Each function can
 * therefore be repeated after an interruption at any point.
 *
 * `id` is the volume_id of a share. Functions that return int return 0 or -1. */
#ifndef QBD_TOOLS_CSI_CONTROLLER_SHARE_SERVER_H
#define QBD_TOOLS_CSI_CONTROLLER_SHARE_SERVER_H

#include <netinet/in.h>

#include "tools/lib/kubernetes/kube.h"

#define SHARE_NAME_PREFIX "qbd-"      /* The objects have this and the id as their name. */
#define SHARE_NAMESPACE_SUFFIX "-nfs" /* They are in the driver's namespace with this suffix. */

struct share_servers {
    struct kube kube;
    const char *templates; /* A directory. */
};

struct share_address {
    char s[INET6_ADDRSTRLEN];
};

/* `users` is an array with the share's VolumeAttachments, and is not empty. */

/* Creates or updates all objects, and returns the address of the Service. */
MUST_USE int share_server_apply(struct share_servers *s, const char *id, json_t *users,
                                struct share_address *ret, struct why *why);
/* Updates only the NetworkPolicy and the list of nodes, so that they admit the nodes of `users`. */
MUST_USE int share_server_admit(struct share_servers *s, const char *id, json_t *users,
                                struct why *why);
/* Deletes the server's pod if its container keeps failing. A restarted container has the same
 * mount, and only a new pod mounts a failed file system again. */
MUST_USE int share_server_replace_failed(struct share_servers *s, const char *id, struct why *why);
/* Starts the deletion of all objects. The volume stays. */
MUST_USE int share_server_remove(struct share_servers *s, const char *id, struct why *why);
/* Adds the id of each share that has a server as a key to the object `ids`. */
MUST_USE int share_server_list(struct share_servers *s, json_t *ids, struct why *why);

#endif
