/* SPDX-License-Identifier: Apache-2.0 */
/* An operator's move of one volume, and the progress of all moves away from a disk. */
#include "base/process/shell.h"
#include "manager/control/rules.h"
#include "manager/routes/routes.h"

#define LISTED_VOLUMES_MAX 100u
#define CHECKED_MOVES_MAX 100u /* Each check visits all groups. */
/* An obstacle ends the command, which a restart or an overload of the new disk must not do. */
#define SILENT_TARGET_NS (60 * NS_PER_S)

/* All messages count whole volumes, and name separately what `qbd disk list` does not count. */
struct contents {
    uint32_t n_volumes, n_trashed;
    uint32_t n_vacated; /* Coded volumes that have dropped the disk, and await its successor. */
    bool has_catalog;
};

struct progress {
    const struct inventory_node *disk;
    struct moves_state planner;
    json_t *volumes;
    struct contents contents;
    json_int_t n_left, n_blocked, left_bytes;
    unsigned n_checked;
    bool is_emptied; /* Otherwise only one volume leaves the disk. */
    bool shrinks_catalog;
};

/* The parts of one volume that have yet to leave the disk. */
struct volume_progress {
    uint32_t n_parts;
    uint64_t left_bytes;
    const char *to, *obstacle; /* Those of one part, or NULL. */
};

static void count_volume(struct contents *c, const struct managed_volume *v, bool has_left)
{
    if (managed_label(v)->flags & LABEL_CATALOG)
        c->has_catalog = true;
    else if (label_is_in_trash(managed_label(v)))
        c->n_trashed++;
    else if (has_left)
        c->n_vacated++;
    else
        c->n_volumes++;
}

/* Returns a phrase such as "6 volumes and the catalog". */
static struct why name_contents(struct contents c)
{
    struct why items[4], text;
    size_t n = 0;
    if (c.n_volumes > 0)
        why_set(&items[n++], "%u volume%s", c.n_volumes, c.n_volumes == 1 ? "" : "s");
    if (c.n_trashed > 0)
        why_set(&items[n++], "%u volume%s in the trash", c.n_trashed, c.n_trashed == 1 ? "" : "s");
    if (c.n_vacated > 0)
        why_set(&items[n++], "%u coded volume%s already left the disk", c.n_vacated,
                c.n_vacated == 1 ? " that has" : "s that have");
    if (c.has_catalog)
        why_set(&items[n++], "the catalog");

    why_set(&text, "%s", n > 0 ? items[0].text : "no volume");
    for (size_t i = 1; i < n; i++) {
        struct why before = text;
        why_set(&text, "%s%s%s", before.text, i + 1 < n ? ", " : " and ", items[i].text);
    }
    return text;
}

static bool lists_disk(const struct managed_volume *v, const struct inventory_node *disk)
{
    for_each_group(g, v)
        if (group_lists_disk(g, &disk->node.identity) && group_is_wanted(g))
            return true;
    return false;
}

struct why progress_name_contents(struct manager *m, const struct inventory_node *disk)
{
    struct contents contents = {0};
    const struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));)
        if (lists_disk(v, disk))
            count_volume(&contents, v, false);
    return name_contents(contents);
}

/* E15: a lost voter may leave before its successor is listed. */
static bool awaits_successor(const struct progress *p, const struct managed_group *g)
{
    return p->is_emptied && p->planner.disks[p->disk->index].state == PLAN_DISK_LOST &&
           rule_has_vacant_position(g);
}

/* A member that was voted out still counts, until a disk that works has dropped it. */
static bool is_on_disk(const struct progress *p, const struct managed_group *g)
{
    const struct inventory_node *disk = p->disk;
    if (group_lists_disk(g, &disk->node.identity) || awaits_successor(p, g))
        return true;

    for (const struct inventory_member *m = group_members(g); m; m = m->next) {
        if (m->disk != disk)
            continue;

        bool works =
            inventory_member_works(m) && p->planner.disks[disk->index].state == PLAN_DISK_UP;
        bool awaits_drop = rule_member_obeys(m) && (rule_is_former_member(g, m) || works);
        if (awaits_drop || evidence_is_missing(g, m))
            return true;
    }
    return false;
}

static bool has_silent_learner(const struct managed_group *g)
{
    for (unsigned i = 0; i < g->membership.n_learners; i++) {
        const struct inventory_node *disk =
            inventory_find_node(g->manager->inventory, &g->membership.learner[i]);
        if (!disk || disk_judgment(g->manager, disk).state != DISK_DOWN)
            continue;
        if (disk->polled && manager_now(g->manager) - disk->changed_ns >= SILENT_TARGET_NS)
            return true;
    }
    return false;
}

