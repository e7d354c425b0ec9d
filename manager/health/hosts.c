/* SPDX-License-Identifier: Apache-2.0 */
/* Describes hosts, and checks their certificates. */
#include "manager/health/health_internal.h"

#include <stdlib.h>

#include "base/rpc/principal.h"
#include "base/util/must.h"
#include "base/util/parse.h"
#include "base/util/text.h"

enum host_role { HOST_CLIENT, HOST_STORAGE, HOST_MANAGER };

/* The sum of a host's entries in the book. Only the book has the client hosts. */
struct host {
    char name[NAME_MAX_BYTES];
    enum host_role role;
    struct host_port address; /* Of a daemon, and if possible of one that answers. */
    const char *nbd_address, *rack;
    char manager_key[PKI_DIGEST_TEXT_BYTES];
    uint64_t n_daemons, n_up, n_disks, n_witness_disks, capacity_bytes, used_bytes;
    bool is_under_maintenance, has_client_key, manages_volumes;
};

static void add_disk(struct host *host, const struct health_input *in,
                     const struct inventory_node *disk)
{
    struct shard_summary sum = inventory_disk_summary(disk);
    struct health_disk marks = disk_marks(in, disk);

    host->n_disks++;
    host->n_witness_disks += health_is_witness_disk(in, disk);
    host->capacity_bytes += sum.capacity_bytes;
    host->used_bytes += sum.used_bytes;
    host->rack = marks.rack ? marks.rack : host->rack;
    host->is_under_maintenance |= marks.maintenance;
}

static void add_daemon(struct host *host, const struct health_input *in,
                       const struct inventory_node *n)
{
    struct host_port address;
    if ((n->up || !*host->address.host) && parse_host_port(n->node.address, &address) == 0)
        host->address = address;
    if (n->up && n->node.role == ROLE_FRONTEND)
        host->nbd_address = n->node.client_address;

    host->n_daemons++;
    host->n_up += n->up;
    if (host->role != HOST_MANAGER)
        host->role = n->node.role == ROLE_MANAGER ? HOST_MANAGER : HOST_STORAGE;
    if (n->node.role == ROLE_REPLICA)
        add_disk(host, in, n);
}

static void add_entry(struct host *host, const struct health_input *in, const struct node *entry)
{
    const struct inventory_node *n = inventory_find_node(in->inventory, &entry->identity);
    if (principal_runs_manager(in->inventory->book, entry))
        pki_digest_text((const void *)entry->principal.key, host->manager_key);

    if (n) {
        add_daemon(host, in, n);
    } else if (entry->principal.role >= PRINCIPAL_STORAGE && host->n_daemons == 0) {
        host->role = HOST_STORAGE;
    } else if (entry->principal.role == PRINCIPAL_CLIENT) {
        struct host_record record = health_host_record(in, entry->host);
        host->has_client_key = true;
        host->manages_volumes = host_record_lets_manage_volumes(&record, entry);
    }
}

/* Returns all hosts, or only the one with this name unless that is NULL. The caller frees them. */
static struct host *collect_hosts(const struct health_input *in, const char *only, size_t *ret_n)
{
    struct host *all = NULL;
    struct node entry;
    size_t n = 0;

    for (uint32_t i = 0; book_get(in->inventory->book, i, &entry); i++) {
        bool is_wanted = !only || strcmp(entry.host, only) == 0;
        if ((entry.flags & NODE_REMOVED) || !entry.host[0] || !is_wanted)
            continue;

        size_t k = 0;
        while (k < n && strcmp(all[k].name, entry.host) != 0)
            k++;
        if (k == n) {
            all = must_realloc(all, ++n * sizeof *all);
            all[k] = (struct host){0};
            TEXT_SET(all[k].name, entry.host);
        }
        add_entry(&all[k], in, &entry);
    }

    *ret_n = n;
    return all;
}

static const char *state_of(const struct host *host)
{
    if (host->n_daemons == 0)
        return "joined";
    return host->n_up == host->n_daemons ? "up" : host->n_up > 0 ? "degraded" : "down";
}

/* Returns a Host (openapi.json). */
static json_t *encode_host(const struct host *host, const json_t *versions)
{
    static const char *const roles[] = {"client", "storage", "manager"};
    static const struct field fields[] = {
        {FIELD("role", host, role), .names = roles},
        {FIELD("maintenance", host, is_under_maintenance)},
        {FIELD("disks", host, n_disks)},
        {FIELD("capacity_bytes", host, capacity_bytes)},
        {FIELD("used_bytes", host, used_bytes)},
        {FIELD("nbd_address", host, nbd_address), .optional = true},
        {0},
    };

    json_t *o = json_pack("{ss ss}", "name", host->name, "state", state_of(host));
    json_object_update_new(o, fields_encode(fields, host));
    json_object_set_new(o, "rack", host->rack ? json_lossy_string(host->rack) : json_null());
    json_object_set_new(o, "version", json_text_or_null(json_text(versions, host->name)));

    if (*host->address.host)
        json_put_text(o, "address", host->address.host);
    if (*host->manager_key)
        json_put_text(o, "manager_key", host->manager_key);
    if (host->n_daemons > 0) {
        json_put_count(o, "daemons", host->n_daemons);
        json_put_count(o, "daemons_up", host->n_up);
    }
    if (host->n_disks > 0) /* A host is a witness only if all its disks are. */
        json_put_flag(o, "witness", host->n_witness_disks == host->n_disks);
    if (host->has_client_key)
        json_put_flag(o, "manages_volumes", host->manages_volumes);
    return o;
}

static json_t *describe_hosts(const struct health_input *in, const char *only)
{
    size_t n;
    struct host *all = collect_hosts(in, only, &n);
    json_auto_t *versions = health_host_versions(in);
    json_t *array = json_array();

    for (size_t i = 0; i < n; i++)
        json_array_append_new(array, encode_host(&all[i], versions));
    free(all);
    return array;
}

json_t *health_host(const struct health_input *in, const char *host)
{
    json_auto_t *found = describe_hosts(in, host);
    return json_incref(json_array_get(found, 0));
}

json_t *health_hosts(const struct health_input *in)
{
    return health_sort(describe_hosts(in, NULL));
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
