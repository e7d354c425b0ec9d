/* SPDX-License-Identifier: Apache-2.0 */
/* See json_text.h. */
#include "base/input/json_text.h"

#include <string.h>

#define UTF8_MARK "\xef\xbb\xbf"

json_t *json_text_parse_object(const char *text, size_t len, struct why *why)
{
    /* Windows PowerShell redirects output in UTF-16, which has a NUL in each ASCII character. */
    if (memchr(text, '\0', min_u64(len, 4))) {
        why_set(why, "it is in UTF-16, or is no text; save it as UTF-8");
        return NULL;
    }

    size_t mark_len = strlen(UTF8_MARK);
    size_t start = len >= mark_len && memcmp(text, UTF8_MARK, mark_len) == 0 ? mark_len : 0;
    json_error_t error;
    json_auto_t *value = json_loadb(text + start, len - start, JSON_REJECT_DUPLICATES, &error);
    if (json_is_object(value))
        return json_incref(value);

    if (value) {
        why_set(why, "it is an array");
        return NULL;
    }

    /* Jansson ends its text with a quotation. That may be a password in the body of a request, or
     * the start of a key file that was given by mistake. */
    const char *quotation = strstr(error.text, " near '");
    int shown = (int)(quotation ? (size_t)(quotation - error.text) : strlen(error.text));
    why_set(why, "line %d, column %d: %.*s%s", error.line, error.column, shown, error.text,
            json_error_code(&error) == json_error_invalid_utf8 ? "; save it as UTF-8" : "");
    return NULL;
}
