/* SPDX-License-Identifier: Apache-2.0 */
/* Opens a target, and chooses the backups that a pattern names. */
#include <fnmatch.h>
#include <stdlib.h>

#include "base/api/remedy.h"
#include "base/process/shell.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/qbd/backup/command_internal.h"
#include "tools/backup/known_targets.h"
#include "tools/backup/upkeep/prune.h"

#define ANSWER_MS 3000u

/* The pattern is the id of a backup, or [CLUSTER/]VOLUME[@SNAPSHOT]. NULL matches every backup. */
static bool matches(const struct backup *b, const char *pattern)
{
    const struct manifest *m = &b->manifest;
    const char *const volumes[] = {m->volume, m->volume_id};
    if (!pattern || strcmp(pattern, HEX(b->id).s) == 0)
        return true;

    /* The part before a slash is the start of a cluster's id. */
    const char *slash = strchr(pattern, '/');
    if (slash) {
        char cluster[NAME_MAX_BYTES];
        snprintf(cluster, sizeof cluster, "%.*s*", (int)(slash - pattern), pattern);
        if (slash == pattern || fnmatch(cluster, m->cluster, 0) != 0)
            return false;
        pattern = slash + 1;
    }

    /* The pattern may name the volume by its name or by its id. */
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
    bool is_in_order = first > 0 && first <= last && last <= total;
    if (*end || !is_in_order || total > PARTS_MAX)
        options_fail("--part needs a value such as 3/7 or 1-2/7, with at most %u parts, not \"%s\"",
                     PARTS_MAX, text);
    return (struct parts){(uint32_t)first, (uint32_t)last, (uint32_t)total};
}

