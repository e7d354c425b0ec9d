/* SPDX-License-Identifier: Apache-2.0 */
/* The leader's knowledge of a disk, from its reports and its record. Nothing is changed here. */
#include "manager/control/control.h"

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
