/* SPDX-License-Identifier: Apache-2.0 */
/* The record of a job (manager/jobs/job.h). Its key is the job's id. */
#ifndef QBD_MANAGER_CATALOG_JOB_RECORD_H
#define QBD_MANAGER_CATALOG_JOB_RECORD_H

#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"

#define JOB_KIND "job"
/* Version 0.4 stores an unfinished restore as a record of this kind. */
#define RESTORE_KIND "restore"

/* A job of an unknown type belongs to a later version, and is left alone. */
enum job_type { JOB_TYPE_BACKUP = 1, JOB_TYPE_ROLLBACK, JOB_TYPE_CLONE, JOB_TYPE_UNKNOWN };
enum job_state { JOB_RUNNING = 1, JOB_DONE, JOB_FAILED, JOB_CANCELED };

struct job_record {
    bool exists;
    const char *id;
    unsigned type;     /* enum job_type */
    unsigned state;    /* enum job_state */
    const char *title; /* For messages, such as "the backup of db to s3://backups". */
    json_t *request;   /* The order, in the form that the type defines. */
    /* What one leader leaves for the next one, and what the job has achieved. Both may be NULL.
     * The type defines them. Replace these objects, and never change them in place. */
    json_t *progress, *result;
    const char *checkpoint; /* A text that one run of a restore leaves for the next one. */
    const char *error;      /* Why the job has failed or was canceled. */
    const char *volume_id;  /* "" unless the job concerns exactly one volume. */
    /* The user or the host that has ordered it. At most one is not "". */
    const char *user, *host;
    bool by_client; /* A client host or the CSI driver has ordered it. */
    bool by_schedule;
    bool must_stop;              /* An operator has canceled it. The job ends as soon as it can. */
    uint64_t created_s, ended_s; /* In seconds since 1970. */
};

extern const char *const job_type_names[], *const job_state_names[];
extern const struct field job_record_fields[], job_restore_fields[];

/* catalog.h describes these functions. A record that job_record_save() accepts always has room for
 * the end of its job. */
struct job_record job_record_get(const struct catalog *c, const char *key);
bool job_record_next(const struct catalog *c, struct catalog_cursor *at, struct job_record *ret);
MUST_USE int job_record_save(struct catalog *c, const char *key, const struct job_record *record);

/* Turns the records of RESTORE_KIND into jobs. */
void job_records_migrate(struct catalog *c);

#endif
