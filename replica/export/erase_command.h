/* SPDX-License-Identifier: Apache-2.0 */
/* `qbd-replica erase` destroys what is left on a stopped disk that has no replica
 * (docs/internals/drives.md#erasing-a-disk). */
#ifndef QBD_REPLICA_EXPORT_ERASE_COMMAND_H
#define QBD_REPLICA_EXPORT_ERASE_COMMAND_H

#include "replica/store/datadir.h"

/* Returns true if an erasure of this disk has begun, and no restore has brought it back. */
bool erase_command_has_begun(const char *path, const struct superblock *sb);
/* Erases the disk with this superblock, or finishes that. Returns 0, or -errno with a sentence in
 * `why`. -ENOTEMPTY means that the disk may have a replica, and that nothing was changed. -EMLINK
 * means that everything but its links is erased. */
MUST_USE int erase_command_run(struct reactor *r, const char *path, const struct superblock *sb,
                               struct why *why);
/* Turns an erased disk into an empty one, with the same name and sizes and a new identity. It fails
 * if any file with data is left. Returns 0, or -errno with a sentence in `why`. */
MUST_USE int erase_command_renew(struct reactor *r, const char *path, const struct superblock *sb,
                                 struct why *why);

#endif
