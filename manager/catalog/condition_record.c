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

DEFINE_RECORD_DECODE(condition)
DEFINE_RECORD_GET(condition, CONDITION_KIND)
DEFINE_RECORD_SAVE(condition, CONDITION_KIND)
