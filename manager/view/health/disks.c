/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the state and the problems of one disk. */
#include "manager/view/health/health_internal.h"

struct health_disk disk_marks(const struct health_input *in, const struct inventory_node *disk)
{
    bool known = in->disks && disk->node.role == ROLE_REPLICA;
    return known ? in->disks[disk->index] : (struct health_disk){0};
}

/* Returns the disk that runs under the name and on the host of one that does not answer. */
static const struct inventory_node *successor_of(const struct health_input *in,
                                                 const struct inventory_node *disk)
{
    const struct inventory_nodes *all = &in->inventory->disks;
    for (uint32_t i = 0; !disk->up && i < all->n; i++)
        if (all->at[i]->up && strcmp(all->at[i]->node.name, disk->node.name) == 0 &&
            strcmp(all->at[i]->node.host, disk->node.host) == 0)
            return all->at[i];
    return NULL;
}

bool disk_is_lost(const struct health_input *in, const struct inventory_node *disk)
{
    return disk_marks(in, disk).lost || successor_of(in, disk);
}

/* A status is out of date if the shards no longer flag anything. */
static bool is_flagged(const struct inventory_node *disk)
{
    return inventory_disk_summary(disk).flags != 0;
}

bool disk_has_problem(const struct inventory_node *disk, const char *code)
{
    for (size_t i = 0; i < disk->status.n_problems; i++)
        if (strcmp(disk->status.problems[i].code, code) == 0)
            return is_flagged(disk);
    return false;
}

const char *disk_failure(const struct inventory_node *disk)
{
    return disk->status.failure && is_flagged(disk) ? disk->status.failure : NULL;
}

const char *disk_state_name(const struct health_input *in, const struct inventory_node *disk)
{
    struct health_disk marks = disk_marks(in, disk);
    if (inventory_is_removed(disk))
        return "removed";
    if (disk_is_lost(in, disk))
        return "lost";
    if (disk_failure(disk) ||
        (disk->up && (inventory_disk_summary(disk).flags & SHARD_STORAGE_LOST)))
        return "failed";
    if (!disk->up)
        return marks.gone ? "gone" : "down";
    if (marks.draining)
        return disk->n_members > 0 ? "draining" : "drained";
    return "up";
}

static struct advice advice_for_silence(const struct health_input *in,
                                        const struct inventory_node *disk)
{
    uint64_t silent_ns = in->now_ns - inventory_silent_since_ns(disk);
    struct advice healing = {""};
    if (disk_marks(in, disk).maintenance)
        return advice_format("Its host is under maintenance, so its replicas are not replaced. "
                             "Afterward, run `qbd host maintenance %s off`.",
                             disk->node.host);
    if (in->heal_after_ns > silent_ns)
        healing = advice_format(" Healing begins in %s, if another disk can take the replicas.",
                                duration_text(in->heal_after_ns - silent_ns).s);
    return advice_format(
        "Check qbd-replica on %s, and the network. If the disk is lost, replace it and run "
        "`qbd rebuild --lost %s`.%s",
        disk->node.host, disk->node.name, healing.s);
}

static void check_silence(const struct health_input *in, const struct inventory_node *disk,
                          struct problems *p)
{
    const char *name = disk->node.name;
    struct advice advice = advice_for_silence(in, disk);
    struct unit_text silence = duration_text(in->now_ns - disk->heard_ns);
    if (disk_marks(in, disk).gone)
        problems_add(p, HEALTH_WARNING, "disk_gone", name, advice.s,
                     "this disk has been gone for %s, and is not removed yet: %s", silence.s,
                     disk->why.text);
    else if (disk->n_shards > 0)
        problems_add(p, HEALTH_WARNING, "disk_down", name, advice.s,
                     "this disk has been unreachable for %s: %s", silence.s, disk->why.text);
    else
        problems_add(p, HEALTH_WARNING, "disk_down", name, advice.s, "this disk is unreachable: %s",
                     disk->why.text);
}

