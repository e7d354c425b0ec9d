/* SPDX-License-Identifier: Apache-2.0 */
/* The routes for the two rewrites of a volume: flatten and rollback. A request only puts the
 * rewrite into the label. Every holder of the volume continues it, and removes it when it is
 * done. */
#include "base/proto/rollback_trial.h"
#include "base/proto/shrink_undo.h"
#include "base/util/text.h"
#include "base/util/units.h"
#include "manager/jobs/rollback.h"
#include "manager/space/admission.h"
#include "manager/routes/routes.h"
#include "manager/watch/proposal.h"

struct rewrite {
    struct operation op;
    enum label_rewrite kind;
    int force;
    bool may_end_undo; /* A flatten may delete the snapshots that can undo a shrink. */
    /* Only for a rollback: */
    int trial;
    bool splits_list;   /* Its cancel has stopped a job after the decision. */
    json_t *volume_ids; /* NULL, or the volumes whose trials must fit on the disks together. */
    const char *snapshot;
    struct uuid id;
    uint64_t token, token_slot; /* The last command's token or 0, and the revision that it named. */
};

/* The label has only the need of a rollback that has not fitted, so this adds the missing amount.
 */
static json_t *describe_rollback(struct managed_volume *v)
{
    const struct label *label = managed_label(v);
    json_t *rollback = health_rollback(label);
    if (label->rewrite || label->rollback_state != ROLLBACK_NO_SPACE)
        return rollback;

    struct job_need need = {v, .peak_bytes = label->rollback_need_bytes};
    struct shortfall lack =
        admission_check(v->manager, &(struct job){JOB_ROLLBACK, false, &need, 1});
    if (lack.disk)
        json_object_set_new(
            rollback, "message",
            json_sprintf("%s (%s)", json_text(rollback, "message"), admission_explain(lack).text));
    return rollback;
}

static void reply(struct operation *op, unsigned status)
{
    struct managed_volume *v = op->volume;
    const struct label *label = managed_label(v);
    enum label_rewrite kind = container_of(op, struct rewrite, op)->kind;
    bool running =
        kind == LABEL_REWRITE_FLATTEN ? label->rewrite == kind : label_is_rolling_back(label);

    /* A rewrite that was canceled or has failed is neither running nor done. */
    bool done = kind == LABEL_REWRITE_FLATTEN ? !label->base.group
                                              : label->rollback_state == ROLLBACK_DONE && !running;
    uint64_t total = running ? v->progress.total_bytes : 0;
    uint64_t left = total - min_u64(v->progress.done_bytes, total);

    const char *trial = kind != LABEL_REWRITE_ROLLBACK     ? NULL
                        : rollback_trial_is_running(label) ? "running"
                        : rollback_trial_has_passed(label) ? "passed"
                                                           : NULL;

    json_t *state = json_pack(
        "{ss ss sb sb sI sI ss? so* ss*}", "id", group_key(v->id).text, "name", label->name, "done",
        done, "running", running, "total_bytes", (json_int_t)total, "left_bytes", (json_int_t)left,
        "blocked", label->rewrite == kind ? rule_rewrite_obstacle(v) : NULL, "rollback",
        kind == LABEL_REWRITE_ROLLBACK ? describe_rollback(v) : NULL, "trial", trial);

    json_t *outcome = json_object_get(state, "rollback");
    if (outcome && container_of(op, struct rewrite, op)->splits_list)
        json_object_set_new(
            outcome, "message",
            json_sprintf("%s; the rollback of its list was stopped, so " ROLLBACK_SPLIT,
                         json_text(outcome, "message")));
    api_reply(op->rq, status, state);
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
    operation_bind_volume(&r->op, v);
    return r;
}

/* ---- room ---- */

static int check_room_for_list(struct change *c)
{
    const struct rewrite *r = c->user;
    if (rollback_check_room(r->op.manager, r->volume_ids, r->force, false, &c->why) < 0)
        return -ENOSPC;
    return 0;
}

/* The holder counts the exact need, and refuses more than the room in the label. Without a trial,
 * the reservation is an upper bound, because a rollback copies only data that snapshots hold. */
