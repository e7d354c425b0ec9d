/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd backup (docs/guide/backup.md). */
#include "tools/qbd/backup/engine/backup.h"

#include <fnmatch.h>
#include <stdlib.h>

#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/qbd/backup/engine/open.h"
#include "tools/qbd/backup/engine/prune.h"
#include "tools/qbd/backup/engine/survey.h"
#include "tools/lib/transfer/task.h"
#include "tools/lib/common/outcome.h"
#include "tools/qbd/manage/output.h"
#include "tools/qbd/manage/volume_list.h"

#define PROBLEMS_SHOWN 20u

/* Call it after all checks of the usage. */
static void begin(struct invocation *in)
{
    task_begin(in->option[VERB_QUIET]  ? PROGRESS_NONE
               : in->option[VERB_JSON] ? PROGRESS_JSON
                                       : PROGRESS_TEXT,
               in->number.rate_bytes);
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
        json_object_update_new(
            o, json_pack("{s:s, s:s, s:s, s:s, s:s, s:s, s:I, s:I}", "name", manifest_name(m).s,
                         "cluster", m->cluster, "volume", m->volume, "volume_id", m->volume_id,
                         "snapshot", m->snapshot, "created_at", m->created_at, "size_bytes",
                         (json_int_t)m->size_bytes, "data_bytes", (json_int_t)m->data_bytes));
    if (m->lost.n > 0)
        json_object_set_new(o, "lost", ranges_to_json(&m->lost));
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

/* Prints the result of a command that has skipped data, and begins its error. */
static void print_salvaged(struct invocation *in, json_t *result, const char *kind,
                           const char *name, const struct ranges *lost)
{
    json_object_set_new(result, "lost", ranges_to_json(lost));
    if (in->option[VERB_JSON] && json_array_append(in->results, result) < 0)
        output_json(result);
    for (size_t i = 0; !in->option[VERB_JSON] && i < lost->n; i++)
        printf("lost %llu bytes at offset %llu\n", (unsigned long long)lost->range[i].length,
               (unsigned long long)lost->range[i].offset);
    fflush(stdout);
    why_set(&in->why, "the %s %s was created, but %s in %zu range%s could not be read", kind, name,
            units_size(ranges_bytes(lost)).s, lost->n, plural(lost->n));
}

/* ---- create ---- */

static int print_created(struct invocation *in, const struct backup_result *r)
{
    json_t *o = keep(in, describe(&r->backup));
    json_object_update_new(o, json_pack("{s:s?, s:I, s:I, s:O}", "parent",
                                        r->parent.s[0] ? r->parent.s : NULL, "read_bytes",
                                        (json_int_t)r->read_bytes, "written_bytes",
                                        (json_int_t)r->written_bytes, "warnings", r->warnings));
    if (r->backup.manifest.lost.n > 0) {
        print_salvaged(in, o, "backup", label(&r->backup).s, &r->backup.manifest.lost);
        return why_append(&in->why,
                          "overwrite that data in the volume, or take it from an older backup");
    }
    if (strcmp(r->parent.s, label(&r->backup).s) == 0 && r->read_bytes == 0)
        return output_result(in, o, "%s already has the backup %s", in->argument[1], r->parent.s);
    return output_result(in, o, "backed up %s to %s%s%s: read %s, stored %s", label(&r->backup).s,
                         in->argument[1], r->parent.s[0] ? ", building on " : "", r->parent.s,
                         units_size(r->read_bytes).s, units_size(r->written_bytes).s);
}

static int create(struct invocation *in)
{
    if (strchr(in->argument[0], '/'))
        options_fail("the volume comes before the target; expected %s %s", in->name,
                     in->verb->arguments);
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
                                        .salvage = in->option[VERB_SALVAGE]};
    begin(in);
    int err = open_cluster(in) < 0 ? -1 : backup_create(&in->cluster, rq, result, list.n, &in->why);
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

/* ---- choosing backups ---- */

/* The verbs whose first argument is the target, and whose second one chooses backups. */
struct choice {
    struct repo repo;
    struct backups list;
    size_t n_unrelated; /* The backups in the target that the pattern cannot concern. */
    size_t n_chosen;
    struct tags lineages; /* Those of the chosen backups. */
    struct verification verification;
};

static bool matches(const struct backup *b, const char *pattern)
{
    const struct manifest *m = &b->manifest;
    const char *const volumes[] = {m->volume, m->volume_id};
    if (!pattern || strcmp(pattern, HEX(b->id).s) == 0)
        return true;
    const char *slash = strchr(pattern, '/');
    if (slash) {
        char cluster[NAME_MAX_BYTES];
        snprintf(cluster, sizeof cluster, "%.*s*", (int)(slash - pattern), pattern);
        if (slash == pattern || fnmatch(cluster, m->cluster, 0) != 0)
            return false;
        pattern = slash + 1;
    }
    for (size_t i = 0; backup_is_loaded(b) && i < ARRAY_LEN(volumes); i++) {
        struct backup_name name;
        snprintf(name.s, sizeof name.s, "%.63s@%s", volumes[i], m->snapshot);
        if (fnmatch(pattern, strchr(pattern, '@') ? name.s : volumes[i], 0) == 0)
            return true;
        /* The backups of several volumes at one instant share their id. */
        snprintf(name.s, sizeof name.s, "%.63s@%.32s", volumes[i], HEX(b->id).s);
        if (strcmp(pattern, name.s) == 0)
            return true;
    }
    return false;
}

static struct parts parts_option(struct invocation *in)
{
    const char *text = in->option[VERB_PART];
    char *end;
    if (!text)
        return (struct parts){0};
    unsigned long first = strtoul(text, &end, 10);
    unsigned long last = *end == '-' ? strtoul(end + 1, &end, 10) : first;
    unsigned long total = *end == '/' ? strtoul(end + 1, &end, 10) : 0;
    if (*end || first == 0 || first > last || last > total || total > PARTS_MAX)
        options_fail("--part needs a value such as 3/7 or 1-2/7, with at most %u parts, not \"%s\"",
                     PARTS_MAX, text);
    return (struct parts){(uint32_t)first, (uint32_t)last, (uint32_t)total};
}

/* An unreadable backup has no name but its id, which the intact backup of another volume may share.
 * The id then means the unreadable one, so that it can be deleted. */
static void choose(struct choice *c, const char *pattern)
{
    const struct tag *only = NULL;
    for (const struct backup *b = c->list.backup; b < c->list.backup + c->list.n; b++)
        if (pattern && !backup_is_loaded(b) && matches(b, pattern))
            only = &b->lineage;
    c->n_chosen = 0;
    for (size_t i = 0; i < c->list.n; i++) {
        struct backup *b = &c->list.backup[i];
        c->n_chosen += b->is_chosen =
            matches(b, pattern) && (!only || tag_equal(only, &b->lineage));
        if (b->is_chosen)
            tags_add(&c->lineages, &b->lineage);
    }
}

/* Returns true if the pattern, which may be NULL, has the whole ids of a cluster and a volume. */
static bool find_named_lineage(const struct choice *c, const char *pattern, struct tag *ret)
{
    char cluster[37], volume_id[21], next = '@';
    if (!pattern || sscanf(pattern, "%36[0-9a-f-]/%20[0-9]%c", cluster, volume_id, &next) < 2)
        return false;
    if (strlen(cluster) != 36 || next != '@')
        return false;

    *ret = repo_lineage(&c->repo, cluster, volume_id);
    return true;
}

/* Only its manifest has the name of a backup, so most patterns need all manifests. A schedule uses
 * the ids, and its work therefore does not grow with the number of volumes in the target. */
static int load_backups(struct invocation *in, struct choice *c)
{
    struct tag lineage;
    if (!in->results && find_named_lineage(c, in->argument[1], &lineage))
        return repo_load_related_backups(&c->repo, &lineage, &c->list, &c->n_unrelated, &in->why);
    return repo_load_backups(&c->repo, NULL, &c->list, &in->why);
}

static int with_backups(struct invocation *in, int (*act)(struct invocation *in, struct choice *c))
{
    struct choice c = {.verification.parts = parts_option(in)};
    begin(in);
    c.verification.problems = keep(in, json_array());
    bool is_open =
        repo_open(&c.repo, in->argument[0], in->option[VERB_KEY_FILE], false, &in->why) == 0 &&
        load_backups(in, &c) == 0;
    choose(&c, in->argument[1]);
    int err = is_open ? act(in, &c) : -1;
    free(c.lineages.tag);
    backups_clear(&c.list);
    repo_close(&c.repo);
    return err;
}

static unsigned keep_option(struct invocation *in)
{
    return (unsigned)options_number("keep", in->option[VERB_KEEP], 0, 999999999);
}

/* Sets `damage` in the chosen backups of these lineages. */
static int find_damage(struct invocation *in, struct choice *c, const struct tags *lineages)
{
    for (size_t i = 0; i < lineages->n; i++) {
        struct lineage l = {&c->repo, lineages->tag[i]};
        if (!tags_have(&c->lineages, &l.tag))
            continue;
        if (survey_verify(&l, &c->list, &c->verification, &in->why) < 0 ||
            (in->option[VERB_KEEP] &&
             prune_verify_successor(&l, &c->list, keep_option(in), &c->verification, &in->why) < 0))
            return -1;
    }
    if (c->verification.unrecorded.text[0])
        fprintf(stderr,
                "%s: warning: the damage could not be recorded, so make the next backup with "
                "--full: %s\n",
                in->name, c->verification.unrecorded.text);
    return 0;
}

/* Volumes of two clusters can have the same name and the same id. */
static int check_one_cluster(struct invocation *in, const struct choice *c)
{
    const char *pattern = in->argument[1], *first = NULL;
    for (size_t i = 0; pattern && !strchr(pattern, '/') && i < c->list.n; i++) {
        const struct backup *b = &c->list.backup[i];
        if (!b->is_chosen || !backup_is_loaded(b))
            continue;
        if (first && strcmp(first, b->manifest.cluster) != 0)
            return why_set(&in->why,
                           "%s matches backups of several clusters, such as %s and %s; name the "
                           "cluster, as in %.8s/%s; nothing was changed",
                           pattern, first, b->manifest.cluster, first, b->manifest.volume);
        first = b->manifest.cluster;
    }
    return 0;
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
    why_set(&in->why, "%s has no backup %s", in->argument[0], in->argument[1]);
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
            why_set(
                &in->why,
                "%zu backups match %s; name one by the id %sthat qbd backup list --wide shows%s",
                c->n_chosen, in->argument[1], strchr(in->argument[1], '@') ? "" : "or the name ",
                in->verb->options & TAKES(KEEP) ? ", or add --keep N" : "");
            return NULL;
        }
        if (b->is_chosen && found && !tag_equal(&found->lineage, &b->lineage)) {
            why_set(&in->why, "%s matches backups of several volumes; name one, as in VOLUME@%s",
                    in->argument[1], HEX(b->id).s);
            return NULL;
        }
        if (b->is_chosen && (!found || !b->damage || !backup_is_loaded(found)))
            found = b;
    }
    if (!found)
        nothing_matches(in, c);
    return found;
}

