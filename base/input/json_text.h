/* SPDX-License-Identifier: Apache-2.0 */
/* Parses a JSON object that a person may have written with any editor. */
#ifndef QBD_BASE_INPUT_JSON_TEXT_H
#define QBD_BASE_INPUT_JSON_TEXT_H

#include <jansson.h>

#include "base/util/why.h"

/* The text is UTF-8, and may begin with a byte order mark. No object may repeat a key. Returns the
 * object, which the caller owns, or NULL with a reason that names the line and the column. */
json_t *json_text_parse_object(const char *text, size_t len, struct why *why);

#endif
