/* SPDX-License-Identifier: Apache-2.0 */
/* The routes of schedules and templates, and the scheduler's access to its manager. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/api/claim.h"
#include "base/util/must.h"
#include "manager/config/document.h"
#include "manager/mirror/site_token.h"
#include "manager/routes/routes.h"
#include "manager/schedule/default_schedule.h"
#include "manager/schedule/encryption.h"
#include "manager/schedule/scheduler.h"
#include "manager/schedule/template.h"
#include "manager/schedule/time_of_day.h"
#include "manager/watch/coverage.h"

/* ---- the scheduler's host ---- */

static struct catalog *host_catalog(void *user)
{
    const struct manager *m = user;
    return manager_leads(m) && !m->on_closed ? m->term.catalog : NULL;
}

/* A schedule from a template exists before its volume can have a snapshot. */
static bool is_unfinished(const struct managed_volume *v)
{
    return v->record.state == RECORD_CREATING || label_is(managed_label(v), IS_RESTORING);
}

/* A volume that has only lost its record keeps its schedule, because it is adopted again (M13). */
static const char *host_volume_name(void *user, const char *key)
{
    const struct manager *m = user;
    const struct managed_volume *v = managed_peek(m, group_key_parse(key));
    if (!v || v->record.state == RECORD_DELETED || managed_label(v)->flags & LABEL_HIDDEN)
        return NULL;
    if (claim_is_deleted(managed_label(v), v->id) || mirror_pause_of(v) || is_unfinished(v))
        return NULL;
    return managed_name(v);
}

static const char *host_paused_name(void *user, const char *key)
{
    const struct managed_volume *v = managed_peek(user, group_key_parse(key));
    if (!v || v->record.state == RECORD_DELETED)
        return NULL;

    const struct label *label = managed_label(v);
    if (label_is_in_trash(label))
        return label->trash.name;
    if (is_unfinished(v))
        return managed_name(v);
    return claim_is_deleted(label, v->id) || mirror_pause_of(v) ? label->name : NULL;
}

static bool host_has_problem(void *user, const char *key)
{
    const struct managed_volume *v = managed_peek(user, group_key_parse(key));
    for (const struct managed_group *g = v ? &v->first : NULL; g; g = g->next)
        for (const struct inventory_member *m = group_members(g); m; m = m->next)
            if (m->row.flags & MEMBER_HAS_PROBLEM)
                return true;
    return false;
}

static bool host_lacks_snapshot(void *user, const char *key, const char *name)
{
    const struct managed_volume *v = managed_peek(user, group_key_parse(key));
    if (!v || !managed_knows_snapshots(v))
        return false;
    const struct snapshot_row *row = table_find_name(v->snapshots, name);
    return !row || row->state != SNAPSHOT_LIVE;
}

/* Returns true if the mirror is known to work, so that an unchanged secondary means an unchanged
 * primary. The lack of an error proves nothing, because a stopped mirror makes no attempt. */
static bool mirror_is_known_to_work(const struct manager *m, const struct mirror_record *record,
                                    uint64_t since_s)
{
    bool has_site = site_token_is_usable(m, record->site);
    if (!has_site || *record->error)
        return false;

    uint64_t synced_s = record->synced_ms / 1000;
    bool next_round_is_due = record_now_s(m->reactor) >= synced_s + record->every_s;
    return synced_s >= since_s || !next_round_is_due;
}

static bool host_awaits_round(void *user, const char *key, uint64_t since_s)
{
    const struct managed_volume *v = managed_peek(user, group_key_parse(key));
    if (!v)
        return false;
    if (mirror_is_in_round(v))
        return true;

    const struct snapshot_row *newest = mirror_newest_row(v->snapshots);
    bool is_secondary = managed_label(v)->mirror_role == MIRROR_COMPLETE;
    bool is_unchanged = is_secondary && newest && newest->created_at < since_s;
    struct mirror_record mirror = mirror_of(v);
    return is_unchanged && !mirror_is_known_to_work(user, &mirror, since_s);
}

static bool host_is_flattening(void *user, const char *key)
{
    const struct managed_volume *v = managed_peek(user, group_key_parse(key));
    return v && label_is(managed_label(v), IS_FLATTENING);
}

static bool host_is_secondary(void *user, const char *key)
{
    const struct managed_volume *v = managed_peek(user, group_key_parse(key));
    return v && managed_label(v)->mirror_role != MIRROR_PRIMARY;
}

