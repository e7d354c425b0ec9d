/* SPDX-License-Identifier: Apache-2.0 */
/* The one judgment of each disk (docs/internals/placement.md#the-judgment-of-a-disk).
 *
 * The status, the planner and the commands that empty a disk or stop a host all use
 * judgment_of_disk(). The functions are pure. The leading manager keeps the time and the disk's
 * past. */
#ifndef QBD_MANAGER_HEALTH_COMMON_DISK_JUDGMENT_H
#define QBD_MANAGER_HEALTH_COMMON_DISK_JUDGMENT_H

#include "manager/inventory/inventory.h"
#include "manager/plan/plan.h"

/* What only the leading manager knows about a disk. */
struct health_disk {
    bool draining, lost, maintenance;
    bool gone;      /* It has been silent for heal-after. */
    bool overdue;   /* It has been impaired for heal-after. */
    bool unchecked; /* It has gone back in time, and may be the copy of another disk (M18). */
    uint32_t n_incidents, usual_incidents;   /* Its own, and the median of all disks. */
    const char *incident;                    /* A phrase about the last one. */
    const char *rack;                        /* May be NULL. */
    const char *directory, *device, *serial; /* Its last known ones. They may be NULL. */
    const char *disk_class;                  /* NULL if it is unknown. */
};

/* The first state that applies is the disk's state (docs/reference/health.md#disk-states). */
enum disk_state {
    DISK_REMOVED,
    DISK_LOST,
    DISK_FAILED,
    DISK_GONE,
    DISK_DOWN,
    DISK_HANGS,
    DISK_EXPIRED,
    DISK_UNRELIABLE,
    DISK_SLOW,
    DISK_UP,
};

struct judgment {
    enum disk_state state;
    const char *name;   /* Of the state, or "draining" or "drained". */
    bool has_successor; /* It is silent, and a new disk of its host has its name. */
    /* It hangs, is expired, unreliable or slow. No majority should depend on it. */
    bool is_impaired;
    enum plan_disk_state plan;
    enum plan_disk_condition condition;
};

struct judgment judgment_of_disk(const struct inventory *inv, const struct inventory_node *disk,
                                 struct health_disk marks, uint64_t wall_clock_s);

#define INCIDENTS_UNRELIABLE 5u

/* The crashes, hangs, outages and findings of damage of one disk. */
struct incidents {
    uint32_t n;
    uint64_t last_s; /* Since 1970. */
};

/* Returns the number that still counts. A day without an incident ends all. */
uint32_t incidents_count(struct incidents past, uint64_t now_s);
/* Adds an incident, unless the last one is less than a minute old. */
struct incidents incidents_add(struct incidents past, uint64_t now_s);
/* Returns why the daemon runs only to report its failure, or NULL. */
const char *disk_failure(const struct inventory_node *disk);

#endif
