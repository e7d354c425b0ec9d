/* SPDX-License-Identifier: Apache-2.0 */
/* Builds and reads jansson's JSON values from untrusted data. A returned json_t belongs to the
 * caller, and a text from an object lives as long as that member. */
#ifndef QBD_BASE_UTIL_JSON_H
#define QBD_BASE_UTIL_JSON_H

#include <jansson.h>
#include <string.h>

#include "base/util/types.h"
#include "base/util/utf8.h"

/* Returns a JSON string for a text that may not be valid UTF-8, such as a path or a peer's message.
 * Invalid bytes become '?', and the text is cut after 2 KiB. json_string() would return NULL, and
 * the object that holds the text would be lost. */
static inline json_t *json_lossy_string(const char *text)
{
    char valid[2048];
    size_t len = strlen(text) < sizeof valid ? strlen(text) : sizeof valid;
    memcpy(valid, text, len);

    for (size_t i = 0, n; i < len; i += n ? n : 1) {
        n = utf8_sequence((const uint8_t *)valid + i, len - i);
        if (n == 0)
            valid[i] = '?';
    }
    return json_stringn(valid, len);
}

/* Likewise, but an empty text becomes null. */
static inline json_t *json_text_or_null(const char *text)
{
    return *text ? json_lossy_string(text) : json_null();
}

static inline void json_put_text(json_t *o, const char *key, const char *text)
{
    json_object_set_new(o, key, json_lossy_string(text));
}

static inline void json_put_count(json_t *o, const char *key, uint64_t n)
{
    json_object_set_new(o, key, json_integer((json_int_t)n));
}

static inline void json_put_flag(json_t *o, const char *key, bool flag)
{
    json_object_set_new(o, key, json_boolean(flag));
}

/* Appends the value unless the array has an equal one, and takes the reference to it. */
static inline void json_add_unique(json_t *array, json_t *value)
{
    size_t i = 0;
    while (i < json_array_size(array) && !json_equal(json_array_get(array, i), value))
        i++;
    if (i == json_array_size(array))
        json_array_append(array, value);
    json_decref(value);
}

/* The following functions accept NULL, and a value of the wrong type counts as missing. */

static inline int64_t json_number_or(json_t *o, const char *key, int64_t otherwise)
{
    json_t *v = json_object_get(o, key);
    if (json_is_real(v) && json_real_value(v) > -9e18 && json_real_value(v) < 9e18)
        return (int64_t)json_real_value(v);
    return json_is_integer(v) ? json_integer_value(v) : otherwise;
}

static inline const char *json_text_or(json_t *o, const char *key, const char *otherwise)
{
    const char *s = json_string_value(json_object_get(o, key));
    return s ? s : otherwise;
}

/* For a missing member, these functions assume "", false or 0. A negative count is 0 too. */

static inline const char *json_text(const json_t *object, const char *key)
{
    const char *text = json_string_value(json_object_get(object, key));
    return text ? text : "";
}

static inline const char *json_text_at(const json_t *array, size_t i)
{
    const char *text = json_string_value(json_array_get(array, i));
    return text ? text : "";
}

static inline bool json_text_is(const json_t *object, const char *key, const char *text)
{
    return strcmp(json_text(object, key), text) == 0;
}

static inline bool json_has_text(const json_t *array, const char *text)
{
    for (size_t i = 0; i < json_array_size(array); i++)
        if (json_is_string(json_array_get(array, i)) &&
            strcmp(json_string_value(json_array_get(array, i)), text) == 0)
            return true;
    return false;
}

static inline bool json_flag(const json_t *object, const char *key)
{
    return json_is_true(json_object_get(object, key));
}

static inline uint64_t json_count(const json_t *object, const char *key)
{
    json_int_t number = json_integer_value(json_object_get(object, key));
    return number > 0 ? (uint64_t)number : 0;
}

#endif
