/* SPDX-License-Identifier: Apache-2.0 */
/* Says for each volume whether it has a recent backup, and collects the schedules that do not work.
 * manager/health/protection.c turns both into the status. */
#ifndef QBD_MANAGER_WATCH_COVERAGE_H
#define QBD_MANAGER_WATCH_COVERAGE_H

#include "manager/control/control.h"

/* It is valid only until the caller returns to the reactor's loop. */
struct coverage {
    const struct manager *manager;
    const char *template;  /* The default one, or "". */
    bool default_backs_up; /* That template has a target. */
    json_t *index;         /* The result of schedule_index(). It is NULL until it is needed. */
    struct health_schedule *faults;
};

struct coverage coverage_begin(const struct manager *m);
void coverage_free(struct coverage *c);

struct health_backup coverage_judge(struct coverage *c, const struct managed_volume *v);
/* Returns the names of the schedules that the volume has or is about to get. The caller owns the
 * array. */
json_t *coverage_name_schedules(struct coverage *c, const struct managed_volume *v);
/* Sets the members of the input that concern schedules. They live as long as `c`. */
void coverage_add_schedules(struct coverage *c, struct health_input *in);

/* Returns the member first_backups of the default ScheduleTemplate (openapi.json). */
json_t *coverage_describe_first_backups(const struct manager *m);

#endif
