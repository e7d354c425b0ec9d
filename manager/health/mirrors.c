/* SPDX-License-Identifier: Apache-2.0 */
/* The problems of mirrors. */
#include "manager/health/health_internal.h"

static void check_unreadable(const struct mirror_status *m, struct problems *p)
{
    for (const struct mirror_member *v = m->member; v < m->member + m->n_members; v++) {
        if (v->first_lost_bytes == 0)
            continue;

        bool is_promoted = m->side == SIDE_PRIMARY;
        const char *advice =
            is_promoted
                ? "Overwrite the ranges (" SEE_MIRRORS
                  "). Older snapshots may have the data. The warning ends about a minute later."
                : SEE_STATUS " at the primary, and repair or overwrite the data there. " SEE_MIRRORS
                             " for the ranges. Older snapshots here may have the data.";
        problems_add(p, HEALTH_WARNING, "mirror_unreadable", v->name, advice,
                     "the %s could not read %" PRIu64 " bytes at offset %" PRIu64
                     "%s, so reads of them fail at this site too; all other data has arrived",
                     is_promoted ? "former primary" : "primary", v->first_lost_bytes,
                     v->first_lost_offset,
                     json_array_size(v->lost_ranges) > 1 ? " and further ranges" : "");
    }
}

static void check_mirror_room(const struct mirror_status *m, const char *subject,
                              struct problems *p)
{
    if (!m->room.is_known || m->room.outage_bytes <= m->room.room_bytes)
        return;
    problems_add(p, HEALTH_WARNING, "mirror_too_small", subject,
                 DO_ADD_DISK ", free space, or let its schedules keep fewer snapshots. Otherwise a "
                             "long outage costs history, or stops the mirror.",
                 "the secondary of %s has room for a round of %s, but its history shows that an "
                 "outage of two days may need %s",
                 mirror_status_name(m).s, units_size(m->room.room_bytes).s,
                 units_size(m->room.outage_bytes).s);
}

static const char *first_paused(const struct mirror_status *m)
{
    for (unsigned i = 0; i < m->n_members; i++)
        if (m->member[i].is_paused)
            return m->member[i].name;
    return NULL;
}

static void check_sites(const struct health_input *in, struct problems *p)
{
    for (const char **site = in->unreadable_sites; site && *site; site++)
        problems_add(p, HEALTH_WARNING, "site_token_unreadable", *site,
                     DO_CREATE_SITE_TOKEN " at the other site, and " DO_ADD_A_SITE
                                          " here with that token. A forced promotion needs none.",
                     "the leader lacks the key that opens the token of site %s, as after the loss "
                     "of all managers, so this site cannot fetch from there",
                     *site);
}

void health_check_mirrors(const struct health_input *in, struct problems *p)
{
    check_sites(in, p);

    for (size_t i = 0; i < in->mirrors.n; i++) {
        const struct mirror_status *m = &in->mirrors.at[i];
        struct mirror_name list = mirror_status_name(m);
        const char *name = list.s, *first = mirror_status_first_volume(m);
        const char *paused = first_paused(m), *diverged = mirror_status_diverged(m);

        if (m->condition == MIRROR_HAS_TWO_PRIMARIES)
            problems_add(p, HEALTH_ERROR, "mirror_two_primaries", first,
                         "Stop the applications at the site that you give up, and " DO_DEMOTE
                         " there. A snapshot keeps its writes.",
                         "this site and site %s are both the primary of %s, so nothing is mirrored",
                         m->site, name);
        else if (m->condition == MIRROR_IS_BEHIND)
            problems_add(p, HEALTH_WARNING, "mirror_behind", first,
                         "Remove the cause, and the mirror continues by itself. " SEE_MIRRORS
                         " for the lag at each site.",
                         "the mirror of %s is behind: %s", name, m->error.text);
        else if (*m->way_back_error.text)
            problems_add(p, HEALTH_WARNING, "mirror_no_way_back", first,
                         DO_CREATE_SITE_TOKEN
                         " at the other site, and " DO_ADD_A_SITE
                         " here with that token and a working address. The mirror must have the "
                         "same volumes at both sites (" SEE_MIRRORS ").",
                         "after a switch, this site could not fetch %s: %s", name,
                         m->way_back_error.text);

        if (paused && m->side == SIDE_SECONDARY)
            problems_add(p, HEALTH_WARNING, "mirror_paused", paused,
                         DO_UNDELETE_VOLUME " at the site that has deleted it, or destroy it "
                                            "there. If you have added it only here, " DO_ADD_MIRROR
                                            " with the same list at the primary. Until then, its "
                                            "copy and its history stay as they are.",
                         "the mirror with site %s pauses for volume %s, because that was deleted "
                         "or has had no round since it was added; a promotion leaves it out",
                         m->site, paused);

        if (diverged)
            problems_add(
                p, HEALTH_WARNING, "mirror_diverged", first,
                "Clone the snapshot to rescue what you need, and then " DO_DELETE_A_SNAPSHOT ".",
                "%s@%s keeps writes that the other site may never have received", name, diverged);

        check_unreadable(m, p);
        check_mirror_room(m, first, p);
    }
}
