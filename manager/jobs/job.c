/* SPDX-License-Identifier: Apache-2.0 */
/* See job.h. */
#include "manager/jobs/job.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/util/text.h"
#include "manager/api/operation.h"
#include "manager/history/events.h"

static const char *const event_codes[][JOB_CANCELED + 1] = {
    [JOB_TYPE_BACKUP] = {[JOB_RUNNING] = "backup_job_started",
                         [JOB_DONE] = "backup_job_done",
                         [JOB_FAILED] = "backup_job_failed",
                         [JOB_CANCELED] = "backup_job_canceled"},
    [JOB_TYPE_ROLLBACK] = {[JOB_RUNNING] = "rollback_job_started",
                           [JOB_DONE] = "rollback_job_done",
                           [JOB_FAILED] = "rollback_job_failed",
                           [JOB_CANCELED] = "rollback_job_canceled"},
    [JOB_TYPE_CLONE] = {[JOB_RUNNING] = "clone_job_started",
                        [JOB_DONE] = "clone_job_done",
                        [JOB_FAILED] = "clone_job_failed",
                        [JOB_CANCELED] = "clone_job_canceled"},
};

static const char *text_or_null(const char *text)
{
    return *text ? text : NULL;
}

/* Records that the job has entered its present state. */
static void add_event(struct reactor *r, struct catalog *c, const struct job_record *record)
{
    struct why message;
    assert(record->type >= JOB_TYPE_BACKUP && record->type < JOB_TYPE_UNKNOWN);

    if (record->state == JOB_RUNNING)
        why_set(&message, "started %s (job %s)", record->title, record->id);
    else if (record->state == JOB_DONE)
        why_set(&message, "%s has finished (job %s)", record->title, record->id);
    else
        why_set(&message, "%s %s (job %s): %s", record->title,
                record->state == JOB_FAILED ? "has failed" : "was stopped", record->id,
                record->error);

    events_add(r, c,
               &(struct event){.severity = record->state == JOB_FAILED ? "warning" : "info",
                               .code = event_codes[record->type][record->state],
                               .message = message.text,
                               .user = text_or_null(record->user),
                               .host = text_or_null(record->host),
                               .volume_id = group_key_parse(record->volume_id),
                               .by_client = record->by_client,
                               .by_schedule = record->by_schedule});
}

struct job_id job_new_id(struct reactor *r)
{
    struct job_id id;
    uint64_t number;
    io_random(r, &number, sizeof number);
    snprintf(id.text, sizeof id.text, "%016" PRIx64, number);
    return id;
}

struct job_record job_prepare(enum job_type type, const char *id, const struct api_request *rq)
{
    struct event author = rq ? audit_author(rq) : (struct event){0};
    return (struct job_record){.id = id,
                               .type = type,
                               .state = JOB_RUNNING,
                               .title = "",
                               .checkpoint = "",
                               .error = "",
                               .volume_id = "",
                               .user = author.user ? author.user : "",
                               .host = author.host ? author.host : "",
                               .by_client = author.by_client};
}

int job_begin(struct reactor *r, struct catalog *c, struct job_record record)
{
    char title[JOB_TITLE_BYTES];
    assert(record.state == JOB_RUNNING && !job_record_get(c, record.id).exists);

    TEXT_SET(title, record.title);
    record.title = title;
    record.created_s = record_now_s(r);

    int err = job_record_save(c, record.id, &record);
    if (err == 0)
        add_event(r, c, &record);
    return err;
}

void job_end(struct reactor *r, struct catalog *c, const char *id, enum job_state state,
             const char *error, json_t *result)
{
    struct job_record record = job_record_get(c, id);
    struct job_id key; /* `id` may belong to the record. */
    struct why why;
    assert(state != JOB_RUNNING && (state == JOB_DONE) == (error == NULL));
    if (record.state != JOB_RUNNING)
        return;

    TEXT_SET(key.text, id);
    why_set(&why, "%s", error ? error : "");
    record.state = state;
    record.error = why.text;
    record.ended_s = record_now_s(r);
    record.result = json_is_object(result) ? result : NULL;
    add_event(r, c, &record);

    if (record.by_schedule) {
        catalog_delete(c, JOB_KIND, key.text);
        return;
    }

    /* A running job has left room for its end, but only for a short error. */
    while (job_record_save(c, key.text, &record) < 0 && (record.result || why.text[0])) {
        if (!record.result)
            why.text[strlen(why.text) / 2] = '\0';
        record.result = NULL;
    }
}

/* Returns true if it has deleted a record. */
static bool forget_oldest(struct catalog *c, enum job_type type)
{
    struct job_record record, oldest = {0};
    unsigned n_ended = 0;

    for (struct catalog_cursor at = {0}; job_record_next(c, &at, &record);) {
        if (record.type != type || record.state == JOB_RUNNING)
            continue;
        if (!oldest.exists || record.ended_s < oldest.ended_s)
            oldest = record;
        n_ended++;
    }
    if (n_ended <= JOBS_ENDED_MAX)
        return false;

    char key[BLOCK_SIZE];
    TEXT_SET(key, oldest.id);
    catalog_delete(c, JOB_KIND, key);
    return true;
}

void jobs_forget_ended(struct catalog *c)
{
    for (enum job_type type = JOB_TYPE_BACKUP; type < JOB_TYPE_UNKNOWN; type++)
        while (forget_oldest(c, type))
            ;
}

bool job_is_visible(const struct job_record *record, const struct api_request *rq)
{
    struct job_record own = job_prepare(record->type, record->id, rq);
    return !own.by_client || (record->by_client && strcmp(record->user, own.user) == 0 &&
                              strcmp(record->host, own.host) == 0);
}

json_t *job_describe(const struct job_record *record)
{
    return json_pack(
        "{ss ss? ss? ss so? sb sb so so ss? so?}", "id", record->id, "type",
        job_type_names[record->type], "state", job_state_names[record->state], "title",
        record->title, "request", json_deep_copy(record->request), "scheduled", record->by_schedule,
        "stopping", record->must_stop && record->state == JOB_RUNNING, "created_at",
        record_show_time(record->created_s), "ended_at", record_show_time(record->ended_s), "error",
        text_or_null(record->error), "result", json_deep_copy(record->result));
}
