/* SPDX-License-Identifier: Apache-2.0 */
/* A model of a cluster for the planner alone. It carries out the planner's steps, and aborts if a
 * step breaks a rule. Its checks share no code with the planner. */
#ifndef QBD_TESTS_PLAN_MODEL_H
#define QBD_TESTS_PLAN_MODEL_H

#include "manager/plan/plan.h"

#define GIB (UINT64_C(1) << 30)
#define TIB (UINT64_C(1) << 40)
#define MODEL_DISK_BYTES (4096 * GIB)
#define MODEL_RESYNC_BYTES_PER_S (UINT64_C(100) << 20) /* Of each move. */

struct model {
    struct plan_input in;
    struct plan_disk *disks;
    struct plan_group *groups;
    uint32_t groups_max;
    uint64_t *resync_ends_s; /* For each group. */
    uint64_t now_s;
    uint64_t interval_s; /* The time between two calls of the planner. */
    /* The newest output. */
    uint32_t n_unplaced;
    struct plan_obstacle obstacle;
    enum plan_pause heal_pause;
    /* Totals. */
    uint64_t moved_bytes[PLAN_LOCALITY + 1];
    uint32_t n_steps_to_two_voters;
    uint32_t n_local_copies_lost;
    uint64_t n_plans, plan_cpu_ns, plan_cpu_max_ns;
};

void model_init(struct model *m, uint32_t disks_max, uint32_t groups_max);
void model_free(struct model *m);
uint64_t model_random(struct model *m, uint64_t below);
uint32_t model_add_disk(struct model *m, uint32_t host, uint32_t rack);
/* Places a volume and writes used_bytes to it. Returns the result of plan_place(). */
int model_add_group(struct model *m, unsigned n_copies, uint64_t used_bytes);
/* Creates or grows a volume, and fills this percentage of the new groups. A new volume needs only
 * label.n_replicas. Returns the result of plan_span() or plan_place_span(). */
int model_grow_volume(struct model *m, struct membership *lead, uint64_t size_bytes,
                      unsigned used_percent);
int model_add_volume(struct model *m, unsigned n_copies, uint64_t size_bytes,
                     unsigned used_percent);
/* Counts the different sets of 2 or 3 disks that share one of the n groups from `first` on. Only
 * groups with three copies count. */
uint32_t model_count_sets(const struct plan_group *first, uint32_t n, unsigned set_size);
/* Returns the largest number of copies that any stripe set has on one disk. */
unsigned model_stripe_set_overlap(const struct model *m);
unsigned model_count_copies(const struct plan_group *g, bool only_complete);
void model_write(struct model *m, struct plan_group *g, uint64_t more_bytes);
/* Also sets the state of the disk's voters. */
void model_set_state(struct model *m, uint32_t disk, enum plan_disk_state state);
/* Calls the planner once and advances the time. Returns false if the cluster is at rest. */
bool model_step(struct model *m);
/* Runs until the cluster is at rest, and returns the seconds that this took. */
uint64_t model_settle(struct model *m);
/* Returns true if all groups have their voters on disks that are up, and on different hosts. With
 * `racks`, no rack may have a majority of a group. */
bool model_is_whole(const struct model *m, bool racks);
/* Makes a host the lasting user of the group's volume. PLAN_NONE ends the use. */
void model_attach(struct model *m, struct plan_group *g, uint32_t host);
bool model_is_local(const struct model *m, const struct plan_group *g);
/* Returns the percentage of the used groups that have a copy on their user's host. */
unsigned model_local_percent(const struct model *m);
/* Returns the largest distance of a disk's fill from the mean, in percentage points. */
double model_imbalance(const struct model *m, double *ret_mean);

#endif
