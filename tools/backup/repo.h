/* SPDX-License-Identifier: Apache-2.0 */
/* The contents of a target: its configuration, its objects and its backups
 * (docs/internals/backup-format.md). Several threads may use a repository at the same time.
 *
 * The functions return 0, or a negative errno with the reason in `why`. Those that read a file
 * return -ENOENT if it is missing and -EBADMSG if it is damaged, in each case after two attempts.
 * They return -TARGET_ARCHIVED if it is in an archive, and never return wrong data. */
#ifndef QBD_TOOLS_BACKUP_REPO_H
#define QBD_TOOLS_BACKUP_REPO_H

#include "tools/backup/manifest.h"
#include "tools/backup/seal.h"

struct tag {
    uint8_t b[8];
};

static inline bool tag_equal(const struct tag *a, const struct tag *b)
{
    return memcmp(a, b, sizeof *a) == 0;
}

struct repo {
    struct target *target;
    struct seal_keys keys;
    bool had_config; /* The configuration existed when the target was opened. */
    bool is_paused;  /* The cluster of this host must not write to it, so no object is flagged. */
};

/* The part of a target that belongs to one volume of one cluster. Lineages share no files. */
struct lineage {
    struct repo *repo;
    struct tag tag;
};

/* A set of lineages. A zeroed struct is an empty set, and the caller frees `tag`. */
struct tags {
    struct tag *tag;
    size_t n;
};
bool tags_have(const struct tags *set, const struct tag *tag);
void tags_add(struct tags *set, const struct tag *tag);

#define REPO_FORMAT 3

struct repo_config {
    int64_t format; /* Above 0. The other fields are valid only with REPO_FORMAT. */
    bool is_encrypted;
    struct digest key_check;
};
/* Returns false if the text of the file REPO_CONFIG_KEY is damaged. */
MUST_USE bool repo_decode_config(const struct blob *text, struct repo_config *ret);

/* Opens a directory or a prefix in S3, and reads nothing. Returns NULL on failure. */
struct target *repo_open_target(const char *name, struct why *why);

/* Decides whether a place without backups may become a target. */
struct repo_creator {
    int (*check_new)(const struct repo_creator *self, struct why *why); /* Returns 0 or -1. */
};

/* `key_file` may be NULL. A command that only uses existing backups has no creator. With one, this
 * function also prepares a new target, and repairs a configuration. -EKEYREJECTED: the key is
 * wrong, missing or not wanted. */
MUST_USE int repo_open(struct repo *r, const char *target, const char *key_file,
                       const struct repo_creator *creator, struct why *why);
void repo_close(struct repo *r); /* It is safe after a failed repo_open(). */

/* Fails if the whole target has disappeared, as a share does when it is unmounted. */
MUST_USE int repo_check_present(struct repo *r, struct why *why);

static inline bool repo_is_damage(int err)
{
    return err == -ENOENT || err == -EBADMSG;
}

/* Returns true if the file cannot be read, although the target works. */
static inline bool repo_is_unreadable(int err)
{
    return repo_is_damage(err) || err == -TARGET_ARCHIVED;
}

/* Reads, decrypts and checks a file whose content has this name. The caller frees ret->p. */
MUST_USE int repo_get_sealed(struct repo *r, const char *key, enum seal_kind kind,
                             const struct digest *name, size_t max_bytes, struct blob *ret,
                             struct why *why);

struct tag repo_lineage(const struct repo *r, const char *cluster, const char *volume_id);
/* Adds the lineages that have a file in the folder, which ends with a slash. */
MUST_USE int repo_list_lineages(struct repo *r, const char *folder, size_t max_files,
                                struct tags *set, struct why *why);

/* ---- objects ---- */

#define REPO_OBJECTS "objects/"
#define REPO_FLAGS "damaged/"      /* An empty file in it flags the object of its name. */
#define REPO_OBJECTS_MAX 50000000u /* Of one lineage. */

struct repo_key {
    char s[TARGET_KEY_BYTES];
};
struct repo_key repo_key(const struct lineage *l, const char *folder, const char *name);

/* What the listings say about the objects. That is only a reason to read an object or to write it
 * again. It never counts as proof of damage. A zeroed struct is empty. */
struct object_list {
    struct digest_set sizes, flagged;
};
/* max_objects comes from backups_max_objects(). The caller clears the list, also after a failure.
 */
MUST_USE int repo_list_objects(const struct lineage *l, size_t max_objects,
                               struct object_list *list, struct why *why);
/* An archived object may be readable for a while, but a new backup must not depend on it. */
bool object_is_archived(const struct object_list *list, const struct digest *name);
bool object_looks_sound(const struct object_list *list, const struct digest *name,
                        uint32_t stored_bytes);
