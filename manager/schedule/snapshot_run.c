/* SPDX-License-Identifier: Apache-2.0 */
/* One run of a schedule: it takes a snapshot and applies the retention, through the manager's API.
 *
 * Invariants:
 * - The snapshot's name and the time of the next run are durable before the snapshot is ordered. A
 *   new leader therefore finishes the run, and does not repeat it.
 * - Retention leaves the newest `keep` snapshots that exist. It never counts the new one early.
 * - The order of the snapshots is that of the volume's log, so it does not depend on any clock. */
#include <stdio.h>

#include "manager/schedule/scheduler.h"

typedef void step_fn(struct snapshot_run *run, const struct schedule *s);

static void update(struct snapshot_run *run, json_t *changes)
{
    schedule_update(run->scheduler->catalog, run->ref.key.text, changes);
}

static uint64_t now_s(const struct snapshot_run *run)
{
    return wall_clock_s(run->scheduler->jobs.reactor);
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

/* Sends a request about one snapshot, or about all if `id` is "". It takes the reference to `json`,
 * which is the body of a POST and the query of any other method. */
static void call(struct snapshot_run *run, const char *method, const char *id, json_t *json,
                 step_fn *step)
{
    bool posts = strcmp(method, "POST") == 0;
    snprintf(run->path, sizeof run->path, "/v1/volumes/%s/snapshots%s%.64s", run->ref.key.text,
             *id ? "/" : "", id);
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

static const char *reply_error(const struct snapshot_run *run, const char *member)
{
    return field_text(json_object_get(run->rq.response.json, "error"), member);
}

/* Returns true after a success or an error with the code `harmless`. Otherwise it notes why. */
static bool succeeded(struct snapshot_run *run, const char *harmless)
{
    if (run->rq.response.status / 100 == 2 ||
        (harmless && strcmp(reply_error(run, "code"), harmless) == 0))
        return true;
    if (!run->why.text[0])
        because(&run->why, "%s", reply_error(run, "message"));
    return false;
}

static void finish(struct snapshot_run *run, const struct schedule *s)
{
    if (run->why.text[0])
        scheduler_note_failure(run->scheduler, s, "error", "retry_s", &run->why);
    else
        update(run, json_pack("{sn sn sn}", "pending", "retry_s", "error"));
    snapshot_run_end(run);
}

/* ---- retention ---- */

static step_fn delete_next;

static bool is_being_read(const struct snapshot_run *run, const char *name)
{
    for (unsigned i = 0; i < BACKUP_RUNS_MAX; i++)
        if (strcmp(run->scheduler->backup_run[i].snapshot, name) == 0)
            return true;
    return false;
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
    struct schedule changed;
    /* If that has failed, the bookmark holds no data, and later bookmarks replace it. */
    update(run, json_pack("{sn}", "bookmark"));
    if (scheduler_find(run->scheduler, &run->ref, &changed))
        delete_next(run, &changed);
}

/* The snapshot of the last backup leaves a bookmark, so that the next backup is incremental. A
 * schedule has one bookmark at most, because a volume has few of them. */
static void delete_next(struct snapshot_run *run, const struct schedule *s)
{
    while (json_array_size(run->expired) &&
           is_being_read(run, field_text(json_array_get(run->expired, 0), "name")))
        json_array_remove(run->expired, 0);
    const json_t *oldest = json_array_get(run->expired, 0);
    const char *id = field_text(oldest, "id");
    bool is_base = strcmp(field_text(oldest, "name"), s->backup) == 0;
    if (!oldest) {
        finish(run, s);
    } else if (is_base && *s->bookmark && strcmp(s->bookmark, id) != 0) {
        call(run, "DELETE", s->bookmark, NULL, on_bookmark_deleted);
    } else {
        if (is_base)
            update(run, json_pack("{ss}", "bookmark", id));
        call(run, "DELETE", id,
             json_pack("{ss ss*}", "deferred", "true", "bookmark", is_base ? "true" : NULL),
             on_deleted);
    }
}

static void on_listed(struct snapshot_run *run, const struct schedule *s)
{
    const json_t *all = succeeded(run, NULL) ? run->rq.response.json : NULL;
    uint64_t n_newer = 0;
    run->expired = json_array();
    for (size_t i = json_array_size(all); i-- > 0;) {
        json_t *snapshot = json_array_get(all, i);
        if (strcmp(field_text(snapshot, "state"), "live") == 0 &&
            schedule_owns(s, field_text(snapshot, "name")) && n_newer++ >= s->keep)
            json_array_insert(run->expired, 0, snapshot);
    }
    delete_next(run, s);
}

/* ---- the new snapshot ---- */

/* Snapshots may have filled the disks or the table. A lower `keep` must then be able to help. */
static bool may_lack_room(const struct snapshot_run *run)
{
    const char *code = reply_error(run, "code");
    return strcmp(code, "no_space") == 0 || strcmp(code, "refused") == 0;
}

static void on_taken(struct snapshot_run *run, const struct schedule *s)
{
    if (!succeeded(run, "name_taken")) {
        if (may_lack_room(run))
            call(run, "GET", "", NULL, on_listed);
        else
            finish(run, s);
    } else if (run->rq.response.status / 100 != 2 && !run->resumed) {
        /* The clock has gone back to the time of an earlier run. */
        update(run, json_pack("{sn sI}", "pending", "due_s", (json_int_t)now_s(run) + 1));
        snapshot_run_end(run);
    } else {
        update(run,
               json_pack("{ss sI}", "snapshot", s->pending, "snapshot_s", (json_int_t)now_s(run)));
        call(run, "GET", "", NULL, on_listed);
    }
}

/* The name makes the request idempotent. An id must not: if an operator has deleted the snapshot in
 * the meantime, its id would return with other contents. */
static void take(struct snapshot_run *run, const struct schedule *s)
{
    if (run->resumed && strcmp(s->pending, s->snapshot) == 0)
        call(run, "GET", "", NULL, on_listed);
    else
        call(run, "POST", "", json_pack("{ss}", "name", s->pending), on_taken);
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
    uint64_t at_s = wall_clock_s(s->jobs.reactor);
    *run = (struct snapshot_run){.ref = schedule_ref(schedule),
                                 .scheduler = s,
                                 .step = take,
                                 .waiting = true,
                                 .resumed = at_s < schedule->due_s};
    if (run->resumed && !*schedule->pending) { /* The clock has just gone back. */
        *run = (struct snapshot_run){0};
        return;
    }
    if (!run->resumed)
        update(run, json_pack("{so sI sn}", "pending", schedule_new_name(schedule, at_s), "due_s",
                              (json_int_t)schedule_next_due_s(schedule, at_s), "retry_s"));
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
