/* SPDX-License-Identifier: Apache-2.0 */
/* See saved_config.h. */
#include "tools/backup/saved_config.h"

#include <inttypes.h>
#include <stdlib.h>
#include <time.h>

#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/parse.h"
#include "base/util/uuid.h"

#define FOLDER "configurations"
#define CONTENT_MAX_BYTES (8u << 20)
#define FILES_MAX 250000u
#define FILES_TRIED 16u
#define UNFINISHED_MAX_S 3600
#define SNAPSHOT_TIME_STEP_MS 1000u /* The time of a snapshot has whole seconds. */

struct tag saved_config_tag(const struct repo *r, const char *cluster)
{
    return repo_lineage(r, cluster, "configuration");
}

static struct repo_key key_of(const struct saved_file *f)
{
    struct repo_key key;
    snprintf(key.s, sizeof key.s, FOLDER "/%.16s.%016" PRIx64 ".%s", HEX(f->cluster).s, f->sequence,
             HEX(f->digest).s);
    return key;
}

/* ---- listing ---- */

static void note_file(void *user, const struct target_entry *e)
{
    struct saved_files *all = user;
    struct saved_file f;
    char cluster[17], sequence[17], digest[65], extra;
    if (sscanf(e->name, "%16[0-9a-f].%16[0-9a-f].%64[0-9a-f]%c", cluster, sequence, digest,
               &extra) != 3)
        return;

    f.sequence = strtoull(sequence, NULL, 16);
    if (strlen(sequence) != 16 || f.sequence >= SEQUENCE_MAX)
        return;
    if (!hex_parse(cluster, &f.cluster, sizeof f.cluster) ||
        !hex_parse(digest, &f.digest, sizeof f.digest))
        return;

    all->file = must_realloc(all->file, (all->n + 1) * sizeof f);
    all->file[all->n++] = f;
}

static int compare_files(const void *a, const void *b)
{
    return strcmp(key_of(a).s, key_of(b).s);
}

int saved_config_list(struct repo *r, struct saved_files *ret, struct why *why)
{
    struct saved_files all = {0};
    int err = r->target->ops->list(r->target, FOLDER "/", FILES_MAX, note_file, &all, why);
    if (err) {
        free(all.file);
        return err;
    }

    if (all.n > 0)
        qsort(all.file, all.n, sizeof *all.file, compare_files);
    *ret = all;
    return 0;
}

struct saved_files saved_config_select(const struct saved_files *all, const struct tag *cluster)
{
    struct saved_files part = {0};
    for (size_t i = 0; i < all->n; i++)
        if (tag_equal(&all->file[i].cluster, cluster) && part.n++ == 0)
            part.file = &all->file[i];
    return part;
}

/* ---- reading ---- */

static bool has_valid_volumes(json_t *state)
{
    json_t *volumes = json_object_get(json_object_get(state, "config"), "volumes"), *entry;
    json_t *identities = json_object_get(state, "identities");
    const char *name;

    json_object_foreach(volumes, name, entry) {
        const char *id = json_text(json_object_get(identities, name), "id");
        if (!parse_is_valid_name(name) || !json_is_object(entry) || !parse_is_valid_name(id))
            return false;
    }
    return json_is_object(volumes);
}

static int load(struct repo *r, const struct saved_file *f, json_t **ret, struct why *why)
{
    struct blob content;
    int err = repo_get_sealed(r, key_of(f).s, SEAL_MANIFEST, &f->digest, CONTENT_MAX_BYTES,
                              &content, why);
    if (err)
        return err;

    json_auto_t *state = json_loadb((const char *)content.p, content.len, 0, NULL);
    free(content.p);

    /* The file's name decides the order and the cluster, so the contents must confirm it. */
    const char *cluster = json_text(state, "cluster");
    struct tag tag = saved_config_tag(r, cluster);
    bool fits_name = parse_is_valid_name(cluster) && tag_equal(&tag, &f->cluster) &&
                     json_count(state, "sequence") == f->sequence;
    if (!fits_name || !manifest_json_is_printable(state) || !has_valid_volumes(state)) {
        why_set(why, "%s/%s is damaged: it is not a valid configuration", r->target->name,
                key_of(f).s);
        return -EBADMSG;
    }

    *ret = json_incref(state);
    return 0;
}

