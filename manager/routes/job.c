/* SPDX-License-Identifier: Apache-2.0 */
/* Requests that take several steps. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "manager/routes/routes.h"

void job_fail(struct api_job *job, unsigned status, const char *code, const char *format, ...)
{
    struct why why;
    va_list args;
    va_start(args, format);
    vsnprintf(why.text, sizeof why.text, format, args);
    va_end(args);
    if (job->changed || job->change.in_doubt)
        api_fail(job->rq, 504, "outcome_unknown",
                 "the outcome of the request to %s is unknown: %s; it is safe to repeat it",
                 job->action, why.text);
    else
        api_fail(job->rq, status, code, "cannot %s: %s", job->action, why.text);
}

static void on_deadline(struct timer *timer)
{
    struct api_job *job = container_of(timer, struct api_job, deadline);
    job_fail(job, 503, "unavailable", "%s; see `qbd status`",
             job->change.group ? job->change.why.text : job->why.text);
}

static void resume(void *user)
{
    struct api_job *job = user;
    job->step(job);
}

static void on_timer(struct timer *timer)
{
    resume(container_of(timer, struct api_job, timer));
}

void *job_start(struct api_request *rq, size_t size, const char *format, ...)
{
    struct manager *m = rq->manager;
    struct api_job *job = rq->job = calloc_must(1, size);
    va_list args;
    va_start(args, format);
    vsnprintf(job->action, sizeof job->action, format, args);
    va_end(args);
    job->manager = m;
    job->rq = rq;
    job->started_ns = manager_now(m);
    job->timer.fn = on_timer;
    job->deadline.fn = on_deadline;
    list_push_back(&m->jobs, &job->link);
    timer_set(m->reactor, &job->deadline, job->started_ns + m->timing.request_ns);
    return job;
}

void job_claim(struct api_job *job, struct managed_volume *v)
{
    job->volume = v;
    v->n_jobs++;
}

void job_end(struct api_job *job)
{
    struct manager *m = job->manager;
    if (job->on_end)
        job->on_end(job);
    allocation_end(job);
    change_cancel(&job->change);
    snapshots_query_cancel(&job->query);
    rpc_cancel(m->rpc, job);
    collector_cancel(m->collector, job);
    if (m->term.catalog)
        catalog_cancel(m->term.catalog, job);
    timer_cancel(m->reactor, &job->timer);
    timer_cancel(m->reactor, &job->deadline);
    if (job->volume) {
        job->volume->n_jobs--;
        managed_wake(job->volume, 0);
    }
    if (job->volume || job->changed)
        moves_wake(m);
    job->rq->job = NULL;
    list_remove(&job->link);
    json_decref(job->result);
    free(job);
}

void jobs_abort(struct manager *m)
{
    list_for_each_safe(p, &m->jobs) {
        struct api_job *job = container_of(p, struct api_job, link);
        if (!job->without_leader || m->on_closed)
            job_fail(job, 503, "no_leader", "%s no longer leads the cluster", m->self.name);
    }
}

static void await(struct api_job *job, job_step_fn *step, const char *why)
{
    job->step = step;
    TEXT_SET(job->why.text, why);
}

void job_refresh(struct api_job *job, enum collector_depth depth, job_step_fn *step)
{
    await(job, step, "the disks have not reported in time");
    collector_refresh(job->manager->collector, depth, resume, job);
}

void job_refresh_group(struct api_job *job, uint64_t group, job_step_fn *step)
{
    await(job, step, "its disks have not reported in time");
    collector_refresh_group(job->manager->collector, group, resume, job);
}

void job_refresh_members(struct api_job *job, job_step_fn *step)
{
    await(job, step, "its disks have not reported in time");
    if (job->volume->first.next)
        collector_refresh(job->manager->collector, COLLECT_ROWS, resume, job);
    else
        collector_refresh_voters(job->manager->collector, &job->volume->first.membership, resume,
                                 job);
}

static void on_snapshots(struct snapshots_query *q, int err, const uint64_t *space)
{
    struct api_job *job = container_of(q, struct api_job, query);
    const struct managed_volume *v = managed_find(job->manager, q->volume);
    job->space = space;
    if (!v)
        job_fail(job, 404, "not_found", "the volume was deleted");
    else if (managed_knows_snapshots(v))
        resume(job);
    else
        job_fail(job, 503, "unavailable",
                 "no replica of %s answers with its snapshots; see `qbd status`", managed_name(v));
}

void job_fetch_snapshots(struct api_job *job, const struct managed_volume *v, bool wants_space,
                         job_step_fn *step)
{
    await(job, step, "no replica has sent the list of snapshots");
    job->query.wants_space = wants_space;
    job->query.done = on_snapshots;
    snapshots_query_start(&job->query, v);
}

/* jobs_abort() runs before the catalog is closed, so a job never sees a failed sync. */
static void on_synced(void *user, int err)
{
    assert(err == 0);
    resume(user);
}

