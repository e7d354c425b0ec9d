/* SPDX-License-Identifier: Apache-2.0 */
/* The leader's records of nodes and hosts. */
#include "base/rpc/book_json.h"
#include "base/rpc/principal.h"
#include "base/util/uuid.h"
#include "manager/control/control.h"
#include "manager/control/revocation.h"

struct node_record node_record(const struct manager *m, const struct uuid *identity)
{
    char key[37];
    return node_record_get(m->term.catalog, uuid_format(identity, key));
}

int node_update(struct manager *m, const struct uuid *identity, const struct node_record *record)
{
    char key[37];
    return node_record_save(m->term.catalog, uuid_format(identity, key), record);
}

static void warn_full(struct manager *m, const struct node *n)
{
    if (error_filter_admits(&m->errors, manager_now(m), "catalog full"))
        log_warning("the catalog has no room for %s; delete unused volumes", n->name);
}

void node_save(struct manager *m, const struct node *n, const struct node_record *record)
{
    if (node_update(m, &n->identity, record) < 0)
        warn_full(m, n);
}

static void save_entry(struct manager *m, const struct node *n)
{
    json_auto_t *entry = book_node_to_json(n);
    struct node_record record = node_record(m, &n->identity);
    record.node = entry;
    node_save(m, n, &record);
}

/* The rack of the join applies until an operator sets another one, and again in a new catalog. */
static void take_rack(struct manager *m, const struct node *n)
{
    struct host_record host = host_record_get(m->term.catalog, n->host);
    if (!n->principal.rack[0] || principal_is_operator(n) || host.rack)
        return;

    host.rack = n->principal.rack;
    if (host_record_save(m->term.catalog, n->host, &host) < 0)
        warn_full(m, n);
}

/* R3: a manager that reaches too few hosts may have missed a removal. Its book therefore takes no
 * records, not even from the catalog. */
static void merge_records(struct manager *m)
{
    struct node_record record;
    struct node n;
    for (struct catalog_cursor at = {0}; node_record_next(m->term.catalog, &at, &record);)
        if (!book_node_from_json(record.node, &n))
            book_take(m->book, &n, BOOK_HEARSAY);
    m->term.has_loaded_nodes = book_gate_state(book_gate(m->book)) == BOOK_GATE_OPEN;
}

/* The records are saved last, so that the next leader repeats an interrupted revocation. */
static void revoke_key(struct manager *m, const struct node *key, json_t *removal)
{
    struct node n;
    revocation_of_key(m, key, removal);
    for (uint32_t i = 0; book_get(m->book, i, &n); i++)
        if (uuid_equal(&n.identity, &key->identity) || principal_is_operator_of(&n, key))
            save_entry(m, &n);
}

/* R8: a revocation has the same consequences if it comes through the book, as that of qbd cluster
 * recover-manager does. */
static void follow_revocations(struct manager *m)
{
    struct node n, key;
    for (uint32_t i = 0; book_get(m->book, i, &n); i++) {
        bool is_revoked = n.principal.role >= PRINCIPAL_STORAGE &&
                          principal_find(m->book, (const void *)n.principal.key, &key) &&
                          (key.flags & NODE_REMOVED);
        if (!is_revoked || json_flag(node_record(m, &n.identity).node, "removed"))
            continue;

        json_auto_t *removal = revocation_new(key.name);
        revoke_key(m, &key, removal);
    }
}

void nodes_register(struct manager *m)
{
    struct node n;

    if (!m->term.has_loaded_nodes)
        merge_records(m);
    if (!m->term.has_loaded_nodes) /* The book could overwrite a removal that it lacks. */
        return;

    m->term.book_digest = book_digest(m->book);
    follow_revocations(m);

    for (uint32_t i = 0; book_get(m->book, i, &n); i++) {
        if (node_is_principal(&n))
            take_rack(m, &n);
        else if (!node_record(m, &n.identity).exists && !(n.flags & NODE_REMOVED))
            log_info("%s on host %s has joined the cluster", n.name, n.host);
        save_entry(m, &n);
    }
}

void node_remove(struct manager *m, const struct uuid *identity)
{
    book_remove(m->book, identity);
    nodes_register(m);
    /* The planner reads the inventory, and must not choose a disk that has just been removed. */
    collector_read_book(m->collector);
}

void node_revoke(struct manager *m, const struct node *key, json_t *removal)
{
    revoke_key(m, key, removal);
    nodes_register(m);
}

void nodes_load(struct manager *m)
{
    struct node_record record;
    merge_records(m);

    for (struct catalog_cursor at = {0}; node_record_next(m->term.catalog, &at, &record);) {
        struct node n;
        if (book_node_from_json(record.node, &n))
            continue;

        /* M17: the saved stamps show whether a disk has gone back in time. */
        for (uint32_t i = 0; n.role == ROLE_REPLICA && i < INVENTORY_SHARDS_MAX; i++) {
            struct stamp stamp = catalog_stamp_decode(json_array_get(record.stamps, i));
            if (stamp.incarnation)
                collector_seed_stamp(m->collector, &n.identity, i, &stamp);
        }
    }
}

const char *nodes_restarting_host(const struct catalog *c)
{
    struct host_record host;
    for (struct catalog_cursor at = {0}; host_record_next(c, &at, &host);)
        if (host.restarting.is_set && !host.is_removed)
            return host.name;
    return NULL;
}
