/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the route of a request, and checks the caller's role and the query. */
#include "manager/routes/routes.h"
#include "manager/schedule/scheduler.h"
#include "manager/inventory/reach.h"

/* A restore job adds these to each of its requests. See backup_jobs_admit(). */
#define RESTORE_PARAMETERS "restore_run checkpoint"

static bool has_word(const char *words, const char *word)
{
    for (size_t len; (len = strcspn(words, " ")); words += len + (words[len] == ' '))
        if (len == strlen(word) && memcmp(words, word, len) == 0)
            return true;
    return false;
}

/* A client that is newer than this manager may then repeat the request without the parameter that
 * the reply names. */
static void refuse_parameter(struct api_request *rq, const char *key)
{
    struct why why;
    why_set(&why, "%s %s has no parameter '%.64s' in version " QBD_VERSION "; see /v1/openapi.json",
            rq->method, rq->path, key);
    api_reply(rq, 400,
              json_pack("{s{ss so so}}", "error", "code", "invalid", "message",
                        json_lossy_string(why.text), "unknown_parameter", json_lossy_string(key)));
}

/* Refuses the parameters that a route does not know. A later version may add a condition or a
 * filter, and a manager that ignored it would delete or list more than the caller has asked for. */
static bool check_parameters(struct api_request *rq)
{
    const char *key;
    json_t *value;
    json_auto_t *expected = expect_parse(rq);
    if (expect_is_given(rq) && !json_is_object(expected)) {
        api_fail(rq, 400, "invalid", "the parameter expect must be a JSON object");
        return false;
    }

    json_object_foreach(rq->query, key, value) {
        if (has_word(rq->route->parameters, key) || has_word(RESTORE_PARAMETERS, key))
            continue;
        if (!has_word(rq->route->flags, key))
            refuse_parameter(rq, key);
        else if (!has_word("true false", json_string_value(value)))
            api_fail(rq, 400, "invalid", "the parameter %s must be true or false", key);
        else
            continue;
        return false;
    }

    return true;
}

/* Compares the request's path with a pattern in which "{}" stands for one segment. It copies those
 * segments into the request's two arguments. */
static bool path_matches(const char *pattern, struct api_request *rq)
{
    const char *path = rq->path;
    char *argument = rq->argument;
    rq->argument[0] = rq->second_argument[0] = '\0';

    for (size_t prefix; pattern[prefix = strcspn(pattern, "{")]; argument = rq->second_argument) {
        if (strncmp(pattern, path, prefix) != 0)
            return false;

        size_t len = strcspn(path + prefix, "/");
        if (len == 0 || len >= NAME_MAX_BYTES)
            return false;

        memcpy(argument, path + prefix, len);
        argument[len] = '\0';
        pattern += prefix + strlen("{}");
        path += prefix + len;
    }

    return strcmp(pattern, path) == 0;
}

/* Refuses a request that needs the leader, and names the leader if this manager knows it. */
static void refer_to_leader(struct manager *m, struct api_request *rq)
{
    const char *name = leader_name(m);
    uint64_t since_s = outage_since_s(m->outages);

    /* No manager can check a login now, so the message names no volume and no host. */
    if (since_s) {
        api_reply(rq, 503,
                  json_pack("{s{ss ss so}}", "error", "code", "no_leader", "message",
                            "volumes are unavailable, and no manager leads the cluster, which "
                            "needs a majority of the catalog's replicas; run `qbd status` on a "
                            "storage host to see the cause",
                            "outage_since", record_show_time(since_s)));
    } else if (name) {
        TEXT_SET(rq->response.leader, name);
        api_fail(rq, 503, "no_leader", "the request has not reached the leader %s; try again",
                 name);
    } else {
        api_fail(rq, 503, "no_leader", "no manager leads the cluster, because %s; " SEE_STATUS,
                 m->term.volume || m->giving_way.to
                     ? "the catalog is not open yet or has no majority"
                     : "no disk reports the catalog");
    }
}

static void refuse_role(struct api_request *rq, const struct api_route *route)
{
    if (rq->role == API_ANONYMOUS)
        api_fail(rq, 401, "login_required", "%s",
                 rq->session ? "the session has ended; log in again"
                             : "this request needs a login, a token or the certificate of a host; "
                               "run the qbd command as root");
    else if (rq->user_name[0])
        api_fail(rq, 403, "forbidden", "the user %s %s, and is not allowed to %s %s", rq->user_name,
                 rq->role == API_CSI ? "has the role csi" : "is read-only", rq->method, rq->path);
    else if (route->manages_volumes && rights_is_client_host(rq->manager->book, rq->host))
        api_fail(rq, 403, "forbidden",
                 "this caller is not allowed to %s %s; run the command as root on a host with "
                 "disks, or " DO_LET_MANAGE_VOLUMES " there",
                 rq->method, rq->path, rq->host);
    else
        api_fail(
            rq, 403, "forbidden",
            "this caller is not allowed to %s %s; run the command as root on a host with disks",
            rq->method, rq->path);
}

