/* SPDX-License-Identifier: Apache-2.0 */
/* See restore_record.h. */
#include "manager/catalog/restore_record.h"

const struct field restore_record_fields[] = {
    {FIELD("key", restore_record, id)},
    {FIELD_AS(FIELD_JSON_OBJECT, "request", restore_record, request)},
    {FIELD("created_s", restore_record, created_s)},
    {FIELD("checkpoint", restore_record, checkpoint)},
    {0},
};

static struct restore_record restore_record_decode(const json_t *json)
{
    struct restore_record record = {.exists = json != NULL};
    fields_decode(restore_record_fields, json, &record);
    return record;
}

struct restore_record restore_record_get(const struct catalog *c, const char *key)
{
    return restore_record_decode(catalog_get(c, RESTORE_KIND, key));
}

bool restore_record_next(const struct catalog *c, struct catalog_cursor *at,
                         struct restore_record *ret)
{
    *ret = restore_record_decode(catalog_next(c, RESTORE_KIND, at));
    return ret->exists;
}

int restore_record_save(struct catalog *c, const char *key, const struct restore_record *record)
{
    struct restore_record stored = restore_record_get(c, key);
    return catalog_update(c, RESTORE_KIND, key,
                          fields_diff(restore_record_fields, &stored, record));
}
