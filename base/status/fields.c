/* SPDX-License-Identifier: Apache-2.0 */
/* See fields.h. */
#include "base/status/fields.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/uuid.h"

static size_t *count_of(const struct field *list, const void *s)
{
    return (size_t *)((char *)s + list->count_offset);
}

static void *item_of(const struct field *list, const void *s, size_t i)
{
    char *items;
    memcpy(&items, (const char *)s + list->offset, sizeof items);
    return i ? items + i * list->item_bytes : items;
}

static bool *exists_of(const struct field *inner, const void *s)
{
    return (bool *)((char *)s + inner->exists_offset);
}

/* Returns NULL for a field that is left out. */
static json_t *encode(const struct field *f, const void *from)
{
    const void *at = (const char *)from + f->offset;
    char text[37];

    switch (f->type) {
    case FIELD_FLAG:
        return json_boolean(*(const bool *)at);
    case FIELD_INT:
        return f->optional && !*(const int *)at ? NULL : json_integer(*(const int *)at);
    case FIELD_INT64:
    case FIELD_COUNT:
        return json_integer(*(const int64_t *)at);
    case FIELD_NAME:
        return json_string(f->names[*(const unsigned *)at]);
    case FIELD_TEXT:
        return *(const char *const *)at ? json_lossy_string(*(const char *const *)at) : NULL;
    case FIELD_UUID:
        return f->optional && uuid_is_zero(at) ? NULL : json_string(uuid_format(at, text));
    case FIELD_STRUCT:
        return *exists_of(f, from) ? fields_encode(f->item, at) : NULL;
    case FIELD_JSON_OBJECT:
    case FIELD_JSON_ARRAY:
        return json_deep_copy(*(json_t *const *)at);
    case FIELD_LIST:
        break;
    }

    json_t *list = json_array();
    for (size_t i = 0; i < *count_of(f, from); i++)
        json_array_append_new(list, fields_encode(f->item, item_of(f, from, i)));
    return list;
}

json_t *fields_encode(const struct field *table, const void *from)
{
    if (!table->key)
        return encode(table, from);

    json_t *o = json_object();
    for (const struct field *f = table; f->type; f++)
        json_object_set_new(o, f->key, encode(f, from));
    return o;
}

static bool decode_name(const struct field *f, const json_t *value, unsigned *ret)
{
    const char *text = json_string_value(value);
    for (unsigned i = 1; text && f->names[i]; i++) {
        if (strcmp(text, f->names[i]) == 0) {
            *ret = i;
            return true;
        }
    }

    bool is_missing = !value || json_is_null(value) || (text && !*text);
    *ret = is_missing ? 0 : f->unknown;
    return false;
}

static bool decode_json(const json_t *value, json_type type, json_t **ret)
{
    *ret = value && json_typeof(value) == type ? (json_t *)value : NULL;
    return *ret != NULL;
}

/* Returns false if the value is NULL or wrong. A bad key in a list's item goes to *bad_key. */
static bool decode(const struct field *f, const json_t *value, void *to, const char **bad_key)
{
    void *at = (char *)to + f->offset;
    const char *text = json_string_value(value);

    switch (f->type) {
    case FIELD_FLAG:
        *(bool *)at = f->is_true_if_missing ? !json_is_false(value) : json_is_true(value);
        return json_is_boolean(value);
    case FIELD_INT:
        *(int *)at = (int)json_integer_value(value);
        return json_is_integer(value);
    case FIELD_INT64:
    case FIELD_COUNT:
        if (f->type == FIELD_INT64 || json_integer_value(value) > 0)
            *(int64_t *)at = json_integer_value(value);
        return json_is_integer(value);
    case FIELD_NAME:
        return decode_name(f, value, at);
    case FIELD_TEXT:
        *(const char **)at = text ? text : f->optional ? f->otherwise : "";
        return text != NULL;
    case FIELD_UUID:
        return text && uuid_parse(text, at) == 0;
    case FIELD_STRUCT:
        *exists_of(f, to) = json_is_object(value);
        return fields_decode(f->item, value, at) == NULL;
    case FIELD_JSON_OBJECT:
        return decode_json(value, JSON_OBJECT, at);
    case FIELD_JSON_ARRAY:
        return decode_json(value, JSON_ARRAY, at);
    case FIELD_LIST:
        break;
    }

    size_t n = *count_of(f, to) = json_array_size(value);
    memcpy(at, &(void *){must_calloc(n, f->item_bytes)}, sizeof(void *));
    for (size_t i = 0; i < n; i++) {
        const char *key = fields_decode(f->item, json_array_get(value, i), item_of(f, to, i));
        *bad_key = key ? key : *bad_key;
    }
    return json_is_array(value);
}

