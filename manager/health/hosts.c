/* SPDX-License-Identifier: Apache-2.0 */
/* Describes hosts, and decides whether a host may be stopped. */
#include "manager/health/health_internal.h"

#include "base/proto/client_list.h"
#include "base/rpc/principal.h"
#include "base/discovery/book_poll.h"
#include "base/util/parse.h"
#include "base/util/uuid.h"
#include "manager/health/host_checks.h"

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

bool health_key_manages_volumes(const struct host_record *host, const struct node *key)
{
    char id[37];
    return key->principal.role == PRINCIPAL_CLIENT && !(key->flags & NODE_REMOVED) &&
           strcmp(host->manages_volumes, uuid_format(&key->identity, id)) == 0;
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
            json_put_flag(host, "manages_volumes", health_key_manages_volumes(&record, &node));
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
                      "clocks. If the host is gone, run `qbd host remove %s`.",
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

static bool is_on_host(const struct inventory_group *g, const char *host)
{
    for (const struct inventory_member *m = g->members; m; m = m->next)
        if (strcmp(m->disk->node.host, host) == 0 &&
            membership_lists(&g->membership, &m->row.identity))
            return true;
    return false;
}

/* Returns a part of the volume that would have no majority without the host, or NULL. A part that
 * has no majority even now needs each of its remaining members to come back. */
static const struct inventory_group *
needs_host(const struct health_input *in, const struct inventory_group *lead, const char *host)
{
    const struct inventory_group *g;

    /* A volume in the trash matters only if clones pin its snapshots. */
    bool is_used = !label_is_in_trash(&lead->membership.label);
    for (const struct inventory_member *m = lead->members; m; m = m->next)
        is_used |= m->row.n_pins > 0;

    for (uint32_t i = 0; is_used && (g = inventory_next_part(in->inventory, lead, &i));) {
        struct verdict v;
        if (!is_on_host(g, host))
            continue;
        verdict_take(in, g, &v);
        if (!verdict_works_without(in, &v, host))
            return g;
    }
    return NULL;
}

/* Returns true if a part would have only one current copy and its witness without the host. */
static bool leaves_one_copy(const struct health_input *in, const struct inventory_group *lead,
                            const char *host)
{
    const struct inventory_group *g;
    for (uint32_t i = 0; (g = inventory_next_part(in->inventory, lead, &i));) {
        struct verdict v;
        if (!membership_lists_witness(&g->membership) || !is_on_host(g, host))
            continue;

        verdict_take(in, g, &v);
        unsigned n = 0;
        for (const struct copy *c = v.copy; c < v.copy + v.n_voters; c++)
            n += c->stores_data && c->state == COPY_UP_TO_DATE &&
                 strcmp(c->disk->node.host, host) != 0;
        if (n == 1)
            return true;
    }
    return false;
}

static bool stores_fragments(const struct inventory *inv, const char *host)
{
    for (uint32_t i = 0; i < inv->n_groups; i++)
        if (label_is_coded(&inv->groups[i]->membership.label) && is_on_host(inv->groups[i], host))
            return true;
    return false;
}

/* Returns the message of ok-to-stop. `names` has some of the n_volumes that need the host. */
static json_t *stop_message(const char *host, const char *proviso, json_t *names,
                            uint32_t n_volumes, bool has_catalog, bool has_only_copy,
                            uint32_t n_one_copy, bool has_fragments)
{
    const char *advice = has_only_copy
                             ? "the host has the only replica of a volume, so add replicas, or "
                               "accept a pause with `qbd host restart --force`"
                             : "bring the other replicas up to date first, on disks without a "
                               "problem, a blocked port or a broken path (see `qbd status`), or "
                               "accept a pause with `qbd host restart --force`";

    const char *first = json_string_value(json_array_get(names, 0));
    if (n_volumes > 1)
        return json_sprintf("%s must not stop: %" PRIu32 " volumes, such as %s, would have no "
                            "majority; %s",
                            host, n_volumes, first, advice);
    if (n_volumes == 1 || has_catalog)
        return json_sprintf("%s must not stop: %s would have no majority; %s", host,
                            first ? first : "the catalog", advice);

    const char *coded = has_fragments ? "; volumes with erasure coding will have no redundancy for "
                                        "their older data, and grow on the other disks"
                                      : "";
    if (n_one_copy > 0)
        return json_sprintf(
            "%s may stop%s: every volume keeps a majority without it, but %" PRIu32
            " will have only one copy, and can be written only until the witness is full%s",
            host, proviso, n_one_copy, coded);
    return json_sprintf("%s may stop%s: every volume keeps a majority without it%s", host, proviso,
                        coded);
}

static bool is_under_maintenance(const struct health_input *in, const char *host)
{
    struct host_record record = health_host_record(in, host);
    return record.maintenance.is_set && !record.is_removed;
}

/* Returns true if stopping the host leaves half of the storage hosts running, or changes nothing. A
 * host that boots serves only if so many answer it (R2). */
static bool leaves_half_running(const struct health_input *in, const char *host)
{
    struct book_poll poll = book_poll_begin(in->inventory->book, host, false);
    json_auto_t *hosts = hosts_by_name(in);
    uint32_t n_others = 0;
    bool is_own_up = false;

    for (uint32_t i = 0; i < poll.n_hosts; i++) {
        bool is_up = json_number_or(json_object_get(hosts, poll.host[i].name), "daemons_up", 0) > 0;
        n_others += is_up && !poll.host[i].is_own && !is_under_maintenance(in, poll.host[i].name);
        is_own_up |= is_up && poll.host[i].is_own;
    }

    bool is_enough = !is_own_up || book_poll_is_half(&poll, n_others);
    book_poll_end(&poll);
    return is_enough;
}

bool health_awaits_turn(const struct health_input *in, const char *host)
{
    return in->restarting && strcmp(in->restarting, host) != 0;
}

/* Returns another host with a voter of this part that is under maintenance, or NULL. */
static const char *find_maintenance(const struct health_input *in, const struct inventory_group *g,
                                    const char *host)
{
    for (unsigned i = 0; g && i < g->membership.n_voters; i++) {
        const struct inventory_node *disk =
            inventory_find_node(in->inventory, &g->membership.voter[i]);
        if (disk && disk_marks(in, disk).maintenance && strcmp(disk->node.host, host) != 0)
            return disk->node.host;
    }
    return NULL;
}

json_t *health_turn_obstacle(const struct health_input *in, const char *host)
{
    const struct inventory_group *catalog = inventory_find_catalog(in->inventory);
    const char *other;
    if (health_awaits_turn(in, host))
        return json_sprintf("%s must not stop while %s is restarting; if that restart has failed, "
                            "repeat it, or run `qbd host maintenance %s off`",
                            host, in->restarting, in->restarting);

    for (uint32_t i = 0; i < in->inventory->n_groups; i++) {
        const struct inventory_group *g = in->inventory->groups[i];
        if (g != catalog && !health_is_volume(in, g))
            continue;

        other = find_maintenance(in, needs_host(in, g, host), host);
        if (other)
            return json_sprintf(
                "%s must not stop while %s is under maintenance, because %s would have no "
                "majority; when that host is back, run `qbd host maintenance %s off`",
                host, other, g == catalog ? "the catalog" : g->membership.label.name, other);
    }

    /* A host under maintenance also counts as stopped for the half that must keep running. */
    json_t *record;
    json_object_foreach(in->host_records, other, record)
        if (is_under_maintenance(in, other) && strcmp(other, host) != 0 &&
            !leaves_half_running(in, host))
            return json_sprintf("%s must not stop while %s is under maintenance, because fewer "
                                "than half of the storage hosts would run; when that host is back, "
                                "run `qbd host maintenance %s off`",
                                host, other, other);
    return NULL;
}

static json_t *state_obstacle(const struct health_input *in, const char *host)
{
    const char *error = host_checks_state_error(in, host);
    return error ? json_sprintf("%s must not stop: its daemons may not start again, or only with "
                                "outdated addresses and keys (%s); repair that first, or accept "
                                "that the host may stay down",
                                host, error)
                 : NULL;
}

json_t *health_ok_to_stop(const struct health_input *in, const char *host)
{
    const struct inventory *inv = in->inventory;
    const struct inventory_group *catalog = inventory_find_catalog(inv);
    bool has_catalog = catalog && needs_host(in, catalog, host);
    bool has_only_copy = has_catalog && membership_count_copies(&catalog->membership) == 1;
    json_t *names = json_array();
    uint32_t n_volumes = 0, n_one_copy = 0;

    for (uint32_t i = 0; i < inv->n_groups; i++) {
        const struct inventory_group *g = inv->groups[i];
        const struct inventory_group *part =
            health_is_volume(in, g) ? needs_host(in, g, host) : NULL;
        n_one_copy += health_is_volume(in, g) && !label_is_in_trash(&g->membership.label) &&
                      leaves_one_copy(in, g, host);
        if (!part)
            continue;

        has_only_copy |= membership_count_copies(&part->membership) == 1;
        if (n_volumes++ < PROBLEM_VOLUMES_NAMED)
            json_array_append_new(names, json_lossy_string(g->membership.label.name));
    }

    json_t *obstacle = health_turn_obstacle(in, host);
    bool keeps_majorities = n_volumes == 0 && !has_catalog;
    if (keeps_majorities && !obstacle && !leaves_half_running(in, host))
        obstacle = json_sprintf("%s must not stop: fewer than half of the storage hosts would run, "
                                "so none of them would serve after a reboot; start or remove the "
                                "hosts that are down first",
                                host);
    if (keeps_majorities && !obstacle)
        obstacle = state_obstacle(in, host);

    json_t *verdict =
        json_pack("{s:s, s:b, s:i, s:o}", "host", host, "ok", keeps_majorities && !obstacle,
                  "volume_count", (int)n_volumes, "volumes", names);

    struct advice proviso = health_add_clients(in, host, verdict);
    json_t *message = obstacle
                          ? obstacle
                          : stop_message(host, proviso.s, names, n_volumes, has_catalog,
                                         has_only_copy, n_one_copy, stores_fragments(inv, host));
    json_object_set_new(verdict, "message", message);
    return verdict;
}

/* Returns a daemon of the host that is not up, or NULL. It ignores lost disks, and the disks in the
 * list `except`. */
static const struct inventory_node *find_down(const struct health_input *in,
                                              const struct inventory_nodes *all, const char *host,
                                              const char *except)
{
    for (uint32_t i = 0; i < all->n; i++) {
        const struct inventory_node *n = all->at[i];
        if (n->up || inventory_is_removed(n) || strcmp(n->node.host, host) != 0)
            continue;

        bool is_ignored = n->node.role == ROLE_REPLICA && (health_judge(in, n).state == DISK_LOST ||
                                                           client_list_has(except, n->node.name));
        if (!is_ignored)
            return n;
    }
    return NULL;
}

/* Returns true if a voter of the volume on this host is catching up. The other bad states do not
 * end by waiting. They need healing, which maintenance prevents. */
static bool catches_up(const struct health_input *in, const struct inventory_group *g,
                       const char *host)
{
    struct verdict v;
    verdict_take(in, g, &v);
    do {
        for (const struct copy *c = v.copy; c < v.copy + v.n_voters; c++)
            if (c->disk && strcmp(c->disk->node.host, host) == 0 &&
                (copy_catches_up(c) || c->state == COPY_STALLED))
                return true;
    } while (verdict_next_part(in, &v));
    return false;
}

json_t *health_host_lag(const struct health_input *in, const char *host, const char *down)
{
    const struct inventory *inv = in->inventory;
    const struct inventory_nodes *roles[] = {&inv->disks, &inv->frontends, &inv->managers};
    for (size_t i = 0; i < ARRAY_LEN(roles); i++) {
        const struct inventory_node *n = find_down(in, roles[i], host, down);
        if (n)
            return json_sprintf("%s is not up; see `qbd status`", n->node.name);
    }

    /* The next host must not stop before the paths that would replace it are known. */
    if (host_checks_is_testing(in, host))
        return json_sprintf("%s is testing its paths to the other hosts", host);

    const struct inventory_group *catalog = inventory_find_catalog(inv);
    uint32_t n_volumes = 0;
    for (uint32_t i = 0; i < inv->n_groups; i++) {
        const struct inventory_group *g = inv->groups[i];
        n_volumes += (g == catalog || health_is_volume(in, g)) && catches_up(in, g, host);
    }

    return n_volumes == 0 ? NULL
                          : json_sprintf("%" PRIu32 " %s on %s %s catching up", n_volumes,
                                         n_volumes == 1 ? "replica" : "replicas", host,
                                         n_volumes == 1 ? "is" : "are");
}
