/* SPDX-License-Identifier: Apache-2.0 */
/* See display.h. */
#include "tools/qbd/volume/display.h"

#include <inttypes.h>

#include "tools/lib/admin/report.h"
#include "tools/qbd/manage/output.h"
#include "tools/qbd/volume/trash.h"

/* Returns HOST, or HOST(REMARK) if the attachment needs attention. */
static json_t *attachment_text(json_t *a)
{
    const char *host = json_text_or(a, "host", ""), *state = json_text_or(a, "state", "");
    if (strcmp(state, "connected") != 0 && strcmp(state, "idle") != 0 &&
        strcmp(state, "unknown") != 0)
        return json_sprintf("%s(%s)", host, state);
    return json_sprintf("%s%s", host,
                        json_is_false(json_object_get(a, "can_be_fenced")) ? "(cannot_be_fenced)"
                                                                           : "");
}

static json_t *attachment_texts(json_t *volume)
{
    json_t *texts = json_array(), *a;
    size_t i;
    json_array_foreach(json_object_get(volume, "attachments"), i, a)
        json_array_append_new(texts, attachment_text(a));
    return texts;
}

/* The id of a hidden snapshot means nothing to the user. */
static json_t *base_text(json_t *base)
{
    const char *origin = json_text_or(base, "volume", json_text(base, "volume_id"));
    const char *snapshot = json_text(base, "snapshot");
    return json_sprintf("%s%s%s", origin, *snapshot ? "@" : "", snapshot);
}

/* Returns the age of the newest backup for the list, or the reason why there is none. */
static json_t *backup_age_text(json_t *volume)
{
    const char *state = json_text(volume, "backup_state");
    if (!json_object_get(volume, "backup_age_seconds"))
        return *state && strcmp(state, "left_out") != 0 ? json_string(state) : json_null();

    uint64_t age_s = json_count(volume, "backup_age_seconds");
    const char *remark = strcmp(state, "missing") == 0 ? "(old)" : "";
    if (age_s >= 2 * 86400)
        return json_sprintf("%" PRIu64 "d%s", age_s / 86400, remark);
    if (age_s >= 3600)
        return json_sprintf("%" PRIu64 "h%s", age_s / 3600, remark);
    return json_sprintf("%" PRIu64 "m%s", age_s / 60, remark);
}

/* Adds the texts that the table and the fields show for attachments, base and rewrite. */
static void add_texts(json_t *volume)
{
    json_t *base = json_object_get(volume, "base");
    const char *rewrite = json_text_or(volume, "job", NULL);
    json_object_set_new(volume, "attached_text", attachment_texts(volume));
    if (json_text_or(volume, "writer", NULL))
        json_object_set_new(
            volume, "writer_text",
            json_sprintf("%s%s", json_text(volume, "writer"),
                         json_flag(volume, "writer_connected") ? "" : "(not_connected)"));
    if (json_number_or(volume, "barred_writers", 0) > 0)
        json_object_set_new(
            volume, "barred_text",
            json_sprintf("%" PRId64
                         "; the refusal that each gets has the command that allows it again",
                         json_number_or(volume, "barred_writers", 0)));
    json_object_set(volume, "rollback_text",
                    json_object_get(json_object_get(volume, "rollback"), "message"));

    int64_t n_connections = json_number_or(volume, "connections", 0);
    /* A front end with very many volumes names only the clients of the busiest ones. */
    if (n_connections > 0 && json_array_size(json_object_get(volume, "connected")) == 0)
        json_put_count(volume, "connected", (uint64_t)n_connections);

    if (json_is_object(base))
        json_object_set_new(volume, "base_text", base_text(base));
    json_put_count(volume, "snapshots", (uint64_t)output_count_snapshots(volume));

    json_object_set_new(volume, "health_text",
                        json_sprintf("%s%s%s", json_text_or(volume, "health", ""),
                                     rewrite ? "," : "", rewrite ? rewrite : ""));
}

