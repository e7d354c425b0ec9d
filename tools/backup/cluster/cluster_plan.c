/* SPDX-License-Identifier: Apache-2.0 */
/* Chooses the backup of each volume: see cluster_plan.h. A volume gets its newest backup, unless it
 * belongs to a list. The volumes of a list get the newest instant that all of them have. */
#include "tools/backup/cluster/cluster_plan.h"

#include <stdlib.h>

#include "base/api/snapshot_kind.h"
#include "base/proto/draft.h"
#include "base/proto/erasure.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/parse.h"
#include "tools/backup/known_targets.h"

bool backup_is_before(const struct backup *b, int64_t before_s)
{
    int64_t created_s;
    if (before_s == INT64_MAX)
        return true;
    return parse_time(b->manifest.created_at, &created_s) == 0 && created_s < before_s;
}

struct backup_reference backup_reference_of(const struct backup *b)
{
    struct backup_reference r;
    snprintf(r.s, sizeof r.s, "%s/%s@%.32s", b->manifest.cluster, b->manifest.volume_id,
             HEX(b->id).s);
    return r;
}

struct planned_volume *cluster_plan_find(const struct cluster_plan *p, const char *name)
{
    for (struct planned_volume *v = p->volume; v < p->volume + p->n; v++)
        if (strcmp(v->name, name) == 0)
            return v;
    return NULL;
}

/* ---- one volume ---- */

static void add_usable(struct planned_volume *v, const struct backup *b)
{
    v->usable = must_realloc(v->usable, (v->n_usable + 1) * sizeof(const struct backup *));
    v->usable[v->n_usable++] = b;
    v->backup = b;
}

/* The snapshots of one instant have the same id. */
static const struct backup *find_at(const struct planned_volume *v, const struct uuid *instant)
{
    for (size_t i = v->n_usable; i-- > 0;)
        if (uuid_equal(&v->usable[i]->id, instant))
            return v->usable[i];
    return NULL;
}

static void find_own_backups(struct cluster_plan *p, struct planned_volume *v, const char *id)
{
    struct tag lineage = repo_lineage(p->repo, json_text(p->state, "cluster"), id);
    const struct backup *skipped = NULL;

    for (const struct backup *b = p->backups->backup; b < p->backups->backup + p->backups->n; b++) {
        bool is_in_time = backup_is_loaded(b) ? backup_is_before(b, p->before_s)
                                              : (int64_t)(b->sequence / 1000) < p->before_s;
        if (!tag_equal(&b->lineage, &lineage) || !is_in_time)
            continue;

        bool is_usable = backup_is_loaded(b) && (!b->damage || p->salvages);
        skipped = is_usable ? NULL : b;
        if (is_usable)
            add_usable(v, b);
    }

    if (skipped && v->backup) {
        json_array_append_new(p->warnings,
                              json_sprintf("%s comes from an older backup, because its newest one "
                                           "is damaged; see qbd backup verify",
                                           v->name));
    } else if (skipped) {
        v->state = PLANNED_FAILED;
        v->error = json_lossy_string(skipped->damage);
    }
}

/* A cluster that was itself restored may have been lost before the volume's first backup. */
static void find_origin(const struct cluster_plan *p, struct planned_volume *v, const char *origin)
{
    for (const struct backup *b = p->backups->backup; b < p->backups->backup + p->backups->n; b++)
        if (backup_is_loaded(b) && !b->damage && strcmp(backup_reference_of(b).s, origin) == 0)
            add_usable(v, b);
}

