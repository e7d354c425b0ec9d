/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd backup create, and its step that saves the configuration. */
#include <stdlib.h>

#include "base/util/uuid.h"
#include "tools/qbd/backup/command_internal.h"
#include "tools/backup/known_targets.h"
#include "tools/backup/saved_config.h"
#include "tools/qbd/manage/output.h"
#include "tools/qbd/manage/volume_list.h"

static int print_created(struct invocation *in, const struct backup_result *r)
{
    json_t *o = invocation_keep(in, backup_describe(&r->backup));
    json_object_update_new(o, json_pack("{s:s?, s:I, s:I, s:O}", "parent",
                                        r->parent.s[0] ? r->parent.s : NULL, "read_bytes",
                                        (json_int_t)r->read_bytes, "written_bytes",
                                        (json_int_t)r->written_bytes, "warnings", r->warnings));

    if (r->backup.manifest.lost.n > 0) {
        backup_print_salvaged(in, o, "backup", backup_label(&r->backup).s,
                              &r->backup.manifest.lost);
        return why_append(&in->why,
                          "overwrite that data in the volume, or take it from an older backup");
    }

    /* A backup that builds on itself is a repetition of a finished command. */
    if (strcmp(r->parent.s, backup_label(&r->backup).s) == 0 && r->read_bytes == 0)
        return output_result(in, o, "%s already has the backup %s", in->argument[1], r->parent.s);
    return output_result(in, o, "backed up %s to %s%s%s: read %s, stored %s",
                         backup_label(&r->backup).s, in->argument[1],
                         r->parent.s[0] ? ", building on " : "", r->parent.s,
                         units_size(r->read_bytes).s, units_size(r->written_bytes).s);
}

int verb_create_backup(struct invocation *in)
{
    if (strchr(in->argument[0], '/'))
        options_fail("the volume comes before the target; expected %s %s", in->name,
                     in->verb->arguments);
    if (in->option[VERB_KEY_FILE] && in->option[VERB_NO_ENCRYPTION])
        options_fail("--key-file and --no-encryption exclude each other");

    struct volume_list list = volume_list_argument(in, in->argument[0], LIST_MAY_HAVE_SNAPSHOT);
    struct backup_request rq[SNAPSHOT_VOLUMES_MAX];
    struct backup_result result[SNAPSHOT_VOLUMES_MAX] = {0};
    for (unsigned i = 0; i < list.n; i++)
        rq[i] = (struct backup_request){.volume = list.name[i],
                                        .snapshot = list.snapshot[0] ? list.snapshot : NULL,
                                        .target = in->argument[1],
                                        .key_file = in->option[VERB_KEY_FILE],
                                        .freeze = !in->option[VERB_NO_FREEZE],
                                        .full = in->option[VERB_FULL],
                                        .salvage = in->option[VERB_SALVAGE],
                                        .no_encryption = in->option[VERB_NO_ENCRYPTION],
                                        .starts_anew = in->option[VERB_FORCE],
                                        .is_scheduled = backup_is_scheduled(),
                                        .runs = getenv("QBD_BACKUP_RUN")};

    /* The manager says which volumes had these names when its job was ordered. */
    char *ids = getenv("QBD_VOLUME_IDS");
    for (unsigned i = 0; ids && *ids && i < list.n; i++)
        rq[i].volume_id = strtoull(ids + (*ids == ','), &ids, 10);

    known_targets_load_credentials(in->argument[1]);
    backup_begin_task(in);
    if (backup_open_cluster(in) < 0)
        return -1;
    if (backup_find_pause(in) != 0)
        return why_append(&in->why, "nothing was changed");
    int err = backup_create(&in->cluster, rq, result, list.n, &in->why);

    /* Printing a salvaged backup overwrites in->why, so the reason of a failure is saved first. */
    struct why failure = in->why;
    unsigned n_done = 0;
    for (struct backup_result *r = result; r < result + list.n; r++) {
        json_t *warning;
        size_t i;
        json_array_foreach(r->warnings, i, warning)
            fprintf(stderr, "%s: warning: %s\n", in->name, json_string_value(warning));

        if (r->is_done && print_created(in, r) < 0)
            err = -1;
        n_done += r->is_done;

        manifest_clear(&r->backup.manifest);
        json_decref(r->warnings);
    }

    if (n_done == list.n)
        return err;
    in->why = failure;
    return volume_list_fail(in, &list, n_done);
}

/* The leader runs this verb after a change. It has no creator, because only a backup may begin a
 * target. */
int verb_save_config(struct invocation *in)
{
    known_targets_load_credentials(in->argument[0]);
    backup_begin_task(in);
    if (backup_open_cluster(in) < 0 || backup_find_pause(in) != 0)
        return -1;

    struct repo repo;
    char cluster[37];
    int err = repo_open(&repo, in->argument[0], in->option[VERB_KEY_FILE], NULL, &in->why);
    if (!err) {
        struct tag own =
            saved_config_tag(&repo, uuid_format(book_cluster(in->cluster.book), cluster));

        /* Credentials that cannot delete are enough for backups, and leave that to a prune. */
        (void)!saved_config_expire(&repo, &own, &(struct why){0});
        err = saved_config_store(&repo, &in->cluster, &in->why);
    }

    repo_close(&repo);
    return err ? -1
               : output_result(in, invocation_keep(in, json_object()),
                               "%s has the present configuration", in->argument[0]);
}
