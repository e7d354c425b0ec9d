/* SPDX-License-Identifier: Apache-2.0 */
/* The problems of mirrors. */
#include "manager/health/health_internal.h"

/* Adds one problem for each volume with ranges that the primary could not read. The ranges of one
 * volume are adjacent in the array. */
static void check_unreadable(const json_t *mirror, struct problems *p)
{
    const json_t *ranges = json_object_get(mirror, "unreadable_ranges");
    for (size_t i = 0, n; i < json_array_size(ranges); i += n) {
        const json_t *first = json_array_get(ranges, i);
        const char *volume = json_text(first, "volume");
        for (n = 1; i + n < json_array_size(ranges); n++)
            if (!json_text_is(json_array_get(ranges, i + n), "volume", volume))
                break;

        bool is_promoted = json_text_is(mirror, "role", "primary");
        const char *advice =
            is_promoted
                ? "Overwrite the ranges (" SEE_MIRRORS
                  "). Older snapshots may have the data. The warning ends about a minute later."
                : SEE_STATUS " at the primary, and repair or overwrite the data there. " SEE_MIRRORS
                             " for the ranges. Older snapshots here may have the data.";
        problems_add(p, HEALTH_WARNING, "mirror_unreadable", volume, advice,
                     "the %s could not read %" PRIu64 " bytes at offset %" PRIu64
                     "%s, so reads of them fail at this site too; all other data has arrived",
                     is_promoted ? "former primary" : "primary", json_count(first, "length"),
                     json_count(first, "offset"), n > 1 ? " and further ranges" : "");
    }
}

static void check_mirror_room(const json_t *mirror, const char *subject, struct problems *p)
{
    uint64_t room_bytes = json_count(mirror, "room_bytes");
    uint64_t outage_bytes = json_count(mirror, "outage_bytes");
    if (outage_bytes <= room_bytes)
        return;
    problems_add(p, HEALTH_WARNING, "mirror_too_small", subject,
                 DO_ADD_DISK ", free space, or let its schedules keep fewer snapshots. Otherwise a "
                             "long outage costs history, or stops the mirror.",
                 "the secondary of %s has room for a round of %s, but its history shows that an "
                 "outage of two days may need %s",
                 json_text(mirror, "name"), units_size(room_bytes).s, units_size(outage_bytes).s);
}

void health_check_mirrors(const struct health_input *in, struct problems *p)
{
    size_t i;
    json_t *m;
    json_array_foreach(in->mirrors, i, m) {
        const char *name = json_text(m, "name");
        const char *first = json_string_value(json_array_get(json_object_get(m, "volumes"), 0));
        const char *paused =
            json_string_value(json_array_get(json_object_get(m, "paused_volumes"), 0));
        const json_t *diverged = json_array_get(json_object_get(m, "diverged_snapshots"), 0);

        if (json_text_is(m, "state", "two_primaries"))
            problems_add(p, HEALTH_ERROR, "mirror_two_primaries", first,
                         "Stop the applications at the site that you give up, and " DO_DEMOTE
                         " there. A snapshot keeps its writes.",
                         "this site and site %s are both the primary of %s, so nothing is mirrored",
                         json_text(m, "site"), name);
        else if (json_text_is(m, "state", "behind"))
            problems_add(p, HEALTH_WARNING, "mirror_behind", first,
                         "Remove the cause, and the mirror continues by itself. " SEE_MIRRORS
                         " for the lag at each site.",
                         "the mirror of %s is behind: %s", name, json_text(m, "error"));
        else if (*json_text(m, "way_back_error"))
            problems_add(p, HEALTH_WARNING, "mirror_no_way_back", first,
                         DO_CREATE_SITE_TOKEN
                         " at the other site, and " DO_ADD_A_SITE
                         " here with that token and a working address. The mirror must have the "
                         "same volumes at both sites (" SEE_MIRRORS ").",
                         "after a switch, this site could not fetch %s: %s", name,
                         json_text(m, "way_back_error"));

        if (paused && json_text_is(m, "role", "secondary"))
            problems_add(p, HEALTH_WARNING, "mirror_paused", paused,
                         DO_UNDELETE_VOLUME " at the site that has deleted it, or destroy it "
                                            "there. If you have added it only here, " DO_ADD_MIRROR
                                            " with the same list at the primary. Until then, its "
                                            "copy and its history stay as they are.",
                         "the mirror with site %s pauses for volume %s, because that was deleted "
                         "or has had no round since it was added; a promotion leaves it out",
                         json_text(m, "site"), paused);

        if (diverged)
            problems_add(
                p, HEALTH_WARNING, "mirror_diverged", first,
                "Clone the snapshot to rescue what you need, and then " DO_DELETE_A_SNAPSHOT ".",
                "%s@%s keeps writes that the other site may never have received", name,
                json_string_value(diverged));

        check_unreadable(m, p);
        check_mirror_room(m, first, p);
    }
}
