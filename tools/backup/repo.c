/* SPDX-License-Identifier: Apache-2.0 */
/* See repo.h. */
#include "tools/backup/repo.h"

#include <inttypes.h>
#include <pthread.h>
#include <stdlib.h>

#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/units.h"
#include "tools/lib/transfer/task.h"

#define INDEX_NONE "none\n"
/* These limits bound the memory and the time that a target can make a command use
 * (docs/internals/backup-format.md#limits). */
#define CONFIG_MAX_BYTES 4096u
#define INDEX_MAX_BYTES (32u << 20)
#define SMALL_MANIFEST_BYTES (1u << 20)
#define BACKUPS_MAX 250000u
#define LINEAGES_MAX 100000u
#define SPARE_OBJECTS 1000000u /* For the objects of failed or deleted backups. */
/* A full region has 64 packs, and a map can name 16 times as many. */
#define REGION_OBJECTS_MAX 1025u

#define SIZE_OF_ARCHIVED UINT32_MAX /* In object_list.sizes. No object is that large. */

static const char *const manifest_folders[] = {"backups", "copies"};

/* ---- the configuration ---- */

static int write_config(struct repo *r, enum put_mode mode, struct why *why)
{
    struct target *t = r->target;
    char text[256];
    int len = snprintf(text, sizeof text, "{\"format\": %d, \"key_check\": \"%s\"}\n", REPO_FORMAT,
                       r->keys.is_keyed ? HEX(r->keys.check).s : "");
    int err =
        t->ops->put(t, REPO_CONFIG_KEY, &(struct blob){(uint8_t *)text, (size_t)len}, mode, why);
    return err && err != -EEXIST ? err : t->ops->sync(t, "", why);
}

bool repo_decode_config(const struct blob *text, struct repo_config *ret)
{
    json_auto_t *json = text->len > 0 && text->len <= CONFIG_MAX_BYTES
                            ? json_loadb((const char *)text->p, text->len, 0, NULL)
                            : NULL;
    const char *check = json_text_or(json, "key_check", "?");
    struct repo_config config = {.format = json_number_or(json, "format", 0),
                                 .is_encrypted = *check};

    bool has_valid_check = !*check || hex_parse(check, &config.key_check, sizeof config.key_check);
    if (config.format <= 0 || (config.format == REPO_FORMAT && !has_valid_check))
        return false;

    *ret = config;
    return true;
}

/* Every byte of a key counts, also in a target that an earlier version has made. */
static void explain_wrong_key(const struct repo *r, const char *key_file, struct why *why)
{
    why_set(why, "%s is the wrong key for %s", key_file, r->target->name);
    if (r->keys.flaw)
        why_append(why, "it has %s, which counts as a part of the key", r->keys.flaw);
    else
        why_append(why, "a space or a byte order mark in the original file counts too");
}

/* Nobody could type such a key again, or paste it from a password manager. */
static int check_new_key(const struct repo *r, struct why *why)
{
    if (!r->keys.flaw)
        return 0;
    return why_set(why,
                   "the key file has %s, which a copy of the key would easily lose; save the key "
                   "without it, as UTF-8",
                   r->keys.flaw);
}

static int check_config(struct repo *r, const struct repo_config *config, const char *key_file,
                        struct why *why)
{
    const char *name = r->target->name;
    if (config->format != REPO_FORMAT) {
        why_set(why, "%s has the backup format %lld; use %s version of qbd, or another target",
                name, (long long)config->format,
                config->format > REPO_FORMAT ? "a newer" : "an older");
        return -EPROTO;
    }

    if (config->is_encrypted && !key_file)
        why_set(why, "%s is encrypted; give its key with --key-file", name);
    else if (!config->is_encrypted && key_file)
        why_set(why,
                "%s is not encrypted; use a new target for encrypted backups. If it was encrypted "
                "before, its files were replaced, and you must not trust them",
                name);
    else if (key_file && !digest_equal(&config->key_check, &r->keys.check))
        explain_wrong_key(r, key_file, why);
    else
        return 0;
    return -EKEYREJECTED;
}

