/* SPDX-License-Identifier: Apache-2.0 */
/* Texts in fields of a fixed size. The canonical form ends within the field, is padded with NULs
 * and has no control characters, so that structs can be compared and texts can be logged. */
#ifndef QBD_BASE_UTIL_TEXT_H
#define QBD_BASE_UTIL_TEXT_H

#include "base/util/types.h"

static inline bool text_is_control(char c)
{
    return (uint8_t)c < ' ' || c == 0x7f;
}

/* Stores a text in canonical form. It cuts a text that is too long, and replaces control characters
 * with spaces. `field` and `text` may be the same. */
static inline void text_set(char *field, const char *text, size_t size)
{
    size_t n = 0;
    for (; n + 1 < size && text[n]; n++)
        field[n] = (char)(text_is_control(text[n]) ? ' ' : text[n]);
    memset(field + n, 0, size - n);
}
#define TEXT_SET(field, text) text_set(field, text, sizeof(field))

/* Like text_set(), but a sentence that is too long ends after a whole word, with " ...". */
static inline void text_set_sentence(char *field, const char *text, size_t size)
{
    static const char ellipsis[] = " ...";
    bool fits = strlen(text) < size;
    text_set(field, text, size);
    if (fits)
        return;

    size_t end = size - sizeof ellipsis;
    while (end > 0 && field[end] != ' ')
        end--;
    text_set(field + end, ellipsis, size - end);
}
#define TEXT_SET_SENTENCE(field, text) text_set_sentence(field, text, sizeof(field))

static inline bool text_is_canonical(const char *field, size_t size)
{
    size_t n = 0;
    while (n < size && !text_is_control(field[n]))
        n++;
    return n < size && bytes_are_zero(field + n, size - n);
}

static inline bool text_is_ascii(const char *field, size_t size)
{
    for (size_t i = 0; i < size && field[i]; i++)
        if ((uint8_t)field[i] >= 0x80)
            return false;
    return text_is_canonical(field, size);
}
#define TEXT_IS_ASCII(field) text_is_ascii(field, sizeof(field))

#endif
