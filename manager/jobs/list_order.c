/* SPDX-License-Identifier: Apache-2.0 */
/* See list_order.h. */
#include "manager/jobs/list_order.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/api/snapshot_kind.h"
#include "base/proto/mirror.h"
#include "manager/jobs/clone.h"
#include "manager/jobs/rollback.h"

#define RUNNING_MAX 64u /* Of each type. It bounds the records that a client can cause. */
#define TITLE_NAMES_BYTES 80u

struct list_order {
    struct operation op;
    enum job_type type;
    struct job_id id;
    json_t *request; /* The body, without the members that a repetition may change. */
    unsigned n;
    struct managed_volume *volume[SNAPSHOT_VOLUMES_MAX];
    struct calls *calls;
    unsigned status;
    struct uuid snapshot; /* It is zero if the job takes one. */
    char snapshot_name[NAME_MAX_BYTES];
};

static operation_step_fn begin_job;

static struct list_order *order_of(struct operation *op)
{
    return container_of(op, struct list_order, op);
}

/* ---- the reply ---- */

/* The caller may have frozen file systems, and thaws them when it has the reply. */
static void reply_after_snapshots(struct operation *op)
{
    struct job_record record = job_record_get(op->manager->term.catalog, order_of(op)->id.text);
    if (record.state == JOB_RUNNING &&
        json_text_is(record.progress, "step", CLONE_STEP_SNAPSHOTTING)) {
        why_set(&op->why, "job %s has not taken its snapshots in time", record.id);
        operation_sleep(op, NS_PER_MS, reply_after_snapshots);
        return;
    }

    api_reply_when_durable(op->rq, order_of(op)->status, list_jobs_describe(op->manager, &record));
}

static void reply(struct list_order *o, unsigned status)
{
    o->op.changed = true;
    o->status = status;
    reply_after_snapshots(&o->op);
}

static bool is_same_order(const struct list_order *o, const struct job_record *record)
{
    return record->type == o->type && json_equal(record->request, o->request) &&
           job_is_visible(record, o->op.rq);
}

/* J6: a repetition gets the job with its request_id, or else an equal job that still runs. Returns
 * true if it has taken over the request. */
static bool answer_repetition(struct list_order *o)
{
    const struct catalog *catalog = o->op.manager->term.catalog;
    struct job_record record = job_record_get(catalog, o->id.text);
    if (record.exists && !is_same_order(o, &record)) {
        operation_fail(&o->op, 400, "invalid", "a different request has used this request_id");
        return true;
    }

    for (struct catalog_cursor at = {0};
         !record.exists && job_record_next(catalog, &at, &record);) {
        bool goes_on = record.state == JOB_RUNNING && !record.must_stop &&
                       !json_object_get(record.progress, "failure");
        record.exists = goes_on && is_same_order(o, &record);
    }
    if (!record.exists)
        return false;

    TEXT_SET(o->id.text, record.id);
    reply(o, 200);
    return true;
}

/* ---- the checks of the leader's own state: they end the request if they return false ---- */

static bool check_not_rolling_back(struct list_order *o)
{
    for (unsigned i = 0; i < o->n; i++) {
        const struct managed_volume *v = o->volume[i];
        struct job_record job = rollback_find_job(v);
        if (job.exists && !label_is_rolling_back(managed_label(v))) {
            operation_fail(&o->op, 409, "refused",
                           "%s (job %s) has not ended; start the disks of its volumes, or delete "
                           "those that are lost; " SEE_STATUS,
                           job.title, job.id);
            return false;
        }

        if (label_is_rolling_back(managed_label(v))) {
            struct why why;
            permit_explain(IS_ROLLING_BACK, managed_label(v), &why);
            permission_name_remedies(v, &why);
            operation_fail(&o->op, 409, "refused", "volume %s: %s", managed_name(v), why.text);
            return false;
        }
    }
    return true;
}

