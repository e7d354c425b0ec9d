/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd backup (docs/guide/backup.md). */
#include "tools/backup/backup.h"

#include <fnmatch.h>
#include <stdlib.h>

#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/backup/lock.h"
#include "tools/backup/survey.h"
#include "tools/backup/task.h"
#include "tools/common/outcome.h"
#include "tools/manage/output.h"
#include "tools/manage/snapshot.h"

#define PROBLEMS_SHOWN 20u

/* Call it after all checks of the usage. */
static void begin(struct invocation *in)
{
    const char *rate = in->option[VERB_RATE];
    uint64_t bytes = 0;
    if (rate && (parse_size(rate, &bytes) < 0 || bytes == 0))
        verb_misused(in, "\"%s\" is not a valid rate: use bytes per second, such as 100M", rate);
    task_begin(in->option[VERB_QUIET]  ? PROGRESS_NONE
               : in->option[VERB_JSON] ? PROGRESS_JSON
                                       : PROGRESS_TEXT,
               bytes);
}

static int open_cluster(struct invocation *in)
{
    if (cluster_open(&in->cluster, &in->where, &in->why) < 0)
        return -1;
    if (!in->option[VERB_JSON] && !in->option[VERB_QUIET])
        in->cluster.api.command = in->name;
    cluster_refresh(&in->cluster); /* This host may not know all front ends yet. */
    return 0;
}

/* The invocation releases the value. */
static json_t *keep(struct invocation *in, json_t *value)
{
    json_array_append_new(in->replies, value);
    return value;
}

static const char *plural(size_t n)
{
    return n == 1 ? "" : "s";
}

static json_t *describe(const struct backup *b)
{
    const struct manifest *m = &b->manifest;
    json_t *o = json_pack("{s:s}", "id", HEX(b->id).s);
    if (backup_is_loaded(b))
        json_object_update_new(o, json_pack("{s:s, s:s, s:s, s:s, s:s, s:I, s:I}", "name",
                                            manifest_name(m).s, "volume", m->volume, "volume_id",
                                            m->volume_id, "snapshot", m->snapshot, "created_at",
                                            m->created_at, "size_bytes", (json_int_t)m->size_bytes,
                                            "data_bytes", (json_int_t)m->data_bytes));
    if (b->damage)
        json_object_set_new(o, "damage", json_lossy_string(b->damage));
    return o;
}

static struct backup_name label(const struct backup *b)
{
    struct backup_name id;
    TEXT_SET(id.s, HEX(b->id).s);
    return backup_is_loaded(b) ? manifest_name(&b->manifest) : id;
}

/* ---- create ---- */

static int print_created(struct invocation *in, const struct backup_result *r)
{
    json_t *o = keep(in, describe(&r->backup));
    json_object_update_new(o, json_pack("{s:s?, s:I, s:I, s:O}", "parent",
                                        r->parent.s[0] ? r->parent.s : NULL, "read_bytes",
                                        (json_int_t)r->read_bytes, "written_bytes",
                                        (json_int_t)r->written_bytes, "warnings", r->warnings));
    if (strcmp(r->parent.s, label(&r->backup).s) == 0 && r->read_bytes == 0)
        return output_result(in, o, "%s already has the backup %s", in->argument[1], r->parent.s);
    return output_result(in, o, "backed up %s to %s%s%s: read %s, stored %s", label(&r->backup).s,
                         in->argument[1], r->parent.s[0] ? ", building on " : "", r->parent.s,
                         size_text(r->read_bytes).s, size_text(r->written_bytes).s);
}

static int create(struct invocation *in)
{
    struct snapshot_name name = {0};
    struct backup_result result = {0};
    size_t i;
    json_t *warning;
    if (strchr(in->argument[0], '/'))
        verb_misused(in, "the volume comes before the target; expected %s %s", in->name,
                     in->verb->arguments);
    TEXT_SET(name.volume, in->argument[0]);
    if (!name_is_valid(in->argument[0]))
        name = snapshot_argument(in, in->argument[0]);
    struct backup_request rq = {.volume = name.volume,
                                .snapshot = name.snapshot[0] ? name.snapshot : NULL,
                                .target = in->argument[1],
                                .key_file = in->option[VERB_KEY_FILE],
                                .freeze = !in->option[VERB_NO_FREEZE],
                                .full = in->option[VERB_FULL]};
    begin(in);
    int err = open_cluster(in) < 0 ? -1 : backup_create(&in->cluster, &rq, &result, &in->why);
    json_array_foreach(result.warnings, i, warning)
        fprintf(stderr, "%s: warning: %s\n", in->name, json_string_value(warning));
    if (!err)
        err = print_created(in, &result);
    manifest_clear(&result.backup.manifest);
    json_decref(result.warnings);
    return err;
}

