/* SPDX-License-Identifier: Apache-2.0 */
/* The place where backups are stored: a directory or a prefix in an S3 bucket. It holds files
 * named NAME or FOLDER/NAME. Several threads may use a target at the same time.
 *
 * The functions return 0, or a negative errno with the reason in `why`. Callers may rely only on
 * the errno values that are named here. Any other failure says nothing about the file. */
#ifndef QBD_TOOLS_LIB_TRANSFER_TARGET_H
#define QBD_TOOLS_LIB_TRANSFER_TARGET_H

#include <errno.h>
#include <limits.h>

#include "tools/lib/common/command.h"

#define REPO_CONFIG_KEY "qbd-backup.json" /* The first file that a new target gets. */
#define TARGET_KEY_BYTES 192u
#define TARGET_FILE_MAX_BYTES ((size_t)256 << 20)
/* A directory holds an unfinished file in the folder "objects". Its name consists of the first 16
 * characters of the final name, a dot, this text and 32 hex digits. */
#define TARGET_UNFINISHED "unfinished-"
/* The errno for a file that is whole, but that the server must first fetch from its archive. */
#define TARGET_ARCHIVED ENOMEDIUM
/* The variables for S3 of the managers' unit. */
#define TARGET_ENV_PATH "/etc/qbd/backup.env"

struct blob {
    uint8_t *p; /* From malloc(). */
    size_t len;
};

struct target_entry {
    const char *name; /* Without the prefix. */
    uint64_t size_bytes;
    int64_t modified_s; /* Since 1970, on the clock of the server. */
    bool is_archived;   /* It can be read only for a while, if at all. */
};
typedef void target_visit(void *user, const struct target_entry *e);

enum put_mode { PUT_REPLACE, PUT_NEW };

struct target {
    const struct target_ops *ops;
    char name[PATH_MAX]; /* As the user has written it. */
    /* A removal has shown that the server keeps the data as an old version. */
    _Atomic bool keeps_versions;
};

struct target_ops {
    /* The caller frees ret->p. -ENOENT: there is no such file. -EBADMSG: it cannot be intact, such
     * as with more than max_bytes. -TARGET_ARCHIVED: see above. */
    int (*get)(struct target *t, const char *key, size_t max_bytes, struct blob *ret,
               struct why *why);
    /* The file appears whole or not at all. -EEXIST: the mode is PUT_NEW, and the file exists. */
    int (*put)(struct target *t, const char *key, const struct blob *data, enum put_mode mode,
               struct why *why);
    /* A missing file is not an error. */
    int (*remove)(struct target *t, const char *key, struct why *why);
    /* Visits the files whose keys begin with `prefix`, in any order. The prefix includes a folder
     * and its slash. A missing folder is empty. It fails if there are more than max_files, because
     * a server could continue a listing forever. */
    int (*list)(struct target *t, const char *prefix, size_t max_files, target_visit *visit,
                void *user, struct why *why);
    /* Makes all finished puts and removals in the folder durable. The top folder is "". */
    int (*sync)(struct target *t, const char *folder, struct why *why);
    void (*close)(struct target *t);
};

static inline bool target_is_s3(const char *name)
{
    return strncmp(name, "s3://", 5) == 0;
}

/* scp, rsync, rclone and restic write HOST:PATH, and Windows writes \\HOST\SHARE. */
static inline bool target_looks_remote(const char *path)
{
    return path[strcspn(path, ":/")] == ':' || path[0] == '\\';
}

static inline int target_refuse_absent(const struct target *t, struct why *why)
{
    why_set(why, "%s has disappeared during this command; check its mount or its server", t->name);
    return -EIO;
}

/* These two functions set the reason for an input beyond its limit, and return the errno. */
static inline int target_refuse_size(const struct target *t, const char *key, size_t max_bytes,
                                     struct why *why)
{
    why_set(why, "%s/%s is damaged: it has more than the %zu bytes that such a file can have",
            t->name, key, max_bytes);
    return -EBADMSG;
}

static inline int target_refuse_count(const struct target *t, const char *prefix, size_t max_files,
                                      struct why *why)
{
    why_set(why,
            "%s/%s* has more than the %zu files that qbd accepts there; check the server, or use "
            "another target",
            t->name, prefix, max_files);
    return -E2BIG;
}

/* These functions return NULL on failure. They do not touch the target. */
struct target *target_dir_open(const char *path, struct why *why);
/* `url` is s3://BUCKET[/PREFIX]. The AWS_* variables of the environment give the rest. */
struct target *target_s3_open(const char *url, struct why *why);

/* Takes the ownership of a target whose calls can block forever. A call of the result fails if it
 * is interrupted, or makes no progress for timeout_ms. After a timeout, all calls fail at once
 * until the blocked ones have ended. */
struct target *target_with_timeout(struct target *inner, unsigned timeout_ms);
/* The inner target calls this when a part of a file has moved. It restarts the time limit. */
void target_note_progress(void);

#endif
