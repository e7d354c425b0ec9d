/* SPDX-License-Identifier: Apache-2.0 */
/* The backup of a schedule's newest snapshot, followed by a prune, which also verifies a part of
 * the backups. Both commands are idempotent, so a new leader simply begins again.
 *
 * G5: the prunes of a list begin only when every volume has the new backup. Otherwise one failing
 * volume would let the others delete the last backups that all have in common.
 *
 * A run lasts as long as its child, so a target that hangs does not collect further children. */
#include <inttypes.h>

#include "base/util/text.h"
#include "manager/schedule/scheduler.h"

#define VERIFY_PARTS 1000000u
#define CATCH_UP_MAX_S 86400u /* After an outage, a long verification would delay the backups. */

static bool is_pruning(const struct backup_run *run)
{
    return json_text_is(run->job->request, "action", "prune");
}

static struct schedule record_of(const struct scheduler *s, const struct backup_run *run)
{
    return schedule_get(s->catalog, run->ref.key.text);
}

static void save(struct scheduler *s, const struct backup_run *run, const struct schedule *record)
{
    schedule_save(s->catalog, run->ref.key.text, record);
}

static void note_failure(struct scheduler *s, const struct backup_run *run, const struct why *why)
{
    struct schedule schedule;
    if (scheduler_find(s, &run->ref, &schedule))
        scheduler_note_failure(s, &schedule, true, why);
}

/* ---- the backup ---- */

bool backup_run_may_start(const struct scheduler *s, const struct schedule *schedule)
{
    if (backup_pause_is_on(s->catalog))
        return false;

    unsigned n = 0, n_active = 0, n_at_target = 0;
    for (const struct backup_run *r = s->backup_run; r < s->backup_run + BACKUP_RUNS_MAX; r++) {
        if (!r->job)
            continue;

        bool at_target = json_text_is(r->job->request, "target", schedule->target);
        /* A prune frees no space while another command uses the volume's backups. */
        if (at_target &&
            strcmp(schedule_key_volume(r->ref.key.text).text, schedule->volume.text) == 0)
            return false;

        n++;
        n_active += !backup_job_is_stalled(&s->jobs, r->job);
        n_at_target += at_target;
    }

    return n < BACKUP_RUNS_MAX && n_at_target < BACKUP_RUNS_SHARED &&
           n_active < (n_at_target ? BACKUP_RUNS_SHARED : BACKUP_RUNS_ACTIVE_MAX);
}

bool backup_run_reads(const struct scheduler *s, const char *snapshot)
{
    for (const struct backup_run *r = s->backup_run; r < s->backup_run + BACKUP_RUNS_MAX; r++)
        if (r->job && !r->job->canceled_ns && !is_pruning(r) && strcmp(r->snapshot, snapshot) == 0)
            return true;
    return false;
}

static json_t *new_request(const struct schedule *schedule, const char *action, json_t *backup)
{
    json_t *request = schedule_backup_request(schedule, action);
    json_object_set_new(request, "backup", backup);
    if (schedule->rate_bytes)
        json_put_count(request, "rate_bytes", schedule->rate_bytes);
    return request;
}

/* The other schedules count too. The first backup of a new volume would otherwise create a target
 * below a missing mount, and all schedules would then succeed there. */
static bool target_was_used(const struct scheduler *s, const struct schedule *schedule)
{
    const char *key;
    json_t *record;
    json_object_foreach(catalog_all(s->catalog, SCHEDULE_KIND), key, record) {
        struct schedule other = schedule_decode(record);
        if (strcmp(other.target, schedule->target) == 0 && !other.target_s)
            return true;
    }
    return false;
}

static void back_up_volume(struct scheduler *s, struct backup_run *run,
                           const struct schedule *schedule)
{
    struct group_key id = schedule_volume(schedule, run->volume);
    const char *name = s->host.volume_name(s->host.user, id.text);
    bool exists = !schedule->target_s || target_was_used(s, schedule);

    if (run->job)
        backup_job_release(&s->jobs, run->job);
    run->job = backup_job_add(
        &s->jobs, new_request(schedule, "create", json_sprintf("%s@%s", name, run->snapshot)),
        BACKUP_SCHEDULED | BACKUP_ADMITTED | (exists ? BACKUP_TARGET_EXISTS : 0));

    /* A full catalog must not end the backups. The schedule still reports their outcome. */
    (void)!backup_job_record(&s->jobs, run->job, id.text, NULL);
}

void backup_run_start(struct scheduler *s, const struct schedule *schedule)
{
    struct backup_run *run = s->backup_run;
    while (run->job)
        run++;
    *run = (struct backup_run){.ref = schedule_ref(schedule), .snapshot_s = schedule->snapshot_s};
    TEXT_SET(run->snapshot, schedule->snapshot);
    back_up_volume(s, run, schedule);
}

/* ---- the prune ---- */

/* Returns the part of the backups that the next prune verifies. Its size follows the time since the
 * last verification, because slow backups skip runs. */
