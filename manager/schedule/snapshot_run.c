/* SPDX-License-Identifier: Apache-2.0 */
/* One run of a schedule: it takes a snapshot and applies the retention, through the manager's API.
 *
 * Invariants:
 * - The snapshot's name and the time of the next run are durable before the snapshot is ordered. A
 *   new leader therefore finishes the run, and does not repeat it.
 * - Retention leaves the newest `keep` snapshots that exist. It never counts the new one early.
 * - While the volume has unreadable blocks, the oldest `keep` snapshots stay as well as the newest.
 * - On nearly full disks the number of snapshots does not grow. Those from before that time still
 *   stay for `keep` runs.
 * - A run that waits for a round of a mirror applies only the retention.
 * - The order of the snapshots is that of the volume's log, so it does not depend on any clock. */
#include <stdio.h>

#include "base/util/crc32c.h"
#include "base/util/text.h"
#include "manager/schedule/scheduler.h"

typedef void step_fn(struct snapshot_run *run, const struct schedule *s);

static struct schedule record_of(const struct snapshot_run *run)
{
    return schedule_get(run->scheduler->catalog, run->ref.key.text);
}

static void save(struct snapshot_run *run, const struct schedule *record)
{
    schedule_save(run->scheduler->catalog, run->ref.key.text, record);
}

static uint64_t now_s(const struct snapshot_run *run)
{
    return record_now_s(run->scheduler->jobs.reactor);
}

/* ---- requests ---- */

static void clear_request(struct snapshot_run *run)
{
    json_decref(run->rq.query);
    json_decref(run->rq.body);
    json_decref(run->rq.response.json);
    run->rq = (struct api_request){0};
}

static void on_reply(struct api_request *rq)
{
    struct snapshot_run *run = rq->user;
    run->waiting = false;
    scheduler_wake(run->scheduler);
}

/* Sends a request to run->path. It takes the reference to `json`, which is the body of a POST and
 * the query of any other method. */
static void submit(struct snapshot_run *run, const char *method, json_t *json, step_fn *step)
{
    bool posts = strcmp(method, "POST") == 0;
    clear_request(run);
    run->rq = (struct api_request){.method = method,
                                   .path = run->path,
                                   .query = posts ? NULL : json,
                                   .body = posts ? json : NULL,
                                   .role = API_OPERATOR,
                                   .without_event = true,
                                   .done = on_reply,
                                   .user = run};

    run->step = step;
    run->waiting = true;
    run->scheduler->host.submit(run->scheduler->host.user, &run->rq);
}

/* Sends a request about one snapshot, about all if `id` is "", or about the volume if it is NULL.
 */
static void call(struct snapshot_run *run, const char *method, const char *id, json_t *json,
                 step_fn *step)
{
    const char *folder = !id ? "" : *id ? "/snapshots/" : "/snapshots";
    snprintf(run->path, sizeof run->path, "/v1/volumes/%s%s%.64s", run->volume_id.text, folder,
             id ? id : "");
    submit(run, method, json, step);
}

static const char *reply_error(const struct snapshot_run *run, const char *member)
{
    return json_text(json_object_get(run->rq.response.json, "error"), member);
}

/* Returns true after a success or an error with the code `harmless`. Otherwise it notes why. */
static bool succeeded(struct snapshot_run *run, const char *harmless)
{
    if (run->rq.response.status / 100 == 2 ||
        (harmless && strcmp(reply_error(run, "code"), harmless) == 0))
        return true;

    if (!run->why.text[0])
        why_set(&run->why, "%s", reply_error(run, "message"));
    return false;
}

/* Records the result and ends the run. After a failure or a deferral, the snapshot stays pending.
 */
static void finish(struct snapshot_run *run, const struct schedule *s)
{
    struct schedule record = record_of(run);
    if (run->why.text[0]) {
        scheduler_note_failure(run->scheduler, s, false, &run->why);
    } else if (run->defers) {
        record.retry_s = now_s(run);
        save(run, &record);
    } else {
        record.pending = record.error = "";
        record.pending_s = record.retry_s = 0;
        save(run, &record);
    }
    snapshot_run_end(run);
}

