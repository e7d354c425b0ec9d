/* SPDX-License-Identifier: Apache-2.0 */
/* See repo.h. */
#include "tools/backup/repo.h"

#include <inttypes.h>
#include <stdlib.h>

#include "base/io/error.h"
#include "base/util/json.h"
#include "tools/backup/task.h"

#define CONFIG_KEY "qbd-backup.json"
#define FORMAT 1

/* ---- the configuration ---- */

static void count_entry(void *user, const struct target_entry *e)
{
    ++*(size_t *)user;
}

static int write_config(struct repo *r, struct why *why)
{
    struct target *t = r->target;
    struct uuid random;
    char text[256];
    random_uuid(&random);
    int len = snprintf(
        text, sizeof text, "{\"format\": %d, \"id\": \"%s\", \"key_check\": \"%s\"}\n", FORMAT,
        hex_text(&random, sizeof r->id).s, r->keys.is_keyed ? HEX(r->keys.check).s : "");
    int err =
        t->ops->put(t, CONFIG_KEY, &(struct blob){(uint8_t *)text, (size_t)len}, PUT_NEW, why);
    return err && err != -EEXIST ? -1 : t->ops->sync(t, "", why);
}

static int read_config(struct repo *r, bool may_create, struct blob *ret, struct why *why)
{
    struct target *t = r->target;
    size_t n_backups = 0;
    int err = t->ops->get(t, CONFIG_KEY, ret, why);
    if (err != -ENOENT)
        return err;
    if (t->ops->list(t, "backups", count_entry, &n_backups, why) < 0)
        return -1;
    if (n_backups == 0 && !may_create)
        return because(why,
                       "%s has no backups: it has no file " CONFIG_KEY
                       "; check the target's name, and that a share is mounted",
                       t->name);
    if (n_backups == 0 && write_config(r, why) < 0)
        return -1;
    /* Another command may have written it first. */
    err = t->ops->get(t, CONFIG_KEY, ret, why);
    if (err == -ENOENT)
        return because(why,
                       "%s has backups, but its file " CONFIG_KEY " is missing; copy that file "
                       "from a new target with the same key",
                       t->name);
    return err;
}

static int check_config(struct repo *r, json_t *config, const char *key_file, struct why *why)
{
    const char *name = r->target->name, *text = json_text_or(config, "key_check", "?");
    int64_t format = json_number_or(config, "format", 0);
    struct digest check = {0};
    if (format > FORMAT)
        return because(why, "%s has the backup format %lld; use a newer version of qbd", name,
                       (long long)format);
    if (format != FORMAT || !hex_parse(json_text_or(config, "id", ""), &r->id, sizeof r->id) ||
        (*text && !hex_parse(text, &check, sizeof check)))
        return because(why,
                       "%s/" CONFIG_KEY " is damaged; replace it with that file from a new target "
                       "with the same key",
                       name);
    if (*text && !key_file)
        return because(why, "%s is encrypted; give its key with --key-file", name);
    if (!*text && key_file)
        return because(why, "%s is not encrypted; omit --key-file, or use another target", name);
    if (key_file && !digest_equal(&check, &r->keys.check))
        return because(why, "%s is the wrong key for %s", key_file, name);
    return 0;
}

int repo_open(struct repo *r, const char *target, const char *key_file, bool may_create,
              struct why *why)
{
    struct blob text;
    *r = (struct repo){0};
    if (key_file && seal_keys_load(key_file, &r->keys, why) < 0)
        return -1;
    r->target = (strncmp(target, "s3://", 5) == 0 ? target_s3_open : target_dir_open)(target, why);
    if (!r->target || read_config(r, may_create, &text, why) < 0)
        return -1;
    json_t *config = json_loadb((const char *)text.p, text.len, 0, NULL);
    int err = check_config(r, config, key_file, why);
    json_decref(config);
    free(text.p);
    return err;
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
    because(why, "%s/%s is damaged: %s", r->target->name, key, problem);
    return -EBADMSG;
}

