/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd schedule (docs/guide/schedules.md). */
#include <errno.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/util/parse.h"
#include "tools/manage/output.h"

/* Returns the id of the volume that the first argument names, or NULL. */
static const char *find_volume_id(struct invocation *in)
{
    verb_name(in, in->argument[0]);
    json_t *found = verb_call(in, "GET", NULL, "/v1/volumes?name=%s", in->argument[0]);
    if (found && json_array_size(found) == 0)
        because(&in->why, "there is no volume %s; qbd volume list%s lists the volumes",
                in->argument[0], in->cluster.option);
    return json_text_or(json_array_get(found, 0), "id", NULL);
}

/* A manager has another working directory. The path need not exist on this host. */
static json_t *absolute_path(struct invocation *in, const char *path)
{
    char dir[PATH_MAX], joined[2 * PATH_MAX];
    if (!path)
        return NULL;
    if (!path[0] || path[0] == '/' || strstr(path, "://"))
        return json_lossy_string(path);
    if (!getcwd(dir, sizeof dir))
        verb_misused(in, "cannot resolve %s: %s; use an absolute path", path, strerror(errno));
    snprintf(joined, sizeof joined, "%s/%s", dir, path);
    return json_lossy_string(joined);
}

static json_t *request_of(struct invocation *in)
{
    const char *every = in->option[VERB_EVERY], *keep = in->option[VERB_KEEP];
    const char *rate = in->option[VERB_RATE];
    uint64_t every_ns, n_keep, rate_bytes = 0;
    if (!every || !keep)
        verb_misused(in, "--every and --keep are required, as in --every 1h --keep 24");
    if (parse_duration(every, &every_ns) < 0 || every_ns == 0 || every_ns % NS_PER_S)
        verb_misused(
            in, "\"%s\" is not a valid interval: use a whole number with s, m, h or d, such as 1h",
            every);
    if (keep[strspn(keep, "0123456789")] || parse_size(keep, &n_keep) < 0 || n_keep == 0)
        verb_misused(in, "--keep needs a number that is at least 1, not \"%s\"", keep);
    if (rate && (parse_size(rate, &rate_bytes) < 0 || rate_bytes == 0))
        verb_misused(in, "\"%s\" is not a valid rate: use bytes per second, such as 50M", rate);
    if (!in->option[VERB_BACKUP] && (rate || in->option[VERB_KEY_FILE]))
        verb_misused(in, "--key-file and --rate need --backup");
    json_t *target = absolute_path(in, in->option[VERB_BACKUP]);
    json_t *key_file = absolute_path(in, in->option[VERB_KEY_FILE]);
    return json_pack("{s:s, s:I, s:o*, s:o*, s:I}", "every", every, "keep",
                     (json_int_t)min_u64(n_keep, INT64_MAX), "target", target, "key_file", key_file,
                     "rate_bytes", (json_int_t)min_u64(rate_bytes, INT64_MAX));
}

static int set_schedule(struct invocation *in)
{
    json_t *request = request_of(in);
    json_array_append_new(in->replies, request);
    const char *id = find_volume_id(in);
    if (!id)
        return -1;
    json_t *reply = verb_call(in, "PUT", json_incref(request), "/v1/volumes/%s/schedule", id);
    const char *target = json_text_or(reply, "target", "");
    return output_result(in, reply,
                         "%s gets a snapshot every %s%s%s, and the newest %s are kept; the next "
                         "run is at %s, and qbd schedule list%s shows its result",
                         in->argument[0], json_text_or(reply, "every", ""),
                         *target ? " with a backup in " : "", target, in->option[VERB_KEEP],
                         json_text_or(reply, "next_at", ""), in->cluster.option);
}

static int list_schedules(struct invocation *in)
{
    static const struct column columns[] = {{"VOLUME", "volume"},
                                            {"EVERY", "every"},
                                            {"KEEP", "keep"},
                                            {"STATE", "state"},
                                            {"LAST SNAPSHOT", "last_snapshot_at"},
                                            {"LAST BACKUP", "last_backup_at"},
                                            {"NEXT", "next_at"},
                                            {"TARGET", "target"},
                                            {0}};
    size_t i;
    json_t *s;
    if (output_list(in, "/v1/schedules", columns) < 0)
        return -1;
    json_array_foreach(json_array_get(in->replies, 0), i, s)
        if (!in->option[VERB_JSON] && json_text_or(s, "error", NULL))
            printf("\n%s: %s\n", json_text_or(s, "volume", ""), json_text_or(s, "error", ""));
    return 0;
}

static int delete_schedule(struct invocation *in)
{
    const char *id = find_volume_id(in);
    return output_result(in,
                         id ? verb_call(in, "DELETE", NULL, "/v1/volumes/%s/schedule", id) : NULL,
                         "deleted the schedule of %s; its snapshots and backups stay until you "
                         "delete them",
                         in->argument[0]);
}

int command_schedule(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"set", "VOLUME", "Take snapshots and backups of a volume regularly", set_schedule,
         .options = TAKES(JSON) | TAKES(EVERY) | TAKES(KEEP) | TAKES(BACKUP) | TAKES(KEY_FILE) |
                    TAKES(RATE),
         .details =
             "The command replaces all options of an existing schedule. After each new snapshot "
             "and backup, the schedule deletes its own oldest ones.\n\n"
             "The leading manager makes the backups. The directory and the key file must therefore "
             "be available on the host of each manager. For S3, the managers read the AWS_* "
             "variables from /etc/qbd/backup.env."},
        {"list", "", "List the schedules and their last results", list_schedules,
         .options = TAKES(JSON)},
        {"delete", "VOLUME", "End a schedule, and keep its snapshots and backups", delete_schedule,
         .options = TAKES(JSON)},
    };
    return verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
}
