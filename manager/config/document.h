/* SPDX-License-Identifier: Apache-2.0 */
/* The configuration of the cluster as one JSON document (docs/reference/settings.md).
 *
 * The document has only the operator's choices. It has no ids, no secrets and no run-time state, so
 * two clusters with the same choices have the same document. Only the leader may call these
 * functions, and the caller owns their results. */
#ifndef QBD_MANAGER_CONFIG_DOCUMENT_H
#define QBD_MANAGER_CONFIG_DOCUMENT_H

#include "base/api/property.h"
#include "manager/control/control.h"
#include "manager/schedule/schedule.h"

#define CONFIG_VERSION 1
/* A document can begin the pause, but cannot end it. The pause is a passing state and no choice of
 * the operator, so an export never has it. */
#define CONFIG_PAUSED "backups_paused"

/* Returns a Config (openapi.json), in which everything is sorted by name. */
json_t *config_export(struct manager *m);
/* Also has the member `identities`, by which a restore finds the backups of each volume. */
json_t *config_export_with_identities(struct manager *m);
/* Like config_export(), but each volume of a schedule has that schedule, and not only the first. */
json_t *config_describe(struct manager *m);

/* Returns true if the document has this property of a volume. */
bool config_has_property(const struct property *p);
/* Returns true if the document has this volume, which may be NULL. */
bool config_describes_volume(const struct managed_volume *v);
/* Returns the volume that has this name in the document, or NULL. */
struct managed_volume *config_find_volume(struct manager *m, const char *name);
/* Returns true if the CSI driver keeps the nodes that use the volume in its list of clients. */
bool config_has_driver_clients(const struct managed_volume *v);

/* These functions return one entry of the document, or NULL if it does not exist. That of a volume
 * lacks the schedules. */
json_t *config_describe_volume(const struct managed_volume *v);
json_t *config_describe_schedule(const struct managed_volume *v, const char *name);
json_t *config_describe_template(const struct catalog *c, const char *name);
json_t *config_describe_user(const struct catalog *c, const char *name);

/* The members of a ScheduleRequest (openapi.json) in the document. A row without a name is last. */
extern const struct config_member {
    const char *name;
    json_type type; /* JSON_TRUE stands for a boolean. */
} config_schedule_members[];

/* Returns the settings of a schedule as a ScheduleRequest, without its volumes. */
json_t *config_schedule_request(const struct schedule *s);
/* Returns an untrusted ScheduleRequest in that form, or NULL if it is not valid. */
json_t *config_normalize_request(json_t *request, struct why *why);

/* Returns the texts of an array in ascending order, and each only once. */
json_t *config_sort_texts(const json_t *texts);

#endif
