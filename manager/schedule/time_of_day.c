/* SPDX-License-Identifier: Apache-2.0 */
/* See time_of_day.h. The C library converts a time only for the zone in the variable TZ, so this
 * file sets that variable for the duration of one call. The manager uses no local time elsewhere.
 */
#include "manager/schedule/time_of_day.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/util/must.h"

#define ZONE_DIRECTORY "/usr/share/zoneinfo/"
#define ZONE_MAX_BYTES 40u
#define ZONE_CHARACTERS "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789/_+-"

const char *time_of_day_zone(const char *at)
{
    const char *space = strchr(at, ' ');
    return space ? space + 1 : "";
}

/* All zones begin with a capital letter. That excludes the folder right/, whose zones count leap
 * seconds. */
static bool is_valid_zone(const char *zone)
{
    return *zone >= 'A' && *zone <= 'Z' && strlen(zone) <= ZONE_MAX_BYTES &&
           !zone[strspn(zone, ZONE_CHARACTERS)];
}

/* Returns the seconds since midnight, or -1 if the text is not valid. */
static int parse(const char *at)
{
    struct tm tm = {0};
    const char *end = strptime(at, "%H:%M", &tm);
    if (!end || end > at + strlen("HH:MM"))
        return -1;

    bool has_valid_end = !*end || (end == strchr(at, ' ') && is_valid_zone(end + 1));
    return has_valid_end ? tm.tm_hour * 3600 + tm.tm_min * 60 : -1;
}

bool time_of_day_is_valid(const char *at)
{
    return parse(at) >= 0;
}

/* The C library takes an unknown zone for UTC, and reports no error. */
bool time_of_day_knows_zone(const char *zone)
{
    char path[sizeof ZONE_DIRECTORY + ZONE_MAX_BYTES], magic[4];
    snprintf(path, sizeof path, ZONE_DIRECTORY "%s", zone);
    FILE *f = is_valid_zone(zone) ? fopen(path, "re") : NULL;
    if (!f)
        return false;

    bool is_zone = fread(magic, sizeof magic, 1, f) == 1 && memcmp(magic, "TZif", 4) == 0;
    fclose(f);
    return is_zone;
}

static void select_zone(const char *value)
{
    if (setenv("TZ", value, 1) < 0)
        must_fail();
    tzset();
}

/* Only the addition of a variable moves the environment, which other threads may be reading. */
void time_of_day_init(void)
{
    select_zone("UTC0");
}

/* Returns how far the zone's clocks are ahead of UTC at this time. */
static int64_t offset_s(const char *zone, int64_t at_s)
{
    char value[sizeof ":" ZONE_DIRECTORY + ZONE_MAX_BYTES];
    struct tm tm = {0};
    if (!*zone)
        return 0;

    snprintf(value, sizeof value, ":" ZONE_DIRECTORY "%s", zone);
    select_zone(value);
    localtime_r(&(time_t){at_s}, &tm);
    time_of_day_init();
    return tm.tm_gmtoff;
}

uint64_t time_of_day_align(const char *at, uint64_t period_s, uint64_t latest_s)
{
    const char *zone = time_of_day_zone(at);
    int64_t wanted_s = parse(at), latest = (int64_t)latest_s;
    if (wanted_s < 0)
        return latest_s;

    int64_t present_offset_s = offset_s(zone, latest);
    int64_t local_s = latest + present_offset_s;
    int64_t found_s = latest - (local_s + 2 * DAY_S - wanted_s) % (int64_t)period_s;

    /* The clocks may have been changed since that time. */
    int64_t corrected_s = found_s + present_offset_s - offset_s(zone, found_s);
    if (corrected_s <= latest)
        found_s = corrected_s;
    return found_s > 0 ? (uint64_t)found_s : 0;
}
