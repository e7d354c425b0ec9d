/* SPDX-License-Identifier: Apache-2.0 */
/* The present load of volumes and disks, and the clients of a volume. Each front end reports the
 * clients that are connected to it, whichever front end holds the volume. */
#include "manager/health/health_internal.h"

#include "base/proto/client_list.h"
#include "base/proto/permit.h"
#include "base/proto/writer_lock.h"
#include "base/util/text.h"

/* See nbdserver/service/status.c. */
enum {
    AT_INTERVAL_MS,
    AT_COUNTERS,
    AT_CLIENTS,
    AT_WRITERS,
    AT_DIRECT,
    AT_WRITERS_ARE_LOCAL,
    AT_LOCK_HAS_CONNECTION,
    AT_LOCK_IS_OFF,
    AT_CONFLICT,
    AT_HOSTS_WITHOUT_BOOT
};

struct traffic_rates health_volume_usage(const struct health_input *in, uint64_t id,
                                         json_t *clients)
{
    const struct inventory_nodes *all = &in->inventory->frontends;
    struct traffic_rates sum = {0};
    char key[24];
    snprintf(key, sizeof key, "%" PRIu64, id);

    for (uint32_t i = 0; i < all->n; i++) {
        json_t *usage = json_object_get(json_object_get(all->at[i]->status.json, "usage"), key);
        if (!usage || !all->at[i]->up)
            continue;

        json_t *counters = json_array_get(usage, AT_COUNTERS), *name;
        double interval_s = json_number_value(json_array_get(usage, AT_INTERVAL_MS)) / 1000;
        size_t k;
        for (k = 0; interval_s > 0 && k < TRAFFIC_COUNTERS; k++)
            sum.per_s[k] += json_number_value(json_array_get(counters, k)) / interval_s;

        json_array_foreach(json_array_get(usage, AT_CLIENTS), k, name)
            if (clients && json_is_string(name))
                json_add_unique(clients, json_copy(name));
    }
    return sum;
}

json_t *health_volume_writers(const struct health_input *in, uint64_t id)
{
    const struct inventory_nodes *all = &in->inventory->frontends;
    json_t *writers = json_object();
    char key[24];
    snprintf(key, sizeof key, "%" PRIu64, id);

    for (uint32_t i = 0; i < all->n; i++) {
        json_t *usage = json_object_get(json_object_get(all->at[i]->status.json, "usage"), key);
        if (all->at[i]->up)
            json_object_update(writers, json_array_get(usage, AT_WRITERS));
    }
    return writers;
}

/* Returns this element of the volume's usage from a front end that has set it, or NULL. */
static json_t *any_frontend_says(const struct inventory *inv, uint64_t id, size_t at)
{
    char key[24];
    snprintf(key, sizeof key, "%" PRIu64, id);

    for (uint32_t i = 0; i < inv->frontends.n; i++) {
        const struct inventory_node *n = inv->frontends.at[i];
        json_t *usage = json_object_get(json_object_get(n->status.json, "usage"), key);
        json_t *element = json_array_get(usage, at);
        if (n->up && (json_is_true(element) || json_array_size(element) > 0))
            return element;
    }
    return NULL;
}

bool health_find_conflict(const struct inventory *inv, uint64_t id, struct credential_conflict *ret)
{
    return json_unpack(any_frontend_says(inv, id, AT_CONFLICT), "[sssb]", &ret->credential,
                       &ret->owner, &ret->refused, &ret->is_host) == 0;
}

void health_add_hosts_without_boot(const struct inventory *inv, uint64_t id, json_t *set)
{
    json_t *hosts = any_frontend_says(inv, id, AT_HOSTS_WITHOUT_BOOT);
    for (size_t i = 0; i < json_array_size(hosts); i++)
        json_object_set_new(set, json_string_value(json_array_get(hosts, i)), json_true());
}

bool health_writer_is_connected(const struct inventory *inv, const struct inventory_group *lead)
{
    return label_is(&lead->membership.label, IS_LOCKED) &&
           any_frontend_says(inv, lead->id, AT_LOCK_HAS_CONNECTION);
}

bool health_needs_multi_writer(const struct inventory *inv, const struct inventory_group *lead)
{
    const struct label *label = &lead->membership.label;
    return (label->flags & LABEL_MULTI_WRITER) || !label_has_room_for_lock(label) ||
           any_frontend_says(inv, lead->id, AT_LOCK_IS_OFF);
}

/* Returns the holder's host if all writers of the volume are there, or NULL. The holder sees all
 * writers, and moves to their host if they are all on one host (C8). */
