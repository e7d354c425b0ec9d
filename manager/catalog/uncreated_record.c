/* SPDX-License-Identifier: Apache-2.0 */
/* See uncreated_record.h. */
#include "manager/catalog/uncreated_record.h"

const struct field uncreated_record_fields[] = {
    {FIELD("key", uncreated_record, identity)},
    {FIELD("recoveries", uncreated_record, recoveries)},
    {FIELD("claimed", uncreated_record, is_taken)},
    {0},
};

static DEFINE_RECORD_DECODE(uncreated) DEFINE_RECORD_GET(uncreated, UNCREATED_KIND)
    DEFINE_RECORD_NEXT(uncreated, UNCREATED_KIND) DEFINE_RECORD_SAVE(uncreated, UNCREATED_KIND)