void choice_make(struct choice *c, const char *pattern)
{
    /* If the pattern is the id of an unreadable backup, only that backup's volume is chosen,
     * although backups of other volumes may have the same id. */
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

bool choice_find_named_lineage(const struct choice *c, const char *pattern, struct tag *ret)
{
    char cluster[37], volume_id[21], next = '@';
    if (!pattern || sscanf(pattern, "%36[0-9a-f-]/%20[0-9]%c", cluster, volume_id, &next) < 2)
        return false;

    /* Only a whole cluster id, and a volume id that ends here or at '@', determine the lineage. */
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
    if (!in->results && choice_find_named_lineage(c, in->argument[1], &lineage))
        return repo_load_related_backups(&c->repo, &lineage, &c->list, &c->n_unrelated, &in->why);
    return repo_load_backups(&c->repo, NULL, &c->list, &in->why);
}

/* Only the search for a key uses the cluster, so the verbs also work without one. */
static int open_repo(struct invocation *in, struct repo *r)
{
    const char *key_file = in->option[VERB_KEY_FILE];
    int err = repo_open(r, in->argument[0], key_file, NULL, &in->why);
    if ((err && err != -EKEYREJECTED) || key_file || backup_is_scheduled())
        return err;

    struct why ignored;
    if (!in->cluster.book && cluster_open(&in->cluster, &in->where, &ignored) < 0)
        return err;
    if (err)
        return known_targets_reopen(&in->cluster, r, NULL, &in->why);

    /* A rescue must not wait for a cluster that is down. */
    unsigned wait_ms = in->cluster.api.wait_ms;
    in->cluster.api.wait_ms = 0;
    bool was_replaced = known_targets_check_plain(&in->cluster, in->argument[0], &in->why) < 0;
    in->cluster.api.wait_ms = wait_ms;
    return was_replaced ? -EKEYREJECTED : 0;
}

/* A rescue must not wait for a cluster that is down, so only an answer counts. */
bool choice_open_cluster(struct invocation *in)
{
    struct why ignored;
    return !backup_is_scheduled() &&
           (in->cluster.book || cluster_open(&in->cluster, &in->where, &ignored) == 0);
}

/* A rescue must work without a cluster, so this does not wait for a leader. */
void choice_obey_pause(struct invocation *in, struct choice *c)
{
    if (!choice_open_cluster(in))
        return;

    struct api_client *api = &in->cluster.api;
    unsigned wait_ms = api->wait_ms, answer_ms = api->answer_ms;
    api->wait_ms = 0;
    api->answer_ms = ANSWER_MS;
    json_auto_t *pause =
        cluster_call(&in->cluster, "GET", NULL, &(struct why){0}, "/v1/backup-pause");
    api->wait_ms = wait_ms;
    api->answer_ms = answer_ms;

    c->repo.is_paused = json_flag(pause, "paused");
    if (c->repo.is_paused)
        in->why = remedy_as_commands(BACKUPS_PAUSED_TEXT);
}

int choice_run(struct invocation *in, int (*act)(struct invocation *in, struct choice *c))
{
    struct choice c = {.verification.parts = parts_option(in)};
    known_targets_load_credentials(in->argument[0]);
    backup_begin_task(in);
    c.verification.problems = invocation_keep(in, json_array());

    bool is_open = open_repo(in, &c.repo) == 0 && load_backups(in, &c) == 0;
    choice_make(&c, in->argument[1]);

    int err = is_open ? act(in, &c) : -1;

    free(c.lineages.tag);
    backups_clear(&c.list);
    repo_close(&c.repo);
    return err;
}

unsigned backup_keep_option(struct invocation *in)
{
    return (unsigned)options_number("keep", in->option[VERB_KEEP], 0, 999999999);
}

int64_t backup_before_option(const struct invocation *in)
{
    const char *text = in->option[VERB_BEFORE];
    int64_t before_s = INT64_MAX;

    /* parse_time() would ignore an offset behind a fraction of a second. */
    if (text && (parse_time(text, &before_s) < 0 || before_s <= 0 || text[strlen(text) - 1] != 'Z'))
        options_fail("--before needs a time in UTC, such as 2027-01-04T03:00:00Z, not \"%s\"",
                     text);
    return before_s;
}

int choice_find_damage(struct invocation *in, struct choice *c, const struct tags *lineages)
{
    for (size_t i = 0; i < lineages->n; i++) {
        struct lineage l = {&c->repo, lineages->tag[i]};
        if (!tags_have(&c->lineages, &l.tag))
            continue;

        if (damage_scan_verify(&l, &c->list, &c->verification, &in->why) < 0)
            return -1;
        if (in->option[VERB_KEEP] && prune_verify_successor(&l, &c->list, backup_keep_option(in),
                                                            &c->verification, &in->why) < 0)
            return -1;
    }

    if (c->verification.unrecorded.text[0])
        fprintf(stderr,
                "%s: warning: the damage could not be recorded, so make the next backup with "
                "--full: %s\n",
                in->name, c->verification.unrecorded.text);
    return 0;
}

int choice_check_one_cluster(struct invocation *in, const struct choice *c)
{
    const char *pattern = in->argument[1], *first = NULL;
    if (!pattern || strchr(pattern, '/'))
        return 0;

    for (size_t i = 0; i < c->list.n; i++) {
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

const struct backup *choice_find_unreadable(const struct choice *c)
{
    for (size_t i = 0; i < c->list.n; i++)
        if (!backup_is_loaded(&c->list.backup[i]))
            return &c->list.backup[i];
    return NULL;
}

int choice_fail_empty(struct invocation *in, const struct choice *c)
{
    const struct backup *unreadable = choice_find_unreadable(c);
    why_set(&in->why, "%s has no backup %s", in->argument[0], in->argument[1]);
    if (unreadable)
        return why_append(&in->why, "it may be one that cannot be read: %s", unreadable->damage);
    return why_append(&in->why, "%s lists the backups",
                      shell_command("qbd backup list %s", in->argument[0]).s);
}

void choice_warn_if_empty(const struct invocation *in, const struct choice *c)
{
    if (in->argument[1] && c->n_chosen == 0 && !in->option[VERB_JSON])
        fprintf(stderr, "%s: warning: no backup in %s matches %s\n", in->name, in->argument[0],
                in->argument[1]);
}

const struct backup *choice_only_backup(struct invocation *in, const struct choice *c)
{
    const struct backup *found = NULL;
    for (const struct backup *b = c->list.backup; b < c->list.backup + c->list.n; b++) {
        if (!b->is_chosen)
            continue;

        if (found && !uuid_equal(&found->id, &b->id)) {
            why_set(
                &in->why,
                "%zu backups match %s; name one by the id %sthat qbd backup list --wide shows%s",
                c->n_chosen, in->argument[1], strchr(in->argument[1], '@') ? "" : "or the name ",
                verb_takes(in->verb, VERB_KEEP)     ? ", or add --keep N"
                : verb_takes(in->verb, VERB_LATEST) ? ", or add --latest"
                                                    : "");
            return NULL;
        }

        if (found && !tag_equal(&found->lineage, &b->lineage)) {
            why_set(&in->why, "%s matches backups of several volumes; name one, as in VOLUME@%s",
                    in->argument[1], HEX(b->id).s);
            return NULL;
        }

        /* Among the backups of one snapshot, prefer an intact one, and then a readable one. */
        if (!found || !b->damage || !backup_is_loaded(found))
            found = b;
    }

    if (!found)
        choice_fail_empty(in, c);
    return found;
}

bool backup_is_shown(const struct backup *b)
{
    return !b->is_deleted && (b->is_chosen || !backup_is_loaded(b));
}

json_t *choice_describe(const struct choice *c)
{
    json_t *rows = json_array();
    for (size_t i = 0; i < c->list.n; i++)
        if (backup_is_shown(&c->list.backup[i]))
            json_array_append_new(rows, backup_describe(&c->list.backup[i]));
    return rows;
}
