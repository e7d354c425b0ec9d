/* SPDX-License-Identifier: Apache-2.0 */
/* The contents of a target: its configuration, its objects and its backups
 * (docs/internals/backup-format.md). Several threads may use a repository at the same time.
 *
 * The functions return 0, or a negative value with the reason in `why`. Those that read a file
 * return -ENOENT if it is missing and -EBADMSG if it is damaged. They never return wrong data. */
#ifndef QBD_TOOLS_BACKUP_REPO_H
#define QBD_TOOLS_BACKUP_REPO_H

#include "tools/backup/manifest.h"
#include "tools/backup/seal.h"

struct tag {
    uint8_t b[8];
};

struct repo {
    struct target *target;
    struct seal_keys keys;
    struct tag id; /* It is random, and marks the snapshots that were taken for this target. */
};

/* `key_file` may be NULL. With may_create, it prepares a target that has no backups yet. */
MUST_USE int repo_open(struct repo *r, const char *target, const char *key_file, bool may_create,
                       struct why *why);
void repo_close(struct repo *r); /* It is safe after a failed repo_open(). */

static inline bool repo_is_damage(int err)
{
    return err == -ENOENT || err == -EBADMSG;
}

/* ---- objects ---- */

struct repo_key {
    char s[TARGET_KEY_BYTES];
};
struct repo_key repo_object_key(const struct digest *name);

/* Adds the name of every object to the set, with its stored size as the value. */
MUST_USE int repo_list_objects(struct repo *r, struct digest_set *set, struct why *why);
/* `name` is the seal_name() of the content. */
MUST_USE int repo_put_object(struct repo *r, const struct digest *name, const struct blob *content,
                             uint64_t *ret_stored_bytes, struct why *why);
MUST_USE int repo_get_map(struct repo *r, const struct digest *name, uint32_t n_blocks,
                          struct region_map *ret, struct why *why);
/* The result has exactly n_blocks blocks. The caller frees it. */
MUST_USE int repo_get_pack(struct repo *r, const struct digest *name, uint32_t n_blocks,
                           struct blob *ret, struct why *why);

/* ---- backups ---- */

struct backup {
    /* The name of the manifest's file has these four fields. */
    struct tag lineage; /* It is the same for all backups of one volume. */
    uint64_t sequence;
    struct uuid id; /* The snapshot's. */
    struct digest digest;

    struct manifest manifest; /* Zeroed until it is loaded. */
    char *damage;             /* NULL, or why the backup cannot be restored. */
    bool is_chosen;
};

struct backups {
    struct backup *backup;
    size_t n;
};

static inline bool backup_is_loaded(const struct backup *b)
{
    return b->manifest.size_bytes > 0;
}

struct tag repo_lineage(const struct repo *r, const struct manifest *m);
/* Lists the backups, oldest first, and reads no manifest. */
MUST_USE int repo_list_backups(struct repo *r, struct backups *ret, struct why *why);
MUST_USE int repo_load_backup(struct repo *r, struct backup *b, struct why *why);
/* Lists and loads all backups. A damaged manifest only sets `damage`. */
MUST_USE int repo_load_backups(struct repo *r, struct backups *ret, struct why *why);
void backups_clear(struct backups *list);

/* Makes all objects durable, and then the manifest. Sets the first four fields of `b` from
 * b->manifest. */
MUST_USE int repo_put_backup(struct repo *r, struct backup *b, struct why *why);
/* Removes the manifest durably. Only a sweep removes objects. */
MUST_USE int repo_remove_backup(struct repo *r, const struct backup *b, struct why *why);

#endif