/* An earlier run may have restored the volume, and the user may have renamed it since. */
static void find_in_cluster(const struct cluster_plan *p, struct planned_volume *v,
                            const json_t *identity)
{
    char own[3 * NAME_MAX_BYTES];
    int len = snprintf(own, sizeof own, "%s/%s@", json_text(p->state, "cluster"),
                       json_text(identity, "id"));

    bool is_name_taken = false;
    json_t *volume;
    size_t i;
    json_array_foreach(p->present, i, volume) {
        const char *origin = json_text(volume, "restored_from"), *at = strchr(origin, '@');
        bool is_this_one = strncmp(origin, own, (size_t)len) == 0 ||
                           json_text_is(identity, "restored_from", origin);
        if (draft_has_name(json_text(volume, "name")))
            continue;

        if (at && is_this_one && hex_parse(at + 1, &v->instant, sizeof v->instant)) {
            v->state = PLANNED_RESTORED;
            v->restored = json_incref(volume);
            v->backup = find_at(v, &v->instant);
            v->is_settled = true;
            json_decref(v->error);
            v->error = NULL;
            return;
        }
        is_name_taken |= json_text_is(volume, "name", v->name);
    }

    /* That volume may be empty, and must not pass for the restored one. */
    if (is_name_taken && v->state == PLANNED_PENDING) {
        v->state = PLANNED_FAILED;
        v->error = json_string("a volume that this restore has not made has its name; rename that "
                               "volume, and repeat the restore");
    }
}

static void plan_volume(struct cluster_plan *p, struct planned_volume *v)
{
    const json_t *identity = json_object_get(json_object_get(p->state, "identities"), v->name);
    const char *origin = json_text(identity, "restored_from");

    find_own_backups(p, v, json_text(identity, "id"));
    if (!v->backup && v->state == PLANNED_PENDING && *origin)
        find_origin(p, v, origin);
    if (!v->backup && v->state == PLANNED_PENDING)
        v->state = PLANNED_NO_BACKUP;
    find_in_cluster(p, v, identity);
}

/* ---- several targets ---- */

static json_t *target_of(const json_t *config, const char *name, const json_t *schedule)
{
    bool has_template = !schedule || json_flag(schedule, "template");
    const json_t *template = json_object_get(json_object_get(config, "templates"), name);
    return json_object_get(has_template ? template : schedule, "target");
}

static void add_target(json_t *targets_of, const char *volume, json_t *target)
{
    if (!json_object_get(targets_of, volume))
        json_object_set_new(targets_of, volume, json_object());
    if (json_string_length(target) > 0)
        json_object_set(json_object_get(targets_of, volume), json_string_value(target), target);
}

/* Maps each volume with a schedule to an object, which has the targets of its schedules both as
 * keys and as values. */
static json_t *list_targets(const json_t *config)
{
    json_t *volumes = json_object_get(config, "volumes"), *targets_of = json_object();
    json_t *entry, *schedule;
    const char *volume, *name;

    json_object_foreach(volumes, volume, entry) {
        json_object_foreach(json_object_get(entry, "schedules"), name, schedule) {
            const json_t *list = json_object_get(schedule, "volumes");
            add_target(targets_of, volume, target_of(config, name, schedule));
            for (size_t i = 0; i < json_array_size(list); i++)
                add_target(targets_of, json_text_at(list, i), target_of(config, name, schedule));
        }
    }

    name = json_text(json_object_get(config, "settings"), "default-schedule");
    json_object_foreach(volumes, volume, entry)
        if (!json_object_get(targets_of, volume) &&
            !json_is_false(json_object_get(entry, "default_schedule")))
            add_target(targets_of, volume, target_of(config, name, NULL));
    return targets_of;
}

static bool is_here(const struct cluster_plan *p, const char *target)
{
    json_auto_t *one = json_pack("{sn}", target);
    return known_targets_find(one, p->repo->target->name);
}

/* The result belongs to the plan's configuration. */
static const char *find_other_target(const struct cluster_plan *p, json_t *targets)
{
    const char *target;
    json_t *text;
    json_object_foreach(targets, target, text)
        if (!is_here(p, target))
            return json_string_value(text);
    return NULL;
}

/* A volume whose schedule has got another target leaves its old backups here. They must not pass
 * for its newest ones. */
static void refuse_left_backup(struct planned_volume *v)
{
    v->state = PLANNED_FAILED;
    v->error = json_sprintf("its schedule writes to %s, so its backup of %s in this target may be "
                            "outdated; repeat the restore with that target, or restore this backup "
                            "with --latest",
                            v->other_target, v->backup->manifest.created_at);
}

