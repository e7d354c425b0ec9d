/* SPDX-License-Identifier: Apache-2.0 */
/* Decides whether a host may be stopped, and whether it is back (docs/reference/hosts.md). */
#include "manager/health/health_internal.h"

#include "base/discovery/book_poll.h"
#include "base/proto/client_list.h"
#include "manager/health/host_checks.h"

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

static bool is_under_maintenance(const struct health_input *in, const char *host)
{
    struct host_record record = health_host_record(in, host);
    return record.maintenance.is_set && !record.is_removed;
}

static bool has_running_daemon(const struct inventory *inv, const char *host)
{
    const struct inventory_nodes *roles[] = {&inv->disks, &inv->frontends, &inv->managers};
    for (size_t r = 0; r < ARRAY_LEN(roles); r++) {
        for (uint32_t i = 0; i < roles[r]->n; i++) {
            const struct inventory_node *n = roles[r]->at[i];
            if (n->up && !inventory_is_removed(n) && strcmp(n->node.host, host) == 0)
                return true;
        }
    }
    return false;
}

/* Returns true if stopping the host leaves half of the storage hosts running, or changes nothing. A
 * host that boots serves only if so many answer it (R2). */
static bool leaves_half_running(const struct health_input *in, const char *host)
{
    struct book_poll poll = book_poll_begin(in->inventory->book, host, false);
    uint32_t n_others = 0;
    bool is_own_up = false;

    for (uint32_t i = 0; i < poll.n_hosts; i++) {
        bool is_up = has_running_daemon(in->inventory, poll.host[i].name);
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

struct advice health_turn_obstacle(const struct health_input *in, const char *host)
{
    const struct inventory_group *catalog = inventory_find_catalog(in->inventory);
    const char *other;
    if (health_awaits_turn(in, host))
        return advice_format("%s must not stop while %s is restarting; if that restart has failed, "
                             "repeat it, or " DO_END_MAINTENANCE,
                             host, in->restarting, in->restarting);

    for (uint32_t i = 0; i < in->inventory->n_groups; i++) {
        const struct inventory_group *g = in->inventory->groups[i];
        if (g != catalog && !health_is_volume(in, g))
            continue;

        other = find_maintenance(in, needs_host(in, g, host), host);
        if (other)
            return advice_format("%s must not stop while %s is under maintenance, because %s would "
                                 "have no majority; when that host is back, " DO_END_MAINTENANCE,
                                 host, other,
                                 g == catalog ? "the catalog" : g->membership.label.name, other);
    }

    /* A host under maintenance also counts as stopped for the half that must keep running. */
    json_t *record;
    json_object_foreach(in->host_records, other, record)
        if (is_under_maintenance(in, other) && strcmp(other, host) != 0 &&
            !leaves_half_running(in, host))
            return advice_format(
                "%s must not stop while %s is under maintenance, because fewer than half of the "
                "storage hosts would run; when that host is back, " DO_END_MAINTENANCE,
                host, other, other);
    return (struct advice){""};
}

/* Returns what else forbids the stop of a host that no majority needs, or "". */
static struct advice find_host_obstacle(const struct health_input *in, const char *host)
{
    if (!leaves_half_running(in, host))
        return advice_format(
            "%s must not stop: fewer than half of the storage hosts would run, so none of them "
            "would serve after a reboot; start or remove the hosts that are down first",
            host);

    const char *error = host_checks_state_error(in, host);
    if (error)
        return advice_format(
            "%s must not stop: its daemons may not start again, or only with outdated addresses "
            "and keys (%.400s); repair that first, or accept that the host may stay down",
            host, error);
    return (struct advice){""};
}

/* What the volumes and the catalog would lose with a host, beside struct stop_verdict. */
struct loss {
    bool has_catalog;    /* The catalog would have no majority. */
    bool has_only_copy;  /* A group without a majority would have no replica at all. */
    uint32_t n_one_copy; /* The volumes that would keep only one copy and a witness. */
};

/* Also counts and names the volumes of the verdict. */
static struct loss find_loss(const struct health_input *in, struct stop_verdict *v)
{
    const struct inventory *inv = in->inventory;
    const struct inventory_group *catalog = inventory_find_catalog(inv);
    struct loss loss = {.has_catalog = catalog && needs_host(in, catalog, v->host)};
    loss.has_only_copy = loss.has_catalog && membership_count_copies(&catalog->membership) == 1;

    for (uint32_t i = 0; i < inv->n_groups; i++) {
        const struct inventory_group *g = inv->groups[i];
        if (!health_is_volume(in, g))
            continue;

        loss.n_one_copy +=
            !label_is_in_trash(&g->membership.label) && leaves_one_copy(in, g, v->host);
        const struct inventory_group *part = needs_host(in, g, v->host);
        if (!part)
            continue;

        loss.has_only_copy |= membership_count_copies(&part->membership) == 1;
        if (v->n_volumes < PROBLEM_VOLUMES_NAMED)
            v->volume[v->n_volumes] = g->membership.label.name;
        v->n_volumes++;
        v->n_single += part->membership.n_voters == 1 && g->membership.label.n_replicas <= 1;
    }
    return loss;
}

static struct advice describe_refusal(const struct stop_verdict *v, struct loss loss)
{
    const char *advice =
        loss.has_only_copy
            ? "the host has the only replica of a volume, so add replicas, or " DO_FORCE_RESTART
            : "bring the other replicas up to date first, on disks without a problem, a blocked "
              "port or a broken path (" SEE_STATUS "), or " DO_FORCE_RESTART;

    if (v->n_volumes > 1)
        return advice_format("%s must not stop: %" PRIu64
                             " volumes, such as %s, would have no majority; %s",
                             v->host, v->n_volumes, v->volume[0], advice);
    return advice_format("%s must not stop: %s would have no majority; %s", v->host,
                         v->n_volumes ? v->volume[0] : "the catalog", advice);
}

static struct advice describe_permission(const struct health_input *in, const char *host,
                                         struct loss loss)
{
    struct advice one_copy = {""};
    if (loss.n_one_copy > 0)
        one_copy = advice_format(
            ", but %" PRIu32
            " will have only one copy, and can be written only until the witness is full",
            loss.n_one_copy);

    const char *coded = stores_fragments(in->inventory, host)
                            ? "; volumes with erasure coding will have no redundancy for their "
                              "older data, and grow on the other disks"
                            : "";
    return advice_format("%s may stop%s: every volume keeps a majority without it%s%s", host,
                         health_client_proviso(in, host).s, one_copy.s, coded);
}

struct stop_verdict health_judge_stop(const struct health_input *in, const char *host)
{
    struct stop_verdict v = {.host = host, .message = health_turn_obstacle(in, host)};
    struct loss loss = find_loss(in, &v);
    if (*v.message.s)
        return v;

    v.is_ok_for_others =
        v.n_volumes == v.n_single && !loss.has_catalog && !*find_host_obstacle(in, host).s;

    bool loses_majority = v.n_volumes > 0 || loss.has_catalog;
    v.message = loses_majority ? describe_refusal(&v, loss) : find_host_obstacle(in, host);
    v.ok = !*v.message.s;
    if (v.ok)
        v.message = describe_permission(in, host, loss);
    return v;
}

json_t *health_ok_to_stop(const struct health_input *in, const char *host)
{
    static const struct field fields[] = {
        {FIELD("host", stop_verdict, host)},
        {FIELD("ok", stop_verdict, ok)},
        {FIELD("volume_count", stop_verdict, n_volumes)},
        {FIELD("single_replica_count", stop_verdict, n_single)},
        {FIELD("ok_without_single_replicas", stop_verdict, is_ok_for_others)},
        {0}};
    struct stop_verdict v = health_judge_stop(in, host);
    json_t *o = fields_encode(fields, &v), *names = json_array();

    for (uint64_t i = 0; i < min_u64(v.n_volumes, PROBLEM_VOLUMES_NAMED); i++)
        json_array_append_new(names, json_lossy_string(v.volume[i]));
    json_object_set_new(o, "volumes", names);
    health_add_clients(in, host, o);
    remedy_put(o, "message", v.message.s);
    return o;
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

struct advice health_host_lag(const struct health_input *in, const char *host, const char *down)
{
    const struct inventory *inv = in->inventory;
    const struct inventory_nodes *roles[] = {&inv->disks, &inv->frontends, &inv->managers};
    for (size_t i = 0; i < ARRAY_LEN(roles); i++) {
        const struct inventory_node *n = find_down(in, roles[i], host, down);
        if (n)
            return advice_format("%s is not up; " SEE_STATUS, n->node.name);
    }

    /* The next host must not stop before the paths that would replace it are known. */
    if (host_checks_is_testing(in, host))
        return advice_format("%s is testing its paths to the other hosts", host);

    const struct inventory_group *catalog = inventory_find_catalog(inv);
    uint32_t n_volumes = 0;
    for (uint32_t i = 0; i < inv->n_groups; i++) {
        const struct inventory_group *g = inv->groups[i];
        n_volumes += (g == catalog || health_is_volume(in, g)) && catches_up(in, g, host);
    }

    if (n_volumes == 0)
        return (struct advice){""};
    return advice_format("%" PRIu32 " %s on %s %s catching up", n_volumes,
                         n_volumes == 1 ? "replica" : "replicas", host,
                         n_volumes == 1 ? "is" : "are");
}
