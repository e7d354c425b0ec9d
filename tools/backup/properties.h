/* SPDX-License-Identifier: Apache-2.0 */
/* The properties and the schedules of a volume, as a backup records them and a restore gives them
 * back. They have the form of a volume in the configuration
 * (docs/guide/backup.md#restore-a-volume).
 *
 * No property may prevent a restore, so each failure only adds a text to the array `warnings`. */
#ifndef QBD_TOOLS_BACKUP_PROPERTIES_H
#define QBD_TOOLS_BACKUP_PROPERTIES_H

#include "tools/backup/backup.h"

/* Returns the properties of a VOLUME (openapi.json), or NULL. The caller owns them. */
json_t *properties_record(struct cluster_handle *c, json_t *volume, struct why *why);
/* Returns those properties of the request's backup that the new volume can safely get. */
json_t *properties_select_safe(struct cluster_handle *c, const struct restore_request *rq,
                               json_t *warnings);
/* Returns the elements of a list that need no credentials, and that `allowed` lacks. */
json_t *properties_find_plain_clients(const json_t *clients, const char *allowed);

/* Sets the properties that a draft can have, apart from its layout. */
void properties_give_to_draft(struct cluster_handle *c, const char *volume_id, const char *name,
                              const json_t *properties, json_t *warnings);
/* Sets read-only and the schedules that cover only this volume, which has its final name. */
void properties_give_to_volume(struct cluster_handle *c, const char *volume_id, const char *name,
                               const json_t *properties, json_t *warnings);
/* Sets a schedule, unless the first of the volumes has one with this name. Returns 0 or -1. */
MUST_USE int properties_add_schedule(struct cluster_handle *c, json_t *volume_ids, const char *name,
                                     const json_t *schedule, struct why *why);

#endif