void object_list_clear(struct object_list *list);
int repo_flag_object(const struct lineage *l, const struct digest *name, bool is_damaged,
                     struct why *why);

/* `name` is the seal_name() of the content, and `stored` is its seal_wrap(). */
MUST_USE int repo_put_object(const struct lineage *l, const struct digest *name,
                             const struct blob *stored, struct why *why);
MUST_USE int repo_check_object(const struct lineage *l, const struct digest *name, struct why *why);
/* Returns true only if the target serves the object, and its content is wrong. */
bool repo_object_is_corrupt(const struct lineage *l, const struct digest *name);
MUST_USE int repo_get_map(const struct lineage *l, const struct digest *name, uint32_t n_blocks,
                          struct region_map *ret, struct why *why);
/* The result has exactly n_blocks blocks. The caller frees it. */
MUST_USE int repo_get_pack(const struct lineage *l, const struct digest *name, uint32_t n_blocks,
                           struct blob *ret, struct why *why);

/* ---- backups ---- */

struct backup {
    /* The name of the manifest's file has these four fields. */
    struct tag lineage; /* It is the same for all backups of one volume. */
    uint64_t sequence;
    struct uuid id; /* The snapshot's. */
    struct digest digest;

    struct manifest manifest; /* Zeroed until it is loaded. */
    char *damage;             /* NULL, or why the backup cannot be restored completely. */
    bool is_archived;         /* The only known reason for that is a file in an archive. */
    bool is_listed;           /* Otherwise only the index names it. */
    bool is_missing;          /* Neither file of its manifest was found. */
    bool is_open;             /* qbd backup open serves it, so it must not be deleted. */
    bool is_sole_origin;      /* A restored volume has no other backup, so it must stay too. */
    bool has_bad_object, is_chosen, is_deleted;
};

struct backups {
    struct backup *backup;
    size_t n;
};

static inline bool backup_is_loaded(const struct backup *b)
{
    return b->manifest.size_bytes > 0;
}

/* It keeps an earlier text, unless that is only about an archive and this one is not. */
void backup_set_damage(struct backup *b, const char *text, bool is_archived);
/* Returns more objects than the backups of a lineage, or with NULL of all lineages, can have in an
 * honest target. new_bytes is the size of the volume if a backup is being made, and otherwise 0. */
size_t backups_max_objects(const struct backups *list, const struct tag *only, uint64_t new_bytes);
/* Returns the element that has the same manifest as `b`, or NULL. */
struct backup *backups_find(const struct backups *list, const struct backup *b);
void backups_clear(struct backups *list);

/* Lists the backups, oldest first, and reads no manifest. If `only` is not NULL, it lists those of
 * that lineage, and adds those of the lineage's index, which may have been deleted. */
MUST_USE int repo_list_backups(struct repo *r, const struct tag *only, struct backups *ret,
                               struct why *why);
/* An unreadable manifest is no failure. It stays unloaded, and sets `damage`. */
MUST_USE int repo_load_backup(struct repo *r, struct backup *b, struct why *why);
/* Lists and loads the backups, and leaves out those that were deleted. */
MUST_USE int repo_load_backups(struct repo *r, const struct tag *only, struct backups *ret,
                               struct why *why);
/* Like repo_load_backups(), but loads only the backups of one lineage, and the backups of other
 * volumes that were taken at the same instants. *ret_n_others counts the remaining ones. */
MUST_USE int repo_load_related_backups(struct repo *r, const struct tag *lineage,
                                       struct backups *ret, size_t *ret_n_others, struct why *why);
/* Fails unless both files of the manifest are sound. */
MUST_USE int repo_check_backup(struct repo *r, const struct backup *b, struct why *why);

/* Makes all objects durable, and then the manifest. Sets the first four fields of `b` from
 * b->manifest. */
MUST_USE int repo_put_backup(struct repo *r, struct backup *b, struct why *why);
/* Removes the manifest durably. Only a garbage collection removes objects. */
MUST_USE int repo_remove_backup(struct repo *r, const struct backup *b, struct why *why);
MUST_USE int repo_sync_backups(struct repo *r, struct why *why);

/* ---- the index of a lineage, which names its backups without a listing ---- */

/* Records that the lineage has no backup yet, unless it has an index. */
MUST_USE int repo_begin_index(const struct lineage *l, struct why *why);
bool repo_index_says_none(const struct lineage *l);
MUST_USE int repo_put_index(const struct lineage *l, const struct backups *earlier,
                            const struct backup *latest, struct why *why);
MUST_USE int repo_remove_index(const struct lineage *l, struct why *why);

#endif
