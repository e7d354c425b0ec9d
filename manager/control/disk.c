/* SPDX-License-Identifier: Apache-2.0 */
/* The leader's knowledge of the disks. It records their stamps, drives and incidents, and notices
 * restored disks. */
#include <stdlib.h>

#include "base/discovery/discovery.h"
#include "base/util/must.h"
#include "manager/control/rules.h"
#include "manager/history/events.h"

/* A shorter recovery does not restart heal-after. */
#define UNVERIFIED_GAP_NS (5 * NS_PER_S)
#define RELAPSE_NS (60 * NS_PER_S)
#define LIMIT_BRIEF_NS (10 * NS_PER_S)
#define LIMIT_MIN_NS (60 * NS_PER_S)
#define LIMIT_MAX_NS (3600 * NS_PER_S)

/* ---- questions, which change nothing ---- */

struct inventory_node *disk_unchecked_former(const struct manager *m,
                                             const struct inventory_node *disk)
{
    struct uuid former = inventory_disk_summary(disk).former_identity;
    if (uuid_is_zero(&former) || node_record(m, &disk->node.identity).has_checked_former)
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

struct incidents disk_incidents(const struct node_record *record)
{
    return (struct incidents){(uint32_t)record->n_incidents, record->incident_s};
}

static const char *class_of(const struct node_record *record, const struct inventory_node *disk)
{
    if (record->disk_class)
        return record->disk_class;
    return disk->drive.disk_class[0] ? disk->drive.disk_class : record->drive.disk_class;
}

/* Collects what only the leader knows about a disk, for the health checks and the planner. */
struct health_disk disk_facts(const struct manager *m, const struct inventory_node *disk)
{
    struct node_record record = node_record(m, &disk->node.identity);
    struct host_record host = host_record_get(m->term.catalog, disk->node.host);
    const char *rack = host.rack ? host.rack : "";

    return (struct health_disk){
        .draining = record.is_draining,
        .lost = record.is_lost,
        .gone = disk_is_gone(m, disk),
        .overdue = disk_is_overdue(m, disk),
        /* M18: it has gone back in time, and may be a copy of another disk. */
        .unchecked = disk_unchecked_former(m, disk) != NULL,
        .n_incidents = incidents_count(disk_incidents(&record), record_now_s(m->reactor)),
        .usual_incidents = m->term.usual_incidents,
        .incident = record.incident,
        .maintenance = host.maintenance.is_set || host.restarting.is_set,
        .directory = record.drive.directory,
        .device = record.drive.device,
        .serial = record.drive.serial,
        .disk_class = class_of(&record, disk),
        /* A removed disk must not count for its rack. */
        .rack = *rack && !inventory_is_removed(disk) ? rack : NULL};
}

struct judgment disk_judgment(const struct manager *m, const struct inventory_node *disk)
{
    return judgment_of_disk(m->inventory, disk, disk_facts(m, disk), record_now_s(m->reactor));
}

uint32_t disk_count_groups(struct manager *m, const struct uuid *disk)
{
    uint32_t n = 0;
    struct managed_group *g;
    for (uint32_t i = 0; (g = groups_next(m, &i));)
        n += group_lists_disk(g, disk) && group_is_wanted(g);
    return n;
}

/* ---- following the disks ---- */

/* M17: saved stamps let the next leader notice a disk that has gone back in time. They are saved at
 * each start of a disk, and then at long intervals. */
static void save_stamps(struct manager *m, const struct inventory_node *disk,
                        struct managed_disk *d)
{
    struct node_record record = node_record(m, &disk->node.identity);
    bool due = manager_now(m) - d->stamps_saved_ns >= m->timing.stamps_ns;
    for (uint32_t i = 0; i < disk->n_shards; i++)
        due |= disk->shard[i].stamp.incarnation >
               catalog_stamp_decode(json_array_get(record.stamps, i)).incarnation;
    if (!due)
        return;

    json_auto_t *stamps = json_array();
    for (uint32_t i = 0; i < disk->n_shards; i++)
        json_array_append_new(stamps, catalog_stamp_encode(&disk->shard[i].stamp));
    record.stamps = stamps;
    node_save(m, &disk->node, &record);
    d->stamps_saved_ns = manager_now(m);
}

/* An operator needs this most when the disk no longer answers, or its drive has disappeared. */
static void save_drive(struct manager *m, const struct inventory_node *disk)
{
    const struct drive *d = &disk->drive;
    struct node_record record = node_record(m, &disk->node.identity);
    const struct node_drive *saved = &record.drive;
    if (!d->directory[0] ||
        (saved->exists && (inventory_disk_summary(disk).flags & SHARD_STORAGE_LOST)))
        return;

    bool is_same_drive = strcmp(saved->directory, d->directory) == 0 &&
                         strcmp(saved->device, d->device) == 0 &&
                         strcmp(saved->serial, d->serial) == 0;
    if (is_same_drive && saved->disk_class && strcmp(saved->disk_class, d->disk_class) == 0)
        return;

    record.drive = (struct node_drive){.exists = true,
                                       .directory = d->directory,
                                       .device = d->device,
                                       .serial = d->serial,
                                       .disk_class = d->disk_class};
    node_save(m, &disk->node, &record);
}

static void send_class(struct manager *m, const struct inventory_node *disk)
{
    const char *name = node_record(m, &disk->node.identity).disk_class;
    for (uint32_t i = 0; i < disk->n_shards; i++)
        TEXT_SET(collector_notice(m->collector, disk, i)->disk_class, name ? name : "");
}

/* M18: a disk that went back in time replaces its former identity. If the former disk still
 * answers, the new disk is a copy of it, and is removed. */
static void check_former(struct manager *m, const struct inventory_node *disk,
                         struct managed_disk *d)
{
    const struct inventory_node *old = disk_unchecked_former(m, disk);
    if (!old)
        return;

    if (!d->former_seen_ns)
        d->former_seen_ns = manager_now(m);

    /* Only an answer that is newer than the new disk's report shows that both exist. */
    bool answers = old->up;
    if (!old->polled || (answers && inventory_listed_ns(old) <= d->former_seen_ns))
        return;

    /* A copy has published its own address under the original's identity. The original needs an
     * exchange of address books to correct that. */
    if (!answers && manager_now(m) - d->former_seen_ns < 2 * DISCOVERY_INTERVAL_NS)
        return;

    if (!answers) {
        MARK("manager: a restored disk replaces its former identity");
        log_warning("disk %s has gone back in time; replacing all its replicas", old->node.name);
        struct node_record former = node_record(m, &old->node.identity);
        former.is_lost = former.is_replaced = true;
        node_save(m, &old->node, &former);
    } else if (disk_count_groups(m, &disk->node.identity) == 0) {
        MARK("manager: a copied disk is refused");
        struct why text;
        why_set(&text,
                "refused the disk at %s, because it is a copy of %s at %s; if that one is lost, "
                "qbd disk adopt makes the copy's data available to qbd recover",
                disk->node.address, old->node.name, old->node.address);
        events_add(
            m->reactor, m->term.catalog,
            &(struct event){.severity = "warning", .code = "copy_refused", .message = text.text});
        node_remove(m, &disk->node.identity);
    }

    struct node_record record = node_record(m, &disk->node.identity);
    record.has_checked_former = true;
    node_save(m, &disk->node, &record);
}

/* Returns a phrase or NULL. An outage that ends with an orderly restart is no incident. */
static const char *find_incident(const struct inventory_node *disk, const struct managed_disk *d)
{
    uint32_t symptoms = inventory_symptoms(disk);
    if (symptoms & SYMPTOM_CRASHED)
        return "its daemon crashed or lost power";
    if (symptoms & SYMPTOM_DAMAGED)
        return "its drive returned an error or damaged blocks";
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

    struct node_record record = node_record(m, &disk->node.identity);
    struct incidents past = disk_incidents(&record);
    struct incidents all = incidents_add(past, record_now_s(m->reactor));
    if (all.n == past.n && all.last_s == past.last_s)
        return;

    record.n_incidents = all.n;
    record.incident_s = all.last_s;
    record.incident = incident;
    node_save(m, &disk->node, &record);
}

/* Stores the disk's present judgment, and measures for how long it has been impaired. It wakes the
 * planner if the judgment has changed. */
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

/* Remembers the size at which a shard was full although it reported free space, as under a quota.
 * Without this memory, the planner would fill the shard again as soon as it had relieved it. Only a
 * further attempt can show that the limit was raised, so the memory expires. */
static void note_limit(const struct shard_summary *s, uint64_t now_ns, struct hidden_limit *limit)
{
    if (!(s->flags & SHARD_FULL))
        return;

    /* The reported numbers explain why the shard is full, so it has no hidden limit. */
    if (s->used_bytes >= space_share(s->capacity_bytes, SPACE_FOR_HEALING) ||
        health_shard_lacks_rows(s)) {
        *limit = (struct hidden_limit){0};
        return;
    }

    /* A shard needs room for two of the largest writes of each open group. On a small disk, that
     * explains the shortage without any quota, and it ends when the groups close. The limit is then
     * remembered only briefly, because it also keeps healing away from the disk. */
    limit->is_brief =
        s->capacity_bytes - s->used_bytes < 2ull * s->groups * CHARGE_MAX_BLOCKS * BLOCK_SIZE;
    if (limit->is_brief)
        limit->period_ns = LIMIT_BRIEF_NS;
    else if (now_ns >= limit->until_ns)
        limit->period_ns = min_u64(max_u64(2 * limit->period_ns, LIMIT_MIN_NS), LIMIT_MAX_NS);

    limit->bytes = max_u64(s->used_bytes, 1);
    limit->until_ns = now_ns + limit->period_ns;
}

/* V7: a leader that never hears this disk cannot see its former members. The mark outlasts a short
 * gap, so that a series of moves costs the catalog only two writes. */
static void save_unverified(struct manager *m, const struct inventory_node *disk,
                            const struct managed_disk *d)
{
    uint64_t now_ns = manager_now(m);
    bool has_some = d->unverified_ns && now_ns - d->unverified_ns < UNVERIFIED_GAP_NS;
    bool has_none = !has_some && inventory_listed_ns(disk) != 0 &&
                    now_ns - m->term.started_ns >= UNVERIFIED_GAP_NS;

    struct node_record record = node_record(m, &disk->node.identity);
    if (record.has_unverified ? has_none : has_some) {
        record.has_unverified = has_some;
        node_save(m, &disk->node, &record);
    }
}

static void watch_disk(struct manager *m, const struct inventory_node *disk, struct managed_disk *d)
{
    const struct uuid *identity = &disk->node.identity;
    if (disk->up) {
        check_former(m, disk, d);
        save_stamps(m, disk, d);
        save_drive(m, disk);
        send_class(m, disk);

        /* A restart may have changed the limits. */
        if (d->incarnation != disk->shard[0].summary.stamp.incarnation)
            memset(d->limit, 0, sizeof d->limit);
        for (uint32_t i = 0; i < disk->n_shards; i++)
            note_limit(&disk->shard[i].summary, manager_now(m), &d->limit[i]);
    } else if (node_record(m, identity).is_replaced && disk_count_groups(m, identity) == 0 &&
               !rule_find_last_copy(m, disk)) {
        /* M18: no group needs the former identity of a restored disk any more. */
        node_remove(m, identity);
    }

    if (!inventory_is_removed(disk))
        save_unverified(m, disk, d);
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
    uint32_t *counts = must_calloc(disks->n + 1, sizeof *counts), n = 0;
    for (uint32_t i = 0; i < disks->n; i++) {
        if (inventory_is_removed(disks->at[i]))
            continue;
        struct node_record record = node_record(m, &disks->at[i]->node.identity);
        counts[n++] = incidents_count(disk_incidents(&record), record_now_s(m->reactor));
    }

    qsort(counts, n, sizeof *counts, compare_counts);
    /* The lower median keeps two bad disks out of four from excusing each other. */
    uint32_t median = counts[n > 0 ? (n - 1) / 2 : 0];
    free(counts);
    return median;
}

void disk_watch_tick(struct manager *m)
{
    assert(m->term.leading);
    struct term *term = &m->term;
    const struct inventory_nodes *disks = &m->inventory->disks;

    if (term->book_digest != book_digest(m->book))
        nodes_register(m);

    /* The inventory may have new disks. */
    if (term->n_disks < disks->n)
        term->disks = must_realloc(term->disks, disks->n * sizeof *term->disks);
    while (term->n_disks < disks->n)
        term->disks[term->n_disks++] = (struct managed_disk){0};

    term->usual_incidents = median_of_incidents(m);
    for (uint32_t i = 0; i < term->n_disks; i++)
        if (!inventory_is_removed(disks->at[i]))
            watch_disk(m, disks->at[i], &term->disks[i]);
}
