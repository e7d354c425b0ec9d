/* SPDX-License-Identifier: Apache-2.0 */
/* The routes that change and remove hosts, and take their reports. */
#include "base/rpc/principal.h"
#include "base/util/uuid.h"
#include "manager/control/revocation.h"
#include "manager/routes/routes.h"

#define REPORTED_MANAGERS_MAX 16u

static bool next_on_host(const struct book *book, const char *host, uint32_t *cursor,
                         struct node *ret)
{
    while (book_get(book, (*cursor)++, ret))
        if (!(ret->flags & NODE_REMOVED) && strcmp(ret->host, host) == 0)
            return true;
    return false;
}

static bool has_nodes(const struct book *book, const char *host)
{
    struct node n;
    return next_on_host(book, host, &(uint32_t){0}, &n);
}

static void fail_unknown(struct api_request *rq)
{
    api_fail(rq, 404, "not_found", "there is no host %s; " SEE_HOSTS, rq->argument);
}

/* Returns the changes of the host's record. */
static json_t *requested_changes(const struct api_request *rq)
{
    struct host_record record = host_record_get(rq->catalog, rq->argument);
    record.rack = json_text_or(rq->body, "rack", record.rack);

    struct party caller = request_party(rq);
    if (json_flag(rq->body, "maintenance")) {
        record.maintenance =
            (struct host_mark){true, caller.text, record_now_s(rq->manager->reactor)};
    } else if (json_object_get(rq->body, "maintenance")) {
        record.maintenance = (struct host_mark){0};
        /* This releases the turn of a host that cannot finish its restart. */
        record.restarting.is_set = false;
    }

    struct node host;
    char id[37];
    if (json_object_get(rq->body, "manages_volumes")) {
        bool may_manage = json_flag(rq->body, "manages_volumes") &&
                          principal_find_host(rq->manager->book, rq->argument, &host);
        record.manages_volumes = may_manage ? uuid_format(&host.identity, id) : "";
    }
    return host_record_changes(rq->catalog, rq->argument, &record);
}

static void store_changes(struct api_request *rq)
{
    json_auto_t *changes = requested_changes(rq);
    if (!proposal_store(rq, HOST_KIND, rq->argument, changes))
        return;

    struct overview v;
    overview_take(rq->manager, &v);
    api_reply_when_durable(rq, 200, health_host(&v.in, rq->argument));
    overview_free(&v);
}

/* Sets the maintenance mark only if no other host has the turn to stop. A host that is already down
 * needs no turn, because its mark only pauses the healing. */
static void take_turn(struct operation *op)
{
    struct api_request *rq = op->rq;
    const char *host = rq->argument;

    struct overview v;
    overview_take(op->manager, &v);
    bool needs_turn = json_flag(rq->body, "maintenance") && !json_flag(rq->body, "force") &&
                      !host_record_get(op->manager->term.catalog, host).maintenance.is_set &&
                      !health_host_is_down(&v.in, host);
    struct advice obstacle = needs_turn ? health_turn_obstacle(&v.in, host) : (struct advice){""};
    json_auto_t *verdict = health_ok_to_stop(&v.in, host);
    overview_free(&v);

    if (!has_nodes(op->manager->book, host))
        fail_unknown(rq);
    else if (*obstacle.s)
        api_fail(rq, 409, "refused", "%s; to stop both hosts anyway, " DO_FORCE, obstacle.s);
    else if (expect_verify(rq, json_incref(verdict)))
        store_changes(rq);
}

void route_change_host(struct api_request *rq)
{
    const char *rack = "";
    int maintenance = 0, force, manages;

    if (!has_nodes(rq->manager->book, rq->argument)) {
        fail_unknown(rq);
        return;
    }

    if (!request_unpack(rq, "{s?b s?b s?s s?b}", "maintenance", &maintenance, "force", &force,
                        "rack", &rack, "manages_volumes", &manages) ||
        (*rack && !request_check_name(rq, "rack", rack)))
        return;

    if (json_object_get(rq->body, "manages_volumes") &&
        !rights_is_client_host(rq->manager->book, rq->argument))
        api_fail(rq, 409, "refused", "%s is a storage host, which always has an operator's rights",
                 rq->argument);
    else if (maintenance || expect_is_given(rq))
        operation_refresh(
            operation_start(rq, sizeof(struct operation), "change host %s", rq->argument),
            COLLECT_HEALTH, take_turn);
    else
        store_changes(rq);
}

static bool has_manager_elsewhere(const struct manager *m, const char *host)
{
    const struct inventory_nodes *all = &m->inventory->managers;
    bool found = strcmp(m->self.host, host) != 0;
    for (uint32_t i = 0; !found && i < all->n; i++)
        found = all->at[i]->up && strcmp(all->at[i]->node.host, host) != 0;
    return found;
}

/* Returns a Removal (openapi.json). */
static json_t *remove_nodes(struct manager *m, const char *host)
{
    struct node n;
    json_t *removal = revocation_new(host);
    json_object_set_new(removal, "has_authority_key", json_false());

    for (uint32_t cursor = 0; principal_next(m->book, &cursor, &n);)
        if (strcmp(n.host, host) == 0)
            node_revoke(m, &n, removal);
    for (uint32_t i = 0; next_on_host(m->book, host, &i, &n);)
        node_remove(m, &n.identity);
    return removal;
}

/* The rest of the request's time is left for the removal itself. */
static bool removal_may_wait(const struct operation *op)
{
    return manager_now(op->manager) < op->started_ns + op->manager->timing.request_ns * 2 / 3;
}

/* The leader learns of a new manager only a moment after its host's join or promotion. A demoted
 * host counts too, because it keeps the role and may have been promoted again. */
