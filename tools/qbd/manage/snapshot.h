/* SPDX-License-Identifier: Apache-2.0 */
/* What the commands for volumes, snapshots and backups share. */
#ifndef QBD_TOOLS_QBD_MANAGE_SNAPSHOT_H
#define QBD_TOOLS_QBD_MANAGE_SNAPSHOT_H

#include "tools/qbd/manage/verb.h"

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

struct snapshot_name {
    char volume[NAME_MAX_BYTES], snapshot[NAME_MAX_BYTES];
};
/* Parses VOLUME@NAME, and exits if the text is anything else. */
struct snapshot_name snapshot_argument(const char *text);
/* Also accepts VOLUME, for which `snapshot` is empty. */
struct snapshot_name snapshot_or_volume_argument(struct invocation *in, const char *text);

/* These functions return a reply that the invocation owns, or NULL. */
/* Without `fresh`, the manager polls no daemon, and the figures may be a second old. */
json_t *verb_find_volume(struct invocation *in, const char *name, bool fresh);
/* Includes those in the trash, and sets the member `clones` of the volume to their number. */
json_t *verb_find_clones(struct invocation *in, json_t *volume);
json_t *snapshot_get(struct invocation *in, const struct snapshot_name *name, bool with_space);

/* A snapshot never changes, but its volume may get another name. */
struct basis snapshot_basis(struct invocation *in, json_t *snapshot);

#endif
