/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd backup open. */
#include "tools/qbd/backup/command_internal.h"
#include "tools/backup/open.h"
#include "tools/qbd/manage/output.h"

/* Returns the newest chosen backup that can be read, or NULL. All must be of one volume. */
static const struct backup *find_newest(struct invocation *in, const struct choice *c)
{
    if (c->lineages.n > 1) {
        why_set(&in->why,
                "%s matches the backups of several volumes, which may have had the same name; name "
                "one backup, as qbd backup list --wide shows it",
                in->argument[1]);
        return NULL;
    }

    /* The list has the oldest backup first. `unreadable` is newer than `newest`. */
    const struct backup *newest = NULL, *unreadable = NULL;
    for (const struct backup *b = c->list.backup; b < c->list.backup + c->list.n; b++) {
        if (b->is_chosen && backup_is_loaded(b)) {
            newest = b;
            unreadable = NULL;
        } else if (!backup_is_loaded(b) && tags_have(&c->lineages, &b->lineage)) {
            unreadable = b;
        }
    }

    if (!newest && unreadable)
        why_set(&in->why, "%s; choose another backup", unreadable->damage);
    else if (!newest)
        choice_fail_empty(in, c);
    else if (unreadable)
        fprintf(stderr, "%s: warning: a newer backup of this volume cannot be read: %s\n", in->name,
                unreadable->damage);
    return newest;
}

static void print_opened(struct invocation *in, const struct backup *b, const struct open_backup *o)
{
    if (b->damage)
        fprintf(stderr, "%s: warning: reads of some data will fail, because %s\n", in->name,
                b->damage);
    if (!o->is_locked)
        fprintf(stderr,
                "%s: warning: %s does not accept a lock, so reads will fail if a prune deletes "
                "this backup; give the command the right to write there, or pause the prunes\n",
                in->name, in->argument[0]);

    if (in->option[VERB_JSON]) {
        json_t *result = invocation_keep(in, backup_describe(b));
        json_put_count(result, "sector_size_bytes", b->manifest.sector_bytes);
        json_put_text(result, "uri", o->uri);
        json_object_set_new(result, "socket", json_lossy_string(o->socket));
        output_json(result);
    } else {
        fprintf(stderr, "%s of %s has sectors of %u bytes.\n", backup_label(b).s,
                b->manifest.created_at, (unsigned)b->manifest.sector_bytes);
        fprintf(stderr, "It is open until Ctrl-C, which discards all writes:\n");
        puts(o->uri);
    }
    fflush(stdout);
}

static int open_chosen(struct invocation *in, struct choice *c)
{
    if (choice_check_one_cluster(in, c) < 0)
        return -1;

    /* Two snapshots may have had the same name, and the user may mean either of them. */
    bool names_snapshot = strchr(in->argument[1], '@');
    const struct backup *b = names_snapshot ? choice_only_backup(in, c) : find_newest(in, c);
    if (!b)
        return -1;
    if (!backup_is_loaded(b))
        return why_set(&in->why, "%s; choose another backup", b->damage);

    choice_obey_pause(in, c);
    struct open_backup opened;
    int err = open_backup_start(&opened, &c->repo, b, &in->why);
    if (!err) {
        print_opened(in, b, &opened);
        err = open_backup_wait(&opened, &in->why);
    }
    open_backup_stop(&opened);
    return err;
}

int verb_open_backup(struct invocation *in)
{
    /* With --json, the command would otherwise report progress, and it has none. */
    in->option[VERB_QUIET] = "";
    return choice_run(in, open_chosen);
}