/* An earlier run may have taken an older backup from another target. While the backups are paused,
 * that one is the volume's last backup. */
static void refuse_outdated_volume(const struct cluster_plan *p, struct planned_volume *v)
{
    const json_t *used = json_object_get(v->restored, "last_backup");
    int64_t used_s;
    if (v->n_usable == 0 || parse_time(json_text(used, "created_at"), &used_s) < 0 ||
        is_here(p, json_text(used, "target")))
        return;

    const struct backup *newest = v->usable[v->n_usable - 1];
    if (backup_is_before(newest, used_s + 1))
        return;

    v->state = PLANNED_FAILED;
    v->backup = newest;
    v->error = json_sprintf("it was restored from its backup of %s in %s, but this target has one "
                            "of %s; delete the volume and repeat the restore, or restore this "
                            "backup under another name",
                            json_text(used, "created_at"), json_text(used, "target"),
                            newest->manifest.created_at);
}

static void consider_other_targets(struct cluster_plan *p)
{
    json_auto_t *targets_of = list_targets(json_object_get(p->state, "config")),
                *all = json_object();
    const char *here = p->repo->target->name, *name;
    json_t *targets;
    json_object_foreach(targets_of, name, targets)
        json_object_update(all, targets);

    /* If no schedule names this target, it may be a copy of any of theirs. */
    bool is_named = known_targets_find(all, here);
    for (struct planned_volume *v = p->volume; v < p->volume + p->n; v++) {
        targets = json_object_get(targets_of, v->name);
        v->other_target = find_other_target(p, targets);

        if (v->state == PLANNED_RESTORED)
            refuse_outdated_volume(p, v);
        if (v->state != PLANNED_PENDING || !v->other_target)
            continue;

        if (is_named && !known_targets_find(targets, here))
            refuse_left_backup(v);
        else if (json_object_size(targets) > 1)
            json_add_unique(p->warnings, json_sprintf("%s may have newer backups of these volumes; "
                                                      "if it still exists, check that with "
                                                      "--dry-run, and begin with the newer ones",
                                                      v->other_target));
    }
}

/* ---- lists ---- */

struct group {
    struct planned_volume *member[SNAPSHOT_VOLUMES_MAX];
    size_t n;
};

static void join(struct group *g, struct planned_volume *v)
{
    bool takes_part = v && (v->state == PLANNED_PENDING || v->state == PLANNED_RESTORED);
    if (takes_part && g->n < ARRAY_LEN(g->member))
        g->member[g->n++] = v;
}

static bool all_have(const struct group *g, const struct uuid *instant, bool obeys_settled)
{
    for (size_t i = 0; i < g->n; i++) {
        const struct planned_volume *v = g->member[i];
        if (obeys_settled && v->is_settled ? !uuid_equal(&v->instant, instant)
                                           : !find_at(v, instant))
            return false;
    }
    return true;
}

/* Returns the newest instant that the group has in common with its member `v`, or NULL. */
static const struct uuid *find_common(const struct group *g, const struct planned_volume *v,
                                      bool obeys_settled)
{
    for (size_t i = v->n_usable; i-- > 0;)
        if (all_have(g, &v->usable[i]->id, obeys_settled))
            return &v->usable[i]->id;
    return NULL;
}

static void settle(struct cluster_plan *p, struct planned_volume *v, const struct uuid *instant)
{
    const struct backup *newest = v->backup;
    if (v->is_settled)
        return;

    v->is_settled = true;
    v->instant = *instant;
    v->backup = find_at(v, instant);
    if (v->backup != newest)
        json_array_append_new(
            p->warnings,
            json_sprintf("%s comes from %s, like the volumes that were backed up with it; its "
                         "newer backup %s of %s is not used",
                         v->name, v->backup->manifest.created_at,
                         manifest_name(&newest->manifest).s, newest->manifest.created_at));
}

/* The original has pruned the instant of an earlier run. */
static void refuse_rest(const struct group *g, const struct planned_volume *restored)
{
    for (size_t i = 0; i < g->n; i++) {
        struct planned_volume *v = g->member[i];
        if (v->state != PLANNED_PENDING)
            continue;
        v->state = PLANNED_FAILED;
        v->error = json_sprintf("it has no backup of the instant from which %s was restored; "
                                "delete that volume, and repeat the restore",
                                restored->name);
    }
}

