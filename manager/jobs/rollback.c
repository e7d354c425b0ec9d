/* SPDX-License-Identifier: Apache-2.0 */
/* See rollback.h.
 *
 *   checking ──► copying ──► opening        The step "copying" is the decision.
 *      └───────► undoing
 *
 * The job's progress has the `snapshot`'s id, and each volume's rollback_from at the time of the
 * request. All else is in the labels: the job closes a volume only together with a trial, so every
 * outcome in a closed label belongs to this job. */
#include "manager/jobs/rollback.h"

#include "base/proto/client_list.h"
#include "base/proto/rollback_trial.h"
#include "manager/history/events.h"
#include "manager/space/admission.h"

static const struct list_step checking, copying, opening, undoing;

/* ---- the label ---- */

void rollback_begin(const struct manager *m, struct label *label, const struct snapshot_row *row,
                    uint64_t token, uint64_t room_bytes)
{
    /* This rollback replaces the outcome of the last one, but may end without repairing it. */
    if (label_has_half_rollback(label) && book_settings(m->book).level >= ROLLBACK_JOB_LEVEL) {
        label->left_incomplete = true;
        label->level = (uint8_t)max_u64(label->level, ROLLBACK_JOB_LEVEL);
    }

    /* The new token fences all clients, because the volume's contents are about to change. */
    label->rewrite = LABEL_REWRITE_ROLLBACK;
    label->rollback_to = row->ref.at.slot;
    label->rollback_room_bytes = room_bytes;
    label_reset_attachments(label, "", token);
}

void rollback_open(struct label *label, bool may_have_changed)
{
    if (!label->closed_by_job)
        return;

    label->left_incomplete |= may_have_changed && label->rollback_state != ROLLBACK_DONE;
    label->closed_by_job = false;
    label->rewrite = LABEL_REWRITE_NONE;
}

/* Returns true if the closed volume has begun or finished more than a trial. */
static bool is_past_trial(const struct label *label)
{
    return label->rewrite == LABEL_REWRITE_ROLLBACK ? !rollback_trial_is_running(label)
                                                    : label->rollback_state == ROLLBACK_DONE;
}

int rollback_check_room(struct manager *m, const json_t *volume_ids, bool force, bool reserves,
                        struct why *why)
{
    struct job_need needs[SNAPSHOT_VOLUMES_MAX];
    struct job job = {JOB_ROLLBACK, force, .needs = needs};
    for (size_t i = 0; i < json_array_size(volume_ids); i++) {
        struct managed_volume *v = managed_peek(m, group_key_parse(json_text_at(volume_ids, i)));
        uint64_t need_bytes = v ? rollback_trial_need_bytes(managed_label(v)) : 0;
        if (need_bytes > 0)
            needs[job.n_needs++] = (struct job_need){v, .peak_bytes = need_bytes};
    }

    struct shortfall lack =
        force || job.n_needs == 0 ? (struct shortfall){0} : admission_check(m, &job);
    if (lack.disk)
        return why_set(why,
                       "for the volumes of the list, %s; free space, or " DO_CLONE
                       ", which shares the snapshots' data",
                       admission_explain(lack).text);

    if (reserves)
        admission_reserve(&job);
    return 0;
}

/* ---- the commands of the job ---- */

struct order {
    struct operation op;
    const struct list_job *job;
    unsigned index;
};

static int begin_for_job(struct change *c, struct label *label, uint64_t room_bytes)
{
    const struct order *o = c->user;
    struct uuid id;
    const struct snapshot_row *row = snapshot_id_parse(json_text(o->job->progress, "snapshot"), &id)
                                         ? table_find_id(o->op.volume->snapshots, &id)
                                         : NULL;
    if (!row)
        return change_refuse(c, -ENOENT, "its snapshot was deleted");

    rollback_begin(o->op.manager, label, row, manager_draw_token(o->op.manager), room_bytes);
    return 0;
}