/* ---- choosing backups ---- */

/* The verbs whose first argument is the target, and whose second one chooses backups. */
struct choice {
    struct repo repo;
    struct lock lock;
    struct backups list;
    size_t n_chosen;
};

static bool matches(const struct backup *b, const char *pattern)
{
    const struct manifest *m = &b->manifest;
    const char *const volumes[] = {m->volume, m->volume_id};
    if (!pattern || strcmp(pattern, HEX(b->id).s) == 0)
        return true;
    for (size_t i = 0; backup_is_loaded(b) && i < ARRAY_LEN(volumes); i++) {
        struct backup_name name;
        snprintf(name.s, sizeof name.s, "%.63s@%s", volumes[i], m->snapshot);
        if (fnmatch(pattern, strchr(pattern, '@') ? name.s : volumes[i], 0) == 0)
            return true;
    }
    return false;
}

static int with_backups(struct invocation *in, bool reads_objects,
                        int (*act)(struct invocation *in, struct choice *c))
{
    struct choice c = {0};
    begin(in);
    int err = repo_open(&c.repo, in->argument[0], in->option[VERB_KEY_FILE], false, &in->why);
    if (!err && reads_objects)
        err = lock_take(&c.lock, &c.repo, LOCK_READ, &in->why);
    if (!err)
        err = repo_load_backups(&c.repo, &c.list, &in->why);
    for (size_t i = 0; i < c.list.n; i++)
        c.n_chosen += c.list.backup[i].is_chosen = matches(&c.list.backup[i], in->argument[1]);
    if (!err)
        err = act(in, &c);
    lock_release(&c.lock);
    backups_clear(&c.list);
    repo_close(&c.repo);
    return err ? -1 : 0;
}

static const struct backup *find_unreadable(const struct choice *c)
{
    for (size_t i = 0; i < c->list.n; i++)
        if (!backup_is_loaded(&c->list.backup[i]))
            return &c->list.backup[i];
    return NULL;
}

static int nothing_matches(struct invocation *in, const struct choice *c)
{
    const struct backup *unreadable = find_unreadable(c);
    because(&in->why, "%s has no backup %s", in->argument[0], in->argument[1]);
    if (unreadable)
        return why_append(&in->why, "it may be one that cannot be read: %s", unreadable->damage);
    return why_append(&in->why, "qbd backup list %s lists the backups",
                      shell_word(in->argument[0]).s);
}

/* A mistyped pattern would otherwise look like a success. */
static void warn_if_nothing_matches(const struct invocation *in, const struct choice *c)
{
    if (in->argument[1] && c->n_chosen == 0 && !in->option[VERB_JSON])
        fprintf(stderr, "%s: warning: no backup in %s matches %s\n", in->name, in->argument[0],
                in->argument[1]);
}

/* Two backups of the same snapshot count as one. Returns NULL if there is not exactly one. */
static const struct backup *the_only_one(struct invocation *in, const struct choice *c)
{
    const struct backup *found = NULL;
    for (const struct backup *b = c->list.backup; b < c->list.backup + c->list.n; b++) {
        if (b->is_chosen && found && !uuid_equal(&found->id, &b->id)) {
            because(
                &in->why, "%zu backups match %s; name one by the id %sthat qbd backup list shows%s",
                c->n_chosen, in->argument[1], strchr(in->argument[1], '@') ? "" : "or the name ",
                in->verb->options & TAKES(KEEP) ? ", or add --keep N" : "");
            return NULL;
        }
        if (b->is_chosen && (!found || !b->damage))
            found = b;
    }
    if (!found)
        nothing_matches(in, c);
    return found;
}

/* A pattern must not hide a backup that might match it if it could be read. */
static json_t *describe_chosen(const struct choice *c)
{
    json_t *rows = json_array();
    for (size_t i = 0; i < c->list.n; i++)
        if (c->list.backup[i].is_chosen || c->list.backup[i].damage)
            json_array_append_new(rows, describe(&c->list.backup[i]));
    return rows;
}

/* ---- list and verify ---- */

static int list_chosen(struct invocation *in, struct choice *c)
{
    static const struct column columns[] = {{"BACKUP", "name"},     {"TAKEN", "created_at"},
                                            {"SIZE", "size_bytes"}, {"DATA", "data_bytes"},
                                            {"ID", "id"},           {0}};
    const struct backup *unreadable = find_unreadable(c);
    json_t *rows = keep(in, describe_chosen(c));
    warn_if_nothing_matches(in, c);
    if (in->option[VERB_JSON])
        output_json(rows);
    else
        output_table(rows, columns);
    if (unreadable)
        return because(&in->why, "the backup %s cannot be read: %s", label(unreadable).s,
                       unreadable->damage);
    return 0;
}

