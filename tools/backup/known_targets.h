/* SPDX-License-Identifier: Apache-2.0 */
/* What the cluster and this host know about targets: which ones have backups, their key files, and
 * the managers' credentials. A user therefore need not repeat what the schedules have. */
#ifndef QBD_TOOLS_BACKUP_KNOWN_TARGETS_H
#define QBD_TOOLS_BACKUP_KNOWN_TARGETS_H

#include "tools/lib/admin/cluster.h"
#include "tools/backup/repo.h"

struct target_name {
    char s[PATH_MAX];
};
/* Returns the name under which the cluster records a target. That of a directory is absolute, and
 * has no symbolic link. The directory need not exist. */
struct target_name known_targets_name(const char *target);

/* Returns an object that maps each target with a backup to its key file or to null. Only a schedule
 * names a key file. The caller owns the result, which is NULL after a failure. */
json_t *known_targets_list(struct cluster_handle *c, struct why *why);
/* Returns the member of such an object for this target, or NULL. */
json_t *known_targets_find(json_t *targets, const char *target);

/* Returns true if a schedule has made backups in this target with a key file. */
bool known_targets_have_key(struct cluster_handle *c, const char *target);
/* Fails in that case. Call it for a target that has opened without a key, because the target's
 * owner could otherwise read new backups and forge old ones. */
MUST_USE int known_targets_check_plain(struct cluster_handle *c, const char *target,
                                       struct why *why);
/* Opens the target again with the key file of a schedule, after repo_open() has failed for lack of
 * a key. Without such a schedule, it returns -EKEYREJECTED and keeps `why`. */
MUST_USE int known_targets_reopen(struct cluster_handle *c, struct repo *r,
                                  const struct repo_creator *creator, struct why *why);

/* Adds the variables in TARGET_ENV_PATH to the environment, if the target is in S3, the environment
 * has neither credentials nor a server, and this user may read the file. The process must have only
 * one thread. */
void known_targets_load_credentials(const char *target);

#endif
