/* SPDX-License-Identifier: Apache-2.0 */
/* Formats sizes, durations and times for people. Use a result within one expression, as in
 * printf("%s", units_size(n).s). */
#ifndef QBD_BASE_UTIL_UNITS_H
#define QBD_BASE_UTIL_UNITS_H

#include <stdio.h>
#include <time.h>

#include "base/util/types.h"

struct unit_text {
    char s[32];
};

/* Returns a text such as "1.5 GiB". */
static inline struct unit_text units_size(uint64_t bytes)
{
    static const char *const unit[] = {"bytes", "KiB", "MiB", "GiB", "TiB", "PiB"};
    struct unit_text t;
    unsigned u = 0;
    double v = (double)bytes;
    for (; v >= 1024 && u + 1 < ARRAY_LEN(unit); u++)
        v /= 1024;
    snprintf(t.s, sizeof t.s, v == (double)(uint64_t)v ? "%.0f %s" : "%.1f %s", v, unit[u]);
    return t;
}

/* Returns a text such as "1536M", which a user can type. A message states a limit in this form,
 * because a rounded limit may lie on the wrong side of the refused size. */
static inline struct unit_text units_exact_size(uint64_t bytes)
{
    static const char *const suffix[] = {"", "K", "M", "G", "T", "P"};
    struct unit_text t;
    unsigned u = 0;
    for (; bytes > 0 && bytes % 1024 == 0 && u + 1 < ARRAY_LEN(suffix); u++)
        bytes /= 1024;
    snprintf(t.s, sizeof t.s, "%llu%s", (unsigned long long)bytes, suffix[u]);
    return t;
}

/* Returns a text such as "90 s", "15 min", "3 h" or "2 days". It rounds down. */
static inline struct unit_text units_duration(uint64_t ns)
{
    static const struct {
        uint64_t seconds;
        const char *name;
    } unit[] = {{1, "s"}, {60, "min"}, {3600, "h"}, {86400, "days"}};
    struct unit_text t;
    unsigned u = 0;
    while (u + 1 < ARRAY_LEN(unit) && ns / NS_PER_S >= 2 * unit[u + 1].seconds)
        u++;
    snprintf(t.s, sizeof t.s, "%u %s", (unsigned)(ns / NS_PER_S / unit[u].seconds), unit[u].name);
    return t;
}

/* Takes seconds since 1970. A time after the year 9999 becomes the end of that year. */
static inline struct tm units_utc(uint64_t at_s)
{
    struct tm tm = {0};
    gmtime_r(&(time_t){(time_t)min_u64(at_s, UINT64_C(253402300799))}, &tm);
    return tm;
}

/* Returns a time in the format of RFC 3339, such as "2026-01-31T12:00:00Z". */
static inline struct unit_text units_time(uint64_t at_s)
{
    struct unit_text t;
    struct tm tm = units_utc(at_s);
    strftime(t.s, sizeof t.s, "%FT%TZ", &tm);
    return t;
}

#endif
