/* SPDX-License-Identifier: Apache-2.0 */
/* The Controller service for shares (docs/internals/csi.md#shares). It follows the conventions of
 * service.h. */
#ifndef QBD_TOOLS_CSI_CONTROLLER_SHARE_H
#define QBD_TOOLS_CSI_CONTROLLER_SHARE_H

#include "base/util/json.h"
#include "tools/csi/service.h"

/* Enables shares, and starts the thread that maintains their servers. `templates` is the directory
 * with the chart's templates. It sends no request. Returns 0 or -1. */
MUST_USE int share_start(void *managers, const char *templates, struct why *why);
/* Ends that thread, if it runs. */
void share_stop(void);

/* Returns true if shares are enabled, and one of the capabilities needs a share. */
bool share_is_needed(Csi__V1__VolumeCapability *const *capabilities, size_t n);

MUST_USE int share_publish(struct grpc_call *call,
                           const Csi__V1__ControllerPublishVolumeRequest *request,
                           Csi__V1__ControllerPublishVolumeResponse *response);
MUST_USE int share_unpublish(struct grpc_call *call, const char *id);

/* Returns an object that belongs to the call, or NULL. It has the volume_id of each published share
 * as a key. In the value, "nodes" is an array of node_ids. If the server must admit every client,
 * "open_for" names a Node that is the reason. */
json_t *share_list_published(struct grpc_call *call);

#endif
