/* SPDX-License-Identifier: Apache-2.0 */
/* The routes for the two rewrites of a volume: flatten and rollback. A request only puts the
 * rewrite into the label. Every holder of the volume continues it, and removes it when it is
 * done. */
#include <stdlib.h>

#include "base/proto/client_list.h"
#include "base/proto/rollback_trial.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "base/util/units.h"
#include "manager/routes/routes.h"

struct rewrite {
    struct operation op;
    enum label_rewrite kind;
    int force;
    /* Only for a rollback: */
    int trial;
    json_t *volume_ids; /* NULL, or the volumes whose trials must fit on the disks together. */
    const char *snapshot;
    struct uuid id;
    uint64_t token, token_slot; /* The last command's token or 0, and the revision that it named. */
};

static void reply(struct operation *op, unsigned status)
{
    const struct managed_volume *v = op->volume;
    const struct label *label = managed_label(v);
    enum label_rewrite kind = container_of(op, struct rewrite, op)->kind;
    bool running = label->rewrite == kind;
    /* A rewrite that was canceled or has failed is neither running nor done. */
    bool done =
        kind == LABEL_REWRITE_FLATTEN ? !label->base.group : label->rollback_state == ROLLBACK_DONE;
    uint64_t total = running ? v->progress.total_bytes : 0;
    uint64_t left = total - min_u64(v->progress.done_bytes, total);
    const char *trial = kind != LABEL_REWRITE_ROLLBACK     ? NULL
                        : rollback_trial_is_running(label) ? "running"
                        : rollback_trial_has_passed(label) ? "passed"
                                                           : NULL;
    api_reply(op->rq, status,
              json_pack("{ss ss sb sb sI sI ss? so* ss*}", "id", group_key(v->id).text, "name",
                        label->name, "done", done, "running", running, "total_bytes",
                        (json_int_t)total, "left_bytes", (json_int_t)left, "blocked",
                        running ? rule_rewrite_obstacle(v) : NULL, "rollback",
                        kind == LABEL_REWRITE_ROLLBACK ? health_rollback(label) : NULL, "trial",
                        trial));
}

static void reply_accepted(struct operation *op)
{
    reply(op, 202);
}

static void reply_state(struct operation *op)
{
    reply(op, 200);
}

/* Returns NULL after it has ended the request. */
static struct rewrite *start(struct api_request *rq, enum label_rewrite kind, const char *action)
{
    struct managed_volume *v = request_volume(rq);
    if (!v)
        return NULL;
    struct rewrite *r = operation_start(rq, sizeof *r, "%s volume %s", action, managed_name(v));
    r->kind = kind;
    operation_claim(&r->op, v);
    return r;
}

/* ---- room ---- */

static uint64_t room_bytes(const struct inventory_member *m)
{
    const struct shard_summary *s = &m->shard->summary;
    return s->capacity_bytes - min_u64(s->used_bytes, s->capacity_bytes);
}

/* Estimates how much a rewrite writes to this part, relative to the other parts. A rollback copies
 * data that only snapshots hold, and a flatten copies the range of the base. */
static double weight_of(const struct managed_group *g, enum label_rewrite kind)
{
    const struct label *label = managed_label(g->volume);
    if (kind == LABEL_REWRITE_ROLLBACK)
        return (double)inventory_space(group_reports(g)).snapshot_bytes + 1;
    struct layout layout = layout_of(g->volume->id, label);
    struct stripe_set set = layout_stripe_set_of(&layout, g->index);
    return (double)stripe_set_blocks_before(&set, g->index, label->base.size_blocks) + 1;
}

/* The shard that a rewrite would fill first. */
struct bottleneck {
    const struct inventory_member *member; /* NULL if the request ignores the space. */
    double share;                          /* The fraction of the rewrite's data that it gets. */
};

static uint64_t rewrite_room_bytes(struct bottleneck b)
{
    double bytes = (double)room_bytes(b.member) / b.share;
    return bytes < (double)INT64_MAX ? (uint64_t)bytes : INT64_MAX;
}