static int read_config(struct repo *r, const char *key_file, struct why *why)
{
    struct blob text;
    int err = r->target->ops->get(r->target, REPO_CONFIG_KEY, CONFIG_MAX_BYTES, &text, why);
    if (err)
        return err;

    struct repo_config config;
    bool is_valid = repo_decode_config(&text, &config);
    free(text.p);
    if (is_valid)
        return check_config(r, &config, key_file, why);

    why_set(why, "%s/" REPO_CONFIG_KEY " is damaged", r->target->name);
    return -EBADMSG;
}

/* A manifest that can be read proves the key and the format, so a bad configuration never prevents
 * a restore. `problem` and `why` are the result of read_config(). */
static int open_without_config(struct repo *r, int problem, const struct repo_creator *creator,
                               struct why *why)
{
    struct backups list = {0};
    struct why cause = *why;
    bool is_proven = false;

    int err = repo_list_backups(r, NULL, &list, why);
    size_t n = list.n;

    /* Try a few of the newest manifests. */
    for (size_t i = 0; !err && !is_proven && i < min_u64(n, TASK_THREADS); i++) {
        err = repo_load_backup(r, &list.backup[n - 1 - i], why);
        is_proven = backup_is_loaded(&list.backup[n - 1 - i]);
    }
    backups_clear(&list);

    if (err || (is_proven && !creator))
        return err;

    bool is_new = creator && n == 0 && repo_is_damage(problem);
    if (is_new && (check_new_key(r, why) < 0 || creator->check_new(creator, why) < 0))
        return -ECANCELED;
    if (is_proven || is_new)
        return write_config(r, problem == -ENOENT ? PUT_NEW : PUT_REPLACE, why);

    *why = cause;
    if (problem == -ENOENT && n == 0)
        why_set(why,
                "%s has no backups: it has no file " REPO_CONFIG_KEY
                "; check the target's name, and that a share is mounted",
                r->target->name);
    else if (repo_is_damage(problem))
        why_append(why, "no backup can be read either; check --key-file");
    return problem;
}

struct target *repo_open_target(const char *name, struct why *why)
{
    return target_is_s3(name) ? target_s3_open(name, why) : target_dir_open(name, why);
}

int repo_open(struct repo *r, const char *target, const char *key_file,
              const struct repo_creator *creator, struct why *why)
{
    *r = (struct repo){0};
    if (key_file && seal_keys_load(key_file, &r->keys, why) < 0)
        return -ENOKEY;

    r->target = repo_open_target(target, why);
    if (!r->target)
        return -EINVAL;

    int err = read_config(r, key_file, why);
    r->had_config = err != -ENOENT;
    if (!repo_is_unreadable(err) && err != -EKEYREJECTED)
        return err;

    err = open_without_config(r, err, creator, why);
    /* Another command may have written the file first, with another key. */
    return err || !creator ? err : read_config(r, key_file, why);
}

void repo_close(struct repo *r)
{
    if (r->target)
        r->target->ops->close(r->target);
    explicit_bzero(r, sizeof *r);
}

/* ---- sealed files ---- */

static int damaged(const struct repo *r, const char *key, const char *problem, struct why *why)
{
    why_set(why, "%s/%s is damaged: %s", r->target->name, key, problem);
    return -EBADMSG;
}

static int get_once(struct repo *r, const char *key, enum seal_kind kind, const struct digest *name,
                    size_t max_bytes, struct blob *ret, struct why *why)
{
    /* Compression and encryption can make a file slightly larger than its content. */
    struct blob stored;
    int err = r->target->ops->get(r->target, key, max_bytes + max_bytes / 64, &stored, why);
    if (err == -ENOENT)
        why_set(why, "%s/%s is missing", r->target->name, key);
    if (err)
        return err;

    const char *problem = seal_unwrap(&r->keys, kind, name, &stored, max_bytes, ret);
    free(stored.p);
    return problem ? damaged(r, key, problem, why) : 0;
}

