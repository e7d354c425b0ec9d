/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd backup prune. */
#include <stdlib.h>

#include "base/util/uuid.h"
#include "tools/lib/transfer/task.h"
#include "tools/qbd/backup/command_internal.h"
#include "tools/backup/lock.h"
#include "tools/backup/upkeep/prune.h"
#include "tools/backup/saved_config.h"
#include "tools/qbd/manage/output.h"

#define ALL_OBJECTS_MAX (2 * REPO_OBJECTS_MAX) /* Of all lineages together. */

/* Without --keep, every chosen backup expires. */
static bool has_expired(struct invocation *in, const struct choice *c, size_t i)
{
    const struct backup *b = &c->list.backup[i];
    return !b->is_open && !b->is_sole_origin &&
           prune_has_expired(&c->list, b, in->option[VERB_KEEP] ? backup_keep_option(in) : 0);
}

/* A guest may run from an open backup, and must be able to open it again after a failure. */
static int spare_open_backups(struct invocation *in, struct choice *c)
{
    struct tags expiring = {0};
    for (size_t i = 0; i < c->list.n; i++)
        if (has_expired(in, c, i))
            tags_add(&expiring, &c->list.backup[i].lineage);

    int err = 0;
    for (size_t i = 0; !err && i < expiring.n; i++)
        err = lock_find_open_backups(&(struct lineage){&c->repo, expiring.tag[i]}, &c->list,
                                     &in->why);
    free(expiring.tag);
    if (err)
        return why_append(&in->why, "nothing was deleted");

    for (const struct backup *b = c->list.backup; b < c->list.backup + c->list.n; b++) {
        if (!b->is_open || !b->is_chosen)
            continue;

        /* A backup that the user has named cannot be skipped silently. */
        if (!in->option[VERB_KEEP])
            return why_set(&in->why,
                           "%s is open; stop qbd backup open first, or wait %d minutes if that "
                           "has crashed; nothing was deleted",
                           backup_label(b).s, LOCK_EXPIRY_S / 60);
        fprintf(stderr, "%s: warning: %s stays, because it is open\n", in->name, backup_label(b).s);
    }
    return 0;
}

/* The restore of a cluster reports the backup that it has used as the volume's last one. */
static bool has_only_origin(const json_t *volume, const struct backup *b)
{
    const json_t *last = json_object_get(volume, "last_backup");
    return json_text_is(volume, "restored_from", backup_reference_of(b).s) &&
           (!json_is_object(last) || json_text_is(last, "snapshot", b->manifest.snapshot));
}

/* The status counts the backups of a lost cluster for the volumes that were restored from them. An
 * operator who relies on it would delete them too early. */
static void spare_sole_origins(struct invocation *in, struct choice *c, json_t *volumes)
{
    json_t *volume;
    size_t i;

    json_array_foreach(volumes, i, volume) {
        for (size_t k = 0; *json_text(volume, "restored_from") && k < c->list.n; k++) {
            struct backup *b = &c->list.backup[k];
            if (!has_only_origin(volume, b) || !has_expired(in, c, k))
                continue;

            b->is_sole_origin = true;
            fprintf(stderr,
                    "%s: warning: %s stays, because %s was restored from it and has no backup of "
                    "its own yet\n",
                    in->name, backup_label(b).s, json_text(volume, "name"));
        }
    }
}

static bool keeps_lineage(struct invocation *in, const struct choice *c, const struct tag *lineage)
{
    for (size_t i = 0; i < c->list.n; i++)
        if (tag_equal(&c->list.backup[i].lineage, lineage) && !has_expired(in, c, i))
            return true;
    return false;
}

static bool is_origin(json_t *volumes, const struct backup *b)
{
    struct backup_reference reference = backup_reference_of(b);
    for (size_t i = 0; i < json_array_size(volumes); i++)
        if (json_text_is(json_array_get(volumes, i), "restored_from", reference.s))
            return true;
    return false;
}

/* After the restore of a cluster, a pattern for the old one also matches the volumes that have not
 * come back, or that have come back from an older backup. */
static void warn_of_last_backups(struct invocation *in, const struct choice *c, json_t *volumes)
{
    struct tags seen = {0};
    for (size_t i = c->list.n; i-- > 0;) {
        const struct backup *b = &c->list.backup[i];
        if (!b->is_chosen || !backup_is_loaded(b) || tags_have(&seen, &b->lineage))
            continue;

        tags_add(&seen, &b->lineage);
        if (!is_origin(volumes, b) && !keeps_lineage(in, c, &b->lineage))
            fprintf(stderr,
                    "%s: warning: this leaves no backup of %s, and no volume was restored from its "
                    "newest one, of %s\n",
                    in->name, b->manifest.volume, b->manifest.created_at);
    }
    free(seen.tag);
}

