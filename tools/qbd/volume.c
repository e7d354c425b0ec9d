/* SPDX-License-Identifier: Apache-2.0 */
/* The commands qbd volume and qbd orphan (docs/guide/volumes.md). */
#include <inttypes.h>

#include "base/util/parse.h"
#include "tools/admin/report.h"
#include "tools/manage/output.h"
#include "tools/manage/progress.h"

static uint64_t size_argument(struct invocation *in, const char *text)
{
    uint64_t bytes;
    if (parse_size(text, &bytes) < 0 || bytes == 0 || bytes % BLOCK_SIZE ||
        bytes / BLOCK_SIZE > GROUP_BLOCKS_MAX)
        verb_misused(in,
                     "\"%s\" is not a valid size: use a whole number with K, M, G or T, such as "
                     "500G, that is a multiple of 4K and at most %s",
                     text, size_text(GROUP_BLOCKS_MAX * BLOCK_SIZE).s);
    return bytes;
}

static const char *id_of(json_t *o)
{
    return json_text_or(o, "id", "");
}

/* Returns the volume that the first argument names, or NULL. */
static json_t *find_volume(struct invocation *in)
{
    json_t *found = verb_call(in, "GET", NULL, "/v1/volumes?name=%s", in->argument[0]);
    if (found && json_array_size(found) == 0)
        because(&in->why, "there is no volume %s; qbd volume list%s lists the volumes",
                in->argument[0], in->cluster.option);
    return json_array_get(found, 0);
}

/* Takes the reference to `change`. `volume` may be NULL after a failed search. */
static json_t *patch(struct invocation *in, json_t *volume, json_t *change)
{
    if (volume)
        return verb_call(in, "PATCH", change, "/v1/volumes/%s", id_of(volume));
    json_decref(change);
    return NULL;
}

static void print_warnings(const struct invocation *in, json_t *reply)
{
    size_t i;
    json_t *warning;
    json_array_foreach(json_object_get(reply, "warnings"), i, warning)
        if (json_is_string(warning))
            fprintf(stderr, "%s: warning: %s\n", in->name, json_string_value(warning));
}

static int create_volume(struct invocation *in)
{
    const char *name = in->argument[0];
    uint64_t bytes = size_argument(in, in->argument[1]);
    int n = verb_replicas(in, in->option[VERB_REPLICAS]);
    json_t *body =
        json_pack("{s:s, s:I, s:i}", "name", name, "size_bytes", (json_int_t)bytes, "replicas", n);
    json_t *volume = verb_call(in, "POST", body, "/v1/volumes");
    if (!volume && verb_outcome_is_unknown(in))
        return why_append(&in->why, "it is safe to repeat the command");
    /* A user who expects an empty volume must not be given one that has data. */
    if (volume && in->cluster.api.status != 201)
        return because(&in->why,
                       "the volume %s already exists, with this size; choose another name, "
                       "or use that volume; nothing was changed",
                       name);
    print_warnings(in, volume);
    return output_result(in, volume, "created the volume %s: %s, %d replica%s", name,
                         size_text(bytes).s, n, n == 1 ? "" : "s");
}

static int list_volumes(struct invocation *in)
{
    static const struct column columns[] = {{"NAME", "name"},
                                            {"SIZE", "size_bytes"},
                                            {"USED", "used_bytes"},
                                            {"HEALTH", "health"},
                                            {"ATTACHED TO", "attached_to"},
                                            {"DISKS", "disks"},
                                            {0}};
    return output_list(in, "/v1/volumes", columns);
}

