/* SPDX-License-Identifier: Apache-2.0 */
/* The routes that export and apply the configuration (docs/internals/configuration.md).
 *
 * Invariants:
 * - Nothing changes unless the whole document is valid, and its plan is the one that the caller
 *   has named.
 * - Each change is a request of the caller to an existing route, with that route's checks and its
 *   event. It is sent only if its subject is still as the plan has found it.
 * - The reply has each change of the plan exactly once: as done, as failed or as left.
 *
 * A large plan outlasts a request, so each request makes only a part of it. */
#include <inttypes.h>
#include <stdlib.h>

#include "base/proto/client_list.h"
#include "base/rpc/principal.h"
#include "base/util/must.h"
#include "base/util/units.h"
#include "manager/config/plan.h"
#include "manager/jobs/calls.h"
#include "manager/watch/coverage.h"

#include <route_handlers.h>

/* More concurrent creations would only wait for each other in the catalog and on the disks. */
#define BATCH_MAX 16u
static_assert(BATCH_MAX <= SNAPSHOT_VOLUMES_MAX, "struct calls has room for a batch");

struct application {
    struct operation op;
    struct config_plan plan;
    json_t *done, *failed, *warnings;
    bool has_changed; /* A change has taken effect, or may have. */

    /* The batch has the changes of the plan from `next` on. */
    size_t next;
    unsigned n_batch;
    struct calls *calls;
    bool is_open[BATCH_MAX];    /* The outcome of the change is not known yet. */
    bool is_created[BATCH_MAX]; /* Its new volume exists, and gets its further properties. */
};

void route_get_config(struct api_request *rq)
{
    struct manager *m = rq->manager;
    api_reply(rq, 200,
              request_has_flag(rq, "identities") ? config_export_with_identities(m)
                                                 : config_export(m));
}

/* ---- outcomes ---- */

static json_t *change_at(const struct application *a, unsigned i)
{
    return json_array_get(a->plan.changes, a->next + i);
}

static bool is_creation(const json_t *change, const char *kind)
{
    return json_text_is(change, "kind", kind) && json_text_is(change, "action", "create");
}

static void warn_of_first_backups(struct application *a)
{
    json_auto_t *first = coverage_describe_first_backups(a->op.manager);
    if (json_count(first, "data_bytes") > 0)
        json_array_append_new(a->warnings,
                              json_sprintf("the first backups of the default schedule will copy "
                                           "about %s",
                                           units_size(json_count(first, "data_bytes")).s));
}

static void succeed(struct application *a, unsigned i)
{
    a->is_open[i] = false;
    a->has_changed = true;
    json_array_append(a->done, change_at(a, i));
    if (json_object_get(json_object_get(change_at(a, i), "after"), DEFAULT_SCHEDULE))
        warn_of_first_backups(a);
    if (is_creation(change_at(a, i), "user"))
        json_array_append_new(a->warnings,
                              json_sprintf("the user %s cannot log in until you set a password",
                                           json_text(change_at(a, i), "name")));
}

/* Takes the reference to `error`. */
static void fail(struct application *a, unsigned i, json_t *error)
{
    json_t *change = json_copy(change_at(a, i));
    a->is_open[i] = false;
    a->has_changed |= a->is_created[i] || json_text_is(error, "code", "outcome_unknown");

    json_object_set_new(change, "error", error);
    json_array_append_new(a->failed, change);
    if (a->is_created[i])
        json_array_append_new(a->warnings,
                              json_sprintf("the volume %s was created, but may lack some of its "
                                           "properties",
                                           json_text(change, "name")));
}

static json_t *error_of(const char *code, const char *message)
{
    return json_pack("{ss ss}", "code", code, "message", message);
}

/* ---- the requests ---- */

/* Returns the present state of the change's subject, or NULL if it does not exist. */
static json_t *describe_subject(struct manager *m, const json_t *change)
{
    const char *name = json_text(change, "name");
    if (json_text_is(change, "kind", "settings"))
        return settings_describe(m);
    if (json_text_is(change, "kind", "template"))
        return config_describe_template(m->term.catalog, name);
    if (json_text_is(change, "kind", "user"))
        return config_describe_user(m->term.catalog, name);
    if (json_text_is(change, "kind", "volume"))
        return config_describe_volume(config_find_volume(m, name));

    const struct managed_volume *v = config_find_volume(m, json_text(change, "volume"));
    return v ? config_describe_schedule(v, name) : NULL;
}

