/* SPDX-License-Identifier: Apache-2.0 */
/* The routes that only describe the cluster. Most of them poll the daemons first. */
#include <stdlib.h>

#include "manager/history/events.h"
#include "manager/routes/routes.h"
#include "manager/schedule/scheduler.h"

#define EVENTS_DEFAULT 100u
#define EVENTS_PER_REPLY_MAX 1000u

/* Returns the body, or NULL after it has ended the request. */
typedef json_t *render_fn(struct api_request *rq, const struct overview *v);

struct rendering {
    struct operation op;
    render_fn *render;
};

static void render(struct operation *op)
{
    struct overview v;
    overview_take(op->manager, &v);
    json_t *body = container_of(op, struct rendering, op)->render(op->rq, &v);
    overview_free(&v);
    if (body)
        api_reply(op->rq, 200, body);
}

static struct operation *start_rendering(struct api_request *rq, render_fn *fn)
{
    struct rendering *v = operation_start(rq, sizeof *v, "read %s", rq->path);
    v->render = fn;
    return &v->op;
}

static json_t *render_status(struct api_request *rq, const struct overview *v)
{
    json_t *status = overview_status(rq->manager, v);
    json_object_set_new(status, "page", overview_page(rq->manager, &rq->manager->self.identity));
    return status;
}

void route_get_status(struct api_request *rq)
{
    operation_refresh(start_rendering(rq, render_status), COLLECT_HEALTH, render);
}

static json_t *render_metrics(struct api_request *rq, const struct overview *v)
{
    const struct manager *m = rq->manager;
    struct health_input in = m->term.leading ? overview_with_schedules(v) : v->in;
    in.schedules = m->term.leading ? scheduler_describe(m->scheduler, m->term.catalog, "") : NULL;
    if (m->term.leading)
        in.mirrors = mirrors_judge(m->mirrors);

    rq->response.text = metrics_describe(&in);
    free(in.mirrors.at);
    json_decref(in.schedules);
    api_reply(rq, 200, NULL);
    return NULL;
}

void route_get_metrics(struct api_request *rq)
{
    struct operation *op = start_rendering(rq, render_metrics);
    op->without_leader = true;
    operation_refresh(op, COLLECT_METRICS, render);
}

static json_t *render_all_volumes(struct api_request *rq, const struct overview *v)
{
    struct volume_selection s = {.search = json_text(rq->query, "search"),
                                 .health = json_text(rq->query, "health"),
                                 .disk = json_text(rq->query, "disk"),
                                 .resyncing = request_has_flag(rq, "resyncing"),
                                 .hidden = request_has_flag(rq, "hidden"),
                                 .trash = request_has_flag(rq, "trash"),
                                 .without_trash = json_text_is(rq->query, "trash", "false"),
                                 .detailed = request_has_flag(rq, "detailed"),
                                 .sort = json_text(rq->query, "sort"),
                                 .limit = UINT32_MAX};

    if (!health_can_sort(s.sort)) {
        api_fail(rq, 400, "invalid", "volumes cannot be sorted by %.64s; see /v1/openapi.json",
                 s.sort);
        return NULL;
    }
    if (*s.health && strcmp(s.health, "healthy") != 0 && strcmp(s.health, "degraded") != 0 &&
        strcmp(s.health, "unavailable") != 0) {
        api_fail(rq, 400, "invalid",
                 "the parameter health must be healthy, degraded or unavailable");
        return NULL;
    }

    if (!request_number(rq, "base", 1, UINT64_MAX, &s.base) ||
        !request_number(rq, "offset", 0, UINT32_MAX, &s.offset) ||
        !request_number(rq, "limit", 0, UINT32_MAX, &s.limit))
        return NULL;

    rq->response.has_total = true;
    return health_volumes(&v->in, &s, &rq->response.total);
}

static json_t *render_volumes(struct api_request *rq, const struct overview *overview)
{
    if (!json_object_get(rq->query, "name"))
        return render_all_volumes(rq, overview);

    const char *name = json_text(rq->query, "name");
    const struct managed_volume *v = managed_name_owner(rq->manager, name);
    if (!v || v->record.state != RECORD_LIVE || strcmp(managed_name(v), name) != 0)
        return json_array();
    return json_pack("[o]", overview_volume(overview, v));
}