int saved_config_load_newest(struct repo *r, const struct saved_files *files, size_t *ret_index,
                             json_t **ret_state, struct why *why)
{
    why_set(why, "%s has no saved configuration", r->target->name);
    for (size_t k = 1; k <= min_u64(files->n, FILES_TRIED); k++) {
        int err = load(r, &files->file[files->n - k], ret_state, why);
        if (!err)
            *ret_index = files->n - k;
        if (!repo_is_unreadable(err))
            return err;
    }
    return -ENOENT;
}

/* ---- writing ---- */

static uint64_t wall_clock_ms(void)
{
    struct timespec t;
    clock_gettime(CLOCK_REALTIME, &t);
    return (uint64_t)t.tv_sec * 1000 + (uint64_t)t.tv_nsec / NS_PER_MS;
}

static int put(struct repo *r, const json_t *state, struct why *why)
{
    struct target *t = r->target;
    char *text = json_dumps(state, JSON_COMPACT);
    if (!text)
        must_fail();

    struct blob content = {(uint8_t *)text, strlen(text)}, stored = seal_wrap(&r->keys, &content);
    struct saved_file f = {saved_config_tag(r, json_text(state, "cluster")),
                           json_count(state, "sequence"),
                           seal_name(&r->keys, SEAL_MANIFEST, &content)};

    int err = t->ops->put(t, key_of(&f).s, &stored, PUT_REPLACE, why);
    free(text);
    free(stored.p);
    if (!err)
        err = t->ops->sync(t, FOLDER, why);

    /* The older states may expire as soon as this one exists. */
    json_auto_t *read_back = NULL;
    return err ? err : load(r, &f, &read_back, why);
}

/* Returns the present state without its sequence, or NULL. */
static json_t *fetch_state(struct cluster_handle *c, const char *cluster, struct why *why)
{
    json_t *config = cluster_call(c, "GET", NULL, why, "/v1/config?identities=true");
    json_t *state = json_pack("{ss sO so}", "cluster", cluster, "identities",
                              json_object_get(config, "identities"), "config", config);
    json_object_del(json_object_get(state, "config"), "identities");
    return state;
}

int saved_config_store(struct repo *r, struct cluster_handle *c, struct why *why)
{
    char cluster[37];
    struct tag tag = saved_config_tag(r, uuid_format(book_cluster(c->book), cluster));
    struct saved_files all;
    if (saved_config_list(r, &all, why) < 0)
        return -EIO;

    struct saved_files own = saved_config_select(&all, &tag);
    json_auto_t *newest = NULL;
    int err = saved_config_load_newest(r, &own, &(size_t){0}, &newest, why);
    free(all.file);
    if (err && err != -ENOENT)
        return err;

    /* The number is chosen before the export, so that a slow command cannot hide a later state. */
    uint64_t sequence = max_u64(wall_clock_ms(), json_count(newest, "sequence") + 1);
    json_auto_t *state = fetch_state(c, cluster, why);
    bool cannot_export =
        strcmp(c->api.code, "not_found") == 0 || strcmp(c->api.code, "forbidden") == 0;
    if (!state)
        return cannot_export ? 0 : -EIO;

    json_object_del(newest, "sequence");
    if (json_equal(state, newest))
        return 0;
    json_put_count(state, "sequence", sequence);
    return put(r, state, why);
}

/* ---- retention ---- */

/* The backups that keep a state: those from from_ms to just before until_ms. */
struct period {
    uint64_t from_ms, until_ms;
    const struct tags *lineages; /* With NULL, the backups of all volumes count. */
};

static bool has_backup_in(const struct backups *list, struct period p)
{
    for (const struct backup *b = list->backup; b < list->backup + list->n; b++) {
        bool is_in_time = b->sequence >= p.from_ms && b->sequence < p.until_ms;
        if (is_in_time && (!p.lineages || tags_have(p.lineages, &b->lineage)))
            return true;
    }
    return false;
}

