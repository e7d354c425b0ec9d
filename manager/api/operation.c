/* SPDX-License-Identifier: Apache-2.0 */
/* Requests that take several steps. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "manager/api/operation.h"

#include "base/util/must.h"

void operation_fail(struct operation *op, unsigned status, const char *code, const char *format,
                    ...)
{
    struct why why;
    va_list args;
    va_start(args, format);
    vsnprintf(why.text, sizeof why.text, format, args);
    va_end(args);

    if (op->changed || op->change.in_doubt)
        api_fail(op->rq, 504, "outcome_unknown",
                 "the outcome of the request to %s is unknown: %s; it is safe to repeat it",
                 op->action, why.text);
    else
        api_fail(op->rq, status, code, "cannot %s: %s", op->action, why.text);
}

static void on_deadline(struct timer *timer)
{
    struct operation *op = container_of(timer, struct operation, deadline);
    operation_fail(op, 503, "unavailable", "%s; " SEE_STATUS,
                   op->change.group ? op->change.why.text : op->why.text);
}

static void resume(void *user)
{
    struct operation *op = user;
    op->step(op);
}

static void on_timer(struct timer *timer)
{
    resume(container_of(timer, struct operation, timer));
}

void *operation_start(struct api_request *rq, size_t size, const char *format, ...)
{
    assert(!rq->op && size >= sizeof(struct operation));
    struct manager *m = rq->manager;
    struct operation *op = rq->op = must_calloc(1, size);

    va_list args;
    va_start(args, format);
    vsnprintf(op->action, sizeof op->action, format, args);
    va_end(args);

    op->manager = m;
    op->rq = rq;
    op->started_ns = manager_now(m);
    op->timer.fn = on_timer;
    op->deadline.fn = on_deadline;

    list_push_back(&m->operations, &op->link);
    timer_set(m->reactor, &op->deadline, op->started_ns + m->timing.request_ns);
    return op;
}

void operation_bind_volume(struct operation *op, struct managed_volume *v)
{
    assert(!op->volume && !op->without_leader);
    op->volume = v;
    v->n_operations++;
}

void operation_end(struct operation *op)
{
    assert(op->rq->op == op && (!op->volume || op->volume->n_operations > 0));
    struct manager *m = op->manager;
    if (op->on_end)
        op->on_end(op);

    allocation_end(op);
    change_cancel(&op->change);
    snapshots_query_cancel(&op->query);
    rpc_cancel(m->rpc, op);
    collector_cancel(m->collector, op);
    if (m->term.catalog)
        catalog_cancel(m->term.catalog, op);
    timer_cancel(m->reactor, &op->timer);
    timer_cancel(m->reactor, &op->deadline);

    if (op->volume) {
        op->volume->n_operations--;
        managed_wake(op->volume, 0);
    }
    if (op->volume || op->changed)
        moves_wake(m);

    op->rq->op = NULL;
    list_remove(&op->link);
    json_decref(op->result);
    free(op);
}

void operations_abort(struct manager *m)
{
    list_for_each_safe(p, &m->operations) {
        struct operation *op = container_of(p, struct operation, link);
        if (!op->without_leader || m->on_closed)
            operation_fail(op, 503, "no_leader", "%s no longer leads the cluster", m->self.name);
    }
}

static void await(struct operation *op, operation_step_fn *step, const char *why)
{
    op->step = step;
    TEXT_SET(op->why.text, why);
}

void operation_refresh(struct operation *op, enum collector_depth depth, operation_step_fn *step)
{
    await(op, step, "the disks have not reported in time");
    collector_refresh(op->manager->collector, depth, resume, op);
}

void operation_refresh_group(struct operation *op, uint64_t group, operation_step_fn *step)
{
    await(op, step, "its disks have not reported in time");
    collector_refresh_group(op->manager->collector, group, resume, op);
}

void operation_refresh_members(struct operation *op, operation_step_fn *step)
{
    await(op, step, "its disks have not reported in time");
    if (op->volume->first.next)
        collector_refresh(op->manager->collector, COLLECT_ROWS, resume, op);
    else
        collector_refresh_voters(op->manager->collector, &op->volume->first.membership, resume, op);
}

static void on_snapshots(struct snapshots_query *q, int err, const uint64_t *space)
{
    struct operation *op = container_of(q, struct operation, query);
    const struct managed_volume *v = managed_find(op->manager, q->volume);
    op->space = space;

    if (!v)
        operation_fail(op, 404, "not_found", "the volume was deleted");
    else if (managed_knows_snapshots(v))
        resume(op);
    else
        operation_fail(op, 503, "unavailable",
                       "no replica of %s answers with its snapshots; " SEE_STATUS, managed_name(v));
}

void operation_fetch_snapshots(struct operation *op, const struct managed_volume *v,
                               bool wants_space, operation_step_fn *step)
{
    await(op, step, "no replica has sent the list of snapshots");
    op->query.wants_space = wants_space;
    op->query.done = on_snapshots;
    snapshots_query_start(&op->query, v);
}

/* operations_abort() runs before the catalog is closed, so an operation never sees a failed
 * sync. */
