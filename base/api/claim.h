/* SPDX-License-Identifier: Apache-2.0 */
/* What the name and the properties of a volume say about its claim in Kubernetes
 * (docs/internals/csi.md#names). The API reports the facts in the name as `csi_deleted` and
 * `csi_luks`. */
#ifndef QBD_BASE_API_CLAIM_H
#define QBD_BASE_API_CLAIM_H

#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "base/proto/membership.h"
#include "base/util/json.h"

#define CLAIM_DELETED_MARK "-csi-deleted-"
#define CLAIM_LUKS_PREFIX "LUKS." /* The names of Kubernetes have no capital letters. */
#define CLAIM_SHARE_PREFIX "nfs-" /* It begins the CSI id of a volume that is mounted with NFS. */

/* Returns the mark in the name of a deleted claim's volume, or NULL for any other volume. The
 * volume's own id follows the mark, so neither a user's name nor a restored copy has it. */
static inline const char *claim_find_deleted_mark(const char *name, uint64_t volume_id)
{
    const char *dash = strrchr(name, '-');
    size_t len = strlen(CLAIM_DELETED_MARK);
    if (!dash || (size_t)(dash - name) < len)
        return NULL;

    const char *id = dash + 1, *mark = id - len;
    bool is_own_id = *id && !id[strspn(id, "0123456789")] && strtoull(id, NULL, 10) == volume_id;
    return is_own_id && strncmp(mark, CLAIM_DELETED_MARK, len) == 0 ? mark : NULL;
}

/* Returns true if the volume's claim was deleted. A hidden volume does not count, although its name
 * may have the mark too. */
static inline bool claim_is_deleted(const struct label *label, uint64_t volume_id)
{
    return label->state == LABEL_LIVE && !(label->flags & LABEL_HIDDEN) &&
           claim_find_deleted_mark(label->name, volume_id);
}

/* Returns true if the volume has room for a LUKS header, which its claim's size does not count. */
static inline bool claim_has_luks_header(const char *name)
{
    return strncmp(name, CLAIM_LUKS_PREFIX, strlen(CLAIM_LUKS_PREFIX)) == 0;
}

#define CLAIM_NAME_BYTES 254u
#define CLAIM_OPTIONS_BYTES 768u

/* The property `claim` is NAMESPACE/NAME, and `claim-options` is KEY=VALUE,... Both may be "". */
bool claim_is_valid(const char *text);
bool claim_options_are_valid(const char *text);

struct claim_word {
    char s[CLAIM_NAME_BYTES];
};
/* These functions return "" for a part that is missing. */
struct claim_word claim_namespace(const char *claim);
const char *claim_name(const char *claim);
struct claim_word claim_option(const char *options, const char *key);
/* Sets the members claim_namespace and claim_name, if there is a claim. */
void claim_describe(const char *claim, json_t *object);

#endif
