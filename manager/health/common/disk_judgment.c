/* SPDX-License-Identifier: Apache-2.0 */
/* See disk_judgment.h. A disk is slow or unreliable only in comparison with the others. If most
 * disks have a symptom, the cause is not in the disks, and moving data would add to the trouble. */
#include "manager/health/common/disk_judgment.h"

#define PEERS_COMPARED 16u
#define INCIDENT_S 60u
#define INCIDENTS_KEPT_S 86400u

/* If no shard has a flag any more, the disk's last status is out of date. */
static bool is_flagged(const struct inventory_node *disk)
{
    return inventory_disk_summary(disk).flags != 0;
}

const char *disk_failure(const struct inventory_node *disk)
{
    return disk->status.failure && is_flagged(disk) ? disk->status.failure : NULL;
}

/* The clock of an earlier leader may have been ahead. */
static uint64_t age_s(struct incidents past, uint64_t now_s)
{
    return max_u64(past.last_s, now_s) - min_u64(past.last_s, now_s);
}

uint32_t incidents_count(struct incidents past, uint64_t now_s)
{
    return age_s(past, now_s) < INCIDENTS_KEPT_S ? past.n : 0;
}

struct incidents incidents_add(struct incidents past, uint64_t now_s)
{
    if (past.n > 0 && age_s(past, now_s) < INCIDENT_S)
        return past;
    return (struct incidents){incidents_count(past, now_s) + 1, now_s};
}

/* Returns true if the disk is silent, and a disk with the same name and host answers. */
static bool has_successor(const struct inventory_nodes *all, const struct inventory_node *disk)
{
    for (uint32_t i = 0; !disk->up && i < all->n; i++)
        if (all->at[i]->up && strcmp(all->at[i]->node.name, disk->node.name) == 0 &&
            strcmp(all->at[i]->node.host, disk->node.host) == 0)
            return true;
    return false;
}

static bool is_slow(const struct inventory_nodes *all, const struct inventory_node *disk)
{
    /* All shards must be slow, because an idle shard cannot know that it waits for a busy shard. */
    for (uint32_t i = 0; i < disk->n_shards; i++)
        if (!(disk->shard[i].symptoms & SYMPTOM_SLOW))
            return false;

    /* The disk is slow only if most of the other disks in a sample are fast. */
    uint32_t n_peers = 0, n_fast = 0;
    for (uint32_t i = 1; i < all->n && n_peers < PEERS_COMPARED; i++) {
        const struct inventory_node *peer = all->at[(disk->index + i) % all->n];
        bool is_fast = !(inventory_symptoms(peer) & (SYMPTOM_DELAYED | SYMPTOM_HUNG));

        /* The other slow disks of the same host must not make this disk look normal. */
        if (!peer->up || (!is_fast && strcmp(peer->node.host, disk->node.host) == 0))
            continue;

        n_peers++;
        n_fast += is_fast;
    }

    return 2 * n_fast > n_peers;
}

static bool is_unreliable(struct health_disk marks)
{
    return marks.n_incidents >= INCIDENTS_UNRELIABLE &&
           marks.n_incidents > 2 * marks.usual_incidents;
}

static enum disk_state find_state(const struct inventory *inv, const struct inventory_node *disk,
                                  struct health_disk marks, uint64_t wall_clock_s)
{
    if (inventory_is_removed(disk))
        return DISK_REMOVED;
    if (marks.lost)
        return DISK_LOST;

    if (!disk->up)
        return marks.gone ? DISK_GONE : DISK_DOWN;
    if (disk_failure(disk) || (inventory_disk_summary(disk).flags & SHARD_STORAGE_LOST))
        return DISK_FAILED;
    if (inventory_disk_hangs(disk))
        return DISK_HANGS;
    if (disk->expires_s && disk->expires_s < wall_clock_s)
        return DISK_EXPIRED;

    if (is_unreliable(marks))
        return DISK_UNRELIABLE;
    return is_slow(&inv->disks, disk) ? DISK_SLOW : DISK_UP;
}

/* The planner treats a disk that cannot serve like a silent one, so the same pauses apply. */
static enum plan_disk_state plan_state(enum disk_state state, struct health_disk marks)
{
    if (state <= DISK_FAILED)
        return PLAN_DISK_LOST;
    if (state <= DISK_DOWN)
        return state == DISK_GONE ? PLAN_DISK_GONE : PLAN_DISK_AWAY;
    if (state <= DISK_EXPIRED)
        return marks.overdue ? PLAN_DISK_GONE : PLAN_DISK_AWAY;
    return marks.unchecked ? PLAN_DISK_AWAY : PLAN_DISK_UP;
}

struct judgment judgment_of_disk(const struct inventory *inv, const struct inventory_node *disk,
                                 struct health_disk marks, uint64_t wall_clock_s)
{
    static const char *const names[] = {
        [DISK_REMOVED] = "removed", [DISK_LOST] = "lost",
        [DISK_FAILED] = "failed",   [DISK_GONE] = "gone",
        [DISK_DOWN] = "down",       [DISK_HANGS] = "hung",
        [DISK_EXPIRED] = "expired", [DISK_UNRELIABLE] = "unreliable",
        [DISK_SLOW] = "slow",       [DISK_UP] = "up"};

    struct judgment j = {.state = find_state(inv, disk, marks, wall_clock_s)};
    j.plan = plan_state(j.state, marks);
    j.is_impaired = (j.state >= DISK_HANGS && j.state < DISK_UP) || is_unreliable(marks);
    if (j.is_impaired)
        j.condition = marks.overdue ? PLAN_DISK_FAILING : PLAN_DISK_SUSPECT;

    /* The planner's state stays as it is. An equal name is too little evidence to skip the pauses
     * against mass failure, so the planner waits for heal-after. */
    j.has_successor = j.state != DISK_REMOVED && has_successor(&inv->disks, disk);
    if (j.has_successor)
        j.state = DISK_LOST;

    j.name = names[j.state];
    if (marks.draining && j.state > DISK_EXPIRED)
        j.name = disk->n_members > 0 ? "draining" : "drained";
    return j;
}