void route_list_volumes(struct api_request *rq)
{
    const struct managed_volume *v = managed_name_owner(rq->manager, json_text(rq->query, "name"));
    struct operation *op = start_rendering(rq, render_volumes);
    if (json_text_is(rq->query, "poll", "false"))
        render(op);
    else if (v)
        operation_refresh_group(op, v->id, render);
    else
        operation_refresh(op, COLLECT_HEALTH, render);
}

static json_t *render_volume(struct api_request *rq, const struct overview *overview)
{
    const struct managed_volume *v = request_volume(rq);
    return v ? overview_volume(overview, v) : NULL;
}

void route_get_volume(struct api_request *rq)
{
    const struct managed_volume *v = request_volume(rq);
    if (v)
        operation_refresh_group(start_rendering(rq, render_volume), v->id, render);
}

static json_t *render_disks(struct api_request *rq, const struct overview *v)
{
    return health_disks(&v->in);
}

void route_list_disks(struct api_request *rq)
{
    operation_refresh(start_rendering(rq, render_disks), COLLECT_HEALTH, render);
}

static json_t *render_disk(struct api_request *rq, const struct overview *v)
{
    const struct inventory_node *disk = request_disk(rq, rq->argument, false);
    return disk ? health_disk(&v->in, disk) : NULL;
}

void route_get_disk(struct api_request *rq)
{
    operation_refresh(start_rendering(rq, render_disk), COLLECT_HEALTH, render);
}

static json_t *render_hosts(struct api_request *rq, const struct overview *v)
{
    return health_hosts(&v->in);
}

void route_list_hosts(struct api_request *rq)
{
    operation_refresh(start_rendering(rq, render_hosts), COLLECT_HEALTH, render);
}

static json_t *render_host(struct api_request *rq, const struct overview *v)
{
    json_t *host = health_host(&v->in, rq->argument);
    if (!host)
        api_fail(rq, 404, "not_found", "there is no host %s; " SEE_HOSTS, rq->argument);
    return host;
}

void route_get_host(struct api_request *rq)
{
    operation_refresh(start_rendering(rq, render_host), COLLECT_HEALTH, render);
}

static json_t *render_ok_to_stop(struct api_request *rq, const struct overview *v)
{
    json_t *host = render_host(rq, v);
    if (!host)
        return NULL;

    json_decref(host);
    json_t *verdict = health_ok_to_stop(&v->in, rq->argument);
    if (request_has_flag(rq, "loss"))
        json_object_set_new(verdict, "loss", overview_host_loss(rq->manager, rq->argument));
    return verdict;
}

void route_ok_to_stop(struct api_request *rq)
{
    struct operation *op = start_rendering(rq, render_ok_to_stop);
    if (json_text_is(rq->query, "poll", "false"))
        render(op);
    else
        operation_refresh(op, COLLECT_HEALTH, render);
}

static json_t *render_orphans(struct api_request *rq, const struct overview *overview)
{
    return overview_orphans(rq->manager);
}

void route_list_orphans(struct api_request *rq)
{
    operation_refresh(start_rendering(rq, render_orphans), COLLECT_ROWS, render);
}

void route_list_events(struct api_request *rq)
{
    struct event_filter filter = {.limit = EVENTS_DEFAULT,
                                  .search = json_text(rq->query, "search"),
                                  .severity = json_text(rq->query, "severity"),
                                  .is_public = rq->role < API_OPERATOR};

    if (*filter.severity && strcmp(filter.severity, "info") != 0 &&
        strcmp(filter.severity, "warning") != 0 && strcmp(filter.severity, "error") != 0) {
        api_fail(rq, 400, "invalid", "the parameter severity must be info, warning or error");
        return;
    }

    if (request_number(rq, "before", 0, UINT64_MAX, &filter.before) &&
        request_number(rq, "after", 0, UINT64_MAX, &filter.after) &&
        request_number(rq, "volume_id", 1, UINT64_MAX, &filter.volume_id) &&
        request_number(rq, "limit", 1, EVENTS_PER_REPLY_MAX, &filter.limit))
        api_reply(rq, 200, events_list(rq->catalog, &filter));
}

void route_get_history(struct api_request *rq)
{
    api_reply(rq, 200, observer_describe_history(rq->manager));
}
