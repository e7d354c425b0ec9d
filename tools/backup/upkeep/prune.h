/* SPDX-License-Identifier: Apache-2.0 */
/* Decides which backups retention deletes, and removes the objects that no backup needs
 * (docs/internals/backup-format.md#pruning). */
#ifndef QBD_TOOLS_BACKUP_UPKEEP_PRUNE_H
#define QBD_TOOLS_BACKUP_UPKEEP_PRUNE_H

#include "tools/backup/upkeep/damage_scan.h"

/* Among the chosen backups of each volume, retention keeps the newest n_kept, and also the newest
 * n_kept without damage. A backup of a list stays until all volumes of that list have n_kept newer
 * instants in common. Returns true if the element `b` is chosen and is none of these. */
bool prune_has_expired(const struct backups *list, const struct backup *b, unsigned n_kept);

/* Reads the packs that the oldest good backup that stays does not share with all expired ones. It
 * can then be restored if any of those can. If it is damaged, fewer backups expire, and the next
 * one is checked. Call it after damage_scan_verify(), whose results and errors it shares. */
MUST_USE int prune_verify_successor(const struct lineage *l, struct backups *list, unsigned n_kept,
                                    struct verification *v, struct why *why);

enum gc_result {
    GC_DONE,
    GC_SKIPPED, /* Another command is at work, or the target's answers leave a doubt. */
    GC_FAILED,
};

/* `seen` has the backups that the command has read before, with is_deleted set in those that it has
 * deleted. `force` also frees the objects of a lineage whose manifests have all disappeared. Adds
 * to *freed_bytes, and sets `why` unless the garbage collection is done. */
MUST_USE enum gc_result prune_collect_garbage(const struct lineage *l, const struct backups *seen,
                                              bool force, uint64_t *freed_bytes, struct why *why);

#endif