/* A witness stores the rewrite's blocks only while a copy is missing. */
static bool stores_new_blocks(const struct managed_group *g, const struct inventory_member *m)
{
    return inventory_member_works(m) && membership_has_voter(&g->membership, &m->row.identity) &&
           (!member_is_witness(&m->row.identity) || rule_count_copies(g) < 2);
}

/* A voter of a coded group keeps half of the data, but all of it while another voter is missing. */
static double stored_fraction(const struct managed_group *g)
{
    return rule_count_copies(g) < ERASURE_MEMBERS ? 1
                                                  : 1.0 / label_unit_blocks(&g->membership.label);
}

static size_t count_shards(const struct manager *m)
{
    return (size_t)m->inventory->disks.n * INVENTORY_SHARDS_MAX;
}

/* Distributes `amount` over the shards as a rewrite of the volume distributes its data. */
static void add_shares(struct bottleneck *all, const struct managed_volume *v,
                       enum label_rewrite kind, double amount)
{
    double total = 0;
    for_each_group(g, v)
        total += group_is_wanted(g) && group_reports(g) ? weight_of(g, kind) : 0;
    for_each_group(g, v) {
        if (!group_is_wanted(g) || !group_reports(g))
            continue;
        double share = amount * weight_of(g, kind) / total * stored_fraction(g);
        for (const struct inventory_member *m = group_members(g); m; m = m->next) {
            struct bottleneck *b =
                all + (size_t)m->disk->index * INVENTORY_SHARDS_MAX + (m->shard - m->disk->shard);
            if (stores_new_blocks(g, m))
                *b = (struct bottleneck){m, b->share + share};
        }
    }
}

/* It frees `all`. */
static struct bottleneck take_worst(const struct manager *m, struct bottleneck *all)
{
    struct bottleneck worst = {0};
    for (const struct bottleneck *b = all; b < all + count_shards(m); b++)
        if (b->member && (!worst.member || rewrite_room_bytes(*b) < rewrite_room_bytes(worst)))
            worst = *b;
    free(all);
    return worst;
}

uint64_t rewrite_room_for_rollback(const struct managed_volume *v)
{
    struct bottleneck *all = must_calloc(count_shards(v->manager), sizeof *all);
    add_shares(all, v, LABEL_REWRITE_ROLLBACK, 1);
    struct bottleneck b = take_worst(v->manager, all);
    return b.member ? max_u64(rewrite_room_bytes(b), 1) : 0;
}

static struct bottleneck find_bottleneck(const struct change *c)
{
    const struct rewrite *r = c->user;
    struct bottleneck *all = must_calloc(count_shards(r->op.manager), sizeof *all);
    if (!r->force)
        add_shares(all, c->group->volume, r->kind, 1);
    return take_worst(r->op.manager, all);
}

static uint64_t trial_need_bytes(const struct manager *m, const json_t *id,
                                 const struct managed_volume **ret)
{
    *ret = json_is_string(id) ? managed_peek(m, group_key_parse(json_string_value(id))) : NULL;
    return *ret ? rollback_trial_need_bytes(managed_label(*ret)) : 0;
}

/* G5: the volumes of a list may share disks, so their needs add up. */
static int check_room_for_list(struct change *c)
{
    const struct rewrite *r = c->user;
    const struct manager *m = r->op.manager;
    const struct managed_volume *v;
    uint64_t total_bytes = 0;
    json_t *id;
    size_t i;
    json_array_foreach(r->volume_ids, i, id)
        total_bytes += trial_need_bytes(m, id, &v);
    if (r->force || total_bytes == 0)
        return 0;
    struct bottleneck *all = must_calloc(count_shards(m), sizeof *all);
    json_array_foreach(r->volume_ids, i, id) {
        uint64_t need_bytes = trial_need_bytes(m, id, &v);
        if (need_bytes > 0)
            add_shares(all, v, LABEL_REWRITE_ROLLBACK, (double)need_bytes / (double)total_bytes);
    }
    struct bottleneck b = take_worst(m, all);
    if (!b.member || rewrite_room_bytes(b) >= total_bytes)
        return 0;
    return change_refuse(c, -ENOSPC,
                         "the volumes of its list need %s on the disk %s, which has %s free; free "
                         "space, or use `qbd volume clone`, which shares the snapshots' data",
                         units_size((uint64_t)((double)total_bytes * b.share)).s,
                         b.member->disk->node.name, units_size(room_bytes(b.member)).s);
}

