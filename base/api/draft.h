/* SPDX-License-Identifier: Apache-2.0 */
/* A draft is a volume that a restore has not finished. Its writers need its token, and the manager
 * gives that only to a restore (docs/internals/backup-format.md#restores). */
#ifndef QBD_BASE_API_DRAFT_H
#define QBD_BASE_API_DRAFT_H

#include <stdbool.h>
#include <string.h>

#define DRAFT_PREFIX "incomplete-restore-"
#define DRAFT_ADVICE "finish the restore, or give the volume another name with qbd volume rename"

static inline bool draft_has_prefix(const char *name)
{
    return strncmp(name, DRAFT_PREFIX, strlen(DRAFT_PREFIX)) == 0;
}

#endif
