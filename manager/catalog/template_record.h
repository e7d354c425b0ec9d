/* SPDX-License-Identifier: Apache-2.0 */
/* The record of a template for schedules (manager/schedule/template.h). */
#ifndef QBD_MANAGER_CATALOG_TEMPLATE_RECORD_H
#define QBD_MANAGER_CATALOG_TEMPLATE_RECORD_H

#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"

#define TEMPLATE_KIND "template"

struct template_record {
    bool exists;
    const char *name; /* The key. */
    json_t *request;  /* A SCHEDULE_REQUEST (openapi.json), without volume_ids. */
    const char *tag;  /* Random digits, which tell it from an earlier template with this name. */
    uint64_t version; /* The number of times that it was set. */
};

extern const struct field template_record_fields[];

/* catalog.h describes these functions. */
struct template_record template_record_decode(const json_t *json);
struct template_record template_record_get(const struct catalog *c, const char *key);
json_t *template_record_changes(const struct catalog *c, const char *key,
                                const struct template_record *record);

#endif