static bool target_answers(struct target *t)
{
    struct blob text = {0};
    struct why ignored;
    int err = t->ops->get(t, REPO_CONFIG_KEY, CONFIG_MAX_BYTES, &text, &ignored);
    free(text.p);
    bool has_config = !err || err == -EBADMSG || err == -TARGET_ARCHIVED;
    return has_config && task_check(&ignored) == 0;
}

int repo_check_present(struct repo *r, struct why *why)
{
    if (!r->had_config || target_answers(r->target))
        return 0;
    return target_refuse_absent(r->target, why);
}

/* A file also counts as damaged if the target refuses it while it serves another one, as after a
 * bad sector. */
int repo_get_sealed(struct repo *r, const char *key, enum seal_kind kind, const struct digest *name,
                    size_t max_bytes, struct blob *ret, struct why *why)
{
    int err = -ENOENT;
    for (unsigned attempt = 0; attempt < 2 && repo_is_damage(err); attempt++) {
        err = get_once(r, key, kind, name, max_bytes, ret, why);
        if (err && !repo_is_unreadable(err) && target_answers(r->target))
            err = -EBADMSG;
    }
    task_advance(0);
    return err;
}

static int too_many(const struct repo *r, const char *things, struct why *why)
{
    why_set(why, "%s lists more %s than qbd supports; check the server", r->target->name, things);
    return -E2BIG;
}

/* ---- lineages ---- */

struct tag repo_lineage(const struct repo *r, const char *cluster, const char *volume_id)
{
    char text[2 * NAME_MAX_BYTES];
    struct tag tag;
    int len = snprintf(text, sizeof text, "%.63s/%.63s", cluster, volume_id);
    struct digest d =
        seal_name(&r->keys, SEAL_MANIFEST, &(struct blob){(uint8_t *)text, (size_t)len});
    memcpy(&tag, &d, sizeof tag);
    return tag;
}

bool tags_have(const struct tags *set, const struct tag *tag)
{
    for (size_t i = set->n; i-- > 0;)
        if (tag_equal(&set->tag[i], tag))
            return true;
    return false;
}

void tags_add(struct tags *set, const struct tag *tag)
{
    if (tags_have(set, tag))
        return;
    set->tag = must_realloc(set->tag, (set->n + 1) * sizeof *tag);
    set->tag[set->n++] = *tag;
}

static void note_lineage(void *user, const struct target_entry *e)
{
    struct tags *set = user;
    struct tag tag;
    char text[18];
    task_advance(0);
    if (set->n < LINEAGES_MAX && sscanf(e->name, "%17[^.]", text) == 1 &&
        hex_parse(text, &tag, sizeof tag))
        tags_add(set, &tag);
}

int repo_list_lineages(struct repo *r, const char *folder, size_t max_files, struct tags *set,
                       struct why *why)
{
    int err = r->target->ops->list(r->target, folder, max_files, note_lineage, set, why);
    return set->n >= LINEAGES_MAX ? too_many(r, "volumes", why) : err;
}

/* ---- objects ---- */

struct repo_key repo_key(const struct lineage *l, const char *folder, const char *name)
{
    struct repo_key key;
    snprintf(key.s, sizeof key.s, "%.16s%.16s.%.128s", folder, HEX(l->tag).s, name);
    return key;
}

static void note_object(void *user, const struct target_entry *e)
{
    struct digest_set *set = user;
    struct digest name;
    task_advance(0);
    uint32_t size = (uint32_t)min_u64(max_u64(e->size_bytes, 1), SIZE_OF_ARCHIVED - 1);
    if (hex_parse(e->name, &name, sizeof name))
        digest_set_put(set, &name, e->is_archived ? SIZE_OF_ARCHIVED : size);
}

