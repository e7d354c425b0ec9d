/* SPDX-License-Identifier: Apache-2.0 */
/* What a caller may do beyond the role of a route (docs/reference/trust.md#trust-model). */
#include <stdio.h>

#include "base/api/property.h"
#include "base/proto/client_list.h"
#include "base/proto/draft.h"
#include "base/rpc/principal.h"
#include "manager/routes/routes.h"
#include "manager/schedule/schedule.h"

/* A change keeps the control loop and other requests away from its volume. The burst lets a host
 * attach all its volumes when it boots. */
#define CLIENT_CHANGES_BURST 1000u
#define CLIENT_CHANGE_INTERVAL_NS (200 * NS_PER_MS)
#define CLIENT_OPERATIONS_PER_VOLUME_MAX 4u
#define DELEGATED_VOLUMES_MAX (CATALOG_BLOCKS / 2)
#define DELEGATED_RECORDS_MAX (CATALOG_BLOCKS / 4 * 3) /* Of volumes and of their schedules. */

/* ---- client lists ---- */

bool rights_name_is_promised(const struct manager *m, const char *name, bool if_unknown)
{
    bool found = client_list_has(settings_default_clients(m), name);
    const struct managed_volume *v;
    for (uint32_t i = 0; !found && (v = managed_next(m, &i));) {
        if (managed_is_missing(v))
            found = if_unknown;
        else if (managed_is_wanted(v))
            found = client_list_has(label_clients(managed_label(v)), name) ||
                    label_find_attachment(managed_label(v), name, NULL);
    }
    return found;
}

bool rights_may_admit(const struct api_request *rq, const char *element)
{
    bool is_csi = rq->role == API_CSI;
    if (!rq->is_elevated && !is_csi)
        return true;

    return principal_find_host(rq->manager->book, element, &(struct node){0}) ||
           strcmp(element, CLIENT_STORAGE_LISTED) == 0 ||
           (is_csi && client_element_kind(element) == ELEMENT_CSI);
}

int rights_check_list(const struct api_request *rq, const char *before, const char *after,
                      struct why *why)
{
    json_auto_t *elements = client_list_split(after);
    for (size_t i = 0; i < json_array_size(elements); i++) {
        const char *element = json_string_value(json_array_get(elements, i));
        if (element && !client_list_has(before, element) && !rights_may_admit(rq, element))
            return why_set(why, RIGHTS_ONLY_HOSTS, element);
    }
    return 0;
}

/* ---- client hosts ---- */

static bool refuse_excess(struct api_request *rq, const char *host)
{
    api_fail(rq, 429, "too_many_requests",
             "the host %s has asked for too many changes; wait a second and try again", host);
    return false;
}

bool rights_check_rate(struct api_request *rq, const char *host)
{
    struct manager *m = rq->manager;
    uint64_t now_ns = manager_now(m);

    /* This is a token bucket. full_ns is the time at which the host has its whole burst again. */
    uint64_t full_ns = max_u64(json_count(m->client_changes, host), now_ns);
    if (full_ns >= now_ns + CLIENT_CHANGES_BURST * CLIENT_CHANGE_INTERVAL_NS)
        return refuse_excess(rq, host);

    json_put_count(m->client_changes, host, full_ns + CLIENT_CHANGE_INTERVAL_NS);
    return true;
}

static unsigned count_operations(const struct managed_volume *v, const char *host)
{
    unsigned n = 0;
    list_for_each(p, &v->manager->operations) {
        const struct operation *op = container_of(p, struct operation, link);
        n += op->volume == v && op->rq->host && strcmp(op->rq->host, host) == 0;
    }
    return n;
}

/* The handlers check the committed label. This check keeps a foreign volume from being opened. */
static bool check_client(struct api_request *rq, const struct managed_volume *v)
{
    if (v && managed_has_label(v) && !label_admits_name(managed_label(v), rq->host) &&
        !label_find_attachment(managed_label(v), rq->host, NULL)) {
        api_fail(rq, 403, "not_admitted",
                 "the client list of volume %s does not admit %s; " DO_ALLOW_CLIENT
                 " on a host with disks",
                 managed_name(v), rq->host, managed_name(v), rq->host, v->id);
        return false;
    }

    if (v && count_operations(v, rq->host) >= CLIENT_OPERATIONS_PER_VOLUME_MAX)
        return refuse_excess(rq, rq->host);
    return rights_check_rate(rq, rq->host);
}

