/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd backup restore. */
#include "base/proto/client_list.h"
#include "base/util/text.h"
#include "tools/lib/transfer/task.h"
#include "tools/qbd/backup/command_internal.h"
#include "tools/qbd/manage/output.h"
#include "tools/qbd/manage/volume_list.h"

/* qbd config apply creates a lost volume empty, and its schedule makes a backup at once. That must
 * not hide the data of the lost volume. */
static int check_successor(struct invocation *in, const struct choice *c,
                           const struct backup *latest)
{
    const struct backup *former = NULL;
    for (const struct backup *b = c->list.backup; b < latest; b++)
        if (b->is_chosen && b->manifest.data_bytes > 0 && !tag_equal(&b->lineage, &latest->lineage))
            former = b;

    if (!former || !backup_is_loaded(latest) || latest->manifest.data_bytes > 0)
        return 0;
    return why_set(&in->why,
                   "the newest backup %s is empty, and %s is of an earlier volume with that name; "
                   "name one of them instead of --latest; nothing was restored",
                   backup_label(latest).s, backup_label(former).s);
}

/* A volume that was deleted and created again has the backups of both under its name. A manifest
 * that cannot be read is returned too, because an older backup must not pass for the newest. */
static const struct backup *find_latest(struct invocation *in, const struct choice *c)
{
    int64_t before_s = backup_before_option(in);
    const struct backup *latest = NULL, *named = NULL;

    for (const struct backup *b = c->list.backup; b < c->list.backup + c->list.n; b++) {
        if (!backup_is_loaded(b)) {
            if (tags_have(&c->lineages, &b->lineage) && (int64_t)(b->sequence / 1000) < before_s)
                latest = b;
            continue;
        }
        if (!b->is_chosen || !backup_is_before(b, before_s))
            continue;

        bool is_other_volume = named && !tag_equal(&named->lineage, &b->lineage) &&
                               strcmp(named->manifest.volume, b->manifest.volume) != 0;
        if (is_other_volume) {
            why_set(&in->why, "%s matches the backups of several volumes, such as %s and %s",
                    in->argument[1], named->manifest.volume, b->manifest.volume);
            return NULL;
        }
        latest = named = b;
    }

    if (!latest && c->n_chosen > 0)
        why_set(&in->why, "%s has no backup of %s from before %s", in->argument[0], in->argument[1],
                in->option[VERB_BEFORE]);
    else if (!latest)
        choice_fail_empty(in, c);
    return latest && check_successor(in, c, latest) == 0 ? latest : NULL;
}

static const struct backup *find_restorable(struct invocation *in, const struct choice *c)
{
    if (choice_check_one_cluster(in, c) < 0)
        return NULL;

    const struct backup *b =
        in->option[VERB_LATEST] ? find_latest(in, c) : choice_only_backup(in, c);
    if (b && !backup_is_loaded(b))
        why_set(&in->why, "%s; choose another backup; nothing was restored", b->damage);
    else if (b && b->damage && !in->option[VERB_SALVAGE])
        why_set(&in->why,
                "%s is incomplete: %s; add --salvage to restore the rest; nothing was restored",
                backup_label(b).s, b->damage);
    else
        return b;
    return NULL;
}

static struct restore_request request_of(struct invocation *in, struct choice *c,
                                         const struct backup *b, const char *name)
{
    return (struct restore_request){.repo = &c->repo,
                                    .backup = b,
                                    .name = name,
                                    .n_replicas = (int)json_count(in->properties, "replicas"),
                                    .salvage = in->option[VERB_SALVAGE],
                                    .clients = verb_property_text(in, "clients"),
                                    .disk_class = verb_property_text(in, "class"),
                                    .erasure = verb_property_text(in, "erasure"),
                                    .force = in->option[VERB_FORCE],
                                    .template = verb_property_text(in, "schedule")};
}

static int restore_as(struct invocation *in, struct choice *c, const struct backup *b,
                      const char *name)
{
    struct restore_request rq = request_of(in, c, b, name);
    struct ranges lost;
    json_t *volume;
    choice_obey_pause(in, c);
    if (backup_restore(&in->cluster, &rq, &volume, &lost, &in->why) < 0)
        return -1;

    if (lost.n > 0) {
        backup_print_salvaged(in, invocation_keep(in, volume), "volume", name, &lost);
        ranges_clear(&lost);
        return why_append(&in->why,
                          "the volume has zeroes there, so check its contents before you use it");
    }

    /* The list is that of the backup, so it may have a client that was removed later. */
    char clients[LABEL_CLIENTS_BYTES] = "";
    if (!rq.clients && strcmp(name, b->manifest.volume) == 0)
        client_list_join(clients, json_object_get(volume, "clients"));

    return output_result(
        in, invocation_keep(in, volume), "restored %s as the volume %s: %s, with %s of data%s%s",
        backup_label(b).s, name, units_size(b->manifest.size_bytes).s,
        units_size(b->manifest.data_bytes).s, *clients ? "\nits clients are " : "", clients);
}

