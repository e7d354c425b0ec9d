/* SPDX-License-Identifier: Apache-2.0 */
/* See host_record.h. */
#include "manager/catalog/host_record.h"

struct host_record host_record_get(const struct catalog *c, const char *key)
{
    return host_record_decode(catalog_get(c, HOST_KIND, key));
}

bool host_record_next(const struct catalog *c, struct catalog_cursor *at, struct host_record *ret)
{
    *ret = host_record_decode(catalog_next(c, HOST_KIND, at));
    return ret->exists;
}

json_t *host_record_changes(const struct catalog *c, const char *key,
                            const struct host_record *record)
{
    struct host_record stored = host_record_get(c, key);
    return fields_diff(host_record_fields, &stored, record);
}

int host_record_save(struct catalog *c, const char *key, const struct host_record *record)
{
    return catalog_update(c, HOST_KIND, key, host_record_changes(c, key, record));
}
