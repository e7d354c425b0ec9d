/* SPDX-License-Identifier: Apache-2.0 */
/* The lock that keeps a garbage collection from removing objects that another command needs
 * (docs/internals/backup-format.md#locks). It covers one lineage, and is a file in the target.
 *
 * The functions that return int return 0, or a negative errno with the reason in `why`. */
#ifndef QBD_TOOLS_BACKUP_LOCK_H
#define QBD_TOOLS_BACKUP_LOCK_H

#include <pthread.h>

#include "tools/backup/repo.h"

#define LOCK_EXPIRY_S 600

/* Only LOCK_WRITER needs its file. The other modes also work if the target refuses writes. */
enum lock_mode {
    LOCK_READER, /* It never waits, because no object of an existing backup is garbage. */
    LOCK_WRITER, /* It waits while a garbage collection runs. */
    LOCK_GC,     /* It fails with -EBUSY if another command holds any lock. */
};

/* It must not be moved while it is held. */
struct lock {
    bool is_written; /* The target has accepted the file in the last lock_confirm(). */
    int64_t now_s;   /* The time of that call, on the target's clock if the file was written. */
    /* For LOCK_WRITER. No late removal of an earlier garbage collection can hit a name with this
     * salt. */
    uint32_t salt;
    /* The remaining fields are private. */
    struct target *target;
    struct tag lineage;
    enum lock_mode mode;
    char key[TARGET_KEY_BYTES];
    int64_t confirmed_s;
    pthread_t renewer;
    bool has_renewer;
    int stop_fd;
};

MUST_USE int lock_take(struct lock *l, const struct lineage *lineage, enum lock_mode mode,
                       struct why *why);
/* Takes a LOCK_READER that also names one backup as open, so that no prune deletes it. */
MUST_USE int lock_take_for_backup(struct lock *l, struct repo *repo, const struct backup *b,
                                  struct why *why);
/* Sets is_open in the backups of the lineage for which a running command holds such a lock. */
MUST_USE int lock_find_open_backups(const struct lineage *lineage, struct backups *list,
                                    struct why *why);
void lock_release(struct lock *l); /* It is safe for a zeroed lock, and after a failure. */

/* Takes the lock again. It may have expired meanwhile, so the caller must then check what other
 * commands may have changed. It fails if the salt has changed. */
MUST_USE int lock_confirm(struct lock *l, struct why *why);
/* Checks, without a request, that the lock cannot have expired since lock_confirm(). */
MUST_USE int lock_check_fresh(const struct lock *l, struct why *why);
/* A garbage collection calls this after a removal has failed, because the target may still perform
 * it. */
void lock_change_salt(const struct lock *l);

#endif