static bool has_full_learner(const struct managed_group *g)
{
    for (const struct inventory_member *m = group_members(g); m; m = m->next) {
        if (!membership_has_learner(&g->membership, &m->row.identity) || !inventory_member_works(m))
            continue;
        if (!(m->row.flags & MEMBER_COMPLETE) && (m->shard->summary.flags & SHARD_FULL))
            return true;
    }
    return false;
}

/* Returns the reason why the group cannot leave the disk, or NULL if there is none. */
static const char *find_obstacle(struct progress *p, const struct managed_group *g)
{
    if (g->volume->orphan)
        return "it is an orphan; see `qbd orphan list`";
    if (!rule_has_majority(g, 0) || !rule_has_majority(&g->volume->first, 0))
        return "a majority of its replicas does not answer";
    if (!group_is_wanted(g))
        return "a recovery has left a part with data outside the volume";

    for (const struct inventory_member *m = group_members(g); m; m = m->next)
        if (m->disk == p->disk && evidence_obstacle(g, m))
            return "its former replica on this disk must be kept; `qbd status` says why";

    if (has_silent_learner(g))
        return "its new disk does not answer; start that disk, wait for heal-after, or run `qbd "
               "rebuild` for it";
    if (has_full_learner(g))
        return "its new disk is full; free space there, or add a disk";
    if (awaits_successor(p, g) && g->unplaced)
        return "no disk can take it";
    if (g->membership.n_learners || !group_votes_on(g, &p->disk->node.identity))
        return NULL;

    /* The move has not begun, so the planner is asked whether it could make it. */
    bool is_catalog = managed_label(g->volume)->flags & LABEL_CATALOG;
    if (!is_catalog && p->n_checked++ >= CHECKED_MOVES_MAX)
        return g->unplaced ? "no disk can take it" : NULL;

    struct plan_group planned = *moves_find_group(&p->planner, g->id);
    enum plan_catalog_fate fate = is_catalog && p->is_emptied
                                      ? plan_catalog_fate(&p->planner.input, &planned)
                                      : PLAN_CATALOG_HAS_HOSTS;
    p->shrinks_catalog |= fate == PLAN_CATALOG_SHRINKS;
    if (fate == PLAN_CATALOG_SHRINKS || (is_catalog && planned.n_voters > 3))
        return NULL; /* The catalog gives up this voter if no other disk can take it. */
    if (fate == PLAN_CATALOG_IS_NEEDED)
        return "it needs three hosts while a volume has more than one replica; add a disk or a "
               "host, or see docs/guide/maintenance.md#shrink-to-one-host";

    if (!planned.has_move || planned.move_from != p->disk->index)
        planned.move_to = PLAN_NONE;
    planned.has_move = true;
    planned.move_from = p->disk->index;
    return plan_check_move(&p->planner.input, &planned);
}

/* Adds one group to the progress of its volume. The bytes left are those of its voter on the disk,
 * less those that the learner already has. */
static void add_group(struct progress *p, struct volume_progress *sum,
                      const struct managed_group *g)
{
    const struct inventory_group *reports = group_reports(g);
    const struct uuid *id = g->membership.n_learners ? &g->membership.learner[0] : NULL;
    const struct inventory_node *to = id ? inventory_find_node(g->manager->inventory, id) : NULL;
    const struct inventory_member *learner =
        reports && id ? inventory_find_member(reports, id) : NULL;

    uint64_t left = 0;
    for (unsigned i = 0; reports && i < g->membership.n_voters; i++)
        if (uuid_same_disk(&g->membership.voter[i], &p->disk->node.identity))
            left = member_is_witness(&g->membership.voter[i]) ? inventory_witness_bytes(reports)
                                                              : inventory_stored_bytes(reports);

    if (learner && learner->row.resync_left_bytes)
        left = min_u64(left, learner->row.resync_left_bytes);
    else if (learner)
        left -= min_u64(left, learner->row.used_bytes + learner->row.snapshot_bytes);

    sum->n_parts++;
    sum->left_bytes += left;
    sum->to = to ? to->node.name : sum->to;
    sum->obstacle = sum->obstacle ? sum->obstacle : find_obstacle(p, g);
}

