/* SPDX-License-Identifier: Apache-2.0 */
/* The leader's records of nodes and hosts, and the states of disks. */
#include "base/rpc/book_json.h"
#include "base/rpc/discovery.h"
#include "manager/control/rules.h"
#include "manager/history/events.h"

static json_t *node_record(const struct manager *m, const struct uuid *identity)
{
    char key[37];
    return catalog_get(m->term.catalog, "node", uuid_format(identity, key));
}

int node_update(struct manager *m, const struct uuid *identity, json_t *changes)
{
    char key[37];
    return catalog_update(m->term.catalog, "node", uuid_format(identity, key), changes);
}

static void warn_full(struct manager *m, const struct node *n)
{
    if (error_filter_admits(&m->errors, manager_now(m), "catalog full"))
        log_warning("the catalog has no room for %s; delete unused volumes", n->name);
}

static void save(struct manager *m, const struct node *n, json_t *changes)
{
    if (node_update(m, &n->identity, changes) < 0)
        warn_full(m, n);
}

/* The rack of the join applies until an operator sets another one, and again in a new catalog. */
static void take_rack(struct manager *m, const struct node *n)
{
    if (n->principal.rack[0] &&
        !json_object_get(catalog_get(m->term.catalog, "host", n->host), "rack") &&
        catalog_update(m->term.catalog, "host", n->host,
                       json_pack("{ss}", "rack", n->principal.rack)) < 0)
        warn_full(m, n);
}

void nodes_register(struct manager *m)
{
    struct node n;
    m->term.book_digest = book_digest(m->book);
    for (uint32_t i = 0; book_get(m->book, i, &n); i++) {
        if (node_is_principal(&n))
            take_rack(m, &n);
        else if (!node_record(m, &n.identity) && !(n.flags & NODE_REMOVED))
            log_info("%s on host %s has joined the cluster", n.name, n.host);
        save(m, &n, json_pack("{so}", "node", node_to_json(&n)));
    }
}

void node_remove(struct manager *m, const struct uuid *identity)
{
    book_remove(m->book, identity);
    nodes_register(m);
    /* The planner reads the inventory, and must not choose a disk that has just been removed. */
    collector_read_book(m->collector);
}

void nodes_load(struct manager *m)
{
    json_t *records = catalog_all(m->term.catalog, "node"), *record;
    const char *key;
    json_object_foreach(records, key, record) {
        struct node n;
        if (node_from_json(json_object_get(record, "node"), &n))
            continue;
        book_merge(m->book, &n);
        json_t *stamps = json_object_get(record, "stamps");
        for (uint32_t i = 0; n.role == ROLE_REPLICA && i < INVENTORY_SHARDS_MAX; i++) {
            struct stamp stamp = catalog_stamp_decode(json_array_get(stamps, i));
            if (stamp.incarnation)
                collector_seed_stamp(m->collector, &n.identity, i, &stamp);
        }
    }
}

/* Returns the disk that this one was before it went back in time, unless M18 has been applied. */
static struct inventory_node *unchecked_former(const struct manager *m,
                                               const struct inventory_node *disk)
{
    struct uuid former = inventory_disk_summary(disk).former_identity;
    if (uuid_is_zero(&former) || field_flag(node_record(m, &disk->node.identity), "former"))
        return NULL;
    struct inventory_node *old = inventory_find_node(m->inventory, &former);
    return old && old != disk && !inventory_is_removed(old) ? old : NULL;
}

/* A new leader counts a disk's silence from the start of its term. */
static bool disk_is_gone(const struct manager *m, const struct inventory_node *disk)
{
    uint64_t since_ns = max_u64(inventory_silent_since_ns(disk), m->term.started_ns);
    return disk->polled && manager_now(m) - since_ns >= settings_heal_after_ns(m);
}

enum plan_disk_state disk_state(const struct manager *m, const struct inventory_node *disk)
{
    uint32_t flags = inventory_disk_summary(disk).flags;
    if (inventory_is_removed(disk) || field_flag(node_record(m, &disk->node.identity), "lost") ||
        (disk->up && (flags & SHARD_STORAGE_LOST)))
        return PLAN_DISK_LOST;
    if (!disk->up)
        return disk_is_gone(m, disk) ? PLAN_DISK_GONE : PLAN_DISK_AWAY;
    return unchecked_former(m, disk) ? PLAN_DISK_AWAY : PLAN_DISK_UP;
}

struct health_disk disk_facts(const struct manager *m, const struct inventory_node *disk)
{
    json_t *record = node_record(m, &disk->node.identity);
    json_t *host = catalog_get(m->term.catalog, "host", disk->node.host);
    const char *rack = field_text(host, "rack");
    return (struct health_disk){.draining = field_flag(record, "draining"),
                                .lost = field_flag(record, "lost"),
                                .gone = disk_state(m, disk) == PLAN_DISK_GONE,
                                .maintenance = field_flag(host, "maintenance") ||
                                               field_flag(host, "restarting"),
                                .rack = *rack && !inventory_is_removed(disk) ? rack : NULL};
}

