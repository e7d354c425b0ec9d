/* SPDX-License-Identifier: Apache-2.0 */
/* The routes that change and remove hosts. */
#include "manager/routes/routes.h"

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
    api_fail(rq, 404, "not_found", "there is no host %s; see `qbd host list`", rq->argument);
}

void route_change_host(struct api_request *rq)
{
    const char *rack = "";
    int maintenance;
    if (!has_nodes(rq->manager->book, rq->argument)) {
        fail_unknown(rq);
        return;
    }
    if (!request_unpack(rq, "{s?b s?s}", "maintenance", &maintenance, "rack", &rack) ||
        (*rack && !request_check_name(rq, "rack", rack)))
        return;
    json_t *changes = json_deep_copy(rq->body);
    /* This releases the turn of a host that cannot finish its restart. */
    if (json_is_false(json_object_get(changes, "maintenance")))
        json_object_set_new(changes, "restarting", json_null());
    if (!request_check_stored(rq, catalog_update(rq->catalog, "host", rq->argument, changes)))
        return;
    struct view v;
    view_take(rq->manager, &v);
    api_reply_when_durable(rq, 200, health_host(&v.in, rq->argument));
    view_free(&v);
}

static bool has_manager_elsewhere(const struct manager *m, const char *host)
{
    const struct inventory_nodes *all = &m->inventory->managers;
    bool found = strcmp(m->self.host, host) != 0;
    for (uint32_t i = 0; !found && i < all->n; i++)
        found = all->at[i]->up && strcmp(all->at[i]->node.host, host) != 0;
    return found;
}

static void remove_nodes(struct manager *m, const char *host)
{
    struct node n;
    for (uint32_t i = 0; next_on_host(m->book, host, &i, &n);)
        node_remove(m, &n.identity);
}

static void remove_host(struct api_job *job)
{
    struct api_request *rq = job->rq;
    struct manager *m = job->manager;
    const char *host = rq->argument;
    for (uint32_t i = 0; i < m->inventory->disks.n; i++) {
        const struct inventory_node *disk = m->inventory->disks.at[i];
        if (strcmp(disk->node.host, host) == 0 && !request_check_unused(rq, disk))
            return;
    }
    if (!has_manager_elsewhere(m, host)) {
        job_fail(job, 409, "refused", "no other host runs a manager; start or join one first");
        return;
    }
    /* The tokens come first, so that no crash leaves them valid after the removal. */
    json_t *removal = party_revoke(m->term.catalog, "host", host);
    bool has_key = false;
    struct node n;
    for (uint32_t i = 0; next_on_host(m->book, host, &i, &n);)
        has_key |= node_is_principal(&n) && n.principal.role == PRINCIPAL_MANAGER;
    json_object_set_new(removal, "has_authority_key", json_boolean(has_key));
    json_t *changes = json_pack("{sb}", "removed", true);
    if (!request_check_stored(rq, catalog_update(m->term.catalog, "host", host, changes))) {
        json_decref(removal);
        return;
    }
    log_info("host %s was removed from the cluster", host);
    remove_nodes(m, host);
    managed_wake_all(m);
    api_reply_when_announced(rq, host, 200, removal);
}

void route_remove_host(struct api_request *rq)
{
    if (has_nodes(rq->manager->book, rq->argument) ||
        catalog_get(rq->catalog, "host", rq->argument))
        job_refresh(job_start(rq, sizeof(struct api_job), "remove host %s", rq->argument),
                    COLLECT_HEALTH, remove_host);
    else
        fail_unknown(rq);
}
