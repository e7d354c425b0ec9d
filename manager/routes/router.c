/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the route of a request, and checks the caller's role. */
#include <stdlib.h>

#include "manager/routes/routes.h"
#include "manager/schedule/restore_job.h"
#include "manager/view/inventory/reach.h"

static const struct api_route builtin[] = {
    {"GET", "/metrics", API_VIEWER, true, route_metrics},
    {"GET", "/v1/status", API_VIEWER, false, route_status},
    {"GET", "/v1/book", API_CLIENT, true, route_book},
    {"GET", "/v1/catalog", API_VIEWER, true, route_get_catalog},
    {"POST", "/v1/catalog", API_OPERATOR, true, route_found_catalog},
    {"GET", "/v1/settings", API_VIEWER, false, route_get_settings},
    {"PATCH", "/v1/settings", API_OPERATOR, false, route_set_settings},
    {"POST", "/v1/upgrade", API_OPERATOR, false, route_upgrade},
    {"GET", "/v1/volumes", API_VIEWER, false, route_list_volumes},
    {"POST", "/v1/volumes", API_CSI, false, route_create_volume},
    {"GET", "/v1/volumes/{}", API_VIEWER, false, route_get_volume},
    {"PATCH", "/v1/volumes/{}", API_CSI, false, route_change_volume},
    {"DELETE", "/v1/volumes/{}", API_CSI, false, route_delete_volume},
    {"POST", "/v1/volumes/{}/undelete", API_OPERATOR, false, route_undelete_volume},
    {"GET", "/v1/volumes/{}/move", API_VIEWER, false, route_get_move},
    {"POST", "/v1/volumes/{}/move", API_OPERATOR, false, route_move},
    {"DELETE", "/v1/volumes/{}/move", API_OPERATOR, false, route_cancel_move},
    {"POST", "/v1/volumes/{}/attachment", API_CLIENT, false, route_attach},
    {"DELETE", "/v1/volumes/{}/attachment", API_CLIENT, false, route_detach},
    {"GET", "/v1/volumes/{}/flatten", API_VIEWER, false, route_get_flatten},
    {"POST", "/v1/volumes/{}/flatten", API_CSI, false, route_flatten},
    {"DELETE", "/v1/volumes/{}/flatten", API_OPERATOR, false, route_cancel_flatten},
    {"GET", "/v1/volumes/{}/rollback", API_VIEWER, false, route_get_rollback},
    {"POST", "/v1/volumes/{}/rollback", API_OPERATOR, false, route_rollback},
    {"DELETE", "/v1/volumes/{}/rollback", API_OPERATOR, false, route_cancel_rollback},
    {"GET", "/v1/volumes/{}/snapshots", API_VIEWER, false, route_get_snapshots},
    {"POST", "/v1/volumes/{}/snapshots", API_CLIENT, false, route_create_snapshot},
    {"GET", "/v1/volumes/{}/snapshots/{}", API_VIEWER, false, route_get_snapshots},
    {"DELETE", "/v1/volumes/{}/snapshots/{}", API_CLIENT, false, route_delete_snapshot},
    {"GET", "/v1/volumes/{}/snapshots/{}/changes", API_VIEWER, false, route_get_changes},
    {"PUT", "/v1/volumes/{}/snapshots/{}/use", API_CLIENT, false, route_renew_snapshot},
    {"GET", "/v1/snapshots", API_VIEWER, false, route_list_snapshots},
    {"GET", "/v1/disks", API_VIEWER, false, route_list_disks},
    {"GET", "/v1/disks/{}", API_VIEWER, false, route_get_disk},
    {"PATCH", "/v1/disks/{}", API_OPERATOR, false, route_change_disk},
    {"DELETE", "/v1/disks/{}", API_OPERATOR, false, route_remove_disk},
    {"GET", "/v1/disks/{}/drain", API_VIEWER, false, route_get_drain},
    {"POST", "/v1/disks/{}/drain", API_OPERATOR, false, route_drain},
    {"DELETE", "/v1/disks/{}/drain", API_OPERATOR, false, route_cancel_drain},
    {"GET", "/v1/disks/{}/lost", API_VIEWER, false, route_get_lost},
    {"POST", "/v1/disks/{}/lost", API_OPERATOR, false, route_lost},
    {"DELETE", "/v1/disks/{}/lost", API_OPERATOR, false, route_cancel_lost},
    {"GET", "/v1/hosts", API_VIEWER, false, route_list_hosts},
    {"GET", "/v1/hosts/{}", API_VIEWER, false, route_get_host},
    {"PATCH", "/v1/hosts/{}", API_OPERATOR, false, route_change_host},
    {"DELETE", "/v1/hosts/{}", API_OPERATOR, false, route_remove_host},
    {"GET", "/v1/hosts/{}/ok-to-stop", API_VIEWER, false, route_ok_to_stop},
    {"POST", "/v1/hosts/{}/restart", API_OPERATOR, false, route_begin_restart},
    {"DELETE", "/v1/hosts/{}/restart", API_OPERATOR, false, route_end_restart},
    {"PUT", "/v1/hosts/{}/attachments", API_CLIENT, false, route_report_attachments},
    {"GET", "/v1/clients", API_OPERATOR, false, route_list_clients},
    {"DELETE", "/v1/clients/{}", API_OPERATOR, false, route_remove_client},
    {"GET", "/v1/schedules", API_VIEWER, false, route_list_schedules},
    {"GET", "/v1/volumes/{}/schedule", API_VIEWER, false, route_get_schedule},
    {"PUT", "/v1/volumes/{}/schedule", API_OPERATOR, false, route_set_schedule},
    {"DELETE", "/v1/volumes/{}/schedule", API_CSI, false, route_delete_schedule},
    {"GET", "/v1/backup-jobs", API_OPERATOR, false, route_list_backup_jobs},
    {"POST", "/v1/backup-jobs", API_OPERATOR, false, route_start_backup_job},
    {"GET", "/v1/backup-jobs/{}", API_OPERATOR, false, route_get_backup_job},
    {"DELETE", "/v1/backup-jobs/{}", API_OPERATOR, false, route_cancel_backup_job},
    {"GET", "/v1/orphans", API_VIEWER, false, route_list_orphans},
    {"DELETE", "/v1/orphans/{}", API_OPERATOR, false, route_delete_orphan},
    {"GET", "/v1/events", API_VIEWER, false, route_list_events},
    {"GET", "/v1/history", API_VIEWER, false, route_get_history},
    {"GET", "/v1/volumes/{}/trace", API_VIEWER, false, route_get_trace},
    {"GET", "/v1/volumes/{}/backups", API_VIEWER, false, route_list_backups},
    {"POST", "/v1/session", API_ANONYMOUS, false, route_log_in},
    {"GET", "/v1/session", API_ANONYMOUS, false, route_get_session},
    {"DELETE", "/v1/session", API_ANONYMOUS, false, route_log_out},
    {"GET", "/v1/users", API_OPERATOR, false, route_list_users},
    {"POST", "/v1/users", API_OPERATOR, false, route_add_user},
    {"PATCH", "/v1/users/{}", API_OPERATOR, false, route_change_user},
    {"DELETE", "/v1/users/{}", API_OPERATOR, false, route_delete_user},
};