static int get_sealed(struct repo *r, const char *key, enum seal_kind kind,
                      const struct digest *name, struct blob *ret, struct why *why)
{
    struct blob stored;
    int err = r->target->ops->get(r->target, key, &stored, why);
    if (err == -ENOENT)
        because(why, "%s/%s is missing", r->target->name, key);
    if (err)
        return err;
    const char *problem = unseal(&r->keys, kind, name, &stored,
                                 kind == SEAL_OBJECT ? PACK_BYTES : MANIFEST_MAX_BYTES, ret);
    free(stored.p);
    return problem ? damaged(r, key, problem, why) : 0;
}

static int put_sealed(struct repo *r, const char *key, const struct blob *content,
                      uint64_t *ret_stored_bytes, struct why *why)
{
    struct blob stored = seal(&r->keys, content);
    int err = r->target->ops->put(r->target, key, &stored, PUT_REPLACE, why);
    free(stored.p);
    if (err)
        return -1;
    *ret_stored_bytes = stored.len;
    return 0;
}

/* ---- objects ---- */

struct repo_key repo_object_key(const struct digest *name)
{
    struct repo_key key;
    snprintf(key.s, sizeof key.s, "objects/%s", HEX(*name).s);
    return key;
}

static void note_object(void *user, const struct target_entry *e)
{
    struct digest name;
    if (e->size_bytes > 0 && hex_parse(e->name, &name, sizeof name))
        digest_set_put(user, &name, (uint32_t)min_u64(e->size_bytes, UINT32_MAX));
}

int repo_list_objects(struct repo *r, struct digest_set *set, struct why *why)
{
    return r->target->ops->list(r->target, "objects", note_object, set, why);
}

int repo_put_object(struct repo *r, const struct digest *name, const struct blob *content,
                    uint64_t *ret_stored_bytes, struct why *why)
{
    assert(content->len <= PACK_BYTES);
    return put_sealed(r, repo_object_key(name).s, content, ret_stored_bytes, why);
}

int repo_get_map(struct repo *r, const struct digest *name, uint32_t n_blocks,
                 struct region_map *ret, struct why *why)
{
    struct repo_key key = repo_object_key(name);
    struct blob content;
    int err = get_sealed(r, key.s, SEAL_OBJECT, name, &content, why);
    if (err)
        return err;
    bool is_valid = region_map_decode(&content, n_blocks, ret);
    free(content.p);
    return is_valid ? 0 : damaged(r, key.s, "it is not a valid map", why);
}

int repo_get_pack(struct repo *r, const struct digest *name, uint32_t n_blocks, struct blob *ret,
                  struct why *why)
{
    struct repo_key key = repo_object_key(name);
    struct blob content;
    int err = get_sealed(r, key.s, SEAL_OBJECT, name, &content, why);
    if (err)
        return err;
    if (content.len != (size_t)n_blocks * BLOCK_SIZE) {
        free(content.p);
        return damaged(r, key.s, "its size differs from the size in the map", why);
    }
    *ret = content;
    return 0;
}

/* ---- backups ---- */

struct tag repo_lineage(const struct repo *r, const struct manifest *m)
{
    char text[2 * NAME_MAX_BYTES];
    struct tag tag;
    int len = snprintf(text, sizeof text, "%s/%s", m->cluster, m->volume_id);
    struct digest d =
        seal_name(&r->keys, SEAL_MANIFEST, &(struct blob){(uint8_t *)text, (size_t)len});
    memcpy(&tag, &d, sizeof tag);
    return tag;
}

static struct repo_key backup_key(const struct backup *b)
{
    struct repo_key key;
    snprintf(key.s, sizeof key.s, "backups/%.16s.%016" PRIx64 ".%.32s.%s", HEX(b->lineage).s,
             b->sequence, HEX(b->id).s, HEX(b->digest).s);
    return key;
}

