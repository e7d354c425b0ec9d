/* SPDX-License-Identifier: Apache-2.0 */
/* See parse.h. */
#include "base/util/parse.h"

#include <ctype.h>
#include <errno.h>
#include <stdio.h>
#include <time.h>

#define DIGITS "0123456789"

bool parse_is_valid_name(const char *name)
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

/* Parses a decimal number that is followed by one of the suffixes, and multiplies it by that
 * unit. */
static int parse_with_unit(const char *s, const struct unit *units, size_t n_units, uint64_t *ret)
{
    uint64_t value = 0;
    const char *c = s;

    for (; *c >= '0' && *c <= '9'; c++)
        if (__builtin_mul_overflow(value, 10, &value) ||
            __builtin_add_overflow(value, (uint64_t)(*c - '0'), &value))
            return -ERANGE;

    /* `c` is now at the suffix. At least one digit must precede it. */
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

int parse_decimal(const char *s, uint64_t min, uint64_t max, uint64_t *ret)
{
    uint64_t n;
    int err = parse_with_unit(s, &(struct unit){"", 1}, 1, &n);
    if (err || n < min || n > max)
        return err ? err : -ERANGE;
    *ret = n;
    return 0;
}

/* Returns 0 for an unknown unit. "GB" and "gb" mean GiB, as in ZFS and LVM. "Gb" is unknown,
 * because it means bits. */
static uint64_t size_unit(const char *s)
{
    static const char letters[] = "KMGTPE";
    if (!*s || strcmp(s, "B") == 0)
        return 1;

    const char *at = strchr(letters, toupper((unsigned char)*s));
    bool is_bytes =
        strcmp(s + 1, "B") == 0 || (islower((unsigned char)*s) && strcmp(s + 1, "b") == 0);
    bool is_known =
        at && (!s[1] || is_bytes || strcasecmp(s + 1, "i") == 0 || strcasecmp(s + 1, "iB") == 0);

    return is_known ? UINT64_C(1024) << 10 * (at - letters) : 0;
}

int parse_size(const char *s, uint64_t *ret_bytes)
{
    const char *point = s + strspn(s, DIGITS);
    size_t n_decimals = *point == '.' ? strspn(point + 1, DIGITS) : 0;
    uint64_t unit = size_unit(n_decimals ? point + 1 + n_decimals : point), whole = 0, part = 0;
    bool is_exact = true;

    if (unit == 0 || (n_decimals && unit == 1))
        return -EINVAL;

    /* Convert the fraction to bytes, from its last digit to its first, without floating point. */
    for (size_t i = n_decimals; i > 0; i--, part /= 10) {
        part += (uint64_t)(point[i] - '0') * unit;
        is_exact &= part % 10 == 0;
    }

    int err = parse_with_unit(s, &(struct unit){point, unit}, 1, &whole);
    /* A size such as 1.1G is no whole number of bytes, and is rounded up to a whole block. */
    uint64_t rounding = is_exact ? 0 : BLOCK_SIZE - (whole + part) % BLOCK_SIZE;
    if (err || __builtin_add_overflow(whole, part + rounding, &whole))
        return err ? err : -ERANGE;

    *ret_bytes = whole;
    return 0;
}

int parse_duration(const char *s, uint64_t *ret_ns)
{
    static const struct unit units[] = {{"ms", NS_PER_MS},       {"s", NS_PER_S},
                                        {"m", 60 * NS_PER_S},    {"h", 3600 * NS_PER_S},
                                        {"d", 86400 * NS_PER_S}, {"w", 604800 * NS_PER_S}};
    return parse_with_unit(s, units, ARRAY_LEN(units), ret_ns);
}

bool parse_snapshot_name(const char *text, char volume[NAME_MAX_BYTES],
                         char snapshot[NAME_MAX_BYTES])
{
    size_t len = strcspn(text, "@");
    if (!text[len] || len >= NAME_MAX_BYTES || !parse_is_valid_name(text + len + 1))
        return false;

    memcpy(volume, text, len);
    volume[len] = '\0';
    memcpy(snapshot, text + len + 1, strlen(text + len + 1) + 1);
    return parse_is_valid_name(volume);
}

const char *parse_unix_path(const char *address)
{
    return strncmp(address, "unix:", 5) == 0 ? address + 5 : NULL;
}

int parse_time(const char *s, int64_t *ret_s)
{
    struct tm tm = {0};
    const char *rest = strptime(s, "%FT%T", &tm);
    if (!rest || (*rest != '.' && *rest != 'Z'))
        return -EINVAL;

    *ret_s = timegm(&tm);
    return 0;
}

int parse_host_port(const char *s, struct host_port *ret)
{
    bool is_v6 = s[0] == '[';
    const char *host = s + is_v6, *separator = is_v6 ? "]:" : ":", *end = strstr(host, separator);
    uint64_t port = 0;

    if (parse_unix_path(s) || !end)
        return -EINVAL;
    if (end == host || (size_t)(end - host) >= sizeof ret->host)
        return -EINVAL;
    if (parse_decimal(end + strlen(separator), 0, UINT16_MAX, &port) < 0)
        return -EINVAL;

    *ret = (struct host_port){.port = (uint16_t)port, .is_v6 = is_v6};
    memcpy(ret->host, host, (size_t)(end - host));
    return 0;
}

void parse_join_host_port(char ret[ADDRESS_MAX_BYTES], const char *host, unsigned port)
{
    memset(ret, 0, ADDRESS_MAX_BYTES);
    snprintf(ret, ADDRESS_MAX_BYTES, strchr(host, ':') ? "[%s]:%u" : "%s:%u", host, port);
}
