/* SPDX-License-Identifier: Apache-2.0 */
/* See together.h. */
#include "tools/qbd/volume/together.h"

#include "tools/lib/common/outcome.h"
#include "tools/qbd/manage/output.h"
#include "tools/qbd/manage/progress.h"

static const char *text_at(json_t *array, size_t i, const char *key)
{
    return output_text(json_array_get(array, i), key);
}

/* Returns the snapshot of each volume in an array that the invocation owns, or NULL. `volumes` may
 * be NULL after a failed search. With `may_lack`, all elements but one may be null. */
static json_t *find_snapshots(struct invocation *in, json_t *volumes, const char *name,
                              bool may_lack)
{
    json_t *all = json_array(), *first = NULL;
    json_array_append_new(in->replies, all);

    for (size_t i = 0; i < json_array_size(volumes); i++) {
        json_t *s = verb_call(in, "GET", NULL, "/v1/volumes/%s/snapshots/%s",
                              text_at(volumes, i, "id"), name);
        if (!s && !(may_lack && in->cluster.api.status == 404))
            return NULL;

        /* The snapshots of one instant have the same id. */
        first = first ? first : s;
        if (s && strcmp(output_text(s, "id"), output_text(first, "id")) != 0) {
            why_set(&in->why,
                    "%s@%s and %s@%s were not taken together, so they do not show one instant; "
                    "name each volume in a command of its own; nothing was changed",
                    output_text(first, "volume"), name, output_text(s, "volume"), name);
            return NULL;
        }
        json_array_append(all, s ? s : json_null());
    }
    return first ? all : NULL;
}

/* ---- deleting ---- */

static json_t *delete_one(struct invocation *in, json_t *snapshot, bool is_deferred)
{
    return verb_call_if(in, snapshot_basis(in, snapshot), "DELETE", NULL,
                        "/v1/volumes/%s/snapshots/%s%s", output_text(snapshot, "volume_id"),
                        output_text(snapshot, "id"), is_deferred ? "?deferred=true" : "");
}

static bool is_in_list(json_t *volumes, const char *name)
{
    for (size_t i = 0; i < json_array_size(volumes); i++)
        if (strcmp(text_at(volumes, i, "name"), name) == 0)
            return true;
    return false;
}

/* Returns -1 if the manager would refuse the deletion. Clones in the trash only defer it. */
static int check_clones(struct invocation *in, json_t *snapshot)
{
    json_t *clones = json_object_get(snapshot, "clones"), *name;
    size_t i;
    if (in->option[VERB_DEFERRED] || json_array_size(clones) == 0)
        return 0;

    json_t *trash = verb_call(in, "GET", NULL, "/v1/volumes?trash=true");
    if (!trash)
        return -1;
    json_array_foreach(clones, i, name)
        if (!is_in_list(trash, json_string_value(name)))
            return why_set(&in->why,
                           "clones need %s@%s; add --deferred to free it with its last clone; "
                           "nothing was changed",
                           output_text(snapshot, "volume"), output_text(snapshot, "name"));
    return 0;
}

int together_delete(struct invocation *in)
{
    struct volume_list list = volume_list_argument(in, in->argument[0], LIST_WITH_SNAPSHOT);
    if (in->argument[1])
        options_fail("a list of volumes must be the only argument");

    json_t *all = find_snapshots(in, volume_list_find(in, &list, false), list.snapshot, true), *s;
    size_t i;
    json_array_foreach(all, i, s)
        if (check_clones(in, s) < 0)
            return -1;

    if (!all || verb_confirm(in, "destroys the snapshots %s", in->argument[0]) < 0)
        return -1;

    json_array_foreach(all, i, s) {
        if (json_is_null(s))
            continue;
        json_t *reply = delete_one(in, s, in->option[VERB_DEFERRED]);
        if (output_result(in, reply,
                          json_is_true(json_object_get(reply, "deferred"))
                              ? "hid the snapshot %s@%s; it is freed with its last clone"
                              : "deleted the snapshot %s@%s",
                          list.name[i], list.snapshot) < 0)
            return volume_list_fail(in, &list, (unsigned)i);
    }
    return 0;
}

/* ---- jobs ---- */

/* Takes the reference to `body`. Returns the job, which the invocation owns, or NULL. */
static json_t *start_job(struct invocation *in, const char *path, json_t *body, bool freeze)
{
    json_array_append_new(in->replies, body);
    outcome_if_interrupted("the job may have begun; qbd events shows that, and its outcome");

    json_t *job = snapshot_post_for_list(&in->cluster, path, body, freeze, &in->why);
    if (job) {
        json_array_append_new(in->replies, job);
        output_warnings(in->name, job);
        return job;
    }

    if (strstr(in->why.text, API_NO_ROUTE))
        why_set(&in->why,
                "the leading manager is too old for this command; install this version on all "
                "storage hosts, and run `%s`",
                cluster_command(&in->cluster, "qbd cluster upgrade").s);
    why_append(&in->why, verb_outcome_is_unknown(in)
                             ? "the job may have begun; qbd events shows that, and its outcome"
                             : "nothing was changed");
    return NULL;
}

