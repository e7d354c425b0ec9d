/* SPDX-License-Identifier: Apache-2.0 */
/* Formats sizes and durations for people. Use a result within one expression, as in
 * printf("%s", units_size(n).s). */
#ifndef QBD_BASE_UTIL_UNITS_H
#define QBD_BASE_UTIL_UNITS_H

#include <stdio.h>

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

#endif