static bool is_as_planned(struct manager *m, const json_t *change)
{
    json_auto_t *present = describe_subject(m, change);
    json_t *before = json_object_get(change, "before"), *value;
    if (!before || !present)
        return !before && !present;
    if (json_text_is(change, "kind", "template") || json_text_is(change, "kind", "schedule"))
        return json_equal(before, present);

    const char *key;
    json_object_foreach(before, key, value) {
        const json_t *found = json_object_get(present, key);
        if (!json_equal(value, found ? found : json_null()))
            return false;
    }
    return true;
}

/* Takes the reference to `body`, which may be NULL. */
static struct api_request *new_request(struct application *a, unsigned i, const char *method,
                                       json_t *body)
{
    struct api_request *rq = calls_add_for(a->calls, i, method, a->op.rq);
    rq->body = body;
    return rq;
}

static void create_volume(struct application *a, unsigned i, json_t *body)
{
    for_each_property(p)
        if (!(p->traits & PROPERTY_AT_CREATION))
            json_object_del(body, p->member);
    json_put_text(body, "name", json_text(change_at(a, i), "name"));
    calls_submit(new_request(a, i, "POST", body), "/v1/volumes");
}

static void change_volume(struct application *a, unsigned i, const struct managed_volume *v,
                          json_t *body)
{
    /* The route would otherwise add this element, and the list would not become the wanted one. */
    const json_t *clients = json_object_get(body, "clients");
    bool lifts_limit =
        json_array_size(clients) > 0 && !json_has_text(clients, CLIENT_STORAGE_LISTED) &&
        principal_list_limits_storage(v->manager->book, label_clients(managed_label(v)));
    if (lifts_limit)
        json_object_set_new(body, "remove_clients", json_pack("[s]", CLIENT_STORAGE_LISTED));
    calls_submit(new_request(a, i, "PATCH", body), "/v1/volumes/%" PRIu64, v->id);
}

/* Returns the ids of the volumes of a change of a schedule, or NULL if one has been deleted. */
static json_t *find_volume_ids(struct manager *m, const json_t *change)
{
    json_t *list = json_object_get(json_object_get(change, "after"), "volumes");
    json_auto_t *names = list ? json_incref(list) : json_pack("[s]", json_text(change, "volume"));
    json_auto_t *ids = json_array();
    for (size_t i = 0; i < json_array_size(names); i++) {
        const struct managed_volume *v = config_find_volume(m, json_text_at(names, i));
        if (!v)
            return NULL;
        json_array_append_new(ids, json_string(group_key(v->id).text));
    }
    return json_incref(ids);
}

static void set_schedule(struct application *a, unsigned i, json_t *body)
{
    const json_t *change = change_at(a, i);
    json_t *ids = find_volume_ids(a->op.manager, change);
    if (!ids) {
        json_decref(body);
        fail(a, i, error_of("changed", "its volume has been deleted or renamed meanwhile"));
        return;
    }

    bool follows_template = json_flag(body, "template");
    json_object_del(body, "template");
    json_object_del(body, "volumes");
    json_object_set_new(body, "volume_ids", ids);

    struct api_request *rq = new_request(a, i, "PUT", body);
    rq->query =
        json_pack("{ss}", follows_template ? "template" : "name", json_text(change, "name"));
    calls_submit(rq, "/v1/volumes/%" PRIu64 "/schedule",
                 config_find_volume(a->op.manager, json_text(change, "volume"))->id);
}

static void add_user(struct application *a, unsigned i, json_t *body)
{
    json_put_text(body, "name", json_text(change_at(a, i), "name"));
    struct api_request *rq = new_request(a, i, "POST", body);
    rq->is_of_job = true; /* Only such a request may lack the password. */
    calls_submit(rq, "/v1/users");
}

static void send_change(struct application *a, unsigned i)
{
    struct manager *m = a->op.manager;
    const json_t *change = change_at(a, i);
    const char *name = json_text(change, "name");
    if (!is_as_planned(m, change)) {
        fail(a, i, error_of("changed", "another request has changed it meanwhile"));
        return;
    }

    json_t *body = json_deep_copy(json_object_get(change, "after"));
    if (json_text_is(change, "kind", "settings"))
        calls_submit(new_request(a, i, "PATCH", body), "/v1/settings");
    else if (json_text_is(change, "kind", "pause"))
        calls_submit(new_request(a, i, "PUT", body), "/v1/backup-pause");
    else if (json_text_is(change, "kind", "template"))
        calls_submit(new_request(a, i, "PUT", body), "/v1/schedule-templates/%s", name);
    else if (json_text_is(change, "kind", "schedule"))
        set_schedule(a, i, body);
    else if (json_text_is(change, "kind", "user"))
        add_user(a, i, body);
    else if (is_creation(change, "volume"))
        create_volume(a, i, body);
    else
        change_volume(a, i, config_find_volume(m, name), body);
}

