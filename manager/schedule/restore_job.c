/* SPDX-License-Identifier: Apache-2.0 */
/* See restore_job.h. */
#include "manager/schedule/restore_job.h"

void restore_jobs_reconcile(struct scheduler *s, struct catalog *c)
{
    struct restore_record record;
    s->catalog = c;

    for (struct catalog_cursor at = {0}; restore_record_next(c, &at, &record);) {
        const struct backup_job *job = backup_jobs_find(&s->jobs, record.id);
        if (!job)
            backup_job_add_recorded(&s->jobs, &record);
        else if (backup_job_has_ended(job) || job->canceled_ns)
            catalog_delete(c, RESTORE_KIND, job->id);
    }
}

void restore_jobs_release(struct scheduler *s)
{
    struct restore_record record;
    for (struct catalog_cursor at = {0};
         s->catalog && restore_record_next(s->catalog, &at, &record);) {
        struct backup_job *job = backup_jobs_find(&s->jobs, record.id);
        if (job)
            backup_job_release(&s->jobs, job);
    }
}

const char *restore_jobs_find(const struct catalog *c, const char *name)
{
    struct restore_record record;
    for (struct catalog_cursor at = {0}; restore_record_next(c, &at, &record);)
        if (json_text_is(record.request, "name", name))
            return record.id;
    return NULL;
}

bool restore_jobs_admit(struct scheduler *s, const json_t *query)
{
    const char *run = json_text(query, "restore_run");
    struct restore_record record;
    if (!*run)
        return true;

    for (struct catalog_cursor at = {0};
         s->catalog && restore_record_next(s->catalog, &at, &record);) {
        const struct backup_job *job = backup_jobs_find(&s->jobs, record.id);
        if (job && strcmp(job->run, run) == 0) {
            record.checkpoint = json_text(query, "checkpoint");
            return restore_record_save(s->catalog, job->id, &record) == 0;
        }
    }
    return false;
}