/* The rest of the catalog stays free for the operator's records. */
static bool check_volume_count(struct api_request *rq, const char *party)
{
    if (rq->route->handle != route_create_volume && rq->route->handle != route_clone_volumes)
        return true;

    size_t n_volumes = json_object_size(catalog_all(rq->catalog, VOLUME_KIND));
    size_t n_schedules = json_object_size(catalog_all(rq->catalog, SCHEDULE_KIND));
    if (n_volumes >= DELEGATED_VOLUMES_MAX)
        api_fail(rq, 507, "no_space",
                 "the cluster has %u volumes, and %s may create no more; delete some",
                 DELEGATED_VOLUMES_MAX, party);
    else if (json_object_get(rq->body, "schedule") &&
             n_volumes + n_schedules >= DELEGATED_RECORDS_MAX)
        api_fail(rq, 507, "no_space",
                 "the cluster has %zu volumes and %zu schedules, and %s may create no more volumes "
                 "with a schedule; delete some",
                 n_volumes, n_schedules, party);
    else
        return true;
    return false;
}

/* ---- client hosts that manage volumes ---- */

bool rights_is_client_host(const struct book *book, const char *name)
{
    struct node n;
    return name && principal_find_host(book, name, &n) && n.principal.role == PRINCIPAL_CLIENT;
}

bool rights_may_elevate(const struct api_request *rq, const struct api_route *route)
{
    struct node n;
    bool may_apply = route->manages_volumes && rq->role == API_CLIENT && rq->catalog && rq->key;
    if (!may_apply || !principal_find(rq->manager->book, rq->key, &n))
        return false;

    struct host_record host = host_record_get(rq->catalog, n.host);
    return host_record_lets_manage_volumes(&host, &n);
}

/* Gives a client host that manages volumes the role of an operator for this request. It ends the
 * request if it returns false. The volume's client list does not restrict such a host. */
static bool elevate(struct api_request *rq, const struct managed_volume *v)
{
    if (v && !managed_has_label(v))
        api_fail(rq, 503, "unavailable", "no disk reports volume %s; " SEE_STATUS, managed_name(v));
    else if (json_object_get(rq->body, "csi") || (v && (managed_label(v)->flags & LABEL_CSI)))
        api_fail(rq, 403, "forbidden",
                 "a client host may not manage the volumes of the CSI driver; run the command on a "
                 "host with disks");
    else if (check_volume_count(rq, rq->host) && rights_check_rate(rq, rq->host)) {
        rq->role = API_OPERATOR;
        rq->is_elevated = true;
        return true;
    }
    return false;
}

bool rights_check_volumes(struct api_request *rq, const json_t *ids)
{
    for (size_t i = 0; rq->is_elevated && i < json_array_size(ids); i++)
        if (!elevate(rq, managed_find(rq->manager, group_key_parse(json_text_at(ids, i)))))
            return false;
    return true;
}

/* ---- the CSI driver ---- */

/* The driver sets only the parameters of a StorageClass, the claim, and the list of clients. */
static bool sets_operators_property(const struct api_request *rq)
{
    for_each_property(p) {
        bool is_for_driver = (p->traits & (PROPERTY_IN_STORAGE_CLASS | PROPERTY_OF_CLAIM)) ||
                             p->type == PROPERTY_CLIENTS;
        if (!is_for_driver && json_object_get(rq->body, p->member))
            return true;
    }
    return false;
}

