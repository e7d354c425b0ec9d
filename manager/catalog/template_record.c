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

DEFINE_RECORD_DECODE(template)
DEFINE_RECORD_GET(template, TEMPLATE_KIND)
DEFINE_RECORD_CHANGES(template)
