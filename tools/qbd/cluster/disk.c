/* SPDX-License-Identifier: Apache-2.0 */
/* The commands qbd disk and qbd rebuild (docs/guide/maintenance.md). The manager does the work.
 * These commands only request it and watch it, so they can be interrupted and repeated. */
#include "base/daemon/node_dir.h"
#include "tools/qbd/manage/output.h"
#include "tools/qbd/manage/progress.h"
#include "tools/qbd/manage/reduction.h"
#include "tools/host/command.h"

static int list_disks(struct invocation *in)
{
    static const struct column columns[] = {{"NAME", "name", COLUMN_ALWAYS},
                                            {"HOST", "host", COLUMN_HIGH},
                                            {"STATE", "state", COLUMN_ALWAYS},
                                            {"CAPACITY", "capacity_bytes", COLUMN_HIGH},
                                            {"USED", "used_bytes", COLUMN_MEDIUM},
                                            {"FILL", "fill_percent", COLUMN_HIGH},
                                            {"VOLUMES", "volumes", COLUMN_MEDIUM},
                                            {"CLASS", "class", COLUMN_MEDIUM},
                                            {"DEVICE", "device", COLUMN_MEDIUM},
                                            {"DIRECTORY", "directory", COLUMN_LOW},
                                            {"ID", "id", COLUMN_LOW},
                                            {0}};
    return output_list(in, "/v1/disks", columns);
}

static int show_disk(struct invocation *in)
{
    static const struct output_field fields[] = {{"name:", "name"},
                                                 {"id:", "id"},
                                                 {"host:", "host"},
                                                 {"address:", "address"},
                                                 {"directory:", "directory"},
                                                 {"device:", "device"},
                                                 {"serial:", "serial"},
                                                 {"class:", "class"},
                                                 {"state:", "state"},
                                                 {"error:", "error"},
                                                 {"capacity:", "capacity_bytes"},
                                                 {"used:", "used_bytes"},
                                                 {"fill:", "fill_percent"},
                                                 {0}};
    static const struct column columns[] = {{"VOLUME", "name", COLUMN_ALWAYS},
                                            {"USED", "used_bytes", COLUMN_HIGH},
                                            {"SNAPSHOT_USED", "snapshot_bytes", COLUMN_MEDIUM},
                                            {"HEALTH", "health", COLUMN_ALWAYS},
                                            {0}};

    json_t *disk = verb_call(in, "GET", NULL, "/v1/disks/%s", in->argument[0]);
    json_t *volumes = disk
                          ? verb_call(in, "GET", NULL, "/v1/volumes?hidden=true&poll=false&disk=%s",
                                      json_text_or(disk, "name", ""))
                          : NULL;
    return output_details(in, disk, fields, volumes, columns);
}

static int set_property(struct invocation *in)
{
    const char *disk = in->argument[0], *value = in->argument[2];
    if (strcmp(in->argument[1], "class") != 0)
        options_fail("unknown key \"%s\"; expected class", in->argument[1]);

    json_t *reply =
        reduction_call(in, NULL, "PATCH", json_pack("{ss}", "class", value), "/v1/disks/%s", disk);
    return output_result(in, reply, "%s has the class %s", disk, value);
}

/* Asks the manager to move all replicas off a disk. `action` is "drain" or "lost". */
static json_t *request(struct invocation *in, const char *disk, const char *action, bool dry_run)
{
    json_t *body = json_pack("{s:b}", "dry_run", dry_run);
    return dry_run ? verb_call(in, "POST", body, "/v1/disks/%s/%s", disk, action)
                   : reduction_call(in, NULL, "POST", body, "/v1/disks/%s/%s", disk, action);
}

static int end_dry_run(void)
{
    printf("this was a dry run; nothing was changed\n");
    return 0;
}

static int cancel(struct invocation *in, const char *disk, const char *action)
{
    if (in->option[VERB_DRY_RUN])
        options_fail("specify --cancel or --dry-run, not both");
    return output_result(in, verb_call(in, "DELETE", NULL, "/v1/disks/%s/%s", disk, action),
                         "the request is withdrawn; %s keeps its remaining replicas", disk);
}

static int drain_disk(struct invocation *in)
{
    const char *disk = in->argument[0];
    if (in->option[VERB_CANCEL])
        return cancel(in, disk, "drain");

    json_t *progress = request(in, disk, "drain", in->option[VERB_DRY_RUN]);
    if (!progress)
        return -1;

    progress_print_plan(progress);
    output_warnings(in->name, progress);
    if (in->option[VERB_DRY_RUN])
        return end_dry_run();
    if (in->option[VERB_NO_WAIT])
        return 0;

    if (progress_watch(in, progress, "disks", json_text_or(progress, "id", ""), "drain") < 0)
        return -1;
    printf("%s is drained; to remove it, run %s\n", disk,
           cluster_command(&in->cluster, "qbd disk remove %s", disk).s);
    return 0;
}

/* Returns the disk or NULL. If two disks have this name, the first request selects the old disk,
 * which the other one has replaced. */
static json_t *find_removable(struct invocation *in, const char *name)
{
    json_t *disk = verb_call(in, "GET", NULL, "/v1/disks/%s/lost", name);
    return disk ? verb_call(in, "GET", NULL, "/v1/disks/%s", json_text_or(disk, "id", "")) : NULL;
}

