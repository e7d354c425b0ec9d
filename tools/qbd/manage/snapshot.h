/* SPDX-License-Identifier: Apache-2.0 */
/* What the commands for volumes, snapshots and backups share. */
#ifndef QBD_TOOLS_QBD_MANAGE_SNAPSHOT_H
#define QBD_TOOLS_QBD_MANAGE_SNAPSHOT_H

#include "tools/backup/snapshot.h"
#include "tools/qbd/manage/verb.h"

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
