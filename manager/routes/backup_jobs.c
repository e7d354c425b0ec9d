/* SPDX-License-Identifier: Apache-2.0 */
/* The routes of backup jobs. Unlike those of jobs.c, they know the progress and the whole result.
 * The pause of these jobs has its routes here too. */
#include "manager/catalog/settings_record.h"
#include "manager/routes/routes.h"
#include "manager/schedule/scheduler.h"

/* Brings the jobs and their records into agreement first, because a term may have just begun. */
static struct backup_jobs *jobs_of(const struct api_request *rq)
{
    backup_jobs_reconcile(&rq->manager->scheduler->jobs, rq->catalog);
    return &rq->manager->scheduler->jobs;
}

static struct backup_job *request_backup_job(struct api_request *rq)
{
    struct backup_job *job = backup_jobs_find(jobs_of(rq), rq->argument);
    if (!job)
        api_fail(rq, 404, "not_found",
                 "there is no backup job %s; only the last %u results are kept, and a listing ends "
                 "with its leader; the events say how the other jobs have ended",
                 rq->argument, JOBS_ENDED_MAX);
    return job;
}

void route_list_backup_jobs(struct api_request *rq)
{
    api_reply(rq, 200, backup_jobs_describe(jobs_of(rq)));
}

/* Returns the live volume that has the first `length` bytes of the text as its name, or NULL. */
static const struct managed_volume *find_volume(const struct manager *m, const char *text,
                                                size_t length)
{
    const struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        const char *name = managed_name(v);
        bool is_live = v->record.state != RECORD_DELETED && !label_is_in_trash(managed_label(v));
        if (is_live && strlen(name) == length && strncmp(name, text, length) == 0)
            return v;
    }
    return NULL;
}

/* All jobs that restore to one name use the same draft, so only one of them may be unfinished. It
 * ends the request if it returns false. */
static bool check_new_name(struct api_request *rq, const char *name)
{
    const char *other = backup_jobs_find_restore(jobs_of(rq), name);
    bool exists = *name && find_volume(rq->manager, name, strlen(name));

    if (other && !*name)
        api_fail(rq, 409, "refused", "the backup job %s already restores volumes; wait for it",
                 other);
    else if (other)
        api_fail(rq, 409, "name_taken",
                 "the backup job %s already restores to %s; wait for it, or choose another name",
                 other, name);
    else if (exists)
        api_fail(rq, 409, "name_taken",
                 "cannot restore to %s, because a volume has that name; choose another name", name);
    return !other && !exists;
}

/* A job may wait or start again, and its names may then belong to other volumes. Returns the ids of
 * the volumes in VOLUME[,VOLUME...][@NAME], with 0 for an unknown name. */
static struct why find_ids(const struct manager *m, const char *list)
{
    struct why ids = {""};
    size_t used = 0;

    for (unsigned i = 0; i < SNAPSHOT_VOLUMES_MAX; i++) {
        size_t length = strcspn(list, ",@");
        const struct managed_volume *v = find_volume(m, list, length);
        used += (size_t)snprintf(ids.text + used, sizeof ids.text - used, "%s%s", i ? "," : "",
                                 group_key(v ? v->id : 0).text);
        if (list[length] != ',')
            break;
        list += length + 1;
    }
    return ids;
}

static void start_job(struct api_request *rq)
{
    struct backup_jobs *jobs = jobs_of(rq);
    struct backup_job *job = backup_job_add(jobs, json_deep_copy(rq->body), 0);

    /* A job has its own events, and a listing needs none. */
    rq->without_event = true;
    if (json_text_is(rq->body, "action", "list")) {
        api_reply(rq, 202, backup_job_describe(job, true));
        return;
    }

    struct why ids = {""};
    if (json_text_is(rq->body, "action", "create"))
        ids = find_ids(rq->manager, json_text(rq->body, "backup"));
    if (request_check_stored(rq, backup_job_record(jobs, job, ids.text, rq)))
        api_reply_when_durable(rq, 202, backup_job_describe(job, true));
    else
        backup_job_release(jobs, job);
}

