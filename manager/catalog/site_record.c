/* SPDX-License-Identifier: Apache-2.0 */
/* See site_record.h. */
#include "manager/catalog/site_record.h"

const struct field site_record_fields[] = {
    {FIELD("key", site_record, name)},
    {FIELD("token", site_record, token)},
    {FIELD("addresses", site_record, addresses)},
    {FIELD("rate_bytes", site_record, rate_bytes)},
    {FIELD_AS(FIELD_JSON_OBJECT, "saved_names", site_record, saved_names)},
    {0},
};

struct site_record site_record_decode(const json_t *json)
{
    struct site_record record = {.exists = json != NULL};
    fields_decode(site_record_fields, json, &record);
    return record;
}

struct site_record site_record_get(const struct catalog *c, const char *key)
{
    return site_record_decode(catalog_get(c, SITE_KIND, key));
}

bool site_record_next(const struct catalog *c, struct catalog_cursor *at, struct site_record *ret)
{
    *ret = site_record_decode(catalog_next(c, SITE_KIND, at));
    return ret->exists;
}

int site_record_save(struct catalog *c, const char *key, const struct site_record *record)
{
    struct site_record stored = site_record_get(c, key);
    return catalog_update(c, SITE_KIND, key, fields_diff(site_record_fields, &stored, record));
}