static bool waits_for_manager(const struct operation *op, const char *host)
{
    struct node n;
    for (uint32_t cursor = 0; principal_next(op->manager->book, &cursor, &n);)
        if (n.principal.role == PRINCIPAL_MANAGER && strcmp(n.host, host) != 0)
            return removal_may_wait(op);
    return false;
}

/* R4: a client host needs half of the managers that it knows, so it must learn of one removal
 * before the next. It gets only a few seconds, because it must not protect a stolen host. */
static bool waits_for_client_hosts(const struct operation *op, const char *host)
{
    const struct manager *m = op->manager;
    struct node n;
    if (!removal_may_wait(op))
        return false;

    for (uint32_t cursor = 0; principal_next(m->book, &cursor, &n);) {
        struct host_record record = host_record_get(m->term.catalog, n.host);
        if (n.principal.role == PRINCIPAL_CLIENT && health_knows_managers(m->book, &record, "") &&
            !health_knows_managers(m->book, &record, host))
            return true;
    }
    return false;
}

static void remove_host(struct operation *op)
{
    struct api_request *rq = op->rq;
    struct manager *m = op->manager;
    const char *host = rq->argument;

    for (uint32_t i = 0; i < m->inventory->disks.n; i++) {
        const struct inventory_node *disk = m->inventory->disks.at[i];
        if (strcmp(disk->node.host, host) == 0 && !disks_prepare_removal(op, disk, remove_host))
            return;
    }

    /* The removal may wait a short time for another manager to appear, or for the client hosts to
     * learn of the remaining managers. */
    bool has_successor = has_manager_elsewhere(m, host);
    if (has_successor ? waits_for_client_hosts(op, host) : waits_for_manager(op, host)) {
        operation_sleep(op, m->timing.request_ns / 50, remove_host);
        return;
    }

    /* The cluster must keep a manager. */
    if (!has_successor) {
        operation_fail(op, 409, "refused",
                       "no other host runs a manager; start one, or run `qbd host promote` on a "
                       "host that stays");
        return;
    }

    struct host_record record = host_record_get(m->term.catalog, host);
    record.is_removed = true;
    if (!request_check_stored(rq, host_record_save(m->term.catalog, host, &record)))
        return;

    log_info("host %s was removed from the cluster", host);
    json_t *removal = remove_nodes(m, host);
    managed_wake_all(m);
    principals_announce_and_reply(rq, host, 200, removal);
}

/* A leader that removes its own host may be refused before it has written the host's record. Only
 * the address book then has the removal, and the request is repeated. */
void route_remove_host(struct api_request *rq)
{
    if (has_nodes(rq->manager->book, rq->argument) ||
        book_host_is_removed(rq->manager->book, rq->argument) ||
        host_record_get(rq->catalog, rq->argument).exists)
        operation_refresh(
            operation_start(rq, sizeof(struct operation), "remove host %s", rq->argument),
            COLLECT_HEALTH, remove_host);
    else
        fail_unknown(rq);
}

static void keep_report(struct manager *m, const char *host, json_t *body)
{
    const struct host_report *report =
        host_reports_put(&m->host_reports, host, body, manager_now(m));

    /* The next leader must know that this host's silence has a meaning. If the catalog is full, the
     * next report tries again. */
    struct host_record record = host_record_get(m->term.catalog, host);
    if (report->n_attachments > 0 && !record.has_reported) {
        record.has_reported = true;
        (void)!host_record_save(m->term.catalog, host, &record);
    }
}

/* Returns the names of the host's disks that do not answer. The host then checks their drives. */
static json_t *silent_disks(const struct inventory_nodes *disks, const char *host)
{
    json_t *names = json_array();
    for (uint32_t i = 0; i < disks->n; i++) {
        const struct inventory_node *n = disks->at[i];
        if (n->polled && !n->up && !inventory_is_removed(n) && strcmp(n->node.host, host) == 0)
            json_array_append_new(names, json_string(n->node.name));
    }
    return names;
}

/* The catalog keeps the list, because a host that knows no manager can no longer report. If the
 * catalog is full, the next report tries again. */
static void keep_managers(struct manager *m, const char *host, json_t *reported)
{
    json_auto_t *keys = json_array();
    for (size_t i = 0; i < min_u64(json_array_size(reported), REPORTED_MANAGERS_MAX); i++) {
        struct uuid key = record_decode_id(json_array_get(reported, i));
        json_array_append_new(keys, record_encode_id(&key));
    }

    struct host_record record = host_record_get(m->term.catalog, host);
    if (json_equal(keys, record.managers))
        return;
    record.managers = keys;
    (void)!host_record_save(m->term.catalog, host, &record);
}

void route_report_attachments(struct api_request *rq)
{
    const char *host = rq->argument, *version = "";
    json_t *volumes, *findings = NULL, *managers = NULL;
    rq->without_event = true;
    if (!request_unpack(rq, "{so s?o s?s s?o}", "volumes", &volumes, "findings", &findings,
                        "version", &version, "managers", &managers))
        return;

    if (rq->role != API_OPERATOR && (!rq->host || strcmp(rq->host, host) != 0)) {
        api_fail(rq, 403, "forbidden", "a host may report only its own attachments");
    } else if (!json_is_object(volumes)) {
        api_fail(rq, 400, "invalid", "volumes must be an object; see /v1/openapi.json");
    } else if (!has_nodes(rq->manager->book, host)) {
        fail_unknown(rq);
    } else {
        keep_report(rq->manager, host, rq->body);
        if (json_is_array(managers))
            keep_managers(rq->manager, host, managers);
        api_reply(
            rq, 200,
            json_pack("{so}", "silent_disks", silent_disks(&rq->manager->inventory->disks, host)));
    }
}