void route_start_backup_job(struct api_request *rq)
{
    const char *name = json_text(rq->body, "name");
    struct why why;

    if (json_text_is(rq->body, "action", BACKUP_SAVE_CONFIG))
        api_fail(rq, 400, "invalid",
                 "cannot start the backup job: only the leader has this action");
    else if (backup_request_check(rq->body, &why) < 0)
        api_fail(rq, 400, "invalid", "cannot start the backup job: %s", why.text);
    else if (backup_request_writes(rq->body) && backup_pause_is_on(rq->catalog))
        api_fail(rq, 409, "refused", "cannot start the backup job: " BACKUPS_PAUSED_TEXT);
    else if (backup_jobs_count(jobs_of(rq), BACKUP_WAITING) >= BACKUP_JOBS_WAITING_MAX)
        api_fail(rq, 503, "unavailable",
                 "cannot start the backup job: %u jobs are already waiting; try again later",
                 BACKUP_JOBS_WAITING_MAX);
    else if (!json_text_is(rq->body, "action", "restore") || check_new_name(rq, name))
        start_job(rq);
}

void route_get_backup_job(struct api_request *rq)
{
    const struct backup_job *job = request_backup_job(rq);
    if (job)
        api_reply(rq, 200, backup_job_describe(job, true));
}

void route_cancel_backup_job(struct api_request *rq)
{
    struct backup_job *job = request_backup_job(rq);
    if (!job || !jobs_ask_to_stop(rq, job->id.text))
        return;

    backup_job_cancel(jobs_of(rq), job, BACKUP_STOP_REASON);
    api_reply_when_durable(rq, 200, backup_job_describe(job, true));
}

/* ---- the pause ---- */

static json_t *describe_pause(const struct catalog *c)
{
    struct settings_record record = settings_record_get(c);
    return json_pack("{sb ss}", "paused", record.backups_paused, "restore", record.paused_by);
}

void route_get_backup_pause(struct api_request *rq)
{
    api_reply(rq, 200, describe_pause(rq->catalog));
}

void route_pause_backups(struct api_request *rq)
{
    const char *restore;
    int is_unfinished = 0;
    if (!request_unpack(rq, "{ss s?b}", "restore", &restore, "unfinished", &is_unfinished))
        return;

    struct settings_record before = settings_record_get(rq->catalog);
    rq->without_event |= before.backups_paused && strcmp(before.paused_by, restore) == 0;

    if (strlen(restore) >= NAME_MAX_BYTES)
        api_fail(rq, 400, "invalid", "the member restore must be shorter than %u bytes",
                 NAME_MAX_BYTES);
    else if (book_settings(rq->manager->book).level < BACKUP_PAUSE_LEVEL)
        api_fail(rq, 409, "refused",
                 "the restore of a cluster needs format level %u; install this version on all "
                 "storage hosts, and " DO_UPGRADE,
                 BACKUP_PAUSE_LEVEL);
    else if (request_check_stored(rq, backup_pause_set(rq->catalog, true, restore, is_unfinished)))
        api_reply_when_durable(rq, 200, describe_pause(rq->catalog));
}

void route_resume_backups(struct api_request *rq)
{
    /* The next saved configuration would lack the missing volumes, and replace the original's. */
    if (backup_restore_is_unfinished(rq->catalog) && !request_has_flag(rq, "force")) {
        api_fail(rq, 409, "refused",
                 "the restore of this cluster is unfinished, and cannot be repeated after this; "
                 "repeat it first, or " DO_FORCE " to go on without the missing volumes");
        return;
    }

    bool was_paused = backup_pause_is_on(rq->catalog);
    rq->without_event = !was_paused;
    if (!was_paused || request_check_stored(rq, backup_pause_set(rq->catalog, false, "", false)))
        api_reply_when_durable(rq, 200, json_pack("{sb}", "changed", was_paused));
}