static int check_room(struct change *c, uint64_t need_bytes)
{
    struct bottleneck b = find_bottleneck(c);
    if (!b.member || rewrite_room_bytes(b) >= need_bytes)
        return 0;
    return change_refuse(c, -ENOSPC,
                         "that may need up to %s on a disk, and %s has %s free; free "
                         "space, or use --force and let it wait if the disks fill up",
                         units_size((uint64_t)((double)need_bytes * b.share)).s,
                         b.member->disk->node.name, units_size(room_bytes(b.member)).s);
}

/* Returns an upper bound for the data that a clone reads from its bases. */
static uint64_t base_bytes(const struct managed_volume *v)
{
    const struct clone_base *base = &managed_label(v)->base;
    uint64_t size_bytes = base->size_blocks * BLOCK_SIZE, sum = 0;
    for (unsigned depth = 0; base->group && depth < CLONE_DEPTH_MAX; depth++) {
        const struct inventory_group *reports =
            inventory_find_group(v->manager->inventory, base->group);
        if (!reports)
            break;
        struct inventory_space space = inventory_volume_space(v->manager->inventory, reports);
        sum += space.used_bytes + space.snapshot_bytes;
        base = &reports->membership.label.base;
    }
    return min_u64(sum, size_bytes);
}

/* ---- flatten ---- */

static int begin_flatten(struct change *c, struct membership *m)
{
    int err = permission_ask(c, &m->label, ACTION_FLATTEN);
    if (err < 0)
        return err;
    if (!(m->label.flags & LABEL_CLONE))
        return change_refuse(c, -EINVAL, "it is not a clone");
    if (!m->label.base.group || m->label.rewrite == LABEL_REWRITE_FLATTEN)
        return 0;
    const struct snapshot_row *spare = mirror_find_spare_snapshot(c->group->volume);
    if (spare) {
        c->table_change = (struct table_change){.verb = TABLE_BOOKMARK, .id = spare->ref.id};
        c->is_prelude = true;
        return 0;
    }
    if (table_count_snapshots(c->group->volume->snapshots) > 0)
        return change_refuse(c, -EINVAL,
                             "its own snapshots need its base; delete them first (see `qbd "
                             "snapshot list %s`)",
                             m->label.name);
    m->label.rewrite = LABEL_REWRITE_FLATTEN;
    return check_room(c, base_bytes(c->group->volume));
}

void route_flatten(struct api_request *rq)
{
    struct rewrite *r = start(rq, LABEL_REWRITE_FLATTEN, "flatten");
    if (!r || !request_unpack(rq, "{s?b}", "force", &r->force))
        return;
    r->op.change.needs_snapshots = true;
    operation_change(&r->op, begin_flatten, reply_accepted);
}

/* ---- rollback ---- */

static int begin_rollback(struct change *c, struct membership *m)
{
    struct rewrite *r = c->user;
    struct label *label = &m->label;
    const struct snapshot_row *row;
    if (r->token && label->token == r->token) /* An earlier attempt has taken effect. */
        return 0;
    int err = permission_ask(c, label, ACTION_ROLL_BACK);
    if (err == 0)
        err = snapshots_find_for_edit(c, r->snapshot, &r->id, &row);
    if (err == 0)
        err = check_room_for_list(c);
    if (err < 0)
        return err;
    TEXT_SET(r->op.rq->second_argument, row->name); /* The event names the snapshot. */
    if (r->trial && label->rewrite == LABEL_REWRITE_ROLLBACK && !rollback_trial_is_running(label))
        return change_refuse(c, -EINVAL, "a trial cannot replace its rollback; wait for that");
    /* A repeated request joins the rollback, unless that needs a new figure for its room. */
    if (label->rewrite == LABEL_REWRITE_ROLLBACK && label->rollback_to == row->ref.at.slot &&
        rollback_trial_is_running(label) == (r->trial != 0) &&
        c->group->volume->progress.error != EDQUOT)
        return 0;
    /* M16: a token is offered for one revision only, because it may have been replaced since. */
    if (!r->token || r->token_slot != m->slot)
        r->token = manager_draw_token(c->group->manager);
    r->token_slot = m->slot;
    label->rewrite = LABEL_REWRITE_ROLLBACK;
    label->rollback_to = row->ref.at.slot;
    label_reset_attachments(label, "", r->token);
    label->rollback_room_bytes = r->trial   ? ROLLBACK_TRIAL
                                 : r->force ? 0
                                            : rewrite_room_for_rollback(c->group->volume);
    return 0;
}

