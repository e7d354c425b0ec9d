/* SPDX-License-Identifier: Apache-2.0 */
/* See uuid.h. */
#include "base/util/uuid.h"

#include <errno.h>

char *uuid_format(const struct uuid *u, char buf[37])
{
    static const char hex[] = "0123456789abcdef";
    char *to = buf;
    for (unsigned i = 0; i < sizeof u->b; i++) {
        if (i == 4 || i == 6 || i == 8 || i == 10)
            *to++ = '-';
        *to++ = hex[u->b[i] >> 4];
        *to++ = hex[u->b[i] & 15];
    }
    *to = '\0';
    return buf;
}

static int hex_digit(char c)
{
    if (c >= '0' && c <= '9')
        return c - '0';
    if (c >= 'a' && c <= 'f')
        return c - 'a' + 10;
    if (c >= 'A' && c <= 'F')
        return c - 'A' + 10;
    return -1;
}

int uuid_parse(const char *s, struct uuid *ret)
{
    struct uuid u;
    for (unsigned i = 0; i < sizeof u.b; i++) {
        if ((i == 4 || i == 6 || i == 8 || i == 10) && *s++ != '-')
            return -EINVAL;

        int high = hex_digit(s[0]);
        int low = high < 0 ? -1 : hex_digit(s[1]);
        if (low < 0)
            return -EINVAL;
        u.b[i] = (uint8_t)(high << 4 | low);
        s += 2;
    }

    if (*s)
        return -EINVAL;
    *ret = u;
    return 0;
}