static void add_volume(struct progress *p, const struct managed_volume *v)
{
    struct volume_progress sum = {0};
    for_each_group(g, v)
        if ((is_on_disk(p, g) && group_is_wanted(g)) || rule_may_have_last_copy(g, p->disk))
            add_group(p, &sum, g);
    if (sum.n_parts == 0)
        return;

    count_volume(&p->contents, v, label_is_coded(managed_label(v)) && !lists_disk(v, p->disk));
    p->n_left++;
    p->n_blocked += sum.obstacle != NULL;
    p->left_bytes += (json_int_t)sum.left_bytes;

    if (json_array_size(p->volumes) < LISTED_VOLUMES_MAX)
        json_array_append_new(p->volumes,
                              json_pack("{ss ss si sI ss? ss?}", "id", group_key(v->id).text,
                                        "name", managed_name(v), "parts_left", (int)sum.n_parts,
                                        "left_bytes", (json_int_t)sum.left_bytes, "to", sum.to,
                                        "blocked", sum.obstacle));
}

/* A dry run has not marked the disk, but the mark decides which space its replicas may use. */
static void assume_mark(struct plan_disk *disk, bool is_lost)
{
    disk->draining |= !is_lost;
    disk->declared_lost |= is_lost;
    disk->state = is_lost ? PLAN_DISK_LOST : disk->state;
}

/* If `only` is set, other volumes are ignored. With no disk, the work is done. */
static json_t *describe(struct manager *m, const struct inventory_node *disk,
                        const struct managed_volume *only, bool is_lost)
{
    struct progress p = {.disk = disk, .volumes = json_array(), .is_emptied = !only};
    const struct managed_volume *v;

    moves_collect_state(m, &p.planner);
    if (p.is_emptied)
        assume_mark(&p.planner.disks[disk->index], is_lost);
    for (uint32_t i = 0; disk && (v = managed_next(m, &i));)
        if (!only || v == only)
            add_volume(&p, v);
    moves_free_state(&p.planner);

    json_t *warnings =
        p.shrinks_catalog
            ? json_pack("[s]", "without this disk, fewer than three hosts remain, so the catalog "
                               "keeps only one replica until a third host has a disk again")
            : NULL;
    return json_pack(
        "{so* ss so? ss? sb sI sI sI so}", "warnings", warnings, "contents",
        name_contents(p.contents).text, "id", disk ? record_encode_id(&disk->node.identity) : NULL,
        "name", disk ? disk->node.name : NULL, "done", p.n_left == 0, "volumes_left", p.n_left,
        "left_bytes", p.left_bytes, "volumes_blocked", p.n_blocked, "volumes", p.volumes);
}

json_t *progress_describe(struct manager *m, const struct inventory_node *disk, bool is_lost)
{
    return describe(m, disk, NULL, is_lost);
}

bool progress_move_excludes(const struct managed_volume *v, const struct uuid *from,
                            unsigned n_copies)
{
    const struct inventory_node *source = inventory_find_node(v->manager->inventory, from);
    struct plan_group g = {.id = v->id,
                           .n_wanted = (uint8_t)n_copies,
                           .class_id = plan_class_id(classes_of_volume(v)),
                           .ignores_data = true};
    uint32_t disks[MEMBERS_MAX];
    struct moves_state s;

    if (!source)
        return false;

    moves_collect_state(v->manager, &s);

    /* The volume is placed twice, with and without the source. */
    bool fits_with_source = plan_place(&s.input, &g, disks) == 0;

    /* A silent disk may never return. */
    for (uint32_t i = 0; i < s.input.n_disks; i++)
        s.disks[i].draining |= i == source->index || s.disks[i].state != PLAN_DISK_UP;
    bool excludes = fits_with_source && plan_place(&s.input, &g, disks) < 0;

    moves_free_state(&s);
    return excludes;
}

static bool lacks_members(const struct managed_volume *v)
{
    unsigned wanted = managed_label(v)->n_replicas;
    for_each_group(g, v)
        if (group_is_wanted(g) && (membership_count_copies(&g->membership) < wanted ||
                                   g->membership.n_voters < plan_count_voters(wanted)))
            return true;
    return false;
}

static const char *check_part(const struct moves_state *s, const struct managed_group *g,
                              uint32_t from, uint32_t to)
{
    const struct plan_group *present = moves_find_group(s, g->id);
    if (!present || !rule_has_majority(g, 0) || !rule_has_majority(&g->volume->first, 0))
        return "a majority of its replicas does not answer";

    struct plan_group planned = *present;
    planned.has_move = true;
    planned.move_from = from;
    planned.move_to = to;

    /* A move that is already under way needs no new check. */
    bool repeated = present->has_move && present->move_from == from && present->move_to == to;
    return repeated ? NULL : plan_check_move(&s->input, &planned);
}

