/* SPDX-License-Identifier: Apache-2.0 */
/* The record of a template, from which a volume gets a schedule with the same name
 * (docs/internals/cluster.md#schedules). Its kind is "template", its key is its name, and it has:
 *
 *   request  the SCHEDULE_REQUEST (openapi.json), without volume_ids
 *   tag      random digits, which tell it from an earlier template with this name
 *   version  the number of times that it was set
 *
 * A schedule follows the template whose tag it has. It has its own copy of the settings, so it
 * outlives the template. */
#ifndef QBD_MANAGER_SCHEDULE_TEMPLATE_H
#define QBD_MANAGER_SCHEDULE_TEMPLATE_H

#include "manager/schedule/schedule.h"

#define TEMPLATE_KIND "template"

/* Returns the changes of the record for an untrusted request, or NULL if that is not valid or if a
 * volume lacks the room for its snapshots. A new template takes its tag from `random`. */
json_t *template_configure(const struct catalog *c, const char *name, json_t *request,
                           uint64_t random, struct why *why);
/* Returns the changes with which a schedule follows the template, or NULL if there is no such
 * template. `old` is NULL for a new schedule. */
json_t *template_apply(const struct catalog *c, const char *name, const struct schedule *old,
                       uint64_t now_s, uint64_t random, struct why *why);
/* Returns true if the schedule's template was changed or deleted since it was last applied. */
bool template_has_changed(const struct catalog *c, const struct schedule *s);
/* Returns the changes of the record for such a schedule. */
json_t *template_follow(const struct catalog *c, const struct schedule *s, uint64_t now_s);
/* Returns a ScheduleTemplate (openapi.json), or NULL if there is none with this name. */
json_t *template_describe(const struct catalog *c, const char *name);

#endif
