/* SPDX-License-Identifier: Apache-2.0 */
/* The routes for the cluster as a whole: its catalog, its settings and its format level. */
#include <inttypes.h>

#include "base/rpc/book_json.h"
#include "manager/config/keeper.h"
#include "manager/routes/routes.h"
#include "manager/inventory/reach.h"
#include "manager/schedule/default_schedule.h"

void route_get_book(struct api_request *rq)
{
    api_reply(rq, 200, book_to_json(rq->manager->book));
}

void route_get_catalog(struct api_request *rq)
{
    const struct manager *m = rq->manager;
    const struct inventory_group *g = inventory_find_catalog(m->inventory);
    uint64_t generation =
        max_u64(g ? g->membership.label.generation : 0, book_settings(m->book).generation);

    int n_up = 0;
    for (uint32_t i = 0; i < m->inventory->disks.n; i++)
        n_up += m->inventory->disks.at[i]->up;

    api_reply(rq, 200,
              json_pack("{ss? sb sI si si}", "leader", leader_name(m), "leads", manager_leads(m),
                        "generation", (json_int_t)generation, "voters",
                        g ? g->membership.n_voters : 0, "disks_up", n_up));
}

/* ---- founding a catalog ---- */

struct founding {
    struct operation op;
    bool rebuild, force;
    uint64_t generation;
    struct uuid member;
};

static void await_leader(struct operation *op)
{
    const struct founding *f = container_of(op, struct founding, op);
    const struct manager *m = op->manager;

    /* The caller's next request should find the configuration, which the new leader loads. */
    bool awaits_load = keeper_has_older_copy(m->keeper, f->generation) &&
                       manager_now(m) - op->started_ns < m->timing.request_ns / 2;
    if (m->term.generation >= f->generation && leader_name(m) && !awaits_load)
        api_reply(op->rq, 201, json_pack("{sI}", "generation", (json_int_t)f->generation));
    else
        operation_retry(op, await_leader, "no manager has opened the new catalog");
}

static void on_catalog_created(void *user, const struct rpc_result *result)
{
    struct founding *f = user;
    int err = member_result(result);

    /* The disk may have created the catalog although its answer was lost. */
    f->op.changed = err == 0 || (result->error && result->sent);
    collector_poll(f->op.manager->collector, &f->member);

    if (err < 0)
        operation_fail(&f->op, 503, "unavailable", "the disk did not create it (%s)",
                       error_text(err));
    else
        await_leader(&f->op);
}

static void create_catalog(struct founding *f, const struct inventory_node *disk)
{
    struct manager *m = f->op.manager;
    f->member = member_draw_identity(m, &disk->node.identity, POSITION_COPY);
    struct membership first = {.n_voters = 1,
                               .size_blocks = CATALOG_BLOCKS,
                               .voter = {f->member},
                               .label = {.name = CATALOG_NAME,
                                         .token = manager_draw_token(m),
                                         .generation = f->generation,
                                         .flags = LABEL_CATALOG,
                                         .n_replicas = 1,
                                         .level = LABEL_BASE_LEVEL}};

    log_info("founding catalog generation %" PRIu64 " on %s", f->generation, disk->node.name);
    f->op.changed = true;
    member_send_create(m, manager_draw_group_id(m), &first, &f->member, on_catalog_created, f);
}

/* Returns the disk with the most free space, or NULL. */
static const struct inventory_node *choose_first_disk(const struct inventory *inv)
{
    const struct inventory_node *best = NULL;
    uint64_t most_free_bytes = 0;
    for (uint32_t i = 0; i < inv->disks.n; i++) {
        const struct inventory_node *disk = inv->disks.at[i];
        struct shard_summary s = inventory_disk_summary(disk);
        uint64_t free_bytes = s.capacity_bytes - min_u64(s.used_bytes, s.capacity_bytes);
        bool is_usable = disk->up && !inventory_is_removed(disk) &&
                         !(s.flags & (SHARD_STORAGE_LOST | SHARD_WENT_BACK));
        if (is_usable && (!best || free_bytes > most_free_bytes)) {
            best = disk;
            most_free_bytes = free_bytes;
        }
    }
    return best;
}

static operation_step_fn poll_before_founding;

/* Creates a catalog whose generation is above all known ones, unless the present catalog can still
 * be used. */
static void check_and_found(struct operation *op)
{
    struct founding *f = container_of(op, struct founding, op);
    struct manager *m = op->manager;
    const struct inventory_group *g = inventory_find_catalog(m->inventory);
    const struct inventory_node *disk = choose_first_disk(m->inventory);
    const struct inventory_node *silent = inventory_find_silent_disk(m->inventory);

    uint64_t reported = g ? g->membership.label.generation : 0;
    uint64_t highest = max_u64(reported, book_settings(m->book).generation);
    unsigned n_working = g && reported == highest ? inventory_working_voters(g) : 0;
    f->generation = highest + 1;

    if (!expect_verify(op->rq, json_pack("{sI}", "generation", (json_int_t)highest)))
        return;

    /* A new catalog loses many records, so it must be asked for, and the old one must be unusable.
     */
    if (!f->rebuild && highest)
        operation_fail(op, 409, "catalog_exists", "the cluster already has one");
    else if (n_working && membership_has_quorum(&g->membership, n_working))
        operation_fail(op, 409, "catalog_exists", "the present catalog has a majority and works");
    else if (n_working && !f->force)
        operation_fail(
            op, 409, "catalog_exists",
            "the present catalog still has a replica; start its other disks, " DO_RECOVER_CATALOG
            " to keep its records, or " DO_FORCE);
    else if (!disk)
        operation_retry(op, poll_before_founding, "no disk answers");
    else if (highest && silent && !f->force)
        operation_fail(op, 409, "catalog_exists",
                       "the disk %s does not answer, and may have the present catalog; start all "
                       "disks, or " DO_FORCE " if they are lost for good",
                       silent->node.name);
    else
        create_catalog(f, disk);
}