static int restore_chosen(struct invocation *in, struct choice *c)
{
    const struct backup *b = find_restorable(in, c);
    return !b || backup_open_cluster(in) < 0 ? -1 : restore_as(in, c, b, in->argument[2]);
}

static bool all_have_instant(const struct choice *c, const struct volume_list *list,
                             const struct uuid *id)
{
    unsigned n = 0;
    for (bool has_next = true; has_next && n < list->n; n += has_next) {
        has_next = false;
        for (const struct backup *b = c->list.backup; b < c->list.backup + c->list.n; b++)
            has_next |= uuid_equal(&b->id, id) && strcmp(b->manifest.volume, list->name[n]) == 0;
    }
    return n == list->n;
}

/* Sets the snapshot of the list to the id of the newest instant that all its volumes have. */
static int choose_latest_instant(struct invocation *in, struct choice *c, struct volume_list *list)
{
    in->argument[1] = json_string_value(invocation_keep(in, json_string(list->name[0])));
    choice_make(c, in->argument[1]);
    if (choice_check_one_cluster(in, c) < 0)
        return -1;

    for (size_t i = c->list.n; i-- > 0;) {
        const struct backup *b = &c->list.backup[i];
        if (b->is_chosen && backup_is_before(b, backup_before_option(in)) &&
            all_have_instant(c, list, &b->id)) {
            TEXT_SET(list->snapshot, HEX(b->id).s);
            return check_successor(in, c, b);
        }
    }
    return why_set(&in->why,
                   "%s has no backups of %s that were taken together; restore each with a command "
                   "of its own",
                   in->argument[0], volume_list_text(list, 0).s);
}

/* Restores a list of volumes. A refusal must not leave a part of the list behind, so all backups,
 * all new names and the space are checked before the first volume is created (rule G5). */
static int restore_listed(struct invocation *in, struct choice *c)
{
    struct volume_list list = volume_list_argument(
        in, in->argument[1], in->option[VERB_LATEST] ? LIST_WITHOUT_SNAPSHOT : LIST_WITH_SNAPSHOT);
    struct volume_list names = volume_list_new_names(in, in->argument[2], &list);
    const struct backup *b[SNAPSHOT_VOLUMES_MAX];
    if (backup_open_cluster(in) < 0)
        return -1;

    if (in->option[VERB_LATEST] && choose_latest_instant(in, c, &list) < 0)
        return -1;
    in->option[VERB_LATEST] = NULL; /* The list has its snapshot now. */

    for (unsigned i = 0; i < list.n; i++) {
        in->argument[1] = json_string_value(
            invocation_keep(in, json_sprintf("%s@%s", list.name[i], list.snapshot)));
        choice_make(c, in->argument[1]);
        b[i] = find_restorable(in, c);

        json_t *taken =
            b[i] ? verb_call(in, "GET", NULL, "/v1/volumes?name=%s&poll=false", names.name[i])
                 : NULL;
        if (!taken)
            return -1;

        /* The snapshots of one instant have the same id. */
        if (!uuid_equal(&b[i]->id, &b[0]->id))
            return why_set(
                &in->why,
                "%s and %s were not taken together; restore each with a command of its own",
                backup_label(b[0]).s, backup_label(b[i]).s);
        if (json_array_size(taken) > 0)
            return why_set(
                &in->why,
                "the volume %s already exists; choose another name, or leave it out if it is "
                "restored already; nothing was restored",
                names.name[i]);
    }

    struct restore_request requests[SNAPSHOT_VOLUMES_MAX];
    for (unsigned i = 0; i < list.n; i++)
        requests[i] = request_of(in, c, b[i], names.name[i]);
    if (list.n > 1 && backup_check_room(&in->cluster, requests, list.n, &in->why) < 0)
        return -1;

    for (unsigned i = 0; i < list.n; i++) {
        task_ignore_signal(false);
        if (restore_as(in, c, b[i], names.name[i]) < 0)
            return volume_list_fail(in, &names, i);
    }
    return 0;
}

int verb_restore_backup(struct invocation *in)
{
    backup_before_option(in); /* It exits if the value is invalid. */
    if (in->option[VERB_ALL_VOLUMES])
        return verb_restore_cluster(in);

    if (!in->argument[2])
        options_fail("an argument is missing; expected %s TARGET VOLUME@NAME NEW, or TARGET --all",
                     in->name);
    if (in->option[VERB_CLUSTER] || in->option[VERB_DRY_RUN])
        options_fail("--cluster and --dry-run need --all");
    if (in->option[VERB_BEFORE] && !in->option[VERB_LATEST])
        options_fail("--before needs --latest or --all");

    if (!in->results)
        verb_name(in, in->argument[2]);
    return choice_run(in, in->results ? restore_listed : restore_chosen);
}