static void on_synced(void *user, int err)
{
    assert(err == 0);
    resume(user);
}

void operation_sync(struct operation *op, operation_step_fn *step)
{
    await(op, step, "the catalog could not be written in time");
    catalog_sync(op->manager->term.catalog, on_synced, op);
}

void operation_sleep(struct operation *op, uint64_t delay_ns, operation_step_fn *step)
{
    op->step = step;
    timer_set(op->manager->reactor, &op->timer, manager_now(op->manager) + delay_ns);
}

void operation_retry(struct operation *op, operation_step_fn *step, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(op->why.text, sizeof op->why.text, format, args);
    va_end(args);
    operation_sleep(op, manager_backoff_ns(op->manager, op->started_ns), step);
}

void operation_fail_change(struct operation *op, const struct change *c, int err)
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

    struct why why = c->why;
    if (op->volume)
        permission_name_remedies(op->volume, &why);
    operation_fail(op, refusals[i].status, refusals[i].code, "%s", why.text);
}

static void on_change_done(struct change *c, int err)
{
    struct operation *op = c->user;

    /* A deletion has reached its goal if the volume turns out to be deleted already. */
    bool deleting = strcmp(op->rq->method, "DELETE") == 0;
    if (err == 0 || (err == -EIDRM && deleting)) {
        op->changed = true;
        resume(op);
    } else {
        operation_fail_change(op, c, err);
    }
}

void operation_change(struct operation *op, int (*edit)(struct change *c, struct membership *m),
                      operation_step_fn *step)
{
    assert(op->volume && edit);
    struct managed_volume *v = op->volume;
    if (!managed_has_label(v)) {
        operation_fail(op, 503, "unavailable", "no disk reports it; " SEE_STATUS);
        return;
    }
    if (managed_label(v)->level > LEVEL_MAX) {
        operation_fail(op, 409, "refused", "its format is too new for this manager; upgrade qbd");
        return;
    }

    op->step = step;
    op->edit = edit;
    op->change.edit = expect_is_given(op->rq) ? expect_edit : edit;
    op->change.done = on_change_done;
    op->change.requested = true;
    op->change.user = op;
    change_start(&op->change, &v->first);
}

static void send_result(struct operation *op)
{
    settings_publish(op->manager);
    api_reply(op->rq, op->status, json_incref(op->result));
}

void api_reply_when_durable(struct api_request *rq, unsigned status, json_t *json)
{
    struct operation *op =
        rq->op ? rq->op : operation_start(rq, sizeof *op, "%s %s", rq->method, rq->path);
    op->changed = true;
    op->status = status;
    op->result = json;
    operation_sync(op, send_result);
}
