/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the storage hosts that may still admit a removed key (docs/internals/trust.md, R6).
 *
 * The catalog records which removals each daemon has saved, so that a new leader does not take
 * every host that is down for a late one. */
#include "manager/control/control.h"

#include "manager/control/rules.h"

#define PATIENCE_NS (10 * NS_PER_S)

static bool lacks_removals(const struct manager *m, const struct uuid *daemon)
{
    struct node_record record = node_record(m, daemon);
    return record.exists && record.removals != book_removals(m->book);
}

void late_note_saved_removals(struct manager *m, const struct uuid *daemon)
{
    if (!manager_leads(m) || !lacks_removals(m, daemon))
        return;

    /* The record exists, so the catalog has room for it. */
    struct node_record record = node_record(m, daemon);
    record.removals = book_removals(m->book);
    (void)!node_update(m, daemon, &record);
}

/* Returns an object whose keys are the hosts with a daemon that has not saved all removals. The
 * flags select the daemons that answer or were not polled yet, and those that are silent. */
static json_t *find_late(struct manager *m, bool answering, bool silent)
{
    const struct inventory *inv = m->inventory;
    const struct inventory_nodes *roles[] = {&inv->disks, &inv->frontends, &inv->managers};
    json_t *hosts = json_object();

    if (book_saved_removals(m->book) == book_removals(m->book))
        late_note_saved_removals(m, &m->self.identity);

    for (size_t r = 0; r < ARRAY_LEN(roles); r++) {
        for (uint32_t i = 0; i < roles[r]->n; i++) {
            const struct inventory_node *n = roles[r]->at[i];
            bool is_selected = n->up || !n->polled ? answering : silent;
            if (inventory_is_removed(n) || !is_selected || !lacks_removals(m, &n->node.identity))
                continue;

            bool is_lost_disk = !n->up && n->node.role == ROLE_REPLICA && disk_facts(m, n).lost;
            if (!is_lost_disk)
                json_object_set_new(hosts, n->node.host, json_true());
        }
    }
    return hosts;
}

bool late_awaits_report(struct manager *m)
{
    json_auto_t *hosts = find_late(m, true, false);
    return json_object_size(hosts) > 0;
}

void late_tick(struct manager *m)
{
    if (!late_awaits_report(m))
        m->term.late_since_ns = 0;
    else if (!m->term.late_since_ns)
        m->term.late_since_ns = manager_now(m);
}

json_t *late_hosts(struct manager *m, bool is_patient)
{
    bool is_overdue =
        m->term.late_since_ns && manager_now(m) >= m->term.late_since_ns + PATIENCE_NS;
    json_auto_t *hosts = find_late(m, !is_patient || is_overdue, true);

    json_t *names = json_array(), *value;
    const char *name;
    json_object_foreach(hosts, name, value)
        json_array_append_new(names, json_string(name));
    return names;
}