static void align(struct cluster_plan *p, const struct group *g)
{
    const struct planned_volume *pending = NULL, *restored = NULL;
    for (size_t i = 0; i < g->n; i++)
        *(g->member[i]->state == PLANNED_PENDING ? &pending : &restored) = g->member[i];
    if (!pending || g->n < 2)
        return;

    const struct uuid *instant = find_common(g, pending, true);
    for (size_t i = 0; instant && i < g->n; i++)
        settle(p, g->member[i], instant);

    if (!instant && restored && find_common(g, pending, false))
        refuse_rest(g, restored);
    else if (!instant)
        json_add_unique(p->warnings,
                        json_sprintf("%s and the other volumes of its list cannot come from one "
                                     "instant; check that their contents match",
                                     g->member[0]->name));
}

static void align_schedules(struct cluster_plan *p, const struct planned_volume *v)
{
    json_t *templates = json_object_get(json_object_get(p->state, "config"), "templates");
    json_t *schedule;
    const char *name;

    json_object_foreach(json_object_get(v->properties, "schedules"), name, schedule) {
        json_t *settings =
            json_flag(schedule, "template") ? json_object_get(templates, name) : schedule;
        json_t *names = json_object_get(schedule, "volumes");
        struct group g = {0};
        for (size_t i = 0; *json_text(settings, "target") && i < json_array_size(names); i++)
            join(&g, cluster_plan_find(p, json_text_at(names, i)));
        align(p, &g);
    }
}

/* Only the configuration says which volumes a schedule covers now. The last backup of a volume that
 * has left its list must not hold the others back. */
static void align_manual_list(struct cluster_plan *p, const struct planned_volume *v)
{
    const struct backup *b = v->backup;
    if (!b || snapshot_kind_of_name(b->manifest.snapshot, "") == KIND_SCHEDULE)
        return;

    struct group g = {0};
    for (struct planned_volume *other = p->volume; other < p->volume + p->n; other++)
        if (find_at(other, &b->id))
            join(&g, other);
    align(p, &g);
}

/* The configuration has only the name of a volume that no disk reported at that time. */
static void complete_properties(const struct planned_volume *v)
{
    if (!v->backup || json_object_get(v->properties, "size_bytes"))
        return;

    const struct manifest *m = &v->backup->manifest;
    json_auto_t *recorded = m->properties ? json_loads(m->properties, 0, NULL) : NULL;
    json_object_update_missing(v->properties, recorded);
    if (m->is_coded)
        json_put_text(v->properties, "erasure", ERASURE_NAME);
    if (m->n_replicas)
        json_put_count(v->properties, "replicas", m->n_replicas);
    if (m->disk_class[0])
        json_put_text(v->properties, "class", m->disk_class);
}

void cluster_plan_choose_backups(struct cluster_plan *p)
{
    json_t *volumes = json_object_get(json_object_get(p->state, "config"), "volumes"), *properties;
    const char *name;

    p->volume = must_calloc(json_object_size(volumes) + 1, sizeof *p->volume);
    json_object_foreach(volumes, name, properties) {
        p->volume[p->n] = (struct planned_volume){.name = name, .properties = properties};
        plan_volume(p, &p->volume[p->n++]);
    }

    consider_other_targets(p);
    for (size_t i = 0; i < p->n; i++)
        align_schedules(p, &p->volume[i]);
    for (size_t i = 0; i < p->n; i++)
        align_manual_list(p, &p->volume[i]);
    for (size_t i = 0; i < p->n; i++)
        complete_properties(&p->volume[i]);
}

void cluster_plan_clear(struct cluster_plan *p)
{
    for (struct planned_volume *v = p->volume; v < p->volume + p->n; v++) {
        free(v->usable);
        json_decref(v->restored);
        json_decref(v->error);
    }
    free(p->volume);
    json_decref(p->state);
}
