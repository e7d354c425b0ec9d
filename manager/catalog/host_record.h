/* SPDX-License-Identifier: Apache-2.0 */
/* Reads and writes the record of a host. manager/health/common/host_record.h has its struct. */
#ifndef QBD_MANAGER_CATALOG_HOST_RECORD_H
#define QBD_MANAGER_CATALOG_HOST_RECORD_H

#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"
#include "manager/health/common/host_record.h"

#define HOST_KIND "host"

/* catalog.h describes these functions. */
struct host_record host_record_get(const struct catalog *c, const char *key);
bool host_record_next(const struct catalog *c, struct catalog_cursor *at, struct host_record *ret);
json_t *host_record_changes(const struct catalog *c, const char *key,
                            const struct host_record *record);
MUST_USE int host_record_save(struct catalog *c, const char *key, const struct host_record *record);

#endif
