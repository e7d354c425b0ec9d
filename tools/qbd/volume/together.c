/* SPDX-License-Identifier: Apache-2.0 */
/* See together.h. */
#include "tools/qbd/volume/together.h"

#include "base/api/snapshot_kind.h"
#include "base/util/text.h"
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

/* ---- cloning ---- */

/* Checks that the names of the clones are free. An interrupted command may have created some of the
 * clones, so those are accepted, unless all exist. `snapshots` may be NULL. */
static int check_clone_names(struct invocation *in, const struct volume_list *names,
                             json_t *snapshots)
{
    for (unsigned i = 0, n_existing = 0; i < names->n; i++) {
        json_t *found =
            verb_call(in, "GET", NULL, "/v1/volumes?name=%s&poll=false", names->name[i]);
        json_t *base = json_object_get(json_array_get(found, 0), "base");
        if (!found)
            return -1;

        bool is_clone =
            snapshots &&
            strcmp(output_text(base, "volume_id"), text_at(snapshots, i, "volume_id")) == 0 &&
            strcmp(output_text(base, "snapshot_id"), text_at(snapshots, i, "id")) == 0;

        /* If all clones exist, there is no interrupted command to continue. */
        if (json_array_size(found) > 0 && (!is_clone || ++n_existing == names->n))
            return why_set(&in->why,
                           "the volume %s already exists; choose other names; nothing was changed",
                           names->name[i]);
    }
    return 0;
}

static int create_clones(struct invocation *in, const struct volume_list *names, json_t *snapshots,
                         json_t *properties)
{
    for (unsigned i = 0; i < names->n; i++) {
        const char *name = names->name[i];
        json_t *body =
            json_pack("{ss s{ss ss}}", "name", name, "from", "volume_id",
                      text_at(snapshots, i, "volume_id"), "snapshot", text_at(snapshots, i, "id"));
        json_object_update(body, properties);
        json_t *clone = verb_call(in, "POST", body, "/v1/volumes");
        if (!clone)
            return volume_list_fail(in, names, i);

        bool is_new = in->cluster.api.status == 201;
        if (!is_new)
            fprintf(stderr,
                    "%s: warning: %s already exists; it matches the other clones only if no client "
                    "has written to it\n",
                    in->name, name);
        output_warnings(in->name, clone);
        output_result(in, clone, "%s the volume %s as a clone of %s@%s",
                      is_new ? "created" : "kept", name, text_at(snapshots, i, "volume"),
                      text_at(snapshots, i, "name"));
    }
    return 0;
}

/* Takes snapshots of one instant, and clones them. The snapshots are hidden at the end, so they are
 * freed with the clones. */
static int clone_present_state(struct invocation *in, const struct volume_list *names,
                               json_t *volumes, json_t *properties)
{
    char name[NAME_MAX_BYTES];
    struct uuid random;
    command_random_uuid(&random);
    snprintf(name, sizeof name, "clone-%.40s-%.8s", names->name[0], snapshot_id_text(&random).s);

    json_auto_t *ids = volume_list_ids(volumes);
    json_auto_t *snapshots =
        snapshot_take_together(&in->cluster, ids, name, !in->option[VERB_NO_FREEZE], &in->why);
    if (!snapshots)
        return why_append(&in->why, "no clone was created");

    output_warnings(in->name, json_array_get(snapshots, 0));
    if (create_clones(in, names, snapshots, properties) < 0)
        return why_append(&in->why,
                          "repeat the command with %s@%s, and then delete those snapshots",
                          in->argument[0], name);

    for (unsigned i = 0; i < names->n; i++)
        if (!delete_one(in, json_array_get(snapshots, i), true))
            fprintf(stderr, "%s: warning: the snapshot %s@%s is left: %s\n", in->name,
                    text_at(volumes, i, "name"), name, in->why.text);
    return 0;
}

static bool is_of_round(json_t *snapshot)
{
    return snapshot_kind_parse(output_text(snapshot, "kind")) == KIND_MIRROR &&
           json_text_is(snapshot, "state", "live");
}

/* A secondary may be in the middle of a round, so its clone begins at the newest snapshot of the
 * mirror that all volumes have. This function sets list->snapshot to its id. */
static int choose_round(struct invocation *in, json_t *volumes, struct volume_list *list)
{
    json_auto_t *counts = json_object();
    json_t *snapshot;
    size_t k;

    /* The snapshot is chosen only after this request, so that no round deletes it meanwhile. */
    if (!verb_call(in, "PUT", json_object(), "/v1/volumes/%s/snapshots/mirror/use",
                   text_at(volumes, 0, "id")))
        return -1;

    for (unsigned i = 0; i < list->n; i++) {
        json_t *all =
            verb_call(in, "GET", NULL, "/v1/volumes/%s/snapshots", text_at(volumes, i, "id"));
        if (!all)
            return -1;

        /* The snapshots are listed oldest first, so the newest common one is set last. */
        json_array_foreach(all, k, snapshot) {
            const char *id = output_text(snapshot, "id");
            json_put_count(counts, id, json_count(counts, id) + is_of_round(snapshot));
            if (json_count(counts, id) == list->n)
                TEXT_SET(list->snapshot, id);
        }
    }
    return list->snapshot[0]
               ? 0
               : why_set(&in->why,
                         "no round of a mirror has ended for all of %s; see qbd mirror list",
                         in->argument[0]);
}