static json_t *next_part(struct backup_run *run, const struct schedule *schedule, uint64_t now_s)
{
    uint64_t since_s = schedule->verified_s ? now_s - min_u64(now_s, schedule->verified_s) : 0;
    uint64_t span_s = max_u64(schedule->every_s, min_u64(since_s, CATCH_UP_MAX_S));
    uint64_t first = schedule->verified_parts % VERIFY_PARTS + 1;
    if (run->volume == 0)
        run->last_part = min_u64(first + span_s * VERIFY_PARTS / SCHEDULE_VERIFY_S, VERIFY_PARTS);
    return json_sprintf("%" PRIu64 "-%" PRIu64 "/%u", first, run->last_part, VERIFY_PARTS);
}

static void prune(struct scheduler *s, struct backup_run *run, const struct schedule *schedule)
{
    json_t *request = new_request(schedule, "prune",
                                  schedule_backup_pattern(schedule, run->volume, &s->host.cluster));
    json_put_count(request, "keep", schedule->keep_backups);
    json_object_set_new(request, "part", next_part(run, schedule, record_now_s(s->jobs.reactor)));
    backup_job_release(&s->jobs, run->job);
    run->job = backup_job_add(&s->jobs, request, BACKUP_SCHEDULED | BACKUP_ADMITTED);
}

/*
 * Retention also follows a failed backup, because the target may be full. But a prune discards the
 * partial upload. It therefore waits for a second failure, comes once for each snapshot, and spares
 * the first, full backup.
 */
static void on_created(struct scheduler *s, struct backup_run *run, const struct schedule *schedule)
{
    struct why why;
    run->has_backup = run->job->state == BACKUP_DONE;

    /* G5: all volumes of a list get their backup before the first prune. */
    if (run->has_backup && ++run->volume < schedule_count_volumes(schedule)) {
        back_up_volume(s, run, schedule);
        return;
    }

    run->volume = 0;
    if (run->has_backup) {
        prune(s, run, schedule);
        struct schedule record = record_of(s, run);
        record.backup = run->snapshot;
        record.backup_s = run->snapshot_s;
        record.target_s = 0;
        save(s, run, &record);
        return;
    }

    run->has_stalled = false; /* Otherwise watch_progress() would clear the following error. */
    bool has_failed_again = run->job->state == BACKUP_FAILED && *schedule->backup_error;
    bool is_first_backup = schedule->target_s != 0;
    bool was_pruned = strcmp(schedule->pruned, run->snapshot) == 0;
    bool prunes = has_failed_again && !is_first_backup && !was_pruned && !*schedule->list;

    why_set(&why, "cannot make a backup: %s", run->job->why.text);
    if (prunes)
        prune(s, run, schedule);
    note_failure(s, run, &why);
    if (!prunes)
        backup_run_end(s, run);
}

/* Records what a prune has found. Returns false if the last backup is damaged or missing. */
static bool take_findings(struct scheduler *s, struct backup_run *run,
                          const struct schedule *schedule)
{
    const json_t *result = run->job->result;
    const char *good = json_text(json_object_get(result, "newest_good"), "snapshot");
    bool is_intact = strcmp(good, schedule->backup) == 0;

    run->n_damaged += json_array_size(json_object_get(result, "damaged"));
    run->is_unswept |= !json_flag(result, "swept");

    bool is_last = run->volume + 1 == schedule_count_volumes(schedule);
    if (is_intact && !is_last)
        return true;

    struct schedule record = record_of(s, run);
    if (is_last)
        record.verified_parts = run->last_part;
    record.verified_s = record_now_s(s->jobs.reactor);
    record.n_damaged = run->n_damaged;
    record.n_unswept = run->is_unswept ? schedule->n_unswept + 1 : 0;
    if (!run->is_unswept)
        record.pruned = run->snapshot;

    /* The record falls back to the newest good backup, so that the damaged one is uploaded again.
     */
    if (!is_intact) {
        record.backup = schedule_owns(schedule, good) ? good : "";
        record.backup_s = 0;
    }
    save(s, run, &record);
    return is_intact;
}

static void on_pruned(struct scheduler *s, struct backup_run *run, const struct schedule *schedule)
{
    struct why why = {""};
    bool has_more = run->volume + 1 < schedule_count_volumes(schedule);

    if (run->job->result && !take_findings(s, run, schedule))
        why_set(&why,
                "the backup of %s in %s is damaged or missing; the next attempt uploads it again; "
                "check the target's storage",
                run->snapshot, json_text(run->job->request, "target"));
    else if (run->job->state != BACKUP_DONE)
        why_set(&why, "cannot verify and prune its backups: %s", run->job->why.text);

    /* After a failed backup, its own error stays. */
    if (run->has_backup && why.text[0]) {
        note_failure(s, run, &why);
    } else if (has_more) {
        run->volume++;
        prune(s, run, schedule);
        return;
    } else if (run->has_backup) {
        struct schedule record = record_of(s, run);
        record.finished = run->snapshot;
        record.backup_retry_s = 0;
        record.backup_error = "";
        save(s, run, &record);
        s->backup_is_done = true;
    }
    backup_run_end(s, run);
}