/* Asks the user to confirm the loss of the expired backups, and of the data that --force frees. */
static int confirm_loss(struct invocation *in, const struct choice *c)
{
    const struct backup *first = NULL, *last = NULL;
    size_t n = 0;
    for (size_t i = 0; i < c->list.n; i++) {
        if (!has_expired(in, c, i))
            continue;
        last = &c->list.backup[i];
        first = n++ ? first : last;
    }

    if (in->option[VERB_FORCE] &&
        verb_confirm(in, "destroys the data in %s whose manifests are gone", in->argument[0]) < 0)
        return -1;

    if (n <= 1)
        return n ? verb_confirm(in, "destroys the backup %s", backup_label(first).s) : 0;
    size_t n_all = c->list.n + c->n_unrelated;
    if (n == n_all)
        return verb_confirm(in, "destroys all %zu backups in %s", n, in->argument[0]);
    return verb_confirm(in, "destroys %zu of the %zu backups, from %s to %s", n, n_all,
                        backup_label(first).s, backup_label(last).s);
}

/* Checks that the backups that are to stay still exist. The choice of the expired backups relies on
 * them, and another prune may have deleted them meanwhile. */
static int check_kept(struct invocation *in, struct choice *c)
{
    bool deletes = false;
    for (size_t i = 0; !deletes && i < c->list.n; i++)
        deletes = has_expired(in, c, i);
    if (!deletes || !in->option[VERB_KEEP])
        return 0;

    struct backups now = {0};
    int err = repo_list_backups(&c->repo, NULL, &now, &in->why);
    for (size_t i = 0; !err && i < c->list.n; i++) {
        const struct backup *b = &c->list.backup[i];
        bool is_missing = b->is_chosen && !has_expired(in, c, i);
        for (size_t k = 0; is_missing && k < now.n; k++)
            is_missing = !uuid_equal(&now.backup[k].id, &b->id) ||
                         !tag_equal(&now.backup[k].lineage, &b->lineage);
        if (is_missing)
            err = why_set(&in->why, "the backup %s was to be kept, but it was deleted meanwhile",
                          backup_label(b).s);
    }

    backups_clear(&now);
    return err ? why_append(&in->why, "nothing was deleted; repeat the command") : 0;
}

static int delete_expired(struct invocation *in, struct choice *c, json_t *deleted)
{
    for (size_t i = 0; i < c->list.n; i++) {
        struct backup *b = &c->list.backup[i];
        if (!has_expired(in, c, i))
            continue;
        if (task_check(&in->why) < 0 || repo_remove_backup(&c->repo, b, &in->why) < 0)
            return why_append(&in->why, "%zu of the backups were deleted; repeat the command",
                              json_array_size(deleted));

        b->is_deleted = true;
        json_array_append_new(deleted, json_string(backup_label(b).s));
    }
    return 0;
}

/* ---- the cluster of this host ---- */

/* Fails if the cluster is paused, or if it cannot say so. *ret_volumes stays NULL if this host has
 * no cluster, or may not list its volumes. The invocation owns it. */
static int consult_cluster(struct invocation *in, json_t **ret_volumes)
{
    if (!choice_open_cluster(in))
        return 0;

    int pause = backup_find_pause(in);
    if (pause > 0)
        return -1;

    json_t *volumes =
        pause == 0 ? cluster_call(&in->cluster, "GET", NULL, &in->why, "/v1/volumes") : NULL;
    if (!volumes && strcmp(in->cluster.api.code, API_CODE_NO_LEADER) == 0)
        return why_append(&in->why, "the cluster may have paused its backups or may rely on these, "
                                    "so start its managers, or prune on a host outside it");

    *ret_volumes = volumes ? invocation_keep(in, volumes) : NULL;
    return 0;
}

/* Returns the next backup of the same volume that still exists, or NULL. `step` is 1 or -1. */
static const struct backup *find_kept(const struct choice *c, size_t from, int step)
{
    for (size_t i = from + (size_t)step; i < c->list.n; i += (size_t)step) {
        const struct backup *b = &c->list.backup[i];
        bool protects = backup_is_loaded(b) && !b->damage && b->manifest.lost.n == 0;
        if (protects && !b->is_deleted && tag_equal(&b->lineage, &c->list.backup[from].lineage))
            return b;
    }
    return NULL;
}