static int list_names(const struct lineage *l, const char *folder, size_t max_objects,
                      struct digest_set *set, struct why *why)
{
    struct target *t = l->repo->target;
    return t->ops->list(t, repo_key(l, folder, "").s, max_objects, note_object, set, why);
}

/* Retention relies on the flags, so they are listed twice. One faulty listing then hides none. */
int repo_list_objects(const struct lineage *l, size_t max_objects, struct object_list *list,
                      struct why *why)
{
    int err = list_names(l, REPO_FLAGS, max_objects, &list->flagged, why);
    if (!err)
        err = list_names(l, REPO_OBJECTS, max_objects, &list->sizes, why);
    return err ? err : list_names(l, REPO_FLAGS, max_objects, &list->flagged, why);
}

bool object_is_archived(const struct object_list *list, const struct digest *name)
{
    return digest_set_get(&list->sizes, name) == SIZE_OF_ARCHIVED;
}

bool object_looks_sound(const struct object_list *list, const struct digest *name,
                        uint32_t stored_bytes)
{
    return stored_bytes > 0 && digest_set_get(&list->sizes, name) == stored_bytes &&
           !digest_set_get(&list->flagged, name);
}

void object_list_clear(struct object_list *list)
{
    digest_set_clear(&list->sizes);
    digest_set_clear(&list->flagged);
}

int repo_flag_object(const struct lineage *l, const struct digest *name, bool is_damaged,
                     struct why *why)
{
    struct target *t = l->repo->target;
    struct repo_key key = repo_key(l, REPO_FLAGS, HEX(*name).s);
    if (l->repo->is_paused) {
        why_set(why, "the backups of this cluster are paused");
        return -EROFS;
    }

    if (!is_damaged)
        return t->ops->remove(t, key.s, why);
    int err = t->ops->put(t, key.s, &(struct blob){0}, PUT_REPLACE, why);
    return err ? err : t->ops->sync(t, "damaged", why);
}

static struct repo_key object_key(const struct lineage *l, const struct digest *name)
{
    return repo_key(l, REPO_OBJECTS, HEX(*name).s);
}

int repo_put_object(const struct lineage *l, const struct digest *name, const struct blob *stored,
                    struct why *why)
{
    struct target *t = l->repo->target;
    return t->ops->put(t, object_key(l, name).s, stored, PUT_REPLACE, why);
}

int repo_check_object(const struct lineage *l, const struct digest *name, struct why *why)
{
    struct blob content = {0};
    int err = repo_get_sealed(l->repo, object_key(l, name).s, SEAL_OBJECT, name, PACK_BYTES,
                              &content, why);
    free(content.p);
    return err;
}

bool repo_object_is_corrupt(const struct lineage *l, const struct digest *name)
{
    struct blob content = {0};
    struct why ignored;
    int err =
        get_once(l->repo, object_key(l, name).s, SEAL_OBJECT, name, PACK_BYTES, &content, &ignored);
    free(content.p);
    return err == -EBADMSG;
}

int repo_get_map(const struct lineage *l, const struct digest *name, uint32_t n_blocks,
                 struct region_map *ret, struct why *why)
{
    struct repo_key key = object_key(l, name);
    struct blob content;
    int err = repo_get_sealed(l->repo, key.s, SEAL_OBJECT, name, PACK_BYTES, &content, why);
    if (err)
        return err;

    bool is_valid = region_map_decode(&content, n_blocks, ret);
    free(content.p);
    return is_valid ? 0 : damaged(l->repo, key.s, "it is not a valid map", why);
}

int repo_get_pack(const struct lineage *l, const struct digest *name, uint32_t n_blocks,
                  struct blob *ret, struct why *why)
{
    struct repo_key key = object_key(l, name);
    struct blob content;
    int err = repo_get_sealed(l->repo, key.s, SEAL_OBJECT, name, PACK_BYTES, &content, why);
    if (err)
        return err;

