/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the problems of where the managers and the hosts run (docs/guide/maintenance.md). */
#include "base/rpc/findings.h"
#include "manager/health/health_internal.h"

#include "base/rpc/principal.h"
#include "base/util/uuid.h"
#include "manager/health/host_checks.h"
#include "manager/inventory/reach.h"

#define CLONE_RETURNS_MIN 2u

/* Prefers a disk that answers. Returns NULL if the host has none. */
static const struct inventory_node *find_disk(const struct inventory *inv, const char *host)
{
    const struct inventory_node *found = NULL;
    for (uint32_t i = 0; i < inv->disks.n && !(found && found->up); i++)
        if (!inventory_is_removed(inv->disks.at[i]) &&
            strcmp(inv->disks.at[i]->node.host, host) == 0)
            found = inv->disks.at[i];
    return found;
}

static const char *rack_of(const struct health_input *in, const struct node *host)
{
    const struct inventory_node *disk = find_disk(in->inventory, host->host);
    const char *rack = disk ? disk_marks(in, disk).rack : host->principal.rack;
    return rack ? rack : "";
}

/* Warns if all managers are on one host or in one rack, and another host could run a manager. The
 * advice relies on needs_manager() in manager/join/join.c. */
static void check_spread(const struct health_input *in, struct problems *p)
{
    const struct book *book = in->inventory->book;
    struct node n, first = {0};
    unsigned n_managers = 0;

    /* There is no problem if several managers are not all known to be in the same rack. */
    for (uint32_t cursor = 0; principal_next(book, &cursor, &n);) {
        if (!principal_runs_manager(book, &n))
            continue;
        if (n_managers++ == 0)
            first = n;
        else if (!*rack_of(in, &n) || strcmp(rack_of(in, &n), rack_of(in, &first)) != 0)
            return;
    }

    /* Find a storage host on which a further manager would help. */
    const char *rack = rack_of(in, &first);
    for (uint32_t cursor = 0; n_managers && principal_next(book, &cursor, &n);) {
        const struct inventory_node *disk = find_disk(in->inventory, n.host);
        if (!disk || !disk->up || principal_runs_manager(book, &n))
            continue;
        if (n_managers > 1 && (!*rack_of(in, &n) || strcmp(rack_of(in, &n), rack) == 0))
            continue;

        problems_add(p, HEALTH_WARNING, "managers_not_spread", "",
                     advice_format("Run `qbd host promote` on %s.", n.host).s,
                     "the loss of the %s %s would leave no manager and no key of the CA",
                     n_managers > 1 ? "rack" : "host", n_managers > 1 ? rack : first.host);
        return;
    }
}

bool health_knows_managers(const struct book *book, const struct host_record *host,
                           const char *without)
{
    const json_t *keys = host->managers;
    size_t n_left = 0;
    for (size_t i = 0; i < json_array_size(keys); i++) {
        const char *text = json_string_value(json_array_get(keys, i));
        struct uuid key;
        struct node n;
        n_left += text && uuid_parse(text, &key) == 0 && book_find(book, &key, &n) &&
                  !(n.flags & NODE_REMOVED) && principal_runs_manager(book, &n) &&
                  strcmp(n.host, without) != 0;
    }

    return 2 * n_left >= json_array_size(keys);
}

static void check_client_host(const struct health_input *in, const char *host, struct problems *p)
{
    const struct host_report *report = host_reports_find(&in->host_reports, host);
    const char *failure = report->book;
    struct advice advice = advice_format(
        "Start the managers that are down, and the daemons of %s. If that does not "
        "help, " DO_RECONNECT " there. On a storage host, `qbd host show HOST` prints both values "
        "for a host with a manager. If %s is gone, " DO_REMOVE_HOST ".",
        host, host, host);

    struct host_record record = health_host_record(in, host);
    if (!health_knows_managers(in->inventory->book, &record, ""))
        problems_add(p, HEALTH_WARNING, "address_book_outdated", host, advice.s,
                     "this client host has not followed a change of the managers, so it may trust "
                     "removed hosts and find no manager");
    else if (*failure && in->now_ns <= report->received_ns + HOST_REPORT_FRESH_NS)
        problems_add(p, HEALTH_WARNING, "address_book_outdated", host, advice.s,
                     "this client host learns of no new or removed hosts: %.*s",
                     (int)strcspn(failure, ";"), failure);
}

/* Each of two daemons with the same identity keeps replacing the address of the other. The
 * address then alternates, although the process that answers has not changed its own. */
static void check_clone(const struct health_input *in, const struct inventory_node *n,
                        struct problems *p)
{
    if (inventory_is_removed(n) || n->n_returns < CLONE_RETURNS_MIN)
        return;

    bool has_moved_itself =
        n->own_move_ns && in->now_ns < n->own_move_ns + FINDING_MOVED_S * NS_PER_S;
    bool has_settled = in->now_ns >= n->moved_ns + INVENTORY_RETURN_NS;
    if (has_moved_itself || has_settled)
        return;

    const char *a = n->node.address, *b = n->former_address;
    problems_add(p, HEALTH_WARNING, "host_cloned", n->node.host,
                 "Keep the machine that has run longer, because it has the newest data. Run `qbd "
                 "cluster stop` on the other one, and disable its units.",
                 "this host was cloned: two machines run under its name, at %s and at %s",
                 strcmp(a, b) < 0 ? a : b, strcmp(a, b) < 0 ? b : a);
}

static void check_clock(const struct health_input *in, const struct inventory_node *manager,
                        struct problems *p)
{
    if (reach_has_wrong_clock(in->inventory, manager))
        problems_add(
            p, HEALTH_WARNING, "clock_differs", manager->node.host,
            "Compare the clocks of the hosts with `qbd doctor`, and run a time service on each.",
            "its clock differs from that of other managers by more than an hour; certificates, "
            "tokens and schedules depend on it");
}

void health_check_layout(const struct health_input *in, struct problems *p)
{
    struct node key;
    for (uint32_t cursor = 0; principal_next(in->inventory->book, &cursor, &key);)
        if (key.principal.role == PRINCIPAL_CLIENT)
            check_client_host(in, key.host, p);

    if (in->leader) /* Only the leader knows the racks. */
        check_spread(in, p);

    for (uint32_t i = 0; i < in->inventory->frontends.n; i++)
        check_clone(in, in->inventory->frontends.at[i], p);
    for (uint32_t i = 0; i < in->inventory->managers.n; i++)
        check_clock(in, in->inventory->managers.at[i], p);
}

struct advice health_advice_for_silent_managers(const struct inventory *inv)
{
    struct advice tried = {""};
    struct node n;
    bool any_up = false, has_hosts = false;

    for (uint32_t cursor = 0; !has_hosts && principal_next(inv->book, &cursor, &n);)
        has_hosts = n.host[0]; /* A local cluster has none. */

    for (uint32_t i = 0; has_hosts && i < inv->managers.n; i++) {
        const struct inventory_node *m = inv->managers.at[i];
        any_up |= m->up;
        if (!m->up && !inventory_is_removed(m))
            tried = advice_format("%s%s%s", tried.s, tried.s[0] ? ", " : "", m->node.address);
    }

    if (!tried.s[0])
        return tried;
    return advice_format(" No manager answers at %.200s. If the addresses have changed, run `qbd "
                         "cluster reconnect ADDRESS`.%s",
                         tried.s,
                         any_up ? ""
                                : " If all these hosts are lost, run `qbd cluster "
                                  "recover-manager`.");
}