const char *fields_decode(const struct field *table, const json_t *json, void *to)
{
    const char *bad_key = NULL;
    for (const struct field *f = table; f->type; f++) {
        const json_t *value = f->key ? json_object_get(json, f->key) : json;
        bool is_left_out = f->optional && (!value || json_is_null(value));
        if (!decode(f, value, to, &bad_key) && !is_left_out)
            bad_key = f->key ? f->key : "item";
    }
    return bad_key;
}

/* Returns true if decode() gives this value to a missing member. */
static bool has_value_of_missing(const struct field *f, const void *s)
{
    const void *at = (const char *)s + f->offset;

    switch (f->type) {
    case FIELD_FLAG:
        return *(const bool *)at == f->is_true_if_missing;
    case FIELD_INT:
    case FIELD_NAME:
        return *(const unsigned *)at == 0;
    case FIELD_INT64:
    case FIELD_COUNT:
        return *(const uint64_t *)at == 0;
    case FIELD_TEXT: {
        const char *text = *(const char *const *)at, *missing = f->optional ? f->otherwise : "";
        return !text || (missing && strcmp(text, missing) == 0);
    }
    case FIELD_UUID:
        return uuid_is_zero(at);
    case FIELD_STRUCT:
        return !*exists_of(f, s);
    case FIELD_JSON_OBJECT:
    case FIELD_JSON_ARRAY:
        return !*(json_t *const *)at;
    case FIELD_LIST:
        break;
    }
    return *count_of(f, s) == 0;
}

static json_t *encode_or_null(const struct field *f, const void *s)
{
    if (has_value_of_missing(f, s))
        return json_null();

    /* encode() would cut a long text. */
    const void *at = (const char *)s + f->offset;
    json_t *whole = f->type == FIELD_TEXT ? json_string(*(const char *const *)at) : NULL;
    return whole ? whole : encode(f, s);
}

/* json_equal() ignores the order of an object's keys, but that of a mirror's volumes matters. */
static bool is_same_value(json_t *a, json_t *b)
{
    if (!json_equal(a, b))
        return false;

    void *in_a = json_object_iter(a), *in_b = json_object_iter(b);
    for (; in_a; in_a = json_object_iter_next(a, in_a), in_b = json_object_iter_next(b, in_b))
        if (strcmp(json_object_iter_key(in_a), json_object_iter_key(in_b)) != 0)
            return false;
    return true;
}

json_t *fields_diff(const struct field *table, const void *before, const void *after)
{
    json_t *changes = json_object();
    for (const struct field *f = table; f->type; f++) {
        /* An unknown value of an enum has no name, so it is NULL here. */
        json_auto_t *old = encode_or_null(f, before), *new = encode_or_null(f, after);
        if (new && !is_same_value(old, new))
            json_object_set(changes, f->key, new);
    }
    return changes;
}

void fields_free(const struct field *table, void *decoded)
{
    for (const struct field *f = table; f->type; f++) {
        if (f->type != FIELD_LIST)
            continue;

        for (size_t i = 0; i < *count_of(f, decoded); i++)
            fields_free(f->item, item_of(f, decoded, i));
        free(item_of(f, decoded, 0));
    }
}

void fields_merge(json_t *sum, json_t *part, const struct merge_rule *rules, size_t list_max)
{
    const char *key;
    json_t *from;
    json_object_foreach(part, key, from) {
        /* A key without a rule ends at the last row, which means MERGE_SUM. */
        const struct merge_rule *rule = rules;
        while (rule->key && strcmp(rule->key, key) != 0)
            rule++;

        json_t *to = json_object_get(sum, key);
        uint64_t a = (uint64_t)json_integer_value(to), b = (uint64_t)json_integer_value(from);
        if (to && rule->how == MERGE_FIRST)
            continue;

        if (json_is_object(from)) {
            if (!to)
                json_object_set_new(sum, key, to = json_object());
            fields_merge(to, from, rules, list_max);
        } else if (!to || json_is_true(from)) {
            json_object_set_new(sum, key, json_copy(from));
        } else if (json_is_integer(from)) {
            json_put_count(sum, key,
                           rule->how == MERGE_MIN   ? min_u64(a, b)
                           : rule->how == MERGE_MAX ? max_u64(a, b)
                                                    : a + b);
        } else {
            for (size_t i = 0; i < json_array_size(from) && json_array_size(to) < list_max; i++)
                json_array_append(to, json_array_get(from, i));
        }
    }
}