    if (content.len != (size_t)n_blocks * BLOCK_SIZE) {
        free(content.p);
        return damaged(l->repo, key.s, "its size differs from the size in the map", why);
    }
    *ret = content;
    return 0;
}

/* ---- listing backups ---- */

static struct repo_key backup_key(const char *folder, const struct backup *b)
{
    struct repo_key key;
    snprintf(key.s, sizeof key.s, "%.16s%s%.16s.%016" PRIx64 ".%.32s.%s", folder,
             *folder ? "/" : "", HEX(b->lineage).s, b->sequence, HEX(b->id).s, HEX(b->digest).s);
    return key;
}

static struct repo_key index_key(const struct lineage *l)
{
    return repo_key(l, "index/", "txt");
}

struct listing {
    const struct tag *only;
    char start[sizeof(struct hex_text)]; /* The part of the file names that the prefix has. */
    struct backups list;
};

/* Adds the backup with this file name, LINEAGE.SEQUENCE.ID.NAME. Other names are ignored. */
static void add_backup(struct listing *l, const char *name, bool is_listed)
{
    struct backup b = {.is_listed = is_listed};
    char lineage[17], sequence[17], id[33], digest[65], extra;
    if (sscanf(name, "%16[0-9a-f].%16[0-9a-f].%32[0-9a-f].%64[0-9a-f]%c", lineage, sequence, id,
               digest, &extra) != 4 ||
        strlen(sequence) != 16)
        return;
    if (!hex_parse(lineage, &b.lineage, sizeof b.lineage) || !hex_parse(id, &b.id, sizeof b.id) ||
        !hex_parse(digest, &b.digest, sizeof b.digest))
        return;
    if ((l->only && !tag_equal(l->only, &b.lineage)) || l->list.n == 2 * BACKUPS_MAX)
        return;

    b.sequence = strtoull(sequence, NULL, 16);
    l->list.backup = must_realloc(l->list.backup, (l->list.n + 1) * sizeof b);
    l->list.backup[l->list.n++] = b;
}

static void note_backup(void *user, const struct target_entry *e)
{
    struct listing *l = user;
    char name[TARGET_KEY_BYTES];
    snprintf(name, sizeof name, "%s%s", l->start, e->name);
    add_backup(l, name, true);
}

static int add_indexed(struct repo *r, struct listing *l, struct why *why)
{
    struct blob b;
    int err = r->target->ops->get(r->target, index_key(&(struct lineage){r, *l->only}).s,
                                  INDEX_MAX_BYTES, &b, why);
    if (err) /* The next backup replaces an index that cannot be read. */
        return repo_is_damage(err) || target_answers(r->target) ? 0 : err;

    char *text = must_realloc(b.p, b.len + 1);
    text[b.len] = '\0';
    for (char *rest = text; rest;)
        add_backup(l, strsep(&rest, "\n"), false);
    free(text);
    return 0;
}

static int compare_age(const void *a, const void *b)
{
    const struct backup *x = a, *y = b;
    int order = (x->sequence > y->sequence) - (x->sequence < y->sequence);
    order = order ? order : memcmp(&x->lineage, &y->lineage, sizeof x->lineage);
    order = order ? order : memcmp(&x->id, &y->id, sizeof x->id);
    return order ? order : memcmp(&x->digest, &y->digest, sizeof x->digest);
}

