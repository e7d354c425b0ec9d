/* SPDX-License-Identifier: Apache-2.0 */
/* The record of an unfinished restore job (manager/schedule/restore_job.h). */
#ifndef QBD_MANAGER_CATALOG_RESTORE_RECORD_H
#define QBD_MANAGER_CATALOG_RESTORE_RECORD_H

#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"

#define RESTORE_KIND "restore"

struct restore_record {
    bool exists;
    const char *id;         /* The key, which is the job's id. */
    json_t *request;        /* A BACKUP_REQUEST (openapi.json). */
    uint64_t created_s;     /* In seconds since 1970. */
    const char *checkpoint; /* A text that one run leaves for the next one. */
};

extern const struct field restore_record_fields[];

/* catalog.h describes these functions. */
struct restore_record restore_record_get(const struct catalog *c, const char *key);
bool restore_record_next(const struct catalog *c, struct catalog_cursor *at,
                         struct restore_record *ret);
MUST_USE int restore_record_save(struct catalog *c, const char *key,
                                 const struct restore_record *record);

#endif