static void reserve_for_rollback(struct change *c, uint64_t room_bytes)
{
    const struct rewrite *r = c->user;
    struct managed_volume *v = c->group->volume;
    const struct inventory_group *lead = group_reports(&v->first);
    struct job_need need = {.volume = v};
    if (rollback_trial_has_passed(managed_label(v)))
        need.peak_bytes = rollback_trial_need_bytes(managed_label(v));
    else if (lead)
        need.peak_bytes = inventory_volume_space(v->manager->inventory, lead).snapshot_bytes;

    if (room_bytes > 0)
        need.peak_bytes = min_u64(need.peak_bytes, room_bytes);
    admission_reserve(&(struct job){JOB_ROLLBACK, r->force, &need, 1});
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

/* A forced flatten waits if the disks fill up, so it needs no check. */
static int admit_flatten(struct change *c)
{
    const struct rewrite *r = c->user;
    struct job_need need = {c->group->volume, .peak_bytes = base_bytes(c->group->volume)};
    struct job job = {JOB_FLATTEN, r->force, &need, 1};
    if (r->force) {
        admission_reserve(&job);
        return 0;
    }

    struct shortfall lack = admission_request(r->op.manager, &job);
    if (!lack.disk)
        return 0;
    return change_refuse(c, -ENOSPC,
                         "that may need up to %s, and %s; free space, or " DO_FORCE " and let it "
                         "wait if the disks fill up",
                         units_size(need.peak_bytes).s, admission_explain(lack).text);
}

/* Returns a snapshot that can undo a shrink, if only such snapshots prevent a flatten. */
static const struct snapshot_row *find_obstructing_undo(const struct managed_volume *v)
{
    const struct snapshot_row *found = NULL;
    if (!managed_label(v)->base.group || table_n_pins(v->snapshots) > 0)
        return NULL;

    for (unsigned i = 0; i < table_n_rows(v->snapshots); i++) {
        const struct snapshot_row *row = &v->snapshots->row[i];
        if (!snapshot_has_data(row) || mirror_owns(row))
            continue;
        if (!shrink_undo_owns(row))
            return NULL;
        found = row;
    }
    return found;
}

/* The snapshot goes in a change of its own, but only if the flatten has room. */
static int end_undo(struct change *c, const struct snapshot_row *undo)
{
    const struct rewrite *r = c->user;
    int err = admit_flatten(c);
    if (err < 0)
        return err;

    c->table_change = (struct table_change){.verb = TABLE_DELETE, .id = undo->ref.id};
    c->is_prelude = true;
    TEXT_SET(r->op.rq->event_note, "; this makes its shrink final");
    return 0;
}

static int begin_flatten(struct change *c, struct membership *m)
{
    const struct rewrite *r = c->user;
    int err = permission_ask(c, &m->label, ACTION_FLATTEN);
    if (err < 0)
        return err;

    if (!(m->label.flags & LABEL_CLONE))
        return change_refuse(c, -EINVAL, "it is not a clone");

    /* A repeated request finds the flatten finished or running. */
    if (!m->label.base.group || m->label.rewrite == LABEL_REWRITE_FLATTEN)
        return 0;

    /* A snapshot that a mirror does not need becomes a bookmark first, in a change of its own. */
    const struct snapshot_row *spare = mirror_find_spare_snapshot(c->group->volume);
    if (spare) {
        c->table_change = (struct table_change){.verb = TABLE_BOOKMARK, .id = spare->ref.id};
        c->is_prelude = true;
        return 0;
    }

    const struct snapshot_row *undo = find_obstructing_undo(c->group->volume);
    if (undo && r->may_end_undo)
        return end_undo(c, undo);

    if (table_count_snapshots(c->group->volume->snapshots) > 0)
        return change_refuse(
            c, -EINVAL, "its own snapshots need its base; delete them first (" SEE_SNAPSHOTS ")",
            m->label.name);

    m->label.rewrite = LABEL_REWRITE_FLATTEN;
    return admit_flatten(c);
}

static void flatten_if_accepted(struct operation *op)
{
    struct rewrite *r = container_of(op, struct rewrite, op);
    r->may_end_undo = find_obstructing_undo(op->volume);

    const char *why_final = r->may_end_undo ? "a flatten deletes its snapshot" : NULL;
    if (proposal_check(op->rq, (struct proposal){.volume = op->volume, .why_final = why_final}))
        operation_change(op, begin_flatten, reply_accepted);
}

void route_flatten(struct api_request *rq)
{
    struct rewrite *r = start(rq, LABEL_REWRITE_FLATTEN, "flatten");
    if (!r || !request_unpack(rq, "{s?b}", "force", &r->force))
        return;

    r->op.change.needs_snapshots = true;
    r->may_end_undo = !json_object_get(rq->query, "accept");
    if (r->may_end_undo)
        operation_change(&r->op, begin_flatten, reply_accepted);
    else
        operation_fetch_snapshots(&r->op, r->op.volume, false, flatten_if_accepted);
}

/* ---- rollback ---- */

static int begin_rollback(struct change *c, struct membership *m)
{
    struct rewrite *r = c->user;
    struct label *label = &m->label;
    const struct snapshot_row *row;

    if (r->token && label->token == r->token) /* An earlier attempt has taken effect. */
        return 0;

    /* Only its job may roll back a volume of a list. */
    if (label->closed_by_job) {
        permit_explain(IS_ROLLING_BACK, label, &c->why);
        return -EINPROGRESS;
    }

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
    bool is_repeated = label->rewrite == LABEL_REWRITE_ROLLBACK &&
                       label->rollback_to == row->ref.at.slot &&
                       rollback_trial_is_running(label) == (r->trial != 0);
    if (is_repeated && c->group->volume->progress.error != EDQUOT)
        return 0;

    /* M16: a token is offered for one revision only, because it may have been replaced since. */
    if (!r->token || r->token_slot != m->slot)
        r->token = manager_draw_token(c->group->manager);
    r->token_slot = m->slot;

    uint64_t room_bytes = r->trial   ? ROLLBACK_TRIAL
                          : r->force ? 0
                                     : admission_room_for_rollback(c->group->volume, false);
    rollback_begin(r->op.manager, label, row, r->token, room_bytes);
    if (!r->trial && !c->only_checks)
        reserve_for_rollback(c, label->rollback_room_bytes);
    return 0;
}

static void on_rollback_begun(struct operation *op)
{
    const struct rewrite *r = container_of(op, struct rewrite, op);
    if (!r->trial) {
        log_info("volume %s is being rolled back to %s", managed_name(op->volume), r->snapshot);
        rollback_watch(op->volume);
    }
    reply_accepted(op);
}

/* It runs after a poll, because the free space must include the latest writes, which are often the
 * reason for the rollback. */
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

    r->op.change.only_checks = dry_run;
    rq->without_event |= dry_run || r->trial;
    operation_refresh_members(&r->op, command_rollback);
}