static bool host_is_destroyed(void *user, const char *key)
{
    const struct managed_volume *v = managed_peek(user, group_key_parse(key));
    if (!v)
        return false;

    const struct label *label = managed_label(v);
    return v->record.state == RECORD_DELETED || label->state == LABEL_DELETED ||
           (managed_is_hidden(v) && !label_is_in_trash(label));
}

static void host_submit(void *user, struct api_request *rq)
{
    router_submit(user, rq);
}

struct scheduler *schedules_open(struct manager *m, struct launcher *launcher)
{
    struct scheduler_host host = {
        host_catalog,           host_volume_name,   host_submit,       m,
        *book_cluster(m->book), host_paused_name,   host_has_problem,  host_lacks_snapshot,
        host_awaits_round,      host_is_flattening, host_is_secondary, host_is_destroyed};
    return scheduler_new(m->reactor, &host, launcher, m->self.name);
}

/* ---- schedules ---- */

static const char *requested_name(const struct api_request *rq)
{
    const char *name = json_text_or(rq->query, "template", json_text(rq->query, "name"));
    return *name ? name : SCHEDULE_DEFAULT_NAME;
}

/* Like request_volume(), and also returns the key of the schedule that the query names. */
static const struct managed_volume *request_schedule(struct api_request *rq,
                                                     struct schedule_key *ret_key)
{
    const struct managed_volume *v = request_volume(rq);
    if (!v || !request_check_name(rq, "schedule", requested_name(rq)))
        return NULL;
    *ret_key = schedule_find_key(rq->catalog, rq->argument, requested_name(rq));
    return v;
}

static json_t *describe(struct api_request *rq, const struct managed_volume *v,
                        const struct schedule_key *key)
{
    const json_t *record = catalog_get(rq->catalog, SCHEDULE_KIND, key->text);
    if (record) {
        struct schedule s = schedule_read_for_display(record);
        s.volume = group_key(v->id);
        return scheduler_describe_one(rq->manager->scheduler, &s, managed_name(v));
    }

    api_fail(rq, 404, "not_found",
             "the volume %s has no schedule with the name %s; " SEE_SCHEDULES " for their names",
             managed_name(v), requested_name(rq));
    return NULL;
}

static bool check_expected(struct api_request *rq, const struct managed_volume *v,
                           const struct schedule_key *key)
{
    bool exists = catalog_get(rq->catalog, SCHEDULE_KIND, key->text);
    return expect_verify(rq, exists ? describe(rq, v, key) : NULL);
}

void route_list_schedules(struct api_request *rq)
{
    api_reply(
        rq, 200,
        scheduler_describe(rq->manager->scheduler, rq->catalog, json_text(rq->query, "volume_id")));
}

void route_get_schedule(struct api_request *rq)
{
    struct schedule_key key;
    const struct managed_volume *v = request_schedule(rq, &key);
    json_t *schedule = v ? describe(rq, v, &key) : NULL;
    if (schedule)
        api_reply(rq, 200, schedule);
}

/* Returns the number of volumes that the schedule is to have, or 0 after it has ended the request.
 */
static unsigned find_scheduled(struct api_request *rq, bool has_list,
                               struct managed_volume *ret[SNAPSHOT_VOLUMES_MAX])
{
    json_t *ids = json_object_get(rq->body, "volume_ids");
    if (!ids && !has_list)
        return (ret[0] = request_volume(rq)) ? 1 : 0;

    /* A caller that knows no lists must not end the backups of the other volumes. */
    if (!json_has_text(ids, rq->argument)) {
        api_fail(rq, 400, "invalid",
                 "the schedule %s is for a list of volumes, so volume_ids must name them all, "
                 "including this one",
                 requested_name(rq));
        return 0;
    }

    return request_volumes(rq, ids, ret);
}

/* A request cannot name the paused volumes, so they stay in the list. Returns the request with
 * them, or NULL after it has ended the request. */
static json_t *add_paused_volumes(struct api_request *rq, const struct schedule *old)
{
    json_t *request = json_deep_copy(rq->body), *ids = json_object_get(request, "volume_ids");
    for (unsigned i = 0; old && *old->list && i < schedule_count_volumes(old); i++)
        if (host_paused_name(rq->manager, schedule_volume(old, i).text))
            json_add_unique(ids, json_string(schedule_volume(old, i).text));

    if (json_array_size(ids) <= SNAPSHOT_VOLUMES_MAX)
        return request ? request : json_object();

    json_decref(request);
    api_fail(rq, 400, "invalid",
             "the schedule %s can have %u volumes, including its deleted ones that may return; "
             "name fewer volumes, or destroy those",
             requested_name(rq), SNAPSHOT_VOLUMES_MAX);
    return NULL;
}

