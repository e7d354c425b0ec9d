/* SPDX-License-Identifier: Apache-2.0 */
/* Converts between a struct and a JSON object by one table of its fields, so that the sender and
 * the receiver cannot disagree about a key. A table ends with {0}. */
#ifndef QBD_BASE_STATUS_FIELDS_H
#define QBD_BASE_STATUS_FIELDS_H

#include "base/util/json.h"

enum field_type {
    FIELD_FLAG = 1,
    FIELD_INT,
    FIELD_INT64,
    FIELD_COUNT, /* A uint64_t. A negative number becomes 0. */
    FIELD_NAME,
    FIELD_TEXT,
    FIELD_UUID,
    FIELD_LIST,
    FIELD_STRUCT,
    FIELD_JSON_OBJECT, /* A json_t * that the struct does not own, or NULL if it is missing. */
    FIELD_JSON_ARRAY   /* Likewise. */
};

struct field {
    const char *key; /* NULL stands for an item of a list that is no object. */
    enum field_type type;
    size_t offset;
    /* It may be missing. It is left out if it is the int 0, the zero UUID or a NULL text. */
    bool optional;
    bool is_true_if_missing;  /* For a flag. */
    const char *otherwise;    /* The value of a missing optional text. A required one becomes "". */
    const char *const *names; /* Of an enum's values from 1 on. They end with NULL. */
    unsigned unknown; /* The enum's value for an unknown name: 0, or the index of that NULL. */
    const struct field *item; /* The table for the items of a list, or for an inner struct. */
    size_t item_bytes, count_offset, exists_offset;
};

/* These macros begin a row of a table. A list is a pointer `member` and a size_t `n_member`. */
// clang-format off
#define FIELD(key, s, member) key, _Generic(((struct s *)0)->member,                \
    bool: FIELD_FLAG, int: FIELD_INT, int64_t: FIELD_INT64, uint64_t: FIELD_COUNT,  \
    unsigned: FIELD_NAME, const char *: FIELD_TEXT, struct uuid: FIELD_UUID),       \
    .offset = offsetof(struct s, member)
// clang-format on
#define FIELD_LIST_OF(table, key, s, member)                                                    \
    key, FIELD_LIST, offsetof(struct s, member), .item = table,                                 \
                                                 .item_bytes = sizeof *((struct s *)0)->member, \
                                                 .count_offset = offsetof(struct s, n_##member)
/* An inner struct has a bool `exists`, and is left out if that is false. It has no lists. */
#define FIELD_STRUCT_OF(table, key, s, member)     \
    key, FIELD_STRUCT, offsetof(struct s, member), \
        .item = table, .exists_offset = offsetof(struct s, member.exists)
/* For a json_t *, and for an enum that is stored as its number (FIELD_INT). */
#define FIELD_AS(type, key, s, member) key, type, .offset = offsetof(struct s, member)

/* Returns a new JSON value. Bytes of a text that are not UTF-8 become '?'. */
json_t *fields_encode(const struct field *table, const void *from);
/* Fills a zeroed struct, whose texts then belong to `json`. Unknown keys are ignored. Returns NULL,
 * or a key that is missing or has a wrong value. All other fields are decoded in either case. */
const char *fields_decode(const struct field *table, const json_t *json, void *to);
/* Returns a new object with the members in which two structs differ. A member is null if `after`
 * has the value of a missing one. An inner struct changes as a whole. An enum never changes to its
 * value `unknown`. */
json_t *fields_diff(const struct field *table, const void *before, const void *after);
/* Frees the lists of a decoded or zeroed struct. */
void fields_free(const struct field *table, void *decoded);

struct merge_rule {
    const char *key;
    enum { MERGE_SUM, MERGE_MIN, MERGE_MAX, MERGE_FIRST } how;
};

/* Adds one thread's status to `sum`, which begins without any of its keys. Numbers are added,
 * unless a rule has their key. Lists grow up to list_max items, a flag is true if any is, and the
 * first text stays. `part` is not changed, and may be NULL. */
void fields_merge(json_t *sum, json_t *part, const struct merge_rule *rules, size_t list_max);

#endif
