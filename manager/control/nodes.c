/* SPDX-License-Identifier: Apache-2.0 */
/* The leader's records of nodes and hosts, and the states of disks. */
#include <stdlib.h>

#include "base/rpc/book_json.h"
#include "base/discovery/discovery.h"
#include "base/rpc/principal.h"
#include "base/util/text.h"
#include "manager/control/revocation.h"
#include "manager/control/rules.h"
#include "manager/history/events.h"

/* A shorter recovery does not restart heal-after. */
#define RELAPSE_NS (60 * NS_PER_S)
#define LIMIT_MIN_NS (60 * NS_PER_S)
#define LIMIT_MAX_NS (3600 * NS_PER_S)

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
    if (n->principal.rack[0] && !principal_is_operator(n) &&
        !json_object_get(catalog_get(m->term.catalog, "host", n->host), "rack") &&
        catalog_update(m->term.catalog, "host", n->host,
                       json_pack("{ss}", "rack", n->principal.rack)) < 0)
        warn_full(m, n);
}

/* R3: an isolated manager takes no records, not even from the catalog. */
static void merge_records(struct manager *m)
{
    json_t *records = catalog_all(m->term.catalog, "node"), *record;
    const char *key;
    struct node n;
    json_object_foreach(records, key, record)
        if (!node_from_json(json_object_get(record, "node"), &n))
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
            save(m, &n, json_pack("{so}", "node", node_to_json(&n)));
}

/* R8: a revocation has the same consequences if it comes through the book, as that of qbd cluster
 * recover-manager does. */