int repo_list_backups(struct repo *r, const struct tag *only, struct backups *ret, struct why *why)
{
    struct listing l = {.only = only};
    int err = only ? add_indexed(r, &l, why) : 0;

    /* A prune lists each volume. If each listing had all volumes, its work would be quadratic. */
    if (only)
        snprintf(l.start, sizeof l.start, "%.16s.", HEX(*only).s);

    for (size_t i = 0; !err && i < ARRAY_LEN(manifest_folders); i++) {
        char prefix[TARGET_KEY_BYTES];
        snprintf(prefix, sizeof prefix, "%s/%s", manifest_folders[i], l.start);
        err = r->target->ops->list(r->target, prefix, BACKUPS_MAX, note_backup, &l, why);
    }

    if (l.list.n == 2 * BACKUPS_MAX) /* Each backup has two files. */
        err = too_many(r, "backups", why);
    if (err) {
        backups_clear(&l.list);
        return err;
    }

    /* Both folders and the index name the same backups, so equal entries are merged. */
    struct backup *all = l.list.backup;
    size_t n = 0;
    if (l.list.n > 0)
        qsort(all, l.list.n, sizeof *all, compare_age);
    for (size_t i = 0; i < l.list.n; i++) {
        if (n > 0 && compare_age(&all[n - 1], &all[i]) == 0)
            all[n - 1].is_listed |= all[i].is_listed;
        else
            all[n++] = all[i];
    }
    *ret = (struct backups){all, n};
    return 0;
}

struct backup *backups_find(const struct backups *list, const struct backup *b)
{
    return list->n ? bsearch(b, list->backup, list->n, sizeof *b, compare_age) : NULL;
}

size_t backups_max_objects(const struct backups *list, const struct tag *only, uint64_t new_bytes)
{
    /* The size in a manifest is unknown until it is loaded, so each backup gets the largest one. */
    uint64_t n_backups = new_bytes > 0, largest_bytes = new_bytes;
    for (const struct backup *b = list->backup; b < list->backup + list->n; b++) {
        if (only && !tag_equal(only, &b->lineage))
            continue;
        n_backups++;
        largest_bytes = max_u64(largest_bytes, b->manifest.size_bytes);
    }

    uint64_t n_regions = min_u64(largest_bytes / MAP_BYTES + 1, REPO_OBJECTS_MAX);
    return min_u64(SPARE_OBJECTS + n_backups * n_regions * REGION_OBJECTS_MAX, REPO_OBJECTS_MAX);
}

void backups_clear(struct backups *list)
{
    for (size_t i = 0; i < list->n; i++) {
        manifest_clear(&list->backup[i].manifest);
        free(list->backup[i].damage);
    }
    free(list->backup);
    *list = (struct backups){0};
}

/* ---- reading manifests ---- */

void backup_set_damage(struct backup *b, const char *text, bool is_archived)
{
    bool is_worse = b->is_archived && !is_archived;
    if (b->damage && !is_worse)
        return;

    free(b->damage);
    b->is_archived = is_archived;
    if (!(b->damage = strdup(text)))
        must_fail();
}

static int get_manifest_up_to(struct repo *r, const char *folder, const struct backup *b,
                              size_t max_bytes, struct manifest *ret, struct why *why)
{
    struct repo_key key = backup_key(folder, b);
    struct manifest m;
    struct blob content;
    int err = repo_get_sealed(r, key.s, SEAL_MANIFEST, &b->digest, max_bytes, &content, why);
    if (err)
        return err;

    bool is_valid = manifest_decode(&content, &m);
    free(content.p);
    if (!is_valid)
        return damaged(r, key.s, "it is not a valid manifest", why);

    /* The file's name decides the order and the lineage, so the contents must confirm it. */
    struct tag lineage = repo_lineage(r, m.cluster, m.volume_id);
    if (!tag_equal(&lineage, &b->lineage) || m.sequence != b->sequence ||
        !uuid_equal(&m.snapshot_id, &b->id)) {
        manifest_clear(&m);
        return damaged(r, key.s, "it belongs to another backup", why);
    }

    *ret = m;
    return 0;
}

/* Many threads read manifests, and most are small. The large ones take turns, so that the limit of
 * their memory counts only once. */
static int get_manifest(struct repo *r, const char *folder, const struct backup *b,
                        struct manifest *ret, struct why *why)
{
    static pthread_mutex_t turn = PTHREAD_MUTEX_INITIALIZER;
    int err = get_manifest_up_to(r, folder, b, SMALL_MANIFEST_BYTES, ret, why);
    if (err != -EBADMSG)
        return err;