static bool check_origin(struct list_order *o, const struct managed_volume *v)
{
    struct change refusal;
    uint32_t actions = ACTION_CLONE | (uuid_is_zero(&o->snapshot) ? ACTION_SNAPSHOT : 0);
    struct why why;
    int err = permission_check(v, 0, actions, &why);
    if (managed_has_label(v) && err < 0) {
        why_set(&refusal.why, "volume %s cannot be cloned: %s", managed_name(v), why.text);
        operation_fail_change(&o->op, &refusal, err);
        return false;
    }

    /* The status warns of such a volume, but would call its clone healthy. */
    if ((actions & ACTION_SNAPSHOT) && label_has_half_rollback(managed_label(v))) {
        operation_fail(&o->op, 409, "refused",
                       "volume %s cannot be cloned, because its rollback was canceled before the "
                       "end; clone a snapshot, roll it back again, or " DO_ACCEPT_ROLLBACK,
                       managed_name(v), managed_name(v), v->id);
        return false;
    }

    /* A new snapshot needs all parts of the volume. */
    if (rule_has_majority(&v->first, 0) &&
        !((actions & ACTION_SNAPSHOT) && rule_find_stalled_further(v)))
        return true;

    /* A disk may only be restarting. */
    if (manager_now(v->manager) - o->op.started_ns < manager_outage_wait_ns(v->manager))
        operation_retry(&o->op, begin_job, "volume %s has no majority", managed_name(v));
    else
        operation_fail(&o->op, 503, "unavailable",
                       "volume %s has no majority of its replicas; " SEE_STATUS, managed_name(v));
    return false;
}

static bool check_clones(struct list_order *o)
{
    struct manager *m = o->op.manager;
    for (unsigned i = 0; i < o->n; i++) {
        const char *name = json_text_at(json_object_get(o->request, "names"), i);
        if (managed_name_user(m, name) || clone_reserves_name(m, name)) {
            operation_fail(&o->op, 409, "name_taken",
                           "the volume %s already exists; choose another name", name);
            return false;
        }
        if (!check_origin(o, o->volume[i]))
            return false;
    }
    return true;
}

static bool check_running_jobs(struct list_order *o)
{
    struct job_record record;
    unsigned n = 0;
    for (struct catalog_cursor at = {0};
         job_record_next(o->op.manager->term.catalog, &at, &record);)
        n += record.type == o->type && record.state == JOB_RUNNING;

    if (n >= RUNNING_MAX)
        operation_fail(&o->op, 503, "unavailable", "%u such jobs are running; try again later", n);
    return n < RUNNING_MAX;
}

/* ---- the record ---- */

/* Joins as many names as a title has room for, and counts the others. */
static struct why join_names(const char *const *names, unsigned n)
{
    struct why text = {""};
    size_t len = 0;
    unsigned i = 0;
    for (; i < n && len + strlen(names[i]) < TITLE_NAMES_BYTES; i++)
        len += (size_t)sprintf(text.text + len, "%s%s", i ? "," : "", names[i]);
    if (i < n)
        sprintf(text.text + len, " and %u more", n - i);
    return text;
}

static struct why make_title(const struct list_order *o)
{
    const char *volumes[SNAPSHOT_VOLUMES_MAX], *clones[SNAPSHOT_VOLUMES_MAX];
    for (unsigned i = 0; i < o->n; i++) {
        volumes[i] = managed_name(o->volume[i]);
        clones[i] = json_text_at(json_object_get(o->request, "names"), i);
    }

    struct why title;
    if (o->type == JOB_TYPE_ROLLBACK)
        why_set(&title, "the rollback of %s to %s%s", join_names(volumes, o->n).text,
                o->snapshot_name, json_flag(o->request, "force") ? " by force" : "");
    else
        why_set(&title, "the cloning of %s%s%s as %s", join_names(volumes, o->n).text,
                *o->snapshot_name ? "@" : "", o->snapshot_name, join_names(clones, o->n).text);
    return title;
}

