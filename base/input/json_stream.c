/* SPDX-License-Identifier: Apache-2.0 */
/* See json_stream.h. */
#include "base/input/json_stream.h"

#include <string.h>

struct stream {
    const char *at, *end;
    size_t budget_bytes; /* What is left for the values that are kept. */
    const struct json_stream_list *lists;
    void *user;
};

static void skip_space(struct stream *s)
{
    while (s->at < s->end && *s->at && strchr(" \t\r\n", *s->at))
        s->at++;
}

static bool take_sign(struct stream *s, char sign)
{
    skip_space(s);
    bool is_next = s->at < s->end && *s->at == sign;
    s->at += is_next;
    return is_next;
}

/* Parses the next value, and takes its length from the budget. If the budget cuts a number, then
 * the caller finds a digit in place of the next sign. */
static json_t *take_value(struct stream *s, size_t *budget_bytes)
{
    skip_space(s);

    json_error_t result;
    size_t flags = JSON_DECODE_ANY | JSON_DISABLE_EOF_CHECK | JSON_REJECT_DUPLICATES;
    json_t *value =
        json_loadb(s->at, min_u64((size_t)(s->end - s->at), *budget_bytes), flags, &result);
    if (value) {
        s->at += result.position;
        *budget_bytes -= (size_t)result.position;
    }
    return value;
}

/* Returns an empty array, or NULL. */
static json_t *take_list(struct stream *s, const struct json_stream_list *list)
{
    if (!take_sign(s, '['))
        return NULL;
    if (take_sign(s, ']'))
        return json_array();

    do {
        json_auto_t *item = take_value(s, &(size_t){JSON_STREAM_ITEM_MAX_BYTES});
        if (!item || !list->take(s->user, item))
            return NULL;
    } while (take_sign(s, ','));
    return take_sign(s, ']') ? json_array() : NULL;
}

static bool take_member(struct stream *s, json_t *object)
{
    json_auto_t *key = take_value(s, &s->budget_bytes);
    const char *name = json_string_value(key);
    if (!name || json_object_get(object, name) || !take_sign(s, ':'))
        return false;

    const struct json_stream_list *list = s->lists;
    while (list->name && strcmp(list->name, name) != 0)
        list++;

    json_t *value = list->name ? take_list(s, list) : take_value(s, &s->budget_bytes);
    return json_object_set_new(object, name, value) == 0;
}

json_t *json_stream_load(const char *text, size_t len, size_t max_bytes,
                         const struct json_stream_list *lists, void *user)
{
    struct stream s = {text, text + len, max_bytes, lists, user};
    json_auto_t *object = json_object();
    if (!take_sign(&s, '{'))
        return NULL;

    do {
        if (!take_member(&s, object))
            return NULL;
    } while (take_sign(&s, ','));

    for (const struct json_stream_list *list = lists; list->name; list++)
        if (!json_object_get(object, list->name))
            return NULL;

    bool is_closed = take_sign(&s, '}');
    skip_space(&s);
    return is_closed && s.at == s.end ? json_incref(object) : NULL;
}
