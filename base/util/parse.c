/* SPDX-License-Identifier: Apache-2.0 */
/* See parse.h. */
#include "base/util/parse.h"

#include <errno.h>

bool name_is_valid(const char *name)
{
    static const char allowed[] =
        "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.";
    size_t len = strspn(name, allowed);
    return len > 0 && len < NAME_MAX_BYTES && !name[len] && name[0] != '.' && name[0] != '-';
}

struct unit {
    const char *suffix;
    uint64_t factor;
};

static int parse_with_unit(const char *s, const struct unit *units, size_t n_units, uint64_t *ret)
{
    uint64_t value = 0;
    const char *c = s;
    for (; *c >= '0' && *c <= '9'; c++)
        if (__builtin_mul_overflow(value, 10, &value) ||
            __builtin_add_overflow(value, (uint64_t)(*c - '0'), &value))
            return -ERANGE;
    for (size_t i = 0; c != s && i < n_units; i++) {
        if (strcmp(c, units[i].suffix) != 0)
            continue;
        if (__builtin_mul_overflow(value, units[i].factor, &value))
            return -ERANGE;
        *ret = value;
        return 0;
    }
    return -EINVAL;
}

int parse_size(const char *s, uint64_t *ret_bytes)
{
    static const struct unit units[] = {{"", 1},           {"K", 1ull << 10}, {"M", 1ull << 20},
                                        {"G", 1ull << 30}, {"T", 1ull << 40}, {"P", 1ull << 50},
                                        {"E", 1ull << 60}};
    return parse_with_unit(s, units, ARRAY_LEN(units), ret_bytes);
}

int parse_duration(const char *s, uint64_t *ret_ns)
{
    static const struct unit units[] = {{"ms", NS_PER_MS},
                                        {"s", NS_PER_S},
                                        {"m", 60 * NS_PER_S},
                                        {"h", 3600 * NS_PER_S},
                                        {"d", 86400 * NS_PER_S}};
    return parse_with_unit(s, units, ARRAY_LEN(units), ret_ns);
}

bool parse_snapshot_name(const char *text, char volume[NAME_MAX_BYTES],
                         char snapshot[NAME_MAX_BYTES])
{
    size_t len = strcspn(text, "@");
    if (!text[len] || len >= NAME_MAX_BYTES || !name_is_valid(text + len + 1))
        return false;
    memcpy(volume, text, len);
    volume[len] = '\0';
    memcpy(snapshot, text + len + 1, strlen(text + len + 1) + 1);
    return name_is_valid(volume);
}
