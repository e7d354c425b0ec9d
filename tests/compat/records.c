/* SPDX-License-Identifier: Apache-2.0 */
/* Prints the key and the JSON type of each member of the catalog's records, and the names of the
 * values of their enums. test_formats.py compares them with records.txt. */
#include <stdio.h>

#include "manager/catalog/condition_record.h"
#include "manager/catalog/host_record.h"
#include "manager/catalog/job_record.h"
#include "manager/catalog/mirror_record.h"
#include "manager/catalog/node_record.h"
#include "manager/catalog/settings_record.h"
#include "manager/catalog/site_record.h"
#include "manager/catalog/template_record.h"
#include "manager/catalog/token_record.h"
#include "manager/catalog/uncreated_record.h"
#include "manager/catalog/user_record.h"
#include "manager/catalog/volume_record.h"
#include "manager/catalog/watch_record.h"
#include "manager/schedule/expiry.h"
#include "manager/schedule/schedule.h"

static const struct {
    const char *name;
    const struct field *fields;
} kinds[] = {
    {CONDITION_KIND, condition_record_fields},
    {HOST_KIND, host_record_fields},
    {MIRROR_KIND, mirror_record_fields},
    {NODE_KIND, node_record_fields},
    {JOB_KIND, job_record_fields},
    {RESTORE_KIND, job_restore_fields},
    {SETTINGS_KIND, settings_record_fields},
    {SITE_KIND, site_record_fields},
    {TEMPLATE_KIND, template_record_fields},
    {TOKEN_KIND, token_record_fields},
    {UNCREATED_KIND, uncreated_record_fields},
    {USER_KIND, user_record_fields},
    {VOLUME_KIND, volume_record_fields},
    {WATCH_KIND, watch_record_fields},
    {SCHEDULE_KIND, schedule_fields},
    {EXPIRY_KIND, expiry_fields},
};

static const char *type_name(enum field_type type)
{
    switch (type) {
    case FIELD_FLAG:
        return "boolean";
    case FIELD_INT:
    case FIELD_INT64:
    case FIELD_COUNT:
        return "integer";
    case FIELD_NAME:
    case FIELD_TEXT:
    case FIELD_UUID:
        return "string";
    case FIELD_STRUCT:
    case FIELD_JSON_OBJECT:
        return "object";
    case FIELD_LIST:
    case FIELD_JSON_ARRAY:
        break;
    }
    return "array";
}

static void print_table(const char *prefix, const struct field *table)
{
    for (const struct field *f = table; f->type; f++) {
        char path[128];
        snprintf(path, sizeof path, "%s.%s", prefix, f->key);
        printf("%s: %s\n", path, type_name(f->type));

        if (f->is_true_if_missing)
            printf("%s: true if missing\n", path);
        for (unsigned i = 1; f->names && f->names[i]; i++)
            printf("%s: \"%s\"\n", path, f->names[i]);
        if (f->type == FIELD_STRUCT)
            print_table(path, f->item);
    }
}

int main(void)
{
    for (size_t i = 0; i < ARRAY_LEN(kinds); i++)
        print_table(kinds[i].name, kinds[i].fields);
    return 0;
}