/* rollback.c and clone.c describe the members. */
static json_t *first_progress(const struct list_order *o)
{
    json_t *progress = json_pack("{ss}", "snapshot", snapshot_id_text(&o->snapshot).s);
    if (o->type == JOB_TYPE_CLONE) {
        bool is_temporary = uuid_is_zero(&o->snapshot);
        json_put_text(progress, "step",
                      is_temporary ? CLONE_STEP_SNAPSHOTTING : CLONE_STEP_CREATING);
        json_put_flag(progress, "temporary", is_temporary);
        json_put_flag(progress, "csi", o->op.rq->role == API_CSI);
        return progress;
    }

    json_t *from = json_array();
    for (unsigned i = 0; i < o->n; i++)
        json_array_append_new(from,
                              json_integer((json_int_t)managed_label(o->volume[i])->rollback_from));
    json_object_set_new(progress, "from", from);
    json_put_text(progress, "step", rollback_steps[0]->name);
    return progress;
}

/* Other requests may have begun jobs while this one has waited, so these checks come last. */
static void begin_job(struct operation *op)
{
    struct list_order *o = order_of(op);
    struct manager *m = o->op.manager;
    if (answer_repetition(o) || !check_running_jobs(o) ||
        !(o->type == JOB_TYPE_CLONE ? check_clones(o) : check_not_rolling_back(o)))
        return;

    struct why title = make_title(o);
    struct group_key only = group_key(o->volume[0]->id);
    json_auto_t *progress = first_progress(o);
    struct job_record record = job_prepare(o->type, o->id.text, o->op.rq);
    record.title = title.text;
    record.request = o->request;
    record.progress = progress;
    record.volume_id = o->n == 1 ? only.text : "";

    int err = job_begin(m->reactor, m->term.catalog, record);
    if (err == -EMSGSIZE) {
        operation_fail(&o->op, 400, "invalid",
                       "the names and the list of clients are too long for one job; set the "
                       "clients after the cloning");
    } else if (request_check_stored(o->op.rq, err)) {
        list_jobs_tick(m);
        reply(o, 202);
    }
}

/* ---- the checks that ask the disks and the holders ---- */

/* Returns true if one of the calls has failed. That is then the answer to the order too. */
static bool pass_failure_on(struct list_order *o)
{
    const struct api_response *failure = calls_find_failure(o->calls);
    if (failure && !answer_repetition(o))
        api_reply(o->op.rq, failure->status, json_deep_copy(failure->json));
    return failure;
}

static void on_dry_runs(void *user)
{
    struct list_order *o = user;
    if (!pass_failure_on(o))
        begin_job(&o->op);
}

static void start_dry_runs(struct list_order *o)
{
    const json_t *expected = json_object_get(o->op.rq->body, "expect");
    calls_free(o->calls);
    o->calls = calls_new(o->op.manager);

    for (unsigned i = 0; i < o->n; i++) {
        struct api_request *rq = calls_add(o->calls, i, "POST");
        char *condition = json_dumps(json_array_get(expected, i), JSON_COMPACT);
        rq->query = json_pack("{ss*}", "expect", condition);
        rq->body =
            json_pack("{ss sb}", "snapshot", snapshot_id_text(&o->snapshot).s, "dry_run", true);
        free(condition);
        calls_submit(rq, "/v1/volumes/%" PRIu64 "/rollback", o->volume[i]->id);
    }
    calls_wait(o->calls, on_dry_runs, o);
}

/* G4: the snapshots of one instant have the same id. It ends the request if it returns NULL. */
static const json_t *find_named_snapshot(struct list_order *o)
{
    const json_t *first = calls_response(o->calls, 0)->json;
    for (unsigned i = 1; i < o->n; i++) {
        const json_t *other = calls_response(o->calls, i)->json;
        if (!json_text_is(other, "id", json_text(first, "id"))) {
            operation_fail(&o->op, 409, "refused",
                           "%s@%s and %s@%s were not taken together, so they do not show one "
                           "instant; name each volume in a request of its own",
                           json_text(first, "volume"), json_text(first, "name"),
                           json_text(other, "volume"), json_text(other, "name"));
            return NULL;
        }
    }
    return first;
}

/* A secondary may be in the middle of a round, so its clone begins at the newest snapshot of the
 * mirror that all volumes have. It ends the request if it returns NULL. */
