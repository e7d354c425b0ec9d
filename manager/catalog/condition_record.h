/* SPDX-License-Identifier: Apache-2.0 */
/* The record of a condition that has begun (manager/history/conditions.h). Its key is the code of
 * the first event, a space and the subject. */
#ifndef QBD_MANAGER_CATALOG_CONDITION_RECORD_H
#define QBD_MANAGER_CATALOG_CONDITION_RECORD_H

#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"

#define CONDITION_KIND "condition"

/* It has the event for the end of the condition. */
struct condition_record {
    bool exists;
    const char *severity, *code, *message;
    const char *volume_id; /* The group_key() of the volume's id, or of 0. */
};

extern const struct field condition_record_fields[];

/* catalog.h describes these functions. */
struct condition_record condition_record_decode(const json_t *json);
struct condition_record condition_record_get(const struct catalog *c, const char *key);
MUST_USE int condition_record_save(struct catalog *c, const char *key,
                                   const struct condition_record *record);

#endif
