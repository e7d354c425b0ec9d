/* SPDX-License-Identifier: Apache-2.0 */
/* See referrers.h. */
#include "manager/routes/volume/referrers.h"

#include <fnmatch.h>
#include <stdio.h>

#include "base/api/claim.h"

void referrers_find(const struct operation *op, struct referrers *ret)
{
    const struct managed_volume *v = op->volume;
    const struct label *label = managed_label(v);
    json_auto_t *schedules =
        scheduler_describe(op->manager->scheduler, op->rq->catalog, group_key(v->id).text);
    json_t *schedule;
    size_t i, used = 0;

    *ret = (struct referrers){.has_claim = (label->flags & LABEL_CSI) && label_is_visible(label) &&
                                           !claim_is_deleted(label, v->id)};
    ret->has_default_schedule = *settings_default_schedule(op->manager);
    TEXT_SET(ret->volume, managed_name(v));
    TEXT_SET(ret->site, mirror_of(v).site);

    json_array_foreach(schedules, i, schedule)
        if (used < sizeof ret->schedules && !json_flag(schedule, "by_default"))
            used += (size_t)snprintf(ret->schedules + used, sizeof ret->schedules - used, "%s%s",
                                     used ? ", " : "", json_text(schedule, "name"));
}

void referrers_warn(const struct referrers *r, const char *fate, json_t *warnings)
{
    const char *successor =
        r->has_default_schedule
            ? "only the default schedule"
            : "no snapshots or backups without a template or `qbd schedule set`";
    if (*r->schedules)
        json_array_append_new(warnings,
                              json_sprintf("its schedules (%s) %s; a new volume named %s gets %s",
                                           r->schedules, fate, r->volume, successor));
    if (*r->site)
        json_array_append_new(
            warnings, json_sprintf("the rounds of its mirror with site %s %s; that site keeps its "
                                   "own volume, and a new volume named %s is not mirrored",
                                   r->site, fate, r->volume));
    if (r->has_claim)
        json_array_append_new(warnings,
                              json_sprintf("the CSI driver manages it, and its claim refers to its "
                                           "id; the claim will not use a new volume named %s",
                                           r->volume));
    if (fnmatch("*.vm-[1-9]*-*", r->volume, 0) == 0 ||
        fnmatch("*.base-[1-9]*-*", r->volume, 0) == 0)
        json_array_append_new(warnings,
                              json_sprintf("Proxmox VE finds a disk and its snapshots by the name "
                                           "%s, so a guest that has this disk loses both",
                                           r->volume));
}