/* ---- backups that disappear between two runs ---- */

static bool is_newest_backup(const struct catalog *c, const char *target, const char *snapshot)
{
    const json_t *record;
    for (struct catalog_cursor at = {0}; (record = catalog_next(c, SCHEDULE_KIND, &at));) {
        struct schedule s = schedule_decode(record);
        if (strcmp(s.target, target) == 0 && strcmp(s.backup, snapshot) == 0)
            return true;
    }
    return false;
}

/* Makes the schedule repeat its backup. With `is_lost`, it also fails until then. */
static void doubt_backup(struct scheduler *s, struct schedule schedule, bool is_lost)
{
    struct why why;
    struct schedule_key key = schedule_ref(&schedule).key;
    why_set(&why,
            "the backup of %s in %s is missing; the next attempt uploads it again; check the "
            "target's storage",
            schedule.backup, schedule.target);

    schedule.finished = "";
    if (is_lost) {
        schedule.backup = "";
        schedule.backup_s = 0;
    }
    schedule_save(s->catalog, key.text, &schedule);
    if (is_lost && schedule_find(s->catalog, key.text, &schedule))
        scheduler_note_failure(s, &schedule, true, &why);
}

void scheduler_note_lost_backup(struct scheduler *s, const char *target, const char *snapshot,
                                bool is_empty)
{
    /* The schedule may have replaced and pruned that backup during the test. */
    if (!s->catalog || !is_newest_backup(s->catalog, target, snapshot))
        return;

    /* The other backups may be gone too. Repeating one that exists copies nothing. */
    const json_t *stored;
    struct schedule schedule;
    for (struct catalog_cursor at = {0}; (stored = catalog_next(s->catalog, SCHEDULE_KIND, &at));)
        if (schedule_read(stored, &schedule) && strcmp(schedule.target, target) == 0 &&
            *schedule.backup && scheduler_running_name(s, &schedule))
            doubt_backup(s, schedule, is_empty || strcmp(schedule.backup, snapshot) == 0);
}

void scheduler_note_deleted_backup(struct scheduler *s, const char *volume_id, const char *target,
                                   const char *snapshot)
{
    if (!s->catalog)
        return;

    const json_t *stored;
    struct schedule schedule;
    for (struct catalog_cursor at = {0}; (stored = catalog_next(s->catalog, SCHEDULE_KIND, &at));) {
        if (!schedule_record_covers(stored, volume_id) || !schedule_read(stored, &schedule))
            continue;

        bool is_newest =
            strcmp(schedule.target, target) == 0 && strcmp(schedule.backup, snapshot) == 0;
        if (is_newest && scheduler_running_name(s, &schedule))
            doubt_backup(s, schedule, true);
    }
}

/* ---- the run ---- */

/* The status names a stall for as long as it lasts, unless it has another failure to report. */
static void watch_progress(struct scheduler *s, struct backup_run *run,
                           const struct schedule *schedule)
{
    struct why why;
    bool is_stalled = backup_job_is_stalled(&s->jobs, run->job);
    if (!is_stalled && run->has_stalled) {
        run->has_stalled = false;
        struct schedule record = record_of(s, run);
        record.backup_error = "";
        save(s, run, &record);
    }

    if (!is_stalled)
        return;

    why_set(&why,
            "on %s, the work in the target %s makes no progress; check that target and the volume",
            s->jobs.manager_name, schedule->target);
    if (io_now(s->jobs.reactor) - run->job->advanced_ns >= BACKUP_GIVE_UP_NS)
        backup_job_cancel(&s->jobs, run->job, why.text);

    if (!*schedule->backup_error) {
        run->has_stalled = true;
        note_failure(s, run, &why);
    }
}

/* Returns false if the schedule's settings have changed since the job began. */
static bool is_wanted(const struct backup_run *run, const struct schedule *schedule)
{
    const json_t *request = run->job->request;
    return json_text_is(request, "target", schedule->target) &&
           json_text_is(request, "key_file", schedule->key_file) &&
           json_count(request, "rate_bytes") == schedule->rate_bytes &&
           json_count(request, "keep") == (is_pruning(run) ? schedule->keep_backups : 0);
}

void backup_run_continue(struct scheduler *s, struct backup_run *run)
{
    struct schedule schedule;
    if (!run->job)
        return;
    if (!scheduler_find(s, &run->ref, &schedule) || !is_wanted(run, &schedule))
        backup_run_end(s, run);
    else if (!backup_job_has_ended(run->job))
        watch_progress(s, run, &schedule);
    else if (is_pruning(run))
        on_pruned(s, run, &schedule);
    else
        on_created(s, run, &schedule);
}

void backup_run_end(struct scheduler *s, struct backup_run *run)
{
    if (run->job)
        backup_job_release(&s->jobs, run->job);
    *run = (struct backup_run){0};
}