/* Sets those properties of a new volume that its creation could not take. */
static void complete_volume(struct application *a, unsigned i)
{
    const json_t *change = change_at(a, i);
    const struct managed_volume *v = config_find_volume(a->op.manager, json_text(change, "name"));
    json_auto_t *present = config_describe_volume(v);
    json_auto_t *rest = config_plan_difference(present, json_object_get(change, "after"));

    a->is_created[i] = true;
    if (!v)
        fail(a, i, error_of("changed", "it has been deleted or renamed meanwhile"));
    else if (json_object_size(rest) > 0)
        change_volume(a, i, v, json_deep_copy(rest));
    else
        succeed(a, i);
}

/* ---- the reply ---- */

/* Returns the value of the parameter `plan` for these changes. */
static json_t *identify(const json_t *changes, const json_t *accept)
{
    char *text = json_dumps(changes, JSON_COMPACT | JSON_SORT_KEYS);
    if (!text)
        must_fail();
    json_t *id =
        json_sprintf("%016" PRIx64 "-%s", book_hash(text, strlen(text)), json_string_value(accept));
    free(text);
    return id;
}

/* Returns a ConfigResult (openapi.json) in which nothing is done. */
static json_t *describe_plan(const struct config_plan *plan, json_t *changes)
{
    bool has_changes = json_array_size(changes) > 0;
    return json_pack("{sb sb s[] s[] sO sO sO s[] so}", "changed", has_changes, "complete",
                     !has_changes, "done", "failed", "changes", changes, "reductions",
                     plan->reductions, "notes", plan->notes, "warnings", "plan",
                     identify(changes, plan->accept));
}

static void reply(struct application *a)
{
    json_auto_t *left = json_array();
    for (size_t i = a->next; i < json_array_size(a->plan.changes); i++)
        json_array_append(left, json_array_get(a->plan.changes, i));

    /* The next request must find exactly the changes that are left, with their own reductions. */
    struct config_plan rest = {0};
    bool has_rest =
        json_array_size(left) > 0 && config_plan_make(a->op.rq, &rest, &(struct why){0}) == 0;
    json_t *result = describe_plan(has_rest ? &rest : &a->plan, left);
    config_plan_free(&rest);

    bool is_complete = json_array_size(left) + json_array_size(a->failed) == 0;
    json_object_update_new(result,
                           json_pack("{sb sb sO sO sO sO}", "changed", a->has_changed, "complete",
                                     is_complete, "done", a->done, "failed", a->failed, "notes",
                                     a->plan.notes, "warnings", a->warnings));
    api_reply(a->op.rq, 200, result);
}

/* ---- batches ---- */

static void take_warnings(struct application *a, const json_t *change, const json_t *reply)
{
    const json_t *texts = json_object_get(reply, "warnings");
    for (size_t k = 0; k < json_array_size(texts); k++)
        json_array_append_new(a->warnings,
                              json_sprintf("%s %s: %s", json_text(change, "kind"),
                                           json_text(change, "name"), json_text_at(texts, k)));
}

/* Returns true if the change has created a volume, and therefore stays open. */
static bool take_response(struct application *a, unsigned i, const struct api_response *response)
{
    if (response->status == 0) {
        fail(a, i,
             error_of("outcome_unknown", "it has not ended in time, and may still take effect"));
        return false;
    }
    if (response->status >= 400) {
        fail(a, i, json_deep_copy(json_object_get(response->json, "error")));
        return false;
    }

    take_warnings(a, change_at(a, i), response->json);
    if (is_creation(change_at(a, i), "volume") && !a->is_created[i])
        return true;
    succeed(a, i);
    return false;
}

static void start_batch(struct application *a);

static void on_answers(void *user)
{
    struct application *a = user;
    bool has_new_volume = false;
    for (unsigned i = 0; i < a->n_batch; i++)
        if (a->is_open[i])
            has_new_volume |= take_response(a, i, calls_response(a->calls, i));

    calls_free(a->calls);
    a->calls = calls_new(a->op.manager);
    if (!has_new_volume) {
        a->next += a->n_batch;
        start_batch(a);
        return;
    }

    for (unsigned i = 0; i < a->n_batch; i++)
        if (a->is_open[i])
            complete_volume(a, i);
    calls_wait(a->calls, on_answers, a);
}