/* A pattern must not hide a backup that might match it if it could be read. */
static bool is_shown(const struct backup *b)
{
    return !b->is_deleted && (b->is_chosen || !backup_is_loaded(b));
}

static json_t *describe_chosen(const struct choice *c)
{
    json_t *rows = json_array();
    for (size_t i = 0; i < c->list.n; i++)
        if (is_shown(&c->list.backup[i]))
            json_array_append_new(rows, describe(&c->list.backup[i]));
    return rows;
}

/* ---- list and verify ---- */

static void print_backups(json_t *rows)
{
    struct column columns[] = {{"BACKUP", "name", COLUMN_ALWAYS},
                               {"CLUSTER", "cluster", COLUMN_LOW},
                               {"TAKEN", "created_at", COLUMN_ALWAYS},
                               {"SIZE", "size_bytes", COLUMN_HIGH},
                               {"DATA", "data_bytes", COLUMN_MEDIUM},
                               {"ID", "id", COLUMN_MEDIUM},
                               {"DAMAGE", "damage", COLUMN_ALWAYS},
                               {0}, /* For the target, if the rows have one. */
                               {0}};
    size_t i;
    json_t *o;
    if (json_object_get(json_array_get(rows, 0), "target"))
        columns[ARRAY_LEN(columns) - 2] = (struct column){"TARGET", "target", COLUMN_ALWAYS};
    json_array_foreach(rows, i, o) {
        json_object_set_new(o, "cluster", json_sprintf("%.8s", json_text_or(o, "cluster", "-")));
        if (json_object_get(o, "damage"))
            json_object_set_new(o, "damage", json_string("yes"));
    }
    output_table(rows, columns);
}

