/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd snapshot (docs/guide/snapshots.md). */
#include <inttypes.h>
#include <time.h>

#include "base/process/shell.h"
#include "base/util/parse.h"
#include "tools/lib/common/outcome.h"
#include "tools/qbd/manage/output.h"
#include "tools/qbd/volume/together.h"

/* Returns an array, or NULL. */
static json_t *take_snapshots(struct invocation *in, json_t *volumes, const char *name)
{
    bool freezes = !in->option[VERB_NO_FREEZE];
    json_auto_t *ids = volume_list_ids(volumes);
    struct uuid id;
    if (json_array_size(volumes) > 1)
        return snapshot_take_together(&in->cluster, ids, name, freezes, &in->why);

    command_random_uuid(&id);
    json_t *snapshot = snapshot_take(&in->cluster, output_text(json_array_get(volumes, 0), "id"),
                                     name, &id, freezes, &in->why);
    return snapshot ? json_pack("[o]", snapshot) : NULL;
}

static int create_snapshot(struct invocation *in)
{
    struct volume_list list = volume_list_argument(in, in->argument[0], LIST_MAY_HAVE_SNAPSHOT);
    struct tm tm;
    if (!list.snapshot[0])
        strftime(list.snapshot, sizeof list.snapshot, "manual-%Y%m%d-%H%M%S",
                 gmtime_r(&(time_t){time(NULL)}, &tm));

    json_t *volumes = volume_list_find(in, &list, false);
    if (!volumes)
        return -1;

    outcome_if_interrupted("the snapshot may still be taken; see %s",
                           shell_command("qbd snapshot list %s", list.name[0]).s);
    json_auto_t *snapshots = take_snapshots(in, volumes, list.snapshot);

    if (!snapshots && verb_outcome_is_unknown(in) && list.n > 1)
        return why_append(&in->why, "some volumes may have the snapshot, so first run %s",
                          cluster_command(&in->cluster, "qbd snapshot delete %s@%s",
                                          volume_list_text(&list, 0).s, list.snapshot)
                              .s);
    if (!snapshots && verb_outcome_is_unknown(in))
        return why_append(&in->why, "the snapshot may still be taken, without a freeze; see %s",
                          cluster_command(&in->cluster, "qbd snapshot list %s", list.name[0]).s);
    if (!snapshots)
        return why_append(&in->why, "nothing was changed");

    output_warnings(in->name, json_array_get(snapshots, 0));
    json_t *frozen = json_object_get(json_array_get(snapshots, 0), "frozen"), *path;
    size_t i;
    json_array_foreach(in->option[VERB_JSON] ? NULL : frozen, i, path)
        printf("froze and thawed %s\n", json_string_value(path));

    for (i = 0; i < list.n; i++)
        output_result(in, json_array_get(snapshots, i), "created the snapshot %s@%s", list.name[i],
                      list.snapshot);
    return 0;
}

/* The list of all snapshots lacks those of a volume whose replicas do not answer. */
static void warn_of_gaps(struct invocation *in, json_t *snapshots)
{
    json_t *volumes = verb_call(in, "GET", NULL, "/v1/volumes?hidden=true&poll=false");
    json_t *listed = json_object(), *o;
    size_t i;

    json_array_foreach(snapshots, i, o)
        json_object_set_new(listed, output_text(o, "volume_id"), json_true());

    json_array_foreach(volumes, i, o)
        if (strcmp(output_text(o, "health"), "unavailable") == 0 &&
            !json_object_get(listed, output_text(o, "id")))
            fprintf(stderr, "%s: warning: volume %s is unavailable, and may have snapshots\n",
                    in->name, output_text(o, "name"));
    json_decref(listed);
}

static int list_snapshots(struct invocation *in)
{
    static const struct column columns[] = {{"SNAPSHOT", "title", COLUMN_ALWAYS},
                                            {"CREATED", "created_at", COLUMN_ALWAYS},
                                            {"SIZE", "size_bytes", COLUMN_LOW},
                                            {"FREES", "frees_bytes", COLUMN_HIGH},
                                            {"STATE", "state", COLUMN_ALWAYS},
                                            {"CLONES", "clones", COLUMN_MEDIUM},
                                            {0}};
    const char *name = in->argument[0] ? verb_name(in, in->argument[0]) : NULL;
    json_t *volume = name ? verb_find_volume(in, name, false) : NULL, *row;
    if (name && !volume)
        return -1;

    json_t *rows = verb_call(in, "GET", NULL, "/v1%s%s/snapshots?space=true",
                             name ? "/volumes/" : "", output_text(volume, "id"));
    size_t i;
    if (!rows)
        return -1;

    if (!name)
        warn_of_gaps(in, rows);
    if (in->option[VERB_JSON]) {
        output_json(rows);
        return 0;
    }

    json_array_foreach(rows, i, row)
        json_object_set_new(
            row, "title",
            json_sprintf("%s@%s", output_text(row, "volume"),
                         output_text(row, *output_text(row, "name") ? "name" : "id")));
    output_table(rows, columns);
    return 0;
}