/* ---- cancellation ---- */

static int end_flatten(struct change *c, struct membership *m)
{
    if (m->label.rewrite == LABEL_REWRITE_FLATTEN)
        m->label.rewrite = LABEL_REWRITE_NONE;
    return 0;
}

void route_cancel_flatten(struct api_request *rq)
{
    struct rewrite *r = start(rq, LABEL_REWRITE_FLATTEN, "stop flattening");
    if (r)
        operation_change(&r->op, end_flatten, reply_state);
}

static int end_rollback(struct change *c, struct membership *m)
{
    const struct rewrite *r = c->user;
    struct label *label = &m->label;
    if (label->closed_by_job && rollback_find_job(c->group->volume).exists)
        return change_refuse(c, -EINVAL, "a job has just begun to roll it back; try again");

    if (r->force && label_is_rolling_back(label))
        return change_refuse(c, -EINVAL,
                             "its contents can be accepted only after its rollback has ended; "
                             "cancel that without force first");
    if (r->force)
        label_accept_half_rollback(label);

    /* If the catalog has lost the job, nothing says how far the other volumes have come. */
    rollback_open(label, true);
    if (label->rewrite == LABEL_REWRITE_ROLLBACK)
        label->rewrite = LABEL_REWRITE_NONE;
    return 0;
}

/* The job opens all volumes of its list, also while some of them are unavailable. */
static void cancel_after_job(struct operation *op)
{
    struct rewrite *r = container_of(op, struct rewrite, op);
    struct job_record job = rollback_find_job(op->volume);
    bool splits_list = rollback_is_copying(&job);
    if (!job.exists || r->force) {
        operation_change(op, end_rollback, reply_state);
        return;
    }

    if (!op->changed) {
        if (!expect_verify(op->rq,
                           expect_describe_volume(op->volume, &op->volume->first.membership)) ||
            !jobs_ask_to_stop(op->rq, job.id))
            return;
        op->changed = true;
        r->splits_list = splits_list;
        json_object_del(op->rq->query, "expect"); /* The job now changes the volume. */
        operation_sync(op, cancel_after_job);
    } else if (managed_label(op->volume)->closed_by_job) {
        operation_retry(op, cancel_after_job, "its job has not opened it yet");
    } else if (managed_label(op->volume)->rewrite == LABEL_REWRITE_ROLLBACK) {
        /* The job waits for another volume, and this one has begun a rollback of its own. */
        operation_change(op, end_rollback, reply_state);
    } else {
        reply_state(op);
    }
}

void route_cancel_rollback(struct api_request *rq)
{
    bool accepts = request_has_flag(rq, "force");
    struct rewrite *r = start(rq, LABEL_REWRITE_ROLLBACK,
                              accepts ? "accept the contents of" : "cancel the rollback of");
    if (!r)
        return;
    r->force = accepts;

    /* The cancel concerns all volumes of the list, so the caller needs the right to each. */
    struct job_record job = rollback_find_job(r->op.volume);
    if (job.exists && !rights_check_volumes(rq, json_object_get(job.request, "volume_ids")))
        return;
    cancel_after_job(&r->op);
}

/* ---- progress ---- */

static void on_asked(struct change *c, int err)
{
    reply_state(c->user);
}

/* M4: reading the progress is no reason to take a volume from its holder, so this is a single
 * attempt. */
static void get_progress(struct api_request *rq, enum label_rewrite kind)
{
    struct rewrite *r = start(rq, kind, "read the progress of");
    if (!r)
        return;

    struct operation *op = &r->op;
    if (!managed_has_label(op->volume)) {
        operation_fail(op, 503, "unavailable", "no disk reports it; " SEE_STATUS);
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