static int find_recorded_damage(struct invocation *in, struct choice *c)
{
    struct tags flagged = {0};
    c->verification.is_passive = true;
    int err = repo_list_lineages(&c->repo, REPO_FLAGS, &flagged, &in->why) < 0
                  ? -1
                  : find_damage(in, c, &flagged);
    free(flagged.tag);
    return err;
}

/* Adds the backups of one target to those of the others. */
static void collect_rows(struct invocation *in, json_t *rows)
{
    json_t *row;
    size_t i;
    json_array_foreach(rows, i, row)
        json_put_text(row, "target", in->argument[0]);
    json_array_extend(in->results, rows);
}

static int list_chosen(struct invocation *in, struct choice *c)
{
    if (find_recorded_damage(in, c) < 0)
        return -1;
    const struct backup *unreadable = find_unreadable(c);
    json_t *rows = keep(in, describe_chosen(c));
    warn_if_nothing_matches(in, c);
    if (in->results)
        collect_rows(in, rows);
    else if (in->option[VERB_JSON])
        output_json(rows);
    else
        print_backups(rows);
    if (unreadable)
        return why_set(&in->why, "the backup %s cannot be read: %s", label(unreadable).s,
                       unreadable->damage);
    return 0;
}

/* Returns an object that maps each target that the cluster knows to its key file or to null. Only
 * a schedule names a key file. */
