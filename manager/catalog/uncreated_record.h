/* SPDX-License-Identifier: Apache-2.0 */
/* The record which says that no manager has sent a CREATE for some founding voters on one disk
 * (M25, manager/control/founders.c). */
#ifndef QBD_MANAGER_CATALOG_UNCREATED_RECORD_H
#define QBD_MANAGER_CATALOG_UNCREATED_RECORD_H

#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"

#define UNCREATED_KIND "uncreated"

struct uncreated_record {
    bool exists;
    const char *identity; /* The key. The voters share it, apart from their position. */
    uint64_t recoveries;  /* Of the catalog, when the record was written. */
    bool is_taken;        /* A leader may have begun to create the voters. */
};

extern const struct field uncreated_record_fields[];

/* catalog.h describes these functions. */
struct uncreated_record uncreated_record_get(const struct catalog *c, const char *key);
bool uncreated_record_next(const struct catalog *c, struct catalog_cursor *at,
                           struct uncreated_record *ret);
MUST_USE int uncreated_record_save(struct catalog *c, const char *key,
                                   const struct uncreated_record *record);

#endif
