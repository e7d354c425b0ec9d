/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the problems of one disk. */
#include "manager/health/health_internal.h"

struct health_disk disk_marks(const struct health_input *in, const struct inventory_node *disk)
{
    bool known = in->disks && disk->node.role == ROLE_REPLICA;
    return known ? in->disks[disk->index] : (struct health_disk){0};
}

struct judgment health_judge(const struct health_input *in, const struct inventory_node *disk)
{
    return judgment_of_disk(in->inventory, disk, disk_marks(in, disk), in->wall_clock_s);
}

/* Adds the problems that a disk reports about itself. */
static void check_flags(const struct inventory_node *disk, struct problems *p)
{
    uint32_t flags = inventory_disk_summary(disk).flags;
    problems_add_bad_key(p, disk->node.name, disk->status.bad_key);

    /* host_checks_check() reports an unwritable state once for the whole host. */
    for (size_t i = 0; flags && i < disk->status.n_problems; i++)
        if (strcmp(disk->status.problems[i].code, "state_unwritable") != 0)
            problems_add_reported(p, disk->node.name, &disk->status.problems[i], 1);

    /* Without a status, only the flags of the shards are known. */
    if (disk->status.json)
        return;
    if (flags & SHARD_STORAGE_LOST)
        problems_add(p, HEALTH_WARNING, "storage_lost", disk->node.name,
                     "Read its log before you restart it.", "its files are gone or unusable");
    else if (flags & SHARD_HAS_PROBLEM)
        problems_add(p, HEALTH_WARNING, "status_unreadable", disk->node.name,
                     "Ask again. If this stays, run `qbd doctor`, which tests the network with "
                     "large packets.",
                     "it has a problem, but has not described it");
}

/* Adds the problem of a slow or unreliable disk. A hung disk describes its problem itself, and an
 * expired certificate is reported for the host. */
static void check_impairment(const struct health_input *in, const struct inventory_node *disk,
                             enum disk_state state, struct problems *p)
{
    const char *name = disk->node.name;
    struct health_disk marks = disk_marks(in, disk);

    if (state == DISK_SLOW)
        problems_add(
            p, HEALTH_WARNING, "disk_slow", name,
            advice_format(
                "Check the drive, and what else uses it. If it stays slow, " DO_REBUILD_DISK
                " to replace it.",
                name)
                .s,
            "this disk is much slower than the others (over %u ms for a write), so it "
            "gets no new replicas",
            SYMPTOM_SLOW_MS / 2);
    else if (state == DISK_UNRELIABLE)
        problems_add(
            p, HEALTH_WARNING, "disk_unreliable", name,
            advice_format(
                "Read its log and the kernel log. If you have removed the cause, " DO_CANCEL_DRAIN
                ". Otherwise " DO_REBUILD_DISK " to replace it.",
                name, name)
                .s,
            "this disk has failed %" PRIu32 " times, so it gets no new replicas; the last time, %s",
            marks.n_incidents, marks.incident);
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
    struct judgment j = health_judge(in, disk);

    if (j.state == DISK_LOST)
        problems_add(p, HEALTH_WARNING, "disk_lost", name, health_advice_for_lost_disk(in, disk).s,
                     "this disk is lost%s", j.has_successor ? ", and a new disk has its name" : "");
    else if (failure && !catalog_has_majority(in))
        problems_add(p, HEALTH_WARNING, "replica_failed", name,
                     "It does not recover automatically. Read its log. It can be replaced only "
                     "after the catalog has a majority again.",
                     "%s", failure);
    else if (failure)
        problems_add(p, HEALTH_WARNING, "replica_failed", name,
                     advice_format("It does not recover automatically. Read its log on %s. %s",
                                   disk->node.host, health_advice_for_lost_disk(in, disk).s)
                         .s,
                     "%s", failure);
    else if (!disk->up)
        health_check_silence(in, disk, p);
    else
        check_flags(disk, p);

    check_impairment(in, disk, j.state, p);
}

void health_check_full(const struct health_input *in, const struct inventory_node *disk,
                       const struct inventory_shard *s, const char *users, struct problems *p)
{
    if (!s->up || !(s->summary.flags & SHARD_FULL))
        return;

    if (health_is_witness_disk(in, disk))
        problems_add(p, HEALTH_WARNING, "disk_full", disk->node.name,
                     health_advice_for_witness_disk(disk).s,
                     "this disk has no space for new writes");
    else if (json_number_or(json_object_get(disk->status.json, "store"), "shards_at_capacity", 0))
        problems_add(
            p, HEALTH_WARNING, "disk_full", disk->node.name,
            advice_format(
                "%sIf its file system has room, " DO_GROW_DISK
                " on %s. Otherwise delete snapshots, delete or trim volumes, or " DO_ADD_DISK ".",
                users, disk->node.name, disk->node.host)
                .s,
            "this disk has no space for new writes, because it has reached its capacity");
    else
        problems_add(p, HEALTH_WARNING, "disk_full", disk->node.name,
                     advice_format("%sFree space on its file system, delete snapshots, delete or "
                                   "trim volumes, or " DO_ADD_DISK ".",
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
    static const char advice[] =
        "Start all disks and " DO_SCRUB
        ". Overwrite the blocks that it still lists with data from a backup, and scrub again.";

    if (affects(&disk->status.unrepaired, group))
        problems_add(p, HEALTH_WARNING, "blocks_damaged", disk->node.name, advice,
                     "%" PRId64 " damaged blocks could not be repaired",
                     disk->status.unrepaired.n_blocks);
    if (affects(&disk->status.undecided, group))
        problems_add(p, HEALTH_WARNING, "blocks_differ", disk->node.name, advice,
                     "%" PRId64 " blocks differ between replicas", disk->status.undecided.n_blocks);
}