static void follow_revocations(struct manager *m)
{
    struct node n, key;
    for (uint32_t i = 0; book_get(m->book, i, &n); i++) {
        if (n.principal.role < PRINCIPAL_STORAGE ||
            !principal_find(m->book, (const void *)n.principal.key, &key) ||
            !(key.flags & NODE_REMOVED) ||
            field_flag(json_object_get(node_record(m, &n.identity), "node"), "removed"))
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

void node_revoke(struct manager *m, const struct node *key, json_t *removal)
{
    revoke_key(m, key, removal);
    nodes_register(m);
}

void nodes_load(struct manager *m)
{
    json_t *records = catalog_all(m->term.catalog, "node"), *record;
    const char *key;
    merge_records(m);
    json_object_foreach(records, key, record) {
        struct node n;
        if (node_from_json(json_object_get(record, "node"), &n))
            continue;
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
    return disk->polled && !disk->up && manager_now(m) - since_ns >= settings_heal_after_ns(m);
}

static bool disk_is_overdue(const struct manager *m, const struct inventory_node *disk)
{
    uint64_t since_ns =
        disk->index < m->term.n_disks ? m->term.disks[disk->index].impaired_since_ns : 0;
    return since_ns && manager_now(m) - since_ns >= settings_heal_after_ns(m);
}

static struct incidents incidents_of(const json_t *record)
{
    return (struct incidents){(uint32_t)field_number(record, "incidents"),
                              field_number(record, "incident_s")};
}

static const char *class_of(json_t *record, const struct inventory_node *disk)
{
    const char *saved = json_text_or(json_object_get(record, "drive"), "class", NULL);
    return json_text_or(record, "class",
                        disk->drive.disk_class[0] ? disk->drive.disk_class : saved);
}

struct health_disk disk_facts(const struct manager *m, const struct inventory_node *disk)
{
    json_t *record = node_record(m, &disk->node.identity);
    json_t *host = catalog_get(m->term.catalog, "host", disk->node.host);
    const char *rack = field_text(host, "rack");
    return (struct health_disk){
        .draining = field_flag(record, "draining"),
        .lost = field_flag(record, "lost"),
        .gone = disk_is_gone(m, disk),
        .overdue = disk_is_overdue(m, disk),
        .unchecked = unchecked_former(m, disk) != NULL,
        .n_incidents = incidents_count(incidents_of(record), wall_clock_s(m->reactor)),
        .usual_incidents = m->term.usual_incidents,
        .incident = field_text(record, "incident"),
        .maintenance = field_flag(host, "maintenance") || field_flag(host, "restarting"),
        .drive = json_object_get(record, "drive"),
        .disk_class = class_of(record, disk),
        .rack = *rack && !inventory_is_removed(disk) ? rack : NULL};
}

struct judgment disk_judgment(const struct manager *m, const struct inventory_node *disk)
{
    return judgment_of_disk(m->inventory, disk, disk_facts(m, disk), wall_clock_s(m->reactor));
}

uint32_t disk_count_groups(struct manager *m, const struct uuid *disk)
{
    uint32_t n = 0;
    struct managed_group *g;
    for (uint32_t i = 0; (g = groups_next(m, &i));)
        n += group_lists_disk(g, disk) && group_is_wanted(g);
    return n;
}

const struct managed_group *rule_find_last_copy(const struct manager *m,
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

/* An operator needs this most when the disk no longer answers, or its drive has disappeared. */
static void save_drive(struct manager *m, const struct inventory_node *disk)
{
    const struct drive *d = &disk->drive;
    json_t *saved = json_object_get(node_record(m, &disk->node.identity), "drive");
    if (!d->directory[0] || (saved && (inventory_disk_summary(disk).flags & SHARD_STORAGE_LOST)))
        return;
    json_t *drive = json_pack("{so so so ss}", "directory", json_lossy_string(d->directory),
                              "device", json_lossy_string(d->device), "serial",
                              json_lossy_string(d->serial), "class", d->disk_class);
    if (!json_equal(drive, saved))
        save(m, &disk->node, json_pack("{sO}", "drive", drive));
    json_decref(drive);
}

static void send_class(struct manager *m, const struct inventory_node *disk)
{
    const char *name = field_text(node_record(m, &disk->node.identity), "class");
    for (uint32_t i = 0; i < disk->n_shards; i++)
        TEXT_SET(collector_notice(m->collector, disk, i)->disk_class, name);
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

/* Returns a phrase or NULL. An outage that ends with an orderly restart is no incident. */
static const char *find_incident(const struct inventory_node *disk, const struct managed_disk *d)
{
    uint32_t symptoms = inventory_symptoms(disk);
    if (symptoms & SYMPTOM_CRASHED)
        return "its daemon crashed or lost power";
    if (symptoms & SYMPTOM_DAMAGED)
        return "more of its blocks were damaged";
    if (d->judgment.state == DISK_HANGS && !(symptoms & SYMPTOM_HUNG))
        return "it hung";
    if (d->was_cut_off && d->incarnation == disk->shard[0].summary.stamp.incarnation)
        return "it was unreachable while its daemon ran";
    return NULL;
}

/* The incidents are in the catalog, so that the next leader comes to the same judgment. */
static void check_incidents(struct manager *m, const struct inventory_node *disk,
                            struct managed_disk *d)
{
    if (!disk->up) {
        d->was_cut_off |= manager_now(m) - inventory_silent_since_ns(disk) >= REPORT_STALL_NS;
        return;
    }
    const char *incident = find_incident(disk, d);
    /* A new process reports a crash from its second answer on, and may not run for long. */
    if (d->incarnation != disk->shard[0].summary.stamp.incarnation)
        collector_poll(m->collector, &disk->node.identity);
    d->incarnation = disk->shard[0].summary.stamp.incarnation;
    d->was_cut_off = false;
    if (!incident || disk_facts(m, disk).maintenance)
        return;
    struct incidents past = incidents_of(node_record(m, &disk->node.identity));
    struct incidents all = incidents_add(past, wall_clock_s(m->reactor));
    if (all.n != past.n || all.last_s != past.last_s)
        save(m, &disk->node,
             json_pack("{sI sI ss}", "incidents", (json_int_t)all.n, "incident_s",
                       (json_int_t)all.last_s, "incident", incident));
}

static void follow_judgment(struct manager *m, const struct inventory_node *disk,
                            struct managed_disk *d)
{
    struct judgment j = disk_judgment(m, disk), was = d->judgment;
    uint64_t now = manager_now(m);
    d->judgment = j;
    if (j.is_impaired)
        d->impaired_ns = now;
    if (j.is_impaired && !d->impaired_since_ns)
        d->impaired_since_ns = now;
    else if (now - d->impaired_ns >= RELAPSE_NS)
        d->impaired_since_ns = 0;
    if (j.plan == was.plan && j.condition == was.condition)
        return;
    MARK_IF(j.state == DISK_HANGS, "manager: a disk hangs");
    MARK_IF(j.state == DISK_SLOW, "manager: a disk is slow");
    MARK_IF(j.state == DISK_UNRELIABLE, "manager: a disk is unreliable");
    if (j.plan == PLAN_DISK_GONE && !disk->up)
        log_warning("disk %s has not answered within heal-after, and counts as gone",
                    disk->node.name);
    else if (j.condition == PLAN_DISK_FAILING && was.condition != j.condition)
        log_warning("disk %s (%s) has not recovered within heal-after; see `qbd status`",
                    disk->node.name, j.name);
    moves_wake(m);
}

/* Without this memory, the planner would fill the shard again as soon as it had relieved it. Only a
 * further attempt can show that the limit was raised, so the memory expires. */
static void note_limit(const struct shard_summary *s, uint64_t now_ns, struct hidden_limit *limit)
{
    if (!(s->flags & SHARD_FULL))
        return;
    if (s->used_bytes >= s->capacity_bytes / 100 * FILL_NO_HEALING_PERCENT ||
        health_shard_lacks_rows(s)) {
        *limit = (struct hidden_limit){0};
        return;
    }
    /* A shard needs room for two of the largest writes of each open group. On a small disk, that
     * explains the shortage without any quota, and it ends when the groups close. */
    if (s->capacity_bytes - s->used_bytes < 2ull * s->groups * CHARGE_MAX_BLOCKS * BLOCK_SIZE)
        limit->period_ns = LIMIT_MIN_NS;
    else if (now_ns >= limit->until_ns)
        limit->period_ns = min_u64(max_u64(2 * limit->period_ns, LIMIT_MIN_NS), LIMIT_MAX_NS);
    limit->bytes = max_u64(s->used_bytes, 1);
    limit->until_ns = now_ns + limit->period_ns;
}

static void check_disk(struct manager *m, const struct inventory_node *disk, struct managed_disk *d)
{
    const struct uuid *identity = &disk->node.identity;
    if (disk->up) {
        check_former(m, disk, d);
        save_stamps(m, disk, d);
        save_drive(m, disk);
        send_class(m, disk);
        if (d->incarnation != disk->shard[0].summary.stamp.incarnation)
            memset(d->limit, 0, sizeof d->limit);
        for (uint32_t i = 0; i < disk->n_shards; i++)
            note_limit(&disk->shard[i].summary, manager_now(m), &d->limit[i]);
    } else if (field_flag(node_record(m, identity), "replaced") &&
               disk_count_groups(m, identity) == 0 && !rule_find_last_copy(m, disk)) {
        node_remove(m, identity);
    }
    check_incidents(m, disk, d);
    follow_judgment(m, disk, d);
}

static int compare_counts(const void *a, const void *b)
{
    uint32_t x = *(const uint32_t *)a, y = *(const uint32_t *)b;
    return (x > y) - (x < y);
}

static uint32_t median_of_incidents(const struct manager *m)
{
    const struct inventory_nodes *disks = &m->inventory->disks;
    uint32_t *counts = calloc_must(disks->n + 1, sizeof *counts), n = 0;
    for (uint32_t i = 0; i < disks->n; i++)
        if (!inventory_is_removed(disks->at[i]))
            counts[n++] =
                incidents_count(incidents_of(node_record(m, &disks->at[i]->node.identity)),
                                wall_clock_s(m->reactor));
    qsort(counts, n, sizeof *counts, compare_counts);
    /* The lower median keeps two bad disks out of four from excusing each other. */
    uint32_t median = counts[n > 0 ? (n - 1) / 2 : 0];
    free(counts);
    return median;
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
    term->usual_incidents = median_of_incidents(m);
    for (uint32_t i = 0; i < term->n_disks; i++)
        if (!inventory_is_removed(disks->at[i]))
            check_disk(m, disks->at[i], &term->disks[i]);
}
