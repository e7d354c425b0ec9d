/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps the backup jobs in the leader's memory in agreement with their records: see backup_job.h.
 */
#include <stdio.h>

#include "base/util/text.h"
#include "manager/jobs/backup_job.h"

static struct why title_of(const json_t *request)
{
    const char *backup = json_text(request, "backup"), *target = json_text(request, "target");
    struct why title;

    /* A long list of volumes must leave room for the target. */
    if (json_text_is(request, "action", "create"))
        why_set(&title, "the backup of %.140s to %s", backup, target);
    else if (json_flag(request, "all"))
        why_set(&title, "the %s of a cluster from %s",
                json_flag(request, "dry_run") ? "check for the restore" : "restore", target);
    else if (json_text_is(request, "action", "restore"))
        why_set(&title, "the restore of %.140s as volume %s from %s", backup,
                json_text(request, "name"), target);
    else
        why_set(&title, "the %s of %.140s in %s",
                json_text_is(request, "action", "verify") ? "verification" : "prune",
                *backup ? backup : "all backups", target);
    return title;
}

int backup_job_record(struct backup_jobs *jobs, struct backup_job *job, const char *volume_ids,
                      const struct api_request *rq)
{
    struct job_record record = job_prepare(JOB_TYPE_BACKUP, job->id.text, rq);
    struct why title = title_of(job->request);
    record.title = title.text;
    record.request = job->request;
    json_auto_t *progress = json_pack("{ss}", "volume_ids", volume_ids);
    record.progress = progress;
    record.volume_id = strchr(volume_ids, ',') ? "" : volume_ids;
    why_set(&job->volume_ids, "%s", volume_ids);
    if (json_text_is(job->request, "action", "create"))
        record.checkpoint = job->run.text;
    record.by_schedule = job->flags & BACKUP_SCHEDULED;

    int err = job_begin(jobs->reactor, jobs->catalog, record);
    job->is_recorded = err == 0;
    return err;
}

/* The checkpoint of a backup lists its last runs, so that the next one finds their snapshots. */
static void note_run(struct backup_jobs *jobs, const struct backup_job *job,
                     struct job_record record)
{
    char runs[sizeof job->checkpoint];
    if (!json_text_is(job->request, "action", "create"))
        return;

    snprintf(runs, sizeof runs, "%.16s %.33s", job->run.text, job->checkpoint);
    record.checkpoint = runs;
    (void)!job_record_save(jobs->catalog, job->id.text, &record); /* The status names a leftover. */
}

/* Adds a job of an earlier term. */
static struct backup_job *take_over(struct backup_jobs *jobs, const struct job_record *record)
{
    struct backup_job *job = backup_job_add(jobs, json_deep_copy(record->request), 0);
    TEXT_SET(job->id.text, record->id);
    TEXT_SET(job->checkpoint, record->checkpoint);
    why_set(&job->volume_ids, "%s", json_text(record->progress, "volume_ids"));
    job->created_s = record->created_s;
    job->is_recorded = true;
    if (record->state == JOB_RUNNING) {
        note_run(jobs, job, *record);
        return job;
    }

    job->state = record->state == JOB_DONE     ? BACKUP_DONE
                 : record->state == JOB_FAILED ? BACKUP_FAILED
                                               : BACKUP_CANCELED;
    job->ended_s = record->ended_s;
    job->result = json_deep_copy(record->result);
    why_set(&job->why, "%s", record->error);
    return job;
}

void backup_jobs_reconcile(struct backup_jobs *jobs, struct catalog *c)
{
    struct job_record record;
    jobs->catalog = c;
    job_records_migrate(c);
    jobs_forget_ended(c);

    for (struct catalog_cursor at = {0}; job_record_next(c, &at, &record);) {
        if (record.type != JOB_TYPE_BACKUP)
            continue;

        struct backup_job *job = backup_jobs_find(jobs, record.id);
        if (!job && record.by_schedule) {
            job_end(jobs->reactor, c, record.id, JOB_CANCELED,
                    "the leader has changed, and the schedule starts the backup again", NULL);
            continue;
        }

        bool must_stop = record.must_stop;
        job = job ? job : take_over(jobs, &record);
        if (must_stop)
            backup_job_cancel(jobs, job, BACKUP_STOP_REASON);
    }

    /* The result of a job of the API stays for as long as its record. */
    list_for_each(p, &jobs->all) {
        struct backup_job *job = container_of(p, struct backup_job, link);
        bool is_from_api = job->is_recorded && !(job->flags & BACKUP_SCHEDULED);
        if (is_from_api && !catalog_get(c, JOB_KIND, job->id.text))
            backup_job_release(jobs, job);
    }
}

const char *backup_jobs_find_restore(const struct backup_jobs *jobs, const char *name)
{
    struct job_record record;
    for (struct catalog_cursor at = {0}; job_record_next(jobs->catalog, &at, &record);) {
        bool is_active = record.state == JOB_RUNNING && !record.must_stop;
        bool restores = record.type == JOB_TYPE_BACKUP &&
                        json_text_is(record.request, "action", "restore") &&
                        !json_flag(record.request, "dry_run");
        bool has_name = !*name || json_flag(record.request, "all") ||
                        json_text_is(record.request, "name", name);
        if (is_active && restores && has_name)
            return record.id;
    }
    return NULL;
}

bool backup_jobs_admit(struct backup_jobs *jobs, const json_t *query)
{
    const char *run = json_text(query, "restore_run");
    if (!*run)
        return true;

    list_for_each(p, &jobs->all) {
        const struct backup_job *job = container_of(p, struct backup_job, link);
        if (!job->is_recorded || strcmp(job->run.text, run) != 0)
            continue;

        struct job_record record = job_record_get(jobs->catalog, job->id.text);
        record.checkpoint = json_text(query, "checkpoint");
        return record.state == JOB_RUNNING && !record.must_stop &&
               job_record_save(jobs->catalog, job->id.text, &record) == 0;
    }
    return false;
}
