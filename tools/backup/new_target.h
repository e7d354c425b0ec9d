/* SPDX-License-Identifier: Apache-2.0 */
/* Decides whether a place without backups may become a target (docs/reference/backups.md#targets).
 * A backup would also succeed in a wrong place, and its owner would notice that only at the
 * restore. A target that already exists is never checked.
 *
 * The functions return 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_BACKUP_NEW_TARGET_H
#define QBD_TOOLS_BACKUP_NEW_TARGET_H

#include "tools/backup/backup.h"

struct new_target {
    bool was_used; /* The caller knows of an earlier backup in this place. */
    bool has_key;
};

MUST_USE int new_target_check(struct cluster_handle *c, const struct backup_request *rq,
                              struct new_target facts, struct why *why);
/* Does only the checks of a directory's name, which hold on every host. */
MUST_USE int new_target_check_name(const char *path, struct why *why);

#endif