static int remove_disk(struct invocation *in)
{
    const char *disk = in->argument[0];
    bool force = in->option[VERB_FORCE];
    json_t *shown = NULL;
    if (force && !in->option[VERB_YES] && !(shown = find_removable(in, disk)))
        return -1;

    struct why loss;
    why_set(&loss,
            "gives up all replicas on %s (state: %s, volumes: %d) for good, even the last replica "
            "of a volume",
            disk, json_text(shown, "state"), (int)json_count(shown, "volumes"));
    const char *id = json_text_or(shown, "id", disk);
    struct reduction_options options = {
        .basis = verb_basis(in, shown, shown ? "state volumes" : "", "/v1/disks/%s", id),
        .loss = shown ? loss.text : NULL};

    json_t *reply = reduction_call(in, &options, "DELETE", NULL, "/v1/disks/%s%s", id,
                                   force ? "?force=true" : "");
    bool is_erasable = json_flag(reply, "erasable") && !in->cluster.local;
    return output_result(
        in, reply, "removed the disk %s; on its host, qbd cluster start stops its replica%s", disk,
        is_erasable ? ", erases its files if it is empty, and releases its drive"
                    : " and releases its drive; the disk is not erased, so qbd disk adopt can "
                      "bring it back, or qbd-replica erase can erase it");
}

int command_disk(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"add", "DRIVE", "Make a drive or directory of this host a disk",
         .command = command_disk_add},
        {"adopt", "DRIVE", "Run a disk of the cluster on this host", .command = command_disk_adopt},
        {"grow", "DISK", "Raise the capacity of a disk of this host", .command = command_disk_grow},
        {"list", "", "List the disks", list_disks, .options = {VERB_JSON, VERB_WIDE}},
        {"show", "DISK", "Show a disk, its drive and its volumes", show_disk,
         .options = {VERB_JSON, VERB_WIDE}},
        {"set", "DISK KEY VALUE", "Change a property of a disk", set_property,
         .options = {VERB_JSON, VERB_YES},
         .details =
             "Keys:\n  class  A name such as ssd, hdd or nvme; volumes of another class move away"},
        {"drain", "DISK", "Move all replicas off a disk", drain_disk,
         .options = {VERB_DRY_RUN, VERB_WIDE, VERB_NO_WAIT, VERB_CANCEL, VERB_QUIET, VERB_YES}},
        {"remove", "DISK", "Remove a drained disk from the cluster", remove_disk,
         .options = {VERB_FORCE, VERB_YES},
         .details = "Without --force, a disk is not removed while a volume has a replica on it."},
    };
    return verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
}

/* ---- qbd rebuild ---- */

static int rebuild(struct invocation *in)
{
    const char *disk = in->argument[0] ? in->argument[0] : in->option[VERB_LOST];
    if (!disk || (in->argument[0] && in->option[VERB_LOST]))
        options_fail("specify one lost disk; qbd disk list shows the names");
    verb_name(in, disk);

    if (in->option[VERB_CANCEL])
        return cancel(in, disk, "lost");

    /* A dry run gets the plan and the disk's id. Only the id is used from here on, because a new
     * disk may have the same name. */
    json_t *progress = request(in, disk, "lost", true);
    const char *id = json_text_or(progress, "id", "");
    if (!progress)
        return -1;

    progress_print_plan(progress);
    output_warnings(in->name, progress);
    if (in->option[VERB_DRY_RUN])
        return end_dry_run();

    progress = request(in, id, "lost", false);
    if (!progress || progress_watch(in, progress, "disks", id, "lost") < 0)
        return -1;

    /* The disk's host is read before the removal, because the advice below names it. */
    struct why cause;
    json_auto_t *shown = cluster_call(&in->cluster, "GET", NULL, &cause, "/v1/disks/%s", id);
    json_decref(cluster_call(&in->cluster, "DELETE", NULL, &cause, "/v1/disks/%s", id));
    if (in->cluster.api.status != 200 && in->cluster.api.status != 404)
        return why_set(&in->why,
                       "the replicas of %s are rebuilt, but its removal is not confirmed: %s; this "
                       "command is safe to repeat: %s",
                       disk, cause.text, cluster_command(&in->cluster, "qbd disk remove %s", id).s);

    printf("all replicas of %s are rebuilt, and the lost disk is removed\n", disk);
    if (!in->cluster.local && !node_runs_in_pod())
        printf("to release its drive, run qbd cluster start on %s\n",
               json_text_or(shown, "host", "its host"));
    return 0;
}

int command_rebuild(int argc, char **argv)
{
    static const struct verb verb = {
        "rebuild",
        "[DISK]",
        "Rebuild the replicas of a lost disk on other disks, and remove it",
        rebuild,
        .options = {VERB_LOST, VERB_DRY_RUN, VERB_WIDE, VERB_CANCEL, VERB_QUIET, VERB_YES},
        .details =
            "The volumes stay in service. DISK is a name or an id. If a new disk has taken "
            "over the name, it means the old disk. If you interrupt the command, the manager "
            "continues."};
    return verb_run(&verb, argc, argv);
}