static json_t *confirm_deletion(struct invocation *in, const char *title)
{
    struct snapshot_name name = snapshot_argument(title);
    json_t *snapshot = snapshot_get(in, &name, !in->option[VERB_YES]);
    char frees[64] = "";

    if (json_is_integer(json_object_get(snapshot, "frees_bytes")))
        snprintf(frees, sizeof frees, ", with %s that only it holds",
                 output_size(snapshot, "frees_bytes").s);

    if (!snapshot || verb_confirm(in, "destroys the snapshot %s of %s%s", title,
                                  output_text(snapshot, "created_at"), frees) < 0)
        return NULL;
    return snapshot;
}

static int delete_snapshot(struct invocation *in, const char *title, json_t *snapshot)
{
    json_t *reply = verb_call_if(in, snapshot_basis(in, snapshot), "DELETE", NULL,
                                 "/v1/volumes/%s/snapshots/%s%s",
                                 output_text(snapshot, "volume_id"), output_text(snapshot, "id"),
                                 in->option[VERB_DEFERRED] ? "?deferred=true" : "");
    if (json_is_true(json_object_get(reply, "deferred")))
        return output_result(in, reply, "hid the snapshot %s; it is freed with its last clone",
                             title);
    return output_result(in, reply, "deleted the snapshot %s", title);
}

static int delete_snapshots(struct invocation *in)
{
    return verb_delete_each(in, confirm_deletion, delete_snapshot);
}

/* The ranges are printed as they arrive, because there may be millions. */
struct diff {
    bool json;
    uint64_t offset, length; /* The range that is not printed yet. */
    uint64_t n_ranges, total_bytes;
};

static void flush_range(struct diff *d)
{
    if (d->length == 0)
        return;
    if (d->json)
        printf("%s\n  {\"offset\": %" PRIu64 ", \"length\": %" PRIu64 "}", d->n_ranges ? "," : "[",
               d->offset, d->length);
    else
        printf("%s%-16" PRIu64 " %" PRIu64 "\n", d->n_ranges ? "" : "OFFSET           LENGTH\n",
               d->offset, d->length);

    d->n_ranges++;
    d->total_bytes += d->length;
    d->length = 0;
}

/* Joins adjacent extents, also across pages of the reply, and prints each range that has ended. */
static void add_ranges(struct diff *d, json_t *extents)
{
    json_t *extent;
    size_t i;
    json_array_foreach(extents, i, extent) {
        uint64_t offset = (uint64_t)json_number_or(extent, "offset", 0);
        if (offset != d->offset + d->length) {
            flush_range(d);
            d->offset = offset;
        }
        d->length += (uint64_t)json_number_or(extent, "length", 0);
    }
}

static int diff_snapshots(struct invocation *in)
{
    struct snapshot_name from = snapshot_argument(in->argument[0]);
    struct snapshot_name to = snapshot_argument(in->argument[1]);
    struct diff d = {.json = in->option[VERB_JSON]};
    if (strcmp(from.volume, to.volume) != 0)
        options_fail("both snapshots must belong to the same volume");

    /* The requests use ids, which keep their meaning if a name is given to another snapshot. */
    json_t *older = snapshot_get(in, &from, false);
    json_t *newer = older ? snapshot_get(in, &to, false) : NULL;

    for (int64_t offset = 0; newer && offset >= 0;) {
        json_auto_t *page =
            cluster_call(&in->cluster, "GET", NULL, &in->why,
                         "/v1/volumes/%s/snapshots/%s/changes?since=%s&offset=%" PRId64,
                         output_text(newer, "volume_id"), output_text(newer, "id"),
                         output_text(older, "id"), offset);
        if (!page)
            return offset ? why_append(&in->why, "the list is incomplete") : -1;
        add_ranges(&d, json_object_get(page, "extents"));
        offset = json_number_or(page, "next_offset", -1);
    }
    if (!newer)
        return -1;

    flush_range(&d);
    if (d.json)
        puts(d.n_ranges ? "\n]" : "[]");
    else
        printf("%s changed in %" PRIu64 " range%s\n", units_size(d.total_bytes).s, d.n_ranges,
               d.n_ranges == 1 ? "" : "s");
    return 0;
}

int command_snapshot(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"create", "VOLUME[@NAME]", "Take a snapshot", create_snapshot, .run_list = create_snapshot,
         .options = {VERB_NO_FREEZE, VERB_JSON},
         .details =
             "The default name has the date and the time in UTC. "
             "If the volume is mounted on this host, its file systems are frozen for that "
             "instant. Otherwise the snapshot is like the disk after a power cut. "
             "A list, as in db,wal@monday, takes snapshots of up to 32 volumes at one instant."},
        {"list", "[VOLUME]", "List snapshots, oldest first", list_snapshots,
         .options = {VERB_JSON, VERB_WIDE},
         .details = "FREES is the space that deleting this snapshot alone would free on each "
                    "replica."},
        {"delete", "VOLUME@NAME...", "Delete snapshots", delete_snapshots,
         .run_list = together_delete, .options = {VERB_YES, VERB_DEFERRED, VERB_JSON},
         .details =
             "VOLUME may be a list whose snapshots were taken together, as in db,wal@monday."},
        {"diff", "VOLUME@OLD VOLUME@NEW", "List the ranges that changed between two snapshots",
         diff_snapshots, .options = {VERB_JSON},
         .details = "Offsets and lengths are in bytes. A range that was written, zeroed or trimmed "
                    "counts as changed, even if its contents are the same."},
    };
    return verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
}
