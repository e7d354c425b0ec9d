/* SPDX-License-Identifier: Apache-2.0 */
/* The backup of a schedule's newest snapshot. The target is pruned only after that backup has
 * succeeded. Both commands are idempotent, so a new leader simply begins again. */
#include "base/util/text.h"
#include "manager/schedule/scheduler.h"

static bool is_pruning(const struct backup_run *run)
{
    return strcmp(field_text(run->job->request, "action"), "prune") == 0;
}

void backup_run_start(struct scheduler *s, struct backup_run *run, const struct schedule *schedule)
{
    json_t *request = schedule_backup_request(schedule, "create");
    *run = (struct backup_run){.ref = schedule_ref(schedule), .snapshot_s = schedule->snapshot_s};
    TEXT_SET(run->snapshot, schedule->snapshot);
    json_object_set_new(
        request, "backup",
        json_sprintf("%s@%s", s->host.volume_name(s->host.user, schedule->key), run->snapshot));
    if (schedule->rate_bytes)
        json_object_set_new(request, "rate_bytes", json_integer((json_int_t)schedule->rate_bytes));
    run->job = backup_job_add(&s->jobs, request,
                              BACKUP_SCHEDULED | (*schedule->backup ? BACKUP_TARGET_EXISTS : 0));
}

static void prune(struct scheduler *s, struct backup_run *run, const struct schedule *schedule)
{
    json_t *request = schedule_backup_request(schedule, "prune");
    json_object_set_new(request, "backup", schedule_backup_pattern(schedule));
    json_object_set_new(request, "keep", json_integer((json_int_t)schedule->keep));
    backup_job_release(&s->jobs, run->job);
    run->job = backup_job_add(&s->jobs, request, BACKUP_SCHEDULED);
    schedule_update(
        s->catalog, run->ref.key.text,
        json_pack("{ss sI}", "backup", run->snapshot, "backup_s", (json_int_t)run->snapshot_s));
    run->snapshot[0] = '\0'; /* Retention may now delete it. */
}

static void finish(struct scheduler *s, struct backup_run *run, const struct schedule *schedule)
{
    struct why why;
    if (run->job->state == BACKUP_DONE) {
        schedule_update(
            s->catalog, run->ref.key.text,
            json_pack("{ss sn sn}", "pruned", schedule->backup, "backup_retry_s", "backup_error"));
        s->backup_is_done = true;
    } else {
        because(&why, "cannot %s: %s", is_pruning(run) ? "prune its backups" : "make a backup",
                run->job->why.text);
        scheduler_note_failure(s, schedule, "backup_error", "backup_retry_s", &why);
    }
    backup_run_end(s, run);
}

static bool is_wanted(const struct backup_run *run, const struct schedule *schedule)
{
    const json_t *request = run->job->request;
    return strcmp(field_text(request, "target"), schedule->target) == 0 &&
           strcmp(field_text(request, "key_file"), schedule->key_file) == 0 &&
           field_number(request, "rate_bytes") == (is_pruning(run) ? 0 : schedule->rate_bytes) &&
           field_number(request, "keep") == (is_pruning(run) ? schedule->keep : 0);
}

void backup_run_continue(struct scheduler *s, struct backup_run *run)
{
    struct schedule schedule;
    if (!run->job)
        return;
    if (!scheduler_find(s, &run->ref, &schedule) || !is_wanted(run, &schedule))
        backup_run_end(s, run);
    else if (run->job->state == BACKUP_DONE && !is_pruning(run))
        prune(s, run, &schedule);
    else if (backup_job_has_ended(run->job))
        finish(s, run, &schedule);
}

void backup_run_end(struct scheduler *s, struct backup_run *run)
{
    if (run->job)
        backup_job_release(&s->jobs, run->job);
    *run = (struct backup_run){0};
}