static int show_volume(struct invocation *in)
{
    static const struct column fields[] = {{"name:", "name"},
                                           {"id:", "id"},
                                           {"size:", "size_bytes"},
                                           {"used:", "used_bytes"},
                                           {"health:", "health"},
                                           {"redundancy:", "redundancy"},
                                           {"attached to:", "attached_to"},
                                           {"holder:", "holder"},
                                           {"connections:", "connections"},
                                           {"client list:", "clients"},
                                           {"read-only:", "read_only"},
                                           {0}};
    static const struct column columns[] = {{"DISK", "disk"},
                                            {"HOST", "host"},
                                            {"ROLE", "role"},
                                            {"STATE", "state"},
                                            {"POSITION", "position"},
                                            {"BEHIND BY", "behind"},
                                            {"TO COPY", "resync_left_bytes"},
                                            {0}};
    size_t i;
    if (cluster_open(&in->cluster, &in->where, &in->why) < 0)
        return -1;
    json_t *volume = report_volume(&in->cluster, in->argument[0], &in->why), *p;
    if (!volume)
        return -1;
    json_array_append_new(in->replies, volume);
    if (in->option[VERB_JSON]) {
        output_json(volume);
        return 0;
    }
    output_fields(volume, fields);
    putchar('\n');
    output_table(json_object_get(volume, "members"), columns);
    json_array_foreach(json_object_get(volume, "problems"), i, p)
        printf("%s%s: %s\n  %s\n", i ? "" : "\n", json_text_or(p, "level", ""),
               json_text_or(p, "message", ""), json_text_or(p, "advice", ""));
    return 0;
}

static int resize_volume(struct invocation *in)
{
    const char *name = in->argument[0];
    bool relative = in->argument[1][0] == '+', shrink = in->option[VERB_SHRINK];
    uint64_t bytes = size_argument(in, in->argument[1] + relative);
    if (relative && shrink)
        verb_misused(in, "--shrink needs an absolute size");
    json_t *volume = find_volume(in);
    if (!volume)
        return -1;
    uint64_t old = (uint64_t)json_number_or(volume, "size_bytes", 0);
    bytes += relative ? old : 0;
    if (bytes < old && !shrink)
        return because(&in->why,
                       "%s has %s; add --shrink to discard the data beyond the new end; "
                       "nothing was changed",
                       name, size_text(old).s);
    if (bytes < old &&
        verb_confirm(in, "destroys the last %s of %s", size_text(old - bytes).s, name) < 0)
        return -1;
    volume = patch(in, volume,
                   json_pack("{s:I, s:b}", "size_bytes", (json_int_t)bytes, "shrink", bytes < old));
    /* Repeating a relative size could grow the volume twice. */
    if (!volume && verb_outcome_is_unknown(in))
        return why_append(&in->why,
                          "%sthis command is safe to repeat: qbd volume resize %s %" PRIu64 "%s%s",
                          relative ? "do not repeat the relative size; "
                          : shrink ? "the data beyond the new end may be gone already; "
                                   : "",
                          name, bytes, shrink ? " --shrink --yes" : "", in->cluster.option);
    print_warnings(in, volume);
    return output_result(in, volume, "%s has %s (%" PRIu64 " bytes)", name, size_text(bytes).s,
                         bytes);
}

static int rename_volume(struct invocation *in)
{
    json_t *volume = patch(in, find_volume(in), json_pack("{s:s}", "name", in->argument[1]));
    return output_result(in, volume, "renamed %s to %s", in->argument[0], in->argument[1]);
}

static json_t *split_clients(const char *text)
{
    json_t *clients = json_array();
    for (size_t n; *text; text += n + (text[n] == ',')) {
        n = strcspn(text, ",");
        json_array_append_new(clients, json_stringn(text, n));
    }
    return clients;
}

static int set_property(struct invocation *in)
{
    const char *key = in->argument[1], *value = in->argument[2];
    json_t *change;
    if (strcmp(key, "replicas") == 0)
        change = json_pack("{s:i}", "replicas", verb_replicas(in, value));
    else if (strcmp(key, "clients") == 0)
        change = json_pack("{s:o}", "clients", split_clients(value));
    else if (strcmp(key, "read-only") == 0)
        change = json_pack("{s:b}", "read_only", verb_switch(in, value));
    else
        verb_misused(in, "unknown key \"%s\"; expected replicas, clients or read-only", key);
    return output_result(in, patch(in, find_volume(in), change), "%s: %s is set to \"%s\"",
                         in->argument[0], key, value);
}