#define LISTED_DISKS_MAX 5u /* The list only counts the disks of a volume that has more. */

/* Returns the names of the disks, or their number. Both show the disks that do not serve. */
static json_t *disks_text(json_t *volume)
{
    json_t *disks = json_object_get(volume, "disks"), *texts = json_array(), *disk;
    size_t i, n = json_array_size(disks), n_unavailable = 0;

    json_array_foreach(disks, i, disk) {
        const char *name = json_is_string(disk) ? json_string_value(disk) : "";
        bool is_unavailable = json_has_text(json_object_get(volume, "unavailable_disks"), name);
        n_unavailable += is_unavailable;
        json_array_append_new(texts,
                              json_sprintf("%s%s", name, is_unavailable ? "(unavailable)" : ""));
    }
    if (n <= LISTED_DISKS_MAX)
        return texts;

    json_decref(texts);
    return n_unavailable > 0 ? json_sprintf("%zu/%zu", n - n_unavailable, n)
                             : json_integer((json_int_t)n);
}

int display_list_volumes(struct invocation *in)
{
    struct column columns[] = {{"NAME", "name", COLUMN_ALWAYS},
                               {"SIZE", "size_bytes", COLUMN_ALWAYS},
                               {"USED", "used_bytes", COLUMN_MEDIUM},
                               {"SNAPSHOTS", "snapshots", COLUMN_MEDIUM},
                               {"SNAPSHOT_USED", "snapshot_bytes", COLUMN_LOW},
                               {"HEALTH", "health_text", COLUMN_ALWAYS},
                               {"ATTACHED_TO", "attached_text", COLUMN_ALWAYS},
                               {"CONNECTED", "connected", COLUMN_MEDIUM},
                               {"BASE", "base_text", COLUMN_LOW},
                               {"CLASS", "effective_class", COLUMN_LOW},
                               {"SCHEDULE", "schedules", COLUMN_MEDIUM},
                               {"LAST_BACKUP", "backup_age_text", COLUMN_HIGH},
                               {"DISKS", "disks", COLUMN_MEDIUM},
                               {0}, /* For the erasure code, if a volume has one. */
                               {0}, /* For the writer, likewise. */
                               {0}};
    const char *name = in->argument[0];
    if (name && (in->option[VERB_TRASH] || in->option[VERB_ALL]))
        options_fail("--all and --trash take no name");
    if (in->option[VERB_TRASH])
        return trash_list(in);

    json_t *volume,
        *all = name ? verb_call(in, "GET", NULL, "/v1/volumes?name=%s", verb_name(in, name))
                    : verb_call(in, "GET", NULL, "/v1/volumes%s",
                                in->option[VERB_ALL] ? "?hidden=true" : "");
    size_t i;
    if (!all)
        return -1;

    if (in->option[VERB_JSON]) {
        output_json(all);
        return 0;
    }

    bool has_erasure = false, has_writer = false;
    json_array_foreach(all, i, volume) {
        add_texts(volume);
        has_erasure |= json_text_or(volume, "erasure", NULL) != NULL;
        has_writer |= json_text_or(volume, "writer", NULL) != NULL;
        json_object_set_new(volume, "disks", disks_text(volume));
        json_object_set_new(volume, "backup_age_text", backup_age_text(volume));
    }

    struct column *optional = &columns[ARRAY_LEN(columns) - 3];
    if (has_erasure)
        *optional++ = (struct column){"ERASURE", "erasure", COLUMN_MEDIUM};
    if (has_writer)
        *optional = (struct column){"WRITER", "writer_text", COLUMN_HIGH};
    output_table(all, columns);
    return 0;
}

static json_t *limit_text(const struct property *p, json_t *volume)
{
    int64_t limit = json_number_or(volume, p->member, 0);
    if (limit == 0)
        return json_string("no limit");
    return p->type == PROPERTY_SIZE ? json_sprintf("at most %s/s", output_size(volume, p->member).s)
                                    : json_sprintf("at most %" PRId64, limit);
}