/* The reply must come before the deadline of the operation, which could not say what is done. */
static void on_overdue(struct operation *op)
{
    struct application *a = container_of(op, struct application, op);
    for (unsigned i = 0; i < a->n_batch; i++) {
        if (!a->is_open[i] || !take_response(a, i, calls_response(a->calls, i)))
            continue;
        a->is_created[i] = true;
        fail(a, i, error_of("unavailable", "the request has run out of time"));
    }

    a->next += a->n_batch;
    reply(a);
}

/* Changes of one kind do not depend on each other. Those of the settings do. */
static unsigned count_batch(const struct application *a)
{
    const char *kind = json_text(change_at(a, 0), "kind");
    unsigned n = 1;
    while (n < BATCH_MAX && strcmp(kind, "settings") != 0 &&
           json_text_is(change_at(a, n), "kind", kind))
        n++;
    return n;
}

static void start_batch(struct application *a)
{
    struct manager *m = a->op.manager;
    bool has_time = a->next == 0 || manager_now(m) - a->op.started_ns < m->timing.request_ns / 4;
    if (!change_at(a, 0) || json_array_size(a->failed) > 0 || !has_time) {
        reply(a);
        return;
    }

    a->op.changed = true; /* If the term ends now, the outcome is unknown. */
    a->n_batch = count_batch(a);
    for (unsigned i = 0; i < a->n_batch; i++) {
        a->is_open[i] = true;
        a->is_created[i] = false;
        send_change(a, i);
    }
    calls_wait(a->calls, on_answers, a);
}

static void end_application(struct operation *op)
{
    struct application *a = container_of(op, struct application, op);
    calls_free(a->calls);
    config_plan_free(&a->plan);
    json_decref(a->done);
    json_decref(a->failed);
    json_decref(a->warnings);
}

/* Returns true if the reductions of the plan depend on who writes to a volume. */
static bool may_cut_off_writers(const struct config_plan *plan)
{
    for (size_t i = 0; i < json_array_size(plan->changes); i++) {
        const json_t *change = json_array_get(plan->changes, i);
        const json_t *after = json_object_get(change, "after");
        bool changes_access = json_object_get(after, "clients") || json_flag(after, "read_only") ||
                              json_text_is(after, "require-tls", "on");
        if (changes_access && json_text_is(change, "action", "change"))
            return true;
    }
    return false;
}

/* It ends the request if it returns false. */
static bool make_plan(struct application *a)
{
    struct why why;
    config_plan_free(&a->plan);
    if (config_plan_make(a->op.rq, &a->plan, &why) == 0)
        return true;

    api_fail(a->op.rq, 400, "invalid", "%s", why.text);
    return false;
}

static void follow_plan(struct application *a)
{
    struct manager *m = a->op.manager;
    struct api_request *rq = a->op.rq;
    json_auto_t *id = identify(a->plan.changes, a->plan.accept);
    const json_t *confirmed = json_object_get(rq->query, "plan");
    uint64_t overdue_ns = a->op.started_ns + m->timing.request_ns / 10 * 9;

    if (confirmed && !json_equal(confirmed, id)) {
        operation_fail(&a->op, 412, "changed", "the cluster has changed since the plan was made");
    } else if (request_has_flag(rq, "dry_run")) {
        api_reply(rq, 200, describe_plan(&a->plan, a->plan.changes));
    } else {
        a->calls = calls_new(m);
        operation_sleep(&a->op, minus_u64(overdue_ns, manager_now(m)), on_overdue);
        start_batch(a);
    }
}

static void plan_with_present_writers(struct operation *op)
{
    struct application *a = container_of(op, struct application, op);
    struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(op->manager, &i));)
        group_follow_reports(&v->first);

    if (make_plan(a))
        follow_plan(a);
}

void route_apply_config(struct api_request *rq)
{
    struct application *a = operation_start(rq, sizeof *a, "apply the configuration");
    a->op.on_end = end_application;
    a->done = json_array();
    a->failed = json_array();
    a->warnings = json_array();
    rq->without_event = true; /* Each change has its own. */

    if (!make_plan(a))
        return;

    /* Clients connect and take the writer's lock without the manager, so only a poll shows them. */
    if (may_cut_off_writers(&a->plan))
        operation_refresh(&a->op, COLLECT_PROBLEMS, plan_with_present_writers);
    else
        follow_plan(a);
}