static void check_flags(const struct inventory_node *disk, struct problems *p)
{
    uint32_t flags = inventory_disk_summary(disk).flags;
    problems_add_bad_key(p, disk->node.name, disk->status.bad_key);
    if (flags)
        problems_add_reported(p, disk->node.name, disk->status.problems, disk->status.n_problems);
    if (disk->status.json)
        return;
    if (flags & SHARD_STORAGE_LOST)
        problems_add(p, HEALTH_WARNING, "storage_lost", disk->node.name,
                     "Read its log before you restart it.", "its files are gone or unusable");
    else if (flags & SHARD_HAS_PROBLEM)
        problems_add(p, HEALTH_WARNING, "disk_problem", disk->node.name, "Read its log.",
                     "it has a problem, but has not described it");
}

/* A rebuild needs a leading manager. */
static bool catalog_has_majority(const struct health_input *in)
{
    const struct inventory_group *catalog = inventory_find_catalog(in->inventory);
    return !catalog ||
           membership_has_quorum(&catalog->membership, inventory_working_voters(catalog));
}

void health_check_disk(const struct health_input *in, const struct inventory_node *disk,
                       struct problems *p)
{
    const char *name = disk->node.name, *failure = disk_failure(disk);
    if (disk_is_lost(in, disk))
        problems_add(p, HEALTH_WARNING, "disk_lost", name,
                     advice_format("Run `qbd rebuild --lost %s` to replace its replicas and to "
                                   "remove it.",
                                   name)
                         .s,
                     "this disk is lost%s",
                     successor_of(in, disk) ? ", and a new disk has its name" : "");
    else if (failure && !catalog_has_majority(in))
        problems_add(p, HEALTH_WARNING, "replica_failed", name,
                     "It does not recover automatically. Read its log. It can be replaced only "
                     "after the catalog has a majority again.",
                     "%s", failure);
    else if (failure)
        problems_add(p, HEALTH_WARNING, "replica_failed", name,
                     advice_format("It does not recover automatically. Read its log. To replace "
                                   "it, run `qbd rebuild --lost %s`.",
                                   name)
                         .s,
                     "%s", failure);
    else if (!disk->up)
        check_silence(in, disk, p);
    else
        check_flags(disk, p);
}

void health_check_full(const struct inventory_node *disk, const struct inventory_shard *s,
                       const char *users, struct problems *p)
{
    if (!s->up || !(s->summary.flags & SHARD_FULL))
        return;
    if (s->summary.regions_max > 0 && s->summary.regions >= s->summary.regions_max)
        problems_add(p, HEALTH_WARNING, "disk_full", disk->node.name,
                     "Delete volumes, or add a disk with `qbd disk add DIR`. Trims do not help.",
                     "its region table is full, because its volumes were written in too many "
                     "places");
    else if (json_number_or(json_object_get(disk->status.json, "store"), "shards_at_capacity", 0))
        problems_add(p, HEALTH_WARNING, "disk_full", disk->node.name,
                     advice_format("%sIf its file system has room, run `qbd disk grow %s` on %s. "
                                   "Otherwise delete snapshots, delete or "
                                   "trim volumes, or add a disk with `qbd disk add DIR`.",
                                   users, disk->node.name, disk->node.host)
                         .s,
                     "this disk has no space for new writes, because it has reached its capacity");
    else
        problems_add(p, HEALTH_WARNING, "disk_full", disk->node.name,
                     advice_format("%sFree space on its file system, delete snapshots, delete or "
                                   "trim volumes, or add a disk with `qbd disk add DIR`.",
                                   users)
                         .s,
                     "this disk has no space for new writes");
}

static bool affects(const struct scrub_findings *f, uint64_t group)
{
    for (size_t i = 0; i < f->n_groups; i++)
        if (f->groups[i] == group)
            return true;
    return group == 0 && f->n_blocks > 0;
}

void health_check_scrub(const struct inventory_node *disk, uint64_t group, struct problems *p)
{
    static const char advice[] = "Start all disks and run `qbd scrub --now`. It lists the blocks.";
    if (affects(&disk->status.unrepaired, group))
        problems_add(p, HEALTH_WARNING, "blocks_damaged", disk->node.name, advice,
                     "%" PRId64 " damaged blocks could not be repaired",
                     disk->status.unrepaired.n_blocks);
    if (affects(&disk->status.undecided, group))
        problems_add(p, HEALTH_WARNING, "blocks_differ", disk->node.name, advice,
                     "%" PRId64 " blocks differ between replicas", disk->status.undecided.n_blocks);
}
