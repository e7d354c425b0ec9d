/* SPDX-License-Identifier: Apache-2.0 */
/* See template_record.h. */
#include "manager/catalog/template_record.h"

const struct field template_record_fields[] = {
    {FIELD("key", template_record, name)},
    {FIELD_AS(FIELD_JSON_OBJECT, "request", template_record, request)},
    {FIELD("tag", template_record, tag)},
    {FIELD("version", template_record, version)},
    {0},
};

struct template_record template_record_decode(const json_t *json)
{
    struct template_record record = {.exists = json != NULL};
    fields_decode(template_record_fields, json, &record);
    return record;
}

struct template_record template_record_get(const struct catalog *c, const char *key)
{
    return template_record_decode(catalog_get(c, TEMPLATE_KIND, key));
}

json_t *template_record_changes(const struct catalog *c, const char *key,
                                const struct template_record *record)
{
    struct template_record stored = template_record_get(c, key);
    return fields_diff(template_record_fields, &stored, record);
}