/* ---- retention ---- */

static step_fn delete_next, on_listed;

static void next_volume(struct snapshot_run *run, const struct schedule *s)
{
    if (++run->volume == schedule_count_volumes(s)) {
        finish(run, s);
        return;
    }

    run->volume_id = schedule_volume(s, run->volume);
    run->has_deleted_bookmark = false;
    call(run, "GET", "", NULL, on_listed);
}

/* A snapshot that cannot be deleted does not keep the newer ones. */
static void on_deleted(struct snapshot_run *run, const struct schedule *s)
{
    succeeded(run, "not_found");
    json_array_remove(run->expired, 0);
    delete_next(run, s);
}

static void on_bookmark_deleted(struct snapshot_run *run, const struct schedule *s)
{
    /* If that has failed, the bookmark holds no data, and later bookmarks replace it. */
    run->has_deleted_bookmark = true;
    delete_next(run, s);
}

/* The snapshot of the last backup leaves a bookmark, so that the next backup is incremental. A
 * schedule has one bookmark at most, because a volume has few of them. */
static void delete_next(struct snapshot_run *run, const struct schedule *s)
{
    /* A snapshot that a backup is reading stays until a later run. */
    while (json_array_size(run->expired) &&
           backup_run_reads(run->scheduler, json_text(json_array_get(run->expired, 0), "name")))
        json_array_remove(run->expired, 0);

    const json_t *oldest = json_array_get(run->expired, 0);
    const char *id = json_text(oldest, "id");
    bool is_base = json_text_is(oldest, "name", s->backup);
    if (!oldest) {
        next_volume(run, s);
    } else if (is_base && *run->old_bookmark && !run->has_deleted_bookmark &&
               strcmp(run->old_bookmark, id) != 0) {
        call(run, "DELETE", run->old_bookmark, NULL, on_bookmark_deleted);
    } else {
        if (is_base) {
            struct schedule record = record_of(run);
            record.bookmark = id;
            save(run, &record);
        }
        call(run, "DELETE", id,
             json_pack("{ss ss*}", "deferred", "true", "bookmark", is_base ? "true" : NULL),
             on_deleted);
    }
}

/* Returns true if snapshot i of the schedule's n snapshots stays. The oldest one has i = 0. */
static bool is_kept(const struct schedule *s, size_t i, size_t n)
{
    uint64_t keep = s->forced_keep ? min_u64(s->forced_keep, s->keep) : s->keep;
    /* Until the oldest snapshot has had its time, a forced snapshot replaces the one before it. */
    if (s->forced_keep && s->forced_keep + s->n_forced - 1 <= s->keep)
        return i + 1 < keep || i + 1 == n;
    return n - i <= keep;
}

/* A new snapshot shares the volume's unreadable blocks, so an old one may be the last that can be
 * read completely. The oldest ones then stay in addition to the newest ones. Without room for
 * more snapshots, each run deletes the first one after the oldest. */
static void expire(struct snapshot_run *run, const struct schedule *s, bool is_damaged)
{
    size_t n = json_array_size(run->expired);
    bool lacks_room = run->n_listed > SCHEDULE_KEEP_MAX || (s->n_forced && !run->why.text[0]);

    for (size_t i = n; i-- > 0;) {
        bool is_recent = i + 1 == n || (n - i <= s->keep && !(lacks_room && i == s->keep));
        if (is_damaged ? i < s->keep || is_recent : is_kept(s, i, n))
            json_array_remove(run->expired, i);
    }

    if (is_damaged && n > s->keep && !run->why.text[0])
        why_set(&run->why, "its oldest snapshots do not expire, because the volume has damaged "
                           "blocks that they may have intact; see `qbd status`");
    delete_next(run, s);
}

