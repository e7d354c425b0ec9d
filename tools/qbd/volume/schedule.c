/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd schedule (docs/guide/backup.md). */
#include "tools/qbd/volume/schedule.h"

#include <errno.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/process/shell.h"
#include "base/util/parse.h"
#include "tools/backup/known_targets.h"
#include "tools/backup/new_target.h"
#include "tools/qbd/manage/output.h"
#include "tools/qbd/manage/reduction.h"
#include "tools/qbd/manage/volume_list.h"

/* Returns the ids of the volumes in the first argument, which the invocation owns, or NULL. */
static json_t *find_volume_ids(struct invocation *in)
{
    struct volume_list list = volume_list_argument(in, in->argument[0], LIST_WITHOUT_SNAPSHOT);
    json_t *volumes = volume_list_find(in, &list, true);
    json_t *ids = volumes ? volume_list_ids(volumes) : NULL;
    json_array_append_new(in->replies, ids);
    return ids;
}

/* Makes the path absolute, because a manager has another working directory. The path need not exist
 * on this host. */
static json_t *absolute_path(const char *path)
{
    char dir[PATH_MAX], joined[2 * PATH_MAX];
    if (!path)
        return NULL;
    if (!path[0] || path[0] == '/' || strstr(path, "://"))
        return json_lossy_string(path);

    if (!getcwd(dir, sizeof dir))
        options_fail("cannot resolve %s: %s; use an absolute path", path, strerror(errno));
    snprintf(joined, sizeof joined, "%s/%s", dir, path);
    return json_lossy_string(joined);
}

/* A wrong name would become a valid, absolute path. A target that exists keeps its name. */
static void check_target_name(const char *target)
{
    char config[PATH_MAX + sizeof REPO_CONFIG_KEY];
    struct why why;
    if (!target || strstr(target, "://") || new_target_check_name(target, &why) == 0)
        return;

    snprintf(config, sizeof config, "%s/" REPO_CONFIG_KEY, target);
    if (access(config, F_OK) < 0)
        options_fail("%s", why.text);
}

static const char *schedule_name(struct invocation *in)
{
    const char *template = in->option[VERB_TEMPLATE], *name = in->option[VERB_SCHEDULE];
    if (template && (in->argument[0] || name))
        options_fail("--template takes neither a volume nor --name; a volume gets a template's "
                     "schedule from qbd volume set NAME[,NAME...] schedule TEMPLATE");
    if (!template && !in->argument[0])
        options_fail("an argument is missing; expected %s VOLUME, or --template NAME", in->name);
    return verb_name(in, template ? template : name ? name : "default");
}

static json_t *request_of(struct invocation *in)
{
    const char *every = in->option[VERB_EVERY], *keep = in->option[VERB_KEEP];
    const char *at = in->option[VERB_AT];
    uint64_t every_ns, rate_bytes = in->number.rate_bytes;
    json_int_t n_backups = (json_int_t)in->number.keep_backups;

    if (!every || !keep)
        options_fail("--every and --keep are required, as in --every 1h --keep 24");
    if (parse_duration(every, &every_ns) < 0 || every_ns == 0 || every_ns % NS_PER_S)
        options_fail(
            "\"%s\" is not a valid interval: use a whole number with s, m, h or d, such as 1h",
            every);
    json_int_t n_keep = (json_int_t)options_number("keep", keep, 1, INT64_MAX);

    bool has_key = in->option[VERB_KEY_FILE], no_encryption = in->option[VERB_NO_ENCRYPTION];
    if (!in->option[VERB_BACKUP] && (rate_bytes || n_backups || has_key || no_encryption))
        options_fail("--keep-backups, --key-file, --no-encryption and --rate need --backup");
    if (has_key && no_encryption)
        options_fail("--key-file and --no-encryption exclude each other");
    check_target_name(in->option[VERB_BACKUP]);

    json_t *target = absolute_path(in->option[VERB_BACKUP]);
    json_t *key_file = absolute_path(in->option[VERB_KEY_FILE]);
    return json_pack(
        "{ss sI so* so* sI so* so* so*}", "every", every, "keep", n_keep, "target", target,
        "key_file", key_file, "rate_bytes", (json_int_t)min_u64(rate_bytes, INT64_MAX),
        "keep_backups", n_backups ? json_integer(n_backups) : NULL, "at",
        at ? json_lossy_string(at) : NULL, "no_encryption", no_encryption ? json_true() : NULL);
}

static json_t *find_named(json_t *all, const char *name)
{
    json_t *each;
    size_t i;
    json_array_foreach(all, i, each)
        if (json_text_is(each, "name", name))
            return each;
    return NULL;
}

static bool exists_without_encryption(const char *target)
{
    struct repo repo;
    struct why ignored;
    known_targets_load_credentials(target);
    bool is_open = repo_open(&repo, target, NULL, NULL, &ignored) == 0;
    repo_close(&repo);
    return is_open;
}