static void poll_before_founding(struct operation *op)
{
    operation_refresh(op, COLLECT_ROWS, check_and_found);
}

static void end_founding(struct operation *op)
{
    op->manager->founding = false;
}

void route_found_catalog(struct api_request *rq)
{
    int rebuild = 0, force = 0;
    if (!request_unpack(rq, "{s?b s?b}", "rebuild", &rebuild, "force", &force))
        return;

    struct founding *f = operation_start(rq, sizeof *f, "create a catalog");
    if (rq->manager->founding) {
        operation_fail(&f->op, 503, "unavailable", "another request is creating one");
        return;
    }

    rq->manager->founding = true;
    f->rebuild = rebuild;
    f->force = force;
    f->op.without_leader = true;
    f->op.on_end = end_founding;
    poll_before_founding(&f->op);
}

/* ---- settings and the format level ---- */

void route_get_settings(struct api_request *rq)
{
    api_reply(rq, 200, settings_describe(rq->manager));
}

void route_change_settings(struct api_request *rq)
{
    struct why why = {"the request names no setting"};
    if (!json_object_size(rq->body) || settings_check(rq->manager, rq->body, &why) < 0) {
        api_fail(rq, 400, "invalid", "%s", why.text);
        return;
    }

    json_auto_t *before = settings_describe(rq->manager);
    if (!expect_verify(rq, json_incref(before)) ||
        !proposal_check(rq, (struct proposal){SETTINGS_KIND, "cluster", .changes = rq->body}) ||
        !request_check_stored(rq, settings_update(rq->manager, rq->body)))
        return;

    /* A list of the schedules that follows this request then shows its effect. */
    if (json_object_get(rq->body, DEFAULT_SCHEDULE))
        default_schedule_tick(rq->manager);

    json_t *after = settings_describe(rq->manager);
    rq->without_event |= json_equal(before, after);
    api_reply_when_durable(rq, 200, after);
}

/* The replica of a dead drive cannot start to report a new build. If no process is left of it, its
 * next one has the build of its host's front end. A firewall may also refuse the connection. */
static int level_max_of(const struct manager *m, const struct node *n)
{
    const struct inventory *inv = m->inventory;
    const struct inventory_node *disk = inventory_find_node(inv, &n->identity);
    if (n->role != ROLE_REPLICA || !disk || disk->up)
        return n->level_max;
    if (disk->error != -ECONNREFUSED || reach_is_cut_off(inv, disk, manager_now(m)))
        return n->level_max;

    for (uint32_t i = 0; i < inv->frontends.n; i++) {
        const struct inventory_node *f = inv->frontends.at[i];
        if (!inventory_is_removed(f) && strcmp(f->node.host, n->host) == 0)
            return (int)max_u64(f->node.level_max, n->level_max);
    }
    return n->level_max;
}

struct upgrade {
    struct operation op;
    int level, previous;
    bool has_polled;
};

/* L7: the holders set the property, because only they can do so before the next write. */
static json_t *list_multi_writer_volumes(const struct manager *m)
{
    json_t *names = json_array();
    const struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        const struct inventory_group *reports = group_reports(&v->first);
        if (reports && health_needs_multi_writer(m->inventory, reports))
            json_array_append_new(names, json_lossy_string(managed_name(v)));
    }
    return names;
}

static void reply_upgraded(struct operation *op)
{
    const struct upgrade *u = container_of(op, struct upgrade, op);
    api_reply(op->rq, 200,
              json_pack("{si si so*}", "level", u->level, "previous_level", u->previous,
                        "multi_writer_volumes",
                        u->has_polled ? list_multi_writer_volumes(op->manager) : NULL));
}

static void poll_frontends(struct operation *op)
{
    container_of(op, struct upgrade, op)->has_polled = true;
    operation_refresh(op, COLLECT_PROBLEMS, reply_upgraded);
}

/* M19: the level rises only to one that every registered daemon supports, even one that is away. */
void route_upgrade(struct api_request *rq)
{
    struct manager *m = rq->manager;
    int previous = book_settings(m->book).level, level = LEVEL_MAX, highest = LEVEL_MAX;
    struct node oldest = m->self, n;

    if (!request_unpack(rq, "{}"))
        return;

    /* `level` becomes the highest level that all daemons support, and `highest` the highest that
     * any of them supports. */
    for (uint32_t i = 0; book_get(m->book, i, &n); i++) {
        if (node_is_principal(&n) || (n.flags & NODE_REMOVED))
            continue;
        highest = n.level_max > highest ? n.level_max : highest;
        if (level_max_of(m, &n) < level) {
            level = level_max_of(m, &n);
            oldest = n;
        }
    }

    /* It is an error only if some daemon could go further, which means that the upgrade is
     * incomplete. */
    if (level <= previous && highest > previous) {
        api_fail(rq, 409, "refused",
                 "cannot raise the format level above %d: %s on host %s does not support a higher "
                 "level; upgrade qbd there and restart it",
                 previous, oldest.name, oldest.host);
        return;
    }

    level = level > previous ? level : previous;
    if (!request_check_stored(rq, settings_set_level(m, (unsigned)level)))
        return;

    struct upgrade *u = operation_start(rq, sizeof *u, "raise the format level");
    u->op.changed = true;
    u->level = level;
    u->previous = previous;
    bool adds_lock = previous < (int)WRITER_LOCK_LEVEL && level >= (int)WRITER_LOCK_LEVEL;
    operation_sync(&u->op, adds_lock ? poll_frontends : reply_upgraded);
}