static json_t *find_targets(struct invocation *in)
{
    json_t *volumes = verb_call(in, "GET", NULL, "/v1/volumes?hidden=true&poll=false");
    json_t *schedules = volumes ? verb_call(in, "GET", NULL, "/v1/schedules") : NULL;
    if (!schedules)
        return NULL;

    json_t *targets = keep(in, json_object()), *item;
    size_t i;
    json_array_foreach(volumes, i, item) {
        const char *target = json_text(json_object_get(item, "last_backup"), "target");
        if (*target)
            json_object_set_new(targets, target, json_null());
    }
    json_array_foreach(schedules, i, item)
        if (*json_text(item, "target") && *json_text(item, "last_backup"))
            json_object_set(targets, json_text(item, "target"), json_object_get(item, "key_file"));
    return targets;
}

/* A target that cannot be read does not hide the others. */
static int list_known_targets(struct invocation *in)
{
    json_t *targets = find_targets(in), *key_file;
    if (!targets)
        return why_append(&in->why, "with a TARGET, the command needs no cluster");

    const char *given_key_file = in->option[VERB_KEY_FILE], *target;
    json_t *rows = in->results = json_array();
    size_t n_failed = 0;
    json_object_foreach(targets, target, key_file) {
        in->argument[0] = target;
        in->option[VERB_KEY_FILE] =
            json_is_string(key_file) ? json_string_value(key_file) : given_key_file;
        if (with_backups(in, list_chosen) < 0) {
            fprintf(stderr, "%s: warning: %s\n", in->name, in->why.text);
            n_failed++;
        }
    }
    in->results = NULL;

    if (in->option[VERB_JSON])
        output_json(rows);
    else if (json_object_size(targets) == 0)
        printf("this cluster knows of no backup; to look into a target, run %s TARGET\n", in->name);
    else
        print_backups(rows);
    json_decref(rows);

    if (n_failed > 0)
        return why_set(
            &in->why,
            "%zu of %zu targets could not be read completely; list each of them by name, "
            "with its key file and on the host that qbd volume show names",
            n_failed, json_object_size(targets));
    return 0;
}

