/* SPDX-License-Identifier: Apache-2.0 */
/* Describes the plan and the result of qbd backup restore --all. */
#include <unistd.h>

#include "base/proto/disk_class.h"
#include "tools/qbd/backup/command_internal.h"
#include "tools/qbd/manage/output.h"

static json_t *describe_volume(const struct planned_volume *v)
{
    static const char *const states[] = {[PLANNED_PENDING] = "pending",
                                         [PLANNED_RESTORED] = "restored",
                                         [PLANNED_NO_BACKUP] = "no_backup",
                                         [PLANNED_FAILED] = "failed"};
    return json_pack("{ss ss so? sO*}", "name", v->name, "state", states[v->state], "backup",
                     v->backup ? backup_describe(v->backup) : NULL, "error", v->error);
}

/* Returns the newest backup of each volume that the restore leaves out, such as a deleted one. */
static json_t *list_other_backups(const struct cluster_plan *p)
{
    json_auto_t *by_lineage = json_object();
    for (const struct backup *b = p->backups->backup; b < p->backups->backup + p->backups->n; b++)
        if (backup_is_loaded(b) || !json_object_get(by_lineage, HEX(b->lineage).s))
            json_object_set_new(by_lineage, HEX(b->lineage).s, backup_describe(b));

    for (const struct planned_volume *v = p->volume; v < p->volume + p->n; v++)
        if (v->backup)
            json_object_del(by_lineage, HEX(v->backup->lineage).s);

    json_t *others = json_array(), *newest;
    const char *lineage;
    json_object_foreach(by_lineage, lineage, newest)
        json_array_append(others, newest);
    return others;
}

/* Adds the texts that these schedules or templates have as the member `key`. */
static void collect(json_t *texts, json_t *schedules, const char *key)
{
    const char *name;
    json_t *schedule;
    json_object_foreach(schedules, name, schedule)
        if (*json_text(schedule, key))
            json_add_unique(texts, json_string(json_text(schedule, key)));
}

static json_t *list_settings(const struct cluster_plan *p, const char *key)
{
    json_t *texts = json_array();
    collect(texts, json_object_get(json_object_get(p->state, "config"), "templates"), key);
    for (const struct planned_volume *v = p->volume; v < p->volume + p->n; v++)
        collect(texts, json_object_get(v->properties, "schedules"), key);
    return texts;
}

json_t *cluster_report_make(struct invocation *in, const struct cluster_plan *p, json_t *needs)
{
    json_t *volumes = json_array(), *users = json_array(), *user;
    for (const struct planned_volume *v = p->volume; v < p->volume + p->n; v++)
        json_array_append_new(volumes, describe_volume(v));

    const char *name;
    json_object_foreach(json_object_get(json_object_get(p->state, "config"), "users"), name, user)
        json_array_append_new(users, json_string(name));

    return invocation_keep(
        in, json_pack("{ss ss so sO so so so so sO}", "cluster", json_text(p->state, "cluster"),
                      "saved_at", units_time(json_count(p->state, "sequence") / 1000).s, "volumes",
                      volumes, "needs", needs, "targets", list_settings(p, "target"), "key_files",
                      list_settings(p, "key_file"), "users", users, "other_backups",
                      list_other_backups(p), "warnings", p->warnings));
}

/* ---- for people ---- */

static void print_volumes(json_t *volumes)
{
    static const struct column columns[] = {
        {"VOLUME", "volume", COLUMN_ALWAYS},    {"PLAN", "plan", COLUMN_ALWAYS},
        {"TAKEN", "created_at", COLUMN_ALWAYS}, {"DATA", "data_bytes", COLUMN_HIGH},
        {"BACKUP", "name", COLUMN_LOW},         {0}};
    json_auto_t *plans =
        json_pack("{ss ss ss ss}", "pending", "restore", "restored", "already restored",
                  "no_backup", "has no backup", "failed", "cannot be restored");

    json_auto_t *rows = json_array();
    json_t *volume;
    size_t i;
    json_array_foreach(volumes, i, volume) {
        json_t *row = json_pack("{ss ss}", "volume", json_text(volume, "name"), "plan",
                                json_text(plans, json_text(volume, "state")));
        json_object_update_missing(row, json_object_get(volume, "backup"));
        json_array_append_new(rows, row);
    }
    output_table(rows, columns);
}

static void print_others(json_t *others)
{
    static const struct column columns[] = {{"BACKUP", "name", COLUMN_ALWAYS},
                                            {"CLUSTER", "cluster", COLUMN_HIGH},
                                            {"TAKEN", "created_at", COLUMN_ALWAYS},
                                            {"ID", "id", COLUMN_MEDIUM},
                                            {0}};
    if (json_array_size(others) == 0)
        return;

    json_auto_t *rows = json_deep_copy(others);
    json_t *row;
    size_t i;
    json_array_foreach(rows, i, row)
        json_object_set_new(row, "cluster",
                            json_sprintf("%.8s", json_text_or(row, "cluster", "-")));

    puts("\nThe target also has backups of these other volumes, which are not restored:");
    output_table(rows, columns);
}

static void print_needs(json_t *report)
{
    json_t *one;
    size_t i;
    putchar('\n');
    json_array_foreach(json_object_get(report, "needs"), i, one) {
        const char *disk_class = class_of_volume(json_text(one, "class"));
        unsigned n_hosts = (unsigned)json_count(one, "hosts");
        printf("%s%s need %s of raw space on at least %u host%s%s.\n",
               *disk_class ? "The volumes of the class " : "All volumes together", disk_class,
               output_size(one, "raw_bytes").s, n_hosts, backup_plural(n_hosts),
               json_flag(one, "witness") && n_hosts == 2 ? ", and a witness" : "");
    }

    json_array_foreach(json_object_get(report, "targets"), i, one)
        printf("After the pause, the schedules write to %s.\n", json_string_value(one));
    json_array_foreach(json_object_get(report, "key_files"), i, one)
        printf("They need the key file %s on the host of each manager%s.\n", json_string_value(one),
               access(json_string_value(one), F_OK) == 0 ? "" : ", and this host lacks it");
}

void cluster_report_print_plan(json_t *report)
{
    printf("The cluster %s has saved this configuration at %s:\n", json_text(report, "cluster"),
           json_text(report, "saved_at"));
    print_volumes(json_object_get(report, "volumes"));
    print_others(json_object_get(report, "other_backups"));
    print_needs(report);
    putchar('\n');
    fflush(stdout);
}
