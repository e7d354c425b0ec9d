/* SPDX-License-Identifier: Apache-2.0 */
/* See uncreated_record.h. */
#include "manager/catalog/uncreated_record.h"

const struct field uncreated_record_fields[] = {
    {FIELD("key", uncreated_record, identity)},
    {FIELD("recoveries", uncreated_record, recoveries)},
    {FIELD("claimed", uncreated_record, is_taken)},
    {0},
};

static struct uncreated_record uncreated_record_decode(const json_t *json)
{
    struct uncreated_record record = {.exists = json != NULL};
    fields_decode(uncreated_record_fields, json, &record);
    return record;
}

struct uncreated_record uncreated_record_get(const struct catalog *c, const char *key)
{
    return uncreated_record_decode(catalog_get(c, UNCREATED_KIND, key));
}

bool uncreated_record_next(const struct catalog *c, struct catalog_cursor *at,
                           struct uncreated_record *ret)
{
    *ret = uncreated_record_decode(catalog_next(c, UNCREATED_KIND, at));
    return ret->exists;
}

int uncreated_record_save(struct catalog *c, const char *key, const struct uncreated_record *record)
{
    struct uncreated_record stored = uncreated_record_get(c, key);
    return catalog_update(c, UNCREATED_KIND, key,
                          fields_diff(uncreated_record_fields, &stored, record));
}