static void on_described(struct snapshot_run *run, const struct schedule *s)
{
    json_t *problems = json_object_get(run->rq.response.json, "problems"), *problem;
    bool is_damaged = false;
    size_t i;
    json_array_foreach(problems, i, problem)
        is_damaged |= json_text_is(problem, "code", "blocks_damaged") ||
                      json_text_is(problem, "code", "blocks_missing") ||
                      json_text_is(problem, "code", "data_unreadable");

    if (succeeded(run, NULL))
        expire(run, s, is_damaged);
    else
        next_volume(run, s);
}

/* Collects the schedule's snapshots in run->expired. expire() then removes those that stay. */
static void on_listed(struct snapshot_run *run, const struct schedule *s)
{
    json_t *all = succeeded(run, NULL) ? run->rq.response.json : NULL, *snapshot;
    struct schedule changed;
    size_t i;

    json_decref(run->expired);
    run->expired = json_array();
    run->n_listed = json_array_size(all);

    json_array_foreach(all, i, snapshot) {
        if (json_text_is(snapshot, "state", "live") &&
            schedule_owns(s, json_text(snapshot, "name")))
            json_array_append(run->expired, snapshot);
        /* G5: a later one is left from a failed attempt, and must not displace a common one. */
        if (*s->list && *s->snapshot && json_text_is(snapshot, "name", s->snapshot))
            break;
    }

    size_t n = json_array_size(run->expired);

    /* The first forced snapshot fixes the number of snapshots that the schedule may keep. */
    if (s->n_forced && !s->forced_keep) {
        struct schedule record = record_of(run);
        record.forced_keep = n;
        record.n_forced = 1;
        save(run, &record);
    }

    if (!scheduler_find(run->scheduler, &run->ref, &changed))
        return;

    const struct scheduler_host *host = &run->scheduler->host;

    /* The volume's description is fetched only if it may have damaged blocks. */
    if (host->has_problem && host->has_problem(host->user, run->volume_id.text))
        call(run, "GET", NULL, NULL, on_described);
    else
        expire(run, &changed, false);
}

/* ---- the new snapshot ---- */

/* If the name was taken, an earlier attempt has made the snapshot, perhaps long ago. */
static void note_snapshot(struct snapshot_run *run, const struct schedule *s)
{
    bool is_new = run->rq.response.status == 201;
    struct schedule record = record_of(run);
    record.snapshot = s->pending;
    record.snapshot_s = is_new ? now_s(run) : s->pending_s;

    /* Y17: the snapshots of a secondary grow only by rounds, which delete them if they need to. */
    const struct scheduler_host *host = &run->scheduler->host;
    bool is_secondary = host->is_secondary && host->is_secondary(host->user, s->volume.text);
    if (!is_secondary && (run->forced || (!is_new && s->n_forced)))
        record.n_forced = s->n_forced + 1;
    else
        record.n_forced = record.forced_keep = 0;
    save(run, &record);
}

static step_fn on_taken;

/* With the same request_id, the manager replaces the snapshots of an unfinished attempt. */
static void order(struct snapshot_run *run, const struct schedule *s)
{
    json_t *body = json_pack("{ss sb}", "name", s->pending, "force", run->forced);
    if (!*s->list) {
        call(run, "POST", "", body, on_taken);
        return;
    }

    json_object_set_new(body, "volume_ids", schedule_volume_ids(s));
    json_object_set_new(
        body, "request_id",
        json_sprintf("%s%026x", s->tag, crc32c(s->pending, strlen(s->pending)) | 1));
    TEXT_SET(run->path, "/v1/snapshots");
    submit(run, "POST", body, on_taken);
}