static void on_rollback_begun(struct operation *op)
{
    const struct rewrite *r = container_of(op, struct rewrite, op);
    if (!r->trial)
        log_info("volume %s is being rolled back to %s", managed_name(op->volume), r->snapshot);
    reply_accepted(op);
}

/* The free space must reflect the writes that led to the wish for a rollback. */
static void command_rollback(struct operation *op)
{
    op->change.needs_snapshots = true;
    operation_change(op, begin_rollback, op->change.only_checks ? reply_state : on_rollback_begun);
}

void route_rollback(struct api_request *rq)
{
    struct rewrite *r = start(rq, LABEL_REWRITE_ROLLBACK, "roll back");
    int dry_run = 0;
    if (!r ||
        !request_unpack(rq, "{ss s?b s?b s?b s?o}", "snapshot", &r->snapshot, "force", &r->force,
                        "dry_run", &dry_run, "trial", &r->trial, "volume_ids", &r->volume_ids) ||
        !request_check_name(rq, "snapshot", r->snapshot))
        return;
    struct managed_volume *listed[SNAPSHOT_VOLUMES_MAX];
    if (r->volume_ids && request_volumes(rq, r->volume_ids, listed) == 0)
        return;
    if ((dry_run || r->trial) && book_settings(rq->manager->book).level == LEVEL_MIN) {
        operation_fail(&r->op, 409, "refused",
                       "a dry run or a trial needs format level 2; run `qbd cluster upgrade`");
        return;
    }
    r->op.change.only_checks = dry_run;
    rq->without_event |= dry_run || r->trial;
    operation_refresh_members(&r->op, command_rollback);
}

/* ---- cancellation ---- */

static int end_rewrite(struct change *c, struct membership *m)
{
    const struct rewrite *r = c->user;
    if (m->label.rewrite == r->kind)
        m->label.rewrite = LABEL_REWRITE_NONE;
    return 0;
}

static void cancel(struct api_request *rq, enum label_rewrite kind, const char *action)
{
    struct rewrite *r = start(rq, kind, action);
    if (r)
        operation_change(&r->op, end_rewrite, reply_state);
}

void route_cancel_flatten(struct api_request *rq)
{
    cancel(rq, LABEL_REWRITE_FLATTEN, "stop flattening");
}

void route_cancel_rollback(struct api_request *rq)
{
    cancel(rq, LABEL_REWRITE_ROLLBACK, "cancel the rollback of");
}

/* ---- progress ---- */

static void on_asked(struct change *c, int err)
{
    reply_state(c->user);
}

/* M4: watching is no reason to take a volume from its holder, so this is a single attempt. */
static void get_progress(struct api_request *rq, enum label_rewrite kind)
{
    struct rewrite *r = start(rq, kind, "read the progress of");
    if (!r)
        return;
    struct operation *op = &r->op;
    if (!managed_has_label(op->volume)) {
        operation_fail(op, 503, "unavailable", "no disk reports it; see `qbd status`");
    } else if (managed_label(op->volume)->rewrite != kind ||
               !rule_has_majority(&op->volume->first, 0)) {
        reply_state(op);
    } else {
        op->change = (struct change){.done = on_asked, .user = op};
        change_start(&op->change, &op->volume->first);
    }
}

void route_get_flatten(struct api_request *rq)
{
    get_progress(rq, LABEL_REWRITE_FLATTEN);
}

void route_get_rollback(struct api_request *rq)
{
    get_progress(rq, LABEL_REWRITE_ROLLBACK);
}