/* A restore would write into a volume that has the name of its draft. */
static bool csi_exceeds_role(const struct api_request *rq)
{
    bool fences = rq->route->handle == route_attach || rq->route->handle == route_detach;
    bool forces = request_has_flag(rq, "force") || json_flag(rq->body, "force");
    if (forces && !fences)
        return true;

    bool discards = json_flag(rq->body, "shrink") || json_flag(rq->body, "zero_old_data");
    return sets_operators_property(rq) || discards ||
           (draft_reserves_name(json_text(rq->body, "name")) && !rq->is_of_job);
}

static bool check_csi(struct api_request *rq, const struct managed_volume *v)
{
    if (csi_exceeds_role(rq))
        api_fail(
            rq, 403, "forbidden",
            "a login with the role csi may not use force, shrink, zero_old_data, read_only, csi "
            "or the name of an incomplete restore; run the command on a host with disks");
    else if (v && !managed_has_label(v))
        api_fail(rq, 503, "unavailable", "no disk reports volume %s; " SEE_STATUS, managed_name(v));
    else if (v && !(managed_label(v)->flags & LABEL_CSI))
        api_fail(rq, 403, "forbidden",
                 "volume %s does not belong to the CSI driver; to hand it over, " DO_HAND_TO_CSI,
                 managed_name(v), managed_name(v));
    else
        return check_volume_count(rq, "the CSI driver");
    return false;
}

/* Returns the request's list of volumes, or NULL if its route takes only one volume. */
static const json_t *listed_subjects(const struct api_request *rq)
{
    api_handler_fn *handle = rq->route->handle;
    bool takes_list = handle == route_create_snapshots || handle == route_roll_back_volumes ||
                      handle == route_clone_volumes;
    return takes_list ? json_object_get(rq->body, "volume_ids") : NULL;
}

/* Returns the live volume number i that the request changes or clones, or NULL. */
static const struct managed_volume *find_subject(const struct api_request *rq, size_t i)
{
    const char *id = json_string_value(json_array_get(listed_subjects(rq), i));
    if (!id)
        id = rq->argument[0] ? rq->argument
                             : json_text(json_object_get(rq->body, "from"), "volume_id");

    const struct managed_volume *v =
        rq->catalog ? managed_find(rq->manager, group_key_parse(id)) : NULL;
    return v && v->record.state == RECORD_LIVE ? v : NULL;
}

static bool changes_credentials(const struct api_request *rq)
{
    static const char *const paths[] = {"/v1/tokens", "/v1/users", "/v1/clients"};
    bool found = false;
    for (size_t i = 0; i < ARRAY_LEN(paths); i++)
        found |= strncmp(rq->route->path, paths[i], strlen(paths[i])) == 0;
    return found && strcmp(rq->method, "GET") != 0;
}

bool rights_check(struct api_request *rq)
{
    /* Other credentials would outlast the expiry and the revocation of the token. */
    if (rq->token[0] && changes_credentials(rq)) {
        api_fail(rq, 403, "forbidden",
                 "a token may not change tokens, users or clients; run the command on a host with "
                 "disks");
        return false;
    }

    /* The remaining limits apply only to the changes that client hosts and the CSI driver ask for.
     */
    if (rq->role == API_OPERATOR || rq->route->role < API_CLIENT || strcmp(rq->method, "GET") == 0)
        return true;

    /* The handler refuses a longer list. */
    size_t n = max_u64(1, min_u64(json_array_size(listed_subjects(rq)), SNAPSHOT_VOLUMES_MAX));
    bool elevates = rights_may_elevate(rq, rq->route), is_allowed = true;

    /* For a volume of the CSI driver, a route that every client host may use is checked without the
     * elevation. */
    for (size_t i = 0; i < n && rq->route->role == API_CLIENT; i++) {
        const struct managed_volume *v = find_subject(rq, i);
        elevates &= !v || !(managed_label(v)->flags & LABEL_CSI);
    }

    for (size_t i = 0; is_allowed && i < n; i++) {
        const struct managed_volume *v = find_subject(rq, i);
        if (elevates)
            is_allowed = elevate(rq, v);
        else if (rq->role == API_CSI)
            is_allowed = check_csi(rq, v);
        else
            is_allowed = check_client(rq, v);
    }
    return is_allowed;
}