static void print_properties(json_t *volume)
{
    for_each_property(p) {
        bool is_unset = (p->traits & PROPERTY_OF_CLAIM) && !*json_text(volume, p->member);
        if (!p->heading || is_unset)
            continue;
        if (p->traits & PROPERTY_RATE_LIMIT)
            json_object_set_new(volume, p->member, limit_text(p, volume));

        char heading[NAME_MAX_BYTES];
        snprintf(heading, sizeof heading, "%s:", p->heading);
        output_fields(volume, (struct output_field[]){{heading, p->member}, {0}});
    }
}

static void add_locality_texts(struct invocation *in, json_t *volume)
{
    static const char *const texts[][2] = {
        {"off", "off"},
        {"local", "on"},
        {"erasure", "none, because no host has a whole copy"},
        {"no_host", "on; it acts when a single, running storage host uses the volume"},
        {"waiting", "on; it waits until the host has used the volume for some time"},
        {"paused", "on; it waits for repairs or for rebalancing, or the setting rebalance is off"},
        {"moving", "on; a replica is moving to the host"},
        {"no_place", "on; no disk of the host can take more of the volume now"}};
    json_t *share = json_object_get(volume, "local_share");

    for (size_t i = 0; i < ARRAY_LEN(texts); i++)
        if (strcmp(json_text_or(volume, "locality_state", ""), texts[i][0]) == 0)
            json_put_text(volume, "locality_text", texts[i][1]);

    uint64_t wait_ns;
    if (json_text_is(volume, "locality_state", "waiting") &&
        verb_get_duration(in, "heal-after", &wait_ns) == 0)
        json_object_set_new(volume, "locality_text",
                            json_sprintf("on; it waits until the host has used the volume for %s",
                                         output_duration(wait_ns).s));

    if (json_is_number(share) && !json_text_is(volume, "locality_state", "no_host"))
        json_object_set_new(volume, "local_text",
                            json_sprintf("%.0f %% on %s", 100 * json_number_value(share),
                                         json_text_or(volume, "local_host", "")));
}

static void add_backup_text(json_t *volume)
{
    json_t *backup = json_object_get(volume, "last_backup");
    json_t *schedules = json_object_get(volume, "schedules");

    if (json_array_size(schedules) > 0)
        json_object_set(volume, "schedule_text", schedules);
    else if (schedules)
        json_put_text(volume, "schedule_text",
                      json_flag(volume, "default_schedule") ? "none"
                                                            : "none; default-schedule is off");

    if (json_text_is(volume, "backup_state", "waiting"))
        json_put_text(volume, "backup_text", "none yet");
    else if (json_text_is(volume, "backup_state", "missing"))
        json_put_text(volume, "backup_text", "none");
    if (json_is_object(backup))
        json_object_set_new(volume, "backup_text",
                            json_sprintf("%s of %s, in %s, made on %s",
                                         json_text(backup, "snapshot"),
                                         json_text(backup, "created_at"),
                                         json_text(backup, "target"), json_text(backup, "host")));
}

/* Leaves out how the volume works inside, and the features that it does not use. */
static void drop_internal_fields(json_t *volume)
{
    json_object_del(volume, "holder");
    json_object_del(volume, "part_count");
    if (!json_flag(volume, "secondary"))
        json_object_del(volume, "secondary");
    if (!json_flag(volume, "csi"))
        json_object_del(volume, "csi");
    if (!json_flag(volume, "multi_writer"))
        json_object_del(volume, "multi_writer");
}