static const char *host_of_all_writers(const struct inventory *inv,
                                       const struct inventory_group *lead)
{
    bool is_leased;
    const char *holder = inventory_holder(lead, &is_leased);
    for (uint32_t i = 0; is_leased && i < inv->frontends.n; i++) {
        const struct inventory_node *n = inv->frontends.at[i];
        char key[24];
        if (!n->up || strcmp(n->node.name, holder) != 0)
            continue;

        snprintf(key, sizeof key, "%" PRIu64, lead->id);
        json_t *usage = json_object_get(json_object_get(n->status.json, "usage"), key);
        if (json_is_true(json_array_get(usage, AT_WRITERS_ARE_LOCAL)))
            return n->node.host;
    }
    return NULL;
}

struct host_name health_user_host(const struct inventory *inv, const struct inventory_group *lead)
{
    struct host_name host = {""};

    /* A restore or an import does not count as a use, because it never reads the data. A coded
     * volume has no user either, because no host can have a copy of it. */
    if (!lead || label_is(&lead->membership.label, IS_RESTORING) ||
        label_is_coded(&lead->membership.label))
        return host;

    const struct label *label = &lead->membership.label;
    unsigned n_attached = 0;
    for (struct host_token t = {0}; label_next_attachment(label, &t); n_attached++)
        TEXT_SET(host.s, n_attached == 0 ? t.host : "");

    /* Unless the volume is exclusive, the place of the writers counts more than the tokens. */
    const char *writing = label->attached_to[0] ? NULL : host_of_all_writers(inv, lead);
    if (writing)
        TEXT_SET(host.s, writing);
    return host;
}

static bool has_copy_on(const struct inventory_group *g, const char *host)
{
    for (const struct inventory_member *m = g->members; m; m = m->next) {
        if (strcmp(m->disk->node.host, host) != 0 || !inventory_member_works(m))
            continue;

        bool is_complete_copy =
            (m->row.flags & MEMBER_COMPLETE) && !member_is_witness(&m->row.identity);
        if (is_complete_copy && membership_has_voter(&g->membership, &m->row.identity))
            return true;
    }
    return false;
}

double health_local_share(const struct inventory *inv, const struct inventory_group *lead,
                          const char *host)
{
    const struct inventory_group *g;
    double n_local = 0;
    for (uint32_t part = 0; (g = inventory_next_part(inv, lead, &part));)
        n_local += has_copy_on(g, host);
    return n_local / layout_count_groups(&lead->membership.label);
}

struct traffic_rates health_disk_usage(const struct inventory_node *disk)
{
    struct traffic_rates sum = {0};
    for (uint32_t i = 0; i < disk->n_shards; i++)
        for (unsigned k = 0; k < TRAFFIC_COUNTERS; k++)
            sum.per_s[k] += disk->shard[i].traffic[k].per_s;
    return sum;
}

static const struct figure {
    const char *name;
    enum traffic_counter sum, divisor; /* A rate has the divisor TRAFFIC_COUNTERS. */
} figures[] = {
    {"read_iops", TRAFFIC_READS, TRAFFIC_COUNTERS},
    {"write_iops", TRAFFIC_WRITES, TRAFFIC_COUNTERS},
    {"read_bytes_per_second", TRAFFIC_READ_BYTES, TRAFFIC_COUNTERS},
    {"write_bytes_per_second", TRAFFIC_WRITTEN_BYTES, TRAFFIC_COUNTERS},
    {"read_latency_us", TRAFFIC_READ_US, TRAFFIC_READS},
    {"write_latency_us", TRAFFIC_WRITE_US, TRAFFIC_WRITES},
};

/* Returns a negative value for a latency without requests. */
static double value_of(const struct traffic_rates *r, const struct figure *f)
{
    double divisor = f->divisor == TRAFFIC_COUNTERS ? 1 : r->per_s[f->divisor];
    return divisor > 0 ? r->per_s[f->sum] / divisor : -1;
}

bool health_load_figure(struct traffic_rates r, const char *name, double *ret)
{
    const struct figure *f = figures, *end = figures + ARRAY_LEN(figures);
    while (f < end && strcmp(f->name, name) != 0)
        f++;

    if (f < end)
        *ret = value_of(&r, f);
    else if (strcmp(name, "iops") == 0)
        *ret = r.per_s[TRAFFIC_READS] + r.per_s[TRAFFIC_WRITES];
    else if (strcmp(name, "throughput") == 0)
        *ret = r.per_s[TRAFFIC_READ_BYTES] + r.per_s[TRAFFIC_WRITTEN_BYTES];
    else
        return false;
    return true;
}

json_t *health_load(struct traffic_rates r)
{
    json_t *o = json_object();
    for (const struct figure *f = figures; f < figures + ARRAY_LEN(figures); f++) {
        double value = value_of(&r, f);
        json_object_set_new(o, f->name,
                            value >= 0 && value < 1e18 ? json_integer((json_int_t)(value + 0.5))
                                                       : json_null());
    }
    return o;
}