/* Withdraws a deleted backup from the volumes that count it. An older one takes its place. */
static int withdraw(struct invocation *in, const struct backup *b, const struct backup *older,
                    json_t *volumes, struct why *why)
{
    char cluster[37];
    bool is_own =
        strcmp(b->manifest.cluster, uuid_format(book_cluster(in->cluster.book), cluster)) == 0;
    json_t *volume;
    size_t i;

    json_array_foreach(volumes, i, volume) {
        const char *id = json_text(volume, "id");
        bool is_source = is_own && strcmp(id, b->manifest.volume_id) == 0;
        if (!is_source && !json_text_is(volume, "restored_from", backup_reference_of(b).s))
            continue;

        if (backup_report_loss(in, id, b->manifest.snapshot, why) < 0 ||
            (is_source && older && backup_report(in, id, older, why) < 0))
            return -1;
    }
    return 0;
}

/* The status counts the newest backup of each volume, and would not notice its deletion. */
static void report_deletions(struct invocation *in, const struct choice *c, json_t *volumes)
{
    struct why why;
    for (size_t i = c->list.n; volumes && i-- > 0;) {
        const struct backup *b = &c->list.backup[i];
        if (!b->is_deleted || !backup_is_loaded(b) || find_kept(c, i, 1))
            continue;
        if (withdraw(in, b, find_kept(c, i, -1), volumes, &why) == 0)
            continue;

        /* A client host may not report, and a leader of version 0.4 does not know deletions. */
        fprintf(stderr, "%s: warning: the status may still count deleted backups: %s\n", in->name,
                why.text);
        return;
    }
}

/* ---- the target ---- */

/* A problem with one volume does not stop the others. in->why gets the worst problem. */
static enum gc_result collect_garbage(struct invocation *in, struct choice *c,
                                      uint64_t *freed_bytes)
{
    enum gc_result worst = GC_DONE;
    struct why why;

    /* Without a pattern, the lineages that have objects but no backup are included. */
    if (!in->argument[1] &&
        repo_list_lineages(&c->repo, REPO_OBJECTS, ALL_OBJECTS_MAX, &c->lineages, &in->why) < 0)
        return GC_FAILED;

    for (size_t i = 0; i < c->lineages.n; i++) {
        struct lineage l = {&c->repo, c->lineages.tag[i]};
        if (task_check(&in->why) < 0)
            return GC_FAILED;
        enum gc_result result =
            prune_collect_garbage(&l, &c->list, in->option[VERB_FORCE], freed_bytes, &why);
        if (result > worst) {
            worst = result;
            in->why = why;
        }
    }
    return worst;
}

/* A pattern concerns the clusters of the backups that it has deleted. */
static void expire_configurations(struct invocation *in, struct choice *c)
{
    struct tags clusters = {0};
    for (const struct backup *b = c->list.backup; b < c->list.backup + c->list.n; b++) {
        struct tag tag = saved_config_tag(&c->repo, b->manifest.cluster);
        if (b->is_deleted)
            tags_add(&clusters, &tag);
    }

    struct why why;
    int err = in->argument[1] ? 0 : saved_config_expire(&c->repo, NULL, &why);
    for (size_t i = 0; !err && in->argument[1] && i < clusters.n; i++)
        err = saved_config_expire(&c->repo, &clusters.tag[i], &why);
    free(clusters.tag);

    if (err)
        fprintf(stderr, "%s: warning: old configurations are left for a later prune: %s\n",
                in->name, why.text);
}

static json_t *describe_kept(const struct choice *c)
{
    json_t *damaged = json_array();
    const struct backup *good = NULL;
    json_int_t n = (json_int_t)c->n_unrelated, n_archived = 0;

    for (size_t i = 0; i < c->list.n; i++) {
        const struct backup *b = &c->list.backup[i];
        n += !b->is_deleted;
        if (!backup_is_shown(b) || !tags_have(&c->lineages, &b->lineage))
            continue;
        if (b->is_archived)
            n_archived++;
        else if (b->damage)
            json_array_append_new(damaged, backup_describe(b));
        else
            good = b;
    }

    return json_pack("{s:I, s:o, s:I, s:o?, s:I}", "kept", n, "damaged", damaged, "archived",
                     n_archived, "newest_good", good ? backup_describe(good) : NULL,
                     "verified_bytes", (json_int_t)c->verification.read_bytes);
}

