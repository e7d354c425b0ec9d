/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd trash, and the verbs of trash.h.
 *
 * Invariant: a name that could mean a volume in the trash never destroys a live volume. */
#include "tools/qbd/volume/trash.h"

#include <inttypes.h>
#include <stdio.h>

#include "tools/qbd/manage/output.h"
#include "tools/qbd/manage/snapshot.h"

/* The count would not show that one snapshot has replaced another, but the version does. */
#define SHOWN_MEMBERS "name size_bytes snapshots snapshots_version"
#define TRASH_PATH "/v1/volumes?trash=true"

static bool had_name(json_t *entry, const char *name)
{
    return json_text_is(json_object_get(entry, "trash"), "name", name);
}

/* Finds a volume by the name of its entry, or by the name that it had. */
static json_t *find_entry(struct invocation *in, const char *name)
{
    json_t *volume, *found = NULL, *all = verb_call(in, "GET", NULL, TRASH_PATH);
    size_t i, n = 0;
    json_array_foreach(all, i, volume) {
        if (json_text_is(volume, "name", name) || had_name(volume, name)) {
            found = volume;
            n++;
        }
    }

    if (n > 1)
        why_set(&in->why,
                "the trash has %zu volumes that were named %s; choose an entry of %s, such as %s",
                n, name, cluster_command(&in->cluster, "qbd trash list").s,
                output_text(found, "name"));
    else if (all && n == 0)
        why_set(&in->why, "there is no volume %s in the trash; %s lists it", name,
                cluster_command(&in->cluster, "qbd trash list").s);
    return n == 1 ? found : NULL;
}

/* Fails if the name of a live volume could also mean an entry of the trash. */
static int check_name_is_clear(struct invocation *in, const char *name)
{
    json_t *entry, *all = verb_call(in, "GET", NULL, TRASH_PATH);
    size_t i;
    json_array_foreach(all, i, entry)
        if (had_name(entry, name))
            return why_set(
                &in->why,
                "%s is the name of a live volume and of one in the trash, so nothing was deleted; "
                "to destroy the one in the trash, run %s; after that, the name means the live one",
                name,
                cluster_command(&in->cluster, "qbd trash delete %s", output_text(entry, "name")).s);
    return all ? 0 : -1;
}

static json_t *find_deletable(struct invocation *in, const char *name)
{
    /* If no live volume has the name, try the trash. If that fails too, report the first error. */
    json_t *volume = verb_find_volume(in, name, true);
    struct why missing = in->why;
    if (!volume && in->cluster.api.status == 200 && !(volume = find_entry(in, name)))
        in->why = missing;
    if (!volume)
        return NULL;

    bool is_in_trash = json_object_get(volume, "trash");
    bool is_final = in->option[VERB_NOW] || in->option[VERB_FORCE];
    if (is_in_trash && !is_final) {
        why_set(
            &in->why, "%s is already in the trash; %s destroys it", name,
            cluster_command(&in->cluster, "qbd trash delete %s", output_text(volume, "name")).s);
        return NULL;
    }

    /* Any other deletion of a live volume can be undone. */
    if (!is_in_trash && is_final && check_name_is_clear(in, name) < 0)
        return NULL;
    return volume;
}

/* Sets the end of the question, which says when the data is destroyed. Returns 0 or -1. */
static int describe_delay(struct invocation *in, struct why *ret)
{
    uint64_t keep_ns = 0;
    bool skips_trash = in->option[VERB_NOW] || in->option[VERB_FORCE];
    bool asks = !in->option[VERB_YES];
    if (asks && !skips_trash && verb_get_duration(in, "keep-trash", &keep_ns) < 0)
        return -1;

    *ret = (struct why){""};
    if (keep_ns >= NS_PER_S)
        why_set(ret, ", after %s in the trash", output_duration(keep_ns).s);
    return 0;
}

static int confirm_deletion(struct invocation *in, json_t *volume)
{
    char snapshots[96] = "", clones[160] = "";
    int64_t n = output_count_snapshots(volume);
    struct why delay;
    if (describe_delay(in, &delay) < 0)
        return -1;

    /* The manager cannot refuse a forced deletion for the sake of the clones. */
    json_t *all = in->option[VERB_FORCE] ? verb_find_clones(in, volume) : NULL;
    size_t n_clones = json_array_size(all);

    if (n > 0)
        snprintf(snapshots, sizeof snapshots, ", and its %" PRId64 " snapshot%s with %s more", n,
                 n == 1 ? "" : "s", output_size(volume, "snapshot_bytes").s);
    if (n_clones > 0)
        snprintf(clones, sizeof clones, ", and the base of %zu clone%s %.63s", n_clones,
                 n_clones == 1 ? "," : "s, such as", output_text(json_array_get(all, 0), "name"));

    const char *claim = output_text(volume, "claim");
    return verb_confirm(in, "destroys the volume %s%s%s (%s) and all its data%s%s%s",
                        output_text(volume, "name"), *claim ? " of the claim " : "", claim,
                        output_size(volume, "size_bytes").s, snapshots, clones, delay.text);
}