uint32_t disk_count_groups(struct manager *m, const struct uuid *disk)
{
    uint32_t n = 0;
    struct managed_group *g;
    for (uint32_t i = 0; (g = groups_next(m, &i));)
        n += group_lists_disk(g, disk) && managed_is_wanted(g->volume);
    return n;
}

const struct managed_group *disk_find_last_copy(const struct manager *m,
                                                const struct inventory_node *disk)
{
    const struct managed_group *g;
    for (uint32_t i = 0; (g = groups_next(m, &i));)
        if (rule_may_have_last_copy(g, disk))
            break;
    return g;
}

/* M17: stamps are saved at each start of a disk, and then at long intervals. */
static void save_stamps(struct manager *m, const struct inventory_node *disk,
                        struct managed_disk *d)
{
    json_t *saved = json_object_get(node_record(m, &disk->node.identity), "stamps");
    bool due = manager_now(m) - d->stamps_saved_ns >= m->timing.stamps_ns;
    for (uint32_t i = 0; i < disk->n_shards; i++)
        due |= disk->shard[i].stamp.incarnation >
               catalog_stamp_decode(json_array_get(saved, i)).incarnation;
    if (!due)
        return;
    json_t *stamps = json_array();
    for (uint32_t i = 0; i < disk->n_shards; i++)
        json_array_append_new(stamps, catalog_stamp_encode(&disk->shard[i].stamp));
    save(m, &disk->node, json_pack("{so}", "stamps", stamps));
    d->stamps_saved_ns = manager_now(m);
}

/* M18: a disk that went back in time replaces its former self, unless that one still answers. */
static void check_former(struct manager *m, const struct inventory_node *disk,
                         struct managed_disk *d)
{
    const struct inventory_node *old = unchecked_former(m, disk);
    if (!old)
        return;
    if (!d->former_seen_ns)
        d->former_seen_ns = manager_now(m);
    bool answers = old->up;
    if (!old->polled || (answers && inventory_listed_ns(old) <= d->former_seen_ns))
        return;
    /* A copy has published its own address under the original's identity. The original needs a
     * round of discovery to correct that. */
    if (!answers && manager_now(m) - d->former_seen_ns < 2 * DISCOVERY_INTERVAL_NS)
        return;
    if (!answers) {
        MARK("manager: a restored disk replaces its former identity");
        log_warning("disk %s has gone back in time; replacing all its replicas", old->node.name);
        save(m, &old->node, json_pack("{sb sb}", "lost", true, "replaced", true));
    } else if (disk_count_groups(m, &disk->node.identity) == 0) {
        MARK("manager: a copied disk is refused");
        struct why text;
        because(&text,
                "refused the disk at %s, because it is a copy of %s at %s; if that one is lost, "
                "qbd disk adopt makes the copy's data available to qbd recover",
                disk->node.address, old->node.name, old->node.address);
        events_add(
            m->reactor, m->term.catalog,
            &(struct event){.severity = "warning", .code = "copy_refused", .message = text.text});
        node_remove(m, &disk->node.identity);
    }
    save(m, &disk->node, json_pack("{sb}", "former", true));
}

static void check_disk(struct manager *m, const struct inventory_node *disk, struct managed_disk *d)
{
    const struct uuid *identity = &disk->node.identity;
    if (disk->up) {
        check_former(m, disk, d);
        save_stamps(m, disk, d);
    } else if (field_flag(node_record(m, identity), "replaced") &&
               disk_count_groups(m, identity) == 0 && !disk_find_last_copy(m, disk)) {
        node_remove(m, identity);
    }
    enum plan_disk_state state = disk_state(m, disk);
    if (state == d->state)
        return;
    if (state == PLAN_DISK_GONE)
        log_warning("disk %s has not answered within heal-after, and counts as gone",
                    disk->node.name);
    d->state = state;
    moves_wake(m);
}

void nodes_check(struct manager *m)
{
    struct term *term = &m->term;
    const struct inventory_nodes *disks = &m->inventory->disks;
    if (term->book_digest != book_digest(m->book))
        nodes_register(m);
    if (term->n_disks < disks->n)
        term->disks = realloc_must(term->disks, disks->n * sizeof *term->disks);
    while (term->n_disks < disks->n)
        term->disks[term->n_disks++] = (struct managed_disk){0};
    for (uint32_t i = 0; i < term->n_disks; i++)
        if (!inventory_is_removed(disks->at[i]))
            check_disk(m, disks->at[i], &term->disks[i]);
}
