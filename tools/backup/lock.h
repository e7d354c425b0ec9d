/* SPDX-License-Identifier: Apache-2.0 */
/* The lock that keeps a sweep from removing objects that another command needs
 * (docs/internals/backup-format.md#locks). It uses only files in the target.
 *
 * The functions that return int return 0, or a negative value with the reason in `why`. */
#ifndef QBD_TOOLS_BACKUP_LOCK_H
#define QBD_TOOLS_BACKUP_LOCK_H

#include <pthread.h>

#include "tools/backup/repo.h"

#define LOCK_EXPIRY_S 600

enum lock_mode {
    LOCK_READ,  /* Like LOCK_WRITE, but it does without a file if the target is read-only. */
    LOCK_WRITE, /* It waits while a sweep runs. */
    LOCK_SWEEP, /* It fails with -EBUSY if another command holds any lock. */
};

/* It must not be moved while it is held. */
struct lock {
    struct tag token; /* It is random. */
    /* The remaining fields are private. */
    struct target *target; /* NULL unless a file was written. */
    char key[TARGET_KEY_BYTES - 16];
    _Atomic int64_t renewed_s;
    pthread_t renewer;
    bool has_renewer;
    int stop_fd;
};

MUST_USE int lock_take(struct lock *l, struct repo *r, enum lock_mode mode, struct why *why);
void lock_release(struct lock *l); /* It is safe for a zeroed lock, and after a failure. */

/* Asks the target whether the lock has been held without a gap. */
MUST_USE int lock_confirm(struct lock *l, struct why *why);
/* Checks, without a request, that the lock is far from its expiry. */
MUST_USE int lock_check_fresh(const struct lock *l, struct why *why);
/* Returns 1 if a running command holds the lock with this token, and 0 if not. */
MUST_USE int lock_is_held(struct lock *own, const struct tag *token, struct why *why);

#endif