static int delete_one(struct invocation *in, const char *name, json_t *volume)
{
    /* The deletion fails if a member that the question has shown has changed. The name also changes
     * when a volume leaves the trash, so it is checked even with --yes. */
    bool is_in_trash = json_object_get(volume, "trash");
    const char *shown = in->option[VERB_YES]     ? (is_in_trash ? "name" : "")
                        : in->option[VERB_FORCE] ? SHOWN_MEMBERS " clones"
                                                 : SHOWN_MEMBERS;
    struct basis basis = verb_basis(in, volume, shown, "/v1/volumes/%s", output_text(volume, "id"));

    json_t *reply = verb_call_if(in, basis, "DELETE", NULL, "/v1/volumes/%s?now=%s%s",
                                 output_text(volume, "id"), in->option[VERB_NOW] ? "true" : "false",
                                 in->option[VERB_FORCE]      ? "&force=true"
                                 : in->option[VERB_DEFERRED] ? "&deferred=true"
                                                             : "");

    uint64_t keep_s = (uint64_t)json_number_or(reply, "trash_seconds", 0);
    output_warnings(in->name, reply);
    if (keep_s > 0)
        return output_result(in, reply,
                             "deleted the volume %s; within %s, %s brings it back from the trash",
                             name, output_duration(keep_s * NS_PER_S).s,
                             cluster_command(&in->cluster, "qbd volume undelete %s", name).s);
    if (json_is_true(json_object_get(reply, "deferred")))
        return output_result(in, reply, "hid the volume %s; it is freed with its last clone", name);
    return output_result(in, reply, "deleted the volume %s", name);
}

static json_t *find_and_confirm(struct invocation *in, const char *name)
{
    json_t *volume = find_deletable(in, name);
    return volume && confirm_deletion(in, volume) == 0 ? volume : NULL;
}

int trash_delete(struct invocation *in)
{
    if (in->option[VERB_FORCE] && in->option[VERB_DEFERRED])
        options_fail("specify either --force or --deferred");
    return verb_delete_each(in, find_and_confirm, delete_one);
}

int trash_list(struct invocation *in)
{
    /* The entry comes first, because a live volume may have taken the former name. */
    static const struct column columns[] = {
        {"ENTRY", "entry", COLUMN_ALWAYS},        {"NAME", "name", COLUMN_LOW},
        {"SIZE", "size_bytes", COLUMN_HIGH},      {"USED", "used_bytes", COLUMN_MEDIUM},
        {"SNAPSHOTS", "snapshots", COLUMN_LOW},   {"DELETED", "deleted_at", COLUMN_MEDIUM},
        {"EXPIRES", "expires_at", COLUMN_ALWAYS}, {0}};
    json_t *volume, *all = verb_call(in, "GET", NULL, TRASH_PATH);
    size_t i;

    json_array_foreach(all, i, volume) {
        json_object_set(volume, "entry", json_object_get(volume, "name"));
        json_object_update(volume, json_object_get(volume, "trash"));
        if (!in->option[VERB_JSON])
            json_put_count(volume, "snapshots", (uint64_t)output_count_snapshots(volume));
    }
    return output_rows(in, all, columns);
}

int trash_undelete(struct invocation *in)
{
    const char *name = in->argument[1] ? verb_name(in, in->argument[1]) : NULL;
    json_t *entry = find_entry(in, in->argument[0]);
    if (!entry)
        return -1;

    json_t *volume = verb_call(in, "POST", json_pack("{ss*}", "name", name),
                               "/v1/volumes/%s/undelete", output_text(entry, "id"));
    if (!volume && !name && strcmp(in->cluster.api.code, "name_taken") == 0)
        return why_append(
            &in->why, "run %s",
            cluster_command(&in->cluster, "qbd volume undelete %s NEW", in->argument[0]).s);
    return output_result(in, volume, "the volume %s is back, with its snapshots and schedules",
                         output_text(volume, "name"));
}

/* ---- qbd trash ---- */

/* The clones of an entry keep the snapshots that they need, whether they are live or not. */
static void choose_final_deletion(struct invocation *in)
{
    in->option[VERB_NOW] = in->option[VERB_DEFERRED] = "";
}

static json_t *find_entry_and_confirm(struct invocation *in, const char *name)
{
    json_t *entry = find_entry(in, name);
    return entry && confirm_deletion(in, entry) == 0 ? entry : NULL;
}

static int delete_entries(struct invocation *in)
{
    choose_final_deletion(in);
    return verb_delete_each(in, find_entry_and_confirm, delete_one);
}

/* It destroys only the entries that the question has counted. */
static int empty_trash(struct invocation *in)
{
    json_t *entry, *all = verb_call(in, "GET", NULL, TRASH_PATH);
    size_t i, n = json_array_size(all);
    if (n == 0)
        return output_result(in, all, "the trash is empty");

    if (verb_confirm(in, "destroys %zu volume%s in the trash, such as %s, with all snapshots", n,
                     n == 1 ? "" : "s", output_text(json_array_get(all, 0), "name")) < 0)
        return -1;

    choose_final_deletion(in);
    size_t n_left = 0;
    json_array_foreach(all, i, entry) {
        bool is_deleted = delete_one(in, output_text(entry, "name"), entry) == 0;
        bool has_expired = !is_deleted && strcmp(in->cluster.api.code, "not_found") == 0;
        if (is_deleted || has_expired)
            continue;
        fprintf(stderr, "%s: warning: %s\n", in->name, in->why.text);
        n_left++;
    }

    if (n_left > 0)
        return why_set(
            &in->why, "%zu of the %zu entries may be left; if the disks of one are lost, run %s",
            n_left, n, cluster_command(&in->cluster, "qbd volume delete ENTRY --force").s);
    return 0;
}

int command_trash(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"list", "", "List the deleted volumes that can be brought back", trash_list,
         .options = {VERB_JSON, VERB_WIDE}},
        {"delete", "ENTRY...", "Destroy volumes in the trash", delete_entries,
         .options = {VERB_YES},
         .details = "ENTRY is an entry of qbd trash list, or the name that its volume had. It "
                    "never means a live volume."},
        {"empty", "", "Destroy all volumes in the trash", empty_trash, .options = {VERB_YES}},
    };
    return verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
}