static int list(struct invocation *in)
{
    return in->argument[0] ? with_backups(in, list_chosen) : list_known_targets(in);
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
    json_t *problems = c->verification.problems;
    const struct backup *first = NULL;
    size_t n_bad = 0;
    if (in->argument[1] && c->n_chosen == 0)
        return nothing_matches(in, c);
    if (!in->option[VERB_PART])
        c->verification.parts = (struct parts){1, 1, 1};
    if (find_damage(in, c, &c->lineages) < 0)
        return -1;
    for (size_t i = 0; i < c->list.n; i++) {
        const struct backup *b = &c->list.backup[i];
        if (!is_shown(b))
            continue;
        if (b->damage && n_bad++ == 0)
            first = b;
        int err = repo_check_backup(&c->repo, b, &in->why);
        if (err && !repo_is_damage(err))
            return -1;
        if (err && backup_is_loaded(b))
            why_append(&in->why, "the other copy of this manifest is used");
        if (err)
            json_array_append_new(problems, json_lossy_string(in->why.text));
    }
    uint64_t bytes = c->verification.read_bytes;
    json_t *rows = keep(in, describe_chosen(c));
    size_t n = json_array_size(rows);
    if (in->option[VERB_JSON])
        output_json(keep(in, json_pack("{s:b, s:I, s:O, s:O}", "ok", !first, "verified_bytes",
                                       (json_int_t)bytes, "backups", rows, "problems", problems)));
    else
        print_verdicts(in, rows, problems);
    fflush(stdout); /* In a log of both streams, the conclusion comes last. */
    if (first)
        return why_set(&in->why,
                       "%zu of %zu backup%s cannot be restored (%s: %s); the next backup stores "
                       "the damaged data again, and qbd backup restore --salvage restores the rest",
                       n_bad, n, plural(n), label(first).s, first->damage);
    if (!in->option[VERB_JSON])
        printf("verified %s%zu backup%s with %s of data\n",
               in->option[VERB_PART] ? "a part of " : "", n, plural(n), units_size(bytes).s);
    return 0;
}

static int verify(struct invocation *in)
{
    return with_backups(in, verify_chosen);
}

/* ---- prune ---- */

/* Without --keep, every chosen backup expires. */
static bool has_expired(struct invocation *in, const struct choice *c, size_t i)
{
    const struct backup *b = &c->list.backup[i];
    return !b->is_open &&
           prune_has_expired(&c->list, b, in->option[VERB_KEEP] ? keep_option(in) : 0);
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
        if (!in->option[VERB_KEEP])
            return why_set(&in->why,
                           "%s is open; stop qbd backup open first, or wait %d minutes if that "
                           "has crashed; nothing was deleted",
                           label(b).s, LOCK_EXPIRY_S / 60);
        fprintf(stderr, "%s: warning: %s stays, because it is open\n", in->name, label(b).s);
    }
    return 0;
}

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
        return n ? verb_confirm(in, "destroys the backup %s", label(first).s) : 0;
    size_t n_all = c->list.n + c->n_unrelated;
    if (n == n_all)
        return verb_confirm(in, "destroys all %zu backups in %s", n, in->argument[0]);
    return verb_confirm(in, "destroys %zu of the %zu backups, from %s to %s", n, n_all,
                        label(first).s, label(last).s);
}

