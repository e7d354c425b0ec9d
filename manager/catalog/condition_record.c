/* SPDX-License-Identifier: Apache-2.0 */
/* See condition_record.h. */
#include "manager/catalog/condition_record.h"

const struct field condition_record_fields[] = {
    {FIELD("severity", condition_record, severity)},
    {FIELD("code", condition_record, code)},
    {FIELD("message", condition_record, message)},
    {FIELD("volume_id", condition_record, volume_id)},
    {0},
};

struct condition_record condition_record_decode(const json_t *json)
{
    struct condition_record record = {.exists = json != NULL};
    fields_decode(condition_record_fields, json, &record);
    return record;
}

struct condition_record condition_record_get(const struct catalog *c, const char *key)
{
    return condition_record_decode(catalog_get(c, CONDITION_KIND, key));
}

int condition_record_save(struct catalog *c, const char *key, const struct condition_record *record)
{
    struct condition_record stored = condition_record_get(c, key);
    return catalog_update(c, CONDITION_KIND, key,
                          fields_diff(condition_record_fields, &stored, record));
}