static void note_backup(void *user, const struct target_entry *e)
{
    struct backups *list = user;
    struct backup b = {0};
    char lineage[17], sequence[17], id[33], digest[65], extra;
    if (sscanf(e->name, "%16[0-9a-f].%16[0-9a-f].%32[0-9a-f].%64[0-9a-f]%c", lineage, sequence, id,
               digest, &extra) != 4 ||
        strlen(sequence) != 16 || !hex_parse(lineage, &b.lineage, sizeof b.lineage) ||
        !hex_parse(id, &b.id, sizeof b.id) || !hex_parse(digest, &b.digest, sizeof b.digest))
        return;
    b.sequence = strtoull(sequence, NULL, 16);
    list->backup = realloc_must(list->backup, (list->n + 1) * sizeof b);
    list->backup[list->n++] = b;
}

static int compare_age(const void *a, const void *b)
{
    const struct backup *x = a, *y = b;
    int order = (x->sequence > y->sequence) - (x->sequence < y->sequence);
    return order ? order : memcmp(&x->digest, &y->digest, sizeof x->digest);
}

int repo_list_backups(struct repo *r, struct backups *ret, struct why *why)
{
    struct backups list = {0};
    if (r->target->ops->list(r->target, "backups", note_backup, &list, why) < 0) {
        backups_clear(&list);
        return -1;
    }
    if (list.n > 0)
        qsort(list.backup, list.n, sizeof *list.backup, compare_age);
    *ret = list;
    return 0;
}

int repo_load_backup(struct repo *r, struct backup *b, struct why *why)
{
    struct repo_key key = backup_key(b);
    struct manifest m;
    struct blob content;
    int err = get_sealed(r, key.s, SEAL_MANIFEST, &b->digest, &content, why);
    if (err)
        return err;
    bool is_valid = manifest_decode(&content, &m);
    free(content.p);
    if (!is_valid)
        return damaged(r, key.s, "it is not a valid manifest", why);
    struct tag lineage = repo_lineage(r, &m);
    if (memcmp(&lineage, &b->lineage, sizeof lineage) != 0 || m.sequence != b->sequence ||
        !uuid_equal(&m.snapshot_id, &b->id)) {
        manifest_clear(&m);
        return damaged(r, key.s, "it belongs to another backup", why);
    }
    b->manifest = m;
    return 0;
}

struct loading {
    struct repo *repo;
    struct backups list;
};

static int load_one(void *user, uint64_t i, unsigned thread, struct why *why)
{
    struct loading *l = user;
    struct backup *b = &l->list.backup[i];
    int err = repo_load_backup(l->repo, b, why);
    if (err == -EBADMSG && !(b->damage = strdup(why->text)))
        error_out_of_memory();
    return repo_is_damage(err) ? 0 : err;
}

int repo_load_backups(struct repo *r, struct backups *ret, struct why *why)
{
    struct loading l = {.repo = r};
    size_t n = 0;
    if (repo_list_backups(r, &l.list, why) < 0 || task_run(l.list.n, load_one, &l, why) < 0) {
        backups_clear(&l.list);
        return -1;
    }
    /* Another command has deleted the remaining ones since the listing. */
    for (size_t i = 0; i < l.list.n; i++)
        if (backup_is_loaded(&l.list.backup[i]) || l.list.backup[i].damage)
            l.list.backup[n++] = l.list.backup[i];
    l.list.n = n;
    *ret = l.list;
    return 0;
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

int repo_put_backup(struct repo *r, struct backup *b, struct why *why)
{
    struct target *t = r->target;
    struct blob content = manifest_encode(&b->manifest);
    uint64_t stored_bytes;
    b->lineage = repo_lineage(r, &b->manifest);
    b->sequence = b->manifest.sequence;
    b->id = b->manifest.snapshot_id;
    b->digest = seal_name(&r->keys, SEAL_MANIFEST, &content);
    int err = content.len > MANIFEST_MAX_BYTES
                  ? because(why, "the volume has too much data for one manifest")
                  : t->ops->sync(t, "objects", why);
    if (!err)
        err = put_sealed(r, backup_key(b).s, &content, &stored_bytes, why);
    free(content.p);
    return err ? -1 : t->ops->sync(t, "backups", why);
}

int repo_remove_backup(struct repo *r, const struct backup *b, struct why *why)
{
    struct target *t = r->target;
    return t->ops->remove(t, backup_key(b).s, why) < 0 ? -1 : t->ops->sync(t, "backups", why);
}
