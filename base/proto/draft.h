/* SPDX-License-Identifier: Apache-2.0 */
/* A draft is a volume that a restore or an import has not finished. Its clients need its token, and
 * the manager gives that only to a restore (docs/internals/backup-format.md#restores).
 *
 * Only its name marks a draft. That name is DRAFT_PREFIX, 8 hex digits, a hyphen and the beginning
 * of the final name. */
#ifndef QBD_BASE_PROTO_DRAFT_H
#define QBD_BASE_PROTO_DRAFT_H

#include <stdbool.h>
#include <string.h>

#define DRAFT_PREFIX "incomplete-restore-"
#define DRAFT_HASH_DIGITS 8

/* Only drafts may get such a name, because nothing else tells them from other volumes. */
static inline bool draft_reserves_name(const char *name)
{
    return strncmp(name, DRAFT_PREFIX, strlen(DRAFT_PREFIX)) == 0;
}

/* Returns true if a restore has made this name. Any other volume has the data of a user. */
static inline bool draft_has_name(const char *name)
{
    if (!draft_reserves_name(name))
        return false;
    const char *hash = name + strlen(DRAFT_PREFIX);
    return strspn(hash, "0123456789abcdef") == DRAFT_HASH_DIGITS && hash[DRAFT_HASH_DIGITS] == '-';
}

#endif