static int check_scheduled(const struct managed_volume *v, const struct schedule_key *key,
                           uint64_t keep, struct why *why)
{
    struct group_key id = group_key(v->id);
    if (permission_check(v, 0, ACTION_SCHEDULE, why) < 0)
        return -1;
    return schedule_check_room(v->manager->term.catalog, key->text, id.text, keep, why);
}

static bool has_last_backup_in(const struct manager *m, const char *target)
{
    const struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));)
        if (v->record.last_backup.exists && strcmp(v->record.last_backup.target, target) == 0)
            return true;
    return false;
}

/* Removes no_encryption from the settings of a schedule or a template. Returns false after it has
 * ended the request. */
static bool take_encryption_choice(struct api_request *rq, json_t *settings)
{
    struct why why;
    bool has_backups = has_last_backup_in(rq->manager, json_text(settings, "target"));
    enum encryption_choice choice =
        encryption_take_choice(rq->catalog, settings, has_backups, &why);

    if (choice != ENCRYPTION_CHOSEN)
        api_fail(rq, 400, choice == ENCRYPTION_INVALID ? "invalid" : "encryption_not_chosen", "%s",
                 why.text);
    return choice == ENCRYPTION_CHOSEN;
}

static bool check_level(struct api_request *rq, const char *feature)
{
    if (book_settings(rq->manager->book).level >= ZONES_AND_LISTS_LEVEL)
        return true;
    api_fail(rq, 409, "refused", "%s needs format level %u; " DO_UPGRADE " first", feature,
             ZONES_AND_LISTS_LEVEL);
    return false;
}

/* Returns false after it has ended the request. */
static bool check_zone(struct api_request *rq)
{
    const char *at = json_text(rq->body, "at"), *zone = time_of_day_zone(at);
    if (!*zone || !time_of_day_is_valid(at))
        return true;
    if (time_of_day_knows_zone(zone))
        return check_level(rq, "a time zone");

    api_fail(rq, 400, "invalid",
             "the host %s knows no time zone %s; use a name such as Europe/Berlin, and install the "
             "package tzdata on the host of each manager",
             rq->manager->self.host, zone);
    return false;
}

/* Returns the changes of the record, or NULL after it has ended the request. */
static json_t *follow_template(struct api_request *rq, const struct managed_volume *v,
                               const struct schedule *old)
{
    struct manager *m = rq->manager;
    struct why why;
    json_t *changes = NULL;
    json_auto_t *request = add_paused_volumes(rq, old);
    json_t *ids = json_object_get(request, "volume_ids");
    if (!request ||
        (json_array_size(ids) > 1 && !check_level(rq, "a template for several volumes")))
        return NULL;

    if (json_object_size(request) > (ids ? 1u : 0u) || json_object_get(rq->query, "name"))
        why_set(&why, "a template gives the schedule its name and all its settings");
    else if (old && *old->list && !ids)
        why_set(&why,
                "it shares the schedule %s with other volumes; name them all, or first run `qbd "
                "schedule set` without it",
                old->name);
    else
        changes = template_apply_to_list(rq->catalog, requested_name(rq), ids, old,
                                         record_now_s(m->reactor), manager_random(m), &why);

    if (!changes)
        api_fail(rq, 400, "invalid", "cannot set the schedule of volume %s: %s", managed_name(v),
                 why.text);
    return changes;
}

/* Like follow_template(), for the settings in the body. */
static json_t *take_settings(struct api_request *rq, const struct managed_volume *v,
                             const struct schedule *old)
{
    struct manager *m = rq->manager;
    struct why why;
    json_auto_t *request = add_paused_volumes(rq, old);
    if (!request || !check_zone(rq) || !take_encryption_choice(rq, request))
        return NULL;

    json_t *changes =
        schedule_configure(old, request, record_now_s(m->reactor), manager_random(m), &why);
    if (!changes)
        api_fail(rq, 400, "invalid", "cannot set the schedule of volume %s: %s", managed_name(v),
                 why.text);
    return changes;
}

