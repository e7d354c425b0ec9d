/* SPDX-License-Identifier: Apache-2.0 */
/* See restore_job.h. */
#include "manager/schedule/restore_job.h"

void restore_jobs_reconcile(struct scheduler *s, struct catalog *c)
{
    const char *id;
    json_t *record;
    void *next;
    s->catalog = c;
    json_object_foreach_safe(catalog_all(c, RESTORE_KIND), next, id, record)
    {
        const struct backup_job *job = backup_jobs_find(&s->jobs, id);
        if (!job)
            backup_job_add_recorded(&s->jobs, record);
        else if (backup_job_has_ended(job) || job->canceled_ns)
            catalog_delete(c, RESTORE_KIND, job->id);
    }
}

static json_t *records_of(const struct scheduler *s)
{
    return s->catalog ? catalog_all(s->catalog, RESTORE_KIND) : NULL;
}

void restore_jobs_release(struct scheduler *s)
{
    const char *id;
    json_t *record;
    json_object_foreach(records_of(s), id, record) {
        struct backup_job *job = backup_jobs_find(&s->jobs, id);
        if (job)
            backup_job_release(&s->jobs, job);
    }
}

const char *restore_jobs_find(const struct catalog *c, const char *name)
{
    const char *id;
    json_t *record;
    json_object_foreach(catalog_all(c, RESTORE_KIND), id, record)
        if (json_text_is(json_object_get(record, "request"), "name", name))
            return id;
    return NULL;
}

bool restore_jobs_admit(struct scheduler *s, const json_t *query)
{
    const char *run = json_text(query, "restore_run"), *id;
    json_t *record;
    if (!*run)
        return true;
    json_object_foreach(records_of(s), id, record) {
        const struct backup_job *job = backup_jobs_find(&s->jobs, id);
        if (job && strcmp(job->run, run) == 0)
            return catalog_update(
                       s->catalog, RESTORE_KIND, job->id,
                       json_pack("{ss}", "checkpoint", json_text(query, "checkpoint"))) == 0;
    }
    return false;
}