    pthread_mutex_lock(&turn);
    err = get_manifest_up_to(r, folder, b, MANIFEST_MAX_BYTES, ret, why);
    pthread_mutex_unlock(&turn);
    return err;
}

int repo_load_backup(struct repo *r, struct backup *b, struct why *why)
{
    struct why problem;
    if (backup_is_loaded(b) || b->damage)
        return 0;

    /* The second copy is read only if the first one fails. The backup gets `damage` only if
     * both copies are unreadable, and not after another error. */
    int first_err = get_manifest(r, manifest_folders[0], b, &b->manifest, &problem);
    int err = first_err ? get_manifest(r, manifest_folders[1], b, &b->manifest, why) : 0;
    if (err && !repo_is_unreadable(first_err)) {
        *why = problem;
        return first_err;
    }
    if (err && !repo_is_unreadable(err))
        return err;

    b->is_missing = first_err == -ENOENT && err == -ENOENT;
    if (b->manifest.lost.n > 0)
        why_set(&problem, "it was made with --salvage, and lacks %s",
                units_size(ranges_bytes(&b->manifest.lost)).s);
    if (err || b->manifest.lost.n > 0)
        backup_set_damage(b, problem.text, err && first_err == -TARGET_ARCHIVED);
    return 0;
}

int repo_check_backup(struct repo *r, const struct backup *b, struct why *why)
{
    int err = 0;
    for (size_t i = 0; !err && i < ARRAY_LEN(manifest_folders); i++) {
        struct manifest m = {0};
        err = get_manifest(r, manifest_folders[i], b, &m, why);
        manifest_clear(&m);
    }
    return err;
}

struct loading {
    struct repo *repo;
    struct backups list;
    _Atomic bool misses_listed;
};

static int load_one(void *user, uint64_t i, unsigned thread, struct why *why)
{
    struct loading *l = user;
    struct backup *b = &l->list.backup[i];
    int err = repo_load_backup(l->repo, b, why);
    if (b->is_missing && b->is_listed)
        l->misses_listed = true;
    return err;
}

/* Takes the ownership of `listed`. Another command may delete a backup after the listing. A missing
 * manifest counts as deleted only if the listings no longer have it. */
static int load_listed(struct repo *r, struct backups listed, struct backups *ret, struct why *why)
{
    struct loading l = {.repo = r, .list = listed};
    struct backups later = {0};
    size_t n = 0;

    if (task_run(l.list.n, load_one, &l, why) < 0 ||
        (l.misses_listed && repo_list_backups(r, NULL, &later, why) < 0)) {
        backups_clear(&l.list);
        return -EIO;
    }

    for (size_t i = 0; i < l.list.n; i++) {
        if (l.list.backup[i].is_missing && !backups_find(&later, &l.list.backup[i]))
            free(l.list.backup[i].damage);
        else
            l.list.backup[n++] = l.list.backup[i];
    }

    backups_clear(&later);
    *ret = (struct backups){l.list.backup, n};
    return 0;
}

int repo_load_backups(struct repo *r, const struct tag *only, struct backups *ret, struct why *why)
{
    struct backups listed;
    return repo_list_backups(r, only, &listed, why) < 0 ? -EIO : load_listed(r, listed, ret, why);
}

static struct digest instant_of(const struct backup *b)
{
    return digest_sha256(&b->id, sizeof b->id);
}

/* The snapshots of one instant have the same id, and the name of a manifest's file shows it. */
int repo_load_related_backups(struct repo *r, const struct tag *lineage, struct backups *ret,
                              size_t *ret_n_others, struct why *why)
{
    struct backups all;
    if (repo_list_backups(r, NULL, &all, why) < 0)
        return -EIO;

    /* Collect the instants of this lineage, and then keep all backups of those instants. */
    struct digest_set instants = {0};
    for (size_t i = 0; i < all.n; i++) {
        struct digest instant = instant_of(&all.backup[i]);
        if (tag_equal(&all.backup[i].lineage, lineage))
            digest_set_put(&instants, &instant, 1);
    }

    struct backups related = {.backup = all.backup};
    for (size_t i = 0; i < all.n; i++) {
        struct digest instant = instant_of(&all.backup[i]);
        if (digest_set_get(&instants, &instant))
            related.backup[related.n++] = all.backup[i];
    }
    digest_set_clear(&instants);

    *ret_n_others = all.n - related.n;
    return load_listed(r, related, ret, why);
}

