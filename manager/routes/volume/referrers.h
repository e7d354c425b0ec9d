/* SPDX-License-Identifier: Apache-2.0 */
/* Schedules, mirrors and claims refer to a volume's id, and Proxmox VE to its name. The user who
 * renames or deletes the volume is told what that means for them. */
#ifndef QBD_MANAGER_ROUTES_VOLUME_REFERRERS_H
#define QBD_MANAGER_ROUTES_VOLUME_REFERRERS_H

#include "manager/routes/routes.h"
#include "manager/schedule/scheduler.h"

struct referrers {
    char volume[NAME_MAX_BYTES];
    char schedules[SCHEDULES_PER_VOLUME_MAX * (NAME_MAX_BYTES + 2)]; /* Their names, or "". */
    char site[NAME_MAX_BYTES];                                       /* Of its mirror, or "". */
    bool has_claim;
    bool has_default_schedule; /* The cluster has that setting. */
};

/* Finds those of the operation's volume. */
void referrers_find(const struct operation *op, struct referrers *ret);
/* Appends texts to the array. `fate` says what happens to the schedules and to the rounds of the
 * mirror. */
void referrers_warn(const struct referrers *r, const char *fate, json_t *warnings);

#endif