static int list(struct invocation *in)
{
    return with_backups(in, false, list_chosen);
}

static void print_verdicts(struct invocation *in, json_t *rows, json_t *problems)
{
    size_t i;
    json_t *o;
    json_array_foreach(problems, i, o)
        if (i < PROBLEMS_SHOWN)
            puts(json_string_value(o));
    if (json_array_size(problems) > PROBLEMS_SHOWN)
        printf("and %zu more; --json lists all\n", json_array_size(problems) - PROBLEMS_SHOWN);
    json_array_foreach(rows, i, o)
        printf("%s: %s\n", json_text_or(o, "name", json_text_or(o, "id", "")),
               json_object_get(o, "damage") ? "cannot be restored" : "ok");
}

static int verify_chosen(struct invocation *in, struct choice *c)
{
    json_t *problems = keep(in, json_array());
    const struct backup *first = NULL;
    uint64_t bytes;
    size_t n_bad = 0;
    if (in->argument[1] && c->n_chosen == 0)
        return nothing_matches(in, c);
    if (survey_verify(&c->repo, &c->list, problems, &bytes, &in->why) < 0)
        return -1;
    for (const struct backup *b = c->list.backup; b < c->list.backup + c->list.n; b++) {
        if (b->damage && n_bad++ == 0)
            first = b;
        if (b->damage && !backup_is_loaded(b))
            json_array_append_new(problems, json_lossy_string(b->damage));
    }
    json_t *rows = keep(in, describe_chosen(c));
    size_t n = json_array_size(rows);
    if (in->option[VERB_JSON])
        output_json(keep(in, json_pack("{s:b, s:I, s:O, s:O}", "ok", !first, "verified_bytes",
                                       (json_int_t)bytes, "backups", rows, "problems", problems)));
    else
        print_verdicts(in, rows, problems);
    fflush(stdout); /* In a log of both streams, the conclusion comes last. */
    if (first)
        return because(&in->why,
                       "%zu of %zu backup%s cannot be restored (%s: %s); make a new backup with "
                       "qbd backup create --full",
                       n_bad, n, plural(n), label(first).s, first->damage);
    if (!in->option[VERB_JSON])
        printf("verified %zu backup%s with %s of data\n", n, plural(n), size_text(bytes).s);
    return 0;
}

static int verify(struct invocation *in)
{
    return with_backups(in, true, verify_chosen);
}

/* ---- prune ---- */

static unsigned keep_option(struct invocation *in)
{
    const char *text = in->option[VERB_KEEP];
    size_t n = strspn(text, "0123456789");
    if (n == 0 || n > 9 || text[n])
        verb_misused(in, "--keep needs a number, not \"%s\"", text);
    return (unsigned)strtoul(text, NULL, 10);
}

/* Leaves only those backups chosen that have n_kept newer, readable ones of the same volume. */
static void spare_newest(struct choice *c, unsigned n_kept)
{
    for (size_t i = 0; i < c->list.n; i++) {
        struct backup *b = &c->list.backup[i];
        const struct uuid *previous = &b->id;
        unsigned n_newer = 0;
        for (const struct backup *o = b + 1; o < c->list.backup + c->list.n; o++) {
            if (!o->is_chosen || o->damage || uuid_equal(&o->id, previous) ||
                memcmp(&o->lineage, &b->lineage, sizeof b->lineage) != 0)
                continue;
            previous = &o->id;
            n_newer++;
        }
        if (b->is_chosen && n_newer < n_kept) {
            b->is_chosen = false;
            c->n_chosen--;
        }
    }
}

static int confirm_loss(struct invocation *in, const struct choice *c)
{
    const struct backup *first = c->list.backup, *last = first + c->list.n - 1;
    while (!first->is_chosen)
        first++;
    while (!last->is_chosen)
        last--;
    if (first == last)
        return verb_confirm(in, "destroys the backup %s", label(first).s);
    if (c->n_chosen == c->list.n)
        return verb_confirm(in, "destroys all %zu backups in %s", c->list.n, in->argument[0]);
    return verb_confirm(in, "destroys %zu of the %zu backups, from %s to %s", c->n_chosen,
                        c->list.n, label(first).s, label(last).s);
}