/* J2: one entry closes the volume and begins its trial. */
static int close_and_try(struct change *c, struct membership *m)
{
    const struct order *o = c->user;
    const json_t *from = json_array_get(json_object_get(o->job->progress, "from"), o->index);
    if (m->label.closed_by_job)
        return 0;

    /* A recovered catalog can bring back a job that has finished. It must not run again. */
    if (m->label.rollback_from != (uint64_t)json_integer_value(from))
        return change_refuse(c, -EINVAL, "another rollback has begun since the request");

    m->label.closed_by_job = true;
    m->label.level = (uint8_t)max_u64(m->label.level, ROLLBACK_JOB_LEVEL);
    return begin_for_job(c, &m->label, ROLLBACK_TRIAL);
}

/* J3: the rollback has no limit for its room, so it waits if the disks fill up. */
static int begin_copy(struct change *c, struct membership *m)
{
    if (!m->label.closed_by_job)
        return change_refuse(c, -EINVAL,
                             "a recovery has opened it, so clients may have written to it");
    return is_past_trial(&m->label) ? 0 : begin_for_job(c, &m->label, 0);
}

static int open_volume(struct change *c, struct membership *m)
{
    const struct order *o = c->user;
    rollback_open(&m->label, o->job->step == &opening);
    return 0;
}

static void on_changed(struct operation *op)
{
    api_reply(op->rq, 200, json_object());
}

/* An edit that changes nothing still fetches the label and the progress from the holder. */
static void send_change(struct list_job *job, unsigned i)
{
    struct managed_volume *v = list_job_volume(job, i);
    if (!v)
        return;

    bool opens = job->step == &opening || job->step == &undoing;
    struct order *o = operation_start(calls_add(job->calls, i, "POST"), sizeof *o, "%s volume %s",
                                      opens ? "open" : "roll back", managed_name(v));
    o->job = job;
    o->index = i;
    o->op.change.needs_snapshots = !opens;
    operation_bind_volume(&o->op, v);
    operation_change(&o->op,
                     opens                    ? open_volume
                     : job->step == &checking ? close_and_try
                                              : begin_copy,
                     on_changed);
}

/* ---- the steps ---- */

static void note_obstacle(struct list_job *job, const struct managed_volume *v)
{
    const char *obstacle = rule_rewrite_obstacle(v);
    if (obstacle)
        list_job_wait(job, "at volume %s, %s", managed_name(v), obstacle);
}

static void decide(struct list_job *job)
{
    struct why why;
    if (rollback_check_room(job->manager, json_object_get(job->request, "volume_ids"),
                            json_flag(job->request, "force"), true, &why) < 0)
        list_job_fail(job, &undoing, "no_space", "%s", why.text);
    else
        list_job_enter(job, &copying);
}

static void review_trials(struct list_job *job)
{
    /* A recovered catalog may have lost the decision. */
    for (unsigned i = 0; i < job->n; i++) {
        const struct managed_volume *v = list_job_volume(job, i);
        if (v && is_past_trial(managed_label(v))) {
            list_job_enter(job, &copying);
            return;
        }
    }

    unsigned n_passed = 0;
    for (unsigned i = 0; i < job->n && job->step == &checking; i++) {
        const struct managed_volume *v = list_job_volume(job, i);
        if (!v) {
            list_job_fail(job, &undoing, "not_found", "a volume of the list was deleted");
        } else if (rollback_trial_has_passed(managed_label(v))) {
            n_passed++;
        } else if (rollback_trial_is_running(managed_label(v))) {
            note_obstacle(job, v);
        } else {
            json_auto_t *outcome = health_rollback(managed_label(v));
            list_job_fail(job, &undoing, "refused", "cannot roll back volume %s: %s",
                          managed_name(v), json_text(outcome, "message"));
        }
    }

    if (n_passed == job->n)
        decide(job);
}

/* J4: no volume opens before all have finished. A volume that was deleted holds up no other. */
static void review_copies(struct list_job *job)
{
    unsigned n_unfinished = 0, n_deleted = 0;
    for (unsigned i = 0; i < job->n; i++) {
        const struct managed_volume *v = list_job_volume(job, i);
        n_deleted += !v;
        if (v && managed_label(v)->rollback_state != ROLLBACK_DONE) {
            n_unfinished++;
            note_obstacle(job, v);
        }
    }

    if (n_unfinished > 0)
        return;
    if (n_deleted > 0)
        list_job_fail(job, &opening, "not_found",
                      "a volume of the list was deleted; any others are rolled back");
    else
        list_job_enter(job, &opening);
}

