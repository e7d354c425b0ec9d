/* SPDX-License-Identifier: Apache-2.0 */
/* A template, from which a volume gets a schedule with the same name
 * (docs/internals/cluster.md#schedules).
 *
 * A schedule follows the template whose tag it has. It has its own copy of the settings, so it
 * outlives the template. */
#ifndef QBD_MANAGER_SCHEDULE_TEMPLATE_H
#define QBD_MANAGER_SCHEDULE_TEMPLATE_H

#include "manager/catalog/template_record.h"
#include "manager/schedule/schedule.h"

/* Returns the changes of the record for an untrusted request, or NULL if that is not valid or if a
 * volume lacks the room for its snapshots. A new template takes its tag from `random`. */
json_t *template_configure(const struct catalog *c, const char *name, json_t *request,
                           uint64_t random, struct why *why);
/* Returns false unless there is a valid template with this name. The result has only the operator's
 * choices, and lasts until the template changes. */
bool template_read(const struct catalog *c, const char *name, struct schedule *ret);
/* Returns the changes with which a schedule follows the template, or NULL if there is no such
 * template. `old` is NULL for a new schedule. */
json_t *template_apply(const struct catalog *c, const char *name, const struct schedule *old,
                       uint64_t now_s, uint64_t random, struct why *why);
/* Likewise for a schedule of these volumes, which the caller has checked. `ids` may be NULL. */
json_t *template_apply_to_list(const struct catalog *c, const char *name, json_t *ids,
                               const struct schedule *old, uint64_t now_s, uint64_t random,
                               struct why *why);
/* Turns the changes from template_apply() into those of a default schedule. */
void template_make_default(json_t *changes, const struct schedule *settings,
                           const struct schedule *old, uint64_t now_s);
/* Returns true if the schedule's template was changed or deleted since it was last applied. */
bool template_has_changed(const struct catalog *c, const struct schedule *s);
/* Returns the changes of the record for such a schedule. */
json_t *template_follow(const struct catalog *c, const struct schedule *s, uint64_t now_s);
/* Returns a ScheduleTemplate (openapi.json), or NULL if there is none with this name. */
json_t *template_describe(const struct catalog *c, const char *name);

#endif