static void print_members(json_t *volume, bool shows_all)
{
    json_t *members = json_object_get(volume, "members"), *m;
    size_t i;
    bool has_roles = shows_all;

    json_array_foreach(members, i, m) {
        if (json_flag(m, "parity"))
            json_object_set_new(m, "role", json_sprintf("%s (parity)", json_text(m, "role")));
        has_roles |= !json_text_is(m, "role", "voter");
    }

    struct column columns[8] = {{"DISK", "disk", COLUMN_ALWAYS}, {"HOST", "host", COLUMN_MEDIUM}};
    size_t n = 2;
    if (has_roles)
        columns[n++] = (struct column){"ROLE", "role", COLUMN_HIGH};
    columns[n++] = (struct column){"STATE", "state", COLUMN_ALWAYS};
    /* Log positions can be compared only between the replicas of one part. */
    if (shows_all && json_number_or(volume, "part_count", 1) > 1)
        columns[n++] = (struct column){"PARTS", "part_count", COLUMN_LOW};
    else if (shows_all)
        columns[n++] = (struct column){"POSITION", "position", COLUMN_LOW};
    columns[n++] = (struct column){"BEHIND_BY", "behind", COLUMN_HIGH};
    columns[n++] = (struct column){"TO_COPY", "resync_left_bytes", COLUMN_HIGH};

    output_table(members, columns);
}

static void print_attachments(json_t *volume)
{
    static const struct column columns[] = {{"ATTACHED_TO", "host", COLUMN_ALWAYS},
                                            {"STATE", "state", COLUMN_ALWAYS},
                                            {"SHARED", "shared", COLUMN_MEDIUM},
                                            {"CAN_BE_FENCED", "can_be_fenced", COLUMN_HIGH},
                                            {0}};
    json_t *all = json_object_get(volume, "attachments"), *a;
    size_t i;
    if (json_array_size(all) == 0)
        return;

    json_array_foreach(all, i, a)
        json_object_set_new(a, "shared", json_boolean(!json_text_or(volume, "attached_to", NULL)));
    putchar('\n');
    output_table(all, columns);
}

int display_show_volume(struct invocation *in)
{
    static const struct output_field fields[] = {{"name:", "name"},
                                                 {"id:", "id"},
                                                 {"size:", "size_bytes"},
                                                 {"sector size:", "sector_size_bytes"},
                                                 {"used:", "used_bytes"},
                                                 {"snapshots:", "snapshots"},
                                                 {"in snapshots:", "snapshot_bytes"},
                                                 {"in witnesses:", "witness_bytes"},
                                                 {"erasure code:", "erasure"},
                                                 {"on all disks:", "raw_bytes"},
                                                 {"temporary:", "temporary_bytes"},
                                                 {"base:", "base_text"},
                                                 {"schedule:", "schedule_text"},
                                                 {"last backup:", "backup_text"},
                                                 {"job:", "job"},
                                                 {"rollback:", "rollback_text"},
                                                 {"health:", "health"},
                                                 {"redundancy:", "redundancy"},
                                                 {"parts:", "part_count"},
                                                 {"attached to:", "attached_text"},
                                                 {"writer:", "writer_text"},
                                                 {"barred:", "barred_text"},
                                                 {"local share:", "local_text"},
                                                 {"locality:", "locality_text"},
                                                 {"holder:", "holder"},
                                                 {"connections:", "connections"},
                                                 {"connected:", "connected"},
                                                 {"secondary:", "secondary"},
                                                 {0}};
    if (cluster_open(&in->cluster, &in->where, &in->why) < 0)
        return -1;
    json_t *volume = report_volume(&in->cluster, in->argument[0], &in->why);
    if (!volume)
        return -1;

    json_array_append_new(in->replies, volume);
    if (in->option[VERB_JSON]) {
        output_json(volume);
        return 0;
    }

    add_texts(volume);
    add_locality_texts(in, volume);
    add_backup_text(volume);
    json_object_set(volume, "class", json_object_get(volume, "effective_class"));
    if (!in->option[VERB_WIDE])
        drop_internal_fields(volume);

    output_fields(volume, fields);
    print_properties(volume);

    putchar('\n');
    print_members(volume, in->option[VERB_WIDE]);
    print_attachments(volume);

    json_auto_t *problems = output_fold_problems(json_object_get(volume, "problems"));
    output_problems(stdout, problems);
    return 0;
}
