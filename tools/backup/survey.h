/* SPDX-License-Identifier: Apache-2.0 */
/* Walks from backups to their objects, in order to verify them or to remove the other objects.
 * The functions return 0, or a negative value with the reason in `why`. */
#ifndef QBD_TOOLS_BACKUP_SURVEY_H
#define QBD_TOOLS_BACKUP_SURVEY_H

#include "tools/backup/repo.h"

/* Reads each object of the chosen backups once, and sets `damage` in those that cannot be
 * restored. Damage is not a failure of this function. `problems` is an array, which gets a text for
 * each bad object. The caller holds a lock. */
MUST_USE int survey_verify(struct repo *r, struct backups *list, json_t *problems,
                           uint64_t *ret_verified_bytes, struct why *why);

/* Takes the lock, and removes the objects that no backup needs. It removes nothing if it cannot
 * read a manifest or a map. -EBUSY: another command uses the target. */
MUST_USE int survey_sweep(struct repo *r, uint64_t *ret_freed_bytes, struct why *why);

#endif