struct route_table {
    const struct api_route *routes;
    size_t n;
    void *user;
    struct route_table *next;
};

void api_add_routes(struct manager *m, const struct api_route *routes, size_t n, void *user)
{
    struct route_table *table = calloc_must(1, sizeof *table);
    *table = (struct route_table){routes, n, user, m->routes};
    m->routes = table;
}

void routes_init(struct manager *m)
{
    m->client_changes = json_object();
    m->host_reports = json_object();
    api_add_routes(m, builtin, ARRAY_LEN(builtin), NULL);
}

void routes_free(struct manager *m)
{
    for (struct route_table *table; (table = m->routes); free(table))
        m->routes = table->next;
    json_decref(m->client_changes);
    json_decref(m->host_reports);
    json_decref(m->leftovers);
}

/* ---- dispatch ---- */

/* Sets the request's arguments. */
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
                            "outage_since", time_to_json(since_s)));
    } else if (name) {
        TEXT_SET(rq->response.leader, name);
        api_fail(rq, 503, "no_leader", "the request has not reached the leader %s; try again",
                 name);
    } else {
        api_fail(rq, 503, "no_leader", "no manager leads the cluster, because %s; see `qbd status`",
                 m->term.volume || m->giving_way.to
                     ? "the catalog is not open yet or has no majority"
                     : "no disk reports the catalog");
    }
}

