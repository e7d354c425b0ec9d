/* SPDX-License-Identifier: Apache-2.0 */
/* See site_record.h. */
#include "manager/catalog/site_record.h"

const struct field site_record_fields[] = {
    {FIELD("key", site_record, name)},
    {FIELD("token", site_record, token)},
    {FIELD("sealed_secret", site_record, sealed_secret)},
    {FIELD("addresses", site_record, addresses)},
    {FIELD("rate_bytes", site_record, rate_bytes)},
    {FIELD_AS(FIELD_JSON_OBJECT, "saved_names", site_record, saved_names)},
    {0},
};

DEFINE_RECORD_DECODE(site)
DEFINE_RECORD_GET(site, SITE_KIND)
DEFINE_RECORD_NEXT(site, SITE_KIND)
DEFINE_RECORD_SAVE(site, SITE_KIND)