/* Sets a schedule or a template. The manager takes a target in S3 for a new one if the cluster has
 * not used it. If it exists all the same, its first backup has already made the choice. */
static json_t *put_settings(struct invocation *in, json_t *request, const char *path)
{
    json_t *reply = reduction_call(in, NULL, "PUT", json_incref(request), "%s", path);
    bool needs_choice = !reply && strcmp(in->cluster.api.code, "encryption_not_chosen") == 0;
    if (!needs_choice || !exists_without_encryption(json_text(request, "target")))
        return reply;

    json_put_flag(request, "no_encryption", true);
    return reduction_call(in, NULL, "PUT", json_incref(request), "%s", path);
}

static int set_template(struct invocation *in, const char *name, json_t *request)
{
    char path[API_PATH_BYTES];
    snprintf(path, sizeof path, "/v1/schedule-templates/%s", name);
    json_t *reply = put_settings(in, request, path);
    int n = (int)json_number_or(reply, "volumes", 0);
    return output_result(
        in, reply, "set the template %s, which %d volume%s; a new volume gets it with %s", name, n,
        n == 1 ? " follows" : "s follow", shell_command("qbd volume create --schedule %s", name).s);
}

static int set_schedule(struct invocation *in)
{
    const char *name = schedule_name(in);
    json_t *request = request_of(in);
    json_array_append_new(in->replies, request);
    if (in->option[VERB_TEMPLATE])
        return set_template(in, name, request);

    json_t *ids = find_volume_ids(in);
    const char *id = json_string_value(json_array_get(ids, 0));
    json_t *all = id ? verb_call(in, "GET", NULL, "/v1/schedules?volume_id=%s", id) : NULL;
    char backups[PATH_MAX] = "";
    json_t *old = find_named(all, name);
    if (!all)
        return -1;

    if (json_array_size(ids) > 1 || json_object_get(old, "volume_ids"))
        json_object_set(request, "volume_ids", ids);

    char path[API_PATH_BYTES];
    snprintf(path, sizeof path, "/v1/volumes/%s/schedule?name=%s", id, name);
    json_t *reply = put_settings(in, request, path);

    if (reply && json_object_get(old, "template"))
        fprintf(stderr, "%s: warning: the schedule no longer follows the template %s\n", in->name,
                name);
    if (in->option[VERB_BACKUP])
        snprintf(backups, sizeof backups, ", and %d as backups in %s",
                 (int)json_number_or(reply, "keep_backups", 0), json_text_or(reply, "target", ""));

    return output_result(in, reply,
                         "the schedule %s takes a snapshot of %s every %s, and keeps the newest "
                         "%s%s; the next regular run is at %s, and %s shows the results",
                         name, in->argument[0], json_text_or(reply, "every", ""),
                         in->option[VERB_KEEP], backups, json_text_or(reply, "next_at", ""),
                         cluster_command(&in->cluster, "qbd schedule list").s);
}

int schedule_follow_template(struct invocation *in, const char *volume, const char *template)
{
    json_t *ids = find_volume_ids(in);
    const char *id = json_string_value(json_array_get(ids, 0));
    json_t *other, *all = id ? verb_call(in, "GET", NULL, "/v1/schedules?volume_id=%s", id) : NULL;
    if (!all)
        return -1;

    json_t *body = json_array_size(ids) > 1 ? json_pack("{sO}", "volume_ids", ids) : NULL;
    json_t *reply = reduction_call(in, &(struct reduction_options){.names_nothing = true}, "PUT",
                                   body, "/v1/volumes/%s/schedule?template=%s", id, template);

    size_t i;
    json_array_foreach(reply ? all : NULL, i, other)
        if (!json_text_is(other, "name", template) && !json_flag(other, "by_default"))
            fprintf(stderr, "%s: warning: the schedule %s also continues; %s ends it\n", in->name,
                    json_text(other, "name"),
                    cluster_command(&in->cluster, "qbd schedule delete %s --name %s", volume,
                                    json_text(other, "name"))
                        .s);
    return output_result(in, reply, "%s follows the template %s; %s shows its runs", volume,
                         template, cluster_command(&in->cluster, "qbd schedule list").s);
}

static int list_templates(struct invocation *in)
{
    static const struct column columns[] = {{"NAME", "name", COLUMN_ALWAYS},
                                            {"EVERY", "every", COLUMN_ALWAYS},
                                            {"AT", "at", COLUMN_MEDIUM},
                                            {"KEEP", "keep", COLUMN_HIGH},
                                            {"BACKUPS", "keep_backups", COLUMN_MEDIUM},
                                            {"VOLUMES", "volumes", COLUMN_HIGH},
                                            {"TARGET", "target", COLUMN_LOW},
                                            {0}};
    return output_list(in, "/v1/schedule-templates", columns);
}

