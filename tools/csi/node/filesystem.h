/* SPDX-License-Identifier: Apache-2.0 */
/* What differs between ext4 and XFS once they exist. `type` is "ext4" or "xfs". The functions that
 * return int return 0 or -1. */
#ifndef QBD_TOOLS_CSI_NODE_FILESYSTEM_H
#define QBD_TOOLS_CSI_NODE_FILESYSTEM_H

#include "base/util/why.h"

/* Makes the repairs that need no decision, on a device that is not mounted. */
MUST_USE int filesystem_check(const char *device, const char *type, struct why *why);
/* Returns the mount options that the file system always needs, each followed by a comma. */
const char *filesystem_options(const char *type);
/* Grows the file system that is mounted writable at `path` to size_bytes. It never shrinks it. */
MUST_USE int filesystem_grow(const char *path, const char *type, uint64_t size_bytes,
                             struct why *why);
/* Returns true if the mounted file system of the device has met an error that needs repair. */
bool filesystem_has_errors(const char *device, const char *path);

#endif