void route_set_schedule(struct api_request *rq)
{
    struct managed_volume *all[SNAPSHOT_VOLUMES_MAX];
    struct schedule_key key;
    const struct managed_volume *v = request_schedule(rq, &key);
    struct schedule old;
    struct why why;
    if (!v || !check_expected(rq, v, &key))
        return;
    if (rq->role < API_OPERATOR &&
        (!json_object_get(rq->query, "template") || json_object_size(rq->body))) {
        api_fail(rq, 403, "forbidden", "the CSI driver may only let one volume follow a template");
        return;
    }

    /* The operator's schedule runs at once, also if it replaces a default one that still waits. */
    bool exists = schedule_find(rq->catalog, key.text, &old) && !schedule_awaits_first_run(&old);
    bool has_template = json_object_get(rq->query, "template");
    unsigned n = find_scheduled(rq, exists && *old.list && !has_template, all);
    if (n == 0)
        return;

    json_auto_t *changes =
        (has_template ? follow_template : take_settings)(rq, v, exists ? &old : NULL);
    if (!changes)
        return;

    struct schedule changed = schedule_decode(changes);
    for (unsigned i = 0; i < n; i++) {
        if (check_scheduled(all[i], &key, changed.keep, &why) < 0) {
            api_fail(rq, 400, "invalid", "cannot set the schedule of volume %s: %s",
                     managed_name(all[i]), why.text);
            return;
        }
    }

    /* A mirror may be waiting for the space that a lower `keep` frees. The last snapshot is
     * therefore made pending, because a run whose snapshot exists only applies the retention. */
    bool keeps_fewer = exists && !*old.pending && changed.keep < old.keep;
    if (keeps_fewer && managed_label(v)->mirror_role != MIRROR_PRIMARY) {
        changed.pending = old.snapshot;
        schedule_amend(changes, &changed);
    }

    /* The record of a list may have the key of another volume. It then moves to this volume's key.
     */
    struct schedule_key own = schedule_key(rq->argument, requested_name(rq));
    struct proposal proposal = {SCHEDULE_KIND, own.text, changes,
                                .former_key = exists ? key.text : ""};
    if (!proposal_check(rq, proposal))
        return;

    json_auto_t *before = config_describe_schedule(v, requested_name(rq));
    if (!exists) /* An unreadable record must not leave any of its members. */
        catalog_delete(rq->catalog, SCHEDULE_KIND, key.text);
    else if (strcmp(key.text, own.text) != 0 &&
             !request_check_stored(rq, schedule_move(rq->catalog, key, own)))
        return;

    if (!request_check_stored(
            rq, catalog_update(rq->catalog, SCHEDULE_KIND, own.text, json_incref(changes))))
        return;

    for (unsigned i = 0; i < n; i++)
        default_schedule_update(all[i]);

    /* Like any other property, a template that the volume already follows has no event. */
    json_auto_t *after = config_describe_schedule(v, requested_name(rq));
    rq->without_event |= has_template && json_equal(before, after);
    api_reply_when_durable(rq, 200, describe(rq, v, &own));
}

void route_delete_schedule(struct api_request *rq)
{
    struct schedule_key key;
    const struct managed_volume *v = request_schedule(rq, &key);
    json_auto_t *schedule = v && check_expected(rq, v, &key) ? describe(rq, v, &key) : NULL;
    if (!schedule)
        return;

    /* The caller's rights were checked only for this volume. */
    if (json_object_get(schedule, "volume_ids") && (rq->role < API_OPERATOR || rq->is_elevated)) {
        api_fail(rq, 403, "forbidden",
                 "the schedule %s of volume %s also covers other volumes; run `qbd schedule set` "
                 "without this volume on a host with disks",
                 requested_name(rq), managed_name(v));
        return;
    }

    /* The leader would give the schedule back at once, unless the CSI driver deletes the claim. */
    if (json_flag(schedule, "by_default") && rq->role != API_CSI) {
        api_fail(rq, 409, "refused",
                 "the volume %s has the schedule %s from the setting default-schedule; to end "
                 "it, " DO_OPT_OUT,
                 managed_name(v), requested_name(rq), managed_name(v));
        return;
    }

    if (!proposal_store(rq, SCHEDULE_KIND, key.text, NULL))
        return;

    log_info("the schedule %s of volume %s was deleted", requested_name(rq), managed_name(v));
    api_reply_when_durable(rq, 200, json_deep_copy(schedule));
}

/* ---- templates ---- */

static int compare_texts(const void *a, const void *b)
{
    return strcmp(*(const char *const *)a, *(const char *const *)b);
}

void route_list_templates(struct api_request *rq)
{
    json_t *records = catalog_all(rq->catalog, TEMPLATE_KIND), *all = json_array(), *record;
    const char **names = must_calloc(json_object_size(records) + 1, sizeof *names), *name;
    size_t n = 0;

    json_object_foreach(records, name, record)
        names[n++] = name;
    qsort(names, n, sizeof *names, compare_texts);

    for (size_t i = 0; i < n; i++)
        json_array_append_new(all, template_describe(rq->catalog, names[i]));
    free(names);
    api_reply(rq, 200, all);
}