/* Returns the job when it is done or has reached the step, and otherwise NULL. */
static json_t *await_job(struct invocation *in, json_t *job, const char *until_step,
                         const char *outcome)
{
    job = job ? progress_watch_job(in, job, until_step, outcome) : NULL;
    if (!job || !json_text_or(job, "error", NULL))
        return job;

    bool was_canceled = json_text_is(job, "state", "canceled");
    why_set(&in->why, "%s %s: %s", json_text(job, "title"),
            was_canceled ? "was canceled" : "has failed", json_text(job, "error"));
    if (!was_canceled && json_text_is(job, "step", "undoing"))
        why_append(&in->why, "nothing was changed");
    return NULL;
}

static int show_clone(struct invocation *in, const struct volume_list *origins, unsigned i,
                      const char *name, json_t *warnings)
{
    json_t *clone = verb_find_volume(in, name, false);
    if (clone)
        clone = verb_call(in, "GET", NULL, "/v1/volumes/%s", json_text(clone, "id"));
    if (!clone)
        return why_append(&in->why, "all clones were created");

    json_object_set_new(clone, "warnings", warnings ? json_incref(warnings) : json_array());
    return output_result(in, clone, "created the volume %s as a clone of %s%s%s", name,
                         origins->name[i], origins->snapshot[0] ? "@" : "", origins->snapshot);
}

int together_clone(struct invocation *in)
{
    struct volume_list list = volume_list_argument(in, in->argument[0], LIST_MAY_HAVE_SNAPSHOT);
    struct volume_list names = volume_list_new_names(in, in->argument[1], &list);
    json_t *volumes = volume_list_find(in, &list, false);
    if (!volumes)
        return -1;

    json_t *body = json_pack("{so s[] ss*}", "volume_ids", volume_list_ids(volumes), "names",
                             "snapshot", list.snapshot[0] ? list.snapshot : NULL);
    json_object_update(body, in->properties);
    for (unsigned i = 0; i < names.n; i++)
        json_array_append_new(json_object_get(body, "names"), json_string(names.name[i]));

    bool freeze = !list.snapshot[0] && !in->option[VERB_NO_FREEZE];
    json_t *job = await_job(in, start_job(in, "/v1/clones", body, freeze), NULL,
                            "the job goes on, and creates all clones or none; see qbd events");
    if (!job)
        return -1;

    json_t *result = json_object_get(job, "result");
    output_warnings(in->name, result);
    for (unsigned i = 0; i < names.n; i++)
        if (show_clone(in, &list, i, names.name[i], json_object_get(result, "warnings")) < 0)
            return -1;
    return 0;
}

int together_roll_back(struct invocation *in)
{
    struct volume_list list = volume_list_argument(in, in->argument[0], LIST_WITH_SNAPSHOT);
    json_t *volumes = volume_list_find(in, &list, false);
    json_t *all = find_snapshots(in, volumes, list.snapshot, false);
    if (!all ||
        verb_confirm(in, "discards all changes of %s since %s, unless a newer snapshot has them",
                     volume_list_text(&list, 0).s, text_at(all, 0, "created_at")) < 0)
        return -1;

    json_t *expected = json_array();
    for (unsigned i = 0; i < list.n; i++)
        json_array_append(expected, snapshot_basis(in, json_array_get(all, i)).expected);
    json_t *body = json_pack("{so ss sb so}", "volume_ids", volume_list_ids(volumes), "snapshot",
                             text_at(all, 0, "id"), "force", in->option[VERB_FORCE] != NULL,
                             "expect", expected);

    /* Even with --no-wait, the command waits for the checks, so that it reports a refusal. */
    json_t *job = await_job(in, start_job(in, "/v1/rollbacks", body, false),
                            in->option[VERB_NO_WAIT] ? "copying" : NULL,
                            "the job goes on, and rolls back all volumes or none; qbd events shows "
                            "its outcome, and --cancel ends it");
    for (unsigned i = 0; job && i < list.n; i++) {
        if (in->option[VERB_NO_WAIT])
            printf("%s is being rolled back; qbd volume show shows the outcome\n", list.name[i]);
        else
            printf("rolled %s back to %s\n", list.name[i], list.snapshot);
    }
    return job ? 0 : -1;
}