/* The choice relies on the backups that stay, which another prune may have deleted meanwhile. */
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
                          label(b).s);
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
        json_array_append_new(deleted, json_string(label(b).s));
    }
    return 0;
}

/* A problem with one volume does not stop the others. in->why gets the worst problem. */
static enum gc_result collect_garbage(struct invocation *in, struct choice *c,
                                      uint64_t *freed_bytes)
{
    enum gc_result worst = GC_DONE;
    struct why why;
    if (!in->argument[1] && repo_list_lineages(&c->repo, REPO_OBJECTS, &c->lineages, &in->why) < 0)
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

static json_t *describe_kept(const struct choice *c)
{
    json_t *damaged = json_array();
    const struct backup *good = NULL;
    json_int_t n = (json_int_t)c->n_unrelated;
    for (size_t i = 0; i < c->list.n; i++) {
        const struct backup *b = &c->list.backup[i];
        n += !b->is_deleted;
        if (!is_shown(b) || !tags_have(&c->lineages, &b->lineage))
            continue;
        if (b->damage)
            json_array_append_new(damaged, describe(b));
        else
            good = b;
    }
    return json_pack("{s:I, s:o, s:o?, s:I}", "kept", n, "damaged", damaged, "newest_good",
                     good ? describe(good) : NULL, "verified_bytes",
                     (json_int_t)c->verification.read_bytes);
}

static int collect_and_report(struct invocation *in, struct choice *c, json_t *deleted)
{
    uint64_t freed_bytes = 0;
    json_t *o = keep(in, describe_kept(c));
    enum gc_result result = collect_garbage(in, c, &freed_bytes);
    size_t n = json_array_size(deleted), n_damaged = json_array_size(json_object_get(o, "damaged"));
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
    if (result == GC_SKIPPED)
        fprintf(stderr, "%s: warning: unused space is left for a later prune, because %s\n",
                in->name, in->why.text);
    if (n_damaged > 0)
        fprintf(stderr, "%s: warning: %zu kept backup%s damaged; see qbd backup verify\n", in->name,
                n_damaged, n_damaged == 1 ? " is" : "s are");
    return output_result(in, o, "deleted %zu backup%s, kept %lld, and freed %s", n, plural(n),
                         (long long)json_number_or(o, "kept", 0), units_size(freed_bytes).s);
}

static int prune_chosen(struct invocation *in, struct choice *c)
{
    json_t *deleted = keep(in, json_array());

    /* The whole ids of a cluster and a volume also name a volume whose first backup has failed. */
    struct tag named;
    if (find_named_lineage(c, in->argument[1], &named))
        tags_add(&c->lineages, &named);

    /* A script with a mistyped pattern would otherwise let the target fill up unnoticed. */
    if (in->argument[1] && c->lineages.n == 0)
        return nothing_matches(in, c);
    if (check_one_cluster(in, c) < 0 || (!in->option[VERB_KEEP] && !the_only_one(in, c)))
        return -1;
    if (in->option[VERB_KEEP] && keep_option(in) > 0 && find_damage(in, c, &c->lineages) < 0)
        return why_append(&in->why, "nothing was deleted");
    if (spare_open_backups(in, c) < 0 || confirm_loss(in, c) < 0 || check_kept(in, c) < 0 ||
        delete_expired(in, c, deleted) < 0)
        return -1;
    return collect_and_report(in, c, deleted);
}

static int prune(struct invocation *in)
{
    if (in->option[VERB_KEEP])
        keep_option(in);
    else if (!in->argument[1])
        options_fail("specify --keep N, or the backup to delete");
    else if (in->option[VERB_PART])
        options_fail("--part needs --keep N");
    return with_backups(in, prune_chosen);
}

/* ---- restore ---- */

static const struct backup *find_restorable(struct invocation *in, const struct choice *c)
{
    const struct backup *b = check_one_cluster(in, c) < 0 ? NULL : the_only_one(in, c);
    if (b && !backup_is_loaded(b))
        why_set(&in->why, "%s; choose another backup; nothing was restored", b->damage);
    else if (b && b->damage && !in->option[VERB_SALVAGE])
        why_set(&in->why,
                "%s is incomplete: %s; add --salvage to restore the rest; nothing was restored",
                label(b).s, b->damage);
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
                                    .n_replicas = verb_replicas(in->option[VERB_REPLICAS]),
                                    .salvage = in->option[VERB_SALVAGE],
                                    .clients = in->option[VERB_CLIENTS],
                                    .disk_class = in->option[VERB_CLASS],
                                    .erasure = in->option[VERB_ERASURE],
                                    .force = in->option[VERB_FORCE],
                                    .template = in->option[VERB_WITH_SCHEDULE]};
}