static int move_volume(struct invocation *in)
{
    const char *name = in->argument[0], *from = in->option[VERB_FROM];
    if (!from == !in->option[VERB_CANCEL])
        verb_misused(in, "specify either --from DISK or --cancel");
    json_t *volume = find_volume(in);
    if (!volume)
        return -1;
    if (!from)
        return output_result(in,
                             verb_call(in, "DELETE", NULL, "/v1/volumes/%s/move", id_of(volume)),
                             "the move of %s is canceled", name);
    json_t *progress =
        verb_call(in, "POST", json_pack("{s:s, s:s*}", "from", from, "to", in->option[VERB_TO]),
                  "/v1/volumes/%s/move", id_of(volume));
    if (in->option[VERB_NO_WAIT])
        return output_result(in, progress, "the manager is moving %s off %s", name, from);
    if (!progress || progress_watch(in, progress, "volumes", id_of(volume), "move") < 0)
        return -1;
    printf("%s has moved off %s\n", name, from);
    return 0;
}

static int delete_volume(struct invocation *in)
{
    const char *name = in->argument[0];
    json_t *volume = find_volume(in);
    if (!volume || verb_confirm(in, "destroys the volume %s (%s) and all its data", name,
                                output_size(volume, "size_bytes").s) < 0)
        return -1;
    json_t *reply = verb_call(in, "DELETE", NULL, "/v1/volumes/%s%s", id_of(volume),
                              in->option[VERB_FORCE] ? "?force=true" : "");
    return output_result(in, reply, "deleted the volume %s", name);
}

int command_volume(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"create", "NAME SIZE", "Create a thin volume", create_volume,
         .options = TAKES(REPLICAS) | TAKES(JSON),
         .details = "SIZE is a multiple of 4K, such as 500G. Each replica needs its own host."},
        {"list", "", "List the volumes", list_volumes, .options = TAKES(JSON)},
        {"show", "NAME", "Show a volume, its replicas and its problems", show_volume,
         .options = TAKES(JSON)},
        {"resize", "NAME SIZE", "Change the size of a volume", resize_volume,
         .options = TAKES(SHRINK) | TAKES(YES) | TAKES(JSON),
         .details = "SIZE is the new size, such as 2T, or an increase, such as +10G."},
        {"rename", "OLD NEW", "Rename a volume", rename_volume, .options = TAKES(JSON)},
        {"move", "NAME", "Move one replica to another disk", move_volume,
         .options = TAKES(FROM) | TAKES(TO) | TAKES(NO_WAIT) | TAKES(CANCEL) | TAKES(QUIET)},
        {"set", "NAME KEY VALUE", "Change a property of a volume", set_property,
         .options = TAKES(JSON),
         .details = "Keys:\n"
                    "  replicas    1, 3 or 5\n"
                    "  clients     Names separated by commas, or \"\" to admit all clients\n"
                    "  read-only   on or off"},
        {"delete", "NAME", "Delete a volume and its data", delete_volume,
         .options = TAKES(YES) | TAKES(FORCE),
         .details = "A majority of the replicas must confirm that the volume is not in use. With "
                    "--force, a volume without a majority is deleted anyway."},
    };
    return verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
}

/* ---- orphans ---- */

static int list_orphans(struct invocation *in)
{
    static const struct column columns[] = {
        {"ID", "id"}, {"NAME", "name"}, {"USED", "used_bytes"}, {"DISKS", "disks"}, {0}};
    return output_list(in, "/v1/orphans", columns);
}

static int delete_orphan(struct invocation *in)
{
    const char *id = in->argument[0];
    json_t *all = verb_call(in, "GET", NULL, "/v1/orphans"), *o;
    size_t i;
    if (!all)
        return -1;
    json_array_foreach(all, i, o) {
        if (strcmp(id_of(o), id) != 0)
            continue;
        if (verb_confirm(in, "destroys %s of data, which may be the last copy of a volume %s",
                         output_size(o, "used_bytes").s, json_text_or(o, "name", "")) < 0)
            return -1;
        return output_result(in, verb_call(in, "DELETE", NULL, "/v1/orphans/%s", id),
                             "deleted the orphan %s", id);
    }
    return because(&in->why, "there is no orphan with the id %s; qbd orphan list%s lists them", id,
                   in->cluster.option);
}

int command_orphan(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"list", "", "List the replicas that belong to no known volume", list_orphans,
         .options = TAKES(JSON)},
        {"delete", "ID", "Delete such replicas and their data", delete_orphan,
         .options = TAKES(YES)},
    };
    return verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
}
