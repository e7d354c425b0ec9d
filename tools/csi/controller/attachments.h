/* SPDX-License-Identifier: Apache-2.0 */
/* The VolumeAttachments of Kubernetes. Each says that one node wants one volume, and no kubelet can
 * create or change one. */
#ifndef QBD_TOOLS_CSI_CONTROLLER_ATTACHMENTS_H
#define QBD_TOOLS_CSI_CONTROLLER_ATTACHMENTS_H

#include "tools/lib/kubernetes/kube.h"

#define ATTACHMENTS_PATH "/apis/storage.k8s.io/v1/volumeattachments"

struct attachment_name {
    char s[KUBE_NAME_BYTES];
};

/* Returns the name that Kubernetes derives from a volume_id and the name of a node. */
struct attachment_name attachment_name(const char *id, const char *node);

/* Returns an array with the VolumeAttachments of this driver, which the caller owns, or NULL. */
json_t *attachments_list(struct kube *k, struct why *why);

#endif