void job_sync(struct api_job *job, job_step_fn *step)
{
    await(job, step, "the catalog could not be written in time");
    catalog_sync(job->manager->term.catalog, on_synced, job);
}

void job_sleep(struct api_job *job, uint64_t delay_ns, job_step_fn *step)
{
    job->step = step;
    timer_set(job->manager->reactor, &job->timer, manager_now(job->manager) + delay_ns);
}

void job_retry(struct api_job *job, job_step_fn *step, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(job->why.text, sizeof job->why.text, format, args);
    va_end(args);
    job_sleep(job, manager_backoff_ns(job->manager, job->started_ns), step);
}

void job_fail_change(struct api_job *job, const struct change *c, int err)
{
    static const struct {
        int err;
        unsigned status;
        const char *code;
    } refusals[] = {
        {-EACCES, 403, "forbidden"},  {-EIDRM, 404, "not_found"}, {-ENOENT, 404, "not_found"},
        {-EUSERS, 409, "in_use"},     {-EPERM, 409, "attached"},  {-EEXIST, 409, "name_taken"},
        {-EMLINK, 409, "has_clones"}, {-ENOSPC, 507, "no_space"}, {-EHOSTDOWN, 503, "unavailable"},
        {-EBADE, 412, "changed"},     {0, 409, "refused"}};
    size_t i = 0;
    while (refusals[i].err && refusals[i].err != err)
        i++;
    job_fail(job, refusals[i].status, refusals[i].code, "%s",
             err == -EIDRM ? "the volume was deleted" : c->why.text);
}

static void on_change_done(struct change *c, int err)
{
    struct api_job *job = c->user;
    bool deleting = strcmp(job->rq->method, "DELETE") == 0;
    if (err == 0 || (err == -EIDRM && deleting)) {
        job->changed = true;
        resume(job);
    } else {
        job_fail_change(job, c, err);
    }
}

void job_change(struct api_job *job, int (*edit)(struct change *c, struct membership *m),
                job_step_fn *step)
{
    struct managed_volume *v = job->volume;
    if (!managed_has_label(v)) {
        job_fail(job, 503, "unavailable", "no disk reports it; see `qbd status`");
        return;
    }
    if (managed_label(v)->level > LEVEL_MAX) {
        job_fail(job, 409, "refused", "its format is too new for this manager; upgrade qbd");
        return;
    }
    job->step = step;
    job->edit = edit;
    job->change.edit = request_is_conditional(job->rq) ? edit_if_expected : edit;
    job->change.done = on_change_done;
    job->change.requested = true;
    job->change.user = job;
    change_start(&job->change, &v->first);
}

static void send_result(struct api_job *job)
{
    settings_publish(job->manager);
    api_reply(job->rq, job->status, json_incref(job->result));
}

void api_reply_when_durable(struct api_request *rq, unsigned status, json_t *json)
{
    struct api_job *job =
        rq->job ? rq->job : job_start(rq, sizeof *job, "%s %s", rq->method, rq->path);
    job->changed = true;
    job->status = status;
    job->result = json;
    job_sync(job, send_result);
}