int together_clone(struct invocation *in, json_t *properties)
{
    struct volume_list list = volume_list_argument(in, in->argument[0], LIST_MAY_HAVE_SNAPSHOT);
    struct volume_list names = volume_list_new_names(in, in->argument[1], &list);
    json_t *volumes = volume_list_find(in, &list, false);
    if (!list.snapshot[0] && json_flag(json_array_get(volumes, 0), "secondary") &&
        choose_round(in, volumes, &list) < 0)
        return -1;

    json_t *snapshots = list.snapshot[0] ? find_snapshots(in, volumes, list.snapshot, false) : NULL;
    if (!volumes || (list.snapshot[0] && !snapshots) ||
        check_clone_names(in, &names, snapshots) < 0)
        return -1;

    return snapshots ? create_clones(in, &names, snapshots, properties)
                     : clone_present_state(in, &names, volumes, properties);
}

/* ---- rolling back ---- */

/* It takes the reference to `body`, which has the further members of the request. */
static json_t *order_rollback(struct invocation *in, json_t *snapshot, json_t *body)
{
    json_put_text(body, "snapshot", output_text(snapshot, "id"));
    json_put_flag(body, "force", in->option[VERB_FORCE] != NULL);
    return verb_call_if(in, snapshot_basis(in, snapshot), "POST", body, "/v1/volumes/%s/rollback",
                        output_text(snapshot, "volume_id"));
}

static int fail_rollback(struct invocation *in, const struct volume_list *list, unsigned n_done)
{
    volume_list_fail(in, list, n_done);
    return why_append(&in->why,
                      "the volumes may not match each other until you repeat the command");
}

static json_t *dry_run(struct invocation *in, json_t *snapshot, json_t *volume_ids)
{
    return order_rollback(in, snapshot,
                          json_pack("{sb sO*}", "dry_run", true, "volume_ids", volume_ids));
}

/* A rollback may fail its own check, so each volume has a trial before the first one changes. A
 * volume whose rollback is already running admits no client, and needs none. */
static int try_rollbacks(struct invocation *in, json_t *snapshots)
{
    json_t *job[SNAPSHOT_VOLUMES_MAX], *snapshot;
    json_auto_t *ids = json_array();
    size_t i;
    json_array_foreach(snapshots, i, snapshot)
        if (!(job[i] = dry_run(in, snapshot, NULL)))
            return -1;

    json_array_foreach(snapshots, i, snapshot) {
        const char *id = output_text(snapshot, "volume_id");
        if (json_flag(job[i], "running") && !json_object_get(job[i], "trial"))
            continue;
        json_t *trial = order_rollback(in, snapshot, json_pack("{sb}", "trial", true));
        if (!trial || progress_watch(in, trial, "volumes", id, "rollback") < 0)
            return -1;
        json_array_append_new(ids, json_string(id));
    }

    /* A client may have connected during the trials, so the dry runs are repeated. */
    json_array_foreach(snapshots, i, snapshot)
        if (!dry_run(in, snapshot, json_array_size(ids) ? ids : NULL))
            return -1;
    return 0;
}

int together_roll_back(struct invocation *in)
{
    struct volume_list list = volume_list_argument(in, in->argument[0], LIST_WITH_SNAPSHOT);
    json_t *all = find_snapshots(in, volume_list_find(in, &list, false), list.snapshot, false);
    json_t *rewrite[SNAPSHOT_VOLUMES_MAX];

    if (!all ||
        verb_confirm(in, "discards all changes of %s since %s, unless a newer snapshot has them",
                     volume_list_text(&list, 0).s, text_at(all, 0, "created_at")) < 0)
        return -1;

    /* The checks follow the question, because a client may connect while the user decides. */
    if (try_rollbacks(in, all) < 0)
        return -1;

    /* All rollbacks begin before the command waits for the first one. */
    for (unsigned i = 0; i < list.n; i++) {
        rewrite[i] = order_rollback(in, json_array_get(all, i), json_object());
        if (!rewrite[i])
            return i > 0 || verb_outcome_is_unknown(in) ? fail_rollback(in, &list, i) : -1;
    }

    for (unsigned i = 0; i < list.n; i++) {
        if (in->option[VERB_NO_WAIT])
            printf("%s is being rolled back; qbd volume show shows the outcome\n", list.name[i]);
        else if (progress_watch(in, rewrite[i], "volumes", text_at(all, i, "volume_id"),
                                "rollback") < 0)
            return fail_rollback(in, &list, i);
        else
            printf("rolled %s back to %s\n", list.name[i], list.snapshot);
    }
    return 0;
}