static int restore_as(struct invocation *in, struct choice *c, const struct backup *b,
                      const char *name)
{
    struct restore_request rq = request_of(in, c, b, name);
    struct ranges lost;
    json_t *volume;
    if (backup_restore(&in->cluster, &rq, &volume, &lost, &in->why) < 0)
        return -1;
    if (lost.n > 0) {
        print_salvaged(in, keep(in, volume), "volume", name, &lost);
        ranges_clear(&lost);
        return why_append(&in->why,
                          "the volume has zeroes there, so check its contents before you use it");
    }
    return output_result(in, keep(in, volume), "restored %s as the volume %s: %s, with %s of data",
                         label(b).s, name, units_size(b->manifest.size_bytes).s,
                         units_size(b->manifest.data_bytes).s);
}

static int restore_chosen(struct invocation *in, struct choice *c)
{
    const struct backup *b = find_restorable(in, c);
    return !b || open_cluster(in) < 0 ? -1 : restore_as(in, c, b, in->argument[2]);
}

/* G5: all backups, all new names and the space are checked before the first volume is created. */
static int restore_listed(struct invocation *in, struct choice *c)
{
    struct volume_list list = volume_list_argument(in, in->argument[1], LIST_WITH_SNAPSHOT);
    struct volume_list names = volume_list_new_names(in, in->argument[2], &list);
    const struct backup *b[SNAPSHOT_VOLUMES_MAX];
    if (open_cluster(in) < 0)
        return -1;
    for (unsigned i = 0; i < list.n; i++) {
        in->argument[1] =
            json_string_value(keep(in, json_sprintf("%s@%s", list.name[i], list.snapshot)));
        choose(c, in->argument[1]);
        b[i] = find_restorable(in, c);
        json_t *taken =
            b[i] ? verb_call(in, "GET", NULL, "/v1/volumes?name=%s&poll=false", names.name[i])
                 : NULL;
        if (!taken)
            return -1;
        if (!uuid_equal(&b[i]->id, &b[0]->id))
            return why_set(
                &in->why,
                "%s and %s were not taken together; restore each with a command of its own",
                label(b[0]).s, label(b[i]).s);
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

static int restore(struct invocation *in)
{
    verb_replicas(in->option[VERB_REPLICAS]);
    return with_backups(in, in->results ? restore_listed : restore_chosen);
}

/* ---- open ---- */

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
        nothing_matches(in, c);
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
        json_t *result = keep(in, describe(b));
        json_put_count(result, "sector_size_bytes", b->manifest.sector_bytes);
        json_put_text(result, "uri", o->uri);
        json_object_set_new(result, "socket", json_lossy_string(o->socket));
        output_json(result);
    } else {
        fprintf(stderr, "%s of %s has sectors of %u bytes.\n", label(b).s, b->manifest.created_at,
                (unsigned)b->manifest.sector_bytes);
        fprintf(stderr, "It is open until Ctrl-C, which discards all writes:\n");
        puts(o->uri);
    }
    fflush(stdout);
}