/* W17: a move concerns all parts that the volume has on the disk. */
static const char *check_move(const struct managed_volume *v, const struct inventory_node *from,
                              const struct inventory_node *to)
{
    struct moves_state s;
    const char *obstacle = NULL;
    bool has_part = false;

    moves_collect_state(v->manager, &s);
    for_each_group(g, v) {
        if (obstacle || !group_is_wanted(g) || !group_votes_on(g, &from->node.identity))
            continue;
        has_part = true;
        obstacle = check_part(&s, g, from->index, to ? to->index : PLAN_NONE);
    }
    if (!has_part) /* The lead group then explains the refusal. */
        obstacle = check_part(&s, &v->first, from->index, PLAN_NONE);
    moves_free_state(&s);

    if (!obstacle && lacks_members(v) &&
        progress_move_excludes(v, &from->node.identity, managed_label(v)->n_replicas))
        return "it is getting more replicas, and needs the source disk for them; add a disk";
    return obstacle;
}

/* Returns true if a move for locality would undo the operator's move. */
static bool takes_local_copy(const struct managed_volume *v, const struct inventory_node *from,
                             const struct inventory_node *to)
{
    struct host_name user = health_user_host(v->manager->inventory, group_reports(&v->first));
    if (!user_wants_locality(v) || strcmp(from->node.host, user.s) != 0 ||
        (to && strcmp(to->node.host, user.s) == 0))
        return false;

    for_each_group(g, v)
        for (const struct inventory_member *m = group_members(g); m; m = m->next)
            if (m->disk == from && !member_is_witness(&m->row.identity))
                return true;
    return false;
}

static void start_move(struct operation *op)
{
    struct api_request *rq = op->rq;
    const char *from_name, *to_name = NULL;
    const struct inventory_node *from, *to = NULL;
    struct managed_volume *v = request_volume(rq);

    if (!v || !request_unpack(rq, "{ss s?s}", "from", &from_name, "to", &to_name))
        return;
    from = request_disk(rq, from_name, false);
    if (!from)
        return;
    if (to_name && !(to = request_disk(rq, to_name, false)))
        return;

    const char *obstacle = check_move(v, from, to);
    if (obstacle) {
        operation_fail(op, 409, "refused", "%s; " SEE_VOLUME, obstacle, managed_name(v));
        return;
    }

    if (v->n_operations > 0) { /* That command may raise the number of replicas. */
        operation_retry(op, start_move, "another command is changing it");
        return;
    }

    struct volume_record record = v->record;
    record.move = (struct requested_move){.exists = true, .from = from->node.identity};
    if (to)
        record.move.to = to->node.identity;

    /* The planner would otherwise spread the volume over the same disks again. */
    record.disks_at_move = rq->manager->inventory->disks.n;
    bool ends_locality = takes_local_copy(v, from, to);
    if (ends_locality)
        record.locality = false;

    if (!request_check_stored(rq, managed_update_record(v, &record)))
        return;

    json_t *reply = describe(rq->manager, from, v, false), *warnings = json_array();
    if (ends_locality)
        json_array_append_new(
            warnings,
            json_sprintf("locality is now off for this volume, because it would move the replica "
                         "back to %s; `%s` allows that again",
                         from->node.host,
                         shell_command("qbd volume set %s locality on", managed_name(v)).s));
    json_object_set_new(reply, "warnings", warnings);
    api_reply_when_durable(rq, 202, reply);
}

void route_move_volume(struct api_request *rq)
{
    const struct managed_volume *v = request_volume(rq);
    if (v)
        operation_refresh(
            operation_start(rq, sizeof(struct operation), "move volume %s", managed_name(v)),
            COLLECT_ROWS, start_move);
}

static void reply_move(struct operation *op)
{
    const struct managed_volume *v = request_volume(op->rq);
    if (!v)
        return;
    struct uuid from = v->record.move.from;
    api_reply(op->rq, 200,
              describe(v->manager, inventory_find_node(v->manager->inventory, &from), v, false));
}

void route_get_move(struct api_request *rq)
{
    operation_refresh(operation_start(rq, sizeof(struct operation), "read the progress"),
                      COLLECT_ROWS, reply_move);
}

void route_cancel_move(struct api_request *rq)
{
    struct managed_volume *v = request_volume(rq);
    if (!v)
        return;

    struct volume_record record = v->record;
    record.move.exists = false;
    if (request_check_stored(rq, managed_update_record(v, &record)))
        api_reply_when_durable(rq, 200, describe(rq->manager, NULL, v, false));
}
