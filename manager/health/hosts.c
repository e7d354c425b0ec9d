/* SPDX-License-Identifier: Apache-2.0 */
/* Describes hosts, and checks their certificates. */
#include "manager/health/health_internal.h"

#include "base/rpc/principal.h"
#include "base/util/parse.h"

static void set_text(json_t *o, const char *key, const char *text)
{
    json_object_set_new(o, key, json_string(text));
}

/* Adds one daemon to the description of its host. */
static void add_daemon(json_t *host, const struct health_input *in, const struct inventory_node *n)
{
    struct host_port address;
    if ((n->up || !json_object_get(host, "address")) &&
        parse_host_port(n->node.address, &address) == 0)
        json_put_text(host, "address", address.host);
    if (n->up && n->node.role == ROLE_FRONTEND)
        json_put_text(host, "nbd_address", n->node.client_address);

    health_count(host, "daemons", 1);
    health_count(host, "daemons_up", n->up);
    int64_t n_up = json_number_or(host, "daemons_up", 0);
    set_text(host, "state",
             n_up == json_number_or(host, "daemons", 0) ? "up"
             : n_up > 0                                 ? "degraded"
                                                        : "down");

    if (n->node.role == ROLE_MANAGER)
        set_text(host, "role", "manager");
    else if (strcmp(json_text_or(host, "role", ""), "manager") != 0)
        set_text(host, "role", "storage");

    if (n->node.role != ROLE_REPLICA)
        return;

    struct shard_summary sum = inventory_disk_summary(n);
    struct health_disk marks = disk_marks(in, n);
    health_count(host, "disks", 1);

    /* A host is a witness only if all its disks are. */
    if (!json_is_false(json_object_get(host, "witness")))
        json_put_flag(host, "witness", health_is_witness_disk(in, n));
    health_count(host, "capacity_bytes", sum.capacity_bytes);
    health_count(host, "used_bytes", sum.used_bytes);

    if (marks.rack)
        set_text(host, "rack", marks.rack);
    if (marks.maintenance)
        json_object_set_new(host, "maintenance", json_true());
}

/* Returns an object whose keys are the hosts' names. Only the book has the client hosts. */
static json_t *hosts_by_name(const struct health_input *in)
{
    json_t *hosts = json_object();
    struct node node;
    for (uint32_t i = 0; book_get(in->inventory->book, i, &node); i++) {
        if ((node.flags & NODE_REMOVED) || !node.host[0])
            continue;

        if (!json_object_get(hosts, node.host))
            json_object_set_new(hosts, node.host,
                                json_pack("{s:s, s:s, s:s, s:n, s:b, s:i, s:i, s:i}", "name",
                                          node.host, "role", "client", "state", "joined", "rack",
                                          "maintenance", false, "disks", 0, "capacity_bytes", 0,
                                          "used_bytes", 0));

        const struct inventory_node *n = inventory_find_node(in->inventory, &node.identity);
        json_t *host = json_object_get(hosts, node.host);
        struct host_record record = health_host_record(in, node.host);
        char key[PKI_DIGEST_TEXT_BYTES];
        if (principal_runs_manager(in->inventory->book, &node))
            set_text(host, "manager_key", pki_digest_text((const void *)node.principal.key, key));

        if (n)
            add_daemon(host, in, n);
        else if (node.principal.role >= PRINCIPAL_STORAGE && !json_object_get(host, "daemons"))
            set_text(host, "role", "storage");
        else if (node.principal.role == PRINCIPAL_CLIENT)
            json_put_flag(host, "manages_volumes", host_record_lets_manage_volumes(&record, &node));
    }
    return hosts;
}

static json_t *describe_hosts(const struct health_input *in)
{
    json_auto_t *versions = health_host_versions(in);
    json_t *hosts = hosts_by_name(in), *host;
    const char *name;
    json_object_foreach(hosts, name, host)
        json_object_set_new(host, "version", json_text_or_null(json_text(versions, name)));
    return hosts;
}

json_t *health_host(const struct health_input *in, const char *host)
{
    json_t *hosts = describe_hosts(in), *found = json_incref(json_object_get(hosts, host));
    json_decref(hosts);
    return found;
}

json_t *health_hosts(const struct health_input *in)
{
    json_t *hosts = describe_hosts(in), *array = json_array(), *host;
    const char *name;
    json_object_foreach(hosts, name, host)
        json_array_append(array, host);
    json_decref(hosts);
    return health_sort(array);
}

static int64_t seconds_left(const struct health_input *in, const struct node *key)
{
    return (int64_t)key->principal.expires_s - (int64_t)in->wall_clock_s;
}

/* A host renews its certificate when two thirds of the life are left. */
static void check_certificate(const struct health_input *in, const struct node *key,
                              struct problems *p)
{
    int64_t left_s = seconds_left(in, key);
    if (!key->host[0] || left_s > (int64_t)key->principal.life_s / 3)
        return;

    struct advice advice =
        advice_format("Run `qbd cluster renew` on %s, and check its service qbd-renew and the "
                      "clocks. If the host is gone, " DO_REMOVE_HOST ".",
                      key->host, key->host);
    if (left_s < 0)
        problems_add(p, HEALTH_WARNING, "certificate_expired", key->host, advice.s,
                     "its certificate has expired, so its new connections are refused");
    else
        problems_add(p, HEALTH_WARNING, "certificate_expiring", key->host, advice.s,
                     "its certificate was not renewed in time, and expires within %" PRId64
                     " day%s",
                     left_s / PKI_DAY_S + 1, left_s < PKI_DAY_S ? "" : "s");
}

void health_check_certificates(const struct health_input *in, struct problems *p)
{
    struct node key;
    for (uint32_t cursor = 0; principal_next(in->inventory->book, &cursor, &key);)
        check_certificate(in, &key, p);
}

bool health_blame_certificate(const struct health_input *in, const char *host,
                              const char *other_host, struct problems *p)
{
    uint64_t before = p->n_added;
    struct node key;
    for (uint32_t cursor = 0; principal_next(in->inventory->book, &cursor, &key);) {
        bool is_of_an_end = strcmp(key.host, host) == 0 || strcmp(key.host, other_host) == 0;
        if (is_of_an_end && seconds_left(in, &key) < 0)
            check_certificate(in, &key, p);
    }
    return p->n_added > before;
}
