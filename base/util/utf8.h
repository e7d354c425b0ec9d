/* SPDX-License-Identifier: Apache-2.0 */
/* Validation of untrusted text for outputs that allow only UTF-8. */
#ifndef QBD_BASE_UTIL_UTF8_H
#define QBD_BASE_UTIL_UTF8_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

/* Returns the length of the UTF-8 sequence at p, or 0 if it is invalid. len must be at least 1. RFC
 * 3629 requires the shortest form, no surrogates and no code point above U+10FFFF. */
static inline size_t utf8_sequence(const uint8_t *p, size_t len)
{
    if (p[0] < 0x80)
        return 1;

    /* The first byte gives the length. */
    size_t n = 0;
    if (p[0] >= 0xc2 && p[0] <= 0xf4)
        n = p[0] < 0xe0 ? 2 : p[0] < 0xf0 ? 3 : 4;
    if (n == 0 || n > len)
        return 0;

    for (size_t i = 1; i < n; i++)
        if ((p[i] & 0xc0) != 0x80)
            return 0;

    bool is_overlong = (p[0] == 0xe0 && p[1] < 0xa0) || (p[0] == 0xf0 && p[1] < 0x90);
    bool is_surrogate = p[0] == 0xed && p[1] > 0x9f;
    bool is_too_high = p[0] == 0xf4 && p[1] > 0x8f;
    return is_overlong || is_surrogate || is_too_high ? 0 : n;
}

/* Replaces the C0 and C1 control characters, other than `keep`, with spaces. The length stays. */
static inline void utf8_blank_controls(char *text, char keep)
{
    for (uint8_t *p = (uint8_t *)text, *end = p + strlen(text); p < end;) {
        size_t n = utf8_sequence(p, (size_t)(end - p));

        /* A C1 character is 0xc2 followed by its code, or a single byte of invalid UTF-8. */
        uint8_t code = n == 2 && p[0] == 0xc2 ? p[1] : p[0];
        bool is_control = code < ' ' || (code >= 0x7f && code < 0xa0);
        n = n ? n : 1;
        if (is_control && code != (uint8_t)keep)
            memset(p, ' ', n);
        p += n;
    }
}

#endif