static int prune_chosen(struct invocation *in, struct choice *c)
{
    json_t *deleted = keep(in, json_array());
    uint64_t freed_bytes = 0;
    /* A script with a mistyped pattern would otherwise let the target fill up unnoticed. */
    if (in->argument[1] && c->n_chosen == 0)
        return nothing_matches(in, c);
    if (in->option[VERB_KEEP])
        spare_newest(c, keep_option(in));
    else if (!the_only_one(in, c))
        return -1;
    if (c->n_chosen > 0 && confirm_loss(in, c) < 0)
        return -1;
    for (const struct backup *b = c->list.backup; b < c->list.backup + c->list.n; b++) {
        if (!b->is_chosen)
            continue;
        if (task_check(&in->why) < 0 || repo_remove_backup(&c->repo, b, &in->why) < 0)
            return why_append(&in->why, "%zu of %zu backups were deleted; repeat the command",
                              json_array_size(deleted), c->n_chosen);
        json_array_append_new(deleted, json_string(label(b).s));
    }
    size_t n = c->n_chosen, n_left = c->list.n - n;
    int err = survey_sweep(&c->repo, &freed_bytes, &in->why);
    if (err && err != -EBUSY)
        return why_append(&in->why, "%zu backup%s deleted, and the next prune frees the space", n,
                          n == 1 ? " was" : "s were");
    if (err)
        fprintf(stderr, "%s: warning: no space was freed, because %s; the next prune frees it\n",
                in->name, in->why.text);
    json_t *o = json_pack("{s:O, s:I, s:b, s:I}", "deleted", deleted, "kept", (json_int_t)n_left,
                          "swept", !err, "freed_bytes", (json_int_t)freed_bytes);
    return output_result(in, keep(in, o), "deleted %zu backup%s, kept %zu, and freed %s", n,
                         plural(n), n_left, size_text(freed_bytes).s);
}

static int prune(struct invocation *in)
{
    if (in->option[VERB_KEEP])
        keep_option(in);
    else if (!in->argument[1])
        verb_misused(in, "specify --keep N, or the backup to delete");
    return with_backups(in, false, prune_chosen);
}

/* ---- restore ---- */

static int restore_chosen(struct invocation *in, struct choice *c)
{
    const char *name = in->argument[2], *replicas = in->option[VERB_REPLICAS];
    const struct backup *b = the_only_one(in, c);
    json_t *volume;
    if (!b)
        return -1;
    if (b->damage)
        return because(&in->why, "%s; nothing was restored", b->damage);
    if (open_cluster(in) < 0 || backup_restore(&in->cluster, &c->repo, &b->manifest, name,
                                               verb_replicas(in, replicas), &volume, &in->why) < 0)
        return -1;
    return output_result(in, keep(in, volume), "restored %s as the volume %s: %s, with %s of data",
                         label(b).s, name, size_text(b->manifest.size_bytes).s,
                         size_text(b->manifest.data_bytes).s);
}

static int restore(struct invocation *in)
{
    verb_replicas(in, in->option[VERB_REPLICAS]);
    return with_backups(in, true, restore_chosen);
}

#define COMMON (TAKES(KEY_FILE) | TAKES(JSON))
#define COPYING (COMMON | TAKES(RATE) | TAKES(QUIET))
#define TARGET_HELP "TARGET is a directory, or s3://BUCKET/PREFIX with the usual AWS_* variables. "
#define PATTERN_HELP \
    "PATTERN is VOLUME, VOLUME@NAME or the id of a backup. It may have wildcards, as in 'db@a*'. "

int command_backup(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"create", "VOLUME[@NAME] TARGET", "Back up a snapshot", create,
         .options = COPYING | TAKES(FULL) | TAKES(NO_FREEZE),
         .details = TARGET_HELP "Without @NAME, the command takes a snapshot, and deletes it "
                                "afterward. It reads only what has changed since the last backup."},
        {"list", "TARGET [PATTERN]", "List the backups", list, .options = COMMON,
         .details = TARGET_HELP PATTERN_HELP "SIZE is the size of the volume, and DATA is the part "
                                             "of it that has data, before compression."},
        {"verify", "TARGET [PATTERN]", "Read and check all data of the backups", verify,
         .options = COPYING, .details = TARGET_HELP PATTERN_HELP},
        {"prune", "TARGET [PATTERN]", "Delete backups, and free their space", prune,
         .options = COMMON | TAKES(KEEP) | TAKES(YES) | TAKES(QUIET),
         .details = TARGET_HELP PATTERN_HELP "--keep counts the matching backups of each volume. "
                                             "Without it, PATTERN names one backup to delete."},
        {"restore", "TARGET VOLUME@NAME NEW", "Create the volume NEW from a backup", restore,
         .options = COPYING | TAKES(REPLICAS),
         .details = TARGET_HELP "The id of a backup may take the place of VOLUME@NAME."},
    };
    int status = verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
    outcome_flush_stdout();
    if (status != 0)
        task_end();
    return status;
}
