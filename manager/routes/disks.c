/* SPDX-License-Identifier: Apache-2.0 */
/* The routes that change, empty and remove disks. They mark the disk for the planner. */
#include "base/proto/disk_class.h"
#include "base/util/uuid.h"
#include "manager/routes/routes.h"

static bool check_expected(struct api_request *rq, const struct inventory_node *disk)
{
    struct overview v;
    overview_take(rq->manager, &v);
    json_t *present = health_disk(&v.in, disk);
    overview_free(&v);
    return expect_verify(rq, present);
}

/* Like node_update(). It ends the request if it returns false. */
static bool update_disk(struct api_request *rq, const struct inventory_node *disk,
                        const struct node_record *record)
{
    char key[37];
    uuid_format(&disk->node.identity, key);
    json_auto_t *changes = node_record_changes(rq->manager->term.catalog, key, record);
    return proposal_store(rq, NODE_KIND, key, changes);
}

void route_change_disk(struct api_request *rq)
{
    const struct inventory_node *disk = request_disk(rq, rq->argument, false);
    const char *name;
    struct overview v;
    if (!disk || !check_expected(rq, disk) || !request_unpack(rq, "{ss}", "class", &name))
        return;

    if (!*name || !class_is_valid(name)) {
        api_fail(rq, 400, "invalid", "cannot change disk %s: " CLASS_RULE, disk->node.name);
        return;
    }

    struct class_name old;
    const char *present = disk_facts(rq->manager, disk).disk_class;
    TEXT_SET(old.s, present ? present : "");

    struct node_record record = node_record(rq->manager, &disk->node.identity);
    record.disk_class = name;
    if (!update_disk(rq, disk, &record))
        return;
    classes_follow_rename(rq->manager, old.s, name);

    overview_take(rq->manager, &v);
    api_reply_when_durable(rq, 200, health_disk(&v.in, disk));
    overview_free(&v);
}

struct emptying {
    struct operation op;
    bool lost; /* Otherwise the disk is drained. */
};

static void start(struct api_request *rq, bool lost, operation_step_fn *step)
{
    struct emptying *e =
        operation_start(rq, sizeof *e, "%s disk %s", lost ? "rebuild" : "drain", rq->argument);
    e->lost = lost;
    operation_refresh(&e->op, COLLECT_ROWS, step);
}

static bool is_lost(struct operation *op)
{
    return container_of(op, struct emptying, op)->lost;
}

static bool is_sound(const struct manager *m, const struct inventory_node *disk)
{
    struct judgment j = disk_judgment(m, disk);
    return j.plan == PLAN_DISK_UP && !j.is_impaired;
}

static void set_mark(struct operation *op, const struct inventory_node *disk, bool on)
{
    struct manager *m = op->manager;
    const char *mark = is_lost(op) ? "lost" : "draining";
    struct node_record record = node_record(m, &disk->node.identity);

    if (is_lost(op))
        record.is_lost = on;
    else
        record.is_draining = on;
    if (!on) /* Otherwise the manager would continue to empty the disk as unreliable. */
        record.n_incidents = 0;

    if (!update_disk(op->rq, disk, &record))
        return;

    log_info("disk %s is %s marked as %s", disk->node.name, on ? "now" : "no longer", mark);
    api_reply_when_durable(op->rq, on ? 202 : 200, progress_describe(m, disk, is_lost(op)));
}

static void mark(struct operation *op)
{
    struct api_request *rq = op->rq;
    const struct inventory_node *disk = request_disk(rq, rq->argument, is_lost(op));
    int dry_run = 0;
    if (!disk || !check_expected(rq, disk) || !request_unpack(rq, "{s?b}", "dry_run", &dry_run))
        return;

    rq->without_event = dry_run;

    /* A disk that works must be drained instead, which never reduces the number of copies. */
    if (is_lost(op) && is_sound(op->manager, disk))
        operation_fail(op, 409, "refused",
                       "it is running and has its data; " DO_DRAIN_DISK " to empty it",
                       disk->node.name);
    else if (dry_run)
        api_reply(rq, 200, progress_describe(op->manager, disk, is_lost(op)));
    else
        set_mark(op, disk, true);
}

static void unmark(struct operation *op)
{
    const struct inventory_node *disk = request_disk(op->rq, op->rq->argument, is_lost(op));
    if (disk)
        set_mark(op, disk, false);
}

/* An operator may still need a disk that was declared lost, even if its drain had begun. */
static bool was_drained(const struct manager *m, const struct inventory_node *disk)
{
    struct node_record record = node_record(m, &disk->node.identity);
    return record.is_draining && !record.is_lost;
}

static void report(struct operation *op)
{
    const struct inventory_node *disk = request_disk(op->rq, op->rq->argument, is_lost(op));
    if (!disk)
        return;

    json_t *progress = progress_describe(op->manager, disk, is_lost(op));
    json_put_flag(progress, "erasable",
                  inventory_is_removed(disk) && was_drained(op->manager, disk));
    api_reply(op->rq, 200, progress);
}

void route_drain_disk(struct api_request *rq)
{
    start(rq, false, mark);
}