static const json_t *find_last_round(struct list_order *o)
{
    json_auto_t *counts = json_object();
    json_t *snapshot, *newest = NULL;
    size_t k;

    /* The snapshots are listed oldest first. */
    for (unsigned i = 0; i < o->n; i++) {
        json_array_foreach(calls_response(o->calls, i)->json, k, snapshot) {
            const char *id = json_text(snapshot, "id");
            bool is_of_round = snapshot_kind_parse(json_text(snapshot, "kind")) == KIND_MIRROR &&
                               json_text_is(snapshot, "state", "live");
            json_put_count(counts, id, json_count(counts, id) + is_of_round);
            newest = json_count(counts, id) == o->n ? snapshot : newest;
        }
    }

    if (!newest)
        operation_fail(&o->op, 409, "refused",
                       "no round of a mirror has ended for all of them; " SEE_MIRRORS);
    return newest;
}

static void on_snapshots_read(void *user)
{
    struct list_order *o = user;
    if (pass_failure_on(o))
        return;

    const json_t *snapshot =
        json_object_get(o->request, "snapshot") ? find_named_snapshot(o) : find_last_round(o);
    if (!snapshot)
        return;
    bool has_id = snapshot_id_parse(json_text(snapshot, "id"), &o->snapshot);
    assert(has_id);
    TEXT_SET(o->snapshot_name, json_text(snapshot, "name"));

    if (o->type == JOB_TYPE_CLONE)
        begin_job(&o->op);
    else
        start_dry_runs(o);
}

static void read_snapshots(struct list_order *o)
{
    const char *name = json_text(o->request, "snapshot");
    why_set(&o->op.why, "the volumes have not answered in time");
    o->calls = calls_new(o->op.manager);

    for (unsigned i = 0; i < o->n; i++)
        calls_submit(calls_add(o->calls, i, "GET"), "/v1/volumes/%" PRIu64 "/snapshots%s%s",
                     o->volume[i]->id, *name ? "/" : "", name);
    calls_wait(o->calls, on_snapshots_read, o);
}

/* ---- the request ---- */

static void end_order(struct operation *op)
{
    struct list_order *o = order_of(op);
    calls_free(o->calls);
    json_decref(o->request);

    for (unsigned i = 0; i < o->n; i++) {
        o->volume[i]->n_operations--;
        managed_wake(o->volume[i], 0);
    }
}

static struct job_id choose_id(const struct api_request *rq)
{
    const char *request_id = json_text(rq->body, "request_id");
    if (!*request_id)
        return job_new_id(rq->manager->reactor);

    struct job_id id;
    struct pki_digest digest = pki_digest(request_id, strlen(request_id));
    for (size_t i = 0; i < sizeof id.text / 2; i++)
        sprintf(id.text + 2 * i, "%02x", digest.bytes[i]);
    return id;
}

void list_order_start(struct api_request *rq, enum job_type type)
{
    struct list_order *o = operation_start(rq, sizeof *o, "%s the volumes",
                                           type == JOB_TYPE_CLONE ? "clone" : "roll back");
    o->op.on_end = end_order;
    o->type = type;
    o->id = choose_id(rq);
    o->request = json_deep_copy(rq->body);
    json_object_del(o->request, "request_id");
    json_object_del(o->request, "expect");
    rq->without_event = true; /* The job has its own events. */

    /* An upgrade may just have been answered, before the address book has its level. */
    settings_publish(rq->manager);
    if (book_settings(rq->manager->book).level < ROLLBACK_JOB_LEVEL) {
        operation_fail(&o->op, 409, "upgrade_needed",
                       "that needs format level %u; install this version on all storage hosts, "
                       "and " DO_UPGRADE,
                       ROLLBACK_JOB_LEVEL);
        return;
    }
    if (answer_repetition(o))
        return;

    unsigned n = request_volumes(rq, json_object_get(rq->body, "volume_ids"), o->volume);
    if (n == 0)
        return;
    for (; o->n < n; o->n++)
        o->volume[o->n]->n_operations++;

    if (json_object_get(rq->body, "snapshot") ||
        managed_label(o->volume[0])->mirror_role != MIRROR_PRIMARY)
        read_snapshots(o);
    else
        begin_job(&o->op);
}