static int open_chosen(struct invocation *in, struct choice *c)
{
    if (check_one_cluster(in, c) < 0)
        return -1;

    /* Two snapshots may have had the same name, and the user may mean either of them. */
    bool names_snapshot = strchr(in->argument[1], '@');
    const struct backup *b = names_snapshot ? the_only_one(in, c) : find_newest(in, c);
    if (!b)
        return -1;
    if (!backup_is_loaded(b))
        return why_set(&in->why, "%s; choose another backup", b->damage);

    struct open_backup opened;
    int err = open_backup_start(&opened, &c->repo, b, &in->why);
    if (!err) {
        print_opened(in, b, &opened);
        err = open_backup_wait(&opened, &in->why);
    }
    open_backup_stop(&opened);
    return err;
}

static int open_verb(struct invocation *in)
{
    /* With --json, the command would otherwise report progress, and it has none. */
    in->option[VERB_QUIET] = "";
    return with_backups(in, open_chosen);
}

#define COMMON (TAKES(KEY_FILE) | TAKES(JSON))
#define COPYING (COMMON | TAKES(RATE) | TAKES(QUIET))
#define TARGET_HELP "TARGET is a directory, or s3://BUCKET/PREFIX with the usual AWS_* variables. "
#define PATTERN_HELP                                                                               \
    "PATTERN is VOLUME, VOLUME@NAME or the id of a backup. It may have wildcards, as in 'db@a*'. " \
    "CLUSTER/ before the volume selects a cluster by the start of its id. "

int command_backup(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"create", "VOLUME[@NAME] TARGET", "Back up a snapshot", create, .run_list = create,
         .options = COPYING | TAKES(FULL) | TAKES(SALVAGE) | TAKES(NO_FREEZE),
         .details = TARGET_HELP "Without @NAME, the command takes a snapshot, and deletes it "
                                "afterward. It reads only what has changed since the last backup. "
                                "A list, as in db,wal, backs up several volumes at one instant."},
        {"list", "[TARGET] [PATTERN]", "List the backups", list, .options = COMMON | TAKES(WIDE),
         .details = TARGET_HELP "Without it, the command reads the targets of the schedules and of "
                                "each volume's last backup. " PATTERN_HELP
                                "SIZE is the size of the volume, and DATA is the part "
                                "of it that has data, before compression."},
        {"verify", "TARGET [PATTERN]", "Read and check all data of the backups", verify,
         .options = COPYING | TAKES(PART), .details = TARGET_HELP PATTERN_HELP},
        {"prune", "TARGET [PATTERN]", "Delete backups, and free their space", prune,
         .options = COPYING | TAKES(KEEP) | TAKES(PART) | TAKES(FORCE) | TAKES(YES),
         .details = TARGET_HELP PATTERN_HELP
         "--keep counts the matching backups of each volume. "
         "Without it, PATTERN names one backup to delete. --force also frees the data of a volume "
         "whose manifests have all disappeared."},
        {"restore", "TARGET VOLUME@NAME NEW", "Create the volume NEW from a backup", restore,
         .run_list = restore,
         .options = COPYING | TAKES(REPLICAS) | TAKES(ERASURE) | TAKES(CLIENTS) | TAKES(CLASS) |
                    TAKES(SALVAGE) | TAKES(FORCE) | TAKES(WITH_SCHEDULE),
         .details =
             TARGET_HELP "The id of a backup may take the place of NAME or VOLUME@NAME. "
                         "Lists restore the backups of one instant, as in db,wal@monday db2,wal2. "
                         "With --force, the volume may use all free space of the disks."},
        {"open", "TARGET VOLUME[@BACKUP]", "Serve a backup over NBD, without restoring it",
         open_verb, .options = COMMON,
         .details = TARGET_HELP
         "Without @BACKUP, the command opens the newest backup of the volume. It needs no cluster. "
         "It prints the URI of a private unix socket, and runs until it is stopped. Writes go to a "
         "temporary file in $TMPDIR or /var/tmp, and never change the backup."},
    };
    int status = verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
    outcome_flush_stdout();
    if (status != 0)
        task_end();
    return status;
}