void route_get_drain(struct api_request *rq)
{
    start(rq, false, report);
}

void route_cancel_drain(struct api_request *rq)
{
    start(rq, false, unmark);
}

void route_lose_disk(struct api_request *rq)
{
    start(rq, true, mark);
}

void route_get_rebuild(struct api_request *rq)
{
    start(rq, true, report);
}

void route_cancel_rebuild(struct api_request *rq)
{
    start(rq, true, unmark);
}

/* Refuses the removal of a disk whose former members may have the only readable copy of a block. It
 * ends the request if it returns false. */
static bool check_former_members(struct api_request *rq, const struct inventory_node *disk)
{
    if (inventory_listed_ns(disk) == 0 &&
        node_record(rq->manager, &disk->node.identity).has_unverified) {
        api_fail(rq, 409, "disk_in_use",
                 "disk %s may have blocks that the other replicas cannot read, because it became "
                 "silent before they were verified; start that disk, or " DO_SCRUB
                 " and then " DO_FORCE " if that finds no damage",
                 disk->node.name);
        return false;
    }

    const struct managed_group *g;
    for (uint32_t i = 0; (g = groups_next(rq->manager, &i));)
        if (rule_needs_former_disk(g, disk))
            break;

    if (g)
        api_fail(rq, 409, "disk_in_use",
                 "disk %s may have blocks of volume %s that the other replicas cannot read; %s, "
                 "or " DO_FORCE " to give those blocks up",
                 disk->node.name, managed_name(g->volume),
                 disk->up ? "wait until the status shows no former replica"
                          : "start that disk, wait until the status shows no former replica");
    return !g;
}

static bool has_voters(struct manager *m, const struct uuid *disk)
{
    struct managed_group *g;
    for (uint32_t i = 0; (g = groups_next(m, &i));)
        if (group_votes_on(g, disk) && group_is_wanted(g))
            return true;
    return false;
}

/* Removes the learners from the groups that list the disk. The planner would wait for the setting
 * heal-after, because the disk might return. The learners leave through their groups' logs, so a
 * promotion that is still under way cannot follow the removal. */
static void give_up_moves(struct manager *m, const struct uuid *disk)
{
    struct managed_group *g;
    for (uint32_t i = 0; (g = groups_next(m, &i));) {
        if (!group_lists_disk(g, disk) || !group_is_wanted(g) || group_is_busy(g))
            continue;

        struct membership wanted = g->membership;
        wanted.n_learners = 0;
        memset(wanted.learner, 0, sizeof wanted.learner);
        change_in_background(g, &wanted);
    }
}

bool disks_prepare_removal(struct operation *op, const struct inventory_node *disk,
                           operation_step_fn *again)
{
    struct api_request *rq = op->rq;
    const char *name = disk->node.name;
    uint32_t n = disk_count_groups(rq->manager, &disk->node.identity);
    const struct managed_group *last = rule_find_last_copy(rq->manager, disk);
    bool works = is_sound(rq->manager, disk);
    if (inventory_is_removed(disk) || request_has_flag(rq, "force"))
        return true;

    if (last) {
        uint64_t id = last->volume->id;
        struct advice give_up =
            last->volume->orphan ? advice_format(DO_DELETE_ORPHAN, id)
                                 : advice_format(DO_GIVE_UP_VOLUME, managed_name(last->volume), id);
        api_fail(rq, 409, "disk_in_use",
                 "disk %s may have the last copy of volume %s, which has no majority; start its "
                 "disks, use `qbd recover`, or %s to give it up",
                 name, managed_name(last->volume), give_up.s);
        return false;
    }
    if (n == 0)
        return check_former_members(rq, disk);

    if (works || has_voters(rq->manager, &disk->node.identity)) {
        api_fail(rq, 409, "disk_in_use",
                 works ? "disk %s still has replicas of %s; " DO_DRAIN_DISK " first"
                       : "disk %s still has replicas of %s; " DO_REBUILD_DISK " first",
                 name, progress_name_contents(rq->manager, disk).text, name);
        return false;
    }

    /* The disk has failed, and has only learners. */
    give_up_moves(rq->manager, &disk->node.identity);
    operation_retry(op, again, "the moves to disk %s are still being given up", name);
    return false;
}

static void remove_disk(struct operation *op)
{
    struct api_request *rq = op->rq;
    const struct inventory_node *disk = request_disk(rq, rq->argument, true);
    if (!disk || !check_expected(rq, disk))
        return;
    if (!disks_prepare_removal(op, disk, remove_disk))
        return;
    if (!proposal_check(rq, (struct proposal){.removed_disk = disk}))
        return;

    log_info("disk %s was removed from the cluster", disk->node.name);
    node_remove(op->manager, &disk->node.identity);
    api_reply_when_durable(rq, 200,
                           json_pack("{so ss sb}", "id", record_encode_id(&disk->node.identity),
                                     "name", disk->node.name, "erasable",
                                     was_drained(op->manager, disk)));
}

void route_remove_disk(struct api_request *rq)
{
    operation_refresh(operation_start(rq, sizeof(struct operation), "remove disk %s", rq->argument),
                      COLLECT_ROWS, remove_disk);
}