/* Returns the description of the path's template, or NULL after it has ended the request. */
static json_t *request_template(struct api_request *rq)
{
    if (!request_check_name(rq, "template", rq->argument))
        return NULL;

    json_t *template = template_describe(rq->catalog, rq->argument);
    if (!template)
        api_fail(rq, 404, "not_found",
                 "there is no schedule template with the name %s; " SEE_TEMPLATES, rq->argument);
    return template;
}

void route_get_template(struct api_request *rq)
{
    json_t *template = request_template(rq);
    if (!template)
        return;

    if (strcmp(rq->argument, settings_default_schedule(rq->manager)) == 0)
        json_object_set_new(template, "first_backups",
                            coverage_describe_first_backups(rq->manager));
    api_reply(rq, 200, template);
}

void route_set_template(struct api_request *rq)
{
    const char *name = rq->argument;
    struct why why;
    if (!request_check_name(rq, "template", name) ||
        !expect_verify(rq, template_describe(rq->catalog, name)))
        return;

    json_auto_t *request = rq->body ? json_copy(rq->body) : json_object();
    if (!check_zone(rq) || !take_encryption_choice(rq, request))
        return;

    json_auto_t *changes =
        template_configure(rq->catalog, name, request, manager_random(rq->manager), &why);
    if (!changes)
        api_fail(rq, 400, "invalid", "cannot set the template %s: %s", name, why.text);
    else if (proposal_store(rq, TEMPLATE_KIND, name, changes))
        api_reply_when_durable(rq, 200, template_describe(rq->catalog, name));
}

void route_delete_template(struct api_request *rq)
{
    json_auto_t *template = request_template(rq);
    if (!template || !expect_verify(rq, json_incref(template)))
        return;

    if (strcmp(rq->argument, settings_default_schedule(rq->manager)) == 0) {
        api_fail(rq, 409, "refused",
                 "the template %s is the cluster's default schedule; first " DO_SET_DEFAULT_SCHEDULE
                 " with another template, or with none",
                 rq->argument);
        return;
    }

    catalog_delete(rq->catalog, TEMPLATE_KIND, rq->argument);
    api_reply_when_durable(rq, 200, json_deep_copy(template));
}

/* ---- the backups of a volume ---- */

struct listing {
    struct operation op;
    json_t *request;
    struct backup_job *child; /* NULL while another listing runs. */
};

/* Viewers may list backups, so only one of their listings runs in a target at a time. */
static void await_listing(struct operation *op)
{
    struct listing *l = container_of(op, struct listing, op);
    struct scheduler *s = op->manager->scheduler;
    if (!l->child && !backup_jobs_are_listing(&s->jobs, json_text(l->request, "target")))
        l->child = backup_job_add(&s->jobs, json_incref(l->request), BACKUP_SCHEDULED);

    if (!l->child || !backup_job_has_ended(l->child))
        operation_retry(op, await_listing, "the target is slow, or other backup jobs came first");
    else if (l->child->state != BACKUP_DONE)
        operation_fail(op, 503, "unavailable", "%s", l->child->why.text);
    else
        api_reply(op->rq, 200,
                  json_pack("{ss so}", "target", json_text(l->request, "target"), "backups",
                            json_deep_copy(l->child->result)));
}

static void end_listing(struct operation *op)
{
    struct listing *l = container_of(op, struct listing, op);
    if (l->child)
        backup_job_release(&op->manager->scheduler->jobs, l->child);
    json_decref(l->request);
}

void route_list_backups(struct api_request *rq)
{
    struct schedule_key key;
    const struct managed_volume *v = request_schedule(rq, &key);
    struct schedule s;
    if (!v)
        return;

    bool has_target = schedule_find(rq->catalog, key.text, &s) && *s.target;
    /* The first backup creates the target. */
    if (!has_target || s.target_s) {
        api_reply(rq, 200,
                  json_pack("{ss? s[]}", "target", has_target ? s.target : NULL, "backups"));
        return;
    }

    struct listing *l =
        operation_start(rq, sizeof *l, "list the backups of volume %s", managed_name(v));
    l->op.on_end = end_listing;
    l->request = schedule_backup_request(&s, "list");
    json_object_set_new(l->request, "backup", json_string(rq->argument));
    await_listing(&l->op);
}