static const struct list_step checking = {"checking",
                                          send_change,
                                          review_trials,
                                          .after_failure = &undoing,
                                          .after_cancel = &undoing,
                                          .cancel_text = "no volume has changed"};
static const struct list_step copying = {"copying", send_change, review_copies,
                                         .after_cancel = &opening, .cancel_text = ROLLBACK_SPLIT};
static const struct list_step opening = {"opening", send_change, .review = list_job_end};
static const struct list_step undoing = {"undoing", send_change, .review = list_job_end};

const struct list_step *const rollback_steps[] = {&checking, &copying, &opening, &undoing, NULL};

/* ---- reports ---- */

struct job_record rollback_find_job(const struct managed_volume *v)
{
    return list_jobs_find(v->manager, JOB_TYPE_ROLLBACK, "volume_ids", group_key(v->id).text);
}

bool rollback_is_copying(const struct job_record *job)
{
    return json_text_is(job->progress, "step", copying.name);
}

const char *rollback_obstacle(const struct managed_volume *v)
{
    struct job_record job = rollback_find_job(v);
    return job.exists ? list_jobs_obstacle(v->manager, job.id)
                      : "the catalog has lost the job that rolls back its list";
}

/* The trial, the second check and the copy each count as a third of the volume's size. The holder
 * reports each of its passes as a half. */
void rollback_describe_progress(const struct list_job *job, json_t *description)
{
    uint64_t total_bytes = 0, done_bytes = 0;
    for (unsigned i = 0; i < job->n; i++) {
        const struct managed_volume *v = list_job_volume(job, i);
        if (!v)
            continue;

        const struct label *label = managed_label(v);
        uint64_t size_bytes = v->first.membership.size_blocks * BLOCK_SIZE, passed_bytes = 0;
        if (job->step == &opening || (label->closed_by_job && !rollback_trial_is_running(label)))
            passed_bytes = label->rollback_state == ROLLBACK_DONE ? 3 * size_bytes : size_bytes;
        if (label->rewrite == LABEL_REWRITE_ROLLBACK)
            passed_bytes += 2 * min_u64(v->progress.done_bytes, size_bytes);

        total_bytes += size_bytes;
        done_bytes += passed_bytes / 3;
    }

    json_put_count(description, "total_bytes", total_bytes);
    json_put_count(description, "left_bytes", minus_u64(total_bytes, done_bytes));
}

/* ---- the end of a single rollback ---- */

static void set_watched(struct managed_volume *v, uint64_t rollback_from)
{
    struct volume_record record = v->record;
    record.watched_rollback = rollback_from;
    if (managed_update_record(v, &record) < 0)
        log_warning("the end of the rollback of volume %s will have no event", managed_name(v));
}

void rollback_watch(struct managed_volume *v)
{
    set_watched(v, managed_label(v)->rollback_from);
}

static void announce_end(const struct managed_volume *v)
{
    const struct label *label = managed_label(v);
    bool is_done = label->rollback_state == ROLLBACK_DONE;
    bool is_harmless = is_done || label->rollback_state == ROLLBACK_CANCELED;
    json_auto_t *outcome = health_rollback(label);
    struct why text;
    why_set(&text, "volume %s: %s", managed_name(v), json_text(outcome, "message"));

    events_add(v->manager->reactor, v->manager->term.catalog,
               &(struct event){.severity = is_harmless ? "info" : "warning",
                               .code = is_done ? "rollback_done" : "rollback_failed",
                               .message = text.text,
                               .volume_id = v->id});
}

void rollback_announce_ends(struct manager *m)
{
    struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        const struct label *label = managed_label(v);
        uint64_t watched = v->record.watched_rollback;

        /* A new leader may at first see an older label. */
        if (!watched || label->rollback_from < watched || label->rewrite == LABEL_REWRITE_ROLLBACK)
            continue;

        if (label->rollback_state != ROLLBACK_NONE && !rollback_trial_has_passed(label))
            announce_end(v);
        set_watched(v, 0);
    }
}
