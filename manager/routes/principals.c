/* SPDX-License-Identifier: Apache-2.0 */
/* Records and removes the keys of hosts and NBD clients (base/rpc/principal.h).
 *
 * The daemons would learn of a change through discovery within seconds. The leader also sends it to
 * them before it replies, so that the caller's next command finds the change in effect. */
#include "base/rpc/book_json.h"
#include "base/rpc/principal.h"
#include "manager/control/control.h"
#include "manager/routes/routes.h"

#define ANNOUNCE_TIMEOUT_NS (3 * NS_PER_S)
#define REPORTS_WAIT_NS (5 * NS_PER_S)
#define REPORTS_POLL_NS (50 * NS_PER_MS)

struct announcement {
    struct operation op;
    char name[NAME_MAX_BYTES];
    unsigned n_waiting;
    uint64_t began_ns;
};

/* R6: the reply to a removal names each host that has not saved it. */
static void await_reports(struct operation *op)
{
    struct announcement *a = container_of(op, struct announcement, op);
    struct manager *m = op->manager;
    /* A leader that has removed its own host gets no further reports. Its successor does. */
    bool has_left = book_host_is_removed(m->book, m->self.host);
    if (!has_left && late_awaits_report(m) && manager_now(m) < a->began_ns + REPORTS_WAIT_NS) {
        operation_sleep(op, REPORTS_POLL_NS, await_reports);
        return;
    }

    json_object_set_new(op->result, "late_hosts", late_hosts(m, has_left));
    api_reply(op->rq, op->status, json_incref(op->result));
}

static void on_announced(void *user, const struct rpc_result *result)
{
    struct announcement *a = user;
    if (--a->n_waiting > 0)
        return;

    /* Only the reply to a removal waits for the hosts' reports. */
    if (strcmp(a->op.rq->method, "DELETE") == 0)
        await_reports(&a->op);
    else
        api_reply(a->op.rq, a->op.status, json_incref(a->op.result));
}

static void send_to_all(struct announcement *a, const struct node *entry)
{
    struct manager *m = a->op.manager;
    const struct inventory *inv = m->inventory;
    const struct inventory_nodes *roles[] = {&inv->disks, &inv->frontends, &inv->managers};

    struct book_request request = {.sender = *entry, .first = BOOK_NODES_MAX};
    for (size_t i = 0; i < ARRAY_LEN(roles); i++) {
        for (uint32_t k = 0; k < roles[i]->n; k++) {
            const struct inventory_node *to = roles[i]->at[k];

            if (inventory_is_removed(to) || (to->polled && !to->up))
                continue;
            a->n_waiting++;
            rpc_call(m->rpc, &to->node.identity,
                     &(struct msg){.type = MSG_BOOK, .u.book = &request}, ANNOUNCE_TIMEOUT_NS,
                     on_announced, a);
        }
    }
}

static void announce(struct operation *op)
{
    struct announcement *a = container_of(op, struct announcement, op);
    struct node n;

    collector_read_book(op->manager->collector);

    /* The extra count keeps the reply from being sent before all calls have started. The last line
     * gives it back. */
    a->n_waiting = 1;
    a->began_ns = manager_now(op->manager);
    for (uint32_t i = 0; book_get(op->manager->book, i, &n); i++)
        if (node_is_principal(&n) && strcmp(n.name, a->name) == 0)
            send_to_all(a, &n);
    on_announced(a, NULL);
}

void principals_announce_and_reply(struct api_request *rq, const char *name, unsigned status,
                                   json_t *json)
{
    if (rq->op)
        operation_end(rq->op);

    struct announcement *a = operation_start(rq, sizeof *a, "%s %s", rq->method, rq->path);
    TEXT_SET(a->name, name);
    a->op.changed = true;
    a->op.status = status;
    a->op.result = json;
    operation_sync(&a->op, announce);
}

bool principals_record(struct api_request *rq, const struct node *entry,
                       const struct token_record *token)
{
    struct manager *m = rq->manager;

    bool is_new = !book_find(m->book, &entry->identity, &(struct node){0});
    struct party caller = request_party(rq);
    json_auto_t *encoded = book_node_to_json(entry);
    struct node_record record = node_record(m, &entry->identity);
    record.node = encoded;
    if (is_new)
        record.created_by =
            token ? token->created_by : (struct record_author){caller.text, caller.key};

    if (!request_check_stored(rq, node_update(m, &entry->identity, &record)))
        return false;

    book_merge(m->book, entry);
    nodes_register(m);
    return true;
}

static bool next_client(const struct book *book, uint32_t *cursor, struct node *ret)
{
    while (principal_next(book, cursor, ret))
        if (ret->principal.role == PRINCIPAL_NBD)
            return true;
    return false;
}

void route_list_clients(struct api_request *rq)
{
    char key[PKI_DIGEST_TEXT_BYTES];
    json_t *list = json_array();
    struct node n;
    for (uint32_t cursor = 0; next_client(rq->manager->book, &cursor, &n);)
        json_array_append_new(list, json_pack("{ss ss}", "name", n.name, "key_sha256",
                                              pki_digest_text((const void *)n.principal.key, key)));
    api_reply(rq, 200, list);
}

void route_remove_client(struct api_request *rq)
{
    bool found = false;
    struct node n;
    for (uint32_t cursor = 0; next_client(rq->manager->book, &cursor, &n);) {
        if (strcmp(n.name, rq->argument) == 0) {
            node_remove(rq->manager, &n.identity);
            found = true;
        }
    }

    if (found)
        principals_announce_and_reply(rq, rq->argument, 200,
                                      json_pack("{ss}", "name", rq->argument));
    else
        api_fail(rq, 404, "not_found",
                 "there is no client %s; " SEE_CLIENTS ", or " DO_REMOVE_A_HOST
                 " if it is a host that has joined",
                 rq->argument);
}

/* Adds a manager's address and its host's key to a token, unless it runs on the host `except`. */
static void add_manager(const struct book *book, const struct node *manager, const char *except,
                        struct join_token *t)
{
    struct node host;
    if (t->n_managers == JOIN_MANAGERS_MAX || (except && strcmp(manager->host, except) == 0))
        return;

    text_set(t->manager[t->n_managers++], manager->client_address, ADDRESS_MAX_BYTES);
    if (!principal_find_host(book, manager->host, &host))
        return;

    /* The only host of a local cluster has a second key, for its replicas. */
    struct node other;
    for (uint32_t cursor = 0;
         host.principal.role != PRINCIPAL_MANAGER && principal_next(book, &cursor, &other);)
        if (other.principal.role == PRINCIPAL_MANAGER && strcmp(other.name, manager->host) == 0)
            host = other;
    memcpy(&t->key[t->n_keys++], host.principal.key, sizeof *t->key);
}

/* The manager of the host `name` is used only if there is no other, because that host may be
 * reinstalled after a break-in. */
bool principals_fill_token(const struct manager *m, const char *name, struct join_token *t)
{
    struct node n;
    if (!m->authority.key)
        return false;

    t->cluster = *book_cluster(m->book);
    t->authority = pki_digest(m->authority.certificate, strlen(m->authority.certificate));

    if (book_find(m->book, &m->self.identity, &n))
        add_manager(m->book, &n, name, t);
    for (uint32_t cursor = 0; book_next(m->book, ROLE_MANAGER, &cursor, &n);)
        if (!uuid_equal(&n.identity, &m->self.identity))
            add_manager(m->book, &n, name, t);

    if (t->n_managers == 0 && book_find(m->book, &m->self.identity, &n))
        add_manager(m->book, &n, NULL, t);
    return t->n_managers > 0;
}
