/* SPDX-License-Identifier: Apache-2.0 */
/* The setting default-schedule names a template, which every volume follows unless it has a
 * schedule of its own or has opted out (docs/internals/cluster.md#the-default-schedule).
 *
 * The leader derives the records of these schedules from the setting and the volumes, once a
 * second. No way of creating a volume can therefore miss it, and a new leader needs nothing else.
 */
#ifndef QBD_MANAGER_SCHEDULE_DEFAULT_SCHEDULE_H
#define QBD_MANAGER_SCHEDULE_DEFAULT_SCHEDULE_H

#include "manager/control/control.h"
#include "manager/schedule/schedule.h"

/* Returns false for a volume that is unfinished, deleted, temporary or a secondary. It returns true
 * for a live volume that no disk reports. */
bool default_schedule_concerns(const struct managed_volume *v);
/* Returns true for a schedule that takes the place of the default one. */
bool default_schedule_yields_to(const struct schedule *s);
/* Returns true if the volume is to follow the default template, provided that there is one.
 * `records` is its element of schedule_index(), and may be NULL. */
bool default_schedule_is_wanted(const struct managed_volume *v, const json_t *records);
/* Returns true if the volume has the record of a default schedule. */
bool default_schedule_exists(const struct managed_volume *v);

/* Call it about once a second while the manager leads. */
void default_schedule_tick(struct manager *m);
/* Does the same at once for one volume, so that the reply to a request can show the result. */
void default_schedule_update(struct managed_volume *v);

#endif
