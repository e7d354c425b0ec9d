/* SPDX-License-Identifier: Apache-2.0 */
/* The commands qbd backup list and qbd backup verify. */
#include <stdlib.h>

#include "tools/qbd/backup/command_internal.h"
#include "tools/backup/known_targets.h"
#include "tools/qbd/manage/output.h"

#define PROBLEMS_SHOWN 20u

static void print_backups(json_t *rows)
{
    struct column columns[] = {{"BACKUP", "name", COLUMN_ALWAYS},
                               {"CLUSTER", "cluster", COLUMN_LOW},
                               {"TAKEN", "created_at", COLUMN_ALWAYS},
                               {"SIZE", "size_bytes", COLUMN_HIGH},
                               {"DATA", "data_bytes", COLUMN_MEDIUM},
                               {"ID", "id", COLUMN_MEDIUM},
                               {"DAMAGE", "damage", COLUMN_ALWAYS},
                               {0}, /* For the claim and the target, if the rows have them. */
                               {0},
                               {0}};

    size_t i;
    json_t *o;
    bool has_claims = false;
    json_array_foreach(rows, i, o) {
        if (json_object_get(o, "claim_name")) {
            has_claims = true;
            json_object_set_new(
                o, "claim",
                json_sprintf("%s/%s", json_text(o, "claim_namespace"), json_text(o, "claim_name")));
        }
        json_object_set_new(o, "cluster", json_sprintf("%.8s", json_text_or(o, "cluster", "-")));
        if (json_object_get(o, "damage"))
            json_object_set_new(o, "damage",
                                json_string(json_flag(o, "archived") ? "archived" : "yes"));
    }

    struct column *next = &columns[ARRAY_LEN(columns) - 3];
    if (has_claims)
        *next++ = (struct column){"CLAIM", "claim", COLUMN_ALWAYS};
    if (json_object_get(json_array_get(rows, 0), "target"))
        *next = (struct column){"TARGET", "target", COLUMN_ALWAYS};
    output_table(rows, columns);
}

/* Finds the damage that earlier commands have flagged, without writing to the target. */
static int find_recorded_damage(struct invocation *in, struct choice *c)
{
    struct tags flagged = {0};
    c->verification.is_passive = true;
    size_t max_flags = backups_max_objects(&c->list, NULL, 0);
    int err = repo_list_lineages(&c->repo, REPO_FLAGS, max_flags, &flagged, &in->why) < 0
                  ? -1
                  : choice_find_damage(in, c, &flagged);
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

    const struct backup *unreadable = choice_find_unreadable(c);
    json_t *rows = invocation_keep(in, choice_describe(c));
    choice_warn_if_empty(in, c);

    if (in->results)
        collect_rows(in, rows);
    else if (in->option[VERB_JSON])
        output_json(rows);
    else
        print_backups(rows);

    if (unreadable)
        return why_set(&in->why, "the backup %s cannot be read: %s", backup_label(unreadable).s,
                       unreadable->damage);
    return 0;
}

/* A target that cannot be read does not hide the others. */
static int list_known_targets(struct invocation *in)
{
    json_t *key_file, *targets = NULL;
    if (cluster_open(&in->cluster, &in->where, &in->why) == 0) {
        in->cluster.api.command = in->name;
        targets = invocation_keep(in, known_targets_list(&in->cluster, &in->why));
    }
    if (!targets)
        return why_append(&in->why, "with a TARGET, the command needs no cluster");

    const char *given_key_file = in->option[VERB_KEY_FILE], *target;
    json_t *rows = in->results = json_array();
    size_t n_failed = 0;
    json_object_foreach(targets, target, key_file) {
        in->argument[0] = target;
        in->option[VERB_KEY_FILE] =
            json_is_string(key_file) ? json_string_value(key_file) : given_key_file;
        if (choice_run(in, list_chosen) < 0) {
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

int verb_list_backups(struct invocation *in)
{
    return in->argument[0] ? choice_run(in, list_chosen) : list_known_targets(in);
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
               json_flag(o, "archived")       ? "archived"
               : json_object_get(o, "damage") ? "cannot be restored"
                                              : "ok");
}

static int verify_chosen(struct invocation *in, struct choice *c)
{
    json_t *problems = c->verification.problems;
    const struct backup *first_bad = NULL;
    size_t n_bad = 0;

    if (in->argument[1] && c->n_chosen == 0)
        return choice_fail_empty(in, c);

    choice_obey_pause(in, c);

    /* Without --part, all packs are read. */
    if (!in->option[VERB_PART])
        c->verification.parts = (struct parts){1, 1, 1};
    if (choice_find_damage(in, c, &c->lineages) < 0)
        return -1;

    for (size_t i = 0; i < c->list.n; i++) {
        const struct backup *b = &c->list.backup[i];
        if (!backup_is_shown(b))
            continue;

        /* The error names a damaged backup rather than an archived one. */
        n_bad += b->damage != NULL;
        if (b->damage && (!first_bad || (first_bad->is_archived && !b->is_archived)))
            first_bad = b;

        /* A manifest is stored twice. One bad copy is reported, but does not prevent a restore. */
        int err = repo_check_backup(&c->repo, b, &in->why);
        if (err && !repo_is_unreadable(err))
            return -1;
        if (err && backup_is_loaded(b))
            why_append(&in->why, "the other copy of this manifest is used");
        if (err)
            json_array_append_new(problems, json_lossy_string(in->why.text));
    }

    uint64_t bytes = c->verification.read_bytes;
    json_t *rows = invocation_keep(in, choice_describe(c));
    size_t n = json_array_size(rows);
    if (in->option[VERB_JSON])
        output_json(invocation_keep(in, json_pack("{s:b, s:I, s:O, s:O}", "ok", !first_bad,
                                                  "verified_bytes", (json_int_t)bytes, "backups",
                                                  rows, "problems", problems)));
    else
        print_verdicts(in, rows, problems);
    fflush(stdout); /* In a log of both streams, the conclusion comes last. */

    if (first_bad && first_bad->is_archived)
        return why_set(&in->why, "%zu of %zu backup%s cannot be read at present (%s: %s)", n_bad, n,
                       backup_plural(n), backup_label(first_bad).s, first_bad->damage);
    if (first_bad)
        return why_set(&in->why,
                       "%zu of %zu backup%s cannot be restored (%s: %s); the next backup stores "
                       "the damaged data again, and qbd backup restore --salvage restores the rest",
                       n_bad, n, backup_plural(n), backup_label(first_bad).s, first_bad->damage);
    if (!in->option[VERB_JSON])
        printf("verified %s%zu backup%s with %s of data\n",
               in->option[VERB_PART] ? "a part of " : "", n, backup_plural(n), units_size(bytes).s);
    return 0;
}

int verb_verify_backups(struct invocation *in)
{
    return choice_run(in, verify_chosen);
}