static void on_taken(struct snapshot_run *run, const struct schedule *s)
{
    /* Without new snapshots, the old ones that fill the disks would never expire. */
    if (!run->forced && strcmp(reply_error(run, "code"), "no_space") == 0) {
        run->forced = true;
        order(run, s);
    } else if (*s->list && strcmp(reply_error(run, "code"), "name_taken") == 0) {
        /* That snapshot does not belong to this list, so the next tick tries another name. */
        struct schedule_name name = schedule_new_name(s, now_s(run));
        struct schedule record = record_of(run);
        record.pending = name.text;
        save(run, &record);
        snapshot_run_end(run);
    } else if (!succeeded(run, "name_taken")) {
        call(run, "GET", "", NULL, on_listed);
    } else if (run->rq.response.status != 201 && !run->resumed) {
        /* The clock has gone back to the time of an earlier run. */
        struct schedule record = record_of(run);
        record.pending = "";
        record.due_s = *s->at ? s->due_s : now_s(run) + 1;
        save(run, &record);
        snapshot_run_end(run);
    } else {
        note_snapshot(run, s);
        call(run, "GET", "", NULL, on_listed);
    }
}

/* Outside a round, a run waits only because the newest snapshot has the present contents. */
static void note_unchanged(struct snapshot_run *run, const struct schedule *s)
{
    const struct scheduler_host *host = &run->scheduler->host;
    if (*s->target && !host->awaits_round(host->user, s->volume.text, 0)) {
        struct schedule record = record_of(run);
        record.unchanged_s = now_s(run);
        save(run, &record);
    }
}

static void defer(struct snapshot_run *run, const struct schedule *s)
{
    note_unchanged(run, s);
    run->defers = true;
    call(run, "GET", "", NULL, on_listed);
}

/* The name makes the request idempotent. An id must not: if an operator has deleted the snapshot in
 * the meantime, its id would return with other contents. */
static void take(struct snapshot_run *run, const struct schedule *s)
{
    run->volume_id = schedule_volume(s, 0);
    TEXT_SET(run->old_bookmark, s->bookmark);

    /* If an earlier attempt has taken the snapshot, only the retention is left. */
    if (run->resumed && strcmp(s->pending, s->snapshot) == 0)
        call(run, "GET", "", NULL, on_listed);
    else if (scheduler_awaits_round(run->scheduler, s))
        defer(run, s);
    else
        order(run, s);
}

/* scheduler_abort() runs before the catalog is closed, so a run never sees a failed sync. */
static void on_synced(void *user, int err)
{
    struct snapshot_run *run = user;
    assert(err == 0);
    run->waiting = false;
    scheduler_wake(run->scheduler);
}

void snapshot_run_start(struct scheduler *s, struct snapshot_run *run,
                        const struct schedule *schedule)
{
    uint64_t at_s = record_now_s(s->jobs.reactor);
    *run = (struct snapshot_run){.ref = schedule_ref(schedule),
                                 .scheduler = s,
                                 .step = take,
                                 .waiting = true,
                                 .resumed = at_s < schedule->due_s};
    if (run->resumed && !*schedule->pending) { /* The clock has just gone back. */
        *run = (struct snapshot_run){0};
        return;
    }

    /* A new run stores its name and the next due time, and waits until both are durable. */
    if (!run->resumed) {
        struct schedule_name name = schedule_new_name(schedule, at_s);
        struct schedule record = record_of(run);
        record.pending = name.text;
        record.pending_s = at_s;
        record.due_s = schedule_next_due_s(schedule, at_s);
        record.retry_s = 0;
        save(run, &record);
    }

    catalog_sync(s->catalog, on_synced, run);
}

void snapshot_run_continue(struct snapshot_run *run)
{
    struct schedule s;
    if (!run->scheduler || run->waiting)
        return;
    if (scheduler_find(run->scheduler, &run->ref, &s))
        run->step(run, &s);
    else
        snapshot_run_end(run);
}

void snapshot_run_end(struct snapshot_run *run)
{
    if (!run->scheduler)
        return;

    assert(!run->waiting || !run->rq.method);
    catalog_cancel(run->scheduler->catalog, run);
    clear_request(run);
    json_decref(run->expired);
    *run = (struct snapshot_run){0};
}
