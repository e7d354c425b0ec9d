/* SPDX-License-Identifier: Apache-2.0 */
/* The steps and the descriptions that all verbs of qbd backup use. */
#include <stdlib.h>

#include "base/api/claim.h"
#include "base/api/remedy.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/backup/known_targets.h"
#include "tools/lib/transfer/task.h"
#include "tools/qbd/backup/command_internal.h"
#include "tools/qbd/manage/output.h"

void backup_begin_task(struct invocation *in)
{
    task_begin(in->option[VERB_QUIET]  ? PROGRESS_NONE
               : in->option[VERB_JSON] ? PROGRESS_JSON
                                       : PROGRESS_TEXT,
               in->number.rate_bytes);
}

int backup_open_cluster(struct invocation *in)
{
    if (!in->cluster.book && cluster_open(&in->cluster, &in->where, &in->why) < 0)
        return -1;

    if (!in->option[VERB_JSON] && !in->option[VERB_QUIET])
        in->cluster.api.command = in->name;
    cluster_refresh(&in->cluster); /* This host may not know all front ends yet. */
    return 0;
}

bool backup_is_scheduled(void)
{
    return getenv("QBD_BACKUP_SCHEDULED");
}

/* Takes the reference to `body`. */
static int report(struct invocation *in, const char *volume_id, json_t *body, struct why *why)
{
    json_object_set_new(body, "target", json_lossy_string(known_targets_name(in->argument[0]).s));
    json_put_flag(body, "scheduled", true);

    json_auto_t *reply =
        cluster_call(&in->cluster, "PUT", body, why, "/v1/volumes/%s/last-backup", volume_id);
    return reply ? 0 : -1;
}

int backup_report(struct invocation *in, const char *volume_id, const struct backup *b,
                  struct why *why)
{
    int64_t created_s;
    if (parse_time(b->manifest.created_at, &created_s) < 0)
        return why_set(why, "%s has no valid time", backup_label(b).s);

    json_t *body =
        json_pack("{ss sI}", "snapshot", b->manifest.snapshot, "created_s", (json_int_t)created_s);
    return report(in, volume_id, body, why);
}

int backup_report_loss(struct invocation *in, const char *volume_id, const char *snapshot,
                       struct why *why)
{
    /* The route needs a valid time, and ignores it here. */
    json_t *body = json_pack("{ss si sb}", "snapshot", snapshot, "created_s", 1, "deleted", true);
    return report(in, volume_id, body, why);
}

int backup_find_pause(struct invocation *in)
{
    /* The manager starts no such command during the pause. */
    if (backup_is_scheduled())
        return 0;

    /* A leader of version 0.4 lacks the route, and cannot be paused. */
    json_auto_t *pause = cluster_call(&in->cluster, "GET", NULL, &in->why, "/v1/backup-pause");
    if (!pause)
        return strcmp(in->cluster.api.code, "not_found") == 0 ? 0 : -1;

    in->why = remedy_as_commands(BACKUPS_PAUSED_TEXT);
    return json_flag(pause, "paused");
}

json_t *invocation_keep(struct invocation *in, json_t *value)
{
    json_array_append_new(in->replies, value);
    return value;
}

const char *backup_plural(size_t n)
{
    return n == 1 ? "" : "s";
}

json_t *backup_describe(const struct backup *b)
{
    const struct manifest *m = &b->manifest;
    json_t *o = json_pack("{s:s}", "id", HEX(b->id).s);
    if (backup_is_loaded(b))
        json_object_update_new(
            o, json_pack("{s:s, s:s, s:s, s:s, s:s, s:s, s:I, s:I}", "name", manifest_name(m).s,
                         "cluster", m->cluster, "volume", m->volume, "volume_id", m->volume_id,
                         "snapshot", m->snapshot, "created_at", m->created_at, "size_bytes",
                         (json_int_t)m->size_bytes, "data_bytes", (json_int_t)m->data_bytes));

    json_auto_t *properties = m->properties ? json_loads(m->properties, 0, NULL) : NULL;
    claim_describe(json_text(properties, "claim"), o);
    if (m->lost.n > 0)
        json_object_set_new(o, "lost", ranges_to_json(&m->lost));
    if (b->damage)
        json_object_set_new(o, "damage", json_lossy_string(b->damage));
    if (b->is_archived)
        json_put_flag(o, "archived", true);
    return o;
}

struct backup_name backup_label(const struct backup *b)
{
    struct backup_name id;
    TEXT_SET(id.s, HEX(b->id).s);
    return backup_is_loaded(b) ? manifest_name(&b->manifest) : id;
}

void backup_print_salvaged(struct invocation *in, json_t *result, const char *kind,
                           const char *name, const struct ranges *lost)
{
    json_object_set_new(result, "lost", ranges_to_json(lost));

    /* For a list of volumes, in->results collects the output. Otherwise it is NULL, so appending
     * fails. */
    if (in->option[VERB_JSON] && json_array_append(in->results, result) < 0)
        output_json(result);
    for (size_t i = 0; !in->option[VERB_JSON] && i < lost->n; i++)
        printf("lost %llu bytes at offset %llu\n", (unsigned long long)lost->range[i].length,
               (unsigned long long)lost->range[i].offset);
    fflush(stdout);

    why_set(&in->why, "the %s %s was created, but %s in %zu range%s could not be read", kind, name,
            units_size(ranges_bytes(lost)).s, lost->n, backup_plural(lost->n));
}
