/* SPDX-License-Identifier: Apache-2.0 */
/* See list_job.h. */
#include "manager/jobs/list_job.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "manager/jobs/rollback.h"

#define CANCELED "canceled" /* The code of a cancel, in place of that of a failure. */
/* A step that may fail does so after an obstacle has lasted for this many deadlines of a request.
 * That outlasts the restart of a daemon. */
#define PATIENCE_REQUESTS 3u
#define REPORT_OBSTACLE_NS (10 * NS_PER_S)

static struct catalog *catalog_of(const struct list_job *job)
{
    return job->manager->term.catalog;
}

struct managed_volume *list_job_volume(const struct list_job *job, unsigned i)
{
    struct managed_volume *v = managed_find(job->manager, job->volume[i]);
    bool is_deleted = !v || v->record.state == RECORD_DELETED ||
                      managed_label(v)->state == LABEL_DELETED ||
                      label_is(managed_label(v), IS_HIDDEN);
    return is_deleted ? NULL : v;
}

/* ---- changes of the step ---- */

static int save_progress(struct list_job *job)
{
    struct job_record record = job_record_get(catalog_of(job), job->id.text);
    json_auto_t *copy = json_deep_copy(job->progress);
    record.progress = copy;
    return job_record_save(catalog_of(job), job->id.text, &record);
}

void list_job_enter(struct list_job *job, const struct list_step *step)
{
    job->step = step;
    job->entered_ns = manager_now(job->manager);
    job->has_obstacle = false;
    json_put_text(job->progress, "step", step->name);

    /* The record has room for any step and any code, but perhaps only for a part of the message. */
    json_t *failure = json_object_get(job->progress, "failure");
    while (save_progress(job) < 0) {
        struct why message;
        why_set(&message, "%s", json_text(failure, "message"));
        assert(message.text[0]);

        if (json_object_del(failure, "remedies") < 0 && json_object_del(failure, "neutral") < 0)
            message.text[strlen(message.text) * 3 / 4] = '\0';
        json_put_text(failure, "message", message.text);
    }
}

void list_job_fail(struct list_job *job, const struct list_step *step, const char *code,
                   const char *format, ...)
{
    struct why why;
    va_list args;
    va_start(args, format);
    vsnprintf(why.text, sizeof why.text, format, args);
    va_end(args);

    json_t *failure = json_pack("{ss}", "code", code);
    remedy_put(failure, "message", why.text);
    json_object_set_new(job->progress, "failure", failure);
    list_job_enter(job, step);
}

void list_job_wait(struct list_job *job, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(job->obstacle.text, sizeof job->obstacle.text, format, args);
    va_end(args);
    job->has_obstacle = true;
}

void list_job_end(struct list_job *job)
{
    const json_t *failure = json_object_get(job->progress, "failure");
    enum job_state state = !failure                                  ? JOB_DONE
                           : json_text_is(failure, "code", CANCELED) ? JOB_CANCELED
                                                                     : JOB_FAILED;
    job_end(job->manager->reactor, catalog_of(job), job->id.text, state,
            failure ? json_text(failure, "message") : NULL, job->result);
    job->has_ended = true;
}

/* ---- passes ---- */

static void free_job(struct list_job *job)
{
    calls_free(job->calls);
    timer_cancel(job->manager->reactor, &job->timer);
    catalog_cancel(catalog_of(job), job);
    list_remove(&job->link);
    json_decref(job->request);
    json_decref(job->progress);
    json_decref(job->result);
    free(job);
}

static void sleep_for(struct list_job *job, uint64_t delay_ns)
{
    timer_set(job->manager->reactor, &job->timer, manager_now(job->manager) + delay_ns);
}

/* Returns true if it has left the step, because an operator has canceled the job. */
static bool follow_cancel(struct list_job *job)
{
    const struct list_step *step = job->step;
    if (!step->after_cancel || !job_record_get(catalog_of(job), job->id.text).must_stop)
        return false;

    list_job_fail(job, step->after_cancel, CANCELED, "%s", step->cancel_text);
    return true;
}

static void review_answers(struct list_job *job)
{
    const struct list_step *step = job->step;
    const struct api_response *failure = calls_find_failure(job->calls);
    if (!failure) {
        step->review(job);
        return;
    }

    json_t *error = json_object_get(failure->json, "error");
    if (calls_may_pass(failure) || !step->after_failure) {
        list_job_wait(job, "%s", json_text(error, "message"));
    } else {
        json_object_set(job->progress, "failure", error);
        list_job_enter(job, step->after_failure);
    }
}

static void end_pass(void *user)
{
    struct list_job *job = user;
    struct manager *m = job->manager;
    const struct list_step *step = job->step;

    /* The review could take the decision, although the operator has canceled before it. */
    if (!follow_cancel(job))
        review_answers(job);
    if (job->has_ended) {
        free_job(job);
        return;
    }

    if (!job->has_obstacle)
        job->blocked_ns = 0;
    else if (!job->blocked_ns)
        job->blocked_ns = manager_now(m);
    else if (step->after_failure &&
             manager_now(m) - job->blocked_ns > PATIENCE_REQUESTS * m->timing.request_ns)
        list_job_fail(job, step->after_failure, "unavailable", "%s", job->obstacle.text);

    calls_free(job->calls);
    job->calls = NULL;
    sleep_for(job, job->step == step ? manager_backoff_ns(m, job->entered_ns) : 0);
}

