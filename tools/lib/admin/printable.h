/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps the texts of a daemon's reply from controlling the user's terminal. */
#ifndef QBD_TOOLS_LIB_ADMIN_PRINTABLE_H
#define QBD_TOOLS_LIB_ADMIN_PRINTABLE_H

#include <jansson.h>

#include "base/util/utf8.h"

/* Blanks the control characters in all strings, except for line ends. Returns its argument. */
static inline json_t *printable_json(json_t *json)
{
    if (json_is_string(json))
        utf8_blank_controls((char *)json_string_value(json), '\n');
    for (size_t i = 0; i < json_array_size(json); i++)
        printable_json(json_array_get(json, i));
    for (void *i = json_object_iter(json); i; i = json_object_iter_next(json, i))
        printable_json(json_object_iter_value(i));
    return json;
}

#endif