static int collect_and_report(struct invocation *in, struct choice *c, json_t *deleted)
{
    uint64_t removed_bytes = 0;
    json_t *o = invocation_keep(in, describe_kept(c));
    enum gc_result result = collect_garbage(in, c, &removed_bytes);
    size_t n = json_array_size(deleted), n_damaged = json_array_size(json_object_get(o, "damaged"));

    /* A bucket with versions keeps what is removed, so that frees no space yet. */
    uint64_t noncurrent_bytes = c->repo.target->keeps_versions ? removed_bytes : 0;
    uint64_t freed_bytes = removed_bytes - noncurrent_bytes;
    json_put_count(o, "noncurrent_bytes", noncurrent_bytes);

    json_t *error = result == GC_DONE ? json_null() : json_lossy_string(in->why.text);
    json_object_update_new(o, json_pack("{s:O, s:b, s:o, s:I}", "deleted", deleted, "swept",
                                        result == GC_DONE, "sweep_error", error, "freed_bytes",
                                        (json_int_t)freed_bytes));

    if (result == GC_FAILED) {
        if (in->option[VERB_JSON])
            output_json(o);
        return why_append(&in->why, "%zu backup%s deleted, but not all unused space was freed", n,
                          n == 1 ? " was" : "s were");
    }

    /* A skipped garbage collection loses no data, so it is only a warning. */
    if (result == GC_SKIPPED)
        fprintf(stderr, "%s: warning: unused space is left for a later prune, because %s\n",
                in->name, in->why.text);
    if (n_damaged > 0)
        fprintf(stderr, "%s: warning: %zu kept backup%s damaged; see qbd backup verify\n", in->name,
                n_damaged, n_damaged == 1 ? " is" : "s are");
    if (json_count(o, "archived") > 0)
        fprintf(
            stderr,
            "%s: warning: the bucket has archived data of kept backups; see qbd backup verify\n",
            in->name);

    if (noncurrent_bytes > 0)
        return output_result(in, o,
                             "deleted %zu backup%s, and kept %lld; the bucket keeps %s as old "
                             "versions, until a lifecycle rule with NoncurrentVersionExpiration "
                             "frees them",
                             n, backup_plural(n), (long long)json_number_or(o, "kept", 0),
                             units_size(noncurrent_bytes).s);
    return output_result(in, o, "deleted %zu backup%s, kept %lld, and freed %s", n,
                         backup_plural(n), (long long)json_number_or(o, "kept", 0),
                         units_size(freed_bytes).s);
}

static int prune_chosen(struct invocation *in, struct choice *c)
{
    json_t *deleted = invocation_keep(in, json_array());

    json_t *volumes = NULL;
    if (consult_cluster(in, &volumes) < 0)
        return why_append(&in->why, "nothing was deleted");

    /* The whole ids of a cluster and a volume also name a volume whose first backup has failed. */
    struct tag named;
    if (choice_find_named_lineage(c, in->argument[1], &named))
        tags_add(&c->lineages, &named);

    /* A script with a mistyped pattern would otherwise let the target fill up unnoticed. */
    if (in->argument[1] && c->lineages.n == 0)
        return choice_fail_empty(in, c);

    if (choice_check_one_cluster(in, c) < 0 ||
        (!in->option[VERB_KEEP] && !choice_only_backup(in, c)))
        return -1;

    /* A damaged backup must not replace a good one, so the damage is found first. */
    if (in->option[VERB_KEEP] && backup_keep_option(in) > 0 &&
        choice_find_damage(in, c, &c->lineages) < 0)
        return why_append(&in->why, "nothing was deleted");

    if (in->option[VERB_KEEP])
        spare_sole_origins(in, c, volumes);
    if (spare_open_backups(in, c) < 0)
        return -1;

    if (in->option[VERB_KEEP] && !in->option[VERB_YES])
        warn_of_last_backups(in, c, volumes);
    if (confirm_loss(in, c) < 0)
        return -1;

    int err = check_kept(in, c) < 0 ? -1 : delete_expired(in, c, deleted);
    report_deletions(in, c, volumes);
    if (err < 0)
        return -1;

    expire_configurations(in, c);
    return collect_and_report(in, c, deleted);
}

int verb_prune_backups(struct invocation *in)
{
    if (in->option[VERB_KEEP])
        backup_keep_option(in); /* It exits if the value is invalid. */
    else if (!in->argument[1])
        options_fail("specify --keep N, or the backup to delete");
    else if (in->option[VERB_PART])
        options_fail("--part needs --keep N");
    return choice_run(in, prune_chosen);
}
