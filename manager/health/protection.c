/* SPDX-License-Identifier: Apache-2.0 */
/* The problems of schedules. The scheduler judges them. */
#include "manager/health/health_internal.h"

#include <stdlib.h>

struct schedule_counts health_check_schedules(const struct health_input *in, struct problems *p)
{
    struct schedule_counts counts = {.n = json_array_size(in->schedules) + in->n_ok_schedules};
    size_t i;
    json_t *s;

    json_array_foreach(in->schedules, i, s) {
        const char *state = json_text_or(s, "state", "failed"),
                   *volume = json_text_or(s, "volume", "");
        if (strcmp(state, "ok") == 0)
            continue;

        bool has_failed = strcmp(state, "failed") == 0;
        counts.n_failed += has_failed;
        counts.n_overdue += !has_failed;

        const char *name = json_text_or(s, "name", "");
        problems_select(p, strtoull(json_text_or(s, "volume_id", "0"), NULL, 10), volume);
        if (has_failed)
            problems_add(p, HEALTH_WARNING, "schedule_failed", "",
                         "Remove the cause. The schedule tries again by itself. " SEE_SCHEDULES
                         " for the error of each schedule. If a target is full, " SEE_BACKUPS
                         ", and let the schedule keep fewer backups.",
                         "the schedule %s of %s has failed: %s", name, volume,
                         json_text_or(s, "error", ""));
        else
            problems_add(p, HEALTH_WARNING, "schedule_overdue", "",
                         SEE_SCHEDULES ". If the schedule waits for a mirror, follow the advice "
                                       "for that mirror. If it does not catch up otherwise, choose "
                                       "a longer interval, a higher rate or a faster target.",
                         "the schedule %s of %s is overdue: %s", name, volume,
                         json_text_or(s, "error", ""));
    }

    problems_select(p, 0, NULL);
    return counts;
}