/* Like has_backup_in(), but only the volumes of the state count. A doubt keeps the state. */
static bool has_own_backup_in(struct repo *r, const struct saved_file *f,
                              const struct backups *list, struct period p)
{
    json_auto_t *state = NULL;
    struct why ignored;
    if (!has_backup_in(list, p))
        return false;
    if (load(r, f, &state, &ignored) < 0)
        return true;

    struct tags lineages = {0};
    const char *name;
    json_t *identity;
    json_object_foreach(json_object_get(state, "identities"), name, identity) {
        struct tag tag = repo_lineage(r, json_text(state, "cluster"), json_text(identity, "id"));
        tags_add(&lineages, &tag);
    }

    p.lineages = &lineages;
    bool found = has_backup_in(list, p);
    free(lineages.tag);
    return found;
}

/* A backup keeps the last state before its snapshot. It also keeps the next one, which may be the
 * first that has its volume. The oldest state has no predecessor that would limit its period, so
 * the old backups of another cluster would keep it forever. */
static bool is_needed(struct repo *r, const struct saved_file *file, size_t i,
                      const struct backups *list)
{
    struct period p = {.until_ms = file[i + 1].sequence};
    if (i == 0)
        return has_own_backup_in(r, file, list, p);

    p.from_ms = minus_u64(file[i - 1].sequence, SNAPSHOT_TIME_STEP_MS);
    return has_backup_in(list, p);
}

/* Only a state that was read counts as the newest, because a file's name proves nothing. */
static int expire_cluster(struct repo *r, const struct saved_files *own, const struct backups *list,
                          struct why *why)
{
    struct target *t = r->target;
    json_auto_t *state = NULL;
    size_t newest = 0, n_kept = 0;
    int err = saved_config_load_newest(r, own, &newest, &state, why);
    if (err)
        return err == -ENOENT ? 0 : err;

    for (size_t i = 0; !err && i < newest; i++) {
        if (is_needed(r, own->file, i, list))
            n_kept++;
        else
            err = t->ops->remove(t, key_of(&own->file[i]).s, why);
    }

    /* The newest state goes only with the last backup of its cluster. */
    const struct saved_file *last = &own->file[newest];
    struct period all_time = {.until_ms = UINT64_MAX};
    if (err || n_kept > 0 || has_own_backup_in(r, last, list, all_time))
        return err;

    return t->ops->remove(t, key_of(last).s, why);
}

static void note_unfinished(void *user, const struct target_entry *e)
{
    struct uuid id;
    if (hex_parse(e->name, &id, sizeof id) && e->modified_s < time(NULL) - UNFINISHED_MAX_S)
        json_array_append_new(user, json_sprintf(TARGET_UNFINISHED "%s", e->name));
}

/* A garbage collection would take the file of a crashed writer for data without a manifest. */
static int remove_unfinished(const struct lineage *l, struct why *why)
{
    struct target *t = l->repo->target;
    json_auto_t *names = json_array();
    int err = t->ops->list(t, repo_key(l, REPO_OBJECTS, TARGET_UNFINISHED).s, FILES_MAX,
                           note_unfinished, names, why);
    for (size_t i = 0; !err && i < json_array_size(names); i++)
        err = t->ops->remove(t, repo_key(l, REPO_OBJECTS, json_text_at(names, i)).s, why);
    return err;
}

int saved_config_expire(struct repo *r, const struct tag *only, struct why *why)
{
    /* A backup writes its manifest before its state, so the states are listed first. */
    struct saved_files all = {0};
    struct backups list = {0};
    int err = saved_config_list(r, &all, why);
    if (!err && all.n > 0)
        err = repo_list_backups(r, NULL, &list, why);

    for (size_t i = 0; !err && i < all.n;) {
        struct saved_files rest = {all.file + i, all.n - i};
        struct saved_files own = saved_config_select(&rest, &rest.file->cluster);
        if (!only)
            err = remove_unfinished(&(struct lineage){r, own.file->cluster}, why);
        if (!err && (!only || tag_equal(only, &own.file->cluster)))
            err = expire_cluster(r, &own, &list, why);
        i += own.n;
    }

    backups_clear(&list);
    free(all.file);
    return err;
}
