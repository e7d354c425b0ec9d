/* SPDX-License-Identifier: Apache-2.0 */
/* Every request is answered at once from memory. */
#include "manager/listener.h"

#include <stdlib.h>

#include "base/discovery/discovery.h"
#include "base/rpc/findings.h"
#include "base/util/must.h"
#include "manager/config/keeper.h"
#include "manager/control/control.h"
#include "manager/routes/routes.h"
#include "manager/inventory/reach.h"
#include "manager/schedule/target_test.h"

#define CALLERS_MAX 8192u

struct manager_caller {
    struct caller caller;
    bool announced; /* It has sent BOOK. */
};

/* A disk that has just started waits for a poll, which checks its stamps. It may have restarted
 * between two polls, so the first request of each connection causes one. */
static void on_book(struct caller *c, const struct msg *request)
{
    struct manager *m = container_of(c->server, struct manager, server);
    struct manager_caller *from = container_of(c, struct manager_caller, caller);
    const struct uuid *sender = &request->u.book->sender.identity;
    const struct inventory_node *known = inventory_find_node(m->inventory, sender);

    /* R6: the leader records which daemons know of all removed keys. */
    bool has_saved_removals = exchange_answer(m->book, &c->peer, request);
    if (has_saved_removals)
        late_note_saved_removals(m, &c->identity);

    /* The address of a cloned host changes back quickly, and the inventory must see each change. */
    collector_read_book(m->collector);

    bool needs_poll = !from->announced || !known || !known->up;
    if (!uuid_is_zero(sender) && needs_poll)
        collector_poll(m->collector, sender);
    from->announced = true;
}

static void add_found(struct find_reply *reply, const struct managed_volume *v, const char *name)
{
    const struct label *label = v ? managed_label(v) : NULL;
    if (!v || (label->flags & LABEL_CATALOG) || v->record.state == RECORD_DELETED)
        return;

    if (!managed_has_label(v))
        reply->unsure = *name != '\0';
    else if (label->state == LABEL_LIVE && (!*name || strcmp(label->name, name) == 0))
        reply->found[reply->n++] = (struct found_group){v->id, v->first.membership};
}

/* A holder asks only for listed further groups, and may know of their span before the leader
 * does. */
static void add_by_id(struct find_reply *reply, const struct managed_group *g)
{
    if (g && g->index == 0)
        add_found(reply, g->volume, "");
    else if (g && g->membership.n_voters > 0 && g->volume->record.state != RECORD_DELETED)
        reply->found[reply->n++] = (struct found_group){g->id, g->membership};
}

/* Finds a group by its id or a volume by its name, or else lists a page of the live volumes. */
static void on_find(struct caller *c, const struct msg *request)
{
    struct manager *m = container_of(c->server, struct manager, server);
    const struct find_request *find = request->u.find;
    uint32_t most = find->group || find->name[0] ? 1 : ROWS_PER_MESSAGE;
    struct find_reply *reply = must_calloc(1, sizeof *reply + most * sizeof reply->found[0]);
    const struct managed_volume *v;

    if (!manager_leads(m))
        reply->unsure = 1;
    else if (find->group)
        add_by_id(reply, group_peek(m, find->group));
    else if (find->name[0])
        add_found(reply, managed_name_user(m, find->name), find->name);
    else
        for (uint32_t i = 0, skipped = 0; reply->n < most && (v = managed_next(m, &i));) {
            add_found(reply, v, "");

            /* The caller has got the first volumes in earlier replies. */
            if (reply->n > 0 && skipped++ < find->first)
                reply->n = 0;
        }

    reply->unsure |= find->group && reply->n == 0;
    caller_reply(c, request, (struct msg){.type = MSG_FOUND, .u.found = reply});
    free(reply);
}

static void on_status(struct caller *c, const struct msg *request)
{
    struct manager *m = container_of(c->server, struct manager, server);
    json_t *status =
        json_pack("{ss ss ss sb sb ss? sI}", "role", "manager", "name", m->self.name, "version",
                  QBD_VERSION, "leads", manager_leads(m), "can_lead", leader_is_eligible(m),
                  "leader", leader_name(m), "time_s", (json_int_t)record_now_s(m->reactor));
    json_object_set_new(status, "findings", findings_copy(book_findings(m->book)));
    outage_describe(m->outages, status);
    target_tests_describe(m->target_tests, status);
    keeper_describe(m->keeper, status);
    reach_describe(m->inventory, manager_now(m), status);

    char *text = json_dumps(status, JSON_COMPACT);
    if (!text)
        must_fail();
    json_decref(status);

    caller_reply(
        c, request,
        (struct msg){.type = MSG_STATUS_REPLY, .u.status_reply = {text, (uint32_t)strlen(text)}});
    free(text);
}

static void on_config(struct caller *c, const struct msg *request)
{
    keeper_serve(container_of(c->server, struct manager, server)->keeper, c, request);
}

static const struct server_route routes[] = {
    [MSG_STATUS] = {FROM_MANAGER | FROM_TOOL, on_status},
    [MSG_BOOK] = {FROM_ANY, on_book},
    [MSG_FIND] = {FROM_ANY, on_find},
    [MSG_CONFIG] = {FROM_MANAGER, on_config},
};

int manager_listen(struct manager *m, const char *address)
{
    static const struct server_handler handler = {.routes = routes,
                                                  .n_routes = ARRAY_LEN(routes),
                                                  .caller_bytes = sizeof(struct manager_caller),
                                                  .callers_max = CALLERS_MAX};
    struct endpoint self = endpoint_of(m->reactor, m->book, &m->self, m->tls);
    server_init(&m->server, &self, &handler);
    return server_listen(&m->server, address);
}
