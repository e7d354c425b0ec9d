/* SPDX-License-Identifier: Apache-2.0 */
/* See watch_record.h. */
#include "manager/catalog/watch_record.h"

const struct field watch_record_fields[] = {
    {FIELD("led_s", watch_record, led_s)},
    {FIELD("outage_s", watch_record, outage_s)},
    {0},
};

static DEFINE_RECORD_DECODE(watch) struct watch_record watch_record_get(const struct catalog *c)
{
    return watch_record_decode(catalog_get(c, WATCH_KIND, "cluster"));
}

int watch_record_save(struct catalog *c, const struct watch_record *record)
{
    struct watch_record stored = watch_record_get(c);
    return catalog_update(c, WATCH_KIND, "cluster",
                          fields_diff(watch_record_fields, &stored, record));
}