/* ---- writing manifests ---- */

int repo_sync_backups(struct repo *r, struct why *why)
{
    int err = 0;
    for (size_t i = 0; !err && i < ARRAY_LEN(manifest_folders); i++)
        err = r->target->ops->sync(r->target, manifest_folders[i], why);
    return err;
}

int repo_put_backup(struct repo *r, struct backup *b, struct why *why)
{
    struct target *t = r->target;
    struct blob content = manifest_encode(&b->manifest), stored = seal_wrap(&r->keys, &content);

    b->lineage = repo_lineage(r, b->manifest.cluster, b->manifest.volume_id);
    b->sequence = b->manifest.sequence;
    b->id = b->manifest.snapshot_id;
    b->digest = seal_name(&r->keys, SEAL_MANIFEST, &content);

    /* The objects must be durable before a manifest names them. */
    int err = t->ops->sync(t, "objects", why);
    if (content.len > MANIFEST_MAX_BYTES) {
        why_set(why, "the volume has too much data for one manifest");
        err = -EFBIG;
    }
    for (size_t i = 0; !err && i < ARRAY_LEN(manifest_folders); i++)
        err = t->ops->put(t, backup_key(manifest_folders[i], b).s, &stored, PUT_REPLACE, why);

    free(content.p);
    free(stored.p);
    return err ? err : repo_sync_backups(r, why);
}

int repo_remove_backup(struct repo *r, const struct backup *b, struct why *why)
{
    int err = 0;
    for (size_t i = ARRAY_LEN(manifest_folders); !err && i-- > 0;)
        err = r->target->ops->remove(r->target, backup_key(manifest_folders[i], b).s, why);
    task_advance(0);
    return err ? err : repo_sync_backups(r, why);
}

/* ---- the index ---- */

int repo_begin_index(const struct lineage *l, struct why *why)
{
    struct target *t = l->repo->target;
    struct blob text = {(uint8_t *)INDEX_NONE, strlen(INDEX_NONE)};
    int err = t->ops->put(t, index_key(l).s, &text, PUT_NEW, why);
    return err == -EEXIST ? 0 : err;
}

bool repo_index_says_none(const struct lineage *l)
{
    struct target *t = l->repo->target;
    struct blob text = {0};
    struct why ignored;
    bool says_none = t->ops->get(t, index_key(l).s, strlen(INDEX_NONE), &text, &ignored) == 0 &&
                     text.len == strlen(INDEX_NONE) && memcmp(text.p, INDEX_NONE, text.len) == 0;
    free(text.p);
    return says_none;
}

int repo_put_index(const struct lineage *l, const struct backups *earlier,
                   const struct backup *latest, struct why *why)
{
    struct target *t = l->repo->target;
    char *text = must_calloc(earlier->n + 1, TARGET_KEY_BYTES + 1), *end = text;
    for (size_t i = 0; i <= earlier->n; i++) {
        const struct backup *b = i < earlier->n ? &earlier->backup[i] : latest;
        end = stpcpy(stpcpy(end, backup_key("", b).s), "\n");
    }

    struct blob content = {(uint8_t *)text, (size_t)(end - text)};
    int err = t->ops->put(t, index_key(l).s, &content, PUT_REPLACE, why);
    free(text);
    return err ? err : t->ops->sync(t, "index", why);
}

int repo_remove_index(const struct lineage *l, struct why *why)
{
    return l->repo->target->ops->remove(l->repo->target, index_key(l).s, why);
}