static int list_schedules(struct invocation *in)
{
    static const struct column columns[] = {{"VOLUME", "volume", COLUMN_ALWAYS},
                                            {"NAME", "name", COLUMN_ALWAYS},
                                            {"EVERY", "every", COLUMN_HIGH},
                                            {"KEEP", "keep", COLUMN_HIGH},
                                            {"BACKUPS", "keep_backups", COLUMN_LOW},
                                            {"STATE", "state", COLUMN_ALWAYS},
                                            {"LAST_SNAPSHOT", "last_snapshot_at", COLUMN_MEDIUM},
                                            {"LAST_BACKUP", "last_backup_at", COLUMN_MEDIUM},
                                            {"NEXT", "next_at", COLUMN_LOW},
                                            {"TARGET", "target", COLUMN_LOW},
                                            {"TEMPLATE", "template", COLUMN_LOW},
                                            {0}};
    size_t i;
    json_t *s;
    if (in->option[VERB_TEMPLATES])
        return list_templates(in);

    json_t *all = verb_call(in, "GET", NULL, "/v1/schedules");
    json_auto_t *rows = json_deep_copy(all);
    json_array_foreach(in->option[VERB_JSON] ? NULL : rows, i, s)
        json_object_set(s, "volume", json_object_get(s, "volumes"));

    if (output_rows(in, rows, columns) < 0)
        return -1;

    json_array_foreach(all, i, s)
        if (!in->option[VERB_JSON] && json_text_or(s, "error", NULL))
            printf("\n%s, %s: %s\n", json_text_or(s, "volume", ""), json_text_or(s, "name", ""),
                   json_text_or(s, "error", ""));
    return 0;
}

static int delete_schedule(struct invocation *in)
{
    const char *name = schedule_name(in);
    if (in->option[VERB_TEMPLATE])
        return output_result(in, verb_call(in, "DELETE", NULL, "/v1/schedule-templates/%s", name),
                             "deleted the template %s; the schedules of its volumes continue, and "
                             "no new volume can name it",
                             name);

    json_t *ids = find_volume_ids(in);
    const char *id = json_string_value(json_array_get(ids, 0));
    json_t *old =
        id ? verb_call(in, "GET", NULL, "/v1/volumes/%s/schedule?name=%s", id, name) : NULL;
    if (!old)
        return -1;

    for (size_t i = 1; i < json_array_size(ids); i++)
        if (!json_has_text(json_object_get(old, "volume_ids"),
                           json_string_value(json_array_get(ids, i))))
            return why_set(&in->why, "the volumes %s do not share the schedule %s; see %s",
                           in->argument[0], name,
                           cluster_command(&in->cluster, "qbd schedule list").s);

    return output_result(
        in, reduction_call(in, NULL, "DELETE", NULL, "/v1/volumes/%s/schedule?name=%s", id, name),
        "deleted the schedule %s of %s; its snapshots and backups stay until you "
        "delete them",
        name, in->argument[0]);
}

static int resume_schedules(struct invocation *in)
{
    if (!in->option[VERB_ALL_SCHEDULES])
        options_fail("add --all, because the pause covers all schedules");

    json_t *reply = verb_call(in, "DELETE", NULL, "/v1/backup-pause%s",
                              in->option[VERB_FORCE] ? "?force=true" : "");
    return output_result(in, reply, "%s",
                         json_flag(reply, "changed")
                             ? "resumed the backups; this cluster writes to its targets again"
                             : "the backups are not paused; nothing was changed");
}

int command_schedule(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"set", "[VOLUME]", "Take snapshots and backups of a volume regularly", set_schedule,
         .options = {VERB_JSON, VERB_EVERY, VERB_KEEP, VERB_BACKUP, VERB_KEY_FILE,
                     VERB_NO_ENCRYPTION, VERB_RATE, VERB_SCHEDULE, VERB_AT, VERB_KEEP_BACKUPS,
                     VERB_YES, VERB_TEMPLATE},
         .details =
             "The command replaces all options of the schedule with the same --name. After each "
             "new snapshot "
             "and backup, the schedule deletes its own oldest ones. "
             "A list, as in db,wal, gets snapshots of one instant. "
             "With --template, it sets a template for new volumes, and their schedules follow "
             "it.\n\n"
             "The leading manager makes the backups. The directory and the key file must therefore "
             "be available on the host of each manager. For S3, the managers read the AWS_* "
             "variables from /etc/qbd/backup.env, and a new target needs --key-file or "
             "--no-encryption."},
        {"list", "", "List the schedules and their last results", list_schedules,
         .options = {VERB_JSON, VERB_WIDE, VERB_TEMPLATES}},
        {"delete", "[VOLUME]", "End a schedule, and keep its snapshots and backups",
         delete_schedule, .options = {VERB_JSON, VERB_SCHEDULE, VERB_YES, VERB_TEMPLATE}},
        {"resume", "", "End the pause of the backups after the restore of a cluster",
         resume_schedules, .options = {VERB_JSON, VERB_ALL_SCHEDULES, VERB_FORCE},
         .details = "After qbd backup restore --all, the cluster writes to no target. Do not "
                    "resume a cluster that you have restored only as a test. --force goes on "
                    "without the volumes that the restore has not brought back."},
    };
    return verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
}
