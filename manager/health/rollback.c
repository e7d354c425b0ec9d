/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the volumes that a canceled rollback has left inconsistent. */
#include "base/proto/mirror.h"
#include "manager/health/health_internal.h"

/* A new rollback repairs the volume, and so does the next round of a secondary. */
void health_check_half_rollback(const struct inventory_group *g, struct problems *p)
{
    const struct label *l = &g->membership.label;
    if (!label_has_half_rollback(l) || label_is_rolling_back(l) || (l->flags & LABEL_HIDDEN) ||
        l->mirror_role != MIRROR_PRIMARY)
        return;

    problems_add(
        p, HEALTH_WARNING, "rollback_incomplete", l->name,
        advice_format("Roll it back again, with the other volumes of its list if it has "
                      "one. If you have checked its contents, " DO_ACCEPT_ROLLBACK ".",
                      l->name, g->id)
            .s,
        "its rollback was canceled before the end, so it may hold a mixture of two states, "
        "or not match the other volumes of its list");
}