static void refuse_role(struct api_request *rq)
{
    if (rq->role == API_ANONYMOUS)
        api_fail(rq, 401, "login_required", "%s",
                 rq->session ? "the session has ended; log in again"
                             : "this request needs a login, a token or the certificate of a host; "
                               "run the qbd command as root");
    else if (rq->user_name[0])
        api_fail(rq, 403, "forbidden", "the user %s %s, and is not allowed to %s %s", rq->user_name,
                 rq->role == API_CSI ? "has the role csi" : "is read-only", rq->method, rq->path);
    else
        api_fail(
            rq, 403, "forbidden",
            "this caller is not allowed to %s %s; run the command as root on a host with disks",
            rq->method, rq->path);
}

/* M1: a leader that is about to give way takes working disks for dead, or has a wrong clock. */
static bool leaves_to_next_leader(const struct api_request *rq, const struct api_route *route)
{
    return !route->without_leader && strcmp(rq->method, "GET") != 0 &&
           reach_find_better(rq->manager->inventory, &rq->manager->self.identity);
}

static bool changes_records(const struct api_route *route)
{
    static const char *const routes[][2] = {
        {"POST", "/v1/join"},       {"POST", "/v1/clients"},    {"DELETE", "/v1/clients/{}"},
        {"DELETE", "/v1/hosts/{}"}, {"DELETE", "/v1/disks/{}"}, {"PATCH", "/v1/settings"},
        {"POST", "/v1/upgrade"},    {"POST", "/v1/catalog"}};
    for (size_t i = 0; i < ARRAY_LEN(routes); i++)
        if (strcmp(route->method, routes[i][0]) == 0 && strcmp(route->path, routes[i][1]) == 0)
            return true;
    return false;
}

/* R1, R3: a closed manager only describes itself and renews certificates. An isolated one changes
 * no keys, removals or settings, but can pass such a request to the leader. */
static bool waits_for_hosts(const struct api_request *rq, const struct api_route *route)
{
    struct book_gate *gate = book_gate(rq->manager->book);
    book_gate_check_time(gate, manager_now(rq->manager));
    if (!route->without_leader && !rq->catalog)
        return book_gate_is_closed(gate);
    return book_gate_state(gate) != BOOK_GATE_OPEN && changes_records(route);
}

static void refuse_without_hosts(struct manager *m, struct api_request *rq)
{
    struct why reason = book_gate_reason(book_gate(m->book));
    api_fail(rq, 503, "no_leader",
             "%s cannot take this request, because %s; see `qbd status`. If most hosts are lost, "
             "run `qbd cluster start --minority` on each remaining host",
             m->self.name, rq->role == API_ANONYMOUS ? "it waits for other hosts" : reason.text);
}

static void dispatch(struct manager *m, struct api_request *rq, const struct api_route *route)
{
    rq->catalog = manager_leads(m) ? m->term.catalog : NULL;
    /* Only the leader can tell the role of a session. */
    bool role_is_known = !rq->session || rq->catalog;
    if (rq->session && rq->catalog)
        logins_identify(rq);
    if (rq->host && book_host_is_removed(m->book, rq->host)) {
        api_fail(rq, 403, "host_removed", "the host %s was removed from the cluster", rq->host);
    } else if (role_is_known && rq->role < route->role) {
        refuse_role(rq);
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
               !restore_jobs_admit(m->scheduler, rq->query)) {
        api_fail(rq, 409, "refused", "the restore job was canceled, or a new leader continues it");
    } else {
        rq->route = route;
        audit_begin(rq);
        if (rights_check(rq) && request_check_parameters(rq))
            route->handle(rq);
    }
}

void api_submit(struct manager *m, struct api_request *rq)
{
    bool path_exists = false;
    rq->manager = m;
    rq->op = NULL;
    rq->route = NULL;
    rq->user_name[0] = '\0';
    rq->response = (struct api_response){0};
    for (const struct route_table *table = m->routes; table; table = table->next) {
        for (const struct api_route *r = table->routes; r < table->routes + table->n; r++) {
            if (!path_matches(r->path, rq))
                continue;
            path_exists = true;
            if (strcmp(r->method, rq->method) == 0) {
                rq->route_user = table->user;
                dispatch(m, rq, r);
                return;
            }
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
