/* SPDX-License-Identifier: Apache-2.0 */
/* Takes snapshots while the file systems of the volumes on this host are frozen. */
#ifndef QBD_TOOLS_BACKUP_SNAPSHOT_H
#define QBD_TOOLS_BACKUP_SNAPSHOT_H

#include "tools/lib/admin/cluster.h"

/* Takes a snapshot with a random id of the caller's choice. With `freeze`, the file systems of the
 * volume on this host are frozen meanwhile. It prints nothing and installs no signal handler.
 *
 * Returns a SNAPSHOT of openapi.json that the caller owns, or NULL with the code in c->api.code.
 * The result also has `frozen`, the mount points that were frozen throughout, and `warnings`. */
json_t *snapshot_take(struct cluster_handle *c, const char *volume_id, const char *name,
                      const struct uuid *id, bool freeze, struct why *why);
/* Likewise for an array of up to SNAPSHOT_VOLUMES_MAX ids, at one instant. The manager chooses the
 * id. Returns an array, whose first snapshot has the `frozen` and the `warnings` of all. */
json_t *snapshot_take_together(struct cluster_handle *c, json_t *volume_ids, const char *name,
                               bool freeze, struct why *why);
/* Likewise for any request that has `volume_ids`, and may take their snapshots. It adds a
 * request_id to the body, and repeats the request once if the answer is lost. */
json_t *snapshot_post_for_list(struct cluster_handle *c, const char *path, json_t *body,
                               bool freeze, struct why *why);

#endif