static void on_durable(void *user, int err)
{
    sleep_for(user, 0);
}

static void begin_pass(struct timer *timer)
{
    struct list_job *job = container_of(timer, struct list_job, timer);
    struct manager *m = job->manager;
    if (!manager_leads(m) || m->on_closed) {
        sleep_for(job, m->timing.poll_ns);
        return;
    }

    /* J1: the next leader must know every step that may have had an effect. */
    follow_cancel(job);
    if (!catalog_is_durable(catalog_of(job), JOB_KIND, job->id.text)) {
        catalog_sync(catalog_of(job), on_durable, job);
        return;
    }

    job->has_obstacle = false;
    job->calls = calls_new(m);
    for (unsigned i = 0; i < job->n; i++)
        job->step->send(job, i);
    calls_wait(job->calls, end_pass, job);
}

/* ---- all jobs ---- */

static struct list_job *find_job(const struct manager *m, const char *id)
{
    list_for_each(p, &m->list_jobs) {
        struct list_job *job = container_of(p, struct list_job, link);
        if (strcmp(job->id.text, id) == 0)
            return job;
    }
    return NULL;
}

static bool is_list_job(const struct job_record *record)
{
    return record->type == JOB_TYPE_ROLLBACK || record->type == JOB_TYPE_CLONE;
}

/* A job with an unknown step belongs to a later version, and is left alone. */
static void adopt(struct manager *m, const struct job_record *record)
{
    const struct list_step *const *step =
        record->type == JOB_TYPE_ROLLBACK ? rollback_steps : clone_steps;
    while (*step && !json_text_is(record->progress, "step", (*step)->name))
        step++;

    const json_t *ids = json_object_get(record->request, "volume_ids");
    if (!*step || json_array_size(ids) > SNAPSHOT_VOLUMES_MAX)
        return;

    struct list_job *job = must_calloc(1, sizeof *job);
    *job = (struct list_job){.manager = m,
                             .step = *step,
                             .request = json_deep_copy(record->request),
                             .progress = json_deep_copy(record->progress),
                             .timer.fn = begin_pass,
                             .entered_ns = manager_now(m)};
    TEXT_SET(job->id.text, record->id);
    for (; job->n < json_array_size(ids); job->n++)
        job->volume[job->n] = group_key_parse(json_text_at(ids, job->n));

    list_push_back(&m->list_jobs, &job->link);
    sleep_for(job, 0);
}

void list_jobs_tick(struct manager *m)
{
    struct job_record record;
    for (struct catalog_cursor at = {0}; job_record_next(m->term.catalog, &at, &record);)
        if (is_list_job(&record) && record.state == JOB_RUNNING && !find_job(m, record.id))
            adopt(m, &record);
}

void list_jobs_abort(struct manager *m)
{
    list_for_each_safe(p, &m->list_jobs) {
        free_job(container_of(p, struct list_job, link));
    }
}

struct job_record list_jobs_find(const struct manager *m, enum job_type type, const char *key,
                                 const char *text)
{
    struct job_record record;
    for (struct catalog_cursor at = {0}; job_record_next(m->term.catalog, &at, &record);)
        if (record.type == type && record.state == JOB_RUNNING &&
            json_has_text(json_object_get(record.request, key), text))
            break;
    return record;
}

const char *list_jobs_obstacle(const struct manager *m, const char *id)
{
    const struct list_job *job = find_job(m, id);
    bool has_lasted =
        job && job->blocked_ns && manager_now(m) - job->blocked_ns >= REPORT_OBSTACLE_NS;
    return has_lasted ? job->obstacle.text : NULL;
}

/* Returns the names of a rollback's volumes, or those of the clones. */
static json_t *describe_volumes(const struct manager *m, const struct job_record *record)
{
    if (record->type == JOB_TYPE_CLONE)
        return json_deep_copy(json_object_get(record->request, "names"));

    const json_t *ids = json_object_get(record->request, "volume_ids");
    json_t *names = json_array();
    for (size_t i = 0; i < json_array_size(ids); i++) {
        const struct managed_volume *v = managed_peek(m, group_key_parse(json_text_at(ids, i)));
        json_array_append_new(names, json_lossy_string(v ? managed_name(v) : json_text_at(ids, i)));
    }
    return names;
}

json_t *list_jobs_describe(const struct manager *m, const struct job_record *record)
{
    json_t *o = job_describe(record);
    if (!is_list_job(record))
        return o;

    const struct list_job *job = find_job(m, record->id);
    json_object_set_new(o, "volumes", describe_volumes(m, record));
    json_object_set_new(o, "volume_ids",
                        json_deep_copy(json_object_get(record->request, "volume_ids")));
    json_put_text(o, "step", json_text(record->progress, "step"));
    json_object_set_new(o, "blocked",
                        json_text_or_null(job && job->blocked_ns ? job->obstacle.text : ""));
    if (job && record->type == JOB_TYPE_ROLLBACK)
        rollback_describe_progress(job, o);

    /* The code and the remedies of a failure. */
    json_object_update_new(o, json_deep_copy(json_object_get(record->progress, "failure")));
    return o;
}
