/* SPDX-License-Identifier: Apache-2.0 */
/* See clone.h.
 *
 *   snapshotting ──► creating ──► naming ──► cleaning        The step "naming" is the decision.
 *        └──────────────┴───────► undoing ──────┘
 *
 * The job's progress has the `snapshot`'s id, whether that is `temporary`, and whether the clones
 * are for the `csi` driver. The names of the drafts and of the snapshot follow from the job's id.
 */
#include "manager/jobs/clone.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/api/snapshot_kind.h"
#include "base/proto/draft.h"

#define NOTHING_CREATED "no clone was created"

static const struct list_step snapshotting, creating, naming, undoing, cleaning;

struct name {
    char text[NAME_MAX_BYTES];
};

static const char *final_name(const struct list_job *job, unsigned i)
{
    return json_text_at(json_object_get(job->request, "names"), i);
}

static struct name draft_name(const struct list_job *job, unsigned i)
{
    struct name name;
    snprintf(name.text, sizeof name.text, DRAFT_PREFIX "%.8s-%.32s-%u", job->id.text,
             final_name(job, i), i);
    return name;
}

static struct managed_volume *find_draft(const struct list_job *job, unsigned i)
{
    return managed_name_user(job->manager, draft_name(job, i).text);
}

static struct name snapshot_name(const struct list_job *job)
{
    struct name name;
    snprintf(name.text, sizeof name.text, "%s%s",
             json_flag(job->progress, "csi") ? SNAPSHOT_CSI_CLONE_PREFIX : SNAPSHOT_CLONE_PREFIX,
             job->id.text);
    return name;
}

bool clone_reserves_name(const struct manager *m, const char *name)
{
    struct job_record job = list_jobs_find(m, JOB_TYPE_CLONE, "names", name);
    return job.exists && !json_text_is(job.progress, "step", cleaning.name);
}

/* The snapshots and the volumes of the CSI driver keep its marks and its limits. */
static struct api_request *add_creation(struct list_job *job, unsigned i, json_t *body)
{
    struct api_request *rq = calls_add(job->calls, i, "POST");
    rq->role = json_flag(job->progress, "csi") ? API_CSI : API_OPERATOR;
    rq->body = body;
    return rq;
}

/* ---- before the decision ---- */

/* G4: with the same request_id, the next leader finds or replaces the snapshots of this one. */
static void take_snapshots(struct list_job *job, unsigned i)
{
    if (i > 0)
        return;

    json_t *body = json_pack("{ss sO so}", "name", snapshot_name(job).text, "volume_ids",
                             json_object_get(job->request, "volume_ids"), "request_id",
                             json_sprintf("%s%s", job->id.text, job->id.text));
    calls_submit(add_creation(job, i, body), "/v1/snapshots");
}

static void on_snapshots_taken(struct list_job *job)
{
    const json_t *first = json_array_get(calls_response(job->calls, 0)->json, 0);
    json_put_text(job->progress, "snapshot", json_text(first, "id"));
    list_job_enter(job, &creating);
}

/* The rest of the request has the properties of the clones. */
static void create_draft(struct list_job *job, unsigned i)
{
    json_t *body = json_deep_copy(job->request);
    json_object_del(body, "volume_ids");
    json_object_del(body, "names");
    json_object_del(body, "snapshot");

    json_put_text(body, "name", draft_name(job, i).text);
    json_object_set_new(body, "from",
                        json_pack("{ss ss}", "volume_id", group_key(job->volume[i]).text,
                                  "snapshot", json_text(job->progress, "snapshot")));
    calls_submit(add_creation(job, i, body), "/v1/volumes");
}

static void on_drafts_created(struct list_job *job)
{
    json_t *warnings = json_array(), *warning;
    size_t k;
    for (unsigned i = 0; i < job->n; i++)
        json_array_foreach(json_object_get(calls_response(job->calls, i)->json, "warnings"), k,
                           warning)
            json_add_unique(warnings, json_incref(warning));

    job->result = json_pack("{so}", "warnings", warnings);
    list_job_enter(job, &naming);
}

/* A draft has no data of its own, so it needs no majority. The control loop removes an interrupted
 * creation, or finishes it. */
static void delete_draft(struct list_job *job, unsigned i)
{
    const struct managed_volume *draft = find_draft(job, i);
    if (!draft || draft->record.state != RECORD_LIVE)
        return;

    struct api_request *rq = calls_add(job->calls, i, "DELETE");
    rq->query = json_pack("{ss}", "force", "true");
    calls_submit(rq, "/v1/volumes/%" PRIu64, draft->id);
}

static void review_deletions(struct list_job *job)
{
    for (unsigned i = 0; i < job->n; i++) {
        if (find_draft(job, i)) {
            list_job_wait(job, "the unfinished clone %s is not removed yet", final_name(job, i));
            return;
        }
    }
    list_job_enter(job, &cleaning);
}

/* ---- after the decision ---- */

static void rename_draft(struct list_job *job, unsigned i)
{
    const struct managed_volume *draft = find_draft(job, i);
    if (!draft)
        return;

    struct api_request *rq = calls_add(job->calls, i, "PATCH");
    rq->body = json_pack("{ss}", "name", final_name(job, i));
    calls_submit(rq, "/v1/volumes/%" PRIu64, draft->id);
}

static void on_drafts_renamed(struct list_job *job)
{
    for (unsigned i = 0; i < job->n; i++) {
        if (!managed_name_user(job->manager, final_name(job, i))) {
            list_job_fail(job, &cleaning, "refused",
                          "the clone %s was deleted or renamed meanwhile; any other clones exist",
                          final_name(job, i));
            return;
        }
    }
    list_job_enter(job, &cleaning);
}

/* A snapshot with a clone is only hidden, and is freed with that clone. */
static void drop_snapshot_of_clones(struct list_job *job, unsigned i)
{
    if (!json_flag(job->progress, "temporary") || !list_job_volume(job, i))
        return;

    struct api_request *rq = calls_add(job->calls, i, "DELETE");
    rq->query = json_pack("{ss}", "deferred", "true");
    calls_submit(rq, "/v1/volumes/%" PRIu64 "/snapshots/%s", job->volume[i],
                 snapshot_name(job).text);
}

static const struct list_step snapshotting = {
    CLONE_STEP_SNAPSHOTTING,   take_snapshots,           on_snapshots_taken,
    .after_failure = &undoing, .after_cancel = &undoing, .cancel_text = NOTHING_CREATED};
static const struct list_step creating = {CLONE_STEP_CREATING,      create_draft,
                                          on_drafts_created,        .after_failure = &undoing,
                                          .after_cancel = &undoing, .cancel_text = NOTHING_CREATED};
static const struct list_step naming = {"naming", rename_draft, .review = on_drafts_renamed};
static const struct list_step undoing = {"undoing", delete_draft, .review = review_deletions};
static const struct list_step cleaning = {"cleaning", drop_snapshot_of_clones,
                                          .review = list_job_end};

const struct list_step *const clone_steps[] = {&snapshotting, &creating, &naming,
                                               &undoing,      &cleaning, NULL};
