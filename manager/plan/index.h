/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the groups of a volume or of a stripe set, and the copysets of a disk. A *copyset* is the
 * set of the disks with a group's copies. The index has no witnesses. It includes the moves under
 * way, and those planned so far. */
#ifndef QBD_MANAGER_PLAN_INDEX_H
#define QBD_MANAGER_PLAN_INDEX_H

#include "manager/plan/planner.h"

enum relation { SAME_VOLUME, SAME_STRIPE_SET, RELATIONS };

struct placement {
    const struct plan_group *group;
    struct disk_set disks;
    struct placement *next[RELATIONS]; /* In the hash chains. */
};

/* During a move, it may also include the disk that the group leaves. */
struct copyset {
    struct disk_set disks;
    unsigned n_copies;
    uint64_t weight_bytes;
    struct copyset *next; /* In the hash chain. */
};

struct copysets {
    struct copyset **at;
    uint32_t n, cap;
};

/* Builds p->index, unless it exists. The other functions need it. */
void index_build(struct planner *p);
void index_free(struct planner *p);
/* Adds a group of the new span, without disks. The group must outlive the index. */
struct placement *index_add(struct planner *p, const struct plan_group *g);
void index_set_disks(struct planner *p, struct placement *placement, struct disk_set disks);
void index_note_step(struct planner *p, const struct plan_step *step);

/* Iterates over the other groups of g's volume or stripe set. It begins and ends with NULL. */
const struct placement *index_next(const struct planner *p, const struct plan_group *g,
                                   enum relation relation, const struct placement *previous);
const struct copysets *index_copysets(const struct planner *p, uint32_t disk);
/* Returns true if the search could end with this copyset, because it has all kept disks. */
bool index_copyset_suits(const struct copyset *c, const struct search *s);

#endif