/* M1: a leader that is about to give way to a better manager accepts no changes. It may take
 * working disks for dead, or have a wrong clock. */
static bool leaves_to_next_leader(const struct api_request *rq, const struct api_route *route)
{
    return !route->without_leader && strcmp(rq->method, "GET") != 0 &&
           reach_find_better(rq->manager->inventory, &rq->manager->self.identity);
}

/* R1, R3: a manager that has heard too few hosts may have missed a removal. While its book gate is
 * closed, it only describes itself and renews certificates. While it is isolated, it changes no
 * keys, removals or settings, but can pass such a request to the leader. */
static bool waits_for_hosts(const struct api_request *rq, const struct api_route *route)
{
    struct book_gate *gate = book_gate(rq->manager->book);
    book_gate_check_time(gate, manager_now(rq->manager));
    if (!route->without_leader && !rq->catalog)
        return book_gate_is_closed(gate);
    return book_gate_state(gate) != BOOK_GATE_OPEN && route->changes_book;
}

static void refuse_without_hosts(struct manager *m, struct api_request *rq)
{
    struct why reason = book_gate_reason(book_gate(m->book));
    api_fail(rq, 503, "no_leader",
             "%s cannot take this request, because %s; " SEE_STATUS
             ". If most hosts are lost, " DO_START_MINORITY " on each remaining host",
             m->self.name, rq->role == API_ANONYMOUS ? "it waits for other hosts" : reason.text);
}

static void dispatch(struct manager *m, struct api_request *rq, const struct api_route *route)
{
    rq->catalog = manager_leads(m) ? m->term.catalog : NULL;

    /* Only the leader can tell the role of a session, and the rights of a client host. */
    bool role_needs_catalog = rq->session || (rq->role == API_CLIENT && route->manages_volumes);
    bool role_is_known = rq->catalog || !role_needs_catalog;
    if (rq->session && rq->catalog)
        logins_identify(rq);

    if (rq->host && book_host_is_removed(m->book, rq->host)) {
        api_fail(rq, 403, "host_removed", "the host %s was removed from the cluster", rq->host);
    } else if (role_is_known && rq->role < route->role && !rights_may_elevate(rq, route)) {
        refuse_role(rq, route);
    } else if (rq->body && !json_is_object(rq->body)) {
        api_fail(rq, 400, "invalid", "the body of the request must be a JSON object");
    } else if (strcmp(rq->method, "DELETE") == 0 && json_object_size(rq->body) > 0) {
        api_fail(rq, 400, "invalid",
                 "a DELETE request takes no body, so nothing was deleted; see /v1/openapi.json");
    } else if (m->on_closed) {
        api_fail(rq, 503, "no_leader", "%s is shutting down; try again", m->self.name);
    } else if (waits_for_hosts(rq, route)) {
        refuse_without_hosts(m, rq);
    } else if (!role_is_known || (!route->without_leader && !rq->catalog)) {
        refer_to_leader(m, rq);
    } else if (leaves_to_next_leader(rq, route)) {
        api_fail(rq, 503, "no_leader", "%s is giving way to another manager; try again",
                 m->self.name);
    } else if (rq->catalog && rq->role == API_OPERATOR &&
               !backup_jobs_admit(&m->scheduler->jobs, rq->query)) {
        api_fail(rq, 409, "refused", "the restore job was canceled, or a new leader continues it");
    } else {
        rq->route = route;
        audit_begin(rq);
        if (rights_check(rq) && check_parameters(rq))
            route->handle(rq);
    }
}

void router_submit(struct manager *m, struct api_request *rq)
{
    bool path_exists = false;

    /* A request may be submitted again, so the results of an earlier pass are cleared. */
    rq->manager = m;
    rq->role = rq->is_elevated ? API_CLIENT : rq->role;
    rq->is_elevated = false;
    rq->op = NULL;
    rq->route = NULL;
    rq->user_name[0] = '\0';
    rq->response = (struct api_response){0};

    for (const struct api_route *r = m->routes; r->path; r++) {
        if (!path_matches(r->path, rq))
            continue;
        path_exists = true;
        if (strcmp(r->method, rq->method) == 0) {
            dispatch(m, rq, r);
            return;
        }
    }

    /* During an upgrade, the leader may have routes that this manager lacks. */
    if (!manager_leads(m) && strncmp(rq->path, "/v1/", strlen("/v1/")) == 0) {
        refer_to_leader(m, rq);
        return;
    }

    api_fail(rq, path_exists ? 405 : 404, path_exists ? "method_not_allowed" : "not_found",
             "the API has no route %.16s %.200s; see /v1/openapi.json", rq->method, rq->path);
}
